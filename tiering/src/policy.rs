//! The settings of a tiered topic and of its broker, and their arithmetic. Pure.

use std::time::Duration;

use engine::config::{LogConfig, LogOverrides, setting};
use engine::time::Timestamp;

/// A limit by age and by size; `None` stands for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retention {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

impl Retention {
    /// Whether a part goes whose newest record has this time, and behind which lie so many bytes.
    pub(crate) fn takes(self, newest: Option<Timestamp>, newer_bytes: u64, now: Timestamp) -> bool {
        self.bytes.is_some_and(|most| newer_bytes >= most) || self.is_old(newest, now)
    }

    /// Whether it goes for its age alone.
    pub(crate) fn is_old(self, newest: Option<Timestamp>, now: Timestamp) -> bool {
        self.ms.zip(newest).is_some_and(|(most, at)| at.0 >= 0 && now.millis_since(at) > most)
    }
}

/// The settings of a tiered topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Of both tiers together.
    pub(crate) total: Retention,
    pub(crate) local: Retention,
    /// Segments wait for their upload until this takes them; `None`: they do not wait (KIP-1241).
    pub(crate) lag: Option<Retention>,
    /// The total retention as the settings state it, also where a mirror does not apply it.
    pub(crate) stated: Retention,
    pub(crate) uploads: bool,
    pub(crate) segment_ms: u64,
}

impl Policy {
    /// From a topic's overrides, its broker's, and the configuration that they give.
    pub fn new(topic: &LogOverrides, broker: &LogOverrides, config: &LogConfig) -> Policy {
        let text = |name: &str| {
            let default = || setting(name).expect("a line of the table").default.to_owned();
            topic.text(name).or_else(|| broker.text(name)).unwrap_or_else(default)
        };
        // Each has one negative value that stands for another setting.
        let limit = |name: &str, derived: i64, other: Option<u64>| match text(name).parse::<i64>() {
            Ok(number) if number != derived => u64::try_from(number).ok(),
            _ => other,
        };
        let total = Retention { ms: config.retention_ms, bytes: config.retention_bytes };
        let total = if config.deletes { total } else { Retention::default() };
        let local = Retention {
            ms: limit("local.retention.ms", -2, total.ms),
            bytes: limit("local.retention.bytes", -2, total.bytes),
        };
        let lag = Retention {
            ms: limit("remote.copy.lag.ms", -1, local.ms),
            bytes: limit("remote.copy.lag.bytes", -1, local.bytes),
        };
        Policy {
            total,
            stated: total,
            local,
            lag: Some(lag).filter(|lag| lag.ms != Some(0) && lag.bytes != Some(0)),
            uploads: text("remote.log.copy.disable") == "false",
            segment_ms: config.segment_ms,
        }
    }

    /// The same for a mirror whose log start follows its source's.
    #[must_use]
    pub fn without_retention(self) -> Policy {
        Policy { total: Retention::default(), ..self }
    }

    /// How long a record may wait for its segment to end or its object to fill.
    pub(crate) fn wait_max(&self, settings: &Settings) -> Duration {
        let by_size = self.local.bytes.filter(|bytes| *bytes == 0);
        let ms = [self.local.ms, by_size].into_iter().flatten().fold(self.segment_ms, u64::min);
        settings.upload_interval.min(Duration::from_millis(ms))
    }
}

/// The settings of a broker. Some may change while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The time between two looks at retention and at the bucket's health.
    pub task_interval: Duration,
    /// The longest wait of a decided record for its upload.
    pub upload_interval: Duration,
    /// Most bytes that are uploaded in a second.
    pub upload_rate: u64,
    /// Most bytes that are downloaded in a second.
    pub download_rate: u64,
    /// The longest time for a lookup by timestamp.
    pub lookup_timeout: Duration,
    /// The least time that a Fetch waits for a download.
    pub fetch_wait: Duration,
    /// The threads that get objects.
    pub readers: usize,
    /// The threads for all other requests.
    pub writers: usize,
    /// Whether the bucket must not be changed.
    pub is_read_only: bool,
}

/// The sizes of one shard's objects and buffers, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The least that a get reads.
    pub block: usize,
    /// An object is complete at this length.
    pub object: usize,
    /// The objects that are being uploaded.
    pub uploads: usize,
    /// The cache of blocks.
    pub blocks: usize,
    /// The cache of manifests.
    pub manifests: usize,
    /// The number of objects in a page.
    pub page_objects: usize,
}

impl Sizes {
    /// The most memory that one shard uses.
    pub const MEMORY_BYTES_MAX: usize = 96 << 20;

    /// Those of a shard that may use so much memory.
    pub fn within(bytes: usize) -> Sizes {
        let twelfth = bytes.min(Sizes::MEMORY_BYTES_MAX) / 12;
        // An object is in memory twice while it is assembled.
        let object = (2 * twelfth).min(8 << 20);
        let uploads = 5 * twelfth - object;
        Sizes {
            block: 1 << 20,
            object,
            uploads,
            blocks: 6 * twelfth,
            manifests: twelfth,
            page_objects: 128,
        }
    }
}

#[test]
fn negative_values_stand_for_other_settings() {
    let policy = |all: &[(&str, &str)]| {
        let (mut topic, broker) = (LogOverrides::default(), LogOverrides::default());
        all.iter().for_each(|(name, text)| topic.apply(engine::config::parse(name, text).unwrap()));
        Policy::new(
            &topic,
            &broker,
            &engine::config::effective(&topic, &broker, &Default::default()),
        )
    };
    let usual = policy(&[("retention.bytes", "9")]);
    assert_eq!((usual.local, usual.lag, usual.uploads), (usual.total, None, true));
    let late = policy(&[
        ("local.retention.ms", "-1"),
        ("local.retention.bytes", "5"),
        ("remote.copy.lag.ms", "-1"),
    ]);
    let local = Retention { ms: None, bytes: Some(5) };
    assert_eq!((late.local, late.lag), (local, Some(local)));
    assert_eq!(policy(&[("remote.copy.lag.ms", "7"), ("remote.copy.lag.bytes", "0")]).lag, None);
    assert_eq!(policy(&[("cleanup.policy", "")]).total, Retention::default());
    assert_eq!([4, 5].map(|newer| local.takes(None, newer, Timestamp(0))), [false, true]);
}
