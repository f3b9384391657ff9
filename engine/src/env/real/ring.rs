//! A shard's one io_uring. Sockets, files, the next deadline and wake-ups from other threads share
//! it, so a turn of the event loop ([`super::uring`]) is one system call.
//!
//! An operation owns the memory and the descriptor that the kernel uses. If its future is dropped,
//! the ring keeps them until the completion.

#![allow(unsafe_code)]

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::future::Future;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::sync::atomic::{Ordering, fence};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};
use nix::libc;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::eventfd::{EfdFlags, EventFd};

mod entrance;
mod files;
mod posts;
mod sockets;

use entrance::RegisteredRingFd;
pub use posts::Posted;
use posts::{POSTED_SLEEP_MAX, Unawaited};

/// A turn that starts more operations than this submits them in several calls.
const SUBMISSIONS: u32 = 256;
/// The kernel keeps further completions in a list, which is only slower.
const COMPLETIONS: u32 = 2_048;
/// The workers of a ring without a log directory. Each one [adds its own](super::device), so that a
/// stalled device cannot take them all.
const WORKERS_MIN: u32 = 32;
/// `IORING_FEAT_NO_IOWAIT` and `IORING_ENTER_NO_IOWAIT` of Linux 6.15.
const HAS_NO_IOWAIT: u32 = 1 << 17;
const NO_IOWAIT: u32 = 1 << 7;
/// Without them, a sleep in the ring counts as waiting for a disk. So after a sleep of this length the next
/// one is a `ppoll`, which takes three more system calls.
const IOWAIT_MAX: Duration = Duration::from_millis(2);
/// The `user_data` of entries whose completion has no reader.
const UNOBSERVED: u64 = u64::MAX;

/// The ring of one shard.
pub struct Ring {
    entrance: RegisteredRingFd,
    uring: RefCell<IoUring>,
    /// Indexed by `user_data`.
    slots: RefCell<Vec<Slot>>,
    free: RefCell<Vec<usize>>,
    /// Set on each write to a file.
    write_flags: squeue::Flags,
    has_no_iowait: bool,
    /// A receive can wait for bytes without trying first (Linux 5.19).
    can_poll_first: bool,
    /// The last sleep took at least [`IOWAIT_MAX`].
    is_quiet: Cell<bool>,
    /// Ends a `ppoll`. On some kernels deferred work does not wake those that poll the ring itself.
    event: OnceCell<Option<EventFd>>,
    /// The queued [posts](Ring::post) whose completions do not end the next sleep.
    posts: Cell<u32>,
}

enum Slot {
    Free,
    InFlight(Option<Waker>),
    Completed(i32),
    /// In flight, with the resources of a future that was dropped.
    Orphaned(#[expect(dead_code, reason = "only kept alive")] Box<dyn Any>),
    /// In flight, and never had a future.
    Posted(Box<dyn Unawaited>),
}

/// An operation in the ring. Yields the kernel's result, and its resources back.
pub(super) struct Op<'r, T: 'static> {
    ring: &'r Ring,
    key: usize,
    resources: Option<T>,
}

impl Ring {
    /// Creates the ring of the calling thread, before that is pinned.
    pub(super) fn new() -> io::Result<Ring> {
        let mut builder = IoUring::builder();
        builder.setup_cqsize(COMPLETIONS);
        // Linux 6.1: completions are processed when the shard asks for them, and interrupt no task.
        let deferring =
            builder.clone().setup_single_issuer().setup_defer_taskrun().build(SUBMISSIONS);
        let can_poll_first = deferring.is_ok();
        let uring = deferring.or_else(|_| builder.build(SUBMISSIONS))?;
        // Linux 5.15 has both calls. An older kernel keeps its defaults.
        let _ = uring.submitter().register_iowq_max_workers(&mut [WORKERS_MIN, 0]);
        // SAFETY: a set of processors is plain bits, and the call gets its true size.
        unsafe {
            let mut allowed: libc::cpu_set_t = std::mem::zeroed();
            if libc::sched_getaffinity(0, size_of_val(&allowed), &mut allowed) == 0 {
                let _ = uring.submitter().register_iowq_aff(&allowed);
            }
        }
        // An older kernel makes the submitting thread wait for a frozen file system.
        let write_flags =
            if super::kernel() < (6, 12) { squeue::Flags::ASYNC } else { squeue::Flags::empty() };
        // SAFETY: `Parameters` is a transparent `io_uring_params`, whose sixth word has the features.
        let features = unsafe { std::ptr::from_ref(uring.params()).cast::<u32>().add(5).read() };
        Ok(Ring {
            has_no_iowait: features & HAS_NO_IOWAIT != 0,
            can_poll_first,
            is_quiet: Cell::new(true),
            event: OnceCell::new(),
            posts: Cell::new(0),
            entrance: RegisteredRingFd::new(uring.as_raw_fd()),
            uring: uring.into(),
            slots: RefCell::default(),
            free: RefCell::default(),
            write_flags,
        })
    }

    /// Lets the kernel start at most so many workers for this ring.
    pub(super) fn limit_workers(&self, count: u32) {
        let _ = self.uring.borrow().submitter().register_iowq_max_workers(&mut [count, 0]);
    }

    /// Queues an operation for the end of this turn.
    ///
    /// # Safety
    /// All memory that `entry` names stays valid until the completion. Heap memory that `resources`
    /// owns does.
    unsafe fn start<T>(&self, entry: squeue::Entry, resources: T) -> Op<'_, T> {
        let key = self.occupy(Slot::InFlight(None));
        // SAFETY: by the caller.
        unsafe { self.push(&entry.user_data(key as u64)) };
        Op { ring: self, key, resources: Some(resources) }
    }

    fn occupy(&self, slot: Slot) -> usize {
        let mut slots = self.slots.borrow_mut();
        let key = self.free.borrow_mut().pop().unwrap_or_else(|| {
            slots.push(Slot::Free);
            slots.len() - 1
        });
        slots[key] = slot;
        key
    }

    /// # Safety
    /// As for [`Ring::start`].
    unsafe fn push(&self, entry: &squeue::Entry) {
        // SAFETY: by the caller.
        while unsafe { self.uring.borrow_mut().submission().push(entry) }.is_err() {
            self.enter(Some(Duration::ZERO));
        }
    }

    /// Submits the queued operations, waits at most `timeout` for a completion, and wakes the tasks
    /// of all that have completed. Returns their number.
    pub(super) fn enter(&self, timeout: Option<Duration>) -> usize {
        let entered = match timeout {
            Some(Duration::ZERO) => self.submit_and_poll(),
            _ if self.has_no_iowait => self.sleep(timeout, NO_IOWAIT),
            _ => self.sleep_on_old_kernel(timeout),
        };
        self.posts.set(0);
        if let Err(error) = entered {
            let passing =
                [libc::ETIME, libc::EINTR, libc::EBUSY, libc::EAGAIN, libc::ENOMEM].map(Some);
            assert!(passing.contains(&error.raw_os_error()), "io_uring_enter: {error}");
        }
        self.reap()
    }

    /// Cancels the operations that no task waits for, and waits until their resources are released.
    pub(super) fn drain(&self) {
        let is_left = |slot: &Slot| matches!(slot, Slot::Orphaned(_) | Slot::Posted(_));
        loop {
            let Some(key) = self.slots.borrow().iter().position(is_left) else { return };
            let entry = opcode::AsyncCancel::new(key as u64).build().user_data(UNOBSERVED);
            // SAFETY: the entry names no memory.
            unsafe { self.push(&entry) };
            self.enter(Some(Duration::ZERO));
            if is_left(&self.slots.borrow()[key]) {
                self.enter(Some(Duration::from_millis(10)));
            }
        }
    }

    fn queued(&self) -> u32 {
        self.uring.borrow_mut().submission().len() as u32
    }

    fn submit_and_poll(&self) -> io::Result<usize> {
        self.entrance.enter(self.queued(), 0, 0, None)
    }

    /// Needs Linux 5.11.
    #[inline]
    fn sleep(&self, mut timeout: Option<Duration>, flags: u32) -> io::Result<usize> {
        let posts = self.posts.get();
        if posts > 0 {
            timeout = Some(timeout.unwrap_or(Duration::MAX).min(POSTED_SLEEP_MAX));
        }
        let timeout = timeout.map(Timespec::from);
        let arguments = timeout.iter().fold(SubmitArgs::new(), SubmitArgs::timespec);
        self.entrance.enter(self.queued(), 1 + posts, flags, Some(&arguments))
    }

    fn sleep_on_old_kernel(&self, timeout: Option<Duration>) -> io::Result<usize> {
        let begun = Instant::now();
        let slept = match self.is_quiet.get() {
            true => self.sleep_in_poll(timeout),
            false => self.submit_and_wait_for(timeout.unwrap_or(IOWAIT_MAX).min(IOWAIT_MAX)),
        };
        self.is_quiet.set(begun.elapsed() >= IOWAIT_MAX);
        slept
    }

    fn sleep_in_poll(&self, timeout: Option<Duration>) -> io::Result<usize> {
        let Some(event) = self.event.get_or_init(|| self.register_event()) else {
            return self.submit_and_wait_for(timeout.unwrap_or(IOWAIT_MAX).min(IOWAIT_MAX));
        };
        self.submit_and_poll()?;
        if !self.uring.borrow_mut().completion().is_empty() {
            return Ok(0);
        }
        // SAFETY: the ring outlives the borrow.
        let ring = unsafe { BorrowedFd::borrow_raw(self.uring.borrow().as_raw_fd()) };
        // The ring's descriptor shows the work that was deferred before this, and the event all later work.
        self.uring.borrow_mut().completion().enable_eventfd();
        fence(Ordering::SeqCst);
        let mut both = [ring, event.as_fd()].map(|it| PollFd::new(it, PollFlags::POLLIN));
        let polled = ppoll(&mut both, timeout.map(Into::into), None);
        self.uring.borrow_mut().completion().disable_eventfd();
        if both[1].any() == Some(true) {
            event.read()?;
        }
        polled?;
        self.submit_and_poll()
    }

    fn register_event(&self) -> Option<EventFd> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK).ok()?;
        let mut uring = self.uring.borrow_mut();
        uring.completion().disable_eventfd();
        uring.submitter().register_eventfd(event.as_raw_fd()).ok().map(|()| event)
    }

    fn submit_and_wait_for(&self, timeout: Duration) -> io::Result<usize> {
        if self.uring.borrow().params().is_feature_ext_arg() {
            return self.sleep(Some(timeout), 0);
        }
        // Before Linux 5.11 a timeout is an entry, which ends with the next completion.
        if self.uring.borrow_mut().submission().is_full() {
            return self.submit_and_poll();
        }
        let timeout = Box::new(Timespec::from(timeout));
        // SAFETY: the operation owns the time.
        drop(unsafe { self.start(opcode::Timeout::new(&*timeout).count(1).build(), timeout) });
        self.uring.borrow().submit_and_wait(1)
    }

    fn reap(&self) -> usize {
        let mut count = 0;
        loop {
            let Some(completion) = self.uring.borrow_mut().completion().next() else {
                return count;
            };
            count += 1;
            if completion.user_data() == UNOBSERVED {
                continue;
            }
            let key = completion.user_data() as usize;
            let completed = Slot::Completed(completion.result());
            let before = std::mem::replace(&mut self.slots.borrow_mut()[key], completed);
            match before {
                Slot::InFlight(waker) => waker.into_iter().for_each(Waker::wake),
                Slot::Orphaned(_) => self.release(key),
                Slot::Posted(posted) => {
                    self.release(key);
                    posted.complete(result_of(completion.result()));
                }
                Slot::Free | Slot::Completed(_) => unreachable!("an operation completes once"),
            }
        }
    }

    fn release(&self, key: usize) {
        self.slots.borrow_mut()[key] = Slot::Free;
        self.free.borrow_mut().push(key);
    }
}

#[inline]
fn result_of(completion: i32) -> io::Result<usize> {
    usize::try_from(completion).map_err(|_| io::Error::from_raw_os_error(-completion))
}

impl Drop for Ring {
    fn drop(&mut self) {
        // The kernel ends the last operations after the ring is closed, and may use their memory until then.
        self.slots.take().into_iter().for_each(std::mem::forget);
    }
}

impl<T> Op<'_, T> {
    /// Asks the kernel to give the operation up. It completes either way, perhaps with `ECANCELED`.
    pub(super) fn cancel(&self) {
        let entry = opcode::AsyncCancel::new(self.key as u64).build().user_data(UNOBSERVED);
        // SAFETY: the entry names no memory.
        unsafe { self.ring.push(&entry) };
    }

    /// Cancels it and waits for its completion, unless that was taken already. Only for sockets,
    /// whose operations end at once.
    fn abort(&mut self) -> Option<(io::Result<usize>, T)> {
        self.resources.as_ref()?;
        loop {
            if let Some(done) = self.take_completed() {
                return Some(done);
            }
            self.cancel();
            self.ring.enter(None);
        }
    }

    fn take_completed(&mut self) -> Option<(io::Result<usize>, T)> {
        // Its slot may be another operation's by now.
        assert!(self.resources.is_some(), "an operation is not polled after it is ready");
        let Slot::Completed(result) = self.ring.slots.borrow()[self.key] else { return None };
        let resources = self.resources.take()?;
        self.ring.release(self.key);
        Some((result_of(result), resources))
    }
}

impl<T> Unpin for Op<'_, T> {}

impl<T> Future for Op<'_, T> {
    type Output = (io::Result<usize>, T);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(done) = self.take_completed() {
            return Poll::Ready(done);
        }
        match &mut self.ring.slots.borrow_mut()[self.key] {
            Slot::InFlight(Some(waker)) => waker.clone_from(cx.waker()),
            slot => *slot = Slot::InFlight(Some(cx.waker().clone())),
        }
        Poll::Pending
    }
}

impl<T> Drop for Op<'_, T> {
    fn drop(&mut self) {
        if self.resources.is_some() && self.take_completed().is_none() {
            self.ring.slots.borrow_mut()[self.key] =
                Slot::Orphaned(Box::new(self.resources.take()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn a_completion_ends_each_kind_of_sleep() {
        let mut ring = Ring::new().unwrap();
        for (has_no_iowait, is_quiet) in [(ring.has_no_iowait, true), (false, true), (false, false)]
        {
            ring.has_no_iowait = has_no_iowait;
            ring.is_quiet.set(is_quiet);
            let event = std::sync::Arc::new(EventFd::new().unwrap());
            let mut woken = ring.await_event(event.clone());
            assert_eq!(ring.enter(Some(Duration::from_millis(1))), 0, "it times out");
            ring.is_quiet.set(is_quiet);
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(20));
                event.write(1).unwrap();
            });
            // A sleep may also end for nothing, but the ring does not spin.
            assert!((0..5).any(|_| ring.enter(None) == 1) && woken.take_completed().is_some());
        }
    }

    #[test]
    #[should_panic(expected = "not polled after it is ready")]
    fn a_finished_operation_does_not_touch_its_old_slot() {
        let (ring, context) = (Ring::new().unwrap(), &mut Context::from_waker(Waker::noop()));
        // SAFETY: the entry names no memory.
        let mut nop = unsafe { ring.start(opcode::Nop::new().build(), ()) };
        ring.enter(None);
        assert!(Pin::new(&mut nop).poll(context).is_ready());
        let _ = Pin::new(&mut nop).poll(context);
    }

    #[test]
    fn the_ring_keeps_the_resources_of_dropped_operations_until_they_complete() {
        let (ring, resource) = (Ring::new().unwrap(), Rc::new(()));
        // More than either queue holds.
        for _ in 0..2 * COMPLETIONS {
            // SAFETY: the entry names no memory.
            drop(unsafe { ring.start(opcode::Nop::new().build(), resource.clone()) });
        }
        assert!(Rc::strong_count(&resource) > 1, "the last ones are not submitted yet");
        while ring.enter(Some(Duration::ZERO)) > 0 {}
        assert_eq!(Rc::strong_count(&resource), 1);
        assert_eq!(ring.free.borrow().len(), ring.slots.borrow().len());
    }
}
