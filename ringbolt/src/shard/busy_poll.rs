//! Decides when a shard and its caller poll in place of sleeping.
//!
//! An append wakes the shard twice and its caller once. On a fast device that takes as long as the sync. Appends that
//! overlap share those wake-ups, but a *lone writer*, which begins each append when the last one has ended, pays for all.
//!
//! Polling gains little on a slow device or beside long pauses. On a contended processor it even loses, because a thread that
//! gives way may wait for a whole time slice. So the gain is measured, in *cycles*: from the beginning of one lone append
//! to that of the next.
//!
//! 1. The threads sleep for some cycles, whose mean is the *baseline*.
//! 2. Then they poll, for as long as the cycles are clearly shorter than that. After many, the baseline is measured again.
//! 3. Each time that polling ends soon, they sleep for twice as many cycles.

use std::time::Duration;

use engine::time::Instant;

/// Polling is worth its processor time if a cycle takes at most this part of the baseline.
const TARGET: f64 = 0.85;
/// The time by which cycles may exceed that target in sum, in baselines: at first, and after many short ones.
const CREDIT: [u32; 2] = [2, 16];
/// The fewest and the most cycles of a baseline.
const SLEEPING_CYCLES: [u32; 2] = [16, 4_096];
/// Polling has gained if it lasts for the first number of cycles. It ends after the second.
const POLLING_CYCLES: [u32; 2] = [64, 1_024];
/// A cycle of so many times the limit is too slow to try polling. A longer one counts as that, for the writer may have been idle.
const SLOW_TIMES: u32 = 4;

/// The appends of one shard.
pub(super) struct BusyPoll {
    /// The longest time that a thread polls for one event.
    limit: Duration,
    in_flight: usize,
    /// When the newest append began, unless it has overlapped with another one.
    lone_since: Option<Instant>,
    polls_until: Instant,
    phase: Phase,
    /// The cycles of this phase so far.
    cycles: u32,
    /// The cycles of the next baseline.
    sleeping_cycles: u32,
}

enum Phase {
    Sleeping { sum: Duration },
    Polling { baseline: Duration, credit: Duration },
}

const SLEEPING: Phase = Phase::Sleeping { sum: Duration::ZERO };

impl BusyPoll {
    /// With a `limit` of zero it never polls.
    pub(super) fn new(limit: Duration) -> BusyPoll {
        BusyPoll {
            limit,
            in_flight: 0,
            lone_since: None,
            polls_until: Instant::ZERO,
            phase: SLEEPING,
            cycles: 0,
            sleeping_cycles: SLEEPING_CYCLES[0],
        }
    }

    /// Notes the beginning of an append. Returns how long its caller is to poll for it.
    pub(super) fn begin(&mut self, now: Instant) -> Option<Duration> {
        self.in_flight += 1;
        self.polls_until = Instant::ZERO;
        let last = std::mem::replace(&mut self.lone_since, (self.in_flight == 1).then_some(now));
        self.on_cycle(now.since(last.filter(|_| self.in_flight == 1)?));
        let Phase::Polling { .. } = self.phase else { return None };
        self.polls_until = now.after(self.limit);
        Some(self.limit)
    }

    /// Notes the end of an append. If that was polled for, the shard now polls for the next one.
    pub(super) fn end(&mut self, now: Instant) {
        self.in_flight -= 1;
        if self.polls_until > Instant::ZERO {
            self.polls_until = now.after(self.limit);
        }
    }

    /// Whether the shard is to stay awake.
    pub(super) fn polls(&self, now: Instant) -> bool {
        now < self.polls_until
    }

    fn on_cycle(&mut self, took: Duration) {
        let slow = SLOW_TIMES * self.limit;
        let took = took.min(slow);
        self.cycles += 1;
        let next = match &mut self.phase {
            Phase::Sleeping { sum } => {
                *sum += took;
                let baseline = *sum / self.cycles;
                match baseline < slow {
                    _ if self.cycles < self.sleeping_cycles => return,
                    true => Phase::Polling { baseline, credit: CREDIT[0] * baseline },
                    false => SLEEPING,
                }
            }
            Phase::Polling { baseline, credit } => {
                let left = (*credit + baseline.mul_f64(TARGET)).checked_sub(took);
                if let Some(left) = left.filter(|_| self.cycles < POLLING_CYCLES[1]) {
                    *credit = left.min(CREDIT[1] * *baseline);
                    return;
                }
                self.sleeping_cycles = match self.cycles >= POLLING_CYCLES[0] {
                    true => SLEEPING_CYCLES[0],
                    false => SLEEPING_CYCLES[1].min(2 * self.sleeping_cycles),
                };
                SLEEPING
            }
        };
        (self.phase, self.cycles) = (next, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_micros(500);

    /// The percentage of polled ones among the appends of one writer. `micros` gives a cycle by its number, and by whether it is polled.
    fn polled_percent(limit: Duration, micros: impl Fn(u32, bool) -> u64) -> usize {
        let (mut policy, mut now) = (BusyPoll::new(limit), Instant::ZERO);
        let append = |number: &u32| {
            let polls = policy.begin(now).is_some();
            assert_eq!(policy.polls(now), polls);
            now = now.after(Duration::from_micros(micros(*number, polls)));
            policy.end(now);
            assert_eq!(policy.polls(now), polls, "the shard waits for the next append");
            assert!(!policy.polls(now.after(limit)), "an idle shard sleeps");
            polls
        };
        (0..20_000).filter(append).count().div_ceil(200)
    }

    /// Cycles that take so long with sleeping and with polling.
    fn steady(sleeping: u64, polling: u64) -> impl Fn(u32, bool) -> u64 {
        move |_, polls| if polls { polling } else { sleeping }
    }

    #[test]
    fn it_polls_where_that_gains() {
        assert_eq!(polled_percent(LIMIT, steady(200, 150)), 99);
        assert_eq!(polled_percent(LIMIT, steady(1_200, 400)), 99);
        assert_eq!(polled_percent(Duration::ZERO, steady(200, 150)), 0);
    }

    #[test]
    fn it_only_probes_on_a_slow_device_or_a_contended_processor() {
        assert_eq!(polled_percent(LIMIT, steady(900, 850)), 2);
        assert_eq!(polled_percent(LIMIT, steady(200, 3_000)), 1);
        let often_late = |at: u32, polls| {
            if polls && at.is_multiple_of(9) { 3_000 } else { 200 - 80 * u64::from(polls) }
        };
        assert_eq!(polled_percent(LIMIT, often_late), 1);
        assert_eq!(polled_percent(LIMIT, steady(5_000, 4_900)), 0);
    }

    #[test]
    fn it_comes_back_after_a_stall_of_the_device_or_a_pause_of_the_writer() {
        let micros = |at, polls| match at % 2_000 {
            500..560 => 1_500,
            1_000 => 60_000_000,
            _ => steady(250, 150)(at, polls),
        };
        assert!(polled_percent(LIMIT, micros) >= 90);
    }

    #[test]
    fn appends_that_overlap_are_not_polled_for() {
        let (mut policy, now) = (BusyPoll::new(LIMIT), Instant::ZERO);
        while policy.begin(now).is_none() {
            policy.end(now);
        }
        assert_eq!(policy.begin(now), None);
        for _ in 0..10 {
            policy.end(now);
            policy.end(now);
            assert!(!policy.polls(now));
            assert_eq!([policy.begin(now), policy.begin(now)], [None, None]);
        }
    }
}
