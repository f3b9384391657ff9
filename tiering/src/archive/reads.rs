//! Reads from the bucket, by way of a bounded cache of blocks.
//!
//! No read waits. A miss starts a download, and gives the reader a watch. A reader that goes on where a cached run ends
//! has the next runs read ahead, twice as far each time.
//!
//! A consumer of many partitions takes a little of each in turn. If its runs made room for each other, each would be
//! downloaded again and again. So a run stays while its reader returns, and other partitions wait until it is consumed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use engine::env::Slice;
use engine::ids::{Offset, TopicPartition};
use engine::log::Limit;
use engine::time::Instant;
use engine::wait::{Semaphore, Watch};

use super::Archive;
use crate::block::Block;
use crate::bucket::Fault;
use crate::manifest::{Object, Run};
use crate::remote::{Need, damaged};

/// Most offsets whose download has been asked for. Further readers wait without a task.
const REQUESTS_MAX: usize = 1_024;
/// A run gives way to a reader that asks so long after its last use. One also does if no reader has got room for so long.
const RESERVED_FOR: Duration = Duration::from_secs(2);
/// Only after this time, because the same Fetch may be about to use it.
const SETTLED_AFTER: Duration = Duration::from_millis(20);
/// A download that has found no room within this time ends. Its readers ask again, if they are still there.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
/// A run gives way to any other after this time.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// An unused run is dropped after this time.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The pause before a failed download is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The blocks that one get reads ahead, and the power of two that all of one reader may reach.
const AHEAD_BLOCKS: usize = 4;
const DEPTH_MAX: u32 = 5;
/// A run counts as at least this part of a block, which bounds their number.
const RUNS_PER_BLOCK_MAX: usize = 32;

/// The result of a read.
#[derive(Clone)]
pub enum Reading {
    /// Whole batches; none if the first is too long.
    Batches(Block),
    /// They are on their way. Read again when the watch has reached the value.
    Pending(Watch, u64),
    /// The tier has nothing from there on, and the local log goes on.
    Beyond,
    /// The last download has failed. Another one follows.
    Failed(Fault),
}

/// In the order in which runs are evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    /// A reader has reached its end.
    Consumed,
    Read,
    /// It was read ahead.
    Ahead,
    /// A reader waits for it.
    Wanted,
}

/// Consecutive blocks of one get.
struct Cached {
    /// The first offset that it answers. A hole may lie before its first batch.
    from: Offset,
    bytes: usize,
    /// `None` while they are downloaded. Empty for a hole at the end of a tier.
    blocks: Option<Rc<[Block]>>,
    usage: Use,
    used: Instant,
    /// The runs before it that its reader has taken in a row.
    depth: u32,
}

/// A download for the readers of one offset.
struct Request {
    /// 1 once it has failed; 2 when it is gone.
    phase: Watch,
    /// Until one reader has been told.
    fault: Option<Fault>,
}

#[derive(Default)]
pub(super) struct Cache {
    /// By their end.
    runs: RefCell<BTreeMap<(TopicPartition, Offset), Cached>>,
    bytes: Cell<usize>,
    requests: RefCell<BTreeMap<(TopicPartition, Offset), Request>>,
    /// Rises when a run is complete, taken or gone.
    changes: Watch,
    /// Downloads wait for memory in order.
    queue: Semaphore,
    /// When a reader has last got room.
    admitted: Cell<Instant>,
}

impl Cache {
    /// Looks at the first run of a partition that ends behind `from`.
    fn next<T>(
        &self,
        id: TopicPartition,
        from: Offset,
        look: impl FnOnce(Offset, &mut Cached) -> T,
    ) -> Option<T> {
        let mut runs = self.runs.borrow_mut();
        let (key, run) =
            runs.range_mut((id, from.plus(1))..).next().filter(|(key, _)| key.0 == id)?;
        Some(look(key.1, run))
    }

    /// The end and the blocks of the run that answers `from`.
    fn covering(&self, id: TopicPartition, from: Offset) -> Option<(Offset, Option<Rc<[Block]>>)> {
        self.next(id, from, |end, run| (run.from <= from).then(|| (end, run.blocks.clone())))?
    }

    fn insert(&self, key: (TopicPartition, Offset), run: Cached) {
        self.bytes.update(|bytes| bytes + run.bytes);
        assert!(self.runs.borrow_mut().insert(key, run).is_none(), "runs do not overlap");
    }

    fn remove(&self, key: (TopicPartition, Offset)) {
        if let Some(run) = self.runs.borrow_mut().remove(&key) {
            self.bytes.update(|bytes| bytes - run.bytes);
        }
        self.on_change();
    }

    fn on_change(&self) {
        self.changes.raise(self.changes.value() + 1);
    }

    fn remove_if(&self, goes: impl Fn(TopicPartition, &Cached) -> bool) {
        let runs = self.runs.borrow();
        let keys = Vec::from_iter(
            runs.iter().filter(|(key, it)| it.blocks.is_some() && goes(key.0, it)).map(|it| *it.0),
        );
        drop(runs);
        keys.into_iter().for_each(|key| self.remove(key));
    }

    pub(super) fn forget(&self, id: TopicPartition) {
        if self.next(id, Offset::ZERO, |_, _| ()).is_some() {
            self.remove_if(|of, _| of == id);
        }
    }

    pub(super) fn expire(&self, now: Instant) {
        self.remove_if(|_, run| now.since(run.used) > KEPT_FOR);
    }

    /// Marks the run that answers `from` as needed no more, unless a reader has begun with it.
    pub(super) fn release(&self, id: TopicPartition, from: Offset) {
        self.next(id, from, |_, run| {
            if run.usage == Use::Wanted && run.blocks.is_some() {
                run.usage = Use::Consumed;
            }
        });
        self.on_change();
    }

    /// Evicts the runs that are consumed or `is_idle`, and says whether `bytes` fit then. One run alone may be of any size.
    fn make_room(&self, bytes: usize, capacity: usize, is_idle: impl Fn(&Cached) -> bool) -> bool {
        while self.bytes.get() > 0 && self.bytes.get() + bytes > capacity {
            let runs = self.runs.borrow();
            let idle = runs.iter().filter(|(_, it)| {
                it.blocks.is_some() && (it.usage == Use::Consumed || is_idle(it))
            });
            let Some(key) = idle.min_by_key(|(_, it)| (it.usage, it.used)).map(|it| *it.0) else {
                return false;
            };
            drop(runs);
            self.remove(key);
        }
        true
    }
}

impl Archive {
    /// The batches from `from` on, as far as the cache has them in one run. Nothing is read ahead from `local_start` on.
    pub fn read(
        self: &Rc<Self>,
        id: TopicPartition,
        from: Offset,
        local_start: Offset,
        limit: Limit,
    ) -> Reading {
        let (from, end, blocks) = match self.find(id, from) {
            Ok(found) => found,
            Err((from, Reading::Pending(watch, value))) => {
                let fault = self
                    .cache
                    .requests
                    .borrow_mut()
                    .get_mut(&(id, from))
                    .and_then(|it| it.fault.take());
                return fault.map_or(Reading::Pending(watch, value), Reading::Failed);
            }
            Err((_, other)) => return other,
        };
        let selected = Block::select(&blocks, from, limit);
        if selected.end > from {
            let first_depth = self.cache.next(id, from, |_, run| {
                let is_first = run.usage > Use::Read;
                run.usage = if selected.end < end { Use::Read } else { Use::Consumed };
                run.used = self.host.now();
                Some(run.depth).filter(|depth| is_first && *depth > 0)
            });
            self.cache.on_change();
            if let Some(depth) = first_depth.flatten() {
                self.host
                    .spawn(true, Box::pin(self.clone().read_ahead(id, end..local_start, depth)));
            }
        }
        Reading::Batches(selected)
    }

    /// The watch and the value to wait for, if a read of `from` would give nothing yet. It starts the download.
    pub fn pending(self: &Rc<Self>, id: TopicPartition, from: Offset) -> Option<(Watch, u64)> {
        let Err((from, Reading::Pending(watch, value))) = self.find(id, from) else { return None };
        let has_fault =
            self.cache.requests.borrow().get(&(id, from)).is_some_and(|it| it.fault.is_some());
        (!has_fault).then_some((watch, value))
    }

    /// The first offset behind a hole at `from`, with the end and the blocks of its run, or with the reason for none.
    #[expect(clippy::type_complexity, reason = "it has two callers")]
    fn find(
        self: &Rc<Self>,
        id: TopicPartition,
        mut from: Offset,
    ) -> Result<(Offset, Offset, Rc<[Block]>), (Offset, Reading)> {
        let end = self.host.image().cluster().tiers().get(id).map_or(Offset::ZERO, |tier| tier.end);
        while from < end {
            match self.cache.covering(id, from) {
                Some((end, Some(blocks))) if blocks.is_empty() => from = end,
                Some((end, Some(blocks))) => return Ok((from, end, blocks)),
                _ => return Err((from, self.request(id, from))),
            }
        }
        Err((from, Reading::Beyond))
    }

    fn request(self: &Rc<Self>, id: TopicPartition, from: Offset) -> Reading {
        let mut requests = self.cache.requests.borrow_mut();
        if let Some(Request { phase, .. }) = requests.get(&(id, from)) {
            return Reading::Pending(phase.clone(), phase.value() + 1);
        }
        if requests.len() >= REQUESTS_MAX {
            return Reading::Pending(self.cache.changes.clone(), self.cache.changes.value() + 1);
        }
        let (phase, archive) = (Watch::new(0), self.clone());
        requests.insert((id, from), Request { phase: phase.clone(), fault: None });
        drop(requests);
        let pending = Reading::Pending(phase.clone(), 1);
        let serve = async move {
            if let Err(fault) = archive.fetch(id, from).await {
                let failed = Request { phase: phase.clone(), fault: Some(fault) };
                archive.cache.requests.borrow_mut().insert((id, from), failed);
                phase.raise(1);
                archive.sleep(RETRY_PAUSE).await;
            }
            archive.cache.requests.borrow_mut().remove(&(id, from));
            phase.raise(2);
            archive.cache.on_change();
        };
        self.host.spawn(true, Box::pin(serve));
        pending
    }

    /// Brings the run that answers `from` into the cache, and returns its blocks; `None` if there is no room. It must
    /// run to its end.
    pub(super) async fn fetch(
        &self,
        id: TopicPartition,
        from: Offset,
    ) -> Result<Option<Rc<[Block]>>, Fault> {
        let (cache, asked, mut turn) = (&self.cache, self.host.now(), None);
        loop {
            let seen = cache.changes.value();
            match cache.covering(id, from) {
                Some((_, Some(blocks))) => return Ok(Some(blocks)),
                Some((_, None)) => turn = None,
                None => {
                    let (object, end) = self.object_at(id, from).await?;
                    if turn.is_none() {
                        turn = Some(cache.queue.take().await);
                    }
                    if cache.covering(id, from).is_some() {
                        continue;
                    }
                    let Some(object) = object else {
                        let extend =
                            |_, next: &mut Cached| (next.from < end).then(|| next.from = from);
                        if from < end && cache.next(id, from, extend).flatten().is_none() {
                            cache.insert(
                                (id, end),
                                self.cached(from, 0, Some(Rc::default()), Use::Wanted, 0),
                            );
                        }
                        return Ok(Some(Rc::default()));
                    };
                    let Some(run) = self.plan(id, &object, from, self.sizes.block) else {
                        continue;
                    };
                    let depth = u32::from(cache.runs.borrow().contains_key(&(id, from)));
                    if self.claim(id, &run, from, Some(asked), depth) {
                        drop(turn);
                        return self.download(id, run).await.map(Some);
                    }
                    if self.host.now().since(asked) >= ROOM_WAIT_MAX {
                        return Ok(None);
                    }
                }
            }
            let is_settled = self.host.now().since(asked) >= SETTLED_AFTER;
            let pause = if is_settled { ROOM_WAIT_MAX / 4 } else { SETTLED_AFTER };
            self.sleep_unless(&cache.changes, seen, pause).await;
        }
    }

    /// The first object that ends behind `from`, and the end of the tier.
    async fn object_at(
        &self,
        id: TopicPartition,
        from: Offset,
    ) -> Result<(Option<Object>, Offset), Fault> {
        let tier = self.host.image().cluster().tiers().get(id).cloned();
        // The reader finds the new start.
        let Some(tier) = tier.filter(|tier| tier.start <= from) else {
            return Ok((None, Offset::ZERO));
        };
        Ok((self.objects(id, &tier, from).await?.peek().await?.cloned(), tier.end))
    }

    /// The blocks to get for `from`, which no run answers. `None`: the next run has them, and answers it from now on.
    fn plan(
        &self,
        id: TopicPartition,
        object: &Object,
        from: Offset,
        bytes_max: usize,
    ) -> Option<Run> {
        let until = self.cache.next(id, from, |_, next| next.from).unwrap_or(Offset::MAX);
        let run = object.run(from, bytes_max, until).expect("the object ends behind the offset");
        if run.offsets.end > until {
            self.cache.next(id, from, |_, next| next.from = from);
            return None;
        }
        Some(run)
    }

    fn cached(
        &self,
        from: Offset,
        bytes: usize,
        blocks: Option<Rc<[Block]>>,
        usage: Use,
        depth: u32,
    ) -> Cached {
        let bytes = bytes.max(self.sizes.block / RUNS_PER_BLOCK_MAX);
        Cached { from, bytes, blocks, usage, used: self.host.now(), depth }
    }

    /// Takes the memory for a run, if there is any. A reader has `asked` for it at that time, or it is read ahead.
    fn claim(
        &self,
        id: TopicPartition,
        run: &Run,
        from: Offset,
        asked: Option<Instant>,
        depth: u32,
    ) -> bool {
        let (usage, now) =
            (if asked.is_some() { Use::Wanted } else { Use::Ahead }, self.host.now());
        let cached = self.cached(from.min(run.offsets.start), run.bytes(), None, usage, depth);
        let settled = asked.filter(|asked| now.since(*asked) >= SETTLED_AFTER);
        // Slow readers must not keep the others out.
        let is_starved = asked.is_some_and(|asked| now.since(asked) >= ROOM_WAIT_MAX)
            && now.since(self.cache.admitted.get()) >= RESERVED_FOR;
        let is_idle = |run: &Cached| {
            now.since(run.used) > IDLE_AFTER
                || settled.is_some_and(|asked| asked.since(run.used) > RESERVED_FOR)
                || is_starved
        };
        let fits = self.cache.make_room(cached.bytes, self.sizes.blocks, is_idle);
        if fits && asked.is_some() {
            self.cache.admitted.set(now);
        }
        if fits {
            self.cache.insert((id, run.offsets.end), cached);
        }
        fits
    }

    async fn download(&self, id: TopicPartition, run: Run) -> Result<Rc<[Block]>, Fault> {
        self.pace(&self.remote.download_rate, run.bytes(), |it| it.download_rate).await;
        let get = async || {
            let range = run.position..run.position + run.bytes() as u64;
            let (bytes, mut at) =
                (Slice::from(self.remote.get(&run.key, Some(range), &self.clock()).await?), 0);
            let blocks = run.blocks.iter().map(|entry| {
                let stored = at..at + entry.bytes as usize;
                at = stored.end;
                Block::read(entry, &(at <= bytes.len()).then(|| bytes.part(stored))?)
            });
            let why = || {
                format!(
                    "the offsets {} to {} fail their checksum",
                    run.offsets.start,
                    run.offsets.end.value() - 1
                )
            };
            blocks.collect::<Option<Rc<[Block]>>>().ok_or_else(|| damaged(&run.key, &why()))
        };
        let name = format!("{}#{}", run.key, run.position);
        let got = self.verified(&name, get, Need::Below(id, run.offsets.end)).await;
        let key = (id, run.offsets.end);
        match &got {
            Ok(blocks) => {
                let mut runs = self.cache.runs.borrow_mut();
                let cached =
                    runs.get_mut(&key).expect("only its download removes an incomplete run");
                (cached.blocks, cached.used) = (Some(blocks.clone()), self.host.now());
                drop(runs);
                self.cache.on_change();
            }
            Err(_) => self.cache.remove(key),
        }
        got
    }

    /// Starts downloads among these offsets. They take only memory that no reader waits for, and half of it at most.
    async fn read_ahead(
        self: Rc<Self>,
        id: TopicPartition,
        offsets: std::ops::Range<Offset>,
        depth: u32,
    ) {
        let (cache, half) = (&self.cache, self.sizes.blocks / 2);
        let (mut at, mut left) = (offsets.start, (self.sizes.block << depth).min(half));
        while left > 0 && at < offsets.end {
            if let Some((end, bytes)) = cache
                .next(id, at, |end, run| (run.from <= at).then_some((end, run.bytes)))
                .flatten()
            {
                (at, left) = (end, left.saturating_sub(bytes));
                continue;
            }
            let Ok((Some(object), _)) = self.object_at(id, at).await else { return };
            let bytes_max =
                (self.sizes.block << depth).min(AHEAD_BLOCKS * self.sizes.block).min(half);
            let planned =
                cache.covering(id, at).is_none().then(|| self.plan(id, &object, at, bytes_max));
            let Some(run) = planned.flatten() else { continue };
            let ahead: usize = cache
                .runs
                .borrow()
                .values()
                .filter(|it| it.usage == Use::Ahead)
                .map(|it| it.bytes)
                .sum();
            let has_room = cache.queue.is_free() && ahead + run.bytes() <= half;
            if !has_room || !self.claim(id, &run, at, None, (depth + 1).min(DEPTH_MAX)) {
                return;
            }
            let archive = self.clone();
            self.host.spawn(true, Box::pin(async move { _ = archive.download(id, run).await }));
        }
    }
}
