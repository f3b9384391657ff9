//! The state of a broker's disks and logs, as its heartbeats carry it.
//!
//! A report follows the heartbeat's bytes, where older controllers do not look. The controller keeps each broker's last
//! one as volatile state: a new controller has them all after one round of heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

use crate::quorum::layout::{after_seal, seal, unseal};
use crate::records::plain::{Plain, layout};

const MAGIC: &[u8; 4] = b"RBch";
const VERSION: u32 = 1;

/// The progress of a log directory, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DirState {
    /// It completes writes.
    #[default]
    Healthy,
    /// It was stalled or full a short while ago, and does not get its leaderships back yet.
    Recovering,
    /// A write has lately taken half the stall timeout. It may be about to stall, and takes nothing over.
    Lagging,
    /// Only its reserve is free. Other replicas lead.
    Full,
    /// It has completed no write for the stall timeout. It leaves the ISRs.
    Stalled,
}

/// A log directory that is not healthy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirReport {
    /// Its state.
    pub state: DirState,
    /// Its partitions; `None`: all of the broker's.
    pub partitions: Option<Vec<TopicPartition>>,
}

/// The offsets and the last leader epochs of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// Its first offset.
    pub start: Offset,
    /// The offset behind its last record.
    pub end: Offset,
    /// Its newest epochs, each with its end, the oldest first.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// A replica of a partition without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    /// The leader epoch in which the partition has no leader.
    pub leader_epoch: LeaderEpoch,
    /// `None` if it cannot be opened, or lacks records.
    pub log: Option<LogEnd>,
    /// No crash has come since it was last in sync.
    pub is_proven: bool,
    /// The broker has waited long enough for the other replicas.
    pub is_overdue: bool,
}

/// The report of one heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The broker.
    pub broker: BrokerId,
    /// Its uptime session.
    pub epoch: BrokerEpoch,
    /// Its directories that are not healthy.
    pub dirs: Vec<DirReport>,
    /// Its replicas of partitions without a leader.
    pub logs: BTreeMap<TopicPartition, LogReport>,
}

layout! {
    struct ReportV1 of Report {
        broker: i32,
        epoch: i64,
        dirs: Vec<DirReportV1>,
        logs: Vec<(([u8; 16], i32), LogReportV1)>,
    }

    struct DirReportV1 of DirReport {
        state: DirStateV1,
        partitions: Option<Vec<([u8; 16], i32)>>,
    }

    enum DirStateV1 of DirState {
        Healthy,
        Recovering,
        Lagging,
        Full,
        Stalled,
    }

    struct LogReportV1 of LogReport {
        leader_epoch: i32,
        log: Option<LogEndV1>,
        is_proven: bool,
        is_overdue: bool,
    }

    struct LogEndV1 of LogEnd {
        start: i64,
        end: i64,
        epochs: Vec<(i32, i64)>,
    }
}

impl DirState {
    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            DirState::Healthy => "healthy",
            DirState::Recovering => "recovering",
            DirState::Lagging => "lagging",
            DirState::Full => "full",
            DirState::Stalled => "stalled",
        }
    }
}

impl DirReport {
    /// A directory with these partitions, or with all.
    pub fn new(state: DirState, partitions: Option<BTreeSet<TopicPartition>>) -> DirReport {
        DirReport { state, partitions: partitions.map(Vec::from_iter) }
    }
}

impl LogEnd {
    /// A log whose `epochs` come with their first offsets, the oldest first.
    pub fn new(offsets: std::ops::Range<Offset>, epochs: &[(LeaderEpoch, Offset)]) -> LogEnd {
        let ends = epochs.iter().skip(1).map(|(_, start)| *start).chain([offsets.end]);
        let epochs = epochs.iter().map(|(epoch, _)| *epoch).zip(ends).collect();
        LogEnd { start: offsets.start, end: offsets.end, epochs }
    }

    /// Of two logs that had all committed records, the greater one still has them if either does.
    pub(super) fn rank(&self) -> (Option<LeaderEpoch>, Offset) {
        (self.epochs.last().map(|(epoch, _)| *epoch), self.end)
    }

    /// Whether it has all records of `other` and more, and none that `other` has deleted.
    pub(super) fn extends(&self, other: &LogEnd) -> bool {
        let reaches = |(epoch, end): &(LeaderEpoch, Offset)| {
            self.epochs.iter().any(|own| own.0 == *epoch && own.1 >= *end)
        };
        self.end > other.end && self.start >= other.start && other.epochs.last().is_none_or(reaches)
    }
}

impl LogReport {
    /// The report of a broker that still waits for the others.
    pub fn new(leader_epoch: LeaderEpoch, log: Option<LogEnd>, is_proven: bool) -> LogReport {
        LogReport { leader_epoch, log, is_proven, is_overdue: false }
    }
}

impl Report {
    /// The report of a broker that is well.
    pub fn new(broker: BrokerId, epoch: BrokerEpoch) -> Report {
        Report { broker, epoch, dirs: Vec::new(), logs: BTreeMap::new() }
    }

    /// The state of the directory that holds a partition.
    pub(super) fn state_of(&self, id: TopicPartition) -> DirState {
        let holds = |dir: &&DirReport| {
            dir.partitions.as_ref().is_none_or(|sorted| sorted.binary_search(&id).is_ok())
        };
        self.dirs.iter().filter(holds).map(|dir| dir.state).max().unwrap_or_default()
    }

    /// Appends it to an [encoded](super::Request::encode) heartbeat.
    pub fn append_to(&self, request: &mut Vec<u8>) {
        if after_seal(request).is_empty() {
            super::wire::append_no_later_fields(request);
        }
        request.extend_from_slice(&seal(MAGIC, VERSION, &self.plain()));
    }

    /// The report behind an encoded request, if this release can read one.
    pub fn behind(request: &[u8]) -> Option<Report> {
        Report::of(unseal(MAGIC, VERSION, after_seal(after_seal(request))).ok()?).ok()
    }
}

#[test]
fn a_report_travels_behind_its_heartbeat_and_does_not_change_it() {
    use super::{Heartbeat, Request};
    use engine::ids::{PartitionIndex, TopicId};

    let (broker, epoch) = (BrokerId(2), BrokerEpoch(9));
    let id = TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionIndex(1) };
    let log = LogEnd::new(Offset::new(1)..Offset::new(8), &[(LeaderEpoch(3), Offset::new(1))]);
    let mut report = Report::new(broker, epoch);
    report.dirs.push(DirReport::new(DirState::Stalled, Some([id].into())));
    report.logs.insert(id, LogReport::new(LeaderEpoch(4), Some(log), false));
    for clock in [None, Some(engine::time::Timestamp(5))] {
        let beat = Heartbeat { broker, epoch, reached: Offset::ZERO, want_shutdown: false, clock };
        let mut bytes = Request::Heartbeat(beat).encode();
        assert_eq!(Report::behind(&bytes), None);
        report.append_to(&mut bytes);
        assert_eq!(Request::decode(&bytes).ok(), Some(Request::Heartbeat(beat)));
        assert_eq!(Report::behind(&bytes).as_ref(), Some(&report));
    }
}
