//! Decides when a shard and its caller poll in place of sleeping.
//!
//! An append wakes the shard twice and its caller once. On a fast device that takes as long as the sync. Appends that
//! overlap share those wake-ups, but a *lone writer*, which begins each append when the last one has ended, pays for all.
//! So both threads poll while such a writer is quick: its appends, and the pauses between them, end within a limit.
//!
//! A thread that polls gives its processor to any other one that is ready, and may then wait for a whole time slice. So
//! polling stops for a while if it often misses the limit.

use std::time::Duration;

use engine::time::Instant;

/// A miss outweighs so many waits that have ended in time.
const MISS_WEIGHT: u32 = 8;
/// A miss that brings the debt so far stops the polling …
const DEBT_MAX: u32 = 8 * MISS_WEIGHT;
/// … for a time in this range, which doubles until the debt is paid. The first ones pass over a stall of the device.
const BACKOFF: [Duration; 2] = [Duration::from_millis(5), Duration::from_secs(1)];
/// A wait in which the threads have slept may take so many times the limit, because it includes their wake-ups.
const ASLEEP_TIMES: u32 = 2;

/// The appends of one shard.
#[derive(Default)]
pub(super) struct BusyPoll {
    limit: Duration,
    in_flight: usize,
    /// When an append last began or ended.
    since: Instant,
    /// The newest append has been alone, and has not exceeded the limit.
    is_quick: bool,
    /// The present wait has begun with polling.
    polls: bool,
    debt: u32,
    backoff: Duration,
    backs_off_until: Instant,
}

impl BusyPoll {
    /// With a `limit` of zero it never polls.
    pub(super) fn new(limit: Duration) -> BusyPoll {
        BusyPoll { limit, ..BusyPoll::default() }
    }

    /// Notes the beginning of an append. Returns how long its caller is to poll for it.
    pub(super) fn begin(&mut self, now: Instant) -> Option<Duration> {
        self.in_flight += 1;
        let (is_prompt, is_alone) = (self.end_wait(now), self.in_flight == 1);
        self.polls = is_prompt && is_alone && self.is_quick && now >= self.backs_off_until;
        self.is_quick = is_alone;
        self.polls.then_some(self.limit)
    }

    /// Notes the end of an append.
    pub(super) fn end(&mut self, now: Instant) {
        self.in_flight -= 1;
        self.is_quick &= self.end_wait(now);
        self.polls &= self.is_quick;
    }

    /// Whether the shard is to stay awake.
    pub(super) fn polls(&self, now: Instant) -> bool {
        self.polls && now.since(self.since) < self.limit
    }

    /// Returns whether the wait has ended within the limit.
    fn end_wait(&mut self, now: Instant) -> bool {
        let limit = if self.polls { self.limit } else { ASLEEP_TIMES * self.limit };
        let is_in_time = now.since(std::mem::replace(&mut self.since, now)) < limit;
        if self.polls && is_in_time {
            self.debt = self.debt.saturating_sub(1);
            if self.debt == 0 {
                self.backoff = Duration::ZERO;
            }
        } else if self.polls {
            self.debt = DEBT_MAX.min(self.debt + MISS_WEIGHT);
            if self.debt == DEBT_MAX {
                self.backoff = (2 * self.backoff).clamp(BACKOFF[0], BACKOFF[1]);
                self.backs_off_until = now.after(self.backoff);
            }
        }
        is_in_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_micros(300);

    /// Counts the polled ones among 1,000 appends of one writer. `micros` gives the pause before an append and its time,
    /// by its number and by whether the last one or this one is polled.
    fn polled(limit: Duration, micros: impl Fn(u32, bool) -> [u64; 2]) -> usize {
        let (mut policy, mut now) = (BusyPoll::new(limit), Instant::ZERO);
        let append = |number: &u32| {
            now = now.after(Duration::from_micros(micros(*number, policy.polls)[0]));
            let polls = policy.begin(now).is_some();
            assert_eq!(policy.polls(now), polls);
            now = now.after(Duration::from_micros(micros(*number, polls)[1]));
            policy.end(now);
            assert!(!policy.polls(now.after(limit)), "an idle shard sleeps");
            polls
        };
        (0..1_000).filter(append).count()
    }

    #[test]
    fn it_polls_only_for_a_quick_writer_on_a_fast_device() {
        assert_eq!(polled(LIMIT, |_, _| [10, 100]), 999);
        assert_eq!(polled(LIMIT, |_, polls| if polls { [10, 100] } else { [200, 400] }), 999);
        assert_eq!(polled(LIMIT, |_, _| [1_000, 100]), 0);
        assert_eq!(polled(LIMIT, |_, _| [10, 1_000]), 0);
        assert_eq!(polled(Duration::ZERO, |_, _| [0, 0]), 0);
    }

    #[test]
    fn rare_misses_do_not_stop_it_but_a_contended_processor_does() {
        assert_eq!(polled(LIMIT, |at, _| [10, if at % 20 == 10 { 2_000 } else { 100 }]), 949);
        assert!(
            polled(LIMIT, |at, _| [10, if (100..130).contains(&at) { 500 } else { 100 }]) > 850
        );
        assert!(polled(LIMIT, |_, polls| [10, if polls { 3_000 } else { 100 }]) < 15);
        assert!(polled(LIMIT, |_, polls| [if polls { 3_000 } else { 10 }, 100]) < 15);
        assert!(polled(LIMIT, |_, _| [10, 500]) < 20);
    }

    #[test]
    fn appends_that_overlap_are_not_polled_for() {
        let (mut policy, now) = (BusyPoll::new(LIMIT), Instant::ZERO);
        policy.begin(now);
        policy.end(now);
        assert_eq!([policy.begin(now), policy.begin(now)], [Some(LIMIT), None]);
        for _ in 0..10 {
            assert!(!policy.polls(now));
            policy.end(now);
            policy.end(now);
            assert_eq!([policy.begin(now), policy.begin(now)], [None, None]);
        }
    }
}
