//! Whether a client may commit, fetch and delete the offsets of a streams group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::mutants::is_active;

use super::{Mutant, StreamsGroup, Task};
use crate::group::request::{CommitOffsets, GroupFault};

impl StreamsGroup {
    /// Admits a commit. In its current epoch a member may commit for any partition.
    pub(in crate::group) fn admit_commit(&self, commit: &CommitOffsets) -> Result<(), GroupFault> {
        // Old producers do not say for which member they commit.
        let is_outsider = commit.transactional && commit.names_no_member();
        if is_outsider || commit.generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        let current = self.current.get(&*commit.member).ok_or(GroupFault::UnknownMemberId)?;
        if commit.is_old && !commit.transactional {
            return Err(GroupFault::UnsupportedVersion);
        }
        if commit.generation == current.epoch {
            return Ok(());
        }
        let readers = self.readers();
        let is_kept = |topic: &str, partition: i32| {
            let task = Task::new(Arc::clone(readers.get(topic)?), partition);
            let since = current.active.get(&task).or(current.revoking.get(&task))?;
            Some(*since <= commit.generation || is_active(Mutant::AssignmentEpochIgnored))
        };
        let mut each = commit
            .topics
            .iter()
            .flat_map(|(topic, all)| all.iter().map(move |it| (topic, it.partition)));
        match commit.generation < current.epoch
            && each.all(|(topic, at)| is_kept(topic, at) == Some(true))
        {
            true => Ok(()),
            false => Err(GroupFault::StaleMemberEpoch),
        }
    }

    /// Admits a fetch of offsets by a member in this epoch.
    pub(in crate::group) fn admit_fetch(&self, member: &str, epoch: i32) -> Result<(), GroupFault> {
        let current = self.current.get(member).ok_or(GroupFault::UnknownMemberId)?;
        if current.epoch == epoch { Ok(()) } else { Err(GroupFault::StaleMemberEpoch) }
    }

    /// The topics whose offsets are in use. An empty group has none.
    pub(in crate::group) fn subscribed(&self) -> BTreeSet<&str> {
        if self.members.is_empty() { BTreeSet::new() } else { self.readers().into_keys().collect() }
    }

    /// The subtopology that reads each topic.
    fn readers(&self) -> BTreeMap<&str, &Arc<str>> {
        let each = self.topology.subtopologies.iter();
        each.flat_map(|(id, it)| it.inputs().map(move |topic| (&**topic, id))).collect()
    }
}
