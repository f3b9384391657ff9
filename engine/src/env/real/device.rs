//! One shard's share of a device. Each log directory has threads and permits of its own, so a
//! stalled one holds nothing that the others need. The shards that use it [divide](super::quota) the permits.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use nix::sys::statfs::{self, FsType};
use nix::sys::statvfs::fstatvfs;

use super::direct::Reopened;
use super::pools::SharedDevice;
use super::quota::{AT_ONCE_MAX, Quota};
use super::space_of;
use crate::env::Space;
use crate::env::pool::Pool;
use crate::iosched::IoScheduler;
use crate::time::Instant;

/// Most calls on names and lengths that a shard runs at a time. They take more of a processor than of the device.
const METADATA_CALLS_MAX: u64 = 8;
/// The ring's operations that need no permit: two journal writes, a header, write-backs and read-ahead.
const UNPERMITTED_MAX: u32 = 6;
/// The most workers of a shard's ring that one device can occupy.
pub(super) const WORKERS_MAX: u32 = 3 * AT_ONCE_MAX as u32 + UNPERMITTED_MAX;

/// File systems on which direct I/O is missing, or no faster than the page cache: tmpfs, ramfs and ZFS.
const BUFFERED: [FsType; 3] =
    [statfs::TMPFS_MAGIC, FsType(0x8584_58f6_u32 as _), FsType(0x2fc1_2fc1)];

/// File systems that answer `statfs` and open known files from memory, and whose `syncfs` reports failed writes.
const LOCAL: [FsType; 4] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
];
/// Before this kernel `syncfs` drops the errors of the file system's own commit.
const SYNCFS_KERNEL_MIN: (u32, u32) = (5, 17);

pub(super) struct Device {
    pub threads: Arc<Pool>,
    /// Present once a store has started on it.
    pub scheduler: RefCell<Option<Arc<IoScheduler>>>,
    pub writes: Quota,
    /// Each direct write with such a permit holds a clone.
    pub writing: Rc<()>,
    /// Until then its queue counts as having room, because a synced write has just passed.
    pub room_until: Cell<Instant>,
    pub flushes: Quota,
    pub reads: Quota,
    /// Calls on names and lengths.
    metadata: Quota,
    /// Each write-back that is being started holds a clone.
    pub write_backs: Arc<()>,
    /// The same for read-ahead.
    pub prefetches: Arc<()>,
    pub reopened: Reopened,
    /// Absent for files outside of all log directories.
    pub mount: OnceCell<Arc<Mount>>,
}

/// The file system of a log directory.
pub(super) struct Mount {
    /// Stays open: a new descriptor would miss errors that another `syncfs` has reported.
    pub dir: File,
    kind: FsType,
    sampled: Mutex<Space>,
}

impl Device {
    pub(super) fn new(shared: &SharedDevice, shard: usize) -> Device {
        let [writes, flushes, reads, metadata] =
            shared.users.each_ref().map(|it| Quota::new(it, shard));
        Device {
            threads: shared.threads.clone(),
            scheduler: RefCell::default(),
            writes,
            writing: Rc::default(),
            room_until: Cell::new(Instant::ZERO),
            flushes,
            reads,
            metadata: metadata.at_most(METADATA_CALLS_MAX),
            write_backs: Arc::default(),
            prefetches: Arc::default(),
            reopened: Reopened::default(),
            mount: OnceCell::new(),
        }
    }

    /// Its scheduler, if long reads have to give way to syncs.
    pub(super) fn pacer(&self, now: Instant) -> Option<Arc<IoScheduler>> {
        self.scheduler.borrow().as_ref().filter(|it| it.is_syncing(now)).cloned()
    }

    /// Whether the caller's is the only direct write with a permit, and the first since the queue has had room.
    pub(super) fn take_room(&self, now: Instant) -> bool {
        now < self.room_until.replace(Instant::ZERO) && Rc::strong_count(&self.writing) <= 2
    }

    /// Runs a call on names or lengths on one of the device's threads.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        now: Instant,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let _permit = self.metadata.take(now).await;
        self.threads.run(call).await
    }

    /// Whether its file system answers for known files from memory.
    pub(super) fn is_local(&self) -> bool {
        self.mount.get().is_some_and(|mount| LOCAL.contains(&mount.kind))
    }

    /// The space of a log directory. A file system that may have to ask a server gives its previous answer.
    pub(super) fn space(&self) -> Option<io::Result<Space>> {
        let mount = self.mount.get()?;
        if self.is_local() {
            return Some(mount.sample());
        }
        // One thread at a time asks.
        if Arc::strong_count(mount) == 1 {
            let mount = mount.clone();
            self.threads.spawn(move || drop(mount.sample()));
        }
        Some(Ok(*mount.sampled.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl Mount {
    /// On a blocking thread.
    pub(super) fn open(path: &Path) -> io::Result<Mount> {
        let dir = File::open(path)?;
        let kind = statfs::fstatfs(&dir)?.filesystem_type();
        Ok(Mount { sampled: space_of(&fstatvfs(&dir)?).into(), dir, kind })
    }

    pub(super) fn is_syncfs_reliable(&self) -> bool {
        is_syncfs_reliable(self.kind, super::kernel())
    }

    pub(super) fn prefers_direct_io(&self) -> bool {
        !BUFFERED.contains(&self.kind)
    }

    fn sample(&self) -> io::Result<Space> {
        let space = space_of(&fstatvfs(&self.dir)?);
        *self.sampled.lock().unwrap_or_else(PoisonError::into_inner) = space;
        Ok(space)
    }
}

fn is_syncfs_reliable(kind: FsType, kernel: (u32, u32)) -> bool {
    LOCAL.contains(&kind) && kernel >= SYNCFS_KERNEL_MIN
}

#[test]
fn syncfs_is_trusted_only_where_it_reports_errors() {
    assert!(is_syncfs_reliable(statfs::XFS_SUPER_MAGIC, (6, 1)));
    assert!(!is_syncfs_reliable(statfs::XFS_SUPER_MAGIC, (5, 15)));
    for kind in [statfs::OVERLAYFS_SUPER_MAGIC, statfs::FUSE_SUPER_MAGIC, statfs::NFS_SUPER_MAGIC] {
        assert!(!is_syncfs_reliable(kind, (6, 12)), "{kind:?}");
    }
}
