//! Sums the work of a device: since the start for operators, and over short windows for the [router](super::routing).

use std::ops::Range;
use std::time::Duration;

use crate::env::BLOCK_ALIGN;
use crate::time::Instant;

/// A window lasts at least so long …
pub(super) const WINDOW_MIN: Duration = Duration::from_millis(100);
/// … and until so many operations have ended, which takes a device with a long latency longer …
const WINDOW_OPERATIONS_MIN: u64 = 8;
/// … and so many times as long as a batch waits, because a long queue drains in bursts, unless it is long already …
const WINDOW_WAITS_MIN: f64 = 2.0;
pub(super) const LONG_WINDOW: Duration = Duration::from_millis(500);
/// … and never longer than this.
const WINDOW_MAX: Duration = Duration::from_secs(1);
/// The shortest write grows by this part with each window, so that a device may become slower for good.
const LATENCY_DRIFT: u32 = 4_096;

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Io {
    /// A write of the synced journal.
    Frame,
    /// Zeros for a part of the journal.
    Zeros,
    /// A write of batches to their segment, past the page cache.
    DirectWrite,
    /// A write of batches to their segment, into the page cache.
    CachedWrite,
    /// A flush of a segment.
    Flush,
}

impl Io {
    /// Whether producers wait for it to make their batches durable.
    pub(crate) fn is_sync(self) -> bool {
        matches!(self, Io::Frame | Io::Flush)
    }
}

/// The bytes of batches that a store has taken since its last report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Appends {
    pub bytes: u64,
    /// Those that the synced journal has taken.
    pub journaled: u64,
    /// Those that the buffered journal has taken.
    pub buffered: u64,
    /// The bytes of both journals that [`Route::Segments`](super::Route) would have saved.
    pub avoidable: u64,
}

/// The report of an operation that has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Completion {
    /// The bytes that it was to write.
    pub bytes: u64,
    /// The bytes by which whole blocks exceed those.
    pub padding: u64,
    pub appends: Appends,
    /// The bytes that have waited for the device in its store, times the seconds that they have waited.
    pub waited: f64,
}

impl Completion {
    /// That of a write of the whole blocks around `range`.
    pub(crate) fn of_blocks(range: Range<u64>) -> Completion {
        let block = BLOCK_ALIGN as u64;
        let blocks = range.end.next_multiple_of(block) - range.start / block * block;
        let bytes = range.end - range.start;
        Completion { bytes, padding: blocks - bytes, ..Completion::default() }
    }
}

/// The work that the logs of a directory have given its device since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The time during which at least one write or flush was in flight.
    pub busy: Duration,
    /// The bytes of the batches that were appended, by leaders and by followers.
    pub appended_bytes: u64,
    /// The bytes that were written to segments, in whole blocks.
    pub segment_bytes: u64,
    /// The bytes that were written to the synced journal, with the zeros that prepare its files.
    pub journal_bytes: u64,
    /// The bytes that the buffered journal has given to the page cache. The kernel may write them, too.
    pub buffered_bytes: u64,
}

/// The work of one window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    pub elapsed: Duration,
    pub busy: Duration,
    /// The bytes that were written, without padding.
    pub bytes: u64,
    /// The writes that have gone to the device, and the sum of their times.
    pub writes: u32,
    pub write_time: Duration,
    /// The time of a write that finds the device idle.
    pub latency: Duration,
    /// The writes to segments.
    pub segment_writes: u32,
    pub appends: Appends,
    /// See [`Completion::waited`].
    pub waited: f64,
}

/// The sums.
#[derive(Debug, Default)]
pub(super) struct Load {
    totals: Totals,
    window: Window,
    window_begun: Option<Instant>,
    window_operations: u64,
    in_flight: u64,
    /// The busy time is counted up to here.
    counted_until: Instant,
    shortest_write: Option<Duration>,
}

impl Load {
    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.count_time(now);
        self.window_begun.get_or_insert(now);
        self.in_flight += 1;
    }

    /// Counts an operation that has lasted `during`. Returns the window if that ends with it.
    pub(super) fn end(
        &mut self,
        io: Io,
        during: Range<Instant>,
        done: Completion,
    ) -> Option<Window> {
        self.count_time(during.end);
        self.in_flight = self.in_flight.checked_sub(1).expect("an operation ends once");
        self.count_bytes(io, &done);
        if matches!(io, Io::Frame | Io::Zeros | Io::DirectWrite) {
            let took = during.end.since(during.start);
            self.shortest_write = Some(self.shortest_write.map_or(took, |it| it.min(took)));
            self.window.writes += 1;
            self.window.write_time += took;
        }
        self.window_operations += 1;
        self.close_window(during.end)
    }

    pub(super) fn count_time(&mut self, now: Instant) {
        if self.in_flight > 0 {
            self.window.busy += now.since(self.counted_until);
            self.totals.busy += now.since(self.counted_until);
        }
        // Shards read their clocks before they take the lock.
        self.counted_until = self.counted_until.max(now);
    }

    fn count_bytes(&mut self, io: Io, done: &Completion) {
        let Load { totals, window, .. } = self;
        match io {
            Io::Frame | Io::Zeros => totals.journal_bytes += done.bytes + done.padding,
            Io::DirectWrite | Io::CachedWrite => {
                totals.segment_bytes += done.bytes + done.padding;
                window.segment_writes += 1;
            }
            Io::Flush => {}
        }
        totals.appended_bytes += done.appends.bytes;
        totals.buffered_bytes += done.appends.buffered;
        window.bytes += done.bytes;
        window.waited += done.waited;
        window.appends.bytes += done.appends.bytes;
        window.appends.journaled += done.appends.journaled;
        window.appends.buffered += done.appends.buffered;
        window.appends.avoidable += done.appends.avoidable;
    }

    fn close_window(&mut self, now: Instant) -> Option<Window> {
        let elapsed = now.since(self.window_begun?);
        let wait = self.window.waited / self.window.bytes.max(1) as f64;
        let is_telling = elapsed >= WINDOW_MIN
            && self.window_operations >= WINDOW_OPERATIONS_MIN
            && elapsed.as_secs_f64() >= (WINDOW_WAITS_MIN * wait).min(LONG_WINDOW.as_secs_f64());
        if !is_telling && elapsed < WINDOW_MAX {
            return None;
        }
        let latency = self.shortest_write.unwrap_or_default();
        self.shortest_write = self.shortest_write.map(|it| it + it / LATENCY_DRIFT);
        (self.window_begun, self.window_operations) = (Some(now), 0);
        Some(Window { elapsed, latency, ..std::mem::take(&mut self.window) })
    }
}

#[test]
fn a_write_that_hangs_keeps_the_device_busy() {
    let (mut load, at) = (Load::default(), |secs| Instant::ZERO.after(Duration::from_secs(secs)));
    load.begin(at(1));
    load.count_time(at(4));
    assert_eq!(load.totals().busy.as_secs(), 3);
    load.end(Io::Flush, at(1)..at(6), Completion::default());
    load.count_time(at(9));
    assert_eq!(load.totals().busy.as_secs(), 5);
}

#[test]
fn overlapping_operations_count_their_time_once() {
    let at = |millis: u64| Instant::from_nanos(millis * 1_000_000);
    let mut load = Load::default();
    let mut windows = Vec::new();
    for round in (0..200).step_by(10) {
        load.begin(at(round));
        load.begin(at(round + 1));
        let segment = Completion::of_blocks(4_000..5_000);
        windows.extend(load.end(Io::DirectWrite, at(round)..at(round + 4), segment));
        windows.extend(load.end(
            Io::Frame,
            at(round + 1)..at(round + 6),
            Completion::of_blocks(0..10),
        ));
    }
    let Totals { busy, segment_bytes, journal_bytes, .. } = load.totals();
    assert_eq!((busy.as_millis(), segment_bytes, journal_bytes), (120, 20 * 8_192, 20 * 4_096));
    let [window] = windows[..] else { panic!("{windows:?}") };
    assert_eq!(
        [window.elapsed, window.busy, window.latency].map(|it| it.as_millis()),
        [104, 64, 4]
    );
    assert_eq!((window.bytes, window.writes), (11 * 1_000 + 10 * 10, 21));
}
