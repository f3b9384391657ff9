//! One turn: a new topic, a second or two of load with a consumer reading, and the results.

use std::path::PathBuf;
use std::time::Duration;

use net::client::Client;

use super::promise::Promise;
use super::system::{System, warm_up};
use crate::error::PerfError;
use crate::histogram::Encoded;
use crate::latency::Latencies;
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

impl Bench {
    /// Warms a system up, and goes once through every promise.
    pub fn warm_up(&self, system: usize) -> Result<(), PerfError> {
        let load = LoadArgs { seconds: Duration::from_secs(1), ..self.load.clone() };
        let answered = self.promises.iter().find(|promise| promise.acks != Acks::None);
        let promise = answered.unwrap_or(&self.promises[0]);
        warm_up(|| Ok(self.drive(&load, system, promise, Rate::Max)?.rate()))?;
        self.promises
            .iter()
            .try_for_each(|promise| self.drive(&load, system, promise, Rate::Max).map(drop))
    }

    /// Runs one turn and returns a progress message.
    pub fn turn(
        &mut self,
        system: usize,
        promise: usize,
        point: Point,
        rate: Rate,
    ) -> Result<String, PerfError> {
        let promise = self.promises[promise];
        // Unflushed turns leave gigabytes in memory, and every flush waits for their write-back, no
        // matter which process wrote them. Other turns run beside that write-back, as long-running
        // brokers do.
        if promise.flushed {
            nix::unistd::sync();
        }
        let before = self.systems[system].scrape()?;
        let noise = Noise::watch(&self.subjects);
        let measured = self.drive(&self.load, system, &promise, rate)?;
        let noise = noise.since();
        let stages = match (before, self.systems[system].scrape()?) {
            (Some(before), Some(after)) => after.since(&before),
            _ => Vec::new(),
        };
        measured.verify()?;
        let outcome = &measured.outcome;
        let requests = outcome.done.max(1) as f64;
        let micros = |time: Duration| time.as_secs_f64() * 1e6 / requests;
        let timings = &outcome.timings;
        let answers = if rate == Rate::Max { &timings.service } else { &timings.response };
        let turn = Turn {
            system: self.systems[system].name.clone(),
            promise: promise.name.into(),
            point,
            offered: match rate {
                Rate::Max => None,
                Rate::PerSecond(rate) => Some(rate),
            },
            achieved: measured.rate() * self.load.batch as f64,
            requests: outcome.done,
            broker_micros: outcome.cost.cpu.map(micros),
            client_micros: micros(outcome.client),
            broker_calls: outcome.cost.calls.map(|calls| calls as f64 / requests),
            stages,
            acknowledged: (promise.acks != Acks::None).then(|| Encoded::new(answers)),
            consumed: measured.delivered.as_ref().map(|d| Encoded::new(&d.latencies)),
            seconds: outcome.seconds.all(),
            foreign: noise.foreign,
            stolen: noise.stolen,
        };
        let said = say(&turn, answers);
        self.recording.turns.push(turn);
        Ok(said)
    }

    /// A new topic that makes a promise on a system, and a connection to it.
    pub fn topic(&self, system: usize, promise: &Promise) -> Result<(Client, Topic), PerfError> {
        let mut client = self.systems[system].connect()?;
        let name = format!("perf-{}-{}", promise.name.replace([' ', '='], "-"), now().0);
        let topic = topic::create(&mut client, &name, self.load.partitions, &promise.settings())?;
        Ok((client, topic))
    }

    fn drive(
        &self,
        load: &LoadArgs,
        system: usize,
        promise: &Promise,
        rate: Rate,
    ) -> Result<Measured, PerfError> {
        let (mut client, topic) = self.topic(system, promise)?;
        let deliver = topic::is_readable(&client);
        let pids = self.systems[system].pids();
        let measured = measure(load, &topic, rate, promise.acks, deliver, pids)?;
        topic::delete(&mut client, &topic)?;
        Ok(measured)
    }
}

fn say(turn: &Turn, answers: &Latencies) -> String {
    let point = match turn.point {
        Point::Max => "maximum".to_owned(),
        Point::Equal => "equal rate".to_owned(),
        Point::Percent(percent) => format!("{percent} % of its maximum"),
    };
    format!(
        "{}, {}, {point}: {} records/s, p50 {}, p99 {}",
        turn.system,
        turn.promise,
        units::count(turn.achieved),
        units::time(answers.percentile(50.0)),
        units::time(answers.percentile(99.0)),
    )
}
