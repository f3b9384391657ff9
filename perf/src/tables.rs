//! The tables of a run of `perf acks`: the same in the terminal and in the report.

use crate::latency::Latencies;
use crate::recording::{Point, Recording, Turn};
use crate::row;
use crate::summary::{Cell, Spread};
use crate::units;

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
pub fn sheets(run: &Recording, cells: &[Cell<'_>]) -> Vec<Sheet> {
    let mut sheets = vec![maxima(run, cells), equal_rate(run, cells)];
    sheets.extend((run.systems.len() > 1).then(|| ratios(run, cells)));
    sheets.extend(run.turns.iter().any(|turn| !turn.stages.is_empty()).then(|| stages(cells)));
    sheets.extend((!run.kills.is_empty()).then(|| kills(run)));
    sheets.extend((!run.foreign.is_empty()).then(|| foreign(run)));
    sheets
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

fn time(latencies: &Latencies, percent: f64) -> String {
    match latencies.count() {
        0 => "–".into(),
        _ => units::time(latencies.percentile(percent)),
    }
}

fn maxima(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let per_record = run.load.batch_bytes as f64 / run.load.batch_records as f64;
    let row = |cell: &Cell<'_>| {
        let rate = cell.rate();
        // Converts µs per request to seconds per 10⁹ bytes.
        let per_gb = |micros: f64| micros * 1e3 / run.load.batch_bytes as f64;
        let cost = cell.spread(|turn| turn.broker_micros.map(per_gb));
        row![
            cell.promise,
            cell.system,
            units::count(rate.median),
            format!("{}–{}", units::count(rate.min), units::count(rate.max)),
            units::megabytes(rate.median * per_record),
            digits(cost),
            time(&cell.acknowledged, 50.0),
            time(&cell.acknowledged, 99.0),
            time(&cell.acknowledged, 100.0),
        ]
    };
    Sheet {
        title: format!(
            "As fast as answers come: {} connections, {} requests of {} in flight on each",
            run.load.connections,
            run.load.in_flight,
            units::size(run.load.batch_bytes as u64),
        ),
        header: vec![
            "promise",
            "system",
            "records/s",
            "least–most",
            "MB/s",
            "core-s/GB",
            "sent → ack p50",
            "p99",
            "longest",
        ],
        rows: cells.iter().filter(|cell| cell.point == Point::Max).map(row).collect(),
        note: "core-s/GB is processor time of the broker, with the fetches of one consumer along.",
    }
}

fn equal_rate(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let row = |cell: &Cell<'_>| {
        let p999 = if cell.acknowledged.count() < 10_000 {
            "–".into()
        } else {
            time(&cell.acknowledged, 99.9)
        };
        let interval = match cell.acknowledged.count() {
            0 => "–".into(),
            _ => format!("{}–{}", units::time(cell.p99.0), units::time(cell.p99.1)),
        };
        let mark = if cell.saturated() { " SATURATED" } else { "" };
        row![
            format!("{}{mark}", cell.promise),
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
        ]
    };
    Sheet {
        title: format!(
            "At {} records/s each, {} to a request: cost of a request, and latency from when it was due",
            units::count(rate_for_all(cells)),
            run.load.batch_records,
        ),
        header: vec![
            "promise",
            "system",
            "broker µs",
            "client µs",
            "calls",
            "ack p50",
            "p99",
            "from–to",
            "p99.9",
            "read p50",
            "p99",
        ],
        rows: cells.iter().filter(|cell| cell.point == Point::Equal).map(row).collect(),
        note: "broker µs: processor time of the broker for a request, its consumer's fetches included. \
               from–to: the 90 % bootstrap interval of p99, from resampling the same turns.",
    }
}

/// How many times better the first system is than each other.
fn ratios(run: &Recording, cells: &[Cell<'_>]) -> Sheet {
    let (first, others) = run.systems.split_first().expect("a run has a system");
    let mut rows = Vec::new();
    for promise in &run.promises {
        for other in others {
            let pair = |point| {
                let cell = |system: &str| find(cells, system, &promise.name, point);
                Some((cell(&first.name)?, cell(&other.name)?))
            };
            let ratio = |point, of: &dyn Fn(&Cell<'_>) -> f64, more: bool| {
                let (ours, theirs) = pair(point)?;
                let (ours, theirs) = (of(ours), of(theirs));
                let ratio = if more { ours / theirs } else { theirs / ours };
                (ratio.is_finite() && ratio > 0.0).then(|| units::three_digits(ratio))
            };
            let cpu = |cell: &Cell<'_>| cell.broker_micros().map_or(0.0, |cost| cost.median);
            let tail =
                |of: fn(&Latencies) -> u64| move |cell: &Cell<'_>| of(&cell.acknowledged) as f64;
            let consumed = |cell: &Cell<'_>| cell.consumed.percentile(99.0) as f64;
            let cells = [
                ratio(Point::Max, &|cell| cell.rate().median, true),
                ratio(Point::Max, &cpu, false),
                ratio(Point::Max, &tail(Latencies::max), false),
                ratio(Point::Equal, &cpu, false),
                ratio(Point::Equal, &tail(|all| all.percentile(50.0)), false),
                ratio(Point::Equal, &tail(|all| all.percentile(99.0)), false),
                ratio(Point::Equal, &consumed, false),
            ];
            let mut row = row![promise.name, other.name];
            row.extend(cells.map(|cell| cell.unwrap_or("–".into())));
            rows.push(row);
        }
    }
    Sheet {
        title: format!("How many times better {} is; below 1 it is behind", first.name),
        header: vec![
            "promise",
            "than",
            "max: records/s",
            "processor time",
            "longest wait",
            "equal rate: processor time",
            "ack p50",
            "ack p99",
            "consumed p99",
        ],
        rows,
        note: "Ratios of the figures above, all from this run.",
    }
}

/// Inside of the broker, as it times itself.
fn stages(cells: &[Cell<'_>]) -> Sheet {
    let mut rows = Vec::new();
    for cell in cells.iter().filter(|cell| cell.point == Point::Equal) {
        for known in &cell.turns[0].stages {
            let of = |turn: &Turn| turn.stages.iter().find(|one| one.stage == known.stage).cloned();
            // Stages also count the warm-up, so the requests have to come from the same histograms.
            let requests =
                |turn: &Turn| Some(turn.stages.iter().find(|one| one.stage == "append")?.count);
            let per_request = |turn: &Turn| Some(of(turn)?.count as f64 / requests(turn)? as f64);
            rows.push(row![
                cell.promise,
                known.stage,
                digits(cell.spread(per_request)),
                digits(cell.spread(|turn| of(turn).map(|stage| stage.micros))),
                digits(cell.spread(|turn| of(turn)?.p99_micros)),
            ]);
        }
    }
    Sheet {
        title: "Where the time goes inside of Ringbolt, at the equal rate".into(),
        header: vec!["promise", "stage", "for each request", "µs on average", "99 % take at most"],
        rows,
        note: "The broker's own histograms (admin.listener), warm-up included. Several requests share a write of \
               the journal.",
    }
}

fn kills(run: &Recording) -> Sheet {
    let rows = run.kills.iter().map(|kill| {
        let counts = [kill.acknowledged, kill.lost, kill.doubled];
        let mut row = row![kill.promise, kill.system];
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
        row![said.promise, said.system, produced, p99, consumed, trip, slow]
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
