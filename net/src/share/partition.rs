//! A share partition: one group's window on one partition, for as long as this broker leads it in one epoch.
//!
//! It is opened at the first fetch, and dropped when it is fenced or has been idle. Its task expires locks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::share::config::{OffsetReset, Settings};
use coordinator::group::share::window::{Counts, Rules, Snapshot, Window};
use engine::env::Queue;
use engine::histogram::raise;
use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::time::{Instant, Timestamp};
use engine::wait::{self, Semaphore, Watch};
use futures_lite::future;
use replication::{Isolation, Partition};
use wire::ErrorCode;

use super::batches::Density;
use super::dead_letters;
use super::store::SaveQueue;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

pub(crate) mod transfer;

/// The longest sleep of a share partition's task.
const TICK_MAX: Duration = Duration::from_secs(5);
/// An opening that takes longer is given up. The next fetch begins another.
const OPENING_MAX: Duration = Duration::from_secs(5);
/// A window at rest is dropped when no member has asked for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How often a window asks whether it was fenced. A member that has outlived its membership starts no new session.
const REVALIDATE_EVERY: Duration = Duration::from_secs(30);
/// How long fetches get the error of a failed opening before the next attempt.
const ERROR_HOLD: Duration = Duration::from_millis(100);

/// The share partitions of one shard, by group.
struct SharePartitions<E: NetEnv>(RefCell<BTreeMap<Arc<str>, OfGroup<E>>>);
type OfGroup<E> = (Rc<Group<E>>, BTreeMap<TopicPartition, Rc<SharePartition<E>>>);

impl<E: NetEnv> Default for SharePartitions<E> {
    fn default() -> SharePartitions<E> {
        SharePartitions(RefCell::default())
    }
}

/// The state that a group's partitions on one shard have in common.
pub(super) struct Group<E: NetEnv> {
    pub name: Arc<str>,
    pub saves: SaveQueue<E>,
    /// With the offset of the image that they are from.
    settings: RefCell<(u64, Rc<Settings>)>,
}

impl<E: NetEnv> Group<E> {
    fn new(shard: &Shard<E>, name: Arc<str>) -> Group<E> {
        let settings =
            (shard.metadata.image_offset.value(), Rc::new(super::settings(shard, &name)));
        Group { name, saves: SaveQueue::default(), settings: settings.into() }
    }

    pub(super) fn settings(&self, shard: &Shard<E>) -> Rc<Settings> {
        let (mut cached, image) = (self.settings.borrow_mut(), shard.metadata.image_offset.value());
        if cached.0 != image {
            *cached = (image, Rc::new(super::settings(shard, &self.name)));
        }
        cached.1.clone()
    }
}

pub(super) struct SharePartition<E: NetEnv> {
    pub group: Rc<Group<E>>,
    pub id: TopicPartition,
    pub partition: Partition<E>,
    pub leader_epoch: LeaderEpoch,
    /// `None` until it is opened, and after its end.
    window: RefCell<Option<Window>>,
    /// Rises with each change of the window. Closed at its end.
    pub changes: Watch,
    /// Follows [`Window::confirmed`]. Closed at its end.
    pub confirmed: Watch,
    /// The error of its opening, and until when fetches get it.
    error: Cell<Option<(ErrorCode, Instant)>>,
    used_at: Cell<Instant>,
    /// The counts that the metrics have.
    reported: Cell<Counts>,
    /// One fetch reads at a time: others would read the same records.
    pub reads: Semaphore,
    /// Only the fetch that has waited longest watches for records, so new ones wake one member and not all.
    pub waiters: Semaphore,
    pub density: Cell<Density>,
    /// Whether it is in its group's [`SaveQueue`].
    pub is_queued: Cell<bool>,
    pub is_writing_letters: Cell<bool>,
    /// Why its dead letters cannot be written.
    pub letter_error: RefCell<Option<String>>,
}

pub(super) fn isolation(rules: &Rules) -> Isolation {
    if rules.is_read_committed { Isolation::Committed } else { Isolation::Uncommitted }
}

/// The group's share partition, if it is there and this broker still leads in its epoch.
pub(super) fn find<E: NetEnv>(
    shard: &Shard<E>,
    group: &str,
    id: TopicPartition,
) -> Option<Rc<SharePartition<E>>> {
    entry(shard, group, id).filter(|share| share.is_live())
}

fn entry<E: NetEnv>(
    shard: &Shard<E>,
    group: &str,
    id: TopicPartition,
) -> Option<Rc<SharePartition<E>>> {
    shard.state::<SharePartitions<E>>().0.borrow().get(group)?.1.get(&id).cloned()
}

/// All share partitions that a group has on this shard.
pub(super) fn of_group<E: NetEnv>(shard: &Shard<E>, group: &str) -> Vec<Rc<SharePartition<E>>> {
    let all = shard.state::<SharePartitions<E>>().0.borrow();
    all.get(group).into_iter().flat_map(|(_, partitions)| partitions.values().cloned()).collect()
}

/// The partition, if this broker leads it.
pub(super) async fn led<E: NetEnv>(
    shard: &Shard<E>,
    id: TopicPartition,
) -> Result<Partition<E>, ErrorCode> {
    let partition = shard.partitions().get(id).await;
    let partition = partition.map_err(|error| errors::of_unavailable(&error))?;
    partition.is_leader().then_some(partition).ok_or(ErrorCode::NotLeaderOrFollower)
}

/// The group's share partition for a fetch. A new one has no window until the coordinator has opened it.
pub(super) async fn find_or_open<E: NetEnv>(
    shard: &Shard<E>,
    group: &Arc<str>,
    id: TopicPartition,
) -> Result<Rc<SharePartition<E>>, ErrorCode> {
    let (partition, now) = (led(shard, id).await?, shard.env().now());
    if let Some(share) = entry(shard, group, id) {
        if share.is_live() && share.partition.is_same(&partition) {
            share.used_at.set(now);
            return Ok(share);
        }
        if let Some((code, _)) = share.error.get().filter(|(_, until)| now < *until) {
            return Err(code);
        }
        share.end();
    }
    let share = begin(shard, group, partition);
    SaveQueue::push(shard, &share);
    shard.env().spawn(Queue::Request, keep_time(shard.clone(), share.clone()));
    Ok(share)
}

/// Adds a share partition without a window, in place of one that has ended.
fn begin<E: NetEnv>(
    shard: &Shard<E>,
    group: &Arc<str>,
    partition: Partition<E>,
) -> Rc<SharePartition<E>> {
    let (id, now) = (partition.log().identity(), shard.env().now());
    let mut all = shard.state::<SharePartitions<E>>().0.borrow_mut();
    let new = || (Rc::new(Group::new(shard, group.clone())), BTreeMap::new());
    let (group, partitions) = all.entry(group.clone()).or_insert_with(new);
    let share = Rc::new(SharePartition {
        group: group.clone(),
        id,
        leader_epoch: partition.epoch(),
        partition,
        window: RefCell::new(None),
        changes: Watch::new(0),
        confirmed: Watch::new(0),
        error: Cell::new(None),
        used_at: Cell::new(now),
        reported: Cell::default(),
        reads: Semaphore::new(1),
        waiters: Semaphore::new(1),
        density: Cell::default(),
        is_queued: Cell::new(false),
        is_writing_letters: Cell::new(false),
        letter_error: RefCell::new(None),
    });
    partitions.insert(id, share.clone());
    share
}

impl<E: NetEnv> SharePartition<E> {
    /// Whether it has not ended, and its leader epoch has not either.
    pub(super) fn is_live(&self) -> bool {
        !self.changes.is_closed()
            && self.partition.is_leader()
            && self.partition.epoch() == self.leader_epoch
    }

    /// Reads the window, if it is open.
    pub(super) fn view<T>(&self, view: impl FnOnce(&Window) -> T) -> Option<T> {
        self.window.borrow().as_ref().map(view)
    }

    /// Changes the window, if it is open. Wakes its waiters, and has the change saved.
    pub(super) fn change<T>(
        self: &Rc<Self>,
        shard: &Shard<E>,
        change: impl FnOnce(&mut Window) -> T,
    ) -> Option<T> {
        let mut window = self.window.borrow_mut();
        let open = window.as_mut()?;
        let result = change(open);
        let (is_dirty, confirmed, counts) = (open.is_dirty(), open.confirmed(), open.counts());
        drop(window);
        report(shard, self.reported.replace(counts), counts);
        self.confirmed.raise(confirmed);
        self.changes.raise(self.changes.value() + 1);
        if is_dirty {
            SaveQueue::push(shard, self);
        }
        Some(result)
    }

    /// Drops the window. Unconfirmed acknowledgements fail, and the next fetch opens another.
    pub(super) fn end(&self) {
        self.window.take();
        self.changes.close();
        self.confirmed.close();
    }

    /// Ends it because it cannot be opened.
    pub(super) fn fail(&self, shard: &Shard<E>, code: ErrorCode) {
        self.error.set(Some((code, shard.env().now().after(ERROR_HOLD))));
        self.end();
    }

    /// Sleeps, but not beyond its own end or the shard's. Returns whether it may go on.
    pub(super) async fn sleep_until(&self, shard: &Shard<E>, until: Instant) -> bool {
        let ends = [(self.changes.clone(), u64::MAX), (shard.phase.stopping.clone(), 1)];
        future::or(wait::any(&ends), shard.env().sleep_until(until)).await;
        self.is_live() && shard.phase.stopping.value() == 0
    }

    /// Where a group without stored state starts.
    async fn first_start(&self, shard: &Shard<E>) -> Result<Offset, ErrorCode> {
        let partition = &self.partition;
        let age = match self.group.settings(shard).offset_reset {
            OffsetReset::Earliest => return Ok(partition.log_start()),
            _ if !partition.is_settled() => return Err(ErrorCode::OffsetNotAvailable),
            OffsetReset::Latest => return Ok(partition.high_watermark()),
            OffsetReset::ByDuration(age) => i64::try_from(age.as_millis()).unwrap_or(i64::MAX),
        };
        let since = Timestamp(shard.env().wall().0.saturating_sub(age).max(0));
        let end = partition.high_watermark();
        match shard.partitions().find_time(partition, (since, Isolation::Uncommitted), None).await {
            Ok(found) => Ok(found.map_or(end, |found| found.offset)),
            Err(error) => Err(errors::of_read(&error)),
        }
    }
}

/// Gives a share partition the window that its coordinator has opened.
pub(super) async fn on_opened<E: NetEnv>(
    shard: Shard<E>,
    share: Rc<SharePartition<E>>,
    state_epoch: i64,
    stored: Option<Snapshot>,
) {
    let window = match stored {
        Some(snapshot) => Window::open(state_epoch, &snapshot),
        None => match share.first_start(&shard).await {
            Ok(start) => {
                let mut window = Window::open(state_epoch, &Snapshot::at(start.value()));
                // The next leader would find another "latest" offset.
                window.revalidate();
                window
            }
            Err(code) => return share.fail(&shard, code),
        },
    };
    if share.is_live() {
        share.window.replace(Some(window));
        share.change(&shard, |_| ());
        dead_letters::write_due(&shard, &share);
    }
}

fn report<E: NetEnv>(shard: &Shard<E>, before: Counts, now: Counts) {
    let metrics = &shard.metrics().share;
    for (metric, before, now) in [
        (&metrics.delivered, before.delivered, now.delivered),
        (&metrics.redelivered, before.redelivered, now.redelivered),
        (&metrics.accepted, before.accepted, now.accepted),
        (&metrics.released, before.released, now.released),
        (&metrics.rejected, before.rejected, now.rejected),
        (&metrics.expired, before.expired, now.expired),
        (&metrics.undeliverable, before.undeliverable, now.undeliverable),
    ] {
        raise(metric, now - before);
    }
}

/// Expires a share partition's locks until it ends, and removes it then.
async fn keep_time<E: NetEnv>(shard: Shard<E>, share: Rc<SharePartition<E>>) {
    let env = shard.env();
    let mut validated_at = env.now();
    loop {
        // A lock that is taken during this sleep expires after it.
        let tick = env.now().after(share.group.settings(&shard).rules.lock.min(TICK_MAX));
        let deadline = share.view(Window::deadline).flatten();
        if !share.sleep_until(&shard, deadline.map_or(tick, |due| due.min(tick))).await {
            break;
        }
        let (now, rules) = (env.now(), share.group.settings(&shard).rules);
        let is_over = match share.view(Window::is_at_rest) {
            Some(is_at_rest) => is_at_rest && now.since(share.used_at.get()) > IDLE_MAX,
            None => now.since(validated_at) >= OPENING_MAX,
        };
        if is_over {
            break;
        }
        share.change(&shard, |window| {
            window.expire(&rules, now);
            if now.since(validated_at) >= REVALIDATE_EVERY {
                validated_at = now;
                window.revalidate();
            }
        });
    }
    // A stopping shard still answers its requests, and confirms their acknowledgements.
    if shard.phase.stopping.value() > 0 {
        return;
    }
    share.end();
    if let Some((_, until)) = share.error.get() {
        env.sleep_until(until).await;
    }
    let mut all = shard.state::<SharePartitions<E>>().0.borrow_mut();
    if let Some((_, partitions)) = all.get_mut(&share.group.name)
        && partitions.get(&share.id).is_some_and(|known| Rc::ptr_eq(known, &share))
    {
        partitions.remove(&share.id);
        if partitions.is_empty() {
            all.remove(&share.group.name);
        }
    }
}
