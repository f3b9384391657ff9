//! Recordings with chosen figures, for the tests of all that is computed from one.

use serde_json::{from_value, json};

use super::{Point, PromiseFacts, Recording, SystemFacts, Turn};
use crate::histogram::Encoded;
use crate::latency::Latencies;

/// A turn at the peak.
pub fn peak(system: &str, promise: &str, achieved: f64) -> Turn {
    let turn = json!({
        "system": system, "promise": promise, "point": "max", "achieved": achieved, "requests": 1000,
        "broker_micros": 10.0, "client_micros": 5.0, "seconds": [], "foreign": 0.0, "stolen": 0.0,
    });
    from_value(turn).expect("a turn")
}

/// A turn at a fixed 1,000 records/s, with this median and p99 in ms.
pub fn fixed(system: &str, promise: &str, median: f64, p99: f64) -> Turn {
    let mut latencies = Latencies::new();
    (0..1_000).for_each(|n| latencies.record((if n < 950 { median } else { p99 } * 1e6) as u64));
    let acknowledged = Some(Encoded::new(&latencies));
    Turn { point: Point::Equal, offered: Some(1e3), acknowledged, ..peak(system, promise, 1e3) }
}

/// A turn of the search for a bound, at `rate` records/s and with this p99 in ms.
pub fn tried(system: &str, promise: &str, rate: u64, p99: f64) -> Turn {
    let (point, achieved) = (Point::Rate(rate), rate as f64);
    Turn { point, offered: Some(achieved), achieved, ..fixed(system, promise, p99 / 2.0, p99) }
}

/// A run with these turns, and the systems and promises that they name.
pub fn run(turns: impl IntoIterator<Item = Turn>) -> Recording {
    let empty = json!({
        "schema": 1, "began": 0, "machine": [], "kills": [], "foreign": [], "systems": [], "promises": [], "turns": [],
        "load": {
            "record_bytes": 1000, "batch_records": 10, "batch_bytes": 10_000, "connections": 4,
            "partitions": 6, "in_flight": 5, "replicas": 1,
        },
    });
    let mut run: Recording = from_value(empty).expect("a run");
    for turn in turns {
        if run.systems.iter().all(|it| it.name != turn.system) {
            run.systems.push(SystemFacts { name: turn.system.clone(), ..SystemFacts::default() });
        }
        if run.promises.iter().all(|it| it.name != turn.promise) {
            let (settings, survives) = Default::default();
            run.promises.push(PromiseFacts { name: turn.promise.clone(), settings, survives });
        }
        run.turns.push(turn);
    }
    run
}
