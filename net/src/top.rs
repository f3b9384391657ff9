//! The figures of `ringbolt top`: a shard's busiest clients and partitions, its slowest requests, and where requests spend
//! their time. Each shard has its own [`Top`], whose memory is bounded. No part reads a clock or takes a lock.
//!
//! | part | keeps |
//! |---|---|
//! | `trace` | the time of one request, by its cause |
//! | `clients` | the counts of each client |
//! | `slowest` | the slowest requests of the last minutes |
//! | `composition` | the time of all Produce requests by its cause, for each range of latencies |
//! | `lateness` | the part of the time in which a follower or a disk is late |
//!
//! `windows` and `heaviest` bound their time and their rows.

use std::cell::RefCell;
use std::ops::AddAssign;
use std::time::Duration;

use engine::ids::TopicPartition;
use engine::time::Instant;

mod clients;
mod composition;
mod heaviest;
mod lateness;
mod slowest;
mod trace;
mod windows;

pub(crate) use clients::{ClientCounts, Identity, Tally};
pub(crate) use composition::{Composition, Sums};
pub(crate) use slowest::{SLOW_MIN, SlowRequest};
pub(crate) use trace::{Cause, LAG_MIN, Spent, Trace};

use clients::Clients;
use heaviest::{Heaviest, Weighed};
use lateness::Lateness;
use slowest::Slowest;
use windows::Windows;

/// Traffic is counted in windows of this length …
const WINDOW: Duration = Duration::from_secs(2);
/// … of which so many make a rate.
const RATE_WINDOWS: u32 = 3;
/// The time over which rates are taken.
pub(crate) const RATE_SPAN: Duration = WINDOW.saturating_mul(RATE_WINDOWS);
/// A window counts this long after its end. An idle connection hands its counts in once a second.
const SETTLED_AFTER: Duration = Duration::from_millis(1_100);
/// Most partitions of one window.
const PARTITIONS_MAX: usize = 3_584;

/// The windows of a rate, the one that has yet to settle, and the present one.
type Rates<T> = Windows<T, { RATE_WINDOWS as usize + 2 }>;

/// The traffic of clients with one topic or partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Records appended.
    pub records_in: u64,
    /// Bytes of the batches appended.
    pub bytes_in: u64,
    /// Bytes of the batches sent to consumers.
    pub bytes_out: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Traffic) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl Weighed for Traffic {
    fn weight(&self) -> u64 {
        self.bytes_in + self.bytes_out
    }
}

/// The figures of one shard.
pub(crate) struct Top {
    pub clients: Clients,
    pub slowest: RefCell<Slowest>,
    pub composition: RefCell<Composition>,
    pub lateness: RefCell<Lateness>,
    partitions: RefCell<Rates<Heaviest<TopicPartition, Traffic, PARTITIONS_MAX>>>,
}

impl Default for Top {
    fn default() -> Top {
        let (clients, slowest, composition, lateness) = Default::default();
        Top { clients, slowest, composition, lateness, partitions: Windows::new(WINDOW).into() }
    }
}

impl Top {
    /// Counts traffic with a partition that exists.
    #[inline]
    pub(crate) fn count_partition(&self, id: TopicPartition, counts: Traffic, now: Instant) {
        if let Some(window) = self.partitions.borrow_mut().at(now) {
            *window.row(id, Traffic::default) += counts;
        }
    }

    /// The counts of its busiest partitions in the last [`RATE_SPAN`]. A partition has one item for each window.
    pub(crate) fn partitions(&self, now: Instant) -> Vec<(TopicPartition, Traffic)> {
        let windows = self.partitions.borrow();
        settled(&windows, now).flat_map(Heaviest::rows).map(|(id, it)| (*id, *it)).collect()
    }
}

/// The windows that make the rates at this time.
fn settled<T: Default>(windows: &Rates<T>, now: Instant) -> impl Iterator<Item = &T> {
    windows.before(earlier(now, SETTLED_AFTER), RATE_WINDOWS)
}

/// The time `by` before `now`, or the start of the clock.
pub(crate) fn earlier(now: Instant, by: Duration) -> Instant {
    Instant::ZERO.after(now.since(Instant::ZERO).saturating_sub(by))
}

#[cfg(test)]
mod tests;
