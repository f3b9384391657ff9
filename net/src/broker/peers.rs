//! Requests between brokers, other than replication. Each request has a connection to itself while
//! it runs. A few idle connections are kept for reuse.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::BrokerId;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError, ResponseFrame};
use crate::wire::Request;

/// Idle connections to one broker that are kept.
const IDLE_MAX: usize = 4;

/// The idle connections of one shard to other brokers.
pub struct Peers<E: NetEnv>(RefCell<BTreeMap<BrokerId, Vec<Link<E>>>>);

impl<E: NetEnv> Default for Peers<E> {
    fn default() -> Peers<E> {
        Peers(RefCell::default())
    }
}

impl<E: NetEnv> Peers<E> {
    /// Sends a request to the inter-broker listener of `to`, and waits for at most `within`. Also
    /// returns [`LinkError::Closed`] if the broker is not known to be up.
    pub async fn call<'q, R: Request<'q>>(
        &self,
        shard: &Shard<E>,
        to: BrokerId,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<ResponseFrame, LinkError> {
        let mut link = match self.idle(to).await {
            Some(link) => link,
            None => {
                let address = shard.peer_address(to).ok_or(LinkError::Closed)?;
                Link::connect(shard.env(), &shard.options().security.to_brokers(), &address, within)
                    .await?
            }
        };
        let answer = link.call(request, version, within).await?;
        let mut idle = self.0.borrow_mut();
        let links = idle.entry(to).or_default();
        if links.len() < IDLE_MAX {
            links.push(link);
        }
        Ok(answer)
    }

    /// An idle connection that is still open.
    async fn idle(&self, to: BrokerId) -> Option<Link<E>> {
        loop {
            let link = self.0.borrow_mut().get_mut(&to)?.pop()?;
            if link.is_quiet().await {
                return Some(link);
            }
        }
    }
}
