//! Histograms as files have them: HdrHistogram's own formats, which its readers in other languages
//! take (`.hlog` and `.hgrm`).

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use serde::{Deserialize, Serialize};

use crate::error::PerfError;
use crate::latency::Latencies;

/// A histogram of nanoseconds: HdrHistogram's V2 encoding, deflated, in base64.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Encoded(String);

impl Encoded {
    /// Encodes `latencies`.
    pub fn new(latencies: &Latencies) -> Encoded {
        let mut bytes = Vec::new();
        let written = V2DeflateSerializer::new().serialize(latencies.histogram(), &mut bytes);
        written.expect("memory takes every histogram");
        Encoded(STANDARD.encode(bytes))
    }

    /// Decodes the histogram; fails on invalid input.
    pub fn decode(&self) -> Result<Latencies, PerfError> {
        let wrong = |why: String| PerfError::Wrong(format!("a histogram that is none: {why}"));
        let bytes = STANDARD.decode(&self.0).map_err(|error| wrong(error.to_string()))?;
        let histogram = Deserializer::new().deserialize(&mut bytes.as_slice());
        Latencies::of(histogram.map_err(|error| wrong(error.to_string()))?)
    }
}

/// One entry of an interval log.
pub struct Interval<'a> {
    /// The name of the measurement, without commas and spaces.
    pub tag: String,
    /// Since the beginning of the run.
    pub start: Duration,
    /// Its samples.
    pub latencies: &'a Latencies,
}

/// An `.hlog`: all `intervals` of a run that began `began` seconds after 1970, in milliseconds.
pub fn interval_log(began: u64, intervals: &[Interval<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let begun = UNIX_EPOCH + Duration::from_secs(began);
    let mut writer = IntervalLogWriterBuilder::new()
        .add_comment("nanoseconds; the largest of each interval is in milliseconds")
        .with_start_time(begun)
        .with_base_time(begun)
        .with_max_value_divisor(1e6)
        .begin_log_with(&mut bytes, &mut serializer)
        .expect("memory takes everything");
    for interval in intervals {
        let histogram = interval.latencies.histogram();
        let tag = Tag::new(&interval.tag);
        let length = Duration::from_secs(1);
        let written = writer.write_histogram(histogram, interval.start, length, tag);
        written.expect("memory takes every histogram");
    }
    bytes
}

/// An `.hgrm`: percentiles as HdrHistogram's plotter reads them, in milliseconds.
pub fn percentiles(latencies: &Latencies) -> String {
    let histogram = latencies.histogram();
    let mut text = "       Value     Percentile TotalCount 1/(1-Percentile)\n\n".to_owned();
    let mut seen = 0;
    for step in histogram.iter_quantiles(5) {
        seen += step.count_since_last_iteration();
        let (value, quantile) =
            (step.value_iterated_to() as f64 / 1e6, step.quantile_iterated_to());
        let odds =
            if quantile < 1.0 { format!("{:.2}", 1.0 / (1.0 - quantile)) } else { "inf".into() };
        writeln!(text, "{value:12.3} {quantile:2.12} {seen:10} {odds:>14}").expect("a text");
    }
    let milli = |nanos: f64| nanos / 1e6;
    writeln!(
        text,
        "#[Mean    = {:12.3}, StdDeviation   = {:12.3}]\n#[Max     = {:12.3}, Total count    = {:12}]",
        milli(histogram.mean()),
        milli(histogram.stdev()),
        milli(histogram.max() as f64),
        histogram.len(),
    )
    .expect("a text");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Latencies {
        let mut latencies = Latencies::new();
        (1..20_000u64).for_each(|n| latencies.record(n * 1_000));
        latencies
    }

    #[test]
    fn what_is_encoded_comes_back() {
        let latencies = some();
        let back = Encoded::new(&latencies).decode().expect("a histogram");
        assert_eq!(back.count(), latencies.count());
        assert_eq!(back.percentile(99.0), latencies.percentile(99.0));
        assert!(Encoded("AAAA".into()).decode().is_err() && Encoded("?".into()).decode().is_err());
    }

    #[test]
    fn percentiles_end_with_the_largest() {
        let text = percentiles(&some());
        let last = text.lines().rfind(|line| !line.starts_with('#')).expect("a line");
        assert!(last.contains("20.0") && last.contains("1.000000000000"), "{last}");
    }

    #[test]
    fn a_log_has_a_line_for_each_interval() {
        let latencies = some();
        let interval = |n| Interval {
            tag: format!("ringbolt/acks=1/{n}"),
            start: Duration::from_secs(n),
            latencies: &latencies,
        };
        let log = interval_log(1_700_000_000, &[interval(0), interval(5)]);
        let text = String::from_utf8(log).expect("a text");
        assert_eq!(text.lines().filter(|line| line.starts_with("Tag=ringbolt/")).count(), 2);
    }
}
