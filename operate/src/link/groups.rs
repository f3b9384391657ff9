//! Reads the groups of both clusters, copies their committed offsets, and finds those that would be stranded.
//! [`coordinator::link::groups`] decides.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::{
    Admin, Each, Error, FAILED, GroupListing, GroupOffsets, OffsetSpec, Result, STRANDED,
    StrandedGroup, TopicPartition, all, only,
};
use coordinator::link::Pattern;
use coordinator::link::groups::{GroupState, Side, Tracker};
use net::metrics::links::GroupReport;
use wire::ErrorCode;

use super::{Session, now};
use crate::cli::output::list;

/// The memory of each group, by name.
pub(super) type Trackers = BTreeMap<String, Tracker<TopicPartition>>;

/// The topics in which groups are compared, each with the reason if its offsets are not copied.
pub(super) type Scope = BTreeMap<String, Option<String>>;

/// The result for one group.
pub(super) struct Outcome {
    pub report: GroupReport,
    /// The topics of the scope in which it has offsets at the source. All of them, if those could not be read.
    pub topics: BTreeSet<String>,
    /// Whether it has members there.
    pub has_members: bool,
}

pub(super) fn failed(reason: impl ToString) -> GroupReport {
    GroupReport { state: FAILED, behind: 0, reason: reason.to_string() }
}

fn listed(admin: &mut Admin) -> Result<impl Iterator<Item = GroupListing> + use<>> {
    Ok(admin.retry(|admin| all(admin.list_groups()?))?.into_values().flatten())
}

/// Whether each group has members. Before Kafka 2.6 the list has no states.
fn with_members(admin: &mut Admin, groups: Vec<GroupListing>) -> Result<Each<String, bool>> {
    let (unknown, known): (Vec<_>, Vec<_>) = groups.into_iter().partition(|it| it.state.is_empty());
    let described =
        admin.describe_groups(&Vec::from_iter(unknown.into_iter().map(|it| it.name)))?;
    let described =
        described.into_iter().map(|(name, group)| (name, group.map(|it| !it.members.is_empty())));
    let known = known.into_iter().map(|it| (it.name, Ok(!matches!(&*it.state, "Empty" | "Dead"))));
    Ok(known.chain(described).collect())
}

/// The facts that all groups of one look share.
struct Look<'a> {
    scope: &'a Scope,
    /// The high watermarks of the partitions that are being copied.
    ends: Each<TopicPartition, i64>,
}

impl Look<'_> {
    fn obstacle(&self, id: &TopicPartition) -> Option<String> {
        let why = self.scope[&id.topic].as_ref()?;
        Some(format!("its offsets in {} are not copied: {why}", id.topic))
    }
}

impl Session<'_> {
    /// Copies and compares the offsets in the topics of `scope`. If it `is_last`, a group fails while a transaction may
    /// change them. A group that the link does not copy has an outcome only if it is stranded, or cannot be read.
    pub(super) fn sync_groups(
        &mut self,
        scope: &Scope,
        is_last: bool,
        trackers: &mut Trackers,
    ) -> Result<BTreeMap<String, Outcome>> {
        if scope.is_empty() {
            return Ok(BTreeMap::new());
        }
        let pattern = Pattern::new(&self.link.groups).map_err(Error::Invalid)?;
        // The list comes first: the offsets of a group without members are final.
        let (copied, others) = listed(&mut self.source)?
            .partition(|it| it.protocol != "share" && pattern.matches(&it.name));
        let mut outcomes = self.copy_offsets(copied, scope, is_last, trackers)?;
        outcomes.extend(self.find_stranded(others, scope)?);
        Ok(outcomes)
    }

    /// Those of the source's `groups` that still have members there, or lack an offset here.
    fn find_stranded(
        &mut self,
        groups: Vec<GroupListing>,
        scope: &Scope,
    ) -> Result<BTreeMap<String, Outcome>> {
        let members = with_members(&mut self.source, groups)?;
        let mut at_source = self.source.committed(&Vec::from_iter(members.keys().cloned()))?;
        for offsets in at_source.values_mut().flatten() {
            offsets.retain(|id, _| scope.contains_key(&id.topic));
        }
        at_source.retain(|_, offsets| !offsets.as_ref().is_ok_and(BTreeMap::is_empty));
        let mut here = self.local.committed(&Vec::from_iter(at_source.keys().cloned()))?;
        let mut outcomes = BTreeMap::new();
        for (group, there) in at_source {
            let has_members = members[&group] == Ok(true);
            let topics = there.and_then(|there| {
                let here = here.remove(&group).unwrap_or(Err(Error::left_out()))?;
                let ids = there.into_keys().filter(|id| has_members || !here.contains_key(id));
                Ok(BTreeSet::from_iter(ids.map(|id| id.topic)))
            });
            let outcome = match topics {
                Ok(topics) if topics.is_empty() => continue,
                Ok(topics) => {
                    let stranded = StrandedGroup {
                        group: group.clone(),
                        topics: topics.iter().cloned().collect(),
                    };
                    let report =
                        GroupReport { state: STRANDED, behind: 0, reason: stranded.reason() };
                    Outcome { report, topics, has_members }
                }
                // Its members may read other topics.
                Err(error) => Outcome {
                    report: failed(error),
                    topics: scope.keys().cloned().collect(),
                    has_members: false,
                },
            };
            outcomes.insert(group, outcome);
        }
        Ok(outcomes)
    }

    fn copy_offsets(
        &mut self,
        groups: Vec<GroupListing>,
        scope: &Scope,
        is_last: bool,
        trackers: &mut Trackers,
    ) -> Result<BTreeMap<String, Outcome>> {
        let members = with_members(&mut self.source, groups)?;
        trackers.retain(|name, _| members.contains_key(name));
        let is_in_scope = |topic: &str| scope.contains_key(topic);
        let names = Vec::from_iter(members.keys().cloned());
        let mut at_source =
            self.source.group_offsets(&names, is_last, |it| !is_last || is_in_scope(it))?;
        at_source.retain(|_, offsets| {
            offsets.as_ref().map_or(true, |all| all.keys().any(|id| is_in_scope(&id.topic)))
        });
        if at_source.is_empty() {
            return Ok(BTreeMap::new());
        }
        let running = listed(&mut self.local)?.filter(|it| at_source.contains_key(&it.name));
        let running = with_members(&mut self.local, running.collect())?;
        let names = Vec::from_iter(at_source.keys().cloned());
        let mut here = self.local.group_offsets(&names, false, is_in_scope)?;
        let ids = at_source.values().flatten().flat_map(BTreeMap::keys);
        let ids = BTreeSet::from_iter(ids.filter(|id| scope.get(&id.topic) == Some(&None)));
        let ids = Vec::from_iter(ids.into_iter().cloned());
        let look = Look { scope, ends: self.local.offsets(&ids, OffsetSpec::Latest)? };
        let each = at_source.into_iter().map(|(name, offsets)| {
            let topics = match &offsets {
                Ok(all) => {
                    all.keys().map(|id| id.topic.clone()).filter(|it| is_in_scope(it)).collect()
                }
                Err(_) => scope.keys().cloned().collect(),
            };
            let (tracker, local) = (trackers.entry(name.clone()).or_default(), here.remove(&name));
            let report = offsets.and_then(|offsets| {
                let source = Side::new(offsets, members[&name].clone()?);
                let is_running = running.get(&name).cloned().unwrap_or(Ok(false))?;
                let local = Side::new(local.unwrap_or(Err(Error::left_out()))?, is_running);
                self.copy_group(&name, source, local, &look, tracker)
            });
            let has_members = members[&name] == Ok(true);
            (name, Outcome { report: report.unwrap_or_else(failed), topics, has_members })
        });
        Ok(each.collect())
    }

    fn copy_group(
        &mut self,
        group: &str,
        mut source: Side<TopicPartition>,
        mut local: Side<TopicPartition>,
        look: &Look<'_>,
        tracker: &mut Tracker<TopicPartition>,
    ) -> Result<GroupReport> {
        let is_in_scope = |topic: &str| look.scope.contains_key(topic);
        let outside = source.offsets.extract_if(.., |id, _| !is_in_scope(&id.topic));
        let outside = BTreeSet::from_iter(outside.map(|(id, _)| id.topic));
        let copies = tracker.copies(&source, &local, |id| look.ends.get(id)?.clone().ok());
        for (generation, offsets) in &copies {
            match self.local.commit_copies(group, *generation, offsets) {
                Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => {
                    local.has_members = true;
                }
                committed => committed?,
            }
        }
        if !copies.is_empty() {
            let now: Each<_, GroupOffsets> =
                self.local.group_offsets(&[group.into()], false, is_in_scope)?;
            local.offsets = only(now)?;
        }
        let unknown = source
            .offsets
            .keys()
            .find_map(|id| look.ends.get(id)?.clone().err().map(|it| it.of(id)));
        if let Some(error) = unknown {
            return Err(error);
        }
        let mut compared = tracker.compare(&source, &local, |id| look.obstacle(id), now());
        if compared.state == GroupState::Synced && !outside.is_empty() {
            compared.reason = format!("it also reads topics outside the link: {}", list(outside));
        }
        let (state, behind, reason) = (compared.state.word(), compared.behind, compared.reason);
        Ok(GroupReport { state, behind, reason })
    }
}
