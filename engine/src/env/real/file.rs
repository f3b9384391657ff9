//! Files in the page cache: plain system calls on the shard's own thread, which only copy memory.
//! Calls that may wait for a device run on one of the shard's blocking threads. A ring would do the
//! same with buffered files (ext4 hands each operation to a worker thread of the kernel).

use std::cell::{Cell, RefCell};
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::{Deref, Range};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::time::Instant;

use nix::errno::Errno;
use nix::fcntl::{
    FallocateFlags, FcntlArg, OFlag, PosixFadviseAdvice, fallocate, fcntl, posix_fadvise,
};
use nix::libc;
use nix::sys::uio::pwritev;
use nix::unistd::{SysconfVar, sysconf};

use super::write_back::Device;
use super::{Runtime, space_of};
use crate::env::{self, Gone, Open, Piece, Region, Slice, Space};
use crate::histogram::Histogram;
use crate::wait::Turns;

/// A flush of so many bytes takes turns with the write-back. A part of the journal has fewer.
const LONG_FLUSH_BYTES: u64 = 32 << 20;

/// Files that a shard flushes at the same time. The journal, for which producers wait, shares the blocking
/// threads with them.
const FLUSHES_MAX: usize = 2;

/// Closed files of a shard whose descriptors responses still hold. At so many, reads are copied instead.
const PINNED_MAX: usize = 128;

/// The counters of all files of this process.
pub static DEVICES: LazyLock<Devices> = LazyLock::new(Devices::default);

/// The work that has reached a device.
#[derive(Debug, Default)]
pub struct Devices {
    /// The times of flushes. Only blocking threads take the lock.
    pub flushes: Mutex<Histogram>,
    /// Reads that missed the page cache.
    pub misses: AtomicU64,
    /// The bytes that those reads waited for.
    pub missed_bytes: AtomicU64,
    /// Reads, writes and flushes that failed, also for lack of space.
    pub errors: AtomicU64,
}

fn counted(error: impl Into<io::Error>) -> io::Error {
    DEVICES.errors.fetch_add(1, Ordering::Relaxed);
    error.into()
}

#[derive(Default)]
struct Flushes {
    lanes: [Turns; FLUSHES_MAX],
    /// The lane of the next flush.
    next: Cell<usize>,
}

thread_local! {
    static FLUSHES: Rc<Flushes> = Rc::default();
    static PINNED: RefCell<Vec<Weak<File>>> = RefCell::default();
}

/// Forgets the descriptors that have been closed, and counts the others.
fn count_open(pinned: &mut Vec<Weak<File>>) -> usize {
    pinned.retain(|file| file.strong_count() > 0);
    pinned.len()
}

/// An open file. One descriptor.
pub struct RealFile {
    file: Arc<File>,
    /// Start and end of the newest bytes that are not on their way to the device yet.
    waiting: Cell<(u64, u64)>,
    /// Bytes put since the last flush began.
    unflushed: Cell<u64>,
    device: Arc<Device>,
    inode: u64,
    runtime: Runtime,
}

impl RealFile {
    pub(super) fn open(runtime: Runtime, path: &Path, how: Open) -> io::Result<RealFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(how != Open::Read).create_new(how == Open::Create);
        let file = Arc::new(options.open(path)?);
        if how == Open::Direct {
            // Each direct write would have to drop its cached pages first.
            evict(&file);
            // If the file system refuses, the page cache keeps the same promises.
            let _ = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
        }
        let (facts, (waiting, unflushed)) = (file.metadata()?, Default::default());
        let (device, inode) = (Device::of(facts.dev()), facts.ino());
        Ok(RealFile { file, waiting, unflushed, device, inode, runtime })
    }

    /// Runs a call that may wait for the device on a blocking thread.
    async fn apart<T: Send + 'static>(&self, call: impl FnOnce(&File) -> T + Send + 'static) -> T {
        let file = self.file.clone();
        self.runtime.apart(move || call(&file)).await
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        if Arc::strong_count(&self.file) > 1 {
            // It fails only while the thread ends.
            let _ = PINNED.try_with(|pinned| {
                count_open(&mut pinned.borrow_mut());
                pinned.borrow_mut().push(Arc::downgrade(&self.file));
            });
        }
    }
}

impl env::File for RealFile {
    async fn close_removed(self) {
        let (file, runtime) = (self.file.clone(), self.runtime);
        drop(self);
        runtime.apart(move || drop(file)).await;
    }

    fn put_gathered(&self, mut parts: &mut [IoSlice<'_>], pos: u64) -> io::Result<()> {
        let mut end = pos;
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let at = libc::off_t::try_from(end).map_err(|_| Errno::EFBIG)?;
            match pwritev(&self.file, &parts[..parts.len().min(libc::UIO_MAXIOV as usize)], at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut parts, written);
                    end += written as u64;
                }
                Err(Errno::EINTR) => {}
                Err(error) => return Err(counted(error)),
            }
        }
        self.unflushed.set(self.unflushed.get() + end - pos);
        let (from, to) = self.waiting.get();
        self.waiting.set((if to == pos { from } else { pos }, end));
        Ok(())
    }

    async fn write_synced<B>(&self, bytes: B, pos: u64) -> io::Result<B>
    where
        B: Deref<Target = [u8]> + Send + 'static,
    {
        let write = move |file: &File| {
            write_synced(file, &bytes, pos).inspect_err(|_| evict(file)).map_err(counted)?;
            Ok(bytes)
        };
        self.apart(write).await
    }

    async fn allocate(&self, pos: u64, len: u64) -> io::Result<()> {
        self.apart(move |file| allocate(file, pos, len)).await
    }

    fn cached(&self, range: Range<u64>, gone: &Gone) -> Option<Piece> {
        (PINNED.with_borrow_mut(count_open) < PINNED_MAX && is_cached(&self.file, &range))
            .then(|| Piece::File(Region { file: self.file.clone(), gone: gone.clone(), range }))
    }

    fn begin_write_back(&self, step_bytes: u64) {
        let (from, end) = self.waiting.get();
        // Whole steps only: the next put goes into the last page, and must not find it locked.
        let to = end - end % step_bytes;
        if to > from {
            self.waiting.set((to, end));
            self.device.queue(self.runtime, &self.file, self.inode, from..to);
        }
    }

    fn space(&self) -> io::Result<Space> {
        Ok(space_of(&nix::sys::statvfs::fstatvfs(&self.file)?))
    }

    async fn read_at(&self, pos: u64, len: usize) -> io::Result<Slice> {
        let mut bytes = Vec::with_capacity(len);
        if read_cached(&self.file, pos, &mut bytes, len)? < len {
            // The rest is on the device, or behind the end.
            let rest = move |file: &File| {
                let have = bytes.len();
                bytes.resize(len, 0);
                let read = read_full(file, &mut bytes[have..], pos + have as u64)?;
                bytes.truncate(have + read);
                DEVICES.misses.fetch_add(u64::from(read > 0), Ordering::Relaxed);
                DEVICES.missed_bytes.fetch_add(read as u64, Ordering::Relaxed);
                io::Result::Ok(bytes)
            };
            bytes = self.apart(rest).await?;
        }
        Ok(bytes.into())
    }

    async fn sync(&self) -> io::Result<()> {
        let flushes = FLUSHES.with(Rc::clone);
        let lane = flushes.next.get();
        flushes.next.set((lane + 1) % FLUSHES_MAX);
        let _turn = flushes.lanes[lane].take().await;
        self.sync_first().await
    }

    async fn sync_first(&self) -> io::Result<()> {
        let (device, inode) = (self.device.clone(), self.inode);
        let is_long = self.unflushed.take() >= LONG_FLUSH_BYTES;
        let flush = move |file: &File| {
            let begun = Instant::now();
            device.flush(file, inode, is_long).inspect_err(|_| evict(file)).map_err(counted)?;
            DEVICES.flushes.lock().unwrap_or_else(PoisonError::into_inner).note(begun.elapsed());
            Ok(())
        };
        self.apart(flush).await
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

/// Drops the clean pages of a file. Linux marks a page as clean when its write has failed, and the next
/// process would take it for durable (Rebello et al., "Can Applications Recover from fsync Failures?").
fn evict(file: &File) {
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

/// Writes and flushes with one call (`RWF_DSYNC`). A short write goes on, so that its reason comes out.
#[allow(unsafe_code)]
fn write_synced(file: &File, mut bytes: &[u8], mut pos: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let at = libc::off_t::try_from(pos).map_err(|_| Errno::EFBIG)?;
        // SAFETY: the one part is `bytes`, which the kernel only reads, and which outlives the call.
        let written = unsafe { libc::pwritev2(file.as_raw_fd(), &part, 1, at, libc::RWF_DSYNC) };
        match Errno::result(written) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => (bytes, pos) = (&bytes[written as usize..], pos + written as u64),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn allocate(file: &File, pos: u64, len: u64) -> io::Result<()> {
    let offset = |number| libc::off_t::try_from(number).map_err(|_| Errno::EFBIG);
    loop {
        match fallocate(file, FallocateFlags::empty(), offset(pos)?, offset(len)?) {
            Err(Errno::EINTR) => {}
            // No reservations on this file system: the length at least.
            Err(Errno::EOPNOTSUPP) => return file.set_len(file.metadata()?.len().max(pos + len)),
            done => return Ok(done?),
        }
    }
}

/// Whether the page cache has all of a range, by `cachestat(2)`. Linux before 6.5 cannot tell.
#[allow(unsafe_code)]
fn is_cached(file: &File, range: &Range<u64>) -> bool {
    /// Its number on x86-64, Arm and RISC-V.
    const CACHESTAT: libc::c_long = 451;
    let Ok(Some(page)) = sysconf(SysconfVar::PAGE_SIZE) else { return false };
    let (asked, mut counts) = ([range.start, range.end - range.start], [0u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    let done = unsafe { libc::syscall(CACHESTAT, file.as_raw_fd(), &asked, &mut counts, 0) };
    done == 0 && counts[0] == range.end.div_ceil(page as u64) - range.start / page as u64
}

/// Reads up to `len` cached bytes into `bytes`, which has room for them; returns how many.
#[allow(unsafe_code)]
fn read_cached(file: &File, pos: u64, bytes: &mut Vec<u8>, len: usize) -> io::Result<usize> {
    if len == 0 {
        return Ok(0);
    }
    let room = &mut bytes.spare_capacity_mut()[..len];
    let part = libc::iovec { iov_base: room.as_mut_ptr().cast(), iov_len: len };
    let pos = libc::off_t::try_from(pos).map_err(|_| io::Error::from(Errno::EINVAL))?;
    // SAFETY: the one part is memory that `bytes` owns and nobody else sees, `len` bytes of it; the
    // kernel only writes there.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &part, 1, pos, libc::RWF_NOWAIT) };
    match Errno::result(read) {
        Ok(read) => {
            let read = usize::try_from(read).unwrap_or(0);
            // SAFETY: the kernel has filled so many bytes from the present end on.
            unsafe { bytes.set_len(bytes.len() + read) };
            Ok(read)
        }
        // Nothing of it is cached.
        Err(Errno::EAGAIN | Errno::EINTR) => Ok(0),
        // A file system without this support is either in memory or unsuitable for a log.
        Err(Errno::EOPNOTSUPP) => {
            bytes.resize(len, 0);
            let read = read_full(file, bytes, pos as u64)?;
            bytes.truncate(read);
            Ok(read)
        }
        Err(error) => Err(counted(error)),
    }
}

/// Reads until `into` is full or the file ends.
fn read_full(file: &File, into: &mut [u8], pos: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match file.read_at(&mut into[done..], pos + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(counted(error)),
        }
    }
    Ok(done)
}

#[test]
fn responses_keep_only_so_many_closed_files_open() {
    use env::File;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("file");
    std::fs::write(&path, [1]).expect("it is written");
    let open = || RealFile::open(Runtime::Epoll, &path, Open::Read).expect("it opens");
    // An old kernel gives no regions at all.
    let expected = if is_cached(&open().file, &(0..1)) { PINNED_MAX } else { 0 };
    let some = || {
        Vec::from_iter((0..2 * PINNED_MAX).filter_map(|_| open().cached(0..1, &Gone::default())))
    };
    assert_eq!(some().len(), expected);
    assert_eq!(some().len(), expected, "responses that were sent hold nothing");
}
