//! The ring's operations on files.

use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use io_uring::opcode;
use io_uring::squeue::Flags;
use io_uring::types::{Fd, FsyncFlags};
use nix::libc;
use nix::sys::eventfd::EventFd;

use super::{Op, Ring};
use crate::env::descriptor::Descriptor;
use crate::env::read_buffer::ReadBuffer;
use crate::wait::SemaphorePermit;

/// A file, and the permit of its device under which an operation runs. Both are held until the completion.
type Target = (Arc<Descriptor>, Option<SemaphorePermit>);

/// The memory of a direct read, its direct descriptor with the one that it was made from, and its permit.
type DirectResources = (ReadBuffer, (Arc<File>, Arc<Descriptor>), Option<SemaphorePermit>);

impl Ring {
    /// Reads at most `len` bytes at `pos` into the start of the buffer. If it `may_sleep`, a worker submits it.
    pub(in super::super) fn read_direct(
        &self,
        mut resources: DirectResources,
        len: usize,
        pos: u64,
        may_sleep: bool,
    ) -> Op<'_, DirectResources> {
        let (buffer, (file, _), _) = &mut resources;
        let room = &mut buffer[..len.min(i32::MAX as usize)];
        let read = opcode::Read::new(Fd(file.as_raw_fd()), room.as_mut_ptr(), room.len() as u32);
        let how = if may_sleep { Flags::ASYNC } else { Flags::empty() };
        // SAFETY: the operation owns the buffer, whose pages do not move.
        unsafe { self.start(read.offset(pos).build().flags(how), resources) }
    }

    /// `pwritev2` of `parts`, without the first `skip` bytes of the first. If it `may_sleep`, a worker submits it.
    pub(in super::super) fn write<B: Deref<Target = [u8]> + 'static>(
        &self,
        target: Target,
        parts: Vec<B>,
        skip: usize,
        pos: u64,
        flags: libc::c_int,
        may_sleep: bool,
    ) -> Op<'_, (Vec<B>, Target, Vec<libc::iovec>)> {
        let vectors = super::super::syscalls::vectors(&parts, skip);
        let write =
            opcode::Writev::new(Fd(target.0.as_raw_fd()), vectors.as_ptr(), vectors.len() as u32);
        let how = if may_sleep { Flags::ASYNC } else { self.write_flags };
        let entry = write.offset(pos).rw_flags(flags).build().flags(how);
        // SAFETY: the operation owns the vectors and the parts. Both are on the heap, and do not move.
        unsafe { self.start(entry, (parts, target, vectors)) }
    }

    /// Reads at most `len` bytes at `pos` onto the end of `bytes`.
    pub(in super::super) async fn read(
        &self,
        target: Target,
        mut bytes: Vec<u8>,
        len: usize,
        pos: u64,
    ) -> (io::Result<()>, Vec<u8>) {
        let room = &mut bytes.spare_capacity_mut()[..len.min(i32::MAX as usize)];
        let read = opcode::Read::new(
            Fd(target.0.as_raw_fd()),
            room.as_mut_ptr().cast(),
            room.len() as u32,
        );
        // On a worker: starting a read may wait for the file system's own metadata.
        let entry = read.offset(pos).build().flags(Flags::ASYNC);
        // SAFETY: the operation owns the buffer.
        let (read, (mut bytes, _)) = unsafe { self.start(entry, (bytes, target)) }.await;
        // SAFETY: the kernel has filled so many bytes from the present end on.
        (read.map(|read| unsafe { bytes.set_len(bytes.len() + read) }), bytes)
    }

    /// Starts reading a range into the page cache, and holds `counted` until the device has the requests.
    pub(in super::super) fn prefetch(
        &self,
        file: Arc<Descriptor>,
        range: Range<u64>,
        counted: Arc<()>,
    ) {
        let len = (range.end - range.start) as libc::off_t;
        let advice = opcode::Fadvise::new(Fd(file.as_raw_fd()), len, libc::POSIX_FADV_WILLNEED);
        // SAFETY: the entry names no memory.
        drop(unsafe { self.start(advice.offset(range.start).build(), (file, counted)) });
    }

    /// `fdatasync`.
    pub(in super::super) async fn sync(&self, target: Target) -> io::Result<()> {
        let entry =
            opcode::Fsync::new(Fd(target.0.as_raw_fd())).flags(FsyncFlags::DATASYNC).build();
        // SAFETY: the entry names no memory.
        unsafe { self.start(entry, target) }.await.0.map(drop)
    }

    /// Starts the write-back of a range, and holds `counted` until the device has the requests.
    pub(in super::super) fn begin_write_back(
        &self,
        file: Arc<Descriptor>,
        range: Range<u64>,
        counted: Arc<()>,
    ) {
        // A length of 0 reaches the end of the file.
        let len = u32::try_from(range.end - range.start).unwrap_or(0);
        let sync = opcode::SyncFileRange::new(Fd(file.as_raw_fd()), len).offset(range.start);
        // SAFETY: the entry names no memory.
        drop(unsafe {
            self.start(sync.flags(libc::SYNC_FILE_RANGE_WRITE).build(), (file, counted))
        });
    }

    /// Waits until another thread has written to `event`, and resets it.
    pub(in super::super) fn await_event(
        &self,
        event: Arc<EventFd>,
    ) -> Op<'_, (Vec<u8>, Arc<EventFd>)> {
        let mut count = vec![0; size_of::<u64>()];
        let read = opcode::Read::new(Fd(event.as_raw_fd()), count.as_mut_ptr(), count.len() as u32);
        // SAFETY: the operation owns the buffer.
        unsafe { self.start(read.build(), (count, event)) }
    }
}
