//! Memory that a device reads by DMA: aligned, and on huge pages where it is large.
//!
//! An [`Arena`] hands out disjoint [`Buffer`]s. A buffer only grows at its end, so sockets on other threads and
//! the kernel can read its first bytes while the shard appends.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc_zeroed, dealloc};
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::ptr::NonNull;
use std::sync::Arc;

use nix::errno::Errno;
use nix::libc;

use super::{BLOCK_ALIGN, Slice};

/// The size of a transparent huge page. A write from one is a single segment for the device.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Zeroed memory whose address and length are multiples of [`BLOCK_ALIGN`].
#[derive(Debug)]
pub(crate) struct Pages {
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: it owns its memory, as a `Vec<u8>` does.
unsafe impl Send for Pages {}
// SAFETY: only a `Buffer` writes through a shared reference, and only to bytes that nobody else can name.
unsafe impl Sync for Pages {}

impl Pages {
    /// At least `len` bytes. Fails with ENOMEM instead of ending the process.
    pub(crate) fn new(len: usize) -> io::Result<Pages> {
        let len = len.max(1).next_multiple_of(BLOCK_ALIGN);
        let start = match len < HUGE_PAGE_BYTES {
            // SAFETY: the size is not zero.
            true => unsafe { alloc_zeroed(Pages::layout(len)) },
            false => map_huge(len),
        };
        Ok(Pages { start: NonNull::new(start).ok_or(Errno::ENOMEM)?, len })
    }

    fn layout(len: usize) -> Layout {
        Layout::from_size_align(len, BLOCK_ALIGN).expect("it is below a huge page")
    }

    /// Touches each page, so that its first use takes no page fault.
    pub(crate) fn populate(&mut self) {
        for page in self.chunks_mut(BLOCK_ALIGN) {
            // SAFETY: it is a valid byte. A plain store of the value that it has may be left out.
            unsafe { page.as_mut_ptr().write_volatile(0) };
        }
    }
}

/// Gives this process huge pages only where it asks for them, as its caches do. A heap on huge pages takes 6 MiB for each
/// shard, also a parked one. Kernels before Linux 6.18 refuse this, and go by their own setting.
pub fn keep_heap_off_huge_pages() {
    const EXCEPT_ADVISED: libc::c_ulong = 1 << 1;
    let (disables, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: the calls name no memory. An operator who has turned huge pages off for this process keeps that.
    unsafe {
        if libc::prctl(libc::PR_GET_THP_DISABLE, unused, unused, unused, unused) == 0 {
            libc::prctl(libc::PR_SET_THP_DISABLE, disables, EXCEPT_ADVISED, unused, unused);
        }
    }
}

/// Maps `len` bytes at the start of a huge page; null if that fails.
fn map_huge(len: usize) -> *mut u8 {
    let mapped_len = len.next_multiple_of(HUGE_PAGE_BYTES);
    let (access, flags) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the mapping is new, and the parts that are unmapped lie inside it.
    unsafe {
        let all = mapped_len + HUGE_PAGE_BYTES;
        let mapped = libc::mmap(std::ptr::null_mut(), all, access, flags, -1, 0);
        if mapped == libc::MAP_FAILED {
            return std::ptr::null_mut();
        }
        let before = mapped.addr().next_multiple_of(HUGE_PAGE_BYTES) - mapped.addr();
        let start = mapped.byte_add(before);
        if before > 0 {
            libc::munmap(mapped, before);
        }
        libc::munmap(start.byte_add(mapped_len), HUGE_PAGE_BYTES - before);
        // Small pages only cost speed.
        libc::madvise(start, mapped_len, libc::MADV_HUGEPAGE);
        start.cast()
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        // SAFETY: `new` has made this allocation in the same way.
        unsafe {
            if self.len < HUGE_PAGE_BYTES {
                dealloc(self.start.as_ptr(), Pages::layout(self.len));
            } else {
                libc::munmap(
                    self.start.as_ptr().cast(),
                    self.len.next_multiple_of(HUGE_PAGE_BYTES),
                );
            }
        }
    }
}

impl Deref for Pages {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the memory is initialized. An arena dereferences its pages only while nobody shares them.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for Pages {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: likewise, and the borrow is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

/// Pages that are shared. Each [`Slice`] of them names bytes that no longer change.
#[derive(Clone, Debug)]
pub(super) struct SharedPages(Arc<Pages>);

impl SharedPages {
    /// The range must be that of a slice.
    #[inline]
    pub(super) fn get(&self, range: Range<usize>) -> &[u8] {
        assert!(range.start <= range.end && range.end <= self.0.len);
        // SAFETY: the range lies inside, and slices are made only of bytes that no longer change.
        unsafe { std::slice::from_raw_parts(self.0.start.as_ptr().add(range.start), range.len()) }
    }

    pub(super) fn is_same(&self, other: &SharedPages) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl From<Pages> for Slice {
    fn from(pages: Pages) -> Slice {
        let len = pages.len;
        Slice::of_pages(SharedPages(Arc::new(pages)), 0..len)
    }
}

/// Pages that are handed out from the first to the last.
pub(crate) struct Arena {
    pages: SharedPages,
    used: usize,
}

impl Arena {
    pub(crate) fn new(pages: Pages) -> Arena {
        Arena { pages: SharedPages(Arc::new(pages)), used: 0 }
    }

    /// Its size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.pages.0.len
    }

    /// The bytes that are not handed out.
    pub(crate) fn room(&self) -> usize {
        self.size() - self.used
    }

    /// Takes `len` bytes, in whole blocks, for a buffer that begins `skip` bytes into them.
    pub(crate) fn take(&mut self, skip: usize, len: usize) -> Buffer {
        assert!(skip <= len && len <= self.room() && len.is_multiple_of(BLOCK_ALIGN));
        let start = self.used + skip;
        self.used += len;
        Buffer { pages: self.pages.clone(), filled: start..start, end: self.used }
    }

    /// All of its bytes. No buffer or slice of it may be left.
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        Arc::get_mut(&mut self.pages.0).expect("it is not shared")
    }

    /// Its first `len` bytes, without a copy. It hands out no buffer until it is reset.
    pub(crate) fn slice(&mut self, len: usize) -> Slice {
        assert!(self.used == 0 && len <= self.size(), "no buffer can change them");
        self.used = self.size();
        Slice::of_pages(self.pages.clone(), 0..len)
    }

    /// Makes all of it available again, unless a buffer or a slice of it is left.
    pub(crate) fn reset(&mut self) -> bool {
        let is_unused = Arc::get_mut(&mut self.pages.0).is_some();
        if is_unused {
            self.used = 0;
        }
        is_unused
    }
}

/// A part of an [`Arena`] that is filled from its start.
pub(crate) struct Buffer {
    pages: SharedPages,
    filled: Range<usize>,
    end: usize,
}

impl Buffer {
    /// The bytes that still fit.
    pub(crate) fn room(&self) -> usize {
        self.end - self.filled.end
    }

    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        assert!(bytes.len() <= self.room(), "they fit");
        // SAFETY: the arena has given these bytes to this buffer alone, and no slice names them yet.
        unsafe {
            let into = self.pages.0.start.as_ptr().add(self.filled.end);
            into.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
        self.filled.end += bytes.len();
    }

    /// The filled bytes at `range`, without a copy.
    pub(crate) fn slice(&self, range: Range<usize>) -> Slice {
        assert!(range.start <= range.end && range.end <= self.filled.len(), "they are filled");
        let from = self.filled.start;
        Slice::of_pages(self.pages.clone(), from + range.start..from + range.end)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.pages.get(self.filled.clone())
    }
}

#[test]
fn an_arena_is_reused_only_after_its_last_slice() {
    for len in [4 * BLOCK_ALIGN, HUGE_PAGE_BYTES + BLOCK_ALIGN] {
        let mut arena = Arena::new(Pages::new(len).unwrap());
        let (mut first, mut second) = (arena.take(7, BLOCK_ALIGN), arena.take(0, BLOCK_ALIGN));
        first.extend(b"ab");
        let slice = first.slice(1..2);
        first.extend(&[1; BLOCK_ALIGN - 9]);
        second.extend(b"c");
        assert_eq!((&*slice, &*second, first.room()), (&b"b"[..], &b"c"[..], 0));
        assert_eq!(slice.as_ptr().addr() % BLOCK_ALIGN, 8);
        drop((first, second));
        assert!(!arena.reset());
        drop(slice);
        assert!(arena.reset() && arena.room() == len);
    }
}

#[test]
fn a_lack_of_memory_is_an_error() {
    assert_eq!(Pages::new(1 << 60).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
}
