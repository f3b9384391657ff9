//! Memory for direct reads. A device fills a huge page up to twice as fast as small ones, and the first use of a page costs
//! more than a read. So the process keeps a few huge pages, from its first such read on.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::memory::{HUGE_PAGE_BYTES, Pages};

/// Most huge pages in the pool, spare or lent. No budget counts them.
const POOLED_MAX: usize = 16;

struct Pool {
    spare: Vec<Pages>,
    count: usize,
}

fn pool() -> MutexGuard<'static, Pool> {
    static POOL: Mutex<Pool> = Mutex::new(Pool { spare: Vec::new(), count: 0 });
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Aligned memory with arbitrary contents.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    /// Taken only when it is dropped.
    pages: Option<Pages>,
    is_pooled: bool,
}

impl ReadBuffer {
    /// At least `len` bytes.
    pub fn new(len: usize) -> io::Result<ReadBuffer> {
        ReadBuffer::pooled(len).map_or_else(|| ReadBuffer::unpooled(len), Ok)
    }

    /// At least `len` bytes that no other read has used.
    pub fn unpooled(len: usize) -> io::Result<ReadBuffer> {
        Ok(ReadBuffer { pages: Some(Pages::new(len)?), is_pooled: false })
    }

    /// At least `len` bytes from the pool, if that has a page and the length suits one.
    pub fn pooled(len: usize) -> Option<ReadBuffer> {
        let mut pool = (HUGE_PAGE_BYTES / 8..=HUGE_PAGE_BYTES).contains(&len).then(pool)?;
        if pool.spare.is_empty() && pool.count < POOLED_MAX {
            pool.spare.push(Pages::new(HUGE_PAGE_BYTES).ok()?);
            pool.count += 1;
        }
        Some(ReadBuffer { pages: Some(pool.spare.pop()?), is_pooled: true })
    }

    pub fn is_pooled(&self) -> bool {
        self.is_pooled
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if self.is_pooled {
            pool().spare.extend(self.pages.take());
        }
    }
}

impl Deref for ReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.pages.as_deref().unwrap_or_default()
    }
}

impl DerefMut for ReadBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.pages.as_deref_mut().unwrap_or_default()
    }
}

#[test]
fn readers_beyond_the_pool_get_memory_of_their_own() {
    let many = Vec::from_iter((0..2 * POOLED_MAX).map(|_| ReadBuffer::new(1 << 20).unwrap()));
    assert!(
        many.iter().all(|it| it.len() == if it.is_pooled() { HUGE_PAGE_BYTES } else { 1 << 20 })
    );
    drop(many);
    assert_eq!(pool().count, POOLED_MAX);
    assert!(ReadBuffer::pooled(1 << 20).is_some());
}
