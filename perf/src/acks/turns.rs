//! One turn: a new topic, a second or two of load with a consumer reading, and the results.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::metrics::Source;
use super::promise::Promise;
use super::stages::Scrape;
use super::system::System;
use super::{composition, layout};
use crate::connection::Client;
use crate::device::budget::Budget;
use crate::error::{PerfError, during};
use crate::histogram::Encoded;
use crate::hosts::Hosts;
use crate::hosts::messages::Share;
use crate::load::clock;
use crate::machine::Noise;
use crate::produce::{Acks, LoadArgs, Measured, measure_from};
use crate::recording::{Point, Recording, StageTime, Turn, WorkerTurn};
use crate::template::now;
use crate::topic::{self, Topic};
use crate::units::{self, Rate};

/// The load, the systems, and the results so far.
pub struct Bench {
    /// The write load.
    pub load: LoadArgs,
    /// The topics' replicas and `min.insync.replicas`, unless they are the cluster's defaults.
    pub replication: (Option<i16>, Option<i16>),
    /// Whether a consumer follows the turns of the comparison.
    pub consumes: bool,
    /// The disk space for a turn.
    pub budget: Budget,
    /// The systems under test.
    pub systems: Vec<System>,
    /// The metrics of each.
    pub metrics: Vec<Option<Source>>,
    /// The workers on other machines.
    pub hosts: Hosts,
    /// Processes of all systems.
    pub subjects: Vec<u32>,
    /// Folder with Kafka's jars, if it was given.
    pub kafka: Option<PathBuf>,
    /// The promises to compare.
    pub promises: Vec<Promise>,
    /// The results.
    pub recording: Recording,
}

/// A turn to take.
#[derive(Clone, Copy)]
pub struct Plan {
    /// Index of the system.
    pub system: usize,
    /// The acknowledgement and the topic's settings.
    pub promise: Promise,
    /// The load level.
    pub point: Point,
    /// The rate of that level.
    pub rate: Rate,
}

impl Bench {
    /// Takes a turn of the comparison.
    pub fn turn(&self, load: &LoadArgs, plan: &Plan) -> Result<Turn, PerfError> {
        self.take(load, plan, self.consumes).map_err(during(self.step(plan)))
    }

    /// Takes a turn with producers only.
    pub fn turn_without_consumer(&self, load: &LoadArgs, plan: &Plan) -> Result<Turn, PerfError> {
        self.take(load, plan, false).map_err(during(self.step(plan)))
    }

    /// The name of a turn in errors.
    fn step(&self, plan: &Plan) -> String {
        format!("{} with {}, {}", self.systems[plan.system].name, plan.promise.label, plan.point)
    }

    fn take(&self, load: &LoadArgs, plan: &Plan, consume: bool) -> Result<Turn, PerfError> {
        let system = &self.systems[plan.system];
        let (mut client, topics) = self.topics(load, plan)?;
        let consume = consume && topic::is_readable(&client);
        let run = || {
            let measure = |begin: &dyn Fn()| self.measure(load, plan, &topics, consume, begin);
            let (measured, composition) = match plan.point {
                Point::Equal | Point::Max => {
                    composition::during(system.admin(), (plan.promise.acks, load.warm_up), measure)
                }
                _ => (measure(&|| ()), Vec::new()),
            };
            let (measured, workers, stages) = measured?;
            measured.verify_promise()?;
            let produced = measured.stored * measured.batch_bytes as u64;
            // A workload's producers write to every leader.
            let written_leaders = load
                .traffic
                .is_none()
                .then(|| (self.written_leaders(&topics[0]), topics[0].leader_count()));
            let turn = Turn {
                stages,
                composition,
                written_leaders,
                ..record(system, load, plan, &measured, workers)
            };
            Ok::<_, PerfError>((turn, produced))
        };
        let turn = match system.device() {
            Some(device) => {
                device.quiesce()?;
                let before = device.sync()?;
                let (result, device_stall_nanos) = device.watch(run);
                let (turn, produced) = result?;
                // Dirty pages count, too. The ladder's many turns do not wait for their write-back.
                let is_ladder = matches!(plan.point, Point::Percent(_) | Point::Rate(_));
                let after = if is_ladder || produced == 0 { None } else { device.sync()? };
                let written = after.zip(before).map(|(after, before)| after.saturating_sub(before));
                let write_amplification = written.map(|bytes| bytes as f64 / produced as f64);
                Turn { device_stall_nanos, write_amplification, ..turn }
            }
            None => {
                // A flush of a broker on this machine would wait for the write-back of earlier turns.
                if self.hosts.load_count() == 0 {
                    nix::unistd::sync();
                }
                let turn = run()?.0;
                let whole = self.recording.systems[plan.system].layout.as_ref();
                let degraded = whole.map(|it| layout::shortfall(&mut system.admin(), &topics, it));
                Turn { degraded: degraded.transpose()?.flatten(), ..turn }
            }
        };
        system.delete(&mut client, &topics)?;
        Ok(turn)
    }

    /// Puts the load on the topics, from the load hosts or from here. Without the brokers' processes, their CPU time
    /// comes from their metrics.
    fn measure(
        &self,
        load: &LoadArgs,
        plan: &Plan,
        topics: &[Topic],
        consumes: bool,
        on_begin: &dyn Fn(),
    ) -> Result<(Measured, Vec<WorkerTurn>, Vec<StageTime>), PerfError> {
        let (system, rate, acks) = (&self.systems[plan.system], plan.rate, plan.promise.acks);
        let before = self.scrape(plan.system)?;
        let (mut measured, workers) = if self.hosts.load_count() > 0 {
            let (bootstrap, load) = (system.address().to_owned(), load.clone());
            on_begin();
            self.hosts.measure(&Share {
                bootstrap,
                topics: topics.iter().map(|it| it.name.clone()).collect(),
                worker: (0, 1),
                load,
                rate,
                acks,
                consumes,
            })?
        } else {
            let noise = Noise::watch(&self.subjects);
            let start = || {
                on_begin();
                Ok(clock())
            };
            let measured =
                measure_from(load, topics, (rate, acks), consumes, system.pids(), start)?;
            let here = WorkerTurn::new("this machine", &measured, noise.since());
            (measured, vec![here])
        };
        let Some((before, after)) = before.zip(self.scrape(plan.system)?) else {
            return Ok((measured, workers, Vec::new()));
        };
        let outcome = &mut measured.outcome;
        if system.pids().is_empty() {
            // The scrapes enclose the requests of the warm-up, too.
            let spent =
                after.cpu().zip(before.cpu()).and_then(|(after, before)| after.checked_sub(before));
            outcome.cost.cpu =
                spent.map(|it| it.mul_f64(outcome.done as f64 / outcome.sent.max(1) as f64));
        }
        Ok((measured, workers, after.since(&before)))
    }

    fn scrape(&self, system: usize) -> Result<Option<Scrape>, PerfError> {
        let scraped = self.metrics[system].as_ref().map(|source| source.scrape(&self.hosts));
        Ok(scraped.transpose()?.and_then(Result::ok))
    }

    /// The partitions of a turn's topic.
    fn partitions(&self) -> i32 {
        self.recording.load.partitions
    }

    /// The number of brokers to which a connection writes.
    fn written_leaders(&self, topic: &Topic) -> usize {
        let each = self.load.partitions as usize;
        let parts = (0..topic.leaders.len())
            .step_by(each)
            .map(|first| topic.clone().part(first..first + each));
        let routes = parts.flat_map(|part| part.routes(self.load.connections));
        BTreeSet::from_iter(routes.map(|route| route.leader)).len()
    }

    /// The topic settings that keep a turn within the disk budget, if it needs any.
    fn retention(&self, load: &LoadArgs, plan: &Plan) -> Vec<(&'static str, String)> {
        let replicas =
            self.recording.systems[plan.system].layout.as_ref().map_or(1, |it| it.replicas);
        let time = load.warm_up + load.seconds;
        let is_needed = match plan.rate {
            Rate::Max => self.budget.limits(time),
            Rate::PerSecond(rate) => {
                rate * time.as_secs_f64() * (load.size * replicas) as f64 > self.budget.0 as f64
            }
        };
        if !is_needed {
            return Vec::new();
        }
        let each = self.budget.retention(self.partitions() as usize * load.topics() * replicas);
        vec![
            ("segment.bytes", each.segment_bytes.to_string()),
            ("retention.bytes", each.retention_bytes.to_string()),
        ]
    }

    /// The new topics of a turn, and a connection to their system.
    fn topics(&self, load: &LoadArgs, plan: &Plan) -> Result<(Client, Vec<Topic>), PerfError> {
        let (system, retention) = (&self.systems[plan.system], self.retention(load, plan));
        let create = || self.create_topic(system, &plan.promise, self.partitions(), &retention);
        let (client, first) = create()?;
        let others = (1..load.topics()).map(|_| Ok(create()?.1));
        Ok((client, [Ok(first)].into_iter().chain(others).collect::<Result<_, PerfError>>()?))
    }

    /// A new topic that makes a promise on a system, and a connection to it.
    pub fn topic(&self, system: usize, promise: &Promise) -> Result<(Client, Topic), PerfError> {
        self.create_topic(&self.systems[system], promise, self.partitions(), &[])
    }

    /// The same with so many partitions, and further settings.
    pub fn create_topic(
        &self,
        system: &System,
        promise: &Promise,
        partitions: i32,
        more: &[(&str, String)],
    ) -> Result<(Client, Topic), PerfError> {
        let mut client = system.connect()?;
        // Several topics may be created in one millisecond.
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let name = format!("perf-{}-{}-{number}", promise.name.replace([' ', '='], "-"), now().0);
        let mut settings: Vec<(&str, &str)> = promise.settings();
        settings.extend(more.iter().map(|(name, value)| (*name, value.as_str())));
        let (replicas, in_sync) = (self.replication.0, self.replication.1.map(|it| it.to_string()));
        settings.extend(in_sync.as_deref().map(|count| ("min.insync.replicas", count)));
        let topic =
            topic::create_with_replicas(&mut client, &name, (partitions, replicas), &settings)?;
        Ok((client, topic))
    }

    /// Puts a load on new topics, for the warm-up.
    pub fn drive(
        &self,
        load: &LoadArgs,
        system: usize,
        promise: &Promise,
        rate: Rate,
    ) -> Result<Measured, PerfError> {
        let plan = Plan { system, promise: *promise, point: Point::Max, rate };
        let (mut client, topics) = self.topics(load, &plan)?;
        let consumes = self.consumes && topic::is_readable(&client);
        let (measured, ..) = self.measure(load, &plan, &topics, consumes, &|| ())?;
        self.systems[system].delete(&mut client, &topics)?;
        Ok(measured)
    }
}

fn record(
    system: &System,
    load: &LoadArgs,
    plan: &Plan,
    measured: &Measured,
    workers: Vec<WorkerTurn>,
) -> Turn {
    let most = |of: fn(&WorkerTurn) -> f64| workers.iter().map(of).fold(0.0, f64::max);
    let outcome = &measured.outcome;
    let requests = outcome.done.max(1) as f64;
    let micros = |time: Duration| time.as_secs_f64() * 1e6 / requests;
    let (offered, answers) = match plan.rate {
        Rate::Max => (None, &outcome.timings.service),
        Rate::PerSecond(rate) => (Some(rate), &outcome.timings.response),
    };
    Turn {
        system: system.name.clone(),
        promise: plan.promise.name.into(),
        point: plan.point,
        offered,
        achieved: measured.rate() * load.batch as f64,
        requests: outcome.done,
        broker_micros: outcome.cost.cpu.map(micros),
        client_micros: micros(outcome.client),
        broker_calls: outcome.cost.calls.map(|calls| calls as f64 / requests),
        stages: Vec::new(),
        composition: Vec::new(),
        acknowledged: (plan.promise.acks != Acks::None).then(|| Encoded::new(answers)),
        consumed: measured.delivered.as_ref().map(|d| Encoded::new(&d.latencies)),
        seconds: outcome.seconds.all(),
        foreign: most(|it| it.machine.foreign),
        stolen: most(|it| it.machine.stolen),
        jit_share: outcome.cost.jit_share(),
        peak_resident_bytes: system.peak_resident_bytes(),
        write_amplification: None,
        device_stall_nanos: None,
        // Brokers that were started here are meant to share a busy machine with the load.
        shared_machine: workers.first().filter(|_| !system.is_running()).cloned(),
        workers: if system.is_running() { workers } else { Vec::new() },
        written_leaders: None,
        degraded: None,
        dropped: measured.dropped(),
    }
}

/// A progress message.
pub fn describe(turn: &Turn) -> String {
    format!(
        "{}, {}, {}: {} records/s",
        turn.system,
        super::promise::label(&turn.promise),
        turn.point,
        units::count(turn.achieved)
    )
}
