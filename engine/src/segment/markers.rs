//! The markers of one segment: how transactions ended. Part of the segment's
//! `Index`, rebuilt from the segment's batches like the rest of it.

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

/// A segment ends once it has so many markers. Its index can then leave memory, and a search through it is short.
pub const MARKERS_MAX: usize = 1 << 16;

/// Markers of one run. A search decodes the run in which it begins.
const RUN_LEN: usize = 64;

/// The markers of a segment in memory, by offset. Each takes about three bytes: it is stored as its difference
/// to the one before, except for the first of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Markers {
    bytes: Vec<u8>,
    /// The offset of each run's first marker, and the run's place in `bytes`.
    runs: Vec<(Offset, usize)>,
    len: usize,
    /// Offset and producer of the last one.
    last: (u64, i64),
}

impl Markers {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, ended: Ended) {
        if self.len.is_multiple_of(RUN_LEN) {
            self.runs.push((ended.at, self.bytes.len()));
            self.last = (0, 0);
        }
        let (at, producer) = (ended.at.value(), ended.producer.0);
        let later = at.wrapping_sub(self.last.0);
        let other = producer.wrapping_sub(self.last.1);
        put(&mut self.bytes, later << 1 | u64::from(ended.marker == Marker::Abort));
        put(&mut self.bytes, (other << 1 ^ other >> 63) as u64);
        (self.len, self.last) = (self.len + 1, (at, producer));
    }

    /// Those at or after `from`.
    pub(super) fn since(&self, from: Offset) -> impl Iterator<Item = Ended> {
        self.since_run(self.run_of(from)).skip_while(move |ended| ended.at < from)
    }

    /// Forgets those at or after `from`.
    pub(super) fn truncate(&mut self, from: Offset) {
        let run = self.run_of(from);
        let Some(&(_, pos)) = self.runs.get(run) else { return };
        let kept: Vec<_> = self.since_run(run).take_while(|ended| ended.at < from).collect();
        self.bytes.truncate(pos);
        self.runs.truncate(run);
        (self.len, self.last) = (run * RUN_LEN, (0, 0));
        kept.into_iter().for_each(|ended| self.push(ended));
    }

    /// The last run that begins before `offset`, or the first.
    fn run_of(&self, offset: Offset) -> usize {
        self.runs.partition_point(|(first, _)| *first < offset).saturating_sub(1)
    }

    fn since_run(&self, run: usize) -> impl Iterator<Item = Ended> {
        let mut bytes = self.runs.get(run).map_or(&[][..], |(_, pos)| &self.bytes[*pos..]).iter();
        let (mut at, mut producer) = (0u64, 0i64);
        (run * RUN_LEN..self.len).map(move |number| {
            if number.is_multiple_of(RUN_LEN) {
                (at, producer) = (0, 0);
            }
            let (later, other) = (take(&mut bytes), take(&mut bytes));
            at = at.wrapping_add(later >> 1) & u64::MAX >> 1;
            producer = producer.wrapping_add((other >> 1) as i64 ^ -((other & 1) as i64));
            let marker = if later & 1 == 0 { Marker::Commit } else { Marker::Abort };
            Ended { at: Offset::new(at), producer: ProducerId(producer), marker }
        })
    }
}

/// Appends a number, seven bits in each byte, lowest first.
fn put(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn take(bytes: &mut std::slice::Iter<'_, u8>) -> u64 {
    let mut number = 0;
    for (at, byte) in bytes.enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            break;
        }
    }
    number
}

/// How one of them is saved. An aborted one has the highest bit of its offset set.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(super) struct Row {
    at: U64,
    producer: I64,
}

const ABORTED: u64 = 1 << 63;

impl From<Ended> for Row {
    fn from(ended: Ended) -> Row {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn packed(all: &[Ended]) -> Markers {
        let mut markers = Markers::default();
        all.iter().for_each(|ended| markers.push(*ended));
        markers
    }

    fn ended(at: u64, producer: i64) -> Ended {
        let marker = if at.is_multiple_of(3) { Marker::Abort } else { Marker::Commit };
        Ended { at: Offset::new(at), producer: ProducerId(producer), marker }
    }

    #[test]
    fn markers_come_back_from_every_offset_and_can_be_cut_there() {
        let producers = [0, i64::MAX, 7, i64::MIN, 7, -1, 1 << 40];
        for base in [0, i64::MAX as u64 - 1_000] {
            let all: Vec<_> =
                (0..200).map(|n| ended(base + 2 * n as u64, producers[n % 7])).collect();
            let markers = packed(&all);
            for from in (base..base + 402).map(Offset::new) {
                let (before, after) = all.split_at(all.partition_point(|ended| ended.at < from));
                assert_eq!(Vec::from_iter(markers.since(from)), after);
                let mut cut = markers.clone();
                cut.truncate(from);
                assert_eq!(cut, packed(before));
            }
        }
    }

    #[test]
    fn markers_of_neighbours_take_few_bytes() {
        let all: Vec<_> =
            (0..6_400).map(|n| ended((1 << 40) + 5 * n, 9_000 + n as i64 % 50)).collect();
        assert!(packed(&all).bytes.len() < 3 * all.len());
    }
}
