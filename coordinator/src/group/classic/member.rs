//! A member of a classic group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::subscription::Topics;
use crate::group::consumer::convert::ClassicConsumer;
use crate::group::records::MemberValue;
use crate::group::request::{Join, Protocol};
use crate::machine::Token;

/// A member.
pub(crate) struct Member {
    /// Its `group.instance.id`: it is static.
    pub instance: Option<String>,
    /// The client's id.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// How long it may take to rejoin, in milliseconds; as the client says, so perhaps negative.
    pub rebalance_ms: i32,
    /// How long it may be silent, in milliseconds; within the broker's bounds when it joined.
    pub session_ms: i32,
    /// The protocols that it offers.
    offer: Offer,
    /// Its assignment from the leader.
    pub assignment: Arc<[u8]>,
    /// It waits for the next generation.
    pub join: Option<Token>,
    /// It waits for its assignment.
    pub sync: Option<Token>,
    /// It has never been in a generation, and so cannot send heartbeats.
    pub is_new: bool,
}

/// The protocols that a member offers, and facts about them that are read once.
struct Offer {
    /// The protocols, best first.
    protocols: Vec<Protocol>,
    /// The topics that it names in each protocol; `None` where these cannot be read.
    topics: Vec<Option<Topics>>,
    /// Bytes of the protocols.
    bytes: usize,
}

impl Offer {
    fn new(protocols: Vec<Protocol>) -> Offer {
        let topics = protocols.iter().map(|own| Topics::read(&own.metadata).ok()).collect();
        Offer { topics, bytes: bytes(&protocols), protocols }
    }
}

/// Bytes of the protocols that a member offers: their names and metadata.
pub(crate) fn bytes(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum()
}

/// The session timeout of a member that asks for `millis`.
pub(crate) fn session(millis: i32) -> Duration {
    Duration::from_millis(millis.max(0).unsigned_abs().into())
}

impl Member {
    /// The member that joins.
    pub(crate) fn new(join: Join, from: Token) -> Member {
        Member {
            instance: join.instance,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_ms: join.rebalance_ms,
            session_ms: join.session_ms,
            offer: Offer::new(join.protocols),
            assignment: Arc::default(),
            join: Some(from),
            sync: None,
            is_new: true,
        }
    }

    /// A member loaded from its record, in a group that agreed on `protocol`.
    pub(crate) fn from_value(value: &MemberValue, protocol: String) -> Member {
        let protocol = Protocol { name: protocol, metadata: value.subscription.to_vec() };
        Member {
            instance: value.instance.clone(),
            client_id: value.client_id.clone(),
            client_host: value.client_host.clone(),
            rebalance_ms: value.rebalance_ms,
            session_ms: value.session_ms,
            offer: Offer::new(vec![protocol]),
            assignment: value.assignment.clone(),
            join: None,
            sync: None,
            is_new: false,
        }
    }

    /// A member as it was in a consumer group: it waits for nothing.
    pub(crate) fn from_consumer(one: ClassicConsumer) -> Member {
        let protocol =
            |(name, metadata): (String, Arc<[u8]>)| Protocol { name, metadata: metadata.to_vec() };
        Member {
            instance: one.instance,
            client_id: one.client_id,
            client_host: one.client_host,
            rebalance_ms: one.rebalance_ms,
            session_ms: one.session_ms,
            offer: Offer::new(one.protocols.into_iter().map(protocol).collect()),
            assignment: one.assignment,
            join: None,
            sync: None,
            is_new: false,
        }
    }

    /// The member rejoins, possibly with new metadata. Only for [`super::members::Members`], which
    /// counts the offered protocols.
    pub(super) fn renew(&mut self, join: Join, from: Token) {
        self.offer = Offer::new(join.protocols);
        self.rebalance_ms = join.rebalance_ms;
        self.session_ms = join.session_ms;
        self.join = Some(from);
    }

    /// The protocols that it supports, best first, with its metadata for each.
    pub(crate) fn protocols(&self) -> &[Protocol] {
        &self.offer.protocols
    }

    /// The names of its protocols, each once.
    pub(crate) fn can_do(&self) -> BTreeSet<&str> {
        self.protocols().iter().map(|own| own.name.as_str()).collect()
    }

    /// The topics that it names in `protocol`; `None` if these cannot be read.
    pub(crate) fn topics(&self, protocol: &str) -> Option<Topics> {
        self.offer.topics[self.protocols().iter().position(|own| own.name == protocol)?]
    }

    /// Bytes of the protocols that it offers.
    pub(crate) fn bytes(&self) -> usize {
        self.offer.bytes
    }

    /// Its metadata for `protocol`; empty if it does not support that protocol.
    pub(crate) fn metadata(&self, protocol: Option<&str>) -> &[u8] {
        let own = self.protocols().iter().find(|own| Some(own.name.as_str()) == protocol);
        own.map_or(&[], |own| &own.metadata)
    }

    /// How long it may be silent.
    pub(crate) fn session(&self) -> Duration {
        session(self.session_ms)
    }

    /// Whether it needs no heartbeats because it waits for a response. A new member, which could
    /// never send any, is not excused.
    pub(crate) fn is_excused(&self) -> bool {
        !self.is_new && (self.join.is_some() || self.sync.is_some())
    }
}
