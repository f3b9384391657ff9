//! Standard output, with the knowledge of which records its reader has taken.
//!
//! A file or a terminal has taken a record once it is written. A pipe holds records that nobody may ever read, and its
//! reader may drop a buffer of them, as `head` does. So the bytes of one read count as taken when the reader comes back
//! for more, or has emptied the pipe and keeps it open for [`LINGER`].

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::PIPE_BUF;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::cli::{Outcome, output};

/// A reader that stops within its last read closes the pipe within this time.
const LINGER: Duration = Duration::from_millis(250);
/// The time between two looks at a pipe that is being emptied. No event reports that.
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// How far the reader of a pipe has come, in bytes since the first record.
#[derive(Debug)]
struct Progress {
    /// It has read this far, and was first seen there at `read_at`.
    read: u64,
    read_at: Instant,
    /// It is done with the bytes before this position.
    taken: u64,
}

impl Progress {
    /// Takes one look at the pipe. `open_at` is a time at which it still had a reader.
    fn observe(&mut self, written: u64, unread: u64, open_at: Option<Instant>, now: Instant) {
        // Bytes of other writers make this too low, which is safe.
        let read = written.saturating_sub(unread);
        if read > self.read {
            (self.taken, self.read, self.read_at) = (self.read, read, now);
        } else if read == written && open_at.is_some_and(|at| at >= self.read_at + LINGER) {
            self.taken = read;
        }
    }
}

/// Standard output. Tags `T` between the records tell which ones are taken.
pub(super) struct Sink<T> {
    /// The bytes that the pipe holds at most; `None`: writing a record counts as taking it.
    capacity: Option<usize>,
    /// The records to write. The first `sent` bytes are written.
    queue: Vec<u8>,
    sent: usize,
    /// All bytes that were written.
    written: u64,
    progress: Progress,
    /// The tags that have not come back, each with the position at which its record ends.
    tags: VecDeque<(u64, T)>,
    is_closed: bool,
    is_complete: bool,
}

impl<T> Sink<T> {
    /// An output that watches the reader if it is a pipe.
    pub(super) fn watched() -> Sink<T> {
        let capacity = fcntl(io::stdout(), FcntlArg::F_GETPIPE_SZ).ok().map(|it| it as usize);
        Sink { capacity, ..Sink::unwatched() }
    }

    /// An output for records that are not committed. Writing to it blocks.
    pub(super) fn unwatched() -> Sink<T> {
        Sink {
            capacity: None,
            queue: Vec::new(),
            sent: 0,
            written: 0,
            progress: Progress { read: 0, read_at: Instant::now(), taken: 0 },
            tags: VecDeque::new(),
            is_closed: false,
            is_complete: false,
        }
    }

    /// Whether the reader may take only a part of what is written at once. Then each record needs a tag.
    pub(super) fn is_watched(&self) -> bool {
        self.capacity.is_some()
    }

    /// Queues the record that `render` appends, or nothing if that fails.
    pub(super) fn push(&mut self, render: impl FnOnce(&mut Vec<u8>) -> Outcome) -> Outcome {
        let before = self.queue.len();
        render(&mut self.queue).inspect_err(|_| self.queue.truncate(before))
    }

    /// Queues a tag that comes back when the records before it are taken.
    pub(super) fn mark(&mut self, tag: T) {
        self.tags.push_back((self.written + (self.queue.len() - self.sent) as u64, tag));
    }

    /// Says that the user has asked for exactly the queued records, so a reader may leave with the last one.
    pub(super) fn complete(&mut self) {
        self.is_complete = true;
    }

    /// Drops the queued records of which nothing is written.
    pub(super) fn discard_unwritten(&mut self) {
        let whole = self.tags.partition_point(|(end, _)| *end <= self.written);
        let boundary = whole.checked_sub(1).map(|last| self.tags[last].0);
        let is_begun = self.sent > 0 && boundary != Some(self.written);
        self.tags.truncate(whole + usize::from(is_begun));
        let end = self.tags.back().map_or(0, |(end, _)| *end);
        self.queue.truncate(self.sent + end.saturating_sub(self.written) as usize);
    }

    /// Whether the reader has gone.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether all queued records are written.
    pub(super) fn is_flushed(&self) -> bool {
        self.sent == self.queue.len()
    }

    /// Whether all queued records are taken.
    pub(super) fn is_drained(&self) -> bool {
        self.tags.back().is_none_or(|(end, _)| *end <= self.progress.taken)
    }

    /// The tags of the records that were taken since the last call, in order.
    pub(super) fn taken(&mut self) -> impl Iterator<Item = T> {
        let count = self.tags.partition_point(|(end, _)| *end <= self.progress.taken);
        self.tags.drain(..count).map(|(_, tag)| tag)
    }

    /// Writes the queued records, and waits for room in a watched pipe up to `limit`.
    pub(super) fn flush(&mut self, limit: Duration) -> Outcome {
        let since = Instant::now();
        loop {
            let left = limit.saturating_sub(since.elapsed());
            let may_write = !self.is_flushed()
                && (!self.is_watched() || await_output(PollFlags::POLLOUT, left)?);
            let unread = self.look()?;
            if !may_write || self.is_closed {
                return Ok(());
            }
            let count = match self.capacity {
                None => self.queue.len() - self.sent,
                Some(capacity) => {
                    // A pipe counts in pages, which are half full at worst, apart from the first and the last.
                    let used = if unread == 0 { 0 } else { 2 * (unread + PIPE_BUF) };
                    self.whole_records(capacity.saturating_sub(used).max(PIPE_BUF))
                }
            };
            if output::write(&self.queue[self.sent..][..count])? {
                self.sent += count;
                self.written += count as u64;
            } else {
                self.is_closed = true;
            }
            if self.is_flushed() {
                self.queue.clear();
                self.sent = 0;
            }
        }
    }

    /// Waits up to `limit` until the reader has taken all records, or has gone.
    pub(super) fn drain(&mut self, limit: Duration) -> Outcome {
        let since = Instant::now();
        self.flush(limit)?;
        while !self.is_drained() && !self.is_closed && since.elapsed() < limit {
            await_output(PollFlags::empty(), LOOK_PAUSE)?;
            self.look()?;
        }
        Ok(())
    }

    /// The length of the next write. It ends with a record if one fits, so that a stop leaves no half one in the pipe.
    fn whole_records(&self, room: usize) -> usize {
        let fitting = self.tags.partition_point(|(end, _)| *end <= self.written + room as u64);
        let end = fitting.checked_sub(1).map_or(0, |last| self.tags[last].0);
        if end > self.written { (end - self.written) as usize } else { room }
    }

    /// Notes what the reader has done. Returns the bytes in the pipe.
    fn look(&mut self) -> Outcome<usize> {
        let before = Instant::now();
        // A pipe without a reader reports an error, also while nothing is written.
        self.is_closed |= await_output(PollFlags::empty(), Duration::ZERO)?;
        if !self.is_watched() {
            self.progress.taken = self.written;
            return Ok(0);
        }
        let unread = rustix::io::ioctl_fionread(io::stdout())?;
        let open_at = (!self.is_closed).then_some(before);
        self.progress.observe(self.written, unread, open_at, Instant::now());
        if self.is_complete && self.is_flushed() && unread == 0 {
            self.progress.taken = self.written;
        }
        Ok(unread as usize)
    }
}

/// Whether standard output has one of the `events` or an error within `limit`.
fn await_output(events: PollFlags, limit: Duration) -> Outcome<bool> {
    let limit = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(io::stdout().as_fd(), events)], limit) {
        Err(Errno::EINTR) => Ok(false),
        ready => Ok(ready? > 0),
    }
}

#[test]
fn a_read_is_taken_once_the_reader_reads_on_or_waits_for_more() {
    let start = Instant::now();
    let mut progress = Progress { read: 0, read_at: start, taken: 0 };
    let mut look = |written, unread, lingers: u32, is_open: bool| {
        let now = start + LINGER * lingers;
        progress.observe(written, unread, is_open.then_some(now), now);
        progress.taken
    };
    assert_eq!(look(100, 100, 9, true), 0, "nothing is read");
    assert_eq!([look(100, 60, 10, true), look(100, 60, 19, true)], [0, 0], "it is busy");
    assert_eq!([look(100, 0, 20, true), look(100, 0, 21, true)], [40, 100]);
    assert_eq!(look(100, 7, 22, true), 100, "another process has written");
    assert_eq!([look(150, 0, 23, true), look(150, 0, 29, false)], [100, 100], "it has left");
}
