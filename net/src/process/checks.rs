//! Start-up checks. Each failure gets one sentence that says what is wrong and what to do.
//! [`Failed`] ends the start; a [`Note`] goes into the banner.
//!
//! Everything here runs once, on the main thread, before the shards.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use engine::env::real::{LockError, Runtime, raise_limit};
use engine::ids::BrokerId;
use nix::errno::Errno;
use nix::libc;
use nix::sys::resource::Resource;
use nix::sys::utsname::uname;

mod data_dir;
mod directories;
mod log_dirs;
mod metadata_dir;
mod mounts;
mod reserve;
mod sealed;
mod session;

pub use data_dir::{Identity, is_written_by_kafka};
pub(crate) use directories::Directories;
pub use engine::env::real::DataLock;
pub(crate) use log_dirs::newest;
pub use metadata_dir::metadata_holder;
pub use reserve::Reserve;
pub use session::Session;

/// The oldest kernel with every io_uring operation that the shards use.
const KERNEL_MIN: (u32, u32) = (5, 8);

/// Locked memory that the executor requires before it creates a ring.
const MEMLOCK_MIN_BYTES: u64 = 512 << 10;

/// Locked memory of one shard: its ring, and the executor's three with their smallest buffers.
const MEMLOCK_SHARD_BYTES: u64 = 320 << 10;

/// Below this a broker with many partitions has to close files that it is writing to, and is slow.
const OPEN_FILES_WANTED: u64 = 65_536;

/// Why the broker does not start.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The kernel is older than 5.8.
    #[error(
        "Linux {release} is too old: Ringbolt needs 5.8 or later; \
         run it on a newer kernel"
    )]
    KernelTooOld {
        /// The output of `uname -r`.
        release: String,
    },
    /// ENOSYS.
    #[error(
        "this kernel has no io_uring; run on Linux 5.8 or later built with CONFIG_IO_URING (some \
         sandboxes, such as gVisor, have none either)"
    )]
    UringMissing,
    /// EPERM, and the sysctl says why.
    #[error(
        "io_uring is switched off on this machine (kernel.io_uring_disabled = {level}); allow it \
         with `sysctl -w kernel.io_uring_disabled=0`"
    )]
    UringDisabled {
        /// 1: only for processes without privilege; 2: for all.
        level: u8,
    },
    /// EPERM from elsewhere.
    #[error(
        "io_uring is forbidden to this process, most likely by the container's seccomp profile; \
         use one that allows io_uring_setup, io_uring_enter and io_uring_register (Docker: \
         `--security-opt seccomp=unconfined`)"
    )]
    UringForbidden,
    /// RLIMIT_MEMLOCK.
    #[error(
        "the limit of locked memory is {limit_kib} KiB and io_uring needs 512; raise it with \
         `ulimit -l unlimited` (systemd: LimitMEMLOCK=infinity, Docker: --ulimit memlock=-1)"
    )]
    Memlock {
        /// The limit, after raising it as far as this process may.
        limit_kib: u64,
    },
    /// EADDRINUSE.
    #[error(
        "{address} is taken by another process; stop it (`ss -ltnp` shows which it is) or listen \
         elsewhere with --listen"
    )]
    PortTaken {
        /// The address to bind.
        address: SocketAddr,
    },
    /// Any other error of `bind`.
    #[error(
        "cannot listen on {address}: {source}; choose an address of this machine with --listen"
    )]
    Port {
        /// The address to bind.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The lock file is held.
    #[error(
        "the data directory {} is in use by a running node{}; stop that one or choose another \
         directory with --data",
        .dir.display(),
        .process.map_or(String::new(), |process| format!(" (process {process})"))
    )]
    DataLocked {
        /// The directory.
        dir: PathBuf,
        /// Its process, if it has written its number.
        process: Option<u32>,
    },
    /// The identity file names another cluster.
    #[error(
        "the data directory {} belongs to the cluster {found}, not to {expected}; choose another \
         directory with --data",
        .dir.display()
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The id in the file.
        found: String,
        /// The configured id.
        expected: String,
    },
    /// The identity file names another node.
    #[error(
        "the data directory {} belongs to node {found}, and this is node {expected}; set \
         node.id={found} or choose another directory with --data",
        .dir.display()
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The id in the file.
        found: BrokerId,
        /// The configured id.
        expected: BrokerId,
    },
    /// The identity file is damaged.
    #[error(
        "{} is damaged ({problem}); restore it from a backup, or move the whole data directory \
         away",
        .file.display()
    )]
    IdentityDamaged {
        /// The file.
        file: PathBuf,
        /// In which way.
        problem: &'static str,
    },
    /// The identity file is Kafka's.
    #[error(
        "{} holds the data of Apache Kafka, which Ringbolt cannot open; name an empty directory in \
         log.dirs, and copy the records with MirrorMaker 2",
        .dir.display()
    )]
    KafkaData {
        /// The directory.
        dir: PathBuf,
    },
    /// The metadata was stored in a `metadata.log.dir`, and is not there.
    #[error(
        "the metadata of this node was in {}; mount that disk, or name its new place in \
         metadata.log.dir. If it is lost for good, remove the link {}",
        .dir.display(), .link.display()
    )]
    MetadataMissing {
        /// The place where it was.
        dir: PathBuf,
        /// The link to that place.
        link: PathBuf,
    },
    /// The log directory with the metadata is missing, empty or failed.
    #[error(
        "the metadata of this node was in {}, and no usable log directory has it; mount that disk, and name it in \
         log.dirs. If it is lost for good, restore a backup, or create the empty directory {} to go on without it",
        .dir.display(), .empty.display()
    )]
    MetadataAway {
        /// The log directory that had it.
        dir: PathBuf,
        /// The directory by which the operator asks for new metadata.
        empty: PathBuf,
    },
    /// The only controller has no metadata, beside partitions.
    #[error(
        "{} holds partitions, but this node has no metadata and would begin a new cluster; add the directory that has \
         `metadata` to log.dirs or metadata.log.dir, or name the cluster's controllers in controller.quorum.voters. \
         To begin a new cluster without those topics, create the empty directory {}",
        .dir.display(), .empty.display()
    )]
    PartitionsWithoutMetadata {
        /// A log directory with partitions.
        dir: PathBuf,
        /// The directory by which the operator asks for new metadata.
        empty: PathBuf,
    },
    /// A log directory's mount is missing.
    #[error("{} was on a device of its own, and nothing is mounted there; mount it", .dir.display())]
    NotMounted {
        /// The directory.
        dir: PathBuf,
    },
    /// Anything else about the data directory.
    #[error(
        "cannot use the data directory {}: {source}; check its owner and its mount, or choose \
         another with --data",
        .dir.display()
    )]
    DataDir {
        /// The directory.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Its device failed a write or a sync in an earlier run.
    #[error(
        "the device of {} failed a write or a sync: what was acknowledged since may be gone, \
         though a later read may show it. Replace the device; or remove {} to go on with what is \
         left, as a directory that promises nothing",
        .dir.display(), .file.display()
    )]
    DeviceFailed {
        /// The directory.
        dir: PathBuf,
        /// The file that remembers it.
        file: PathBuf,
    },
}

/// A condition under which the broker works less well than it could.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Note {
    /// Little locked memory for the rings.
    #[error(
        "the limit of locked memory is {limit_kib} KiB: the rings of {shards} shards may not \
         fit; raise it to {wanted_kib} with `ulimit -l`"
    )]
    Memlock {
        /// The limit.
        limit_kib: u64,
        /// The total that the shards want.
        wanted_kib: u64,
        /// How many there are.
        shards: usize,
    },
    /// Few descriptors.
    #[error(
        "the limit of open files is {limit}: a broker with many partitions needs more; raise the \
         hard limit to {OPEN_FILES_WANTED} (systemd: LimitNOFILE, Docker: --ulimit nofile)"
    )]
    OpenFiles {
        /// The hard limit, to which the soft one was raised.
        limit: u64,
    },
}

/// Checks the kernel, io_uring where it is asked for, and the limits, raising soft limits as far as allowed.
pub fn machine(shards: usize, runtime: Runtime) -> Result<Vec<Note>, Failed> {
    let release = uname().map(|name| name.release().to_string_lossy().into_owned());
    kernel(&release.unwrap_or_default())?;
    let mut notes = Vec::new();
    if runtime == Runtime::Uring {
        uring(setup_error(), &disabled_level())?;
        notes.extend(memlock(raise_limit(Resource::RLIMIT_MEMLOCK), shards, exempt())?);
    }
    notes.extend(open_files(raise_limit(Resource::RLIMIT_NOFILE)));
    Ok(notes)
}

impl From<LockError> for Failed {
    fn from(error: LockError) -> Failed {
        match error {
            LockError::Held { dir, process } => Failed::DataLocked { dir, process },
            LockError::Io { dir, source } => Failed::DataDir { dir, source },
        }
    }
}

/// The sentence for an error of binding `address`.
pub fn port(address: SocketAddr, source: io::Error) -> Failed {
    if source.kind() == io::ErrorKind::AddrInUse {
        Failed::PortTaken { address }
    } else {
        Failed::Port { address, source }
    }
}

/// Old kernels only; a release that cannot be read is left to the check of io_uring itself.
fn kernel(release: &str) -> Result<(), Failed> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < KERNEL_MIN => {
            Err(Failed::KernelTooOld { release: release.to_owned() })
        }
        _ => Ok(()),
    }
}

/// The error of an `io_uring_setup` call that cannot succeed. The kernel checks availability and
/// permission before the arguments.
#[allow(unsafe_code)]
fn setup_error() -> Errno {
    // SAFETY: a null pointer for the parameters is refused with EFAULT; nothing is made or written.
    let outcome =
        unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, std::ptr::null_mut::<libc::c_void>()) };
    assert_eq!(outcome, -1, "a ring without parameters");
    Errno::last()
}

fn disabled_level() -> String {
    std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default()
}

fn uring(said: Errno, disabled: &str) -> Result<(), Failed> {
    match said {
        Errno::ENOSYS => Err(Failed::UringMissing),
        Errno::EPERM | Errno::EACCES => Err(match disabled.trim() {
            "1" => Failed::UringDisabled { level: 1 },
            "2" => Failed::UringDisabled { level: 2 },
            _ => Failed::UringForbidden,
        }),
        _ => Ok(()),
    }
}

/// Whether this process may lock memory without limit (CAP_IPC_LOCK, which root mostly has).
fn exempt() -> bool {
    const CAP_IPC_LOCK: u32 = 14;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    effective.is_some_and(|capabilities| capabilities >> CAP_IPC_LOCK & 1 == 1)
}

fn memlock(limit: u64, shards: usize, exempt: bool) -> Result<Option<Note>, Failed> {
    let limit_kib = limit >> 10;
    if limit < MEMLOCK_MIN_BYTES {
        return Err(Failed::Memlock { limit_kib });
    }
    let wanted = MEMLOCK_SHARD_BYTES * shards as u64;
    let wanted_kib = wanted >> 10;
    let note = Note::Memlock { limit_kib, wanted_kib, shards };
    Ok((limit < wanted && !exempt).then_some(note))
}

fn open_files(limit: u64) -> Option<Note> {
    (limit < OPEN_FILES_WANTED).then_some(Note::OpenFiles { limit })
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{RLIM_INFINITY, getrlimit};

    use super::*;

    #[test]
    fn this_machine_passes_and_its_limits_are_raised() {
        machine(1, Runtime::Epoll).unwrap();
        machine(1, Runtime::Uring).unwrap();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(soft, hard);
    }

    #[test]
    fn an_old_kernel_is_named_and_a_strange_one_is_not() {
        for old in ["5.7.19", "4.19.0-26-amd64", "3.10.0-1160.el7.x86_64"] {
            assert!(kernel(old).unwrap_err().to_string().contains(old));
        }
        for fine in ["5.8.0", "5.10", "6.18.44-fc-v657", "10.0", "", "unknown"] {
            kernel(fine).unwrap();
        }
    }

    #[test]
    fn each_reason_for_no_io_uring_has_its_own_fix() {
        let said = |errno, level| uring(errno, level).unwrap_err().to_string();
        assert!(said(Errno::ENOSYS, "").contains("CONFIG_IO_URING"));
        assert!(said(Errno::EPERM, "2\n").contains("io_uring_disabled = 2"));
        assert!(said(Errno::EPERM, "0\n").contains("seccomp"));
        assert!(said(Errno::EPERM, "").contains("seccomp"));
        uring(Errno::EFAULT, "0").unwrap();
    }

    #[test]
    fn limits_are_evaluated_per_shard() {
        // The executor looks at the limit whether it applies or not.
        assert!(matches!(memlock(64 << 10, 1, true), Err(Failed::Memlock { limit_kib: 64 })));
        assert_eq!(memlock(RLIM_INFINITY, 1_000, false).unwrap(), None);
        assert_eq!(memlock(8 << 20, 32, true).unwrap(), None);
        let wanted = Note::Memlock { limit_kib: 8_192, wanted_kib: 10_240, shards: 32 };
        assert_eq!(memlock(8 << 20, 32, false).unwrap(), Some(wanted));
        assert_eq!(open_files(1_024), Some(Note::OpenFiles { limit: 1_024 }));
        assert_eq!(open_files(1 << 20), None);
    }

    #[test]
    fn a_taken_port_is_told_from_a_wrong_address() {
        let binding = crate::env::port::bind(([127, 0, 0, 1], 0).into(), 1).unwrap().remove(0);
        let error = crate::env::port::bind(binding.local(), 1).err().unwrap();
        assert!(matches!(port(binding.local(), error), Failed::PortTaken { .. }));
        let nowhere: SocketAddr = "192.0.2.1:9092".parse().unwrap();
        let error = crate::env::port::bind(nowhere, 1).err().unwrap();
        assert!(matches!(port(nowhere, error), Failed::Port { .. }));
    }
}
