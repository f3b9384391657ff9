//! `report.html`: one page that needs nothing else, in light and dark, on a phone and on paper.

use chrono::DateTime;
use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::error::PerfError;
use crate::latency::{Latencies, Second, median};
use crate::recording::{Point, Recording, Sweep, Turn};
use crate::summary::{Cell, STOLEN_MAX, batch_cells, cells, device_limit};
use crate::tables::{Sheet, find, rate_for_all, sheets};
use crate::units;
use chart::{Axis, Chart, Line};

pub mod chart;

/// The page's style, except for its charts.
pub const STYLE: &str = include_str!("page/style.css");
/// The charts' style, in the page and in their own files.
pub const CHART_STYLE: &str = include_str!("page/chart.css");
/// Percentiles at which a curve has a point: 1 in so many requests is slower.
const ODDS: [f64; 15] =
    [1.0, 1.25, 1.6, 2.0, 3.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1e3, 3e3, 1e4];
/// Samples that a point of a curve needs beyond it.
const BEYOND_MIN: f64 = 10.0;

/// The page for a run.
pub fn render(run: &Recording) -> Result<String, PerfError> {
    let cells = cells(run)?;
    let sheets = sheets(run, &cells)?;
    let names: Vec<&str> = run.systems.iter().map(|system| system.name.as_str()).collect();
    let title = format!("Produce throughput, latency and CPU time: {}", names.join(" and "));
    let (foreign, stolen) = disturbance(run);
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(CHART_STYLE)) (PreEscaped(STYLE)) }
            }
            body {
                header {
                    h1 { (title) }
                    p { (run.about("machine")) " · " (date(run.began)) " UTC" }
                    (legend(&panels(run)[0]))
                }
                main {
                    @for name in names.iter().filter(|name| !run.is_warm(name)) {
                        p.warning {
                            (name) " was not warm: its cost per request had not settled. Its figures may \
                            understate it, and no ratio is shown."
                        }
                    }
                    (costs(run, &cells))
                    @for sweep in &run.sweeps { (throughput(run, sweep)?) }
                    (drawn(
                        "Write and end-to-end latency",
                        &format!(
                            "At {} records/s, from the moment at which a request was due until it was acknowledged, \
                             and until a consumer had it. Right of 99 % is the slowest hundredth. Lower is better.",
                            units::count(rate_for_all(&cells)),
                        ),
                        &percentile_curves(run, &cells),
                    ))
                    (drawn(
                        "Latency against throughput",
                        "p99 at steps of each system's peak throughput. Further right and lower is better.",
                        &load_curves(run, &cells),
                    ))
                    (drawn(
                        "Second by second",
                        "The max latency of each second at the fixed rate, in the order of the turns.",
                        &series(run),
                    ))
                    @for sheet in &sheets { (table(sheet)) }
                    (conditions(run, foreign, stolen))
                }
            }
        }
    };
    Ok(markup.into_string())
}

/// The charts as files of their own, with their names.
pub fn plots(run: &Recording) -> Result<Vec<(String, String)>, PerfError> {
    let cells = cells(run)?;
    let mut plots = Vec::new();
    for charts in [percentile_curves(run, &cells), load_curves(run, &cells)] {
        for chart in charts {
            let name = chart.title.replace(": ", "-").replace([' ', '=', ':', '/'], "-");
            plots.push((format!("{name}.svg"), chart.file(CHART_STYLE)));
        }
    }
    Ok(plots)
}

/// A section with charts; nothing without any.
pub fn drawn(title: &str, words: &str, charts: &[Chart]) -> Markup {
    if charts.is_empty() {
        return html! {};
    }
    html! {
        section {
            h2 { (title) }
            p { (words) }
            div.charts { @for chart in charts { (chart.svg()) } }
        }
    }
}

fn legend(panel: &Panel<'_>) -> Markup {
    html! {
        ul.legend {
            @for (number, (name, ..)) in panel.lines.iter().enumerate() {
                li { span class=(format!("key s{}", number % chart::COLORS)) {} (name) }
            }
        }
    }
}

/// Bars of processor time: the figure that noise touches least.
fn costs(run: &Recording, cells: &[Cell<'_>]) -> Markup {
    let cost = |cell: &Cell<'_>| cell.broker_micros().map(|cost| cost.median);
    let equal = || cells.iter().filter(|cell| cell.point == Point::Equal);
    let most = equal().filter_map(cost).fold(0.0, f64::max);
    if most == 0.0 {
        return html! {};
    }
    html! {
        section {
            h2 { "Broker CPU time per request" }
            p {
                "µs for " (run.load.batch_records) " records of " (units::size(run.load.record_bytes as u64))
                ", at " (units::count(rate_for_all(cells))) " records/s, a consumer's fetches included. Shorter is \
                 better."
            }
            div.bars {
                @for panel in panels(run) {
                    h3 { (panel.title) }
                    @for (number, (name, system, promise)) in panel.lines.iter().enumerate() {
                        @if let Some(cost) = find(cells, system, promise, Point::Equal).and_then(cost) {
                            (bar(Some(number), cost / most, &units::three_digits(cost), name))
                        }
                    }
                }
            }
        }
    }
}

/// Bars of peak throughput by batch size, and of the device's own limit.
fn throughput(run: &Recording, sweep: &Sweep) -> Result<Markup, PerfError> {
    let limit = device_limit(sweep);
    let mut groups = Vec::new();
    for batch in &sweep.batches {
        let cells = batch_cells(run, batch)?.into_iter();
        let rates = cells.map(|cell| (cell.system, cell.rate().median * batch.bytes_per_record()));
        groups.push((batch.records * run.load.record_bytes, Vec::from_iter(rates)));
    }
    let rates = groups.iter().flat_map(|(_, rates)| rates).map(|(_, rate)| *rate);
    let most = rates.chain(limit).fold(1.0, f64::max);
    Ok(html! {
        section {
            h2 { "Peak throughput at default durability, in turns of " (sweep.seconds) " s" }
            p { "MB/s with acks=all and no consumer. Longer is better." }
            div.bars {
                @for (bytes, rates) in &groups {
                    h3 { "Batches of " (units::size(*bytes as u64)) }
                    @for (number, (name, rate)) in rates.iter().enumerate() {
                        (bar(Some(number), rate / most, &units::megabytes(*rate), name))
                    }
                }
                @if let Some(limit) = limit {
                    h3 { "Writes with fdatasync, without a broker" }
                    (bar(None, limit / most, &units::megabytes(limit), "device"))
                }
            }
        }
    })
}

/// A bar with `share` of the longest one's length. It is grey without a `color`.
fn bar(color: Option<usize>, share: f64, value: &str, name: &str) -> Markup {
    let class = color.map_or("fill".into(), |color| format!("fill s{}", color % chart::COLORS));
    html! {
        div.bar {
            span class=(class) style=(format!("width:{:.1}%", share * 70.0)) {}
            span.value { (value) " " (name) }
        }
    }
}

/// The lines of one chart, each with its name, system and promise.
struct Panel<'r> {
    title: &'r str,
    lines: Vec<(&'r str, &'r str, &'r str)>,
}

/// With several systems, one panel per promise compares them. With one, the promises are compared.
fn panels(run: &Recording) -> Vec<Panel<'_>> {
    let systems: Vec<&str> = run.systems.iter().map(|system| system.name.as_str()).collect();
    let promises: Vec<&str> = run.promises.iter().map(|promise| promise.name.as_str()).collect();
    match systems[..] {
        [alone] => {
            let lines = promises.iter().map(|promise| (*promise, alone, *promise)).collect();
            vec![Panel { title: alone, lines }]
        }
        _ => {
            let lines = |promise| systems.iter().map(|name| (*name, *name, promise)).collect();
            promises.iter().map(|title| Panel { title, lines: lines(*title) }).collect()
        }
    }
}

/// A chart for each panel. `points` are those of a system with a promise.
fn charts(
    run: &Recording,
    what: &str,
    x: fn() -> Axis,
    points: impl Fn(&str, &str) -> Vec<(f64, f64)>,
) -> Vec<Chart> {
    let line = |(color, (name, system, promise)): (usize, &(&str, &str, &str))| Line {
        name: (*name).to_owned(),
        color,
        points: points(system, promise),
    };
    let chart = |panel: Panel<'_>| Chart {
        title: format!("{}: {what}", panel.title),
        x: x(),
        y: Axis::log("ms"),
        lines: panel.lines.iter().enumerate().map(line).collect(),
    };
    let mut charts: Vec<Chart> =
        panels(run).into_iter().map(chart).filter(Chart::has_points).collect();
    let all: Vec<(f64, f64)> = charts.iter().flat_map(Chart::points).collect();
    // Charts that one compares by eye have the same scales.
    charts.iter_mut().for_each(|chart| chart.fit(&all));
    charts
}

fn millis(nanos: u64) -> f64 {
    nanos.max(1) as f64 / 1e6
}

/// The points of a histogram that have enough samples: 1 in so many, and milliseconds.
pub fn percentile_curve(latencies: &Latencies) -> Vec<(f64, f64)> {
    let enough = |odds: &f64| latencies.count() as f64 / odds >= BEYOND_MIN;
    let point = |odds: f64| (odds, millis(latencies.percentile((1.0 - 1.0 / odds) * 100.0)));
    ODDS.into_iter().filter(enough).map(point).collect()
}

/// Both kinds on the same axes: when a write is acknowledged, and when a consumer has it.
fn percentile_curves(run: &Recording, cells: &[Cell<'_>]) -> Vec<Chart> {
    let of = |latencies: fn(&'_ Cell<'_>) -> Latencies| {
        move |system: &str, promise: &str| {
            let cell = find(cells, system, promise, Point::Equal);
            let cell = cell.filter(|cell| !cell.saturated());
            cell.map_or(Vec::new(), |cell| percentile_curve(&latencies(cell)))
        }
    };
    let acknowledged =
        charts(run, "acknowledged", Axis::odds, of(|cell| cell.acknowledged.clone()));
    let consumed = charts(run, "consumed", Axis::odds, of(|cell| cell.consumed.clone()));
    let mut both: Vec<Chart> = acknowledged.into_iter().chain(consumed).collect();
    let all: Vec<(f64, f64)> = both.iter().flat_map(Chart::points).collect();
    both.iter_mut().for_each(|chart| chart.fit(&all));
    both
}

fn load_curves(run: &Recording, cells: &[Cell<'_>]) -> Vec<Chart> {
    charts(
        run,
        "p99",
        || Axis::linear("thousand records/s"),
        |system, promise| {
            let steps = cells.iter().filter(|cell| {
                let own = cell.system == system && cell.promise == promise;
                own && matches!(cell.point, Point::Percent(_)) && !cell.saturated()
            });
            let p99 = |cell: &Cell<'_>| match cell.acknowledged.count() {
                0 => cell.consumed.percentile(99.0),
                _ => cell.acknowledged.percentile(99.0),
            };
            steps.map(|cell| (cell.rate().median / 1e3, millis(p99(cell)))).collect()
        },
    )
}

fn series(run: &Recording) -> Vec<Chart> {
    charts(
        run,
        "max latency",
        || Axis::linear("second"),
        |system, promise| {
            let turns = run.turns.iter().filter(|turn| {
                let own = turn.system == system && turn.promise == promise;
                own && turn.point == Point::Equal
            });
            let seconds = turns.flat_map(|turn| &turn.seconds).filter(|second| second.done > 0);
            let point = |(at, second): (usize, &Second)| (at as f64 + 1.0, millis(second.max));
            seconds.enumerate().map(point).collect()
        },
    )
}

/// A section with a table.
pub fn table(sheet: &Sheet) -> Markup {
    html! {
        section {
            h2 { (sheet.title) }
            div.wide {
                table {
                    thead { tr { @for name in &sheet.header { th { (name) } } } }
                    tbody { @for row in &sheet.rows { tr { @for cell in row { td { (cell) } } } } }
                }
            }
            p { (sheet.note) }
        }
    }
}

fn conditions(run: &Recording, foreign: f64, stolen: f64) -> Markup {
    let percent = |share: f64| format!("{:.0} %", share * 100.0);
    html! {
        section {
            h2 { "How this was measured" }
            dl {
                @for (name, text) in &run.machine { dt { (name) } dd { (text) } }
                @for system in &run.systems { dt { (system.name) } dd { (system.about) } }
                @for promise in &run.promises {
                    dt { (promise.name) }
                    dd { "topic with " (promise.settings) "; survives: " (promise.survives) }
                }
                dt { "noise" }
                dd {
                    "half of the turns had less than " (percent(foreign)) " of all cores used by others and "
                    (percent(stolen)) " taken by the hypervisor; a turn of which it took more than " (percent(STOLEN_MAX))
                    " counts only where there is no quieter one"
                }
            }
            p {
                "Load and brokers share the machine. Every system had the same requests from the same program, in \
                 turns in random order. Before each turn, data that others had left in memory was written to \
                 the device. A latency counts from when its request was due, so that a stall \
                 delays every request that was due during it. run.json beside this page has every figure."
            }
        }
    }
}

/// The median disturbance of the turns: by other processes, and by the hypervisor.
fn disturbance(run: &Recording) -> (f64, f64) {
    let middle = |of: fn(&Turn) -> f64| median(&run.turns.iter().map(of).collect::<Vec<_>>());
    (middle(|turn| turn.foreign), middle(|turn| turn.stolen))
}

pub fn date(seconds: u64) -> String {
    let date = DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default();
    date.format("%F %R").to_string()
}
