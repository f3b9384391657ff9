//! The last hour of many counters, as rates, within a fixed number of points. It asks no clock.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;

/// How far back the console's charts reach, in milliseconds.
pub(crate) const SPAN_MS: i64 = 3_600_000;
/// The points of all series together, besides three for each: 4 MB. Up to 350 series keep a point
/// every 5 s, and 10,000 keep one every 144 s.
const POINTS_MAX: i64 = 252_000;

/// A counter. Topics go by their ids, so that a new topic does not inherit an old one's history.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Series<'s> {
    /// The sum of a topic's high watermarks.
    Records(&'s str),
    /// The bytes that producers have appended to a topic at this broker.
    BytesIn(&'s str),
    /// The bytes of a topic that this broker has sent to consumers.
    BytesOut(&'s str),
    /// The sum of a group's committed offsets in a topic.
    Committed {
        /// The group id.
        group: &'s str,
        /// The topic's id.
        topic: &'s str,
    },
}

/// Milliseconds and totals, by a keyed hash of the series: a group id may have 32 KB.
#[derive(Default)]
pub(super) struct Counters(HashMap<u64, VecDeque<(i64, u64)>>);

impl Counters {
    pub(super) fn add(&mut self, series: Series<'_>, at_ms: i64, total: u64) {
        let count = self.0.len() as i64;
        let key = self.0.hasher().hash_one(series);
        if count >= POINTS_MAX / 3 && !self.0.contains_key(&key) {
            return;
        }
        let points = self.0.entry(key).or_default();
        // The wall clock may have been set back.
        points.truncate(points.partition_point(|point| point.0 < at_ms));
        let last_step = points.len().checked_sub(2).map(|at| points[at + 1].0 - points[at].0);
        if last_step.is_some_and(|step| step < SPAN_MS * count / POINTS_MAX) {
            points.pop_back();
        }
        points.push_back((at_ms, total));
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        self.0.retain(|_, points| {
            points.drain(..points.partition_point(|point| point.0 < now_ms - SPAN_MS));
            !points.is_empty()
        });
    }

    /// The growth per second up to each point. A counter that falls, as after a reset, has none.
    pub(super) fn rates(&self, series: Series<'_>) -> Vec<(i64, f64)> {
        let points = self.0.get(&self.0.hasher().hash_one(series)).into_iter().flatten();
        let rate = |(old, new): (&(i64, u64), &(i64, u64))| {
            (new.0, new.1.saturating_sub(old.1) as f64 * 1000.0 / (new.0 - old.0) as f64)
        };
        points.clone().zip(points.skip(1)).map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_series_keep_the_hour_with_fewer_points() {
        let mut counters = Counters::default();
        let topics = Vec::from_iter((0..7000).map(|id| id.to_string()));
        for second in (0..=7200).step_by(5) {
            let sampled = if second % 1800 == 0 { &topics[..] } else { &topics[..1] };
            for topic in sampled {
                counters.add(Series::Records(topic), second * 1000, second as u64 * 3);
            }
        }
        counters.expire(2 * SPAN_MS);
        let rates = counters.rates(Series::Records("0"));
        assert_eq!(rates, Vec::from_iter((37..=72).map(|step| (step * 100_000, 3.0))));
        counters.expire(3 * SPAN_MS + 1);
        assert!(counters.0.is_empty());
    }

    #[test]
    fn neither_a_reset_nor_the_clock_makes_a_rate_negative() {
        let mut counters = Counters::default();
        for (at_ms, total) in [(0, 9), (2000, 0), (9000, 1), (4000, 1), (4000, 1)] {
            counters.add(Series::Records("t"), at_ms, total);
        }
        assert_eq!(counters.rates(Series::Records("t")), [(2000, 0.0), (4000, 0.5)]);
    }
}
