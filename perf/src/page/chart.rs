//! Line charts as SVG, drawn for a column of 360 px: text keeps its size on a phone.

use maud::{Markup, PreEscaped, html};

use crate::units;

/// Colours that the style knows.
pub const COLORS: usize = 6;
const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 230.0;
const LEFT: f64 = 44.0;
const RIGHT: f64 = 14.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 34.0;
/// The height of a name in the legend of a file.
const LEGEND_ROW: f64 = 15.0;
/// Lines of a linear axis, at most.
const TICKS_MAX: f64 = 5.0;

/// A chart.
pub struct Chart {
    /// The title.
    pub title: String,
    /// From left to right.
    pub x: Axis,
    /// From bottom to top.
    pub y: Axis,
    /// The lines to draw.
    pub lines: Vec<Line>,
}

/// A line in it.
pub struct Line {
    /// The line's name.
    pub name: String,
    /// Number of its colour.
    pub color: usize,
    /// Its points, in the units of the axes.
    pub points: Vec<(f64, f64)>,
    /// Those of its points at which the system fell behind the offered rate.
    pub saturated: Vec<(f64, f64)>,
}

impl Line {
    /// Whether all its points are saturated. Then it is dashed; otherwise each saturated point has a ring.
    fn is_saturated(&self) -> bool {
        !self.points.is_empty() && self.saturated.len() == self.points.len()
    }

    /// Its name in a legend.
    fn caption(&self) -> String {
        match self.saturated.len() {
            0 => self.name.clone(),
            _ if self.is_saturated() => format!("{} (saturated)", self.name),
            _ => format!("{} (○ saturated)", self.name),
        }
    }
}

/// An axis.
pub struct Axis {
    unit: &'static str,
    kind: Kind,
    from: f64,
    to: f64,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Linear,
    Log,
    /// 1 in so many: the axis of percentiles, on which every nine takes the same room.
    Odds,
}

impl Axis {
    /// From 0 up, evenly.
    pub fn linear(unit: &'static str) -> Axis {
        Axis { unit, kind: Kind::Linear, from: 0.0, to: 1.0 }
    }

    /// Every power of ten takes the same room.
    pub fn log(unit: &'static str) -> Axis {
        Axis { unit, kind: Kind::Log, from: 0.1, to: 1.0 }
    }

    /// Percentiles: 1 in so many is beyond.
    pub fn odds() -> Axis {
        Axis { unit: "of all requests", kind: Kind::Odds, from: 1.0, to: 1e4 }
    }

    /// The same for records.
    pub fn records() -> Axis {
        Axis { unit: "of all records", ..Axis::odds() }
    }

    /// Makes room for `values`.
    fn fit(&mut self, values: impl Iterator<Item = f64> + Clone) {
        let most = values.clone().fold(f64::MIN_POSITIVE, f64::max);
        match self.kind {
            Kind::Linear => self.to = most,
            Kind::Log => {
                let least = values.fold(f64::MAX, f64::min).min(most);
                self.from = 10f64.powf(least.log10().floor());
                self.to = 10f64.powf(most.log10().ceil()).max(self.from * 10.0);
            }
            Kind::Odds => {}
        }
    }

    /// Where a value stands, from 0 to 1.
    fn place(&self, value: f64) -> f64 {
        match self.kind {
            Kind::Linear => (value - self.from) / (self.to - self.from),
            _ => (value / self.from).log10() / (self.to / self.from).log10(),
        }
    }

    /// The grid lines' values and labels.
    fn ticks(&self) -> Vec<(f64, String)> {
        match self.kind {
            Kind::Odds => [(2.0, "50 %"), (10.0, "90 %"), (1e2, "99 %"), (1e3, "99.9 %")]
                .map(|(odds, text)| (odds, text.to_owned()))
                .to_vec(),
            Kind::Log => {
                let decades = (self.to / self.from).log10().round() as i32;
                let tick = |n| self.from * 10f64.powi(n);
                (0..=decades).map(|n| (tick(n), plain(tick(n)))).collect()
            }
            Kind::Linear => {
                let rough = self.to / TICKS_MAX;
                let power = 10f64.powf(rough.log10().floor());
                let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * power);
                let step = steps.into_iter().find(|step| *step >= rough).unwrap_or(rough);
                let count = (self.to / step).floor() as usize;
                (0..=count).map(|n| n as f64 * step).map(|value| (value, plain(value))).collect()
            }
        }
    }
}

/// An axis label without needless digits.
fn plain(value: f64) -> String {
    if value >= 1e5 {
        // Six digits do not fit beside the chart.
        format!("{}k", units::count(value / 1e3))
    } else if value >= 1.0 || value == 0.0 {
        units::count(value)
    } else {
        format!("{value:.6}").trim_end_matches('0').into()
    }
}

impl Chart {
    /// Whether there is anything to draw.
    pub fn has_points(&self) -> bool {
        self.lines.iter().any(|line| line.points.len() > 1)
    }

    /// All points of all lines.
    pub fn points(&self) -> Vec<(f64, f64)> {
        self.lines.iter().flat_map(|line| line.points.iter().copied()).collect()
    }

    /// Makes room for `points`.
    pub fn fit(&mut self, points: &[(f64, f64)]) {
        self.x.fit(points.iter().map(|point| point.0));
        self.y.fit(points.iter().map(|point| point.1));
    }

    /// The lines that have something to draw. The drawing and the legends show exactly these.
    fn drawn(&self) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(|line| !line.points.is_empty())
    }

    /// The drawing for a page that has its style, and that names the lines itself.
    pub fn svg(&self) -> Markup {
        self.figure(html! {})
    }

    /// The drawing for a page that has its style, above the names of its lines.
    pub fn svg_with_legend(&self) -> Markup {
        self.figure(html! {
            ul.legend {
                @for line in self.drawn() {
                    li { span class=(format!("key s{}", line.color % COLORS)) {} (line.caption()) }
                }
            }
        })
    }

    fn figure(&self, legend: Markup) -> Markup {
        html! {
            figure {
                figcaption { (self.title) }
                svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) role="img" aria-label=(self.title) { (self.drawing()) }
                (legend)
            }
        }
    }

    /// The drawing as a file of its own, with a title and the names of its lines.
    pub fn file(&self, style: &str) -> String {
        let name = |(number, line): (usize, &Line)| {
            let y = HEIGHT + (number as f64 + 0.5) * LEGEND_ROW;
            html! {
                line class=(class(line)) x1=(LEFT) x2=(LEFT + 16.0) y1=(y) y2=(y) {}
                text x=(LEFT + 20.0) y=(y + 4.0) { (line.caption()) }
            }
        };
        let height = 22.0 + HEIGHT + self.drawn().count() as f64 * LEGEND_ROW;
        let markup = html! {
            svg xmlns="http://www.w3.org/2000/svg" viewBox=(format!("0 -22 {WIDTH} {height}")) {
                style { (PreEscaped(style)) }
                rect.ground x="0" y="-22" width=(WIDTH) height=(height) {}
                text.title x="2" y="-6" { (self.title) }
                @for named in self.drawn().enumerate().map(name) { (named) }
                (self.drawing())
            }
        };
        markup.into_string()
    }

    fn drawing(&self) -> Markup {
        let x = |value: f64| LEFT + self.x.place(value) * (WIDTH - LEFT - RIGHT);
        let y = |value: f64| HEIGHT - BOTTOM - self.y.place(value) * (HEIGHT - TOP - BOTTOM);
        let path = |line: &Line| {
            let point = |&(at, value): &(f64, f64)| format!("{:.1},{:.1}", x(at), y(value));
            line.points.iter().map(point).collect::<Vec<_>>().join(" ")
        };
        html! {
            @for (value, text) in self.y.ticks() {
                line.grid x1=(LEFT) x2=(WIDTH - RIGHT) y1=(y(value)) y2=(y(value)) {}
                text.end x=(LEFT - 5.0) y=(y(value) + 4.0) { (text) }
            }
            @for (value, text) in self.x.ticks() {
                line.grid x1=(x(value)) x2=(x(value)) y1=(TOP) y2=(HEIGHT - BOTTOM) {}
                text.middle x=(x(value)) y=(HEIGHT - BOTTOM + 14.0) { (text) }
            }
            text.end x=(WIDTH - RIGHT) y=(HEIGHT - 4.0) { (self.x.unit) }
            text x="2" y=(HEIGHT - 4.0) { (self.y.unit) }
            @for line in self.drawn() {
                // Only a histogram has latencies from left to right.
                @if self.x.kind == Kind::Log { polygon class=(format!("area s{}", line.color % COLORS)) points=(path(line)) {} }
                polyline class=(class(line)) points=(path(line)) { title { (line.caption()) } }
                @if let [(at, value)] = line.points[..] {
                    circle class=(class(line)) cx=(x(at)) cy=(y(value)) r="1" {}
                }
                @if !line.is_saturated() {
                    @for &(at, value) in &line.saturated {
                        circle class=(class(line)) cx=(x(at)) cy=(y(value)) r="3.5" {}
                    }
                }
            }
        }
    }
}

fn class(line: &Line) -> String {
    format!("line s{}{}", line.color % COLORS, if line.is_saturated() { " saturated" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_round_numbers_and_room_for_all() {
        let mut axis = Axis::linear("");
        axis.fit([3.0, 237.0].into_iter());
        let texts: Vec<String> = axis.ticks().into_iter().map(|(_, text)| text).collect();
        assert_eq!(texts, ["0", "50", "100", "150", "200"]);
        let mut axis = Axis::log("");
        axis.fit([0.13, 22.0].into_iter());
        let texts: Vec<String> = axis.ticks().into_iter().map(|(_, text)| text).collect();
        assert_eq!(texts, ["0.1", "1", "10", "100"]);
        assert!((axis.place(1.0) - 1.0 / 3.0).abs() < 1e-9);
        assert_eq!([1e4, 1e5].map(plain), ["10,000", "100k"]);
        // One value alone has an axis, too.
        axis.fit([5.0].into_iter());
        assert_eq!((axis.from, axis.to), (1.0, 10.0));
    }
}
