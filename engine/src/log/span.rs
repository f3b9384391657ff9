//! Batches that go from the page cache to a socket, without passing through this process.
//!
//! [`Log::read`] copies each batch and verifies its checksum. A [`Span`] does neither. So it covers only
//! batches that were appended or read since the last round of housekeeping ([`Log::rest`]), and that the
//! page cache has had ever since. The first reader of a backlog verifies it for those that follow, and no shard
//! waits for a device inside `sendfile`.

use futures_lite::future::poll_once;

use super::{Chunk, Limit, Log};
use crate::batch::{HEADER_BYTES, Header};
use crate::env::{Env, File, Piece};
use crate::ids::Offset;
use crate::segment::index::interval_at;

/// Whole batches of one segment, in offset order. The first may begin before the offset that was asked for.
#[derive(Debug)]
pub struct Span {
    /// Their bytes.
    pub piece: Piece,
    /// The offset for the next read.
    pub next: Offset,
}

impl<E: Env> Log<E> {
    /// The batches from the one that holds `from` on, within `limit`. Never waits. `None` says nothing
    /// about the log: [`Log::read`] has the answer then, or the error.
    ///
    /// The bound must be committed. A socket sends the bytes that a page has when the network takes them,
    /// and a truncation changes those.
    pub async fn span(&self, from: Offset, limit: Limit) -> Option<Span> {
        let (log, bytes_min) = (&self.0, self.0.shared.bounds.span_bytes_min);
        if !(self.start()..limit.bound.min(self.end())).contains(&from) || self.is_damaged() {
            return None;
        }
        // A read of the cache copies nothing either.
        let segment = log.segment_after(None, from).filter(|it| !it.tail.borrow().has(from))?;
        let entry = segment.index.borrow().as_ref()?.at_or_before(from);
        let (pos, base) = entry.map_or((0, segment.base), |(pos, base)| (u64::from(pos), base));
        // A read also checks batches that only the tail has. The kernel counts pages, and would not miss them.
        let file_end = segment.tail.borrow().unwritten_from().unwrap_or(u64::MAX);
        let checked_end = segment.checked.end_from(pos)?.min(file_end);
        if checked_end.saturating_sub(pos).min(limit.bytes_max as u64) < bytes_min.max(1) {
            return None;
        }
        let file = segment.open_file()?;
        let cached = async |pos, len| {
            let read = poll_once(file.read_at(pos, len)).await.and_then(Result::ok);
            if read.is_none() {
                segment.checked.forget_pages(pos..pos + len as u64);
            }
            read
        };
        // Each batch begins within one interval of an entry.
        let walked = if base == from { 0 } else { interval_at(log.interval(), pos) as usize };
        let headers =
            cached(pos, (walked + HEADER_BYTES).min((checked_end - pos) as usize)).await?;
        let start = pos + position_of(&headers, base, from)? as u64;
        let end_max = checked_end.min(start.saturating_add(limit.bytes_max as u64));
        let is_active = log.state.borrow().active().base == segment.base;
        let (end, next) = if is_active && end_max == segment.size.get() && limit.bound >= self.end()
        {
            (end_max, self.end())
        } else {
            let (end, next) = segment.index.borrow().as_ref()?.last_within(end_max, limit.bound)?;
            // The index is a hint: the batch must stand there. The entries of the tail were never on a disk.
            if u64::from(end) < file_end {
                position_of(&cached(end.into(), HEADER_BYTES).await?, next, next)?;
            }
            (end.into(), next)
        };
        if end < start + bytes_min.max(1) {
            return None;
        }
        let piece = file.cached(start..end, &segment.gone);
        if piece.is_none() {
            // The device will give these pages back, and may have changed them.
            segment.checked.forget_pages(start..end);
        }
        log.on_missed(piece.as_ref()?.size() as u64);
        Some(Span { piece: piece?, next })
    }

    /// The same from memory. A span ends with its file, and this has the batches that are still on their way there.
    pub fn tail(&self, from: Offset, limit: Limit) -> Option<Span> {
        let segment = self.0.segment_after(None, from).filter(|_| from >= self.start())?;
        let mut chunk = Chunk::empty(from);
        self.0.read_cached(&segment, from, limit, |slice, next| chunk.push(slice, next));
        let slice = match &*chunk.slices {
            [] => return None,
            [only] => only.clone(),
            all => Vec::from_iter(all.iter().map(|slice| &**slice)).concat().into(),
        };
        Some(Span { piece: Piece::Memory(slice), next: chunk.next })
    }
}

/// Position in `bytes` of the first batch that reaches `from`. `None` unless the bytes begin with
/// the batch `base` and include the wanted batch's header.
fn position_of(bytes: &[u8], base: Offset, from: Offset) -> Option<usize> {
    let mut header = Header::peek(bytes).ok().filter(|header| header.base_offset() == base)?;
    let mut pos = 0;
    while header.last_offset() < from {
        pos += header.size();
        header = Header::peek(bytes.get(pos..)?).ok()?;
    }
    Some(pos)
}
