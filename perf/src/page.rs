//! `report.html`: one page that needs nothing else, in light and dark, on a phone and on paper.

use chrono::DateTime;
use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::acks::promise::{self, label};
use crate::conclusion::conclusion;
use crate::error::PerfError;
use crate::latency::{Latencies, Second};
use crate::recording::{Point, Recording, Sweep};
use crate::summary::{Cell, STOLEN_MAX, batch_cells, cells, device_limit};
use crate::tables::{Sheet, find, rate_for_all, sheets};
use crate::units;
use crate::warnings::{
    BATCHES, CPU, LADDER, LATENCY, LIMITS, SECONDS, disturbance, omissions, warnings,
};
use chart::{Axis, Chart, Line};

pub mod chart;
mod composition;
mod histograms;
#[cfg(test)]
mod tests;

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
    let title = format!("{}: {}", run.kind.title(), names.join(" and "));
    let omissions = omissions(run, &cells);
    let reasons = |section: &str| {
        Vec::from_iter(omissions.iter().filter(|it| it.0 == section).map(|it| &*it.1))
    };
    // A section with charts that has none for a reason that `omissions` does not know.
    let charted = |title: &'static str,
                   words: &str,
                   charts: Vec<Chart>,
                   otherwise: &'static str| match charts.is_empty() {
        true if reasons(title).is_empty() && run.failure.is_some() => {
            missing(title, &["the run ended early"])
        }
        true if reasons(title).is_empty() => missing(title, &[otherwise]),
        true => missing(title, &reasons(title)),
        false => drawn(title, words, &charts, Chart::svg_with_legend),
    };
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
                    p { (subject(run)) " · " (date(run.began)) " UTC" }
                }
                main {
                    section.conclusion {
                        h2 { "Conclusion" }
                        dl { @for finding in conclusion(run, &cells) { dt { (finding.topic) } dd { (finding.text) } } }
                    }
                    @for warning in warnings(run, &cells) { p.warning { (warning) } }
                    (histograms::section(run, &cells))
                    (charted(
                        LATENCY,
                        &format!(
                            "At {} records/s, from the moment at which a request was due until it was acknowledged, \
                             and until a consumer had it, if one ran. Right of 99 % is the slowest hundredth. Lower is better. \
                             A dashed line fell behind that rate, so its latencies include a backlog.",
                            units::count(rate_for_all(&cells)),
                        ),
                        percentile_curves(run, &cells),
                        "the fixed rate had too few requests for a curve",
                    ))
                    (composition::section(run, &cells))
                    (costs(run, &cells, &reasons(CPU)))
                    @for sweep in &run.sweeps { (throughput(run, sweep)?) }
                    (missing(BATCHES, &reasons(BATCHES)))
                    @if run.load.workload.is_none() { (charted(
                        LADDER,
                        "p99 at steps of each system's peak throughput. Further right and lower is better. \
                         A ring marks a step whose rate was not kept.",
                        load_curves(run, &cells),
                        "fewer than two steps had enough requests for a p99",
                    )) }
                    (charted(
                        SECONDS,
                        "The max latency of each second at the fixed rate, in the order of the turns.",
                        series(run),
                        "the turns at the fixed rate had acknowledgements in fewer than two seconds",
                    ))
                    @for sheet in &sheets { (table(sheet)) }
                    (missing(LIMITS, &reasons(LIMITS)))
                    (conditions(run))
                }
            }
        }
    };
    Ok(markup.into_string())
}

/// The size of the systems, and the machines that made the load.
fn subject(run: &Recording) -> String {
    let count =
        |count: usize, of: &str| format!("{count} {of}{}", if count == 1 { "" } else { "s" });
    let sizes = run.systems.iter().filter_map(|system| {
        let layout = system.layout.as_ref()?;
        Some(format!(
            "{}: {}, {}",
            system.name,
            count(layout.brokers.len(), "broker"),
            count(layout.replicas, "replica")
        ))
    });
    let hosts =
        Vec::from_iter(run.hosts.iter().filter(|it| !it.is_broker).map(|it| it.name.as_str()));
    let load = match run.systems.iter().any(|it| it.is_running) {
        _ if !hosts.is_empty() => format!("load from {}", hosts.join(", ")),
        true => format!("load from one machine ({})", run.about("machine")),
        false => run.about("machine").to_owned(),
    };
    Vec::from_iter(sizes.chain([load])).join(" · ")
}

/// A section that has only the reasons for what it lacks; nothing without any.
fn missing(title: &str, reasons: &[&str]) -> Markup {
    html! { @if !reasons.is_empty() { section { h2 { (title) } (left_out(reasons)) } } }
}

fn left_out(reasons: &[&str]) -> Markup {
    html! { @for why in reasons { p.missing { "Left out: " (why) "." } } }
}

/// The charts as files of their own, with their names.
pub fn plots(run: &Recording) -> Result<Vec<(String, String)>, PerfError> {
    let cells = cells(run)?;
    let mut plots = Vec::new();
    for charts in [percentile_curves(run, &cells), load_curves(run, &cells)] {
        for chart in charts {
            let named = |title: String, it: promise::Promise| title.replace(it.label, it.name);
            let name = promise::all()
                .fold(chart.title.clone(), named)
                .replace(": ", "-")
                .replace([' ', '=', ':', '/'], "-");
            plots.push((format!("{name}.svg"), chart.file(CHART_STYLE)));
        }
    }
    Ok(plots)
}

/// A section with charts; nothing without any.
pub fn drawn(title: &str, words: &str, charts: &[Chart], draw: fn(&Chart) -> Markup) -> Markup {
    if charts.is_empty() {
        return html! {};
    }
    html! {
        section {
            h2 { (title) }
            p { (words) }
            div.charts { @for chart in charts { (draw(chart)) } }
        }
    }
}

/// Bars of processor time: the figure that noise touches least.
fn costs(run: &Recording, cells: &[Cell<'_>], reasons: &[&str]) -> Markup {
    let cost = |cell: &Cell<'_>| cell.broker_micros().map(|cost| cost.median);
    let equal = || cells.iter().filter(|cell| cell.point == Point::Equal);
    let most = equal().filter_map(cost).fold(0.0, f64::max);
    if most == 0.0 {
        return missing(
            CPU,
            if reasons.is_empty() { &["the turns were too short to measure any"] } else { reasons },
        );
    }
    html! {
        section {
            h2 { (CPU) }
            p {
                "µs for " (run.load.batch_records) " records of " (units::size(run.load.record_bytes as u64))
                ", at " (units::count(rate_for_all(cells))) " records/s: of all brokers together, and with any \
                 consumer's fetches. Shorter is better."
                @if run.systems.iter().any(|it| it.is_running) { " The work for a cluster's other clients counts, too." }
            }
            (left_out(reasons))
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
            let lines = promises.iter().map(|promise| (label(promise), alone, *promise)).collect();
            vec![Panel { title: alone, lines }]
        }
        _ => {
            let lines = |promise| systems.iter().map(|name| (*name, *name, promise)).collect();
            promises.iter().map(|name| Panel { title: label(name), lines: lines(*name) }).collect()
        }
    }
}

/// A point of a line, and whether the system had fallen behind the offered rate there.
type Sample = ((f64, f64), bool);

/// A chart for each panel. `samples` are those of a system with a promise.
fn charts(
    run: &Recording,
    what: &str,
    x: fn() -> Axis,
    samples: impl Fn(&str, &str) -> Vec<Sample>,
) -> Vec<Chart> {
    let line = |(color, (name, system, promise)): (usize, &(&str, &str, &str))| {
        let samples = samples(system, promise);
        Line {
            name: (*name).to_owned(),
            color,
            points: samples.iter().map(|(point, _)| *point).collect(),
            saturated: samples.iter().filter_map(|&(point, is)| is.then_some(point)).collect(),
        }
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
            let Some(cell) = find(cells, system, promise, Point::Equal) else { return Vec::new() };
            percentile_curve(&latencies(cell))
                .into_iter()
                .map(|it| (it, cell.saturated()))
                .collect()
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
                own && matches!(cell.point, Point::Percent(_))
            });
            // At the offered rate, since the achieved one stops growing when a system is saturated.
            let sample = |cell: &Cell<'_>| {
                let p99 = millis(cell.latencies().known(99.0)?);
                Some(((cell.turns[0].offered? / 1e3, p99), cell.saturated()))
            };
            steps.filter_map(sample).collect()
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
            let point =
                |(at, second): (usize, &Second)| ((at as f64 + 1.0, millis(second.max)), false);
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

fn conditions(run: &Recording) -> Markup {
    let (noise, is_running) = (disturbance(run), run.systems.iter().any(|it| it.is_running));
    let percent = |share: f64| format!("{:.0} %", share * 100.0);
    html! {
        section {
            h2 { "How this was measured" }
            dl {
                @for (name, text) in &run.machine {
                    dt { (name) }
                    dd { (text) @if is_running && name == "machine" { " (where the command ran)" } }
                }
                @for host in &run.hosts {
                    dt { (host.name) }
                    dd { (host.machine) @if host.is_broker { "; runs a broker" } @else { "; made load" } }
                }
                dt { "requests" }
                dd {
                    (run.load.batch_records) " records of " (units::size(run.load.record_bytes as u64)) " each"
                    @if run.load.workload.is_none() {
                        ", over " (run.load.connections) " connections to " (run.load.partitions) " partitions"
                    }
                }
                @if let Some(workload) = &run.load.workload {
                    dt { "records" }
                    dd { (workload.records) }
                    dt { "workload" }
                    dd {
                        "topics: " (workload.topics) "; partitions of each: " (run.load.partitions) "; producers in all: "
                        (run.load.connections) "; subscriptions of each topic: " (workload.subscriptions)
                        "; consumers of each subscription: " (workload.consumers)
                    }
                }
                @for system in &run.systems { dt { (system.name) } dd { (system.about) } }
                @for promise in &run.promises {
                    dt { (label(&promise.name)) }
                    dd { "topic with " (promise.settings) "; survives: " (promise.survives) }
                }
                dt { "noise" }
                dd {
                    "half of the turns had less than " (percent(noise.foreign)) " of all cores used by others and "
                    (percent(noise.stolen)) " taken by the hypervisor; a turn of which it took more than " (percent(STOLEN_MAX))
                    " counts only where there is no quieter one"
                }
            }
            p {
                @if !is_running {
                    "Load and brokers share the machine. Before each turn, data that others had left in memory was \
                     written to the device. "
                }
                "Every system had the same requests from the same program, in turns in random order. A latency counts from when its request was due, so that a stall \
                 delays every request that was due during it. run.json beside this page has every figure."
            }
        }
    }
}

pub fn date(seconds: u64) -> String {
    let date = DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default();
    date.format("%F %R").to_string()
}
