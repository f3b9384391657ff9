//! The rounds that a shard makes over its partitions: checkpoints and retention.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use coordinator::image::Image;
use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use engine::log::ReadError;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;

use crate::broker::concurrency::overlapped;
use crate::broker::partitions::{Partitions, opening, producers};
use crate::broker::storage::extents::{PAUSES_PER_FULL_ROUND, ROUND_PAUSE, WRITES_PER_PAUSE};
use crate::env::NetEnv;

/// The least time between two rounds of chores.
pub(crate) const CHORES_EVERY_MIN: Duration = Duration::from_millis(10);

/// The delay of an early round, which also limits their rate.
const SOON: Duration = Duration::from_secs(2);

/// The index of a log directory; `None` for a partition that is leaving one.
type Dir = Option<usize>;

/// One kind of chore on one shard.
struct Chores<C> {
    chore: C,
    /// The most logs without unwritten batches that it works on at a time. Those share their flushes. The writes of all
    /// others would reach the device in one burst, so they go one by one.
    quiet_at_once: usize,
    /// The log directories whose round has not ended, each with the partitions of an early round that has to follow it.
    busy: RefCell<BTreeMap<Dir, Vec<TopicPartition>>>,
}

/// Does a chore for each partition every so often, and soon after `early` rises. Each log directory has rounds
/// of its own, so that a slow device delays no other.
async fn look_after<E: NetEnv>(
    partitions: Rc<Partitions<E>>,
    every: Duration,
    early: Watch,
    quiet_at_once: usize,
    chore: impl AsyncFn(&Partition<E>) -> Result<(), ReadError> + 'static,
) {
    let every = every.max(CHORES_EVERY_MIN);
    let chores = Rc::new(Chores { chore, quiet_at_once, busy: RefCell::default() });
    let mut seen = early.value();
    loop {
        partitions.cx.unparked().await;
        let next = partitions.cx.env().now().after(every);
        let stopping = async {
            let _ = partitions.cx.phase.stopping.reach(1).await;
        };
        let soon = async {
            let _ = early.reach(seen + 1).await;
            partitions.cx.env().sleep_until(partitions.cx.env().now().after(SOON)).await;
        };
        future::or(stopping, future::or(soon, partitions.cx.env().sleep_until(next))).await;
        if partitions.cx.phase.stopping.value() > 0 {
            return;
        }
        let is_early = std::mem::replace(&mut seen, early.value()) < seen;
        for (dir, ids) in by_dir(&partitions) {
            if !chores.busy.borrow().contains_key(&dir) {
                chores.busy.borrow_mut().insert(dir, Vec::new());
                let round = round(partitions.clone(), chores.clone(), dir, ids);
                partitions.cx.env().spawn(Queue::Background, round);
            } else if is_early {
                chores.busy.borrow_mut().insert(dir, ids);
            }
            partitions.cx.env().maybe_yield().await;
        }
    }
}

/// The open partitions of each log directory.
fn by_dir<E: NetEnv>(partitions: &Rc<Partitions<E>>) -> BTreeMap<Dir, Vec<TopicPartition>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    partitions.for_each(|id, _| all.entry(partitions.cx.stores.place(id)).or_default().push(id));
    all
}

/// Does a chore for the partitions of one log directory. Repeats that after a missed early round.
async fn round<E: NetEnv>(
    partitions: Rc<Partitions<E>>,
    chores: Rc<Chores<impl AsyncFn(&Partition<E>) -> Result<(), ReadError>>>,
    dir: Dir,
    mut ids: Vec<TopicPartition>,
) {
    let work = async |id: TopicPartition| {
        let is_running = partitions.cx.phase.stopping.value() == 0;
        let Some(partition) = partitions.opened(id).filter(|_| is_running) else { return };
        if let Err(error) = (chores.chore)(&partition).await {
            tracing::warn!(%id, %error, "maintenance of a log failed");
        }
        partitions.cx.env().maybe_yield().await;
    };
    let is_quiet = |id: &TopicPartition| {
        chores.quiet_at_once > 1
            && partitions.opened(*id).is_some_and(|it| it.log().is_written_out())
    };
    while !ids.is_empty() {
        // Each is looked at just before its turn: a round may take seconds.
        let mut busy = Vec::new();
        let quiet = ids.into_iter().filter(|id| {
            let is_quiet = is_quiet(id);
            if !is_quiet {
                busy.push(*id);
            }
            is_quiet
        });
        overlapped(chores.quiet_at_once, quiet.map(&work)).await;
        for id in busy {
            work(id).await;
        }
        ids = chores.busy.borrow_mut().insert(dir, Vec::new()).unwrap_or_default();
    }
    chores.busy.borrow_mut().remove(&dir);
}

/// Stores the extents of the logs that have changed, at a bounded rate, until the shard stops.
pub async fn store_extents<E: NetEnv>(partitions: Rc<Partitions<E>>) {
    let env = partitions.cx.env();
    let pause = partitions.cx.options().maintain_every.clamp(CHORES_EVERY_MIN, ROUND_PAUSE);
    let stops_within = async |time: Duration| {
        let stopping = async { _ = partitions.cx.phase.stopping.reach(1).await };
        future::or(stopping, env.sleep_until(env.now().after(time))).await;
        partitions.cx.phase.stopping.value() > 0
    };
    let mut all_at = env.now();
    while !stops_within(pause).await {
        partitions.cx.unparked().await;
        let changed = partitions.cx.stores.working().flat_map(|(_, it)| it.shared().take_changed());
        let mut ids = BTreeSet::from_iter(changed.map(|log| log.identity()));
        if env.now() >= all_at {
            // A write may have failed, or a log was not ready for it.
            all_at = env.now().after(pause * PAUSES_PER_FULL_ROUND);
            partitions.for_each(|id, _| _ = ids.insert(id));
        }
        let mut written = 0;
        for id in ids {
            let Some(partition) = partitions.opened(id) else { continue };
            let has_written = partitions.cx.stores.store_extent(env, partition.log()).await;
            drop(partition);
            written += usize::from(has_written);
            if written == WRITES_PER_PAUSE {
                written = 0;
                partitions.cx.stores.sync_extents(env, 1, 1).await;
                if stops_within(pause).await {
                    return;
                }
            }
            env.maybe_yield().await;
        }
        partitions.cx.stores.sync_extents(env, 1, 1).await;
    }
}

/// Whether a topic is a mirror whose log start follows its source's. Its segments end elsewhere, so retention here would
/// delete records that the source still serves.
pub(super) fn follows_source(image: &Image, topic: TopicId) -> bool {
    let links = image.cluster().links();
    links.read_only(topic).and_then(|it| links.link(&it.link)).is_some_and(|it| !it.keeps_deleted)
}

/// Begins the rounds that every log needs.
pub(crate) fn begin<E: NetEnv>(partitions: &Rc<Partitions<E>>) {
    let (env, options) = (partitions.cx.env(), partitions.cx.options());
    env.spawn(Queue::Background, opening::open_own(partitions.clone()));
    env.spawn(Queue::Background, store_extents(partitions.clone()));
    super::repair::begin(partitions);
    let maintain = look_after(
        partitions.clone(),
        options.maintain_every,
        Watch::default(),
        partitions.flushing_max(),
        async |log| log.maintain().await,
    );
    env.spawn(Queue::Background, maintain);
    let owner = partitions.clone();
    let retain = async move |partition: &Partition<E>| {
        let is_exempt = follows_source(&owner.cx.image(), partition.log().identity().topic);
        if is_exempt { Ok(()) } else { partition.retain().await }
    };
    let retain = look_after(
        partitions.clone(),
        options.retain_every,
        partitions.retention.clone(),
        1,
        retain,
    );
    env.spawn(Queue::Background, retain);
    // A separate task: the others may wait for a descriptor that this one releases.
    let rest = look_after(
        partitions.clone(),
        options.maintain_every,
        Watch::default(),
        1,
        async |partition| {
            partition.log().rest();
            Ok(())
        },
    );
    env.spawn(Queue::Background, rest);
    let every = options.maintain_every.max(CHORES_EVERY_MIN);
    env.spawn(Queue::Background, producers::count(partitions.clone(), every));
}
