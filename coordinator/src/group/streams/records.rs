//! The records of streams groups in `__consumer_offsets`, in Kafka's formats. They are written only from
//! `streams.version` 1 on.
//!
//! | key type | key, after the group | value | Kafka's `StreamsGroup…Value` |
//! |---|---|---|---|
//! | 17 | | [`Epochs`] | `Metadata` |
//! | 19 | member id | [`Member`] | `MemberMetadata` |
//! | 22 | member id | [`Current`] | `CurrentMemberAssignment` |
//! | 23 | | [`Topology`] | `Topology` |
//!
//! Kafka also stores the target, under 20 and 21. Those are passed over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::topology::{InternalTopic, Subtopology, Topology};
use super::{Task, Tasks, by_subtopology};
use crate::primitives::{Reader, RecordError, Writer};

const EPOCHS: i16 = 17;
const MEMBER: i16 = 19;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

/// Kafka's states of a member.
const STABLE: i8 = 1;
const UNREVOKED_TASKS: i8 = 2;
const UNRELEASED_TASKS: i8 = 3;

/// One record of a streams group.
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
    /// The group itself. This tombstone is its last.
    Epochs(Option<Epochs>),
    /// Its topology.
    Topology(Option<Arc<Topology>>),
    /// A member.
    Member(Arc<str>, Option<Member>),
    /// A member's epoch and tasks.
    Current(Arc<str>, Option<Current>),
}

/// The epochs of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    /// Rises when the group needs a new target.
    pub group: i32,
    /// The topology's epoch if its topics were ready, else -1.
    pub validated_topology: i32,
}

/// The client behind a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// The client's id.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// How long it may take to revoke tasks, in milliseconds.
    pub rebalance_ms: i32,
    /// The epoch of its topology.
    pub topology_epoch: i32,
    /// Its process, which has one member for each thread.
    pub process: String,
    /// The host and port where it answers interactive queries.
    pub endpoint: Option<(String, u16)>,
    /// Its `client.tag.*`.
    pub tags: Vec<(String, String)>,
}

/// The epoch and the tasks of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Current {
    /// The epoch of the last target for which it has revoked everything.
    pub epoch: i32,
    /// Its epoch before that.
    pub previous_epoch: i32,
    /// Others still have tasks of its target.
    pub is_waiting: bool,
    /// Its active tasks, each with the epoch in which it got it.
    pub active: BTreeMap<Task, i32>,
    /// Its standby tasks.
    pub standby: BTreeSet<Task>,
    /// The active tasks that it has to revoke.
    pub revoking: BTreeMap<Task, i32>,
    /// The standby tasks that it has to revoke.
    pub revoking_standby: BTreeSet<Task>,
}

impl Change {
    /// Whether it removes its part.
    pub fn is_tombstone(&self) -> bool {
        use Change::{Current, Epochs, Member, Topology};
        matches!(self, Epochs(None) | Topology(None) | Member(_, None) | Current(_, None))
    }
}

type Loaded<T> = Result<T, RecordError>;

fn put_list<T>(out: &mut Writer, all: &[T], put: impl Fn(&T, &mut Writer)) {
    out.count(all.len());
    all.iter().for_each(|one| put(one, out));
}

fn put_texts(out: &mut Writer, all: &[String]) {
    put_list(out, all, |text, out| out.string(text));
}

fn put_pairs(out: &mut Writer, all: &[(String, String)]) {
    put_list(out, all, |(key, value), out| {
        out.string(key);
        out.string(value);
        out.tagged(&[]);
    });
}

/// Writes tasks, with their epochs if `since` has any.
fn put_tasks<'t>(
    out: &mut Writer,
    tasks: impl IntoIterator<Item = &'t Task>,
    since: &BTreeMap<Task, i32>,
) {
    let mut epochs = since.values();
    let all = by_subtopology(tasks);
    out.count(all.len());
    for (id, partitions) in all {
        out.string(id);
        put_list(out, &partitions, |partition, out| out.i32(*partition));
        let epochs = Vec::from_iter(epochs.by_ref().take(partitions.len()));
        let tagged =
            (0, Writer::content(|out| put_list(out, &epochs, |epoch, out| out.i32(**epoch))));
        out.tagged((!epochs.is_empty()).then_some(tagged).as_slice());
    }
}

fn text(from: &mut Reader<'_>) -> Loaded<String> {
    from.string().map(String::from)
}

/// Ends a structure whose tagged fields do not matter.
fn end<T>(value: T, from: &mut Reader<'_>) -> Loaded<T> {
    from.tagged(|_, _| Ok(())).map(|()| value)
}

fn pairs(from: &mut Reader<'_>) -> Loaded<Vec<(String, String)>> {
    from.list(3, |from| end((text(from)?, text(from)?), from))
}

/// Tasks and their epochs; `epoch` where the record has none.
fn tasks(from: &mut Reader<'_>, epoch: i32) -> Loaded<BTreeMap<Task, i32>> {
    let each: Vec<Vec<_>> = from.list(3, |from| {
        let id: Arc<str> = from.string()?.into();
        let (partitions, mut epochs): (Vec<i32>, Vec<i32>) =
            (from.list(4, Reader::i32)?, Vec::new());
        from.tagged(|tag, field| {
            if tag == 0 {
                epochs = field.nullable_list(4, Reader::i32)?.unwrap_or_default();
            }
            Ok(())
        })?;
        let epochs = epochs.into_iter().chain(std::iter::repeat(epoch));
        Ok(partitions.into_iter().map(|at| Task::new(id.clone(), at)).zip(epochs).collect())
    })?;
    Ok(each.into_iter().flatten().collect())
}

impl Epochs {
    fn store(&self, out: &mut Writer) {
        out.i32(self.group);
        // Kafka's hash of the topics. A new coordinator raises the epoch anyway.
        out.i64(0);
        let validated = (0, self.validated_topology.to_be_bytes().to_vec());
        out.tagged((self.validated_topology != -1).then_some(validated).as_slice());
    }

    fn load(from: &mut Reader<'_>) -> Loaded<Epochs> {
        let (mut epochs, _hash) =
            (Epochs { group: from.i32()?, validated_topology: -1 }, from.i64()?);
        from.tagged(|tag, field| {
            if tag == 0 {
                epochs.validated_topology = field.i32()?;
            }
            Ok(())
        })?;
        Ok(epochs)
    }
}

impl Member {
    /// The estimated bytes of its strings in memory.
    pub(super) fn bytes(&self) -> usize {
        let own = [&self.client_id, &self.client_host, &self.process].into_iter();
        let optional =
            self.instance.iter().chain(&self.rack).chain(self.endpoint.iter().map(|it| &it.0));
        let tags = self.tags.iter().flat_map(|(key, value)| [key, value]);
        own.chain(optional).chain(tags).map(|text| 32 + text.len()).sum()
    }

    fn store(&self, out: &mut Writer) {
        out.nullable_string(self.instance.as_deref());
        out.nullable_string(self.rack.as_deref());
        out.string(&self.client_id);
        out.string(&self.client_host);
        out.i32(self.rebalance_ms);
        out.i32(self.topology_epoch);
        out.string(&self.process);
        out.i8(if self.endpoint.is_some() { 1 } else { -1 });
        if let Some((host, port)) = &self.endpoint {
            out.string(host);
            out.i16(port.cast_signed());
            out.tagged(&[]);
        }
        put_pairs(out, &self.tags);
        out.tagged(&[]);
    }

    fn load(from: &mut Reader<'_>) -> Loaded<Member> {
        let member = Member {
            instance: from.nullable_string()?.map(String::from),
            rack: from.nullable_string()?.map(String::from),
            client_id: text(from)?,
            client_host: text(from)?,
            rebalance_ms: from.i32()?,
            topology_epoch: from.i32()?,
            process: text(from)?,
            endpoint: match from.i8()? {
                ..0 => None,
                _ => Some(end((text(from)?, from.i16()?.cast_unsigned()), from)?),
            },
            tags: pairs(from)?,
        };
        end(member, from)
    }
}

impl Current {
    /// The tasks that it is told to have.
    pub fn tasks(&self) -> Tasks {
        Tasks { active: self.active.keys().cloned().collect(), standby: self.standby.clone() }
    }

    /// Whether it is told to have just these.
    pub(super) fn has(&self, tasks: &Tasks) -> bool {
        self.active.keys().eq(&tasks.active) && self.standby == tasks.standby
    }

    /// All tasks that it may be running.
    pub(super) fn held(&self) -> impl Iterator<Item = &Task> {
        self.active
            .keys()
            .chain(self.revoking.keys())
            .chain(&self.standby)
            .chain(&self.revoking_standby)
    }

    /// Whether it has tasks to revoke.
    pub fn is_revoking(&self) -> bool {
        !self.revoking.is_empty() || !self.revoking_standby.is_empty()
    }

    fn store(&self, out: &mut Writer) {
        out.i32(self.epoch);
        out.i32(self.previous_epoch);
        out.i8(match (self.is_revoking(), self.is_waiting) {
            (true, _) => UNREVOKED_TASKS,
            (false, true) => UNRELEASED_TASKS,
            (false, false) => STABLE,
        });
        for (active, standby) in
            [(&self.active, &self.standby), (&self.revoking, &self.revoking_standby)]
        {
            put_tasks(out, active.keys(), active);
            put_tasks(out, standby, &BTreeMap::new());
            // Warm-up tasks.
            out.count(0);
        }
        out.tagged(&[]);
    }

    fn load(from: &mut Reader<'_>) -> Loaded<Current> {
        let (epoch, previous_epoch, state) = (from.i32()?, from.i32()?, from.i8()?);
        let mut roles = || -> Loaded<_> {
            let (active, standby, _warm_up) =
                (tasks(from, epoch)?, tasks(from, 0)?, tasks(from, 0)?);
            Ok((active, standby.into_keys().collect()))
        };
        let ((active, standby), (revoking, revoking_standby)) = (roles()?, roles()?);
        let is_waiting = state == UNRELEASED_TASKS;
        end(
            Current {
                epoch,
                previous_epoch,
                is_waiting,
                active,
                standby,
                revoking,
                revoking_standby,
            },
            from,
        )
    }
}

impl InternalTopic {
    fn store(&self, out: &mut Writer) {
        out.string(&self.name);
        out.i32(self.partitions);
        out.i16(self.replication_factor);
        put_pairs(out, &self.configs);
        out.tagged(&[]);
    }

    fn load(from: &mut Reader<'_>) -> Loaded<InternalTopic> {
        let (name, partitions, replication_factor) = (text(from)?, from.i32()?, from.i16()?);
        end(InternalTopic { name, partitions, replication_factor, configs: pairs(from)? }, from)
    }
}

impl Topology {
    fn store(&self, out: &mut Writer) {
        out.i32(self.epoch);
        out.count(self.subtopologies.len());
        for (id, it) in &self.subtopologies {
            out.string(id);
            put_texts(out, &it.sources);
            // Regular expressions.
            out.count(0);
            put_list(out, &it.changelogs, InternalTopic::store);
            put_texts(out, &it.repartition_sinks);
            put_list(out, &it.repartition_sources, InternalTopic::store);
            put_list(out, &it.copartitions, |(sources, repartitioned), out| {
                for positions in [&sources[..], &[], &repartitioned[..]] {
                    put_list(out, positions, |at, out| out.i16(*at));
                }
                out.tagged(&[]);
            });
            out.tagged(&[]);
        }
        out.tagged(&[]);
    }

    fn load(from: &mut Reader<'_>) -> Loaded<Arc<Topology>> {
        let epoch = from.i32()?;
        let subtopologies = from.list(8, |from| {
            let (id, sources) = (from.string()?.into(), from.list(1, text)?);
            let _patterns: Vec<_> = from.list(1, text)?;
            let it = Subtopology {
                sources,
                changelogs: from.list(9, InternalTopic::load)?,
                repartition_sinks: from.list(1, text)?,
                repartition_sources: from.list(9, InternalTopic::load)?,
                copartitions: from.list(4, |from| {
                    let mut positions = || from.list::<_, Vec<_>>(2, Reader::i16);
                    let (sources, _patterns, repartitioned) =
                        (positions()?, positions()?, positions()?);
                    end((sources, repartitioned), from)
                })?,
            };
            end((id, it), from)
        })?;
        end(Arc::new(Topology { epoch, subtopologies }), from)
    }
}

fn store_value<T>(value: Option<&T>, store: fn(&T, &mut Writer)) -> Option<Vec<u8>> {
    let mut out = Writer::flexible(0);
    store(value?, &mut out);
    Some(out.finish())
}

fn load_value<T>(
    bytes: Option<&[u8]>,
    load: fn(&mut Reader<'_>) -> Loaded<T>,
) -> Loaded<Option<T>> {
    bytes.map(|bytes| load(&mut Reader::flexible(bytes, 0)?)).transpose()
}

impl Record {
    /// Whether this key type is one that a streams group has here.
    pub fn knows(kind: i16) -> bool {
        [EPOCHS, MEMBER, CURRENT, TOPOLOGY].contains(&kind)
    }

    /// Its key and value.
    pub fn store(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let (kind, member, value) = match &self.change {
            Change::Epochs(it) => (EPOCHS, None, store_value(it.as_ref(), Epochs::store)),
            Change::Topology(it) => (TOPOLOGY, None, store_value(it.as_deref(), Topology::store)),
            Change::Member(id, it) => (MEMBER, Some(id), store_value(it.as_ref(), Member::store)),
            Change::Current(id, it) => {
                (CURRENT, Some(id), store_value(it.as_ref(), Current::store))
            }
        };
        let mut key = Writer::plain(kind);
        [&self.group].into_iter().chain(member).for_each(|name| key.string(name));
        (key.finish(), value)
    }

    /// The record with this key, whose type it [knows](Record::knows), and this value.
    pub fn load(key: &[u8], value: Option<&[u8]>) -> Result<Record, RecordError> {
        let (kind, mut key) = Reader::plain(key)?;
        let group = key.string()?.into();
        let change = match kind {
            EPOCHS => Change::Epochs(load_value(value, Epochs::load)?),
            TOPOLOGY => Change::Topology(load_value(value, Topology::load)?),
            MEMBER => Change::Member(key.string()?.into(), load_value(value, Member::load)?),
            _ => Change::Current(key.string()?.into(), load_value(value, Current::load)?),
        };
        Ok(Record { group, change })
    }
}
