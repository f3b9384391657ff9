//! Producers that write on a schedule beside a disturbance. They follow the leader, and their latency counts from when a
//! write was due.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use super::retry::Writer;
use crate::error::PerfError;
use crate::latency::Latencies;
use crate::schedule::{Arrivals, Schedule};

/// The phases, as the producers are told.
const CALM: u8 = 0;
const DISTURBED: u8 = 1;
const OVER: u8 = 2;

/// Lets `writers` share `rate` writes per second: for a `calm` time, and then beside `disturb`. Returns the latencies of
/// both phases.
pub fn beside(
    writers: Vec<Writer>,
    rate: f64,
    calm: Duration,
    disturb: impl FnOnce() -> Result<(), PerfError>,
) -> Result<(Latencies, Latencies), PerfError> {
    let (phase, count) = (&AtomicU8::new(CALM), writers.len());
    thread::scope(|scope| {
        let (connecting, all_connected) = mpsc::channel();
        let begin = move |(number, writer)| {
            let schedule = Schedule::new(Arrivals::Poisson, rate, number, count, 1);
            let connecting = connecting.clone();
            scope.spawn(move || write(writer, schedule, connecting, phase))
        };
        let producers = Vec::from_iter(writers.into_iter().enumerate().map(begin));
        // This ends when the last sender is dropped.
        let _ = all_connected.recv();
        thread::sleep(calm);
        phase.store(DISTURBED, Ordering::Release);
        let outcome = disturb();
        phase.store(OVER, Ordering::Release);
        let mut all = (Latencies::new(), Latencies::new());
        for producer in producers {
            let (calm, disturbed) = producer.join().expect("no producer panics")?;
            all.0.merge(&calm);
            all.1.merge(&disturbed);
        }
        outcome.map(|()| all)
    })
}

/// Writes on its schedule; what is late stays late. Latencies by the phase in which a write began.
fn write(
    mut writer: Writer,
    schedule: Schedule,
    connecting: Sender<()>,
    phase: &AtomicU8,
) -> Result<(Latencies, Latencies), PerfError> {
    let (mut calm, mut disturbed) = (Latencies::new(), Latencies::new());
    // Connections are made before anything counts.
    writer.write()?;
    drop(connecting);
    let begun = Instant::now();
    for due in schedule {
        let due = begun + Duration::from_nanos(due);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let now = phase.load(Ordering::Acquire);
        if now == OVER {
            break;
        }
        writer.write()?;
        let latencies = if now == CALM { &mut calm } else { &mut disturbed };
        latencies.record(due.elapsed().as_nanos() as u64);
    }
    Ok((calm, disturbed))
}
