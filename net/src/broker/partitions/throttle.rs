//! Replication throttles (KIP-73). The operator limits the rate for replicas that are being
//! rebuilt, which leaves the network to clients.
//!
//! A topic names the throttled replicas (`leader.replication.throttled.replicas` and `follower.…`),
//! and the brokers have the rates. As in Kafka, an in-sync replica is never throttled. Unlike in
//! Kafka, the leader enforces both rates, so a stream that also carries in-sync partitions never
//! waits. The leaders that a follower still has to copy from share its rate evenly.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use config::dynamic::{FOLLOWER_RATE, LEADER_RATE};
use engine::config::{NamedReplicas, replicas};
use engine::env::Queue;
use engine::histogram::raise;
use engine::ids::{BrokerId, Offset, TopicId, TopicPartition};
use engine::wait::Watch;
use replication::Partition;

use crate::broker::admission::replica_rates::Limits;
use crate::broker::context::ShardContext;
use crate::env::NetEnv;

/// Longest wait of a throttled replica before its limits are checked again: a rate may have been
/// raised meanwhile.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
const OF_LEADERS: &str = "leader.replication.throttled.replicas";
const OF_FOLLOWERS: &str = "follower.replication.throttled.replicas";

/// A shard's state for throttled replicas.
#[derive(Default)]
struct Throttled {
    /// Rises when they may be sent something again.
    refilled: Watch,
    /// Whether a timer will raise the watch.
    has_timer: Rc<Cell<bool>>,
    /// Caches how many leaders each follower still has to copy from, for the image at that offset.
    leaders: RefCell<(Offset, BTreeMap<BrokerId, u64>)>,
    /// Caches the parsed lists of topics likewise: that of leaders, and that of followers.
    named: RefCell<(Offset, BTreeMap<TopicId, Lists>)>,
}

type Lists = [Option<NamedReplicas>; 2];

/// The limits that `replica` is under, if it is.
fn limits<E: NetEnv>(
    cx: &ShardContext<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> Option<Limits> {
    let image = cx.image();
    let topic = image.topic_by_id(id.topic)?;
    let of_leaders = topic.overrides.get(OF_LEADERS);
    let of_followers = topic.overrides.get(OF_FOLLOWERS);
    if of_leaders.or(of_followers).is_none() || partition.isr()?.contains(&replica) {
        return None;
    }
    let known = &mut *cx.state::<Throttled>().named.borrow_mut();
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
    let leader = rate(of_leaders, cx.options().me, LEADER_RATE);
    let follower = rate(of_followers, replica, FOLLOWER_RATE);
    let follower = follower.map(|rate| rate / leaders(cx, replica));
    (leader.or(follower).is_some()).then_some(Limits { leader, follower })
}

/// How many brokers lead partitions in which `replica` is throttled and not in sync; at least 1.
fn leaders<E: NetEnv>(cx: &ShardContext<E>, replica: BrokerId) -> u64 {
    let image = cx.image();
    let known = &mut *cx.state::<Throttled>().leaders.borrow_mut();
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
pub(crate) fn allowed<E: NetEnv>(
    cx: &ShardContext<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> usize {
    let Some(limits) = limits(cx, partition, id, replica) else { return usize::MAX };
    if cx.options().throttle.until(replica, &limits) > cx.env().now() {
        return 0;
    }
    let rate = limits.leader.into_iter().chain(limits.follower).min().unwrap_or(u64::MAX);
    usize::try_from(rate).unwrap_or(usize::MAX).max(1)
}

/// Whether `replica` has to wait before it is sent more of a partition: until the watch rises.
pub(crate) fn wait<E: NetEnv>(
    cx: &ShardContext<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
) -> Option<Watch> {
    let until = cx.options().throttle.until(replica, &limits(cx, partition, id, replica)?);
    let now = cx.env().now();
    if until <= now {
        return None;
    }
    let throttled = cx.state::<Throttled>();
    if !throttled.has_timer.replace(true) {
        let (env, at) = (cx.env().clone(), until.min(now.after(LOOK_AGAIN)));
        let (has_timer, refilled) = (throttled.has_timer.clone(), throttled.refilled.clone());
        cx.env().spawn(Queue::Replication, async move {
            env.sleep_until(at).await;
            has_timer.set(false);
            refilled.raise(refilled.value() + 1);
        });
    }
    Some(throttled.refilled.clone())
}

/// Charges `replica` for the bytes of a partition that it is sent.
pub(crate) fn spend<E: NetEnv>(
    cx: &ShardContext<E>,
    partition: &Partition<E>,
    id: TopicPartition,
    replica: BrokerId,
    bytes: usize,
) {
    if let Some(limits) = limits(cx, partition, id, replica) {
        cx.options().throttle.spend(replica, &limits, bytes, cx.env().now());
        raise(&cx.metrics().throttles.replica_bytes, bytes as u64);
    }
}
