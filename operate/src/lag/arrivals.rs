//! When records arrived, as far as the samples of high watermarks show. That bounds how long a
//! record has waited, whatever its producer's clock says. It does no IO and asks no clock.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The marks of all partitions together, unless that leaves fewer than two to each: 10 MB.
const MARKS_MAX: usize = 250_000;
/// Most marks of one partition.
const PARTITION_MARKS_MAX: usize = 32;

/// A high watermark that samples have found.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: i64,
    /// All records below `end` had arrived by then.
    reached_by: Instant,
    /// No further record had arrived until then.
    held_until: Instant,
}

/// The rising marks of each partition, by a hash of its topic's id and its index.
#[derive(Default)]
pub(super) struct Arrivals(HashMap<u64, Vec<Mark>>);

impl Arrivals {
    /// Adds a sample that was taken `during` a time, and forgets the partitions that it lacks. Each
    /// range goes from a partition's lowest committed offset to its high watermark.
    pub(super) fn add(&mut self, sample: &HashMap<u64, Range<i64>>, during: Range<Instant>) {
        self.0.retain(|key, _| sample.contains_key(key));
        let marks_max = (MARKS_MAX / sample.len().max(1)).clamp(2, PARTITION_MARKS_MAX);
        for (key, &Range { start: committed, end }) in sample {
            let marks = self.0.entry(*key).or_default();
            // The log may have been truncated.
            marks.truncate(marks.partition_point(|mark| mark.end <= end));
            match marks.last_mut().filter(|last| last.end == end) {
                Some(last) => last.held_until = during.start,
                None => marks.push(Mark { end, reached_by: during.end, held_until: during.start }),
            }
            marks.drain(..marks.partition_point(|mark| mark.end <= committed).saturating_sub(1));
            while marks.len() > marks_max {
                marks.remove(least_telling(marks, during.end));
            }
            marks.shrink_to_fit();
        }
    }

    /// The time nearest to `claimed` for which the record at `offset` can have been in the log.
    pub(super) fn bound(&self, key: u64, offset: i64, claimed: Duration, now: Instant) -> Duration {
        let marks = self.0.get(&key).map_or(&[][..], Vec::as_slice);
        let (before, after) = marks.split_at(marks.partition_point(|mark| mark.end <= offset));
        let least = after.first().map_or(Duration::ZERO, |mark| now - mark.reached_by);
        let most = before.last().map_or(Duration::MAX, |mark| now - mark.held_until);
        claimed.max(least).min(most)
    }
}

/// The inner mark whose removal leaves the smallest gap, in proportion to its age.
fn least_telling(marks: &[Mark], now: Instant) -> usize {
    let loss = |at: &usize| {
        let (older, newer) = (marks[at - 1], marks[at + 1]);
        let age = (now - newer.reached_by).max(Duration::from_secs(1));
        (newer.reached_by - older.held_until).div_duration_f64(age)
    };
    (1..marks.len() - 1).min_by(|a, b| loss(a).total_cmp(&loss(b))).expect("there are three")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples of one partition, by second. Returns what becomes of a claim about an offset.
    fn sampled(samples: impl Iterator<Item = (u64, Range<i64>)>) -> impl Fn(i64, u64) -> u64 {
        let (mut arrivals, start) = (Arrivals::default(), Instant::now());
        let mut now = start;
        for (second, offsets) in samples {
            now = start + Duration::from_secs(second);
            arrivals.add(&[(0, offsets)].into(), now..now);
            assert!(arrivals.0[&0].len() <= PARTITION_MARKS_MAX);
        }
        move |offset, claimed| {
            arrivals.bound(0, offset, Duration::from_secs(claimed), now).as_secs()
        }
    }

    #[test]
    fn a_wrong_clock_is_corrected_only_as_far_as_samples_prove() {
        let waited = sampled([(0, 0..10), (100, 0..10), (105, 0..20), (200, 0..20)].into_iter());
        assert_eq!([86_400, 97, 1].map(|claimed| waited(10, claimed)), [100, 97, 95]);
        assert_eq!([86_400, 1].map(|claimed| waited(9, claimed)), [86_400, 200]);
    }

    #[test]
    fn a_day_of_samples_keeps_recent_arrivals_sharp() {
        let waited = sampled((0..=86_400).step_by(5).map(|second| (second, 0..second as i64)));
        for age in [10, 100, 1_000, 10_000] {
            let offset = 86_400 - age as i64;
            assert!((age / 2..=age).contains(&waited(offset, 0)), "{age}");
            assert!((age..=age * 2).contains(&waited(offset, u64::MAX)), "{age}");
        }
    }

    #[test]
    fn truncated_offsets_arrive_anew() {
        let waited = sampled([(0, 0..20), (50, 0..10), (60, 0..20)].into_iter());
        assert_eq!(waited(15, 3), 3);
    }
}
