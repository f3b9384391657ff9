//! This broker's recent traffic and ack latency. Each view of the overview takes one sample.

use std::collections::VecDeque;

use engine::histogram::Counted;
use maud::{Markup, html};
use net::metrics::{ACKS, Metrics};

use super::charts;
use super::view::count;
use crate::units;

/// The shortest time between two samples, in milliseconds.
const STEP_MS: i64 = 1500;
/// How long a sample is kept, in milliseconds.
const AGE_MS_MAX: i64 = 600_000;
/// The time that the histograms cover, in milliseconds.
const WINDOW_MS: i64 = 60_000;

struct Sample {
    at_ms: i64,
    /// Bytes produced, bytes sent, and Produce requests.
    totals: [u64; 3],
    acks: [Counted; 3],
}

/// The samples, the oldest first.
#[derive(Default)]
pub struct Traffic(VecDeque<Sample>);

impl Traffic {
    /// Samples the counters at a time of a monotonic clock, and draws the charts of `broker`.
    pub fn draw(&mut self, metrics: &Metrics, at_ms: i64, broker: i32) -> Markup {
        let acks = metrics.produced();
        self.0.retain(|sample| at_ms - sample.at_ms < AGE_MS_MAX);
        let base = self.0.iter().find(|it| (STEP_MS..=WINDOW_MS).contains(&(at_ms - it.at_ms)));
        let span = base
            .map_or("since its start".into(), |it| format!("last {} s", (at_ms - it.at_ms) / 1000));
        let before = base.map(|it| it.acks.clone()).unwrap_or_default();
        if self.0.back().is_none_or(|last| at_ms - last.at_ms >= STEP_MS) {
            let produced = (0..ACKS.len()).map(|at| metrics.sum(|it| &it.produced_bytes[at])).sum();
            let totals =
                [produced, metrics.sum(|it| &it.bytes_out), acks.iter().map(Counted::count).sum()];
            self.0.push_back(Sample { at_ms, totals, acks: acks.clone() });
        }
        let charts = [
            ("Produced", units::bytes as fn(u64) -> String),
            ("Sent", units::bytes),
            ("Produce requests", count),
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
                        (charts::over_time(&self.rates(at), |rate| unit(rate) + "/s"))
                    }
                }
            }
        }
    }

    fn rates(&self, at: usize) -> Vec<(i64, u64)> {
        let rate = |(old, new): (&Sample, &Sample)| {
            let more = new.totals[at].saturating_sub(old.totals[at]);
            (new.at_ms, more * 1000 / new.at_ms.abs_diff(old.at_ms))
        };
        self.0.iter().zip(self.0.iter().skip(1)).map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_bounded_and_give_rates() {
        let (metrics, mut traffic) = (Metrics::new(1), Traffic::default());
        for second in 0..AGE_MS_MAX / 1000 + 10 {
            metrics.shards[0].sent(700);
            let page = traffic.draw(&metrics, second * 1000, 1).0;
            assert!(second != 100 || page.contains("last 60 s"));
        }
        assert_eq!(traffic.0.len() as i64, AGE_MS_MAX / 2000);
        assert!(traffic.rates(1).iter().all(|it| it.1 == 700));
    }
}
