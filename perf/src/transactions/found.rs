//! The results of `perf transactions`: their file format and their summary.

use std::collections::BTreeSet;

use serde::{Serialize, Serializer};

use crate::histogram::Encoded;
use crate::latency::Latencies;
use crate::recording::SystemFacts;
use crate::summary::Spread;

/// A run.
#[derive(Serialize)]
pub struct Run {
    /// When it began, in seconds since 1970.
    pub began: u64,
    /// Command, machine, disk, build: a name and a text each.
    pub machine: Vec<(&'static str, String)>,
    /// The systems that were measured.
    pub systems: Vec<SystemFacts>,
    /// Value bytes of a record.
    pub record_bytes: usize,
    /// Records of a transaction.
    pub transaction_records: usize,
    /// Turns of copying, in the order in which they were taken.
    pub copies: Vec<Copies>,
    /// Turns beside an open transaction, or beside none, likewise.
    pub open: Vec<Open>,
}

/// One turn of copying.
#[derive(Serialize)]
pub struct Copies {
    /// Name of the system.
    pub system: String,
    /// Name of the promise.
    pub promise: &'static str,
    /// Copiers that were at work.
    pub copiers: usize,
    /// Transactions per second that were due; `None`: as fast as they could.
    pub offered: Option<f64>,
    /// Transactions per second.
    pub per_second: f64,
    /// From when EndTxn was sent until its response.
    #[serde(serialize_with = "encoded")]
    pub commits: Latencies,
    /// The copiers' retries.
    pub retries: u64,
    /// Processor time of the broker for a transaction, in µs.
    pub broker_micros: Option<f64>,
    /// The same for this program.
    pub client_micros: f64,
    /// Share of all cores that others used, from 0 to 1.
    pub foreign: f64,
}

/// One turn of writing and reading beside an open transaction, or beside none.
#[derive(Serialize)]
pub struct Open {
    /// Name of the system.
    pub system: String,
    /// Name of the promise.
    pub promise: &'static str,
    /// Records per second.
    pub rate: f64,
    /// Whether a transaction was open.
    pub held: bool,
    /// From when a record was due until a consumer had it.
    #[serde(serialize_with = "encoded")]
    pub consumed: Latencies,
    /// Share of all cores that others used, from 0 to 1.
    pub foreign: f64,
}

fn encoded<S: Serializer>(latencies: &Latencies, to: S) -> Result<S::Ok, S::Error> {
    Encoded::new(latencies).serialize(to)
}

/// All turns of one system with one promise and one number of copiers, at their maximum or at the equal rate.
pub struct Cell<'r> {
    /// The turns; at least one.
    pub turns: Vec<&'r Copies>,
    /// EndTxn latencies over all turns.
    pub commits: Latencies,
}

impl Cell<'_> {
    /// One figure of each turn; `None` if one does not have it.
    pub fn spread(&self, of: impl Fn(&Copies) -> Option<f64>) -> Option<Spread> {
        let values: Option<Vec<f64>> = self.turns.iter().map(|turn| of(turn)).collect();
        Spread::of(&values?)
    }

    /// Transactions per second.
    pub fn rate(&self) -> Spread {
        self.spread(|turn| Some(turn.per_second)).expect("a cell has a turn")
    }

    /// Processor time of the broker for a transaction, in µs.
    pub fn broker_micros(&self) -> Option<Spread> {
        self.spread(|turn| turn.broker_micros)
    }
}

/// The samples of all together.
pub fn merged<'l>(all: impl Iterator<Item = &'l Latencies>) -> Latencies {
    let mut merged = Latencies::new();
    all.for_each(|one| merged.merge(one));
    merged
}

impl Run {
    /// Every promise with every number of copiers.
    pub fn loads(&self) -> BTreeSet<(&'static str, usize)> {
        self.copies.iter().map(|turn| (turn.promise, turn.copiers)).collect()
    }

    /// The results of a system with a promise and a number of copiers, at its maximum or at the
    /// `equal` rate.
    pub fn cell(&self, system: &str, load: (&str, usize), equal: bool) -> Option<Cell<'_>> {
        let is = |turn: &&Copies| {
            let its = (turn.promise, turn.copiers);
            turn.system == system && its == load && turn.offered.is_some() == equal
        };
        let turns: Vec<&Copies> = self.copies.iter().filter(is).collect();
        let commits = merged(turns.iter().map(|turn| &turn.commits));
        (!turns.is_empty()).then_some(Cell { turns, commits })
    }

    /// Transactions per second that the slowest system did at its maximum.
    pub fn slowest(&self, promise: &str, copiers: usize) -> f64 {
        let cells = self.systems.iter();
        let cells = cells.filter_map(|one| self.cell(&one.name, (promise, copiers), false));
        cells.map(|cell| cell.rate().median).fold(f64::MAX, f64::min)
    }

    /// A row for every load and system at one kind of rate.
    pub fn rows(
        &self,
        equal: bool,
        row: impl Fn((&str, usize), &str, Cell<'_>) -> Vec<String>,
    ) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        for load in self.loads() {
            for system in &self.systems {
                let cell = self.cell(&system.name, load, equal);
                rows.extend(cell.map(|cell| row(load, &system.name, cell)));
            }
        }
        rows
    }
}
