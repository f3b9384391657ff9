//! The protocol embedded in the classic protocol: the subscriptions that consumers send when they
//! join, and the assignments from their leader. Kafka: `ConsumerProtocolSubscription` and
//! `ConsumerProtocolAssignment`, versions 0–3. A newer version begins as version 3 does.

use std::collections::BTreeMap;

use engine::ids::PartitionIndex;

use crate::primitives::{Reader, RecordError, Writer};

/// The protocol type of consumers.
pub const CONSUMER: &str = "consumer";

/// Partitions by topic name.
pub type Named = BTreeMap<String, Vec<PartitionIndex>>;

/// A consumer's subscription and owned partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The version that it was written in. The response uses the same.
    pub version: i16,
    /// The topics that it wants, by name.
    pub topics: Vec<String>,
    /// Its owned partitions; empty before version 1.
    pub owned: Named,
    /// The generation in which it was given that; -1 if it does not say (before version 2).
    pub generation: i32,
    /// The rack that it is in.
    pub rack: Option<String>,
}

/// The newest version of both that is written.
const VERSION_MAX: i16 = 3;

impl Subscription {
    /// Reads a subscription and ignores trailing bytes.
    pub fn read(bytes: &[u8]) -> Result<Subscription, RecordError> {
        let (version, mut reader) = open(bytes)?;
        let topics = reader.list(2, |topic| topic.string().map(String::from))?;
        reader.nullable_bytes()?;
        Ok(Subscription {
            version: version.min(VERSION_MAX),
            topics,
            owned: if version >= 1 { named(&mut reader)? } else { Named::new() },
            generation: if version >= 2 { reader.i32()? } else { -1 },
            rack: if version >= 3 { reader.nullable_string()?.map(String::from) } else { None },
        })
    }
}

/// Most topic entries that one decision reads from classic members: tens of milliseconds. One batch of the log
/// holds no more subscribed names of 9 bytes.
pub const ENTRIES_MAX: usize = 50_000;

/// How many topics a subscription wants and owns, by its own counts. Two partitions count as one more. Allocates nothing.
pub(super) fn subscription_entries(bytes: &[u8]) -> usize {
    let owned = || {
        let (version, mut reader) = open(bytes).ok()?;
        reader.list::<_, ()>(2, |topic| topic.string().map(drop)).ok()?;
        reader.nullable_bytes().ok()?;
        (version >= 1).then(|| named_entries(reader, bytes))
    };
    entries(open(bytes).and_then(|(_, mut reader)| reader.i32()), bytes) + owned().unwrap_or(0)
}

/// The same for an assignment.
pub(super) fn assignment_entries(bytes: &[u8]) -> usize {
    open(bytes).map_or(0, |(_, reader)| named_entries(reader, bytes))
}

/// Counts up to the first malformed entry. Reading the list reports that error.
fn named_entries(mut reader: Reader<'_>, of: &[u8]) -> usize {
    let (topics, mut partitions) = (entries(reader.i32(), of), 0);
    let _ = (0..topics).try_for_each(|_| {
        reader.string()?;
        reader.list::<_, ()>(4, |it| it.i32().map(|_| partitions += 1))
    });
    topics + partitions / 2
}

/// An impossible count is 0, so that reading the list reports it.
fn entries(count: Result<i32, RecordError>, of: &[u8]) -> usize {
    count.ok().and_then(|it| usize::try_from(it).ok()).filter(|it| *it <= of.len()).unwrap_or(0)
}

/// The version of a subscription, without a look at the rest of it.
pub fn version(subscription: &[u8]) -> i16 {
    open(subscription).map_or(0, |(version, _)| version.min(VERSION_MAX))
}

/// Reads a consumer's assignment. Empty bytes are an empty assignment.
pub fn read_assignment(bytes: &[u8]) -> Result<Named, RecordError> {
    if bytes.is_empty() { Ok(Named::new()) } else { named(&mut open(bytes)?.1) }
}

/// Whether an assignment has user data, which only the client's own assignor can make.
pub(super) fn has_user_data(assignment: &[u8]) -> bool {
    let Ok((_, mut reader)) = open(assignment) else { return false };
    named(&mut reader).is_ok()
        && matches!(reader.nullable_bytes(), Ok(Some(data)) if !data.is_empty())
}

/// Writes a consumer's assignment in a version that the consumer knows.
pub fn write_assignment(version: i16, partitions: &Named) -> Vec<u8> {
    let mut writer = Writer::plain(version.clamp(0, VERSION_MAX));
    writer.count(partitions.len());
    for (topic, partitions) in partitions {
        writer.string(topic);
        writer.count(partitions.len());
        partitions.iter().for_each(|partition| writer.i32(partition.0));
    }
    writer.nullable_bytes(None);
    writer.finish()
}

fn open(bytes: &[u8]) -> Result<(i16, Reader<'_>), RecordError> {
    let (version, reader) = Reader::plain(bytes)?;
    if version >= 0 { Ok((version, reader)) } else { Err(RecordError::Version(version)) }
}

fn named(reader: &mut Reader<'_>) -> Result<Named, RecordError> {
    let topics: Vec<(String, Vec<PartitionIndex>)> = reader.list(6, |topic| {
        let name: String = topic.string()?.into();
        // Users of the result compare the name once for each partition.
        if name.len() > crate::cluster::names::TOPIC_NAME_BYTES_MAX {
            return Err(RecordError::Length);
        }
        Ok((name, topic.list(4, |partition| partition.i32().map(PartitionIndex))?))
    })?;
    let mut all = Named::new();
    for (topic, partitions) in topics {
        all.entry(topic).or_default().extend(partitions);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use kafka_protocol::messages as theirs;
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

    fn framed(version: i16, message: &impl Encodable) -> Vec<u8> {
        let mut body = BytesMut::new();
        message.encode(&mut body, version).expect("valid");
        [&version.to_be_bytes(), &body[..]].concat()
    }

    fn topic(name: &'static str) -> TopicName {
        TopicName(StrBytes::from_static_str(name))
    }

    #[test]
    fn partitions_belong_to_names_that_a_topic_can_have() {
        let read =
            |len| read_assignment(&write_assignment(0, &[("t".repeat(len), Vec::new())].into()));
        assert!(read(249).is_ok() && read(250).is_err());
    }

    #[test]
    fn subscriptions_of_every_version_are_read() {
        let owned = theirs::consumer_protocol_subscription::TopicPartition::default()
            .with_topic(topic("t"))
            .with_partitions(vec![4, 2]);
        for version in 0..=3 {
            let mut said = theirs::ConsumerProtocolSubscription::default()
                .with_topics(["t", "other"].map(StrBytes::from_static_str).to_vec())
                .with_user_data(Some(bytes::Bytes::from_static(b"whatever")));
            if version >= 1 {
                said = said.with_owned_partitions(vec![owned.clone()]);
            }
            if version >= 2 {
                said = said.with_generation_id(7);
            }
            if version >= 3 {
                said = said.with_rack_id(Some(StrBytes::from_static_str("r")));
            }
            let bytes = framed(version, &said);
            let read = Subscription::read(&bytes).expect("valid");
            assert_eq!(read.version, version);
            assert_eq!(read.topics, ["t", "other"]);
            let had = Named::from([("t".into(), vec![PartitionIndex(4), PartitionIndex(2)])]);
            assert_eq!(read.owned, if version >= 1 { had } else { Named::new() });
            assert_eq!(read.generation, if version >= 2 { 7 } else { -1 });
            assert_eq!(read.rack.as_deref(), (version >= 3).then_some("r"));
            for cut in 0..bytes.len() {
                assert!(Subscription::read(&bytes[..cut]).is_err(), "{version}, {cut} bytes");
            }
            // A newer version adds to the end.
            let mut newer = framed(3, &said.clone().with_generation_id(7));
            newer[1] = 9;
            newer.extend(b"more");
            assert_eq!(Subscription::read(&newer).expect("readable").version, 3);
        }
        assert_eq!(Subscription::read(&[0xff, 0xff, 0, 0]), Err(RecordError::Version(-1)));
    }

    #[test]
    fn assignments_of_every_version_are_those_of_the_other_codec() {
        let ours = Named::from([
            ("a".into(), vec![PartitionIndex(0), PartitionIndex(3)]),
            ("b".into(), vec![PartitionIndex(1)]),
        ]);
        for version in 0..=3 {
            let bytes = write_assignment(version, &ours);
            let mut body = &bytes[2..];
            let theirs = theirs::ConsumerProtocolAssignment::decode(&mut body, version);
            let theirs = theirs.expect("valid");
            assert!(body.is_empty());
            let read: Vec<_> = theirs
                .assigned_partitions
                .iter()
                .map(|entry| (entry.topic.0.as_str(), entry.partitions.clone()))
                .collect();
            assert_eq!(read, [("a", vec![0, 3]), ("b", vec![1])]);
            assert_eq!(framed(version, &theirs), bytes);
            assert_eq!(read_assignment(&bytes), Ok(ours.clone()));
            assert!(read_assignment(&bytes[..bytes.len() - 5]).is_err());
        }
        assert_eq!(read_assignment(&[]), Ok(Named::new()));
        // A count that lies costs nothing.
        assert_eq!(read_assignment(&[0, 1, 0x7f, 0xff, 0xff, 0xff]), Err(RecordError::Short));
    }
}
