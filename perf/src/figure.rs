//! The three figures by which runs, systems and ack modes are compared, each with its range over the turns.

use crate::recording::Point;
use crate::summary::{Cell, Spread};
use crate::units;

/// The kind of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// Records per second at the peak.
    Peak,
    /// The median latency at the fixed rate, in ns.
    Median,
    /// The p99 at the fixed rate, in ns.
    P99,
}

/// A metric of one cell.
#[derive(Clone, Copy, Debug)]
pub struct Figure {
    /// The value that the tables show: a percentile of all turns' requests, or the median rate.
    pub value: f64,
    /// The values of the single turns.
    pub turns: Spread,
}

impl Metric {
    /// All of them.
    pub const ALL: [Metric; 3] = [Metric::Peak, Metric::Median, Metric::P99];

    /// Its name in a sentence.
    pub fn name(self) -> &'static str {
        match self {
            Metric::Peak => "peak",
            Metric::Median => "median",
            Metric::P99 => "p99",
        }
    }

    /// The load at which it is measured.
    pub fn point(self) -> Point {
        if self == Metric::Peak { Point::Max } else { Point::Equal }
    }

    /// A value with its unit.
    pub fn text(self, value: f64) -> String {
        match self {
            Metric::Peak => format!("{} records/s", units::count(value)),
            _ => units::time(value as u64),
        }
    }

    /// How many times worse `value` is than `reference`. Below 1 it is better.
    pub fn times_worse(self, value: f64, reference: f64) -> f64 {
        if self == Metric::Peak { reference / value } else { value / reference }
    }

    /// The worst of the values of a figure's turns.
    pub fn worst(self, figure: &Figure) -> f64 {
        if self == Metric::Peak { figure.turns.min } else { figure.turns.max }
    }

    /// Its figure in a cell; `None` without enough samples.
    pub fn of(self, cell: &Cell<'_>) -> Option<Figure> {
        let (percent, turns) = match self {
            Metric::Peak => return Some(Figure { value: cell.rate().median, turns: cell.rate() }),
            Metric::Median => (50.0, cell.medians),
            Metric::P99 => (99.0, cell.p99s),
        };
        Some(Figure { value: cell.latencies().known(percent)? as f64, turns: turns? })
    }
}

impl Figure {
    /// Whether the ranges of the two figures' turns have a value in common.
    pub fn overlaps(&self, other: &Figure) -> bool {
        self.turns.min <= other.turns.max && other.turns.min <= self.turns.max
    }
}
