//! Appends that never wait for a file system. A batch is copied into the [cache](crate::cache), where it can
//! be read at once. The log's [writer](super::segment_writer) brings it to its segment later.
//!
//! | the batch | survives the process by | survives a power cut by | reaches its segment |
//! |---|---|---|---|
//! | acks=all, and its log has little waiting | the synced journal | the same | later, gathered with others |
//! | acks=1, likewise | the buffered journal ([`Log::write_soon`]) | the synced one | likewise |
//! | bulk: its log has much waiting | either of those, or its segment | a flush of the segment | at once |
//! | in a log that needs no sync | the buffered journal | a later flush | later, gathered with others |
//! | in a [thick](super::routing) log, while the device is the limit | its segment | a flush of the segment, or a later one | at once |
//!
//! The room for a batch is counted when it is appended. If another program takes that room first,
//! the writer retries until there is some, and the log refuses further batches meanwhile.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use derive_where::derive_where;

use super::routing::Lane;
use super::{AppendError, Inner, Log, Shared, State, Writeback, segment_writer};
use crate::batch::{Checked, Header};
use crate::disk::{ROOMY_BYTES, blocks_added};
use crate::env::{BLOCK_ALIGN, Env, Queue};
use crate::journal::{At, Journal, Kind};
use crate::meter::Meter;
use crate::mutants::{StoreMutant, is_active};
use crate::progress::{Mark, Position};
use crate::segment::{SECTOR, Segment};
use crate::wait::Closed;

/// While the journal's frames are large, a log gathers half a frame, and up to so many times the usual. Such a write
/// adds little to a frame's latency, and the device flushes few large writes faster than many small ones.
const GATHERED_TIMES_MAX: u64 = 4;

/// When the logs of a store write.
#[derive(Clone, Copy, Debug)]
pub struct WriteBehind {
    /// A log with so many unsynced bytes bypasses the journal. Its own flush then costs less than
    /// writing them twice.
    pub bulk_bytes: u64,
    /// Journaled batches go to their segment when about so many bytes have gathered: more at the peak, and fewer if
    /// the cache is short …
    pub gathered_bytes: u64,
    /// … or after this time. If many logs wait, they take turns, and the journal bounds the time.
    pub delay: Duration,
}

impl Default for WriteBehind {
    fn default() -> WriteBehind {
        WriteBehind {
            bulk_bytes: 192 << 10,
            gathered_bytes: 256 << 10,
            delay: Duration::from_millis(200),
        }
    }
}

/// The parts of a store that bring its logs' batches to the device.
#[derive_where(Clone)]
pub(crate) struct WritePath<E: Env> {
    pub journal: Journal<E>,
    pub writeback: Rc<Writeback<E>>,
    pub meter: Rc<Meter<E>>,
    pub settings: WriteBehind,
}

impl<E: Env> Shared<E> {
    /// The write path of the log in `dir`, and the journal's name for that log.
    pub(super) fn write_path_of(&self, dir: &Path) -> io::Result<(&WritePath<E>, Rc<str>)> {
        let path =
            self.write_path().ok_or_else(|| io::Error::other("the store has not started"))?;
        let name = path.journal.name_of(dir).ok_or_else(|| {
            let why = format!("{} is not in the directory of its store", dir.display());
            io::Error::new(io::ErrorKind::InvalidInput, why)
        })?;
        Ok((path, name))
    }
}

/// The work of a log's writer.
#[derive_where(Default)]
pub(crate) struct WriteQueue<E: Env> {
    /// The segments that have work for the writer, oldest first.
    pub segments: VecDeque<Rc<Segment<E>>>,
    pub is_running: bool,
    /// Its ticket in the [list](super::writeback) of logs with deferred bytes.
    ticket: Option<u64>,
    /// It is in the [list](super::reserved) of logs with reserved space.
    pub is_reserving: bool,
    /// The room on the volume that is counted for the unwritten batches.
    pub reserved_bytes: u64,
    /// Bulk that counts as backlog until it is flushed: the end of each append, and its length.
    unflushed: VecDeque<(Position, usize)>,
    pub lane: Lane,
    /// Why the writer is retrying.
    pub refusal: Option<AppendError>,
}

impl<E: Env> WriteQueue<E> {
    pub(crate) fn push(&mut self, segment: &Rc<Segment<E>>) {
        if !self.segments.back().is_some_and(|last| Rc::ptr_eq(last, segment)) {
            self.segments.push_back(segment.clone());
        }
    }
}

impl<E: Env> Log<E> {
    /// Makes the appended batches survive the process soon, because [`Log::written`] should not wait
    /// for the device. All logs of a shard share one write to the page cache for that.
    pub fn write_soon(&self) {
        self.0.write_soon();
    }
}

impl<E: Env> Inner<E> {
    pub(super) fn journal(&self) -> &Journal<E> {
        &self.write_path.journal
    }

    pub(super) fn writeback(&self) -> &Writeback<E> {
        &self.write_path.writeback
    }

    /// Whether the next `len` bytes bypass the journal on any route. So do those behind such bytes that are still
    /// unwritten: a replay after a kill would leave a hole before them.
    pub(super) fn is_bulk(&self, state: &State<E>, len: usize) -> bool {
        state.progress.unsynced_bytes() + len as u64 >= self.write_path.settings.bulk_bytes
            || state.progress.is_unjournaled_in_cache()
    }

    /// Whether later batches could bypass the journal only because the unsynced ones linger in it.
    pub(super) fn is_nearly_bulk(&self, state: &State<E>) -> bool {
        state.progress.unsynced_bytes() >= self.write_path.settings.bulk_bytes / 3 * 2
    }

    /// Copies batches of `len` bytes to the tail of the active segment, all or none.
    pub(super) fn enqueue<'b>(
        &self,
        state: &mut State<E>,
        len: usize,
        batches: impl Iterator<Item = (&'b Header, &'b Checked<'b>)>,
    ) -> io::Result<()> {
        let (segment, mut batches) = (state.active().clone(), batches.peekable());
        let (writeback, mut pos) = (self.writeback(), segment.size.get());
        self.use_claim();
        let base = batches.peek().expect("there is a first one").0.base_offset();
        writeback.cache.make_room(
            (&segment, &self.readers),
            base,
            len,
            writeback.deferred_logs(),
        )?;
        // Before the copy: an atomic operation would wait for its stores.
        let reserved = blocks_added(pos..pos + len as u64);
        if reserved > 0 {
            self.shared.disk.reserve(reserved);
            state.queue.reserved_bytes += reserved;
        }
        for (header, batch) in batches {
            segment.tail.borrow_mut().push(pos, header, batch.payload());
            state.progress.on_appended(header.next_offset(), header.size() as u64);
            pos += header.size() as u64;
        }
        state.queue.push(&segment);
        Ok(())
    }

    /// Counts the last `len` bytes as backlog until they are flushed. Consumers wait for that, so acks=1 must not run
    /// far ahead.
    pub(super) fn hold_bulk(&self, state: &mut State<E>, len: usize) {
        state.queue.unflushed.push_back((state.progress.appended(), len));
        self.writeback().backlog.add(len);
    }

    /// The bulk up to a position is flushed, or never will be.
    pub(super) fn release_bulk(&self, to: Position) {
        let unflushed = &mut self.state.borrow_mut().queue.unflushed;
        while let Some((_, len)) = unflushed.pop_front_if(|(end, _)| *end <= to) {
            self.writeback().backlog.remove(len);
        }
    }

    /// Has the active segment's file cut to its batches, if it will be more than `slack` bytes longer.
    pub(super) fn trim_active(&self, state: &mut State<E>, slack: u64) {
        let active = state.active().clone();
        let is_padded =
            active.tail.borrow().unwritten_from().is_some() && self.writeback().is_direct;
        let padded = active.size.get().next_multiple_of(BLOCK_ALIGN as u64);
        let len = active.allocated.get().max(if is_padded { padded } else { 0 });
        // An unwritten batch may also have space reserved behind it.
        let may_grow = is_padded && slack == 0;
        if (len > active.size.get() + slack || may_grow) && !active.wants_trim.replace(true) {
            active.dirty.set(true);
            state.queue.push(&active);
            state.progress.on_file_change();
        }
    }

    /// Between half of `bytes` and all of them. A topic's partitions grow in step. With equal
    /// thresholds their writes would reach the device in one burst, ahead of the journal.
    pub(super) fn staggered(&self, bytes: u64) -> u64 {
        let share = u64::from(self.identity.partition.0.unsigned_abs()) * 79 % 128;
        bytes - bytes / 256 * share
    }

    /// Whether the volume has little room.
    pub(super) fn is_tight(&self) -> bool {
        self.shared.disk.free_bytes(100).is_some_and(|free| free < ROOMY_BYTES)
    }

    /// Starts the writer if enough has gathered, and else defers the new bytes.
    pub(super) fn schedule_writes(&self) {
        let WritePath { writeback, settings, .. } = &self.write_path;
        let mut state = self.state.borrow_mut();
        let deferred = state.progress.deferred_bytes();
        if deferred > 0 && state.queue.ticket.is_none() {
            state.queue.ticket = Some(writeback.defer(self.strong(), settings.delay));
        }
        drop(state);
        let usual = settings.gathered_bytes;
        let frame_bytes = self.journal().frame_bytes();
        let gathered_bytes =
            (frame_bytes / 2).clamp(usual, usual.saturating_mul(GATHERED_TIMES_MAX));
        let gathered_bytes = gathered_bytes.min(writeback.gathered_bytes_max());
        if writeback.backlog.is_mostly_dirty() {
            writeback.write_all();
        } else if deferred >= self.staggered(gathered_bytes) || self.is_tight() {
            self.start_writing();
        }
    }

    /// The bytes below a position are no longer deferred.
    pub(super) fn request(&self, state: &mut State<E>, to: Position) {
        state.progress.on_requested(to);
        if let Some(ticket) = state.queue.ticket.take_if(|_| state.progress.deferred_bytes() == 0) {
            self.writeback().unlist(ticket);
        }
    }

    /// Has the batches appended so far written, in turn with the other logs.
    pub(super) fn start_writing(&self) {
        let mut state = self.state.borrow_mut();
        let appended = state.progress.appended();
        self.request(&mut state, appended);
        let has_work = appended > state.progress.stored();
        if has_work && !std::mem::replace(&mut state.queue.is_running, true) {
            drop(state);
            self.start(Queue::Storage, segment_writer::run(self.strong()));
        }
    }

    /// The same unless the files have reached `mark`. The future waits until they have.
    pub(super) fn write_back(
        &self,
        mark: Mark,
    ) -> impl Future<Output = Result<(), Closed>> + use<E> {
        if self.state.borrow().progress.stored() < mark.position {
            self.start_writing();
        }
        let stored = self.state.borrow().watches.stored.clone();
        async move { stored.reach(mark.position.value()).await }
    }

    /// Has the batches appended so far written now. The future waits until their files have them.
    pub(super) fn write_out(&self) -> impl Future<Output = Result<(), Closed>> + use<E> {
        let written = self.write_back(self.mark());
        let state = self.state.borrow();
        state.watches.awaited.raise(state.progress.requested().value());
        written
    }

    /// The same for maintenance, which must not wait for room: it may be on its way to make some.
    pub(super) async fn write_out_unless_full(&self) -> io::Result<()> {
        let written = self.write_out();
        let ended = |_| io::Error::other("the log ended before its batches were written");
        self.unless_full(written).await?.map_err(ended)
    }

    pub(super) fn write_soon(&self) {
        if self.state.borrow().queue.lane.bypasses || !self.put_buffered() {
            drop(self.write_out());
        }
    }

    /// Gives the buffered journal the batches that do not survive the process yet. Returns whether it took all.
    fn put_buffered(&self) -> bool {
        let state = &mut *self.state.borrow_mut();
        let from = state.progress.unbuffered_from();
        let from = match is_active(StoreMutant::BufferSkipsUnwritten) {
            true => from.max(state.queue.lane.last_batch),
            false => from,
        };
        if from >= state.end() || !state.status.is_at_work() {
            return true;
        }
        let (journal, registration) = (self.journal(), &self.registration);
        let segment = state.active().clone();
        // A replay creates no file.
        if from < segment.base || segment.is_uncreated.get() {
            return false;
        }
        let tail = segment.tail.borrow();
        let bytes_max = journal.entry_bytes_max(Kind::Buffered, &registration.name) as u64;
        let mut batches = tail.batches(from).peekable();
        while let Some((Range { start, end: mut to }, mut end)) = batches.next() {
            // After a power cut any frame may be missing. A replay must not restore half of a lost sector.
            let is_partial = is_active(StoreMutant::BufferPartOfSector);
            let sector = if is_partial { start } else { start - start % SECTOR };
            while let Some(next) = batches.next_if(|(next, _)| next.end - sector <= bytes_max) {
                (to, end) = (next.0.end, next.1);
            }
            let cached_from = sector.max(tail.unwritten_from().expect("it is not written"));
            let mut before = Vec::new();
            if cached_from > sector {
                let len = (cached_from - sector) as usize;
                segment.output().inspect(|it| it.copy_last(len, &mut before));
            }
            let at = At { segment: segment.base, pos: cached_from - before.len() as u64, end };
            let parts = std::iter::once(&*before).chain(tail.bytes(cached_from..to));
            let mark = state.progress.mark_at(end);
            if !journal.put(Kind::Buffered, registration, (at, mark), (to - at.pos) as usize, parts)
            {
                return false;
            }
            state.progress.on_buffering(end);
            self.count_journaled(state, Kind::Buffered, to - start);
        }
        true
    }
}
