//! One shard's share of a device. Each log directory has threads and permits of its own, so a
//! stalled one holds nothing that the others need.

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use nix::sched::CpuSet;
use nix::sys::statfs::{self, FsType};
use nix::sys::statvfs::fstatvfs;

use super::pool::Pool;
use super::space_of;
use crate::env::Space;
use crate::wait::Turns;

/// Operations of one kind at a time. Each takes a thread, or a worker of the kernel. Flushes that
/// overlap share a commit of the file system's journal, and a flush of the device's cache.
const AT_ONCE_MAX: u64 = 8;
/// Threads for the four kinds, and for calls that need no permit: the journal's writes, the
/// quorum's flushes, write-backs and closes.
const THREADS_MAX: usize = 5 * AT_ONCE_MAX as usize;

/// File systems that answer `statfs` from memory, and whose `syncfs` reports failed writes.
const LOCAL: [FsType; 4] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
];
/// Before this kernel `syncfs` drops the errors of the file system's own commit.
const SYNCFS_KERNEL_MIN: (u32, u32) = (5, 17);

pub(super) struct Device {
    pub threads: Pool,
    pub writes: Turns,
    pub flushes: Turns,
    pub reads: Turns,
    /// Calls on names and lengths.
    pub metadata: Turns,
    /// Each write-back that is being started holds a clone.
    pub write_backs: Arc<()>,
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
    pub fn new(allowed: CpuSet) -> Device {
        Device {
            threads: Pool::new(THREADS_MAX, allowed),
            writes: Turns::new(AT_ONCE_MAX),
            flushes: Turns::new(AT_ONCE_MAX),
            reads: Turns::new(AT_ONCE_MAX),
            metadata: Turns::new(AT_ONCE_MAX),
            write_backs: Arc::default(),
            mount: OnceCell::new(),
        }
    }

    /// Runs a call on names or lengths on one of the device's threads.
    pub async fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = self.metadata.take().await;
        self.threads.run(call).await
    }

    /// The space of a log directory. A file system that may have to ask a server gives its previous answer.
    pub fn space(&self) -> Option<io::Result<Space>> {
        let mount = self.mount.get()?;
        if LOCAL.contains(&mount.kind) {
            return Some(mount.sample());
        }
        // One thread at a time asks.
        if Arc::strong_count(mount) == 1 {
            let mount = mount.clone();
            drop(self.threads.handle().spawn_blocking(move || mount.sample()));
        }
        Some(Ok(*mount.sampled.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl Mount {
    /// On a blocking thread.
    pub fn open(path: &Path) -> io::Result<Mount> {
        let dir = File::open(path)?;
        let kind = statfs::fstatfs(&dir)?.filesystem_type();
        Ok(Mount { sampled: space_of(&fstatvfs(&dir)?).into(), dir, kind })
    }

    pub fn is_syncfs_reliable(&self) -> bool {
        is_syncfs_reliable(self.kind, super::kernel())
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
