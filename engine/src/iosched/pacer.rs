//! Long reads give way to the syncs of their device, as far as they delay those. On a device that serves its requests in
//! order, a sync that arrives behind megabytes of reads waits for all of them. On one that serves them side by side, it
//! waits for none.
//!
//! So a long read is cut into *pieces*, and the pieces in flight share a *window* of bytes. The window is as large as the
//! syncs bear it. While it is small, a piece also waits for the syncs in flight. A sync never waits here.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::time::Instant;

#[cfg(test)]
mod tests;

/// A device counts as syncing for so long after a sync that has followed another within this time.
const SYNCING_FOR: Duration = Duration::from_millis(100);
/// The smallest and the largest window.
const WINDOW_BYTES_MIN: u64 = 256 << 10;
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// The longest piece. With a larger window than this, reads delay the syncs so little that no piece waits for one.
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// The window changes by a 16th with a sync. Each further step in one direction doubles that, so many times at most.
const DOUBLINGS_MAX: u32 = 4;
/// Half of the syncs that begin beside a piece may take this much longer than twice the time of a calm one.
const SLACK: Duration = Duration::from_micros(200);
/// From this speed on, in bytes per µs, a device needs no read-ahead, and can serve a second reader itself.
const FAST_SPEED_MIN: u64 = 1_000;
/// A piece waits at most so long for those before it, which may hang on a bad block, and as long for the syncs.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The syncs and the long reads of one device.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    syncs: u64,
    syncing_until: Instant,
    /// The end of the last sync.
    synced_at: Option<Instant>,
    /// The running median of the syncs that began without a piece in flight, in nanoseconds.
    calm_nanos: u64,
    window_bytes: u64,
    /// Whether the last sync beside a piece was borne, and how often the window's step has doubled since. Until the first
    /// sync that is not borne, each one doubles the window.
    streak: Option<(bool, u32)>,
    /// A piece has delayed a sync.
    has_delayed: bool,
    /// The running median of the pieces' speeds, in bytes per µs.
    speed: u64,
    /// The bytes of the pieces in flight.
    reading_bytes: u64,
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
    /// It waits for room in the window until this time.
    Queued(Instant),
    /// It waits for the syncs until this time.
    Yielding(Instant),
    /// It has been in flight since this time.
    Reading(Instant),
}

impl Piece {
    pub fn ticket(&self) -> u64 {
        self.ticket
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Pacer {
    /// Counts a sync, and returns whether it begins beside a piece.
    pub fn begin_sync(&mut self) -> bool {
        self.syncs += 1;
        self.reading_bytes > 0
    }

    pub fn end_sync(&mut self, during: Range<Instant>, was_beside_read: bool) {
        self.syncs = self.syncs.checked_sub(1).expect("a sync ends once");
        // A lone sync announces no next one that reads could give way to.
        if self.synced_at.is_some_and(|before| during.start < before.after(SYNCING_FOR)) {
            self.syncing_until = during.end.after(SYNCING_FOR);
        }
        self.synced_at = Some(during.end);
        let nanos = during.end.since(during.start).as_nanos() as u64;
        match was_beside_read {
            true => self.resize(nanos <= 2 * self.calm_nanos + SLACK.as_nanos() as u64),
            false => self.calm_nanos = towards(self.calm_nanos, nanos),
        }
    }

    fn resize(&mut self, is_borne: bool) {
        let (was_borne, doublings) = self.streak.unwrap_or((true, DOUBLINGS_MAX));
        let doublings = if was_borne == is_borne { DOUBLINGS_MAX.min(doublings + 1) } else { 0 };
        self.streak = Some((is_borne, doublings));
        self.has_delayed |= !is_borne;
        let bytes = stepped(self.window_bytes(), is_borne, 16 >> doublings);
        self.window_bytes = bytes.min(WINDOW_BYTES_MAX);
    }

    fn window_bytes(&self) -> u64 {
        self.window_bytes.max(WINDOW_BYTES_MIN)
    }

    pub fn has_syncs(&self) -> bool {
        self.syncs > 0
    }

    /// Until then long reads have to give way.
    pub fn syncing_until(&self) -> Instant {
        self.syncing_until
    }

    /// Whether the device is so fast that the upkeep of the page cache would take more time than all else in a read.
    pub fn is_fast(&self) -> bool {
        self.speed >= FAST_SPEED_MIN
    }

    /// The ticket of the piece that starts next.
    pub fn next_ticket(&self) -> Option<u64> {
        self.waiting.first().copied()
    }

    /// Queues the next piece of a read that still has `bytes` to go.
    pub fn queue(&mut self, bytes: u64, now: Instant) -> Piece {
        let longest = self.window_bytes().min(PIECE_BYTES_MAX);
        let bytes = bytes.min(longest.next_multiple_of(crate::env::BLOCK_ALIGN as u64));
        self.tickets += 1;
        self.waiting.insert(self.tickets);
        Piece { ticket: self.tickets, bytes, stage: Stage::Queued(now.after(WAIT_MAX)) }
    }

    /// Starts a piece, or returns the time until which it waits at most. Syncs that never end leave it a turn, too: a
    /// consumer must be able to keep up with producers that saturate the device.
    pub fn try_start(&mut self, piece: &mut Piece, now: Instant) -> Result<(), Instant> {
        if let Stage::Queued(until) = piece.stage {
            let fits =
                self.reading_bytes == 0 || self.reading_bytes + piece.bytes <= self.window_bytes();
            if now < until && !(fits && self.next_ticket() == Some(piece.ticket)) {
                return Err(until);
            }
            let patience = Duration::from_nanos(2 * self.calm_nanos).min(WAIT_MAX);
            piece.stage = Stage::Yielding(now.after(patience));
        }
        let Stage::Yielding(until) = piece.stage else { panic!("a piece starts once") };
        let delays_syncs = self.has_delayed && self.window_bytes() <= PIECE_BYTES_MAX;
        if now < until && self.has_syncs() && delays_syncs {
            return Err(until);
        }
        self.waiting.remove(&piece.ticket);
        self.reading_bytes += piece.bytes;
        piece.stage = Stage::Reading(now);
        Ok(())
    }

    /// Ends a piece. It was given up unless it has the time at which it was `read`.
    pub fn end(&mut self, piece: &Piece, read: Option<Instant>) {
        self.waiting.remove(&piece.ticket);
        let Stage::Reading(since) = piece.stage else { return };
        self.reading_bytes -= piece.bytes;
        // The time of a shorter piece is mostly the device's latency.
        if let Some(read) = read.filter(|_| piece.bytes >= WINDOW_BYTES_MIN) {
            let micros = read.since(since).as_micros() as u64;
            self.speed = towards(self.speed, piece.bytes / micros.max(1));
        }
    }
}

/// One step up by the given `part` of a value, or as far down. A value that steps towards each sample settles at their
/// median, whatever the outliers are.
fn stepped(value: u64, is_up: bool, part: u64) -> u64 {
    if is_up { value + value / part + 1 } else { value - value / (part + 1) }
}

/// The next value of a running median, which is 0 before its first sample.
fn towards(median: u64, sample: u64) -> u64 {
    if median == 0 { sample } else { stepped(median, sample > median, 16) }
}
