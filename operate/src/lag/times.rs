//! The lag in time of sampled offsets, with few reads. It asks no clock, and its caller reads.
//!
//! The record at an offset that stands still is remembered. A tiered topic's bucket is read once
//! for such an offset, and once in [`BUCKET_INTERVAL`] for one that moves. Groups that keep up move
//! in every sample, so they get little time; the samples alone bound their lag closely enough.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::{Duration, Instant};

use client::admin::{Backlog, Error, LagEffort, Oldest, UnknownLag, lag_time};

use super::arrivals::Arrivals;
use super::track::Position;

/// A record is recent if the samples prove that it has waited for no longer than this.
const RECENT_MAX: Duration = Duration::from_secs(30);
/// The effort for recent records.
const RECENT: LagEffort = LagEffort { time_max: Duration::from_millis(20), reads_bucket: false };
/// Most recent records that one sample tries to read.
const RECENT_READS_MAX: usize = 500;
/// The effort for the other offsets that have moved since the last sample.
const MOVED: LagEffort = LagEffort { time_max: Duration::from_secs(3), reads_bucket: false };
/// The effort for remembered records, which compaction or an abort may have removed.
const RECHECK: LagEffort = LagEffort { time_max: Duration::from_millis(200), reads_bucket: false };
/// The effort for the records that are only in the bucket.
const BUCKET: LagEffort = LagEffort { time_max: Duration::from_secs(2), reads_bucket: true };
/// The age at which a remembered record is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Most remembered records that one sample checks again.
const RECHECKS_MAX: usize = 5_000;
/// For so long, a group that moves through the bucket keeps the lag that was last measured.
const BUCKET_INTERVAL: Duration = Duration::from_secs(300);

/// The time of a sample.
#[derive(Clone, Copy)]
pub(super) struct SampleTime {
    /// Before its first offset was read.
    pub begun: Instant,
    /// After its last offset was read.
    pub now: Instant,
    /// `now` in milliseconds since 1970.
    pub now_ms: i64,
}

/// The last search for one group's oldest record in one partition.
struct Reading {
    offsets: Range<i64>,
    oldest: Oldest,
    /// When it was read, in milliseconds since 1970.
    read_ms: i64,
    checked: Instant,
    is_from_bucket: bool,
}

impl Reading {
    fn new(position: &Position, oldest: Oldest, time: SampleTime) -> Reading {
        let (offsets, read_ms) = (position.committed..position.end, time.now_ms);
        Reading { offsets, oldest, read_ms, checked: time.now, is_from_bucket: false }
    }

    /// Whether it is about the same backlog. New records matter only where none was waiting.
    fn covers(&self, position: &Position) -> bool {
        self.offsets.start == position.committed
            && (self.offsets.end == position.end || self.oldest != Ok(None))
    }

    /// Whether it spares a read of the bucket.
    fn spares_bucket(&self, position: &Position, now_ms: i64) -> bool {
        let is_recent = u128::from(now_ms.abs_diff(self.read_ms)) < BUCKET_INTERVAL.as_millis();
        (self.covers(position) && self.oldest.is_ok()) || (self.is_from_bucket && is_recent)
    }
}

/// The readings and arrivals that are kept from one sample to the next.
#[derive(Default)]
pub(super) struct LagTimes {
    hasher: RandomState,
    /// By a hash of group and partition.
    readings: HashMap<u64, Reading>,
    arrivals: Arrivals,
}

/// A position with lag, while it is measured.
struct Lagging<'p> {
    key: u64,
    position: &'p mut Position,
    reading: Option<Reading>,
    /// The longest that its record can have waited, if that is recent.
    recent: Option<Duration>,
}

impl Lagging<'_> {
    fn current(&self) -> Option<&Reading> {
        self.reading.as_ref().filter(|it| it.covers(self.position))
    }

    /// Takes the outcome of a search. Returns whether the bucket has to be read.
    fn update(&mut self, oldest: Oldest, effort: LagEffort, time: SampleTime) -> bool {
        match oldest {
            Err(UnknownLag::OutOfTime) if self.current().is_some() => {}
            Err(UnknownLag::OutOfTime) => self.reading = None,
            Err(UnknownLag::InBucket) => {
                self.reading.take_if(|it| !it.spares_bucket(self.position, time.now_ms));
                let Some(reading) = &mut self.reading else { return true };
                reading.checked = time.now;
            }
            oldest => {
                let reading = Reading::new(self.position, oldest, time);
                self.reading = Some(Reading { is_from_bucket: effort.reads_bucket, ..reading });
            }
        }
        false
    }
}

impl LagTimes {
    /// Sets the `time` of each group's positions where it can be found out. Returns the error of
    /// one record that could not be read.
    pub(super) fn measure(
        &mut self,
        positions: Vec<(&str, &mut Position)>,
        time: SampleTime,
        read: impl FnMut(&[Backlog], LagEffort) -> Vec<Oldest>,
    ) -> Option<Error> {
        let (mut lagging, mut partitions) = (Vec::new(), HashMap::new());
        for (group, position) in positions {
            let partition = self.partition_key(position);
            let offsets = partitions.entry(partition).or_insert(position.committed..position.end);
            *offsets = offsets.start.min(position.committed)..offsets.end.max(position.end);
            if position.lag == 0 {
                position.time = Some(Duration::ZERO);
            } else if !position.is_below_start {
                let key = self.hasher.hash_one((group, partition));
                let most =
                    self.arrivals.bound(partition, position.committed, Duration::MAX, time.now);
                let recent = Some(most).filter(|most| *most <= RECENT_MAX);
                lagging.push(Lagging {
                    key,
                    position,
                    reading: self.readings.remove(&key),
                    recent,
                });
            }
        }
        self.arrivals.add(&partitions, time.begun..time.now);
        read_due(&mut lagging, time, read);

        self.readings.clear();
        let mut failure = None;
        for Lagging { key, position, reading, recent } in lagging {
            let Some(reading) = reading else {
                position.time = recent;
                continue;
            };
            position.time = self.waited(position, &reading, time);
            if let Err(UnknownLag::Unreadable(error)) = &reading.oldest {
                failure.get_or_insert_with(|| error.clone().of(&position.id));
            }
            self.readings.insert(key, reading);
        }
        failure
    }

    fn partition_key(&self, position: &Position) -> u64 {
        self.hasher.hash_one((position.topic_id, position.id.partition))
    }

    fn waited(&self, position: &Position, reading: &Reading, time: SampleTime) -> Option<Duration> {
        let (offset, at_ms) = match (&reading.oldest, reading.covers(position)) {
            (Ok(None), true) => return Some(Duration::ZERO),
            (Ok(Some(record)), true) => (record.offset, time.now_ms),
            (Ok(Some(_)), false) => (position.committed, reading.read_ms),
            _ => return None,
        };
        let claimed = lag_time(&reading.oldest, at_ms).ok()?;
        Some(self.arrivals.bound(self.partition_key(position), offset, claimed, time.now))
    }
}

/// Reads for the offsets that have moved, then for the oldest readings, and last from the bucket.
fn read_due(
    lagging: &mut [Lagging<'_>],
    time: SampleTime,
    mut read: impl FnMut(&[Backlog], LagEffort) -> Vec<Oldest>,
) {
    let checked = |at: &usize| lagging[*at].current().map(|it| it.checked);
    let (moved, mut stale): (Vec<_>, Vec<_>) =
        (0..lagging.len()).partition(|at| checked(at).is_none());
    let (mut recent, moved): (Vec<_>, Vec<_>) =
        moved.into_iter().partition(|&at| lagging[at].recent.is_some());
    let unread = recent.split_off(recent.len().min(RECENT_READS_MAX));
    stale.retain(|at| checked(at).is_some_and(|it| time.now - it >= RECHECK_INTERVAL));
    stale.sort_by_key(checked);
    stale.truncate(RECHECKS_MAX);
    unread.into_iter().for_each(|at| lagging[at].reading = None);
    let mut pass = |due: Vec<usize>, effort| {
        let backlogs = Vec::from_iter(due.iter().map(|&at| lagging[at].position.backlog()));
        let mut in_bucket = Vec::new();
        for (at, oldest) in due.into_iter().zip(read(&backlogs, effort)) {
            if lagging[at].update(oldest, effort, time) {
                in_bucket.push(at);
            }
        }
        in_bucket
    };
    let in_bucket = [pass(moved, MOVED), pass(recent, RECENT), pass(stale, RECHECK)].concat();
    pass(in_bucket, BUCKET);
}

#[cfg(test)]
mod tests {
    use client::admin::OldestRecord;

    use super::*;

    const START_MS: i64 = 1_000_000_000;

    /// Samples one group on one partition.
    struct Sampler {
        times: LagTimes,
        start: Instant,
        /// The reads so far, without and with the bucket.
        reads: [usize; 2],
    }

    impl Sampler {
        fn new() -> Sampler {
            Sampler { times: LagTimes::default(), start: Instant::now(), reads: [0; 2] }
        }

        /// The lag in seconds. `log` has the outcomes of a read without and with the bucket.
        fn at(&mut self, second: u64, offsets: Range<i64>, log: [Oldest; 2]) -> Option<u64> {
            let now = self.start + Duration::from_secs(second);
            let time = SampleTime { begun: now, now, now_ms: START_MS + second as i64 * 1000 };
            let mut position = Position::of_test(0, offsets);
            self.times.measure(vec![("g", &mut position)], time, |backlogs, effort| {
                let tier = usize::from(effort.reads_bucket);
                self.reads[tier] += backlogs.len();
                vec![log[tier].clone(); backlogs.len()]
            });
            position.time.map(|it| it.as_secs())
        }
    }

    fn record(offset: i64, second: i64) -> Oldest {
        Ok(Some(OldestRecord { offset, timestamp: START_MS + second * 1000 }))
    }

    fn local(oldest: Oldest) -> [Oldest; 2] {
        [oldest.clone(), oldest]
    }

    fn tiered(oldest: Oldest) -> [Oldest; 2] {
        [Err(UnknownLag::InBucket), oldest]
    }

    #[test]
    fn an_offset_that_stands_still_is_read_once_a_minute() {
        let mut sampler = Sampler::new();
        assert_eq!(sampler.at(0, 3..9, local(record(3, -500))), Some(500));
        assert_eq!(sampler.at(55, 3..12, local(record(3, -500))), Some(555));
        assert_eq!(sampler.reads, [1, 0]);
        assert_eq!(sampler.at(60, 3..12, local(record(7, -100))), Some(160), "3 is compacted");
        assert_eq!(sampler.at(65, 4..12, local(Err(UnknownLag::OutOfTime))), None);
        assert_eq!(sampler.at(70, 12..12, local(Err(UnknownLag::NoEnd))), Some(0));
    }

    #[test]
    fn a_record_behind_an_old_marker_has_waited_only_since_it_came() {
        let mut sampler = Sampler::new();
        assert_eq!(sampler.at(0, 3..4, local(Ok(None))), Some(0));
        assert_eq!(sampler.at(86_400, 3..4, local(Ok(None))), Some(0));
        assert_eq!(sampler.at(86_405, 3..5, local(record(4, 86_403))), Some(2));
        assert_eq!(sampler.at(86_410, 5..6, local(record(5, -9_000))), Some(5), "a slow clock");
    }

    #[test]
    fn a_recent_record_that_is_not_read_has_the_bound_of_the_samples() {
        let (mut sampler, unread) = (Sampler::new(), || local(Err(UnknownLag::OutOfTime)));
        assert_eq!(sampler.at(0, 3..9, unread()), None);
        assert_eq!(sampler.at(5, 9..20, unread()), Some(5));
        assert_eq!(sampler.at(10, 15..30, unread()), Some(10));
        assert_eq!(sampler.at(40, 16..40, unread()), None);
    }

    #[test]
    fn the_bucket_is_read_rarely() {
        let mut sampler = Sampler::new();
        for second in (0..=3600).step_by(5) {
            assert_eq!(sampler.at(second, 3..999, tiered(record(3, -500))), Some(500 + second));
        }
        assert_eq!(sampler.reads[1], 1);
        assert_eq!(sampler.at(3605, 4..999, tiered(record(4, -400))), Some(4005));
        assert_eq!(sampler.at(3610, 5..999, tiered(record(5, -300))), Some(4005));
        assert_eq!(sampler.at(3905, 6..999, tiered(record(6, -200))), Some(4105));
        assert_eq!(sampler.reads[1], 3);
    }
}
