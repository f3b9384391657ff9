//! The handle through which a log's writer fills a segment, by direct I/O or through the page cache.
//!
//! A direct write covers whole blocks. It repeats the start of the file's last block, and ends with zeros.
//! So, and because space is reserved ahead, such a file is longer than its batches until it is trimmed.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::time::Duration;

use crate::env::memory::Pages;
use crate::env::{BLOCK_ALIGN, Env, File, Slice};
use crate::mutants::{StoreMutant, is_active};
use crate::time::Instant;

/// A log reserves as many bytes as it has written within about this time …
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// … up to so many …
const RESERVED_BYTES_MAX: u64 = 32 << 20;
/// … and enough for this many writes. If its writes are small and few, it reserves nothing.
const RESERVED_WRITES_MIN: u64 = 4;
const SMALL_WRITE_BYTES: u64 = 64 << 10;

pub(crate) struct Output<E: Env> {
    pub file: E::File,
    /// It has yet to try direct I/O.
    may_be_direct: Cell<bool>,
    is_direct: Cell<bool>,
    /// The batches' bytes in the file's last block.
    last_block: RefCell<Vec<u8>>,
    /// Two positions of the recent past, the older first, each with its time.
    passed: Cell<[(u64, Instant); 2]>,
}

impl<E: Env> Output<E> {
    /// Takes over a file whose batches end at `end`. It writes through the page cache until [`Output::bypass_cache`].
    pub(crate) async fn new(
        file: E::File,
        end: u64,
        may_be_direct: bool,
        now: Instant,
    ) -> io::Result<Self> {
        let mut last_block = Vec::new();
        let len = end as usize % BLOCK_ALIGN;
        if may_be_direct && len > 0 {
            file.disable_read_ahead();
            last_block = file.read_at(end - len as u64, len).await?.to_vec();
            if last_block.len() < len {
                return Err(io::Error::other("the segment is shorter than it was"));
            }
        }
        Ok(Output {
            file,
            may_be_direct: may_be_direct.into(),
            is_direct: false.into(),
            last_block: last_block.into(),
            passed: [(end, now); 2].into(),
        })
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct.get()
    }

    /// Changes to direct I/O, if the store and the file system allow that. Returns whether it has changed.
    pub(crate) fn bypass_cache(&self) -> bool {
        let has_changed = self.may_be_direct.take() && self.file.bypass_cache();
        self.is_direct.update(|it| it || has_changed);
        has_changed
    }

    /// Appends to `into` the last `len` bytes that were written, or as many as it knows. All before those are durable.
    pub(crate) fn copy_last(&self, len: usize, into: &mut Vec<u8>) {
        let last_block = self.last_block.borrow();
        into.extend_from_slice(&last_block[last_block.len().saturating_sub(len)..]);
    }

    /// The bytes to reserve behind a write, so that the next ones need not extend the file.
    pub(crate) fn bytes_to_reserve(&self, write: &Range<u64>, now: Instant) -> u64 {
        let [mut older, mut newer] = self.passed.get();
        if now.since(newer.1) >= RATE_WINDOW / 2 {
            (older, newer) = (newer, (write.start, now));
        }
        if now.since(older.1) > RATE_WINDOW {
            older = newer;
        }
        self.passed.set([older, newer]);
        let recent = write.start - older.0;
        let len = (write.end - write.start).max(BLOCK_ALIGN as u64);
        let is_quiet = len < SMALL_WRITE_BYTES && recent < RESERVED_WRITES_MIN * len;
        if is_quiet { 0 } else { recent.max(RESERVED_WRITES_MIN * len).min(RESERVED_BYTES_MAX) }
    }

    /// Writes `parts`, which come from a [tail](super::tail), at the end of the batches.
    pub(crate) async fn write(&self, parts: Vec<Slice>, range: Range<u64>) -> io::Result<()> {
        let mut last_block = self.last_block.borrow().clone();
        if self.is_direct() {
            let pos = range.start - last_block.len() as u64;
            if is_active(StoreMutant::ForgetLastBlock) {
                last_block.fill(0);
            }
            self.file.write_gathered(in_blocks(&last_block, &parts)?, pos).await?;
        } else {
            self.file.write_gathered(parts.clone(), range.start).await?;
        }
        let len = range.end as usize % BLOCK_ALIGN;
        let mut skipped = ((range.end - range.start) as usize).saturating_sub(len);
        for part in &parts {
            last_block.extend_from_slice(&part[skipped.min(part.len())..]);
            skipped = skipped.saturating_sub(part.len());
        }
        last_block.drain(..last_block.len().saturating_sub(len));
        self.last_block.replace(last_block);
        Ok(())
    }
}

/// The same bytes as `head` and `parts`, and zeros to the end of a block, in aligned slices. Only blocks that
/// no part has as a whole are copied.
fn in_blocks(head: &[u8], parts: &[Slice]) -> io::Result<Vec<Slice>> {
    let inner = |part: &Slice| {
        let start = (part.as_ptr().addr().wrapping_neg() % BLOCK_ALIGN).min(part.len());
        start..start + (part.len() - start) / BLOCK_ALIGN * BLOCK_ALIGN
    };
    let outside = head.len() + parts.iter().map(|it| it.len() - inner(it).len()).sum::<usize>();
    let (mut seams, mut filled) = (Pages::new(outside)?, 0);
    let mut copy = |bytes: &[u8]| {
        seams[filled..][..bytes.len()].copy_from_slice(bytes);
        filled += bytes.len();
        filled
    };
    copy(head);
    // Each inner slice, with the end of the seams before it.
    let mut inners = Vec::with_capacity(parts.len());
    for part in parts {
        let range = inner(part);
        let seam_end = copy(&part[..range.start]);
        inners.extend((!range.is_empty()).then(|| (seam_end, part.part(range.clone()))));
        copy(&part[range.end..]);
    }
    let (seams, mut blocks, mut from) = (Slice::from(seams), Vec::new(), 0);
    for (seam_end, inner) in inners {
        assert!(seam_end.is_multiple_of(BLOCK_ALIGN), "memory and file are aligned alike");
        blocks.extend([seams.part(from..seam_end), inner]);
        from = seam_end;
    }
    blocks.push(seams.part(from..outside.next_multiple_of(BLOCK_ALIGN)));
    blocks.retain(|block| !block.is_empty());
    Ok(blocks)
}

#[cfg(test)]
proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..Default::default()
    })]
    #[test]
    fn only_the_seams_are_copied(
        head in 0..BLOCK_ALIGN,
        lens in proptest::collection::vec(1..3 * BLOCK_ALIGN, 1..6),
    ) {
        let mut arena = crate::env::memory::Arena::new(Pages::new(1 << 20).unwrap());
        let mut all = vec![9; head];
        let parts = Vec::from_iter(lens.iter().zip(1u8..).map(|(&len, fill)| {
            let mut buffer = arena.take(all.len() % BLOCK_ALIGN, 4 * BLOCK_ALIGN);
            buffer.extend(&vec![fill; len]);
            all.extend_from_slice(&buffer);
            buffer.slice(0..len)
        }));
        let blocks = in_blocks(&all[..head], &parts).unwrap();
        all.resize(all.len().next_multiple_of(BLOCK_ALIGN), 0);
        assert_eq!(Vec::from_iter(blocks.iter().map(|it| &**it)).concat(), all);
        assert!(blocks.iter().all(|it| (it.as_ptr().addr() | it.len()) % BLOCK_ALIGN == 0));
        let copied = blocks.iter().filter(|it| parts.iter().all(|part| part.locate(it).is_none()));
        assert!(copied.map(|it| it.len()).sum::<usize>() <= (parts.len() + 1) * BLOCK_ALIGN);
    }
}
