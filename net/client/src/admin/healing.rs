//! The troubles that brokers heal by themselves, and their scrubs. Only Ringbolt tells of them.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::cluster::features::TIER_VERSION;
use engine::ids::TopicId;
use serde::Serialize;
use wire::ErrorCode;
use wire::health::{
    CertificateOfListener, DescribeHealthRequest, DescribeHealthResponse, HealthOfDir,
    StartScrubRequest,
};

use super::{
    Admin, BucketFault, Cluster, Each, Error, Examination, Result, TierBytes, To, Topic,
    TopicPartition, check,
};

/// The troubles of one broker. Its counts begin at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Healing {
    /// Its log directories that have not failed.
    pub dirs: Vec<DirProgress>,
    /// Its damaged replicas, 1,000 at most.
    pub damaged: Vec<Damaged>,
    /// Replicas whose damage it has repaired.
    pub repairs: u64,
    /// The bytes that it has copied for that.
    pub repair_bytes: u64,
    /// The partitions whose clients it sends away, because it is cut off from the cluster.
    pub resigned: u64,
    /// Its replicas whose election waits for the logs of other replicas.
    pub awaiting_logs: u64,
    /// Milliseconds since it last handed leaderships over because no follower reached it.
    pub handover_age_ms: Option<u64>,
    /// Its log directories that have failed.
    pub failed_dirs: u64,
    /// The replicas that were offline when its last scrub began.
    pub offline: u64,
    /// Its number of shards.
    pub shards: u64,
    /// How many of them are active; `None` before 0.3.
    pub active_shards: Option<u64>,
    /// The percent of a core that each of those keeps busy. Empty if the placement is fixed.
    pub shard_loads: Vec<u64>,
    /// The partitions that have moved between its shards.
    pub shard_moves: u64,
    /// The faults of its bucket, and the bad objects that it has met.
    pub bucket_faults: Vec<BucketFault>,
    /// The tiered partitions that it leads, by topic.
    pub tiers: BTreeMap<String, TierBytes>,
    /// Its release.
    pub version: String,
    /// The commit that it was built from.
    pub commit: String,
    /// Its `metadata.log.dir`, if it has one.
    pub metadata_dir: Option<DirProgress>,
    /// How far its machine's clock is ahead of the caller's, in milliseconds; `None` before 0.3.
    pub clock_ahead_ms: Option<i64>,
    /// How far its clock has jumped ahead of the time by which its data expires, in milliseconds.
    pub clock_jump_ms: u64,
    /// The dedicated controllers that have answered it, by id. Only the first broker that answers is asked for them.
    pub controllers: BTreeMap<i32, ControllerHealth>,
    /// Its own certificates. Releases up to 0.3 do not tell.
    pub certificates: Vec<Certificate>,
    /// Its lost records, unused copies and open transactions; `None` up to 0.3.
    pub examination: Option<Examination>,
    /// The percent of the last half minute in which a follower has kept its batches waiting for 100 ms or more, by id.
    pub late_followers: BTreeMap<i32, u64>,
}

/// The certificate chain that a node uses on one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Certificate {
    /// The listener's name.
    pub listener: String,
    /// Milliseconds until the first expiry in the chain, by the caller's clock; negative afterwards.
    pub expires_in_ms: i64,
    /// Why the node does not use the changed files of this listener.
    pub refusal: Option<String>,
}

/// The troubles of a dedicated controller. One before 0.3 tells only its release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ControllerHealth {
    /// Its release.
    pub release: Release,
    /// The directory of its metadata.
    pub metadata_dir: Option<DirProgress>,
    /// How far its machine's clock is ahead of the caller's, in milliseconds.
    pub clock_ahead_ms: Option<i64>,
    /// Its own certificates. Releases up to 0.3 do not tell.
    pub certificates: Vec<Certificate>,
}

/// The release of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Release {
    /// Its version.
    pub version: String,
    /// The commit that it was built from.
    pub commit: String,
}

/// How one log directory writes, and its scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DirProgress {
    /// Its absolute path.
    pub path: String,
    /// `healthy`, `recovering`, `lagging`, `full` or `stalled`.
    pub state: String,
    /// How long it has completed no write although one is due.
    pub stalled_ms: u64,
    /// The median time of a small synced write, in microseconds.
    pub probe_us: Option<u64>,
    /// The part of the last seconds in which its disk had a write or a flush in flight; `None` if the broker does not say.
    pub busy_percent: Option<u64>,
    /// The bytes of batches per second that leaders and followers have appended in that time.
    pub appended_rate: u64,
    /// The bytes per second that were written to segments and to the synced journal.
    pub written_rate: u64,
    /// The percent of the last half minute in which it has kept some producer waiting for 100 ms or more.
    pub late_percent: u64,
    /// Whether a scrub runs, or is about to.
    pub is_scrubbing: bool,
    /// The bytes that this scrub has read.
    pub scrub_bytes: u64,
    /// The bytes of all logs when it began.
    pub scrub_total_bytes: u64,
    /// The damaged places that this scrub has found, or else the last one.
    pub scrub_findings: u64,
    /// The segments that it could not read at all.
    pub scrub_skipped: u64,
    /// When the last scrub ended, in milliseconds since 1970.
    pub scrubbed_at_ms: Option<i64>,
}

/// A replica with a damaged range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Damaged {
    /// Its partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// Why it is not repaired yet.
    pub why: String,
}

pub(super) fn count(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

impl DirProgress {
    fn of(dir: &HealthOfDir<'_>) -> DirProgress {
        DirProgress {
            path: dir.path.to_string(),
            state: dir.state.to_string(),
            stalled_ms: count(dir.stalled_ms),
            probe_us: dir.probe_us.try_into().ok(),
            busy_percent: dir.busy_percent.try_into().ok(),
            appended_rate: count(dir.appended_rate),
            written_rate: count(dir.written_rate),
            late_percent: count(dir.late_percent.into()),
            is_scrubbing: dir.is_scrubbing,
            scrub_bytes: count(dir.scrub_bytes),
            scrub_total_bytes: count(dir.scrub_total_bytes),
            scrub_findings: count(dir.scrub_findings),
            scrub_skipped: count(dir.scrub_skipped),
            scrubbed_at_ms: Some(dir.scrubbed_at_ms).filter(|at| *at >= 0),
        }
    }

    /// Whether it has completed no write for the stall timeout.
    pub fn is_stalled(&self) -> bool {
        self.state == "stalled"
    }
}

impl Healing {
    /// Reads a response that has arrived at `now_ms`.
    #[doc(hidden)]
    pub fn read(response: &DescribeHealthResponse<'_>, now_ms: i64) -> Result<Healing> {
        check(response.error_code, None)?;
        let ahead = |wall_ms: i64| (wall_ms != -1).then(|| wall_ms.saturating_sub(now_ms));
        let certificate = |it: CertificateOfListener<'_>| Certificate {
            listener: it.listener.into(),
            refusal: Some(it.refusal.into_owned()).filter(|why| !why.is_empty()),
            expires_in_ms: it.expires_ms.saturating_sub(now_ms),
        };
        let controllers = response.controllers.iter().map(|it| {
            let controller = ControllerHealth {
                metadata_dir: it.metadata_dirs.first().map(|dir| DirProgress::of(&dir)),
                clock_ahead_ms: ahead(it.wall_ms),
                certificates: it.certificates.iter().map(certificate).collect(),
                release: Release { version: it.version.into(), commit: it.commit.into() },
            };
            (it.node_id, controller)
        });
        let damaged = response.damaged.iter().map(|it| Damaged {
            id: TopicPartition::new(&it.topic, it.partition),
            why: it.why.to_string(),
        });
        Ok(Healing {
            dirs: response.dirs.iter().map(|dir| DirProgress::of(&dir)).collect(),
            damaged: damaged.collect(),
            repairs: count(response.repairs),
            repair_bytes: count(response.repair_bytes),
            resigned: count(response.resigned),
            awaiting_logs: count(response.awaiting_logs),
            handover_age_ms: response.handover_age_ms.try_into().ok(),
            failed_dirs: count(response.failed_dirs.into()),
            offline: count(response.offline),
            shards: count(response.shards.into()),
            active_shards: response.active_shards.try_into().ok(),
            shard_loads: response
                .shard_loads
                .iter()
                .map(|it| (count(it.into()) + 5) / 10)
                .collect(),
            shard_moves: count(response.shard_moves),
            version: response.version.to_string(),
            commit: response.commit.to_string(),
            bucket_faults: response.bucket_faults.iter().map(BucketFault::of).collect(),
            tiers: response
                .tiers
                .iter()
                .map(|it| (it.topic.to_string(), TierBytes::of(&it)))
                .collect(),
            metadata_dir: response.metadata_dirs.first().map(|dir| DirProgress::of(&dir)),
            clock_ahead_ms: ahead(response.wall_ms),
            clock_jump_ms: count(response.clock_jump_ms),
            controllers: controllers.collect(),
            certificates: response.certificates.iter().map(certificate).collect(),
            examination: Examination::read(response),
            late_followers: (response.late_followers.iter())
                .map(|it| (it.broker_id, count(it.late_percent.into())))
                .collect(),
        })
    }
}

impl Admin {
    /// Asks each broker of `cluster` that is not fenced. An earlier release gives an error.
    pub fn healing(&mut self, cluster: &Cluster) -> Each<i32, Healing> {
        let mut all = Each::new();
        for broker in cluster.brokers.iter().filter(|broker| !broker.fenced) {
            // A broker that is cut off leaves itself out of Metadata.
            if self.known.broker(broker.id).is_none() {
                self.known.brokers.push(broker.clone());
            }
            let asks_controllers = all.values().all(Result::is_err);
            all.insert(broker.id, self.healing_of(broker.id, asks_controllers));
        }
        self.find_hanging(&mut all);
        all
    }

    /// Asks those brokers only for what they have counted, such as the bytes of their tiers. They look at no disk.
    pub fn counters(&mut self, cluster: &Cluster) -> Each<i32, Healing> {
        let ids = cluster.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id);
        ids.map(|id| (id, self.describe_health(id, &DescribeHealthRequest::default()))).collect()
    }

    /// The releases of the dedicated controllers, by id, as one broker hears them. One that is silent has none.
    pub fn controller_releases(&mut self, broker: i32) -> Result<BTreeMap<i32, Release>> {
        let mut request = DescribeHealthRequest::default();
        (request.damaged_max, request.asks_controllers) = (0, true);
        self.call_extension(To::Broker(broker), &request, |response| {
            check(response.error_code, None)?;
            let each = response.controllers.iter().map(|it| {
                (it.node_id, Release { version: it.version.into(), commit: it.commit.into() })
            });
            Ok(each.collect())
        })
    }

    /// The bytes that producers have sent to a broker and that consumers have got from it, since its start. `None` before 0.3.
    pub fn client_bytes(&mut self, broker: i32) -> Result<Option<[u64; 2]>> {
        let request = DescribeHealthRequest { damaged_max: 0, ..Default::default() };
        self.call_extension(To::Broker(broker), &request, |it| {
            check(it.error_code, None)?;
            Ok((it.produced_bytes >= 0).then(|| [it.produced_bytes, it.fetched_bytes].map(count)))
        })
    }

    /// The shard that owns each partition of a topic on its leader, by the partition's index. A leader that does not
    /// tell has none: it is an earlier release, or the user may not describe the cluster.
    pub fn leading_shards(&mut self, topic: &Topic) -> BTreeMap<i32, u32> {
        let (mut request, mut shards) = (DescribeHealthRequest::default(), BTreeMap::new());
        (request.damaged_max, request.placed_topic) =
            (0, TopicId::parse(&topic.id).unwrap_or(TopicId::ZERO));
        for leader in BTreeSet::from_iter(topic.partitions.iter().filter_map(|it| it.leader)) {
            let owners = self.call_extension(To::Broker(leader), &request, |it| {
                Ok(Vec::from_iter(it.owners.iter()))
            });
            let all = topic.partitions.iter().zip(owners.unwrap_or_default());
            let led = all.filter(|(partition, _)| partition.leader == Some(leader));
            shards.extend(
                led.filter_map(|(it, shard)| Some((it.partition, u32::try_from(shard).ok()?))),
            );
        }
        shards
    }

    pub(super) fn healing_of(&mut self, id: i32, asks_controllers: bool) -> Result<Healing> {
        let mut request = DescribeHealthRequest::default();
        (request.asks_controllers, request.examines) = (asks_controllers, true);
        self.describe_health(id, &request)
    }

    fn describe_health(&mut self, id: i32, request: &DescribeHealthRequest<'_>) -> Result<Healing> {
        // The API came with that feature, and the release before closes the connection.
        if !self.features(To::Broker(id))?.iter().any(|feature| feature.name == TIER_VERSION) {
            let why = "this broker tells no troubles: it is an older release, or not Ringbolt";
            return Err(Error::Refused(ErrorCode::UnsupportedVersion, why.into()));
        }
        self.call_extension(To::Broker(id), request, |response| {
            Healing::read(&response, config::units::now())
        })
    }

    /// Begins a scrub in each log directory of a broker that has none running.
    pub fn start_scrub(&mut self, id: i32) -> Result<()> {
        let request = StartScrubRequest::default();
        self.call_extension(To::Broker(id), &request, |response| check(response.error_code, None))
    }
}
