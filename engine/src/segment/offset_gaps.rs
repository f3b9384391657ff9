//! Checksums for the base offsets that follow a gap.
//!
//! Kafka's checksum omits a batch's base offset. Where offsets are contiguous, the previous batch proves it. After
//! compaction they are not. So a segment lists its gaps in runs, each with a checksum of positions and base offsets. Any
//! other gap is damage.
//!
//! The list of a finished segment is stored in its index file, between the blocks and the summary. Earlier releases
//! pass over it.

use zerocopy::byteorder::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::batch::{HEADER_BYTES, Header};
use crate::crc::{crc32c, crc32c_append};
use crate::ids::Offset;

/// "RBig", the first word of the footer.
const MAGIC: u32 = 0x6769_4252;
/// The batches of a run begin within so many bytes. A reader of one of them reads that much to check it.
const RUN_BYTES: u64 = 32 << 10;

/// Neighbouring batches, of which the first and the last follow a gap.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned,
)]
#[repr(C)]
pub(crate) struct Run {
    first: U32,
    last: U32,
    crc: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Footer {
    magic: U32,
    runs: U32,
    /// Of the runs, and of the segment's base offset and length.
    crc: U32,
}

/// All gaps of one segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OffsetGaps {
    runs: Vec<Run>,
}

/// A segment's knowledge of its gaps.
#[derive(Default)]
pub(crate) enum KnownGaps {
    /// Its index file may have them.
    #[default]
    Unloaded,
    /// An earlier release wrote it, it was active at a restart, or its index file was lost.
    Unknown,
    InMemory(OffsetGaps),
    /// In memory and in the index file.
    Saved(OffsetGaps),
}

impl KnownGaps {
    pub(crate) fn get(&self) -> Option<&OffsetGaps> {
        match self {
            KnownGaps::InMemory(gaps) | KnownGaps::Saved(gaps) => Some(gaps),
            KnownGaps::Unloaded | KnownGaps::Unknown => None,
        }
    }
}

fn add(crc: u32, pos: u64, base: Offset) -> u32 {
    crc32c_append(crc, [pos, base.value()].map(u64::to_le_bytes).as_flattened())
}

impl Run {
    /// The position of its first batch, and the end of its last header.
    pub(crate) fn bytes(self) -> std::ops::Range<u64> {
        self.first.get().into()..u64::from(self.last.get()) + HEADER_BYTES as u64
    }

    /// Whether `read`, which are its [`Run::bytes`], have the gaps that were noted.
    pub(crate) fn matches(self, read: &[u8]) -> bool {
        let (first, last) = (u64::from(self.first.get()), u64::from(self.last.get()));
        let (mut pos, mut expected, mut crc) = (first, None, 0);
        while pos <= last {
            let rest = read.get((pos - first) as usize..).unwrap_or_default();
            let Ok(header) = Header::peek(rest) else { return false };
            if expected != Some(header.base_offset()) {
                crc = add(crc, pos, header.base_offset());
            }
            (pos, expected) = (pos + header.size() as u64, Some(header.next_offset()));
        }
        crc == self.crc.get()
    }
}

impl OffsetGaps {
    pub(crate) const FOOTER_BYTES: usize = size_of::<Footer>();

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Notes that the batch at `pos` begins at `base`, later than the previous one ends. Positions only rise.
    pub(crate) fn on_gap(&mut self, pos: u64, base: Offset) {
        let at = U32::new(u32::try_from(pos).expect("positions have 32 bits"));
        match self.runs.last_mut().filter(|run| pos < u64::from(run.first.get()) + RUN_BYTES) {
            Some(run) => {
                assert!(run.last.get() < at.get(), "positions only rise");
                (run.last, run.crc) = (at, add(run.crc.get(), pos, base).into());
            }
            None => self.runs.push(Run { first: at, last: at, crc: add(0, pos, base).into() }),
        }
    }

    /// The run of the batch at `pos`. Without one, that batch follows no gap.
    pub(crate) fn run_at(&self, pos: u64) -> Option<Run> {
        let after = self.runs.partition_point(|run| u64::from(run.first.get()) <= pos);
        self.runs[..after].last().copied().filter(|run| pos <= run.last.get().into())
    }

    /// Its stored form, for a segment of `size` bytes at `base`.
    pub(crate) fn encode(&self, base: Offset, size: u64) -> Vec<u8> {
        let footer = Footer {
            magic: MAGIC.into(),
            runs: (self.runs.len() as u32).into(),
            crc: add(crc32c(self.runs.as_bytes()), size, base).into(),
        };
        [self.runs.as_bytes(), footer.as_bytes()].concat()
    }

    /// The length of the stored form that ends with `footer`.
    pub(crate) fn stored_bytes(footer: &[u8]) -> Option<usize> {
        let footer = Footer::ref_from_bytes(footer).ok().filter(|it| it.magic.get() == MAGIC)?;
        Some(footer.runs.get() as usize * size_of::<Run>() + Self::FOOTER_BYTES)
    }

    /// `None` unless the bytes are whole, and of this segment.
    pub(crate) fn decode(bytes: &[u8], base: Offset, size: u64) -> Option<OffsetGaps> {
        let runs = &bytes[..bytes.len().checked_sub(Self::FOOTER_BYTES)?];
        let gaps = OffsetGaps { runs: <[Run]>::ref_from_bytes(runs).ok()?.to_vec() };
        (gaps.encode(base, size) == bytes).then_some(gaps)
    }
}

#[test]
fn each_flipped_bit_of_a_base_offset_or_of_the_stored_form_is_found() {
    use crate::batch::empty_at;
    use crate::ids::LeaderEpoch;
    use crate::time::Timestamp;

    let (mut gaps, mut bytes, mut expected) = (OffsetGaps::default(), Vec::new(), 0);
    for base in [3, 4, 12, 13, 14, 100] {
        if base != expected {
            gaps.on_gap(bytes.len() as u64, Offset::new(base));
        }
        bytes.extend(empty_at(Offset::new(base), LeaderEpoch(0), Timestamp(0)));
        expected = base + 1;
    }
    let (run, size) = (gaps.run_at(HEADER_BYTES as u64).unwrap(), bytes.len() as u64);
    assert!(run.bytes() == (0..size) && run.matches(&bytes) && gaps.run_at(size).is_none());
    let flipped = |bytes: &[u8], bit: usize| {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    };
    for bit in (0..6).flat_map(|batch| (0..64).map(move |bit| batch * HEADER_BYTES * 8 + bit)) {
        assert!(!run.matches(&flipped(&bytes, bit)), "bit {bit}");
    }
    let stored = gaps.encode(Offset::ZERO, size);
    assert_eq!(OffsetGaps::decode(&stored, Offset::ZERO, size), Some(gaps));
    assert_eq!(OffsetGaps::decode(&stored, Offset::ZERO, size + 1), None);
    for bit in 0..stored.len() * 8 {
        assert_eq!(OffsetGaps::decode(&flipped(&stored, bit), Offset::ZERO, size), None);
    }
}
