//! A member of a consumer group (KIP-848) that is subscribed to one topic.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use engine::ids::TopicId;
use wire::ErrorCode;
use wire::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};

use super::{Admin, Result, TopicPartition, check, only};

/// How long it may take to give partitions up, in milliseconds: Java's default.
const REBALANCE_MS: i32 = 300_000;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// The member. A partition that has left its assignment goes to another member with the next heartbeat, so commit before that.
#[derive(Debug)]
#[non_exhaustive]
pub struct GroupMember {
    group: String,
    topic: String,
    id: String,
    epoch: i32,
    topic_id: TopicId,
    partitions: BTreeSet<i32>,
    /// When its next heartbeat is due.
    due: Instant,
}

impl GroupMember {
    /// A member that joins with its first heartbeat.
    pub fn new(group: &str, topic: &str) -> GroupMember {
        let random = |seed: u8| RandomState::new().hash_one(seed);
        GroupMember {
            group: group.into(),
            topic: topic.into(),
            id: TopicId::random(random(0), random(1)).to_string(),
            epoch: JOIN_EPOCH,
            topic_id: TopicId::ZERO,
            partitions: BTreeSet::new(),
            due: Instant::now(),
        }
    }

    /// Its partitions.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.partitions.iter().map(|at| TopicPartition::new(&self.topic, *at)).collect()
    }

    /// Whether the group knew it at its last heartbeat.
    pub fn is_joined(&self) -> bool {
        self.epoch != JOIN_EPOCH
    }

    /// Sends a heartbeat if one is due. A member that was fenced loses its partitions, and joins again with the next.
    pub fn heartbeat(&mut self, admin: &mut Admin) -> Result<()> {
        if Instant::now() < self.due {
            return Ok(());
        }
        match admin.retry(|admin| self.send(admin)) {
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId)
                ) =>
            {
                (self.epoch, self.partitions) = (JOIN_EPOCH, BTreeSet::new());
                Ok(())
            }
            outcome => outcome.map_err(|error| error.of(&self.group)),
        }
    }

    /// Commits offsets. Returns false if the member has been fenced meanwhile.
    pub fn commit(&mut self, admin: &mut Admin, offsets: &[(TopicPartition, i64)]) -> Result<bool> {
        match admin.commit_as(&self.group, (&self.id, self.epoch), offsets) {
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::StaleMemberEpoch | ErrorCode::UnknownMemberId)
                ) =>
            {
                self.due = Instant::now();
                Ok(false)
            }
            outcome => outcome.map(|()| true).map_err(|error| error.of(&self.group)),
        }
    }

    /// Leaves the group. If that fails, the session ends by itself.
    pub fn leave(mut self, admin: &mut Admin) {
        if std::mem::replace(&mut self.epoch, LEAVE_EPOCH) != JOIN_EPOCH {
            _ = self.send(admin);
        }
    }

    fn send(&mut self, admin: &mut Admin) -> Result<()> {
        let to = only(admin.coordinators_of(std::slice::from_ref(&self.group))?)?;
        let owned = TopicPartitions {
            topic_id: self.topic_id,
            partitions: self.partitions.iter().copied().collect(),
        };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: &self.group,
            member_id: &self.id,
            member_epoch: self.epoch,
            rebalance_timeout_ms: REBALANCE_MS,
            subscribed_topic_names: Some(vec![&*self.topic].into()),
            topic_partitions: Some(
                Some(owned).into_iter().filter(|it| !it.partitions.is_empty()).collect(),
            ),
            ..Default::default()
        };
        let (epoch, interval, assignment) = admin.call_once(to, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            let assignment = response.assignment.map(|all| {
                let first = all.topic_partitions.first();
                first.map_or((TopicId::ZERO, BTreeSet::new()), |it| {
                    (it.topic_id, it.partitions.iter().collect())
                })
            });
            Ok((response.member_epoch, response.heartbeat_interval_ms, assignment))
        })?;
        (self.epoch, self.due) =
            (epoch, Instant::now() + Duration::from_millis(interval.max(0) as u64));
        if let Some((topic_id, partitions)) = assignment.filter(|it| it.1 != self.partitions) {
            // The next heartbeat confirms them.
            (self.topic_id, self.partitions, self.due) = (topic_id, partitions, Instant::now());
        }
        Ok(())
    }
}
