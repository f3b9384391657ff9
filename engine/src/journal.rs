//! The journal makes appended batches survive power loss before their segments do. It is one file
//! for all logs of a shard, and all waiting batches go into it with one device write.
//!
//! ```text
//!  put ──► filling ──► one write at a time (O_DSYNC), part after part ──► the logs are told
//!                          part 0 │ part 1 │ part 2
//!          a part that is full:   └ its logs' segments are flushed, then it is free again
//! ```
//! A *frame* is the entries of one write. A *part* is a third of the file. A *mark* is a log's end
//! after one of its entries: the log is durable up to there once the frame is.
//!
//! While a write is in flight the next frame fills: that is the group commit, across partitions, and
//! its cost does not grow with their number. The segments get the same bytes in the page cache. They
//! are flushed later and many at a time. Bulk bypasses the journal ([`log::WriteBehind`]).
//!
//! After a crash [`recover`] puts the missing bytes into the segments, before any log is opened. It
//! replays events in order. So any other change of a log (truncation, compaction, a new log in an
//! old place) first makes the journal forget that log's entries (`Journal::forget`).
//!
//! Source: the journal of Apache BookKeeper, and the write-ahead logs of databases.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;

use crate::env::{BLOCK_ALIGN, Env, File, Open, Queue, patiently};
use crate::histogram::Histogram;
use crate::ids::Offset;
use crate::log::{self, Disk, Mark, Mutant};
use crate::mutants::armed;
use crate::time::Instant;
use crate::wait::{Turns, Watch};

mod backlog;
mod frame;
mod recovery;

use frame::{Block, Entry, HEAD_BYTES, Head, Header, NO_SESSION, PARTS, begin_entry, entry_bytes};

pub(crate) use backlog::{Backlog, Charge};
pub use recovery::{Replayed, recover};

/// Directory of the journals, in the data directory. Each is named after its shard's number.
pub const DIR: &str = "journal";

/// Blocks that are kept for use again: one is filled while another one is written.
const SPARE_BLOCKS_MAX: usize = 2;
/// A new journal is zeroed in writes of this many bytes.
const ZEROS_BYTES: u64 = 8 << 20;
/// Largest frame, in bytes.
const FRAME_BYTES_MAX: u64 = 1 << 20;
/// A frame of this many bytes stops lingering.
const LINGER_BYTES_MAX: usize = 128 << 10;
/// Up to this many logs are flushed one by one. With more, the whole volume is flushed, if that reports errors.
const FLUSHED_APART_MAX: usize = 16;

/// A congested device that completes nothing for so long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_millis(100);

/// Numbers that bound a journal.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of each of its three parts; a multiple of [`BLOCK_ALIGN`]. A start after a crash reads at
    /// most all three.
    pub part_bytes: u64,
    /// Larger batches bypass the journal: their segment is flushed instead.
    pub batch_bytes_max: usize,
    /// Bytes that may wait for the device before writers wait ([`Journal::room`]).
    pub waiting_bytes_max: usize,
    /// Longest time that batches wait for others to share their write, if no request waits for
    /// them. A device write costs as much processor time as the request that brought the batch.
    pub linger: Duration,
    /// A mutant, to test the crash test; `None` everywhere else.
    pub mutant: Option<Mutant>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            part_bytes: 16 << 20,
            batch_bytes_max: 512 << 10,
            waiting_bytes_max: 64 << 20,
            linger: Duration::from_millis(2),
            mutant: None,
        }
    }
}

/// The journal of one shard. Cloning shares it.
pub struct Journal<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Journal<E> {
    fn clone(&self) -> Self {
        Journal(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    disk: Disk,
    data: PathBuf,
    file: E::File,
    session: u64,
    limits: Limits,
    state: RefCell<State<E>>,
    /// Serial of the newest frame that has something to write.
    wanted: Watch,
    /// Serial of the newest frame that a caller waits for.
    hurried: Watch,
    /// Serial of the newest frame that is durable; closed when there will be no more.
    durable: Watch,
    backlog: Rc<Backlog>,
    /// How often it had drained when that was last seen to change, and the time then.
    progress: Cell<Option<(u64, Instant)>>,
    /// The writers that wait for it to drain.
    writers: Turns,
    /// How long its device writes take.
    writes: Arc<Histogram>,
}

struct State<E: Env> {
    filling: Option<Filling<E>>,
    /// Full, and not yet written.
    sealed: VecDeque<Filling<E>>,
    /// How many frames have been begun.
    serial: u64,
    /// Number of the next frame on the device.
    number: u64,
    parts: [Part<E>; PARTS],
    /// The part being written, and the position in it.
    part: usize,
    at: u64,
    /// Until a part's first frame is durable: the logs of that frame, and those of the frames that it replaces.
    turning: BTreeSet<Rc<str>>,
    spare: Vec<Block>,
}

/// A frame in memory.
struct Filling<E: Env> {
    serial: u64,
    block: Block,
    used: usize,
    /// The log positions that become durable with this frame.
    marks: Vec<(Rc<Place<E>>, Mark)>,
    /// Logs that are only named in it.
    named: Vec<Rc<str>>,
}

/// A log, as the journal knows it.
pub(crate) struct Place<E: Env> {
    /// Its directory, from the data directory on.
    pub name: Rc<str>,
    pub log: Weak<log::Inner<E>>,
}

/// One part of the file.
struct Part<E: Env> {
    /// Number of its first frame.
    first: u64,
    /// The logs that are named in it; `None` for one whose segments have everything.
    logs: BTreeMap<Rc<str>, Option<Weak<log::Inner<E>>>>,
    /// 1 when all of the part's batches are durable in the segments. Closed if they never will be.
    settled: Watch,
}

impl<E: Env> Part<E> {
    fn new(first: u64, settled: u64) -> Part<E> {
        Part { first, logs: BTreeMap::new(), settled: Watch::new(settled) }
    }
}

/// Where batches are put.
#[derive(Clone, Copy, Debug)]
pub(crate) struct At {
    /// Base offset of the segment.
    pub segment: Offset,
    /// Position in its file.
    pub pos: u64,
    /// Exclusive end offset of the batches.
    pub end: Offset,
}

impl<E: Env> Journal<E> {
    /// Opens or creates the journal of shard `index` in a data directory on which [`recover`] has
    /// run. Returns [`io::ErrorKind::StorageFull`] if there is no room for it.
    pub async fn open(
        env: &E,
        data: &Path,
        index: usize,
        disk: &Disk,
        limits: Limits,
    ) -> io::Result<Journal<E>> {
        assert!(limits.part_bytes.is_multiple_of(BLOCK_ALIGN as u64) && limits.part_bytes > 0);
        env.create_dir(data).await?;
        env.add_volume(data).await?;
        let file = open_file(env, data, index, limits.part_bytes).await?;
        let session = if armed(limits.mutant) == Some(Mutant::ReplayTwice) {
            0
        } else {
            env.random() % NO_SESSION
        };
        let header = Header { session, part_bytes: limits.part_bytes };
        file.write_synced(Block::of(&header.encode()), 0).await?;
        let state = State {
            filling: None,
            sealed: VecDeque::new(),
            serial: 0,
            number: 1,
            parts: [Part::new(1, 0), Part::new(0, 1), Part::new(0, 1)],
            part: 0,
            at: 0,
            turning: BTreeSet::new(),
            spare: Vec::new(),
        };
        let journal = Rc::new(Inner {
            env: env.clone(),
            disk: disk.clone(),
            data: data.to_owned(),
            file,
            session: header.session,
            limits,
            state: state.into(),
            wanted: Watch::new(0),
            hurried: Watch::new(0),
            durable: Watch::new(0),
            backlog: Rc::default(),
            progress: Cell::new(None),
            writers: Turns::default(),
            writes: Arc::default(),
        });
        env.spawn(Queue::Storage, run(journal.clone()));
        Ok(Journal(journal))
    }

    /// Whether both are one journal.
    pub fn is_same(&self, other: &Journal<E>) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Whether a writer would have to wait for [`Journal::room`].
    pub fn is_congested(&self) -> bool {
        self.0.backlog.bytes() > self.0.limits.waiting_bytes_max || !self.0.writers.is_free()
    }

    /// Waits until the bytes queued for the device are within the limit, behind all earlier callers. The journal
    /// refuses no batch, so each writer calls this after a bounded number of bytes.
    pub async fn room(&self) {
        if self.is_congested() {
            let _turn = self.0.writers.take().await;
            self.drained_to(self.0.limits.waiting_bytes_max).await;
        }
    }

    /// Whether there will be no room soon. A writer that also serves other devices then leaves this
    /// one's batches for later, and does not wait.
    pub fn is_stalled(&self) -> bool {
        let Inner { backlog, progress, limits, env, .. } = &*self.0;
        let excess = backlog.bytes().saturating_sub(limits.waiting_bytes_max);
        let drained = backlog.drained.value();
        let since =
            progress.get().filter(|(seen, _)| *seen == drained).map_or(env.now(), |(_, at)| at);
        progress.set((excess > 0).then_some((drained, since)));
        excess > limits.waiting_bytes_max / 2 || env.now().since(since) >= STALLED_AFTER
    }

    /// Waits for [`Journal::room`], or until the journal [is stalled](Journal::is_stalled).
    pub async fn room_unless_stalled(&self) {
        let stalled = async {
            while !self.is_stalled() {
                self.0.env.sleep_until(self.0.env.now().after(STALLED_AFTER / 2)).await;
            }
        };
        future::or(self.room(), stalled).await;
    }

    /// Waits while they are above twice the limit. Only writers that do not wait for room bring that about.
    pub async fn spare_room(&self) {
        self.drained_to(self.0.limits.waiting_bytes_max.saturating_mul(2)).await;
    }

    async fn drained_to(&self, bytes: usize) {
        let Inner { backlog, disk, .. } = &*self.0;
        while backlog.bytes() > bytes && !disk.has_failed() {
            let drained = async { _ = backlog.drained.reach(backlog.drained.value() + 1).await };
            future::or(drained, async { _ = disk.failure().await }).await;
        }
    }

    pub(crate) fn backlog(&self) -> &Rc<Backlog> {
        &self.0.backlog
    }

    /// Whether logs should defer no write and keep nothing for readers, well before writers have to wait.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.0.backlog.bytes() > self.0.limits.waiting_bytes_max / 4
    }

    /// A file of its volume that is always open.
    pub(crate) fn file(&self) -> &E::File {
        &self.0.file
    }

    /// How long its device writes take; may be read on any thread.
    pub fn writes(&self) -> Arc<Histogram> {
        self.0.writes.clone()
    }

    /// Closes the journal cleanly, after all logs: the next start has nothing to replay.
    pub async fn close(&self) -> io::Result<()> {
        let journal = &self.0;
        for part in 0..PARTS {
            if journal.state.borrow().parts[part].settled.value() == 0 {
                settle(journal.clone(), part).await;
            }
        }
        let serial = {
            let mut state = journal.state.borrow_mut();
            journal.begin(&mut state, 0);
            state.serial
        };
        journal.hurried.raise(serial);
        journal.wanted.raise(serial);
        let done = journal.durable.reach(serial).await;
        journal.wanted.close();
        done.map_err(|_| io::Error::other("the journal has failed"))
    }

    /// Signals that a caller waits for the batches put so far.
    pub(crate) fn hurry(&self) {
        let serial = self.0.state.borrow().serial;
        self.0.hurried.raise(serial);
    }

    /// The journal's name for the log in `dir`, if that is in the data directory.
    pub(crate) fn name_of(&self, dir: &Path) -> Option<Rc<str>> {
        Some(dir.strip_prefix(&self.0.data).ok()?.to_str()?.into())
    }

    /// Whether batches of this size go through the journal.
    pub(crate) fn takes(&self, name: &str, len: usize) -> bool {
        let room = FRAME_BYTES_MAX.min(self.0.limits.part_bytes) as usize;
        len <= self.0.limits.batch_bytes_max && HEAD_BYTES + entry_bytes(name, len) <= room
    }

    /// Queues `len` bytes of batches, in `parts`, that their log has taken. Reports the
    /// mark to the log when they are durable.
    pub(crate) fn put<'b>(
        &self,
        place: &Rc<Place<E>>,
        at: At,
        mark: Mark,
        len: usize,
        parts: impl Iterator<Item = &'b [u8]>,
    ) {
        let journal = &self.0;
        let mut state = journal.state.borrow_mut();
        let total = entry_bytes(&place.name, len);
        let filling = journal.begin(&mut state, total);
        let put = Entry::Put { segment: at.segment, pos: at.pos, end: at.end, bytes: &[] };
        let entry = &mut filling.block[filling.used..filling.used + total];
        let mut filled = begin_entry(entry, &place.name, &put, len);
        for part in parts {
            entry[filled..][..part.len()].copy_from_slice(part);
            filled += part.len();
        }
        filling.used += total;
        match filling.marks.last_mut() {
            Some((last, known)) if Rc::ptr_eq(last, place) => *known = mark,
            _ => filling.marks.push((place.clone(), mark)),
        }
        let (serial, used) = (filling.serial, filling.used);
        drop(state);
        if used >= LINGER_BYTES_MAX {
            journal.hurried.raise(serial);
        }
        journal.backlog.add(total);
        journal.wanted.raise(serial);
    }

    /// Invalidates a log's entries that end at or below `below`. Durable when this returns. Their
    /// batches must already be durable in the segments.
    pub(crate) async fn forget(&self, name: &Rc<str>, below: Offset) -> io::Result<()> {
        let journal = &self.0;
        if !journal.knows(name) || armed(journal.limits.mutant) == Some(Mutant::ForgetNothing) {
            return Ok(());
        }
        let serial = {
            let mut state = journal.state.borrow_mut();
            let total = entry_bytes(name, 0);
            let filling = journal.begin(&mut state, total);
            let entry = &mut filling.block[filling.used..filling.used + total];
            begin_entry(entry, name, &Entry::Forget { below }, 0);
            filling.used += total;
            journal.backlog.add(total);
            filling.named.push(name.clone());
            filling.serial
        };
        journal.hurried.raise(serial);
        journal.wanted.raise(serial);
        let failed = |_| io::Error::other("the journal has failed");
        journal.durable.reach(serial).await.map_err(failed)
    }

    /// A log was closed, and its segments have everything.
    pub(crate) fn release(&self, name: &Rc<str>) {
        let mut state = self.0.state.borrow_mut();
        for part in &mut state.parts {
            if let Some(log) = part.logs.get_mut(name) {
                *log = None;
            }
        }
    }
}

impl<E: Env> Inner<E> {
    /// The frame that is filled, with room for `len` more bytes.
    fn begin<'s>(&self, state: &'s mut State<E>, len: usize) -> &'s mut Filling<E> {
        let room = FRAME_BYTES_MAX.min(self.limits.part_bytes) as usize;
        let fits = |filling: &Filling<E>| filling.used + len <= room;
        if !state.filling.as_ref().is_some_and(fits) {
            state.sealed.extend(state.filling.take());
            self.hurried.raise(state.serial);
            state.serial += 1;
            state.filling = Some(Filling {
                serial: state.serial,
                block: state.spare.pop().unwrap_or_else(|| Block::zeros(room)),
                used: HEAD_BYTES,
                marks: Vec::new(),
                named: Vec::new(),
            });
        }
        state.filling.as_mut().expect("just made")
    }

    /// Whether a log is named on the device or on the way there.
    fn knows(&self, name: &Rc<str>) -> bool {
        let state = self.state.borrow();
        let waits = |frame: &Filling<E>| {
            frame.marks.iter().any(|(place, _)| place.name == *name) || frame.named.contains(name)
        };
        state.parts.iter().any(|part| part.logs.contains_key(name))
            || state.turning.contains(name)
            || state.sealed.iter().chain(&state.filling).any(waits)
    }

    /// Gives other batches time to join the current frame, unless a caller waits for it.
    async fn linger(&self) {
        let serial = match &*self.state.borrow() {
            State { sealed, filling: Some(filling), .. } if sealed.is_empty() => filling.serial,
            _ => return,
        };
        let hurried = async {
            let _ = self.hurried.reach(serial).await;
        };
        future::or(hurried, self.env.sleep_until(self.env.now().after(self.limits.linger))).await;
    }

    fn next_frame(&self) -> Option<Filling<E>> {
        let mut state = self.state.borrow_mut();
        let sealed = state.sealed.pop_front();
        sealed.or_else(|| state.filling.take())
    }

    async fn write(self: &Rc<Self>, frame: &mut Filling<E>) -> io::Result<()> {
        let len = frame.used.next_multiple_of(BLOCK_ALIGN);
        if self.state.borrow().at + len as u64 > self.limits.part_bytes {
            self.state.borrow_mut().turning =
                frame.marks.iter().map(|it| it.0.name.clone()).collect();
            self.turn_over().await?;
        }
        let (pos, head) = {
            let mut state = self.state.borrow_mut();
            let (part, number) = (state.part, state.number);
            let logs = &mut state.parts[part].logs;
            for (place, _) in &frame.marks {
                logs.insert(place.name.clone(), Some(place.log.clone()));
            }
            for name in &frame.named {
                logs.entry(name.clone()).or_default();
            }
            let live = state.parts.iter().filter(|part| part.settled.value() == 0);
            let live_from = live.map(|part| part.first).min().unwrap_or(number);
            let pos = BLOCK_ALIGN as u64 + part as u64 * self.limits.part_bytes + state.at;
            (state.at, state.number) = (state.at + len as u64, number + 1);
            let entries = (frame.used - HEAD_BYTES) as u32;
            (pos, Head { session: self.session, number, live_from, len: entries })
        };
        let mut block = std::mem::take(&mut frame.block);
        let room = block.len();
        block.resize(len);
        block[frame.used..].fill(0);
        head.seal(&mut block);
        if armed(self.limits.mutant) == Some(Mutant::SkipSync) {
            return self.file.put(&block, pos);
        }
        block = self.file.write_synced(block, pos).await?;
        block.resize(room);
        let spare = &mut self.state.borrow_mut().spare;
        spare.extend((spare.len() < SPARE_BLOCKS_MAX).then_some(block));
        Ok(())
    }

    /// Goes on in the next part, when that is free.
    async fn turn_over(self: &Rc<Self>) -> io::Result<()> {
        let (old, next, free) = {
            let state = self.state.borrow();
            let next = (state.part + 1) % PARTS;
            (state.part, next, state.parts[next].settled.clone())
        };
        self.env.spawn(Queue::Storage, settle(self.clone(), old));
        free.reach(1).await.map_err(|_| io::Error::other("a segment was not flushed"))?;
        let mut state = self.state.borrow_mut();
        let new = Part::new(state.number, 0);
        let replaced = std::mem::replace(&mut state.parts[next], new);
        state.turning.extend(replaced.logs.into_keys());
        (state.part, state.at) = (next, 0);
        Ok(())
    }

    fn on_durable(&self, frame: &Filling<E>) {
        self.state.borrow_mut().turning.clear();
        for (place, mark) in &frame.marks {
            if let Some(log) = place.log.upgrade() {
                log.on_journaled(*mark);
            }
        }
        self.backlog.remove(frame.used - HEAD_BYTES);
        self.durable.raise(frame.serial);
    }

    /// Fails the journal: nothing more becomes durable.
    fn fail(&self, frame: Filling<E>, error: &io::Error) {
        let path = self.data.join(DIR);
        tracing::error!(path = %path.display(), %error, "a journal failed; the directory is lost");
        self.disk.fail(&format!("writing a journal in {}: {error}", path.display()));
        let lost: Vec<_> = {
            let mut state = self.state.borrow_mut();
            let rest = std::mem::take(&mut state.sealed).into_iter().chain(state.filling.take());
            frame.marks.into_iter().chain(rest.flat_map(|frame| frame.marks)).collect()
        };
        for (place, _) in &lost {
            if let Some(log) = place.log.upgrade() {
                log.fail("writing the journal of", error);
            }
        }
        self.durable.close();
    }
}

/// Writes frames, one at a time, until the journal is closed.
async fn run<E: Env>(journal: Rc<Inner<E>>) {
    loop {
        journal.linger().await;
        let Some(mut frame) = journal.next_frame() else {
            let wanted = journal.wanted.value();
            match journal.wanted.reach(wanted + 1).await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        if armed(journal.limits.mutant) == Some(Mutant::AnswerEarly) {
            for (place, mark) in &frame.marks {
                place.log.upgrade().into_iter().for_each(|log| log.on_journaled(*mark));
            }
        }
        let begun = journal.env.now();
        match journal.write(&mut frame).await {
            Ok(()) => {
                journal.writes.note(journal.env.now().since(begun));
                journal.on_durable(&frame);
            }
            Err(error) => return journal.fail(frame, &error),
        }
        journal.env.turn().await;
    }
}

/// Flushes the segments of all logs that a part names.
async fn settle<E: Env>(journal: Rc<Inner<E>>, part: usize) {
    let (logs, settled) = {
        let state = journal.state.borrow();
        let part = &state.parts[part];
        let logs: Vec<_> = part.logs.values().flatten().cloned().collect();
        (logs, part.settled.clone())
    };
    if armed(journal.limits.mutant) == Some(Mutant::ReuseUnsettled) {
        return settled.raise(1);
    }
    let is_reliable = journal.env.is_volume_sync_reliable(&journal.data);
    let mut apart = logs.len() <= FLUSHED_APART_MAX || !is_reliable;
    if apart {
        let flushing = |log: &Weak<log::Inner<E>>| log.upgrade().map(|log| log.flush_soon());
        let flushing: Vec<_> = logs.iter().map(flushing).collect();
        for flushed in flushing {
            // A log that has ended may have left unflushed data.
            apart &= match flushed {
                Some((flushed, to)) => flushed.reach(to).await.is_ok(),
                None => false,
            };
        }
    }
    if !apart && !journal.disk.has_failed() {
        let logs: Vec<_> = logs.iter().filter_map(Weak::upgrade).collect();
        let marks: Vec<_> = logs.into_iter().map(|log| (log.mark(), log)).collect();
        for written in Vec::from_iter(marks.iter().map(|(_, log)| log.write_out())) {
            // A writer gives up only if the device has failed, or its log is not wanted any more.
            let _ = written.await;
        }
        let env = &journal.env;
        match patiently(env, || env.sync_volume(&journal.data)).await {
            Ok(()) if !is_reliable => {}
            Ok(()) => marks.iter().for_each(|(mark, log)| log.on_flushed(*mark)),
            Err(error) => journal.disk.fail(&format!("flushing segments: {error}")),
        }
    }
    if journal.disk.has_failed() { settled.close() } else { settled.raise(1) }
}

fn path_of(data: &Path, index: usize) -> PathBuf {
    data.join(DIR).join(index.to_string())
}

/// Opens or creates the file, with all of its space written once. A synced write into space that is
/// merely reserved would wait for the file system's own journal.
async fn open_file<E: Env>(
    env: &E,
    data: &Path,
    index: usize,
    part_bytes: u64,
) -> io::Result<E::File> {
    let path = path_of(data, index);
    let len = BLOCK_ALIGN as u64 + PARTS as u64 * part_bytes;
    match env.open_file(&path, Open::Direct).await {
        Ok(file) if file.size().await? == len => return Ok(file),
        Ok(_) => env.remove(&path).await?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let dir = data.join(DIR);
    env.create_dir(&dir).await?;
    let created = env.open_file(&path, Open::Create).await?;
    let made = async {
        created.allocate(0, len).await?;
        let (file, mut zeros) = (
            env.open_file(&path, Open::Direct).await?,
            Block::zeros(len.min(ZEROS_BYTES) as usize),
        );
        for pos in (0..len).step_by(zeros.len()) {
            zeros.resize((len - pos).min(ZEROS_BYTES) as usize);
            zeros = file.write_synced(zeros, pos).await?;
        }
        env.sync_dir(&dir).await?;
        env.sync_dir(data).await.map(|()| file)
    };
    let made = made.await;
    if made.is_err() {
        // A partial file would be mistaken for a complete one.
        env.remove(&path).await?;
    }
    made
}
