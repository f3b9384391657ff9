//! Chooses the processor of a shard: physical cores before their SMT siblings, and one NUMA node after the other.
//! The first shards are the active ones, and they exchange messages.
//!
//! A shard has a processor while it holds a lock on its directory in sysfs, which the kernel gives
//! back however the process ends. Only nodes that see the same sysfs see each other: containers
//! have their own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// Where a processor is, as far as sysfs tells.
#[derive(Clone, Copy)]
struct Location {
    node: Option<usize>,
    /// The first processor of its physical core.
    core: usize,
}

/// The machine's processors. All shards ask, so they are read once.
static LOCATIONS: LazyLock<Vec<Location>> =
    LazyLock::new(|| (0..CpuSet::count()).map_while(locate).collect());

fn directory(cpu: usize) -> String {
    format!("/sys/devices/system/cpu/cpu{cpu}")
}

fn locate(cpu: usize) -> Option<Location> {
    let mut entries = fs::read_dir(directory(cpu)).ok()?.flatten();
    let node = entries.find_map(|it| it.file_name().to_str()?.strip_prefix("node")?.parse().ok());
    let siblings = fs::read_to_string(directory(cpu) + "/topology/thread_siblings_list").ok();
    let first = siblings.and_then(|it| it.trim().split([',', '-']).next()?.parse().ok());
    Some(Location { node, core: first.unwrap_or(cpu) })
}

fn location(cpu: usize) -> Location {
    LOCATIONS.get(cpu).copied().unwrap_or(Location { node: None, core: cpu })
}

/// A processor that no other shard of the machine has.
pub(super) struct Claim {
    cpu: usize,
    /// The allowed processors of its NUMA node.
    node: Vec<usize>,
    lock: File,
}

/// Claims the first free one of this thread's processors, from the `shard`-th on.
pub(super) fn claim(shard: usize) -> io::Result<Option<Claim>> {
    let allowed = sched_getaffinity(Pid::from_raw(0))?;
    let allowed = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu).unwrap_or(false));
    let mut cpus = ordered(allowed, location);
    let first = shard % cpus.len();
    cpus.rotate_left(first);
    Ok(cpus.iter().find_map(|&cpu| {
        let lock = File::open(directory(cpu)).ok()?;
        lock.try_lock().ok()?;
        let node = cpus.iter().copied().filter(|it| location(*it).node == location(cpu).node);
        Some(Claim { cpu, node: node.collect(), lock })
    }))
}

impl Claim {
    /// Confines this thread to the processor's NUMA node.
    pub(super) fn enter_node(&self) -> io::Result<()> {
        confine(&self.node)
    }

    /// Confines this thread to the processor, which is the shard's while the file is open.
    pub(super) fn pin(self) -> io::Result<File> {
        confine(&[self.cpu]).map(|()| self.lock)
    }
}

/// The time for which this thread has waited in its run queue, if it may use one processor only. The kernel moves any
/// other thread to an idle processor by itself.
pub(super) fn wait_if_pinned() -> Option<Duration> {
    let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
    if (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).nth(1).is_some() {
        return None;
    }
    let times = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    times.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

fn confine(cpus: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().try_for_each(|cpu| set.set(*cpu))?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

fn ordered(cpus: impl Iterator<Item = usize>, locate: impl Fn(usize) -> Location) -> Vec<usize> {
    let mut of_core = BTreeMap::new();
    let mut ranked = Vec::from_iter(cpus.map(|cpu| {
        let Location { node, core } = locate(cpu);
        let sibling = *of_core.entry(core).and_modify(|count| *count += 1).or_insert(0);
        (sibling, node, cpu)
    }));
    ranked.sort_unstable();
    ranked.into_iter().map(|it| it.2).collect()
}

#[test]
fn physical_cores_come_first_and_fill_one_numa_node_after_the_other() {
    let adjacent = |cpu| Location { node: Some(cpu / 4), core: cpu / 2 * 2 };
    assert_eq!(ordered(0..8, adjacent), [0, 2, 4, 6, 1, 3, 5, 7]);
    let apart = |cpu| Location { node: Some(cpu % 2), core: cpu % 4 };
    assert_eq!(ordered(0..8, apart), [0, 2, 1, 3, 4, 6, 5, 7]);
    assert_eq!(ordered([1, 2, 3].into_iter(), adjacent), [1, 2, 3]);
}
