//! The records that the files of a copy still have, also if its log cannot be opened.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use engine::batch::{Batch, HEADER_BYTES, Header};
use engine::env::{BLOCK_ALIGN, Env, File, Open, Slice, is_unreadable, retry_on_emfile};
use engine::ids::Offset;
use engine::segment::{log_path, parse_log_name};

/// The bytes of one read, unless a batch is longer.
const WINDOW_BYTES: usize = 1 << 20;
/// The bytes that a repair gets at once, unless one batch is longer.
const COPY_BYTES: usize = 1 << 20;

/// The segments in a directory.
pub(crate) struct Holdings {
    dir: PathBuf,
    /// Those that are not empty, in order.
    bases: Vec<Offset>,
    /// The base of the segment that was read last, and the offsets of its intact batches.
    read: Option<(Offset, Vec<Range<Offset>>)>,
}

impl Holdings {
    /// Lists the segments. A missing directory has none.
    pub(crate) async fn of<E: Env>(env: &E, dir: &Path) -> io::Result<Holdings> {
        let entries = match retry_on_emfile(env, async || env.list(dir).await).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?,
        };
        let segments =
            entries.iter().filter(|it| it.len > 0).filter_map(|it| parse_log_name(&it.name));
        let mut bases = Vec::from_iter(segments);
        bases.sort_unstable();
        Ok(Holdings { dir: dir.to_owned(), bases, read: None })
    }

    /// The offsets that each segment may have.
    pub(crate) fn segments(&self) -> Vec<Range<Offset>> {
        let ends = self.bases.iter().skip(1).copied().chain([Offset::MAX]);
        self.bases.iter().zip(ends).map(|(base, end)| *base..end).collect()
    }

    /// From the first to the last of `offsets` that an intact batch has, in the oldest segment that has any.
    pub(crate) async fn within<E: Env>(
        &mut self,
        env: &E,
        offsets: Range<Offset>,
    ) -> io::Result<Option<Range<Offset>>> {
        let clip = |it: &Range<Offset>| {
            Some(it.start.max(offsets.start)..it.end.min(offsets.end)).filter(|it| !it.is_empty())
        };
        for segment in self.segments().into_iter().filter(|it| clip(it).is_some()) {
            let (_, intact) = match self.read.take_if(|(base, _)| *base == segment.start) {
                Some(read) => self.read.insert(read),
                None => self.read.insert((segment.start, intact(env, &self.dir, &segment).await?)),
            };
            let first = intact.partition_point(|it| it.end <= offsets.start);
            let mut held = intact[first..].iter().map_while(clip);
            if let Some(first) = held.next() {
                return Ok(Some(first.start..held.last().map_or(first.end, |last| last.end)));
            }
        }
        Ok(None)
    }

    /// Consecutive intact batches from the one that begins at `from`. No checksum covers an offset, so the batch before
    /// them must end there.
    pub(crate) async fn batches_from<E: Env>(&self, env: &E, from: Offset) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let Some(segment) = self.segments().into_iter().find(|it| it.contains(&from)) else {
            return Ok(bytes);
        };
        let mut end = segment.start;
        let take = |batch: &Batch<'_>| {
            let follows = std::mem::replace(&mut end, batch.next_offset()) == batch.base_offset();
            let is_taken = follows && (batch.base_offset() == from || !bytes.is_empty());
            if is_taken {
                bytes.extend_from_slice(batch.bytes());
            }
            if is_taken { bytes.len() < COPY_BYTES } else { bytes.is_empty() && end <= from }
        };
        walk(env, &self.dir, &segment, take).await?;
        Ok(bytes)
    }

    /// Removes the file of the oldest segment.
    pub(crate) async fn remove_oldest<E: Env>(&mut self, env: &E) -> io::Result<()> {
        if let Some(base) = self.bases.first() {
            env.remove_if_there(&log_path(&self.dir, *base)).await?;
            self.bases.remove(0);
        }
        Ok(())
    }
}

/// The offsets of a segment's intact batches with records, also behind damage.
async fn intact<E: Env>(
    env: &E,
    dir: &Path,
    segment: &Range<Offset>,
) -> io::Result<Vec<Range<Offset>>> {
    let mut found: Vec<Range<Offset>> = Vec::new();
    let note = |batch: &Batch<'_>| {
        match found.last_mut() {
            _ if batch.record_count() == 0 => {}
            // No checksum covers an offset.
            Some(last) if last.end > batch.base_offset() => {}
            Some(last) if last.end == batch.base_offset() => last.end = batch.next_offset(),
            _ => found.push(batch.base_offset()..batch.next_offset()),
        }
        true
    };
    walk(env, dir, segment, note).await?;
    Ok(found)
}

/// Shows each intact batch of a segment to `visit`, until that returns false.
async fn walk<E: Env>(
    env: &E,
    dir: &Path,
    segment: &Range<Offset>,
    mut visit: impl FnMut(&Batch<'_>) -> bool,
) -> io::Result<()> {
    let path = log_path(dir, segment.start);
    let file = retry_on_emfile(env, || env.open_file(&path, Open::Read)).await?;
    let (len, mut pos) = (file.size().await?, 0);
    let mut wanted = WINDOW_BYTES;
    while pos + HEADER_BYTES as u64 <= len {
        let window = read_readable(&file, pos, wanted.min((len - pos) as usize)).await?;
        if window.len() < HEADER_BYTES {
            break;
        }
        let mut at = 0;
        wanted = WINDOW_BYTES;
        while at + HEADER_BYTES <= window.len() {
            let fits = |it: &&Header| {
                segment.contains(&it.base_offset()) && pos + (at + it.size()) as u64 <= len
            };
            let size = Header::peek(&window[at..]).ok().filter(fits).map(Header::size);
            if let Some(size) = size.filter(|size| at > 0 || *size > window.len())
                && at + size > window.len()
            {
                wanted = wanted.max(size);
                break;
            }
            let batch = size.and_then(|_| Batch::first(&window[at..]).ok());
            let Some(batch) = batch.filter(Batch::verify_crc) else {
                at += 1;
                continue;
            };
            if !visit(&batch) {
                return Ok(());
            }
            at += batch.size();
        }
        pos += at as u64;
        env.maybe_yield().await;
    }
    Ok(())
}

/// Reads a range, with zeros for the blocks that the device cannot read.
async fn read_readable(file: &impl File, pos: u64, len: usize) -> io::Result<Slice> {
    match file.read_at(pos, len).await {
        Err(error) if is_unreadable(&error) => {}
        read => return read,
    }
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let at = pos + bytes.len() as u64;
        let step = (BLOCK_ALIGN - at as usize % BLOCK_ALIGN).min(len - bytes.len());
        let end = bytes.len() + step;
        match file.read_at(at, step).await {
            Err(error) if is_unreadable(&error) => {}
            read => bytes.extend_from_slice(&read?),
        }
        bytes.resize(end, 0);
    }
    Ok(bytes.into())
}
