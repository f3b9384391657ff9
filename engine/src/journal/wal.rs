//! One write-ahead log of a journal: the frames that wait in memory, and the task that writes them, one at a
//! time and in order. So only the last frame on the device can be torn.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future;

use super::frame::{Entry, HEAD_BYTES, Head, Kind, begin_entry, entry_bytes};
use super::header::{HeaderFile, retry_on_enospc};
use super::parts::{self, Parts};
use super::volume::VolumeFlushes;
use super::{At, Device, Limits, Registration, Sizes, checkpointer};
use crate::backlog::Backlog;
use crate::disk::Disk;
use crate::env::memory::{Arena, Pages};
use crate::env::{BLOCK_ALIGN, Env, File, Queue};
use crate::histogram::Histogram;
use crate::ids::Offset;
use crate::iosched::{Completion, Io};
use crate::meter::Meter;
use crate::mutants::{Mutant, StoreMutant, is_active};
use crate::prefetch;
use crate::progress::Mark;
use crate::usage::Usage;
use crate::wait::{Gate, Watch};

/// Largest frame, in bytes.
const FRAME_BYTES_MAX: u64 = 4 << 20;
/// A frame's memory begins with so many bytes, and grows fourfold.
const FRAME_BYTES_MIN: usize = 64 << 10;
/// A frame of this many bytes stops lingering, so that one more usual batch fits its second size of memory.
const LINGER_BYTES_MAX: usize = 224 << 10;
/// Frames whose memory is kept: one is filled while another one is written.
const SPARE_FRAMES_MAX: usize = 2;

pub(super) struct Wal<E: Env> {
    pub env: E,
    pub kind: Kind,
    /// Its parts bypass the page cache. It ends when the file system refuses that.
    pub is_direct: Cell<bool>,
    pub disk: Disk,
    pub meter: Rc<Meter<E>>,
    pub header: Rc<HeaderFile<E>>,
    pub volume: Rc<VolumeFlushes<E>>,
    pub limits: Limits,
    pub usage: Arc<Usage>,
    pub parts: RefCell<Parts<E>>,
    /// Rises when the parts have changed in a way that one of the tasks may wait for.
    pub changed: Watch,
    /// The number of the newest frame that is written; closed when there will be no more.
    pub written: Watch,
    pub is_closing: Cell<bool>,
    /// How long its writes take.
    pub writes: Arc<Histogram>,
    /// A moving average of the bytes of its frames.
    pub frame_bytes: Cell<usize>,
    frames: RefCell<Frames>,
    /// The logs that live frames name.
    named: RefCell<BTreeMap<Rc<str>, Rc<Registration>>>,
    /// The number of the newest frame that has something to write.
    wanted: Watch,
    /// The number of the newest frame that a caller waits for.
    hurried: Watch,
    backlog: Rc<Backlog>,
    tasks: Gate,
}

struct Frames {
    /// Oldest first. Only the last one takes entries.
    waiting: VecDeque<Frame>,
    /// How many have been begun.
    count: u64,
    spare: Vec<Arena>,
    /// The emptied list of the last frame.
    spare_marks: Vec<(Rc<Registration>, Mark)>,
}

/// A frame in memory.
struct Frame {
    number: u64,
    memory: Arena,
    used: usize,
    /// The log positions that it reaches.
    marks: Vec<(Rc<Registration>, Mark)>,
    /// It survives a power cut, even in the buffered log.
    is_synced: bool,
}

impl<E: Env> Wal<E> {
    pub(super) fn new(
        kind: Kind,
        device: &Device<E>,
        (header, volume): (&Rc<HeaderFile<E>>, &Rc<VolumeFlushes<E>>),
        limits: Limits,
        sizes: &Sizes,
    ) -> Rc<Wal<E>> {
        let (waiting, spare, spare_marks) = Default::default();
        Rc::new(Wal {
            env: header.env.clone(),
            kind,
            is_direct: Cell::new(kind == Kind::Synced && sizes.is_direct),
            disk: device.disk.clone(),
            meter: device.meter.clone(),
            header: header.clone(),
            volume: volume.clone(),
            limits,
            usage: sizes.usage.clone(),
            parts: Parts::new(sizes.parts_max[kind as usize]).into(),
            changed: Watch::new(0),
            written: Watch::new(0),
            is_closing: Cell::new(false),
            writes: Arc::default(),
            frame_bytes: Cell::new(0),
            frames: Frames { waiting, count: 0, spare, spare_marks }.into(),
            named: RefCell::default(),
            wanted: Watch::new(0),
            hurried: Watch::new(0),
            backlog: device.backlog.clone(),
            tasks: Gate::default(),
        })
    }

    pub(super) fn start(self: &Rc<Self>) {
        self.spawn("writing", async |wal| wal.write_frames().await);
        self.spawn("freeing a part of", async |wal| checkpointer::run(wal).await);
        self.spawn("preparing a part of", async |wal| parts::run(wal).await);
    }

    pub(super) fn spawn(
        self: &Rc<Self>,
        what: &'static str,
        task: impl AsyncFnOnce(&Wal<E>) -> io::Result<()> + 'static,
    ) {
        let (wal, pass) = (self.clone(), self.tasks.enter());
        self.env.spawn(Queue::Storage, async move {
            if let Err(error) = task(&wal).await {
                wal.fail(what, &error);
            }
            drop(pass);
        });
    }

    /// Takes no more entries, and waits until the segments have all that it holds, or the device has failed.
    pub(super) async fn close(&self) {
        self.is_closing.set(true);
        self.hurry();
        self.wanted.close();
        self.notify();
        self.tasks.close().await;
    }

    pub(super) fn notify(&self) {
        self.changed.raise(self.changed.value() + 1);
    }

    pub(super) fn hurry(&self) {
        self.hurried.raise(self.frames.borrow().count);
    }

    fn frame_bytes_max(&self) -> usize {
        FRAME_BYTES_MAX.min(self.limits.part_bytes) as usize
    }

    /// Most bytes of batches in one entry of this log.
    pub(super) fn entry_bytes_max(&self, name: &str) -> usize {
        self.frame_bytes_max().saturating_sub(HEAD_BYTES + entry_bytes(name, 0))
    }

    /// The log of this name, if a live frame names it.
    pub(super) fn registration_of(&self, name: &str) -> Option<Rc<Registration>> {
        self.named.borrow().get(name).cloned()
    }

    /// The header has given up frames that name these logs.
    pub(super) fn on_released<'p>(
        &self,
        registrations: impl Iterator<Item = &'p Rc<Registration>>,
    ) {
        let (live_from, mut named) = (self.header.live_from(self.kind), self.named.borrow_mut());
        for registration in
            registrations.filter(|it| it.last_frame[self.kind as usize].get() < live_from)
        {
            if named.get(&registration.name).is_some_and(|it| Rc::ptr_eq(it, registration)) {
                named.remove(&registration.name);
            }
        }
        if named.is_empty() {
            let frames = &mut *self.frames.borrow_mut();
            (frames.spare, frames.spare_marks) = Default::default();
        }
    }

    /// Queues an entry that fits a frame. Returns false without a part, or without memory.
    pub(super) fn put<'b>(
        &self,
        registration: &Rc<Registration>,
        (at, mark): (At, Mark),
        len: usize,
        parts: impl Iterator<Item = &'b [u8]>,
    ) -> bool {
        if self.is_closing.get() || self.written.is_closed() || self.parts.borrow().count == 0 {
            return false;
        }
        let mut frames = self.frames.borrow_mut();
        let put = Entry::Put { segment: at.segment, pos: at.pos, end: at.end, bytes: &[] };
        let Ok(frame) = self.add(&mut frames, &registration.name, &put, len, parts) else {
            return false;
        };
        match frame.marks.last_mut() {
            Some((last, known)) if Rc::ptr_eq(last, registration) => *known = mark,
            _ => frame.marks.push((registration.clone(), mark)),
        }
        let before = registration.last_frame[self.kind as usize].replace(frame.number);
        if before < self.header.live_from(self.kind) {
            self.named.borrow_mut().insert(registration.name.clone(), registration.clone());
        }
        if frame.used >= LINGER_BYTES_MAX || self.kind == Kind::Buffered {
            self.hurried.raise(frame.number);
        }
        true
    }

    /// Invalidates a log's entries that end at or below `below`, durably.
    pub(super) async fn forget(&self, name: &Rc<str>, below: Offset) -> io::Result<()> {
        // In two frames: if a damaged one hid it, a replay would overwrite newer batches.
        for _ in 0..2 {
            if self.is_closing.get() {
                // No frame follows, but the header is about to give all of them up.
                self.tasks.close().await;
            }
            if self.registration_of(name).is_none() {
                break;
            }
            let queue = async || {
                let (mut frames, forget) = (self.frames.borrow_mut(), Entry::Forget { below });
                let frame = self.add(&mut frames, name, &forget, 0, std::iter::empty())?;
                frame.is_synced |= !is_active(StoreMutant::ForgetUnsynced);
                Ok(frame.number)
            };
            let number = retry_on_enospc(&self.env, queue).await?;
            self.hurried.raise(number);
            let failed = |_| io::Error::other("the journal has failed");
            self.written.reach(number).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Adds an entry with `len` bytes to the last frame, or to a new one.
    fn add<'f, 'b>(
        &self,
        frames: &'f mut Frames,
        name: &str,
        entry: &Entry<'_>,
        len: usize,
        parts: impl Iterator<Item = &'b [u8]>,
    ) -> io::Result<&'f mut Frame> {
        let (total, bytes_max) = (entry_bytes(name, len), self.frame_bytes_max());
        assert!(HEAD_BYTES + total <= bytes_max, "the entry fits a frame");
        let grown = |needed: usize| {
            let mut sizes = std::iter::successors(Some(FRAME_BYTES_MIN), |it| Some(it * 4));
            Pages::new(sizes.find(|it| *it >= needed).expect("they rise").min(bytes_max))
        };
        if frames.waiting.back().is_none_or(|last| last.used + total > bytes_max) {
            let spare = frames.spare.pop().filter(|it| it.size() >= HEAD_BYTES + total);
            let memory = spare.map_or_else(|| grown(HEAD_BYTES + total).map(Arena::new), Ok)?;
            self.hurried.raise(frames.count);
            frames.count += 1;
            frames.waiting.push_back(Frame {
                number: frames.count,
                memory,
                used: HEAD_BYTES,
                marks: std::mem::take(&mut frames.spare_marks),
                is_synced: self.kind == Kind::Synced,
            });
        }
        let frame = frames.waiting.back_mut().expect("one has room");
        if frame.used + total > frame.memory.size() {
            let mut larger = grown(frame.used + total)?;
            larger[..frame.used].copy_from_slice(&frame.memory.bytes_mut()[..frame.used]);
            frame.memory = Arena::new(larger);
        }
        let into = &mut frame.memory.bytes_mut()[frame.used..][..total];
        let mut filled = begin_entry(into, name, entry, len);
        for part in parts {
            into[filled..][..part.len()].copy_from_slice(part);
            filled += part.len();
        }
        assert_eq!(filled, total, "the parts have the entry's length");
        frame.used += total;
        self.backlog.add(total);
        self.wanted.raise(frame.number);
        Ok(frame)
    }

    /// Writes frames until the journal is closed.
    async fn write_frames(&self) -> io::Result<()> {
        let mut number = 1;
        while self.wanted.reach(number).await.is_ok() {
            if self.hurried.value() < number {
                // Other batches may join the frame.
                let lingered = self.env.sleep_until(self.env.now().after(self.limits.linger));
                future::or(async { _ = self.hurried.reach(number).await }, lingered).await;
            }
            let Some(mut frame) = self.frames.borrow_mut().waiting.pop_front() else { break };
            assert_eq!(frame.number, number, "frames are written in order");
            if is_active(Mutant::AnswerEarly)
                || is_active(StoreMutant::AnswerUnbuffered) && !frame.is_synced
            {
                self.tell_logs(&frame);
            }
            let begun = self.env.now();
            if let Err(error) = self.write(&mut frame).await {
                self.frames.borrow_mut().waiting.push_front(frame);
                return Err(error);
            }
            self.writes.note(self.env.now().since(begun));
            self.frame_bytes.update(|average| (3 * average + frame.used) / 4);
            self.tell_logs(&frame);
            self.backlog.remove(frame.used - HEAD_BYTES);
            self.written.raise(number);
            self.keep(frame);
            number += 1;
            self.env.maybe_yield().await;
        }
        self.written.close();
        self.notify();
        Ok(())
    }

    async fn write(&self, frame: &mut Frame) -> io::Result<()> {
        let len = frame.used.next_multiple_of(BLOCK_ALIGN);
        let (file, pos) = parts::claim(self, frame.number, len as u64, &frame.marks).await?;
        let head = Head {
            session: self.header.session(),
            number: frame.number,
            live_from: self.header.live_from(self.kind),
            len: (frame.used - HEAD_BYTES) as u32,
        };
        let bytes = frame.memory.bytes_mut();
        bytes[frame.used..len].fill(0);
        head.seal(bytes);
        let (bytes, used) = (frame.memory.slice(len), frame.used as u64);
        let write = async || match frame.is_synced && !is_active(Mutant::SkipSync) {
            true => {
                let _metered = self.meter.begin(Io::Frame, Completion::of_blocks(0..used));
                file.write_synced(bytes.clone(), pos).await.map(drop)
            }
            false => file.write_at(bytes.clone(), pos).await,
        };
        retry_on_enospc(&self.env, write).await?;
        self.disk.ensure_sound()
    }

    /// Keeps a frame's memory for another frame, the largest last.
    fn keep(&self, Frame { mut memory, mut marks, .. }: Frame) {
        marks.clear();
        let Frames { spare, spare_marks, .. } = &mut *self.frames.borrow_mut();
        *spare_marks = marks;
        spare.extend(memory.reset().then_some(memory));
        spare.sort_by_key(Arena::size);
        spare.drain(..spare.len().saturating_sub(SPARE_FRAMES_MAX));
    }

    fn tell_logs(&self, frame: &Frame) {
        for marks in frame.marks.chunks(prefetch::ROUND_ITEMS_MAX) {
            marks.iter().for_each(|(registration, _)| registration.prefetch());
            let logs = || {
                marks
                    .iter()
                    .filter_map(|(registration, mark)| Some((registration.log.upgrade()?, *mark)))
            };
            for depth in 0..if self.kind == Kind::Synced { 2 } else { 1 } {
                logs().for_each(|(log, _)| log.prefetch(depth));
            }
            logs().for_each(|(log, mark)| log.on_frame_written(self.kind, mark));
        }
    }

    /// Fails the journal: nothing more is written.
    fn fail(&self, what: &str, error: &io::Error) {
        let path = self.header.dir.display();
        if !self.disk.has_failed() {
            tracing::error!(%path, %error, "a journal failed; the directory is lost");
        }
        self.disk.fail(&format!("{what} a journal in {path}: {error}"));
        let lost = std::mem::take(&mut self.frames.borrow_mut().waiting);
        for (registration, _) in lost.iter().flat_map(|frame| &frame.marks) {
            if let Some(log) = registration.log.upgrade() {
                log.on_journal_failed(error);
            }
        }
        self.wanted.close();
        self.written.close();
        self.notify();
    }
}
