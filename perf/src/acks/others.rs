//! Runs Kafka's own benchmark tools against the same systems, as an independent check that this
//! program favours none of them.

use std::path::Path;
use std::process::Command;

use super::kafka;
use super::promise::Promise;
use super::turns::Bench;
use crate::error::{PerfError, system};
use crate::recording::Foreign;
use crate::topic;

/// Records that the producer writes and the consumer reads.
const RECORDS: &str = "400000";
/// Records that go from end to end, one at a time.
const ROUND_TRIPS: &str = "5000";

/// Runs the three tools against a system, and adds what they say to the recording.
pub fn measure(bench: &mut Bench, number: usize, promise: &Promise) -> Result<(), PerfError> {
    let jars = kafka::jars(bench.kafka.as_deref())?;
    let (mut client, topic) = bench.topic(number, promise)?;
    let server = bench.systems[number].address().to_owned();
    let acks = format!("acks={}", promise.acks.name());
    let size = bench.load.size.to_string();
    let named = ["--bootstrap-server", &server, "--topic", &topic.name, "--num-records", RECORDS];
    let mut produce = named.to_vec();
    produce.extend(["--throughput", "-1", "--record-size", &size, "--command-property", &acks]);
    let produced = tool(&jars, "ProducerPerformance", &produce)?;
    let consumed = tool(&jars, "ConsumerPerformance", &named)?;
    let trip = [&server, &topic.name, ROUND_TRIPS, promise.acks.name(), &size];
    let tripped = tool(&jars, "EndToEndLatency", &trip)?;
    bench.recording.foreign.push(Foreign {
        system: bench.systems[number].name.clone(),
        promise: promise.name.into(),
        produced_per_second: before(&produced, " records/sec")?,
        produce_p99_ms: before(&produced, " ms 99th")?,
        consumed_per_second: column(&consumed, "nMsg.sec")?,
        end_to_end_p50_ms: after(&tripped, "50th = ")?,
        end_to_end_p99_ms: after(&tripped, "99th = ")?,
    });
    topic::delete(&mut client, &topic)
}

fn tool(jars: &Path, class: &str, args: &[&str]) -> Result<String, PerfError> {
    let output = Command::new("java")
        .args(["-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp"])
        .arg(jars.join("*"))
        .arg(format!("org.apache.kafka.tools.{class}"))
        .args(args)
        .output()
        .map_err(system("running java"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(said),
        false => {
            let error = String::from_utf8_lossy(&output.stderr);
            Err(PerfError::Broker(format!("{class} failed:\n{said}{error}")))
        }
    }
}

fn wrong(said: &str, what: &str) -> PerfError {
    PerfError::Wrong(format!("Kafka's tool does not say {what:?}:\n{said}"))
}

/// The last number that stands right before `mark`.
fn before(said: &str, mark: &str) -> Result<f64, PerfError> {
    let text = said.rfind(mark).and_then(|at| said[..at].rsplit([' ', ',']).next());
    text.and_then(|number| number.parse().ok()).ok_or_else(|| wrong(said, mark))
}

/// The first number that stands right after `mark`.
fn after(said: &str, mark: &str) -> Result<f64, PerfError> {
    let number = said.split_once(mark).map(|(_, rest)| rest);
    let number = number.and_then(|rest| rest.split([',', '\n', ' ']).next());
    number.and_then(|number| number.trim().parse().ok()).ok_or_else(|| wrong(said, mark))
}

/// The number in the last line below a name in the first.
fn column(said: &str, name: &str) -> Result<f64, PerfError> {
    let cells = |line: &str| line.split(',').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let header = said.lines().find(|line| line.contains(name)).map(cells);
    let at = header.and_then(|cells| cells.iter().position(|cell| cell == name));
    let last = said.lines().rfind(|line| !line.trim().is_empty()).map(cells).unwrap_or_default();
    let number = at.and_then(|at| last.get(at)?.parse().ok());
    number.ok_or_else(|| wrong(said, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_kafkas_tools_say_is_understood() {
        let produced = "5 records sent, 1.0 records/sec (0.00 MB/sec), 9.0 ms avg latency\n\
                        400000 records sent, 98765.4 records/sec (96.45 MB/sec), 12.10 ms avg latency, 201.00 \
                        ms max latency, 10 ms 50th, 24 ms 95th, 31 ms 99th, 48 ms 99.9th.\n";
        assert_eq!(before(produced, " records/sec").expect("there"), 98765.4);
        assert_eq!(before(produced, " ms 99th").expect("there"), 31.0);
        let tripped = "0\t12.5\nAvg latency: 0.4 ms\nPercentiles: 50th = 0, 99th = 1, 99.9th = 4\n";
        assert_eq!(after(tripped, "99th = ").expect("there"), 1.0);
        let consumed = "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec\n\
                        2026-12-23 01:00:00:000, 2026-12-23 01:00:01:000, 390.6, 390.6, 400000.0\n";
        assert_eq!(column(consumed, "nMsg.sec").expect("there"), 400_000.0);
        assert!(column(consumed, "none").is_err() && before("", "x").is_err());
    }
}
