//! `ringbolt bench`: compares acks 0, 1 and all under an open-loop load, on a topic of its own.
//!
//! Each record is due at a fixed time, and its latency counts from then. So a stall counts for every
//! record that it delays, also for those that could not be sent meanwhile.

use std::ops::Range;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use ::config::units;
use ::config::units::{bytes, count, duration, plural};
use client::admin::{Admin, FetchOptions, OffsetSpec, Resource, TopicPartition, check, only};
use client::{Receiver, Sender, admin};
use engine::batch::{BatchBuilder, NewRecord};
use engine::time::Timestamp;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use wire::Records;
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};

use super::output::{note, or_dash, progress, table};
use super::{Connection, Outcome, config, steer, topic};

/// Most bytes of values in a request, and so in a record.
const REQUEST_BYTES_MAX: u64 = 512 << 10;
/// Most requests without a response, as in Java's producer.
const IN_FLIGHT_MAX: usize = 5;
/// Longest run, in seconds.
const SECONDS_MAX: u64 = 3600;
const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)];

#[derive(clap::Args, Debug)]
#[command(
    after_help = "It creates a topic with one partition, writes to it over one connection, reads it over another,
and deletes it. It measures latency at a given rate, not the most that a cluster can take."
)]
pub(super) struct Line {
    /// Records per second
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    rate: u64,
    /// The size of a record's value
    #[arg(long, default_value = "1KiB", value_parser = units::parse_bytes)]
    size: u64,
    /// How long to measure each kind of acks, after a fifth as long to warm up
    #[arg(long, default_value = "5s", value_parser = units::parse_duration)]
    duration: Duration,
    /// The kinds to compare
    #[arg(long, default_value = "0,1,all", value_delimiter = ',', value_parser = ["0", "1", "all"])]
    acks: Vec<String>,
    #[command(flatten)]
    layout: topic::Layout,
    #[command(flatten)]
    connection: Connection,
}

/// One run. Records are numbered from 0, and those before `measured` warm up.
struct Run<'r> {
    line: &'r Line,
    id: &'r TopicPartition,
    version: i16,
    timeout: Duration,
    began: Instant,
    measured: Range<u64>,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        if self.size > REQUEST_BYTES_MAX || self.duration.as_secs() > SECONDS_MAX {
            return Err(format!(
                "--size is at most {}, and --duration at most {SECONDS_MAX} s",
                bytes(REQUEST_BYTES_MAX)
            )
            .into());
        }
        let admin = &mut self.connection.admin()?;
        let id = TopicPartition::new(&format!("ringbolt-bench-{}", steer::new_id()), 0);
        self.layout.create(admin, &id.topic, Some(1))?;
        note(format!("If you interrupt this, run `ringbolt topic delete {}`.", id.topic));
        let compared = self.compare(admin, &id);
        let deleted = admin.delete_topic(&id.topic);
        compared.and(deleted.map_err(Into::into))
    }

    fn compare(&self, admin: &mut Admin, id: &TopicPartition) -> Outcome {
        let partition = topic::settled(admin, &id.topic, 1)?.partitions.remove(0);
        let leader = admin.address(partition.leader.ok_or("the new topic has no leader")?)?;
        let configs = admin.configs(&Resource::Topic(id.topic.clone()))?;
        let is_synced = config::value(&configs, "flush.messages") == Some("1");
        let (mut runs, mut rows) = (Vec::new(), Vec::new());
        for acks in &self.acks {
            let measure =
                |bar: &_| self.measure(admin, id, &leader, acks.parse().unwrap_or(-1), bar);
            let times = progress(&format!("acks={acks}"), measure)?;
            for (until, times) in
                ["acknowledged", "consumed"].into_iter().zip(times).filter(|it| !it.1.is_empty())
            {
                // A quantile needs a record beyond it.
                let at = |quantile: f64| {
                    (quantile == 1.0 || times.len() as f64 * (1.0 - quantile) >= 1.0)
                        .then(|| times.value_at_quantile(quantile))
                };
                let micros =
                    Value::from_iter(QUANTILES.map(|(name, quantile)| (name, at(quantile))));
                runs.push(json!({ "acks": acks, "until": until, "records": times.len(), "micros": micros }));
                let [p50, p99, p999, max] =
                    QUANTILES.map(|it| or_dash(at(it.1).map(Duration::from_micros).map(duration)));
                rows.push([acks.clone(), until.into(), count(times.len()), p50, p99, p999, max]);
            }
        }
        let replicas = partition.replicas.len();
        let text = format!(
            "{} records/s of {} to one partition with {}. acks=all {} for the disk (flush.messages).\n\n{}\n\n\
             Times count from when a record was due, so they include this client's own delays.",
            count(self.rate),
            bytes(self.size),
            plural(replicas, "replica"),
            if is_synced { "waits" } else { "does not wait" },
            table(["ACKS", "UNTIL", ">RECORDS", ">P50", ">P99", ">P99.9", ">MAX"], rows),
        );
        let value = json!({
            "rate": self.rate, "size": self.size, "replicas": replicas, "synced": is_synced, "runs": runs,
        });
        self.connection.show(&value, text)
    }

    /// The microseconds until records were acknowledged, and until they were consumed.
    fn measure(
        &self,
        admin: &mut Admin,
        id: &TopicPartition,
        leader: &str,
        acks: i16,
        bar: &ProgressBar,
    ) -> Outcome<[Histogram<u64>; 2]> {
        let base = only(admin.offsets(std::slice::from_ref(id), OffsetSpec::Latest)?)?;
        let client = admin.target().connect(leader)?;
        let version = admin::version::<ProduceRequest<'_>>(&client)?;
        let (mut sender, receiver) = client.split();
        let records = (self.rate * self.duration.as_millis() as u64 / 1000).max(1);
        let (measured, timeout) = (records / 5..records / 5 + records, admin.target().timeout);
        bar.set_length(measured.end);
        let run = &Run { line: self, id, version, timeout, began: Instant::now(), measured };
        // Each of the two threads holds one more.
        let (sent, awaited) = mpsc::sync_channel(IN_FLIGHT_MAX - 2);
        std::thread::scope(|scope| {
            let acknowledged = scope.spawn(move || run.acknowledge(receiver, awaited));
            let consumed = scope.spawn(move || run.consume(admin, base, bar));
            let produced = run.produce(&mut sender, acks, sent);
            let [acknowledged, consumed] =
                [acknowledged, consumed].map(|it| it.join().map_err(|_| "a thread failed")?);
            Ok([acknowledged?, produced.and(consumed)?])
        })
    }
}

impl Run<'_> {
    fn due(&self, record: u64) -> Instant {
        self.began + Duration::from_secs_f64(record as f64 / self.line.rate as f64)
    }

    fn record(&self, times: &mut Histogram<u64>, records: Range<u64>) -> Outcome {
        let now = Instant::now();
        let mut measured = records.filter(|record| self.measured.contains(record));
        Ok(measured.try_for_each(|it| times.record((now - self.due(it)).as_micros() as u64))?)
    }

    /// Figures without the slowest records would flatter, so there are none.
    fn keep_up(&self, record: u64, deed: &str) -> Outcome {
        if self.due(record).elapsed() < self.timeout {
            return Ok(());
        }
        Err(format!(
            "record {record} was not {deed} within {}: lower --rate or --size",
            duration(self.timeout)
        )
        .into())
    }

    fn produce(
        &self,
        sender: &mut Sender,
        acks: i16,
        sent: mpsc::SyncSender<Range<u64>>,
    ) -> Outcome {
        let (value, mut next) = (vec![b'x'; self.line.size as usize], 0);
        while next < self.measured.end {
            self.keep_up(next, "sent")?;
            std::thread::sleep(self.due(next) - Instant::now());
            let (first, now) = (next, Instant::now());
            let record = NewRecord {
                timestamp: Timestamp(units::now()),
                value: Some(&value),
                ..Default::default()
            };
            let mut batch = BatchBuilder::new(REQUEST_BYTES_MAX as u32 + 1024);
            while next < self.measured.end && self.due(next) <= now && batch.push(&record).is_ok() {
                next += 1;
            }
            let batch = batch.build()?;
            let partitions =
                vec![RequestPartition { index: 0, records: Some(Records::Here(&batch)) }].into();
            let topics =
                vec![RequestTopic { name: &self.id.topic, partitions, ..Default::default() }]
                    .into();
            let timeout_ms = self.timeout.as_millis().try_into().unwrap_or(i32::MAX);
            sender.send_in(
                &ProduceRequest { transactional_id: None, acks, timeout_ms, topics },
                self.version,
            )?;
            if acks != 0 {
                sent.send(first..next)?;
            }
        }
        Ok(())
    }

    fn acknowledge(
        &self,
        mut receiver: Receiver,
        awaited: mpsc::Receiver<Range<u64>>,
    ) -> Outcome<Histogram<u64>> {
        let mut times = Histogram::new(3)?;
        for records in awaited {
            let response: ProduceResponse<'_> = receiver.receive()?.decode(self.version)?;
            let told = response
                .topics
                .first()
                .and_then(|it| it.partitions.first())
                .ok_or("a response is empty")?;
            check(told.error_code, told.error_message.as_deref())?;
            self.record(&mut times, records)?;
        }
        Ok(times)
    }

    /// Nobody else writes the topic, so a record's offset tells its number.
    fn consume(&self, admin: &mut Admin, base: i64, bar: &ProgressBar) -> Outcome<Histogram<u64>> {
        let (mut times, mut next) = (Histogram::new(3)?, 0);
        let options = FetchOptions { wait: Duration::from_millis(500), ..Default::default() };
        while next < self.measured.end {
            self.keep_up(next, "consumed")?;
            let fetched =
                only(admin.fetch(&[(self.id.clone(), base + next as i64)].into(), options)?)?;
            let first = std::mem::replace(&mut next, (fetched.next - base) as u64);
            self.record(&mut times, first..next)?;
            bar.set_position(next);
        }
        Ok(times)
    }
}
