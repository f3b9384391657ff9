//! Times the jobs of one system.

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use crate::acks::system::System;
use crate::cluster::retry::Writer;
use crate::cluster::witnesses;
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::machine;
use crate::topic::Topic;

/// A system is quiet when each of its nodes uses less than a part of a core for so long …
const QUIET_FOR: Duration = Duration::from_millis(300);
const QUIET_PART: u32 = 20;
/// … or after this time.
const SETTLING_MAX: Duration = Duration::from_secs(10);
/// The writes per second of all producers beside a job.
const WITNESS_RATE: f64 = 300.0;

/// A system and the results of its jobs, in their order.
pub struct Stopwatch {
    pub system: System,
    pub results: Vec<Timed>,
}

/// One run of a job.
pub struct Timed {
    pub job: String,
    pub cpu: Duration,
    pub wall: Duration,
    /// The latencies of the producers beside it.
    pub beside: Option<Latencies>,
}

/// The CPU time of a system up to a moment.
struct Reading {
    pids: Vec<u32>,
    /// With that of all processes that have ended.
    all: Duration,
    compiling: Duration,
}

impl Reading {
    fn of(system: &System) -> Reading {
        let ended = getrusage(UsageWho::RUSAGE_CHILDREN).expect("Linux has these counters");
        let ended = (ended.user_time() + ended.system_time()).num_microseconds();
        let pids = system.pids().to_vec();
        let running: Duration = pids.iter().filter_map(|pid| machine::process_cpu(*pid).ok()).sum();
        let compiling = machine::jit_cpu(&pids).unwrap_or_default();
        Reading { pids, all: running + Duration::from_micros(ended.unsigned_abs()), compiling }
    }

    fn since(&self, before: &Reading) -> Duration {
        let compiling = self.compiling.saturating_sub(before.compiling);
        let left_out = if self.pids == before.pids { compiling } else { Duration::ZERO };
        self.all.saturating_sub(before.all).saturating_sub(left_out)
    }
}

impl Stopwatch {
    pub fn new(system: System) -> Stopwatch {
        Stopwatch { system, results: Vec::new() }
    }

    /// Times `work`, and the work that it leaves to the background.
    pub fn time<T>(
        &mut self,
        job: String,
        work: impl FnOnce(&mut System) -> Result<T, PerfError>,
    ) -> Result<T, PerfError> {
        self.settle();
        let (before, begun) = (Reading::of(&self.system), Instant::now());
        let done = work(&mut self.system)?;
        let wall = begun.elapsed();
        let cpu = self.settle().since(&before);
        self.results.push(Timed { job, cpu, wall, beside: None });
        Ok(done)
    }

    /// The same while a producer writes to each partition of `topic`. Its requests count in the CPU time.
    pub fn time_beside(
        &mut self,
        topic: &Topic,
        job: String,
        work: impl FnOnce(&mut System) -> Result<(), PerfError>,
    ) -> Result<(), PerfError> {
        let addresses = Vec::from_iter((1..).zip(self.system.addresses().iter().cloned()));
        let writer = |partition| Writer::among(addresses.clone(), topic, partition as i32, 1);
        let writers = (0..topic.leaders.len()).map(writer).collect();
        let (_, disturbed) = self.time(job, |system| {
            witnesses::beside(writers, WITNESS_RATE, Duration::ZERO, || work(system))
        })?;
        self.results.last_mut().expect("it was timed").beside = Some(disturbed);
        Ok(())
    }

    /// Waits until the system is quiet, and returns the reading from which on it was.
    fn settle(&self) -> Reading {
        let (begun, mut before) = (Instant::now(), Reading::of(&self.system));
        loop {
            thread::sleep(QUIET_FOR);
            let now = Reading::of(&self.system);
            let is_quiet = now.since(&before) < QUIET_FOR / QUIET_PART * now.pids.len() as u32;
            if is_quiet || begun.elapsed() > SETTLING_MAX {
                return before;
            }
            before = now;
        }
    }
}
