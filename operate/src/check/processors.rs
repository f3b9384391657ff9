//! The checks of the processors: their governor and sleep states, the network's interrupts, and NUMA.

use std::collections::BTreeSet;

use super::machine::Device;
use super::{Finding, Level, Machine};

/// Runs them for a node with so many shards on these drives.
pub(super) fn examine(machine: &Machine, shards: usize, drives: &[Device]) -> Vec<Finding> {
    let mut findings = vec![governor(machine)];
    findings.extend(sleep_states(machine));
    let cards = machine.list("/sys/class/net");
    findings.extend(cards.iter().filter_map(|card| interrupts(machine, card)));
    findings.extend(numa(machine, shards, drives));
    findings
}

/// The numbers in a list such as `0-3,8`.
fn cpus(list: &str) -> Vec<u16> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    list.split(',').filter_map(range).flatten().collect()
}

fn governor(machine: &Machine) -> Finding {
    let dir = "/sys/devices/system/cpu/cpufreq";
    let file = |policy: &str| format!("{dir}/{policy}/scaling_governor");
    let mut files: Vec<_> = machine.list(dir).iter().map(|policy| file(policy)).collect();
    files.retain(|file| !["", "performance"].contains(&machine.read(file).as_str()));
    let Some(first) = files.first() else {
        return Finding::new("governor", Level::Ok, "No governor slows a processor down.");
    };
    let text = format!("It is {}. A request after a pause meets a slow core.", machine.read(first));
    let found = Finding::new("governor", Level::Warning, text);
    let found = files.iter().fold(found, |found, file| found.write(file, "performance"));
    found.remedy(format!("echo performance | tee {}", file("policy*")))
}

/// A shard sleeps between two requests, so each may wait for its core to wake.
fn sleep_states(machine: &Machine) -> Option<Finding> {
    /// A state is deep if leaving it takes longer, in microseconds: about a request's time in the broker.
    const LATENCY_MAX: u64 = 20;
    let allowed = cpus(&machine.field("/proc/self/status", "Cpus_allowed_list:"));
    let (mut has_states, mut deep) = (false, BTreeSet::new());
    for dir in allowed.iter().map(|cpu| format!("/sys/devices/system/cpu/cpu{cpu}/cpuidle")) {
        for state in machine.list(&dir).iter().filter(|name| name.starts_with("state")) {
            let read = |name: &str| machine.read(format!("{dir}/{state}/{name}"));
            let latency = read("latency").parse::<u64>().unwrap_or(0);
            has_states = true;
            deep.extend(
                (latency > LATENCY_MAX && read("disable") != "1").then(|| (latency, read("name"))),
            );
        }
    }
    let names = Vec::from_iter(deep.iter().map(|(latency, name)| format!("{name} ({latency} µs)")));
    let text =
        format!("A request after a pause waits for its core to leave {}.", names.join(" or "));
    has_states.then(|| match names.is_empty() {
        true => Finding::new("sleep", Level::Ok, "No processor sleeps deeply."),
        false => Finding::new("sleep", Level::Note, text).remedy(format!(
            "Where latency counts for more than power: cpupower idle-set -D {}",
            LATENCY_MAX + 1
        )),
    })
}

/// Only network cards need this: the kernel spreads the interrupts of NVMe drives itself.
fn interrupts(machine: &Machine, card: &str) -> Option<Finding> {
    let dir = format!("/sys/class/net/{card}");
    let file = |irq: &str, name| format!("/proc/irq/{irq}/{name}_affinity_list");
    let mut irqs = machine.list(machine.inherited(&dir, "msi_irqs")?);
    irqs.retain(|irq| !machine.read(file(irq, "smp")).is_empty());
    if irqs.is_empty() || machine.read(format!("{dir}/operstate")) != "up" {
        return None;
    }
    // The effective processor follows a change only with the next interrupt.
    let target = |irq: &String| {
        let [allowed, effective] =
            ["smp", "effective"].map(|it| cpus(&machine.read(file(irq, it))));
        effective.iter().find(|cpu| allowed.contains(cpu)).or(allowed.first()).copied()
    };
    let used: BTreeSet<_> = irqs.iter().filter_map(target).collect();
    let near = cpus(&machine.read(machine.inherited(&dir, "local_cpulist")?));
    let text = format!("{card} has {} on {} of the processors.", irqs.len(), used.len());
    let harm = if used.len() == 1 && irqs.len() > 1 && near.len() > 1 {
        " That processor limits the network."
    } else if !near.is_empty() && !used.iter().any(|cpu| near.contains(cpu)) {
        " None of them is on the card's NUMA node."
    } else {
        return Some(Finding::new("interrupts", Level::Ok, text));
    };
    if !machine.processes("irqbalance").is_empty() {
        return Some(Finding::new(
            "interrupts",
            Level::Note,
            text + " irqbalance moves them by load.",
        ));
    }
    // Shards take processors from the first on, so interrupts take them from the last.
    let spread = irqs.iter().zip(near.iter().rev().cycle());
    let found = Finding::new("interrupts", Level::Warning, text + harm);
    Some(spread.fold(found, |found, (irq, cpu)| found.write(file(irq, "smp"), &cpu.to_string())))
}

fn numa(machine: &Machine, shards: usize, drives: &[Device]) -> Vec<Finding> {
    let names = machine.list("/sys/devices/system/node");
    let nodes: Vec<_> = names.iter().filter_map(|name| name.strip_prefix("node")).collect();
    if nodes.len() < 2 {
        return vec![Finding::new("numa", Level::Ok, "All memory is equally near.")];
    }
    let list = |node: &str| machine.read(format!("/sys/devices/system/node/node{node}/cpulist"));
    // Shards pin themselves to the allowed processors: to physical cores first, and to one NUMA node after the other.
    let allowed = cpus(&machine.field("/proc/self/status", "Cpus_allowed_list:"));
    let is_sibling = |cpu: &u16| {
        let siblings =
            machine.read(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
        cpus(&siblings).iter().any(|other| other < cpu && allowed.contains(other))
    };
    let mut pinned = Vec::from_iter(
        nodes.iter().flat_map(|node| cpus(&list(node))).filter(|cpu| allowed.contains(cpu)),
    );
    pinned.sort_by_cached_key(is_sibling);
    pinned.truncate(shards);
    let mut findings = Vec::new();
    for node in nodes {
        let list = list(node);
        let shards = cpus(&list).iter().filter(|cpu| pinned.contains(cpu)).count();
        let is_here = |drive: &&Device| {
            machine
                .inherited(&drive.file(""), "numa_node")
                .is_some_and(|it| machine.read(it) == node)
        };
        let here: Vec<_> = drives.iter().filter(is_here).map(|it| it.name.as_str()).collect();
        let names = if here.is_empty() { "none".into() } else { here.join(", ") };
        let text =
            format!("NUMA node {node}: processors {list}; shards: {shards}; drives: {names}.");
        findings.push(match shards == 0 && !here.is_empty() {
            true => Finding::new("numa", Level::Note, text + " All their IO crosses nodes.")
                .remedy("Set shards=all, or choose processors with shards.cores."),
            false => Finding::new("numa", Level::Ok, text),
        });
    }
    for (file, harm) in [
        (
            "/proc/sys/vm/zone_reclaim_mode",
            "A full NUMA node drops cached pages while others have room.",
        ),
        (
            "/proc/sys/kernel/numa_balancing",
            "NUMA balancing interrupts pinned shards with page faults.",
        ),
    ] {
        if !["", "0"].contains(&machine.read(file).as_str()) {
            findings.push(Finding::new("numa", Level::Warning, harm).write(file, "0"));
        }
    }
    findings
}
