//! The vocabulary of numbers: newtypes for everything that is counted or named.
//!
//! Each id is its own type, so that two of different kinds can never be mixed or added. Fields are
//! private where arithmetic would be meaningless. Sources: Kafka's message schemas (field types).

use std::fmt;

/// Position of a record in a log; the *only* offset space. Never negative.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Offset(u64);

impl Offset {
    /// The first offset of every new log.
    pub const ZERO: Offset = Offset(0);
    /// Above every offset that a log can reach; Kafka offsets are 63 bits wide.
    pub const MAX: Offset = Offset(i64::MAX as u64);

    /// Makes an offset; `value` must fit 63 bits because the wire carries it as `int64`.
    #[inline]
    pub const fn new(value: u64) -> Offset {
        assert!(value <= i64::MAX as u64, "an offset fits 63 bits");
        Offset(value)
    }

    /// Converts the wire value; `None` for a negative number (Kafka's sentinels -1 … -6).
    pub const fn from_wire(value: i64) -> Option<Offset> {
        if value < 0 { None } else { Some(Offset(value as u64)) }
    }

    /// The number itself.
    pub const fn value(self) -> u64 {
        self.0
    }

    /// As `int64`, for the wire and the batch header.
    pub const fn to_wire(self) -> i64 {
        self.0 as i64
    }

    /// The offset `count` records later.
    #[must_use]
    #[inline]
    pub const fn plus(self, count: u64) -> Offset {
        Offset::new(self.0 + count)
    }

    /// How many offsets lie in `earlier..self`; zero when `earlier` is not earlier.
    pub const fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Leader epoch of a partition; monotonic. Stamped into every batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LeaderEpoch(pub i32);

impl LeaderEpoch {
    /// A generation has 2^24 epochs: half a year of one election per second.
    const GENERATION_SHIFT: u32 = 24;
    /// More clean elections than a replica misses while it has uncommitted records.
    const UNCLEAN_LEAP: i32 = 1_000;

    /// Tells apart the clusters that have written to one log. An ordinary partition stays in generation 0.
    /// A mirror leads in a later generation than its source, so its own batches are known by their epoch.
    pub const fn generation(self) -> i32 {
        if self.0 < 0 { 0 } else { self.0 >> Self::GENERATION_SHIFT }
    }

    /// The epoch of a leader that may lack acknowledged records, after an election in this epoch. It leaps ahead, so
    /// that a replica can tell, however late it returns.
    pub const fn after_unclean_election(self) -> LeaderEpoch {
        LeaderEpoch(self.0.saturating_add(Self::UNCLEAN_LEAP))
    }

    /// Whether such an election may lie between `earlier` and this epoch.
    pub const fn has_leapt_since(self, earlier: LeaderEpoch) -> bool {
        self.generation() == earlier.generation() && self.0 >= earlier.after_unclean_election().0
    }

    /// The first epoch of the next generation; `None` after the 127th.
    pub const fn next_generation(self) -> Option<LeaderEpoch> {
        match (self.generation() + 1).checked_mul(1 << Self::GENERATION_SHIFT) {
            Some(epoch) => Some(LeaderEpoch(epoch)),
            None => None,
        }
    }
}

/// Name of a node within its cluster; chosen by the operator, never negative.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BrokerId(pub i32);

/// Uptime session of a broker: grows with each registration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BrokerEpoch(pub i64);

/// Identity of an idempotent producer; never negative (the wire's -1 is `None`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerId(pub i64);

/// Incarnation of a producer id; `0..=32767`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ProducerEpoch(pub i16);

/// Number of a partition within its topic; never negative.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PartitionIndex(pub i32);

/// Identity of a topic over its whole life; a re-created topic of the same name has another.
///
/// 128 random bits, printed as Kafka prints them: URL-safe base64 without padding (KIP-516).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct TopicId([u8; 16]);

impl TopicId {
    /// "No topic id" on the wire.
    pub const ZERO: TopicId = TopicId([0; 16]);

    /// Wraps the 16 bytes as they stand on the wire.
    pub const fn from_bytes(bytes: [u8; 16]) -> TopicId {
        TopicId(bytes)
    }

    /// A random (version 4) id from two random words.
    ///
    /// Like Kafka's `Uuid.randomUuid`, an id whose text begins with `-` is avoided: it would look
    /// like an option on a command line. Reserved ids (0 and 1) cannot come out.
    pub fn random(high: u64, low: u64) -> TopicId {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&high.to_be_bytes());
        bytes[8..].copy_from_slice(&low.to_be_bytes());
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        if bytes[0] >> 2 == 62 {
            bytes[0] &= 0x7f;
        }
        TopicId(bytes)
    }

    /// This id as a version 8 UUID (RFC 9562) whose last two bytes are a [rotation](TopicId::rotation).
    #[must_use]
    pub fn with_rotation(mut self, rotation: u16) -> TopicId {
        self.0[6] = (self.0[6] & 0x0f) | 0x80;
        self.0[14..].copy_from_slice(&rotation.to_be_bytes());
        self
    }

    /// The number of shards by which brokers rotate this topic's partitions, if a controller has chosen one.
    pub fn rotation(&self) -> Option<u16> {
        (self.0[6] >> 4 == 8).then(|| u16::from_be_bytes([self.0[14], self.0[15]]))
    }

    /// The 16 bytes as they stand on the wire.
    pub const fn bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Parses what `Display` prints; `None` for anything else.
    pub fn parse(text: &str) -> Option<TopicId> {
        if text.len() != 22 {
            return None;
        }
        let mut bits: u128 = 0;
        for (i, byte) in text.bytes().enumerate() {
            let six = BASE64_URL.iter().position(|&c| c == byte)? as u128;
            if i < 21 {
                bits = bits << 6 | six;
            } else {
                if six & 0xf != 0 {
                    return None;
                }
                bits = bits << 2 | six >> 4;
            }
        }
        Some(TopicId(bits.to_be_bytes()))
    }
}

const BASE64_URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = u128::from_be_bytes(self.0);
        for i in 0..22 {
            let six = if i < 21 { bits >> (122 - 6 * i) } else { bits << 4 } & 0x3f;
            write!(f, "{}", BASE64_URL[six as usize] as char)?;
        }
        Ok(())
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// One partition of one topic, by identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TopicPartition {
    /// The topic.
    pub topic: TopicId,
    /// The partition within it.
    pub partition: PartitionIndex,
}

impl TopicPartition {
    /// The identity of each log that a [`Store`](crate::Store) opens by its name.
    pub(crate) const NAMED: TopicPartition =
        TopicPartition { topic: TopicId::from_bytes([0; 16]), partition: PartitionIndex(0) };
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

macro_rules! shown {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    )*};
}
shown!(Offset, LeaderEpoch, BrokerId, BrokerEpoch, ProducerId, ProducerEpoch, PartitionIndex);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_id_prints_as_kafka_prints_it_and_parses_back() {
        // Kafka's Uuid(0, 1) prints as below.
        let mut bytes = [0; 16];
        bytes[15] = 1;
        let id = TopicId::from_bytes(bytes);
        assert_eq!(id.to_string(), "AAAAAAAAAAAAAAAAAAAAAQ");
        for seed in 1..200u64 {
            let id = TopicId::random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15), seed << 40 | seed);
            assert_eq!(TopicId::parse(&id.to_string()), Some(id));
            assert!(!id.to_string().starts_with('-'));
        }
        assert_eq!(TopicId::parse("AAAAAAAAAAAAAAAAAAAAAR"), None, "stray low bits");
        assert_eq!(TopicId::parse("short"), None);
    }
}
