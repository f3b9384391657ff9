//! The records of `__consumer_offsets`, exactly as Kafka writes them, so that its tools read our
//! log and we read its log. Keys have type 0 or 1 (a committed offset) or 2 (a classic group), with
//! a value or as a tombstone. Records of consumer groups are in [`consumer::records`]. Kafka's
//! schemas are `OffsetCommitKey`, `OffsetCommitValue`, `GroupMetadataKey` and `GroupMetadataValue`.
//!
//! Values are written as version 3, or as version 1 for an offset that brings its own expiry. All
//! versions up to 4 are read. Keys of types that are not known here belong to newer brokers, and are
//! passed over.
//!
//! Kafka 4.4 writes version 4, which has a tag for an offset's topic id. Lag monitors that know only
//! version 3 show nothing then (seen with prometheus-kafka-consumer-group-exporter 0.5.5). So here the
//! id follows the last field of version 3, where those readers and Kafka's own do not look.

use std::sync::Arc;

use engine::ids::{LeaderEpoch, TopicId};
use engine::time::Timestamp;

use super::{consumer, share, streams};
use crate::machine::Stored;
pub use crate::primitives::RecordError;
use crate::primitives::{Reader, Writer};

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A committed offset, or its tombstone.
    Offset(OffsetKey, Option<OffsetValue>),
    /// A classic group as of its newest generation, or its tombstone.
    Classic(String, Option<Arc<ClassicValue>>),
    /// A record of a consumer group.
    Consumer(consumer::Record),
    /// A record of a share group.
    Share(share::records::Record),
    /// A record of a streams group.
    Streams(streams::records::Record),
    /// Something of a key type that this broker does not know. Never written.
    Unknown(i16),
}

/// The key of a committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsetKey {
    /// The group.
    pub group: String,
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetValue {
    /// The next record to consume.
    pub offset: i64,
    /// The leader epoch of the last record consumed, where the client knew it.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The client's metadata for the offset.
    pub metadata: String,
    /// When it was committed.
    pub committed: Timestamp,
    /// When it expires, for the few clients that still say so themselves.
    pub expires: Option<Timestamp>,
    /// Tells its topic from others of that name. Older records lack it, and so do those with `expires`.
    pub topic_id: Option<TopicId>,
}

/// A classic group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicValue {
    /// Its protocol type, such as "consumer"; empty if it never had members.
    pub protocol_type: String,
    /// The generation.
    pub generation: i32,
    /// The protocol that its members agreed on; `None` without members.
    pub protocol: Option<String>,
    /// The member that assigns.
    pub leader: Option<String>,
    /// When it entered its current state; `None` if the record does not say.
    pub since: Option<Timestamp>,
    /// Its members.
    pub members: Vec<MemberValue>,
}

/// A member of a classic group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberValue {
    /// Its id.
    pub id: String,
    /// Its `group.instance.id`, which makes it a static member.
    pub instance: Option<String>,
    /// The client's id.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// How long it may take to rejoin, in milliseconds.
    pub rebalance_ms: i32,
    /// How long it may be silent, in milliseconds.
    pub session_ms: i32,
    /// Its metadata for the group's protocol.
    pub subscription: Arc<[u8]>,
    /// Its assignment from the leader.
    pub assignment: Arc<[u8]>,
}

const NONE: i64 = -1;
const TOPIC_ID_TAG: u32 = 0;

impl OffsetKey {
    fn store(&self) -> Vec<u8> {
        let mut key = Writer::plain(1);
        key.string(&self.group);
        key.string(&self.topic);
        key.i32(self.partition);
        key.finish()
    }

    fn load(mut key: Reader<'_>) -> Result<OffsetKey, RecordError> {
        Ok(OffsetKey {
            group: key.string()?.into(),
            topic: key.string()?.into(),
            partition: key.i32()?,
        })
    }
}

impl OffsetValue {
    fn store(&self) -> Vec<u8> {
        // Only version 1 can say when it expires.
        let mut value = Writer::plain(if self.expires.is_some() { 1 } else { 3 });
        value.i64(self.offset);
        if self.expires.is_none() {
            value.i32(self.leader_epoch.map_or(-1, |epoch| epoch.0));
        }
        value.string(&self.metadata);
        value.i64(self.committed.0);
        if let Some(expires) = self.expires {
            value.i64(expires.0);
        } else if let Some(id) = self.topic_id {
            value.uuid(id.bytes());
        }
        value.finish()
    }

    fn load(bytes: &[u8]) -> Result<OffsetValue, RecordError> {
        let (version, mut value) = open(bytes)?;
        let offset = value.i64()?;
        let epoch = if version >= 3 { value.i32()? } else { -1 };
        let metadata = value.string()?.into();
        let committed = Timestamp(value.i64()?);
        let expires = if version == 1 { value.i64()? } else { NONE };
        let mut id = (version == 3).then(|| value.rest()).filter(|rest| !rest.is_empty());
        value.tagged(|tag, field| {
            if tag == TOPIC_ID_TAG {
                id.get_or_insert(field.rest());
            }
            Ok(())
        })?;
        let id = id.map(<[u8; 16]>::try_from).transpose().map_err(|_| RecordError::Length)?;
        Ok(OffsetValue {
            offset,
            leader_epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)),
            metadata,
            committed,
            expires: (expires != NONE).then_some(Timestamp(expires)),
            topic_id: id.map(TopicId::from_bytes).filter(|id| *id != TopicId::ZERO),
        })
    }
}

impl ClassicValue {
    fn store(&self) -> Vec<u8> {
        let mut value = Writer::plain(3);
        value.string(&self.protocol_type);
        value.i32(self.generation);
        value.nullable_string(self.protocol.as_deref());
        value.nullable_string(self.leader.as_deref());
        value.i64(self.since.map_or(NONE, |since| since.0));
        value.count(self.members.len());
        for member in &self.members {
            value.string(&member.id);
            value.nullable_string(member.instance.as_deref());
            value.string(&member.client_id);
            value.string(&member.client_host);
            value.i32(member.rebalance_ms);
            value.i32(member.session_ms);
            value.bytes(&member.subscription);
            value.bytes(&member.assignment);
        }
        value.finish()
    }

    fn load(bytes: &[u8]) -> Result<ClassicValue, RecordError> {
        let (version, mut value) = open(bytes)?;
        let protocol_type = value.string()?.into();
        let generation = value.i32()?;
        let protocol = value.nullable_string()?.map(String::from);
        let leader = value.nullable_string()?.map(String::from);
        let since = if version >= 2 { value.i64()? } else { NONE };
        // Three strings, two numbers, two byte strings, each with its shortest length.
        let count = value.count(if version >= 4 { 10 } else { 18 })?;
        let members = (0..count).map(|_| MemberValue::load(version, &mut value));
        let members = members.collect::<Result<_, _>>()?;
        value.skip_tagged()?;
        let since = (since != NONE).then_some(Timestamp(since));
        Ok(ClassicValue { protocol_type, generation, protocol, leader, since, members })
    }
}

impl MemberValue {
    fn load(version: i16, value: &mut Reader<'_>) -> Result<MemberValue, RecordError> {
        let id = value.string()?.into();
        let instance = if version >= 3 { value.nullable_string()? } else { None };
        let client_id = value.string()?.into();
        let client_host = value.string()?.into();
        let rebalance_ms = if version >= 1 { value.i32()? } else { -1 };
        let session_ms = value.i32()?;
        let subscription = value.bytes()?.into();
        let assignment = value.bytes()?.into();
        value.skip_tagged()?;
        Ok(MemberValue {
            id,
            instance: instance.map(String::from),
            client_id,
            client_host,
            rebalance_ms: if rebalance_ms == -1 { session_ms } else { rebalance_ms },
            session_ms,
            subscription,
            assignment,
        })
    }
}

/// A value of a version that is known.
fn open(bytes: &[u8]) -> Result<(i16, Reader<'_>), RecordError> {
    match Reader::plain(bytes)? {
        (version @ 0..=3, value) => Ok((version, value)),
        (4, value) => Ok((4, value.compact())),
        (version, _) => Err(RecordError::Version(version)),
    }
}

impl Stored for Record {
    type Error = RecordError;

    fn store(&self) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
        match self {
            Record::Offset(key, value) => {
                (Some(key.store()), value.as_ref().map(OffsetValue::store))
            }
            Record::Classic(group, value) => {
                let mut key = Writer::plain(2);
                key.string(group);
                (Some(key.finish()), value.as_ref().map(|value| value.store()))
            }
            Record::Consumer(record) => {
                let (key, value) = record.store();
                (Some(key), value)
            }
            Record::Share(record) => {
                let (key, value) = record.store();
                (Some(key), value)
            }
            Record::Streams(record) => {
                let (key, value) = record.store();
                (Some(key), value)
            }
            Record::Unknown(kind) => (Some(kind.to_be_bytes().into()), None),
        }
    }

    fn load(key: Option<&[u8]>, value: Option<&[u8]>) -> Result<Record, RecordError> {
        let whole = key.ok_or(RecordError::NoKey)?;
        let (kind, mut key) = Reader::plain(whole)?;
        Ok(match kind {
            0 | 1 => {
                Record::Offset(OffsetKey::load(key)?, value.map(OffsetValue::load).transpose()?)
            }
            2 => {
                let value = value.map(ClassicValue::load).transpose()?;
                Record::Classic(key.string()?.into(), value.map(Arc::new))
            }
            _ if share::records::Record::knows(kind) => {
                Record::Share(share::records::Record::load(whole, value)?)
            }
            _ if streams::records::Record::knows(kind) => {
                Record::Streams(streams::records::Record::load(whole, value)?)
            }
            _ if consumer::Record::knows(kind) => {
                Record::Consumer(consumer::Record::load(whole, value)?)
            }
            _ => {
                tracing::debug!(kind, "a record of a type that is not known here is passed over");
                Record::Unknown(kind)
            }
        })
    }
}

#[cfg(test)]
mod tests;
