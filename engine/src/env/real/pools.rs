//! The blocking threads of a process. All shards share them, so their number does not grow with the shards.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nix::sched::CpuSet;

use super::quota::{AT_ONCE_MAX, Users};
use crate::env::pool::Pool;

/// Threads per shard for [`crate::env::Env::spawn_blocking`]: one for handshakes, six for long work
/// ([`crate::log::BlockingQueue`]), and four for name lookups and other short calls.
const COMPUTE_THREADS: usize = 11;
/// Most such threads of a process.
const COMPUTE_THREADS_MAX: usize = 256;
/// Threads of a device for one shard: one for each write, flush and read with a [permit](super::quota), eight for calls
/// on names, and eight for calls that need none: the journal's writes, the quorum's flushes, write-backs and closes.
const DEVICE_THREADS: usize = 3 * AT_ONCE_MAX as usize + 16;
/// Most threads of a device. Each further shard adds one.
const DEVICE_THREADS_MAX: usize = DEVICE_THREADS + 64;

/// The part of a device that all shards share.
#[derive(Clone)]
pub(super) struct SharedDevice {
    pub threads: Arc<Pool>,
    /// The shards that write, that flush, that read, and that work on names.
    pub users: [Arc<Users>; 4],
}

impl SharedDevice {
    fn new(threads: Arc<Pool>, shards: usize) -> SharedDevice {
        SharedDevice { threads, users: [(); 4].map(|()| Users::new(shards)) }
    }
}

/// The pools of shards that were started together.
pub(super) struct Pools {
    allowed: CpuSet,
    shards: usize,
    device_threads: usize,
    pub compute: Pool,
    /// For paths outside of all log directories.
    pub elsewhere: SharedDevice,
    devices: Mutex<BTreeMap<PathBuf, SharedDevice>>,
}

impl Pools {
    pub(super) fn new(shards: usize, allowed: CpuSet) -> io::Result<Pools> {
        let processors = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true));
        let compute = COMPUTE_THREADS * shards.min(processors.count()).max(1);
        let device_threads = (DEVICE_THREADS + shards.saturating_sub(1)).min(DEVICE_THREADS_MAX);
        Ok(Pools {
            allowed,
            shards,
            device_threads,
            compute: Pool::new(compute.min(COMPUTE_THREADS_MAX), allowed)?,
            elsewhere: SharedDevice::new(Arc::new(Pool::new(device_threads, allowed)?), shards),
            devices: Mutex::default(),
        })
    }

    /// Those of a log directory. If no thread can be started for it, it gets the pool of all other paths.
    pub(super) fn of_device(&self, dir: &Path) -> SharedDevice {
        let mut devices = self.devices.lock().unwrap_or_else(PoisonError::into_inner);
        let start = || match Pool::new(self.device_threads, self.allowed) {
            Ok(pool) => Arc::new(pool),
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error,
                    "no thread can be started for this directory: a stall of its device can delay others");
                self.elsewhere.threads.clone()
            }
        };
        devices
            .entry(dir.to_owned())
            .or_insert_with(|| SharedDevice::new(start(), self.shards))
            .clone()
    }
}

#[test]
fn all_shards_share_the_bounded_pool_of_a_device() {
    let pools =
        Pools::new(1_000, nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(0)).unwrap())
            .unwrap();
    let [a, again, b] = ["/a", "/a", "/b"].map(|dir| pools.of_device(dir.as_ref()).threads);
    assert!(Arc::ptr_eq(&a, &again) && !Arc::ptr_eq(&a, &b));
    assert_eq!(pools.device_threads, DEVICE_THREADS_MAX);
}
