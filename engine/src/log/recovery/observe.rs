//! Reads a bad batch and makes the observations that [`super::cases`] decides on.
//!
//! The checksum is linear, so the difference of the stored and the computed checksum names a single
//! flipped bit. Bits outside the checksum (offset, length, magic) are tried one by one.

use std::io;
use std::rc::Rc;

use super::cases::{Flip, Missing, Rest};
use crate::batch::{HEADER_BYTES, Header, MAGIC};
use crate::crc::crc32c_append;
use crate::env::{Env, File};
use crate::ids::Offset;
use crate::log::holes::Holes;
use crate::segment::SECTOR;

/// Bytes that are read at once. After a kill, all logs read their reserved space at the same time.
const PIECE_BYTES: u64 = 128 << 10;
/// Linux ends a write that it breaks off, and a file that it has partly written back, at a multiple of this.
const PAGE_BYTES: u64 = 4096;
/// Where a batch's length, magic and checksum stand, and where what it covers begins.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const COVERED_FROM: u64 = 21;
/// Bytes of a batch that its length field does not count.
const UNCOUNTED_BYTES: u32 = 12;
/// The polynomial of CRC-32C, bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// A segment that has no whole batch at `pos`.
pub(super) struct Suspect<'a, E: Env> {
    pub env: &'a E,
    pub file: Rc<E::File>,
    pub pos: u64,
    /// Length of the file.
    pub len: u64,
    /// Offset of the batch that should stand there.
    pub expected: Offset,
    /// Where it may stand further behind that.
    pub holes: Holes,
}

/// The first bytes of the suspect, as far as they are there; zeros behind the end of the file.
struct Head([u8; HEADER_BYTES]);

impl Head {
    fn word(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.0[at..at + 4].try_into().expect("four bytes"))
    }

    fn offset(&self) -> u64 {
        u64::from_be_bytes(self.0[..8].try_into().expect("eight bytes"))
    }

    /// Size of the batch if its length field is `length`.
    fn size(length: u32) -> Option<u64> {
        let size = u64::from(length.checked_add(UNCOUNTED_BYTES)?);
        (size >= HEADER_BYTES as u64 && length <= i32::MAX as u32).then_some(size)
    }
}

impl<E: Env> Suspect<'_, E> {
    pub(super) async fn observe(&self) -> io::Result<(Rest, Flip, Missing)> {
        let head = self.head().await?;
        let flip = match self.one_bit(&head).await? {
            None => Flip::Nowhere,
            Some(byte) if self.is_in_zeros(byte).await? => Flip::InZeros,
            Some(_) => Flip::InData,
        };
        Ok((self.rest().await?, flip, self.missing(&head).await?))
    }

    async fn head(&self) -> io::Result<Head> {
        let read = self.file.read_at(self.pos, HEADER_BYTES).await?;
        let mut head = [0; HEADER_BYTES];
        head[..read.len()].copy_from_slice(&read);
        Ok(Head(head))
    }

    async fn rest(&self) -> io::Result<Rest> {
        let (mut bits, mut pos) = (0, self.pos);
        while pos < self.len && bits < 2 {
            let read = self.file.read_at(pos, PIECE_BYTES.min(self.len - pos) as usize).await?;
            if read.is_empty() {
                break;
            }
            // Reserved space is long, and this is the fast way past it.
            if read.iter().fold(0, |any, byte| any | byte) != 0 {
                bits += read.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
            }
            pos += read.len() as u64;
            self.env.maybe_yield().await;
        }
        Ok(match bits {
            0 => Rest::Zeros,
            1 => Rest::OneBit,
            _ => Rest::Data,
        })
    }

    /// In which byte of the batch one bit must be flipped to make it whole, if there is one.
    async fn one_bit(&self, head: &Head) -> io::Result<Option<u64>> {
        let in_offset = self.wrong_in_offset(head);
        let in_magic = head.0[MAGIC_AT] ^ MAGIC;
        let outside = in_offset.count_ones() + in_magic.count_ones();
        let length = head.word(LENGTH_AT);
        let lengths = std::iter::once(length).chain((0..32).map(|bit| length ^ 1 << bit));
        let left = self.len - self.pos;
        let mut sizes: Vec<u64> = lengths.filter_map(Head::size).filter(|&s| s <= left).collect();
        let size = Head::size(length).filter(|&size| size <= left);
        // This is how a write looks that was broken off. A shorter length with the same checksum
        // does not prove a flip here: a client can build its batch that way.
        let looks_broken_off =
            size.is_none() && Head::size(length).is_some() && self.len.is_multiple_of(PAGE_BYTES);
        sizes.sort_unstable();
        let stored = head.word(CRC_AT);
        for (at, computed) in self.checksums(&sizes).await? {
            let difference = computed ^ stored;
            let flipped = match (Some(at) == size, outside, difference) {
                // Its own length: the bit is in the offset or magic, the checksum, or what that
                // covers.
                (true, 1, 0) if in_magic != 0 => Some(MAGIC_AT as u64),
                (true, 1, 0) => Some(u64::from(in_offset.leading_zeros()) / 8),
                (true, 0, _) if difference.count_ones() == 1 => {
                    Some(CRC_AT as u64 + u64::from(difference.leading_zeros()) / 8)
                }
                (true, 0, _) => {
                    let behind = one_bit_of(difference, at - COVERED_FROM);
                    behind.map(|bits| at - 1 - bits / 8)
                }
                // Another length: then that was the bit.
                (false, 0, 0) if !looks_broken_off || self.may_end_at(at).await? => {
                    Some(LENGTH_AT as u64)
                }
                _ => None,
            };
            if flipped.is_some() {
                return Ok(flipped);
            }
        }
        Ok(None)
    }

    /// Whether a header or padding follows the first `size` bytes.
    async fn may_end_at(&self, size: u64) -> io::Result<bool> {
        let next = self.file.read_at(self.pos + size, HEADER_BYTES).await?;
        Ok(Header::peek(&next).is_ok() || next.iter().all(|byte| *byte == 0))
    }

    /// The bits in which the suspect's offset differs from one that it may have. Behind a hole that
    /// may be any further one, so that its last bit stands for those of an earlier one.
    fn wrong_in_offset(&self, head: &Head) -> u64 {
        let base = Offset::from_wire(head.offset() as i64);
        match base.is_some_and(|base| self.holes.admit(self.expected, base)) {
            true => 0,
            false if self.holes.may_begin_at(self.expected) => 1,
            false => head.offset() ^ self.expected.value(),
        }
    }

    /// Whether all of that byte's sector, from the batch on, reads as zeros.
    async fn is_in_zeros(&self, byte: u64) -> io::Result<bool> {
        let sector = (self.pos + byte) / SECTOR * SECTOR;
        let from = sector.max(self.pos);
        let read = self.file.read_at(from, (sector + SECTOR - from) as usize).await?;
        Ok(read.iter().all(|&byte| byte == 0))
    }

    /// The checksum that a batch of each of these sizes (rising) would have.
    async fn checksums(&self, sizes: &[u64]) -> io::Result<Vec<(u64, u32)>> {
        let mut checksums = Vec::with_capacity(sizes.len());
        let (mut crc, mut at) = (0, COVERED_FROM);
        for &size in sizes {
            while at < size {
                let want = PIECE_BYTES.min(size - at);
                let read = self.file.read_at(self.pos + at, want as usize).await?;
                if read.is_empty() {
                    return Ok(checksums);
                }
                crc = crc32c_append(crc, &read);
                at += read.len() as u64;
                self.env.maybe_yield().await;
            }
            checksums.push((size, crc));
        }
        Ok(checksums)
    }

    /// In the first sector, only the bytes from the start of the batch count.
    async fn missing(&self, head: &Head) -> io::Result<Missing> {
        let sane = self.wrong_in_offset(head) == 0 && head.0[MAGIC_AT] == MAGIC;
        let size = Head::size(head.word(LENGTH_AT)).filter(|_| sane);
        let end = self.pos + size.unwrap_or(HEADER_BYTES as u64);
        if end > self.len {
            return Ok(Missing::End);
        }
        let mut pos = self.pos;
        let end = end.next_multiple_of(SECTOR).min(self.len);
        while pos < end {
            let want = (PIECE_BYTES - pos % SECTOR).min(end - pos);
            let read = self.file.read_at(pos, want as usize).await?;
            if read.is_empty() {
                return Ok(Missing::End);
            }
            let mut rest = &read[..];
            while !rest.is_empty() {
                let count = ((SECTOR - pos % SECTOR) as usize).min(rest.len());
                let (sector, behind) = rest.split_at(count);
                if sector.iter().all(|&byte| byte == 0) && !self.is_zero_anyway(pos, count) {
                    return Ok(Missing::Sector);
                }
                rest = behind;
                pos += count as u64;
            }
            self.env.maybe_yield().await;
        }
        Ok(Missing::Nothing)
    }

    /// The first bytes of an offset are zeros also when they are there.
    fn is_zero_anyway(&self, pos: u64, count: usize) -> bool {
        let zeros = self.expected.value().leading_zeros() as usize / 8;
        pos == self.pos && count <= zeros.min(7)
    }
}

/// How many bits stand behind the one that makes two checksums of `bytes` bytes have this
/// `difference`, if one bit can. A bit's effect is shifted through the polynomial once for every
/// bit behind it.
fn one_bit_of(difference: u32, bytes: u64) -> Option<u64> {
    let mut effect = POLYNOMIAL;
    (0..bytes * 8).find(|_| {
        let found = effect == difference;
        effect = effect >> 1 ^ if effect & 1 == 1 { POLYNOMIAL } else { 0 };
        found
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crc::crc32c;

    #[test]
    fn a_flipped_bit_is_told_by_the_checksums() {
        let bytes: Vec<u8> = (0..300u32).map(|i| (i * i + 7) as u8).collect();
        let whole = crc32c(&bytes);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let behind = one_bit_of(whole ^ crc32c(&flipped), 300).expect("one bit");
            assert_eq!(299 - behind / 8, bit as u64 / 8, "bit {bit}");
        }
        for sector in 0..300 - 16 {
            let mut torn = bytes.clone();
            torn[sector..sector + 16].fill(0);
            let behind = one_bit_of(whole ^ crc32c(&torn), 300);
            assert_eq!(behind, None, "16 bytes at {sector}");
        }
        assert_eq!(one_bit_of(0, 300), None);
    }
}
