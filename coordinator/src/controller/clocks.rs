//! The time in a cluster whose clocks may disagree.

use engine::time::{Agreed, Instant, Timestamp};

/// A node's wall clock as observed at one moment. Later readings follow from the monotonic clock,
/// so a clock jump has no effect until the next observation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub at: Instant,
    pub wall: Timestamp,
}

impl Reading {
    pub(super) fn now(&self, now: Instant) -> Timestamp {
        let since = i64::try_from(now.since(self.at).as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.wall.0.saturating_add(since))
    }
}

/// The time on which most clocks agree: the median, if more than half are near it. `voices` is the
/// expected number of clocks. Missing clocks count as disagreeing.
pub(super) fn agreed(mut clocks: Vec<Timestamp>, voices: usize) -> Option<Timestamp> {
    clocks.sort_unstable();
    let middle = *clocks.get(clocks.len().saturating_sub(1) / 2)?;
    let apart = |one: &Timestamp| one.millis_since(middle).max(middle.millis_since(*one));
    let near = clocks.iter().filter(|one| apart(one) <= Agreed::APART_MAX_MILLIS).count();
    (2 * near > voices.max(clocks.len())).then_some(middle)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_wrong_clock_decides_nothing() {
        const DAY: i64 = 86_400_000;
        let agreed = |clocks: &[i64], voices| {
            agreed(clocks.iter().copied().map(Timestamp).collect(), voices).map(|time| time.0)
        };
        assert_eq!(agreed(&[], 0), None);
        assert_eq!(agreed(&[5], 1), Some(5));
        assert_eq!(agreed(&[DAY, 5], 2), None, "nobody can tell which of two is right");
        assert_eq!(agreed(&[DAY, 5, 6], 3), Some(6));
        assert_eq!(agreed(&[-DAY, 5, 6, 7], 4), Some(5));
        assert_eq!(agreed(&[-DAY, 5, 6, DAY], 4), None, "half of them is not most");
        assert_eq!(agreed(&[DAY], 3), None, "the wrong one came first");
        assert_eq!(agreed(&[5, 6], 3), Some(5));
    }

    #[test]
    fn a_reading_goes_on() {
        let at = Instant::from_nanos(10);
        let reading = Reading { at, wall: Timestamp(1_000) };
        assert_eq!(reading.now(at.after(Duration::from_millis(250))), Timestamp(1_250));
    }
}
