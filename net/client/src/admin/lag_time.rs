//! Lag in time: how long the oldest record that a group has not consumed has been waiting.
//!
//! Kafka's protocol tells the time of an offset only with its record, so that record is fetched.
//! Transaction markers, aborted records and the gaps of compaction wait for nobody, and are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use config::units;

use super::{Admin, Each, Error, FetchOptions, Fetched, Lag, OffsetSpec, TopicPartition};

/// How far a producer's clock may be ahead, in milliseconds, before its timestamps count as wrong.
const SKEW_MS_MAX: i64 = 2_000;
/// The bytes that the first fetch asks of a partition. Each miss multiplies them by 8.
const FIRST_FETCH_BYTES: i32 = 4 << 10;
/// Most bytes of one round of fetches, unless a single batch is larger.
const ROUND_BYTES_MAX: i32 = 16 << 20;
/// Most fetches of one backlog that bring nothing.
const MISSES_MAX: u32 = 10;
/// How long a leader may wait after a miss, as for a download from its bucket.
const MISS_WAIT: Duration = Duration::from_millis(250);

/// The offsets of one partition that a group has not consumed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backlog {
    /// The partition.
    pub id: TopicPartition,
    /// The committed offset; `None`: the group has none.
    pub from: Option<i64>,
    /// The high watermark; `None`: the leader did not tell.
    pub end: Option<i64>,
}

impl From<&Lag> for Backlog {
    fn from(lag: &Lag) -> Backlog {
        let from = lag.end.filter(|_| lag.lag == Some(0)).unwrap_or(lag.committed);
        Backlog { id: lag.id.clone(), from: Some(from), end: lag.end }
    }
}

/// The first record of a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldestRecord {
    /// Its offset.
    pub offset: i64,
    /// Its time, in milliseconds since 1970.
    pub timestamp: i64,
}

/// Why a lag in time is not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownLag {
    /// The high watermark is unknown.
    #[error("the partition's leader does not respond, or the user may not describe the topic")]
    NoEnd,
    /// The partition has records, and the group has no offset in it.
    #[error("the group has not committed an offset")]
    NoCommit,
    /// The committed offset is below the log start offset.
    #[error("the next record was deleted before the group read it")]
    Deleted,
    /// See [`LagEffort::reads_bucket`].
    #[error("the next record is only in the bucket")]
    InBucket,
    /// Its producer set none.
    #[error("the next record has no timestamp")]
    NoTimestamp,
    /// Its producer's clock is ahead, or this machine's is behind.
    #[error("the next record's timestamp is in the future")]
    InFuture,
    /// See [`LagEffort::time_max`].
    #[error("the time ran out before the next record was read")]
    OutOfTime,
    /// The leader refused, or did not respond.
    #[error("the next record cannot be read: {0}")]
    Unreadable(Error),
}

/// The outcome of the search for a backlog's first record. `Ok(None)`: no record waits.
pub type Oldest = Result<Option<OldestRecord>, UnknownLag>;

/// The lag in time of one partition.
pub type LagTime = Result<Duration, UnknownLag>;

/// The limits of a search for the oldest records.
#[derive(Clone, Copy, Debug)]
pub struct LagEffort {
    /// No fetch begins later than this after the first one.
    pub time_max: Duration,
    /// Whether it may fetch records that a tiered topic has only in its bucket.
    pub reads_bucket: bool,
}

/// The age of a backlog's first record at `now_ms`, in milliseconds since 1970.
pub fn lag_time(oldest: &Oldest, now_ms: i64) -> LagTime {
    match oldest.clone()? {
        None => Ok(Duration::ZERO),
        Some(record) if record.timestamp <= 0 => Err(UnknownLag::NoTimestamp),
        Some(record) if record.timestamp - SKEW_MS_MAX > now_ms => Err(UnknownLag::InFuture),
        // Zero is kept for a backlog in which nothing waits.
        Some(record) => Ok(Duration::from_millis((now_ms - record.timestamp).max(1) as u64)),
    }
}

/// The longest lag in time of several partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LongestLag {
    known: Option<Duration>,
    has_unknown: bool,
}

impl LongestLag {
    /// Adds a partition; `None`: its lag is unknown.
    pub fn add(&mut self, time: Option<Duration>) {
        self.known = self.known.max(time);
        self.has_unknown |= time.is_none();
    }

    /// The lag, if there is a partition and that of each is known.
    pub fn exact(self) -> Option<Duration> {
        self.known.filter(|_| !self.has_unknown)
    }

    /// The lag in words, with `at_least` before a mere lower bound. `None`: nothing is known.
    pub fn text(self, at_least: &str) -> Option<String> {
        match (self.known?, self.has_unknown) {
            (Duration::ZERO, true) => None,
            (Duration::ZERO, false) => Some("0 s".into()),
            (time, true) => Some(format!("{at_least} {}", units::duration(time))),
            (time, false) => Some(units::duration(time)),
        }
    }
}

impl<'t> FromIterator<&'t LagTime> for LongestLag {
    fn from_iter<I: IntoIterator<Item = &'t LagTime>>(times: I) -> LongestLag {
        let mut longest = LongestLag::default();
        times.into_iter().for_each(|time| longest.add(time.as_ref().ok().copied()));
        longest
    }
}

/// The state of the search in one backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Search {
    next: i64,
    end: i64,
    stage: Stage,
}

/// The searches of one stage can share a fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stage {
    /// The fetches that have brought nothing.
    misses: u32,
    /// It has reached an open transaction, whose records wait like any others.
    reads_uncommitted: bool,
    /// Tells the searches of one partition apart, since a fetch names a partition only once.
    rank: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Fetch(Search),
    Done(Oldest),
}

impl Stage {
    fn partition_bytes(self) -> i32 {
        (i64::from(FIRST_FETCH_BYTES) << (3 * self.misses)).min(ROUND_BYTES_MAX.into()) as i32
    }
}

impl Search {
    /// `start` is the log start offset, and `readable` the first offset that may be fetched.
    fn begin(from: Option<i64>, end: i64, start: i64, readable: i64) -> Step {
        Step::Done(match from {
            _ if start >= end => Ok(None),
            None => Err(UnknownLag::NoCommit),
            Some(from) if from < start => Err(UnknownLag::Deleted),
            Some(from) if from < readable => Err(UnknownLag::InBucket),
            Some(next) => return Step::Fetch(Search { next, end, stage: Stage::default() }),
        })
    }

    fn advance(mut self, fetched: &Fetched) -> Step {
        if let Some(record) = fetched.records.first() {
            let record = OldestRecord { offset: record.offset, timestamp: record.timestamp };
            return Step::Done(Ok(Some(record).filter(|it| it.offset < self.end)));
        }
        if fetched.next >= self.end {
            return Step::Done(Ok(None));
        }
        if fetched.next >= fetched.end && !self.stage.reads_uncommitted {
            self.stage.reads_uncommitted = true;
        } else if fetched.next == self.next {
            self.stage.misses += 1;
        }
        if self.stage.misses == MISSES_MAX {
            let error = Error::Unreached("its leader sends no records".into());
            return Step::Done(Err(UnknownLag::Unreadable(error)));
        }
        Step::Fetch(Search { next: fetched.next, ..self })
    }
}

impl Admin {
    /// Leaves out the partitions that are known to be empty. A group that has no offset in one of the others has an unknown lag.
    pub fn unless_empty(&mut self, mut ids: Vec<TopicPartition>) -> Vec<TopicPartition> {
        let [starts, ends] = [super::OffsetSpec::Earliest, super::OffsetSpec::Latest]
            .map(|spec| self.offsets(&ids, spec).unwrap_or_default());
        ids.retain(|id| !matches!((starts.get(id), ends.get(id)), (Some(Ok(start)), Some(Ok(end))) if start >= end));
        ids
    }

    /// The lag in time of each backlog, by this machine's clock.
    pub fn lag_times(&mut self, backlogs: &[Backlog], effort: LagEffort) -> Vec<LagTime> {
        // The ends are known already, so no record in question is younger than this.
        let now_ms = units::now();
        self.oldest_records(backlogs, effort).iter().map(|it| lag_time(it, now_ms)).collect()
    }

    /// The first record of each backlog. Where offsets are left, it needs the right to read the topic.
    pub fn oldest_records(&mut self, backlogs: &[Backlog], effort: LagEffort) -> Vec<Oldest> {
        let is_open = |it: &&Backlog| it.end.is_some_and(|end| it.from.unwrap_or(0) < end);
        let open = Vec::from_iter(BTreeSet::from_iter(backlogs.iter().filter(is_open)));
        let found = self.search(&open, effort);
        let of = |backlog: &Backlog| match (open.binary_search(&backlog), &found) {
            (Ok(at), Ok(found)) => found[at].clone(),
            (Ok(_), Err(error)) => Err(UnknownLag::Unreadable(error.clone())),
            (Err(_), _) => backlog.end.map(|_| None).ok_or(UnknownLag::NoEnd),
        };
        backlogs.iter().map(of).collect()
    }

    /// Searches sorted backlogs. Small fetches come first, so that large batches delay no others.
    fn search(&mut self, backlogs: &[&Backlog], effort: LagEffort) -> super::Result<Vec<Oldest>> {
        let mut found = vec![Err(UnknownLag::OutOfTime); backlogs.len()];
        let mut steps = Vec::from_iter(self.first_steps(backlogs, effort)?.into_iter().enumerate());
        let mut stages: BTreeMap<Stage, Vec<(usize, Search)>> = BTreeMap::new();
        let began = Instant::now();
        loop {
            for (at, step) in steps.drain(..) {
                match step {
                    Step::Fetch(search) => {
                        stages.entry(search.stage).or_default().push((at, search))
                    }
                    Step::Done(oldest) => found[at] = oldest,
                }
            }
            let next = stages.pop_first().filter(|_| began.elapsed() < effort.time_max);
            let Some((stage, mut searches)) = next else { return Ok(found) };
            let fitting = (ROUND_BYTES_MAX / stage.partition_bytes()) as usize;
            let round = searches.split_off(searches.len().saturating_sub(fitting));
            if !searches.is_empty() {
                stages.insert(stage, searches);
            }
            let from = round.iter().map(|(at, search)| (backlogs[*at].id.clone(), search.next));
            let options = FetchOptions {
                bytes_max: ROUND_BYTES_MAX,
                records_max: 1,
                wait: if stage.misses == 0 { Duration::ZERO } else { MISS_WAIT },
                read_committed: !stage.reads_uncommitted,
            };
            let fetched =
                self.fetch_limited(&from.collect(), options, |_| stage.partition_bytes())?;
            steps.extend(round.into_iter().map(|(at, search)| match &fetched[&backlogs[at].id] {
                Ok(fetched) => (at, search.advance(fetched)),
                Err(error) => (at, Step::Done(Err(UnknownLag::Unreadable(error.clone())))),
            }));
        }
    }

    fn first_steps(
        &mut self,
        backlogs: &[&Backlog],
        effort: LagEffort,
    ) -> super::Result<Vec<Step>> {
        let partitions = || backlogs.chunk_by(|a, b| a.id == b.id);
        let ids = Vec::from_iter(partitions().map(|same| same[0].id.clone()));
        let starts = self.offsets(&ids, OffsetSpec::Earliest)?;
        let local_starts = match effort.reads_bucket {
            true => Each::new(),
            false => self.offsets(&ids, OffsetSpec::EarliestLocal)?,
        };
        let first_step = |(rank, backlog): (usize, &&Backlog)| {
            let start = &starts[&backlog.id];
            let step = match (start, local_starts.get(&backlog.id).unwrap_or(start), backlog.end) {
                (Ok(start), Ok(readable), Some(end)) => {
                    Search::begin(backlog.from, end, *start, *readable)
                }
                (Err(error), ..) | (_, Err(error), _) => {
                    Step::Done(Err(UnknownLag::Unreadable(error.clone())))
                }
                (.., None) => Step::Done(Err(UnknownLag::NoEnd)),
            };
            match step {
                Step::Fetch(it) => Step::Fetch(Search { stage: Stage { rank, ..it.stage }, ..it }),
                done => done,
            }
        };
        Ok(partitions().flat_map(|same| same.iter().enumerate()).map(first_step).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::Record;

    const SEARCH: Search =
        Search { next: 5, end: 9, stage: Stage { misses: 0, reads_uncommitted: false, rank: 0 } };

    #[test]
    fn a_timestamp_that_cannot_be_right_gives_no_figure() {
        let at = |timestamp| lag_time(&Ok(Some(OldestRecord { offset: 0, timestamp })), 10_000);
        assert_eq!([4_000, 11_000].map(at), [6_000, 1].map(|it| Ok(Duration::from_millis(it))));
        assert_eq!([13_000, i64::MAX].map(at), [const { Err(UnknownLag::InFuture) }; 2]);
        assert_eq!([-1, i64::MIN].map(at), [const { Err(UnknownLag::NoTimestamp) }; 2]);
        assert_eq!(lag_time(&Ok(None), 10_000), Ok(Duration::ZERO));
    }

    #[test]
    fn one_unknown_partition_leaves_a_lower_bound() {
        let (zero, minute) = (Ok(Duration::ZERO), Ok(Duration::from_secs(60)));
        let unknown = Err(UnknownLag::NoEnd);
        let of = |times: &[&LagTime]| {
            let longest = LongestLag::from_iter(times.iter().copied());
            (longest.exact().map(|it| it.as_secs()), longest.text("≥"))
        };
        assert_eq!(of(&[&zero, &minute]), (Some(60), Some("1 min".into())));
        assert_eq!(of(&[&unknown, &minute]), (None, Some("≥ 1 min".into())));
        assert_eq!([of(&[&zero, &unknown]), of(&[])], [(None, None), (None, None)]);
    }

    #[test]
    fn only_an_offset_that_may_be_read_is_fetched() {
        let begin = |from, start, readable| Search::begin(from, 9, start, readable);
        assert_eq!(begin(Some(5), 5, 5), Step::Fetch(SEARCH));
        assert_eq!(begin(Some(5), 6, 6), Step::Done(Err(UnknownLag::Deleted)));
        assert_eq!(begin(Some(5), 0, 6), Step::Done(Err(UnknownLag::InBucket)));
        assert_eq!(begin(None, 0, 0), Step::Done(Err(UnknownLag::NoCommit)));
        assert_eq!(begin(Some(5), 9, 9), Step::Done(Ok(None)));
    }

    #[test]
    fn a_search_passes_markers_and_enters_an_open_transaction() {
        let nothing = |next, end| SEARCH.advance(&Fetched { records: Vec::new(), next, end });
        assert_eq!(nothing(9, 9), Step::Done(Ok(None)));
        assert_eq!(nothing(7, 9), Step::Fetch(Search { next: 7, ..SEARCH }));
        let stage = Stage { reads_uncommitted: true, ..SEARCH.stage };
        assert_eq!(nothing(7, 7), Step::Fetch(Search { next: 7, stage, ..SEARCH }));
        let records = vec![Record { offset: 9, ..Record::default() }];
        assert_eq!(SEARCH.advance(&Fetched { records, next: 10, end: 10 }), Step::Done(Ok(None)));
    }

    #[test]
    fn a_leader_that_sends_nothing_is_asked_for_more_and_then_given_up() {
        let (mut step, mut kibibytes) = (Step::Fetch(SEARCH), Vec::new());
        while let Step::Fetch(search) = step {
            kibibytes.push(search.stage.partition_bytes() >> 10);
            step = search.advance(&Fetched { records: Vec::new(), next: 5, end: 9 });
        }
        assert_eq!(kibibytes[..6], [4, 32, 256, 2048, 16_384, 16_384]);
        assert!(matches!(step, Step::Done(Err(UnknownLag::Unreadable(_)))));
    }
}
