//! Tells a producer's retry from another batch with the same producer id and sequence.
//!
//! A log recognizes a retry by its numbers alone, and any client can send those. So the leader compares the records with
//! the stored ones before it answers that it has them. That needs no state, and costs a new batch nothing.
//!
//! Timestamps and compression are not compared: the topic may change both, and some clients stamp each attempt anew.

use engine::batch::{Batch, Checked, Codec, STORED_BYTES_MAX, TimestampType};
use engine::env::Env;
use engine::log::{BlockingQueue, Limit, Log};
use engine::mutants::is_active;
use engine::producers::{SequenceCheck, Written};

/// A bug of this comparison, which the simulation has to catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryMutant {
    /// A batch counts as a retry by its producer id and sequence alone.
    TrustsSequences,
}

/// The result of a look at the stored batch.
pub(super) enum Comparison {
    /// Whether the sent batch is a retry of it.
    Decided(bool),
    /// Only the records can tell.
    Open(Pair),
}

/// Copies of both batches, for another thread.
pub(super) struct Pair {
    stored: Vec<u8>,
    sent: Vec<u8>,
    /// The kind of work that their comparison is.
    pub kind: BlockingQueue,
}

/// Compares a batch with the one that `log` has just taken it for a duplicate of.
pub(super) async fn compare<E: Env>(log: &Log<E>, sent: &Checked<'_>) -> Comparison {
    let written = match log.with_producers(|all| all.check(sent)) {
        _ if is_active(RetryMutant::TrustsSequences) => return Comparison::Decided(true),
        Ok(SequenceCheck::Duplicate(written)) => written,
        _ => return Comparison::Decided(false),
    };
    let Some(bytes) = read(log, &written).await else {
        // The records are deleted, evicted or damaged. Only their largest timestamp is still known.
        let is_stamped = log.config().timestamp_type == TimestampType::LogAppendTime;
        return Comparison::Decided(is_stamped || sent.max_timestamp() == written.timestamp);
    };
    // Compaction removes a whole batch only with all its records.
    let Some(stored) =
        Batch::first(&bytes).ok().filter(|it| it.base_offset() == written.base_offset)
    else {
        return Comparison::Decided(true);
    };
    let codecs = [stored.attributes().codec(), sent.attributes().codec()];
    if codecs[0] == codecs[1] && stored.payload() == sent.payload() {
        return Comparison::Decided(true);
    }
    let kind =
        if codecs == [Some(Codec::None); 2] { BlockingQueue::Look } else { BlockingQueue::Long };
    Comparison::Open(Pair { stored: bytes, sent: sent.bytes().to_vec(), kind })
}

/// The stored batch; empty if compaction has removed it.
async fn read<E: Env>(log: &Log<E>, written: &Written) -> Option<Vec<u8>> {
    let last = written.last_offset();
    let limit = Limit { bytes_max: 0, bound: last.plus(1), at_least_one: true };
    let chunk = log.read(last, limit).await.ok()?;
    Some(chunk.slices.first().map(|it| it.to_vec()).unwrap_or_default())
}

impl Pair {
    /// Whether each stored record was sent at the same place in the batch. Compaction may have removed others.
    pub(super) fn has_same_records(&self) -> bool {
        self.try_compare().unwrap_or(false)
    }

    /// `None` if a batch cannot be decoded, or lacks a record.
    fn try_compare(&self) -> Option<bool> {
        let (stored, sent) = (Batch::first(&self.stored).ok()?, Batch::first(&self.sent).ok()?);
        let (mut stored_scratch, mut sent_scratch) = (Vec::new(), Vec::new());
        let mut sent_records = (0..).zip(sent.records(&mut sent_scratch, STORED_BYTES_MAX).ok()?);
        for old in stored.records(&mut stored_scratch, STORED_BYTES_MAX).ok()? {
            let old = old.ok()?;
            let index = old.offset.since(stored.base_offset());
            let new = sent_records.find(|(at, _)| *at == index)?.1.ok()?;
            if (old.key, old.value) != (new.key, new.value) || !old.headers.eq(new.headers) {
                return Some(false);
            }
        }
        Some(true)
    }
}
