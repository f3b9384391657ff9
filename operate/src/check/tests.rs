//! The checks on a tree of files that stands for a well-tuned server with two NUMA nodes. `/srv/a` is a
//! partition of an NVMe drive. `/srv/b c` is LVM on a mirror of partitions of two platters.

use std::fs;
use std::time::Duration;

use engine::env::real::Runtime;

use super::flush::{FLUSHES_MAX, Flushes, Medium};
use super::probes::Dir;
use super::*;

const MOUNTS: &str = "/proc/self/mountinfo";
const TREE: &str = r"
/sys/block/nvme0n1 -> /sys/devices/pci0/nvme0n1
/sys/block/sda -> /sys/devices/pci1/sda
/sys/block/sdb -> /sys/devices/pci1/sdb
/sys/dev/block/259:1 -> /sys/block/nvme0n1/p1
/sys/class/block/nvme0n1p2 -> /sys/block/nvme0n1/p2
/sys/dev/block/253:0 -> /sys/block/dm-0
/sys/block/dm-0/slaves/md0 -> /sys/block/md0
/sys/block/md0/slaves/sda1 -> /sys/block/sda/sda1
/sys/block/md0/slaves/sdb1 -> /sys/block/sdb/sdb1
/sys/class/net/eth0 -> /sys/devices/pci1/net/eth0
/dev/nvme0n1p2 = 0
/sys/block/{nvme0n1/p1,nvme0n1/p2,sda/sda1,sdb/sdb1}/partition = 1
/sys/block/{nvme0n1,sda,sdb,md0,dm-0}/queue/write_cache = write back
/sys/block/{sda,sdb}/device/scsi_disk/0:0:0:0/cache_type = write back
/sys/block/{sda,sdb}/queue/rotational = 1
/sys/block/{sda,sdb}/queue/scheduler = none [mq-deadline] bfq
/sys/block/nvme0n1/queue/scheduler = [none] mq-deadline
/sys/devices/pci0/numa_node = 0
/sys/devices/pci1/numa_node = 1
/sys/devices/pci1/msi_irqs/{40,41} = msix
/sys/devices/system/node/node0/cpulist = 0-3
/sys/devices/{system/node/node1/,pci1/local_}cpulist = 4-5,6,7
/sys/devices/system/cpu/cpufreq/policy{0,1}/scaling_governor = performance
/sys/devices/system/clocksource/clocksource0/{current,available}_clocksource = tsc
/sys/devices/system/cpu/cpu{0,7}/cpuidle/state{0,1}/latency = 2
/sys/devices/system/cpu/cpu7/cpuidle/state2/latency = 133
/sys/devices/system/cpu/cpu7/cpuidle/state2/name = C6
/sys/devices/system/cpu/cpu7/cpuidle/state2/disable = 1
/sys/class/net/eth0/operstate = up
/proc/irq/{40,41}/smp_affinity_list = 0-7
/proc/irq/40/effective_affinity_list = 4
/proc/irq/41/effective_affinity_list = 5
/proc/sys/kernel/osrelease = 6.5.0-1-amd64
/proc/sys/{vm/zone_reclaim_mode,kernel/numa_balancing} = 0
/proc/sys/vm/swappiness = 10
/proc/swaps = Filename|/swap
/proc/self/status = Cpus_allowed_list: 0-7
/proc/7/comm = ringbolt
/proc/7/cgroup = 0::/system.slice/ringbolt.service
/proc/7/limits = Max open files  1024  65536  files
/srv/a/log/meta.properties = node.id=1
/etc/passwd = root:x:0:0|ringbolt:x:990:991
/proc/self/mountinfo = 2 1 259:1 / /srv/a rw shared:1 - xfs /dev/x rw|3 1 253:0 / /srv/b\040c rw - ext4 /dev/y rw|1 0 0:9 / / rw - tmpfs none rw
";

struct Server {
    machine: Machine,
    config: BrokerConfig,
    probes: Probes,
    _root: tempfile::TempDir,
}

fn flushes(micros: u64) -> Flushes {
    let median = Duration::from_micros(micros);
    Flushes { count: 1, median, longest: median }
}

impl Server {
    /// The server after `changes`, in the syntax of [`TREE`].
    fn with(changes: &str) -> Server {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| {
            let path = root.path().join(&path[1..]);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for line in TREE.lines().chain(changes.lines()) {
            if let Some((link, target)) = line.split_once(" -> ") {
                fs::create_dir_all(at(target)).unwrap();
                std::os::unix::fs::symlink(at(target), at(link)).unwrap();
            } else if let Some((path, text)) = line.split_once(" = ") {
                let parts: Vec<_> = path.split(['{', '}']).chain(["", ""]).collect();
                for one in parts[1].split(',') {
                    fs::write(at(&[parts[0], one, parts[2]].concat()), text.replace('|', "\n"))
                        .unwrap();
                }
            }
        }
        let dirs = [("/srv/a/log", 500), ("/srv/b c", 8_000)].map(|(path, micros)| Dir {
            named: path.into(),
            real: path.into(),
            owner: Some(990),
            space: Some((15, 100)),
            flushes: Ok(flushes(micros)),
        });
        let probes = Probes {
            dirs: dirs.into(),
            shards: 8,
            uring_error: None,
            foreign_hosts: [].into(),
            is_synchronized: Some(true),
        };
        let machine = Machine(root.path().canonicalize().unwrap());
        Server { machine, config: BrokerConfig::default(), probes, _root: root }
    }

    fn faults(&self) -> Vec<Finding> {
        let all = examine(&self.machine, &self.config, &self.probes, true);
        all.into_iter().flat_map(|it| it.findings).filter(|it| it.level != Level::Ok).collect()
    }

    #[track_caller]
    fn only(&self, level: Level, words: &str) -> Finding {
        let [found] = self.faults().try_into().expect(words);
        assert!(found.level == level && format!("{found:?}").contains(words), "{words}: {found:?}");
        found
    }
}

#[test]
fn each_wrong_knob_is_found_and_fixed() {
    use Level::{Danger, Warning};
    for (change, level, words) in [
        ("/sys/block/sdb/queue/write_cache = write through", Danger, "back > /sys/block/sdb/"),
        ("/sys/block/dm-0/queue/write_cache = write through", Danger, "back > /sys/block/dm-0/"),
        ("/sys/block/sda/queue/scheduler = mq-deadline [bfq]", Warning, "echo mq-deadline >"),
        ("/sys/block/nvme0n1/queue/scheduler = none [kyber]", Warning, "echo none >"),
        ("/sys/devices/system/cpu/cpufreq/policy{1,2}/scaling_governor = ondemand", Warning, "tee"),
        ("/sys/devices/system/clocksource/clocksource0/current_clocksource = hpet", Warning, "tsc"),
        ("/proc/irq/41/effective_affinity_list = 4", Warning, "echo 6 > /proc/irq/41/"),
        ("/sys/devices/pci1/local_cpulist = 0-3", Warning, "echo 3 > /proc/irq/40/"),
        ("/proc/sys/vm/swappiness = 11", Warning, "swappiness"),
        ("/proc/sys/vm/zone_reclaim_mode = 1", Warning, "zone_reclaim_mode"),
        ("/proc/sys/kernel/numa_balancing = 1", Warning, "numa_balancing"),
    ] {
        let server = Server::with(change);
        let mut found = server.only(level, words);
        found.fix(&Machine(server.machine.0.join("missing")));
        assert!(found.level == level && found.text.contains("The fix failed"), "{found:?}");
        found.fix(&server.machine);
        assert_eq!((found.level, server.faults().len()), (Level::Fixed, 0), "{change}");
    }
}

#[test]
fn other_faults_are_left_to_the_operator() {
    let mounts = Server::with("").machine.read(MOUNTS).replace('\n', "|");
    let over =
        |number, system| format!(r"{MOUNTS} = {mounts}|4 3 {number} / /srv/b\040c rw - {system}");
    for (change, level, words) in [
        (&*over("253:0", "ext4 x rw,nobarrier"), Level::Danger, "remount,barrier '/srv/b c'"),
        (&over("253:0", "tmpfs x rw"), Level::Danger, "memory"),
        (&over("0:33", "xfs /dev/nvme0n1p2 rw"), Level::Warning, "nvme0n1 also holds /srv/a/log"),
        ("/srv/a/log/meta.properties = node.id=2", Level::Danger, "node.id=2, not 1"),
        ("/proc/sys/kernel/osrelease = 5.7.1", Level::Danger, "5.8"),
        ("/proc/sys/kernel/osrelease = 5.10.0", Level::Note, "cachestat"),
        ("/sys/devices/system/cpu/cpu7/cpuidle/state2/disable = 0", Level::Note, "C6 (133 µs)"),
        ("/proc/7/limits = Max open files 1 65535 files", Level::Warning, "LimitNOFILE"),
        ("/proc/self/status = Cpus_allowed_list: 0-3", Level::Note, "shards: 0; drives: sda, sdb"),
        (
            "/proc/irq/41/smp_affinity_list = 4\n/proc/9/comm = irqbalance",
            Level::Note,
            "irqbalance",
        ),
    ] {
        let server = Server::with(change);
        let mut found = server.only(level, words);
        found.fix(&server.machine);
        assert_eq!(found.level, level, "{change}");
    }
}

#[test]
fn a_fallback_to_epoll_is_named_with_its_reason() {
    let mut server = Server::with("");
    server.probes.uring_error = Some("seccomp".into());
    server.only(Level::Note, "runs on epoll: seccomp");
}

#[test]
fn measurements_become_findings() {
    let after = |change: fn(&mut Probes), level, words| {
        let mut server = Server::with("");
        server.config.runtime = Runtime::Uring;
        server.config.may_fall_back = false;
        change(&mut server.probes);
        server.only(level, words);
    };
    after(|it| it.dirs[1].flushes = Ok(flushes(1_999)), Level::Warning, "No platter");
    after(|it| it.dirs[0].flushes = Ok(flushes(99)), Level::Warning, "faster than flash");
    after(|it| it.dirs[0].flushes = Ok(flushes(20_001)), Level::Warning, "waits that long");
    after(|it| it.dirs[0].flushes = Err(std::io::Error::other("dead")), Level::Danger, "dead");
    after(|it| it.dirs[0].space = Some((14, 100)), Level::Warning, "disk full");
    after(|it| it.dirs[0].owner = Some(0), Level::Danger, "chown -R ringbolt: /srv/a/log");
    after(|it| it.shards = 1, Level::Note, "shards=all");
    after(|it| it.is_synchronized = Some(false), Level::Warning, "set-ntp");
    after(|it| it.uring_error = Some("seccomp".into()), Level::Danger, "seccomp");
    assert_eq!(flushes(10).finding(Medium::ProtectedFlash).level, Level::Ok);
    assert_eq!(flushes(10).finding(Medium::Unknown).level, Level::Note);
}

#[test]
fn a_circle_of_devices_ends() {
    let server = Server::with("/sys/block/nvme0n1/slaves/self -> /sys/block/nvme0n1");
    let top = server.machine.device(&server.machine.mount(Path::new("/srv/a")).unwrap());
    assert_eq!(
        std::iter::successors(top.as_ref(), |it| it.below.first()).count(),
        machine::LAYERS_MAX
    );
}

#[test]
fn a_real_measurement_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let config = BrokerConfig { data_dir: dir.path().join("not/yet"), ..BrokerConfig::default() };
    let flushes = Probes::take(&config).dirs.remove(0).flushes.unwrap();
    assert!((1..=FLUSHES_MAX).contains(&flushes.count) && flushes.median <= flushes.longest);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
