//! A leader that no follower reaches hands over, instead of shrinking the ISR to itself.
//!
//! Followers that are slow still send requests, at least one for each `replica.fetch.wait.max.ms`. If all in-sync followers
//! are silent while the controller hears them, the fault is probably this broker's. If it is that of a link, the successor
//! hands back. So a partition is handed over only once for each of those followers, and after that its ISR shrinks.
//!
//! A request may arrive over a link that carries no response. So a follower must also answer a call.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::controller::{HealingMutant, Reply, Request};
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;
use wire::metadata::MetadataRequest;

use crate::broker::concurrency::together;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// A handover is remembered for so many times `replica.lag.time.max.ms`.
const LAGS_BETWEEN: u32 = 10;
/// Shortest wait for a follower's answer.
const PATIENCE_MIN: Duration = Duration::from_millis(500);
const METADATA_VERSION: i16 = 12;

/// One shard's memory of followers and handovers.
#[derive(Default)]
struct Contacts {
    /// When each follower last sent a request to this shard.
    heard: RefCell<BTreeMap<BrokerId, Rc<Cell<Instant>>>>,
    /// How often each partition has lately been handed over, and when last.
    handed_over: RefCell<BTreeMap<TopicPartition, (usize, Instant)>>,
}

/// A leadership whose ISR is about to shrink to the leader, with its in-sync followers.
pub(super) type Shrinking = (TopicPartition, LeaderEpoch, Vec<BrokerId>);

/// The place for the time of a follower's last request.
pub(crate) fn contact<E: NetEnv>(shard: &Shard<E>, follower: BrokerId) -> Rc<Cell<Instant>> {
    let mut heard = shard.state::<Contacts>().heard.borrow_mut();
    heard.entry(follower).or_insert_with(|| Rc::new(Cell::new(Instant::ZERO))).clone()
}

/// Asks for other leaders where all followers are silent. Returns those partitions.
pub(super) async fn unless_reached<E: NetEnv>(
    shard: &Shard<E>,
    epoch: BrokerEpoch,
    mut shrinking: Vec<Shrinking>,
) -> BTreeSet<TopicPartition> {
    // Unless a dead follower is fenced before it lags, its silence says nothing about this broker.
    let broker = &shard.options().broker;
    let is_told = broker.topics.session_timeout.is_some_and(|it| it < broker.replication.lag_max);
    if shrinking.is_empty() || !is_told || is_active(HealingMutant::UnreachedLeaderShrinks) {
        return BTreeSet::new();
    }
    let mut heard = heard_by(shard).await;
    heard.retain(|one| shrinking.iter().any(|(.., followers)| followers.contains(one)));
    let calls = heard.into_iter().map(async |one| answers(shard, one).await.then_some(one));
    let reached = BTreeSet::from_iter(together(calls.collect()).await.into_iter().flatten());
    let now = shard.env().now();
    let handed_over = &shard.state::<Contacts>().handed_over;
    let between = shard.options().broker.replication.lag_max * LAGS_BETWEEN;
    handed_over.borrow_mut().retain(|_, (_, at)| now.since(*at) < between);
    shrinking.retain(|(id, leader_epoch, followers)| {
        let known = shard.image().partition(id.topic, id.partition).map(|it| it.leader_epoch);
        let count = handed_over.borrow().get(id).map_or(0, |(count, _)| *count);
        known == Some(*leader_epoch)
            && count < followers.len()
            && !followers.iter().any(|it| reached.contains(it))
    });
    let ids = BTreeSet::from_iter(shrinking.iter().map(|(id, ..)| *id));
    let partitions = Vec::from_iter(shrinking.into_iter().map(|(id, epoch, _)| (id, epoch)));
    let request = Request::BumpLeaderEpoch { broker: shard.options().me, epoch, partitions };
    if !ids.is_empty() && shard.control(request).await == Some(Reply::BumpLeaderEpoch(Ok(()))) {
        tracing::warn!(
            partitions = ids.len(),
            "no follower reaches this broker, so others lead; see `ringbolt help incidents cut-off-broker`"
        );
        let health = &shard.options().metrics.health;
        health.handovers.fetch_add(ids.len() as u64, Ordering::Relaxed);
        *health.handed_over_at() = Some(shard.env().wall());
        for id in &ids {
            let mut handed_over = handed_over.borrow_mut();
            let (count, at) = handed_over.entry(*id).or_insert((0, now));
            (*count, *at) = (*count + 1, now);
        }
    }
    ids
}

/// Whether a call gets an answer in time. A refused or closed connection is none.
async fn answers<E: NetEnv>(shard: &Shard<E>, follower: BrokerId) -> bool {
    let request = MetadataRequest { topics: Some(Vec::new().into()), ..Default::default() };
    let patience = (shard.options().broker.replication.lag_max / 10).max(PATIENCE_MIN);
    let call = shard.partitions().peers.call(shard, follower, &request, METADATA_VERSION, patience);
    Box::pin(call).await.is_ok()
}

/// The followers that have lately sent a request to any shard.
async fn heard_by<E: NetEnv>(shard: &Shard<E>) -> BTreeSet<BrokerId> {
    let recent = |shard: &Shard<E>| {
        let (config, now) = (shard.options().broker.replication, shard.env().now());
        let silence_min = (config.lag_max / 2).max(2 * config.fetch_wait_max);
        let heard = shard.state::<Contacts>().heard.borrow();
        Vec::from_iter(
            heard.iter().filter(|(_, at)| now.since(at.get()) < silence_min).map(|it| *it.0),
        )
    };
    let mut all = BTreeSet::from_iter(recent(shard));
    for call in shard.call_others(recent) {
        all.extend(call.answer().await);
    }
    all
}
