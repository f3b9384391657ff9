//! The sizes and ages of a log's segments, for an owner that decides about retention itself.

use std::ops::Range;

use super::walk::Access;
use super::{Log, ReadError};
use crate::env::Env;
use crate::ids::Offset;
use crate::time::Timestamp;

/// One segment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outline {
    /// Its offsets. The first segment may begin below the log start.
    pub offsets: Range<Offset>,
    /// The bytes of its batches.
    pub bytes: u64,
}

impl Outline {
    /// A segment with these offsets and bytes.
    pub fn new(offsets: Range<Offset>, bytes: u64) -> Outline {
        Outline { offsets, bytes }
    }
}

impl<E: Env> Log<E> {
    /// The segments from the one that holds `from` on. The last is the active one, and may be empty.
    pub fn outline(&self, from: Offset) -> Vec<Outline> {
        let state = self.0.state.borrow();
        let first = state.segments.partition_point(|it| it.base <= from).saturating_sub(1);
        let ends = state.segments.range(first + 1..).map(|next| next.base).chain([state.end()]);
        let segments = state.segments.range(first..).zip(ends);
        segments.map(|(it, end)| Outline::new(it.base..end, it.size.get())).collect()
    }

    /// The time by which retention judges the segment that holds `offset`; `None` if that is empty.
    pub async fn segment_time(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        match self.0.segment_after(None, offset) {
            Some(segment) => self.0.latest(&segment).await,
            None => Ok(None),
        }
    }

    /// The bytes of the segment that holds `offset`, before the batch that reaches it.
    pub async fn bytes_before(&self, offset: Offset) -> Result<u64, ReadError> {
        let segment = self.0.segment_after(None, offset).filter(|it| it.base < offset);
        let Some(segment) = segment else { return Ok(0) };
        if offset >= self.end() {
            return Ok(segment.size.get());
        }
        let mut walk = self.0.enter(&segment, offset, Access::shared(0)).await?;
        while walk.peek().await.is_some_and(|header| header.last_offset() < offset)
            && self.0.step(&mut walk).await?.is_some()
        {
            self.0.env.maybe_yield().await;
        }
        Ok(walk.pos())
    }
}
