//! Replication throttles (KIP-73). The operator limits the rate for replicas that are being
//! rebuilt, which leaves the network to clients.
//!
//! A topic names the throttled replicas (`leader.replication.throttled.replicas` and `follower.…`),
//! and the brokers have the rates. As in Kafka, an in-sync replica is never throttled. Unlike in
//! Kafka, the leader enforces both rates, so a stream that also carries in-sync partitions never
//! waits. The leaders that a follower still has to copy from share its rate evenly.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::config::{NamedReplicas, replicas};
use engine::env::Queue;
use engine::ids::{BrokerId, Offset, TopicId, TopicPartition};
use engine::time::Instant;
use engine::wait::Watch;
use replication::Partition;

use crate::broker::shard::Shard;
use crate::config::dynamic::{FOLLOWER_RATE, LEADER_RATE};
use crate::env::NetEnv;

/// Followers that have their own account. Further followers share accounts.
const FOLLOWERS: usize = 64;
/// Longest wait of a throttled replica before its limits are checked again: a rate may have been
/// raised meanwhile.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Sent bytes are forgotten after this time, much as in Kafka (11 samples of a second). Neither a
/// batch far larger than the rate nor a far too low rate delays a replica for longer.
const REMEMBERED: Duration = Duration::from_secs(10);

const OF_LEADERS: &str = "leader.replication.throttled.replicas";
const OF_FOLLOWERS: &str = "follower.replication.throttled.replicas";

/// The time at which the sent bytes are paid off, in nanoseconds of the monotonic clock. There is
/// one account for the broker as leader and one for each follower. All shards use them.
#[derive(Debug)]
pub struct Throttle {
    leader: AtomicU64,
    followers: [AtomicU64; FOLLOWERS],
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { leader: AtomicU64::new(0), followers: [const { AtomicU64::new(0) }; FOLLOWERS] }
    }
}

/// A shard's state for throttled replicas.
#[derive(Default)]
pub struct Throttled {
    /// Rises when they may be sent something again.
    refilled: Watch,
    /// Whether a timer will raise the watch.
    has_timer: Cell<bool>,
    /// Caches how many leaders each follower still has to copy from, for the image at that offset.
    leaders: RefCell<(Offset, BTreeMap<BrokerId, u64>)>,
    /// Caches the parsed lists of topics likewise: that of leaders, and that of followers.
    named: RefCell<(Offset, BTreeMap<TopicId, Lists>)>,
}

type Lists = [Option<NamedReplicas>; 2];

/// The rates that one replica of one partition is under, in bytes per second.
struct Limits {
    leader: Option<u64>,
    follower: Option<u64>,
}

impl Throttle {
    fn follower(&self, replica: BrokerId) -> &AtomicU64 {
        &self.followers[replica.0.unsigned_abs() as usize % FOLLOWERS]
    }

    /// The accounts that are charged for what `replica` is sent, with their rates.
    fn accounts(
        &self,
        replica: BrokerId,
        limits: &Limits,
    ) -> impl Iterator<Item = (&AtomicU64, u64)> + use<'_> {
        let accounts = [(&self.leader, limits.leader), (self.follower(replica), limits.follower)];
        accounts.into_iter().filter_map(|(account, rate)| Some((account, rate?)))
    }

    /// When more may be sent.
    fn until(&self, replica: BrokerId, limits: &Limits) -> Instant {
        let accounts = self.accounts(replica, limits);
        let until = accounts.map(|(account, _)| account.load(Ordering::Relaxed)).max();
        Instant::from_nanos(until.unwrap_or(0))
    }

    fn spend(&self, replica: BrokerId, limits: &Limits, bytes: usize, now: Instant) {
        let longest = now.after(REMEMBERED).nanos();
        for (account, rate) in self.accounts(replica, limits) {
            let nanos = u128::from(bytes as u64) * 1_000_000_000 / u128::from(rate.max(1));
            let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
            let pay = |until: u64| Some(until.max(now.nanos()).saturating_add(nanos).min(longest));
            let _ = account.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        }
    }
}

/// The limits that `replica` is under, if it is.
fn limits<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> Option<Limits> {
    let image = shard.image();
    let topic = image.topic_by_id(id.topic)?;
    let of_leaders = topic.overrides.get(OF_LEADERS);
    let of_followers = topic.overrides.get(OF_FOLLOWERS);
    if of_leaders.or(of_followers).is_none() || partition.isr()?.contains(&replica) {
        return None;
    }
    let known = &mut *shard.0.throttled.named.borrow_mut();
    if known.0 != image.offset() {
        *known = (image.offset(), BTreeMap::new());
    }
    let parse = || [of_leaders, of_followers].map(|text| replicas(text?));
    let [of_leaders, of_followers] = &*known.1.entry(id.topic).or_insert_with(parse);
    let rate = |named: &Option<NamedReplicas>, broker: BrokerId, name: &str| -> Option<u64> {
        let given = |of| image.broker_overrides(of)?.get(name)?.trim().parse().ok();
        let is_named = named.as_ref()?.contains(id.partition, broker);
        is_named.then(|| given(Some(broker)).or_else(|| given(None)))?
    };
    let leader = rate(of_leaders, shard.options().me, LEADER_RATE);
    let follower = rate(of_followers, replica, FOLLOWER_RATE);
    let follower = follower.map(|rate| rate / leaders(shard, replica));
    (leader.or(follower).is_some()).then_some(Limits { leader, follower })
}

/// How many brokers lead partitions in which `replica` is throttled and not in sync; at least 1.
fn leaders<E: NetEnv>(shard: &Shard<E>, replica: BrokerId) -> u64 {
    let image = shard.image();
    let known = &mut *shard.0.throttled.leaders.borrow_mut();
    if known.0 != image.offset() {
        *known = (image.offset(), BTreeMap::new());
    }
    *known.1.entry(replica).or_insert_with(|| {
        let topics = image.topics().filter(|topic| topic.overrides.contains_key(OF_FOLLOWERS));
        let partitions =
            topics.flat_map(|topic| topic.partitions().map(|(_, partition)| partition));
        let behind = partitions.filter(|partition| {
            partition.replicas.contains(&replica) && !partition.isr.contains(&replica)
        });
        let leaders: BTreeSet<BrokerId> = behind.filter_map(|partition| partition.leader).collect();
        leaders.len().max(1) as u64
    })
}

/// How many bytes of a partition `replica` may be sent now: no more than a second's worth where it is
/// throttled, and 0 while it has to wait.
pub fn allowed<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> usize {
    let Some(limits) = limits(shard, partition, id, replica) else { return usize::MAX };
    if shard.options().throttle.until(replica, &limits) > shard.env().now() {
        return 0;
    }
    let rate = limits.leader.into_iter().chain(limits.follower).min().unwrap_or(u64::MAX);
    usize::try_from(rate).unwrap_or(usize::MAX).max(1)
}

/// Whether `replica` has to wait before it is sent more of a partition: until the watch rises.
pub fn wait<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> Option<Watch> {
    let until = shard.options().throttle.until(replica, &limits(shard, partition, id, replica)?);
    let now = shard.env().now();
    if until <= now {
        return None;
    }
    let throttled = &shard.0.throttled;
    if !throttled.has_timer.replace(true) {
        let (waking, at) = (shard.clone(), until.min(now.after(LOOK_AGAIN)));
        shard.env().spawn(Queue::Replication, async move {
            waking.env().sleep_until(at).await;
            let throttled = &waking.0.throttled;
            throttled.has_timer.set(false);
            throttled.refilled.raise(throttled.refilled.value() + 1);
        });
    }
    Some(throttled.refilled.clone())
}

/// Charges `replica` for the bytes of a partition that it is sent.
pub fn spend<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
    bytes: usize,
) {
    if let Some(limits) = limits(shard, partition, id, replica) {
        shard.options().throttle.spend(replica, &limits, bytes, shard.env().now());
    }
}
