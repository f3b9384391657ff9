//! Copies the committed offsets of groups.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::link::{Pattern, offset_to_copy};
use net::metrics::links::GroupReport;
use net::wire::ErrorCode;

use super::Session;
use crate::admin::{
    Admin, Each, Error, GroupListing, GroupOffsets, OffsetSpec, Result, TopicPartition, all,
};

/// The offsets that this thread has last found or made equal to the source's, by group.
pub(super) type Copied = BTreeMap<String, BTreeMap<TopicPartition, i64>>;

/// The state of a group whose offsets could not be copied.
pub(super) const FAILED: &str = "failed";

fn listed(admin: &mut Admin) -> Result<impl Iterator<Item = GroupListing> + use<>> {
    Ok(admin.retry(|admin| all(admin.list_groups()?))?.into_values().flatten())
}

fn has_members(group: &GroupListing) -> bool {
    !matches!(&*group.state, "" | "Empty" | "Dead")
}

fn report(state: &'static str, behind: i64, reason: impl ToString) -> GroupReport {
    GroupReport { state, behind, reason: reason.to_string() }
}

fn moved() -> GroupReport {
    report("moved", 0, "its consumers are here, so its offsets are no longer copied")
}

impl Session<'_> {
    /// Copies the offsets in these topics. If it `is_last`, a group fails while a transaction may change them.
    pub(super) fn copy_offsets(
        &mut self,
        topics: &BTreeSet<String>,
        is_last: bool,
        copied: &mut Copied,
    ) -> Result<BTreeMap<String, GroupReport>> {
        if topics.is_empty() || self.link.groups.is_empty() {
            return Ok(BTreeMap::new());
        }
        let pattern = Pattern::new(&self.link.groups).map_err(Error::Invalid)?;
        // The list comes first: the offsets of a group without members are final.
        let groups = listed(&mut self.source)?
            .filter(|it| it.protocol != "share" && pattern.matches(&it.name));
        let groups = BTreeMap::from_iter(groups.map(|it| (it.name.clone(), it)));
        copied.retain(|name, _| groups.contains_key(name));
        let is_wanted = |topic: &str| topics.contains(topic);
        let names = Vec::from_iter(groups.keys().cloned());
        let mut at_source = self.source.group_offsets(&names, is_last, is_wanted)?;
        at_source.retain(|_, offsets| !offsets.as_ref().is_ok_and(BTreeMap::is_empty));
        if at_source.is_empty() {
            return Ok(BTreeMap::new());
        }
        let names = Vec::from_iter(at_source.keys().cloned());
        let mut here =
            self.local.retry(|admin| all(admin.group_offsets(&names, false, is_wanted)?))?;
        let running =
            BTreeSet::from_iter(listed(&mut self.local)?.filter(has_members).map(|it| it.name));
        let ids =
            BTreeSet::from_iter(at_source.values().flatten().flat_map(BTreeMap::keys).cloned());
        let ends = self.local.offsets(&Vec::from_iter(ids), OffsetSpec::Latest)?;
        let each = at_source.into_iter().map(|(name, source)| {
            let local = here.remove(&name).unwrap_or_default();
            let outcome = match source {
                _ if running.contains(&name) => Ok(moved()),
                Ok(source) => self.copy_group(
                    &name,
                    &source,
                    local,
                    &ends,
                    copied.entry(name.clone()).or_default(),
                ),
                Err(error) => Err(error),
            };
            let state = match outcome {
                Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => moved(),
                Err(error) => report(FAILED, 0, error),
                Ok(it) if it.state != "moved" && has_members(&groups[&name]) => {
                    report("active", it.behind, "it has members at the source")
                }
                Ok(it) => it,
            };
            (name, state)
        });
        Ok(each.collect())
    }

    fn copy_group(
        &mut self,
        group: &str,
        source: &GroupOffsets,
        mut local: GroupOffsets,
        ends: &Each<TopicPartition, i64>,
        copied: &mut BTreeMap<TopicPartition, i64>,
    ) -> Result<GroupReport> {
        let (mut changes, mut unknown_end) = (GroupOffsets::new(), None);
        for (id, offset) in source {
            match &ends[id] {
                Ok(end) => {
                    let copy =
                        offset_to_copy(offset, local.get(id), copied.get(id).copied(), *end, None);
                    changes.extend(copy.map(|copy| (id.clone(), copy)));
                }
                Err(error) => unknown_end = Some(error.clone().of(id)),
            }
        }
        self.local.commit_copies(group, &changes)?;
        copied.extend(changes.iter().map(|(id, it)| (id.clone(), it.offset)));
        local.append(&mut changes);
        let (mut behind, mut is_ahead) = (0i64, false);
        for (id, offset) in source {
            let here = local.get(id).map_or(0, |it| it.offset);
            if here == offset.offset {
                copied.insert(id.clone(), here);
            }
            behind = behind.saturating_add((offset.offset - here).max(0));
            is_ahead |= here > offset.offset;
        }
        Ok(match unknown_end {
            Some(error) => return Err(error),
            None if is_ahead => report("moved", behind, "it has later offsets here, which stay"),
            None if behind > 0 => {
                report("behind", behind, "the records at its offsets are not here yet")
            }
            None => report("synced", 0, ""),
        })
    }
}
