//! Tells clients from brokers on the inter-broker listener, which Kafka's usual set-ups give to both.
//!
//! A connection there begins as a broker's, and its first request settles its role. A broker names itself
//! and knows the versions; a client asks for them first. The name alone grants nothing: the authorizer
//! still demands `ClusterAction`.

use wire::api_versions::ApiVersionsRequest;
use wire::{Message, Reader, RequestHeader};

use super::accept::admit_on_peer_listener;
use super::authentication::Authentication;
use super::{Connection, End};
use crate::api::context::Role;
use crate::env::NetEnv;
use crate::transport::link::CLIENT_ID;

impl<E: NetEnv> Connection<E> {
    /// Gives a client on the inter-broker listener the quotas and limits of any other.
    pub(super) async fn settle_role(
        &self,
        authentication: &mut Authentication,
        frame: &[u8],
    ) -> Result<(), End> {
        let is_unsettled =
            self.started.value() == 0 && authentication.client().listener.role == Role::Replica;
        if !is_unsettled || is_from_broker(frame) {
            return Ok(());
        }
        authentication.demote();
        self.identify(authentication.client());
        let (env, peer) = (self.shard.env(), authentication.client().peer);
        let delay = admit_on_peer_listener(&self.shard, peer, &self.counted).ok_or(End::Closed)?;
        if !delay.is_zero() {
            env.sleep_until(env.now().after(delay)).await;
        }
        Ok(())
    }
}

fn is_from_broker(frame: &[u8]) -> bool {
    RequestHeader::decode_from_peer(&mut Reader::of_request(frame)).is_ok_and(|header| {
        header.client_id == Some(CLIENT_ID) && header.api.key != ApiVersionsRequest::KEY
    })
}
