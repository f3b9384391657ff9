//! One row of the table of metrics.
//!
//! Queries are PromQL with two shorthands. `@` is the row's metric, and `{}` or `{label="x"}` after
//! a name takes the board's choice of nodes. `[]` is the board's interval for rates.

use super::snapshot::Snapshot;
use super::text::Series;

/// Writes the series of one metric.
type Read = fn(&Snapshot, &mut Series<'_>);

/// A metric, and all that is generated for it.
#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub name: &'static str,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    pub help: &'static str,
    pub read: Read,
    /// The names of the same series under `metrics.compat=kafka`.
    pub kafka: &'static [&'static str],
    pub panels: &'static [Panel],
    pub alerts: &'static [Alert],
}

/// A panel of the board.
pub(super) enum Panel {
    /// A graph: title, Grafana's unit, query. The labels of the result name the lines.
    Graph(&'static str, &'static str, &'static str),
    /// A number at the top: title, query.
    Count(&'static str, &'static str),
    /// A number at the top that is red unless it is 0: title, query.
    Trouble(&'static str, &'static str),
}

/// A rule for Prometheus.
pub(super) struct Alert {
    /// Its name, after `Ringbolt`.
    pub name: &'static str,
    pub query: &'static str,
    /// How long the query has to hold.
    pub minutes: u32,
    /// Whether clients fail, or are about to.
    pub is_critical: bool,
    /// One sentence, in which `<label>` stands for the value of a label.
    pub summary: &'static str,
    /// Its chapter of `ringbolt help incidents`.
    pub incident: Option<&'static str>,
}

/// The fields that a row may leave out.
pub(super) const PLAIN: Metric = Metric {
    name: "",
    labels: &[],
    help: "",
    read: |_, _| {},
    kafka: &[],
    panels: &[],
    alerts: &[],
};

impl Metric {
    /// Its type in Prometheus, which follows from its name.
    pub(super) fn kind(&self) -> &'static str {
        match self.name {
            name if name.ends_with("_total") => "counter",
            name if name.ends_with("_duration_seconds") => "histogram",
            _ => "gauge",
        }
    }
}
