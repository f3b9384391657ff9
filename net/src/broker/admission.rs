//! Decides whether work may begin, and when. Nothing here knows a shard or a partition.
//!
//! * `queues` let few costly requests run at once.
//! * `grants` divide the bytes of a Fetch among its partitions.
//! * `usage` meters the quotas, and `shard_usage` collects the charges of one shard.
//! * [`Pools`] bound the connections, producers and coordinator state of the whole broker.
//! * `fetch_session` keeps the table of incremental fetch sessions within its size, and [`share_session`] that of share groups.

use std::net::IpAddr;
use std::sync::Mutex;

use engine::time::Instant;

use crate::limits::Tenant;
use crate::limits::pool::{Charge, CountedPool, Pool};
use crate::limits::sizing::Sizing;
use crate::transport::budget::LongRequests;

pub(crate) mod fetch_session;
pub(crate) mod grants;
pub(crate) mod queues;
pub(crate) mod replica_rates;
pub(crate) mod shard_usage;
pub mod share_session;
pub(crate) mod usage;

/// The pools that all shards share.
#[derive(Debug)]
pub struct Pools {
    /// The connections of the clients' listeners, by host.
    pub clients: Pool<Tenant>,
    /// Those of the inter-broker listener. A full broker must still replicate.
    pub peers: Pool<Tenant>,
    /// The clients' connections by address. Only the shares count.
    addresses: Pool<IpAddr>,
    /// Idempotent producers, counted by shard.
    pub producers: CountedPool<Tenant>,
    /// The bytes of groups and transactions, counted as one part.
    pub coordinators: CountedPool<Tenant>,
    /// When those may be counted again.
    pub coordinators_count_at: Mutex<Instant>,
    pub(crate) long_requests: LongRequests,
}

/// A connection counts until this is dropped.
#[derive(Debug)]
pub struct Counted {
    _of_host: Charge,
    _of_address: Option<Charge>,
}

impl Pools {
    /// Empty pools of these sizes.
    pub fn new(sizing: &Sizing) -> Pools {
        Pools {
            clients: Pool::new(sizing.connections_default),
            peers: Pool::new(sizing.connections_default),
            addresses: Pool::new(0),
            producers: CountedPool::new(sizing.producers, sizing.shards),
            coordinators: CountedPool::new(sizing.coordinator_bytes, 1),
            coordinators_count_at: Mutex::default(),
            long_requests: LongRequests::new(sizing.long_requests_bytes()),
        }
    }

    /// The number of an address's connections to the clients' listeners.
    pub fn connections_of(&self, address: IpAddr) -> usize {
        self.addresses.share(address.to_canonical()).held()
    }

    /// Whether a client from this address may connect now.
    pub fn has_room_for(&self, from: IpAddr) -> bool {
        self.clients.share(Tenant::of_host(from)).left() > 0
    }

    /// Counts a client's connection.
    pub fn connect_client(&self, from: IpAddr) -> Counted {
        Counted {
            _of_host: self.clients.share(Tenant::of_host(from)).charge(1),
            _of_address: Some(self.addresses.share(from.to_canonical()).charge(1)),
        }
    }

    /// Counts a connection to the inter-broker listener, if there is room for it.
    pub fn connect_peer(&self, from: IpAddr) -> Option<Counted> {
        let share = self.peers.share(Tenant::of_host(from));
        (share.left() > 0).then(|| Counted { _of_host: share.charge(1), _of_address: None })
    }
}
