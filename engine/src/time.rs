//! Arithmetic on time; no clock. Clocks are behind [`crate::env::Env`].

use std::fmt;
use std::time::Duration;

/// A moment on the monotonic clock of one process, in nanoseconds since an arbitrary start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(u64);

impl Instant {
    /// The clock's own zero.
    pub const ZERO: Instant = Instant(0);

    /// From nanoseconds since the clock's zero.
    pub const fn from_nanos(nanos: u64) -> Instant {
        Instant(nanos)
    }

    /// Nanoseconds since the clock's zero.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// The moment `by` later; saturates far beyond any uptime.
    #[must_use]
    pub fn after(self, by: Duration) -> Instant {
        Instant(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// How long ago `earlier` was; zero when it was not earlier.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Duration::from_nanos(self.0))
    }
}

/// A moment on the wall clock as Kafka writes it: milliseconds since 1970. May be any `i64` when it
/// comes from a producer; -1 means "none".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// "No timestamp" in batches and answers.
    pub const NONE: Timestamp = Timestamp(-1);

    /// Milliseconds from `earlier` to `self`; zero when it is not earlier.
    pub fn millis_since(self, earlier: Timestamp) -> u64 {
        u64::try_from(i128::from(self.0) - i128::from(earlier.0)).unwrap_or(0)
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// The clock that a node uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Clock {
    /// Its own: the node is standalone.
    #[default]
    Own,
    /// Its own, in a cluster that has not agreed on the time: nothing is deleted by age.
    Unsure,
    /// The cluster's, where its own is far from that.
    Agreed(Agreed),
}

/// The time on which the nodes of a cluster agree, as one node received it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Agreed {
    /// When the node received it.
    pub at: Instant,
    /// The agreed time at that moment.
    pub wall: Timestamp,
}

impl Agreed {
    /// A node uses its own clock while that is within this many milliseconds of the agreed time. No
    /// retention is short enough for this to matter, and the difference includes the message's
    /// delay.
    pub const APART_MAX_MILLIS: u64 = 30_000;

    /// The wall time at `now`, when the node's own clock shows `own`.
    pub fn time(&self, now: Instant, own: Timestamp) -> Timestamp {
        let since = i64::try_from(now.since(self.at).as_millis()).unwrap_or(i64::MAX);
        let agreed = Timestamp(self.wall.0.saturating_add(since));
        let apart = own.millis_since(agreed).max(agreed.millis_since(own));
        if apart <= Agreed::APART_MAX_MILLIS { own } else { agreed }
    }
}

/// A wall time that goes on by the monotonic clock, so it never jumps. No data expires by a later time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Steady {
    /// A moment on the monotonic clock.
    pub at: Instant,
    /// The steady time at that moment.
    pub wall: Timestamp,
}

impl Steady {
    /// The largest step of a wall clock that is no jump, in milliseconds. A node may step by as much
    /// while it stays near the [`Agreed`] time.
    pub const STEP_MAX_MILLIS: u64 = 2 * Agreed::APART_MAX_MILLIS;

    /// The steady time at `now`.
    pub fn time(&self, now: Instant) -> Timestamp {
        let since = i64::try_from(now.since(self.at).as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.wall.0.saturating_add(since))
    }

    /// The time `wall`, or the steady time if `wall` has jumped ahead of it.
    pub fn limit(&self, now: Instant, wall: Timestamp) -> Timestamp {
        let steady = self.time(now);
        if wall.millis_since(steady) > Steady::STEP_MAX_MILLIS { steady } else { wall }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_counts_while_it_is_near_the_others() {
        let at = Instant::from_nanos(7);
        let agreed = Agreed { at, wall: Timestamp(1_000_000) };
        let later = at.after(Duration::from_secs(10));
        let apart = Agreed::APART_MAX_MILLIS as i64;
        for (own, expected) in [
            (1_010_000, 1_010_000),
            (1_010_000 + apart, 1_010_000 + apart),
            (1_010_001 + apart, 1_010_000),
            (1_010_000 - apart, 1_010_000 - apart),
            (1_009_999 - apart, 1_010_000),
            (i64::MIN, 1_010_000),
        ] {
            assert_eq!(agreed.time(later, Timestamp(own)), Timestamp(expected), "{own}");
        }
    }
}
