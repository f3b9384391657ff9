//! Decides when to stop waiting for a count that should still grow, such as the batches that a broker has stored.

use std::time::Duration;

/// The most that one look adds to the stall. A broker that answers slowly is starved, and may still have work queued.
const LOOK_MAX: Duration = Duration::from_millis(500);

/// Measures for how long a count has stood still.
pub struct StallTimer {
    limit: Duration,
    count: u64,
    stalled: Duration,
}

impl StallTimer {
    /// A timer that expires when the count has stood still for `limit`.
    pub fn new(limit: Duration) -> StallTimer {
        StallTimer { limit, count: 0, stalled: Duration::ZERO }
    }

    /// Takes the `count` that a look has found, and the time that the look `took`. Returns whether the timer has expired.
    pub fn has_expired(&mut self, count: u64, took: Duration) -> bool {
        self.stalled =
            if count == self.count { self.stalled + took.min(LOOK_MAX) } else { Duration::ZERO };
        self.count = count;
        self.stalled > self.limit
    }
}

#[test]
fn only_a_count_that_stands_still_while_the_broker_answers_expires() {
    let seconds = Duration::from_secs;
    let mut timer = StallTimer::new(seconds(2));
    assert!(
        (1..100).all(|count| !timer.has_expired(count, seconds(5))),
        "it is slow, and it grows"
    );
    assert!(!timer.has_expired(99, seconds(25)), "the broker was paused");
    assert!(!timer.has_expired(100, seconds(1)));
    assert_eq!((1..99).find(|_| timer.has_expired(100, Duration::from_millis(100))), Some(21));
}
