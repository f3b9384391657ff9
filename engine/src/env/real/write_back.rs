//! Brings appended bytes to their device early, one short write at a time.
//!
//! ext4 reads its own metadata while it allocates blocks for a write-back, and an append to that file
//! waits meanwhile. Behind a long queue or a long flush such a read took up to 360 ms. So a shard gives
//! each device one step or one long flush at a time.
//!
//! A thread that waits for a write takes that write's error away from the next `fdatasync`. The
//! [`Device`] keeps the error, and every flush asks for it.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;

use super::Runtime;

/// Most bytes of one write.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Most ranges that wait. Further ones are left to the next flush.
const RANGES_MAX: usize = 4096;
/// The thread ends after so long without work.
const IDLE_MAX: Duration = Duration::from_secs(10);

thread_local! {
    static DEVICES: RefCell<BTreeMap<u64, Arc<Device>>> = RefCell::default();
}

/// One shard's write-back to one device.
#[derive(Default)]
pub struct Device {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Each with its inode.
    ranges: VecDeque<(Weak<File>, u64, Range<u64>)>,
    has_thread: bool,
    /// The inode that has the turn.
    turn: Option<u64>,
    /// Flushes that wait for the turn. They come before the next step.
    flushes: usize,
    failed: Option<Errno>,
}

impl Device {
    /// This shard's, by `st_dev`.
    pub fn of(number: u64) -> Arc<Device> {
        DEVICES.with_borrow_mut(|all| all.entry(number).or_default().clone())
    }

    /// No thread holds the lock during a system call.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a range of a file.
    pub fn queue(
        self: &Arc<Self>,
        runtime: Runtime,
        file: &Arc<File>,
        inode: u64,
        range: Range<u64>,
    ) {
        let mut state = self.lock();
        if state.ranges.len() < RANGES_MAX {
            state.ranges.push_back((Arc::downgrade(file), inode, range));
        }
        let has_thread = std::mem::replace(&mut state.has_thread, true);
        drop(state);
        if has_thread {
            return self.changed.notify_all();
        }
        let (device, running) = (self.clone(), self.clone());
        // A thread that the shard started itself would be pinned to the shard's processor.
        runtime.begin(move || {
            let thread = std::thread::Builder::new().name("write-back".into());
            if thread.spawn(move || running.run()).is_err() {
                device.lock().has_thread = false;
            }
        });
    }

    fn run(&self) {
        let waits = |it: &mut State| it.ranges.is_empty() || it.turn.is_some() || it.flushes > 0;
        loop {
            let woken = self.changed.wait_timeout_while(self.lock(), IDLE_MAX, waits);
            let (mut state, wait) = woken.unwrap_or_else(PoisonError::into_inner);
            let Some((file, inode, range)) = state.ranges.pop_front_if(|_| !wait.timed_out())
            else {
                return state.has_thread = false;
            };
            let end = range.end.min(range.start + STEP_BYTES_MAX);
            if end < range.end {
                state.ranges.push_front((file.clone(), inode, end..range.end));
            }
            state.turn = Some(inode);
            drop(state);
            self.end_turn(file.upgrade().and_then(|file| write(&file, range.start..end).err()));
        }
    }

    fn take_turn(&self, inode: u64) {
        let mut state = self.lock();
        state.flushes += 1;
        let free = self.changed.wait_while(state, |state| state.turn.is_some());
        let mut state = free.unwrap_or_else(PoisonError::into_inner);
        (state.turn, state.flushes) = (Some(inode), state.flushes - 1);
    }

    fn end_turn(&self, error: Option<Errno>) {
        let mut state = self.lock();
        (state.turn, state.failed) = (None, state.failed.or(error));
        drop(state);
        self.changed.notify_all();
    }

    /// `fdatasync`, on a blocking thread. It also fails if any write-back to this device has failed.
    pub fn flush(&self, file: &File, inode: u64, is_long: bool) -> io::Result<()> {
        if is_long {
            self.take_turn(inode);
        }
        let flushed = file.sync_data();
        if is_long {
            self.end_turn(None);
        } else if self.lock().turn == Some(inode) {
            // That step may have taken an error, and not have stored it yet.
            self.take_turn(inode);
            self.end_turn(None);
        }
        self.lock().failed.map_or(flushed, |error| Err(error.into()))
    }
}

/// Writes the dirty pages of a range, and waits for them.
#[allow(unsafe_code)]
fn write(file: &File, range: Range<u64>) -> nix::Result<()> {
    let (from, len) = (range.start as libc::off64_t, (range.end - range.start) as libc::off64_t);
    let how = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: no memory is involved.
    match Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, how) }) {
        // A sandbox may lack the call. Nothing was written or lost then.
        Ok(_) | Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::ENOMEM) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_reports_the_error_that_a_write_back_has_taken() {
        for is_long in [false, true] {
            let (device, file) = (Device::default(), tempfile::tempfile().unwrap());
            device.flush(&file, 7, is_long).unwrap();
            device.take_turn(7);
            std::thread::scope(|threads| {
                let flush = threads.spawn(|| device.flush(&file, 7, is_long));
                while device.lock().flushes == 0 && !flush.is_finished() {
                    std::thread::yield_now();
                }
                device.end_turn(Some(Errno::EIO));
                assert_eq!(flush.join().unwrap().unwrap_err().raw_os_error(), Some(libc::EIO));
            });
        }
    }
}
