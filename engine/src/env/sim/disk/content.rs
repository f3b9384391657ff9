//! The content of one simulated file: the bytes that reads see, the bytes that are durable, and the
//! changes in between. A power cut keeps or loses each change, sector by sector.
//!
//! ```text
//!  durable ──── unsynced[0] ── unsynced[1] ── … ──► live
//!  (survives)   (each kept or lost by itself)       (what reads see)
//! ```
//! A file's length is one number in its inode. So a change of length may be lost, but never if a
//! later change of length, or a write that needs it to be found, is known to be durable: `O_DSYNC`
//! flushes the metadata that is needed to read the data back.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use super::super::random::Random;
use crate::env::BLOCK_ALIGN;

/// The unit that a device writes atomically, in bytes.
pub(in super::super) const SECTOR: u64 = 512;

const CHUNK: u64 = BLOCK_ALIGN as u64;

fn pages(range: &Range<u64>) -> Range<u64> {
    range.start / CHUNK..range.end.div_ceil(CHUNK)
}

/// Bytes of a file; what was never written is zeros and takes no memory.
#[derive(Clone, Default)]
struct Image {
    len: u64,
    chunks: BTreeMap<u64, Rc<[u8; CHUNK as usize]>>,
}

impl Image {
    /// Puts bytes at `pos` without changing the length.
    fn put(&mut self, pos: u64, mut bytes: &[u8]) {
        let mut pos = pos;
        while !bytes.is_empty() {
            let within = (pos % CHUNK) as usize;
            let count = bytes.len().min(CHUNK as usize - within);
            let chunk = self.chunks.entry(pos / CHUNK).or_insert_with(|| Rc::new([0; 4096]));
            Rc::make_mut(chunk)[within..within + count].copy_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            pos += count as u64;
        }
    }

    fn get(&self, pos: u64, into: &mut [u8]) {
        let mut done = 0;
        while done < into.len() {
            let at = pos + done as u64;
            let within = (at % CHUNK) as usize;
            let count = (into.len() - done).min(CHUNK as usize - within);
            let target = &mut into[done..done + count];
            match self.chunks.get(&(at / CHUNK)) {
                Some(chunk) => target.copy_from_slice(&chunk[within..within + count]),
                None => target.fill(0),
            }
            done += count;
        }
    }

    /// Sets the length; what lies past it is forgotten, so that a later extension reads zeros.
    fn set_len(&mut self, len: u64) {
        self.len = len;
        self.chunks.split_off(&len.div_ceil(CHUNK));
        if !len.is_multiple_of(CHUNK)
            && let Some(chunk) = self.chunks.get_mut(&(len / CHUNK))
        {
            Rc::make_mut(chunk)[(len % CHUNK) as usize..].fill(0);
        }
    }
}

/// Whole sectors on their way to the device.
#[derive(Clone)]
struct Write {
    bytes: Rc<[u8]>,
    pos: u64,
    /// For each sector: it is not yet durable, and not overwritten by something that is.
    open: Vec<bool>,
    /// Bytes at and after this file position were cut off by a durable truncation.
    end: u64,
}

impl Write {
    fn apply(&self, sectors: impl Fn(usize) -> bool, image: &mut Image) {
        for (index, _) in self.open.iter().enumerate().filter(|&(i, &open)| open && sectors(i)) {
            let from = index as u64 * SECTOR;
            let to = (from + SECTOR).min(self.end.saturating_sub(self.pos));
            if from < to {
                image.put(self.pos + from, &self.bytes[from as usize..to as usize]);
            }
        }
    }
}

#[derive(Clone)]
enum Change {
    Write(Write),
    /// The length became at least this.
    Extend(u64),
    /// The length became exactly this.
    Truncate(u64),
}

/// One file's bytes. All operations are instantaneous: they are the moments at which operations of
/// the disk above complete.
#[derive(Clone, Default)]
pub(in super::super) struct Content {
    live: Image,
    durable: Image,
    /// In order of completion, with their numbers.
    unsynced: Vec<(u64, Change)>,
    next_change: u64,
    /// A sync has failed, so `live` may have sectors that no change will bring to the device.
    has_stale_pages: bool,
    /// The pages that the page cache lacks for certain: the next read of one goes to the device.
    evicted: Vec<u64>,
    /// Device blocks that the file occupies, one bit each.
    blocks: Vec<bool>,
}

impl Content {
    /// Length as the process sees it.
    pub(super) fn len(&self) -> u64 {
        self.live.len
    }

    /// Number of the next change; every earlier one has completed.
    pub(super) fn next_change(&self) -> u64 {
        self.next_change
    }

    /// Up to `len` bytes at `pos`, fewer at the end of the file.
    pub(super) fn read(&self, pos: u64, len: usize) -> Vec<u8> {
        let len = (len as u64).min(self.live.len.saturating_sub(pos)) as usize;
        let mut bytes = vec![0; len];
        self.live.get(pos, &mut bytes);
        bytes
    }

    /// The bytes that the worst possible power cut would leave.
    #[cfg(test)]
    fn durable(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.durable.len as usize];
        self.durable.get(0, &mut bytes);
        bytes
    }

    /// Puts bytes into the page cache. The device gets whole sectors with their current content, so
    /// a later change of a sector includes the earlier ones.
    pub(super) fn put(&mut self, bytes: &[u8], pos: u64) {
        if bytes.is_empty() {
            return;
        }
        let end = pos + bytes.len() as u64;
        let (from, to) = (pos / SECTOR * SECTOR, end.next_multiple_of(SECTOR));
        self.live.put(pos, bytes);
        if end > self.live.len {
            self.live.len = end;
            self.push(Change::Extend(end));
        }
        let (bytes, open) =
            (self.sectors(from..to).into(), vec![true; ((to - from) / SECTOR) as usize]);
        self.push(Change::Write(Write { bytes, pos: from, open, end: u64::MAX }));
        self.occupy(pos, end);
    }

    fn sectors(&self, range: Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.live.get(range.start, &mut bytes);
        bytes
    }

    /// Makes the sectors of a range durable; what was put elsewhere may still be lost.
    pub(super) fn flush(&mut self, Range { start, end }: Range<u64>) {
        let cuts = |change: &(u64, Change)| matches!(change.1, Change::Truncate(to) if to < end);
        if self.durable.len < end || self.unsynced.iter().any(cuts) {
            self.settle_lengths();
        }
        let range = start / SECTOR * SECTOR..end.next_multiple_of(SECTOR);
        self.durable.put(range.start, &self.sectors(range.clone()));
        self.durable.len = self.durable.len.max(end);
        self.unsynced.retain_mut(|(_, change)| {
            let Change::Write(write) = change else { return true };
            for (index, open) in write.open.iter_mut().enumerate() {
                *open &= !range.contains(&(write.pos + index as u64 * SECTOR));
            }
            write.open.contains(&true)
        });
    }

    /// Makes every change of length durable, in order; the writes between them stay open.
    fn settle_lengths(&mut self) {
        let mut open: Vec<(u64, Change)> = Vec::new();
        for (number, change) in self.unsynced.drain(..) {
            match change {
                Change::Write(write) => open.push((number, Change::Write(write))),
                Change::Extend(to) => self.durable.set_len(self.durable.len.max(to)),
                Change::Truncate(to) => {
                    self.durable.set_len(to);
                    for (_, earlier) in &mut open {
                        if let Change::Write(write) = earlier {
                            write.end = write.end.min(to);
                        }
                    }
                }
            }
        }
        self.unsynced = open;
    }

    /// Cuts or extends to `len`.
    pub(super) fn truncate(&mut self, len: u64) {
        let change = if len < self.live.len { Change::Truncate(len) } else { Change::Extend(len) };
        self.live.set_len(len);
        self.blocks.truncate(len.div_ceil(CHUNK) as usize);
        self.push(change);
    }

    /// Reserves device blocks, extends the file.
    pub(super) fn allocate(&mut self, pos: u64, len: u64) {
        self.occupy(pos, pos + len);
        if pos + len > self.live.len {
            self.live.set_len(pos + len);
            self.push(Change::Extend(pos + len));
        }
    }

    /// Makes the changes below number `upto` durable.
    pub(super) fn sync(&mut self, upto: u64) {
        self.settle(upto, |_| true, |_| true);
    }

    /// A failed sync: the changes below `upto` will never be synced. A random part of them reached
    /// the device, and reads do not show which.
    pub(super) fn lose(&mut self, upto: u64, random: &Random) {
        let keep = random.below(5);
        self.settle(upto, |_| random.chance(keep, 4), |_| random.chance(keep, 4));
        self.has_stale_pages = true;
    }

    /// Drops the clean pages: reads now show what a failed sync has lost. The inode keeps its length, and gets to the
    /// device with the next sync.
    pub(super) fn evict(&mut self) {
        if !std::mem::take(&mut self.has_stale_pages) {
            return;
        }
        let mut device = self.clone();
        device.sync(u64::MAX);
        let (len, stored) = (self.live.len, device.durable.len);
        self.live = device.durable;
        self.live.set_len(stored.min(len));
        self.live.set_len(len);
        if len != stored {
            self.push(if len < stored { Change::Truncate(len) } else { Change::Extend(len) });
        }
    }

    /// The power is gone: every open sector and every change of length is kept with a chance of
    /// `keep` in 4, and what is left is all there is.
    pub(super) fn power_cut(&mut self, keep: u64, random: &Random) {
        self.settle(u64::MAX, |_| random.chance(keep, 4), |_| random.chance(keep, 4));
        self.live = self.durable.clone();
        self.blocks.truncate(self.live.len.div_ceil(CHUNK) as usize);
    }

    fn settle(
        &mut self,
        upto: u64,
        keep_sector: impl Fn(usize) -> bool,
        keep_len: impl Fn(u64) -> bool,
    ) {
        let settled = self.unsynced.partition_point(|(number, _)| *number < upto);
        for (number, change) in self.unsynced.drain(..settled) {
            match change {
                Change::Write(write) => write.apply(&keep_sector, &mut self.durable),
                Change::Extend(to) if keep_len(number) => {
                    self.durable.len = self.durable.len.max(to);
                }
                Change::Truncate(to) if keep_len(number) => self.durable.set_len(to),
                Change::Extend(_) | Change::Truncate(_) => {}
            }
        }
        if self.unsynced.is_empty() {
            // Sectors that were kept without the length that would show them.
            self.durable.set_len(self.durable.len);
        }
    }

    /// Whether a read of `range` has to go to the device.
    pub(super) fn is_evicted(&self, range: &Range<u64>) -> bool {
        self.evicted.iter().any(|page| pages(range).contains(page))
    }

    /// The kernel has dropped all its pages.
    pub(super) fn page_out(&mut self) {
        self.evicted = (0..self.live.len.div_ceil(CHUNK)).collect();
    }

    /// The kernel has read `range` from the device.
    pub(super) fn page_in(&mut self, range: &Range<u64>) {
        self.evicted.retain(|page| !pages(range).contains(page));
    }

    /// Flips one bit on the device, and evicts its page. False if the file does not reach so far.
    pub(super) fn rot(&mut self, bit: u64) -> bool {
        let pos = bit / 8;
        if pos >= self.live.len {
            return false;
        }
        for image in [&mut self.live, &mut self.durable] {
            let mut byte = [0];
            image.get(pos, &mut byte);
            image.put(pos, &[byte[0] ^ 1 << (bit % 8)]);
        }
        self.evicted.push(pos / CHUNK);
        true
    }

    /// How many device blocks a change of `pos..pos + len` would occupy in addition.
    pub(super) fn blocks_needed(&self, pos: u64, len: u64) -> u64 {
        let taken = |block: u64| self.blocks.get(block as usize).copied().unwrap_or(false);
        (pos / CHUNK..(pos + len).div_ceil(CHUNK)).filter(|&block| !taken(block)).count() as u64
    }

    /// Length of the part of `pos..pos + len` that fits into `free` more blocks.
    pub(super) fn fitting(&self, pos: u64, len: u64, free: u64) -> u64 {
        let mut fits = 0;
        while fits < len && self.blocks_needed(pos, (fits + CHUNK).min(len)) <= free {
            fits = (fits + CHUNK).min(len);
        }
        fits
    }

    /// Device blocks that the file occupies.
    pub(super) fn blocks_used(&self) -> u64 {
        self.blocks.iter().filter(|&&taken| taken).count() as u64
    }

    fn occupy(&mut self, pos: u64, end: u64) {
        let blocks = (pos / CHUNK) as usize..end.div_ceil(CHUNK) as usize;
        if self.blocks.len() < blocks.end {
            self.blocks.resize(blocks.end, false);
        }
        self.blocks[blocks].fill(true);
    }

    fn push(&mut self, change: Change) {
        self.unsynced.push((self.next_change, change));
        self.next_change += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::random::Stream;
    use super::*;

    fn written(content: &mut Content, fill: u8, pos: u64) {
        content.put(&[fill; 4096], pos);
    }

    fn synced(content: &mut Content, fill: u8, pos: u64) {
        written(content, fill, pos);
        content.flush(pos..pos + 4096);
    }

    /// The content after a power cut, for each of many seeds.
    fn cuts(make: impl Fn(&mut Content)) -> impl Iterator<Item = Vec<u8>> {
        (0..200).map(move |seed| {
            let random = Random::new(seed, Stream::Disk, 0);
            let mut content = Content::default();
            make(&mut content);
            content.power_cut(random.below(5), &random);
            assert!(content.unsynced.is_empty());
            let live = content.read(0, usize::MAX >> 1);
            assert_eq!(*live, *content.durable());
            live
        })
    }

    #[test]
    fn a_synced_write_is_never_lost_and_an_unsynced_one_is_kept_by_sector() {
        let left: Vec<Vec<u8>> = cuts(|content| {
            written(content, 1, 0);
            content.sync(content.next_change());
            written(content, 2, 4096);
        })
        .collect();
        assert!(left.iter().all(|bytes| bytes.len() >= 4096));
        assert!(left.iter().all(|bytes| bytes[..4096].iter().all(|&byte| byte == 1)));
        let whole = |bytes: &Vec<u8>| bytes.len() == 8192 && bytes[4096..].iter().all(|&b| b == 2);
        let torn = |bytes: &Vec<u8>| {
            bytes.len() == 8192
                && bytes[4096..].chunks(512).any(|sector| sector == [2; 512])
                && bytes[4096..].chunks(512).any(|sector| sector == [0; 512])
        };
        assert!(left.iter().any(whole) && left.iter().any(torn));
        assert!(left.iter().any(|bytes| bytes.len() == 4096), "the length may be lost");
    }

    #[test]
    fn a_synced_write_covers_itself_only() {
        let left: Vec<Vec<u8>> = cuts(|content| {
            written(content, 1, 0);
            synced(content, 2, 4096);
        })
        .collect();
        assert!(left.iter().all(|bytes| bytes[4096..] == [2; 4096]));
        assert!(left.iter().any(|bytes| bytes[..4096] == [1; 4096]));
        assert!(left.iter().any(|bytes| bytes[..4096] == [0; 4096]));
        assert!(left.iter().any(|bytes| bytes[..512] != bytes[512..1024]), "torn");
    }

    #[test]
    fn an_older_unsynced_write_never_comes_back_over_a_synced_one() {
        for bytes in cuts(|content| {
            written(content, 1, 0);
            synced(content, 2, 0);
        }) {
            assert_eq!(bytes, [2; 4096]);
        }
    }

    #[test]
    fn a_synced_write_after_a_truncation_settles_the_length() {
        for bytes in cuts(|content| {
            for pos in 0..4 {
                written(content, 1, pos * 4096);
            }
            content.sync(content.next_change());
            content.truncate(4096);
            synced(content, 2, 4096);
        }) {
            assert_eq!(bytes.len(), 8192);
            assert_eq!(bytes[..4096], [1; 4096]);
            assert_eq!(bytes[4096..], [2; 4096]);
        }
    }

    #[test]
    fn what_is_put_is_kept_or_lost_by_sector_with_all_that_stands_in_it() {
        let left: Vec<Vec<u8>> = cuts(|content| {
            content.put(&[1; 700], 0);
            content.sync(content.next_change());
            content.put(&[2; 100], 700);
            content.put(&[3; 600], 800);
            assert_eq!((content.len(), content.read(699, 2)[..].to_vec()), (1_400, vec![1, 2]));
        })
        .collect();
        assert!(left.iter().all(|bytes| bytes.len() >= 700 && bytes[..700] == [1; 700]));
        let behind = |bytes: &Vec<u8>| bytes.get(700..1_024).map(<[u8]>::to_vec);
        let whole = [vec![2; 100], vec![3; 224]].concat();
        let first = [vec![2; 100], vec![0; 224]].concat();
        let known = [whole.clone(), first.clone(), vec![0; 324]];
        assert!(left.iter().filter_map(behind).all(|sector| known.contains(&sector)));
        assert!(known.iter().all(|one| left.iter().filter_map(behind).any(|s| s == *one)));
    }

    #[test]
    fn an_unsynced_truncation_may_be_undone() {
        let lens: Vec<usize> = cuts(|content| {
            written(content, 1, 0);
            content.sync(content.next_change());
            content.truncate(100);
        })
        .map(|bytes| {
            assert!(bytes.iter().all(|&byte| byte == 1));
            bytes.len()
        })
        .collect();
        assert!(lens.contains(&100) && lens.contains(&4096));
    }

    #[test]
    fn a_sync_covers_what_had_completed_before_it() {
        let lens: Vec<usize> = cuts(|content| {
            written(content, 1, 0);
            let called = content.next_change();
            written(content, 2, 4096);
            content.sync(called);
        })
        .map(|bytes| bytes.len())
        .collect();
        assert!(lens.contains(&4096) && lens.contains(&8192));
    }

    #[test]
    fn after_a_failed_sync_the_next_one_covers_nothing() {
        let lost = (0..100).filter(|&seed| {
            let random = Random::new(seed, Stream::Disk, 0);
            let mut content = Content::default();
            written(&mut content, 1, 0);
            content.lose(content.next_change(), &random);
            content.sync(content.next_change());
            assert_eq!(*content.read(0, 4096), [1; 4096], "reads show nothing of it");
            content.power_cut(4, &random);
            content.read(0, 4096)[..] != [1; 4096]
        });
        assert!(lost.count() > 50);
    }

    #[test]
    fn an_eviction_shows_what_a_failed_sync_has_lost_and_keeps_dirty_pages() {
        let lost = (0..100).filter(|&seed| {
            let random = Random::new(seed, Stream::Disk, 0);
            let mut content = Content::default();
            written(&mut content, 1, 0);
            content.lose(content.next_change(), &random);
            written(&mut content, 2, 4096);
            content.evict();
            let seen = content.read(0, 8192);
            assert_eq!(seen[4096..], [2; 4096]);
            content.sync(content.next_change());
            assert_eq!(seen, content.durable());
            seen[..4096] != [1; 4096]
        });
        assert!(lost.count() > 50);
    }

    #[test]
    fn cut_bytes_read_as_zeros_when_the_file_grows_again() {
        let mut content = Content::default();
        written(&mut content, 9, 0);
        content.truncate(700);
        content.truncate(1_000);
        let bytes = content.read(0, 5_000);
        assert_eq!(bytes.len(), 1_000);
        assert!(bytes[..700].iter().all(|&byte| byte == 9));
        assert!(bytes[700..].iter().all(|&byte| byte == 0));
        assert_eq!(content.read(999, 10).len(), 1);
        assert_eq!(content.read(1_000, 10).len(), 0);
        assert_eq!(content.read(u64::MAX, 10).len(), 0);
    }

    #[test]
    fn blocks_are_counted_once() {
        let mut content = Content::default();
        content.allocate(0, 10_000);
        assert_eq!((content.len(), content.blocks_used()), (10_000, 3));
        assert_eq!(content.blocks_needed(8_192, 8_192), 1);
        assert_eq!(content.fitting(8_192, 16_384, 2), 12_288);
        written(&mut content, 1, 4_096);
        assert_eq!(content.blocks_used(), 3);
        content.truncate(4_096);
        assert_eq!(content.blocks_used(), 1);
    }

    #[test]
    fn rot_flips_one_stored_bit() {
        let mut content = Content::default();
        written(&mut content, 0, 0);
        content.sync(content.next_change());
        assert!(content.rot(8 * 77 + 3));
        assert_eq!(content.read(77, 1)[0], 8);
        assert_eq!(content.durable()[77], 8);
        assert!(!content.rot(8 * 4096));
    }
}
