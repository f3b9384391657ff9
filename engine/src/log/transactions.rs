//! Transactions in a log: the last stable offset, the markers that end them, and which of them were
//! aborted.
//!
//! The producer table lists the open transactions ([`crate::producers::transactions`]). Markers
//! show how the others ended: first the markers in the batches read, then later ones from the
//! segments' indexes ([`crate::segment::markers`]). So the result matches exactly the batches that
//! a reader got, even if compaction has since removed them, and memory does not grow with the log.
//! A log that never had a transaction is not searched.
//!
//! Source: Kafka's `UnifiedLog.fetchLastStableOffsetMetadata` and `collectAbortedTransactions`,
//! `TransactionIndex`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Admission, AppendError, Appended, Chunk, Inner, Log, Mutant, ReadError};
use crate::batch::{Checked, Marker, batches};
use crate::env::Env;
use crate::ids::{LeaderEpoch, Offset, ProducerId};
use crate::mutants::is_active;
use crate::producers::transactions::{Ending, MarkerVerdict};
use crate::segment::markers::{Ended, MARKERS_MAX};

/// An aborted transaction, as reported to a read-committed consumer. The consumer skips the
/// producer's records from `first` on, until it reaches a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Aborted {
    /// Offset of the first of its batches that was read.
    pub first: Offset,
    /// Its producer.
    pub producer: ProducerId,
}

impl<E: Env> Log<E> {
    /// Appends the control batch that ends a transaction, as leader of `epoch`. A repeated marker
    /// changes nothing, and is as durable as the log's current content.
    pub fn append_marker(
        &self,
        marker: &Checked<'_>,
        ending: &Ending,
        epoch: LeaderEpoch,
    ) -> Result<Appended, AppendError> {
        self.append_if(marker, epoch, |producers| {
            Ok(match producers.check_marker(ending)? {
                MarkerVerdict::Append => Admission::New,
                MarkerVerdict::Repeated => Admission::Nothing,
            })
        })
    }

    /// Forgets the producers of earlier [generations](LeaderEpoch::generation) than that of `epoch`, as the first
    /// batch of `epoch` will. A leader calls this before it validates that batch.
    pub fn forget_inherited_producers(&self, epoch: LeaderEpoch) {
        self.0.state.borrow_mut().producers.enter(epoch);
    }

    /// The exclusive end for read-committed consumers, given that everything below `high_watermark`
    /// is committed. No transaction with a record below it is open, or has a marker that may still
    /// be lost.
    pub fn last_stable(&self, high_watermark: Offset) -> Offset {
        let mut state = self.0.state.borrow_mut();
        if state.producers.transactions_since().is_none() {
            return high_watermark;
        }
        state.producers.on_committed(high_watermark);
        let stable = state.producers.last_stable(high_watermark);
        stable.max(state.start.min(high_watermark))
    }

    /// The aborted transactions with batches in `chunk`, by first offset. All of it must be decided:
    /// it was read below the last stable offset, and `high_watermark` is not lower than it was then.
    ///
    /// `None`: a marker may have left the log since the read, so the chunk must not be served.
    pub async fn aborted(
        &self,
        chunk: &Chunk,
        high_watermark: Offset,
    ) -> Result<Option<Vec<Aborted>>, ReadError> {
        let since = self.with_producers(|producers| producers.transactions_since());
        // The offset itself may be too high in the checkpoint of an older release.
        if since.is_none() && !self.may_lack_markers(chunk) {
            return Ok(Some(Vec::new()));
        }
        let (mut aborted, open) = decide(chunk);
        if !open.is_empty() && !is_active(Mutant::ForgetAborted) {
            // A follower may know of a high watermark beyond its log end.
            let _ = self.written().reach(high_watermark.value()).await;
            let ends = self.0.ends_of(open.keys().copied().collect(), chunk.next).await;
            if self.may_lack_markers(chunk) {
                return Ok(None);
            }
            aborted.extend(
                ends?.iter().map(|producer| Aborted { first: open[producer], producer: *producer }),
            );
        }
        aborted.sort_unstable();
        Ok(Some(aborted))
    }

    /// Whether a deletion, a truncation or compaction may have removed markers of the chunk's transactions.
    fn may_lack_markers(&self, chunk: &Chunk) -> bool {
        let (state, (truncations, rewrites)) = (self.0.state.borrow(), chunk.changes);
        // One round removes the records, the next gives their marker a horizon, and a third removes it.
        state.start > chunk.next
            || state.progress.truncations() != truncations
            || state.compaction.rewrites >= rewrites + 2
    }
}

/// The transactions with batches in `chunk`: those aborted within it, and, by producer, the first
/// offset of those that continue after it.
fn decide(chunk: &Chunk) -> (Vec<Aborted>, BTreeMap<ProducerId, Offset>) {
    let (mut aborted, mut open) = (Vec::new(), BTreeMap::new());
    for batch in chunk.slices.iter().flat_map(|slice| batches(slice)).map_while(Result::ok) {
        if !batch.attributes().is_transactional() {
            continue;
        }
        if let Some(Ended { producer, marker, .. }) = Ended::by(&batch) {
            let first = open.remove(&producer).filter(|_| marker == Marker::Abort);
            aborted.extend(first.map(|first| Aborted { first, producer }));
        } else if let Some(producer) = batch.producer()
            && !batch.attributes().is_control()
            && batch.record_count() > 0
        {
            open.entry(producer.id).or_insert(batch.base_offset());
        }
    }
    (aborted, open)
}

impl<E: Env> Inner<E> {
    /// Those of `wanted` whose first marker at or after `from` aborts.
    async fn ends_of(
        &self,
        mut wanted: BTreeSet<ProducerId>,
        from: Offset,
    ) -> Result<Vec<ProducerId>, ReadError> {
        let mut aborted = Vec::new();
        self.each_end(from, |ended| {
            if wanted.remove(&ended.producer) && ended.marker == Marker::Abort {
                aborted.push(ended.producer);
            }
            !wanted.is_empty()
        })
        .await?;
        Ok(aborted)
    }

    /// Reports the written markers from `from` on, in order, until the callback says stop.
    pub(super) async fn each_end(
        &self,
        from: Offset,
        mut tell: impl FnMut(&Ended) -> bool,
    ) -> Result<(), ReadError> {
        let mut at = from;
        loop {
            // One segment at a time: segments may be replaced or created meanwhile.
            let (segment, end) = {
                let state = self.state.borrow();
                let next = state.segments.partition_point(|segment| segment.base <= at).max(1);
                let end = state.segments.get(next).map(|next| next.base);
                (state.segments[next - 1].clone(), end)
            };
            self.ensure_index(&segment).await?;
            // Compaction merges segments, whatever their markers.
            let (mut rest, mut skipped) = (None, None);
            let more = segment.index.borrow().as_ref().is_none_or(|index| {
                skipped = index.skipped().iter().find(|(_, offsets)| offsets.end > at).cloned();
                let until = skipped.as_ref().map_or(Offset::MAX, |(_, offsets)| offsets.start);
                let mut all = index.ended_from(at).take_while(|ended| ended.at < until);
                let more = all.by_ref().take(MARKERS_MAX).all(|ended| tell(&ended));
                rest = all.next().map(|ended| ended.at);
                more
            });
            if let Some((pos, _)) = skipped.filter(|_| more && rest.is_none()) {
                // The marker that is wanted may be among the damaged batches.
                return Err(self.skipped(&segment, pos));
            }
            match rest.or(end) {
                Some(end) if more => at = end,
                _ => return Ok(()),
            }
            self.env.maybe_yield().await;
        }
    }
}
