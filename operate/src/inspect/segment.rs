//! Reads the batches of one segment file, and finds the next sound one behind bad bytes.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use engine::batch::{Batch, HEADER_BYTES, Header, ShapeError};

/// Bytes of one read: enough for a drive's sequential speed.
const READ_BYTES: usize = 1 << 20;
/// The unit in which devices lose unsynced writes.
const SECTOR_BYTES: usize = 512;

/// The reason why a position holds no sound batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("the file ends inside a batch")]
    Short,
    #[error("a batch has a run of zeros, and fails its checksum")]
    Zeros,
    #[error("a batch fails its checksum")]
    Checksum,
    #[error("a batch has the unexpected base offset {0}")]
    Offset(u64),
    #[error("a batch's header is invalid: {0}")]
    Header(ShapeError),
}

/// A segment behind a read buffer.
pub(super) struct Reader {
    file: File,
    /// The file's length when it was opened.
    pub len: u64,
    buffer: Vec<u8>,
    buffer_position: u64,
}

impl Reader {
    pub(super) fn open(path: &Path) -> io::Result<Reader> {
        let file = File::open(path)?;
        Ok(Reader { len: file.metadata()?.len(), file, buffer: Vec::new(), buffer_position: 0 })
    }

    /// Up to `count` bytes: fewer at the end of the file.
    fn read(&mut self, position: u64, count: usize) -> io::Result<&[u8]> {
        let left = (self.len - position) as usize;
        let count = count.min(left);
        let buffer_end = self.buffer_position + self.buffer.len() as u64;
        if position < self.buffer_position || position + count as u64 > buffer_end {
            self.buffer.resize(count.max(READ_BYTES).min(left), 0);
            self.file.read_exact_at(&mut self.buffer, position)?;
            self.buffer_position = position;
        }
        Ok(&self.buffer[(position - self.buffer_position) as usize..][..count])
    }

    /// The batch at `position`, if it is sound and its base offset is among `bases`.
    pub(super) fn batch(
        &mut self,
        position: u64,
        bases: RangeInclusive<u64>,
    ) -> io::Result<Result<Batch<'_>, Fault>> {
        let header = match Header::peek(self.read(position, HEADER_BYTES)?) {
            Ok(header) => *header,
            Err(ShapeError::Short { .. }) => return Ok(Err(Fault::Short)),
            // A header that is unwritten, as a whole or from a sector's boundary on.
            Err(ShapeError::Length(0) | ShapeError::Magic(0)) => return Ok(Err(Fault::Zeros)),
            Err(error) => return Ok(Err(Fault::Header(error))),
        };
        if !bases.contains(&header.base_offset().value()) {
            return Ok(Err(Fault::Offset(header.base_offset().value())));
        } else if position + header.size() as u64 > self.len {
            return Ok(Err(Fault::Short));
        }
        // The last sector counts as a whole: a sound batch often ends with a zero.
        let end = (position as usize + header.size()).next_multiple_of(SECTOR_BYTES);
        let bytes = self.read(position, end - position as usize)?;
        let to_sector = position.next_multiple_of(SECTOR_BYTES as u64) - position;
        let mut sectors = bytes.get(to_sector as usize..).unwrap_or_default().chunks(SECTOR_BYTES);
        Ok(match Batch::first(bytes) {
            Ok(batch) if batch.verify_crc() => Ok(batch),
            _ if sectors.any(is_zeros) => Err(Fault::Zeros),
            _ => Err(Fault::Checksum),
        })
    }

    /// The position and base offset of the first sound batch after `position`.
    pub(super) fn resync(
        &mut self,
        position: u64,
        bases: RangeInclusive<u64>,
    ) -> io::Result<Option<(u64, u64)>> {
        for candidate in position + 1..self.len {
            if let Ok(batch) = self.batch(candidate, bases.clone())? {
                return Ok(Some((candidate, batch.base_offset().value())));
            }
        }
        Ok(None)
    }

    /// Whether the file has only zeros from `position` on.
    pub(super) fn is_unwritten(&mut self, position: u64) -> io::Result<bool> {
        for position in (position..self.len).step_by(READ_BYTES) {
            if !is_zeros(self.read(position, READ_BYTES)?) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn is_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
