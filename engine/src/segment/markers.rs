//! The markers of one segment: how transactions ended. Part of the segment's
//! [`Index`](super::index::Index), rebuilt from the segment's batches like the rest of it.

use zerocopy::byteorder::little_endian::{I64, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::batch::{Batch, Marker};
use crate::ids::{Offset, ProducerId};

/// A marker that stands in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ended {
    /// Its offset.
    pub at: Offset,
    /// Whose transaction it ends.
    pub producer: ProducerId,
    /// Commit or abort.
    pub marker: Marker,
}

impl Ended {
    /// The marker in a batch, if it holds one.
    pub fn by(batch: &Batch<'_>) -> Option<Ended> {
        let (at, producer) = (batch.base_offset(), batch.producer()?.id);
        batch.end_marker().map(|end| Ended { at, producer, marker: end.marker })
    }
}

/// How one of them is saved. An aborted one has the highest bit of its offset set.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(super) struct Row {
    at: U64,
    producer: I64,
}

const ABORTED: u64 = 1 << 63;

impl From<&Ended> for Row {
    fn from(ended: &Ended) -> Row {
        let aborted = if ended.marker == Marker::Abort { ABORTED } else { 0 };
        Row { at: (ended.at.value() | aborted).into(), producer: ended.producer.0.into() }
    }
}

impl Row {
    pub(super) fn ended(&self) -> Option<Ended> {
        let at = self.at.get();
        let marker = if at & ABORTED == 0 { Marker::Commit } else { Marker::Abort };
        let producer = ProducerId(self.producer.get());
        Some(Ended { at: Offset::from_wire((at & !ABORTED) as i64)?, producer, marker })
    }
}
