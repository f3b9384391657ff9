//! The binary's allocator: mimalloc, behind a few freed blocks of each small size that a thread keeps.
//!
//! Blocks of the log are large and short-lived; glibc gives such memory back to the kernel and takes it again page by page.
//! mimalloc does not, but it hands out all blocks of a page before it reuses one, and looks up the page of each that is freed.
//! Both miss the processor's cache on a lightly loaded shard. Here each request gets the blocks of the one before.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr;

use mimalloc::MiMalloc;

/// A small block has this alignment, and a multiple of it as its size …
const STEP_BYTES: usize = 16;
/// … in so many classes.
const CLASSES: usize = 64;
/// A thread keeps so many blocks of a class: 260 KiB at most.
const KEPT_MAX: u8 = 8;

/// See the [module](self).
#[derive(Default)]
#[non_exhaustive]
pub struct Allocator;

/// One thread's blocks. Each begins with the address of the next one of its class.
struct Kept {
    first: [Cell<*mut u8>; CLASSES],
    /// How many more it takes: none before the thread's first free, and none once it ends.
    room: [Cell<u8>; CLASSES],
}

/// Makes room when it is created, and frees the blocks when it is dropped.
struct Keeper;

thread_local! {
    // Without a destructor, so that an access needs no check.
    static KEPT: Kept = const {
        Kept {
            first: [const { Cell::new(ptr::null_mut()) }; CLASSES],
            room: [const { Cell::new(0) }; CLASSES],
        }
    };
    static KEEPER: Keeper = {
        KEPT.with(|kept| kept.room.iter().for_each(|room| room.set(KEPT_MAX)));
        Keeper
    };
}

impl Drop for Keeper {
    fn drop(&mut self) {
        for class in 0..CLASSES {
            while let Some(block) = take(class) {
                // SAFETY: it is unused, and mimalloc has made it with this layout.
                unsafe { MiMalloc.dealloc(block, layout_of(class)) };
            }
            KEPT.with(|kept| kept.room[class].set(0));
        }
    }
}

#[inline(always)]
fn class_of(layout: Layout) -> Option<usize> {
    let class = layout.size().wrapping_sub(1) / STEP_BYTES;
    (class < CLASSES && layout.align() <= STEP_BYTES).then_some(class)
}

#[inline(always)]
fn layout_of(class: usize) -> Layout {
    Layout::from_size_align((class + 1) * STEP_BYTES, STEP_BYTES).expect("it is small")
}

#[inline(always)]
fn take(class: usize) -> Option<*mut u8> {
    KEPT.with(|kept| {
        let block = Some(kept.first[class].get()).filter(|block| !block.is_null())?;
        // SAFETY: `keep` has written the address there.
        kept.first[class].set(unsafe { block.cast::<*mut u8>().read() });
        kept.room[class].set(kept.room[class].get() + 1);
        Some(block)
    })
}

/// Returns false if there is no room.
///
/// # Safety
/// The block is of this class, and unused.
#[inline(always)]
unsafe fn keep(class: usize, block: *mut u8) -> bool {
    KEPT.with(|kept| {
        let Some(room) = kept.room[class].get().checked_sub(1) else { return false };
        kept.room[class].set(room);
        // SAFETY: a block of each class has room for an aligned address.
        unsafe { block.cast::<*mut u8>().write(kept.first[class].replace(block)) };
        true
    })
}

/// # Safety
/// As for [`keep`].
#[cold]
unsafe fn give_back(class: usize, block: *mut u8) {
    // It fails only while the thread ends.
    let _ = KEEPER.try_with(|_| ());
    // SAFETY: mimalloc has made it with this layout.
    unsafe { MiMalloc.dealloc(block, layout_of(class)) };
}

// SAFETY: all blocks are mimalloc's. A small one has the whole size of its class, and is in a list only while it is unused.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: neither layout is empty.
        unsafe {
            match class_of(layout) {
                Some(class) => take(class).unwrap_or_else(|| MiMalloc.alloc(layout_of(class))),
                None => MiMalloc.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: likewise.
        unsafe { MiMalloc.alloc_zeroed(class_of(layout).map_or(layout, layout_of)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: by the caller.
        unsafe {
            match class_of(layout) {
                Some(class) if keep(class, block) => {}
                Some(class) => give_back(class, block),
                None => MiMalloc.dealloc(block, layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: by the caller. Both blocks have the bytes that are copied.
        unsafe {
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            match (class_of(layout), class_of(wanted)) {
                (None, None) => MiMalloc.realloc(block, layout, size),
                (before, after) if before == after => block,
                _ => {
                    let moved = self.alloc(wanted);
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

impl Allocator {
    /// The allocator.
    pub const fn new() -> Allocator {
        Allocator
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block whose bytes all have one value.
    struct Block(*mut u8, Layout, u8);

    // SAFETY: it owns its bytes.
    unsafe impl Send for Block {}

    impl Block {
        fn holds(&self, len: usize) -> bool {
            // SAFETY: so many bytes are filled.
            unsafe { std::slice::from_raw_parts(self.0, len) }.iter().all(|byte| *byte == self.2)
        }
    }

    /// Makes, resizes and frees blocks at random, and returns those that are left.
    fn churn(mut seed: u64, mut blocks: Vec<Block>) -> Vec<Block> {
        let mut below = |bound: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % bound
        };
        for fill in (0..=u8::MAX).cycle().take(50_000) {
            let bound = [40, 1_100, 5_000][below(3)];
            let size = 1 + below(bound);
            let mut layout = Layout::from_size_align(size, 1 << below(7)).unwrap();
            let old = (below(400) < blocks.len()).then(|| blocks.swap_remove(below(blocks.len())));
            assert!(old.as_ref().is_none_or(|old| old.holds(old.1.size())));
            // SAFETY: each block is used with the layout that it has.
            unsafe {
                let start = match (old, below(2)) {
                    (Some(old), 0) => {
                        Allocator.dealloc(old.0, old.1);
                        continue;
                    }
                    (Some(old), _) => {
                        layout = Layout::from_size_align(size, old.1.align()).unwrap();
                        let moved = Block(Allocator.realloc(old.0, old.1, size), layout, old.2);
                        assert!(moved.holds(size.min(old.1.size())));
                        moved.0
                    }
                    (None, 0) => Allocator.alloc(layout),
                    (None, _) => {
                        let zeroed = Block(Allocator.alloc_zeroed(layout), layout, 0);
                        assert!(zeroed.holds(size));
                        zeroed.0
                    }
                };
                assert!(start.addr().is_multiple_of(layout.align()));
                start.write_bytes(fill, size);
                blocks.push(Block(start, layout, fill));
            }
        }
        blocks
    }

    #[test]
    fn blocks_keep_their_bytes_from_thread_to_thread() {
        let on_thread = |blocks, seed| std::thread::spawn(move || churn(seed, blocks)).join();
        let left = (1..4).try_fold(Vec::new(), on_thread).unwrap();
        assert!(left.len() > 100 && left.iter().all(|block| block.holds(block.1.size())));
    }

    #[test]
    fn a_thread_keeps_a_few_blocks_until_it_ends() {
        let layout = Layout::new::<[u8; 20]>();
        // SAFETY: each is freed once.
        let mut blocks = Vec::from_iter((0..20).map(|_| unsafe { Allocator.alloc(layout) }));
        blocks.iter().for_each(|block| unsafe { Allocator.dealloc(*block, layout) });
        let kept = Vec::from_iter(std::iter::from_fn(|| take(1)));
        // The first free only makes room.
        blocks[1..=KEPT_MAX.into()].reverse();
        assert_eq!(kept, blocks[1..=KEPT_MAX.into()]);
        // SAFETY: likewise.
        unsafe { Allocator.dealloc(kept[0], layout) };
        drop(Keeper);
        unsafe { Allocator.dealloc(kept[1], layout) };
        assert_eq!(take(1), None);
    }
}
