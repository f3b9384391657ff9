//! Brokers, the controller quorum, and feature levels.

use serde::Serialize;
use wire::api_versions::ApiVersionsRequest;
use wire::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use wire::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, RequestPartition, RequestTopic,
};
use wire::update_features::UpdateFeaturesRequest;

use super::{Admin, Each, Error, Result, To, check, target};

/// Longest wait for a sign of the active controller, in milliseconds.
const PROBE_MS_MAX: i32 = 3_000;

/// A cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cluster {
    /// Its `cluster.id`.
    pub id: String,
    /// The broker that takes requests for the controller. [`Quorum`] names the real one.
    pub controller: Option<i32>,
    /// Its registered brokers, by id.
    pub brokers: Vec<Broker>,
}

/// A registered broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Broker {
    /// Its `node.id`.
    pub id: i32,
    /// Its advertised `host:port`.
    pub address: String,
    /// Its `broker.rack`.
    pub rack: Option<String>,
    /// Whether the controller counts it as down (KIP-1073).
    pub fenced: bool,
}

/// The controller quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Quorum {
    /// The active controller; `None`: there is none.
    pub leader: Option<i32>,
    /// Its epoch; -1: unknown.
    pub epoch: i32,
    /// The voters. The list is empty if no broker knows them.
    pub voters: Vec<Voter>,
}

/// A controller with a vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Voter {
    /// Its `node.id`.
    pub id: i32,
    /// The committed records that it lacks, if known.
    pub lag: Option<i64>,
    /// Milliseconds since the leader heard of it, if known.
    pub silent_ms: Option<i64>,
}

/// A feature (KIP-584).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Feature {
    /// Its name.
    pub name: String,
    /// The finalized level; 0: disabled.
    pub level: i16,
    /// The lowest level that the asked broker supports.
    pub min: i16,
    /// The highest one.
    pub max: i16,
}

impl Cluster {
    /// The broker with this id.
    pub fn broker(&self, id: i32) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.id == id)
    }

    #[doc(hidden)]
    pub fn read_brokers(response: &DescribeClusterResponse<'_>) -> Vec<Broker> {
        Vec::from_iter(response.brokers.iter().map(|it| Broker {
            id: it.broker_id,
            address: target::address(&it.host, it.port),
            rack: it.rack.map(String::from),
            fenced: it.is_fenced,
        }))
    }
}

impl Quorum {
    #[doc(hidden)]
    pub fn read(response: &DescribeQuorumResponse<'_>) -> Result<Quorum> {
        check(response.error_code, response.error_message.as_deref())?;
        let log = response.topics.first().and_then(|topic| topic.partitions.first());
        let log = log.ok_or_else(Error::left_out)?;
        let now = log.current_voters.iter().map(|it| it.last_fetch_timestamp).max().unwrap_or(0);
        let behind = |ahead: i64, at: i64| (at >= 0).then(|| ahead.max(at) - at);
        let voters = log.current_voters.iter().map(|it| Voter {
            id: it.replica_id,
            lag: behind(log.high_watermark, it.log_end_offset),
            silent_ms: behind(now, it.last_fetch_timestamp),
        });
        let leader = Some(log.leader_id).filter(|id| *id >= 0);
        Ok(Quorum { leader, epoch: log.leader_epoch, voters: voters.collect() })
    }
}

impl Admin {
    /// The cluster. Kafka lists fenced brokers from 4.0 on.
    pub fn cluster(&mut self) -> Result<Cluster> {
        self.metadata(Some(&[]))?;
        let mut cluster = self.known.clone();
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        let described = self.call_once(To::Any, &request, |response| {
            check(response.error_code, None)?;
            Ok(Cluster::read_brokers(&response))
        });
        cluster.brokers = described.unwrap_or(cluster.brokers);
        cluster.brokers.sort_by_key(|broker| broker.id);
        Ok(cluster)
    }

    /// Asks each broker that is not fenced.
    pub fn each_broker<T>(
        &mut self,
        mut ask: impl FnMut(&mut Admin, i32) -> Result<T>,
    ) -> Result<Each<i32, T>> {
        self.metadata(Some(&[]))?;
        let ids = Vec::from_iter(self.known.brokers.iter().map(|broker| broker.id));
        Ok(ids.into_iter().map(|id| (id, ask(self, id))).collect())
    }

    /// The quorum as one node sees it. The node may name a leader that is gone.
    pub fn quorum_at(&mut self, to: To) -> Result<Quorum> {
        let partitions = vec![RequestPartition { partition_index: 0 }].into();
        let topics = vec![RequestTopic { topic_name: "__cluster_metadata", partitions }].into();
        self.call_once(to, &DescribeQuorumRequest { topics }, |response| Quorum::read(&response))
    }

    /// The controller quorum (KIP-836). Without an active controller, this takes up to 3 s.
    pub fn quorum(&mut self) -> Result<Quorum> {
        let mut quorum = self.quorum_at(To::Controller)?;
        // A leader without a majority may not know it yet. An empty dry run has to get through.
        let heard = quorum
            .voters
            .iter()
            .filter(|it| it.silent_ms.is_some_and(|ms| ms <= PROBE_MS_MAX.into()));
        if quorum.leader.is_some() && heard.count() * 2 <= quorum.voters.len() {
            let timeout_ms = self.timeout_ms().min(PROBE_MS_MAX);
            let probe =
                UpdateFeaturesRequest { timeout_ms, validate_only: true, ..Default::default() };
            // A broker may wait for the controller for longer than this client waits for the broker.
            let is_lost = match self.call_once(To::Any, &probe, |it| Ok(it.error_code)) {
                Ok(code) => code.is_retriable(),
                Err(error) => matches!(error, Error::NoBroker(_)),
            };
            if is_lost {
                quorum.leader = None;
            }
        }
        Ok(quorum)
    }

    /// The features that one broker supports, with the cluster's levels.
    pub fn features(&mut self, of: To) -> Result<Vec<Feature>> {
        let request = ApiVersionsRequest {
            client_software_name: "ringbolt-client",
            client_software_version: env!("CARGO_PKG_VERSION"),
            ..Default::default()
        };
        self.call_once(of, &request, |response| {
            check(response.error_code, None)?;
            Ok(Vec::from_iter(response.supported_features.iter().map(|it| {
                let finalized = response.finalized_features.iter().find(|one| one.name == it.name);
                let level = finalized.map_or(0, |one| one.max_version_level);
                Feature { name: it.name.into(), level, min: it.min_version, max: it.max_version }
            })))
        })
    }
}
