//! The rounds that a shard makes over its partitions: checkpoints, retention, and the
//! removal of deleted topics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coordinator::controller::Request;
use coordinator::image::Image;
use engine::env::Queue;
use engine::ids::{TopicId, TopicPartition};
use engine::log::ReadError;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;

use crate::broker::cleaner;
use crate::broker::extents::{ROUND_PAUSE, WRITES_PER_PAUSE};
use crate::broker::files::remove_files;
use crate::broker::inventory;
use crate::broker::log_dirs::topic_dir;
use crate::broker::opening;
use crate::broker::producers;
use crate::broker::shard::Shard;
use crate::broker::strays;
use crate::env::NetEnv;

/// The least time between two rounds of chores.
const CHORES_EVERY_MIN: Duration = Duration::from_millis(10);

/// The delay of an early round, which also limits their rate.
const SOON: Duration = Duration::from_secs(2);

/// The index of a log directory; `None` for a partition that is leaving one.
type Dir = Option<usize>;

/// One kind of chore on one shard.
struct Chores<C> {
    chore: C,
    /// The log directories whose round has not ended, each with the partitions of an early round that has to follow it.
    busy: RefCell<BTreeMap<Dir, Vec<TopicPartition>>>,
}

/// Does a chore for each partition every so often, and soon after `early` rises. Each log directory has rounds
/// of its own, so that a slow device delays no other.
async fn look_after<E: NetEnv>(
    shard: Shard<E>,
    every: Duration,
    early: Watch,
    chore: impl AsyncFn(&Partition<E>) -> Result<(), ReadError> + 'static,
) {
    let every = every.max(CHORES_EVERY_MIN);
    let chores = Rc::new(Chores { chore, busy: RefCell::default() });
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
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
        let is_early = std::mem::replace(&mut seen, early.value()) < seen;
        for (dir, ids) in by_dir(&shard) {
            if !chores.busy.borrow().contains_key(&dir) {
                chores.busy.borrow_mut().insert(dir, Vec::new());
                let round = round(shard.clone(), chores.clone(), dir, ids);
                shard.env().spawn(Queue::Background, round);
            } else if is_early {
                chores.busy.borrow_mut().insert(dir, ids);
            }
            shard.env().turn().await;
        }
    }
}

/// The open partitions of each log directory.
fn by_dir<E: NetEnv>(shard: &Shard<E>) -> BTreeMap<Dir, Vec<TopicPartition>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    shard.0.partitions.for_each(|id, _| all.entry(shard.0.stores.place(id)).or_default().push(id));
    all
}

/// Does a chore for the partitions of one log directory, one after the other. Repeats that after a missed early round.
async fn round<E: NetEnv>(
    shard: Shard<E>,
    chores: Rc<Chores<impl AsyncFn(&Partition<E>) -> Result<(), ReadError>>>,
    dir: Dir,
    mut ids: Vec<TopicPartition>,
) {
    while !ids.is_empty() {
        for id in ids {
            if shard.0.phase.stopping.value() > 0 {
                return;
            }
            let Some(partition) = shard.0.partitions.opened(id) else { continue };
            if let Err(error) = (chores.chore)(&partition).await {
                shard.0.partitions.on_error(&shard, id, &error);
                tracing::warn!(%id, %error, "maintenance of a log failed");
            }
            shard.env().turn().await;
        }
        ids = chores.busy.borrow_mut().insert(dir, Vec::new()).unwrap_or_default();
    }
    chores.busy.borrow_mut().remove(&dir);
}

/// Stores the extents of the logs that have changed, at a bounded rate, until the shard stops.
pub async fn store_extents<E: NetEnv>(shard: Shard<E>) {
    let env = shard.env();
    let pause = shard.options().maintain_every.clamp(CHORES_EVERY_MIN, ROUND_PAUSE);
    let stops_within = async |time: Duration| {
        let stopping = async { _ = shard.0.phase.stopping.reach(1).await };
        future::or(stopping, env.sleep_until(env.now().after(time))).await;
        shard.0.phase.stopping.value() > 0
    };
    while !stops_within(pause).await {
        let mut ids = Vec::new();
        shard.0.partitions.for_each(|id, _| ids.push(id));
        for id in ids {
            let Some(partition) = shard.0.partitions.opened(id) else { continue };
            if shard.0.stores.store_extent(env, partition.log()).await
                && stops_within(pause / WRITES_PER_PAUSE).await
            {
                return;
            }
            env.turn().await;
        }
    }
}

/// Whether a topic is a mirror whose log start follows its source's. Its segments end elsewhere, so retention here would
/// delete records that the source still serves.
fn follows_source(image: &Image, topic: TopicId) -> bool {
    let links = image.cluster().links();
    links.read_only(topic).and_then(|it| links.link(&it.link)).is_some_and(|it| !it.keeps_deleted)
}

/// Begins the rounds that every log needs.
pub(crate) fn begin<E: NetEnv>(shard: &Shard<E>) {
    let (env, options) = (shard.env(), shard.options());
    env.spawn(Queue::Background, opening::open_own(shard.clone()));
    env.spawn(Queue::Background, store_extents(shard.clone()));
    let maintain =
        look_after(shard.clone(), options.maintain_every, Watch::default(), async |log| {
            log.maintain().await
        });
    env.spawn(Queue::Background, maintain);
    let owner = shard.clone();
    let retain = async move |partition: &Partition<E>| {
        let is_exempt = follows_source(&owner.image(), partition.log().identity().topic);
        if is_exempt { Ok(()) } else { partition.retain().await }
    };
    let retain = look_after(shard.clone(), options.retain_every, shard.0.retention.clone(), retain);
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
    cleaner::begin(shard);
}

/// Most purged topics that the controller has not heard of. Until then they count against further deletions.
const UNREPORTED_MAX: usize = 1_000;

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
        let next = image.offset().value() + 1;
        drop(image);
        for some in topics.chunks(UNREPORTED_MAX) {
            for &topic in some {
                purge_one(&shard, topic).await;
            }
            let broker = shard.options().me;
            shard.control(Request::PurgedTopics { broker, topics: some.to_vec() }).await;
        }
        let changed = shard.0.metadata.image_offset.reach(next);
        let stopping = shard.0.phase.stopping.reach(1);
        let _ = future::or(changed, stopping).await;
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
    }
}

async fn purge_one<E: NetEnv>(shard: &Shard<E>, topic: TopicId) {
    let purge = async move |shard: &Shard<E>| shard.0.partitions.purge(shard, topic).await;
    let calls: Vec<_> = shard.others().map(|other| shard.call(other, purge)).collect();
    purge(shard).await;
    for call in calls {
        call.answer().await;
    }
    for (data, _) in shard.0.stores.usable() {
        remove_topic(shard, data, topic).await;
    }
}

/// Removes the directory of a deleted topic with whatever partitions an earlier run left in it.
async fn remove_topic<E: NetEnv>(shard: &Shard<E>, data: &Path, topic: TopicId) {
    let dir = topic_dir(data, topic);
    let removed = async {
        shard.env().remove_if_there(&inventory::path(data, topic)).await?;
        shard.env().remove_if_there(&inventory::extents_path(data, topic)).await?;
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
