//! Long reads give way to the syncs of their device. A sync that arrives behind megabytes of reads waits for all of them.
//!
//! So while a device syncs, it gets one piece of a read at a time, and the next piece waits for the syncs in flight.
//! The pieces are as long as the syncs bear it: a device that reads and writes side by side soon gets the longest.
//! A fast device is read past the page cache, whose upkeep would take more CPU time than all else in the read.
//! All shards share a device's pacer. The readers wait on blocking threads, and a sync never waits here.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::monotonic;
use crate::time::Instant;

/// A device counts as syncing for so long after a sync that has followed another within this time.
const SYNCING_FOR: Duration = Duration::from_millis(100);
/// The shortest and the longest piece.
const PIECE_BYTES_MIN: u64 = 256 << 10;
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// Half of the syncs that begin beside a piece may take this much longer than twice the time of a calm one.
const SLACK: Duration = Duration::from_micros(200);
/// From this speed on, in bytes per µs, a device needs no read-ahead, and can serve a second reader itself.
const DIRECT_SPEED_MIN: u64 = 1_000;
/// A piece waits at most so long for the one before it, which may hang on a bad block, and for the syncs.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The syncs and the long reads of one device.
#[derive(Default)]
pub(super) struct Pacer {
    syncs: AtomicU64,
    /// In nanoseconds of the system's monotonic clock.
    syncing_until: AtomicU64,
    /// The end of the last sync, likewise.
    synced_at: AtomicU64,
    /// The running median of the syncs that began without a piece in flight, in nanoseconds. Shards may overwrite each
    /// other's step here and in the next field.
    calm_nanos: AtomicU64,
    piece_bytes: AtomicU64,
    /// The running median of the pieces' speeds, in bytes per µs.
    speed: AtomicU64,
    /// The journal is written by direct I/O, so the settings and the file system allow that.
    allows_direct: AtomicBool,
    is_reading: AtomicBool,
    /// A piece waits for the syncs.
    is_awaited: AtomicBool,
    tickets: Mutex<Tickets>,
    changed: Condvar,
}

/// Pieces take their turns in the order of their tickets.
#[derive(Default)]
struct Tickets {
    next: u64,
    served: u64,
}

/// A sync in flight.
pub(super) struct Syncing<'p> {
    pacer: &'p Pacer,
    begun: Instant,
    is_beside_read: bool,
}

/// The turn of a piece.
pub(super) struct Reading<'p> {
    pacer: &'p Pacer,
    ticket: u64,
    bytes: u64,
    begun: Instant,
}

impl Pacer {
    pub fn begin_sync(&self) -> Syncing<'_> {
        self.syncs.fetch_add(1, SeqCst);
        Syncing { pacer: self, begun: monotonic(), is_beside_read: self.is_reading.load(Relaxed) }
    }

    /// Whether long reads have to give way.
    pub fn is_syncing(&self) -> bool {
        monotonic().nanos() < self.syncing_until.load(Relaxed)
    }

    pub fn allow_direct_reads(&self) {
        if !self.allows_direct.load(Relaxed) {
            self.allows_direct.store(true, Relaxed);
        }
    }

    /// Whether the pieces bypass the page cache.
    pub fn reads_directly(&self) -> bool {
        self.allows_direct.load(Relaxed) && self.speed.load(Relaxed) >= DIRECT_SPEED_MIN
    }

    /// The length of the next piece.
    pub fn piece_bytes(&self) -> u64 {
        self.piece_bytes.load(Relaxed).max(PIECE_BYTES_MIN)
    }

    /// Blocks until a piece of so many bytes may be read. Syncs that never end leave it a turn, too: a consumer must be able to keep up
    /// with producers that saturate the device.
    pub fn begin_read(&self, bytes: u64) -> Reading<'_> {
        let mut tickets = self.lock();
        let ticket = tickets.next;
        tickets.next += 1;
        let tickets = self.wait(tickets, WAIT_MAX, |it| it.served < ticket);
        let patience = Duration::from_nanos(2 * self.calm_nanos.load(Relaxed)).min(WAIT_MAX);
        self.is_awaited.store(true, SeqCst);
        let _tickets = self.wait(tickets, patience, |_| self.syncs.load(SeqCst) > 0);
        self.is_awaited.store(false, SeqCst);
        self.is_reading.store(true, Relaxed);
        Reading { pacer: self, ticket, bytes, begun: monotonic() }
    }

    fn on_read(&self, bytes: u64, took: Duration) {
        // The time of a shorter piece is mostly the device's latency.
        if bytes >= PIECE_BYTES_MIN {
            let speed = bytes / (took.as_micros() as u64).max(1);
            self.speed.store(towards(self.speed.load(Relaxed), speed), Relaxed);
        }
    }

    /// A lone sync, such as the probe of an idle directory, announces no next one that reads could give way to.
    fn on_sync_ended(&self, begun: Instant, now: Instant) {
        let before = self.synced_at.swap(now.nanos(), Relaxed);
        if begun.nanos() < before + SYNCING_FOR.as_nanos() as u64 {
            self.syncing_until.store(now.after(SYNCING_FOR).nanos(), Relaxed);
        }
    }

    fn on_synced(&self, took: Duration, was_beside_read: bool) {
        let (nanos, calm) = (took.as_nanos() as u64, self.calm_nanos.load(Relaxed));
        if was_beside_read {
            let is_borne = nanos <= 2 * calm + SLACK.as_nanos() as u64;
            let bytes = stepped(self.piece_bytes(), is_borne).min(PIECE_BYTES_MAX);
            self.piece_bytes.store(bytes, Relaxed);
        } else {
            self.calm_nanos.store(towards(calm, nanos), Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'p>(
        &self,
        tickets: MutexGuard<'p, Tickets>,
        most: Duration,
        is_blocked: impl FnMut(&mut Tickets) -> bool,
    ) -> MutexGuard<'p, Tickets> {
        let waited = self.changed.wait_timeout_while(tickets, most, is_blocked);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// One step up or down. A value that steps towards each sample settles at their median, whatever the outliers are.
fn stepped(value: u64, is_up: bool) -> u64 {
    if is_up { value + value / 16 + 1 } else { value - value / 17 }
}

/// The next value of a running median, which is 0 before its first sample.
fn towards(median: u64, sample: u64) -> u64 {
    if median == 0 { sample } else { stepped(median, sample > median) }
}

impl Drop for Syncing<'_> {
    fn drop(&mut self) {
        let (pacer, now) = (self.pacer, monotonic());
        pacer.on_synced(now.since(self.begun), self.is_beside_read);
        pacer.on_sync_ended(self.begun, now);
        if pacer.syncs.fetch_sub(1, SeqCst) == 1 && pacer.is_awaited.load(SeqCst) {
            // The reader is asleep once the lock is free.
            drop(pacer.lock());
            pacer.changed.notify_all();
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.pacer.on_read(self.bytes, monotonic().since(self.begun));
        let mut tickets = self.pacer.lock();
        tickets.served = tickets.served.max(self.ticket + 1);
        self.pacer.is_reading.store(false, Relaxed);
        drop(tickets);
        self.pacer.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The piece after many syncs of `calm` µs on a device that serves its requests in order, at `bytes_per_micro`.
    fn settled(calm: u64, bytes_per_micro: u64) -> u64 {
        let pacer = Pacer::default();
        for round in 0..2_000 {
            let stall = if round % 50 == 0 { 100_000 } else { 0 };
            pacer.on_synced(Duration::from_micros(calm + stall), false);
            let behind = pacer.piece_bytes() * (round % 10) / 9 / bytes_per_micro;
            pacer.on_synced(Duration::from_micros(calm + stall + behind), true);
        }
        pacer.piece_bytes()
    }

    #[test]
    fn pieces_are_as_long_as_the_syncs_bear() {
        // The median sync waits for half a piece.
        for (calm, speed) in [(300, 1_000), (8_000, 100)] {
            let borne = 2 * (calm + SLACK.as_micros() as u64) * speed;
            assert!((borne * 2 / 3..borne * 3 / 2).contains(&settled(calm, speed)), "{calm}");
        }
        assert_eq!(settled(1_000, u64::MAX), PIECE_BYTES_MAX);
        assert!(settled(20, 50) < PIECE_BYTES_MIN * 9 / 8);
    }

    #[test]
    fn only_a_fast_device_with_direct_writes_is_read_directly() {
        let pacer = Pacer::default();
        let read_at = |speed: u64| {
            (0..100).for_each(|_| pacer.on_read(1 << 20, Duration::from_micros((1 << 20) / speed)));
            pacer.reads_directly()
        };
        assert!(!read_at(3_000));
        pacer.allow_direct_reads();
        assert_eq!([3_000, 500, 1_500].map(read_at), [true, false, true]);
    }

    #[test]
    fn only_syncs_that_follow_each_other_make_reads_give_way() {
        let (pacer, start) = (Pacer::default(), monotonic().after(Duration::from_secs(3_600)));
        let is_syncing_after = |millis: u64| {
            let begun = start.after(Duration::from_millis(millis));
            pacer.on_sync_ended(begun, begun.after(Duration::from_millis(1)));
            pacer.is_syncing()
        };
        assert_eq!([0, 1_000, 2_000, 2_050].map(is_syncing_after), [false, false, false, true]);
    }

    #[test]
    fn neither_an_endless_sync_nor_a_hanging_piece_stops_the_reads() {
        let pacer = Pacer::default();
        assert!(!pacer.is_syncing());
        drop(pacer.begin_sync());
        let (_sync, _hanging) = (pacer.begin_sync(), pacer.begin_read(1));
        (0..3).for_each(|_| drop(pacer.begin_read(1)));
        assert_eq!(pacer.lock().served, 4);
    }

    #[test]
    fn a_piece_waits_for_the_sync_in_flight() {
        let pacer = Pacer::default();
        pacer.on_synced(WAIT_MAX, false);
        let (_sync, begun) = (pacer.begin_sync(), monotonic());
        drop(pacer.begin_read(1));
        assert!(monotonic().since(begun) >= WAIT_MAX);
    }
}
