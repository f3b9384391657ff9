//! The first section of the report: for each promise a histogram of its latencies, and the failures that it survives.

use maud::{Markup, html};

use super::chart::{Axis, COLORS, Chart, Line};
use super::{left_out, millis};
use crate::acks::promise::label;
use crate::latency::Latencies;
use crate::recording::{Point, PromiseFacts, Recording};
use crate::summary::Cell;
use crate::tables::{find, rate_for_all, time};
use crate::units;

/// Bars for each factor of ten.
const BARS_PER_DECADE: f64 = 12.0;

pub(super) fn section(run: &Recording, cells: &[Cell<'_>]) -> Markup {
    let promises = run.promises_by_strength();
    let mut cards =
        Vec::from_iter(promises.into_iter().map(|promise| Card::new(run, cells, promise)));
    let points = Vec::from_iter(cards.iter().flat_map(|card| card.chart.points()));
    cards.iter_mut().for_each(|card| card.chart.fit(&points));
    html! {
        section {
            h2 { "Latency, and what an acknowledged write survives" }
            @if !points.is_empty() {
                p {
                    "The share of the requests at each latency, at " (units::count(rate_for_all(cells))) " records/s. All \
                     histograms have the same scales. Further left is better."
                }
            }
            div.charts { @for card in &cards { (card.markup(run)) } }
        }
    }
}

struct Card<'r> {
    promise: &'r PromiseFacts,
    /// The cell of each system, by its number.
    cells: Vec<(usize, &'r Cell<'r>)>,
    chart: Chart,
}

impl<'r> Card<'r> {
    fn new(run: &Recording, cells: &'r [Cell<'r>], promise: &'r PromiseFacts) -> Card<'r> {
        let of_systems =
            run.systems.iter().map(|system| find(cells, &system.name, &promise.name, Point::Equal));
        let cells = Vec::from_iter(
            of_systems.enumerate().filter_map(|(number, cell)| Some((number, cell?))),
        );
        let line = |&(color, cell): &(usize, &Cell<'_>)| {
            let points = outline(cell.latencies());
            let saturated = if cell.saturated() { points.clone() } else { Vec::new() };
            Line { name: cell.system.to_owned(), color, points, saturated }
        };
        let until = if promise.name == "acks=0" { "consumed" } else { "acknowledged" };
        let title = format!("{}: until {until}", label(&promise.name));
        let lines = cells.iter().map(line).collect();
        Card {
            promise,
            cells,
            chart: Chart { title, x: Axis::log("ms"), y: Axis::linear("% of requests"), lines },
        }
    }

    fn markup(&self, run: &Recording) -> Markup {
        let why = if run.failure.is_some() {
            "the run ended early"
        } else {
            "it has no acknowledgement, and no consumer ran"
        };
        html! {
            div.card {
                @if self.chart.has_points() { (self.chart.svg()) } @else { h3 { (self.chart.title) } (left_out(&[why])) }
                @for (number, cell) in self.cells.iter().filter(|(_, cell)| cell.latencies().count() > 0) {
                    p.figures {
                        span class=(format!("key s{}", number % COLORS)) {}
                        (cell.system) ": p50 " (time(cell.latencies(), 50.0)) ", p99 " (time(cell.latencies(), 99.0))
                        strong { (cell.marks()) }
                    }
                }
                p.figures { strong { "Survives: " } (self.promise.survives) }
            }
        }
    }
}

/// The outline of the bars: milliseconds, and percent of the requests.
fn outline(latencies: &Latencies) -> Vec<(f64, f64)> {
    let bar_of = |nanos: u64| (millis(nanos).log10() * BARS_PER_DECADE).floor() as i32;
    let edge = |bar: i32| 10f64.powf(f64::from(bar) / BARS_PER_DECADE);
    if latencies.count() == 0 {
        return Vec::new();
    }
    let (first, last) = (bar_of(latencies.histogram().min()), bar_of(latencies.max()));
    let mut counts = vec![0; (last - first + 1) as usize];
    for step in latencies.histogram().iter_recorded() {
        counts[(bar_of(step.value_iterated_to()).clamp(first, last) - first) as usize] +=
            step.count_at_value();
    }
    let top = |(bar, count): (i32, u64)| {
        let percent = count as f64 * 100.0 / latencies.count() as f64;
        [(edge(bar), percent), (edge(bar + 1), percent)]
    };
    let tops = (first..).zip(counts).flat_map(top);
    [(edge(first), 0.0)].into_iter().chain(tops).chain([(edge(last + 1), 0.0)]).collect()
}

#[test]
fn the_bars_hold_all_requests() {
    let mut latencies = Latencies::new();
    [300_000, 300_001, 310_000, 50_000_000].into_iter().for_each(|nanos| latencies.record(nanos));
    let points = outline(&latencies);
    let heights =
        Vec::from_iter(points.iter().skip(1).step_by(2).map(|it| it.1).filter(|it| *it > 0.0));
    assert_eq!(heights, [75.0, 25.0]);
    assert!(points[0].0 <= 0.3 && points[points.len() - 1].0 > 50.0);
}
