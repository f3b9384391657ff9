//! The figures that a shard works out only when it is asked, because they take a look at each partition.

use std::collections::BTreeMap;

use coordinator::quorum::Status;
use engine::ids::{BrokerId, TopicId};

pub use crate::top::Traffic;

/// One shard's figures.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The number of the shard.
    pub shard: usize,
    /// Its open replicas.
    pub replicas: u64,
    /// Its replicas that cannot be opened.
    pub offline: u64,
    /// Partitions that it leads, and that refuse acks=all for too few replicas in sync.
    pub under_min_isr: u64,
    /// Transactions in the partitions that it leads, which have outlasted every timeout.
    pub late_transactions: u64,
    /// Its topics, in the order of their ids: the bytes stored, and the traffic.
    pub topics: Vec<(TopicId, u64, Traffic)>,
    /// For each follower, the records that it has not confirmed, over the partitions that this shard leads.
    /// A follower that has not fetched in this leader epoch has no known lag.
    pub follower_lag: BTreeMap<BrokerId, u64>,
    /// On shard 0 of a controller: the quorum.
    pub quorum: Option<Status>,
}
