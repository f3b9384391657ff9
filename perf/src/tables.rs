//! The tables of a run of `perf acks`: the same in the terminal and in the report.

use crate::acks::promise::label;
use crate::bound::{Bracket, offered};
use crate::error::PerfError;
use crate::latency::{Latencies, samples_for};
use crate::recording::{Point, Recording, Turn};
use crate::row;
use crate::summary::{Cell, Spread};
use crate::units;
pub use machines::bounds;

mod batches;
mod machines;
mod systems;
#[cfg(test)]
mod tests;

/// A table. All columns but the first two are numbers.
pub struct Sheet {
    /// The title.
    pub title: String,
    /// Names of its columns.
    pub header: Vec<&'static str>,
    /// Its rows, as long as the header.
    pub rows: Vec<Vec<String>>,
    /// A note on how to read the table.
    pub note: &'static str,
}

/// All tables of a run.
pub fn sheets(run: &Recording, cells: &[Cell<'_>]) -> Result<Vec<Sheet>, PerfError> {
    let mut sheets = Vec::from_iter(systems::layouts(run));
    sheets.extend([maxima(run, cells), equal_rate(run, cells)]);
    sheets.extend(run.p99_bound_nanos.map(|bound| bounded(run, cells, bound)));
    sheets.extend((run.systems.len() > 1).then(|| systems::ratios(run, cells)));
    for sweep in &run.sweeps {
        sheets.push(batches::sheet(run, sweep)?);
    }
    sheets.extend([machines::limits(run, cells), machines::disks(run), machines::network(run)]);
    sheets.extend(systems::states(run));
    sheets.extend(run.turns.iter().any(|turn| !turn.stages.is_empty()).then(|| stages(cells)));
    sheets.extend((!run.kills.is_empty()).then(|| kills(run)));
    sheets.extend((!run.foreign.is_empty()).then(|| foreign(run)));
    sheets.retain(|sheet| !sheet.rows.is_empty());
    Ok(sheets)
}

/// The cell of a system, a promise and a load.
pub fn find<'c, 'r>(
    cells: &'c [Cell<'r>],
    system: &str,
    promise: &str,
    point: Point,
) -> Option<&'c Cell<'r>> {
    let is =
        |cell: &&Cell<'_>| cell.system == system && cell.promise == promise && cell.point == point;
    cells.iter().find(is)
}

/// The rate that was the same for all, in records per second.
pub fn rate_for_all(cells: &[Cell<'_>]) -> f64 {
    let cell = cells.iter().find(|cell| cell.point == Point::Equal);
    cell.and_then(|cell| cell.turns[0].offered).unwrap_or(0.0)
}

fn digits(value: Option<Spread>) -> String {
    value.map_or("–".into(), |spread| units::three_digits(spread.median))
}

fn quotient(dividend: Option<f64>, divisor: Option<f64>) -> String {
    let ratio = dividend.zip(divisor).map(|(dividend, divisor)| dividend / divisor);
    ratio.filter(|ratio| ratio.is_normal()).map_or("–".into(), units::three_digits)
}

/// A device's longest stall, as text.
pub fn stall(nanos: Option<u64>) -> String {
    match nanos {
        None => "–".into(),
        Some(0) => "none".into(),
        Some(nanos) => units::time(nanos),
    }
}

/// A percentile as text: a dash without enough samples.
pub fn time(latencies: &Latencies, percent: f64) -> String {
    latencies.known(percent).map_or("–".into(), units::time)
}

fn maxima(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let per_record = run.load.batch_bytes as f64 / run.load.batch_records as f64;
    let row = |cell: &Cell<'_>| {
        let rate = cell.rate();
        // Converts µs per request to seconds per 10⁹ bytes.
        let per_gb = |micros: f64| micros * 1e3 / run.load.batch_bytes as f64;
        let cost = cell.spread(|turn| turn.broker_micros.map(per_gb));
        row![
            format!("{}{}", label(cell.promise), cell.marks()),
            cell.system,
            units::count(rate.median),
            format!("{}–{}", units::count(rate.min), units::count(rate.max)),
            units::megabytes(rate.median * per_record),
            digits(cost),
            digits(cell.spread(|turn| turn.write_amplification)),
            time(&cell.acknowledged, 50.0),
            time(&cell.acknowledged, 99.0),
            time(&cell.acknowledged, 100.0),
            stall(cell.device_stall()),
        ]
    };
    Sheet {
        title: format!(
            "Peak throughput: {} {}, {} requests of {} in flight on each connection",
            run.load.connections,
            if run.load.workload.is_some() { "producers" } else { "connections" },
            run.load.in_flight,
            units::size(run.load.batch_bytes as u64),
        ),
        header: vec![
            "promise",
            "system",
            "records/s",
            "min–max",
            "MB/s",
            "core-s/GB",
            "write amp.",
            "ack p50",
            "p99",
            "max",
            "device stall",
        ],
        rows: cells.iter().filter(|cell| cell.point == Point::Max).map(row).collect(),
        note: "core-s/GB: the CPU time of all brokers, any consumer's fetches included. write amp.: device bytes per produced \
               byte. device stall: the longest time with I/O in flight and no completion, sampled every 20 ms.",
    }
}

fn equal_rate(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let row = |cell: &Cell<'_>| {
        let p999 = cell.acknowledged.p999().map_or("–".into(), units::time);
        // One turn cannot be resampled.
        let interval = match cell.acknowledged.known(99.0).filter(|_| cell.turns.len() > 1) {
            None => "–".into(),
            Some(_) => format!("{}–{}", units::time(cell.p99.0), units::time(cell.p99.1)),
        };
        row![
            format!("{}{}", label(cell.promise), cell.marks()),
            cell.system,
            digits(cell.broker_micros()),
            digits(cell.spread(|turn| Some(turn.client_micros))),
            digits(cell.spread(|turn| turn.broker_calls)),
            time(&cell.acknowledged, 50.0),
            time(&cell.acknowledged, 99.0),
            interval,
            p999,
            time(&cell.consumed, 50.0),
            time(&cell.consumed, 99.0),
            stall(cell.device_stall()),
        ]
    };
    Sheet {
        title: format!(
            "Fixed rate of {} records/s, {} per request: cost per request, and latency from the intended send time",
            units::count(rate_for_all(cells)),
            run.load.batch_records,
        ),
        header: vec![
            "promise",
            "system",
            "broker µs",
            "client µs",
            "syscalls",
            "ack p50",
            "p99",
            "p99 CI",
            "p99.9",
            "e2e p50",
            "p99",
            "device stall",
        ],
        rows: cells.iter().filter(|cell| cell.point == Point::Equal).map(row).collect(),
        note: "broker µs: CPU time of all brokers per request, io_uring workers and any consumer's fetches included. \
               p99 CI: the 90 % bootstrap interval of p99, from resampling the same turns. A dash stands for a figure that \
               is unknown, or has too few samples: p99 needs 100, and p99.9 needs 10,000.",
    }
}

/// The results of `--p99`.
fn bounded(run: &Recording, cells: &[Cell<'_>], bound: u64) -> Sheet {
    let mut rows = Vec::new();
    for promise in &run.promises {
        for system in &run.systems {
            let Bracket { kept, missed } = Bracket::of(cells, &system.name, &promise.name, bound);
            // A missed rate is expected to saturate.
            let marks =
                missed.or(kept).map(Cell::marks).unwrap_or_default().replace(" SATURATED", "");
            let mut row = row![format!("{}{marks}", label(&promise.name)), system.name];
            for cell in [kept, missed] {
                let figures = cell.map(|cell| {
                    [
                        units::count(offered(cell)),
                        units::count(cell.rate().median),
                        time(cell.latencies(), 99.0),
                    ]
                });
                row.extend(figures.unwrap_or_else(|| ["–"; 3].map(String::from)));
            }
            rows.push(row);
        }
    }
    Sheet {
        title: format!("The highest rate with a p99 within {}", units::time(bound)),
        header: vec![
            "promise",
            "system",
            "kept at records/s",
            "achieved",
            "p99",
            "missed at",
            "achieved",
            "p99",
        ],
        rows,
        note: "A rate is kept if the p99 of all its turns' requests is within the bound, and the middle turn achieved 95 % \
               of it. acks=0 counts until a consumer has the record, so it needs one.",
    }
}

/// Inside of the broker, as it times itself.
fn stages(cells: &[Cell<'_>]) -> Sheet {
    let mut rows = Vec::new();
    let first = cells.iter().find(|cell| !cell.turns[0].stages.is_empty());
    let system = first.map_or("ringbolt", |cell| cell.system);
    for cell in cells.iter().filter(|cell| cell.point == Point::Equal && cell.system == system) {
        for known in &cell.turns[0].stages {
            let of = |turn: &Turn| turn.stages.iter().find(|one| one.stage == known.stage).cloned();
            // Stages also count the warm-up, so the requests have to come from the same histograms.
            let requests =
                |turn: &Turn| Some(turn.stages.iter().find(|one| one.stage == "append")?.count);
            let per_request = |turn: &Turn| Some(of(turn)?.count as f64 / requests(turn)? as f64);
            rows.push(row![
                label(cell.promise),
                known.stage,
                digits(cell.spread(per_request)),
                digits(cell.spread(|turn| of(turn).map(|stage| stage.micros))),
                digits(cell.spread(|turn| {
                    of(turn).filter(|it| it.count >= samples_for(99.0))?.p99_micros
                })),
            ]);
        }
    }
    Sheet {
        title: format!("Latency by stage in {system}, at the fixed rate"),
        header: vec!["promise", "stage", "per request", "mean µs", "p99 µs"],
        rows,
        note: "The broker's own histograms (admin.listener), warm-up included. Several requests share a write of \
               the journal.",
    }
}

fn kills(run: &Recording) -> Sheet {
    let rows = run.kills.iter().map(|kill| {
        let counts = [kill.acknowledged, kill.lost, kill.doubled];
        let mut row = row![label(&kill.promise), kill.system];
        row.extend(counts.map(|count| units::count(count as f64)));
        row
    });
    Sheet {
        title: "After SIGKILL in the middle of the load, and a new start".into(),
        header: vec!["promise", "system", "acknowledged requests", "lost", "doubled"],
        rows: rows.collect(),
        note: "Everything was read back. A power cut is not tried here.",
    }
}

fn foreign(run: &Recording) -> Sheet {
    let rows = run.foreign.iter().map(|said| {
        let rates = [said.produced_per_second, said.consumed_per_second].map(units::count);
        let [produced, consumed] = rates;
        let (p99, trip, slow) =
            (said.produce_p99_ms, said.end_to_end_p50_ms, said.end_to_end_p99_ms);
        row![label(&said.promise), said.system, produced, p99, consumed, trip, slow]
    });
    Sheet {
        title: "What Kafka's own tools say".into(),
        header: vec![
            "promise",
            "system",
            "produced/s",
            "p99 ms",
            "consumed/s",
            "end to end p50 ms",
            "p99 ms",
        ],
        rows: rows.collect(),
        note: "ProducerPerformance, ConsumerPerformance and EndToEndLatency, as they come.",
    }
}
