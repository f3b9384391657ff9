//! The byte rates of all brokers together, in the last hour.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use client::admin::{Admin, Target};
use config::units::plural;
use coordinator::cluster::features::TIER_VERSION;
use maud::{Markup, html};
use net::process::Node;

use super::{TIMEOUT, charts};
use crate::cli::output::list;
use crate::lag::SPAN_MS;

/// The time between two samples.
const STEP: Duration = Duration::from_secs(5);

/// A broker's bytes from producers and to consumers, and the time of that reading in milliseconds.
type Reading = (i64, [u64; 2]);

/// The rates so far.
#[derive(Default)]
pub(super) struct ClusterTraffic {
    last: BTreeMap<i32, Reading>,
    /// Both rates in hundredths per second, the oldest first.
    rates: VecDeque<Reading>,
    /// The brokers that are part of the newest rates, and the live ones that are not.
    counted: usize,
    missing: Vec<i32>,
}

/// Starts the thread that samples, with or without visitors. It ends when the result is dropped.
pub(super) fn record(node: &Arc<Node>, started: Instant) -> Arc<Mutex<ClusterTraffic>> {
    let traffic = Arc::new(Mutex::new(ClusterTraffic::default()));
    let (weak, node) = (Arc::downgrade(&traffic), node.clone());
    let sample = move || {
        let mut admin = None;
        while let Some(traffic) = weak.upgrade() {
            let readings = read(&node, &mut admin, started);
            traffic.lock().unwrap_or_else(PoisonError::into_inner).add(readings, millis(started));
            thread::sleep(STEP);
        }
    };
    if let Err(error) = thread::Builder::new().name("cluster-traffic".into()).spawn(sample) {
        tracing::warn!(%error, "the console's charts of the cluster stay empty");
    }
    traffic
}

fn millis(since: Instant) -> i64 {
    since.elapsed().as_millis() as i64
}

/// Asks each live broker, with the node's own rights.
fn read(
    node: &Node,
    admin: &mut Option<Admin>,
    started: Instant,
) -> BTreeMap<i32, Option<Reading>> {
    let (image, me) = (node.metrics.image(), node.config.node_id);
    let is_serving = image.broker(me).is_some_and(|it| !it.fenced);
    let mut readings = BTreeMap::new();
    for broker in image.brokers().filter(|it| !it.fenced) {
        let bytes = if broker.id == me {
            Some(node.metrics.client_bytes())
        } else if is_serving && broker.features.contains_key(TIER_VERSION) {
            // A release without that feature would close the connection.
            ask(node, admin, broker.id.0)
        } else {
            None
        };
        readings.insert(broker.id.0, bytes.map(|bytes| (millis(started), bytes)));
    }
    readings
}

fn ask(node: &Node, kept: &mut Option<Admin>, broker: i32) -> Option<[u64; 2]> {
    if kept.is_none() {
        let target = Target { timeout: TIMEOUT, ..crate::own_target::of_node(node).ok()? };
        *kept = Some(Admin::new(Target { client_id: "ringbolt-console".into(), ..target }));
    }
    let admin = kept.as_mut()?;
    // The broker may be new, or have another address by now.
    let bytes = admin.client_bytes(broker);
    bytes.or_else(|_| admin.metadata(Some(&[])).and_then(|_| admin.client_bytes(broker))).ok()?
}

impl ClusterTraffic {
    fn add(&mut self, readings: BTreeMap<i32, Option<Reading>>, at_ms: i64) {
        let rates_of = |id: &i32, now: Option<Reading>| {
            let ((then_ms, before), (now_ms, after)) = (*self.last.get(id)?, now?);
            // The counts of a broker that has restarted are lower.
            let rate = |at: usize| {
                Some(
                    after[at].checked_sub(before[at])?.saturating_mul(100_000)
                        / now_ms.abs_diff(then_ms).max(1),
                )
            };
            Some([rate(0)?, rate(1)?])
        };
        let rates = Vec::from_iter(readings.iter().map(|(id, now)| (*id, rates_of(id, *now))));
        self.missing = rates.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        self.counted = rates.len() - self.missing.len();
        self.rates.retain(|(then_ms, _)| at_ms - then_ms <= SPAN_MS);
        if self.counted > 0 {
            let sum = |at: usize| {
                rates.iter().filter_map(|it| Some(it.1?[at])).fold(0, u64::saturating_add)
            };
            self.rates.push_back((at_ms, [sum(0), sum(1)]));
        }
        self.last = readings.into_iter().filter_map(|(id, it)| Some((id, it?))).collect();
    }

    /// The two charts.
    pub(super) fn draw(&self) -> Markup {
        let whose = match &self.missing[..] {
            _ if self.counted == 0 => String::new(),
            [] => format!("whole cluster · {}", plural(self.counted, "broker")),
            some => format!("{} · without {}", plural(self.counted, "broker"), list(some)),
        };
        html! {
            .columns.halves {
                @for (at, name) in ["From producers", "To consumers"].into_iter().enumerate() {
                    @let points = Vec::from_iter(self.rates.iter().map(|(ms, rates)| (*ms, rates[at])));
                    section { h2 { (name) small { (whose) } } (charts::over_time(&points, charts::byte_rate)) }
                }
            }
        }
    }
}

#[test]
fn the_rates_add_up_and_name_the_brokers_that_they_lack() {
    let mut traffic = ClusterTraffic::default();
    let mut add = |at_ms: i64, counts: [Option<u64>; 3]| {
        let readings = counts.map(|bytes| bytes.map(|bytes| (at_ms, [bytes, 2 * bytes])));
        traffic.add((1..).zip(readings).collect(), at_ms);
        (traffic.rates.back().map(|it| it.1.map(|rate| rate / 100)), traffic.missing.clone())
    };
    assert_eq!(add(0, [Some(7); 3]), (None, vec![1, 2, 3]));
    assert_eq!(add(2_000, [Some(207), Some(407), Some(7)]), (Some([300, 600]), vec![]));
    assert_eq!(add(3_000, [Some(307), Some(5), None]), (Some([100, 200]), vec![2, 3]));
    assert!(traffic.draw().0.contains("1 broker · without 2,3"));
}
