//! A segment without its files and its cache, on the way to another thread.

use std::rc::Rc;

use super::index::Index;
use super::offset_gaps::KnownGaps;
use super::{SectorStart, Segment};
use crate::env::{Env, Gone};
use crate::ids::Offset;
use crate::time::Timestamp;

/// The fields are those of a [`Segment`] that is flushed, and for which no task works.
pub(crate) struct DetachedSegment {
    base: Offset,
    size: u64,
    has_had_output: bool,
    allocated: u64,
    unjournaled: SectorStart,
    finished: bool,
    index: Option<Index>,
    indexed: u64,
    gaps: KnownGaps,
    max_timestamp: Option<Timestamp>,
    latest: (u64, Option<Timestamp>),
    first_timestamp: Option<Timestamp>,
    begun: Option<Timestamp>,
    /// Responses that are on their way may still send from its file.
    gone: Gone,
}

impl<E: Env> Segment<E> {
    /// Takes its memory. It must not be used afterwards.
    pub fn detach(&self) -> DetachedSegment {
        DetachedSegment {
            base: self.base,
            size: self.size.get(),
            has_had_output: self.has_had_output.get(),
            allocated: self.allocated.get(),
            unjournaled: self.unjournaled.take(),
            finished: self.finished.get(),
            index: self.index.take(),
            indexed: self.indexed.get(),
            gaps: self.gaps.take(),
            max_timestamp: self.max_timestamp.get(),
            latest: self.latest.get(),
            first_timestamp: self.first_timestamp.get(),
            begun: self.begun.get(),
            gone: self.gone.clone(),
        }
    }
}

impl DetachedSegment {
    pub fn attach<E: Env>(self) -> Rc<Segment<E>> {
        Rc::new(Segment {
            base: self.base,
            size: self.size.into(),
            has_had_output: self.has_had_output.into(),
            allocated: self.allocated.into(),
            unjournaled: self.unjournaled.into(),
            finished: self.finished.into(),
            index: self.index.into(),
            indexed: self.indexed.into(),
            gaps: self.gaps.into(),
            max_timestamp: self.max_timestamp.into(),
            latest: self.latest.into(),
            first_timestamp: self.first_timestamp.into(),
            begun: self.begun.into(),
            gone: self.gone,
            ..Segment::default()
        })
    }
}
