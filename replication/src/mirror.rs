//! The leader's side of a mirror partition, pure: the next question for the source, and the meaning of each answer.
//!
//! ```text
//! a leader of the source is found ─► unchecked ─ the last epoch agrees ─► following ─ out of range ─► lost
//!                                                                            ▲                          │ its start
//!                                                                            └─ restart ── beginning ◄──┘
//! ```
//! The position is the end of the local log, so a new leader needs no other state. Invariants:
//! * **SameBytes**: a copied batch equals the one that the source served, with its offsets and leader epoch.
//! * **EpochAbove**: the partition's epoch is of a later [generation](LeaderEpoch::generation) than every copied one.
//! * **NoSilentFork**: a source that lacks copied records, or has deleted the next ones after the first copy, fails
//!   the mirror.
//! * **StartFollows**: the log start follows the source's.
//! * **NoStaleKeys**: a compacted mirror fails if it may have missed a tombstone or a marker.

use engine::batch::{BatchError, Checked, Codec, MAGIC, check_trusted};
use engine::epochs::EpochEnd;
use engine::ids::{LeaderEpoch, Offset};
use engine::mutants::is_active;
use engine::time::Timestamp;

use crate::divergence::View;
use crate::mutant::Mutant;

/// Position of the format's version, which is the same in all formats.
const MAGIC_AT: usize = 16;
/// Most offsets between two batches that a log can store.
const HOLE_MAX: u64 = i32::MAX as u64;

/// The operator's choices for a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The log start does not follow the source's.
    pub keeps_deleted: bool,
    /// The mirror goes on although it has missed records or tombstones.
    pub accepts_gaps: bool,
}

/// The next step of a mirror partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ask {
    /// The controller must move the partition to a later generation than this epoch's.
    Raise(LeaderEpoch),
    /// Ask the source where this epoch ends.
    EpochEnd(LeaderEpoch),
    /// Ask the source where its log starts.
    Start,
    /// Fetch from this offset.
    Records(Offset),
}

/// The source's answer to [`Ask::Records`].
#[derive(Clone, Copy, Debug)]
pub struct Fetched<'a> {
    /// The source's log start.
    pub start: Offset,
    /// Its high watermark.
    pub end: Offset,
    /// Batches. The last one may be cut off.
    pub bytes: &'a [u8],
    /// When the question was sent.
    pub asked_at: Timestamp,
}

/// The local partition.
#[derive(Clone, Copy, Debug)]
pub struct Local<'a> {
    /// Its log.
    pub view: View<'a>,
    /// Its high watermark.
    pub high_watermark: Offset,
    /// Whether no follower has records that the leader lacks.
    pub has_compared_all: bool,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_ms: Option<u64>,
    /// The time.
    pub now: Timestamp,
}

/// The changes of the log that an answer calls for, in this order.
#[derive(Debug, Default)]
pub struct Plan<'a> {
    /// Empty the log, and let it begin here.
    pub restart: Option<Offset>,
    /// Offsets are missing before or inside some batch.
    pub has_holes: bool,
    /// Append these.
    pub batches: Vec<Checked<'a>>,
}

/// Why a mirror cannot go on without its operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The source's log differs from the copied one.
    #[error(
        "the source no longer has the records that were copied up to offset {0}: it was truncated \
         or restored"
    )]
    Truncated(Offset),
    /// The source has deleted records that were not copied yet.
    #[error("the source deleted the offsets {0} to {1} before they were copied")]
    Gap(Offset, Offset),
    /// The source may have removed tombstones that were not copied yet.
    #[error(
        "the mirror lagged longer than delete.retention.ms ({0}), and may have missed tombstones"
    )]
    Stale(u64),
    /// The source has messages of before Kafka 0.11.
    #[error("the source has records in the old format {1} at offset {0}")]
    OldFormat(Offset, u8),
    /// The log cannot take a batch.
    #[error("the source's batch at offset {0} cannot be stored: {1}")]
    Malformed(Offset, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Unchecked,
    Following,
    Lost,
    /// The log is to begin anew, with the batch that holds this offset.
    Beginning(Offset),
}

/// The state of copying one partition in one leader epoch.
#[derive(Clone, Debug)]
pub struct Copier {
    epoch: LeaderEpoch,
    source_epoch: LeaderEpoch,
    phase: Phase,
    rules: Rules,
    is_first_copy: bool,
    /// See [`Copier::synced`].
    synced: Timestamp,
    /// An end of the source that is not committed here yet, and its time.
    target: Option<(Offset, Timestamp)>,
}

/// Whether the log has had no batch since it began.
fn is_new(view: &View<'_>) -> bool {
    view.start == view.end && view.epochs.latest().is_none()
}

impl Copier {
    /// The copier of the leader in `epoch`.
    pub fn new(epoch: LeaderEpoch) -> Copier {
        Copier {
            epoch,
            source_epoch: LeaderEpoch(-1),
            phase: Phase::Unchecked,
            rules: Rules::default(),
            is_first_copy: false,
            synced: Timestamp(0),
            target: None,
        }
    }

    /// Takes the operator's rules, and the last [`Copier::synced`] that the metadata has.
    pub fn configure(&mut self, rules: Rules, synced: Timestamp) {
        self.rules = rules;
        self.synced = self.synced.max(synced);
    }

    /// Sets whether the mirror has yet to catch up for the first time. Until then it begins anew if the source's retention
    /// overtakes it, as if the link had been created later.
    pub fn set_first_copy(&mut self, is_first_copy: bool) {
        self.is_first_copy = is_first_copy;
    }

    /// All records that the source had at this time are committed here.
    pub fn synced(&self) -> Timestamp {
        self.synced
    }

    /// The next questions go to this leader of the source, perhaps on a new connection. They must name its epoch.
    pub fn on_leader(&mut self, source_epoch: LeaderEpoch) {
        self.source_epoch = source_epoch;
        self.phase = Phase::Unchecked;
    }

    fn is_above(&self, epoch: LeaderEpoch) -> bool {
        self.epoch.generation() > epoch.generation() || is_active(Mutant::MirrorEpochNotRaised)
    }

    /// The next step. Only one may be in progress.
    pub fn ask(&mut self, view: &View<'_>) -> Ask {
        if !self.is_above(self.source_epoch) {
            return Ask::Raise(self.source_epoch);
        }
        match (self.phase, view.epochs.latest()) {
            (Phase::Unchecked, Some(last)) if !is_active(Mutant::MirrorUnchecked) => {
                Ask::EpochEnd(last.epoch)
            }
            (Phase::Unchecked | Phase::Following, _) => {
                self.phase = Phase::Following;
                Ask::Records(view.end)
            }
            (Phase::Lost, _) => Ask::Start,
            (Phase::Beginning(start), _) => Ask::Records(start),
        }
    }

    /// The answer to [`Ask::EpochEnd`]. `None`: the source has not reached that epoch.
    pub fn on_epoch_end(
        &mut self,
        answer: Option<EpochEnd>,
        view: &View<'_>,
    ) -> Result<(), Failure> {
        let last = view.epochs.latest().map(|last| last.epoch);
        match answer {
            Some(EpochEnd { epoch, end }) if Some(epoch) == last && end >= view.end => {
                self.phase = Phase::Following;
                Ok(())
            }
            _ => Err(Failure::Truncated(view.end)),
        }
    }

    /// The offset of [`Ask::Records`] is outside the source's log.
    pub fn on_out_of_range(&mut self) {
        self.phase = Phase::Lost;
    }

    /// The answer to [`Ask::Start`].
    pub fn on_start(&mut self, start: Offset, view: &View<'_>) -> Result<(), Failure> {
        if start <= view.end {
            return Err(Failure::Truncated(view.end));
        }
        let may_skip = is_new(view) || self.is_first_copy || self.rules.accepts_gaps;
        if !may_skip && !is_active(Mutant::MirrorJumpsGap) {
            return Err(Failure::Gap(view.end, Offset::new(start.value() - 1)));
        }
        self.phase = Phase::Beginning(start);
        Ok(())
    }

    /// The answer to [`Ask::Records`]. A plan that is not carried out does no harm.
    pub fn on_records<'a>(
        &mut self,
        fetched: &Fetched<'a>,
        local: &Local<'_>,
    ) -> Result<Plan<'a>, Failure> {
        let view = &local.view;
        let from = match self.phase {
            Phase::Following => view.end,
            Phase::Beginning(start) => start,
            Phase::Unchecked | Phase::Lost => return Ok(Plan::default()),
        };
        let begins = from != view.end || is_new(view);
        self.note_progress(fetched, local);
        let mut plan = self.plan(fetched.bytes, from, begins, view)?;
        if from != view.end && plan.batches.is_empty() && fetched.end > from {
            // The first batch may begin before the start.
            return Ok(Plan::default());
        }
        if begins && local.has_compared_all {
            // No replica has a key that a missed tombstone would leave behind.
            self.synced = self.synced.max(fetched.asked_at);
        } else if let Some(limit) = self.overdue(local).filter(|_| plan.has_holes) {
            return if begins { Ok(Plan::default()) } else { Err(Failure::Stale(limit)) };
        }
        let first = plan.batches.first().map_or(from, |first| first.base_offset().min(from));
        plan.restart = (first != view.end).then_some(first);
        self.phase = Phase::Following;
        Ok(plan)
    }

    fn note_progress(&mut self, fetched: &Fetched<'_>, local: &Local<'_>) {
        let latest = (fetched.end, fetched.asked_at);
        for (end, at) in self.target.into_iter().chain([latest]) {
            if local.high_watermark >= end {
                self.synced = self.synced.max(at);
            }
        }
        self.target = self.target.filter(|(end, _)| local.high_watermark < *end).or(Some(latest));
    }

    /// `delete.retention.ms`, if the source may have removed tombstones that the log lacks.
    fn overdue(&self, local: &Local<'_>) -> Option<u64> {
        let is_ignored = self.rules.accepts_gaps || is_active(Mutant::MirrorIgnoresLag);
        local
            .tombstone_ms
            .filter(|limit| local.now.millis_since(self.synced) > *limit && !is_ignored)
    }

    /// Takes batches up to the first that cannot be stored. That one fails the mirror when it comes first.
    fn plan<'a>(
        &mut self,
        mut bytes: &'a [u8],
        from: Offset,
        begins: bool,
        view: &View<'_>,
    ) -> Result<Plan<'a>, Failure> {
        let mut plan = Plan::default();
        let mut expected = from;
        let mut last_epoch = view.epochs.latest().filter(|_| !begins).map(|last| last.epoch);
        loop {
            let may_straddle = begins && plan.batches.is_empty();
            let batch = match next_batch(bytes, expected, may_straddle, last_epoch) {
                Ok(Some(batch)) => batch,
                Err(failure) if plan.batches.is_empty() => return Err(failure),
                Ok(None) | Err(_) => return Ok(plan),
            };
            if !self.is_above(batch.leader_epoch()) {
                self.source_epoch = batch.leader_epoch();
                return Ok(plan);
            }
            bytes = &bytes[batch.size()..];
            let is_thinned = batch.record_count() <= batch.last_offset_delta();
            if is_thinned && is_active(Mutant::MirrorSkipsThinned) {
                continue;
            }
            plan.has_holes |= is_thinned || batch.base_offset() > expected;
            expected = batch.next_offset();
            last_epoch = Some(batch.leader_epoch());
            plan.batches.push(batch);
        }
    }

    /// The offset to which the log start has to move after this answer, if any.
    pub fn trim(&self, fetched: &Fetched<'_>, local: &Local<'_>) -> Option<Offset> {
        let waits = fetched.bytes.is_empty() && is_active(Mutant::MirrorTrimWaitsForRecords);
        let follows = self.phase == Phase::Following && !self.rules.keeps_deleted && !waits;
        Some(fetched.start.min(local.high_watermark)).filter(|to| follows && *to > local.view.start)
    }
}

/// Checks the first batch of `bytes`; `None` if it is not all there. Compressed records stay unread, as on a follower:
/// the source has validated them, the checksum covers them, and every later reader has its own bounds.
fn next_batch(
    bytes: &[u8],
    expected: Offset,
    may_straddle: bool,
    last_epoch: Option<LeaderEpoch>,
) -> Result<Option<Checked<'_>>, Failure> {
    if let Some(&magic) = bytes.get(MAGIC_AT).filter(|magic| **magic < MAGIC) {
        return Err(Failure::OldFormat(expected, magic));
    }
    let batch = match check_trusted(bytes) {
        Ok(batch) => batch,
        Err(BatchError::Incomplete { .. }) => return Ok(None),
        Err(error) => return Err(Failure::Malformed(expected, error.to_string())),
    };
    let (base, attributes) = (batch.base_offset(), batch.attributes());
    let straddles = may_straddle && batch.next_offset() > expected;
    if base < expected && !straddles || Some(batch.leader_epoch()) < last_epoch {
        return Err(Failure::Truncated(expected));
    }
    let is_plain = attributes.codec() == Some(Codec::None);
    let why = if base.since(expected) > HOLE_MAX {
        "compaction has removed more than 2^31 offsets before it"
    } else if attributes.codec().is_none() {
        "its compression codec is unknown"
    } else if batch.record_count() > batch.last_offset_delta() + 1 {
        "it has more records than offsets"
    } else if attributes.is_transactional() && batch.producer().is_none() {
        "it is part of a transaction and has no producer"
    } else if is_plain && !has_whole_records(&batch) {
        "its records are malformed"
    } else {
        return Ok(Some(batch));
    };
    Err(Failure::Malformed(base, why.into()))
}

fn has_whole_records(batch: &Checked<'_>) -> bool {
    batch.records(&mut Vec::new(), 0).is_ok_and(|mut records| records.all(|record| record.is_ok()))
}

#[cfg(test)]
mod tests {
    use engine::batch::{BatchBuilder, NewRecord, Stamp, stamp};
    use engine::epochs::Epochs;

    use super::*;

    fn batch(base: u64, epoch: i32) -> Vec<u8> {
        let mut builder = BatchBuilder::new(1 << 10);
        for _ in 0..3 {
            builder.push(&NewRecord { value: Some(b"value"), ..NewRecord::default() }).unwrap();
        }
        let mut bytes = builder.build().unwrap();
        stamp(
            &mut bytes,
            Stamp { base_offset: Offset::new(base), leader_epoch: LeaderEpoch(epoch) },
        );
        bytes
    }

    /// The number of batches that a log with the offsets 0 to 9 in epoch 4 takes.
    fn taken(bytes: &[u8]) -> Result<usize, Failure> {
        let mut epochs = Epochs::default();
        epochs.assign(LeaderEpoch(4), Offset::ZERO).unwrap();
        let end = Offset::new(10);
        let view = View { start: Offset::ZERO, end, durable_end: end, epochs: &epochs };
        let mut copier = Copier::new(LeaderEpoch(1 << 24));
        copier.on_epoch_end(Some(EpochEnd { epoch: LeaderEpoch(4), end }), &view)?;
        let now = Timestamp(0);
        let local =
            Local { view, high_watermark: end, has_compared_all: true, tombstone_ms: None, now };
        let fetched = Fetched { start: Offset::ZERO, end: Offset::MAX, bytes, asked_at: now };
        Ok(copier.on_records(&fetched, &local)?.batches.len())
    }

    #[test]
    fn foreign_bytes_are_checked() {
        let (ten, good) = (Offset::new(10), batch(10, 4));
        assert_eq!(taken(&[good.clone(), batch(20, 5)].concat()), Ok(2));
        assert_eq!(taken(&[&good, &batch(13, 4)[..70]].concat()), Ok(1), "Kafka cuts the last one");
        assert_eq!(taken(&[good.clone(), batch(13, 3)].concat()), Ok(1), "the good ones first");
        assert_eq!(taken(&batch(10, 3)), Err(Failure::Truncated(ten)), "a falling epoch");
        assert_eq!(taken(&batch(9, 4)), Err(Failure::Truncated(ten)), "an overlap");
        assert_eq!(taken(&batch(10 + HOLE_MAX, 4)), Ok(1));
        assert!(matches!(taken(&batch(11 + HOLE_MAX, 4)), Err(Failure::Malformed(..))));
        assert_eq!(taken(&batch(10, 1 << 24)), Ok(0), "the epoch has to be raised first");
        let mut old = good.clone();
        old[MAGIC_AT] = 1;
        assert_eq!(taken(&old[..30]), Err(Failure::OldFormat(ten, 1)));
        for at in MAGIC_AT..good.len() {
            let mut damaged = good.clone();
            damaged[at] ^= 0x10;
            assert!(matches!(taken(&damaged), Err(Failure::Malformed(..))), "byte {at}");
        }
    }
}
