//! Sends that no task waits for. Such a send completes while it is submitted, and the shard sleeps on in the same
//! system call. An awaited one takes a second call, and another poll of its task.

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use io_uring::opcode;
use io_uring::types::Fd;
use nix::libc;
use smallvec::SmallVec;

use super::{Ring, Slot};

/// The longest sleep after a post. If the socket was full, the rest of its bytes wait so long at most.
pub(super) const POSTED_SLEEP_MAX: Duration = Duration::from_millis(20);

/// The bytes and the socket of a [`Ring::post`]. It keeps both until it is consumed.
pub trait Posted: 'static {
    /// The socket.
    fn socket(&self) -> BorrowedFd<'_>;
    /// The bytes, in at most 1,024 parts.
    fn parts(&self) -> impl Iterator<Item = IoSlice<'_>>;
    /// The socket has taken so many bytes; `WouldBlock` if none. Called outside of any task.
    fn on_sent(self, sent: io::Result<usize>);
}

/// A post in the ring.
pub(super) trait Unawaited {
    fn complete(self: Box<Self>, result: io::Result<usize>);
}

struct Post<P> {
    posted: P,
    vectors: SmallVec<libc::iovec, 4>,
    message: libc::msghdr,
}

impl<P: Posted> Unawaited for Post<P> {
    fn complete(self: Box<Self>, result: io::Result<usize>) {
        self.posted.on_sent(result);
    }
}

impl Ring {
    /// Sends as much as the socket takes at the end of this turn. The result comes when the shard next wakes up.
    pub fn post<P: Posted>(&self, posted: P) {
        // SAFETY: zeros are a message without address, parts or control data.
        let message = unsafe { std::mem::zeroed() };
        let post = Box::into_raw(Box::new(Post { posted, vectors: SmallVec::new(), message }));
        // SAFETY: it was just allocated, and no other reference to it exists.
        let Post { posted, vectors, message } = unsafe { &mut *post };
        vectors.extend(posted.parts().map(|part| libc::iovec {
            iov_base: part.as_ptr().cast_mut().cast(),
            iov_len: part.len(),
        }));
        (message.msg_iov, message.msg_iovlen) = (vectors.as_mut_ptr(), vectors.len() as _);
        let socket = Fd(posted.socket().as_raw_fd());
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let entry = match vectors[..] {
            [only] if let Ok(len) = i32::try_from(only.iov_len) => {
                opcode::Send::new(socket, only.iov_base.cast(), len as u32).flags(flags).build()
            }
            _ => opcode::SendMsg::new(socket, message).flags(flags as u32).build(),
        };
        // SAFETY: the slot owns the box, which owns or borrows all that the entry names. Nothing touches
        // it until the completion.
        unsafe {
            let key = self.occupy(Slot::Posted(Box::from_raw(post)));
            self.push(&entry.user_data(key as u64));
        }
        self.posts.update(|count| count + 1);
    }

    /// Has the results of the queued posts come before the shard sleeps, because a task needs one.
    pub fn hurry_posts(&self) {
        self.posts.set(0);
    }
}

#[test]
fn only_a_hurried_post_ends_a_sleep() {
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::{Sender, channel};

    struct Bytes(UnixStream, Sender<usize>);
    impl Posted for Bytes {
        fn socket(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }
        fn parts(&self) -> impl Iterator<Item = IoSlice<'_>> {
            [&b"one"[..], b"two"].map(IoSlice::new).into_iter()
        }
        fn on_sent(self, sent: io::Result<usize>) {
            self.1.send(sent.unwrap()).unwrap();
        }
    }
    let (ring, (near, _far), (tell, sent)) =
        (Ring::new().unwrap(), UnixStream::pair().unwrap(), channel());
    if !ring.uring.borrow().params().is_feature_ext_arg() {
        return;
    }
    let sleep = |is_hurried| {
        ring.post(Bytes(near.try_clone().unwrap(), tell.clone()));
        if is_hurried {
            ring.hurry_posts();
        }
        let begun = std::time::Instant::now();
        ring.sleep(None, 0).unwrap();
        ring.enter(Some(Duration::ZERO));
        assert_eq!(sent.try_recv(), Ok(6));
        begun.elapsed()
    };
    assert!(sleep(false) >= POSTED_SLEEP_MAX);
    // It has no timeout.
    sleep(true);
}
