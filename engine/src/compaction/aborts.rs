//! Which transactional records of a log do not count.

use std::collections::BTreeMap;

use crate::batch::{Batch, Marker};
use crate::ids::{Offset, ProducerId};
use crate::segment::markers::Ended;

/// The memory of one producer or one aborted transaction in [`Aborts`], at most.
const ENTRY_BYTES: usize = 192;

/// The aborted transactions of a log: for each producer the offsets between which its records do
/// not count, both exclusive and rising.
#[derive(Debug, Clone, Default)]
pub(crate) struct Aborts {
    spans: BTreeMap<ProducerId, Vec<(Option<Offset>, Offset)>>,
    /// The last marker of each producer so far.
    last: BTreeMap<ProducerId, Offset>,
    /// Earlier rounds have removed the aborted records below this offset.
    from: Offset,
    entries: usize,
}

impl Aborts {
    /// For the records `from` an offset on. It needs no marker below that.
    pub(crate) fn since(from: Offset) -> Aborts {
        Aborts { from, ..Aborts::default() }
    }

    /// Notes a marker. They come in the order of their offsets.
    pub(crate) fn note(&mut self, ended: &Ended) {
        let after = self.last.insert(ended.producer, ended.at);
        if ended.at < self.from {
            return;
        }
        self.entries += usize::from(after.is_none());
        if ended.marker == Marker::Abort {
            self.entries += 1;
            self.spans.entry(ended.producer).or_default().push((after, ended.at));
        }
    }

    /// The estimated memory for the markers since its start, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.entries * ENTRY_BYTES
    }

    /// The offset of a producer's last noted marker.
    pub(crate) fn last_marker(&self, id: ProducerId) -> Option<Offset> {
        self.last.get(&id).copied()
    }

    /// Whether a batch belongs to an aborted transaction.
    pub(crate) fn hold(&self, batch: &Batch<'_>) -> bool {
        let attributes = batch.attributes();
        if !attributes.is_transactional()
            || attributes.is_control()
            || batch.last_offset() < self.from
        {
            return false;
        }
        let spans = batch.producer().and_then(|producer| self.spans.get(&producer.id));
        spans.is_some_and(|spans| {
            let at = batch.base_offset();
            let next = spans.partition_point(|&(_, marker)| marker < at);
            spans.get(next).is_some_and(|&(after, _)| after.is_none_or(|after| after < at))
        })
    }
}
