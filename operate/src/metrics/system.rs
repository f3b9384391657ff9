//! The kernel's figures about this process and its volumes. A figure that cannot be read is `None`.

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::resource::{Resource, getrlimit};
use nix::time::ClockId;
use nix::unistd::{Pid, SysconfVar, sysconf};

/// The process.
#[derive(Default)]
pub(super) struct Process {
    pub cpu_seconds: Option<f64>,
    /// Seconds since 1970.
    pub start: Option<f64>,
    pub resident_bytes: Option<f64>,
    pub virtual_bytes: Option<f64>,
    pub open_files: Option<u64>,
    pub files_max: Option<u64>,
}

impl Process {
    /// Its figures now.
    pub(super) fn read() -> Process {
        // Worked out once, because dashboards take a change for a restart.
        static START: LazyLock<Option<f64>> = LazyLock::new(|| {
            let up = Duration::from(ClockId::CLOCK_BOOTTIME.now().ok()?).as_secs_f64();
            let boot = UNIX_EPOCH.elapsed().ok()?.as_secs_f64() - up;
            Some((boot + Stat::of("self").seconds(22)?).round())
        });
        let stat = Stat::of("self");
        // Since Linux 6.2 the size of the directory is the count, and spares the listing.
        let size = fs::metadata("/proc/self/fd").ok().map(|dir| dir.len()).filter(|len| *len > 0);
        Process {
            cpu_seconds: stat.cpu_seconds(),
            start: *START,
            resident_bytes: stat
                .field(24)
                .zip(unit(SysconfVar::PAGE_SIZE))
                .map(|(n, page)| n * page),
            virtual_bytes: stat.field(23),
            open_files: size.or_else(|| Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)),
            files_max: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        }
    }
}

/// The processor time of one thread of this process.
pub(super) fn cpu_seconds(thread: Pid) -> Option<f64> {
    Stat::of(&format!("self/task/{thread}")).cpu_seconds()
}

/// The usable and the total bytes of the volume that holds `path`.
pub(super) fn space(path: &std::path::Path) -> Option<(u64, u64)> {
    let volume = nix::sys::statvfs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(volume.fragment_size());
    Some((bytes(volume.blocks_available()), bytes(volume.blocks())))
}

fn unit(name: SysconfVar) -> Option<f64> {
    Some(sysconf(name).ok()?? as f64)
}

/// A file `stat`. Its fields have the numbers of proc_pid_stat(5).
struct Stat(String);

impl Stat {
    fn of(task: &str) -> Stat {
        Stat(fs::read_to_string(format!("/proc/{task}/stat")).unwrap_or_default())
    }

    fn field(&self, number: usize) -> Option<f64> {
        self.0.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
    }

    fn seconds(&self, number: usize) -> Option<f64> {
        Some(self.field(number)? / unit(SysconfVar::CLK_TCK)?)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        Some((self.field(14)? + self.field(15)?) / unit(SysconfVar::CLK_TCK)?)
    }
}
