//! The memory that holds the newest batches of a store's logs. A batch is copied into it once. The device
//! writes it from there, and sockets send it from there.
//!
//! The cache fills one *slab* after the other with the [runs](crate::segment::tail) of all logs. It keeps a slab while that
//! has an unwritten batch, or one that a [reader](crate::readers) will ask for. Any other slab is evicted at once, and is
//! the next one to be filled: the first use of a page costs more than all copies into it, and memory that was used a
//! moment ago may still be in the processor's cache. At its capacity the cache evicts the oldest written slab.
//!
//! An evicted slab that a response still refers to is *pinned*: it is reused when that has been sent.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use crate::backlog::Backlog;
use crate::env::memory::{Arena, HUGE_PAGE_BYTES, Pages};
use crate::env::{BLOCK_ALIGN, Env, Queue};
use crate::ids::Offset;
use crate::readers::Readers;
use crate::segment::Segment;
use crate::segment::tail::SlabState;
use crate::time::Instant;
use crate::usage::Usage;

/// The first slab, in bytes. Each further one doubles the cache, up to the size of a huge page.
const SLAB_BYTES_MIN: usize = 16 << 10;
/// A busy log's runs double up to this size, unless a batch is larger.
const RUN_BYTES_MAX: usize = 256 << 10;
/// The newest slabs stay up to so many bytes, for readers that have not asked before.
const RETAINED_BYTES: usize = 8 << 20;
/// For each new slab, the search for unwanted ones passes over so many that readers want.
const SEARCHED_MAX: usize = 4;
/// A growing cache prepares slabs for this part of its size. Logs that grow in step begin their runs all at once.
const SPARE_SHARE: usize = 4;
/// A spare or evicted slab that is not filled within this time goes back to the system.
const FREE_FOR: Duration = Duration::from_secs(5);
/// The cache gives its memory back after a period in which fewer bytes were written and read.
const IDLE_PERIOD: Duration = Duration::from_secs(30);
const IDLE_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Cache<E: Env> {
    env: E,
    pub capacity: Cell<usize>,
    pub backlog: Rc<Backlog>,
    usage: Arc<Usage>,
    /// Oldest first. The last one is being filled.
    slabs: RefCell<VecDeque<Slab<E>>>,
    /// The serial number at which the search for unwanted slabs goes on.
    searched: Cell<u64>,
    /// Evicted slabs, each with the time of that. The last one is filled next.
    free: RefCell<VecDeque<(Arena, Instant)>>,
    pinned: RefCell<Vec<Arena>>,
    pinned_bytes: Cell<usize>,
    /// The bytes of all slabs, free and pinned ones included.
    size: Cell<usize>,
    serial: Cell<u64>,
    /// The next slabs. Another thread has touched their pages first, which takes long.
    spares: RefCell<Vec<Pages>>,
    /// When it last took a new slab.
    grown_at: Cell<Instant>,
    is_preparing: Cell<bool>,
    is_shrinking: Cell<bool>,
    /// The bytes that were written and read in this period; `None` while the cache is empty.
    traffic: Cell<Option<u64>>,
}

/// A segment with a run in a slab, and the readers of its log.
type Occupant<E> = (Weak<Segment<E>>, Rc<RefCell<Readers>>);

struct Slab<E: Env> {
    arena: Arena,
    state: Rc<SlabState>,
    segments: Vec<Occupant<E>>,
}

impl<E: Env> Slab<E> {
    /// Whether a reader will ask for one of its batches.
    fn is_wanted(&mut self, now: Instant) -> bool {
        let serial = self.state.serial;
        let wanted = self.segments.iter().position(|(segment, readers)| {
            let end = || segment.upgrade()?.tail.borrow().end_in(serial);
            let wants = |end| readers.borrow().want_below(end, now);
            wants(Offset::MAX) && end().is_some_and(wants)
        });
        // The next search is likely to end at the same one.
        wanted.inspect(|at| self.segments.swap(0, *at)).is_some()
    }
}

impl<E: Env> Cache<E> {
    pub(crate) fn new(
        env: &E,
        capacity: usize,
        backlog: &Rc<Backlog>,
        usage: &Arc<Usage>,
    ) -> Rc<Cache<E>> {
        let (slabs, pinned, pinned_bytes, size, serial, spares, is_preparing, traffic) =
            Default::default();
        let (env, backlog, usage) = (env.clone(), backlog.clone(), usage.clone());
        Rc::new(Cache {
            env,
            capacity: capacity.into(),
            backlog,
            usage,
            slabs,
            pinned,
            pinned_bytes,
            size,
            serial,
            spares,
            grown_at: Cell::new(Instant::ZERO),
            is_preparing,
            is_shrinking: Cell::new(false),
            searched: Cell::new(0),
            free: RefCell::default(),
            traffic,
        })
    }

    /// Ensures that a segment's last run takes `len` more bytes, which begin with offset `base`. So many `logs`
    /// are being written to.
    pub(crate) fn make_room(
        self: &Rc<Self>,
        (segment, readers): (&Rc<Segment<E>>, &Rc<RefCell<Readers>>),
        base: Offset,
        len: usize,
        logs: usize,
    ) -> io::Result<()> {
        self.count(len);
        let recent = self.serial.get().saturating_sub(self.slabs.borrow().len() as u64 / 4 + 1);
        if segment.tail.borrow().has_room(len, recent) {
            return Ok(());
        }
        let (pos, last_run) = (segment.size.get(), segment.tail.borrow().last_run());
        let skip = pos as usize % BLOCK_ALIGN;
        let needed = (skip + len).next_multiple_of(BLOCK_ALIGN);
        if self.slabs.borrow().back().is_none_or(|last| last.arena.room() < needed) {
            self.add_slab(needed)?;
        }
        // The unfilled ends of all runs take an eighth of the cache at most.
        let bytes_max = RUN_BYTES_MAX.min(self.capacity.get() / 8 / logs.max(1));
        let doubled = last_run.map_or(0, |(bytes, _)| (2 * bytes).min(bytes_max));
        let wanted = (skip + (doubled / len).max(1) * len).next_multiple_of(BLOCK_ALIGN);
        let mut slabs = self.slabs.borrow_mut();
        let slab = slabs.back_mut().expect("one has room");
        let buffer = slab.arena.take(skip, wanted.min(slab.arena.room()));
        segment.tail.borrow_mut().begin_run(pos, base, buffer, slab.state.clone());
        if last_run.is_none_or(|(_, serial)| serial != slab.state.serial) {
            slab.segments.push((Rc::downgrade(segment), readers.clone()));
        }
        Ok(())
    }

    /// Counts a read that it has served. Returns whether the reader may keep its slices: if slow readers have
    /// pinned much, further ones get copies.
    pub(crate) fn on_hit(self: &Rc<Self>, bytes: usize) -> bool {
        self.count(bytes);
        self.usage.hit_bytes.add(bytes as u64);
        self.pinned_bytes.get() <= self.capacity.get() / 4
    }

    /// Counts bytes that a reader has got from a file.
    pub(crate) fn on_miss(&self, bytes: u64) {
        self.usage.missed_bytes.add(bytes);
    }

    fn count(self: &Rc<Self>, bytes: usize) {
        let before = self.traffic.get();
        self.traffic.set(Some(before.unwrap_or(0) + bytes as u64));
        if before.is_none() {
            self.env.spawn(Queue::Background, self.clone().release_when_idle());
        }
    }

    async fn release_when_idle(self: Rc<Self>) {
        loop {
            self.env.sleep_until(self.env.now().after(IDLE_PERIOD)).await;
            if self.traffic.replace(Some(0)) < Some(IDLE_BYTES_MAX) {
                self.release();
            }
            self.evict_unwanted(usize::MAX);
            if self.size.get() == 0 {
                return self.traffic.set(None);
            }
        }
    }

    /// Gives back all memory that is not needed.
    pub(crate) fn release(&self) {
        self.shrink_to(0);
    }

    /// Gives back the memory beyond so many bytes, as far as it is not needed.
    pub(crate) fn shrink_to(&self, bytes: usize) {
        self.spares.take();
        while self.size.get() > bytes
            && let Some(arena) = self.reclaim()
        {
            self.resize(self.size.get() - arena.size());
        }
    }

    /// Changes its capacity. Slabs beyond that go as soon as they are written and sent.
    pub(crate) fn set_capacity(&self, capacity: usize) {
        self.is_shrinking
            .set(self.capacity.replace(capacity) > capacity || self.is_shrinking.get());
        self.shrink_to(capacity);
    }

    /// Whether it is still larger than a capacity that was lowered.
    fn is_oversized(&self) -> bool {
        self.is_shrinking.update(|it| it && self.size.get() > self.capacity.get());
        self.is_shrinking.get()
    }

    fn resize(&self, size: usize) {
        self.size.set(size);
        self.usage.cache.set(size as u64);
    }

    fn add_slab(self: &Rc<Self>, needed: usize) -> io::Result<()> {
        let usual_max = (self.capacity.get() / 16).clamp(SLAB_BYTES_MIN, HUGE_PAGE_BYTES);
        let usual = self.size.get().clamp(SLAB_BYTES_MIN, usual_max).next_multiple_of(BLOCK_ALIGN);
        let size = usual.max(needed);
        self.evict_unwanted(SEARCHED_MAX);
        let arena = loop {
            let grows =
                self.size.get() + size <= self.capacity.get() && self.free.borrow().is_empty();
            let failure = match grows.then(|| self.allocate(size)) {
                Some(Ok(arena)) => break arena,
                other => other,
            };
            match self.reclaim() {
                Some(arena) if (size..2 * size).contains(&arena.size()) && !self.is_oversized() => {
                    break arena;
                }
                Some(arena) => self.resize(self.size.get() - arena.size()),
                // The backlog's limit bounds the unwritten batches.
                None => break failure.unwrap_or_else(|| self.allocate(size))?,
            }
        };
        self.serial.update(|serial| serial + 1);
        let state = SlabState::new(self.serial.get(), arena.size(), &self.backlog);
        let slab = Slab { arena, state, segments: Vec::new() };
        self.slabs.borrow_mut().push_back(slab);
        Ok(())
    }

    fn allocate(self: &Rc<Self>, size: usize) -> io::Result<Arena> {
        let spare = self.spares.borrow_mut().pop_if(|spare| spare.len() == size);
        let pages = spare.map_or_else(|| Pages::new(size), Ok)?;
        self.resize(self.size.get() + size);
        self.spares.borrow_mut().truncate(self.spares_max());
        self.grown_at.set(self.env.now());
        if size == HUGE_PAGE_BYTES && self.lacks_spare() && !self.is_preparing.replace(true) {
            self.env.spawn(Queue::Storage, self.clone().prepare_spares());
        }
        Ok(Arena::new(pages))
    }

    /// How many spare slabs it may have. They count against its capacity.
    fn spares_max(&self) -> usize {
        let (size, room) = (self.size.get(), self.capacity.get().saturating_sub(self.size.get()));
        room.min(size / SPARE_SHARE) / HUGE_PAGE_BYTES
    }

    fn lacks_spare(&self) -> bool {
        self.spares.borrow().len() < self.spares_max()
    }

    async fn prepare_spares(self: Rc<Self>) {
        let prepare = || {
            let mut pages = Pages::new(HUGE_PAGE_BYTES).ok()?;
            pages.populate();
            Some(pages)
        };
        while self.lacks_spare()
            && let Some(pages) = self.env.spawn_blocking(prepare).await
            && self.lacks_spare()
        {
            self.spares.borrow_mut().push(pages);
        }
        self.is_preparing.set(false);
    }

    /// Evicts the written slabs that no reader wants, until it has passed over `wanted_max` others. The oldest slab is
    /// always among those that it looks at. Gives back the slabs that have been free for long.
    fn evict_unwanted(&self, wanted_max: usize) {
        let now = self.env.now();
        self.unpin(now);
        self.search(0, 1, now);
        self.searched.set(self.search(self.searched.get(), wanted_max, now));
        if now.since(self.grown_at.get()) > FREE_FOR {
            self.spares.take();
        }
        let is_surplus = |(_, since): &mut (Arena, Instant)| now.since(*since) > FREE_FOR;
        while let Some((arena, _)) = self.free.borrow_mut().pop_front_if(is_surplus) {
            self.resize(self.size.get() - arena.size());
        }
    }

    /// Evicts unwanted slabs from the serial number `from` on. Returns the one at which the next search goes on.
    fn search(&self, from: u64, mut wanted_max: usize, now: Instant) -> u64 {
        let mut slabs = self.slabs.borrow_mut();
        let mut bytes = 0;
        let retained = slabs.iter().rev().take_while(|slab| {
            let has_room = bytes < RETAINED_BYTES;
            bytes += slab.arena.size();
            has_room
        });
        let retained = retained.count();
        let mut at = slabs.partition_point(|slab| slab.state.serial < from);
        while at + retained < slabs.len() {
            if wanted_max == 0 {
                return slabs[at].state.serial;
            } else if slabs[at].state.is_dirty() {
                at += 1;
            } else if slabs[at].is_wanted(now) {
                (at, wanted_max) = (at + 1, wanted_max - 1);
            } else {
                self.evict(slabs.remove(at).expect("it was looked at"), now);
            }
        }
        0
    }

    fn evict(&self, Slab { mut arena, state, segments }: Slab<E>, now: Instant) {
        for segment in segments.iter().filter_map(|(segment, _)| segment.upgrade()) {
            segment.tail.borrow_mut().evict(state.serial);
        }
        if arena.reset() {
            self.free.borrow_mut().push_back((arena, now));
        } else {
            self.pinned_bytes.update(|bytes| bytes + arena.size());
            self.pinned.borrow_mut().push(arena);
        }
    }

    /// Frees the pinned slabs whose responses have been sent.
    fn unpin(&self, now: Instant) {
        for arena in self.pinned.borrow_mut().extract_if(.., Arena::reset) {
            self.pinned_bytes.update(|bytes| bytes - arena.size());
            self.free.borrow_mut().push_back((arena, now));
        }
    }

    /// An unused slab: a free one, or the oldest one that can be evicted, wanted or not.
    fn reclaim(&self) -> Option<Arena> {
        let now = self.env.now();
        self.unpin(now);
        loop {
            if let Some((arena, _)) = self.free.borrow_mut().pop_back() {
                return Some(arena);
            }
            let mut slabs = self.slabs.borrow_mut();
            let oldest = slabs.iter().position(|slab| !slab.state.is_dirty())?;
            self.evict(slabs.remove(oldest)?, now);
        }
    }
}

#[test]
fn spare_slabs_stay_within_the_capacity_and_go_when_it_stops_growing() {
    let sim = crate::env::sim::Sim::new(1);
    let env = sim.node().env();
    let body = async {
        let backlog = Backlog::new(&crate::disk::Disk::default(), usize::MAX, usize::MAX);
        let cache = Cache::new(&env, 20 * HUGE_PAGE_BYTES, &backlog, &Arc::default());
        let pause = async |time| env.sleep_until(env.now().after(time)).await;
        let grow = async |slabs: usize, times: usize| {
            for _ in 0..times {
                cache.allocate(slabs * HUGE_PAGE_BYTES).unwrap();
                pause(Duration::from_secs(1)).await;
            }
            cache.spares.borrow().len()
        };
        assert_eq!([grow(1, 3).await, grow(1, 9).await, grow(7, 1).await], [0, 3, 1]);
        pause(FREE_FOR).await;
        cache.evict_unwanted(0);
        assert!(cache.spares.borrow().is_empty());
    };
    env.node().run(body).expect("nobody ends the node");
}
