//! The combined subscriptions of a group: the topics, their hash, and a new target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::TopicId;
use engine::mutants::is_active;

use super::names::Names;
use super::patterns::{COMPARED_MAX, Found, Seen};
use super::records::{Change, MemberValue};
use super::topics::{Topics, View};
use super::{ConsumerConfig, ConsumerGroup, Mutant};
use crate::group::assignor::{Assignor, Consumer, Partitions};

impl ConsumerGroup {
    /// Whether this member wants the topic with this identity, which exists.
    pub(super) fn wants(&self, member: &MemberValue, topic: TopicId, topics: &dyn Topics) -> bool {
        let Some(name) = topics.name(topic) else { return false };
        let resolved = member.pattern.as_ref().and_then(|text| self.patterns.get(text));
        member.topics.contains(name) || resolved.is_some_and(|all| all.topics.contains(name))
    }

    /// The topics that this member wants and that exist. A pattern that was not resolved yet
    /// stands for none.
    pub(super) fn wanted(&self, member: &MemberValue, topics: &dyn Topics) -> BTreeSet<TopicId> {
        let resolved = member.pattern.as_ref().and_then(|text| self.patterns.get(text));
        let by_pattern = resolved.iter().flat_map(|pattern| pattern.topics.iter());
        let names = member.topics.iter().chain(by_pattern);
        names.filter_map(|name| topics.by_name(name)).map(|(id, _)| id).collect()
    }

    /// The existing topics that any member subscribes to, sorted by name.
    pub(super) fn wanted_by_any(&self, topics: &dyn Topics) -> Vec<(TopicId, i32)> {
        let patterns = self.patterns.values().flat_map(|pattern| pattern.topics.iter());
        let names = self.lists().flat_map(|list| list.iter()).chain(patterns);
        let exists = |name: &String| Some((name.clone(), topics.by_name(name)?));
        names.filter_map(exists).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// How many more partitions the next target may have. `life` tells whether one can be due.
    pub(in crate::group) fn untargeted(
        &self,
        life: &super::Volatile,
        topics: &dyn Topics,
    ) -> usize {
        if self.epoch == self.target_epoch
            && life.topics_seen.is_some_and(|(changed, _)| changed >= topics.changed())
        {
            return 0;
        }
        // No topic pays for another: members may keep the partitions of one that has left the target.
        let wanted = self.wanted_by_any(topics).into_iter();
        let given = |id| self.targeted.get(&id).copied().unwrap_or(0);
        wanted.map(|(id, count)| (count as usize).saturating_sub(given(id))).sum()
    }

    /// The expressions that the next request compares with their matches, and whether it leaves none.
    /// The one that has waited longest comes first. The request's charge and its decision both go by this.
    pub(super) fn to_compare(
        &self,
        life: &super::Volatile,
        seen: Seen,
        matching: impl Fn(&str) -> Option<Found>,
    ) -> (Vec<Arc<str>>, bool) {
        let all = self.pattern_users.keys().take_while(|_| life.topics_seen != Some(seen));
        let all = all.map(|text| (life.compared.at(text), text));
        let mut due = BTreeSet::from_iter(all.filter(|(at, _)| *at != Some(seen)));
        let (mut chosen, mut names) = (Vec::new(), 0);
        while names < COMPARED_MAX
            && let Some((_, text)) = due.pop_first()
        {
            names += matching(text).and_then(|it| it.topics.ok()).map_or(0, |it| it.len());
            chosen.push(text.clone());
        }
        (chosen, due.is_empty())
    }

    /// The topics that the group's expressions are about to match, too: the bytes of each name, and its partitions.
    /// `known` has the machine's matches, and `topics` is the view of the request.
    pub(in crate::group) fn unresolved(
        &self,
        life: &super::Volatile,
        known: &View,
        topics: &dyn Topics,
    ) -> Vec<(usize, usize)> {
        let mut counts = Vec::new();
        let matching = |text: &str| topics.matching(text).or_else(|| known.searched(text));
        for text in self.to_compare(life, (topics.changed(), known.looks()), matching).0 {
            let Some(Found { version, topics: Ok(names) }) = matching(&text) else { continue };
            let before = self.patterns.get(&text);
            if before.is_some_and(|it| it.version >= version) {
                continue;
            }
            let is_new = |name: &&String| before.is_none_or(|it| !it.topics.contains(*name));
            let new = names.iter().filter(is_new).filter(|name| topics.is_visible(name));
            counts.extend(
                new.map(|name| (name.len(), topics.by_name(name).map_or(0, |it| it.1 as usize))),
            );
        }
        counts
    }

    /// The lists of names that members bring, each list once.
    pub(in crate::group) fn lists(&self) -> impl Iterator<Item = &Names> {
        self.list_users.keys()
    }

    /// How many names there are in these lists; [`GROUP_NAMES_MAX`](super::names::GROUP_NAMES_MAX)
    /// bounds it.
    pub(super) fn names(&self) -> usize {
        self.lists().map(|list| list.len()).sum()
    }

    /// The sum that [`GROUP_WISHES_MAX`](super::names::GROUP_WISHES_MAX) bounds; with `grown`, as if
    /// that pattern stood for so many topics. Names count whether their topics exist yet or not.
    pub(super) fn wishes(&self, grown: Option<(&str, usize)>) -> usize {
        if self.pattern_users.values().all(|users| *users == self.members.len())
            && self.list_users.len() <= 1
        {
            return 0;
        }
        let matched = |text: &str| match grown {
            Some((pattern, count)) if pattern == text => count,
            _ => self.patterns.get(text).map_or(0, |pattern| pattern.topics.len()),
        };
        let by_pattern = self.pattern_users.iter().map(|(text, users)| users * matched(text));
        let by_name = self.list_users.iter().map(|(names, users)| users * names.len());
        by_name.chain(by_pattern).sum()
    }

    /// A hash of the existing subscribed topics and their partitions. Compared only with other
    /// results of this function (like Kafka's, KIP-1101). 0 without topics.
    pub(super) fn hash_of_topics(&self, topics: &dyn Topics) -> i64 {
        let mut hash: Option<u64> = None;
        for (id, partitions) in self.wanted_by_any(topics) {
            let bytes = id.bytes().iter().copied().chain(partitions.to_be_bytes());
            let start = hash.unwrap_or(0xcbf2_9ce4_8422_2325);
            // FNV-1a, 64 bits.
            let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            hash = Some(bytes.fold(start, step));
        }
        hash.map_or(0, |hash| i64::from_be_bytes(hash.max(1).to_be_bytes()))
    }

    /// The assignor that most members prefer, or the broker's first if no member has a preference.
    /// A tie goes to the one that the broker lists first.
    pub(super) fn assignor(&self, config: &ConsumerConfig) -> Assignor {
        let votes = |assignor: Assignor| {
            let prefers =
                |member: &&Arc<MemberValue>| member.assignor.as_deref() == Some(assignor.name());
            self.members.values().filter(prefers).count()
        };
        let mut best = (*config.assignors.first().expect("there is one"), 0);
        for assignor in &config.assignors {
            let votes = votes(*assignor);
            if votes > best.1 {
                best = (*assignor, votes);
            }
        }
        best.0
    }

    /// The records that bring the target up to the current epoch.
    pub(super) fn new_target(&self, config: &ConsumerConfig, topics: &dyn Topics) -> Vec<Change> {
        let mut ids: BTreeSet<&Arc<str>> = self.members.keys().collect();
        if is_active(Mutant::LeaversAssigned) {
            ids.extend(self.targets.keys());
        }
        let nothing = MemberValue::nothing();
        let of = |id: &Arc<str>| self.members.get(id).map_or(&nothing, |member| &**member);
        let wanted: Vec<Arc<BTreeSet<TopicId>>> = if is_active(Mutant::LeaversAssigned) {
            let all = self.members.values().flat_map(|member| self.wanted(member, topics));
            let all = Arc::new(all.collect());
            ids.iter().map(|_| Arc::clone(&all)).collect()
        } else {
            // Many members may want many topics, and mostly they want the same.
            let mut known = BTreeMap::new();
            let wanted = ids.iter().map(|id| {
                let member = of(id);
                let wanted = known.entry((&member.topics, &member.pattern));
                wanted.or_insert_with(|| Arc::new(self.wanted(member, topics))).clone()
            });
            wanted.collect()
        };
        let before: Vec<Arc<Partitions>> = ids.iter().map(|id| self.target(id)).collect();
        let consumers: Vec<Consumer<'_>> = (ids.iter().zip(&wanted).zip(&before))
            .map(|((id, topics), before)| Consumer {
                id,
                instance: of(id).instance.as_deref(),
                topics,
                before,
            })
            .collect();
        let sizes: BTreeMap<TopicId, i32> = self.wanted_by_any(topics).into_iter().collect();

        let target = self.assignor(config).assign(&consumers, &sizes);
        let mut changes = Vec::new();
        for ((id, now), before) in ids.into_iter().zip(target).zip(&before) {
            if now != **before || !self.targets.contains(id) {
                changes.push(Change::Target(id.clone(), Some(Arc::new(now))));
            }
        }
        changes.push(Change::TargetEpoch(Some(self.epoch)));
        changes
    }
}

impl MemberValue {
    /// A member that wants nothing.
    pub(super) fn nothing() -> MemberValue {
        MemberValue {
            instance: None,
            rack: None,
            client_id: String::new(),
            client_host: String::new(),
            topics: Names::default(),
            pattern: None,
            rebalance_ms: -1,
            assignor: None,
            classic: None,
        }
    }
}
