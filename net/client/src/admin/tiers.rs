//! Tiered storage: the bytes in each tier, and the restore of topics from a bucket. Only Ringbolt has these.

use std::collections::BTreeMap;

use coordinator::cluster::features::TIER_VERSION;
use engine::ids::TopicId;
use serde::Serialize;
use wire::health::TierOfTopic;
use wire::restore::{CleanBucketRequest, ListStoredTopicsRequest, RestoreTopicRequest};
use wire::{ErrorCode, health};

use super::healing::count;
use super::{Admin, Each, Error, Healing, Result, To, check};

/// A fault of a broker's bucket, or a bad object in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BucketFault {
    /// Such as `denied`, `no-bucket`, `throttled`, `unreachable`, `refused`, `missing` or `damaged`.
    pub cause: String,
    /// A sentence for people.
    pub message: String,
}

impl BucketFault {
    pub(super) fn of(told: health::BucketFault<'_>) -> BucketFault {
        BucketFault { cause: told.cause.into(), message: told.message.into() }
    }
}

/// The bytes of some partitions by tier, as their leaders count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TierBytes {
    /// On the leaders' disks.
    pub local_bytes: u64,
    /// In the bucket.
    pub remote_bytes: u64,
    /// On the disks alone.
    pub waiting_bytes: u64,
    /// For how long the oldest of those has waited, in milliseconds.
    pub waited_ms: u64,
}

impl TierBytes {
    pub(super) fn of(told: &TierOfTopic<'_>) -> TierBytes {
        TierBytes {
            local_bytes: count(told.local_bytes),
            remote_bytes: count(told.remote_bytes),
            waiting_bytes: count(told.waiting_bytes),
            waited_ms: count(told.waited_ms),
        }
    }

    /// The sum over the brokers that have answered, of one topic or of all. `None` if they lead no such partition.
    pub fn sum(all: &Each<i32, Healing>, topic: Option<&str>) -> Option<TierBytes> {
        let each = all.values().flatten().flat_map(|it| &it.tiers);
        let wanted = each.filter(|(name, _)| topic.is_none_or(|topic| topic == *name));
        wanted.map(|(_, bytes)| *bytes).reduce(|a, b| TierBytes {
            local_bytes: a.local_bytes.saturating_add(b.local_bytes),
            remote_bytes: a.remote_bytes.saturating_add(b.remote_bytes),
            waiting_bytes: a.waiting_bytes.saturating_add(b.waiting_bytes),
            waited_ms: a.waited_ms.max(b.waited_ms),
        })
    }
}

/// A topic that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredTopic {
    /// The id of its cluster.
    pub cluster: String,
    /// Its id there.
    pub id: TopicId,
    /// Its name, or why its seal cannot be read.
    pub name: Result<String, String>,
    /// When its newest seal was written, in milliseconds since 1970.
    pub sealed_ms: i64,
    /// Whether the cluster has this very topic, and the bucket has newer records of it. A restore replaces the topic.
    pub is_ahead: bool,
}

/// A topic in the bucket that the cluster does not have, or has only a part of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Leftover {
    /// The id of its cluster.
    pub cluster: String,
    /// Its id there.
    pub id: String,
    /// Its name, if it has a seal that can be read.
    pub name: Option<String>,
    /// When that was written, in milliseconds since 1970.
    pub sealed_ms: Option<i64>,
    /// `restored`, `unsealed`, `unrestored`, `ahead` or `in-use`.
    pub state: String,
    /// Whether the clean-up is about it. The counts are 0 otherwise.
    pub is_chosen: bool,
    /// The objects that go.
    pub needless_objects: u64,
    /// The objects that a topic still reads.
    pub needed_objects: u64,
}

/// The extent of a restored topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Restore {
    /// The number of replicas of each partition.
    pub replication_factor: i16,
    /// By index.
    pub partitions: Vec<RestoredPartition>,
    /// When the offsets of groups were saved, in milliseconds since 1970.
    pub saved_ms: Option<i64>,
    /// Those offsets, by group and partition. None lies beyond its partition's end.
    pub groups: BTreeMap<String, BTreeMap<i32, i64>>,
}

/// The extent of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RestoredPartition {
    /// Its first offset.
    pub start: i64,
    /// The offset behind its last record.
    pub end: i64,
    /// The bytes of its records.
    pub bytes: u64,
    /// Its largest timestamp.
    pub newest_ms: Option<i64>,
    /// Whether the bucket knows it. It is empty otherwise.
    pub is_sealed: bool,
    /// The offset up to which the cluster's topic of that name had the same records, if there was one.
    pub shared_end: Option<i64>,
}

impl Admin {
    /// Another broker would close the connection at the next request.
    fn check_tiers(&mut self) -> Result<()> {
        let why = "this broker has no tiered storage to restore from: it is an older release, or not Ringbolt";
        match self.features(To::Controller)?.iter().any(|feature| feature.name == TIER_VERSION) {
            true => Ok(()),
            false => Err(Error::Refused(ErrorCode::UnsupportedVersion, why.into())),
        }
    }

    /// The topics in the cluster's bucket, but for those that the cluster has itself.
    pub fn stored_topics(&mut self) -> Result<Vec<StoredTopic>> {
        self.list_stored(false)
    }

    /// The same with its own topics of which the bucket has newer records, as after a backup was put back.
    pub fn restorable_topics(&mut self) -> Result<Vec<StoredTopic>> {
        self.list_stored(true)
    }

    /// Counts the objects in the bucket that no living topic needs. `names` are those of stored topics, or their ids;
    /// without any, those are chosen that are restored or have no seal. The objects of the `confirmed` ones are deleted.
    pub fn clean_bucket(
        &mut self,
        cluster: Option<&str>,
        names: &[String],
        confirmed: &[Leftover],
    ) -> Result<Vec<Leftover>> {
        self.check_tiers()?;
        let ask = ListStoredTopicsRequest { cluster: Some("".into()), ..Default::default() };
        if confirmed.is_empty()
            && !self.call_extension(To::Controller, &ask, |it| Ok(it.can_clean))?
        {
            let why = "this broker cannot clean its bucket: it is an older release";
            return Err(Error::Refused(ErrorCode::UnsupportedVersion, why.into()));
        }
        let mut request = CleanBucketRequest::default();
        (request.cluster, request.names) =
            (cluster.map(Into::into), names.iter().map(Into::into).collect());
        request.confirmed = confirmed.iter().filter_map(|it| TopicId::parse(&it.id)).collect();
        self.call_extension(To::Controller, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            Ok(Vec::from_iter(response.topics.iter().map(|it| Leftover {
                cluster: it.cluster.into(),
                id: it.topic_id.to_string(),
                name: Some(String::from(it.name)).filter(|name| !name.is_empty()),
                sealed_ms: Some(it.sealed_ms).filter(|ms| *ms >= 0),
                state: it.state.into(),
                is_chosen: it.is_chosen,
                needless_objects: count(it.needless),
                needed_objects: count(it.needed),
            })))
        })
    }

    fn list_stored(&mut self, includes_ahead: bool) -> Result<Vec<StoredTopic>> {
        self.check_tiers()?;
        let request = ListStoredTopicsRequest { includes_ahead, ..Default::default() };
        self.call_extension(To::Controller, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            Ok(Vec::from_iter(response.topics.iter().map(|it| StoredTopic {
                cluster: it.cluster.into(),
                id: it.topic_id,
                name: it.error_message.map_or(Ok(it.name.into()), |why| Err(why.into())),
                sealed_ms: it.sealed_ms,
                is_ahead: it.is_ahead,
            })))
        })
    }

    /// Creates a stored topic, unless it is to `validate_only`. The caller commits the offsets of its groups.
    pub fn restore_topic(
        &mut self,
        topic: &StoredTopic,
        replication_factor: Option<i16>,
        validate_only: bool,
    ) -> Result<Restore> {
        self.check_tiers()?;
        let mut request = RestoreTopicRequest::default();
        (request.cluster, request.topic_id) = (topic.cluster.as_str().into(), topic.id);
        (request.replication_factor, request.validate_only) =
            (replication_factor.unwrap_or(-1), validate_only);
        request.replaces = topic.is_ahead;
        self.call_extension(To::Controller, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            let time = |ms: i64| Some(ms).filter(|ms| *ms >= 0);
            let partitions =
                Vec::from_iter(response.partitions.iter().map(|it| RestoredPartition {
                    start: it.start,
                    end: it.end,
                    bytes: count(it.bytes),
                    newest_ms: time(it.newest_ms),
                    is_sealed: it.is_sealed,
                    shared_end: Some(it.shared_end).filter(|end| *end >= 0),
                }));
            let mut groups = BTreeMap::<String, BTreeMap<i32, i64>>::new();
            for saved in &response.offsets {
                // Beyond the end, a consumer would skip new records or be reset.
                if let Some(it) =
                    usize::try_from(saved.partition).ok().and_then(|at| partitions.get(at))
                {
                    let offsets = groups.entry(saved.group.into()).or_default();
                    offsets.insert(saved.partition, saved.offset.min(it.end));
                }
            }
            Ok(Restore {
                replication_factor: response.replication_factor,
                partitions,
                saved_ms: time(response.saved_ms),
                groups,
            })
        })
    }
}
