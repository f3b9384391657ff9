//! A sparse index of one segment: offset → file position, and timestamp → file position.
//!
//! It is *rebuilt, never trusted*: it is kept up while batches are appended, saved beside the
//! segment when it is rolled or checkpointed, and a lookup only yields a place to start scanning.
//! A reader checks that a batch header with the expected offset stands there, and rebuilds
//! the index from the segment if not. Kafka keeps two files (`OffsetIndex`, `TimeIndex`); one entry
//! that carries both is enough, because the time lookup may scan an interval anyway.
//!
//! A saved index ends with an entry and covers the data before it, which was synced by then. Synced
//! data never changes, so a saved index stays valid, whatever is cut or appended later.
//!
//! The file grows by *blocks*, each with the entries and markers since the last one and a checksum. That of a
//! finished segment ends with a `Summary`. Earlier releases read the first block and scan the rest.

use std::ops::Range;

use zerocopy::byteorder::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::markers::{self, Ended, MARKERS_MAX, Markers};
use crate::crc::{crc32c, crc32c_append};
use crate::ids::Offset;
use crate::time::Timestamp;

/// "RBix", the first word of a saved index.
const MAGIC: u32 = 0x7869_4252;
/// "RBis", the first word of a summary.
const SUMMARY_MAGIC: u32 = 0x7369_4252;
/// Version of the saved form.
const VERSION: u32 = 3;

/// Most entries of a segment.
pub(crate) const ENTRIES_MAX: usize = 1 << 19;

/// Most damaged places that an index tells apart. The last one takes in all later ones.
const SKIPPED_MAX: usize = 64;

/// One indexed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    /// Base offset of the batch that starts at `pos`.
    offset: Offset,
    /// Its position in the segment file, in bytes.
    pos: u32,
    /// The largest batch timestamp *before* `pos`: a batch with a later one starts here or after.
    max_before: Timestamp,
}

/// The index of one segment, in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Index {
    entries: Vec<Entry>,
    interval: u32,
    since_entry: u32,
    /// Largest batch timestamp.
    max: Option<Timestamp>,
    /// How transactions ended, by offset.
    ended: Markers,
    /// The damaged places that it knows nothing of: the position and the offsets of each.
    skipped: Vec<(u64, Range<Offset>)>,
    /// The part of it that its file has.
    saved: Saved,
}

/// The valid beginning of an index file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Saved {
    entries: usize,
    /// The offset of the last of them.
    last: Offset,
    pub bytes: u64,
}

/// The facts about a finished segment that spare most callers its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The length of its batches.
    pub size: u64,
    /// The offset after them.
    pub end: Offset,
    pub max_timestamp: Timestamp,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawSummary {
    magic: U32,
    base: U64,
    size: U64,
    end: U64,
    max_timestamp: I64,
    crc: U32,
}

impl Summary {
    pub(crate) const BYTES: usize = size_of::<RawSummary>();

    /// Its bytes, for the segment at `base`.
    pub(crate) fn encode(self, base: Offset) -> Vec<u8> {
        let mut raw = RawSummary {
            magic: SUMMARY_MAGIC.into(),
            base: base.value().into(),
            size: self.size.into(),
            end: self.end.value().into(),
            max_timestamp: self.max_timestamp.0.into(),
            crc: 0.into(),
        };
        raw.crc = crc32c(raw.as_bytes()).into();
        raw.as_bytes().to_vec()
    }

    /// `None` unless the bytes are a whole summary of the segment at `base`.
    pub(crate) fn decode(bytes: &[u8], base: Offset) -> Option<Summary> {
        let raw = RawSummary::ref_from_bytes(bytes).ok()?;
        let summary = Summary {
            size: raw.size.get(),
            end: Offset::from_wire(raw.end.get() as i64)?,
            max_timestamp: Timestamp(raw.max_timestamp.get()),
        };
        (summary.encode(base) == bytes).then_some(summary)
    }
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Head {
    magic: U32,
    version: U32,
    /// The segment's base offset in the first block, and else the offset of the previous block's last entry.
    base: U64,
    count: U32,
    /// How many markers follow the entries.
    ended: U32,
    crc: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Row {
    offset: U64,
    max_before: I64,
    pos: U32,
}

/// Most bytes between two entries of an index.
pub(crate) const INTERVAL_BYTES_MAX: u32 = 64 << 10;

/// The bytes after which the entry at `pos` gets a successor. They rise to 32 KiB in a long segment, so that the
/// index of a gibibyte takes less than a mebibyte.
pub(crate) fn interval_at(interval_bytes: u32, pos: u64) -> u32 {
    interval_bytes.max((pos / 2_048).min(32 << 10) as u32)
}

impl Index {
    /// An empty index with an entry about every `interval_bytes` of segment: at least 1, and at most
    /// [`INTERVAL_BYTES_MAX`], because each read walks so far. Far into a segment they are at least 32 KiB apart.
    pub(crate) fn new(interval_bytes: u32) -> Index {
        let interval = interval_bytes.clamp(1, INTERVAL_BYTES_MAX);
        Index {
            entries: Vec::new(),
            interval,
            since_entry: 0,
            max: None,
            ended: Markers::default(),
            skipped: Vec::new(),
            saved: Saved::default(),
        }
    }

    /// Notes the batch that was appended at `pos`. Positions and offsets only rise.
    pub(crate) fn on_batch(&mut self, base: Offset, pos: u32, len: u32, max_timestamp: Timestamp) {
        let last = self.entries.last().map_or(0, |last| last.pos.into());
        if self.since_entry >= interval_at(self.interval, last) && self.entries.len() < ENTRIES_MAX
        {
            let max_before = self.max.unwrap_or(Timestamp(i64::MIN));
            self.entries.push(Entry { offset: base, pos, max_before });
            self.since_entry = 0;
        }
        self.since_entry = self.since_entry.saturating_add(len);
        self.max = self.max.max(Some(max_timestamp));
    }

    /// Notes damage at `pos`. The batch behind it gets an entry. Such an index is not saved.
    pub(crate) fn on_skipped(&mut self, pos: u64, offsets: Range<Offset>) {
        self.since_entry = u32::MAX;
        match self.skipped.get_mut(SKIPPED_MAX - 1) {
            Some((_, last)) => last.end = offsets.end,
            None => self.skipped.push((pos, offsets)),
        }
    }

    /// The position and the offsets of each damaged place that it has skipped.
    pub(crate) fn skipped(&self) -> &[(u64, Range<Offset>)] {
        &self.skipped
    }

    /// Begins to [load](crate::prefetch) its last entry.
    #[inline]
    pub(crate) fn prefetch(&self) {
        self.entries.last().into_iter().for_each(crate::prefetch::value);
    }

    /// Notes a marker, after [`Index::on_batch`] for its batch.
    pub(crate) fn on_marker(&mut self, ended: Ended) {
        self.ended.push(ended);
    }

    /// The markers at or after `from`.
    pub(crate) fn ended_from(&self, from: Offset) -> impl Iterator<Item = Ended> {
        self.ended.since(from)
    }

    /// Whether it has no entry, marker or damaged place.
    pub(crate) fn is_inline(&self) -> bool {
        self.entries.is_empty() && self.ended.len() == 0 && self.skipped.is_empty()
    }

    /// Whether the segment must end, because it has [`MARKERS_MAX`] markers.
    pub(crate) fn is_full(&self) -> bool {
        self.ended.len() >= MARKERS_MAX
    }

    /// Where to start scanning for the batch that holds `offset`: the position and base offset of
    /// an indexed batch at or before it, or `None` for the start of the segment.
    pub(crate) fn at_or_before(&self, offset: Offset) -> Option<(u32, Offset)> {
        let after = self.entries.partition_point(|entry| entry.offset <= offset);
        let entry = self.entries.get(after.checked_sub(1)?)?;
        Some((entry.pos, entry.offset))
    }

    /// Position and base offset of the last indexed batch that begins at or before both `pos` and
    /// `offset`.
    pub(crate) fn last_within(&self, pos: u64, offset: Offset) -> Option<(u32, Offset)> {
        let is_within = |entry: &Entry| u64::from(entry.pos) <= pos && entry.offset <= offset;
        let entry = self.entries[..self.entries.partition_point(is_within)].last()?;
        Some((entry.pos, entry.offset))
    }

    /// Position and base offset of the first indexed batch behind `pos`.
    pub(crate) fn behind(&self, pos: u64) -> Option<(u32, Offset)> {
        let after = self.entries.partition_point(|entry| u64::from(entry.pos) <= pos);
        self.entries.get(after).map(|entry| (entry.pos, entry.offset))
    }

    /// Where to start scanning for the first batch whose largest timestamp is at least `at`.
    pub(crate) fn for_time(&self, at: Timestamp) -> Option<(u32, Offset)> {
        let after = self.entries.partition_point(|entry| entry.max_before < at);
        let entry = self.entries.get(after.checked_sub(1)?)?;
        Some((entry.pos, entry.offset))
    }

    /// The largest batch timestamp.
    pub(crate) fn max_timestamp(&self) -> Option<Timestamp> {
        self.max
    }

    /// The last indexed batch that begins at or before `offset`, and the largest timestamp before
    /// it.
    pub(crate) fn max_before(&self, offset: Offset) -> Option<(u32, Offset, Timestamp)> {
        let after = self.entries.partition_point(|entry| entry.offset <= offset);
        let entry = self.entries.get(after.checked_sub(1)?)?;
        Some((entry.pos, entry.offset, entry.max_before))
    }

    /// An upper bound of the timestamps of all batches that begin below `offset`.
    pub(crate) fn max_until(&self, offset: Offset) -> Option<Timestamp> {
        let next = self.entries.partition_point(|entry| entry.offset < offset);
        self.entries.get(next).map(|entry| entry.max_before).or(self.max)
    }

    /// Rewinds to the last entry, so that the index covers only the data before it, and returns
    /// that place. An index without entries becomes empty.
    pub(crate) fn rewind(&mut self) -> Option<(u32, Offset)> {
        let last = self.entries.last();
        let until = last.map_or(Offset::ZERO, |entry| entry.offset);
        self.ended.truncate(until);
        self.skipped.retain(|(_, offsets)| offsets.start < until);
        self.max = last.map(|entry| entry.max_before);
        self.since_entry = 0;
        last.map(|entry| (entry.pos, entry.offset))
    }

    /// The index of the segment's first `pos` bytes, as far as its entries go, and the number of bytes that it covers.
    pub(crate) fn cut(&self, pos: u64) -> (Index, u64) {
        let mut kept = Index { saved: Saved::default(), ..self.clone() };
        kept.entries.truncate(self.entries.partition_point(|entry| u64::from(entry.pos) < pos));
        let covered = kept.rewind().map_or(0, |(pos, _)| pos.into());
        (kept, covered)
    }

    /// The bytes to save beside the segment that starts at `base`, of which `synced` bytes are
    /// synced. `None` when nothing is worth it.
    #[cfg(test)]
    fn save(&self, base: Offset, synced: u64) -> Option<Vec<u8>> {
        self.block(base, Saved::default(), synced).map(|(bytes, _)| bytes)
    }

    pub(crate) fn saved(&self) -> Saved {
        self.saved
    }

    /// Its file has so much of it, unless that is of another index.
    pub(crate) fn set_saved(&mut self, saved: Saved) {
        let last = saved.entries.checked_sub(1).and_then(|at| self.entries.get(at));
        self.saved = last.filter(|it| it.offset == saved.last).map_or(Saved::default(), |_| saved);
    }

    /// The block that follows `saved` in the file, and the file's state with it. `None` without a new entry.
    pub(crate) fn block(
        &self,
        base: Offset,
        saved: Saved,
        synced: u64,
    ) -> Option<(Vec<u8>, Saved)> {
        let all = self.entries.partition_point(|entry| u64::from(entry.pos) < synced);
        let entries = self.entries.get(saved.entries..all).filter(|_| self.skipped.is_empty())?;
        let (count, last) = (entries.len(), entries.last()?.offset);
        let base = if saved.entries == 0 { base } else { saved.last };
        let ended = || self.ended.since(saved.last).take_while(|ended| ended.at < last);
        let mut head = Head {
            magic: MAGIC.into(),
            version: VERSION.into(),
            base: base.value().into(),
            count: (count as u32).into(),
            ended: (ended().count() as u32).into(),
            crc: 0.into(),
        };
        let mut bytes = Vec::with_capacity(size_of::<Head>() + count * size_of::<Row>());
        bytes.extend_from_slice(head.as_bytes());
        for entry in entries {
            let row = Row {
                offset: entry.offset.value().into(),
                max_before: entry.max_before.0.into(),
                pos: entry.pos.into(),
            };
            bytes.extend_from_slice(row.as_bytes());
        }
        for ended in ended() {
            bytes.extend_from_slice(markers::Row::from(ended).as_bytes());
        }
        head.crc = crc32c(&bytes).into();
        bytes[..size_of::<Head>()].copy_from_slice(head.as_bytes());
        let saved = Saved { entries: all, last, bytes: saved.bytes + bytes.len() as u64 };
        Some((bytes, saved))
    }

    /// Reads the saved blocks, as far as they are whole, if they belong to the segment at `base` and cover less than its `size`
    /// bytes. `None` means: rebuild. `trust` leaves all that out, for [a mutant](crate::log::Mutant::TrustIndex).
    pub(crate) fn load_blocks(
        bytes: &[u8],
        base: Offset,
        size: u64,
        interval_bytes: u32,
        trust: bool,
    ) -> Option<Index> {
        let mut index = Index::new(interval_bytes);
        while let Some(()) = index.load_block(&bytes[index.saved.bytes as usize..], base, trust) {}
        index.entries.shrink_to_fit();
        let (last, _) = index.rewind()?;
        (u64::from(last) < size || trust).then_some(index)
    }

    /// Adds the block at the start of `bytes`, if that is whole and the next one.
    fn load_block(&mut self, bytes: &[u8], base: Offset, trust: bool) -> Option<()> {
        let base = if self.saved.entries == 0 { base } else { self.saved.last };
        let (head, rest) = Head::ref_from_prefix(bytes).ok()?;
        let count = (head.count.get() as usize).min(ENTRIES_MAX - self.entries.len());
        let (rows, rest) = rest.split_at_checked(count * size_of::<Row>())?;
        let ended = rest.get(..head.ended.get() as usize * size_of::<markers::Row>())?;
        let crc_at = size_of::<Head>() - 4;
        let crc = crc32c(&bytes[..crc_at]);
        let crc = crc32c_append(crc32c_append(crc, &[0; 4]), rows);
        let crc = crc32c_append(crc, ended);
        let whole = head.magic.get() == MAGIC
            && head.version.get() == VERSION
            && head.base.get() == base.value()
            && crc == head.crc.get();
        if !whole && !trust {
            return None;
        }
        let entry = |row: &Row| {
            let offset = Offset::from_wire(row.offset.get() as i64)?;
            Some(Entry { offset, pos: row.pos.get(), max_before: Timestamp(row.max_before.get()) })
        };
        let entries: Vec<_> =
            <[Row]>::ref_from_bytes(rows).ok()?.iter().map(entry).collect::<Option<_>>()?;
        let markers = <[markers::Row]>::ref_from_bytes(ended).ok()?.iter().map(markers::Row::ended);
        let (last, markers) = (entries.last()?.offset, markers.collect::<Option<Vec<_>>>()?);
        self.entries.extend(entries);
        markers.into_iter().for_each(|ended| self.ended.push(ended));
        let len = (size_of::<Head>() + rows.len() + ended.len()) as u64;
        self.saved = Saved { entries: self.entries.len(), last, bytes: self.saved.bytes + len };
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Index {
        fn load(
            bytes: &[u8],
            base: Offset,
            size: u64,
            interval: u32,
            trust: bool,
        ) -> Option<Index> {
            let index = Index::load_blocks(bytes, base, size, interval, trust)?;
            Some(Index { saved: Saved::default(), ..index })
        }
    }

    #[test]
    fn the_smallest_interval_still_reaches_the_end_of_the_largest_segment() {
        let (mut index, count) = (Index::new(0), 1 << 21);
        (0..count)
            .for_each(|n| index.on_batch(Offset::new(n), n as u32 * 1024, 1024, Timestamp(0)));
        assert!(index.at_or_before(Offset::MAX).unwrap().1.value() > count - 34);
        assert!(index.entries.len() < ENTRIES_MAX / 4);
    }
    use crate::batch::Marker;
    use crate::ids::ProducerId;

    fn filled() -> Index {
        let mut index = Index::new(100);
        for i in 0..50u64 {
            let at = if i == 20 { 5000 } else { 1000 + i as i64 };
            index.on_batch(Offset::new(i * 10), i as u32 * 60, 60, Timestamp(at));
            note_marker(&mut index, i);
        }
        index
    }

    /// Every third batch ends a transaction.
    fn note_marker(index: &mut Index, i: u64) {
        if i.is_multiple_of(3) {
            let marker = if i.is_multiple_of(2) { Marker::Abort } else { Marker::Commit };
            index.on_marker(Ended { at: Offset::new(i * 10), producer: ProducerId(5), marker });
        }
    }

    #[test]
    fn a_lookup_never_overshoots_and_is_at_most_an_interval_early() {
        assert_eq!(Index::new(u32::MAX).interval, INTERVAL_BYTES_MAX);
        let index = filled();
        for offset in 0..500 {
            let batch_pos = offset as u32 / 10 * 60;
            let pos = index.at_or_before(Offset::new(offset)).map_or(0, |(pos, _)| pos);
            assert!(pos <= batch_pos && batch_pos - pos < 160, "{offset}: {pos} {batch_pos}");
        }
    }

    #[test]
    fn a_time_lookup_starts_before_the_first_batch_that_is_late_enough() {
        let index = filled();
        assert_eq!(index.max_timestamp(), Some(Timestamp(5000)));
        let (pos, offset, before) = index.max_before(Offset::new(205)).unwrap();
        assert_eq!((pos, offset), (20 * 60, Offset::new(200)));
        assert_eq!(before, Timestamp(1019), "the twentieth batch itself is not before itself");
        let (pos, _) = index.for_time(Timestamp(4000)).unwrap();
        assert!(pos <= 20 * 60, "the only batch after 4000 is the twentieth");
        assert_eq!(index.for_time(Timestamp(0)), None);
    }

    #[test]
    fn a_saved_index_comes_back_up_to_what_was_synced() {
        let index = filled();
        let base = Offset::ZERO;
        for synced in [3000, 2000, 1201, 121] {
            let bytes = index.save(base, synced).unwrap();
            let mut again = Index::load(&bytes, base, synced, 100, false).unwrap();
            let (pos, offset) = again.rewind().unwrap();
            assert!(u64::from(pos) < synced && synced - u64::from(pos) < 160);
            for i in offset.value() / 10..50 {
                let at = if i == 20 { 5000 } else { 1000 + i as i64 };
                again.on_batch(Offset::new(i * 10), i as u32 * 60, 60, Timestamp(at));
                note_marker(&mut again, i);
            }
            assert_eq!(again, index, "and goes on as if it had never been away");
        }
        assert_eq!(index.save(base, 120), None, "no entry so early");
    }

    #[test]
    fn an_index_file_grows_by_blocks_and_counts_up_to_the_first_bad_one() {
        let (index, base) = (filled(), Offset::ZERO);
        let (mut file, mut saved, mut ends) = (Vec::new(), Saved::default(), Vec::new());
        for synced in [500, 1_300, 3_000] {
            let (block, next) = index.block(base, saved, synced).unwrap();
            assert_eq!(index.block(base, next, synced), None, "nothing is saved twice");
            file.extend(block);
            ends.push((file.len(), synced));
            saved = next;
        }
        let load = |bytes: &[u8]| Index::load(bytes, base, 3_000, 100, false);
        let whole = |synced| load(&index.save(base, synced).unwrap());
        let summary =
            Summary { size: 3_000, end: Offset::new(500), max_timestamp: Timestamp(5_000) };
        assert_eq!(load(&[file.clone(), summary.encode(base)].concat()), whole(3_000));
        for at in ends[0].0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            let (_, synced) = ends.iter().rfind(|(end, _)| *end <= at).unwrap();
            assert_eq!(load(&damaged), whole(*synced), "flipped byte {at}");
        }
        assert_eq!(Summary::decode(&summary.encode(base), base), Some(summary));
        assert_eq!(Summary::decode(&summary.encode(base), Offset::new(1)), None);
    }

    #[test]
    fn a_damaged_or_foreign_index_does_not_come_back() {
        let index = filled();
        let base = Offset::ZERO;
        let bytes = index.save(base, 3000).unwrap();
        let (last, _) = index.clone().rewind().unwrap();
        assert_eq!(Index::load(&bytes, base, last.into(), 100, false), None, "more than there is");
        assert_eq!(Index::load(&bytes, Offset::new(1), 3000, 100, false), None, "another segment");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert_eq!(Index::load(&damaged, base, 3000, 100, false), None, "flipped byte {at}");
            assert_eq!(Index::load(&bytes[..at], base, 3000, 100, false), None, "cut at {at}");
        }
    }
}
