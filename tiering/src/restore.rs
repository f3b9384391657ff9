//! Seals, and the way from them to the tiers of a new topic.
//!
//! A seal is a copy of a partition's entry, with the name and the settings of its topic. The leader writes one after each
//! change and each election. The one with the highest tag is the newest, in whatever order they arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::cluster::tiers::Tier;
use coordinator::cluster::{Overrides, Topic};
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use engine::time::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use crate::bucket::{Cause, Fault};
use crate::keys::{self, Area};
use crate::manifest::Manifest;
use crate::policy::Policy;
use crate::remote::{Clock, Remote};
use crate::tasks::try_all;
use crate::{Wait, format};

const MAGIC: &[u8; 4] = b"RBts";

/// The content of a seal. It is a stored layout: no field ever changes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Seal {
    /// The topic's name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: i32,
    /// Its replication factor.
    pub replication_factor: i16,
    /// Its overrides and its retention, by name. The defaults of its other settings follow, by name again.
    pub settings: Vec<(String, String)>,
    /// When the seal was written, in ms.
    pub sealed_ms: i64,
    /// Empty before the partition's first upload.
    tier: Vec<u8>,
}

impl Seal {
    pub(crate) fn new(topic: &Topic, policy: &Policy, defaults: &Overrides) -> Seal {
        // Those lists name brokers of this cluster.
        let kept =
            topic.overrides.iter().filter(|(name, _)| !name.ends_with(".throttled.replicas"));
        let mut settings =
            Overrides::from_iter(kept.map(|(name, value)| (name.clone(), value.clone())));
        let mut inherited = defaults.clone();
        // No tiered topic is compacted, whatever its brokers' default says.
        if let Some(policy) =
            inherited.get_mut("cleanup.policy").filter(|it| it.contains("compact"))
        {
            *policy = "delete".into();
        }
        let (total, local) = (policy.stated, policy.local);
        // The defaults of another cluster would delete the records, or refuse the local limits.
        for (unit, total, local) in
            [("ms", total.ms, local.ms), ("bytes", total.bytes, local.bytes)]
        {
            settings.insert(
                format!("retention.{unit}"),
                total.map_or("-1".into(), |it| it.to_string()),
            );
            if total.is_some_and(|total| local.is_none_or(|local| local > total)) {
                settings.remove(&format!("local.retention.{unit}"));
                inherited.remove(&format!("local.retention.{unit}"));
            }
        }
        inherited.retain(|name, _| !settings.contains_key(name));
        Seal {
            name: topic.name.to_string(),
            partitions: topic.partitions.len() as i32,
            replication_factor: topic.replication_factor() as i16,
            settings: settings.into_iter().chain(inherited).collect(),
            sealed_ms: -1,
            tier: Vec::new(),
        }
    }

    /// The overrides that give a topic the same settings in a cluster with these `defaults`.
    pub fn overrides(&self, defaults: &Overrides) -> Overrides {
        let mut runs = self.settings.chunk_by(|a, b| a.0 < b.0);
        let own = runs.next().unwrap_or_default();
        let differing = runs.flatten().filter(|(name, value)| defaults.get(name) != Some(value));
        own.iter().chain(differing).cloned().collect()
    }

    pub(crate) fn set_tier(&mut self, tier: Option<&Tier>, now: Timestamp) {
        (self.tier, self.sealed_ms) = (tier.map(Tier::encode).unwrap_or_default(), now.0);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        format::encode(MAGIC, self)
    }

    /// A seal from its stored form, and its entry.
    pub fn decode(bytes: &[u8]) -> Result<(Seal, Tier), String> {
        let seal: Seal = format::decode(MAGIC, bytes)?;
        let none = Tier { newest_ms: -1, ..Default::default() };
        let tier = if seal.tier.is_empty() { none } else { Tier::decode(&seal.tier)? };
        Ok((seal, tier))
    }
}

/// A topic in a bucket.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The id of its cluster, as keys have it.
    pub cluster: String,
    /// Its id there.
    pub id: TopicId,
    /// Its newest seal, or why that cannot be read.
    pub seal: Result<Seal, Fault>,
}

/// The key of each partition's newest seal, by cluster and topic.
pub(crate) type Newest = BTreeMap<(String, TopicId), BTreeMap<PartitionIndex, String>>;

pub(crate) async fn newest(
    remote: &Remote,
    prefix: String,
    now: Clock<'_>,
) -> Result<Newest, Fault> {
    let mut all = Newest::new();
    // A listing is in the order of the tags.
    for key in remote.list_all(prefix, now).await? {
        if let Some((cluster, id)) = remote.keys.sealed(&key) {
            all.entry((cluster.into(), id.topic)).or_default().insert(id.partition, key);
        }
    }
    Ok(all)
}

pub(crate) async fn read(
    remote: &Remote,
    key: &str,
    now: Clock<'_>,
) -> Result<(Seal, Tier), Fault> {
    remote.load(key, Seal::decode, now).await
}

/// The topics of all clusters in the bucket.
pub async fn catalog(remote: &Remote, now: Clock<'_>) -> Result<Vec<Stored>, Fault> {
    let topics = newest(remote, remote.keys.area(Area::Seals), now).await?.into_iter();
    let each = topics.map(|((cluster, id), seals)| -> Wait<'_, _> {
        let key = seals.into_values().max_by_key(|key| keys::tag(key)).expect("it has a seal");
        Box::pin(async move {
            match read(remote, &key, now).await {
                Err(fault) if !fault.cause.is_of_object() => Err(fault),
                seal => Ok(Stored { cluster, id, seal: seal.map(|it| it.0) }),
            }
        })
    });
    try_all(each).await
}

/// The newest seal of a stored topic, and the tier of each partition; `None` for one without a seal. With `random`,
/// manifests and producers are copied, because a cluster that still runs replaces its own. A copy is named after its
/// source, so a second attempt keeps those of the first.
pub async fn prepare(
    remote: &Remote,
    (cluster, topic): (&str, TopicId),
    random: Option<&dyn Fn() -> u64>,
    now: Clock<'_>,
) -> Result<(Seal, Vec<Option<Arc<Tier>>>), Fault> {
    let prefix = remote.keys.of(cluster).topic(Area::Seals, topic);
    let seals = newest(remote, prefix, now).await?.into_values().next().unwrap_or_default();
    let dir = remote.keys.copies_of(topic);
    let copied = match random {
        Some(_) => Some(BTreeSet::from_iter(remote.list_all(dir.clone(), now).await?)),
        None => None,
    };
    let copy = async |index: i32, key: &mut String, check: fn(&[u8]) -> Result<(), String>| {
        let Some(copied) = copied.as_ref().filter(|_| !key.is_empty()) else { return Ok(()) };
        let to = format!("{dir}{index}/{}", key.rsplit('/').next().unwrap_or_default());
        if !copied.contains(&to) {
            let bytes =
                remote.load(key, |bytes| check(bytes).map(|()| bytes.to_vec()), now).await?;
            remote.put_anyway(&to, bytes.into(), now).await?;
        }
        *key = to;
        Ok::<_, Fault>(())
    };
    let each = seals.iter().map(|(index, key)| -> Wait<'_, Result<_, Fault>> {
        Box::pin(async {
            let (seal, mut tier) = read(remote, key, now).await?;
            copy(index.0, &mut tier.manifest, |bytes| Manifest::decode(bytes).map(drop)).await?;
            copy(index.0, &mut tier.producers, |bytes| {
                format::unwrap(format::PRODUCERS_MAGIC, bytes).map(drop)
            })
            .await?;
            Ok((keys::tag(key), seal, *index, Arc::new(tier)))
        })
    });
    let all = try_all(each).await?;
    let seal = all.iter().max_by_key(|it| it.0).map(|it| it.1.clone());
    let seal = seal.ok_or_else(|| {
        Fault::new(
            Cause::Missing,
            format!("the bucket has no topic {topic} of the cluster {cluster}"),
        )
    })?;
    let mut tiers = BTreeMap::from_iter(all.into_iter().map(|it| (it.2, it.3)));
    // A cluster that was put back from a backup may have sealed fewer partitions since.
    let partitions = tiers.keys().map(|index| index.0 + 1).fold(seal.partitions, i32::max);
    let seal = Seal { partitions, ..seal };
    let tiers = (0..seal.partitions).map(|index| tiers.remove(&PartitionIndex(index))).collect();
    Ok((seal, tiers))
}

/// Seals a topic that a read-only cluster has just restored, because its leaders will not. Otherwise a clean-up by
/// another cluster would take its objects. The topic's id is new, so no other cluster has these keys.
pub async fn seal_read_only(
    remote: &Remote,
    (topic, seal): (TopicId, &Seal),
    tiers: &[Arc<Tier>],
    wall: Timestamp,
    now: Clock<'_>,
) -> Result<(), Fault> {
    let each = tiers.iter().zip(0..).map(|(tier, index)| -> Wait<'_, _> {
        let (mut seal, mut tier) = (seal.clone(), Tier::clone(tier));
        tier.version = Offset::ZERO;
        seal.set_tier(Some(&tier), wall);
        let key = remote
            .keys
            .seal(TopicPartition { topic, partition: PartitionIndex(index) }, Offset::ZERO);
        Box::pin(async move { remote.put_anyway(&key, seal.encode().into(), now).await })
    });
    try_all(each).await.map(drop)
}

#[test]
fn a_restore_overrides_only_the_defaults_that_differ() {
    let pairs =
        |all: &[(&str, &str)]| Vec::from_iter(all.iter().map(|it| (it.0.into(), it.1.into())));
    let own = [("retention.ms", "-1"), ("segment.ms", "5")];
    let inherited =
        [("cleanup.policy", "delete"), ("max.message.bytes", "9"), ("segment.bytes", "7")];
    let seal = Seal {
        name: "t".into(),
        partitions: 1,
        replication_factor: 1,
        settings: [pairs(&own), pairs(&inherited)].concat(),
        sealed_ms: 0,
        tier: Vec::new(),
    };
    let defaults = pairs(&[inherited[0], ("max.message.bytes", "1"), inherited[2], own[1]]);
    let expected = pairs(&[inherited[1], own[0], own[1]]);
    assert_eq!(Vec::from_iter(seal.overrides(&defaults.into_iter().collect())), expected);
}
