//! Reads a workload file of the OpenMessaging Benchmark. A field that cannot be obeyed is refused by its name.

use std::fmt;
use std::fs;
use std::marker::PhantomData;
use std::path::{self, Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, IgnoredAny, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use crate::produce::LoadArgs;
use crate::schedule::Arrivals;
use crate::traffic::{Keys, Traffic, Values};

/// A request holds the records that one producer gets in this time, as with `linger.ms=1`.
const LINGER_SECONDS: f64 = 0.001;
/// The most bytes of a request that has several records, as with `batch.size=131072`.
const BATCH_BYTES: usize = 128 << 10;
/// The bytes of a record beside its value, with a key.
const RECORD_OVERHEAD: usize = 20;
/// The largest message: the most that a broker takes in a request by default.
const MESSAGE_BYTES_MAX: usize = 100 << 20;
/// The most memory for a pool of payloads.
const POOL_BYTES_MAX: usize = 1 << 30;
/// The most payloads of a pool.
const POOL_COUNT_MAX: usize = 1_000_000;
/// The most producers and consumers on one load host. Each has connections, and each consumer has threads.
const CLIENTS_MAX: usize = 4_096;
/// The most partitions of a topic.
const PARTITIONS_MAX: usize = 100_000;
/// The time at the start of each turn that does not count, since its topics and connections are new.
const TURN_WARM_UP: Duration = Duration::from_millis(300);

/// The content of a workload file. Missing numbers are 0, as in the benchmark.
#[derive(Debug, Default, Deserialize)]
#[serde(
    rename_all = "camelCase",
    default,
    deny_unknown_fields,
    expecting = "a workload, with lines such as `topics: 1`"
)]
pub struct Workload {
    name: Option<String>,
    #[serde(deserialize_with = "number")]
    topics: usize,
    #[serde(deserialize_with = "number")]
    partitions_per_topic: usize,
    key_distributor: Keys,
    #[serde(deserialize_with = "number")]
    message_size: usize,
    message_size_distribution: Option<IgnoredAny>,
    payload_file: Option<PathBuf>,
    use_randomized_payloads: bool,
    #[serde(deserialize_with = "number")]
    random_bytes_ratio: f64,
    #[serde(deserialize_with = "number")]
    randomized_payload_pool_size: usize,
    #[serde(deserialize_with = "number")]
    subscriptions_per_topic: usize,
    #[serde(deserialize_with = "number")]
    consumer_per_subscription: usize,
    #[serde(deserialize_with = "number")]
    producers_per_topic: usize,
    /// Messages per second over all topics; 0 asks for the highest rate.
    #[serde(deserialize_with = "number")]
    producer_rate: u64,
    #[serde(rename = "consumerBacklogSizeGB")]
    #[serde(deserialize_with = "number")]
    consumer_backlog_size_gb: f64,
    backlog_drain_ratio: Option<f64>,
    #[serde(deserialize_with = "number")]
    test_duration_minutes: f64,
    warmup_duration_minutes: Option<f64>,
}

/// Reads a number with or without quotes, as the benchmark does. Templates write them with.
fn number<'de, D: Deserializer<'de>, T: FromStr>(deserializer: D) -> Result<T, D::Error> {
    struct Number<T>(PhantomData<T>);

    impl<T: FromStr> Visitor<'_> for Number<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            let takes_fractions = "0.5".parse::<T>().is_ok();
            let kind = if takes_fractions {
                "a number such as 0.5"
            } else {
                "a whole number such as 1024"
            };
            write!(f, "{kind}, without a sign, a unit or separators")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            text.parse().map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
        }
    }

    deserializer.deserialize_str(Number(PhantomData))
}

/// So many minutes, if they are between none and a year's.
pub fn minutes(count: f64) -> Option<Duration> {
    (0.0..=525_600.0).contains(&count).then(|| Duration::from_secs_f64(count * 60.0))
}

fn require(holds: bool, otherwise: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

impl Workload {
    /// Reads a file.
    pub fn read(path: &Path) -> Result<Workload, String> {
        Workload::parse(&config::properties::read(path).map_err(|error| error.to_string())?)
    }

    fn parse(text: &str) -> Result<Workload, String> {
        // The library would count a byte order mark as the first line's indentation.
        let text = text.trim_start_matches('\u{feff}');
        let workload: Workload =
            yaml_serde::from_str(text).map_err(|error| match error.location() {
                // The library's message has no position at the very start.
                Some(at) if at.index() == 0 => format!("{error} at line 1 column 1"),
                _ => error.to_string(),
            })?;
        workload.check().map(|()| workload)
    }

    fn check(&self) -> Result<(), String> {
        require(
            self.message_size_distribution.is_none(),
            "messageSizeDistribution is not supported: all messages of a run have one messageSize",
        )?;
        let backlog = "is not supported: `perf scenario backlog` measures a backlog";
        require(
            self.consumer_backlog_size_gb == 0.0,
            format!("consumerBacklogSizeGB other than 0 {backlog}"),
        )?;
        require(
            self.backlog_drain_ratio.is_none_or(|it| it == 1.0),
            format!("backlogDrainRatio other than 1 {backlog}"),
        )?;
        for (name, count, most) in [
            ("topics", self.topics, CLIENTS_MAX),
            ("partitionsPerTopic", self.partitions_per_topic, PARTITIONS_MAX),
            ("messageSize", self.message_size, MESSAGE_BYTES_MAX),
            ("producersPerTopic", self.producers_per_topic, usize::MAX),
        ] {
            require(count > 0, format!("{name} is missing or 0"))?;
            require(count <= most, format!("{name} is {count}, and at most {most} is supported"))?;
        }
        require(
            !self.has_consumers() || self.consumer_per_subscription > 0,
            "consumerPerSubscription is missing or 0, so the subscriptions would not be read",
        )?;
        require(
            self.producer_rate <= 1_000_000_000,
            "producerRate is at most 1,000,000,000 messages per second; 0 asks for the highest rate",
        )
    }

    /// The name that the file gives itself.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Messages per second over all topics; `None` asks for the highest rate.
    pub fn rate(&self) -> Option<f64> {
        (self.producer_rate > 0).then_some(self.producer_rate as f64)
    }

    /// Whether its messages are read.
    pub fn has_consumers(&self) -> bool {
        self.subscriptions_per_topic > 0
    }

    /// The time to measure.
    pub fn duration(&self) -> Result<Duration, String> {
        let duration = minutes(self.test_duration_minutes).filter(|it| !it.is_zero());
        duration.ok_or_else(|| {
            "testDurationMinutes is missing, or not between 0 and a year; --minutes replaces it"
                .into()
        })
    }

    /// The time of the warm-up.
    pub fn warm_up(&self) -> Result<Duration, String> {
        minutes(self.warmup_duration_minutes.unwrap_or(1.0)).ok_or_else(|| {
            "warmupDurationMinutes is not between 0 and a year; --warm-up replaces it".into()
        })
    }

    /// The load of each of so many load `hosts`. The caller sets its `seconds`.
    pub fn load(&self, hosts: usize) -> Result<LoadArgs, String> {
        let share = |name: &str, count: usize| {
            let why = format!("{name} is {count}, which {hosts} load hosts cannot divide evenly");
            require(count.is_multiple_of(hosts), why).map(|()| count / hosts)
        };
        let partitions = share("partitionsPerTopic", self.partitions_per_topic)?;
        let producers = share("producersPerTopic", self.producers_per_topic)?;
        let subscriptions = self.subscriptions_per_topic;
        let consumers = share(
            "consumerPerSubscription",
            if subscriptions > 0 { self.consumer_per_subscription } else { 0 },
        )?;
        let clients = subscriptions
            .saturating_mul(consumers)
            .saturating_add(producers)
            .saturating_mul(self.topics);
        require(
            clients <= CLIENTS_MAX,
            format!(
                "topics, producersPerTopic, subscriptionsPerTopic and consumerPerSubscription make {clients} clients on \
                 a load host, and at most {CLIENTS_MAX} are supported"
            ),
        )?;
        let full = (BATCH_BYTES / (self.message_size + RECORD_OVERHEAD)).max(1);
        let ready =
            |rate: f64| rate / (self.topics * self.producers_per_topic) as f64 * LINGER_SECONDS;
        let (topics, keys, values) = (self.topics, self.key_distributor, self.values()?);
        Ok(LoadArgs {
            size: self.message_size,
            batch: self.rate().map_or(full, |rate| (ready(rate) as usize).clamp(1, full)),
            connections: producers,
            partitions: partitions as i32,
            in_flight: 5,
            seconds: Duration::ZERO,
            warm_up: TURN_WARM_UP,
            arrivals: Arrivals::Uniform,
            seed: 1,
            read_committed: false,
            traffic: Some(Traffic { topics, keys, values, subscriptions, consumers }),
        })
    }

    fn values(&self) -> Result<Values, String> {
        let (size, ratio, count) =
            (self.message_size, self.random_bytes_ratio, self.randomized_payload_pool_size);
        let count_max = (POOL_BYTES_MAX / size).min(POOL_COUNT_MAX);
        if self.use_randomized_payloads {
            require(
                self.payload_file.is_none(),
                "payloadFile and useRandomizedPayloads exclude each other: remove one",
            )?;
            require(
                (0.0..=1.0).contains(&ratio),
                format!("randomBytesRatio is {ratio}, and must be between 0 and 1"),
            )?;
            require(
                (1..=count_max).contains(&count),
                format!(
                    "randomizedPayloadPoolSize is {count}, and must be between 1 and {count_max} at this messageSize"
                ),
            )?;
            return Ok(Values::Pool { count, random_bytes: (size as f64 * ratio) as usize });
        }
        require(ratio == 0.0, "randomBytesRatio needs useRandomizedPayloads: true")?;
        require(count == 0, "randomizedPayloadPoolSize needs useRandomizedPayloads: true")?;
        match &self.payload_file {
            Some(path) => read_payload(path, size).map(Values::Fixed),
            None => Ok(Values::Pool { count: (BATCH_BYTES / size).max(1), random_bytes: size }),
        }
    }
}

/// Reads a payload file of `size` bytes. A relative path counts from the current directory, as in the benchmark.
fn read_payload(path: &Path, size: usize) -> Result<Vec<u8>, String> {
    let whole = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let failed = |error| format!("payloadFile {}: {error}", whole.display());
    let length = fs::metadata(path).map_err(failed)?.len();
    require(
        length == size as u64,
        format!("payloadFile {} has {length} bytes, but messageSize is {size}", whole.display()),
    )?;
    fs::read(path).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: &str = "name: orders\ntopics: 2\npartitionsPerTopic: 6\nmessageSize: 10\nproducersPerTopic: 4\n\
                          subscriptionsPerTopic: 3\nconsumerPerSubscription: 2\nproducerRate: 400000\n\
                          testDurationMinutes: 2\n";

    fn load(text: &str, hosts: usize) -> Result<LoadArgs, String> {
        Workload::parse(text)?.load(hosts)
    }

    #[test]
    fn each_field_reaches_the_load() {
        let more = "keyDistributor: RANDOM_NANO\nuseRandomizedPayloads: true\nrandomBytesRatio: 0.35\nrandomizedPayloadPoolSize: 7";
        let text = format!("{ORDERS}{more}");
        let (one, half) = (load(&text, 1).unwrap(), load(&text, 2).unwrap());
        assert_eq!((one.size, one.batch, one.connections, one.partitions), (10, 50, 4, 6));
        assert_eq!((half.batch, half.connections, half.partitions), (50, 2, 3));
        let values = Values::Pool { count: 7, random_bytes: 3 };
        assert_eq!(
            one.traffic,
            Some(Traffic { topics: 2, keys: Keys::Random, values, subscriptions: 3, consumers: 2 })
        );
        let workload = Workload::parse(&text).unwrap();
        assert_eq!(
            [workload.duration(), workload.warm_up()].map(|it| it.unwrap().as_secs()),
            [120, 60]
        );
    }

    #[test]
    fn a_file_from_windows_or_a_template_is_the_same_workload() {
        let read = |text: &str| format!("{:?}", Workload::parse(text).unwrap());
        assert_eq!(read(&format!("\u{feff}{}", ORDERS.replace('\n', "\r\n"))), read(ORDERS));
        assert_eq!(read(&ORDERS.replace(": ", ": \"").replace('\n', "\"\n")), read(ORDERS));
        assert!(
            Workload::parse(&format!("```yaml\n{ORDERS}```"))
                .unwrap_err()
                .ends_with("at line 1 column 1")
        );
    }

    #[test]
    fn a_payload_file_is_taken_as_it_is_if_it_has_the_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("{ORDERS}payloadFile: {}", file.path().display());
        fs::write(&file, b"\xff\r\n3456789").unwrap();
        assert_eq!(
            load(&text, 1).unwrap().traffic.unwrap().values,
            Values::Fixed(b"\xff\r\n3456789".into())
        );
        fs::write(&file, b"0123456789\n").unwrap();
        assert!(load(&text, 1).unwrap_err().ends_with("has 11 bytes, but messageSize is 10"));
    }

    #[test]
    fn a_field_that_cannot_be_obeyed_is_refused_by_its_name() {
        for line in [
            "messageSizeDistribution: {0-256: 1}",
            "consumerBacklogSizeGB: 5",
            "backlogDrainRatio: 0.9",
            "keyDistributor: ZIPF",
            "keydistributor: NO_KEY",
            "payloadFile: no/such/file",
            "payloadFile: a\nuseRandomizedPayloads: true",
            "randomBytesRatio: 0.5",
            "randomBytesRatio: 50\nuseRandomizedPayloads: true",
            "randomizedPayloadPoolSize: 9",
            "randomizedPayloadPoolSize: 0\nuseRandomizedPayloads: true",
            "topics: 3",
        ] {
            let (said, name) =
                (load(&format!("{ORDERS}{line}"), 1).unwrap_err(), line.split(':').next().unwrap());
            assert!(said.contains(name), "{line}: {said}");
        }
        for (from, to, name) in [
            ("400000", "-1", "producerRate"),
            ("400000", "400,000", "producerRate"),
            ("400000", "400.000", "producerRate"),
            ("messageSize: 10", "", "messageSize"),
            ("topics: 2", "topics: 1000", "topics"),
            ("Subscription: 2", "Subscription: 0", "consumerPerSubscription"),
        ] {
            let said = load(&ORDERS.replace(from, to), 1).unwrap_err();
            assert!(said.starts_with(name), "{to}: {said}");
        }
        assert!(load(ORDERS, 3).unwrap_err().starts_with("producersPerTopic is 4"));
    }
}
