//! The partitions, replicas and `min.insync.replicas` of a topic whose creator names none.
//!
//! A value in the controller's file counts first. Once [`DEFAULTS_VERSION`] is finalized, the brokers' files count next, and then the
//! size of the cluster. Brokers tell the values in their files with their registrations.

use engine::ids::BrokerId;

use crate::cluster::features::{
    DEFAULT_MIN_INSYNC, DEFAULT_PARTITIONS, DEFAULT_REPLICAS, DEFAULTS_VERSION, OFFSETS_REPLICAS,
};
use crate::cluster::{Broker, Cluster};
use crate::config::Config;

/// The replicas of a topic in a cluster that has enough brokers for them.
pub const USUAL_REPLICAS: i16 = 3;

/// The defaults of topics in a cluster, for a node with this configuration.
#[derive(Clone, Copy)]
pub struct Defaults<'a> {
    cluster: &'a Cluster,
    config: &'a Config,
}

impl<'a> Defaults<'a> {
    /// The defaults in `cluster`.
    pub fn of(cluster: &'a Cluster, config: &'a Config) -> Defaults<'a> {
        Defaults { cluster, config }
    }

    /// Whether the cluster has finalized [`DEFAULTS_VERSION`].
    pub fn are_finalized(&self) -> bool {
        self.cluster.feature(DEFAULTS_VERSION) > 0
    }

    /// The partitions of a new topic.
    pub fn partitions(&self) -> i32 {
        let own = self.config.num_partitions;
        if self.config.explicit.num_partitions || !self.are_finalized() {
            return own;
        }
        own.max(self.highest_of_brokers(DEFAULT_PARTITIONS, 1).into())
    }

    /// The replicas of a new topic. While the cluster starts, that may be more than can be placed.
    pub fn replicas(&self) -> i16 {
        if self.config.explicit.default_replication_factor || !self.are_finalized() {
            return self.config.default_replication_factor;
        }
        let by_size =
            if self.expects_three_brokers() { USUAL_REPLICAS } else { self.replicas_that_fit() };
        self.highest_of_brokers(DEFAULT_REPLICAS, by_size)
    }

    /// One replica for each registered broker, up to [`USUAL_REPLICAS`].
    pub fn replicas_that_fit(&self) -> i16 {
        self.cluster.broker_count().clamp(1, USUAL_REPLICAS as usize) as i16
    }

    /// The in-sync replicas that a commit needs, unless the topic or the cluster has a setting for it. No leader
    /// goes by a lower value, so the replicas that are eligible under this one have all committed records.
    pub(super) fn min_insync_replicas(&self) -> u32 {
        let own = self.config.min_insync_replicas;
        if own > 1 || !self.are_finalized() {
            return own;
        }
        let lowest = self.cluster.brokers().try_fold(None, |lowest: Option<i16>, broker| {
            let value = value_of(broker, DEFAULT_MIN_INSYNC)?;
            Some(Some(lowest.map_or(value, |it| it.min(value))))
        });
        lowest.flatten().map_or(own, |it| it.max(1) as u32)
    }

    /// Whether no file sets `min.insync.replicas`, so that acks=all needs two of three or more replicas.
    pub(super) fn need_two_copies(&self) -> bool {
        self.are_finalized()
            && !self.config.explicit.min_insync_replicas
            && self.cluster.brokers().all(|it| value_of(it, DEFAULT_MIN_INSYNC).is_none())
    }

    /// The `min.insync.replicas` of this controller's file, if brokers have to know it. A value of 1 only matters to a
    /// broker that has none.
    pub(super) fn min_insync_to_publish(&self) -> Option<u32> {
        let own = self.config.min_insync_replicas;
        let is_dedicated = self.config.own_clock;
        let is_unknown_to_some =
            || self.cluster.brokers().any(|it| value_of(it, DEFAULT_MIN_INSYNC).is_none());
        let matters = own > 1
            || self.config.explicit.min_insync_replicas
                && is_dedicated
                && self.are_finalized()
                && is_unknown_to_some();
        matters.then_some(own)
    }

    /// Voters that can be given replicas before they register. They are taken for brokers that are still starting if
    /// most voters are brokers, and the cluster lacks its third broker.
    pub(super) fn starting_brokers(&self) -> Vec<BrokerId> {
        let is_short = self.cluster.broker_count() < USUAL_REPLICAS as usize;
        if !(is_short && self.are_finalized() && self.expects_three_brokers()) {
            return Vec::new();
        }
        let voters = &self.config.voters;
        let absent =
            Vec::from_iter(voters.iter().copied().filter(|id| self.cluster.broker(*id).is_none()));
        if absent.len() * 2 < voters.len() { absent } else { Vec::new() }
    }

    /// Whether the cluster is meant to have three brokers or more. It is not if its only broker is its only voter,
    /// or if a broker has lowered `offsets.topic.replication.factor`, without which a smaller cluster has no groups.
    fn expects_three_brokers(&self) -> bool {
        let voters = &self.config.voters;
        let is_single_node =
            self.cluster.brokers().map(|it| it.id).eq(voters.iter().copied()) && voters.len() == 1;
        let is_declared_small = self
            .cluster
            .brokers()
            .any(|it| value_of(it, OFFSETS_REPLICAS).is_some_and(|count| count < USUAL_REPLICAS));
        !voters.is_empty() && !is_single_node && !is_declared_small
    }

    /// The highest value of the brokers. One that has none counts with `unset`, so a single file lowers nothing.
    fn highest_of_brokers(&self, name: &str, unset: i16) -> i16 {
        let values = self.cluster.brokers().map(|it| value_of(it, name).unwrap_or(unset));
        values.max().unwrap_or(unset).max(1)
    }
}

/// The value that a broker has listed under `name`.
fn value_of(broker: &Broker, name: &str) -> Option<i16> {
    broker.features.get(name).map(|range| range.max)
}
