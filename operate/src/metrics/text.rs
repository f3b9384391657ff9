//! Writes a snapshot as Prometheus text 0.0.4 or as OpenMetrics 1.0.

use std::fmt::{Display, Write};

use engine::histogram::{Counted, below_micros};

use super::row::Metric;
use super::snapshot::Snapshot;
use super::table;

/// An exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// The format to which an `Accept` header gives more weight.
    pub(super) fn accepted(accept: &str) -> Format {
        let weight = |wanted: &str| {
            let of_offer = |offer: &str| {
                let mut parts = offer.split(';').map(str::trim);
                parts.next().filter(|kind| kind.eq_ignore_ascii_case(wanted))?;
                parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()
            };
            accept.split(',').filter_map(of_offer).fold(0.0, f32::max)
        };
        match weight("application/openmetrics-text") > weight("text/plain") {
            true => Format::OpenMetrics,
            false => Format::Prometheus,
        }
    }

    /// The value of `Content-Type`.
    pub(super) fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Every metric of the table; with `kafka_names`, also under Kafka's names.
pub(super) fn page(snapshot: &Snapshot, format: Format, kafka_names: bool) -> String {
    let mut page = String::new();
    let mut family = |name: &str, metric: &Metric| {
        let family = name.strip_suffix("_total").filter(|_| format == Format::OpenMetrics);
        let family = family.unwrap_or(name);
        _ = writeln!(page, "# HELP {family} {}\n# TYPE {family} {}", metric.help, metric.kind());
        (metric.read)(snapshot, &mut Series { page: &mut page, name, labels: metric.labels });
    };
    table::all().for_each(|metric| family(metric.name, metric));
    if kafka_names {
        table::KAFKA.iter().for_each(|metric| family(metric.name, metric));
        for metric in table::all().chain(table::KAFKA) {
            metric.kafka.iter().for_each(|name| family(name, metric));
        }
    }
    if format == Format::OpenMetrics {
        page += "# EOF\n";
    }
    page
}

/// The buckets that a histogram reports.
#[derive(Clone, Copy)]
pub(super) enum Buckets {
    /// Two for each power of two, from 2 µs to 100 s.
    Fine,
    /// Five of those, from 1 ms to 4 s.
    Coarse,
}

/// Takes the series of one metric. Label values come in the order of the row's labels.
pub(super) struct Series<'p> {
    page: &'p mut String,
    name: &'p str,
    labels: &'p [&'p str],
}

impl Series<'_> {
    /// A series without labels.
    pub(super) fn one(&mut self, value: impl Display) {
        self.put(&[], value);
    }

    /// A series without labels, if its value is known.
    pub(super) fn known(&mut self, value: Option<impl Display>) {
        value.into_iter().for_each(|value| self.one(value));
    }

    /// A series for each value of the only label.
    pub(super) fn each(&mut self, all: impl IntoIterator<Item = (impl Display, impl Display)>) {
        all.into_iter().for_each(|(label, value)| self.put(&[&label.to_string()], value));
    }

    /// One series.
    pub(super) fn put(&mut self, labels: &[&str], value: impl Display) {
        _ = writeln!(self.page, "{}{} {value}", self.name, self.braced(labels));
    }

    /// One histogram, in seconds.
    pub(super) fn histogram(&mut self, labels: &[&str], counted: &Counted, buckets: Buckets) {
        let (name, labels, mut sum) = (self.name, self.braced(labels), 0);
        let open = labels.strip_suffix('}').map_or("{".into(), |open| format!("{open},"));
        for (at, count) in counted.counts.iter().enumerate() {
            sum += count;
            let is_reported = match buckets {
                Buckets::Fine => at % 2 == 1,
                Buckets::Coarse => [35, 47, 59, 71, 83].contains(&at),
            };
            if let Some(below) = below_micros(at).filter(|_| is_reported) {
                _ = writeln!(self.page, "{name}_bucket{open}le=\"{}\"}} {sum}", below as f64 / 1e6);
            }
        }
        _ = writeln!(self.page, "{name}_bucket{open}le=\"+Inf\"}} {sum}");
        _ = writeln!(self.page, "{name}_sum{labels} {}", counted.sum_micros as f64 / 1e6);
        _ = writeln!(self.page, "{name}_count{labels} {sum}");
    }

    fn braced(&self, values: &[&str]) -> String {
        let mut text = String::new();
        for (label, value) in self.labels.iter().zip(values) {
            let before = if text.is_empty() { '{' } else { ',' };
            _ = write!(text, "{before}{label}=\"{}\"", escape(value));
        }
        if text.is_empty() { text } else { text + "}" }
    }
}

/// A label's value as it stands between quotes.
pub(super) fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
