//! The facts that no file of the kernel tells: they are measured on the real machine.

use std::collections::BTreeSet;
use std::io;
use std::net::UdpSocket;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use config::BrokerConfig;
use engine::env::real::Runtime;
use net::process::{addresses, checks};
use nix::sys::statvfs::statvfs;

use super::flush::Flushes;

/// The measurements for a node's settings.
#[derive(Debug)]
pub(crate) struct Probes {
    pub(super) dirs: Vec<Dir>,
    pub(super) shards: usize,
    /// The reason why a node would not start on io_uring.
    pub(super) uring_error: Option<String>,
    /// The hosts of listeners that cannot be bound here.
    pub(super) foreign_hosts: BTreeSet<String>,
    /// Whether NTP steers the clock; `None`: unknown.
    pub(super) is_synchronized: Option<bool>,
}

/// One of `log.dirs`, or `metadata.log.dir`.
#[derive(Debug)]
pub(super) struct Dir {
    pub named: PathBuf,
    /// The directory or its nearest existing ancestor, without symbolic links.
    pub real: PathBuf,
    /// The user id of the owner of `real`.
    pub owner: Option<u32>,
    /// Usable and total bytes.
    pub space: Option<(u64, u64)>,
    pub flushes: io::Result<Flushes>,
}

impl Probes {
    /// Takes about a second for each log directory. It leaves no file, and a node may run meanwhile.
    pub(crate) fn take(config: &BrokerConfig) -> Probes {
        let shards = net::process::shards::count(config);
        let ntp =
            Command::new("timedatectl").args(["show", "--value", "-pNTPSynchronized"]).output();
        let ntp = ntp.ok().filter(|output| output.status.success());
        let control = config.cluster.as_ref().and_then(|cluster| cluster.control.as_ref());
        let hosts = config.listeners.iter().chain(control).map(|listener| listener.host.clone());
        let is_here = |host: &str| addresses(host, 0).is_ok_and(|it| UdpSocket::bind(&*it).is_ok());
        let is_log_dir = |dir: &PathBuf| *dir == config.data_dir || config.more_dirs.contains(dir);
        Probes {
            foreign_hosts: hosts.filter(|host| !is_here(host)).collect(),
            dirs: [&config.data_dir]
                .into_iter()
                .chain(&config.more_dirs)
                .chain(config.metadata_dir.iter().filter(|it| !is_log_dir(it)))
                .map(|it| dir(it))
                .collect(),
            shards,
            uring_error: checks::machine(shards, Runtime::Uring).err().map(|it| it.to_string()),
            is_synchronized: ntp.map(|output| output.stdout.starts_with(b"yes")),
        }
    }
}

fn dir(named: &Path) -> Dir {
    let named = std::path::absolute(named).unwrap_or_else(|_| named.into());
    let real = named.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
    let space = statvfs(&real).ok().filter(|fs| fs.blocks() > 0);
    Dir {
        owner: real.metadata().ok().map(|it| it.uid()),
        space: space.map(|fs| {
            (fs.blocks_available() * fs.fragment_size(), fs.blocks() * fs.fragment_size())
        }),
        flushes: Flushes::measure(&real),
        named,
        real,
    }
}
