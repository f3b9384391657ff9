//! Loads memory into the processor's cache before it is used.
//!
//! A request for forty partitions follows the same six pointers in each, and misses the cache at most of them. A
//! pass over all partitions for each *depth* of pointers lets those misses overlap.

#![allow(unsafe_code)]

use std::collections::VecDeque;

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;
/// Most items of one round. Their lines stay in the second-level cache until they are used.
pub const ROUND_ITEMS_MAX: usize = 32;
/// A longer copy gets its further lines from the processor's own prefetcher.
pub const COPIED_BYTES_MAX: usize = 1536;

/// Takes each item from `items` some steps before it gives that on. The loads that making it has begun overlap meanwhile.
pub(crate) fn ahead<I: Iterator>(items: I) -> impl Iterator<Item = I::Item> {
    const STEPS: usize = 16;
    let (mut items, mut made) = (items.fuse(), VecDeque::with_capacity(STEPS));
    std::iter::from_fn(move || {
        made.extend(items.by_ref().take(STEPS - made.len()));
        made.pop_front()
    })
}

/// Begins to load `bytes` from `start` on. The address need not be valid.
#[inline]
pub fn bytes(start: *const u8, bytes: usize) {
    let skipped = start.addr() % LINE_BYTES;
    for at in (0..skipped + bytes).step_by(LINE_BYTES) {
        line(start.wrapping_sub(skipped).wrapping_add(at));
    }
}

/// Begins to load a value.
#[inline]
pub fn value<T: ?Sized>(value: &T) {
    bytes(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// Begins to load the value of an `Rc` or an `Arc`, and the two counts before it.
#[inline]
pub fn counted<T>(value: *const T) {
    counted_bytes(value.cast(), size_of::<T>());
}

/// The same for a value of `len` bytes.
#[inline]
pub(crate) fn counted_bytes(value: *const u8, len: usize) {
    const COUNTS_BYTES: usize = 2 * size_of::<usize>();
    bytes(value.wrapping_sub(COUNTS_BYTES), COUNTS_BYTES + len);
}

#[inline]
fn line(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch never faults, and every x86-64 has the instruction.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(at.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: likewise.
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) at, options(nostack, readonly, preserves_flags));
    }
    let _ = at;
}
