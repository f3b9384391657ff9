//! One turn: a new topic, a second or two of load with a consumer reading, and the results.

use std::path::PathBuf;
use std::time::Duration;

use net::client::Client;

use super::promise::Promise;
use super::system::System;
use crate::device::budget::Budget;
use crate::error::PerfError;
use crate::histogram::Encoded;
use crate::machine::Noise;
use crate::produce::{Acks, LoadArgs, Measured, measure};
use crate::recording::{Point, Recording, Turn};
use crate::template::now;
use crate::topic::{self, Topic};
use crate::units::{self, Rate};

/// The load, the systems, and the results so far.
pub struct Bench {
    /// The write load.
    pub load: LoadArgs,
    /// The disk space for a turn.
    pub budget: Budget,
    /// The systems under test.
    pub systems: Vec<System>,
    /// Processes of all of them.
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
    /// Takes a turn in which a consumer follows the topic.
    pub fn turn(&self, load: &LoadArgs, plan: &Plan) -> Result<Turn, PerfError> {
        self.take(load, plan, true)
    }

    /// Takes a turn with producers only.
    pub fn turn_without_consumer(&self, load: &LoadArgs, plan: &Plan) -> Result<Turn, PerfError> {
        self.take(load, plan, false)
    }

    fn take(&self, load: &LoadArgs, plan: &Plan, consume: bool) -> Result<Turn, PerfError> {
        let system = &self.systems[plan.system];
        let retention = self.retention(load, plan);
        let (mut client, topic) = self.topic_with(system, &plan.promise, &retention)?;
        let consume = consume && topic::is_readable(&client);
        let before = system.scrape()?;
        let run = || {
            let noise = Noise::watch(&self.subjects);
            let acks = plan.promise.acks;
            let measured = measure(load, &topic, plan.rate, acks, consume, system.pids())?;
            measured.verify()?;
            let produced = measured.stored * measured.batch_bytes as u64;
            Ok::<_, PerfError>((record(system, load, plan, &measured, &noise), produced))
        };
        let mut turn = match system.device() {
            Some(device) => {
                device.quiesce()?;
                let before = device.sync()?;
                let (result, device_stall_nanos) = device.watch(run);
                let (turn, produced) = result?;
                // Dirty pages count, too. The ladder's many turns do not wait for their write-back.
                let is_ladder = matches!(plan.point, Point::Percent(_));
                let after = if is_ladder || produced == 0 { None } else { device.sync()? };
                let written = after.zip(before).map(|(after, before)| after.saturating_sub(before));
                let write_amplification = written.map(|bytes| bytes as f64 / produced as f64);
                Turn { device_stall_nanos, write_amplification, ..turn }
            }
            None => {
                // A flush would wait for the write-back of earlier turns.
                nix::unistd::sync();
                run()?.0
            }
        };
        if let (Some(before), Some(after)) = (before, system.scrape()?) {
            turn.stages = after.since(&before);
        }
        system.delete(&mut client, &topic)?;
        Ok(turn)
    }

    /// The topic settings that keep a turn within the disk budget, if it needs any.
    fn retention(&self, load: &LoadArgs, plan: &Plan) -> Vec<(&'static str, String)> {
        let nodes = self.systems[plan.system].nodes();
        let time = load.warm_up + load.seconds;
        let is_needed = match plan.rate {
            Rate::Max => self.budget.limits(time),
            Rate::PerSecond(rate) => {
                rate * time.as_secs_f64() * (load.size * nodes) as f64 > self.budget.0 as f64
            }
        };
        if !is_needed {
            return Vec::new();
        }
        let each = self.budget.retention(load.partitions as usize * nodes);
        vec![
            ("segment.bytes", each.segment_bytes.to_string()),
            ("retention.bytes", each.retention_bytes.to_string()),
        ]
    }

    /// A new topic that makes a promise on a system, and a connection to it.
    pub fn topic(&self, system: usize, promise: &Promise) -> Result<(Client, Topic), PerfError> {
        self.topic_with(&self.systems[system], promise, &[])
    }

    fn topic_with(
        &self,
        system: &System,
        promise: &Promise,
        more: &[(&str, String)],
    ) -> Result<(Client, Topic), PerfError> {
        let mut client = system.connect()?;
        let name = format!("perf-{}-{}", promise.name.replace([' ', '='], "-"), now().0);
        let mut settings: Vec<(&str, &str)> = promise.settings();
        settings.extend(more.iter().map(|(name, value)| (*name, value.as_str())));
        let topic = topic::create(&mut client, &name, self.load.partitions, &settings)?;
        Ok((client, topic))
    }

    /// Puts a short load on a new topic, for the warm-up.
    pub fn drive(
        &self,
        load: &LoadArgs,
        system: usize,
        promise: &Promise,
        rate: Rate,
    ) -> Result<Measured, PerfError> {
        let (mut client, topic) = self.topic(system, promise)?;
        let deliver = topic::is_readable(&client);
        let system = &self.systems[system];
        let measured = measure(load, &topic, rate, promise.acks, deliver, system.pids())?;
        system.delete(&mut client, &topic)?;
        Ok(measured)
    }
}

fn record(
    system: &System,
    load: &LoadArgs,
    plan: &Plan,
    measured: &Measured,
    noise: &Noise,
) -> Turn {
    let noise = noise.since();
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
        acknowledged: (plan.promise.acks != Acks::None).then(|| Encoded::new(answers)),
        consumed: measured.delivered.as_ref().map(|d| Encoded::new(&d.latencies)),
        seconds: outcome.seconds.all(),
        foreign: noise.foreign,
        stolen: noise.stolen,
        jit_share: outcome.cost.jit_share(),
        peak_resident_bytes: system.peak_resident_bytes(),
        write_amplification: None,
        device_stall_nanos: None,
    }
}

/// A progress message.
pub fn describe(turn: &Turn) -> String {
    let point = match turn.point {
        Point::Max => "peak".to_owned(),
        Point::Equal => "fixed rate".to_owned(),
        Point::Percent(percent) => format!("{percent} % of its peak"),
    };
    format!("{}, {}, {point}: {} records/s", turn.system, turn.promise, units::count(turn.achieved))
}
