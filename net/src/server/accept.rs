//! Accepts connections within their limits.
//!
//! At `max.connections` and `max.connection.creation.rate` new clients wait in a backlog. An
//! address that exceeds `max.connections.per.ip` or its `connection_creation_rate` loses the new
//! connection. The inter-broker listener has a pool of its own. Source: KIP-402, KIP-612.
//!
//! Kafka leaves the backlog to the kernel. Here hosts take turns, and those with few connections may use the
//! [pool's reserve](crate::limits::pool), so an operator still reaches a full broker. No open connection is
//! closed for one that waits.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use coordinator::cluster::features;
use engine::env::Queue;
use engine::wait::Watch;
use futures_lite::future;

use super::authentication::Authentication;
use super::backlog::Backlog;
use super::guard::leave_descriptors;
use super::{Arrival, serve};
use crate::api::context::Role;
use crate::api::quotas::BURST;
use crate::broker::admission::Counted;
use crate::broker::admission::usage::Meter;
use crate::broker::shard::Shard;
use crate::env::{Listener, NetEnv, Stream};
use crate::limits::{Limit, Tenant, host_of};

/// The pause after a failed accept, and between two looks at a full broker.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest delay of a connection for the rate of its address, as in Kafka.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// Most connections that wait at one listener of one shard, if the shard has descriptors to spare.
const WAITING_MAX: usize = 1_024;

/// A connection, and its delay for the rate of its address.
type Accepted<E> = (<E as NetEnv>::Stream, Duration);

/// One listener on one shard.
struct Acceptor<E: NetEnv> {
    shard: Shard<E>,
    name: String,
    /// Whether it is this broker's inter-broker listener.
    is_of_peers: bool,
    has_tls: bool,
    /// The feature that a broker lists whose inter-broker listener has this name.
    feature: String,
    backlog: RefCell<Backlog<Accepted<E>>>,
    /// Rises with each connection that has to wait.
    queued: Watch,
}

/// The most connections of clients, by the present `max.connections` and this broker's replicas.
fn connections_max<E: NetEnv>(shard: &Shard<E>) -> usize {
    let options = shard.options();
    let replicas = shard.image().cluster().usage().replicas_of(options.me);
    options.sizing.connections_beside(&options.broker, shard.dynamic().connections.max, replicas)
}

/// Serves the listener `name` on one shard, until the shard stops.
pub(crate) async fn run<E: NetEnv>(shard: Shard<E>, listener: E::Listener, name: String) {
    let options = shard.options();
    let is_of_peers = options.quorum.as_ref().is_some_and(|quorum| quorum.peer_listener == name);
    let feature = features::peer_listener(&name);
    let spare = options.sizing.connections_max / 32 / options.sizing.shards;
    let backlog = Backlog::new(spare.clamp(2, WAITING_MAX)).into();
    let has_tls = options.security.acceptor(&name).tls_config().is_some();
    let acceptor =
        Acceptor { shard, name, is_of_peers, has_tls, feature, backlog, queued: Watch::new(0) };
    let stopping = async { _ = acceptor.shard.phase.stopping.reach(1).await };
    future::or(stopping, future::or(acceptor.serve_backlog(), acceptor.accept(&listener))).await;
}

impl<E: NetEnv> Acceptor<E> {
    /// Takes the listener's connections, and never returns.
    async fn accept(&self, listener: &E::Listener) {
        let shard = &self.shard;
        loop {
            shard.env().maybe_yield().await;
            // Each shard has a thread for handshakes, and a part of the backlog.
            let needs_all = self.has_tls || self.backlog.borrow().len() > 0;
            listener.prefer_first(if needs_all { shard.count } else { shard.routes.width() });
            let accepted = listener.accept().await;
            shard.catch_up_for_connection();
            match accepted {
                Ok(stream) if self.admits_brokers() => self.on_peer(stream),
                // This comes first: a connection that is refused must not use up the broker's rate.
                Ok(stream) => {
                    if let Some(delay) = admit(shard, stream.peer()) {
                        self.on_client((stream, delay));
                    }
                }
                // Shard 0 has stopped first, or has logged the loss of the port.
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
                    future::pending().await
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    self.sleep(PAUSE).await;
                }
            }
        }
    }

    /// Brokers change their inter-broker listener one at a time. So each one that a live broker uses counts.
    fn admits_brokers(&self) -> bool {
        self.is_of_peers
            || self
                .shard
                .image()
                .brokers()
                .any(|it| !it.fenced && it.features.contains_key(&self.feature))
    }

    /// The most connections of clients, by the present `max.connections`.
    fn connections_max(&self) -> usize {
        connections_max(&self.shard)
    }

    fn on_peer(&self, stream: E::Stream) {
        let (options, from) = (self.shard.options(), stream.peer().ip());
        options
            .pools
            .peers
            .set_capacity(self.connections_max().max(options.sizing.connections_default));
        match options.pools.connect_peer(from) {
            Some(counted) => self.begin((stream, Duration::ZERO), Role::Replica, counted),
            None => hit(&self.shard, Limit::Connections, from),
        }
    }

    fn on_client(&self, accepted: Accepted<E>) {
        let host = host_of(accepted.0.peer().ip());
        if !self.has_room_for(host) {
            hit(&self.shard, Limit::Connections, host);
        } else if self.backlog.borrow().len() == 0 && self.charge(0.0).is_zero() {
            self.charge(1.0);
            return self.begin_client(accepted);
        }
        if let Some((stream, _)) = self.backlog.borrow_mut().push(host, accepted) {
            complain(&self.shard, stream.peer(), "its share of the connections that may wait");
        }
        self.queued.raise(self.queued.value() + 1);
    }

    /// Lets in the connections that wait, and never returns.
    async fn serve_backlog(&self) {
        loop {
            while self.backlog.borrow().len() == 0 {
                let _ = self.queued.reach(self.queued.value() + 1).await;
            }
            self.sleep(self.charge(1.0).min(DELAY_MAX)).await;
            loop {
                let next = self.backlog.borrow_mut().pop(|host| self.has_room_for(host));
                match next {
                    Some(accepted) => break self.begin_client(accepted),
                    None => self.sleep(PAUSE).await,
                }
            }
        }
    }

    fn has_room_for(&self, host: IpAddr) -> bool {
        let pools = &self.shard.options().pools;
        pools.clients.set_capacity(self.connections_max());
        pools.has_room_for(host)
    }

    /// Charges connections to the broker's rate, and returns the pause that is due.
    fn charge(&self, count: f64) -> Duration {
        let Some(rate) = self.shard.dynamic().connections.rate else { return Duration::ZERO };
        let meter = Meter::new((), rate, BURST);
        self.shard.options().usage.charge(meter, count, self.shard.env().now())
    }

    async fn sleep(&self, pause: Duration) {
        self.shard.env().sleep_until(self.shard.env().now().after(pause)).await;
        self.shard.catch_up_for_connection();
    }

    /// Counts a client's connection, and starts its task. Its address may have got others while it waited.
    fn begin_client(&self, accepted: Accepted<E>) {
        leave_descriptors(&self.shard);
        let from = accepted.0.peer().ip();
        if may_add(&self.shard, from) {
            self.begin(accepted, Role::Client, self.shard.options().pools.connect_client(from));
        }
    }

    fn begin(&self, (stream, delay): Accepted<E>, role: Role, counted: Counted) {
        let (shard, options, peer) = (self.shard.clone(), self.shard.options(), stream.peer());
        let Some(pass) = shard.phase.gate.enter() else { return };
        let authentication = Authentication::new(&options.security, &self.name, role, peer);
        let arrival = Arrival {
            authentication,
            counted: Some(counted),
            tls: None,
            software: String::new(),
            moved: None,
        };
        self.shard.env().spawn(Queue::Request, async move {
            if !delay.is_zero() {
                shard.env().sleep_until(shard.env().now().after(delay)).await;
            }
            serve(shard, stream, arrival, pass).await;
        });
    }
}

fn complain<E: NetEnv>(shard: &Shard<E>, peer: SocketAddr, limit: &str) {
    if shard.connections().may_complain() {
        tracing::warn!(%peer, "connection closed: its address exceeds {limit}");
    }
}

/// Notes that a limit has acted on a host, which may have no connection yet that tells its name.
fn hit<E: NetEnv>(shard: &Shard<E>, limit: Limit, from: IpAddr) {
    let tenant = Tenant::of_host(from);
    let _name = shard.options().metrics.limits.introduce(tenant, || host_of(from).to_string());
    shard.hit(limit, tenant);
}

/// Whether an address is below its `max.connections.per.ip`.
fn may_add<E: NetEnv>(shard: &Shard<E>, from: IpAddr) -> bool {
    let fits =
        shard.options().pools.connections_of(from) < shard.dynamic().connections.max_of(from);
    if !fits {
        hit(shard, Limit::ConnectionsPerIp, from);
    }
    fits
}

/// Checks a client that has come by the inter-broker listener, and returns its delay. `None`: it is to be closed,
/// because it cannot go back to a backlog. Otherwise it leaves the brokers' pool, if the clients' has room.
///
/// As in Kafka, the broker-wide limits spare that listener if there is another one.
pub(super) fn admit_on_peer_listener<E: NetEnv>(
    shard: &Shard<E>,
    peer: SocketAddr,
    counted: &Cell<Option<Counted>>,
) -> Option<Duration> {
    let (options, limits) = (shard.options(), &shard.dynamic().connections);
    let is_only_listener = options.broker.listeners.len() == 1;
    let delay = admit(shard, peer)?;
    options.pools.clients.set_capacity(connections_max(shard));
    if options.pools.has_room_for(peer.ip()) {
        counted.set(Some(options.pools.connect_client(peer.ip())));
    } else if is_only_listener {
        hit(shard, Limit::Connections, peer.ip());
        return None;
    }
    let Some(rate) = limits.rate.filter(|_| is_only_listener) else { return Some(delay) };
    let pause = options.usage.charge(Meter::new((), rate, BURST), 1.0, shard.env().now());
    Some(delay.max(pause.min(DELAY_MAX)))
}

/// Checks the limits of a connection's address, and returns its delay. `None`: it is to be closed.
fn admit<E: NetEnv>(shard: &Shard<E>, peer: SocketAddr) -> Option<Duration> {
    let (usage, now, from) = (&shard.options().usage, shard.env().now(), peer.ip().to_canonical());
    if !may_add(shard, from) {
        return None;
    }
    let Some(rate) = shard.image().cluster().quotas().connection_rate(from) else {
        return Some(Duration::ZERO);
    };
    let meter = Meter::new(from, rate, BURST);
    if usage.charge(meter, 0.0, now) >= DELAY_MAX {
        complain(shard, peer, "its connection_creation_rate");
        return None;
    }
    Some(usage.charge(meter, 1.0, now).min(DELAY_MAX))
}
