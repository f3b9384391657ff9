//! The checks of the kernel, the clock, the limits and swap.

use config::BrokerConfig;
use engine::env::real::Runtime;

use super::{Finding, Level, Machine, Probes};

/// A node warns at its start if it may open fewer files.
const OPEN_FILES_MIN: u64 = 65_536;
/// A higher `vm.swappiness` gets a warning.
const SWAPPINESS_MAX: u32 = 10;

/// Runs them. `is_installed`: the limits of the package's unit count.
pub(super) fn examine(
    machine: &Machine,
    config: &BrokerConfig,
    probes: &Probes,
    is_installed: bool,
) -> Vec<Finding> {
    let all = [
        kernel(machine),
        Some(uring(config, probes.uring_error.as_deref())),
        clock_source(machine),
        Some(time(probes.is_synchronized)),
        open_files(machine, is_installed),
        swap(machine),
    ];
    all.into_iter().flatten().collect()
}

fn kernel(machine: &Machine) -> Option<Finding> {
    let release = machine.read("/proc/sys/kernel/osrelease");
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let version = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    let found = |level, text| Finding::new("kernel", level, format!("Linux {release}.{text}"));
    let remedy = "Install Linux 6.5 or newer.";
    Some(if version < (5, 8) {
        found(Level::Danger, " A node needs 5.8 to start.").remedy(remedy)
    } else if version < (6, 5) {
        found(Level::Note, " It lacks cachestat, which makes large fetches cheaper.").remedy(remedy)
    } else {
        found(Level::Ok, "")
    })
}

fn uring(config: &BrokerConfig, error: Option<&str>) -> Finding {
    let ok = |text| Finding::new("io_uring", Level::Ok, text);
    match (config.runtime, error) {
        (Runtime::Uring, None) => ok("It is available, and io.runtime uses it."),
        (Runtime::Epoll, None) => ok("It is available. io.runtime=epoll does not need it."),
        (Runtime::Epoll, Some(_)) => ok("It is unavailable. io.runtime=epoll does not need it."),
        (Runtime::Uring, Some(error)) if config.may_fall_back => {
            Finding::new("io_uring", Level::Note, format!("The node runs on epoll: {error}."))
        }
        (Runtime::Uring, Some(error)) => {
            Finding::new("io_uring", Level::Danger, format!("The node cannot start: {error}."))
                .remedy("Set io.runtime=epoll.")
        }
    }
}

fn clock_source(machine: &Machine) -> Option<Finding> {
    let file = |name| format!("/sys/devices/system/clocksource/clocksource0/{name}_clocksource");
    let (current, offered) = (machine.read(file("current")), machine.read(file("available")));
    let text = format!("The source is {current}.");
    if !["hpet", "acpi_pm", "jiffies"].contains(&current.as_str()) {
        return (!current.is_empty()).then(|| Finding::new("clock", Level::Ok, text));
    }
    let slow =
        Finding::new("clock", Level::Warning, text + " It is slow, and shards read it often.");
    Some(match offered.split(' ').find(|it| ["tsc", "kvm-clock"].contains(it)) {
        Some(fast) => slow.write(file("current"), fast),
        None => slow.remedy("dmesg | grep -i tsc    # says why the kernel distrusts the fast one"),
    })
}

fn time(is_synchronized: Option<bool>) -> Finding {
    let found = |level, text| Finding::new("time", level, text);
    match is_synchronized {
        Some(true) => found(Level::Ok, "The clock is synchronized."),
        Some(false) => {
            found(Level::Warning, "The clock is not synchronized. Timestamps and retention use it.")
                .remedy("timedatectl set-ntp true    # needs chrony or systemd-timesyncd")
        }
        None => found(Level::Note, "timedatectl does not say whether the clock is synchronized."),
    }
}

fn open_files(machine: &Machine, is_installed: bool) -> Option<Finding> {
    let (process, whose, remedy) = if is_installed {
        let is_unit =
            |dir: &String| machine.read(format!("{dir}/cgroup")).contains("/ringbolt.service");
        let Some(process) = machine.processes("ringbolt").into_iter().find(is_unit) else {
            let text = "The unit sets them. Check again while the node runs.";
            return Some(Finding::new("limits", Level::Note, text));
        };
        (process, "The node", "systemctl edit ringbolt    # [Service] LimitNOFILE=524288")
    } else {
        let remedy = "ulimit -n 524288    # Docker: --ulimit nofile=524288";
        ("/proc/self".into(), "A node from this shell", remedy)
    };
    // A node raises its soft limit to the hard one.
    let limits = machine.field(format!("{process}/limits"), "Max open files");
    let hard: u64 = limits.split_whitespace().nth(1)?.parse().ok()?;
    let text = format!("{whose} may open {hard} files.");
    Some(match hard < OPEN_FILES_MIN {
        true => Finding::new("limits", Level::Warning, text + " Many partitions need more.")
            .remedy(remedy),
        false => Finding::new("limits", Level::Ok, text),
    })
}

fn swap(machine: &Machine) -> Option<Finding> {
    if machine.read("/proc/swaps").lines().count() < 2 {
        return Some(Finding::new("swap", Level::Ok, "There is none."));
    }
    let file = "/proc/sys/vm/swappiness";
    let swappiness: u32 = machine.read(file).parse().ok()?;
    let text = format!("It is on, with swappiness {swappiness}.");
    Some(match swappiness > SWAPPINESS_MAX {
        true => {
            Finding::new("swap", Level::Warning, text + " The page cache can push the node out.")
                .write(file, "1")
        }
        false => Finding::new("swap", Level::Ok, text),
    })
}
