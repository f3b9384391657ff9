//! The rounds that a shard makes over its partitions: opening, checkpoints, retention, compaction, and the
//! removal of deleted topics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordinator::controller::{Request, is_internal};
use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use engine::log::{Cleaner, CompactError, ReadError};
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;

use crate::broker::concurrency::bounded;
use crate::broker::files::remove_files;
use crate::broker::log_dirs::topic_dir;
use crate::broker::producers;
use crate::broker::shard::Shard;
use crate::broker::strays;
use crate::env::NetEnv;

/// Partitions that a shard opens concurrently at start-up. They wait for the device, and their
/// syncs share commits of the file system's journal.
const OPENING_MAX: usize = 32;
/// Delay before reopening a partition that found its device full.
const OPEN_AGAIN: Duration = Duration::from_secs(1);

/// Opens the shard's partitions in the background. A request for an unopened partition opens it at
/// once. New topics follow as the image changes.
pub async fn open_own<E: NetEnv>(shard: Shard<E>) {
    let unopened = &shard.0.unopened;
    loop {
        let seen = shard.0.metadata.image_offset.value();
        let found: Vec<_> = unopened.borrow().iter().copied().collect();
        let (opening, ids) = (shard.clone(), found.clone());
        let each = ids.into_iter().map(move |id| open_one(opening.clone(), id));
        bounded(shard.env(), Queue::Background, OPENING_MAX, each).await;
        let again = found.iter().any(|id| unopened.borrow().contains(id));
        if !again && seen > 0 {
            shard.0.stores.on_all_opened();
        }
        let changed = shard.0.metadata.image_offset.reach(seen + 1);
        let stopping = shard.0.phase.stopping.reach(1);
        let later = async {
            match again {
                true => shard.env().sleep_until(shard.env().now().after(OPEN_AGAIN)).await,
                false => std::future::pending().await,
            }
            Ok(())
        };
        let _ = future::or(future::or(changed, stopping), later).await;
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Opens one partition. A failure is logged where it occurs, and returned to later requests.
async fn open_one<E: NetEnv>(shard: Shard<E>, id: TopicPartition) {
    let _ = shard.0.partitions.get(&shard, id).await;
    // Not if it found the device full.
    if shard.0.partitions.is_settled(id) {
        shard.0.unopened.borrow_mut().remove(&id);
    }
}

/// The least time between two rounds of chores.
const CHORES_EVERY_MIN: Duration = Duration::from_millis(10);

/// The delay of an early round, which also limits their rate.
const SOON: Duration = Duration::from_secs(2);

/// Does a chore for each partition, one after the other, every so often, and soon after `early` rises.
async fn look_after<E: NetEnv>(
    shard: Shard<E>,
    every: Duration,
    early: Watch,
    chore: impl AsyncFn(&Partition<E>) -> Result<(), ReadError>,
) {
    let every = every.max(CHORES_EVERY_MIN);
    let mut seen = early.value();
    loop {
        let next = shard.env().now().after(every);
        let stopping = async {
            let _ = shard.0.phase.stopping.reach(1).await;
        };
        let soon = async {
            let _ = early.reach(seen + 1).await;
            shard.env().sleep_until(shard.env().now().after(SOON)).await;
        };
        future::or(stopping, future::or(soon, shard.env().sleep_until(next))).await;
        seen = early.value();
        for (id, partition) in shard.0.partitions.all() {
            if shard.0.phase.stopping.value() > 0 {
                return;
            }
            if let Err(error) = chore(&partition).await {
                shard.0.partitions.on_error(&shard, id, &error);
                tracing::warn!(%id, %error, "maintenance of a log failed");
            }
            shard.env().turn().await;
        }
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Begins the rounds that every log needs.
pub(crate) fn begin<E: NetEnv>(shard: &Shard<E>) {
    let (env, options) = (shard.env(), shard.options());
    env.spawn(Queue::Background, open_own(shard.clone()));
    let maintain =
        look_after(shard.clone(), options.maintain_every, Watch::default(), async |log| {
            log.maintain().await
        });
    env.spawn(Queue::Background, maintain);
    let retain =
        look_after(shard.clone(), options.retain_every, shard.0.retention.clone(), async |log| {
            log.retain().await
        });
    env.spawn(Queue::Background, retain);
    // A separate task: the others may wait for a descriptor that this one releases.
    let rest =
        look_after(shard.clone(), options.maintain_every, Watch::default(), async |partition| {
            partition.log().rest();
            Ok(())
        });
    env.spawn(Queue::Background, rest);
    let every = options.maintain_every.max(CHORES_EVERY_MIN);
    env.spawn(Queue::Background, producers::count(shard.clone(), every));
    if shard.0.index == 0 && options.quorum.is_some() {
        env.spawn(Queue::Background, strays::sweep(shard.clone(), every));
    }
    let costly = Rc::default();
    for lane in [Lane::Ordinary, Lane::Costly, Lane::Internal] {
        env.spawn(Queue::Background, compact(shard.clone(), lane, Rc::clone(&costly)));
    }
}

/// The least time between two searches for a log to compact.
const COMPACT_EVERY_MIN: Duration = Duration::from_millis(10);

/// How long a shard waits before it asks again whether another one still compacts.
const TURN_PAUSE: Duration = Duration::from_millis(100);

/// A shard that has compacted for so long lets the others have a turn before its next round.
const TURN_MAX: Duration = Duration::from_secs(1);

/// After a round has failed in the costly lane, its log waits so many times as long as the round took. The
/// next one may write gigabytes and fail again.
const PAUSE_FACTOR: u32 = 100;

/// A round is *wasteful* if it writes so many times its dirty bytes. With `min.cleanable.dirty.ratio=0`, one short record
/// has a whole log rewritten. Such rounds of a shard get this part of its lane's time.
const WASTE_FACTOR: u32 = 20;
/// A round that writes fewer bytes is never wasteful.
const WASTE_BYTES_MIN: u64 = 64 << 10;
/// The longest wait of a log for that reason. It delays `max.compaction.lag.ms`.
const WASTE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The topics of a lane are compacted beside all others, so they delay only each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Ordinary,
    /// A kilobyte can decompress to 30 MB.
    Costly,
    /// A round of a client's topic may take minutes. A coordinator's log would grow meanwhile, and with it the time of a failover.
    Internal,
}

/// The right to compact in a lane, which one shard of a broker has at a time.
struct Turn(Arc<AtomicBool>);

impl Turn {
    fn take(busy: &Arc<AtomicBool>) -> Option<Turn> {
        (!busy.swap(true, Ordering::AcqRel)).then(|| Turn(busy.clone()))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Waits for `log.cleaner.backoff.ms`, as it is from moment to moment. With `more` to do, waits only briefly.
async fn back_off<E: NetEnv>(shard: &Shard<E>, more: bool) {
    let (env, options, changed) = (shard.env(), shard.options(), &shard.0.retention);
    let begun = env.now();
    loop {
        let every = match shard.dynamic().limits.compaction_check_ms {
            _ if more => COMPACT_EVERY_MIN,
            millis if millis == options.limits.compaction_check_ms => options.compact_every,
            millis => Duration::from_millis(millis),
        };
        let due = async {
            let stopping = async { _ = shard.0.phase.stopping.reach(1).await };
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
    shard: Shard<E>,
    lane: Lane,
    costly: Rc<RefCell<BTreeMap<TopicId, TopicPartition>>>,
) {
    let new = |bytes| Cleaner::new(bytes).giving_up(lane != Lane::Costly);
    let mut dedupe_bytes = shard.options().limits.dedupe_bytes;
    let mut cleaner = new(dedupe_bytes);
    let lane_of = |topic| match shard.image().topic_by_id(topic) {
        _ if costly.borrow().contains_key(&topic) => Lane::Costly,
        Some(topic) if is_internal(&topic.name) => Lane::Internal,
        _ => Lane::Ordinary,
    };
    let (mut more, mut paid_at) = (false, Instant::ZERO);
    let mut paused: BTreeMap<TopicPartition, Instant> = BTreeMap::new();
    loop {
        back_off(&shard, more).await;
        let limits = shard.dynamic().limits;
        if limits.dedupe_bytes != dedupe_bytes {
            dedupe_bytes = limits.dedupe_bytes;
            cleaner = new(dedupe_bytes);
        }
        more = false;
        costly.borrow_mut().retain(|_, &mut id| shard.0.partitions.opened(id).is_some());
        paused.retain(|_, until| shard.env().now() < *until);
        // Kept from log to log: otherwise each look at a log would wait for a round of another shard.
        let mut held: Option<(Turn, Instant)> = None;
        for (id, partition) in shard.0.partitions.all() {
            if shard.0.phase.stopping.value() > 0 {
                return;
            }
            if !shard.knows_time() {
                break;
            }
            if !partition.log().config().compacts
                || lane_of(id.topic) != lane
                || paused.contains_key(&id)
            {
                continue;
            }
            while held.is_none() {
                if let Some(turn) = Turn::take(&shard.options().compacting[lane as usize]) {
                    held = Some((turn, shard.env().now()));
                    break;
                }
                if shard.0.phase.stopping.value() > 0 {
                    return;
                }
                shard.env().sleep_until(shard.env().now().after(TURN_PAUSE)).await;
            }
            let begun = shard.env().now();
            let done = partition.compact(&mut cleaner).await;
            match done {
                Ok(Some(done)) => {
                    more = true;
                    let usual = WASTE_BYTES_MIN.max(done.dirty_bytes * u64::from(WASTE_FACTOR));
                    if done.written_bytes > usual && lane != Lane::Internal {
                        let now = shard.env().now();
                        let debt = paid_at.since(now) + now.since(begun) * WASTE_FACTOR;
                        paid_at = now.after(debt.min(WASTE_PAUSE_MAX));
                        paused.insert(id, paid_at);
                    }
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
                    if let CompactError::Unreadable(error) = &error {
                        shard.0.partitions.on_error(&shard, id, error);
                    }
                    tracing::warn!(%id, %error, "a log was not compacted");
                    if lane == Lane::Costly {
                        let now = shard.env().now();
                        paused.insert(id, now.after(now.since(begun) * PAUSE_FACTOR));
                    }
                }
            }
            if held.take_if(|(_, since)| shard.env().now().since(*since) > TURN_MAX).is_some() {
                shard.env().sleep_until(shard.env().now().after(2 * TURN_PAUSE)).await;
            }
            shard.env().turn().await;
        }
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Removes the remains of deleted topics on all shards, and reports that to the controller. Runs on
/// shard 0, whenever the image has topics to purge.
pub(crate) async fn purge<E: NetEnv>(shard: Shard<E>) {
    loop {
        let image = shard.image();
        let topics: Vec<TopicId> = image
            .cluster()
            .deleted_topics()
            .filter(|(_, topic)| topic.holders.contains(&shard.options().me))
            .map(|(id, _)| id)
            .collect();
        for &topic in &topics {
            let purge = async move |shard: &Shard<E>| shard.0.partitions.purge(shard, topic).await;
            let calls: Vec<_> = shard.others().map(|other| shard.call(other, purge)).collect();
            purge(&shard).await;
            for call in calls {
                call.answer().await;
            }
            for (data, _) in shard.0.stores.usable() {
                remove_topic(&shard, data, topic).await;
            }
        }
        if !topics.is_empty() {
            let broker = shard.options().me;
            shard.control(Request::PurgedTopics { broker, topics }).await;
        }
        let changed = shard.0.metadata.image_offset.reach(image.offset().value() + 1);
        let stopping = shard.0.phase.stopping.reach(1);
        let _ = future::or(changed, stopping).await;
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

/// Removes the directory of a deleted topic with whatever partitions an earlier run left in it.
async fn remove_topic<E: NetEnv>(shard: &Shard<E>, data: &Path, topic: TopicId) {
    let dir = topic_dir(data, topic);
    let removed = async {
        let entries = match shard.env().list(&dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            match entry.is_dir {
                true => remove_files(shard.env(), &dir.join(entry.name)).await?,
                false => shard.env().remove(&dir.join(entry.name)).await?,
            }
        }
        shard.env().remove_dir(&dir).await?;
        shard.env().sync_dir(data).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove a deleted topic's directory");
    }
}
