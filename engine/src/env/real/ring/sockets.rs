//! The ring's operations on sockets. Dropping one cancels it and waits for the kernel to confirm,
//! which takes one system call. So none outlives its descriptor, and a closed socket closes at once.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::opcode;
use io_uring::types::Fd;
use nix::libc;
use nix::poll::PollFlags;

use super::{Op, Ring};

/// `IORING_RECVSEND_POLL_FIRST`.
const POLL_FIRST: u16 = 1;

/// An operation that is aborted when it is dropped.
struct Scoped<'r, T: 'static>(Op<'r, T>);

impl<T> Drop for Scoped<'_, T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A receive that has borrowed its caller's buffer.
struct Receiving<'a, F: FnMut(&[u8])> {
    op: Op<'a, Vec<u8>>,
    buffer: &'a mut Vec<u8>,
    start: usize,
    on_abandoned: F,
}

impl<F: FnMut(&[u8])> Drop for Receiving<'_, F> {
    fn drop(&mut self) {
        if let Some((received, buffer)) = self.op.abort() {
            (self.on_abandoned)(&buffer[self.start..][..received.unwrap_or(0)]);
            *self.buffer = buffer;
        }
    }
}

impl Ring {
    /// Receives into `buffer[range]`. The ring has the buffer meanwhile. If the future is dropped
    /// after bytes have arrived, `on_abandoned` gets them.
    pub async fn receive(
        &self,
        socket: BorrowedFd<'_>,
        buffer: &mut Vec<u8>,
        range: Range<usize>,
        on_abandoned: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        self.receive_next(socket, buffer, range, false, on_abandoned).await
    }

    /// The same. If the previous receive has left the socket empty (`is_drained`), the kernel waits before it tries.
    pub async fn receive_next(
        &self,
        socket: BorrowedFd<'_>,
        buffer: &mut Vec<u8>,
        range: Range<usize>,
        is_drained: bool,
        on_abandoned: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        let start = range.start;
        let room = &mut buffer[range];
        let len = room.len().min(i32::MAX as usize) as u32;
        let entry = opcode::Recv::new(Fd(socket.as_raw_fd()), room.as_mut_ptr(), len);
        let entry =
            entry.ioprio(if is_drained && self.can_poll_first { POLL_FIRST } else { 0 }).build();
        // SAFETY: the operation owns the buffer.
        let op = unsafe { self.start(entry, std::mem::take(buffer)) };
        let mut receiving = Receiving { op, buffer, start, on_abandoned };
        let (received, buffer) = (&mut receiving.op).await;
        *receiving.buffer = buffer;
        received
    }

    /// Sends as much of `parts` as the socket takes at the end of this turn, without the first `skip`
    /// bytes of the first. `WouldBlock` if that is nothing. `has_more`: the caller sends more at once.
    ///
    /// # Safety
    /// The future is completed or dropped, and not leaked: the kernel reads `parts` where they are.
    pub async unsafe fn send(
        &self,
        socket: BorrowedFd<'_>,
        parts: &[IoSlice<'_>],
        skip: usize,
        has_more: bool,
    ) -> io::Result<usize> {
        let (socket, first) =
            (Fd(socket.as_raw_fd()), parts.first().map_or(&[][..], |it| &it[skip..]));
        let shortened;
        let mut vectors = &parts[..parts.len().min(libc::UIO_MAXIOV as usize)];
        if skip > 0 {
            shortened = [&[IoSlice::new(first)], &vectors[1..]].concat();
            vectors = &shortened;
        }
        let more = if has_more || vectors.len() < parts.len() { libc::MSG_MORE } else { 0 };
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL | more;
        // SAFETY: zeros are a message without address, parts or control data.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        // An `IoSlice` is an `iovec`, and the kernel only reads it.
        message.msg_iov = vectors.as_ptr().cast_mut().cast();
        message.msg_iovlen = vectors.len() as _;
        let entry = match (vectors, i32::try_from(first.len())) {
            ([_], Ok(len)) => {
                opcode::Send::new(socket, first.as_ptr(), len as u32).flags(flags).build()
            }
            _ => opcode::SendMsg::new(socket, &message).flags(flags as u32).build(),
        };
        // SAFETY: the operation ends before the message, which is pinned in this future, and the borrow of `parts`.
        let mut sending = Scoped(unsafe { self.start(entry, ()) });
        (&mut sending.0).await.0
    }

    /// Waits for one of `events`, an error or a hang-up, and returns those that hold. A peer that
    /// has closed its half ends the wait, too, with none of them.
    pub async fn ready(&self, socket: BorrowedFd<'_>, events: PollFlags) -> io::Result<PollFlags> {
        let entry = opcode::PollAdd::new(Fd(socket.as_raw_fd()), events.bits() as u32).build();
        // SAFETY: the entry names no memory.
        let mut polling = Scoped(unsafe { self.start(entry, ()) });
        let found = PollFlags::from_bits_truncate((&mut polling.0).await.0? as libc::c_short);
        Ok(found & (events | PollFlags::POLLERR | PollFlags::POLLHUP))
    }
}
