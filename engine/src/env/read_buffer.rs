//! Memory for direct reads. A device fills a huge page up to twice as fast as small ones, and the first use of a page costs
//! more than a read. So the process keeps a few huge pages, from its first such read on.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::memory::{HUGE_PAGE_BYTES, Pages};

/// Most bytes in the pool, spare or lent. No budget counts them.
const POOLED_BYTES_MAX: usize = 16 * HUGE_PAGE_BYTES;

struct Pool {
    /// The one that was used last is the last.
    spare: Vec<Pages>,
    lent_bytes: usize,
}

impl Pool {
    /// Lends `len` bytes. Spare buffers of other lengths make room for a new one.
    fn lend(&mut self, len: usize) -> Option<ReadBuffer> {
        let room = POOLED_BYTES_MAX.checked_sub(self.lent_bytes + len)?;
        let spare = self.spare.iter().rposition(|it| it.len() == len);
        let pages = match spare {
            Some(at) => self.spare.remove(at),
            None => Pages::new(len).ok()?,
        };
        while self.spare.iter().map(|it| it.len()).sum::<usize>() > room {
            self.spare.remove(0);
        }
        self.lent_bytes += len;
        Some(ReadBuffer { pages: Some(pages), is_pooled: true, is_fresh: spare.is_none() })
    }
}

fn pool() -> MutexGuard<'static, Pool> {
    static POOL: Mutex<Pool> = Mutex::new(Pool { spare: Vec::new(), lent_bytes: 0 });
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Aligned memory with arbitrary contents.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    /// Taken only when it is dropped.
    pages: Option<Pages>,
    is_pooled: bool,
    /// Its pages may not be mapped yet.
    is_fresh: bool,
}

impl ReadBuffer {
    /// At least `len` bytes.
    pub(super) fn new(len: usize) -> io::Result<ReadBuffer> {
        ReadBuffer::pooled(len).map_or_else(|| ReadBuffer::unpooled(len), Ok)
    }

    /// At least `len` bytes that no other read has used.
    pub(super) fn unpooled(len: usize) -> io::Result<ReadBuffer> {
        Ok(ReadBuffer { pages: Some(Pages::new(len)?), is_pooled: false, is_fresh: true })
    }

    /// At least `len` bytes from the pool, if that has room and the length suits huge pages.
    pub(super) fn pooled(len: usize) -> Option<ReadBuffer> {
        let mut pool = (HUGE_PAGE_BYTES / 8..=POOLED_BYTES_MAX / 2).contains(&len).then(pool)?;
        pool.lend(len.next_multiple_of(HUGE_PAGE_BYTES))
    }

    /// Takes the page faults of new memory now, so that they do not count as the time of a device.
    pub(super) fn populate(&mut self) {
        if self.is_fresh {
            self.pages.iter_mut().for_each(Pages::populate);
            self.is_fresh = false;
        }
    }

    pub(super) fn is_pooled(&self) -> bool {
        self.is_pooled
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if let Some(pages) = self.pages.take_if(|_| self.is_pooled) {
            let mut pool = pool();
            pool.lent_bytes -= pages.len();
            pool.spare.push(pages);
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
    let many = Vec::from_iter((0..32).map(|_| ReadBuffer::new(1 << 20).unwrap()));
    assert!(
        many.iter().all(|it| it.len() == if it.is_pooled() { HUGE_PAGE_BYTES } else { 1 << 20 })
    );
    assert!(!many[31].is_pooled());
    drop(many);
    let long = ReadBuffer::pooled(9_000_000).expect("short ones make room");
    let pool = pool();
    let spare_bytes: usize = pool.spare.iter().map(|it| it.len()).sum();
    assert!(long.len() >= 9_000_000 && spare_bytes + pool.lent_bytes <= POOLED_BYTES_MAX);
}
