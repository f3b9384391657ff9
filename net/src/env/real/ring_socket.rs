//! A TCP socket whose receives and sends go through the shard's ring.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use engine::env::real::{Posted, RealEnv, Ring};
use engine::env::{Env, Queue};
use engine::wait::Watch;
use nix::errno::Errno;
use nix::poll::PollFlags;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, socket};

use super::socket::{Cursor, waits};
use crate::env::{Contiguous, Gathered, slices_of};

/// The pause between two attempts to send to a peer that has closed its half. A poll of io_uring
/// reports that state at once, whatever it was asked for.
const HALF_CLOSED_PAUSE: Duration = Duration::from_millis(50);

/// Most bytes of one send while producers wait for syncs. The shard does nothing else during it.
const STEP_BYTES: usize = 512 << 10;

pub(super) struct RingSocket {
    env: RealEnv,
    /// It does not block.
    pub stream: TcpStream,
    /// Bytes that arrived for a receive that was dropped.
    unclaimed: RefCell<VecDeque<u8>>,
    /// The last receive got less than it had room for.
    is_drained: Cell<bool>,
    /// The number of posts, and of those that have ended. At most one is on its way.
    posts: Cell<u64>,
    ended_posts: Watch,
    /// Why a post has failed. No later byte may follow its gap.
    failure: Cell<Option<io::ErrorKind>>,
}

/// Bytes on their way to the socket.
struct Post<G>(Rc<RingSocket>, G);

impl<G: Gathered> Posted for Post<G> {
    fn socket(&self) -> BorrowedFd<'_> {
        self.0.stream.as_fd()
    }

    fn parts(&self) -> impl Iterator<Item = IoSlice<'_>> {
        self.1.parts().map(IoSlice::new)
    }

    fn on_sent(self, sent: io::Result<usize>) {
        let Post(socket, bytes) = self;
        match sent.or_else(|error| if waits(&error) { Ok(0) } else { Err(error) }) {
            // A copy, so that a peer that does not read keeps nothing of a log's cache.
            Ok(sent) if sent < bytes.parts().map(<[u8]>::len).sum() => {
                socket.finish_post(Vec::from_iter(bytes.parts()).concat(), sent);
            }
            sent => socket.end_post(sent.map(drop)),
        }
    }
}

impl RingSocket {
    pub(super) fn new(env: &RealEnv, stream: TcpStream) -> RingSocket {
        RingSocket {
            env: env.clone(),
            stream,
            unclaimed: RefCell::default(),
            is_drained: Cell::new(false),
            posts: Cell::new(0),
            ended_posts: Watch::new(0),
            failure: Cell::new(None),
        }
    }

    pub(super) async fn connect(env: &RealEnv, to: SocketAddr) -> io::Result<RingSocket> {
        let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let this = RingSocket::new(env, socket(family, SockType::Stream, flags, None)?.into());
        this.stream.set_nodelay(true)?;
        match connect(this.stream.as_raw_fd(), &SockaddrStorage::from(to)) {
            Err(Errno::EINPROGRESS) => this.writable().await?,
            connected => connected?,
        }
        this.stream.take_error()?.map_or(Ok(this), Err)
    }

    fn ring(&self) -> &Ring {
        self.env.ring().expect("only a shard with a ring makes one")
    }

    /// Reads into memory that the ring cannot take: it only waits there.
    pub(super) async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        if !self.unclaimed.borrow().is_empty() {
            return self.unclaimed.borrow_mut().read(into);
        }
        loop {
            match (&self.stream).read(into) {
                Err(error) if waits(&error) => {
                    self.ring().ready(self.stream.as_fd(), PollFlags::POLLIN).await?
                }
                read => return read,
            };
        }
    }

    pub(super) async fn receive(
        &self,
        buffer: &mut Vec<u8>,
        range: Range<usize>,
    ) -> io::Result<usize> {
        if self.unclaimed.borrow().is_empty() {
            let keep = |bytes: &[u8]| self.unclaimed.borrow_mut().extend(bytes);
            let (socket, is_drained) = (self.stream.as_fd(), self.is_drained.get());
            match self.ring().receive_next(socket, buffer, range.clone(), is_drained, keep).await {
                // An old kernel does not wait for a socket that does not block.
                Err(error) if waits(&error) => {}
                received => return received.inspect(|len| self.is_drained.set(*len < range.len())),
            }
        }
        self.read(&mut buffer[range]).await
    }

    /// Sends all of `bytes` but the first `skip`.
    #[allow(unsafe_code)]
    pub(super) async fn send_all(
        self: Rc<Self>,
        bytes: impl Gathered,
        skip: usize,
    ) -> io::Result<()> {
        let (socket, parts) = (self.stream.as_fd(), slices_of(&bytes));
        let mut at = Cursor::new(&parts);
        at.advance(&parts, skip);
        while at.part < parts.len() {
            let left: usize = parts[at.part..].iter().map(|it| it.len()).sum();
            let is_long = left - at.byte > STEP_BYTES && self.env.is_syncing();
            let step = is_long.then(|| at.window(&parts, STEP_BYTES));
            let (rest, skip) = step.as_ref().map_or((&parts[at.part..], at.byte), |it| (it, 0));
            // SAFETY: this future owns the socket and the bytes, and is pinned. If it is leaked, so are they.
            match unsafe { self.ring().send(socket, rest, skip, is_long) }.await {
                Err(error) if waits(&error) => self.writable().await?,
                sent => at.advance(&parts, sent?),
            }
        }
        Ok(())
    }

    /// See [`Stream::post`](crate::env::Stream::post).
    pub(super) fn post<G: Gathered>(self: &Rc<Self>, bytes: G) -> Result<(), G> {
        if !self.is_flushed() {
            return Err(bytes);
        }
        self.posts.update(|count| count + 1);
        self.ring().post(Post(self.clone(), bytes));
        Ok(())
    }

    /// Sends the rest of a post that has found the socket full.
    fn finish_post(self: Rc<Self>, bytes: Vec<u8>, sent: usize) {
        self.env.clone().spawn(Queue::Request, async move {
            self.end_post(self.clone().send_all(Contiguous(bytes), sent).await);
        });
    }

    fn end_post(&self, outcome: io::Result<()>) {
        self.failure.set(outcome.err().map(|error| error.kind()));
        self.ended_posts.raise(self.posts.get());
    }

    fn is_posting(&self) -> bool {
        self.ended_posts.value() < self.posts.get()
    }

    /// Whether the socket has all posted bytes.
    #[inline]
    pub(super) fn is_flushed(&self) -> bool {
        !self.is_posting() && self.failure.get().is_none()
    }

    /// Waits until it has.
    pub(super) async fn flush(&self) -> io::Result<()> {
        if self.is_posting() {
            self.ring().hurry_posts();
            // This watch is never closed.
            let _ = self.ended_posts.reach(self.posts.get()).await;
        }
        self.failure.get().map_or(Ok(()), |kind| Err(kind.into()))
    }

    /// Makes a post that is on its way fail, so that it gives up the descriptor.
    pub(super) fn abandon_post(&self) {
        if self.is_posting() {
            self.ring().hurry_posts();
            let _ = self.stream.shutdown(Shutdown::Both);
        }
    }

    /// Waits until a send is worth another attempt.
    pub(super) async fn writable(&self) -> io::Result<()> {
        if self.ring().ready(self.stream.as_fd(), PollFlags::POLLOUT).await?.is_empty() {
            self.env.sleep_until(self.env.now().after(HALF_CLOSED_PAUSE)).await;
        }
        Ok(())
    }
}
