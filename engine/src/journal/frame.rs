//! The format of a journal: a header file, and parts with frames of entries. Each frame is one write.
//!
//! ```text
//!  journal/3              header: session, and the first live frame of each kind
//!  journal/3.synced.17    frame frame frame …
//!  journal/3.buffered.2   frame frame …
//!  frame = head · (row · name · bytes)…  · zeros to the next block
//! ```
//! A frame counts only if it is complete and live: its checksum covers all of it, its session is the
//! header's, and its number is not below the header's. So frames left by an earlier pass over a part
//! count as little as zeros.
//!
//! Version 1 had the same frames in one file, behind an [`OldHeader`].

use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::crc::crc32c;
use crate::ids::Offset;

/// "RBjh", the first word of the header.
const HEADER_MAGIC: u32 = 0x686a_4252;
/// "RBjf", the first word of a frame.
const FRAME_MAGIC: u32 = 0x666a_4252;
/// Version of the format.
const VERSION: u32 = 2;

/// How the frames of a part are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// By direct I/O with `O_DSYNC`: they survive a power cut.
    Synced,
    /// Into the page cache: they survive the process.
    Buffered,
}

impl Kind {
    pub(crate) const BOTH: [Kind; 2] = [Kind::Synced, Kind::Buffered];

    /// The beginning of the names of such parts of a journal.
    pub(crate) fn prefix(self, journal: &str) -> String {
        match self {
            Kind::Synced => format!("{journal}.synced."),
            Kind::Buffered => format!("{journal}.buffered."),
        }
    }
}

/// The content of a journal's header file. It lies in one sector, so it is replaced as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Which process wrote the frames that count; random.
    pub session: u64,
    /// By [`Kind`]: frames with smaller numbers are not needed any more.
    pub live_from: [u64; 2],
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawHeader {
    magic: U32,
    version: U32,
    session: U64,
    live_from: [U64; 2],
    crc: U32,
}

impl Header {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut raw = RawHeader {
            magic: HEADER_MAGIC.into(),
            version: VERSION.into(),
            session: self.session.into(),
            live_from: self.live_from.map(Into::into),
            crc: 0.into(),
        };
        raw.crc = crc32c(raw.as_bytes()).into();
        raw.as_bytes().to_vec()
    }

    /// Decodes a header; `None` if it is invalid or has another version.
    pub(super) fn decode(bytes: &[u8]) -> Option<Header> {
        let (raw, _) = RawHeader::ref_from_prefix(bytes).ok()?;
        let header = Header { session: raw.session.get(), live_from: raw.live_from.map(U64::get) };
        bytes.starts_with(&header.encode()).then_some(header)
    }
}

/// The first block of a journal of version 1. Three parts follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OldHeader {
    pub session: u64,
    /// Bytes of each part.
    pub part_bytes: u64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawOldHeader {
    magic: U32,
    version: U32,
    session: U64,
    part_bytes: U64,
    crc: U32,
}

impl OldHeader {
    /// Its bytes, which stand at the start of the file.
    pub(super) fn encode(self) -> Vec<u8> {
        let mut raw = RawOldHeader {
            magic: HEADER_MAGIC.into(),
            version: 1.into(),
            session: self.session.into(),
            part_bytes: self.part_bytes.into(),
            crc: 0.into(),
        };
        raw.crc = crc32c(raw.as_bytes()).into();
        raw.as_bytes().to_vec()
    }

    /// Decodes a header; `None` if it is invalid or has another version.
    pub(super) fn decode(bytes: &[u8]) -> Option<OldHeader> {
        let (raw, _) = RawOldHeader::ref_from_prefix(bytes).ok()?;
        let header = OldHeader { session: raw.session.get(), part_bytes: raw.part_bytes.get() };
        let whole = header.encode() == bytes[..size_of::<RawOldHeader>()];
        whole.then_some(header)
    }
}

/// Bytes in front of a frame's entries.
pub(super) const HEAD_BYTES: usize = size_of::<RawHead>();

/// The head of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The header's session.
    pub session: u64,
    /// Rises by one from frame to frame, from 1 on.
    pub number: u64,
    /// Frames with smaller numbers are in the segments. Only version 1 goes by this.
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
    pub(super) fn seal(self, frame: &mut [u8]) {
        let raw = RawHead {
            magic: FRAME_MAGIC.into(),
            crc: 0.into(),
            session: self.session.into(),
            number: self.number.into(),
            live_from: self.live_from.into(),
            len: self.len.into(),
        };
        frame[..HEAD_BYTES].copy_from_slice(raw.as_bytes());
        let crc = crc32c(&frame[COVERED_FROM..HEAD_BYTES + self.len as usize]);
        frame[4..COVERED_FROM].copy_from_slice(&crc.to_le_bytes());
    }

    /// Reads a head; whether the frame is whole is not known yet.
    pub(super) fn peek(bytes: &[u8]) -> Option<Head> {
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
    pub(super) fn size(&self) -> usize {
        HEAD_BYTES + self.len as usize
    }

    /// The entries of a whole frame; `None` if it is torn.
    pub(super) fn body(self, frame: &[u8]) -> Option<&[u8]> {
        let covered = frame.get(COVERED_FROM..self.size())?;
        let stored = u32::from_le_bytes(frame[4..COVERED_FROM].try_into().expect("four bytes"));
        (crc32c(covered) == stored).then(|| &frame[HEAD_BYTES..self.size()])
    }
}

/// One event of a log; recovery replays them in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry<'a> {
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
pub(super) fn entry_bytes(name: &str, len: usize) -> usize {
    size_of::<Row>() + name.len() + len
}

/// Writes an entry without its bytes to the front of `into`; says where those belong.
pub(super) fn begin_entry(into: &mut [u8], name: &str, entry: &Entry<'_>, len: usize) -> usize {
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
pub(super) fn entries(body: &[u8]) -> impl Iterator<Item = (&str, Entry<'_>)> {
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
        let header = Header { session: 77, live_from: [3, 9] };
        let bytes = header.encode();
        assert_eq!((Header::decode(&bytes), OldHeader::decode(&bytes)), (Some(header), None));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Header::decode(&damaged), None, "flipped bit in byte {at}");
        }
    }
}
