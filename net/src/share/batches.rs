//! Reads batches for a window by the common read path, and keeps those that have acquired records.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use coordinator::group::share::window::{Acquired, Batch, BatchKind};
use engine::batch::{HEADER_BYTES, Header};
use engine::env::Piece;
use engine::ids::{Offset, TopicPartition};
use replication::Isolation;
use wire::ErrorCode;

use crate::broker::errors;
use crate::broker::partitions::read;
use crate::broker::partitions::read::{Found, ReadSpec, Reader, Route};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// How much of a file is read for one header. Short batches then cost one system call for many.
const LOOKAHEAD_BYTES: usize = 1 << 10;

/// The sizes that a partition's last read has found. Members ask for records, and the log is read by bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Density {
    /// 0 before the first read.
    pub record_bytes: usize,
    batch_bytes: usize,
}

impl Density {
    /// The bytes that probably hold so many records. The first batch may begin before them.
    pub(super) fn bytes_for(&self, records: u64) -> usize {
        match self.record_bytes {
            0 => 64 << 10,
            bytes => bytes.saturating_mul(records as usize).saturating_add(self.batch_bytes),
        }
    }
}

/// Whole batches, and where each one lies.
pub(super) struct Read {
    pub batches: Vec<Batch>,
    /// For each batch, its piece and its bytes in that.
    positions: Vec<(usize, Range<usize>)>,
    pub found: Found,
}

/// Reads about `bytes_max` from the batch that holds `from` on; at least one batch, unless memory is short.
pub(super) async fn read<E: NetEnv>(
    shard: &Shard<E>,
    reader: &Reader,
    (id, from): (TopicPartition, u64),
    bytes_max: usize,
    isolation: Isolation,
) -> Result<Read, ErrorCode> {
    let from = Offset::new(from);
    let spec = ReadSpec {
        id,
        from,
        bytes_max,
        leader_epoch: None,
        last_fetched_epoch: None,
        route: Route::Leader,
        reader: read::SHARE_READER,
        isolation,
    };
    shard.partitions().opened(id).inspect(|it| it.log().expect_reader(spec.reader, from));
    let until = shard.env().now().after(read::OVERSIZED_WAIT_MAX);
    let part = read::read_granted(shard.partitions(), reader, &spec, bytes_max, Some(until)).await;
    let found = part.read.map_err(|fault| errors::of_fetch(&fault))?;
    Read::index(found).map_err(|error| {
        tracing::error!(%id, %error, "a partition could not be read for a share group");
        ErrorCode::KafkaStorageError
    })
}

/// Calls `visit` with the header and the position of each batch of a piece.
fn walk(piece: &Piece, mut visit: impl FnMut(&Header, usize)) -> io::Result<()> {
    let (mut at, mut buffer, mut buffered) = (0, [0; LOOKAHEAD_BYTES], 0..0);
    while at < piece.size() {
        let bytes = match piece {
            Piece::Memory(slice) => &slice[at..],
            Piece::File(region) => {
                if at + HEADER_BYTES > buffered.end {
                    buffered = at..piece.size().min(at + LOOKAHEAD_BYTES);
                    region
                        .read_at(&mut buffer[..buffered.len()], region.range.start + at as u64)?;
                }
                &buffer[at - buffered.start..buffered.len()]
            }
        };
        let header = Header::peek(bytes).map_err(io::Error::other)?;
        if at + header.size() > piece.size() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        visit(header, at);
        at += header.size();
    }
    Ok(())
}

impl Read {
    fn index(found: Found) -> io::Result<Read> {
        let (mut batches, mut positions) = (Vec::new(), Vec::new());
        // The producers that are inside an aborted transaction, as a consumer would track them.
        let (mut aborting, mut aborted) = (BTreeSet::new(), found.aborted.iter().peekable());
        for (index, piece) in found.pieces.iter().enumerate() {
            walk(piece, |header, at| {
                while let Some(next) = aborted.next_if(|it| it.first < header.next_offset()) {
                    aborting.insert(next.producer);
                }
                let (attributes, producer) =
                    (header.attributes(), header.producer().map(|it| it.id));
                let kind = match producer.filter(|_| attributes.is_transactional()) {
                    Some(id) if attributes.is_control() => {
                        aborting.remove(&id);
                        BatchKind::Empty
                    }
                    _ if attributes.is_control() || header.record_count() == 0 => BatchKind::Empty,
                    Some(id) if aborting.contains(&id) => BatchKind::Aborted,
                    _ => BatchKind::Records,
                };
                let offsets = header.base_offset().value()..header.next_offset().value();
                batches.push(Batch { offsets, kind });
                positions.push((index, at..at + header.size()));
            })?;
        }
        Ok(Read { batches, positions, found })
    }

    /// Its sizes; `None` without batches.
    pub(super) fn density(&self) -> Option<Density> {
        let batch_bytes = self.positions.iter().map(|(_, bytes)| bytes.len()).max()?;
        let offsets: u64 = self.batches.iter().map(|it| it.offsets.end - it.offsets.start).sum();
        Some(Density { record_bytes: self.found.bytes.div_ceil(offsets as usize), batch_bytes })
    }

    /// The batches that have any of these ascending records, without a copy.
    pub(super) fn select(&self, acquired: &[Acquired]) -> Vec<Piece> {
        let mut acquired = acquired.iter().peekable();
        let mut kept: Vec<(usize, Range<usize>)> = Vec::new();
        for (Batch { offsets, .. }, (piece, bytes)) in self.batches.iter().zip(&self.positions) {
            while acquired.next_if(|it| it.offsets.end <= offsets.start).is_some() {}
            if acquired.peek().is_none_or(|it| it.offsets.start >= offsets.end) {
                continue;
            }
            match kept.last_mut() {
                Some((same, before)) if (*same, before.end) == (*piece, bytes.start) => {
                    before.end = bytes.end
                }
                _ => kept.push((*piece, bytes.clone())),
            }
        }
        let part = |(piece, bytes): (usize, Range<usize>)| match &self.found.pieces[piece] {
            Piece::Memory(slice) => Piece::Memory(slice.part(bytes)),
            Piece::File(region) => {
                let (mut part, start) = (region.clone(), region.range.start);
                part.range = start + bytes.start as u64..start + bytes.end as u64;
                Piece::File(part)
            }
        };
        kept.into_iter().map(part).collect()
    }

    /// A copy of all its bytes.
    pub(super) fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let mut all = Vec::with_capacity(self.found.bytes);
        for piece in &self.found.pieces {
            match piece {
                Piece::Memory(slice) => all.extend_from_slice(slice),
                Piece::File(region) => {
                    let at = all.len();
                    all.resize(at + piece.size(), 0);
                    region.read_at(&mut all[at..], region.range.start)?;
                }
            }
        }
        Ok(all)
    }
}
