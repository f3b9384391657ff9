//! Turns samples of offsets into lag, stalls and history. It does no IO and asks no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use client::admin::{Backlog, LongestLag, TopicPartition};
use engine::ids::TopicId;

/// Most groups with a history.
const HISTORIES_MAX: usize = 1000;
/// Most points of one group: an hour at the shortest interval.
const POINTS_MAX: usize = 720;
/// How long a history outlives its last point, in milliseconds.
const ABSENCE_MS_MAX: i64 = 600_000;

/// A group's lag at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// Milliseconds since 1970.
    pub at_ms: i64,
    /// Records behind, over all partitions with a committed offset.
    pub lag: u64,
}

/// One group in one sample.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupLag {
    /// The group id.
    pub name: String,
    /// Whether this broker coordinates it.
    pub is_own: bool,
    /// Whether it has members.
    pub is_active: bool,
    /// By topic.
    pub topics: BTreeMap<String, TopicLag>,
    /// Only for a share group that this broker coordinates.
    pub share: Option<ShareSample>,
}

/// A share group in one sample.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShareSample {
    /// Its number of members.
    pub members: usize,
    /// The records that they hold.
    pub in_flight: i64,
    /// Of the partitions that a record holds back, the one with most lag; and that record's offset.
    pub blocked_by: Option<(String, i64)>,
}

impl GroupLag {
    /// Records behind, over all topics.
    pub(crate) fn lag(&self) -> u64 {
        self.topics.values().fold(0, |sum, topic| sum.saturating_add(topic.lag))
    }
}

/// One group on the partitions of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLag {
    /// Records between the committed offsets and the high watermarks.
    pub lag: u64,
    /// The sum of the committed offsets.
    pub committed: u64,
    /// The longest time for which a partition has had lag and the same committed offset.
    pub stalled: Duration,
    /// The longest wait of a record. It is measured only for this broker's groups.
    pub time: LongestLag,
}

/// One group in one partition.
pub(super) struct Position {
    pub id: TopicPartition,
    pub topic_id: TopicId,
    pub committed: i64,
    /// The high watermark.
    pub end: i64,
    /// The offsets that the group has yet to consume, and that the log still has.
    pub lag: u64,
    /// Whether the committed offset is below the log start offset.
    pub is_below_start: bool,
    /// How long the oldest unconsumed record has waited, if that is known.
    pub time: Option<Duration>,
}

impl Position {
    pub(super) fn backlog(&self) -> Backlog {
        Backlog { id: self.id.clone(), from: Some(self.committed), end: Some(self.end) }
    }

    /// In the topic `t`, from the committed offset to the high watermark.
    #[cfg(test)]
    pub(super) fn of_test(partition: i32, offsets: std::ops::Range<i64>) -> Position {
        Position {
            id: TopicPartition::new("t", partition),
            topic_id: TopicId::from_bytes([1; 16]),
            committed: offsets.start,
            end: offsets.end,
            lag: offsets.count() as u64,
            is_below_start: false,
            time: None,
        }
    }
}

/// Since when each lagging offset has stood still, by a hash of group, partition and offset.
#[derive(Default)]
pub(super) struct Stalls(HashMap<u64, Instant>);

impl Stalls {
    /// Fills in the topics of each group. The group with most lag comes first.
    pub(super) fn sum_up(
        &mut self,
        sample: Vec<(GroupLag, Vec<Position>)>,
        now: Instant,
    ) -> Vec<GroupLag> {
        let (mut stalls, mut groups) = (HashMap::with_hasher(self.0.hasher().clone()), Vec::new());
        for (mut group, positions) in sample {
            for Position { id, committed, lag, time, .. } in positions {
                let key =
                    stalls.hasher().hash_one((&group.name, &id.topic, id.partition, committed));
                let sum = group.topics.entry(id.topic).or_default();
                sum.time.add(time);
                sum.lag = sum.lag.saturating_add(lag);
                sum.committed = sum.committed.saturating_add(committed.max(0) as u64);
                // Many clients never commit past the marker that ends the last transaction.
                if lag > 1 {
                    let since = self.0.get(&key).copied().unwrap_or(now);
                    stalls.insert(key, since);
                    sum.stalled = sum.stalled.max(now.duration_since(since));
                }
            }
            groups.push(group);
        }
        self.0 = stalls;
        groups.sort_by_cached_key(|group| Reverse(group.lag()));
        groups
    }
}

/// The recent points of each group.
#[derive(Default)]
pub(super) struct History(BTreeMap<String, VecDeque<Point>>);

impl History {
    /// Adds a sample. Free places go to the groups that come first.
    pub(super) fn add(&mut self, groups: &[GroupLag], at_ms: i64) {
        let is_recent = |last: &Point| (0..=ABSENCE_MS_MAX).contains(&(at_ms - last.at_ms));
        self.0.retain(|_, points| points.back().is_some_and(is_recent));
        for group in groups {
            if self.0.len() < HISTORIES_MAX || self.0.contains_key(&group.name) {
                let points = self.0.entry(group.name.clone()).or_default();
                if points.len() == POINTS_MAX {
                    points.pop_front();
                }
                points.push_back(Point { at_ms, lag: group.lag() });
            }
        }
    }

    /// The points of one group, the oldest first.
    pub(super) fn of(&self, group: &str) -> Vec<Point> {
        self.0.get(group).into_iter().flatten().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_partition_shows_while_the_others_advance() {
        let (mut stalls, start) = (Stalls::default(), Instant::now());
        let mut at = |seconds, offsets: [(i64, i64); 2]| {
            let positions = (0..).zip(offsets).map(|(at, it)| Position::of_test(at, it.0..it.1));
            let sample = vec![(GroupLag::default(), positions.collect())];
            let sum = stalls.sum_up(sample, start + Duration::from_secs(seconds))[0].topics["t"];
            (sum.lag, sum.stalled.as_secs())
        };
        assert_eq!(at(0, [(5, 6), (0, 10)]), (11, 0));
        assert_eq!(at(10, [(5, 9), (10, 20)]), (14, 0), "a marker alone was no stall");
        assert_eq!(at(30, [(5, 9), (20, 30)]), (14, 20));
        assert_eq!(at(40, [(6, 9), (i64::MAX, 30)]), (3, 0));
    }

    #[test]
    fn history_is_bounded_and_forgets_groups_that_are_gone() {
        let group = |n: usize| GroupLag { name: n.to_string(), ..GroupLag::default() };
        let mut history = History::default();
        history.add(&Vec::from_iter((0..=HISTORIES_MAX).map(group)), 0);
        (1..=POINTS_MAX).for_each(|at| history.add(&[group(0)], at as i64));
        let points = history.of("0");
        assert_eq!(
            (history.0.len(), points.len(), points[0].at_ms),
            (HISTORIES_MAX, POINTS_MAX, 1)
        );
        history.add(&[], ABSENCE_MS_MAX + 1);
        assert_eq!(history.0.len(), 1);
    }
}
