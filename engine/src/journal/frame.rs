//! The format of a journal: frames of entries, each frame one device write.
//!
//! ```text
//!  header │ part 0: frame frame frame … │ part 1: frame … │ part 2: …
//!  frame = head · (row · name · bytes)…  · zeros to the next block
//! ```
//! A frame is valid only if it is complete and follows the previous one: its checksum covers all of
//! it, its session is the header's, and its number is the next. So frames left by an earlier
//! process, or by an earlier pass over the parts, end a part just as zeros do.

use std::ops::{Deref, DerefMut};

use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::env::BLOCK_ALIGN;
use crate::ids::Offset;

/// "RBjh", the first word of the header.
const HEADER_MAGIC: u32 = 0x686a_4252;
/// "RBjf", the first word of a frame.
const FRAME_MAGIC: u32 = 0x666a_4252;
/// Version of both.
const VERSION: u32 = 1;

/// Parts of a journal: one is written, one is being settled, one is free.
pub const PARTS: usize = 3;
/// The session in the header of a journal that was replayed. No frame has it.
pub const NO_SESSION: u64 = u64::MAX;

/// Memory that is aligned for a direct write.
#[derive(Default)]
pub struct Block {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Block {
    /// So many zeros, rounded up to [`BLOCK_ALIGN`].
    pub fn zeros(len: usize) -> Block {
        let len = len.next_multiple_of(BLOCK_ALIGN);
        let memory = vec![0; len + BLOCK_ALIGN];
        Block { start: memory.as_ptr().align_offset(BLOCK_ALIGN), memory, len }
    }

    /// These bytes, and zeros behind them.
    pub fn of(bytes: &[u8]) -> Block {
        let mut block = Block::zeros(bytes.len());
        block[..bytes.len()].copy_from_slice(bytes);
        block
    }

    /// Sets the length, to the first one at most. The bytes stay.
    pub fn resize(&mut self, len: usize) {
        self.len = len;
    }
}

impl Deref for Block {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..][..self.len]
    }
}

impl DerefMut for Block {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.len]
    }
}

/// The first block of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Which process wrote the frames that count; random.
    pub session: u64,
    /// Bytes of each part.
    pub part_bytes: u64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawHeader {
    magic: U32,
    version: U32,
    session: U64,
    part_bytes: U64,
    crc: U32,
}

impl Header {
    /// Its bytes, which stand at the start of the file.
    pub fn encode(self) -> Vec<u8> {
        let mut raw = RawHeader {
            magic: HEADER_MAGIC.into(),
            version: VERSION.into(),
            session: self.session.into(),
            part_bytes: self.part_bytes.into(),
            crc: 0.into(),
        };
        raw.crc = crc32c::crc32c(raw.as_bytes()).into();
        raw.as_bytes().to_vec()
    }

    /// Decodes a header; `None` if it is invalid or has another version.
    pub fn decode(bytes: &[u8]) -> Option<Header> {
        let (raw, _) = RawHeader::ref_from_prefix(bytes).ok()?;
        let header = Header { session: raw.session.get(), part_bytes: raw.part_bytes.get() };
        let whole = header.encode() == bytes[..size_of::<RawHeader>()];
        whole.then_some(header)
    }
}

/// Bytes in front of a frame's entries.
pub const HEAD_BYTES: usize = size_of::<RawHead>();

/// The head of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The header's session.
    pub session: u64,
    /// Rises by one from frame to frame, from 1 on.
    pub number: u64,
    /// Frames with smaller numbers are in the segments.
    pub live_from: u64,
    /// Bytes of the entries.
    pub len: u32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawHead {
    magic: U32,
    crc: U32,
    session: U64,
    number: U64,
    live_from: U64,
    len: U32,
}

/// Where the checksum begins to cover a frame.
const COVERED_FROM: usize = 8;

impl Head {
    /// Completes a frame whose entries follow the first [`HEAD_BYTES`].
    pub fn seal(self, frame: &mut [u8]) {
        let raw = RawHead {
            magic: FRAME_MAGIC.into(),
            crc: 0.into(),
            session: self.session.into(),
            number: self.number.into(),
            live_from: self.live_from.into(),
            len: self.len.into(),
        };
        frame[..HEAD_BYTES].copy_from_slice(raw.as_bytes());
        let crc = crc32c::crc32c(&frame[COVERED_FROM..HEAD_BYTES + self.len as usize]);
        frame[4..COVERED_FROM].copy_from_slice(&crc.to_le_bytes());
    }

    /// Reads a head; whether the frame is whole is not known yet.
    pub fn peek(bytes: &[u8]) -> Option<Head> {
        let (raw, _) = RawHead::ref_from_prefix(bytes).ok()?;
        let head = Head {
            session: raw.session.get(),
            number: raw.number.get(),
            live_from: raw.live_from.get(),
            len: raw.len.get(),
        };
        (raw.magic.get() == FRAME_MAGIC).then_some(head)
    }

    /// Bytes of the frame without its padding.
    pub fn size(&self) -> usize {
        HEAD_BYTES + self.len as usize
    }

    /// The entries of a whole frame; `None` if it is torn.
    pub fn body(self, frame: &[u8]) -> Option<&[u8]> {
        let covered = frame.get(COVERED_FROM..self.size())?;
        let stored = u32::from_le_bytes(frame[4..COVERED_FROM].try_into().expect("four bytes"));
        (crc32c::crc32c(covered) == stored).then(|| &frame[HEAD_BYTES..self.size()])
    }
}

/// One event of a log; recovery replays them in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// Batches were put into a segment.
    Put {
        /// Base offset of the segment.
        segment: Offset,
        /// Position in its file.
        pos: u64,
        /// Exclusive end offset of the batches.
        end: Offset,
        /// Their bytes.
        bytes: &'a [u8],
    },
    /// Invalidates earlier puts that end at or below this offset. Their batches are in the
    /// segments, or the segments are about to change in another way.
    Forget {
        /// Exclusive.
        below: Offset,
    },
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Row {
    /// Bytes after the name; [`FORGET`] marks a forget entry, which has none.
    len: U32,
    name_len: U32,
    segment: U64,
    pos: U64,
    end: U64,
}

/// In place of a length.
const FORGET: u32 = u32::MAX;

/// Bytes that an entry of `len` bytes takes, for a log of this name.
pub fn entry_bytes(name: &str, len: usize) -> usize {
    size_of::<Row>() + name.len() + len
}

/// Writes an entry without its bytes to the front of `into`; says where those belong.
pub fn begin_entry(into: &mut [u8], name: &str, entry: &Entry<'_>, len: usize) -> usize {
    let row = match *entry {
        Entry::Put { segment, pos, end, .. } => Row {
            len: (len as u32).into(),
            name_len: (name.len() as u32).into(),
            segment: segment.value().into(),
            pos: pos.into(),
            end: end.value().into(),
        },
        Entry::Forget { below } => Row {
            len: FORGET.into(),
            name_len: (name.len() as u32).into(),
            segment: 0.into(),
            pos: 0.into(),
            end: below.value().into(),
        },
    };
    let name_at = size_of::<Row>();
    into[..name_at].copy_from_slice(row.as_bytes());
    into[name_at..name_at + name.len()].copy_from_slice(name.as_bytes());
    name_at + name.len()
}

/// The entries of a frame, with the names of their logs.
pub fn entries(body: &[u8]) -> impl Iterator<Item = (&str, Entry<'_>)> {
    let mut rest = body;
    std::iter::from_fn(move || {
        let (row, behind) = Row::ref_from_prefix(rest).ok()?;
        let (name, behind) = behind.split_at_checked(row.name_len.get() as usize)?;
        let end = Offset::from_wire(row.end.get() as i64)?;
        let (entry, behind) = match row.len.get() {
            FORGET => (Entry::Forget { below: end }, behind),
            len => {
                let (bytes, behind) = behind.split_at_checked(len as usize)?;
                let segment = Offset::from_wire(row.segment.get() as i64)?;
                (Entry::Put { segment, pos: row.pos.get(), end, bytes }, behind)
            }
        };
        rest = behind;
        Some((std::str::from_utf8(name).ok()?, entry))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_comes_back_as_a_whole_or_not_at_all() {
        let mut frame = vec![0; 500];
        let put =
            Entry::Put { segment: Offset::new(7), pos: 99, end: Offset::new(12), bytes: b"abc" };
        let forget = Entry::Forget { below: Offset::MAX };
        let mut at = HEAD_BYTES;
        let bytes_at = at + begin_entry(&mut frame[at..], "t/0", &put, 3);
        frame[bytes_at..bytes_at + 3].copy_from_slice(b"abc");
        at += entry_bytes("t/0", 3);
        at += begin_entry(&mut frame[at..], "t/11", &forget, 0);
        let head = Head { session: 5, number: 3, live_from: 2, len: (at - HEAD_BYTES) as u32 };
        head.seal(&mut frame);
        assert_eq!(Head::peek(&frame), Some(head));
        let body = head.body(&frame).unwrap();
        assert_eq!(entries(body).collect::<Vec<_>>(), [("t/0", put), ("t/11", forget)]);
        for byte in 0..at {
            let mut torn = frame.clone();
            torn[byte] ^= 4;
            let whole = Head::peek(&torn).and_then(|head| head.body(&torn).map(drop));
            assert_eq!(whole, None, "flipped bit in byte {byte}");
        }
    }

    #[test]
    fn a_damaged_header_is_none() {
        let header = Header { session: 77, part_bytes: 4096 };
        let bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Some(header));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Header::decode(&damaged), None, "flipped bit in byte {at}");
        }
    }
}
