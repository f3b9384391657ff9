//! Appends that never wait for a file system. A batch joins its segment's [`Tail`], where it can be
//! read at once, and the log's writer task brings it to the file: in order, one write at a time.
//!
//! | the batch | is made durable by | reaches its segment |
//! |---|---|---|
//! | acks=all, and its log has little waiting | the journal | later, gathered with others |
//! | acks=0 or 1, likewise | the journal | at once ([`Log::write_soon`]) |
//! | bulk: its log has much waiting | a flush of the segment, so it is written once | at once |
//! | in a log that needs no sync | a later flush | at once |
//!
//! The room for a batch is counted when it is appended. If another program takes that room first,
//! the writer retries until there is some, and the log refuses further batches meanwhile.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use super::disk::blocks_added;
use super::writer::{FULL_PAUSE, WRITE_BACK_BYTES, WRITE_BACK_SYNCED_BYTES};
use super::{AppendError, Durability, Inner, Log, Mutant, State, Status};
use crate::batch::{Checked, Header};
use crate::env::{Env, File, Queue, Slice, Trouble};
use crate::ids::Offset;
use crate::journal::Journal;
use crate::segment::Segment;
use crate::segment::tail::{Tail, Write};
use crate::wait::{Closed, Watch, any};

/// Written bytes that a busy log keeps for its readers, who then need no system call and no
/// checksum. Longer reads are cheaper by `sendfile`.
const KEPT_BYTES_MAX: u64 = 64 << 10;
/// A batch that is less than this part of its buffer is copied, and does not keep the rest alive.
const SHARE_MIN: usize = 256;
/// With less room than this beyond the reserve no write is deferred: a journal can only be replayed
/// if the segments have room for what they lack.
const ROOMY_BYTES: u64 = 256 << 20;

/// When the logs of a shard write: see [`super::Shared::with_write_behind`].
#[derive(Clone, Copy, Debug)]
pub struct WriteBehind {
    /// A log with so many unsynced bytes bypasses the journal. Its own flush then costs less than
    /// writing them twice.
    pub bulk_bytes: u64,
    /// Journaled batches go to their segment when about so many bytes have gathered …
    pub gathered_bytes: u64,
    /// … or after this time.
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

/// The work of a log's writer. Bytes are counted as in [`State::put_bytes`], where a new file is one.
pub(crate) struct WriteQueue<E: Env> {
    /// The segments that have a tail or no file, oldest first. The writer runs while there is one.
    segments: VecDeque<Rc<Segment<E>>>,
    is_running: bool,
    /// The bytes that the files have. Closed if the others never follow.
    stored: Watch,
    /// The bytes that are not to wait for more. Closed when the log ends.
    pub wanted: Watch,
    /// The end of the last batch that bypassed the journal.
    loose_bytes: u64,
    /// The room on the volume that is counted for the unwritten batches.
    reserved_bytes: u64,
    /// Writes of bulk that count as backlog until they are flushed: the end of each, and its length.
    unflushed: VecDeque<(u64, usize)>,
    /// Why the writer is retrying.
    pub refusal: Option<AppendError>,
}

impl<E: Env> Default for WriteQueue<E> {
    fn default() -> WriteQueue<E> {
        WriteQueue {
            segments: VecDeque::new(),
            is_running: false,
            stored: Watch::new(0),
            wanted: Watch::new(0),
            loose_bytes: 0,
            reserved_bytes: 0,
            unflushed: VecDeque::new(),
            refusal: None,
        }
    }
}

impl<E: Env> WriteQueue<E> {
    pub fn push(&mut self, segment: &Rc<Segment<E>>) {
        if !self.segments.back().is_some_and(|last| Rc::ptr_eq(last, segment)) {
            self.segments.push_back(segment.clone());
        }
    }

    /// The batches up to `bytes` bypass the journal.
    pub fn on_loose(&mut self, bytes: u64) {
        self.loose_bytes = bytes;
        self.wanted.raise(bytes);
    }
}

impl<E: Env> Log<E> {
    /// Has the appended batches written to their segments now, because [`Log::written`] should not
    /// wait for the journal.
    pub fn write_soon(&self) {
        let state = self.0.state.borrow();
        state.queue.wanted.raise(state.put_bytes);
    }
}

impl<E: Env> Inner<E> {
    /// The settings and the journal, if this log has a writer.
    pub(super) fn write_behind(&self) -> Option<(WriteBehind, &Journal<E>)> {
        self.shared.write_behind.zip(self.shared.journal()).filter(|_| self.place.is_some())
    }

    /// Whether the next `len` bytes bypass the journal. So do those behind such bytes that are still
    /// unwritten: a replay after a kill would leave a hole before them.
    pub(super) fn is_bulk(&self, state: &State<E>, len: usize) -> bool {
        self.write_behind().is_some_and(|(settings, _)| {
            state.put_bytes - state.synced_bytes + len as u64 >= settings.bulk_bytes
                || state.queue.loose_bytes > state.queue.stored.value()
        })
    }

    /// Adds batches to the tail of the active segment.
    pub(super) fn enqueue<'b>(
        &self,
        state: &mut State<E>,
        journal: &Journal<E>,
        batches: impl Iterator<Item = (&'b Header, &'b Checked<'b>)>,
    ) {
        let segment = state.active().clone();
        let mut pos = segment.size.get();
        for (header, batch) in batches {
            let shared =
                batch.shared_payload().filter(|it| it.len() * SHARE_MIN >= it.buffer().capacity());
            let payload = shared.unwrap_or_else(|| Slice::from(batch.payload().to_vec()));
            let charge = journal.backlog().charge(&payload);
            segment.tail.borrow_mut().push(pos, *header, payload, charge);
            pos += header.size() as u64;
        }
        let reserved = blocks_added(segment.size.get()..pos);
        self.shared.disk.reserve(reserved);
        state.queue.reserved_bytes += reserved;
        state.queue.push(&segment);
    }

    /// Between half of `bytes` and all of them. A topic's partitions grow in step. With equal
    /// thresholds their write-backs would reach the device in one burst, ahead of the journal.
    fn staggered(&self, bytes: u64) -> u64 {
        let sixteenths = u64::from(self.identity.partition.0.unsigned_abs()) * 3 % 8;
        bytes - bytes / 16 * sixteenths
    }

    /// Starts or wakes the writer, as far as the queue asks for that.
    pub(super) fn schedule_writes(&self) {
        let Some((settings, journal)) = self.write_behind() else { return };
        let mut state = self.state.borrow_mut();
        let unwritten = state.put_bytes - state.queue.stored.value();
        let is_tight = self.shared.disk.free_bytes(100).is_some_and(|free| free < ROOMY_BYTES);
        if journal.is_under_pressure() {
            let pressure = &journal.backlog().pressure;
            pressure.raise(pressure.value() + 1);
        }
        if unwritten >= self.staggered(settings.gathered_bytes) || is_tight {
            state.queue.wanted.raise(state.put_bytes);
        }
        if unwritten > 0 && !std::mem::replace(&mut state.queue.is_running, true) {
            drop(state);
            self.start(Queue::Storage, run(self.strong()));
        }
    }

    /// Has the batches appended so far written now. The future waits until their files have them.
    pub(crate) fn write_out(&self) -> impl Future<Output = Result<(), Closed>> + use<E> {
        let state = self.state.borrow();
        let bytes = self.write_behind().map_or(0, |_| state.put_bytes);
        let stored = state.queue.stored.clone();
        state.queue.wanted.raise(bytes);
        async move { stored.reach(bytes).await }
    }

    /// The same for maintenance, which must not wait for room: it may be on its way to make some.
    pub(super) async fn write_out_unless_full(&self) -> io::Result<()> {
        let written = self.write_out();
        let ended = |_| io::Error::other("the log ended before its batches were written");
        self.unless_full(written).await?.map_err(ended)
    }

    /// Creates the next file or does the next write.
    async fn write_next(&self) -> io::Result<()> {
        let segment = self.state.borrow().queue.segments[0].clone();
        if segment.is_uncreated.get() {
            segment.create(&self.env, &self.dir).await?;
            // Retention rolls logs that nobody writes to.
            segment.close();
            self.shared.disk.look_again();
            self.on_stored(1, Offset::ZERO);
            return Ok(());
        }
        let Some(Write { parts, range, end }) = segment.tail.borrow().next_write() else {
            segment.tail.take();
            self.state.borrow_mut().queue.segments.pop_front();
            return Ok(());
        };
        if self.shared.bounds.has(Mutant::AnswerUnwritten) {
            self.on_stored(0, end);
        }
        let file = segment.file(&self.env, &self.dir).await?;
        file.write_gathered(parts, range.start).await?;
        let is_pressed = self.shared.journal().is_some_and(Journal::is_under_pressure);
        segment
            .tail
            .borrow_mut()
            .on_written(range.end, if is_pressed { 0 } else { KEPT_BYTES_MAX });
        segment.checked.on_append(range.clone());
        let mut state = self.state.borrow_mut();
        state.queue.reserved_bytes -= blocks_added(range.clone());
        self.shared.disk.release(blocks_added(range.clone()));
        let stored = state.queue.stored.value();
        let len = range.end - range.start;
        match state.required() {
            Durability::Written => file.begin_write_back(WRITE_BACK_BYTES),
            // A flush follows at once. Consumers wait for it, so acks=1 must not run far ahead.
            Durability::Synced if state.queue.loose_bytes > stored && state.status.is_at_work() => {
                let due = state.queue.loose_bytes.min(stored + len);
                state.queue.unflushed.push_back((due, len as usize));
                self.shared.journal().inspect(|it| it.backlog().add(len as usize));
            }
            Durability::Synced => file.begin_write_back(self.staggered(WRITE_BACK_SYNCED_BYTES)),
        }
        drop(state);
        self.on_stored(len, end);
        Ok(())
    }

    /// The bulk up to `bytes` is flushed, or never will be.
    pub(super) fn release_bulk(&self, bytes: u64) {
        let unflushed = &mut self.state.borrow_mut().queue.unflushed;
        while let Some((_, len)) = unflushed.pop_front_if(|(end, _)| *end <= bytes) {
            self.shared.journal().inspect(|it| it.backlog().remove(len));
        }
    }

    /// The files have `bytes` more, and all batches below `end`.
    fn on_stored(&self, bytes: u64, end: Offset) {
        let mut state = self.state.borrow_mut();
        state.queue.refusal = None;
        state.queue.stored.raise(state.queue.stored.value() + bytes);
        if state.status.is_at_work() && !self.shared.disk.has_failed() {
            state.written.raise(end.value());
        }
    }

    /// Writes until the files have `bytes`. A retired log does so too, while that works: the journal
    /// has acknowledged its batches, and its directory may be opened again.
    async fn write_until(&self, bytes: u64) -> io::Result<()> {
        while self.state.borrow().queue.stored.value() < bytes {
            let written = self.write_next().await;
            if let Some(why) = self.shared.disk.failed() {
                return Err(io::Error::other(why));
            }
            let Err(error) = written else { continue };
            let refusal = match Trouble::of(&error) {
                Trouble::Descriptors => AppendError::NoDescriptor,
                Trouble::Full if self.state.borrow().status.is_at_work() => {
                    self.shared.disk.look_again();
                    self.waits_for_room.raise(self.waits_for_room.value() + 1);
                    AppendError::NoSpace
                }
                Trouble::Full | Trouble::Device => return Err(error),
            };
            if self.state.borrow_mut().queue.refusal.replace(refusal).is_none() {
                tracing::warn!(dir = %self.dir.display(), %error, "accepted batches wait for their segment");
            }
            self.env.sleep_until(self.env.now().after(FULL_PAUSE)).await;
        }
        Ok(())
    }
}

/// The writer. It ends when the log has been quiet for the delay, and frees the tails.
async fn run<E: Env>(log: Rc<Inner<E>>) {
    let (settings, journal) = log.write_behind().expect("only such a log has a writer");
    let pressure = &journal.backlog().pressure;
    let stored = log.state.borrow().queue.stored.clone();
    let wanted = log.state.borrow().queue.wanted.clone();
    loop {
        if !journal.is_under_pressure() {
            let reasons =
                [(wanted.clone(), stored.value() + 1), (pressure.clone(), pressure.value() + 1)];
            or(any(&reasons), log.env.sleep_until(log.env.now().after(settings.delay))).await;
        }
        let bytes = log.state.borrow().put_bytes;
        if bytes == stored.value() {
            break;
        }
        if let Err(error) = log.write_until(bytes).await {
            log.fail("writing", &error);
            stored.close();
            break;
        }
    }
    let mut state = log.state.borrow_mut();
    state.queue.is_running = stored.is_closed();
    log.shared.disk.release(std::mem::take(&mut state.queue.reserved_bytes));
    for segment in std::mem::take(&mut state.queue.segments) {
        // A failed log stays readable, and its tail may have acknowledged batches.
        if state.status != Status::Failed {
            segment.tail.replace(Tail::default());
        }
    }
    if state.status == Status::Retired {
        state.segments.iter().for_each(|segment| segment.let_go());
    }
}
