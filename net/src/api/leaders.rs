//! The current leader, which Produce and Fetch return to a client that asked the wrong broker
//! (KIP-951). The client can then retry without Metadata. Kafka's `KafkaApis.getCurrentLeader`.

use std::collections::BTreeSet;

use coordinator::image::Image;
use engine::ids::{BrokerId, TopicPartition};
use wire::ErrorCode;
use wire::produce::{LeaderIdAndEpoch, NodeEndpoint};

use super::admin;

/// The leaders that a response names, with their endpoints.
pub(crate) struct Leaders<'i> {
    image: &'i Image,
    /// The client's listener.
    listener: &'i str,
    named: BTreeSet<BrokerId>,
    /// The broker that answers.
    me: Option<BrokerId>,
}

impl<'i> Leaders<'i> {
    /// An empty set for a client of `listener`.
    pub(crate) fn new(image: &'i Image, listener: &'i str) -> Leaders<'i> {
        Leaders { image, listener, named: BTreeSet::new(), me: None }
    }

    /// The same for the responses of this broker. If it has resigned, its image still names itself. A client that is
    /// told so would ask it again for ever, and never for Metadata.
    pub(super) fn told_by(self, me: BrokerId) -> Leaders<'i> {
        Leaders { me: Some(me), ..self }
    }

    /// The leader and leader epoch of a partition that was refused with `error`. Names no leader if
    /// the error is not about leadership.
    pub(crate) fn of(&mut self, error: ErrorCode, id: Option<TopicPartition>) -> LeaderIdAndEpoch {
        if !matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch) {
            return LeaderIdAndEpoch::default();
        }
        let known = id.and_then(|id| self.image.partition(id.topic, id.partition));
        let Some((leader, known)) = known.and_then(|known| Some((known.leader?, known))) else {
            return LeaderIdAndEpoch::default();
        };
        if error == ErrorCode::NotLeaderOrFollower && Some(leader) == self.me {
            return LeaderIdAndEpoch::default();
        }
        self.named.insert(leader);
        LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: known.leader_epoch.0 }
    }

    /// The endpoints of the named leaders that clients of the listener can reach.
    pub(crate) fn endpoints(&self) -> Vec<NodeEndpoint<'i>> {
        let endpoint = |id: &BrokerId| {
            let broker = self.image.broker(*id).filter(|broker| !broker.fenced)?;
            let endpoint = admin::endpoint(broker, self.listener)?;
            Some(NodeEndpoint {
                node_id: id.0,
                host: endpoint.host.as_str().into(),
                port: endpoint.port.into(),
                rack: broker.rack.as_deref().map(Into::into),
            })
        };
        self.named.iter().filter_map(endpoint).collect()
    }
}
