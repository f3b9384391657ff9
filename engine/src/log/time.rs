//! Looking records up by timestamp (ListOffsets). The index says where to begin. Its summaries
//! are used only where they cannot come from a record below the log start or beyond the bound.

use std::ops::Range;
use std::rc::Rc;

use super::cursor::Found;
use super::holes::Holes;
use super::{BlockingQueue, Inner, Log, ReadError};
use crate::batch::{Batch, IN_TURN_BYTES_MAX, RecordFault, STORED_BYTES_MAX};
use crate::env::Env;
use crate::ids::{LeaderEpoch, Offset};
use crate::segment::Segment;
use crate::segment::index::Index;
use crate::time::Timestamp;

/// A record found by its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed {
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// Its offset.
    pub offset: Offset,
    /// The leader epoch of its batch.
    pub leader_epoch: LeaderEpoch,
}

impl<E: Env> Log<E> {
    /// The first record at or after `from_time` below `bound`, by timestamp (ListOffsets with a
    /// timestamp; Kafka's `UnifiedLog.fetchOffsetByTimestamp`).
    pub async fn find_time(
        &self,
        from_time: Timestamp,
        bound: Offset,
    ) -> Result<Option<Timed>, ReadError> {
        loop {
            let truncations = self.0.truncations();
            let found = self.find_time_once(from_time, bound).await;
            if self.0.truncations() == truncations {
                return found;
            }
        }
    }

    async fn find_time_once(
        &self,
        from_time: Timestamp,
        bound: Offset,
    ) -> Result<Option<Timed>, ReadError> {
        for segment in self.segments_below(bound) {
            if segment.size.get() == 0 || self.is_deleted(&segment) {
                continue;
            }
            match self.0.find_time_in(&segment, from_time, bound).await {
                Ok(None) => {}
                // It was deleted meanwhile.
                Err(_) if self.is_deleted(&segment) => {}
                found => return found,
            }
            self.0.env.maybe_yield().await;
        }
        Ok(None)
    }

    /// The record with the largest timestamp below `bound` (ListOffsets -3, KIP-734); the first of
    /// several. None if no record has a timestamp.
    pub async fn max_time(&self, bound: Offset) -> Result<Option<Timed>, ReadError> {
        loop {
            let truncations = self.0.truncations();
            let mut found = self.max_record_once(bound, false).await;
            if matches!(found, Ok(None)) && self.0.state.borrow().holes != Holes::NONE {
                found = self.max_record_once(bound, true).await;
            }
            if self.0.truncations() == truncations {
                return found;
            }
        }
    }

    async fn max_record_once(
        &self,
        bound: Offset,
        exact: bool,
    ) -> Result<Option<Timed>, ReadError> {
        match self.max_time_once(bound, exact).await? {
            Some(max) if max.0 >= 0 => self.find_time_once(max, bound).await,
            _ => Ok(None),
        }
    }

    /// The largest timestamp. Unless it is to be `exact`, that may be of a batch of which
    /// compaction left no record.
    async fn max_time_once(
        &self,
        bound: Offset,
        exact: bool,
    ) -> Result<Option<Timestamp>, ReadError> {
        let mut max = None;
        for segment in self.segments_below(bound) {
            if segment.size.get() == 0 || self.is_deleted(&segment) {
                continue;
            }
            match self.0.max_time_in(&segment, bound, exact).await {
                Ok(in_segment) => max = max.max(in_segment),
                Err(_) if self.is_deleted(&segment) => {}
                Err(error) => return Err(error),
            }
            self.0.env.maybe_yield().await;
        }
        Ok(max)
    }

    /// Holds none ahead, because those that compaction replaces would keep their files open. After such a
    /// merge, some offsets come twice.
    fn segments_below(&self, bound: Offset) -> impl Iterator<Item = Rc<Segment<E>>> {
        let mut at = Some(Offset::ZERO);
        std::iter::from_fn(move || {
            let (segments, from) = (&self.0.state.borrow().segments, at?);
            let next = segments.partition_point(|segment| segment.base <= from).max(1);
            at = segments.get(next).map(|next| next.base);
            segments.get(next - 1).filter(|segment| segment.base < bound).cloned()
        })
    }

    /// Whether it is not part of the log any more.
    fn is_deleted(&self, segment: &Segment<E>) -> bool {
        self.0.state.borrow().segments.front().is_none_or(|first| segment.base < first.base)
    }
}

impl<E: Env> Inner<E> {
    pub(super) async fn find_time_in(
        &self,
        segment: &Rc<Segment<E>>,
        from_time: Timestamp,
        bound: Offset,
    ) -> Result<Option<Timed>, ReadError> {
        if segment.finished.get() && self.max_timestamp(segment).await?.1 < Some(from_time) {
            return Ok(None);
        }
        if let Some(timed) = self.state.borrow().after_pause(segment.base, from_time) {
            return Ok((timed.offset < bound).then_some(timed));
        }
        let start = self.state.borrow().start;
        self.ensure_index(segment).await?;
        let (max, at) = {
            let index = segment.index.borrow();
            let Some(index) = index.as_ref() else { return Ok(None) };
            (index.max_timestamp(), index.for_time(from_time).max(index.at_or_before(start)))
        };
        if max.is_none_or(|at| at < from_time) {
            return Ok(None);
        }
        let (pos, at) = at.map_or((0, segment.base), |(pos, at)| (u64::from(pos), at));
        let mut walk = self.walk_briefly(segment, pos, at).await?;
        while let Some(found) = self.step(&mut walk).await? {
            let batch = found.batch();
            if batch.base_offset() >= bound {
                break;
            }
            let first = move |batch: &Batch<'_>, most| first_in(batch, from_time, start, most);
            if let Some(timed) = self.look_into(&found, first).await? {
                // The damaged batches just before it may have the first such record.
                let follows = |it: &&(u64, Range<Offset>)| {
                    it.1.end == batch.base_offset() && it.1.end > start
                };
                let index = segment.index.borrow();
                return match index.iter().flat_map(Index::skipped).find(follows) {
                    Some((pos, _)) => Err(self.skipped(segment, *pos)),
                    None => Ok((timed.offset < bound).then_some(timed)),
                };
            }
            self.env.maybe_yield().await;
        }
        Ok(None)
    }

    /// The largest timestamp of a record of this segment from the log start up to `bound`.
    async fn max_time_in(
        &self,
        segment: &Rc<Segment<E>>,
        bound: Offset,
        exact: bool,
    ) -> Result<Option<Timestamp>, ReadError> {
        let (start, next) = {
            let state = self.state.borrow();
            let after =
                state.segments.get(state.segments.partition_point(|s| s.base <= segment.base));
            (state.start, after.map_or(state.end(), |after| after.base))
        };
        if segment.finished.get() && !exact && start <= segment.base && next <= bound {
            return Ok(self.max_timestamp(segment).await?.1);
        }
        self.ensure_index(segment).await?;
        let (mut max, mut from) = (None, (0, segment.base));
        if let Some(index) = segment.index.borrow().as_ref() {
            from = index.at_or_before(start).map_or(from, |(pos, at)| (u64::from(pos), at));
            // A timestamp above all that deleted records may have belongs to a record that is left.
            let deleted = index.max_until(start).filter(|_| start > segment.base);
            let is_sure = |time| !exact && Some(time) > deleted;
            if next <= bound && index.max_timestamp().is_some_and(is_sure) {
                return Ok(index.max_timestamp());
            }
            // The batches before the last entry below the bound need no scan.
            if let Some((pos, at, before)) = index.max_before(bound).filter(|it| is_sure(it.2)) {
                (max, from) = (Some(before), (u64::from(pos), at));
            }
        }
        let mut walk = self.walk(segment, from.0, from.1).await?;
        while let Some(found) = self.step(&mut walk).await? {
            let batch = found.batch();
            if batch.base_offset() >= bound {
                break;
            }
            let whole = batch.base_offset() >= start && batch.last_offset() < bound;
            if batch.record_count() == 0 {
                // The batch's timestamp belongs to removed records.
            } else if whole {
                max = max.max(Some(batch.max_timestamp()));
            } else if batch.last_offset() >= start {
                let in_batch = move |batch: &Batch<'_>, most| max_in(batch, start, bound, most);
                max = max.max(self.look_into(&found, in_batch).await?);
            }
            self.env.maybe_yield().await;
        }
        Ok(max)
    }

    /// Calls `look` with a batch and a limit on its decompressed bytes: in this turn if the batch
    /// is small enough, else on another thread.
    async fn look_into<T: Send + 'static>(
        &self,
        found: &Found,
        look: impl Fn(&Batch<'_>, u64) -> Result<T, RecordFault> + Copy + Send + 'static,
    ) -> Result<T, RecordFault> {
        let batch = found.batch();
        if batch.may_fit_a_turn() {
            match look(&batch, IN_TURN_BYTES_MAX) {
                Err(RecordFault::Bomb) => {}
                looked => return looked,
            }
        }
        let copy = |inflated_max| {
            let bytes = batch.bytes().to_vec();
            move || look(&Batch::first(&bytes).expect("it was one"), inflated_max)
        };
        let (shared, env) = (&self.shared, &self.env);
        if BlockingQueue::to_scan(&batch) == BlockingQueue::Look {
            match shared
                .aside_prepared(env, BlockingQueue::Look, || copy(BlockingQueue::LOOK_BYTES_MAX))
                .await
            {
                Err(RecordFault::Bomb) => {}
                looked => return looked,
            }
        }
        shared.aside_prepared(env, BlockingQueue::Long, || copy(STORED_BYTES_MAX)).await
    }
}

fn first_in(
    batch: &Batch<'_>,
    from_time: Timestamp,
    start: Offset,
    inflated_max: u64,
) -> Result<Option<Timed>, RecordFault> {
    let found = batch.first_at_or_after(from_time, start, inflated_max)?;
    Ok(found.map(|record| Timed {
        timestamp: record.timestamp,
        offset: record.offset,
        leader_epoch: batch.leader_epoch(),
    }))
}

/// The largest timestamp among the records of a batch that lie in `start..bound`.
fn max_in(
    batch: &Batch<'_>,
    start: Offset,
    bound: Offset,
    inflated_max: u64,
) -> Result<Option<Timestamp>, RecordFault> {
    let mut scratch = Vec::new();
    let mut max = None;
    for record in batch.records(&mut scratch, inflated_max)? {
        let record = record?;
        if (start..bound).contains(&record.offset) {
            max = max.max(Some(record.timestamp));
        }
    }
    Ok(max)
}
