//! This broker's traffic in the last hour, and its ack latency in the last minute.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use engine::histogram::Counted;
use maud::{Markup, html};
use net::metrics::{ACKS, Metrics};
use net::process::Node;

use super::charts;
use super::view::count;
use crate::lag::{self, SPAN_MS};

/// The time between two samples. An hour then has about as many points as a chart has pixels.
const STEP: Duration = Duration::from_secs(5);
/// The time that the histograms cover, in milliseconds.
const WINDOW_MS: i64 = 60_000;

struct Sample {
    at_ms: i64,
    /// Bytes produced, bytes sent, and Produce requests.
    totals: [u64; 3],
}

/// The samples, the oldest first. Times are milliseconds of a monotonic clock.
#[derive(Default)]
pub(super) struct Traffic {
    samples: VecDeque<Sample>,
    latencies: VecDeque<(i64, [Counted; 3])>,
}

/// Starts the thread that samples, with or without visitors. It ends when the result is dropped.
pub(super) fn record(node: &Arc<Node>, started: Instant) -> Arc<Mutex<Traffic>> {
    let traffic = Arc::new(Mutex::new(Traffic::default()));
    let weak = Arc::downgrade(&traffic);
    let node = node.clone();
    let spawned = thread::Builder::new().name("traffic".into()).spawn(move || {
        while let Some(traffic) = weak.upgrade() {
            let at_ms = started.elapsed().as_millis() as i64;
            traffic.lock().unwrap_or_else(PoisonError::into_inner).sample(&node.metrics, at_ms);
            thread::sleep(STEP);
            lag::record(&node);
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "the console's charts stay empty");
    }
    traffic
}

impl Traffic {
    fn sample(&mut self, metrics: &Metrics, at_ms: i64) {
        let acks = metrics.produced();
        let produced = (0..ACKS.len()).map(|at| metrics.sum(|it| &it.produced_bytes[at])).sum();
        let requests = acks.iter().map(Counted::count).sum();
        let totals = [produced, metrics.sum(|it| &it.bytes_out), requests];
        self.samples.retain(|it| at_ms - it.at_ms <= SPAN_MS);
        self.samples.push_back(Sample { at_ms, totals });
        self.latencies.retain(|(then, _)| at_ms - then < WINDOW_MS);
        self.latencies.push_back((at_ms, acks));
    }

    /// The charts of `broker`.
    pub(super) fn draw(&self, metrics: &Metrics, at_ms: i64, broker: i32) -> Markup {
        let acks = metrics.produced();
        let (since_ms, before) = self.latencies.front().cloned().unwrap_or_default();
        let span = format!("last {} s", (at_ms - since_ms) / 1000);
        let charts = [
            ("Produced", charts::byte_rate as fn(u64) -> String),
            ("Sent", charts::byte_rate),
            ("Produce requests", charts::count_rate),
        ];
        html! {
            .columns {
                @for ((name, now), before) in ACKS.iter().zip(&acks).zip(&before) {
                    @let counts = std::array::from_fn(|at| now.counts[at].saturating_sub(before.counts[at]));
                    section {
                        h2 {
                            "Latency, acks=" (name)
                            small { "broker " (broker) " · " (span) " · " (count(counts.iter().sum::<u64>())) " requests" }
                        }
                        (charts::histogram(&counts))
                    }
                }
            }
            .columns {
                @for (at, (name, unit)) in charts.into_iter().enumerate() {
                    section {
                        h2 { (name) small { "broker " (broker) } }
                        (charts::over_time(&self.rates(at), unit))
                    }
                }
            }
        }
    }

    /// In hundredths per second.
    fn rates(&self, at: usize) -> Vec<(i64, u64)> {
        let rate = |(old, new): (&Sample, &Sample)| {
            let more = new.totals[at].saturating_sub(old.totals[at]);
            (new.at_ms, more * 100 * 1000 / new.at_ms.abs_diff(old.at_ms))
        };
        self.samples.iter().zip(self.samples.iter().skip(1)).map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_view_has_the_last_hour() {
        let (metrics, mut traffic) = (Metrics::new(1), Traffic::default());
        for second in (0..=7200).step_by(5) {
            metrics.shards[0].sent(3500);
            traffic.sample(&metrics, second * 1000);
        }
        assert!(traffic.draw(&metrics, 7_205_000, 1).0.contains("last 60 s"));
        assert_eq!(traffic.rates(1).len(), 720);
        assert!(traffic.rates(1).iter().all(|it| it.1 == 700 * 100));
    }
}
