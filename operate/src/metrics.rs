//! Metrics as Prometheus reads them (text format 0.0.4). [`METRICS`] is their documentation, too.

use std::fmt::Write;

use engine::histogram::{BUCKETS, Counted, below_micros};
use engine::ids::BrokerId;

use net::metrics::{Metrics, Replicas, Stage};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only rises while the process lives.
    Counter,
    /// Rises and falls.
    Gauge,
    /// Durations in seconds, by size.
    Histogram,
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its description, in a sentence.
    pub help: &'static str,
    value: Value,
}

#[derive(Clone, Copy, Debug)]
enum Value {
    One(fn(&Scrape<'_>) -> u64),
    Requests,
    Journal,
}

/// The inputs of one scrape.
struct Scrape<'m> {
    metrics: &'m Metrics,
    replicas: Replicas,
    topics: u64,
    /// Brokers that are alive as far as the controller knows.
    brokers: u64,
}

const fn one(
    name: &'static str,
    kind: Kind,
    help: &'static str,
    value: fn(&Scrape<'_>) -> u64,
) -> Metric {
    Metric { name, kind, help, value: Value::One(value) }
}

/// All metrics, in output order.
pub const METRICS: &[Metric] = &[
    Metric {
        name: "ringbolt_request_duration_seconds",
        kind: Kind::Histogram,
        help: "Time of requests by API and stage: local (this broker's own part), remote (until there \
               is an answer), send.",
        value: Value::Requests,
    },
    Metric {
        name: "ringbolt_journal_write_duration_seconds",
        kind: Kind::Histogram,
        help: "Time of the synced writes that make batches of all partitions survive a power cut.",
        value: Value::Journal,
    },
    one("ringbolt_received_bytes_total", Kind::Counter, "Bytes of requests.", |scrape| {
        scrape.metrics.sum(|shard| &shard.bytes_in)
    }),
    one("ringbolt_sent_bytes_total", Kind::Counter, "Bytes of answers.", |scrape| {
        scrape.metrics.sum(|shard| &shard.bytes_out)
    }),
    one("ringbolt_connections", Kind::Gauge, "Open connections.", |scrape| {
        scrape.metrics.sum(|shard| &shard.connections)
    }),
    one(
        "ringbolt_connection_held_bytes",
        Kind::Gauge,
        "Memory for requests and responses in flight; shard.queued.bytes.max bounds it.",
        |scrape| scrape.metrics.sum(|shard| &shard.held_bytes),
    ),
    one("ringbolt_partitions_led", Kind::Gauge, "Partitions that this broker leads.", |scrape| {
        scrape.replicas.led
    }),
    one(
        "ringbolt_partitions_under_replicated",
        Kind::Gauge,
        "Partitions that this broker leads and that have too few replicas in sync.",
        |scrape| scrape.replicas.under_replicated,
    ),
    one(
        "ringbolt_partitions_offline",
        Kind::Gauge,
        "Partitions with a replica here that have no leader.",
        |scrape| scrape.replicas.offline,
    ),
    one("ringbolt_topics", Kind::Gauge, "Topics of the cluster.", |scrape| scrape.topics),
    one("ringbolt_brokers", Kind::Gauge, "Brokers of the cluster that are alive.", |scrape| {
        scrape.brokers
    }),
];

/// Everything that a broker counts.
pub fn page(metrics: &Metrics, me: BrokerId) -> String {
    let image = metrics.image();
    let scrape = Scrape {
        metrics,
        replicas: Replicas::of(&image, me),
        topics: image.topics().count() as u64,
        brokers: image.brokers().filter(|broker| !broker.fenced).count() as u64,
    };
    let mut page = String::new();
    for Metric { name, kind, help, value } in METRICS {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        match value {
            Value::One(value) => {
                let _ = writeln!(page, "{name} {}", value(&scrape));
            }
            Value::Journal => histogram(&mut page, name, "", &metrics.journal()),
            Value::Requests => {
                for ((api, stage), counted) in metrics.requests() {
                    let labels = format!("api=\"{api}\",stage=\"{}\"", Stage::name(stage));
                    histogram(&mut page, name, &labels, &counted);
                }
            }
        }
    }
    page
}

/// Reports two buckets for each power of two, of the four that are counted.
fn histogram(page: &mut String, name: &str, labels: &str, counted: &Counted) {
    let comma = if labels.is_empty() { "" } else { "," };
    let mut sum = 0;
    for at in 0..BUCKETS {
        sum += counted.counts[at];
        let Some(below) = below_micros(at).filter(|_| at % 2 == 1) else { continue };
        let le = below as f64 / 1e6;
        let _ = writeln!(page, "{name}_bucket{{{labels}{comma}le=\"{le}\"}} {sum}");
    }
    let _ = writeln!(page, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {sum}");
    let labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
    let _ = writeln!(page, "{name}_sum{labels} {}", counted.sum_micros as f64 / 1e6);
    let _ = writeln!(page, "{name}_count{labels} {sum}");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_page_adds_up_what_all_shards_count() {
        let metrics = Metrics::new(2);
        for (shard, micros) in metrics.shards.iter().zip([3, 1_000]) {
            shard.took(0, Stage::Remote, Duration::from_micros(micros));
            shard.took(10_000, Stage::Remote, Duration::from_micros(micros));
            shard.received(100);
            shard.has(2, 50);
        }
        let page = page(&metrics, BrokerId(1));
        let lines = |text: &str| page.lines().filter(|line| line.starts_with(text)).count();
        for line in [
            "ringbolt_received_bytes_total 200",
            "ringbolt_connections 4",
            "ringbolt_partitions_led 0",
            "ringbolt_request_duration_seconds_count{api=\"Produce\",stage=\"remote\"} 2",
            "ringbolt_request_duration_seconds_sum{api=\"Produce\",stage=\"remote\"} 0.001003",
            "ringbolt_request_duration_seconds_bucket{api=\"Produce\",stage=\"remote\",le=\"0.000004\"} 1",
            "ringbolt_request_duration_seconds_bucket{api=\"Produce\",stage=\"remote\",le=\"+Inf\"} 2",
            "ringbolt_journal_write_duration_seconds_count 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
        }
        assert_eq!(lines("ringbolt_request_duration_seconds_count"), 1, "other nodes do not count");
        assert_eq!(lines("# HELP"), METRICS.len());
        assert!(METRICS.iter().all(|metric| lines(&format!("# TYPE {} ", metric.name)) == 1));
    }

    #[test]
    fn a_page_stays_small_however_much_is_asked() {
        let metrics = Metrics::new(1);
        for api in net::wire::apis::APIS {
            let time = Duration::from_secs(1);
            // Only Produce and Fetch have the later ones.
            let stages = if api.key < 2 { &Stage::ALL[..] } else { &Stage::ALL[..3] };
            stages.iter().for_each(|stage| metrics.shards[0].took(api.key, *stage, time));
        }
        assert!(page(&metrics, BrokerId(1)).len() < 1 << 20);
    }
}
