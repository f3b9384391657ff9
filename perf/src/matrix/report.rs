//! The tables, charts and files of a matrix. A difference is claimed only if the ranges over the rounds are apart.

use std::path::Path;
use std::time::Duration;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::{Run, Turn};
use crate::error::PerfError;
use crate::histogram::{Interval, interval_log};
use crate::latency::Latencies;
use crate::page::chart::{Axis, COLORS, Chart, Line};
use crate::page::{self, CHART_STYLE, STYLE};
use crate::summary::Spread;
use crate::tables::Sheet;

pub const NOTE: &str = "Medians over the rounds, with their ranges. Latencies are in ms, from when a record was due until a \
    consumer had it. ÷ first: by the first system, unless the ranges overlap.";

/// A turn that took so much longer than its records were due did not keep its rate.
const OVERRUN_MAX: f64 = 1.25;

/// The turns of one system in one row.
struct Cell<'r> {
    first: &'r Turn,
    is_saturated: bool,
    /// Cores, p50 and p99.
    figures: [Spread; 3],
    acknowledged: Latencies,
    consumed: Latencies,
}

/// Items by a key, in the order in which the keys first appear.
fn grouped<T, K: PartialEq>(all: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in all {
        match groups.iter_mut().find(|group| key(&group[0]) == key(&item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}

impl<'r> Cell<'r> {
    fn of(turns: Vec<&'r Turn>) -> Result<Cell<'r>, PerfError> {
        let (mut acknowledged, mut consumed) = (Latencies::new(), Latencies::new());
        let mut figures: [Vec<f64>; 3] = Default::default();
        for turn in &turns {
            let latencies = turn.consumed.decode()?;
            let millis = |percent| latencies.percentile(percent) as f64 / 1e6;
            figures
                .iter_mut()
                .zip([turn.cores, millis(50.0), millis(99.0)])
                .for_each(|(all, it)| all.push(it));
            consumed.merge(&latencies);
            acknowledged.merge(&turn.acknowledged.decode()?);
        }
        let overran = turns.iter().filter(|it| it.took_seconds > it.seconds * OVERRUN_MAX).count();
        let figures = figures.map(|all| Spread::of(&all).expect("a cell has a turn"));
        Ok(Cell {
            first: turns[0],
            is_saturated: overran * 2 > turns.len(),
            figures,
            acknowledged,
            consumed,
        })
    }

    /// Why its figures compare with nothing.
    fn fault(&self) -> Option<&'static str> {
        self.is_saturated.then_some("saturated").or((!self.first.is_warm).then_some("not warm"))
    }

    fn row(&self, first: &Cell<'_>) -> Vec<String> {
        let mut row = vec![self.first.workload.into(), self.first.system.clone()];
        for (own, base) in self.figures.iter().zip(first.figures) {
            row.push(format!("{} ({}–{})", short(own.median), short(own.min), short(own.max)));
            row.push(match std::ptr::eq(self, first) {
                true => self.fault().unwrap_or_default().into(),
                false => self
                    .fault()
                    .or(first.fault().and(Some("–")))
                    .map_or_else(|| ratio(*own, base), String::from),
            });
        }
        row
    }
}

/// Two significant digits, or all before the point.
fn short(value: f64) -> String {
    let decimals = (1.0 - value.max(1e-3).log10().floor()).max(0.0);
    format!("{value:.*}", decimals as usize)
}

fn ratio(own: Spread, base: Spread) -> String {
    match own.min <= base.max && base.min <= own.max {
        true => "no difference".into(),
        false => short(own.median / base.median),
    }
}

/// The rows of one number of nodes and one ack mode, each with a cell for each system.
struct Part<'r> {
    title: String,
    rows: Vec<Vec<Cell<'r>>>,
}

fn parts(run: &Run) -> Result<Vec<Part<'_>>, PerfError> {
    let mut turns = Vec::from_iter(&run.turns);
    let place = |name: &str| run.about.iter().position(|(known, _)| known == name);
    turns.sort_by_key(|it| {
        (std::cmp::Reverse((it.nodes, &it.acks)), place(it.workload), place(&it.system))
    });
    let mut parts = Vec::new();
    for turns in grouped(turns.into_iter(), |it| (it.nodes, it.acks.clone())) {
        let replicas = if turns[0].nodes == 1 { "one replica" } else { "three replicas" };
        let title = format!("{replicas}, acks={}", turns[0].acks);
        let row = |turns: Vec<_>| {
            grouped(turns.into_iter(), |it: &&Turn| it.system.clone())
                .into_iter()
                .map(Cell::of)
                .collect()
        };
        let rows = grouped(turns.into_iter(), |it| it.workload)
            .into_iter()
            .map(row)
            .collect::<Result<_, _>>()?;
        parts.push(Part { title, rows });
    }
    Ok(parts)
}

impl Part<'_> {
    fn sheet(&self) -> Sheet {
        Sheet {
            title: self.title.clone(),
            header: vec![
                "workload", "system", "cores", "÷ first", "p50", "÷ first", "p99", "÷ first",
            ],
            rows: self
                .rows
                .iter()
                .flat_map(|row| row.iter().map(|cell| cell.row(&row[0])))
                .collect(),
            note: NOTE,
        }
    }

    /// One for each workload, on the same axes.
    fn charts(&self) -> Vec<Chart> {
        let line = |(color, cell): (usize, &Cell<'_>)| Line {
            name: cell.first.system.clone(),
            color,
            points: page::percentile_curve(&cell.consumed),
            saturated: Vec::new(),
        };
        let chart = |row: &Vec<Cell<'_>>| Chart {
            title: format!("{}: {}", row[0].first.workload, self.title),
            x: Axis::records(),
            y: Axis::log("ms"),
            lines: row.iter().enumerate().map(line).collect(),
        };
        let mut charts = Vec::from_iter(self.rows.iter().map(chart).filter(Chart::has_points));
        let points = Vec::from_iter(charts.iter().flat_map(Chart::points));
        charts.iter_mut().for_each(|chart| chart.fit(&points));
        charts
    }
}

fn html_of(run: &Run, parts: &[Part<'_>]) -> Markup {
    let systems = Vec::from_iter(parts[0].rows[0].iter().map(|cell| &*cell.first.system));
    let title = format!("Kafka's Java clients on {}", systems.join(" and "));
    let words =
        "From when a record was due until a consumer had it, over all rounds. Lower is better.";
    html! {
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
                    p { (page::date(run.began)) " UTC" }
                    ul.legend {
                        @for (number, name) in systems.iter().enumerate() {
                            li { span class=(format!("key s{}", number % COLORS)) {} (name) }
                        }
                    }
                }
                main {
                    @for part in parts {
                        (page::table(&part.sheet()))
                        (page::drawn(&format!("Latency with {}", part.title), words, &part.charts(), Chart::svg))
                    }
                    section {
                        h2 { "How this was measured" }
                        dl {
                            @for (name, text) in &run.machine { dt { (name) } dd { (text) } }
                            @for (name, text) in &run.about { dt { (name) } dd { (text) } }
                        }
                        p {
                            "Clients and brokers share the machine, and all have their default settings. The systems ran \
                             in turns, in random order. matrix.json beside this page has every turn."
                        }
                    }
                }
            }
        }
    }
}

/// Writes `matrix.json`, `matrix.html`, `matrix.hlog` with every histogram, and the charts. Returns the tables.
pub(super) fn write(dir: &Path, run: &Run) -> Result<Vec<Sheet>, PerfError> {
    let put = |name: &str, bytes: &[u8]| crate::files::write(&dir.join(name), bytes);
    let file_name = |text: &str| {
        Vec::from_iter(text.split([' ', '=', ':', '/', ',']).filter(|it| !it.is_empty())).join("-")
    };
    crate::files::write_json(&dir.join("matrix.json"), run)?;
    let (parts, mut intervals) = (parts(run)?, Vec::new());
    put("matrix.html", html_of(run, &parts).into_string().as_bytes())?;
    for part in &parts {
        for chart in part.charts() {
            put(&format!("{}.svg", file_name(&chart.title)), chart.file(CHART_STYLE).as_bytes())?;
        }
        for cell in part.rows.iter().flatten() {
            for (kind, latencies) in
                [("acknowledged", &cell.acknowledged), ("consumed", &cell.consumed)]
            {
                let tag = file_name(&format!(
                    "{} {} {} {kind}",
                    cell.first.workload, part.title, cell.first.system
                ));
                intervals.push(Interval {
                    tag,
                    start: Duration::from_secs(intervals.len() as u64),
                    latencies,
                });
            }
        }
    }
    put("matrix.hlog", &interval_log(run.began, &intervals))?;
    Ok(parts.iter().map(Part::sheet).collect())
}

#[test]
fn a_ratio_needs_ranges_that_are_apart_and_a_warm_system() {
    let turn = |(system, cores, is_warm): (&str, f64, bool)| {
        let mut latencies = Latencies::new();
        latencies.record(2_000_000);
        let (acknowledged, consumed) = (
            crate::histogram::Encoded::new(&latencies),
            crate::histogram::Encoded::new(&latencies),
        );
        let (acks, system) = ("all".into(), system.into());
        Turn {
            nodes: 1,
            acks,
            workload: "plain",
            system,
            is_warm,
            seconds: 1.0,
            took_seconds: 1.0,
            cores,
            acknowledged,
            consumed,
        }
    };
    let turns = [
        ("b", 0.6, true),
        ("a", 0.1, true),
        ("a", 0.3, true),
        ("c", 0.25, true),
        ("d", 0.9, false),
    ];
    let about = Vec::from(["a", "b", "c", "d"].map(|name| (name.into(), String::new())));
    let run = Run { began: 0, machine: Vec::new(), about, turns: turns.map(turn).into() };
    let rows = parts(&run).unwrap()[0].sheet().rows;
    assert_eq!(rows[0][2], "0.20 (0.10–0.30)");
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| &*row[3])),
        ["", "3.0", "no difference", "not warm"]
    );
}
