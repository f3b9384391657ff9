//! The seams of the network half: streams, listeners, and the lanes between the shards of a
//! process. [`real`] implements them for a real machine, `sim` on a seed. One suite
//! (`tests/runtime/streams.rs`) runs against each.
//!
//! Addresses are numbers here. [`NetEnv::resolve`] finds those of a name, and keeps them.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use engine::env::{Env, Region};

pub(crate) mod lane;
mod names;
pub mod port;
pub mod real;
#[cfg(feature = "sim")]
pub mod sim;

/// How many values a lane holds at most unless said otherwise. Below 1,024 two busy shards spend
/// their time waking each other (0.6 M values/s at 128, 17 M at 1,024).
pub const LANE_LEN_MAX: usize = 1_024;

/// Bytes that a stream can own while it sends them.
pub trait Gathered: 'static {
    /// The bytes in their order, in at most 1,024 parts.
    fn parts(&self) -> impl Iterator<Item = &[u8]>;
}

/// Bytes in one part.
pub(crate) struct Contiguous(pub Vec<u8>);

impl Gathered for Contiguous {
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&*self.0)
    }
}

fn slices_of(bytes: &impl Gathered) -> smallvec::SmallVec<IoSlice<'_>, 8> {
    bytes.parts().map(IoSlice::new).collect()
}

/// One connection. One task may read while another writes, both through `&self`; two tasks must
/// not read, or write, at the same time.
///
/// Dropping the stream closes it. Written bytes are still delivered, unless received bytes remain
/// unread: TCP then resets the connection.
pub trait Stream: 'static {
    /// The connection on its way to another shard. Dropping it closes the connection.
    type Detached: Send + 'static;

    /// Reads at least one byte into the front of `into` (which is not empty), waiting if necessary.
    /// 0 means that the peer has finished. A dropped read has consumed nothing.
    fn read(&self, into: &mut [u8]) -> impl Future<Output = io::Result<usize>>;
    /// The same into `buffer[range]`. A ring can take this buffer while it waits, so the read needs no
    /// system call of its own.
    fn receive(
        &self,
        buffer: &mut Vec<u8>,
        range: Range<usize>,
    ) -> impl Future<Output = io::Result<usize>> {
        self.read(&mut buffer[range])
    }
    /// Writes all `parts` in order, without copying them. A dropped write may have sent any prefix,
    /// so the stream can then only be closed.
    fn write_all(&self, parts: &[IoSlice<'_>]) -> impl Future<Output = io::Result<()>>;
    /// The same for bytes that the write owns, in any number of parts. A ring can take only those: a future
    /// that borrows its bytes may be leaked while the kernel reads them.
    fn write_owned<G: Gathered>(&self, bytes: G) -> impl Future<Output = io::Result<()>> {
        async move { self.write_all(&slices_of(&bytes)).await }
    }
    /// Writes `bytes` without making the caller wait, or gives them back for [`Stream::write_all`]. Later
    /// writes follow them, and report their failure. Only after [`Stream::flush`] does a close deliver them.
    fn post<G: Gathered>(&self, bytes: G) -> Result<(), G> {
        Err(bytes)
    }
    /// Waits until the socket has the posted bytes.
    fn flush(&self) -> impl Future<Output = io::Result<()>> {
        std::future::ready(Ok(()))
    }
    /// Writes `head`, and in the same packet the start of a region, which goes straight from the page
    /// cache. Like [`Stream::write_all`]; an error, too, if the file was cut meanwhile.
    fn write_region(
        &self,
        head: &[IoSlice<'_>],
        region: &Region,
    ) -> impl Future<Output = io::Result<()>>;
    /// Gives the connection away, for [`NetEnv::attach`]. This stream may then only be dropped,
    /// which closes nothing. After an error (no descriptor) the stream is unchanged.
    fn detach(&self) -> io::Result<Self::Detached>;
    /// The other side.
    fn peer(&self) -> SocketAddr;
    /// Whether the peer has finished or the connection is broken, also while bytes of the peer lie
    /// here unread.
    fn is_left(&self) -> bool;
    /// The time since the peer's last bytes have reached this machine, read or not; zero if that is unknown.
    fn silence(&self) -> Duration {
        Duration::ZERO
    }
    /// Ends one direction or both. Ending `Write` lets the peer read 0 after everything that was
    /// written; ending `Read` lets a read that waits here return 0.
    fn shutdown(&self, how: Shutdown);
}

/// One shard's share of a listening port.
pub trait Listener: 'static {
    /// The type of accepted connections.
    type Stream: Stream;

    /// The address, with the port that was chosen where 0 was asked for.
    fn local(&self) -> SocketAddr;
    /// The next connection for this shard. A port's connections are spread evenly over the shards.
    /// Waits, and logs once, while the process is out of descriptors. An error is final.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>>;
    /// Asks the port to give connections that come one at a time to its first so many shards. Only the wish of the first
    /// shard counts.
    fn prefer_first(&self, _shards: usize) {}
}

/// Why a lane did not take a value.
#[derive(Debug, PartialEq, Eq)]
pub enum Refused<T> {
    /// It holds as many as it may.
    Full(T),
    /// The other end is gone.
    Closed(T),
}

/// The sending end of a lane: one direction between one pair of shards, bounded, in order.
pub trait LaneSend<T: Send + 'static>: 'static {
    /// Puts a value in, if there is room now and no other task waits for room.
    fn try_send(&self, value: T) -> Result<(), Refused<T>>;
    /// Puts a value in, waiting for room (first come, first served); gives it back if the other
    /// end is gone. Dropped while it waits, it has sent nothing.
    fn send(&self, value: T) -> impl Future<Output = Result<(), T>>;
}

/// The receiving end of a lane. One task receives.
pub trait LaneReceive<T: Send + 'static>: 'static {
    /// The next value, if there is one.
    fn try_recv(&self) -> Option<T>;
    /// The next value; `None` when the lane is empty and the sending end gone. Dropped while it
    /// waits, it has taken nothing.
    fn recv(&self) -> impl Future<Output = Option<T>>;
    /// Waits for a value, then takes what is there, `max` at most, onto the end of `into`. Returns
    /// how many; 0 like `None` from [`LaneReceive::recv`].
    fn recv_many(&self, into: &mut Vec<T>, max: usize) -> impl Future<Output = usize> {
        async move {
            let Some(first) = self.recv().await else { return 0 };
            into.push(first);
            let mut taken = 1;
            while taken < max
                && let Some(value) = self.try_recv()
            {
                into.push(value);
                taken += 1;
            }
            taken
        }
    }
}

/// The world of one shard, its network included.
pub trait NetEnv: Env {
    /// Its connections.
    type Stream: Stream;
    /// Its listening ports.
    type Listener: Listener<Stream = Self::Stream>;
    /// One shard's part of a port that was bound before the shards started.
    type Binding: 'static;
    /// Sending end of a lane.
    type LaneTx<T: Send + 'static>: LaneSend<T>;
    /// Receiving end of a lane.
    type LaneRx<T: Send + 'static>: LaneReceive<T>;

    /// Opens this shard's listener. Connections arrive once the port's first shard has opened its
    /// listener, and stop when that shard drops it.
    fn listen(&self, binding: Self::Binding) -> impl Future<Output = io::Result<Self::Listener>>;
    /// The address behind `host:port`; names are looked up, where there are any.
    fn resolve(&self, address: &str) -> impl Future<Output = io::Result<SocketAddr>>;
    /// All addresses behind it, in the order in which to try them.
    fn resolve_all(&self, address: &str) -> impl Future<Output = io::Result<Vec<SocketAddr>>> {
        async move { Ok(vec![self.resolve(address).await?]) }
    }
    /// Whether a later lookup has shown that `host:port` no longer leads to `peer`.
    fn is_outdated(&self, _address: &str, _peer: SocketAddr) -> bool {
        false
    }
    /// Connects to a peer.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>>;
    /// Takes over a connection that another shard has detached.
    fn attach(&self, detached: <Self::Stream as Stream>::Detached) -> io::Result<Self::Stream>;
    /// Creates a lane of at most `len_max` values (at least 1), before the shards start.
    fn lane<T: Send + 'static>(len_max: usize) -> (Self::LaneTx<T>, Self::LaneRx<T>);
}

/// One shard's ends of a mesh, by the number of the other shard; `None` at its own.
pub struct LaneEnds<E: NetEnv, T: Send + 'static> {
    /// To each other shard.
    pub to: Vec<Option<E::LaneTx<T>>>,
    /// From each other shard.
    pub from: Vec<Option<E::LaneRx<T>>>,
}

/// A lane for every ordered pair of `shards`; element `i` belongs to shard `i`.
pub fn mesh<E: NetEnv, T: Send + 'static>(shards: usize, len_max: usize) -> Vec<LaneEnds<E, T>> {
    let none = || LaneEnds { to: Vec::with_capacity(shards), from: Vec::with_capacity(shards) };
    let mut ends: Vec<LaneEnds<E, T>> = (0..shards).map(|_| none()).collect();
    for sender in 0..shards {
        for receiver in 0..shards {
            let (tx, rx) = if sender == receiver {
                (None, None)
            } else {
                let (tx, rx) = E::lane(len_max);
                (Some(tx), Some(rx))
            };
            ends[sender].to.push(tx);
            ends[receiver].from.push(rx);
        }
    }
    ends
}
