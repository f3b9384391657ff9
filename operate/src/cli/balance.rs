//! `ringbolt cluster balance` and `move`, and the steps that they share with `drain` and `topic alter`.

use std::time::{Duration, Instant};

use client::admin::Admin;
use config::admin::BalanceConfig;
use config::units;
use serde_json::{Value, json};

use super::output::{self, Confirm, Format};
use super::{Connection, Outcome};
use crate::balance::layout::{FillMax, Layout, Partition};
use crate::balance::observe::{self, Sample};
use crate::balance::plan::{Move, Plan};
use crate::balance::{BalanceError, execute, throttle};

/// Moves that a plan lists for people.
const MOVES_SHOWN: usize = 20;

#[derive(clap::Args, Debug)]
pub(crate) struct Pace {
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Bytes per second that a broker sends or receives for moves, unless it has a throttle already
    #[arg(long, default_value = "50MiB", value_name = "BYTES", value_parser = units::parse_bytes)]
    throttle: u64,
    /// Most replicas that move at once
    #[arg(long, default_value_t = 4, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1000))]
    moves_max: u16,
    /// No move fills a disk beyond this
    #[arg(long, default_value_t = FillMax::default().0, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    fill_max: u8,
    #[command(flatten)]
    pub confirm: Confirm,
}

#[derive(clap::Args, Debug)]
pub(super) struct Balance {
    /// Leave brokers and disks alone that are this close to the mean
    #[arg(long, default_value_t = 10, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    threshold: u32,
    /// How long to measure the load; 0s goes by counts and sizes alone
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse_duration)]
    measure: Duration,
    #[command(flatten)]
    pace: Pace,
}

impl Balance {
    pub(super) fn run(self, connection: &Connection) -> Outcome {
        let admin = &mut connection.admin()?;
        let mut layout = self.pace.resume(admin)?;
        if let Some(trouble) = layout.trouble() {
            let error = BalanceError::Unhealthy(trouble);
            return Err(
                format!("{error}; see `ringbolt cluster status`, and try again later").into()
            );
        } else if !self.measure.is_zero() {
            let earlier = Sample::take(admin, &layout)?;
            output::progress("measuring the load", |_| std::thread::sleep(self.measure));
            Sample::take(admin, &layout)?.fill_loads(&earlier, &mut layout);
        }
        self.pace.offer(connection, admin, &Plan::balance(layout, self.threshold), true)
    }
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("place").required(true))]
pub(super) struct MoveOne {
    /// The topic
    topic: String,
    /// The partition's number
    partition: i32,
    /// Its new brokers, the leader first; their number is its new replication factor
    #[arg(long, group = "place", value_delimiter = ',', value_name = "ID,ID")]
    to: Vec<i32>,
    /// Another of `log.dirs` for the copy on one broker
    #[arg(long, group = "place", value_name = "ID:PATH")]
    to_dir: Option<String>,
    /// Stop its move, and leave it where it was
    #[arg(long, group = "place", conflicts_with = "dry_run")]
    cancel: bool,
    #[command(flatten)]
    pace: Pace,
}

impl MoveOne {
    pub(super) fn run(self, connection: &Connection) -> Outcome {
        let admin = &mut connection.admin()?;
        let count = units::plural(admin.topic(&self.topic)?.partitions.len(), "partition");
        let layout = if self.cancel { observe::layout(admin)? } else { self.pace.resume(admin)? };
        let at = layout.position(&self.topic, self.partition);
        let at = at.ok_or_else(|| format!("{} has {count}, numbered from 0", self.topic))?;
        let it = layout.partitions[at].clone();
        if self.cancel {
            execute::cancel(admin, &layout, &it)?;
            observe::layout(admin).and_then(|now| throttle::restore(admin, &now))?;
            let text = if it.is_moving { "stays where it was" } else { "was not moving" };
            return connection.show(&json!({"cancelled": it.is_moving}), format!("{it} {text}."));
        }
        let mut plan = Plan::new(layout);
        let planned = match &self.to_dir {
            _ if it.is_moving => Err("it is being moved; wait, or use --cancel".into()),
            _ if it.leader.is_none() => Err("it has no leader to copy from".into()),
            None => plan.assign(at, &self.to),
            Some(text) => {
                let parts =
                    text.split_once(':').and_then(|(id, path)| Some((id.parse().ok()?, path)));
                let (id, path) = parts.ok_or("--to-dir takes ID:PATH, such as 2:/disk2")?;
                plan.assign_dir(at, id, path)
            }
        };
        planned.map_err(|why| format!("{it} cannot move: {why}"))?;
        let (from, to) = (it.replicas.len(), plan.after.partitions[at].replicas.len());
        if from != to {
            output::note(format!("The replication factor of {it} changes from {from} to {to}."));
        }
        self.pace.offer(connection, admin, &plan, false)
    }
}

impl Pace {
    /// The cluster now, with the operator's limit for its disks.
    pub(crate) fn layout(&self, admin: &mut Admin) -> Outcome<Layout> {
        Ok(Layout { fill_max: FillMax(self.fill_max), ..observe::layout(admin)? })
    }

    /// Waits for the wave of an interrupted run, and takes back its throttles.
    pub(crate) fn resume(&self, admin: &mut Admin) -> Outcome<Layout> {
        let (began, mut has_told) = (Instant::now(), false);
        output::progress("waiting", |_| {
            loop {
                let layout = self.layout(admin)?;
                if self.dry_run || !throttle::restore(admin, &layout)? {
                    return Ok(layout);
                } else if !std::mem::replace(&mut has_told, true) {
                    output::note(format!(
                        "Waiting for the moves of another run: {}. \
                         `ringbolt cluster move TOPIC PARTITION --cancel` stops one.",
                        output::list(layout.partitions.iter().filter(|it| it.is_moving))
                    ));
                }
                execute::pause(began);
            }
        })
    }

    /// Shows a plan, asks, and executes it.
    pub(super) fn offer(
        &self,
        connection: &Connection,
        admin: &mut Admin,
        plan: &Plan,
        needs_health: bool,
    ) -> Outcome {
        connection.show(&as_json(plan), as_text(plan))?;
        if self.dry_run || plan.moves().is_empty() {
            return Ok(());
        }
        self.confirm.ask("Make these moves?")?;
        let began = Instant::now();
        self.execute(admin, plan, needs_health)?;
        tell(connection, format!("Done in {}.", units::duration(began.elapsed())))
    }

    /// Runs all waves of a plan, with a progress bar.
    pub(crate) fn execute(
        &self,
        admin: &mut Admin,
        plan: &Plan,
        needs_health: bool,
    ) -> Result<(), BalanceError> {
        let config = BalanceConfig { throttle_bytes: self.throttle, ..BalanceConfig::default() };
        let waves = execute::waves(plan, self.moves_max.into());
        output::progress("", |bar| {
            // An empty partition counts for one byte.
            bar.set_length(waves.iter().flatten().map(|step| step.bytes() + 1).sum());
            for (at, wave) in waves.iter().enumerate() {
                let (done, names) = (bar.position(), output::list(wave.iter().map(|step| step.to)));
                bar.set_message(format!("wave {} of {}: {names}", at + 1, waves.len()));
                let progress = &mut |bytes| bar.set_position(done + bytes);
                execute::wave(admin, (plan, wave), &config, needs_health, progress)?;
                bar.inc(wave.len() as u64);
            }
            Ok(())
        })
    }
}

/// Prints for people only.
pub(super) fn tell(connection: &Connection, text: String) -> Outcome {
    if connection.format == Format::Table { output::say(text) } else { Ok(()) }
}

pub(super) fn as_json(plan: &Plan) -> Value {
    let place = |it: &Partition| {
        let dirs =
            Vec::from_iter(it.replicas.iter().map(|one| Some(&plan.before.disk(*one)?.path)));
        json!({"replicas": it.brokers(), "leader": it.leader, "log_dirs": dirs})
    };
    let moves = plan.moves().into_iter().map(|step| {
        let Move { from, to } = step;
        json!({"topic": to.topic, "partition": to.index, "bytes": step.bytes(), "from": place(from), "to": place(to)})
    });
    let brokers = plan.after.brokers.iter().map(|(&id, it)| {
        let (before, after) = (plan.before.share(id), plan.after.share(id));
        json!({"id": id, "drained": it.is_cordoned, "before": before, "after": after})
    });
    json!({"brokers": Value::from_iter(brokers), "moves": Value::from_iter(moves)})
}

pub(super) fn as_text(plan: &Plan) -> String {
    let busiest = plan.before.partitions.iter().max_by(|a, b| a.load.total_cmp(&b.load));
    let busiest = busiest.filter(|it| it.load >= 1.0);
    let rows = plan.after.brokers.iter().map(|(&id, broker)| {
        let [before, after] = [&plan.before, &plan.after].map(|layout| {
            let (share, disks) = (layout.share(id), &layout.brokers[&id].disks);
            [
                format!("{id}{}", if broker.is_cordoned { " (drained)" } else { "" }),
                output::or_dash(broker.rack.as_ref()),
                units::count(share.replicas),
                units::bytes(share.bytes),
                units::count(share.leaders),
                output::or_dash(busiest.map(|_| units::count(share.load as u64))),
                output::list(
                    disks.iter().map(|disk| format!("{:.0}%", (disk.fill() * 100.0).ceil())),
                ),
            ]
        });
        std::array::from_fn(|at| match (&before[at], &after[at]) {
            (before, after) if before == after => before.clone(),
            (before, after) => format!("{before} → {after}"),
        })
    });
    let heads = ["BROKER", "RACK", ">REPLICAS", ">SIZE", ">LEADERS", ">RECORDS/S", "DISKS USED"];
    let (mut lines, moves) = (vec![output::table(heads, rows), String::new()], plan.moves());
    lines.extend(busiest.map(|it| {
        format!("The busiest partition is {it}, with {} records/s.", units::count(it.load as u64))
    }));
    let bytes = units::bytes(moves.iter().map(Move::bytes).sum());
    lines.push(match moves.len() {
        0 => "There is nothing to move.".into(),
        count => {
            format!("The plan changes {} and copies {bytes}:", units::plural(count, "partition"))
        }
    });
    lines.extend(
        moves.iter().take(MOVES_SHOWN).map(|step| format!("  {}", execute::describe(plan, *step))),
    );
    if moves.len() > MOVES_SHOWN {
        lines.push(format!("  and {} more; --format json lists all", moves.len() - MOVES_SHOWN));
    }
    lines.join("\n")
}
