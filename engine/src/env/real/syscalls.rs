//! The system calls on files that the standard library lacks. Unless it says otherwise, each may
//! wait for the device and belongs on a blocking thread.

#![allow(unsafe_code)]

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::{Deref, Range};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{
    AT_FDCWD, FallocateFlags, FcntlArg, OFlag, OpenHow, PosixFadviseAdvice, ResolveFlag, fallocate,
    fcntl, openat2, posix_fadvise,
};
use nix::libc;
use nix::unistd::{SysconfVar, sysconf};

use super::permissions::FILE_MODE;
use crate::env::{BLOCK_ALIGN, Open};

pub(super) fn open(path: &Path, how: Open) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.mode(FILE_MODE);
    let file =
        options.read(true).write(how != Open::Read).create_new(how == Open::Create).open(path)?;
    if how == Open::Direct {
        await_direct_writes(&file);
        // Each direct write would have to drop its cached pages first.
        evict(&file);
    }
    // A read of cached bytes must not write an access time. If the file system refuses the flag,
    // the file keeps the same promises.
    let _ = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NOATIME));
    Ok(file)
}

/// Opens a file of a local file system whose whole path the kernel has in memory. Never waits. `None` says nothing about
/// the file: [`open`] has the answer then.
pub(super) fn open_cached(path: &Path, how: Open) -> Option<io::Result<File>> {
    let access = match how {
        Open::Read => OFlag::O_RDONLY,
        Open::Write => OFlag::O_RDWR,
        Open::Create | Open::Direct => return None,
    };
    let how = OpenHow::new()
        .flags(access | OFlag::O_CLOEXEC | OFlag::O_NOATIME)
        .resolve(ResolveFlag::from_bits_retain(libc::RESOLVE_CACHED));
    match openat2(AT_FDCWD, path, how) {
        Ok(opened) => Some(Ok(opened.into())),
        Err(Errno::ENOENT) => Some(Err(Errno::ENOENT.into())),
        Err(_) => None,
    }
}

/// Waits for the file's direct writes, also for those that a killed process has left in its ring.
pub(super) fn await_direct_writes(file: &File) {
    let _ = fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, 1);
}

/// Turns direct I/O on, unless the file system lacks it or needs more than [`BLOCK_ALIGN`]. Never waits.
pub(super) fn bypass_cache(file: &File) -> bool {
    // SAFETY: the structure is plain numbers, and it and the empty path outlive the call.
    let (asked, found) = unsafe {
        let mut found: libc::statx = std::mem::zeroed();
        let flags = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;
        (
            libc::statx(file.as_raw_fd(), c"".as_ptr(), flags, libc::STATX_DIOALIGN, &mut found),
            found,
        )
    };
    // Linux before 6.1 and some file systems do not tell. An alignment of 0 means no direct I/O.
    let is_known = asked == 0 && found.stx_mask & libc::STATX_DIOALIGN != 0;
    let fits = |align: u32| (1..=BLOCK_ALIGN as u32).contains(&align);
    (!is_known || fits(found.stx_dio_mem_align) && fits(found.stx_dio_offset_align))
        && fcntl(file, FcntlArg::F_SETFL(OFlag::O_DIRECT)).is_ok()
}

/// Never waits.
pub(super) fn disable_read_ahead(file: &File) {
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM);
}

pub(super) fn prefetch(file: &File, range: Range<u64>) {
    let (pos, len) = (range.start as libc::off_t, (range.end - range.start) as libc::off_t);
    let _ = posix_fadvise(file, pos, len, PosixFadviseAdvice::POSIX_FADV_WILLNEED);
}

/// Brings a range into the page cache, and waits for its last page. An error is left to the read that follows.
pub(super) fn load(file: &File, range: Range<u64>) {
    use std::os::unix::fs::FileExt;
    /// The kernel cuts an advice short at a length that depends on the device, and is usually at least this.
    const ADVICE_BYTES: u64 = 128 << 10;
    prefetch(file, range.clone());
    if !is_cached(file, &range) {
        for pos in range.clone().step_by(ADVICE_BYTES as usize) {
            prefetch(file, pos..range.end.min(pos + ADVICE_BYTES));
        }
    }
    let _ = file.read_at(&mut [0], range.end - 1);
}

/// Drops the clean pages of a file. Linux marks a page as clean when its write has failed, and the next
/// process would take it for durable (Rebello et al., "Can Applications Recover from fsync Failures?").
pub(super) fn evict(file: &File) {
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

/// The same for the pages of a range.
pub(super) fn evict_range(file: &File, pos: u64, len: usize) {
    let _ = posix_fadvise(file, pos as i64, len as i64, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

/// Fills aligned memory from an aligned position, up to the end of the file. Returns the number of bytes.
pub(super) fn read_blocks(file: &File, into: &mut [u8], pos: u64) -> io::Result<usize> {
    use std::os::unix::fs::FileExt;
    let mut done = 0;
    while done < into.len() && done.is_multiple_of(BLOCK_ALIGN) {
        match file.read_at(&mut into[done..], pos + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// As many of `parts` as one call takes, without the first `skip` bytes of the first.
pub(super) fn vectors(parts: &[impl Deref<Target = [u8]>], mut skip: usize) -> Vec<libc::iovec> {
    let parts = parts.iter().take(libc::UIO_MAXIOV as usize);
    parts
        .map(|part| &part[std::mem::take(&mut skip)..])
        .map(|part| libc::iovec { iov_base: part.as_ptr().cast_mut().cast(), iov_len: part.len() })
        .collect()
}

/// `pwritev2` of those [`vectors`].
pub(super) fn write(
    file: &File,
    parts: &[impl Deref<Target = [u8]>],
    skip: usize,
    pos: u64,
    flags: libc::c_int,
) -> io::Result<usize> {
    let vectors = vectors(parts, skip);
    let at = libc::off_t::try_from(pos).map_err(|_| Errno::EFBIG)?;
    // SAFETY: the vectors name `parts`, which the kernel only reads, and which outlive the call.
    uninterrupted(|| unsafe {
        libc::pwritev2(file.as_raw_fd(), vectors.as_ptr(), vectors.len() as libc::c_int, at, flags)
    })
}

/// Reads at most `len` bytes onto the end of `bytes`, which has room for them.
pub(super) fn read(
    file: &File,
    bytes: &mut Vec<u8>,
    len: usize,
    pos: u64,
    flags: libc::c_int,
) -> io::Result<()> {
    let room = &mut bytes.spare_capacity_mut()[..len];
    let part = libc::iovec { iov_base: room.as_mut_ptr().cast(), iov_len: len };
    let at = libc::off_t::try_from(pos).map_err(|_| Errno::EINVAL)?;
    // SAFETY: the one part is memory that `bytes` owns and nobody else sees.
    let read = uninterrupted(|| unsafe { libc::preadv2(file.as_raw_fd(), &part, 1, at, flags) })?;
    // SAFETY: the kernel has filled so many bytes from the present end on.
    unsafe { bytes.set_len(bytes.len() + read) };
    Ok(())
}

/// The same for as many as the page cache has. Never waits.
pub(super) fn read_cached(
    file: &File,
    bytes: &mut Vec<u8>,
    len: usize,
    pos: u64,
) -> io::Result<()> {
    let Err(error) = read(file, bytes, len, pos, libc::RWF_NOWAIT) else { return Ok(()) };
    match error.raw_os_error() {
        // overlayfs and tmpfs lack the flag.
        Some(libc::EOPNOTSUPP) if is_resident(file, &(pos..pos + len as u64)) => {
            read(file, bytes, len, pos, 0)
        }
        Some(libc::EOPNOTSUPP | libc::EAGAIN) => Ok(()),
        _ => Err(error),
    }
}

fn uninterrupted(mut call: impl FnMut() -> isize) -> io::Result<usize> {
    loop {
        match Errno::result(call()) {
            Err(Errno::EINTR) => {}
            done => return Ok(done?.cast_unsigned()),
        }
    }
}

pub(super) fn allocate(file: &File, pos: u64, len: u64) -> io::Result<()> {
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

/// Hands the dirty pages of a range to the device. Waiting for them would take their errors away
/// from the next `fdatasync`, which reports whatever fails here.
pub(super) fn begin_write_back(file: &File, range: Range<u64>) {
    let len = (range.end - range.start) as libc::off64_t;
    // SAFETY: no memory is involved.
    unsafe {
        libc::sync_file_range(
            file.as_raw_fd(),
            range.start as libc::off64_t,
            len,
            libc::SYNC_FILE_RANGE_WRITE,
        )
    };
}

fn page_bytes() -> u64 {
    sysconf(SysconfVar::PAGE_SIZE).ok().flatten().expect("Linux has pages") as u64
}

/// Whether the page cache has all of a range. Never waits.
pub(super) fn is_cached(file: &File, range: &Range<u64>) -> bool {
    // On overlayfs `cachestat` sees no page.
    has_all(file, range, cached_pages(file, range).filter(|pages| *pages > 0))
}

/// [`is_cached`] on a file system that keeps its own pages. A miss takes one system call there.
pub(super) fn is_cached_locally(file: &File, range: &Range<u64>) -> bool {
    has_all(file, range, cached_pages(file, range))
}

fn has_all(file: &File, range: &Range<u64>, pages: Option<u64>) -> bool {
    match pages {
        Some(pages) => pages == range.end.div_ceil(page_bytes()) - range.start / page_bytes(),
        None => is_resident(file, range),
    }
}

/// `None` before Linux 6.5, and under older seccomp profiles.
fn cached_pages(file: &File, range: &Range<u64>) -> Option<u64> {
    /// The number of `cachestat(2)` on x86-64, Arm and RISC-V.
    const CACHESTAT: libc::c_long = 451;
    let asked = [range.start, range.end - range.start];
    let mut counts = [0u64; 5];
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    let done = unsafe { libc::syscall(CACHESTAT, file.as_raw_fd(), &asked, &mut counts, 0) };
    (done == 0).then_some(counts[0])
}

/// Whether the page cache has all of a range, by `mincore(2)`. That takes three system calls.
fn is_resident(file: &File, range: &Range<u64>) -> bool {
    let start = range.start - range.start % page_bytes();
    let len = (range.end - start) as usize;
    let mut pages = vec![0; len.div_ceil(page_bytes() as usize)];
    // SAFETY: the mapping is new, never accessed, and removed here. `pages` has a byte for each of its pages.
    unsafe {
        let anywhere = std::ptr::null_mut();
        let mapped = libc::mmap(
            anywhere,
            len,
            libc::PROT_READ,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            start as libc::off_t,
        );
        if mapped == libc::MAP_FAILED {
            return false;
        }
        let is_known = libc::mincore(mapped, len, pages.as_mut_ptr()) == 0;
        libc::munmap(mapped, len);
        is_known && pages.iter().all(|page| page & 1 == 1)
    }
}

#[test]
fn cached_pages_are_found_without_cachestat() {
    use std::os::unix::fs::FileExt;
    let file = tempfile::tempfile().expect("a file");
    file.set_len(64 << 20).expect("it grows");
    file.write_all_at(&[1; 20_000], 0).expect("it is written");
    assert!(is_resident(&file, &(5_000..20_000)));
    assert!(!is_resident(&file, &(5_000..32 << 20)), "nobody has touched the hole");
}
