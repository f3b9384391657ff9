//! A block: about a mebibyte of whole batches, and the aborted transactions among them. Pure.
//!
//! ```text
//! …   batches, as in a segment
//! 16  for each aborted transaction: its first offset in the block and its producer, big endian
//! ```
//! Markers may lie in later objects, and no reader has to look for them. An object without aborts is a plain segment.

use std::collections::BTreeSet;

use engine::batch::{Batch, batches};
use engine::crc::crc32c;
use engine::env::Slice;
use engine::ids::{Offset, ProducerId};
use engine::log::{Aborted, Limit};
use engine::mutants::is_active;

use coordinator::cluster::tiers::TierMutant;

use crate::manifest::BlockEntry;

const ABORTED_BYTES: usize = 16;

/// Decided batches, from a log or from an object.
#[derive(Clone, Debug, Default)]
pub struct Block {
    /// Whole batches in each.
    pub slices: Vec<Slice>,
    /// By first offset.
    pub aborted: Vec<Aborted>,
    /// The offset behind the last batch.
    pub end: Offset,
}

/// A batch's part in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    None,
    Committed(ProducerId),
    Aborted(ProducerId),
    Marker(ProducerId),
}

impl Block {
    /// The length of its batches.
    pub fn bytes(&self) -> usize {
        self.slices.iter().map(|slice| slice.len()).sum()
    }

    /// Its batches, each with its slice and its part in a transaction.
    pub(crate) fn batches(&self) -> impl Iterator<Item = (&Slice, Batch<'_>, Part)> {
        let (mut aborting, mut aborted) = (BTreeSet::new(), self.aborted.iter().peekable());
        let all = self
            .slices
            .iter()
            .flat_map(|slice| batches(slice).map_while(Result::ok).map(move |it| (slice, it)));
        all.map(move |(slice, batch)| {
            while let Some(next) = aborted.next_if(|it| it.first < batch.next_offset()) {
                aborting.insert(next.producer);
            }
            let attributes = batch.attributes();
            let part =
                match batch.producer().filter(|_| attributes.is_transactional()).map(|it| it.id) {
                    Some(id) if attributes.is_control() => {
                        aborting.remove(&id);
                        Part::Marker(id)
                    }
                    Some(_) if batch.record_count() == 0 => Part::None,
                    Some(id) if aborting.contains(&id) => Part::Aborted(id),
                    Some(id) => Part::Committed(id),
                    None => Part::None,
                };
            (slice, batch, part)
        })
    }

    /// Appends its stored form to an object, unless a batch fails its checksum.
    pub(crate) fn write(&self, object: &mut Vec<u8>) -> Result<BlockEntry, Offset> {
        let (at, mut newest_ms) = (object.len(), -1);
        self.slices.iter().for_each(|slice| object.extend_from_slice(slice));
        for batch in batches(&object[at..]) {
            let batch = batch.ok().filter(Batch::verify_crc).ok_or(self.end)?;
            // Compaction has left the timestamp of an empty one.
            if batch.record_count() > 0 {
                newest_ms = newest_ms.max(batch.max_timestamp().0);
            }
        }
        let batch_bytes = (object.len() - at) as u32;
        for aborted in self.aborted.iter().filter(|_| !is_active(TierMutant::ForgetsAborts)) {
            object.extend(aborted.first.to_wire().to_be_bytes());
            object.extend(aborted.producer.0.to_be_bytes());
        }
        let (bytes, crc) = ((object.len() - at) as u32, crc32c(&object[at..]));
        Ok(BlockEntry { end: self.end.value(), newest_ms, batch_bytes, bytes, crc })
    }

    /// The length of its stored form.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.bytes() + ABORTED_BYTES * self.aborted.len()
    }

    /// The block in `stored`, if that is what its entry says.
    pub fn read(entry: &BlockEntry, stored: &Slice) -> Option<Block> {
        let is_intact = crc32c(stored) == entry.crc || is_active(TierMutant::TrustsDownloads);
        let (rest, _) = stored
            .get(entry.batch_bytes as usize..)
            .filter(|_| is_intact)?
            .as_chunks::<ABORTED_BYTES>();
        let aborted = rest.iter().map(|bytes| {
            let both = i128::from_be_bytes(*bytes);
            Some(Aborted {
                first: Offset::from_wire((both >> 64) as i64)?,
                producer: ProducerId(both as i64),
            })
        });
        let slices = vec![stored.part(0..entry.batch_bytes as usize)];
        Some(Block {
            slices,
            aborted: aborted.collect::<Option<_>>()?,
            end: Offset::new(entry.end),
        })
    }

    /// The batches of consecutive blocks from the one that holds `from` on, as a log would give them.
    pub(crate) fn select(blocks: &[Block], from: Offset, limit: Limit) -> Block {
        let (mut selected, mut bytes) = (Block { end: from, ..Block::default() }, 0);
        // The producers whose aborted transaction is listed, and has not ended.
        let mut listed = BTreeSet::new();
        let all = blocks.iter().filter(|block| block.end > from).flat_map(Block::batches);
        for (slice, batch, part) in all.filter(|it| it.1.last_offset() >= from) {
            let fits =
                bytes + batch.size() <= limit.bytes_max || is_active(TierMutant::IgnoresFetchSize);
            if batch.last_offset() >= limit.bound || !(fits || bytes == 0 && limit.at_least_one) {
                break;
            }
            match part {
                Part::Aborted(producer) if listed.insert(producer) => {
                    selected.aborted.push(Aborted { first: batch.base_offset(), producer });
                }
                Part::Marker(producer) => _ = listed.remove(&producer),
                _ => {}
            }
            let piece = slice.locate(batch.bytes()).expect("it was found there");
            if !selected.slices.last_mut().is_some_and(|last| last.join(&piece)) {
                selected.slices.push(piece);
            }
            (bytes, selected.end) = (bytes + batch.size(), batch.next_offset());
        }
        selected
    }
}
