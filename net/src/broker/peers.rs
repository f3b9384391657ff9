//! Requests between brokers, other than replication. Each request has a connection to itself while
//! it runs. Idle connections are kept for reuse: each closed one blocks a port for a minute, and
//! bursts of requests would use up the ports.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::BrokerId;
use engine::time::Instant;
use engine::wait::Semaphore;
use wire::Request;

use crate::broker::context::ShardContext;
use crate::broker::deadline::in_time;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError, ResponseFrame};

/// Idle connections to one broker that are kept however long they are not used.
const KEPT_MAX: usize = 4;
/// How long the others are kept.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Most requests of one shard to one broker at a time. Clients cause them, and each takes a descriptor
/// on both brokers.
const CALLS_MAX: u64 = 128;

/// Connections with the time of their last use, the oldest first.
type Idle<E> = Vec<(Link<E>, Instant)>;

/// The idle connections of one shard to other brokers.
pub(crate) struct Peers<E: NetEnv> {
    idle: RefCell<BTreeMap<BrokerId, Idle<E>>>,
    calls: RefCell<BTreeMap<BrokerId, Semaphore>>,
}

impl<E: NetEnv> Default for Peers<E> {
    fn default() -> Peers<E> {
        Peers { idle: RefCell::default(), calls: RefCell::default() }
    }
}

impl<E: NetEnv> Peers<E> {
    /// Sends a request to the inter-broker listener of `to`, and waits for at most `within` each for
    /// its turn, a connection and the response. Also
    /// returns [`LinkError::Closed`] if the broker is not known to be up.
    pub(crate) async fn call<'q, R: Request<'q>>(
        &self,
        cx: &ShardContext<E>,
        to: BrokerId,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<ResponseFrame, LinkError> {
        let calls =
            self.calls.borrow_mut().entry(to).or_insert_with(|| Semaphore::new(CALLS_MAX)).clone();
        let until = cx.env().now().after(within);
        let _turn = in_time(cx, Some(until), calls.take()).await.ok_or(LinkError::Closed)?;
        let mut link = match self.idle(to).await {
            Some(link) => link,
            None => {
                let address = cx.peer_address(to).ok_or(LinkError::Closed)?;
                Link::connect(cx.env(), &cx.options().security.to_brokers(), &address, within)
                    .await?
            }
        };
        let answer = link.call(request, version, within).await?;
        self.idle.borrow_mut().entry(to).or_default().push((link, cx.env().now()));
        Ok(answer)
    }

    /// Closes the connections that a past burst has left.
    pub(crate) fn close_idle(&self, now: Instant) {
        for links in self.idle.borrow_mut().values_mut() {
            let old = links.partition_point(|(_, used)| now.since(*used) > IDLE_MAX);
            links.drain(..old.min(links.len().saturating_sub(KEPT_MAX)));
        }
    }

    /// An idle connection that is still open.
    async fn idle(&self, to: BrokerId) -> Option<Link<E>> {
        loop {
            let (link, _) = self.idle.borrow_mut().get_mut(&to)?.pop()?;
            if link.is_quiet().await {
                return Some(link);
            }
        }
    }
}
