//! Settings of logs: topic settings, under Kafka's names, and the engine's own limits.
//!
//! One table, [`SETTINGS`], holds every topic setting that Kafka 4.4 has: name, the broker
//! properties that give its default, type, default, valid values and one sentence. The same table
//! parses values, reads them back and answers DescribeConfigs. A topic's own values are
//! [`LogOverrides`]; [`effective`] makes a typed [`LogConfig`] of them, once, when they change.
//!
//! A Kafka setting that is not implemented accepts only the value that describes the actual
//! behaviour, usually Kafka's default. So settings copied from a Kafka topic are not refused
//! needlessly, and a request for a missing feature gets an error.
//!
//! Source: Kafka's `LogConfig`, `TopicConfig` and `ServerTopicConfigSynonyms` (KIP-1030 bounds).

use std::fmt;

use crate::batch::{Codec, Compression, Depth, Rules, TimestampRule, TimestampType};
use crate::ids::{BrokerId, Offset, PartitionIndex};
use crate::producers::ProducerLimits;
use crate::time::Timestamp;

/// The limits of one shard's engine, independent of topic settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineLimits {
    /// Largest batch after decompression, in bytes. Bounds the cost of checking a small batch.
    pub decompressed_bytes_max: u64,
    /// Idempotent producers that one partition remembers.
    pub producers_max: usize,
    /// How long an idle idempotent producer is remembered, in ms (`producer.id.expiration.ms`).
    pub producer_expiration_ms: u64,
    /// Time between two checkpoints of a log that changed, in ms: bounds what recovery scans.
    pub checkpoint_ms: u64,
    /// Interval between checks for segments that retention may delete, in ms
    /// (`log.retention.check.interval.ms`).
    pub retention_check_ms: u64,
    /// Memory for compaction's key maps, in bytes, for all shards together. A shard compacts one
    /// log at a time (`log.cleaner.dedupe.buffer.size`).
    pub dedupe_bytes: usize,
    /// Interval between checks for logs worth compacting, in ms (`log.cleaner.backoff.ms`).
    pub compaction_check_ms: u64,
}

impl Default for EngineLimits {
    fn default() -> EngineLimits {
        EngineLimits {
            decompressed_bytes_max: 64 << 20,
            producers_max: 1_000_000,
            producer_expiration_ms: 86_400_000,
            checkpoint_ms: 60_000,
            retention_check_ms: 300_000,
            dedupe_bytes: 128 << 20,
            compaction_check_ms: 15_000,
        }
    }
}

/// The settings of one log, typed; valid by construction where [`effective`] made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// A segment is closed before it grows beyond this many bytes.
    pub segment_bytes: u64,
    /// A segment is closed when its first record is this old, in ms.
    pub segment_ms: u64,
    /// How much earlier a segment may be closed, in ms: [`LogConfig::segment_ms_of`].
    pub segment_jitter_ms: u64,
    /// Segments whose newest record is older than this many ms are deleted; `None`: no limit.
    pub retention_ms: Option<u64>,
    /// The oldest segments are deleted while the log exceeds this many bytes; `None`: no limit.
    pub retention_bytes: Option<u64>,
    /// Records that may be unsynced before a sync is forced; 1: synced before acks=all replies.
    pub flush_messages: u64,
    /// How long a record may be unsynced, in ms; `None`: without a limit.
    pub flush_ms: Option<u64>,
    /// Bytes of log between two index entries.
    pub index_interval_bytes: u32,
    /// Largest batch as it is sent, in bytes.
    pub message_bytes_max: u32,
    /// Largest record of a compressed batch, in decompressed bytes.
    pub record_bytes_max: u32,
    /// Whose timestamps are stored.
    pub timestamp_type: TimestampType,
    /// How batches are stored; `None`: as their producer compressed them.
    pub compression: Option<Compression>,
    /// How far a producer's timestamp may lie in the past, in ms.
    pub timestamp_before_max_ms: u64,
    /// How far a producer's timestamp may lie in the future, in ms.
    pub timestamp_after_max_ms: u64,
    /// In-sync replicas that acks=all needs.
    pub min_insync_replicas: u32,
    /// Only the newest record of each key is kept (`cleanup.policy` has `compact`).
    pub compacts: bool,
    /// Compaction leaves the records without a key. A topic's removes them, as in Kafka.
    pub keeps_keyless: bool,
    /// Old segments are deleted by age and size (`cleanup.policy` has `delete`).
    pub deletes: bool,
    /// How long a tombstone stays after the records that it deletes are gone, in ms.
    pub delete_retention_ms: u64,
    /// Minimum age of a record before compaction may remove it, in ms.
    pub min_compaction_lag_ms: u64,
    /// How old a dirty record may get before compaction is due; `None`: without a limit.
    pub max_compaction_lag_ms: Option<u64>,
    /// Which part of a log is dirty before compaction is worth it, in millionths
    /// (`min.cleanable.dirty.ratio`).
    pub min_dirty_ppm: u32,
    /// How much of [`crate::env::Space::reserved_bytes`] the log leaves free, in percent.
    pub reserve_percent: u8,
    /// Whether it stores a transaction coordinator. A follower then has room for all that [ends a
    /// transaction](crate::log::Log::ending_transaction) at the leader.
    pub holds_decisions: bool,
    /// Any number that groups logs, such as those of one topic. Groups take turns at flushes and checkpoints.
    pub owner: u64,
    /// [`EngineLimits::producers_max`].
    pub producers_max: usize,
    /// [`EngineLimits::producer_expiration_ms`].
    pub producer_expiration_ms: u64,
}

impl LogConfig {
    /// Age of a segment's first record at which the log rolls, in ms: early enough to compact the
    /// segment in time (KIP-354).
    pub fn segment_ms_max(&self) -> u64 {
        match self.max_compaction_lag_ms.filter(|_| self.compacts) {
            Some(lag) => self.segment_ms.min(lag),
            None => self.segment_ms,
        }
    }

    /// The same for the segment whose first record has the time `first` and the offset `base`,
    /// minus that segment's share of the jitter.
    pub fn segment_ms_of(&self, base: Offset, first: Timestamp) -> u64 {
        let most = self.segment_ms_max();
        let jitter = self.segment_jitter_ms.min(most);
        if jitter == 0 {
            return most;
        }
        let seed = base.value().rotate_left(32) ^ first.0 as u64;
        most - (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16) % jitter
    }

    /// The limits on the producers that a partition remembers.
    pub fn producer_limits(&self) -> ProducerLimits {
        let expiration_ms = self.producer_expiration_ms;
        ProducerLimits { producers_max: self.producers_max, expiration_ms }
    }

    /// The rules for a client's batch in this log at the wall time `now`.
    pub fn rules(&self, limits: &EngineLimits, now: Timestamp) -> Rules {
        Rules {
            depth: Depth::Records,
            batch_bytes_max: self.message_bytes_max,
            decompressed_bytes_max: limits.decompressed_bytes_max,
            record_bytes_max: self.record_bytes_max,
            timestamps: TimestampRule {
                kind: self.timestamp_type,
                now,
                before_max_ms: self.timestamp_before_max_ms,
                after_max_ms: self.timestamp_after_max_ms,
            },
            keys_required: self.compacts,
        }
    }
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        let none = LogOverrides::default();
        effective(&none, &none, &EngineLimits::default())
    }
}

/// The type of a setting, with the number that DescribeConfigs gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum Kind {
    /// `true` or `false`.
    Boolean = 1,
    /// Text.
    String = 2,
    /// A number of 32 bits.
    Int = 3,
    /// A number of 64 bits.
    Long = 5,
    /// A fraction.
    Double = 6,
    /// Texts with commas between them.
    List = 7,
}

impl Kind {
    /// The number of the type on the wire.
    pub fn code(self) -> i8 {
        self as i8
    }
}

/// Which values a setting takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Valid {
    /// Whole numbers from the first to the second, both included.
    Range(i64, i64),
    /// Fractions from 0 to 1; their numbers are their bits as floating-point numbers.
    Fraction,
    /// These texts; their numbers are their positions.
    Only(&'static [&'static str]),
    /// Replicas as `PARTITION:BROKER`, separated by commas, or `*` for all. They have no number:
    /// callers parse the text ([`replicas`]).
    Replicas,
    /// Not implemented: only this text, which describes the actual behaviour.
    Fixed(&'static [&'static str; 1]),
}

/// A broker property that gives a setting its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Synonym {
    /// Name of the property.
    pub name: &'static str,
    /// The factor applied to its value.
    pub unit: i64,
}

/// One topic setting: a line of the table.
#[derive(Debug)]
pub struct Setting {
    /// Kafka's name of it.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its value where neither topic nor broker sets it.
    pub default: &'static str,
    /// The values that it accepts.
    pub valid: Valid,
    /// Broker properties that give its default; the first that is set counts.
    pub synonyms: &'static [Synonym],
    doc: &'static str,
    get: fn(&LogOverrides) -> Option<i64>,
    set: fn(&mut LogOverrides, Option<i64>),
}

/// Why a setting is refused. Kafka: INVALID_CONFIG.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Kafka has no such topic setting.
    #[error("Unknown topic config name: {0}")]
    Unknown(String),
    /// The value is not of the setting's type.
    #[error("Invalid value {value} for configuration {name}: not a number")]
    NotANumber {
        /// The setting, or the broker property.
        name: String,
        /// The given value.
        value: String,
    },
    /// The value is not one that the setting takes.
    #[error("Invalid value {value} for configuration {name}: must be {valid}")]
    Invalid {
        /// The setting, or the broker property.
        name: String,
        /// The given value.
        value: String,
        /// The accepted values.
        valid: Valid,
    },
    /// Kafka would take the value, this broker cannot do it yet.
    #[error("Invalid value {value} for configuration {name}: this broker supports only {only:?}")]
    NotBuilt {
        /// The setting, or the broker property.
        name: String,
        /// The given value.
        value: String,
        /// The only supported value.
        only: &'static str,
    },
}

/// A setting with a value that it takes.
#[derive(Debug, Clone, Copy)]
pub struct Change {
    setting: &'static Setting,
    value: i64,
}

impl fmt::Display for Valid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Valid::Range(min, i64::MAX) => write!(f, "at least {min}"),
            Valid::Range(min, max) => write!(f, "from {min} to {max}"),
            Valid::Fraction => write!(f, "from 0 to 1"),
            Valid::Only(texts) => {
                let shown = texts.iter().map(|it| if it.is_empty() { "empty" } else { it });
                write!(f, "one of {}", Vec::from_iter(shown).join(" | "))
            }
            Valid::Replicas => write!(f, "* or a list of PARTITION:BROKER"),
            Valid::Fixed([text]) => write!(f, "{text:?}"),
        }
    }
}

impl Setting {
    /// The purpose of the setting, in one or two sentences.
    pub fn documentation(&self) -> &'static str {
        self.doc.trim()
    }

    /// The value that `text` means; white space around it is ignored.
    fn parse(&self, text: &str, named: &str, unit: i64) -> Result<i64, ConfigError> {
        let text = text.trim();
        let (name, value) = (named.to_owned(), text.to_owned());
        match self.valid {
            Valid::Range(min, max) => {
                let Ok(number) = text.parse::<i64>() else {
                    return Err(ConfigError::NotANumber { name, value });
                };
                // Hours and minutes below zero mean "without a limit", as in Kafka.
                let number =
                    if unit > 1 && number < 0 { Some(-1) } else { number.checked_mul(unit) };
                match number {
                    Some(number) if (min..=max).contains(&number) => Ok(number),
                    _ => Err(ConfigError::Invalid { name, value, valid: self.valid }),
                }
            }
            Valid::Fraction => match text.parse::<f64>() {
                Err(_) => Err(ConfigError::NotANumber { name, value }),
                Ok(number) if (0.0..=1.0).contains(&number) => Ok(number.to_bits() as i64),
                Ok(_) => Err(ConfigError::Invalid { name, value, valid: self.valid }),
            },
            Valid::Only(texts) => match self.position(texts, text) {
                Some(position) => Ok(position),
                None => Err(ConfigError::Invalid { name, value, valid: self.valid }),
            },
            Valid::Replicas => match replicas(text) {
                Some(_) => Ok(0),
                None => Err(ConfigError::Invalid { name, value, valid: self.valid }),
            },
            Valid::Fixed(texts) => match self.position(texts, text) {
                Some(position) => Ok(position),
                None => Err(ConfigError::NotBuilt { name, value, only: texts[0] }),
            },
        }
    }

    fn position(&self, texts: &[&str], text: &str) -> Option<i64> {
        let same = |known: &&str| match self.kind {
            Kind::Boolean => known.eq_ignore_ascii_case(text),
            // White space around commas means nothing.
            Kind::List => known.split(',').eq(text.split(',').map(str::trim)),
            _ => *known == text,
        };
        texts.iter().position(same).map(|position| position as i64)
    }

    fn text(&self, value: i64) -> String {
        let texts: &[&str] = match self.valid {
            Valid::Range(..) => return value.to_string(),
            // As Java shows it: 1.0, not 1.
            Valid::Fraction => return format!("{:?}", f64::from_bits(value as u64)),
            Valid::Replicas => return String::new(),
            Valid::Only(texts) => texts,
            Valid::Fixed(texts) => texts,
        };
        texts[value as usize].to_owned()
    }
}

/// Replicas that are named by a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedReplicas {
    /// All.
    All,
    /// These, each a partition and a broker.
    Some(Vec<(PartitionIndex, BrokerId)>),
}

impl NamedReplicas {
    /// Whether this one is among them.
    pub fn contains(&self, partition: PartitionIndex, broker: BrokerId) -> bool {
        match self {
            NamedReplicas::All => true,
            NamedReplicas::Some(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}

/// Parses the text of such a setting ([`Valid::Replicas`]); `None` if it is malformed.
pub fn replicas(text: &str) -> Option<NamedReplicas> {
    if text.trim() == "*" {
        return Some(NamedReplicas::All);
    }
    let number = |text: &str| text.parse().ok().filter(|number: &i32| *number >= 0);
    let one = |item: &str| {
        let (partition, broker) = item.split_once(':')?;
        Some((PartitionIndex(number(partition)?), BrokerId(number(broker)?)))
    };
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(one).collect::<Option<_>>().map(NamedReplicas::Some)
}

/// The setting with this name.
pub fn setting(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// The setting that this broker property gives the default of.
pub fn setting_of_broker(property: &str) -> Option<&'static Setting> {
    let gives = |setting: &&Setting| setting.synonyms.iter().any(|one| one.name == property);
    SETTINGS.iter().find(gives)
}

/// Parses and validates `text` as the value of the topic setting `name`.
pub fn parse(name: &str, text: &str) -> Result<Change, ConfigError> {
    let setting = setting(name).ok_or_else(|| ConfigError::Unknown(name.to_owned()))?;
    Ok(Change { setting, value: setting.parse(text, name, 1)? })
}

impl LogOverrides {
    /// The broker's own defaults, from its properties. Where several set the same (`.ms`,
    /// `.minutes`, `.hours`), the most exact one counts, in whatever order they come. Properties
    /// that concern no topic setting are passed over.
    pub fn from_broker<'a>(
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<LogOverrides, ConfigError> {
        let mut overrides = LogOverrides::default();
        let mut ranks = vec![usize::MAX; SETTINGS.len()];
        for (name, text) in properties {
            for (setting, best) in SETTINGS.iter().zip(&mut ranks) {
                let Some(rank) = setting.synonyms.iter().position(|one| one.name == name) else {
                    continue;
                };
                let value = setting.parse(text, name, setting.synonyms[rank].unit)?;
                if rank <= *best {
                    *best = rank;
                    (setting.set)(&mut overrides, Some(value));
                }
            }
        }
        Ok(overrides)
    }

    /// Takes another default of the broker's, as in [`LogOverrides::from_broker`].
    pub fn apply_broker(&mut self, property: &str, text: &str) -> Result<(), ConfigError> {
        let setting = setting_of_broker(property);
        let setting = setting.ok_or_else(|| ConfigError::Unknown(property.to_owned()))?;
        let named = setting.synonyms.iter().find(|one| one.name == property);
        let unit = named.map_or(1, |synonym| synonym.unit);
        (setting.set)(self, Some(setting.parse(text, property, unit)?));
        Ok(())
    }

    /// Sets one.
    pub fn apply(&mut self, change: Change) {
        (change.setting.set)(self, Some(change.value));
    }

    /// Unsets one, so that the broker's default counts again.
    pub fn clear(&mut self, name: &str) -> Result<(), ConfigError> {
        let setting = setting(name).ok_or_else(|| ConfigError::Unknown(name.to_owned()))?;
        (setting.set)(self, None);
        Ok(())
    }

    /// The text of one, where it is set.
    pub fn text(&self, name: &str) -> Option<String> {
        let setting = setting(name)?;
        (setting.get)(self).map(|value| setting.text(value))
    }

    /// All that are set, as names and texts.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, String)> {
        let set = |setting: &'static Setting| Some((setting, (setting.get)(self)?));
        SETTINGS.iter().filter_map(set).map(|(setting, value)| (setting.name, setting.text(value)))
    }
}

/// The settings of a log: the topic's own, else the broker's, else Kafka's (or ours: see the
/// table), plus the engine's limits per log.
pub fn effective(topic: &LogOverrides, broker: &LogOverrides, limits: &EngineLimits) -> LogConfig {
    let number = |name: &str| {
        let setting = setting(name).expect("a line of the table");
        let own = (setting.get)(topic).or_else(|| (setting.get)(broker));
        own.unwrap_or_else(|| setting.parse(setting.default, name, 1).expect("defaults are valid"))
    };
    let positive = |name: &str| u64::try_from(number(name)).expect("the table allows none below 0");
    let int = |name: &str| u32::try_from(positive(name)).expect("the table has it as INT");
    let unless_negative = |name: &str| u64::try_from(number(name)).ok();
    let unless_max = |name: &str| Some(positive(name)).filter(|&value| value < i64::MAX as u64);
    let cleanup_policy = setting("cleanup.policy").expect("a line of the table");
    let cleanup_policy = cleanup_policy.text(number(cleanup_policy.name));
    LogConfig {
        segment_bytes: positive("segment.bytes"),
        segment_ms: positive("segment.ms"),
        segment_jitter_ms: positive("segment.jitter.ms"),
        retention_ms: unless_negative("retention.ms"),
        retention_bytes: unless_negative("retention.bytes"),
        flush_messages: positive("flush.messages"),
        flush_ms: unless_max("flush.ms"),
        index_interval_bytes: int("index.interval.bytes").max(INDEX_INTERVAL_BYTES_MIN),
        message_bytes_max: int("max.message.bytes"),
        record_bytes_max: int("max.decompressed.message.bytes"),
        timestamp_type: match number("message.timestamp.type") {
            0 => TimestampType::CreateTime,
            _ => TimestampType::LogAppendTime,
        },
        compression: compression(&number),
        timestamp_before_max_ms: positive("message.timestamp.before.max.ms"),
        timestamp_after_max_ms: positive("message.timestamp.after.max.ms"),
        min_insync_replicas: int("min.insync.replicas"),
        compacts: cleanup_policy.contains("compact"),
        keeps_keyless: false,
        deletes: cleanup_policy.contains("delete"),
        delete_retention_ms: positive("delete.retention.ms"),
        min_compaction_lag_ms: positive("min.compaction.lag.ms"),
        max_compaction_lag_ms: unless_max("max.compaction.lag.ms"),
        min_dirty_ppm: {
            let ratio = f64::from_bits(number("min.cleanable.dirty.ratio") as u64);
            (ratio * 1e6).round() as u32
        },
        reserve_percent: 0,
        holds_decisions: false,
        owner: 0,
        producers_max: limits.producers_max,
        producer_expiration_ms: limits.producer_expiration_ms,
    }
}

/// The codec that a topic asks for, with its level where that is not the codec's own default.
fn compression(number: &impl Fn(&str) -> i64) -> Option<Compression> {
    // As the table has them: first `producer`, then the codecs by their numbers.
    let codec = Codec::ALL[usize::try_from(number("compression.type")).ok()?.checked_sub(1)?];
    let level = match codec {
        Codec::None | Codec::Snappy => None,
        Codec::Gzip => Some(number("compression.gzip.level")).filter(|level| *level > 0),
        Codec::Lz4 => Some(number("compression.lz4.level")).filter(|level| *level != 9),
        Codec::Zstd => Some(number("compression.zstd.level")),
    };
    Some(Compression { codec, level: level.map(|level| level as i32) })
}

/// A denser index finds nothing sooner. With an entry for each short batch, it would take a third of its
/// segment's size in memory.
const INDEX_INTERVAL_BYTES_MIN: u32 = 1 << 10;

const INT_MAX: i64 = i32::MAX as i64;
const MAX: i64 = i64::MAX;
const MINUTE: i64 = 60_000;
const HOUR: i64 = 3_600_000;

const fn same(name: &'static str) -> Synonym {
    Synonym { name, unit: 1 }
}

const fn times(name: &'static str, unit: i64) -> Synonym {
    Synonym { name, unit }
}

mod table;

pub use table::{LogOverrides, SETTINGS};

#[cfg(test)]
mod tests;
