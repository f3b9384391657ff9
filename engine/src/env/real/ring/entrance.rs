//! The system call that submits to a ring and waits in it.

use std::io;
use std::os::fd::RawFd;

use io_uring::EnterFlags;
use io_uring::types::SubmitArgs;
use nix::errno::Errno;
use nix::libc;

/// `IORING_REGISTER_RING_FDS` and `IORING_UNREGISTER_RING_FDS`, of Linux 5.18.
const REGISTER: u32 = 20;
const UNREGISTER: u32 = 21;
/// `IORING_ENTER_REGISTERED_RING`.
const BY_INDEX: u32 = 1 << 4;

/// Names a ring to the kernel. An index in the thread's table of rings saves the lookup of its descriptor.
/// It must stay on its thread, and be dropped before that descriptor.
pub(super) struct RegisteredRingFd {
    ring: RawFd,
    index: Option<u32>,
}

/// `io_uring_rsrc_update`.
#[repr(C)]
struct Update {
    index: u32,
    reserved: u32,
    descriptor: u64,
}

fn update(ring: RawFd, operation: u32, mut update: Update) -> Option<u32> {
    // SAFETY: the kernel reads and writes the one entry.
    let count =
        unsafe { libc::syscall(libc::SYS_io_uring_register, ring, operation, &raw mut update, 1) };
    (count == 1).then_some(update.index)
}

impl RegisteredRingFd {
    pub(super) fn new(ring: RawFd) -> RegisteredRingFd {
        let anywhere = Update { index: u32::MAX, reserved: 0, descriptor: ring as u64 };
        RegisteredRingFd { ring, index: update(ring, REGISTER, anywhere) }
    }

    /// Submits the `queued` entries, and waits for so many `completions`. Also takes the deferred ones.
    #[inline]
    pub(super) fn enter(
        &self,
        queued: u32,
        completions: u32,
        mut flags: u32,
        arguments: Option<&SubmitArgs<'_, '_>>,
    ) -> io::Result<usize> {
        flags |= EnterFlags::GETEVENTS.bits();
        flags |= self.index.map_or(0, |_| BY_INDEX);
        flags |= arguments.map_or(0, |_| EnterFlags::EXT_ARG.bits());
        let ring = self.index.unwrap_or(self.ring as u32);
        let len = arguments.map_or(0, size_of_val);
        let start = arguments.map_or(std::ptr::null(), std::ptr::from_ref);
        // SAFETY: `SubmitArgs` is a transparent `io_uring_getevents_arg`, and its time outlives the call.
        let submitted = unsafe {
            libc::syscall(libc::SYS_io_uring_enter, ring, queued, completions, flags, start, len)
        };
        Ok(Errno::result(submitted)? as usize)
    }
}

impl Drop for RegisteredRingFd {
    fn drop(&mut self) {
        // The table would keep the ring and its operations until the thread ends.
        if let Some(index) = self.index {
            update(self.ring, UNREGISTER, Update { index, reserved: 0, descriptor: 0 });
        }
    }
}
