//! Whether a member may commit and fetch offsets. Kafka: `ConsumerGroup.validateOffsetCommit` and
//! `validateOffsetFetch`; KIP-1251 for commits from an epoch that is over.

use engine::ids::{PartitionIndex, TopicId};

use super::records::{Assigned, Current};
use super::{ConsumerGroup, Fault};

impl ConsumerGroup {
    /// Whether `member` may commit at all in its `epoch` (for a classic member, its generation).
    /// [`Current::may_commit`] checks the partitions. -1 and no member is a commit from
    /// outside the group, allowed while the group is empty. `is_old`: the request's version has no
    /// epochs.
    pub fn check_commit(&self, member: &str, epoch: i32, is_old: bool) -> Result<(), Fault> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let value = self.member(member).ok_or(Fault::UnknownMemberId)?;
        let current = self.current(member);
        if is_old && value.classic.is_none() {
            return Err(Fault::UnsupportedVersion);
        }
        if value.classic.is_some() {
            return if epoch == current.epoch { Ok(()) } else { Err(Fault::IllegalGeneration) };
        }
        if epoch > current.epoch {
            return Err(Fault::StaleMemberEpoch { epoch: current.epoch, received: epoch });
        }
        Ok(())
    }

    /// Whether `member` may fetch offsets in its `epoch`. No member and -1: from outside.
    pub fn check_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), Fault> {
        let Some(member) = member else {
            return if epoch < 0 { Ok(()) } else { Err(Fault::UnknownMemberId) };
        };
        let value = self.member(member).ok_or(Fault::UnknownMemberId)?;
        let current = self.current(member);
        if epoch == current.epoch {
            return Ok(());
        }
        if value.classic.is_some() {
            return Err(Fault::IllegalGeneration);
        }
        Err(Fault::StaleMemberEpoch { epoch: current.epoch, received: epoch })
    }
}

impl Current {
    /// After [`ConsumerGroup::check_commit`]: whether its member may commit this partition. In its
    /// current epoch it may commit any. With an older epoch it may commit only partitions that it
    /// has owned since then, and none of a topic whose id is unknown.
    pub fn may_commit(
        &self,
        epoch: i32,
        topic: Option<TopicId>,
        partition: PartitionIndex,
    ) -> Result<(), Fault> {
        if epoch == self.epoch {
            return Ok(());
        }
        let of = |assigned: &Assigned| {
            assigned.get(&topic?).and_then(|all| all.get(&partition)).copied()
        };
        match of(&self.assigned).or_else(|| of(&self.revoking)) {
            Some(since) if since <= epoch => Ok(()),
            _ => Err(Fault::StaleMemberEpoch { epoch: self.epoch, received: epoch }),
        }
    }
}
