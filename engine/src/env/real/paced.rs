//! Long reads beside a device's syncs, piece by piece as its [`IoScheduler`] allows. They block their thread.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::task::Wake;
use std::thread::Thread;

use super::{since, syscalls};
use crate::env::read_buffer::ReadBuffer;
use crate::env::{BLOCK_ALIGN, Slice};
use crate::iosched::{IoScheduler, ReadTurn};
use crate::time::Instant;

/// A device's scheduler, for a thread that has no shard's clock.
#[derive(Default)]
pub(super) struct Pacer {
    pub scheduler: Arc<IoScheduler>,
    /// The zero of the shards' clock.
    pub origin: Instant,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Pacer {
    fn now(&self) -> Instant {
        since(self.origin)
    }

    /// Whether its reads bypass the page cache.
    pub(super) fn reads_directly(&self) -> bool {
        self.scheduler.reads_directly(self.now())
    }

    /// Blocks until the next piece of a read may start, which still has `bytes` to go.
    pub(super) fn wait_for_turn(&self, bytes: u64) -> ReadTurn<'_> {
        let mut turn = self.scheduler.queue_read(bytes, self.now());
        let waker = Arc::new(Unpark(std::thread::current())).into();
        while let Err(until) = turn.try_start(self.now(), &waker) {
            std::thread::park_timeout(until.since(self.now()));
        }
        turn
    }
}

/// Brings a range into the page cache.
pub(super) fn load(file: &File, pacer: &Pacer, mut range: Range<u64>) {
    while !range.is_empty() && !syscalls::is_cached(file, &range) {
        let turn = pacer.wait_for_turn(range.end - range.start);
        let piece = range.start..range.start + turn.bytes();
        // Its time includes the upkeep of the page cache, so it does not count as the device's speed.
        if !syscalls::is_cached(file, &piece) {
            syscalls::load(file, piece.clone());
        }
        range.start = piece.end;
    }
}

/// Reads `len` bytes at `pos`; fewer only at the end of the file. `is_miss`: the page cache lacks some.
pub(super) fn read(
    (file, pacer): (&File, &Pacer),
    (pos, len): (u64, usize),
    is_miss: bool,
) -> io::Result<Slice> {
    if is_miss {
        let direct = pacer.reads_directly().then(|| reopen_direct(file)).flatten();
        if let Some(direct) = direct {
            return read_direct(&direct, pacer, ReadBuffer::new(blocks(pos, len))?, pos, len);
        }
        load(file, pacer, pos..pos + len as u64);
    }
    let mut buffer = Vec::with_capacity(len);
    while buffer.len() < len {
        let have = buffer.len();
        syscalls::read(file, &mut buffer, len - have, pos + have as u64, 0)?;
        if buffer.len() == have {
            break;
        }
    }
    Ok(buffer.into())
}

/// The flag for direct I/O belongs to a descriptor, and others read through this file's.
pub(super) fn reopen_direct(file: &File) -> Option<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok().filter(syscalls::bypass_cache)
}

/// The length of the whole blocks around a range.
pub(super) fn blocks(pos: u64, len: usize) -> usize {
    (pos as usize % BLOCK_ALIGN + len).next_multiple_of(BLOCK_ALIGN)
}

/// Reads a file that bypasses the page cache. `pages` has room for the [`blocks`].
pub(super) fn read_direct(
    file: &File,
    pacer: &Pacer,
    mut pages: ReadBuffer,
    pos: u64,
    len: usize,
) -> io::Result<Slice> {
    let skip = pos as usize % BLOCK_ALIGN;
    let (first, blocks) = (pos - skip as u64, blocks(pos, len));
    pages.populate();
    let mut done = 0;
    while done < blocks {
        let turn = pacer.wait_for_turn((blocks - done) as u64);
        let piece = turn.bytes() as usize;
        let read =
            syscalls::read_blocks(file, &mut pages[done..done + piece], first + done as u64)?;
        turn.finish(pacer.now());
        done += read;
        if read < piece {
            break;
        }
    }
    Ok(Slice::of_direct_read(pages, skip.min(done)..done.min(skip + len)))
}

#[test]
fn both_ways_read_the_bytes_of_any_range() {
    let dir = std::env::current_exe().unwrap().with_file_name("");
    let (mut file, pacer) = (tempfile::tempfile_in(dir).unwrap(), Pacer::default());
    let all = Vec::from_iter((0..700_001_u32).map(|at| (at % 251) as u8));
    io::Write::write_all(&mut file, &all).unwrap();
    file.sync_data().unwrap();
    let direct = reopen_direct(&file).expect("the build directory allows direct I/O");
    for (pos, len) in
        [(0, 4096), (1, 600_000), (4095, 2), (300_000, 1 << 20), (700_001, 9), (800_000, 9)]
    {
        let expected = &all[all.len().min(pos)..all.len().min(pos + len)];
        syscalls::evict(&file);
        let bypassed = read_direct(
            &direct,
            &pacer,
            ReadBuffer::new(blocks(pos as u64, len)).unwrap(),
            pos as u64,
            len,
        )
        .unwrap();
        assert!(*bypassed == *expected && bypassed.followed_by(b"x").unwrap().is_of_direct_read());
        let loaded = read((&file, &pacer), (pos as u64, len), true).unwrap();
        assert!(*loaded == *expected && !loaded.is_of_direct_read());
    }
}
