//! Long reads give way to the syncs of their device, as far as they delay those. On a device that serves its requests in
//! order, a sync that arrives behind megabytes of reads waits for all of them. On one that serves them side by side, it
//! waits for none.
//!
//! So a long read is cut into *pieces*. They run side by side as long as they leave the time of a sync nearly as it is.
//! Otherwise one runs at a time, after the syncs in flight, and it is as long as the syncs bear it. A sync never waits here.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use crate::env::BLOCK_ALIGN;
use crate::time::Instant;

#[cfg(test)]
mod tests;

/// A device counts as syncing for so long after a sync that has followed another within this time.
const SYNCING_FOR: Duration = Duration::from_millis(100);
/// The bounds of a piece's usual length.
const PIECE_BYTES_MIN: u64 = 256 << 10;
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// Half of the syncs that begin beside a lone piece may take this much longer than twice the time of a calm one.
const SLACK: Duration = Duration::from_micros(200);
/// The most pieces in flight.
const DEPTH_MAX: f64 = 64.0;
/// A sync that takes at most so many times as long as a calm one has not been delayed. The depth grows by as much with it.
const UNDELAYED: f64 = 1.25;
/// From this speed on, in bytes per µs, a device needs no read-ahead, and can serve a second reader itself.
const FAST_SPEED_MIN: u64 = 1_000;
/// A fast device counts as such down to this speed, so that one near the bound does not change its way all the time.
const STILL_FAST_SPEED_MIN: u64 = 600;
/// A device's speed is this percentile of its measurements. Writes and a busy core only ever slow a read down.
const SPEED_PERCENTILE: usize = 85;
/// A device that is not known to be fast gets so many direct reads as probes.
const PROBES: u32 = 8;
/// The probes are repeated after this time.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// A piece waits at most so long for those before it, which may hang on a bad block, and as long for the syncs.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// A percentile is of so many samples. It has to follow a device whose latency changes.
const SAMPLES_MAX: usize = 15;

/// The syncs and the long reads of one device.
#[derive(Debug)]
pub(super) struct Pacer {
    syncs: u64,
    syncing_until: Instant,
    /// The end of the last sync.
    synced_at: Option<Instant>,
    /// The times of the syncs that began without a piece in flight, in nanoseconds.
    calm_nanos: Samples,
    /// The usual length of a piece that runs alone.
    piece_bytes: u64,
    /// So many pieces may be in flight.
    depth: f64,
    /// The lengths and the times of the last reads.
    reads: VecDeque<(u64, Range<Instant>)>,
    /// The device's speed during each of those, in bytes per µs.
    speed: Samples,
    /// The device is so fast that the upkeep of the page cache would take more time than all else in a read.
    is_fast: bool,
    /// The probes since the last pause, and the end of that pause.
    probes: u32,
    probes_from: Instant,
    /// The pieces in flight.
    reading: u32,
    /// The tickets of the pieces that wait. They start in this order.
    waiting: BTreeSet<u64>,
    tickets: u64,
}

/// A part of a long read.
#[derive(Debug)]
pub(super) struct Piece {
    ticket: u64,
    bytes: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// It waits for those before it until this time.
    Queued(Instant),
    /// It waits for the syncs until this time.
    Yielding(Instant),
    /// It has been in flight since this time.
    Reading(Instant),
}

impl Piece {
    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            syncs: 0,
            syncing_until: Instant::ZERO,
            synced_at: None,
            calm_nanos: Samples::default(),
            piece_bytes: PIECE_BYTES_MIN,
            depth: DEPTH_MAX,
            reads: VecDeque::new(),
            speed: Samples::default(),
            is_fast: false,
            probes: 0,
            probes_from: Instant::ZERO,
            reading: 0,
            waiting: BTreeSet::new(),
            tickets: 0,
        }
    }
}

impl Pacer {
    /// Counts a sync, and returns whether it begins beside a piece.
    pub(super) fn begin_sync(&mut self) -> bool {
        self.syncs += 1;
        self.reading > 0
    }

    pub(super) fn end_sync(&mut self, during: Range<Instant>, was_beside_read: bool) {
        self.syncs = self.syncs.checked_sub(1).expect("a sync ends once");
        // A lone sync announces no next one that reads could give way to.
        if self.synced_at.is_some_and(|before| during.start < before.after(SYNCING_FOR)) {
            self.syncing_until = during.end.after(SYNCING_FOR);
        }
        self.synced_at = Some(during.end);
        let nanos = during.end.since(during.start).as_nanos() as u64;
        match was_beside_read {
            true => self.adapt(nanos),
            false => self.calm_nanos.add(nanos),
        }
    }

    /// Learns from the time of a sync that began beside a piece.
    fn adapt(&mut self, nanos: u64) {
        let calm = self.calm_nanos.percentile(50);
        let is_borne = nanos <= 2 * calm + SLACK.as_nanos() as u64;
        // Equal steps in both directions settle where half of the syncs are borne, whatever the outliers are.
        let bytes = if is_borne { self.piece_bytes * 17 / 16 } else { self.piece_bytes * 16 / 17 };
        self.piece_bytes = bytes.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        let spare = UNDELAYED * calm as f64 / nanos.max(1) as f64;
        let factor = if spare >= 1.0 { UNDELAYED } else { spare };
        self.depth = (self.depth * factor).clamp(1.0, DEPTH_MAX);
    }

    fn is_serial(&self) -> bool {
        self.depth < 2.0
    }

    pub(super) fn has_syncs(&self) -> bool {
        self.syncs > 0
    }

    /// Until then long reads have to give way.
    pub(super) fn syncing_until(&self) -> Instant {
        self.syncing_until
    }

    /// Whether the device is fast, or its speed has to be probed. Reads through the page cache do not tell that speed.
    pub(super) fn may_be_fast(&self, now: Instant) -> bool {
        now >= self.probes_from || self.is_fast
    }

    /// Counts the speed of a read that has reached the device.
    pub(super) fn on_read(&mut self, bytes: u64, during: Range<Instant>) {
        // The time of a shorter one is mostly the device's latency.
        if bytes < PIECE_BYTES_MIN {
            return;
        }
        self.reads.truncate(SAMPLES_MAX - 1);
        self.reads.push_front((bytes, during.clone()));
        // Reads that overlap share the device, so each one counts with its part of this time.
        let micros = |time: &Range<Instant>| (time.end.since(time.start).as_micros() as u64).max(1);
        let part = |(bytes, time): &(u64, Range<Instant>)| {
            let shared = time.start.max(during.start)..time.end.min(during.end);
            if shared.is_empty() { 0 } else { bytes * micros(&shared) / micros(time) }
        };
        self.speed.add(self.reads.iter().map(part).sum::<u64>() / micros(&during));
        let least = if self.is_fast { STILL_FAST_SPEED_MIN } else { FAST_SPEED_MIN };
        self.is_fast = self.speed.percentile(SPEED_PERCENTILE) >= least;
        self.probes = if self.is_fast { 0 } else { self.probes + 1 };
        if self.probes >= PROBES {
            (self.probes, self.probes_from) = (0, during.end.after(PROBE_EVERY));
        }
    }

    /// The ticket of the piece that starts next.
    pub(super) fn next_ticket(&self) -> Option<u64> {
        self.waiting.first().copied()
    }

    /// Queues the next piece of a read that still has `bytes` to go.
    pub(super) fn queue(&mut self, bytes: u64, now: Instant) -> Piece {
        let usual = if self.is_serial() { self.piece_bytes } else { PIECE_BYTES_MAX };
        // The pieces are equal, because a short remainder would wait for its turn as long as a whole piece.
        let pieces = ((bytes + usual / 2) / usual).max(1);
        let bytes = bytes.min(bytes.div_ceil(pieces).next_multiple_of(BLOCK_ALIGN as u64));
        self.tickets += 1;
        self.waiting.insert(self.tickets);
        Piece { ticket: self.tickets, bytes, stage: Stage::Queued(now.after(WAIT_MAX)) }
    }

    /// Starts a piece, or returns the time until which it waits at most. Syncs that never end leave it a turn, too: a
    /// consumer must be able to keep up with producers that saturate the device.
    pub(super) fn try_start(&mut self, piece: &mut Piece, now: Instant) -> Result<(), Instant> {
        if let Stage::Queued(until) = piece.stage {
            let fits = self.reading < self.depth as u32;
            if now < until && !(fits && self.next_ticket() == Some(piece.ticket)) {
                return Err(until);
            }
            let patience = Duration::from_nanos(2 * self.calm_nanos.percentile(50)).min(WAIT_MAX);
            piece.stage = Stage::Yielding(now.after(patience));
        }
        let Stage::Yielding(until) = piece.stage else { panic!("a piece starts once") };
        if now < until && self.has_syncs() && self.is_serial() {
            return Err(until);
        }
        self.waiting.remove(&piece.ticket);
        self.reading += 1;
        piece.stage = Stage::Reading(now);
        Ok(())
    }

    /// Ends a piece. It was given up unless it has the time at which it was `read`.
    pub(super) fn end(&mut self, piece: &Piece, read: Option<Instant>) {
        self.waiting.remove(&piece.ticket);
        let Stage::Reading(since) = piece.stage else { return };
        self.reading -= 1;
        if let Some(read) = read {
            self.on_read(piece.bytes, since..read);
        }
    }
}

/// The last measurements of one kind.
#[derive(Debug, Default)]
struct Samples(VecDeque<u64>);

impl Samples {
    fn add(&mut self, sample: u64) {
        self.0.truncate(SAMPLES_MAX - 1);
        self.0.push_front(sample);
    }

    /// Returns 0 before the first sample.
    fn percentile(&self, percent: usize) -> u64 {
        let mut samples = [0; SAMPLES_MAX];
        samples.iter_mut().zip(&self.0).for_each(|(copy, sample)| *copy = *sample);
        let count = self.0.len().max(1);
        *samples[..count].select_nth_unstable(count * percent / 100).1
    }
}
