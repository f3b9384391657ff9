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
    pub(crate) fn detach(&self) -> DetachedSegment {
        // The pattern names each field, so that a new one cannot stay behind unnoticed.
        let Segment {
            base,
            has_had_output,
            allocated,
            size,
            unjournaled,
            finished,
            index,
            indexed,
            gaps,
            max_timestamp,
            latest,
            first_timestamp,
            begun,
            gone,
            file: _,
            is_listed: _,
            output: _,
            wants_trim: _,
            prefetched: _,
            ahead: _,
            is_uncreated: _,
            tail: _,
            dirty: _,
            is_patching: _,
            failed_reads: _,
            index_turns: _,
            indexing: _,
            is_saving: _,
            small: _,
            checked: _,
            replaced: _,
            touched: _,
        } = self;
        DetachedSegment {
            base: *base,
            size: size.get(),
            has_had_output: has_had_output.get(),
            allocated: allocated.get(),
            unjournaled: unjournaled.take(),
            finished: finished.get(),
            index: index.take(),
            indexed: indexed.get(),
            gaps: gaps.take(),
            max_timestamp: max_timestamp.get(),
            latest: latest.get(),
            first_timestamp: first_timestamp.get(),
            begun: begun.get(),
            gone: gone.clone(),
        }
    }
}

impl DetachedSegment {
    pub(crate) fn attach<E: Env>(self) -> Rc<Segment<E>> {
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
