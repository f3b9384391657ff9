//! The seams: everything that the storage half can learn from outside enters through these traits.
//! [`real`] implements them for a real machine, `sim` deterministically on a seed.
//! One contract suite (`tests/real/contract.rs`) runs against each.
//!
//! Static dispatch, `impl Future` in traits, futures are `!Send`. One type parameter, on shells
//! only (`Log<E>`, `Partition<E>`, `Shard<E>`); cores have none.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::ops::{Deref, Range};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use crate::iosched::IoScheduler;
use crate::time::{Clock, Instant, Steady, Timestamp};
use crate::wait::Watch;

mod descriptor;
pub(crate) mod memory;
mod piece;
mod pool;
mod remote;
mod trouble;

pub mod activity;
mod read_buffer;
pub mod real;
#[cfg(feature = "sim")]
pub mod sim;

pub use memory::keep_heap_off_huge_pages;
pub use piece::{Gone, Piece, Region, Slice};
pub use pool::Pool;
pub use trouble::{ErrorClass, is_unreadable, retry_on_emfile};

/// Alignment, in bytes, of the position, the length and the memory of a write to a file that bypasses
/// the page cache.
pub const BLOCK_ALIGN: usize = 4096;
/// The shortest turn of an event loop that counts as a [stall](Env::stalled).
pub const STALL_MIN: std::time::Duration = std::time::Duration::from_millis(20);

/// A read of so many bytes gives way to syncs. A shorter one delays them less than its change of threads would.
const LONG_READ_BYTES: usize = 128 << 10;

/// The way of a read that does not find its bytes in the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caching {
    /// It brings them there, unless the device syncs and is fast.
    Keep,
    /// It bypasses the page cache: see [`File::prefers_direct_reads`].
    Bypass,
}

/// Something that a sync makes durable.
pub enum Unsynced<'a, F> {
    /// The content and the length of a file.
    File(&'a F),
    /// The names in a directory.
    Dir(&'a Path),
}

impl<F: File> Unsynced<'_, F> {
    /// Syncs it alone.
    pub async fn sync(&self, env: &impl Env) -> io::Result<()> {
        match self {
            Unsynced::File(file) => file.sync().await,
            Unsynced::Dir(dir) => env.sync_dir(dir).await,
        }
    }
}

/// One open file. Shared within its shard behind an `Rc`.
///
/// No call blocks the thread. A future that was started and dropped may still take effect, also after a later one.
pub trait File: 'static {
    /// Writes the first bytes of `parts` at `pos`, without a copy. Returns their number, and the parts.
    fn write_some(
        &self,
        parts: Vec<Slice>,
        pos: u64,
    ) -> impl Future<Output = io::Result<(usize, Vec<Slice>)>>;
    /// Writes all of `parts` at `pos`. They survive the process, and the power after the next [`File::sync`]. After
    /// an error some of them may be there.
    fn write_gathered(
        &self,
        mut parts: Vec<Slice>,
        mut pos: u64,
    ) -> impl Future<Output = io::Result<()>> {
        async move {
            parts.retain(|part| !part.is_empty());
            while !parts.is_empty() {
                let mut written;
                (written, parts) = self.write_some(parts, pos).await?;
                if written == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                pos += written as u64;
                parts.retain_mut(|part| {
                    let done = written.min(part.len());
                    written -= done;
                    *part = part.part(done..part.len());
                    !part.is_empty()
                });
            }
            Ok(())
        }
    }
    /// [`File::write_gathered`] for one buffer.
    fn write_at(&self, bytes: impl Into<Slice>, pos: u64) -> impl Future<Output = io::Result<()>> {
        self.write_gathered(vec![bytes.into()], pos)
    }
    /// Writes `bytes` at `pos`, all or error, and gives them back. *These* bytes survive power loss
    /// (`O_DSYNC`); bytes that were put need [`File::sync`]. An error is final for the file's device.
    fn write_synced<B>(&self, bytes: B, pos: u64) -> impl Future<Output = io::Result<B>>
    where
        B: Deref<Target = [u8]> + Send + 'static;
    /// Reserves `pos..pos + len` on the device and extends the file to at least there; new bytes
    /// read as zeros. `StorageFull` (ENOSPC) surfaces here, before anything depends on the room.
    fn allocate(&self, pos: u64, len: u64) -> impl Future<Output = io::Result<()>>;
    /// Makes further writes go to the device by direct I/O, if the file system allows that; says whether it does.
    /// Their positions, lengths and memory must then be aligned to [`BLOCK_ALIGN`]. They still need [`File::sync`],
    /// and only [`File::read_uncached`] reads through this handle.
    fn bypass_cache(&self) -> bool {
        false
    }
    /// Waits for the direct writes that a killed process has left in flight.
    fn await_stale_writes(&self) -> impl Future<Output = ()> {
        async {}
    }
    /// Makes reads take from the device only the pages that they name. The caller reads ahead with [`File::prefetch`].
    fn disable_read_ahead(&self) {}
    /// Starts reading a range into the page cache.
    fn prefetch(&self, _range: Range<u64>) {}
    /// Takes the file's advisory lock until it is closed; false if another handle has it. Never waits.
    fn try_lock(&self) -> bool {
        true
    }
    /// Starts writing the bytes that were put to the device, in whole steps of this size (not 0),
    /// so that the next [`File::sync`] has little to do.
    fn begin_write_back(&self, _step_bytes: u64) {}
    /// Reads `len` bytes at `pos`; shorter only at the end of the file. Cached bytes are ready at
    /// the first poll.
    fn read_at(&self, pos: u64, len: usize) -> impl Future<Output = io::Result<Slice>>;
    /// The same for old records, which may wait for the device's writes. Calls `on_miss` before and after it goes to the
    /// device, with the position up to which the page cache had the bytes.
    fn read_behind_writes(
        &self,
        pos: u64,
        len: usize,
        caching: Caching,
        on_miss: impl Fn(u64),
    ) -> impl Future<Output = io::Result<Slice>>;
    /// Whether a read that no other reader follows should bypass the page cache now. Filling that takes more processor
    /// time than a second read of a fast device.
    fn prefers_direct_reads(&self) -> bool;
    /// Begins such a read now, if it would bypass the page cache and memory is at hand.
    fn begin_direct_read(&self, range: Range<u64>, caching: Caching) -> Option<BegunRead>;
    /// [`File::read_at`] from the device, whatever the page cache has. Also after [`File::bypass_cache`], which spares the cache.
    fn read_uncached(&self, pos: u64, len: usize) -> impl Future<Output = io::Result<Slice>> {
        self.read_at(pos, len)
    }
    /// Drops its clean pages from the page cache. Linux keeps a page whose write has failed, as clean, and reports the
    /// error once, perhaps to an earlier process. So a recovery calls this before it reads what it will rely on.
    fn evict(&self) -> impl Future<Output = ()> {
        async {}
    }
    /// The bytes at `range` (not empty, inside the file), for a socket to take unless `gone` is set by then.
    /// `None` unless the page cache is known to have them all.
    fn cached(&self, range: Range<u64>, gone: &Gone) -> Option<Piece>;
    /// Makes everything that was put before this call survive power loss, the file's length included
    /// (`fdatasync`). An error is final for the file's device (never retried).
    fn sync(&self) -> impl Future<Output = io::Result<()>>;
    /// The same without waiting behind the shard's other flushes: for metadata, which is small.
    fn sync_first(&self) -> impl Future<Output = io::Result<()>> {
        self.sync()
    }
    /// The size of its volume. Never waits below a directory given to [`Env::add_volume`].
    fn space(&self) -> io::Result<Space>;
    /// Length in bytes.
    fn size(&self) -> impl Future<Output = io::Result<u64>>;
    /// Cuts or extends (with zeros) to exactly `len` bytes.
    fn resize(&self, len: u64) -> impl Future<Output = io::Result<()>>;
    /// Closes a file that has been removed. That frees its blocks and pages, which may take long.
    fn close_removed(self) -> impl Future<Output = ()>
    where
        Self: Sized,
    {
        async {}
    }
}

/// A read that goes on while nobody polls it.
pub type BegunRead = std::pin::Pin<Box<dyn Future<Output = io::Result<Slice>>>>;

/// Runs a read in a task of its own.
fn begin_read(
    env: &impl Env,
    read: impl Future<Output = io::Result<Slice>> + 'static,
) -> BegunRead {
    let (outcome, is_done) = (Rc::new(Cell::new(None)), Watch::new(0));
    let (its_outcome, its_done) = (outcome.clone(), is_done.clone());
    env.spawn(Queue::Storage, async move {
        its_outcome.set(Some(read.await));
        its_done.raise(1);
    });
    Box::pin(async move {
        let _ = is_done.reach(1).await;
        outcome.take().expect("it is set before the watch rises")
    })
}

/// Awaits a read of a file, which has gone to the device unless it is ready at once. Calls `on_miss` before and after that.
pub(crate) async fn noting_miss<T>(read: impl Future<Output = T>, on_miss: impl Fn()) -> T {
    let mut read = std::pin::pin!(read);
    if let Some(cached) = futures_lite::future::poll_once(&mut read).await {
        return cached;
    }
    on_miss();
    let read = read.await;
    on_miss();
    read
}

/// Which queue of its shard a task is scheduled in.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Queue {
    /// Connections and everything a client waits for.
    Request,
    /// Followers, fetchers, and a node's messages to the quorum. Clients must not delay these.
    Replication,
    /// Writes and syncs of the tails.
    Storage,
    /// Retention, checkpoints, recovery of logs that no request waits for.
    Background,
}

/// How [`Env::open_file`] finds or creates its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Open {
    /// It exists; reading only.
    Read,
    /// It exists; reading and writing.
    Write,
    /// It does not exist yet (`AlreadyExists` otherwise); reading and writing.
    Create,
    /// It exists; only for writes, aligned to [`BLOCK_ALIGN`]. The writes bypass the page
    /// cache where the file system allows that.
    Direct,
}

/// One name in a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entry {
    /// Its last path component; entries whose name is not UTF-8 are not listed.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Length in bytes (files).
    pub len: u64,
}

/// How large a volume is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Total size, in bytes.
    pub total_bytes: u64,
    /// Bytes that this process may still write. Fewer than the reserve if the volume is short of inodes.
    pub usable_bytes: u64,
    /// All inodes. Some file systems report none.
    pub total_files: u64,
    /// The inodes that this process may still take.
    pub usable_files: u64,
}

impl Space {
    /// The bytes that ordinary topics leave free: a 32nd of the volume, and 1 GiB at most. Metadata,
    /// committed offsets and checkpoints go on in them, so an operator can still repair a full disk.
    pub fn reserved_bytes(&self) -> u64 {
        (self.total_bytes / 32).min(1 << 30)
    }

    /// The space once so many more inodes are taken. Their last 32nd is a reserve, too.
    pub fn after_files(mut self, count: u64) -> Space {
        self.usable_files = self.usable_files.saturating_sub(count);
        let (left, reserved) = (u128::from(self.usable_files), u128::from(self.total_files / 32));
        if left < reserved {
            let usable = u128::from(self.reserved_bytes()) * left / reserved;
            self.usable_bytes = self.usable_bytes.min(usable as u64);
        }
        self
    }
}

/// The world of one shard: clock, tasks, and a directory tree.
///
/// Directory changes survive power loss only after [`Env::sync_dir`] of the parent.
pub trait Env: Clone + 'static {
    /// An open file.
    type File: File;

    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// The wall clock of this machine, in Kafka's milliseconds. May jump, and may be wrong.
    fn own_wall(&self) -> Timestamp;
    /// The clock that this shard uses; [`Clock::Own`] at first.
    fn clock(&self) -> Clock;
    /// Uses this clock from now on.
    fn set_clock(&self, clock: Clock);
    /// The current time, in Kafka's milliseconds: this machine's clock, unless it is far from the
    /// cluster's clocks. Data is stamped with this time.
    fn wall(&self) -> Timestamp {
        let own = self.own_wall();
        match self.clock() {
            Clock::Agreed(agreed) => agreed.time(self.now(), own),
            Clock::Own | Clock::Unsure => own,
        }
    }
    /// The limit of [`Env::wall_for_ages`]; none at first.
    fn steady(&self) -> Option<Steady>;
    /// Uses this limit from now on.
    fn set_steady(&self, steady: Steady);
    /// The time by which data expires: [`Env::wall`], unless that has jumped ahead of [`Env::steady`].
    /// While the time is unknown it is [`Timestamp::NONE`], so that nothing expires.
    fn wall_for_ages(&self) -> Timestamp {
        match (self.clock(), self.steady()) {
            (Clock::Unsure, _) => Timestamp::NONE,
            (_, Some(steady)) => steady.limit(self.now(), self.wall()),
            (_, None) => self.wall(),
        }
    }
    /// Waits until `at`; at once if it has passed.
    fn sleep_until(&self, at: Instant) -> impl Future<Output = ()>;
    /// Starts a detached task on this shard. It may or may not be polled before this returns.
    fn spawn(&self, queue: Queue, task: impl Future<Output = ()> + 'static);
    /// Gives the reactor (timers, sockets, disk) a turn if the shard has worked for its budget
    /// (500 µs) since the last one; otherwise returns at once. Every loop that can stay ready
    /// calls it.
    fn maybe_yield(&self) -> impl Future<Output = ()>;
    /// Puts the calling task into a group. A busy shard divides its CPU time evenly among groups. A new
    /// task is in group 0, which waits only when it keeps the shard busy itself. The simulator ignores groups.
    fn set_task_group(&self, _group: u64) {}
    /// The group of the calling task.
    fn task_group(&self) -> u64 {
        0
    }
    /// Runs work that would stall the shard for more than a turn on one of its blocking threads.
    /// They are few: see [`crate::log::Shared::aside`]. Started work runs to
    /// its end, even if the caller stops waiting: see [`crate::wait::SemaphorePermit::spawn_blocking`].
    fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;
    /// The processor time of the calling thread so far. Work takes no time in the simulator.
    fn processor_time() -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// The time for which the calling thread has waited for its processor so far, if it is bound to one.
    fn processor_wait() -> Option<std::time::Duration> {
        None
    }
    /// The time since which the shard may have been too busy to notice the event that has woken the calling task. It is `now`
    /// where the event loop does not tell.
    fn busy_since(&self, now: Instant) -> Instant {
        now
    }
    /// A running total of the turns in which the shard has looked for no event for [`STALL_MIN`] or longer, although it was
    /// not asleep. It is zero where the event loop does not tell.
    fn stalled(&self, _now: Instant) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// Has the event loop look at the clock at this time, in place of an earlier such call. If its thread is stopped or has no
    /// processor then, [`Env::busy_since`] tells that afterwards.
    fn look_up_at(&self, _at: Instant) {}
    /// 64 random bits; all randomness of a shard comes from here. Clients see some of them in ids, and
    /// must not be able to infer others: the journal's session and the keys of hashes rely on that.
    fn random(&self) -> u64;

    /// Opens a file.
    fn open_file(&self, path: &Path, how: Open) -> impl Future<Output = io::Result<Self::File>>;
    /// Creates an empty file that does not exist yet.
    fn create_empty(&self, path: &Path) -> impl Future<Output = io::Result<()>> {
        async move { self.open_file(path, Open::Create).await.map(drop) }
    }
    /// Declares a directory to be a volume of its own: when it stalls, operations on other paths go on.
    fn add_volume(&self, _path: &Path) -> impl Future<Output = io::Result<()>> {
        async { Ok(()) }
    }
    /// Paces the long reads of an added volume by the syncs that this scheduler sees.
    fn pace_reads(&self, volume: &Path, scheduler: &Arc<IoScheduler>);
    /// Creates a directory and its missing parents; it may exist already.
    fn create_dir(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Entries of a directory, sorted by name.
    fn list(&self, path: &Path) -> impl Future<Output = io::Result<Vec<Entry>>>;
    /// The names of [`Env::list`], in any order. A real disk need not look at each file for them.
    fn names(&self, path: &Path) -> impl Future<Output = io::Result<Vec<String>>> {
        async { Ok(self.list(path).await?.into_iter().map(|entry| entry.name).collect()) }
    }
    /// When a file was last written to, by this machine's clock.
    fn modified(&self, path: &Path) -> impl Future<Output = io::Result<Timestamp>>;
    /// Renames a file or directory, replacing a file that has the new name.
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = io::Result<()>>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Removes a file unless it is gone already.
    fn remove_if_there(&self, path: &Path) -> impl Future<Output = io::Result<()>> {
        async move {
            match self.remove(path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            }
        }
    }

    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Removes a directory with all that is in it, in any order, unless it is gone already.
    fn remove_tree(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Makes the directory's entries (not their contents) survive power loss.
    fn sync_dir(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Makes everything on the volume that holds a directory survive power loss, whatever files it is
    /// in and whatever they are called: for many files this costs less than a sync of each.
    fn sync_volume(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Whether [`Env::sync_volume`] reports every failed write of an added volume. If not, only
    /// [`File::sync`] proves that a file is durable.
    fn is_volume_sync_reliable(&self, _path: &Path) -> bool {
        true
    }
    /// Whether direct I/O works on an added volume, and is likely to be faster than the page cache.
    fn prefers_direct_io(&self, _path: &Path) -> bool {
        true
    }
    /// Size of the volume that holds a directory.
    fn space(&self, path: &Path) -> impl Future<Output = io::Result<Space>>;
}
