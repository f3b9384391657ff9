//! The topics that a group's consumers subscribe to: the only part of their metadata that a broker
//! reads. Kafka: `ClassicGroup.computeSubscribedTopics`.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};

use super::{CONSUMER, Live};
use crate::primitives::Reader;
use crate::primitives::RecordError;

/// Most topics that are looked at when a generation begins, in all subscriptions that differ: some
/// milliseconds.
pub const SUBSCRIBED_MAX: usize = 100_000;

/// A digest of a subscription. It is equal for members that name the same topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topics {
    /// The number of topics.
    count: usize,
    /// A hash of their names. A client that forces a collision harms only its own group.
    hash: u64,
}

impl Topics {
    /// Reads a member's metadata.
    pub fn read(metadata: &[u8]) -> Result<Topics, RecordError> {
        let (mut count, mut hasher) = (0, DefaultHasher::new());
        for topic in read_topics(metadata)? {
            topic?.hash(&mut hasher);
            count += 1;
        }
        Ok(Topics { count, hash: hasher.finish() })
    }
}

/// A set of topics, by the hashes of their names. A client that forces a collision only keeps its own
/// group's offsets for longer.
#[derive(Default)]
pub(super) struct Subscribed(Vec<u64>);

impl Subscribed {
    pub(super) fn contains(&self, topic: &str) -> bool {
        self.0.binary_search(&hash_of(topic)).is_ok()
    }
}

fn hash_of(topic: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(topic)
}

impl Live {
    /// The memory of the last generation's topics, in bytes. They stay while the members change.
    pub(in crate::group) fn subscribed_bytes(&self) -> usize {
        self.subscribed.as_ref().map_or(0, |all| size_of_val(&all.0[..]))
    }

    /// The topics of all members in the generation's protocol. `None` if the members are not
    /// consumers, a subscription is unreadable, or there are too many topics.
    pub(super) fn subscriptions(&self) -> Option<Subscribed> {
        if self.protocol_type.as_deref() != Some(CONSUMER) {
            return None;
        }
        if self.members.is_empty() {
            return Some(Subscribed::default());
        }
        let protocol = self.protocol.as_deref()?;
        let (mut topics, mut seen, mut looks) = (Vec::new(), BTreeSet::new(), 0);
        for (id, member) in self.members.iter() {
            let Some(own) = member.topics(protocol) else {
                tracing::warn!(%id, "the subscription of a member cannot be read");
                return None;
            };
            if !seen.insert(own.hash) {
                continue;
            }
            looks += own.count;
            if looks > SUBSCRIBED_MAX {
                tracing::warn!(%id, "the members' subscriptions are too many to look at");
                return None;
            }
            let said = read_topics(member.metadata(Some(protocol))).ok()?;
            topics.extend(said.flatten().map(hash_of));
        }
        topics.sort_unstable();
        topics.dedup();
        topics.shrink_to_fit();
        Some(Subscribed(topics))
    }
}

/// The topics of a `ConsumerProtocolSubscription`. All versions begin as version 0 does.
pub(in crate::group) fn read_topics(
    metadata: &[u8],
) -> Result<impl Iterator<Item = Result<&str, RecordError>>, RecordError> {
    let (_, mut subscription) = Reader::plain(metadata)?;
    let count = subscription.count(2)?;
    Ok((0..count).map(move |_| subscription.string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::Writer;

    fn topics(metadata: &[u8]) -> Result<Vec<&str>, RecordError> {
        read_topics(metadata)?.collect()
    }

    #[test]
    fn what_clients_say_is_read_in_every_version() {
        use bytes::BytesMut;
        use kafka_protocol::messages::ConsumerProtocolSubscription;
        use kafka_protocol::protocol::{Encodable, StrBytes};
        let named = ["t", "other"].map(StrBytes::from_static_str).to_vec();
        let said = ConsumerProtocolSubscription::default().with_topics(named);
        for version in 0..=3 {
            let mut encoded = BytesMut::new();
            said.encode(&mut encoded, version).unwrap();
            let whole = [&version.to_be_bytes(), &encoded[..]].concat();
            assert_eq!(topics(&whole).unwrap(), ["t", "other"], "version {version}");
        }
    }

    #[test]
    fn topics_are_read_and_nothing_is_believed() {
        let mut bytes = Writer::plain(3);
        bytes.i32(2);
        bytes.string("a");
        bytes.string("bc");
        bytes.bytes(b"user data, and more that later versions say");
        let bytes = bytes.finish();
        assert_eq!(topics(&bytes).unwrap(), ["a", "bc"]);
        for cut in 0..11 {
            assert!(topics(&bytes[..cut]).is_err(), "{cut}");
        }
        let mut huge = Writer::plain(0);
        huge.i32(i32::MAX);
        assert_eq!(topics(&huge.finish()), Err(RecordError::Short));
    }
}
