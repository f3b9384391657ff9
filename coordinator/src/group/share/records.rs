//! The records of share groups in `__consumer_offsets`. Their key types are far above Kafka's, so its tools and lag
//! monitors pass over them. They are written only from `share.version` 1 on.
//!
//! | key type | key, after the group | value, version 0 |
//! |---|---|---|
//! | 10000 | | the group's epoch |
//! | 10001 | member id | [`Member`] |
//! | 10002 | topic id | [`TopicState`] |
//! | 10003 | topic id, partition | [`PartitionState`] |

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::ids::{PartitionIndex, TopicId, TopicPartition};

use super::window::{Cause, Snapshot, StoredRun, StoredState};
use crate::group::assignor::Partitions;
use crate::primitives::RecordError;
use crate::primitives::{Reader, Writer};

const EPOCH: i16 = 10_000;
const MEMBER: i16 = 10_001;
const TOPIC: i16 = 10_002;
const PARTITION: i16 = 10_003;

/// The states of a stored run, by their number.
const STATES: [StoredState; 4] = [
    StoredState::Available,
    StoredState::Finished,
    StoredState::Archiving(Cause::Rejected),
    StoredState::Archiving(Cause::Undeliverable),
];

/// One record of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The group.
    pub group: Arc<str>,
    /// The rest of the key, and the value.
    pub change: Change,
}

/// A part of a group; `None` is its tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The group and its epoch. This tombstone is the group's last.
    Epoch(Option<i32>),
    /// A member.
    Member(Arc<str>, Option<Member>),
    /// A topic that the group consumes.
    Topic(TopicId, Option<TopicState>),
    /// The window of a partition.
    Partition(TopicPartition, Option<PartitionState>),
}

/// A member of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The epoch of the target that its assignment is from.
    pub epoch: i32,
    /// Its epoch before that.
    pub previous_epoch: i32,
    /// Its rack.
    pub rack: Option<String>,
    /// The client's id.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// Its subscription.
    pub topics: BTreeSet<String>,
    /// Its partitions.
    pub assignment: Partitions,
}

/// A topic as the group first saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicState {
    /// How many partitions it had.
    pub partitions: i32,
    /// A version of the metadata that has the topic.
    pub known_at: i64,
}

/// The stored window of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    /// Rises with each opening and each reset.
    pub state_epoch: i64,
    /// The epoch of the leader that has opened it last.
    pub leader_epoch: i32,
    /// The number of the save within the state epoch.
    pub sequence: u64,
    /// The window. `None`: it has no start yet.
    pub snapshot: Option<Snapshot>,
}

impl Change {
    /// Whether it removes its part.
    pub fn is_tombstone(&self) -> bool {
        use Change::{Epoch, Member, Partition, Topic};
        matches!(self, Epoch(None) | Member(_, None) | Topic(_, None) | Partition(_, None))
    }
}

fn topic_id(from: &mut Reader<'_>) -> Result<TopicId, RecordError> {
    from.bytes()?.try_into().map(TopicId::from_bytes).map_err(|_| RecordError::Length)
}

fn unsigned(from: &mut Reader<'_>) -> Result<u64, RecordError> {
    u64::try_from(from.i64()?).map_err(|_| RecordError::Length)
}

fn store_value<T>(value: &Option<T>, store: impl FnOnce(&T, &mut Writer)) -> Option<Vec<u8>> {
    let mut out = Writer::plain(0);
    store(value.as_ref()?, &mut out);
    Some(out.finish())
}

fn load_value<'a, T>(
    bytes: Option<&'a [u8]>,
    load: impl FnOnce(&mut Reader<'a>) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    match bytes.map(Reader::plain).transpose()? {
        None => Ok(None),
        Some((0, mut from)) => load(&mut from).map(Some),
        Some((version, _)) => Err(RecordError::Version(version)),
    }
}

impl Member {
    fn store(&self, out: &mut Writer) {
        out.i32(self.epoch);
        out.i32(self.previous_epoch);
        out.nullable_string(self.rack.as_deref());
        out.string(&self.client_id);
        out.string(&self.client_host);
        out.count(self.topics.len());
        self.topics.iter().for_each(|name| out.string(name));
        out.count(self.assignment.len());
        for (topic, partitions) in &self.assignment {
            out.bytes(topic.bytes());
            out.count(partitions.len());
            partitions.iter().for_each(|index| out.i32(index.0));
        }
    }

    fn load(from: &mut Reader<'_>) -> Result<Member, RecordError> {
        let mut member = Member {
            epoch: from.i32()?,
            previous_epoch: from.i32()?,
            rack: from.nullable_string()?.map(String::from),
            client_id: from.string()?.into(),
            client_host: from.string()?.into(),
            ..Member::default()
        };
        for _ in 0..from.count(2)? {
            member.topics.insert(from.string()?.into());
        }
        for _ in 0..from.count(24)? {
            let partitions = member.assignment.entry(topic_id(from)?).or_default();
            for _ in 0..from.count(4)? {
                partitions.insert(PartitionIndex(from.i32()?));
            }
        }
        Ok(member)
    }
}

impl Snapshot {
    /// Its bytes, in the log and between brokers.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Writer::plain(0);
        out.i64(self.start as i64);
        out.count(self.runs.len());
        for run in &self.runs {
            let state =
                STATES.iter().position(|state| *state == run.state).expect("all are listed");
            out.i64(run.end as i64);
            out.i32((state as i32) << 16 | i32::from(run.deliveries));
        }
        out.finish()
    }

    /// The snapshot that has these bytes. Its runs must ascend.
    pub fn from_bytes(bytes: &[u8]) -> Result<Snapshot, RecordError> {
        let snapshot = load_value(Some(bytes), |from| {
            let mut snapshot = Snapshot::at(unsigned(from)?);
            let mut before = snapshot.start;
            for _ in 0..from.count(12)? {
                let (end, word) = (unsigned(from)?, from.i32()?.cast_unsigned());
                let state = STATES.get((word >> 16) as usize).filter(|_| end > before);
                let state = *state.ok_or(RecordError::Length)?;
                snapshot.runs.push(StoredRun { end, state, deliveries: word as u16 });
                before = end;
            }
            Ok(snapshot)
        });
        snapshot?.ok_or(RecordError::Null)
    }
}

impl PartitionState {
    fn store(&self, out: &mut Writer) {
        out.i64(self.state_epoch);
        out.i32(self.leader_epoch);
        out.i64(self.sequence as i64);
        out.bytes(&self.snapshot.as_ref().map(Snapshot::to_bytes).unwrap_or_default());
    }

    fn load(from: &mut Reader<'_>) -> Result<PartitionState, RecordError> {
        let (state_epoch, leader_epoch, sequence) = (from.i64()?, from.i32()?, unsigned(from)?);
        let snapshot = Some(from.bytes()?).filter(|bytes| !bytes.is_empty());
        let snapshot = snapshot.map(Snapshot::from_bytes).transpose()?;
        Ok(PartitionState { state_epoch, leader_epoch, sequence, snapshot })
    }
}

impl Record {
    /// Whether this key type is one of a share group.
    pub fn knows(kind: i16) -> bool {
        (EPOCH..=PARTITION).contains(&kind)
    }

    /// Its key and value.
    pub fn store(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let mut key = Writer::plain(match self.change {
            Change::Epoch(_) => EPOCH,
            Change::Member(..) => MEMBER,
            Change::Topic(..) => TOPIC,
            Change::Partition(..) => PARTITION,
        });
        key.string(&self.group);
        let value = match &self.change {
            Change::Epoch(epoch) => store_value(epoch, |epoch, out| out.i32(*epoch)),
            Change::Member(id, member) => {
                key.string(id);
                store_value(member, Member::store)
            }
            Change::Topic(id, topic) => {
                key.bytes(id.bytes());
                store_value(topic, |topic, out| {
                    out.i32(topic.partitions);
                    out.i64(topic.known_at);
                })
            }
            Change::Partition(id, state) => {
                key.bytes(id.topic.bytes());
                key.i32(id.partition.0);
                store_value(state, PartitionState::store)
            }
        };
        (key.finish(), value)
    }

    /// The record with this key, whose type it [knows](Record::knows), and this value.
    pub fn load(key: &[u8], value: Option<&[u8]>) -> Result<Record, RecordError> {
        let (kind, mut key) = Reader::plain(key)?;
        let group = key.string()?.into();
        let change = match kind {
            EPOCH => Change::Epoch(load_value(value, Reader::i32)?),
            MEMBER => Change::Member(key.string()?.into(), load_value(value, Member::load)?),
            TOPIC => {
                let state = load_value(value, |from| {
                    Ok(TopicState { partitions: from.i32()?, known_at: from.i64()? })
                });
                Change::Topic(topic_id(&mut key)?, state?)
            }
            _ => {
                let topic = topic_id(&mut key)?;
                let id = TopicPartition { topic, partition: PartitionIndex(key.i32()?) };
                Change::Partition(id, load_value(value, PartitionState::load)?)
            }
        };
        Ok(Record { group, change })
    }
}
