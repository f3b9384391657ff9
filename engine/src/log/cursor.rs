//! Walking the batches of one segment file, chunk by chunk: what recovery, index rebuilding, cold
//! reads and time lookups share. Checks shape and CRC of each batch; knows nothing of offsets.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use super::index_file::SCAN_BYTES_MAX;
use crate::batch::{Batch, HEADER_BYTES, Header, ShapeError};
use crate::env::{Caching, Env, File, Slice, is_unreadable, noting_miss};
use crate::segment::Segment;
use crate::wait::{Semaphore, SemaphorePermit};

/// Largest piece that is read at once while walking, in bytes (one larger batch is read whole).
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Largest first read, for callers that know how much they need.
const FIRST_BYTES_MAX: usize = 4 << 20;

/// A walk over one file.
pub(crate) struct Cursor<E: Env> {
    source: Source<E>,
    pos: u64,
    end: u64,
    chunk: Option<(u64, Slice)>,
    chunk_bytes: usize,
    /// See [`Cursor::take_turns`]; with the turn of the batch in `chunk`.
    long: Option<Box<(Semaphore, Option<SemaphorePermit>)>>,
}

/// Where the bytes are.
pub(crate) enum Source<E: Env> {
    File(Rc<E::File>),
    /// On the device, whatever the page cache has.
    Device(Rc<E::File>, Rc<Segment<E>>),
    /// In the file, or in the segment's tail.
    Segment(Rc<E::File>, Rc<Segment<E>>, Caching),
    /// A copy of a segment that has no file yet.
    Memory(Slice),
}

/// The content at a position.
pub(crate) enum Step {
    /// A whole batch with a true CRC.
    Batch(Found),
    /// The end that was given, or of the file.
    End,
    /// No batch, and why: the bytes are not a header, are cut short, or have a wrong CRC.
    Bad(&'static str),
}

/// A batch in the memory of a read.
pub(crate) struct Found {
    /// Its position in the file.
    pub pos: u64,
    pub read: Slice,
    pub range: Range<usize>,
}

impl Found {
    /// The batch itself.
    pub(super) fn batch(&self) -> Batch<'_> {
        Batch::first(&self.read[self.range.clone()]).expect("the cursor has looked at it")
    }
}

impl<E: Env> Cursor<E> {
    /// Starts at `pos`; stops at `end`. The first read takes `first_bytes`, later ones grow.
    pub(super) fn new(file: Rc<E::File>, pos: u64, end: u64, first_bytes: usize) -> Cursor<E> {
        Cursor::over(Source::File(file), pos, end, first_bytes)
    }

    /// The same for any source.
    pub(super) fn over(source: Source<E>, pos: u64, end: u64, first_bytes: usize) -> Cursor<E> {
        Cursor {
            source,
            pos,
            end,
            chunk: None,
            long: None,
            chunk_bytes: first_bytes.clamp(4096, FIRST_BYTES_MAX),
        }
    }

    /// From now on it holds a batch of over [`SCAN_BYTES_MAX`] only with one of these turns, and until its next step.
    /// For walks that many logs make at once, and that no budget counts.
    pub(super) fn take_turns(&mut self, turns: &Semaphore) {
        self.long = Some(Box::new((turns.clone(), None)));
    }

    /// The way of its reads.
    pub(super) fn caching(&self) -> Caching {
        match self.source {
            Source::Segment(_, _, caching) => caching,
            _ => Caching::Keep,
        }
    }

    /// Lets further reads of a segment bypass the page cache, if its device is suited to that.
    pub(super) fn prefer_direct_reads(&mut self) {
        if let Source::Segment(file, _, caching) = &mut self.source
            && file.prefers_direct_reads()
        {
            *caching = Caching::Bypass;
        }
    }

    /// Where the next step will look.
    pub(super) fn pos(&self) -> u64 {
        self.pos
    }

    /// Goes to any position, or else to the end that it was given, and forgets what it has read.
    pub(super) fn seek(&mut self, pos: u64) {
        (self.pos, self.chunk) = (pos.min(self.end), None);
    }

    /// Whether it stands at the end that it was given.
    pub(super) fn is_at_end(&self) -> bool {
        self.pos >= self.end
    }

    /// Whether the next batch is in memory as a whole.
    pub(super) fn has_next(&self) -> bool {
        let Some((at, read)) = &self.chunk else { return false };
        let Some(rest) = read.get((self.pos - at) as usize..) else { return false };
        Header::peek(rest).is_ok_and(|header| header.size() <= rest.len())
    }

    /// The header at the present position, if one stands there. Nothing has checked it yet.
    pub(super) async fn peek(&mut self) -> io::Result<Option<&Header>> {
        if self.end.saturating_sub(self.pos) < HEADER_BYTES as u64 {
            return Ok(None);
        }
        let have = match self.need(HEADER_BYTES).await {
            // The next step reports it.
            Err(error) if is_unreadable(&error) => return Ok(None),
            have => have?,
        };
        let (_, read) = self.chunk.as_ref().expect("just read");
        Ok(Header::peek(&read[have]).ok())
    }

    /// Takes the batch at the present position and moves behind it. Does not move on `Bad`.
    pub(super) async fn next(&mut self) -> io::Result<Step> {
        if self.long.as_mut().is_some_and(|long| long.1.take().is_some()) {
            self.chunk = None;
        }
        let left = usize::try_from(self.end.saturating_sub(self.pos)).unwrap_or(usize::MAX);
        if left == 0 {
            return Ok(Step::End);
        }
        let have = self.need(HEADER_BYTES.min(left)).await?;
        if have.is_empty() {
            return Ok(Step::End);
        }
        let (_, read) = self.chunk.as_ref().expect("just read");
        let size = match Header::peek(&read[have]) {
            Ok(header) => header.size(),
            Err(ShapeError::Short { .. }) => return Ok(Step::Bad("cut inside a batch header")),
            Err(_) => return Ok(Step::Bad("not a batch header")),
        };
        if size > left {
            return Ok(Step::Bad("longer than the data"));
        }
        if let Some(long) = self.long.as_mut().filter(|_| size > SCAN_BYTES_MAX) {
            long.1 = Some(Box::pin(long.0.take()).await);
        }
        let range = self.need(size).await?;
        let (_, read) = self.chunk.as_ref().expect("just read");
        if range.len() < size {
            return Ok(Step::Bad("cut short"));
        }
        let range = range.start..range.start + size;
        let batch = Batch::first(&read[range.clone()]).expect("peeked before");
        if !batch.verify_crc() {
            return Ok(Step::Bad("wrong checksum"));
        }
        let found = Found { pos: self.pos, read: read.clone(), range };
        self.pos += size as u64;
        Ok(Step::Batch(found))
    }

    /// Reads any bytes of its source.
    pub(super) async fn read(&self, pos: u64, len: usize) -> io::Result<Slice> {
        match &self.source {
            Source::File(file) => file.read_at(pos, len).await,
            // Without direct I/O this goes through the page cache.
            Source::Device(file, segment) => {
                let on_miss = || segment.checked.forget_pages(pos..pos + len as u64);
                Box::pin(noting_miss(file.read_uncached(pos, len), on_miss)).await
            }
            Source::Segment(file, segment, caching) => {
                segment.read_at(file, pos, len, *caching).await
            }
            Source::Memory(all) => Ok(all.part(all.len().min(pos as usize)..all.len())),
        }
    }

    /// Ensures that the chunk has at least `len` bytes from the current position, if the file has
    /// them. Returns the range of the available bytes in the chunk.
    async fn need(&mut self, len: usize) -> io::Result<Range<usize>> {
        if let Some((at, read)) = &self.chunk {
            let from = (self.pos - at) as usize;
            if from + len <= read.len() {
                return Ok(from..read.len());
            }
        }
        let left = usize::try_from(self.end - self.pos).unwrap_or(usize::MAX);
        let want = self.chunk_bytes.max(len).min(left);
        self.chunk_bytes = (self.chunk_bytes * 4).min(CHUNK_BYTES_MAX.max(self.chunk_bytes));
        let read = match self.read(self.pos, want).await {
            // A bad block must hide only the batches that touch it. Each failed read may take seconds.
            Err(error) if is_unreadable(&error) && want > len => {
                self.chunk_bytes = 0;
                self.read(self.pos, len).await?
            }
            read => read?,
        };
        let len = read.len();
        self.chunk = Some((self.pos, read));
        Ok(0..len)
    }
}
