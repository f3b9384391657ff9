//! A voter notices a dead process long before its session ends. Firewalls and proxies imitate each single sign of a death,
//! so it takes all three:
//!
//! 1. The node's newest [lifeline](super::lifelines) was closed in good order.
//! 2. Its port refuses connections. For a broker that counts only at an address that this voter has reached in the same
//!    session. Each voter keeps those addresses, because the broker may die together with the active controller.
//! 3. No heartbeat and no new lifeline arrives within a short grace period.
//!
//! A proxy that dies before a live broker gives all three. That broker knows it, and stops making promises that its
//! successor could break ([`super::isolation`]). Timeouts remain for a node that is silent.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::Broker;
use coordinator::controller::HealingMutant;
use coordinator::metadata::Metadata;
use engine::env::Queue;
use engine::ids::{BrokerEpoch, BrokerId, Offset};
use engine::mutants::is_active;
use engine::time::Instant;
use futures_lite::future;

use crate::broker::options::Options;
use crate::env::{NetEnv, Stream};
use crate::transport::dial::connect_any;

/// How long a connection may take to be made. One that is made must stay open for as long: the kernel accepts
/// connections until it has closed all files of a killed process.
const PATIENCE: Duration = Duration::from_secs(1);
/// Most connections of one check, and most attempts to reach a new broker.
const DIALS_MAX: u32 = 4;
/// How often the controller is told of a death until it has fenced the broker.
const REPEAT: Duration = Duration::from_millis(100);
/// The grace period is this part of a session, and no longer than that time.
const GRACES_PER_SESSION: u32 = 16;
const GRACE_MAX: Duration = Duration::from_millis(250);

/// The watch of one voter.
pub(super) struct Deaths<E: NetEnv> {
    env: E,
    metadata: Metadata<E>,
    /// The listener that brokers use among each other, if this node knows its name.
    peer_listener: Option<String>,
    session: Duration,
    /// The session of each broker, with the address at which it was reached.
    reached: RefCell<BTreeMap<BrokerId, (BrokerEpoch, Option<SocketAddr>)>>,
    lifelines: RefCell<BTreeMap<BrokerId, Lifeline>>,
}

/// The newest lifeline of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifeline {
    /// With the number of its connection.
    Open(u64),
    /// The node has closed it at that time, and nothing was heard of it since.
    Closed(Instant),
}

impl<E: NetEnv> Deaths<E> {
    /// Begins to follow the brokers, until the metadata is closed.
    pub(super) fn begin(env: &E, metadata: &Metadata<E>, options: &Options) -> Rc<Deaths<E>> {
        let deaths = Rc::new(Deaths {
            env: env.clone(),
            metadata: metadata.clone(),
            peer_listener: options.broker.cluster.as_ref().map(|it| it.peer_listener.clone()),
            session: options.broker.topics.session_timeout.unwrap_or(PATIENCE),
            reached: RefCell::default(),
            lifelines: RefCell::default(),
        });
        deaths.env.spawn(Queue::Replication, deaths.clone().follow());
        deaths
    }

    /// A node has named a connection as its lifeline.
    pub(super) fn on_lifeline(&self, node: BrokerId, connection: u64) {
        self.lifelines.borrow_mut().insert(node, Lifeline::Open(connection));
    }

    /// A broker's heartbeat has arrived.
    pub(super) fn on_heartbeat(&self, broker: BrokerId) {
        let mut lifelines = self.lifelines.borrow_mut();
        if matches!(lifelines.get(&broker), Some(Lifeline::Closed(_))) {
            lifelines.remove(&broker);
        }
    }

    /// A lifeline has ended: by the node's own close, or in any other way.
    pub(super) fn on_ended(self: &Rc<Self>, node: BrokerId, connection: u64, is_closed: bool) {
        if self.lifelines.borrow().get(&node) != Some(&Lifeline::Open(connection)) {
            return;
        }
        self.lifelines.borrow_mut().remove(&node);
        let is_sign = is_closed || is_active(HealingMutant::ResetIsDeath);
        if !is_sign || is_active(HealingMutant::DeathGoesUnnoticed) {
            return;
        }
        let (deaths, at) = (self.clone(), self.env.now());
        self.lifelines.borrow_mut().insert(node, Lifeline::Closed(at));
        self.env.spawn(Queue::Replication, async move {
            future::zip(deaths.check_broker(node, at), deaths.check_leader(node, at)).await;
            deaths
                .lifelines
                .borrow_mut()
                .retain(|id, it| (*id, *it) != (node, Lifeline::Closed(at)));
        });
    }

    /// Whether nothing was heard of a node since it closed its lifeline `at` that time. After a session, timeouts decide.
    fn is_suspect(&self, node: BrokerId, at: Instant) -> bool {
        self.lifelines.borrow().get(&node) == Some(&Lifeline::Closed(at))
            && self.env.now().since(at) < self.session
    }

    async fn follow(self: Rc<Self>) {
        let (me, mut next) = (self.metadata.status().me, Offset::ZERO);
        while let Ok(image) = self.metadata.at_least(next).await {
            next = image.offset().plus(1);
            self.reached.borrow_mut().retain(|id, (epoch, _)| {
                image.broker(*id).is_some_and(|it| it.epoch == *epoch && !it.fenced)
            });
            for broker in image.brokers().filter(|it| !it.fenced && it.id != me) {
                if !self.reached.borrow().contains_key(&broker.id) {
                    self.reached.borrow_mut().insert(broker.id, (broker.epoch, None));
                    self.env.spawn(Queue::Background, self.clone().reach(Broker::clone(broker)));
                }
            }
        }
    }

    /// Finds an address of a broker that accepts this node's connections.
    async fn reach(self: Rc<Self>, mut broker: Broker) {
        broker.endpoints.sort_by_key(|it| Some(&it.listener) != self.peer_listener.as_ref());
        for _ in 0..DIALS_MAX {
            for endpoint in &broker.endpoints {
                let address = match endpoint.host.contains(':') {
                    true => format!("[{}]:{}", endpoint.host, endpoint.port),
                    false => format!("{}:{}", endpoint.host, endpoint.port),
                };
                let Ok(addresses) = self.env.resolve_all(&address).await else { continue };
                if let Ok(stream) = self.in_time(connect_any(&self.env, &addresses)).await {
                    let mut reached = self.reached.borrow_mut();
                    let known = reached.get_mut(&broker.id).filter(|it| it.0 == broker.epoch);
                    return known.into_iter().for_each(|it| it.1 = Some(stream.peer()));
                }
            }
            self.sleep(PATIENCE).await;
        }
    }

    async fn check_broker(&self, id: BrokerId, at: Instant) {
        self.sleep(GRACE_MAX.min(self.session / GRACES_PER_SESSION)).await;
        let (me, mut pause) = (self.metadata.status().me, REPEAT);
        while self.is_suspect(id, at) {
            let Some((epoch, Some(address))) = self.reached.borrow().get(&id).copied() else {
                return;
            };
            let seen = self.metadata.image().offset();
            if self.metadata.controller() != Some(me) {
                // An election brings a new image.
                let elected = async { self.metadata.newer_than(seen).await.is_ok() };
                let due = async {
                    self.sleep(REPEAT).await;
                    true
                };
                if !future::or(elected, due).await {
                    return;
                }
            } else if self.refuses(&[address]).await && self.is_suspect(id, at) {
                // A controller that has just been elected takes no news before its first entry is committed.
                self.metadata.on_broker_death(id, epoch);
                let changed = async { _ = self.metadata.newer_than(seen).await };
                future::or(changed, self.sleep(REPEAT)).await;
                self.sleep(REPEAT / 10).await;
            } else {
                self.sleep(pause).await;
                pause = PATIENCE.min(2 * pause);
            }
        }
    }

    /// It needs no grace period: an election loses nothing, and a majority must have seen the death.
    async fn check_leader(&self, id: BrokerId, at: Instant) {
        let mut pause = REPEAT;
        while self.is_suspect(id, at) && self.metadata.controller() == Some(id) {
            let status = self.metadata.status();
            let Some(leader) = status.voters.iter().find(|it| it.id == id) else { return };
            if let Ok(addresses) = self.env.resolve_all(&leader.endpoint).await
                && self.refuses(&addresses).await
                && self.is_suspect(id, at)
            {
                return self.metadata.on_leader_death(id).await;
            }
            self.sleep(pause).await;
            pause = PATIENCE.min(2 * pause);
        }
    }

    /// Whether no process listens at these addresses.
    async fn refuses(&self, addresses: &[SocketAddr]) -> bool {
        for _ in 0..DIALS_MAX {
            let stream = match self.in_time(connect_any(&self.env, addresses)).await {
                Ok(stream) => stream,
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => continue,
                Err(error) => return error.kind() == io::ErrorKind::ConnectionRefused,
            };
            let closed = async { Ok(stream.read(&mut [0]).await.is_ok_and(|len| len > 0)) };
            if self.in_time(closed).await.unwrap_or(true) {
                return false;
            }
        }
        false
    }

    async fn sleep(&self, time: Duration) {
        self.env.sleep_until(self.env.now().after(time)).await;
    }

    async fn in_time<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let late = async {
            self.sleep(PATIENCE).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        future::or(Box::pin(work), late).await
    }
}
