//! A pending change: the group as it will be once the records so far are applied.

use std::sync::Arc;

use engine::mutants::is_active;

use super::convert::{ClassicConsumer, ClassicGroup};
use super::names::{GROUP_NAMES_MAX, GROUP_WISHES_MAX};
use super::patterns::{Amount, Found, Seen};
use super::records::{Change, Current, GroupValue, MemberValue, PatternValue};
use super::topics::{Postponed, Topics, UNKNOWN};
use super::volatile::Volatile;
use super::{ConsumerConfig, ConsumerGroup, Fault, Mutant, Record, Times};
use crate::group::assignor::Partitions;
use crate::limits::BATCH_BYTES_MAX;
use crate::machine::Moment;

/// Most bytes of records for the members that one request takes out (and one member more), and again for
/// a group that becomes a classic one. Both must fit one batch, and each record repeats the group's name.
/// Further members are refused; a larger group stays a consumer group, which serves classic members, too.
pub const DEPARTURE_BYTES_MAX: usize = BATCH_BYTES_MAX as usize / 4;
/// The size of a member's record beyond names, topics and partitions.
const MEMBER_BYTES: usize = 128;
/// The size of a topic and of a partition in that record.
const TOPIC_BYTES: usize = 24;
const PARTITION_BYTES: usize = 4;
/// The size of the group's own record beyond its name.
const GROUP_BYTES: usize = 128;

/// The context of a decision, beyond the group itself.
#[derive(Clone, Copy)]
pub struct ConsumerContext<'a> {
    /// The limits.
    pub config: &'a ConsumerConfig,
    /// The group's effective times.
    pub times: Times,
    /// The topics of the cluster.
    pub topics: &'a dyn Topics,
    /// The limit for its regular expressions.
    pub patterns_max: Amount,
    /// The moment.
    pub at: Moment,
}

/// The effects of a decision besides its response.
#[derive(Default, Debug)]
pub struct Effects {
    /// To append, all or none, in this order.
    pub records: Vec<Record>,
    /// The group becomes this classic one: after `records`, which end with the tombstone of the
    /// consumer group, its own record has to be appended. Its members are to join again.
    pub downgraded: Option<ClassicGroup>,
}

/// The group, as it is or as it will be. Copied with the first change; the copy shares the members,
/// assignments and owners that do not change.
pub(super) struct PendingGroup<'a> {
    pub(super) name: &'a Arc<str>,
    pub(super) inputs: ConsumerContext<'a>,
    before: Option<&'a ConsumerGroup>,
    after: Option<ConsumerGroup>,
    changes: Vec<Change>,
    /// The change is larger than the log can hold.
    is_too_large: bool,
}

impl<'a> PendingGroup<'a> {
    pub(super) fn new(
        name: &'a Arc<str>,
        group: Option<&'a ConsumerGroup>,
        inputs: ConsumerContext<'a>,
    ) -> PendingGroup<'a> {
        let after = group.is_none().then(ConsumerGroup::default);
        PendingGroup {
            name,
            inputs,
            before: group,
            after,
            changes: Vec::new(),
            is_too_large: false,
        }
    }

    pub(super) fn group(&self) -> &ConsumerGroup {
        self.after.as_ref().or(self.before).expect("one of them is there")
    }

    pub(super) fn put(&mut self, change: Change) {
        let before = self.before;
        let after = self.after.take().or_else(|| before.cloned());
        let mut slot = Some(after.unwrap_or_default());
        ConsumerGroup::apply(&mut slot, &change);
        self.after = slot.or_else(|| Some(ConsumerGroup::default()));
        self.changes.push(change);
    }

    /// Hands the records over.
    pub(super) fn finish(self, out: &mut Effects) {
        let name = self.name;
        out.records
            .extend(self.changes.into_iter().map(|change| Record { group: name.clone(), change }));
    }

    /// Updates a member's metadata and subscription. Returns whether that needs a new epoch.
    pub(super) fn update_member(&mut self, id: &Arc<str>, member: MemberValue) -> bool {
        let before = self.group().member(id).cloned();
        if before.as_deref() == Some(&member) {
            return false;
        }
        let changed = before.as_deref().is_none_or(|before| {
            before.topics != member.topics || before.pattern != member.pattern
        });
        let votes_anew = before.is_some_and(|before| before.assignor != member.assignor);
        let assignor = votes_anew.then(|| self.group().assignor(self.inputs.config));
        self.put_member(id, Some(Arc::new(member)));
        changed || assignor.is_some_and(|it| it != self.group().assignor(self.inputs.config))
    }

    /// Stores or removes a member's value. A pattern that only its old value used goes with that.
    pub(super) fn put_member(&mut self, id: &Arc<str>, member: Option<Arc<MemberValue>>) {
        let pattern = self.group().member(id).and_then(|member| member.pattern.clone());
        self.put(Change::Member(id.clone(), member));
        self.drop_pattern(pattern);
    }

    /// Removes a member and all its stored state. Returns the size of the records for that, in
    /// bytes.
    pub(super) fn remove_member(&mut self, id: &Arc<str>, volatile: &mut Volatile) -> usize {
        let first = self.changes.len();
        volatile.forget(id);
        if self.group().currents.contains(id) {
            self.put(Change::Current(id.clone(), None));
        }
        let keeps = is_active(Mutant::LeaversAssigned);
        if self.group().targets.contains(id) && !keeps {
            self.put(Change::Target(id.clone(), None));
        }
        self.put_member(id, None);
        self.bytes(&self.changes[first..])
    }

    /// Deletes a pattern's resolved topics if no member uses the pattern any more.
    fn drop_pattern(&mut self, text: Option<Arc<str>>) {
        let Some(text) = text else { return };
        let is_used = self.group().pattern_users.contains_key(&text);
        if !is_used && self.group().patterns.contains_key(&text) {
            self.put(Change::Pattern(text, None));
        }
    }

    /// Stores the known matches of the members' patterns, as far as there is room. Returns whether none is left
    /// for a later request.
    fn resolve_patterns(&mut self, volatile: &mut Volatile, seen: Seen) -> bool {
        let (topics, group) = (self.inputs.topics, self.before);
        let follows = topics.postponed() == Postponed::Nothing;
        let due = group.map(|it| it.to_compare(volatile, seen, |text| topics.matching(text)));
        let (due, are_all) = due.unwrap_or((Vec::new(), true));
        let is_new = |text: &Arc<str>| !self.group().patterns.contains_key(text);
        let all = self.group().pattern_users.keys();
        for text in
            Vec::from_iter(all.filter(|it| follows && (due.contains(it) || is_new(it))).cloned())
        {
            volatile.compared.note(&text, seen);
            let Some(Found { version, topics: Ok(topics) }) = self.inputs.topics.matching(&text)
            else {
                continue;
            };
            let before = self.group().patterns.get(&text).cloned();
            let topics = match self.inputs.topics.visible() {
                None => topics,
                Some((visible, image)) => {
                    Arc::new(topics.iter().filter(|name| visible(image, name)).cloned().collect())
                }
            };
            let is_known =
                |before: &Arc<PatternValue>| before.version >= version || before.topics == topics;
            if before.as_ref().is_some_and(is_known) {
                continue;
            }
            let (most, now) = (self.inputs.patterns_max, self.group().patterns());
            let names = now.names - before.as_ref().map_or(0, |before| before.topics.len());
            let patterns = now.patterns + usize::from(before.is_none());
            let outgrows = before.as_ref().is_some_and(|before| before.topics.len() < topics.len())
                && self.group().wishes(Some((&text, topics.len()))) > GROUP_WISHES_MAX;
            let count = topics.len();
            let value = PatternValue { topics, version, resolved: self.inputs.at.wall };
            let change = [Change::Pattern(text.clone(), Some(Arc::new(value)))];
            let outgrows =
                outgrows || before.is_some() && !self.has_room_for(&self.changes, &change);
            if patterns > most.patterns || names + count > most.names || outgrows {
                // A member that brings a new pattern gets an error.
                if before.is_some() {
                    tracing::warn!(group = %self.name, %text, names = count, ?most,
                        "there is no room for all topics that a regular expression matches");
                }
                continue;
            }
            change.into_iter().for_each(|change| self.put(change));
        }
        volatile.patterns = self.group().patterns();
        follows && are_all
    }

    /// Begins a new epoch if `bump` is set or the topics have changed since the current epoch.
    /// Computes a new target if the current one is from an older epoch and has stood long enough.
    pub(super) fn advance(&mut self, volatile: &mut Volatile, bump: bool) {
        let seen = (self.inputs.topics.changed(), self.inputs.topics.looks());
        let postponed = self.inputs.topics.postponed();
        if bump || volatile.topics_seen != Some(seen) && postponed != Postponed::Target {
            let is_resolved = self.resolve_patterns(volatile, seen);
            let hash = self.group().hash_of_topics(self.inputs.topics);
            if bump || hash != self.group().topics_hash {
                let value = GroupValue::next(self.group(), hash, self.inputs.at.wall);
                self.put(Change::Group(Some(value)));
            }
            volatile.topics_seen = is_resolved.then_some(seen);
        }
        let is_old = self.group().epoch() > self.group().target_epoch();
        let is_due = volatile.may_assign(&self.inputs.times, self.inputs.at.now)
            && postponed != Postponed::Target;
        // The member that brings more than the log can hold must get the error, not the members
        // that send a heartbeat when the target is due.
        if !is_old || !(is_due || (bump && self.may_be_too_large())) {
            return;
        }
        if self.names_too_much() {
            // The member will be refused, and must not cost an assignment.
            return;
        }
        let target = self.group().new_target(self.inputs.config, self.inputs.topics);
        // A target that is not due yet comes with a later heartbeat, without this one's changes.
        let fits = self.has_room_for(if bump { &[] } else { &self.changes }, &target);
        self.is_too_large = bump && !fits;
        if !is_due {
            return;
        }
        volatile.assigned_at = Some(self.inputs.at.now);
        let epoch = self.group().epoch();
        if fits {
            target.into_iter().for_each(|change| self.put(change));
        } else if !bump && volatile.outgrown_in.replace(epoch) != Some(epoch) {
            // Topics have grown. All members keep their current partitions.
            let group = self.name;
            tracing::error!(%group, epoch, "its target is larger than one batch of the log holds");
        }
    }

    /// Whether growth that no member has asked for leaves room for the rest of the request. Otherwise it is
    /// put off: [`PendingGroup::check_size`] would refuse every heartbeat because of it.
    fn has_room_for(&self, beside: &[Change], growth: &[Change]) -> bool {
        let bytes = self.bytes(beside) + self.bytes(growth) + self.step_bytes(growth);
        // A new epoch may follow.
        let epoch = self.name.len() + GROUP_BYTES;
        bytes + epoch <= self.inputs.config.records_bytes_max
    }

    /// Most bytes of one member's step towards its present target, or towards one among `changes`.
    fn step_bytes(&self, changes: &[Change]) -> usize {
        let new = changes.iter().filter_map(|change| match change {
            Change::Target(id, Some(target)) => Some((id, target)),
            _ => None,
        });
        let each = new.chain(self.group().targets.iter()).map(|(id, target)| {
            // Each partition comes with the epoch in which it was assigned.
            let partitions =
                target.values().map(|all| TOPIC_BYTES + 2 * PARTITION_BYTES * all.len());
            MEMBER_BYTES + self.name.len() + id.len() + partitions.sum::<usize>()
        });
        each.max().unwrap_or(0)
    }

    /// Whether a target of all of its members could be more than one batch; an estimate from above,
    /// which costs no assignment.
    fn may_be_too_large(&self) -> bool {
        if is_active(Mutant::LateTargetUnchecked) {
            return false;
        }
        let group = self.group();
        let wanted = group.wanted_by_any(self.inputs.topics);
        let counts = wanted.iter().map(|(_, count)| usize::try_from(*count).unwrap_or(0));
        let partitions: usize = counts.sum();
        let names: usize = group.members().map(|(id, _)| id.len()).sum();
        let each = MEMBER_BYTES + self.name.len() + TOPIC_BYTES * wanted.len();
        let target = names + group.members().len() * each + PARTITION_BYTES * partitions;
        // One member may get all partitions, and the group has two records of its own.
        let step = names + each + 2 * PARTITION_BYTES * partitions;
        target + step + 2 * (self.name.len() + GROUP_BYTES) > self.inputs.config.records_bytes_max
    }

    /// How many bytes of a batch `changes` take, at the most.
    fn bytes(&self, changes: &[Change]) -> usize {
        let record = |change: &Change| Record { group: self.name.clone(), change: change.clone() };
        changes.iter().map(|change| record(change).bytes()).sum()
    }

    /// Whether members have come to name more topics than they may together.
    fn names_too_much(&self) -> bool {
        let names = |group: &ConsumerGroup| group.names();
        let wishes = |group: &ConsumerGroup| group.wishes(None);
        let is_member = |change: &Change| matches!(change, Change::Member(_, Some(_)));
        self.changes.iter().any(is_member)
            && (names(self.group()) > self.before.map_or(0, names).max(GROUP_NAMES_MAX)
                || wishes(self.group()) > self.before.map_or(0, wishes).max(GROUP_WISHES_MAX))
    }

    /// Refuses a change that exceeds one batch of the log, names too many topics, or brings a
    /// `pattern` for which there is no room. The whole change must then be discarded.
    pub(super) fn check_size(
        &self,
        volatile: &mut Volatile,
        pattern: Option<&str>,
    ) -> Result<(), Fault> {
        let most = self.inputs.config.records_bytes_max;
        let fault = if pattern.is_some_and(|text| !self.group().patterns.contains_key(text)) {
            Fault::TooManyPatterns
        } else if self.names_too_much() {
            Fault::TooManyTopics
        } else if self.is_too_large || self.bytes(&self.changes) > most {
            Fault::GroupTooLarge
        } else {
            return Ok(());
        };
        tracing::warn!(group = %self.name, %fault, "a member's request is refused");
        // The topics must be checked again, and members that were to be removed remain.
        volatile.look_again(self.before);
        // Members that were to be added never come, and leave no deadline behind.
        for change in &self.changes {
            if let Change::Member(id, Some(_)) = change
                && self.before.is_none_or(|group| group.member(id).is_none())
            {
                volatile.forget(id);
            }
        }
        let forgets = is_active(Mutant::RefusedPlaceForgotten);
        if let Some(group) = self.before.filter(|_| !forgets) {
            volatile.watch_again(group, &self.inputs.times, self.inputs.at.now);
        }
        Err(fault)
    }

    /// Moves a member one step towards its target. `owned` is the partitions that it reports, or
    /// `None` if it does not report them. Returns `None` if the member must start over.
    pub(super) fn reconcile(
        &mut self,
        volatile: &mut Volatile,
        id: &Arc<str>,
        owned: Option<&Partitions>,
    ) -> Option<Arc<Current>> {
        let group = self.group();
        let member = group.member(id).cloned()?;
        let before = group.current(id);
        let wants = |topic| group.wants(&member, topic, self.inputs.topics);
        let after = Arc::new(group.next_step(&before, &group.target(id), &wants, owned)?);
        if after != before || !group.currents.contains(id) {
            self.put(Change::Current(id.clone(), Some(after.clone())));
        }
        volatile.watch_revocation(id, &member, &after, self.inputs.at.now);
        Some(after)
    }

    /// After members have left, begins a new epoch, even if the group is empty. If the last member
    /// of the consumer protocol has left, converts the rest to a classic group instead.
    pub(super) fn settle(mut self, volatile: &mut Volatile, out: &mut Effects) {
        if !self.downgrade(volatile, out) {
            let hash = match self.inputs.topics.version() {
                // No request has arrived in this leader epoch yet. The first one checks again.
                UNKNOWN => self.group().topics_hash,
                _ => self.group().hash_of_topics(self.inputs.topics),
            };
            let value = GroupValue::next(self.group(), hash, self.inputs.at.wall);
            self.put(Change::Group(Some(value)));
            volatile.patterns = self.group().patterns();
        }
        self.finish(out);
    }

    /// Converts to a classic group if only classic members are left. Returns whether it did.
    pub(super) fn downgrade(&mut self, volatile: &mut Volatile, out: &mut Effects) -> bool {
        let fits = |classic: &ClassicGroup| {
            let mut bytes: usize = classic.members.iter().map(ClassicConsumer::bytes).sum();
            self.group().tombstones().into_iter().all(|change| {
                bytes += self.bytes(&[change]);
                bytes <= DEPARTURE_BYTES_MAX
            })
        };
        out.downgraded = super::convert::downgrade(self.group(), &self.inputs).filter(fits);
        if out.downgraded.is_some() {
            for change in self.group().tombstones() {
                self.put(change);
            }
            *volatile = Volatile::default();
        }
        out.downgraded.is_some()
    }

    /// Whether the partitions that the member may use differ from those in `before`.
    pub(super) fn assignment_changed(before: &Current, after: &Current) -> bool {
        before.partitions() != after.partitions()
    }
}
