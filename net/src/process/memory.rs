//! Finds the memory that this process may use: the machine's, or less in a control group.

use std::path::Path;

use config::BrokerConfig;
use nix::sys::resource::{Resource, getrlimit};

/// Fills in `memory.bytes`, unless it is set or the system does not tell.
pub fn detect(config: &mut BrokerConfig) {
    if config.limits.memory_bytes == 0 {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        config.limits.memory_bytes = available(read).unwrap_or(0);
    }
}

/// The most files that this process may open once it has raised its limit.
pub fn descriptors() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(_, hard)| hard);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

fn available(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let machine = read("/proc/meminfo".as_ref()).and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        line.trim().strip_suffix(" kB")?.parse::<usize>().ok()?.checked_mul(1 << 10)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (root, files, group) = match *line.splitn(3, ':').collect::<Vec<_>>() {
            // Above `memory.high` the kernel slows the process down until it all but stands.
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group)
            }
            _ => continue,
        };
        // A parent's limit holds too. In a container the root is the container's own group.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let paths =
            groups.flat_map(|it| files.iter().map(move |file| Path::new(root).join(it).join(file)));
        let texts = paths.filter_map(|path| read(&path));
        limits.extend(texts.filter_map(|text| text.trim().parse::<usize>().ok()));
    }
    limits.into_iter().min()
}

#[test]
fn the_lowest_limit_of_the_machine_and_the_groups_counts() {
    let with = |files: &[(&str, &str)]| {
        let machine = [("/proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n")];
        let text = |path: &Path| {
            files
                .iter()
                .chain(&machine)
                .find(|it| Path::new(it.0) == path)
                .map(|it| it.1.to_owned())
        };
        available(text)
    };
    let group = ("/proc/self/cgroup", "0::/a/b\n");
    let unlimited = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
    assert_eq!(with(&[group, unlimited]), Some(8_192));
    assert_eq!(with(&[group, unlimited, ("/sys/fs/cgroup/a/memory.max", "4096\n")]), Some(4_096));
    assert_eq!(with(&[group, ("/sys/fs/cgroup/memory.max", "100\n")]), Some(100));
    assert_eq!(with(&[group, unlimited, ("/sys/fs/cgroup/a/b/memory.high", "99\n")]), Some(99));
    let first_version = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "7\n");
    assert_eq!(with(&[("/proc/self/cgroup", "3:cpu:/x\n2:memory:/x\n"), first_version]), Some(7));
}
