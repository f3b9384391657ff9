//! Seals, and the way from them to the tiers of a new topic.
//!
//! A seal is a copy of a partition's entry, with the name and the settings of its topic. The leader writes one after each
//! change and each election. The one with the highest tag is the newest, in whatever order they arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::cluster::tiers::Tier;
use coordinator::cluster::{Overrides, Topic};
use engine::ids::{PartitionIndex, TopicId};
use engine::time::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use crate::bucket::{Cause, Fault};
use crate::keys::{self, Area};
use crate::manifest::Manifest;
use crate::policy::Policy;
use crate::remote::{Clock, Remote, damaged};
use crate::tasks::try_all;
use crate::{Wait, format};

const MAGIC: &[u8; 4] = b"RBts";

/// The content of a seal. It is a stored layout: no field ever changes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seal {
    /// The topic's name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: i32,
    /// Its replication factor.
    pub replication_factor: i16,
    /// Its overrides, and the retention that it had by default.
    pub settings: Vec<(String, String)>,
    /// When the seal was written, in ms.
    pub sealed_ms: i64,
    /// Empty before the partition's first upload.
    tier: Vec<u8>,
}

impl Seal {
    pub(crate) fn new(topic: &Topic, policy: &Policy) -> Seal {
        // Those lists name brokers of this cluster.
        let kept =
            topic.overrides.iter().filter(|(name, _)| !name.ends_with(".throttled.replicas"));
        let mut settings =
            Overrides::from_iter(kept.map(|(name, value)| (name.clone(), value.clone())));
        let (total, local) = (policy.total, policy.local);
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
            }
        }
        Seal {
            name: topic.name.to_string(),
            partitions: topic.partitions.len() as i32,
            replication_factor: topic.replication_factor() as i16,
            settings: settings.into_iter().collect(),
            sealed_ms: -1,
            tier: Vec::new(),
        }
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
        let mut none = Tier::default();
        none.newest_ms = -1;
        let tier = if seal.tier.is_empty() { none } else { Tier::decode(&seal.tier)? };
        Ok((seal, tier))
    }
}

/// A topic in a bucket.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Stored {
    /// The id of its cluster, as keys have it.
    pub cluster: String,
    /// Its id there.
    pub id: TopicId,
    /// Its newest seal, or why that cannot be read.
    pub seal: Result<Seal, Fault>,
}

/// The key of each partition's newest seal, by cluster and topic.
type Newest = BTreeMap<(String, TopicId), BTreeMap<PartitionIndex, String>>;

async fn newest(remote: &Remote, prefix: String, now: Clock<'_>) -> Result<Newest, Fault> {
    let mut all = Newest::new();
    // A listing is in the order of the tags.
    for key in remote.list_all(prefix, now).await? {
        if let Some((cluster, id)) = remote.keys.sealed(&key) {
            all.entry((cluster.into(), id.topic)).or_default().insert(id.partition, key);
        }
    }
    Ok(all)
}

async fn read(remote: &Remote, key: &str, now: Clock<'_>) -> Result<(Seal, Tier), Fault> {
    Seal::decode(&remote.get(key, None, now).await?).map_err(|why| damaged(key, &why))
}

/// The topics of all clusters in the bucket.
pub async fn catalog(remote: &Remote, now: Clock<'_>) -> Result<Vec<Stored>, Fault> {
    let topics = newest(remote, remote.keys.area(Area::Seals), now).await?.into_iter();
    let each = topics.map(|((cluster, id), seals)| -> Wait<'_, _> {
        let key = seals.into_values().max_by_key(|key| keys::tag(key)).expect("it has a seal");
        Box::pin(async move {
            match read(remote, &key, now).await {
                Err(fault) if fault.cause < Cause::Missing => Err(fault),
                seal => Ok(Stored { cluster, id, seal: seal.map(|it| it.0) }),
            }
        })
    });
    try_all(each).await
}

/// The newest seal of a stored topic, and the tier of each partition; `None` for one without a seal. With `random`
/// names, manifests and producers are copied, because a cluster that still runs replaces its own.
pub async fn prepare(
    remote: &Remote,
    (cluster, topic): (&str, TopicId),
    random: Option<&dyn Fn() -> u64>,
    now: Clock<'_>,
) -> Result<(Seal, Vec<Option<Arc<Tier>>>), Fault> {
    let prefix = remote.keys.of(cluster).topic(Area::Seals, topic);
    let seals = newest(remote, prefix, now).await?.into_values().next().unwrap_or_default();
    let copy = async |key: &mut String, check: fn(&[u8]) -> Result<(), String>| {
        if let Some(random) = random.filter(|_| !key.is_empty()) {
            let bytes = remote.get(key, None, now).await?;
            check(&bytes).map_err(|why| damaged(key, &why))?;
            *key = remote.keys.restored(random());
            remote.put(key, bytes.into(), now).await?;
        }
        Ok::<_, Fault>(())
    };
    let each = seals.iter().map(|(index, key)| -> Wait<'_, Result<_, Fault>> {
        Box::pin(async {
            let (seal, mut tier) = read(remote, key, now).await?;
            copy(&mut tier.manifest, |bytes| Manifest::decode(bytes).map(drop)).await?;
            copy(&mut tier.producers, |bytes| {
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
    let tiers = (0..seal.partitions).map(|index| tiers.remove(&PartitionIndex(index))).collect();
    Ok((seal, tiers))
}
