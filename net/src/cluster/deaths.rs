//! A controller notices a dead process at once: its connection closes, and its port then refuses a new one. Timeouts remain
//! for a node that is silent.
//!
//! A firewall may refuse, too. So a broker's refusal counts only at an address that this controller has reached in the
//! same session. Each voter keeps those addresses, because the broker may die together with the active controller.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::Broker;
use coordinator::controller::HealingMutant;
use coordinator::metadata::Metadata;
use engine::env::Queue;
use engine::ids::{BrokerEpoch, BrokerId, Offset};
use engine::mutants::is_active;
use futures_lite::future;

use crate::env::{NetEnv, Stream};
use crate::transport::dial::connect_any;

/// How long a connection may take to be made. One that is made must stay open for as long: the kernel accepts
/// connections until it has closed all files of a killed process.
const PATIENCE: Duration = Duration::from_secs(1);
/// Most connections of one check, and most attempts to reach a new broker.
const DIALS_MAX: u32 = 4;
/// How often the controller is told of a death until it has fenced the broker.
const REPEAT: Duration = Duration::from_millis(100);

/// The watch of one voter.
pub(super) struct Deaths<E: NetEnv> {
    env: E,
    metadata: Metadata<E>,
    /// The listener that brokers use among each other, if this node knows its name.
    peer_listener: Option<String>,
    /// The session of each broker, with the address at which it was reached.
    reached: RefCell<BTreeMap<BrokerId, (BrokerEpoch, Option<String>)>>,
    /// The brokers that are being checked; `None` stands for the active controller.
    checking: RefCell<BTreeSet<Option<BrokerId>>>,
}

impl<E: NetEnv> Deaths<E> {
    /// Begins to follow the brokers, until the metadata is closed.
    pub fn begin(env: &E, metadata: &Metadata<E>, peer_listener: Option<String>) -> Rc<Deaths<E>> {
        let (env, metadata) = (env.clone(), metadata.clone());
        let (reached, checking) = Default::default();
        let deaths = Rc::new(Deaths { env, metadata, peer_listener, reached, checking });
        deaths.env.spawn(Queue::Replication, deaths.clone().follow());
        deaths
    }

    /// A connection has ended that carried a broker's heartbeats.
    pub fn on_broker_closed(self: &Rc<Self>, broker: BrokerId) {
        self.check(Some(broker));
    }

    /// A connection has ended that carried messages of the quorum.
    pub fn on_voter_closed(self: &Rc<Self>) {
        self.check(None);
    }

    async fn follow(self: Rc<Self>) {
        let (me, mut next, mut was_active) = (self.metadata.status().me, Offset::ZERO, false);
        while let Ok(image) = self.metadata.at_least(next).await {
            next = image.offset().plus(1);
            self.reached.borrow_mut().retain(|id, (epoch, _)| {
                image.broker(*id).is_some_and(|it| it.epoch == *epoch && !it.fenced)
            });
            let is_active = self.metadata.controller() == Some(me);
            for broker in image.brokers().filter(|it| !it.fenced && it.id != me) {
                if !self.reached.borrow().contains_key(&broker.id) {
                    self.reached.borrow_mut().insert(broker.id, (broker.epoch, None));
                    self.env.spawn(Queue::Background, self.clone().reach(Broker::clone(broker)));
                } else if is_active && !was_active {
                    self.check(Some(broker.id));
                }
            }
            was_active = is_active;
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
                if self.dial(&address).await.is_ok() {
                    let mut reached = self.reached.borrow_mut();
                    let known = reached.get_mut(&broker.id).filter(|it| it.0 == broker.epoch);
                    return known.into_iter().for_each(|it| it.1 = Some(address.clone()));
                }
            }
            self.env.sleep_until(self.env.now().after(PATIENCE)).await;
        }
    }

    fn check(self: &Rc<Self>, broker: Option<BrokerId>) {
        if is_active(HealingMutant::DeathGoesUnnoticed)
            || !self.checking.borrow_mut().insert(broker)
        {
            return;
        }
        let deaths = self.clone();
        self.env.spawn(Queue::Replication, async move {
            match broker {
                Some(broker) => deaths.check_broker(broker).await,
                None => deaths.check_leader().await,
            }
            deaths.checking.borrow_mut().remove(&broker);
        });
    }

    async fn check_broker(&self, id: BrokerId) {
        // A controller that has just been elected takes no news before its first entry is committed.
        for _ in 0..PATIENCE.div_duration_f32(REPEAT) as u32 {
            let Some((epoch, Some(address))) = self.reached.borrow().get(&id).cloned() else {
                return;
            };
            if !self.refuses(&address).await {
                return;
            }
            self.metadata.on_broker_death(id, epoch);
            self.env.sleep_until(self.env.now().after(REPEAT)).await;
        }
    }

    async fn check_leader(&self) {
        let status = self.metadata.status();
        let leader =
            status.voters.iter().find(|it| Some(it.id) == status.leader && it.id != status.me);
        if let Some(leader) = leader
            && self.refuses(&leader.endpoint).await
        {
            self.metadata.on_leader_death(leader.id).await;
        }
    }

    /// Whether no process listens at an address.
    async fn refuses(&self, address: &str) -> bool {
        for _ in 0..DIALS_MAX {
            let stream = match self.dial(address).await {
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

    async fn dial(&self, address: &str) -> io::Result<E::Stream> {
        self.in_time(async { connect_any(&self.env, &self.env.resolve_all(address).await?).await })
            .await
    }

    async fn in_time<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let late = async {
            self.env.sleep_until(self.env.now().after(PATIENCE)).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        future::or(Box::pin(work), late).await
    }
}
