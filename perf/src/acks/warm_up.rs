//! Warms a system up until its cost per request has settled.
//!
//! A flat cost is not enough for a JVM: short of CPU, it stays equally slow for minutes while its
//! compile queue drains. So its JIT compiler threads must also be nearly idle.

use std::time::{Duration, Instant};

use super::promise::Promise;
use super::turns::Bench;
use crate::error::PerfError;
use crate::latency::median;
use crate::machine;
use crate::produce::{Acks, LoadArgs};
use crate::recording::{WarmUp, WarmUpStep};
use crate::units::Rate;

/// The cost has settled when it fell by less than this from one window of steps to the next.
const DECLINE_MAX: f64 = 0.05;
/// The JIT compiler's share of a warm broker's CPU time. New topics and connections keep it above 0.
const JIT_SHARE_MAX: f64 = 0.1;
/// Steps in a window for a JVM, which improves in bursts that are seconds apart.
const JVM_WINDOW: usize = 4;
/// Native code only has to fill its buffers and caches.
const NATIVE_WINDOW: usize = 2;

/// Loads `system` with every promise, and then until it has settled or `timeout` has passed. The
/// cost is taken at `rate` records per second, or at half of the peak if that is less.
pub fn run(
    bench: &Bench,
    system: usize,
    rate: f64,
    timeout: Duration,
) -> Result<WarmUp, PerfError> {
    let begun = Instant::now();
    let is_jvm = is_jvm(bench, system);
    let seconds = Duration::from_millis(if is_jvm { 1_000 } else { 250 });
    let load = LoadArgs { seconds, warm_up: seconds / 5, ..bench.load.clone() };
    let peak = |promise: &Promise| {
        let short = LoadArgs { seconds: Duration::from_millis(300), ..load.clone() };
        let requests = bench.drive(&short, system, promise, Rate::Max)?.rate();
        Ok::<f64, PerfError>(requests * load.batch as f64)
    };
    let reference = reference(bench);
    let others = bench.promises.iter().filter(|promise| promise.name != reference.name);
    others.clone().try_for_each(|promise| peak(promise).map(drop))?;
    let mut others = others.cycle();
    let mut fastest = peak(reference)?;
    let mut steps = Vec::new();
    while !has_settled(&steps, is_jvm) && begun.elapsed() < timeout {
        if is_jvm {
            // Methods are compiled by their count of calls, which small requests raise fastest.
            let small = LoadArgs { batch: 1, ..load.clone() };
            bench.drive(&small, system, reference, Rate::Max)?;
            match steps.len() % 2 {
                0 => fastest = fastest.max(peak(reference)?),
                _ => _ = peak(others.next().unwrap_or(reference))?,
            }
        }
        // However low the rate, a step needs a few requests.
        let rate = rate.min(fastest / 2.0).max(20.0 * load.batch as f64);
        steps.push(step(bench, &load, system, Rate::PerSecond(rate))?);
    }
    Ok(WarmUp {
        seconds: begun.elapsed().as_secs_f64(),
        settled: has_settled(&steps, is_jvm),
        steps,
    })
}

/// Loads `system` at `rate` for the `time` that a workload asks for, in as many steps as tell whether a JVM has settled.
pub fn run_for(
    bench: &Bench,
    system: usize,
    rate: Rate,
    time: Duration,
) -> Result<WarmUp, PerfError> {
    let count = 2 * JVM_WINDOW;
    let load =
        LoadArgs { seconds: time / count as u32, warm_up: Duration::ZERO, ..bench.load.clone() };
    let steps =
        (0..if time.is_zero() { 0 } else { count }).map(|_| step(bench, &load, system, rate));
    let steps = steps.collect::<Result<Vec<_>, _>>()?;
    Ok(WarmUp {
        seconds: time.as_secs_f64(),
        settled: has_settled(&steps, is_jvm(bench, system)),
        steps,
    })
}

fn is_jvm(bench: &Bench, system: usize) -> bool {
    match bench.systems[system].pids() {
        // A cluster whose processes are out of sight may be Kafka.
        [] => !bench.recording.systems[system].layout.as_ref().is_some_and(|it| it.is_ringbolt),
        pids => machine::jit_cpu(pids).is_some(),
    }
}

/// The promise of the steps. Without flushes a step depends least on the device.
fn reference(bench: &Bench) -> &Promise {
    let weakest = bench.promises.iter().min_by_key(|it| (it.acks == Acks::None, it.flushed()));
    weakest.expect("there is a promise")
}

fn step(
    bench: &Bench,
    load: &LoadArgs,
    system: usize,
    rate: Rate,
) -> Result<WarmUpStep, PerfError> {
    let outcome = bench.drive(load, system, reference(bench), rate)?.outcome;
    let micros = match outcome.cost.cpu {
        Some(cpu) => cpu.as_secs_f64() * 1e6 / outcome.done.max(1) as f64,
        None => outcome.timings.service.percentile(50.0) as f64 / 1e3,
    };
    Ok(WarmUpStep { micros, jit_share: outcome.cost.jit_share() })
}

fn has_settled(steps: &[WarmUpStep], is_jvm: bool) -> bool {
    let mut windows = steps.rchunks_exact(if is_jvm { JVM_WINDOW } else { NATIVE_WINDOW });
    let (Some(last), Some(previous)) = (windows.next(), windows.next()) else { return false };
    let cost = |steps: &[WarmUpStep]| median(&Vec::from_iter(steps.iter().map(|it| it.micros)));
    let jit_share = median(&Vec::from_iter(last.iter().filter_map(|step| step.jit_share)));
    cost(last) >= cost(previous) * (1.0 - DECLINE_MAX) && jit_share <= JIT_SHARE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled(costs: &[u32], jit_share: Option<f64>) -> bool {
        let step = |&cost: &u32| WarmUpStep { micros: cost.into(), jit_share };
        has_settled(&Vec::from_iter(costs.iter().map(step)), jit_share.is_some())
    }

    #[test]
    fn a_cost_that_still_falls_has_not_settled() {
        assert!(!settled(&[900, 880, 860, 840, 820, 800, 780, 760], Some(0.0)));
        assert!(settled(&[3_000, 660, 640, 990, 650, 655, 630, 645, 650], Some(0.02)));
        assert!(settled(&[200; 4], None) && !settled(&[200; 3], None));
    }

    #[test]
    fn a_jvm_that_still_compiles_has_not_settled_however_flat_its_cost() {
        assert!(!settled(&[25_000; 20], Some(0.4)));
        assert!(!settled(&[650; 7], Some(0.0)));
    }
}
