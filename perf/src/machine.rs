//! The machine under a measurement: what it is, and what else kept it busy meanwhile.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::prctl::set_timerslack;
use nix::sys::resource::{UsageWho, getrusage};
use nix::time::clock_getcpuclockid;
use nix::unistd::{Pid, SysconfVar, sysconf};
use serde::{Deserialize, Serialize};

use crate::latency::Latencies;
use crate::units;

/// Writes of the device probe.
const PROBE_WRITES: usize = 200;

/// Lines that describe machine, file system of `dir`, its device's sync, and the build. The disk of a running cluster
/// is not this machine's, and has no line.
pub fn describe(dir: &Path) -> Vec<(&'static str, String)> {
    let program = std::env::args_os().next().map(std::path::PathBuf::from).unwrap_or_default();
    let program = program.file_name().unwrap_or("perf".as_ref()).display();
    let command: Vec<String> = std::env::args().skip(1).map(quoted).collect();
    let mut lines =
        vec![("command", format!("{program} {}", command.join(" "))), ("machine", hardware())];
    if crate::access::connector().is_none() {
        let probe = match probe(dir) {
            Ok(latencies) => format!(
                "4 KiB overwrite + fdatasync p50 {}, p99 {} ({PROBE_WRITES} writes just now)",
                units::time(latencies.percentile(50.0)),
                units::time(latencies.percentile(99.0)),
            ),
            Err(error) => format!("not probed: {error}"),
        };
        lines.push(("disk", format!("{} on {}; {probe}", file_system(dir), dir.display())));
    }
    lines.push(("build", format!("{} ({})", revision(), profile())));
    lines.push(("load", format!("{} before the run", load_average())));
    lines
}

/// A word of a command line, as a shell needs it.
pub fn quoted(word: String) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=:,./@%+".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// The processor and the kernel.
pub fn hardware() -> String {
    let cpu = first_line("/proc/cpuinfo", "model name").unwrap_or("unknown processor".into());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    // BBR paces on the loopback, too, and its timers can halve the rate of large fetches.
    let tcp = fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control").unwrap_or_default();
    format!("{cpu}, {cores} cores, Linux {}, TCP {}", kernel.trim(), tcp.trim())
}

fn first_line(file: &str, key: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.starts_with(key))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').take(3).collect::<Vec<_>>().join(" ")
}

fn profile() -> &'static str {
    if cfg!(debug_assertions) { "DEBUG: figures mean nothing" } else { "release" }
}

/// Commit of the source tree that this program lies in, if git can tell. Else its release.
fn revision() -> String {
    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or("/".as_ref());
    let is_in_tree = std::env::current_exe().is_ok_and(|it| it.starts_with(tree));
    let git = |args: &[&str]| {
        let output = Command::new("git")
            .args(["-C", env!("CARGO_MANIFEST_DIR")])
            .args(args)
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = is_in_tree.then(|| git(&["rev-parse", "--short=12", "HEAD"])).flatten()
    else {
        return env!("CARGO_PKG_VERSION").into();
    };
    match git(&["status", "--porcelain", "--untracked-files=no"]) {
        Some(changes) if changes.is_empty() => format!("commit {commit}"),
        _ => format!("commit {commit} with changes"),
    }
}

/// Type and device of the file system that holds `dir`.
pub fn file_system(dir: &Path) -> String {
    let Ok(device) = fs::metadata(dir).map(|m| m.dev()) else { return "unknown".into() };
    let id = format!("{}:{}", nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let found = mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mut right = right.split(' ');
        (left.split(' ').nth(2)? == id).then_some((right.next()?, right.next()?))
    });
    found.map_or("unknown file system".into(), |(kind, source)| format!("{kind} ({source})"))
}

/// Whether files in `dir` are memory: no place to measure a disk.
pub fn is_memory(dir: &Path) -> bool {
    nix::sys::statfs::statfs(dir)
        .is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC)
}

/// Overwrites blocks of a file that was written before, each followed by `fdatasync`.
pub fn probe(dir: &Path) -> io::Result<Latencies> {
    let file = tempfile::tempfile_in(dir)?;
    let block = [0x5a; 4096];
    for i in 0..PROBE_WRITES {
        file.write_all_at(&block, (i * block.len()) as u64)?;
    }
    file.sync_all()?;
    let mut latencies = Latencies::new();
    for i in 0..PROBE_WRITES {
        let begun = Instant::now();
        file.write_all_at(&block, (i * block.len()) as u64)?;
        file.sync_data()?;
        latencies.record(begun.elapsed().as_nanos() as u64);
    }
    Ok(latencies)
}

/// Makes sleeps of this thread end as close to their time as the kernel can.
pub fn sharpen_timers() {
    // Without it sleeps are up to 50 µs longer; that is seen in the send delay.
    let _ = set_timerslack(1);
}

/// Gives this thread and its future threads idle priority, as far as the system allows. This is for
/// load that would come from other machines. `nice` is not enough: a thousand such threads together
/// outweigh the broker.
pub fn step_back() {
    let thread = nix::unistd::gettid().to_string();
    let mut idle = Command::new("chrt");
    idle.args(["--idle", "--pid", "0", &thread]).stdin(Stdio::null());
    match idle.stdout(Stdio::null()).stderr(Stdio::null()).status() {
        Ok(status) if status.success() => {}
        Ok(status) => eprintln!("perf: the crowd keeps its priority: chrt: {status}"),
        Err(error) => eprintln!("perf: the crowd keeps its priority: chrt: {error}"),
    }
}

/// Processor time that a process has used, user and system, its ended threads included.
/// io_uring's workers (`iou-wrk`) are threads of the process, so they count. The kernel's shared
/// write-back threads do not.
pub fn process_cpu(pid: u32) -> io::Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid as i32))?;
    Ok(clock.now()?.into())
}

/// Total processor time of `pids`; `None` if there are none, or if one does not exist.
pub fn cpu_of(pids: &[u32]) -> Option<Duration> {
    let all: Option<Duration> = pids.iter().map(|pid| process_cpu(*pid).ok()).sum();
    all.filter(|_| !pids.is_empty())
}

/// CPU time of HotSpot's JIT compiler threads in `pids`; `None` if there are no such threads.
pub fn jit_cpu(pids: &[u32]) -> Option<Duration> {
    let compiler_ticks = |thread: i32| {
        let stat = fs::read_to_string(format!("/proc/{thread}/task/{thread}/stat")).ok()?;
        // The kernel cuts "C2 CompilerThread0" short. Fields 14 and 15 are utime and stime.
        let (_, fields) = stat.split_once(" CompilerThre) ")?;
        fields.split(' ').skip(11).take(2).map(|it| it.parse::<u64>().ok()).sum::<Option<u64>>()
    };
    let all = pids.iter().flat_map(|pid| threads(*pid)).filter_map(compiler_ticks);
    all.reduce(|sum, more| sum + more).map(ticks)
}

/// The threads of a process; none if it does not exist.
pub fn threads(pid: u32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    tasks.filter_map(|task| task.file_name().to_str()?.parse().ok()).collect()
}

fn ticks(ticks: u64) -> Duration {
    let per_second = sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100).max(1) as u64;
    Duration::from_nanos(ticks.saturating_mul(1_000_000_000 / per_second))
}

/// Memory of a process as `/proc/PID/status` has it under `key` (`VmRSS`, `VmHWM`, `RssAnon`), in
/// bytes.
pub fn process_memory(pid: u32, key: &str) -> Option<u64> {
    let value = first_line(&format!("/proc/{pid}/status"), key)?;
    let kib: u64 = value.strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// How many files a process has open; 0 if that is not to be seen.
pub fn open_files(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count)
}

/// Watches how busy the calling thread is.
pub struct ThreadLoad(Instant, Duration);

impl ThreadLoad {
    /// Begins to watch.
    pub fn watch() -> ThreadLoad {
        ThreadLoad(Instant::now(), used(UsageWho::RUSAGE_THREAD))
    }

    /// The share of a core that it has used since, from 0 to 1.
    pub fn share(&self) -> f64 {
        let used = used(UsageWho::RUSAGE_THREAD).saturating_sub(self.1);
        used.div_duration_f64(self.0.elapsed().max(Duration::from_millis(1))).min(1.0)
    }
}

/// Watches how busy the machine is beside what is being measured.
pub struct Noise {
    since: Instant,
    total: (Duration, Duration),
    /// Processes that are measured.
    subjects: Vec<u32>,
    own: Duration,
}

/// How busy the machine was, in shares (0 to 1) of all cores.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Disturbance {
    /// The share of this program and its subjects.
    pub own: f64,
    /// The share of other processes.
    pub foreign: f64,
    /// The share that the hypervisor took.
    pub stolen: f64,
}

impl Disturbance {
    /// The share of the cores that was not idle.
    pub fn busy(&self) -> f64 {
        self.own + self.foreign + self.stolen
    }

    /// Whether others took so much that no figure should be quoted.
    pub fn is_noisy(&self) -> bool {
        self.foreign + self.stolen > 0.2
    }

    /// In one word or two.
    pub fn verdict(&self) -> &'static str {
        match self.foreign + self.stolen {
            _ if self.is_noisy() => "NOISY: do not quote these figures",
            some if some > 0.05 => "some noise",
            _ => "quiet",
        }
    }
}

impl Noise {
    /// Begins to watch. The processes `subjects` do not count as noise.
    pub fn watch(subjects: &[u32]) -> Noise {
        let subjects = subjects.to_vec();
        let own = own_cpu() + running_cpu(&subjects);
        Noise { since: Instant::now(), total: busy_and_stolen(), subjects, own }
    }

    /// The disturbance so far. A subject that this program started counts as ours even after it
    /// ends.
    pub fn since(&self) -> Disturbance {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let all = self.since.elapsed().as_secs_f64() * cores;
        let (busy, stolen) = busy_and_stolen();
        let now = own_cpu() + running_cpu(&self.subjects);
        let own = now.saturating_sub(self.own);
        let foreign = busy.saturating_sub(self.total.0).saturating_sub(own);
        let stolen = stolen.saturating_sub(self.total.1);
        let share = |time: Duration| if all > 0.0 { time.as_secs_f64() / all } else { 0.0 };
        Disturbance { own: share(own), foreign: share(foreign), stolen: share(stolen) }
    }

    /// One line on the time since.
    pub fn describe(&self) -> String {
        let now = self.since();
        let percent = |share: f64| format!("{:.0} %", share * 100.0);
        format!(
            "{}; this run used {} of all cores, others {}, stolen {}: {}",
            load_average(),
            percent(now.own),
            percent(now.foreign),
            percent(now.stolen),
            now.verdict(),
        )
    }
}

/// Time that all cores together were busy, and that the hypervisor took from them.
fn busy_and_stolen() -> (Duration, Duration) {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let n: Vec<u64> = line.split_whitespace().skip(1).filter_map(|n| n.parse().ok()).collect();
    // user nice system idle iowait irq softirq steal; guest time is part of user time.
    let at = |i: usize| n.get(i).copied().unwrap_or(0);
    (ticks(at(0) + at(1) + at(2) + at(5) + at(6)), ticks(at(7)))
}

/// Processor time of the `subjects` and of this process's children, as far as they still run.
fn running_cpu(subjects: &[u32]) -> Duration {
    let of_thread = |thread| fs::read_to_string(format!("/proc/self/task/{thread}/children")).ok();
    let children =
        Vec::from_iter(threads(std::process::id()).into_iter().filter_map(of_thread)).join(" ");
    let children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
    let all = std::collections::BTreeSet::from_iter(children.chain(subjects.iter().copied()));
    all.into_iter().filter_map(|pid| process_cpu(pid).ok()).sum()
}

/// Processor time of this process, and of its children that were waited for.
fn own_cpu() -> Duration {
    used(UsageWho::RUSAGE_SELF) + used(UsageWho::RUSAGE_CHILDREN)
}

/// Processor time of this process alone, to the microsecond.
pub fn this_cpu() -> Duration {
    used(UsageWho::RUSAGE_SELF)
}

fn used(who: UsageWho) -> Duration {
    getrusage(who).map_or(Duration::ZERO, |usage| {
        let (user, system) = (usage.user_time(), usage.system_time());
        let seconds = user.tv_sec() + system.tv_sec();
        let micros = seconds * 1_000_000 + user.tv_usec() + system.tv_usec();
        Duration::from_micros(u64::try_from(micros).unwrap_or(0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_works_uses_processor_time_and_memory() {
        let me = std::process::id();
        let before = process_cpu(me).expect("this process exists");
        let begun = Instant::now();
        let mut sum = 0u64;
        while begun.elapsed() < Duration::from_millis(60) {
            sum = sum.wrapping_mul(31).wrapping_add(1);
        }
        assert_ne!(sum, 1);
        // On a busy machine this thread may have had a fraction of the time only.
        let used = process_cpu(me).expect("this process exists") - before;
        assert!(used <= begun.elapsed() * 64, "{used:?}");
        assert!(process_memory(me, "VmRSS").is_some_and(|bytes| bytes > 100 << 10));
        assert!(process_cpu(5_000_000).is_err(), "no system gives out such a number");
    }

    #[test]
    fn the_description_has_every_line_and_a_figure_of_the_disk() {
        let dir = tempfile::tempdir().expect("a directory");
        let lines = describe(dir.path());
        let disk = &lines.iter().find(|(key, _)| *key == "disk").expect("there").1;
        assert!(disk.contains("fdatasync p50"), "{disk}");
        assert!(lines.iter().all(|(_, text)| !text.is_empty()));
        assert!(Noise::watch(&[]).describe().contains("others"));
    }
}
