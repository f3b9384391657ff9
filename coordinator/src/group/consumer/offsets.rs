//! Whether a member may commit and fetch offsets. Kafka: `ConsumerGroup.validateOffsetCommit` and
//! `validateOffsetFetch`; KIP-1251 for commits from an epoch that is over.

use engine::ids::{PartitionIndex, TopicId};

use super::records::Assigned;
use super::{ConsumerGroup, Fault};

impl ConsumerGroup {
    /// Whether `member` may commit at all in its `epoch` (for a classic member, its generation).
    /// [`ConsumerGroup::may_commit`] checks the partitions. -1 and no member is a commit from
    /// outside the group, allowed while the group is empty. `is_old`: the request's version has no
    /// epochs.
    pub fn check_commit(&self, member: &str, epoch: i32, is_old: bool) -> Result<(), Fault> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let value = self.member(member).ok_or(Fault::UnknownMemberId)?;
        if is_old && value.classic.is_none() {
            return Err(Fault::UnsupportedVersion);
        }
        if epoch > self.current(member).epoch { Err(self.stale(member, epoch)) } else { Ok(()) }
    }

    /// Whether `member` may fetch offsets in its `epoch`. No member and -1: from outside.
    pub fn check_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), Fault> {
        let Some(member) = member else {
            return if epoch < 0 { Ok(()) } else { Err(Fault::UnknownMemberId) };
        };
        self.member(member).ok_or(Fault::UnknownMemberId)?;
        if epoch == self.current(member).epoch { Ok(()) } else { Err(self.stale(member, epoch)) }
    }

    /// After [`ConsumerGroup::check_commit`]: whether `member` may commit all these partitions. In its
    /// current epoch it may commit any. With an older epoch it may commit only partitions that it
    /// has owned since then, and none of a topic whose id is unknown.
    pub fn may_commit(
        &self,
        member: &str,
        epoch: i32,
        partitions: impl IntoIterator<Item = (Option<TopicId>, PartitionIndex)>,
    ) -> Result<(), Fault> {
        let current = self.current(member);
        let is_kept = |(topic, partition): (Option<TopicId>, PartitionIndex)| {
            let of = |assigned: &Assigned| assigned.get(&topic?)?.get(&partition).copied();
            let since = of(&current.assigned).or_else(|| of(&current.revoking));
            since.is_some_and(|since| since <= epoch)
        };
        match epoch == current.epoch || partitions.into_iter().all(is_kept) {
            true => Ok(()),
            false => Err(self.stale(member, epoch)),
        }
    }

    /// The error for a wrong epoch, in the member's protocol.
    fn stale(&self, member: &str, received: i32) -> Fault {
        match self.member(member).is_some_and(|value| value.classic.is_some()) {
            true => Fault::IllegalGeneration,
            false => Fault::StaleMemberEpoch { epoch: self.current(member).epoch, received },
        }
    }
}
