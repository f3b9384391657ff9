//! Wake-ups from other threads, for a shard that sleeps in its ring. Only the first one after the
//! shard has gone to sleep costs a system call.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::Waker;

use crossbeam_queue::SegQueue;
use nix::sys::eventfd::{EfdFlags, EventFd};

/// The wakers that other threads have left for one shard.
pub(super) struct RemoteWakes {
    /// At most one of each task.
    wakers: SegQueue<Waker>,
    is_asleep: AtomicBool,
    pub event: Arc<EventFd>,
}

impl RemoteWakes {
    pub(super) fn new() -> io::Result<RemoteWakes> {
        let event = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
        Ok(RemoteWakes { wakers: SegQueue::new(), is_asleep: AtomicBool::new(false), event })
    }

    /// Has the shard's thread wake a task.
    pub(super) fn push(&self, waker: Waker) {
        self.wakers.push(waker);
        // With the fence in `may_sleep`: the shard sees the waker, or this thread sees it asleep.
        fence(Ordering::SeqCst);
        if self.is_asleep.swap(false, Ordering::Relaxed) {
            self.event.write(1).expect("the shard resets the counter");
        }
    }

    /// Announces that the shard goes to sleep. False if a wake-up has come first.
    pub(super) fn may_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.wakers.is_empty()
    }

    /// Wakes the tasks, on the shard's thread.
    pub(super) fn deliver(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
        std::iter::from_fn(|| self.wakers.pop()).for_each(Waker::wake);
    }
}
