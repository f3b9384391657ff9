//! The cluster's metadata as a value: brokers, topics, partitions, settings, producer ids, access.
//!
//! It is the controller's replicated state and, frozen at an offset, the content of an
//! [`crate::image::Image`]. Copies are cheap (`map::SharedMap`); only [`Cluster::apply`] changes
//! one. `Send + Sync`: crosses lanes inside an image.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use engine::ids::{BrokerEpoch, BrokerId, Offset, PartitionIndex, ProducerId, TopicId};

use access::{Access, AccessChange};
use links::{LinkRecord, Links};
use map::SharedMap;
use tiers::{TierRecord, Tiers, is_tiered};
use usage::{Amounts, Measure, Part, Usage};

pub mod access;
pub mod acl;
mod broker;
pub mod features;
pub mod links;
pub(crate) mod map;
pub mod names;
mod partition;
mod partitions;
pub mod quota;
mod record;
pub mod tiers;
pub mod usage;

pub use broker::{Broker, DirectoryId, Endpoint, Incarnation};
pub(crate) use partition::{PARTITION_EPOCH_LEAP, min_isr};
pub use partition::{Partition, PartitionEpoch, Replicas, nobody};
pub use partitions::Partitions;
pub use record::Record;

/// Name of a cluster for its whole life, in Kafka's form: 22 characters of URL-safe base64.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ClusterId(Arc<str>);

impl ClusterId {
    /// From its text.
    pub fn new(text: &str) -> ClusterId {
        ClusterId(text.into())
    }

    /// A new one from two random words.
    pub fn random(random: [u64; 2]) -> ClusterId {
        ClusterId(TopicId::random(random[0], random[1]).to_string().into())
    }

    /// Its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A change in the state of a registered broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BrokerChange {
    /// The broker may no longer lead or share an ISR with others. Ends a controlled shutdown.
    Fenced,
    /// The broker may lead and join ISRs.
    Unfenced,
    /// It is in controlled shutdown.
    Stopping,
}

/// One topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Its identity.
    pub id: TopicId,
    /// Its name; unique, and does not collide with another after `.` → `_`.
    pub name: Arc<str>,
    /// Its partitions, by index; never empty.
    pub partitions: Partitions,
    /// Settings that differ from the brokers', by name.
    pub overrides: Overrides,
}

impl Topic {
    /// The partition with this index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Partition> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    /// Its partitions with their indexes.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &Partition)> {
        (0..).map(PartitionIndex).zip(&self.partitions)
    }

    pub(crate) fn change_overrides(&mut self, changes: &[(String, Option<String>)]) {
        change_overrides(&mut self.overrides, changes);
    }

    /// How many replicas its first partition has, which is what Kafka shows.
    pub fn replication_factor(&self) -> usize {
        self.partitions.get(0).map_or(0, |partition| partition.replicas.len())
    }
}

/// A topic that was deleted and whose files some broker may still have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedTopic {
    /// Its name when it lived.
    pub name: Arc<str>,
    /// Brokers that have not yet said that they removed it; sorted, never empty.
    pub holders: Vec<BrokerId>,
}

/// A prefix that no group name may have.
pub const NO_GROUP: char = '\0';

/// The name under which records of group settings store a broker's dynamic settings; with `None`,
/// the cluster-wide ones. Releases that know only group settings can read such records too.
pub fn broker_settings(broker: Option<BrokerId>) -> String {
    match broker {
        Some(broker) => format!("{NO_GROUP}broker {broker}"),
        None => format!("{NO_GROUP}brokers"),
    }
}

/// Settings that differ from the brokers', by name.
pub type Overrides = BTreeMap<String, String>;

/// The bytes of some overrides. `key` is the name under which they are stored, unless they are a topic's.
pub(crate) fn settings_bytes(key: &str, overrides: &Overrides) -> usize {
    let bytes: usize = overrides.iter().map(|(name, value)| name.len() + value.len()).sum();
    if overrides.is_empty() { 0 } else { key.len() + bytes }
}

/// All metadata of a cluster.
#[derive(Clone, Default, Debug)]
pub struct Cluster {
    id: Option<ClusterId>,
    /// Behind one pointer, so that images that share it are compared at once.
    brokers: Arc<BTreeMap<BrokerId, Arc<Broker>>>,
    /// Finalized levels by name; none is 0.
    features: Arc<BTreeMap<String, i16>>,
    by_id: SharedMap<TopicId, Arc<Topic>>,
    by_name: SharedMap<Arc<str>, Arc<Topic>>,
    /// For names with `.` or `_`: the name with all `_` → the name. See [`Cluster::colliding`].
    unified: SharedMap<Arc<str>, Arc<str>>,
    deleted: SharedMap<TopicId, Arc<DeletedTopic>>,
    /// The settings of each group that has its own, by name; no entry is empty. Includes the
    /// dynamic settings of brokers ([`broker_settings`]).
    groups: SharedMap<Arc<str>, Arc<Overrides>>,
    access: Arc<Access>,
    links: Arc<Links>,
    tiers: Tiers,
    usage: Usage,
    /// Every record that created, grew or deleted a topic is below this offset.
    topics_changed: Offset,
    last_broker_epoch: BrokerEpoch,
    next_producer_id: i64,
}

impl PartialEq for Cluster {
    fn eq(&self, other: &Cluster) -> bool {
        self.id == other.id
            && self.brokers == other.brokers
            && self.features == other.features
            && self.by_id.iter().eq(other.by_id.iter())
            && self.deleted.iter().eq(other.deleted.iter())
            && self.groups.iter().eq(other.groups.iter())
            && self.access.changes().eq(other.access.changes())
            && self.links.records().eq(other.links.records())
            && self.tiers.records().eq(other.tiers.records())
            && self.usage == other.usage
            && self.last_broker_epoch == other.last_broker_epoch
            && self.next_producer_id == other.next_producer_id
    }
}

/// The dynamic setting that marks a drained broker, with the value `*` (KIP-1066).
pub const CORDONED: &str = "cordoned.log.dirs";

/// The dynamic setting in which a drain keeps the replica orders that it changes. Only the command line reads it.
pub const DRAINED_ORDERS: &str = "drain.replica.orders";

impl Cluster {
    /// Whether new partitions avoid this broker.
    pub fn is_cordoned(&self, id: BrokerId) -> bool {
        let value = self.broker_overrides(Some(id)).and_then(|all| all.get(CORDONED));
        value.is_some_and(|value| value.trim() == "*")
    }

    /// Its name; `None` until the first broker has registered.
    pub fn id(&self) -> Option<&ClusterId> {
        self.id.as_ref()
    }

    /// Its brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<Broker>> {
        self.brokers.values()
    }

    /// How many brokers.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// The broker with this id.
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<Broker>> {
        self.brokers.get(&id)
    }

    /// The finalized level of a feature; 0 when it is off or unknown.
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// The finalized features that are on, by name.
    pub fn features(&self) -> impl Iterator<Item = (&str, i16)> {
        self.features.iter().map(|(name, level)| (name.as_str(), *level))
    }

    /// The topic with this name.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name)
    }

    /// The topic with this identity.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.iter().map(|(_, topic)| topic)
    }

    /// Topics whose names are `start` or later, by name.
    pub fn topics_from(&self, start: &str) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.iter_from(start).map(|(_, topic)| topic)
    }

    /// How many topics.
    pub fn topic_count(&self) -> usize {
        self.by_id.len()
    }

    /// The offset after the last record that created, grew or deleted a topic. For a cluster
    /// restored from a snapshot, at least the snapshot's offset.
    pub fn topics_changed(&self) -> Offset {
        self.topics_changed
    }

    /// How many partitions, of all topics.
    pub fn partition_count(&self) -> usize {
        self.usage.of(Measure::Partitions)
    }

    /// The existing topic, if any, whose name becomes the same as `name` when each `.` is
    /// replaced by `_` (metric names cannot tell them apart).
    pub fn colliding(&self, name: &str) -> Option<&Arc<str>> {
        self.unified.get(unify(name)?.as_str())
    }

    /// The deleted topic, if some broker may still have its files.
    pub fn deleted_topic(&self, id: TopicId) -> Option<&Arc<DeletedTopic>> {
        self.deleted.get(&id)
    }

    /// Deleted topics whose files some broker may still have, by identity.
    pub fn deleted_topics(&self) -> impl Iterator<Item = (TopicId, &Arc<DeletedTopic>)> {
        self.deleted.iter().map(|(id, topic)| (*id, topic))
    }

    /// How many deleted topics are not purged yet.
    pub fn deleted_topic_count(&self) -> usize {
        self.deleted.len()
    }

    /// The settings that a group has of its own, if any.
    pub fn group_overrides(&self, group: &str) -> Option<&Overrides> {
        self.groups.get(group).map(|overrides| &**overrides)
    }

    /// Groups with settings of their own, by name. Such a group need not be there.
    pub fn configured_groups(&self) -> impl Iterator<Item = (&Arc<str>, &Overrides)> {
        self.configured().filter(|(name, _)| !name.starts_with(NO_GROUP))
    }

    /// Groups and brokers with settings of their own, under the names that records give them.
    pub(crate) fn configured(&self) -> impl Iterator<Item = (&Arc<str>, &Overrides)> {
        self.groups.iter().map(|(name, overrides)| (name, &**overrides))
    }

    /// A broker's dynamic settings; with `None`, the cluster-wide ones.
    pub fn broker_overrides(&self, broker: Option<BrokerId>) -> Option<&Overrides> {
        self.group_overrides(&broker_settings(broker))
    }

    /// How many groups and brokers have settings of their own.
    pub fn configured_group_count(&self) -> usize {
        self.groups.len()
    }

    /// The bytes of the settings of all topics, groups and brokers.
    pub fn settings_bytes(&self) -> usize {
        self.usage.of(Measure::SettingsBytes)
    }

    /// How much of its limits is used.
    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// The size of a part; empty if it does not exist.
    fn size_of(&self, part: &Part) -> Amounts {
        let size = match part {
            Part::Topic(id) => self.by_id.get(id).map(|it| usage::of_topic(&it.partitions)),
            Part::TopicSettings(id) => {
                self.by_id.get(id).map(|it| usage::of_settings("", &it.overrides))
            }
            Part::GroupSettings(name) => {
                self.groups.get(name).map(|it| usage::of_settings(name, it))
            }
        };
        size.unwrap_or_default()
    }

    /// Its ACLs, SCRAM credentials, delegation tokens and quotas.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Its links to other clusters, and their mirror topics.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The records that its partitions have in a bucket.
    pub fn tiers(&self) -> &Tiers {
        &self.tiers
    }

    /// Its ACLs.
    pub fn acls(&self) -> &acl::Acls {
        &self.access.acls
    }

    /// Its client quotas.
    pub fn quotas(&self) -> &quota::Quotas {
        &self.access.quotas
    }

    /// The first producer id that was never given out.
    pub fn next_producer_id(&self) -> ProducerId {
        ProducerId(self.next_producer_id)
    }

    /// The newest broker epoch ever given out.
    pub fn last_broker_epoch(&self) -> BrokerEpoch {
        self.last_broker_epoch
    }

    pub(crate) fn topics_by_id(&self) -> &SharedMap<TopicId, Arc<Topic>> {
        &self.by_id
    }

    pub(crate) fn brokers_by_id(&self) -> &Arc<BTreeMap<BrokerId, Arc<Broker>>> {
        &self.brokers
    }

    pub(crate) fn features_by_name(&self) -> &Arc<BTreeMap<String, i16>> {
        &self.features
    }

    pub(crate) fn groups_by_name(&self) -> &SharedMap<Arc<str>, Arc<Overrides>> {
        &self.groups
    }

    pub(crate) fn deleted_by_id(&self) -> &SharedMap<TopicId, Arc<DeletedTopic>> {
        &self.deleted
    }

    /// Applies the record at metadata offset `at`. Panics if it contradicts the state: Ringbolt
    /// never writes such a record.
    pub fn apply(&mut self, at: Offset, record: &Record) {
        let sized = |part| (self.touched_size(&part, record), part);
        let parts = Vec::from_iter(self.resized_by(record).into_iter().map(sized));
        let tiered = |it: &Cluster| match record {
            Record::TopicDeleted { topic } | Record::TopicOverridesChanged { topic, .. } => {
                it.by_id.get(topic).filter(|it| is_tiered(&it.overrides)).map(|it| it.id)
            }
            _ => None,
        };
        let was_tiered = tiered(self);
        self.change(at, record);
        if let Some(topic) = was_tiered.filter(|_| tiered(self).is_none()) {
            self.tiers.end(topic, at);
        }
        for (before, part) in parts {
            self.usage.resize(&before, &self.touched_size(&part, record));
        }
    }

    /// The size of a part, without the partitions that a record leaves alone. Every start replays up to 100,000
    /// short records, so none may walk a wide topic.
    fn touched_size(&self, part: &Part, record: &Record) -> Amounts {
        let (topic, indexes): (_, BTreeSet<i32>) = match record {
            Record::PartitionsAdded { topic, first, partitions } => {
                (topic, (first.0..).take(partitions.len()).collect())
            }
            Record::PartitionsChanged { topic, partitions } => {
                (topic, partitions.iter().map(|(index, _)| index.0).collect())
            }
            _ => return self.size_of(part),
        };
        let topic = self.by_id.get(topic);
        usage::of_topic(
            indexes.into_iter().filter_map(|index| topic?.partition(PartitionIndex(index))),
        )
    }

    /// The parts whose size a record may change.
    fn resized_by(&self, record: &Record) -> Vec<Part> {
        let moves = |topic, (index, after): &(PartitionIndex, Partition)| {
            let before = self.topic_by_id(topic).and_then(|it| it.partition(*index));
            before.is_some_and(|before| before.replicas != after.replicas)
        };
        match record {
            Record::TopicCreated(it) => vec![Part::Topic(it.id), Part::TopicSettings(it.id)],
            Record::TopicDeleted { topic } => {
                vec![Part::Topic(*topic), Part::TopicSettings(*topic)]
            }
            Record::PartitionsAdded { topic, .. } => vec![Part::Topic(*topic)],
            Record::PartitionsChanged { topic, partitions }
                if partitions.iter().any(|one| moves(*topic, one)) =>
            {
                vec![Part::Topic(*topic)]
            }
            Record::TopicOverridesChanged { topic, .. } => vec![Part::TopicSettings(*topic)],
            Record::GroupOverridesChanged { group, .. } => {
                vec![Part::GroupSettings(group.as_str().into())]
            }
            _ => Vec::new(),
        }
    }

    fn change(&mut self, at: Offset, record: &Record) {
        if let Record::TopicCreated(_)
        | Record::PartitionsAdded { .. }
        | Record::TopicDeleted { .. } = record
        {
            self.topics_changed = at.plus(1);
        }
        match record {
            Record::ClusterFormed { id } => {
                assert!(self.id.is_none(), "cluster {id} formed twice");
                self.id = Some(id.clone());
            }
            Record::BrokerReturned(broker) => {
                self.register(at, broker);
                self.lead_anew(broker.id);
            }
            Record::BrokerRegistered(broker) => self.register(at, broker),
            Record::BrokerChanged { broker, epoch, change } => {
                self.change_broker(at, *broker, *epoch, *change);
            }
            Record::BrokerUnregistered { broker, epoch } => {
                let gone = Arc::make_mut(&mut self.brokers).remove(broker);
                assert_eq!(gone.map(|gone| gone.epoch), Some(*epoch), "broker {broker}");
            }
            Record::FeatureChanged { name, level: 0 } => {
                Arc::make_mut(&mut self.features).remove(name);
            }
            Record::FeatureChanged { name, level } => {
                Arc::make_mut(&mut self.features).insert(name.clone(), *level);
            }
            Record::TopicCreated(topic) => self.insert_topic(topic),
            Record::PartitionsAdded { topic, first, partitions } => {
                self.add_partitions(*topic, *first, partitions);
            }
            Record::PartitionsChanged { topic, partitions } => {
                self.change_partitions(*topic, partitions);
            }
            Record::TopicOverridesChanged { topic, changes } => {
                self.change_topic(*topic, |topic| topic.change_overrides(changes));
            }
            Record::GroupOverridesChanged { group, changes } => self.change_group(group, changes),
            Record::OwnerChanged { .. } => {}
            Record::AccessChanged(change) => Arc::make_mut(&mut self.access).apply(change),
            Record::LinkChanged(change) => Arc::make_mut(&mut self.links).apply(change),
            Record::TierChanged(change) => self.tiers.apply(change),
            Record::TopicDeleted { topic } => self.delete_topic(*topic),
            Record::TopicPurged { topic, broker } => self.purge_topic(*topic, *broker),
            Record::ProducerIdsAllocated { next, .. } => {
                assert!(next.0 > self.next_producer_id, "producer ids go back to {next}");
                self.next_producer_id = next.0;
            }
        }
    }

    /// A broker begins an uptime session, or amends the registration of its present one.
    fn register(&mut self, at: Offset, broker: &Arc<Broker>) {
        let amended = self.broker(broker.id).is_some_and(|known| known.epoch == broker.epoch);
        assert!(
            amended || broker.epoch > self.last_broker_epoch,
            "broker epoch {} again",
            broker.epoch
        );
        self.last_broker_epoch = self.last_broker_epoch.max(broker.epoch);
        let mut broker = Broker::clone(broker);
        if !amended {
            broker.registered = at;
        }
        Arc::make_mut(&mut self.brokers).insert(broker.id, Arc::new(broker));
    }

    /// Each partition that `broker` leads enters a new leader epoch.
    fn lead_anew(&mut self, broker: BrokerId) {
        let led: Vec<TopicId> = self
            .by_id
            .iter()
            .filter(|(_, topic)| topic.partitions.iter().any(|p| p.leader == Some(broker)))
            .map(|(id, _)| *id)
            .collect();
        for id in led {
            self.change_topic(id, |topic| {
                for at in 0..topic.partitions.len() {
                    if topic.partitions[at].leader == Some(broker) {
                        let partition = &mut topic.partitions[at];
                        partition.leader_epoch.0 += 1;
                        partition.epoch.0 += 1;
                    }
                }
            });
        }
    }

    fn change_broker(
        &mut self,
        at: Offset,
        id: BrokerId,
        epoch: BrokerEpoch,
        change: BrokerChange,
    ) {
        let brokers = Arc::make_mut(&mut self.brokers);
        let broker = brokers.get_mut(&id).unwrap_or_else(|| panic!("no broker {id}"));
        assert_eq!(broker.epoch, epoch, "broker {id} in another session");
        let broker = Arc::make_mut(broker);
        match change {
            BrokerChange::Fenced => (broker.fenced, broker.stopping) = (true, None),
            BrokerChange::Unfenced => broker.fenced = false,
            BrokerChange::Stopping => broker.stopping = Some(at),
        }
    }

    fn add_partitions(&mut self, topic: TopicId, first: PartitionIndex, added: &[Partition]) {
        self.change_topic(topic, |topic| {
            let expected = topic.partitions.len();
            assert_eq!(first.0 as usize, expected, "partitions of {} skip", topic.name);
            topic.partitions.extend(added.iter().cloned());
        });
    }

    fn change_partitions(&mut self, topic: TopicId, changed: &[(PartitionIndex, Partition)]) {
        self.change_topic(topic, |topic| {
            for (index, after) in changed {
                let at = usize::try_from(index.0).expect("an index is not negative");
                let before = &mut topic.partitions[at];
                assert!(
                    after.epoch > before.epoch && after.leader_epoch >= before.leader_epoch,
                    "{}-{index} goes back from {before:?} to {after:?}",
                    topic.name
                );
                let mut after = after.clone();
                after.share(before);
                *before = after;
            }
        });
    }

    fn insert_topic(&mut self, topic: &Arc<Topic>) {
        let name = topic.name.clone();
        assert!(self.by_id.insert(topic.id, topic.clone()).is_none(), "{} twice", topic.id);
        assert!(self.by_name.insert(name.clone(), topic.clone()).is_none(), "{name} twice");
        if let Some(unified) = unify(&name) {
            self.unified.insert(unified.into(), name);
        }
    }

    fn change_topic(&mut self, id: TopicId, change: impl FnOnce(&mut Topic)) {
        let before = self.by_id.get(&id).unwrap_or_else(|| panic!("no topic {id}"));
        let mut topic = Topic::clone(before);
        change(&mut topic);
        let topic = Arc::new(topic);
        self.by_name.insert(topic.name.clone(), topic.clone());
        self.by_id.insert(id, topic);
    }

    fn change_group(&mut self, group: &str, changes: &[(String, Option<String>)]) {
        let mut overrides = self.group_overrides(group).cloned().unwrap_or_default();
        change_overrides(&mut overrides, changes);
        match overrides.is_empty() {
            true => self.groups.remove(group),
            false => self.groups.insert(group.into(), Arc::new(overrides)),
        };
    }

    fn delete_topic(&mut self, id: TopicId) {
        let topic = self.by_id.remove(&id).unwrap_or_else(|| panic!("no topic {id}"));
        self.by_name.remove(&topic.name);
        if self.links.mirror(id).is_some() {
            Arc::make_mut(&mut self.links).forget_topic(id);
        }
        if let Some(unified) = unify(&topic.name) {
            self.unified.remove(unified.as_str());
        }
        let mut holders: Vec<BrokerId> =
            topic.partitions.iter().flat_map(|p| p.replicas.iter().copied()).collect();
        holders.sort_unstable();
        holders.dedup();
        let deleted = DeletedTopic { name: topic.name.clone(), holders };
        self.deleted.insert(id, Arc::new(deleted));
    }

    fn purge_topic(&mut self, id: TopicId, broker: BrokerId) {
        let Some(deleted) = self.deleted.get(&id) else {
            panic!("no deleted topic {id}");
        };
        let mut deleted = DeletedTopic::clone(deleted);
        deleted.holders.retain(|holder| *holder != broker);
        if deleted.holders.is_empty() {
            self.deleted.remove(&id);
        } else {
            self.deleted.insert(id, Arc::new(deleted));
        }
    }

    /// Rebuilds one from the parts that a snapshot as of `offset` holds.
    pub(crate) fn restore(parts: Parts, offset: Offset) -> Cluster {
        let mut cluster = Cluster {
            id: parts.id,
            brokers: Arc::new(parts.brokers.into_iter().map(|b| (b.id, Arc::new(b))).collect()),
            features: Arc::new(parts.features),
            last_broker_epoch: parts.last_broker_epoch,
            next_producer_id: parts.next_producer_id.0,
            ..Cluster::default()
        };
        for topic in parts.topics {
            cluster.apply(Offset::ZERO, &Record::TopicCreated(Arc::new(topic)));
        }
        cluster.topics_changed = offset;
        for (id, topic) in parts.deleted {
            cluster.deleted.insert(id, Arc::new(topic));
        }
        for (name, overrides) in parts.groups {
            let (size, name) = (usage::of_settings(&name, &overrides), Arc::<str>::from(name));
            cluster.groups.insert(name, Arc::new(overrides));
            cluster.usage.resize(&Amounts::new(), &size);
        }
        let access = Arc::make_mut(&mut cluster.access);
        parts.access.iter().for_each(|change| access.apply(change));
        let links = Arc::make_mut(&mut cluster.links);
        parts.links.iter().for_each(|change| links.apply(change));
        parts.tiers.iter().for_each(|change| cluster.tiers.apply(change));
        cluster
    }
}

/// All that a cluster consists of, flat.
pub(crate) struct Parts {
    pub id: Option<ClusterId>,
    pub brokers: Vec<Broker>,
    pub features: BTreeMap<String, i16>,
    pub topics: Vec<Topic>,
    pub deleted: Vec<(TopicId, DeletedTopic)>,
    pub groups: Vec<(String, Overrides)>,
    pub access: Vec<AccessChange>,
    pub links: Vec<LinkRecord>,
    pub tiers: Vec<TierRecord>,
    pub last_broker_epoch: BrokerEpoch,
    pub next_producer_id: ProducerId,
}

/// Applies changes: each one sets or removes a value.
pub fn change_overrides(overrides: &mut Overrides, changes: &[(String, Option<String>)]) {
    for (name, value) in changes {
        match value {
            Some(value) => overrides.insert(name.clone(), value.clone()),
            None => overrides.remove(name),
        };
    }
}

/// `name` with `_` for each `.`, if it has one of them.
pub(crate) fn unify(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}
