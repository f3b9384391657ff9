//! The CPU time that tiered storage adds to writes, and the copies that it saves a new replica.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{Args, HELD, Minio, SUBJECT, TIERED, await_upload, set};
use crate::cluster::nodes::BROKERS;
use crate::cluster::view;
use crate::error::{PerfError, named};
use crate::latency::median;
use crate::produce::{Acks, LoadArgs, measure};
use crate::report::{Report, verdict};
use crate::schedule::Arrivals;
use crate::units::{self, Rate};
use crate::{fetch, machine, row, topic};

const PARTITIONS: usize = 4;
/// Records of 1 KiB per second, in batches of 16.
const RATE: f64 = 40_000.0;
const TARGET_CPU: f64 = 1.3;
const TARGET_COPIED: f64 = 0.1;

/// The CPU seconds of a broker's shards, and of its whole process.
fn cpu_seconds(pid: u32) -> [f64; 2] {
    let of_shard = |thread: i32| {
        let file = |name| fs::read_to_string(format!("/proc/{pid}/task/{thread}/{name}")).ok();
        file("comm").filter(|name| name.starts_with("shard-"))?;
        file("schedstat")?.split(' ').next()?.parse::<u64>().ok()
    };
    let shards = Duration::from_nanos(machine::threads(pid).into_iter().filter_map(of_shard).sum());
    [shards, machine::process_cpu(pid).unwrap_or_default()].map(|it| it.as_secs_f64())
}

/// Topics with one replica, where replication hides nothing of the cost.
pub fn cpu(args: &Args, minio: &Minio, report: &Report) -> Result<(), PerfError> {
    let nodes = &args.start(minio.settings(), 5_000)?;
    let pid = nodes.pid(SUBJECT).expect("it was started");
    let load = LoadArgs {
        size: 1 << 10,
        batch: 16,
        connections: PARTITIONS,
        partitions: PARTITIONS as i32,
        in_flight: 5,
        seconds: args.seconds,
        warm_up: Duration::from_millis(200),
        arrivals: Arrivals::Uniform,
        seed: 1,
        read_committed: false,
        traffic: None,
    };
    let per_gigabyte = |name: String, is_tiered: bool| -> Result<[f64; 2], PerfError> {
        let topic = &view::create(nodes, &name, &vec![vec![SUBJECT]; PARTITIONS])?;
        if is_tiered {
            set(nodes, topic, &[TIERED])?;
        }
        nix::unistd::sync();
        let before = cpu_seconds(pid);
        let measured = measure(&load, topic, Rate::PerSecond(RATE), Acks::All, false, &[])?;
        measured.verify()?;
        // Asking for the end of the upload would cost the shard more than that rest.
        std::thread::sleep(Duration::from_secs(1));
        let (after, gigabytes) =
            (cpu_seconds(pid), (measured.stored * measured.batch_bytes as u64) as f64 / 1e9);
        if is_tiered {
            await_upload(topic)?;
        }
        topic::delete(&mut nodes.connect(SUBJECT)?, topic)?;
        Ok([0, 1].map(|at| (after[at] - before[at]) / gigabytes))
    };
    let round = |round| {
        Ok((
            per_gigabyte(format!("with-{round}"), true)?,
            per_gigabyte(format!("without-{round}"), false)?,
        ))
    };
    let rounds = (0..args.rounds).map(round).collect::<Result<Vec<_>, PerfError>>()?;
    let rows = ["the shards", "the whole broker"].into_iter().enumerate().map(|(at, name)| {
        let of = |figure: fn(f64, f64) -> f64| {
            median(&Vec::from_iter(rounds.iter().map(|it| figure(it.0[at], it.1[at]))))
        };
        let ratio = of(|with, without| with / without);
        let target = if at == 0 {
            format!("≤ {TARGET_CPU} {}", verdict(ratio, TARGET_CPU, false))
        } else {
            "–".into()
        };
        row![
            name,
            units::three_digits(of(|with, _| with)),
            units::three_digits(of(|_, without| without)),
            format!("{ratio:.2}"),
            target
        ]
    });
    let title = format!(
        "CPU seconds per GB at {} records/s of 1 KiB, acks=all, medians of {} rounds",
        units::count(RATE),
        args.rounds
    );
    report.table(&title, &["", "tiered", "not tiered", "ratio", "target"], rows.collect());
    Ok(())
}

/// The topic evicts nothing, so the other replicas have all of it.
pub fn replace(args: &Args, minio: &Minio, report: &Report) -> Result<(), PerfError> {
    let (nodes, victim) = (&mut args.start(minio.settings(), 500)?, BROKERS[2]);
    let topic = &view::create(nodes, "replaced", &vec![BROKERS.to_vec(); PARTITIONS])?;
    set(nodes, topic, &[TIERED])?;
    fetch::fill(topic, args.bytes / 20 * 19)?;
    await_upload(topic)?;
    set(nodes, topic, &[(HELD, "true")])?;
    fetch::fill(topic, args.bytes / 20)?;
    let mut admin = nodes.admin(SUBJECT);
    let mut await_in_sync = |count: usize| {
        view::until("the replicas", || {
            Ok(view::partitions(&mut admin, &topic.name)?
                .iter()
                .all(|it| it.isr.len() == count)
                .then_some(()))
        })
    };
    nodes.kill(victim)?;
    await_in_sync(BROKERS.len() - 1)?;
    let dir = nodes.path().join(victim.to_string());
    fs::remove_dir_all(&dir).map_err(named("emptying", &dir))?;
    nodes.revive(victim)?;
    await_in_sync(BROKERS.len())?;
    let [all, copied] = [SUBJECT, victim]
        .map(|id| log_bytes(&nodes.path().join(id.to_string()).join(topic.id.to_string())));
    let part = copied as f64 / all as f64;
    let target = format!("≤ {} % {}", TARGET_COPIED * 100.0, verdict(part, TARGET_COPIED, false));
    report.table(
        "An emptied broker gets in sync with a topic that is 95 % uploaded",
        &["the leader has", "it has copied", "part", "target"],
        vec![row![units::size(all), units::size(copied), format!("{:.1} %", part * 100.0), target]],
    );
    Ok(())
}

fn log_bytes(dir: &Path) -> u64 {
    let of = |entry: fs::DirEntry| match entry.path().extension() {
        Some(kind) if kind == "log" => entry.metadata().map_or(0, |it| it.len()),
        _ => log_bytes(&entry.path()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(of).sum()
}
