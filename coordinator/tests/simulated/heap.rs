//! Measures the memory that a value really holds.

#![allow(unsafe_code, reason = "an allocator can only be observed from within `GlobalAlloc`")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

struct Watched;

#[global_allocator]
static ALLOCATOR: Watched = Watched;

thread_local! {
    static FREED_BYTES: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: each call is passed on unchanged. The counter needs no allocation and no destructor.
unsafe impl GlobalAlloc for Watched {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise is passed on.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        FREED_BYTES.set(FREED_BYTES.get() + layout.size());
        // SAFETY: `pointer` came from `alloc` with this layout.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

/// Drops a value, and returns the bytes that this has freed.
pub fn freed_by<T>(value: T) -> usize {
    let before = FREED_BYTES.get();
    drop(value);
    FREED_BYTES.get() - before
}
