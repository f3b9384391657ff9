//! Chooses the logs that a shard compacts, and their order.
//!
//! A round cannot be paused, and one topic may have thousands of dirty logs. So each topic gets the same time in
//! a pass over the logs. Kafka's `LogCleanerManager` takes the dirtiest log first, which one topic can always have.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coordinator::cluster::names::is_internal;
use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use engine::log::{Cleaner, CompactError};
use engine::time::Instant;
use futures_lite::future;

use crate::broker::context::ShardContext;
use crate::broker::partitions::Partitions;
use crate::env::NetEnv;

/// The least time between two searches for a log to compact.
const COMPACT_EVERY_MIN: Duration = Duration::from_millis(10);

/// How long a shard waits before it asks again whether another one still compacts.
const TURN_PAUSE: Duration = Duration::from_millis(100);

/// A shard that has compacted for so long lets the others have a turn before its next round.
const TURN_MAX: Duration = Duration::from_secs(1);

/// After a round has failed in the costly lane, its log waits so many times as long as the round took. The
/// next one may write gigabytes and fail again.
const PAUSE_FACTOR: u32 = 100;

/// The topics of a lane are compacted beside all others, so they delay only each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Ordinary,
    /// A kilobyte can decompress to 30 MB.
    Costly,
    /// A round of a client's topic may take minutes. A coordinator's log would grow meanwhile, and with it the time of a failover.
    Internal,
}

/// The time of each topic in one pass.
const SHARE: Duration = Duration::from_millis(250);

/// The time that each topic has used in advance (deficit round robin: Shreedhar and Varghese, 1995).
#[derive(Default)]
struct Debts(BTreeMap<TopicId, Duration>);

impl Debts {
    fn has_time(&self, topic: TopicId) -> bool {
        self.0.get(&topic).is_none_or(|debt| *debt < SHARE)
    }

    fn charge(&mut self, topic: TopicId, took: Duration) {
        *self.0.entry(topic).or_default() += took;
    }

    /// Gives each topic its share. After a pass without work, gives all so much that one can go on.
    fn end_pass(&mut self, has_worked: bool) {
        let least = self.0.values().min().filter(|_| !has_worked);
        let paid = least.map_or(SHARE, |least| SHARE.max(*least));
        self.0.retain(|_, debt| {
            *debt = debt.saturating_sub(paid);
            !debt.is_zero()
        });
    }
}

/// Begins the tasks of a shard, one for each lane.
pub(crate) fn begin<E: NetEnv>(partitions: &Rc<Partitions<E>>) {
    let costly = Rc::default();
    for lane in [Lane::Ordinary, Lane::Costly, Lane::Internal] {
        partitions
            .cx
            .env()
            .spawn(Queue::Background, compact(partitions.clone(), lane, Rc::clone(&costly)));
    }
}

/// How many shards of the broker may compact in a lane at a time (`log.cleaner.threads`, `log.cleaner.enable`).
fn concurrency<E: NetEnv>(cx: &ShardContext<E>, lane: Lane) -> usize {
    let allowed = cx.options().broker.cleaner.concurrency(&cx.dynamic());
    match lane {
        Lane::Ordinary => allowed.min(cx.count),
        Lane::Costly => allowed.min(1),
        // Their logs would grow until the disk is full.
        Lane::Internal => 1,
    }
}

/// The right to compact in a lane. The counter has the shards that hold one.
struct Turn(Arc<AtomicUsize>);

impl Turn {
    fn take(busy: &Arc<AtomicUsize>, max: usize) -> Option<Turn> {
        let add_one = |count| (count < max).then_some(count + 1);
        let taken = busy.try_update(Ordering::AcqRel, Ordering::Acquire, add_one);
        taken.is_ok().then(|| Turn(busy.clone()))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// `log.cleaner.backoff.ms`.
fn check_interval<E: NetEnv>(cx: &ShardContext<E>) -> Duration {
    let options = cx.options();
    match cx.dynamic().limits.compaction_check_ms {
        millis if millis == options.limits.compaction_check_ms => options.compact_every,
        millis => Duration::from_millis(millis),
    }
}

/// Waits for that time, as it is from moment to moment. With `more` to do, waits only briefly.
async fn back_off<E: NetEnv>(partitions: &Rc<Partitions<E>>, more: bool) {
    let (env, changed) = (partitions.cx.env(), &partitions.retention);
    let begun = env.now();
    loop {
        let every = if more { COMPACT_EVERY_MIN } else { check_interval(&partitions.cx) };
        let due = async {
            let stopping = async { _ = partitions.cx.phase.stopping.reach(1).await };
            future::or(stopping, env.sleep_until(begun.after(every.max(COMPACT_EVERY_MIN)))).await;
            false
        };
        if !future::or(due, async { changed.reach(changed.value() + 1).await.is_ok() }).await {
            return;
        }
    }
}

/// Compacts the logs of a lane that are worth it, one round of one log after the other. `costly` has the
/// topics of the costly lane, each with the partition whose last round put it there.
async fn compact<E: NetEnv>(
    partitions: Rc<Partitions<E>>,
    lane: Lane,
    costly: Rc<RefCell<BTreeMap<TopicId, TopicPartition>>>,
) {
    let new = |bytes| Cleaner::new(bytes).giving_up(lane != Lane::Costly);
    let mut dedupe_bytes = partitions.cx.options().limits.dedupe_bytes;
    let mut cleaner = new(dedupe_bytes);
    let lane_of = |topic| match partitions.cx.image().topic_by_id(topic) {
        _ if costly.borrow().contains_key(&topic) => Lane::Costly,
        Some(topic) if is_internal(&topic.name) => Lane::Internal,
        _ => Lane::Ordinary,
    };
    let mut more = false;
    let mut paused: BTreeMap<TopicPartition, Instant> = BTreeMap::new();
    // When each log and each topic last had a round. The one that has waited longest is next.
    let (mut logs, mut topics) = (BTreeMap::new(), BTreeMap::new());
    let mut debts = Debts::default();
    // Counted across passes: the pause between two is too short for another shard to notice.
    let mut held_for = Duration::ZERO;
    loop {
        partitions.cx.unparked().await;
        back_off(&partitions, more).await;
        more = false;
        let concurrency = concurrency(&partitions.cx, lane);
        if concurrency == 0 {
            match partitions.cx.phase.stopping.value() {
                0 => continue,
                _ => return,
            }
        }
        // As in Kafka, the rounds that run at the same time share the memory for keys.
        let shared_bytes = partitions.cx.dynamic().limits.dedupe_bytes / concurrency;
        if shared_bytes != dedupe_bytes {
            dedupe_bytes = shared_bytes;
            cleaner = new(dedupe_bytes);
        }
        costly.borrow_mut().retain(|_, &mut id| partitions.opened(id).is_some());
        paused.retain(|_, until| partitions.cx.env().now() < *until);
        // Kept from log to log: otherwise each look at a log would wait for a round of another shard.
        let mut held: Option<Turn> = None;
        // Only their ids: a handle would keep a partition on this shard.
        let (mut all, mut has_worked) = (Vec::new(), false);
        if lane != Lane::Costly || !costly.borrow().is_empty() {
            partitions.for_each(|id, it| all.extend(it.log().config().compacts.then_some(id)));
        }
        logs.retain(|&id, _| partitions.opened(id).is_some());
        topics.retain(|&id, _| partitions.cx.image().topic_by_id(id).is_some());
        all.sort_by_cached_key(|id| (topics.get(&id.topic).copied(), logs.get(id).copied()));
        for id in all {
            if partitions.cx.phase.stopping.value() > 0 {
                return;
            }
            if !partitions.cx.knows_time() {
                break;
            }
            if lane_of(id.topic) != lane || paused.contains_key(&id) {
                continue;
            }
            if !debts.has_time(id.topic) {
                more = true;
                continue;
            }
            while held.is_none() {
                if let Some(turn) =
                    Turn::take(&partitions.cx.options().compacting[lane as usize], concurrency)
                {
                    held = Some(turn);
                    break;
                }
                if partitions.cx.phase.stopping.value() > 0 {
                    return;
                }
                partitions.cx.env().sleep_until(partitions.cx.env().now().after(TURN_PAUSE)).await;
            }
            let partition = partitions.opened(id).filter(|_| !partitions.is_expected_elsewhere(id));
            let Some(partition) = partition else { continue };
            let begun = partitions.cx.env().now();
            let done = partition.compact(&mut cleaner).await;
            if !matches!(done, Ok(None)) {
                debts.charge(id.topic, partitions.cx.env().now().since(begun));
                logs.insert(id, begun);
                topics.insert(id.topic, begun);
                has_worked = true;
            }
            match done {
                Ok(Some(done)) => {
                    more = true;
                    if !done.was_costly && costly.borrow().get(&id.topic) == Some(&id) {
                        costly.borrow_mut().remove(&id.topic);
                    }
                }
                Ok(None) if lane == Lane::Internal => {
                    partition.log().roll_if_overgrown(partition.last_stable_offset())
                }
                Ok(None) | Err(CompactError::Interrupted) => {}
                Err(error @ CompactError::Costly) => {
                    tracing::info!(%id, %error, "a topic is compacted apart from the others");
                    costly.borrow_mut().insert(id.topic, id);
                }
                Err(error) => {
                    tracing::warn!(%id, %error, "a log was not compacted");
                    // The next pass may follow at once, for the sake of other logs.
                    let (now, least) = (partitions.cx.env().now(), check_interval(&partitions.cx));
                    let factor = if lane == Lane::Costly { PAUSE_FACTOR } else { 0 };
                    paused.insert(id, now.after(least.max(now.since(begun) * factor)));
                }
            }
            drop(partition);
            held_for += partitions.cx.env().now().since(begun);
            if held_for > TURN_MAX {
                (held, held_for) = (None, Duration::ZERO);
                partitions
                    .cx
                    .env()
                    .sleep_until(partitions.cx.env().now().after(2 * TURN_PAUSE))
                    .await;
            }
            partitions.cx.env().maybe_yield().await;
        }
        debts.end_pass(has_worked);
        if partitions.cx.phase.stopping.value() > 0 {
            return;
        }
    }
}

#[test]
fn topics_get_the_same_time_whatever_their_rounds_take() {
    let (mut debts, mut used) = (Debts::default(), [Duration::ZERO; 2]);
    for _ in 0..100 {
        for (number, took) in [(0, 10 * SHARE), (1, SHARE / 10)] {
            let topic = TopicId::from_bytes([number as u8; 16]);
            while debts.has_time(topic) {
                debts.charge(topic, took);
                used[number] += took;
            }
        }
        debts.end_pass(true);
    }
    assert_eq!(used, [100 * SHARE; 2]);
    debts.charge(TopicId::ZERO, 100 * SHARE);
    debts.end_pass(false);
    assert!(debts.0.is_empty(), "nobody waits for an idle cleaner");
}
