//! The names of objects. Pure.
//!
//! | key, behind the operator's prefix | holds |
//! |---|---|
//! | `data/CLUSTER/TOPIC_ID/N/BASE-EPOCH-RANDOM-TAG.log` | blocks of batches |
//! | `meta/…/N/BASE-EPOCH-RANDOM-TAG.manifest`, `.page`, `.producers` | [lists](crate::manifest) of those, and a log's prefix |
//! | `seals/…/N/TAG.seal` | a partition's entry and its topic, for a [restore](crate::restore) |
//! | `groups/CLUSTER/TOPIC_ID/TIME-TAG.offsets` | [saved offsets](crate::offsets) |
//! | `restored/CLUSTER/TOPIC_ID/N/NAME` | a restore's copy of a manifest or of producers of that topic |
//! | `check/CLUSTER/TIME-RANDOM-BROKER-EPOCH-RUN.alive` | the topics of a cluster that runs, valid until that time |
//! | `check/CLUSTER/TIME-RUN.copy` | the notice that this run of a broker belongs to a copy of the cluster |
//! | `check/CLUSTER/claim.TOPIC_ID.TAG.TOPIC_ID` | the second topic's [claim](crate::claims) on the objects of the first |
//!
//! A *tag* is an offset of the metadata log: the version of the entry that an upload builds on, or the image that was
//! sealed. It tells an object that can no longer be committed from one on its way.

use engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};

/// The top directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    /// Seals.
    Seals,
    /// The offsets of groups.
    Groups,
    /// Manifests and producers.
    Meta,
    /// Records.
    Records,
}

impl Area {
    /// All, in the order of their deletion: nothing that is left leads to something that is gone.
    pub const ALL: [Area; 4] = [Area::Seals, Area::Groups, Area::Meta, Area::Records];

    fn name(self) -> &'static str {
        ["seals", "groups", "meta", "data"][self as usize]
    }
}

/// The keys of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    prefix: String,
    cluster: String,
}

impl Keys {
    /// Those of a cluster with this id, below a prefix that may be empty.
    pub fn new(prefix: &str, cluster: &str) -> Keys {
        let prefix = prefix.trim_matches('/');
        let plain = |byte: u8| match byte {
            b'-' | b'_' | b'=' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => {
                char::from(byte).to_string()
            }
            _ => format!("={byte:02x}"),
        };
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Keys { prefix, cluster: cluster.bytes().map(plain).collect() }
    }

    /// Those of another cluster in the same bucket.
    pub fn of(&self, cluster: &str) -> Keys {
        Keys::new(&self.prefix, cluster)
    }

    /// The operator's prefix, with its slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The directory of an area, for all clusters.
    pub fn area(&self, area: Area) -> String {
        format!("{}{}/", self.prefix, area.name())
    }

    /// The directory of a topic.
    pub fn topic(&self, area: Area, topic: TopicId) -> String {
        format!("{}{}/{topic}/", self.area(area), self.cluster)
    }

    /// The directory of a partition.
    pub fn partition(&self, area: Area, id: TopicPartition) -> String {
        format!("{}{}/", self.topic(area, id.topic), id.partition.0)
    }

    /// The text that follows all keys of records below `base`, and precedes the others.
    pub fn records_from(&self, id: TopicPartition, base: Offset) -> String {
        format!("{}{:020}", self.partition(Area::Records, id), base.value())
    }

    /// A new object of an upload. `kind` is its extension.
    pub fn object(&self, by: Writer, base: Offset, random: u64, kind: &str) -> String {
        let dir = self.partition(if kind == "log" { Area::Records } else { Area::Meta }, by.id);
        format!(
            "{dir}{:020}-{}-{random:016x}-{}.{kind}",
            base.value(),
            by.epoch.0,
            by.version.value()
        )
    }

    /// The seal of a partition in the image with this offset.
    pub fn seal(&self, id: TopicPartition, image: Offset) -> String {
        format!("{}{:020}.seal", self.partition(Area::Seals, id), image.value())
    }

    /// The cluster and the partition of a seal's key.
    pub fn sealed<'k>(&self, key: &'k str) -> Option<(&'k str, TopicPartition)> {
        let mut parts =
            key.strip_prefix(&self.area(Area::Seals))?.strip_suffix(".seal")?.split('/');
        let (cluster, topic) = (parts.next()?, TopicId::parse(parts.next()?)?);
        let partition = PartitionIndex(parts.next()?.parse().ok()?);
        Some((cluster, TopicPartition { topic, partition }))
    }

    /// The directory of all copies that restores have made.
    pub(crate) fn copies(&self) -> String {
        format!("{}restored/", self.prefix)
    }

    /// The directory of this cluster's copies for a restore of a stored topic.
    pub(crate) fn copies_of(&self, topic: TopicId) -> String {
        format!("{}{}/{topic}/", self.copies(), self.cluster)
    }

    /// The directory in which all clusters show that they run.
    pub(crate) fn checks(&self) -> String {
        format!("{}check/", self.prefix)
    }

    /// The cluster's id, as its keys have it.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The name that 0.2.0 gives a copy of an object that a seal names.
    pub fn restored(&self, random: u64) -> String {
        format!("{}restored/{}/{random:016x}", self.prefix, self.cluster)
    }
}

/// The leader that writes an object.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    pub(crate) id: TopicPartition,
    pub(crate) epoch: LeaderEpoch,
    /// The version of the entry that it builds on.
    pub(crate) version: Offset,
}

/// The base offset in the key of an upload's object.
pub fn base(key: &str) -> Option<Offset> {
    Offset::from_wire(key.rsplit('/').next()?.split('-').next()?.parse().ok()?)
}

/// The tag of a key. `None`: this release has not written it, and must not delete it.
pub fn tag(key: &str) -> Option<Offset> {
    let (name, _) = key.rsplit('/').next()?.split_once('.')?;
    Offset::from_wire(name.rsplit('-').next()?.parse().ok()?)
}

#[test]
fn keys_are_ordered_and_give_their_parts_back() {
    let keys = Keys::new("/a/b", "my cluster/..");
    let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(7) };
    let by = Writer { id, epoch: LeaderEpoch(3), version: Offset::new(41) };
    let [early, late] = [9, 10].map(|base| keys.object(by, Offset::new(base), 5, "log"));
    assert!(early.starts_with("a/b/data/my=20cluster=2f=2e=2e/"), "{early}");
    assert!((early.clone()..late).contains(&keys.records_from(id, Offset::new(10))));
    let seal = keys.seal(id, Offset::new(99));
    let tags = [&*early, &*format!("{early}-unfinished"), &*seal, "a/b/data/notes.txt"].map(tag);
    assert_eq!(tags, [Some(41), Some(41), Some(99), None].map(|it| it.map(Offset::new)));
    let (cluster, found) = keys.sealed(&seal).unwrap();
    assert_eq!((keys.of(cluster), found), (keys, id));
}
