//! A group member of the consumer protocol (KIP-848). Its heartbeats report its subscription and
//! owned partitions. It revokes partitions before it takes new ones, reads, and commits.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use engine::ids::TopicId;
use engine::time::Instant;
use engine::wait::Watch;
use wire::ErrorCode;
use wire::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};

use super::group_member::{Answered, GroupMember};
use super::groups::{Mishap, between, mishap};
use super::line::{Come, Stop, gone};
use super::oracle::{Broken, Invariant, Place};
use super::world::TOPICS;

/// Epoch with which a member joins …
const JOIN: i32 = 0;
/// … and with which it leaves.
const LEAVE: i32 = -1;
/// How long it may take to give something up: longer than it takes in any run.
const REBALANCE_MS: i32 = 60_000;

struct Modern {
    consumer: GroupMember,
    id: Rc<str>,
    lives: u32,
    epoch: i32,
    owned: BTreeSet<Place>,
    /// The target assignment.
    target: BTreeSet<Place>,
    /// The owned partitions as last reported; `None`: the next heartbeat must be a full one.
    told: Option<BTreeSet<Place>>,
    next_beat: Instant,
    next_commit: Instant,
}

/// Runs a member until `finish` is raised. It may misbehave until `calm` is raised.
pub async fn attend(consumer: GroupMember, calm: Watch, finish: Watch) {
    let now = consumer.now();
    let mut member = Modern {
        id: "".into(),
        consumer,
        lives: 0,
        epoch: JOIN,
        owned: BTreeSet::new(),
        target: BTreeSet::new(),
        told: None,
        next_beat: now,
        next_commit: now,
    };
    member.start();
    while finish.value() == 0 {
        match member.turn().await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => member.on_error(error),
            Err(stop) => {
                member.consumer.lose();
                // The last heartbeat may have been lost.
                (member.told, member.next_beat) = (None, member.consumer.now());
                if !member.consumer.member.again(&stop).await {
                    return;
                }
            }
        }
        let client = &member.consumer.member.client;
        client.sleep(Duration::from_millis(client.random.between(20, 120))).await;
        if calm.value() == 0
            && let Err(stop) = member.perhaps_a_mishap().await
        {
            member.consumer.lose();
            member.told = None;
            if !member.consumer.member.again(&stop).await {
                return;
            }
        }
    }
}

impl Modern {
    /// Another process in its place.
    fn start(&mut self) {
        self.lives += 1;
        self.id = format!("{}-life-{}", self.consumer.name(), self.lives).into();
        self.epoch = JOIN;
        (self.owned, self.target, self.told) = Default::default();
        self.consumer.positions.borrow_mut().clear();
    }

    /// The member was fenced: its partitions now belong to other members.
    fn abandon(&mut self) {
        let all: BTreeSet<Place> = self.owned.union(&self.target).copied().collect();
        self.consumer.ledger.on_fenced(&self.id, &all);
        self.epoch = JOIN;
        (self.owned, self.target, self.told) = Default::default();
        self.consumer.positions.borrow_mut().clear();
        self.next_beat = self.consumer.now();
    }

    /// Does the work that is due. Returns the coordinator's error, if any.
    async fn turn(&mut self) -> Answered {
        let changed = self.reconcile().await?;
        if (changed || self.consumer.now() >= self.next_beat)
            && let Err(error) = self.beat().await?
        {
            return Ok(Err(error));
        }
        if self.epoch == JOIN {
            return Ok(Ok(()));
        }
        let owned: Vec<Place> = self.owned.iter().copied().collect();
        if let Err(error) = self.consumer.begin(Some((&self.id, self.epoch)), &owned).await? {
            return Ok(Err(error));
        }
        if !self.consumer.read().await {
            return Ok(Ok(()));
        }
        if self.consumer.now() >= self.next_commit {
            self.next_commit =
                self.consumer.now().after(between(&self.consumer.member.client, 50, 400));
            return self.consumer.commit(&self.id, self.epoch, &owned).await;
        }
        Ok(Ok(()))
    }

    /// As Kafka's consumer does (`ConsumerHeartbeatRequestManager`, `CommitRequestManager`).
    fn on_error(&mut self, error: ErrorCode) {
        self.consumer.event(format_args!("{} in epoch {} is told {error}", self.id, self.epoch));
        match error {
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {
                self.consumer.lose();
                self.told = None;
            }
            // Nothing of a group that a replaced coordinator never knew.
            ErrorCode::UnknownMemberId
            | ErrorCode::FencedMemberEpoch
            | ErrorCode::GroupIdNotFound => self.abandon(),
            // It hears of its epoch with its next heartbeat.
            ErrorCode::StaleMemberEpoch => self.next_beat = self.consumer.now(),
            // Retriable errors.
            _ => self.told = None,
        }
    }

    /// Takes one step towards the target assignment. Returns whether there is a change to report.
    async fn reconcile(&mut self) -> Come<bool> {
        let surplus: Vec<Place> = self.owned.difference(&self.target).copied().collect();
        if !surplus.is_empty() {
            self.commit_once(&surplus).await?;
            for place in surplus {
                self.owned.remove(&place);
                self.consumer.positions.borrow_mut().remove(&place);
                self.consumer.ledger.on_released(&self.id, place);
            }
        }
        self.owned.extend(&self.target);
        Ok(self.told.as_ref() != Some(&self.owned))
    }

    /// Tries once to commit the positions before giving up partitions.
    async fn commit_once(&self, places: &[Place]) -> Come {
        let stop = match self.consumer.commit(&self.id, self.epoch, places).await {
            Ok(_) => return Ok(()),
            Err(stop) => stop,
        };
        self.consumer.lose();
        if let Stop::Broken(_) = stop { Err(stop) } else { Ok(()) }
    }

    async fn beat(&mut self) -> Answered {
        let coordinator = self.consumer.coordinator().await?;
        let says_all = self.told.is_none() || self.epoch == JOIN;
        let partitions: Vec<Vec<i32>> = (0..TOPICS.len())
            .map(|topic| {
                let of = self.owned.iter().filter(|place| place.topic == topic);
                of.map(|place| place.partition).collect()
            })
            .collect();
        let mut has = Vec::new();
        for (index, partitions) in partitions.iter().enumerate() {
            let Some(topic_id) = self.consumer.member.topic_id(index) else {
                self.consumer.member.refresh().await?;
                return gone("not all topics are known yet");
            };
            if !partitions.is_empty() {
                has.push(TopicPartitions { topic_id, partitions: partitions[..].into() });
            }
        }
        let names = TOPICS.each_ref().map(|topic| topic.name);
        let says_owned = says_all || self.told.as_ref() != Some(&self.owned);
        let message = ConsumerGroupHeartbeatRequest {
            group_id: self.consumer.ledger.group,
            member_id: &self.id,
            member_epoch: self.epoch,
            rebalance_timeout_ms: if says_all { REBALANCE_MS } else { -1 },
            subscribed_topic_names: says_all.then(|| (&names).into()),
            topic_partitions: says_owned.then(|| (&has[..]).into()),
            ..Default::default()
        };
        let sent = self.consumer.now();
        let answer = coordinator.line.call(&message, 1).await?;
        let response: ConsumerGroupHeartbeatResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::None => {}
            error if is_expected(error) => return Ok(Err(error)),
            error => return self.consumer.unexpected("ConsumerGroupHeartbeat", error),
        }
        self.told = Some(self.owned.clone());
        let interval = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0);
        self.next_beat = sent.after(Duration::from_millis(interval));
        self.on_replied(sent, coordinator.broker, response)?;
        Ok(Ok(()))
    }

    /// Handles a heartbeat response: the epoch, and perhaps an assignment.
    fn on_replied(
        &mut self,
        sent: Instant,
        by: i32,
        response: ConsumerGroupHeartbeatResponse<'_>,
    ) -> Come {
        let epoch = response.member_epoch;
        if epoch < self.epoch {
            let how = format!("{} goes from {} to {epoch}", self.id, self.epoch);
            return Err(Broken(Invariant::EpochsNeverRegress, how).into());
        }
        self.consumer.ledger.on_beat(&self.id, sent, by, epoch != self.epoch);
        self.epoch = epoch;
        let Some(Assignment { topic_partitions }) = response.assignment else { return Ok(()) };
        let mut target = BTreeSet::new();
        for topic in topic_partitions.iter() {
            let known = |id: TopicId| self.consumer.member.topic(id);
            let Some(index) = known(topic.topic_id) else {
                let how = format!("{} is given {:?}", self.id, topic.topic_id);
                return Err(Broken(Invariant::ErrorsHaveCauses, how).into());
            };
            let each = topic.partitions.iter();
            target.extend(each.map(|partition| Place { topic: index, partition }));
        }
        self.consumer.event(format_args!("{} is to have {target:?} in epoch {epoch}", self.id));
        let now = self.consumer.now();
        for &place in target.difference(&self.owned) {
            self.consumer.ledger.on_taken(now, &self.id, epoch, place, sent, by)?;
        }
        self.target = target;
        Ok(())
    }

    async fn perhaps_a_mishap(&mut self) -> Come {
        let client = &self.consumer.member.client;
        match mishap(client) {
            None => {}
            Some(Mishap::Leaves(pause)) => {
                let left = self.leave().await;
                self.start();
                left?;
                self.consumer.member.client.sleep(pause).await;
            }
            Some(Mishap::Dies(pause)) => {
                self.consumer.event(format_args!("{} dies", self.id));
                self.consumer.lose();
                self.consumer.member.lose_all();
                // The dead member keeps its partitions until its session ends.
                self.start();
                self.consumer.member.client.sleep(pause).await;
            }
            Some(Mishap::Dawdles(pause)) => {
                self.consumer.event(format_args!("{} dawdles for {pause:?}", self.id));
                client.sleep(pause).await;
                if self.epoch == JOIN || !self.consumer.read().await {
                    return Ok(());
                }
                // It does not know yet what has happened meanwhile.
                let owned: Vec<Place> = self.owned.iter().copied().collect();
                let answer = self.consumer.commit(&self.id, self.epoch, &owned).await?;
                answer.unwrap_or_else(|error| self.on_error(error));
            }
        }
        Ok(())
    }

    async fn leave(&mut self) -> Come {
        if self.epoch == JOIN {
            return Ok(());
        }
        let owned: Vec<Place> = self.owned.iter().copied().collect();
        self.commit_once(&owned).await?;
        let coordinator = self.consumer.coordinator().await?;
        let message = ConsumerGroupHeartbeatRequest {
            group_id: self.consumer.ledger.group,
            member_id: &self.id,
            member_epoch: LEAVE,
            ..Default::default()
        };
        self.consumer.event(format_args!("{} leaves", self.id));
        owned
            .iter()
            .chain(&self.target)
            .for_each(|at| self.consumer.ledger.on_released(&self.id, *at));
        let answer = coordinator.line.call(&message, 1).await?;
        let response: ConsumerGroupHeartbeatResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::None => Ok(()),
            error if is_expected(error) => Ok(()),
            error => self.consumer.unexpected("ConsumerGroupHeartbeat", error),
        }
    }
}

/// Whether a client can handle this error.
fn is_expected(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::UnknownMemberId
            | ErrorCode::FencedMemberEpoch
            | ErrorCode::GroupIdNotFound
    )
}
