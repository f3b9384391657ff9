//! Accepts connections within their limits.
//!
//! At `max.connections` and `max.connection.creation.rate` new clients wait in a backlog. An
//! address that exceeds `max.connections.per.ip` or its `connection_creation_rate` loses the new
//! connection. Other brokers are exempt. Source: KIP-402, KIP-612.
//!
//! Kafka leaves the backlog to the kernel, so one host can use up the rate. Here hosts take turns. No open
//! connection gives way to one that waits: a client without a login could then close those of others.
//! Instead, small hosts may exceed `max.connections` while large ones hold it ([`Usage::room`]).
//!
//! [`Usage::room`]: crate::broker::usage::Usage::room

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use engine::env::Queue;
use engine::wait::Watch;
use futures_lite::future;

use super::authentication::Authentication;
use super::backlog::Backlog;
use super::{Arrival, serve};
use crate::api::context::Role;
use crate::api::quotas::BURST;
use crate::broker::shard::Shard;
use crate::broker::shares::host_of;
use crate::broker::usage::{Counted, Meter};
use crate::env::{Listener, NetEnv, Stream};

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
    role: Role,
    backlog: RefCell<Backlog<Accepted<E>>>,
    /// Rises with each connection that has to wait.
    queued: Watch,
}

/// Serves the listener `name` on one shard, until the shard stops.
pub(crate) async fn run<E: NetEnv>(shard: Shard<E>, listener: E::Listener, name: String) {
    let options = shard.options();
    let is_of_peers = options.quorum.as_ref().is_some_and(|quorum| quorum.peer_listener == name);
    let role = if is_of_peers { Role::Replica } else { Role::Client };
    let backlog = Backlog::new((options.connections_max / 8).clamp(2, WAITING_MAX)).into();
    let acceptor = Acceptor { shard, name, role, backlog, queued: Watch::new(0) };
    let stopping = async { _ = acceptor.shard.0.phase.stopping.reach(1).await };
    future::or(stopping, future::or(acceptor.serve_backlog(), acceptor.accept(&listener))).await;
}

impl<E: NetEnv> Acceptor<E> {
    /// Takes the listener's connections, and never returns.
    async fn accept(&self, listener: &E::Listener) {
        let shard = &self.shard;
        loop {
            shard.env().turn().await;
            match listener.accept().await {
                Ok(stream) if self.role != Role::Client => self.begin((stream, Duration::ZERO)),
                Ok(stream) if self.is_crowding(stream.peer().ip()) => {}
                // This comes first: a connection that is refused must not use up the broker's rate.
                Ok(stream) => match admit(shard, stream.peer().ip().to_canonical()) {
                    Ok(delay) => self.on_client((stream, delay)).await,
                    Err(limit) => complain(shard, stream.peer(), limit),
                },
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    self.sleep(PAUSE).await;
                }
            }
        }
    }

    /// The connections that the shard may still take. Those that have made way keep their descriptors until their
    /// requests end, so it may have half as many again as its limit.
    fn descriptors_left(&self) -> usize {
        let max = self.shard.options().connections_max;
        (max + max / 2 + 1)
            .saturating_sub(self.shard.connections().len() + self.backlog.borrow().len())
    }

    /// Whether a host has had its share of a crowded shard: half of the limit, or a third of the last
    /// descriptors that the others have left. Its earlier connections do not count against that third.
    fn is_crowding(&self, from: IpAddr) -> bool {
        let (shard, host) = (&self.shard, host_of(from));
        shard.is_crowded()
            && (shard.0.budget.accounts(host) > shard.options().connections_max / 2
                || shard.connections().latecomers(host) > self.descriptors_left() / 2)
    }

    async fn on_client(&self, accepted: Accepted<E>) {
        while self.descriptors_left() == 0 {
            self.sleep(PAUSE).await;
        }
        let host = host_of(accepted.0.peer().ip());
        if self.backlog.borrow().len() == 0 && self.room()(host) && self.charge(0.0).is_zero() {
            self.charge(1.0);
            return self.begin(accepted);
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
                let next = self.backlog.borrow_mut().pop(self.room());
                match next {
                    Some(accepted) => break self.begin(accepted),
                    None => self.sleep(PAUSE).await,
                }
            }
        }
    }

    fn room(&self) -> impl Fn(IpAddr) -> bool {
        self.shard.options().usage.room(self.shard.dynamic().connections.max)
    }

    /// Charges connections to the broker's rate, and returns the pause that is due.
    fn charge(&self, count: f64) -> Duration {
        let Some(rate) = self.shard.dynamic().connections.rate else { return Duration::ZERO };
        let meter = Meter::new((), rate, BURST);
        self.shard.options().usage.charge(meter, count, self.shard.env().now())
    }

    async fn sleep(&self, pause: Duration) {
        self.shard.env().sleep_until(self.shard.env().now().after(pause)).await;
    }

    /// Counts a connection, and starts its task.
    fn begin(&self, (stream, delay): Accepted<E>) {
        let (shard, options, peer) = (self.shard.clone(), self.shard.options(), stream.peer());
        let counted = (self.role == Role::Client).then(|| count(&shard, peer.ip().to_canonical()));
        let Ok(counted) = counted.transpose().map_err(|limit| complain(&shard, peer, limit)) else {
            return;
        };
        if shard.connections().len() >= options.connections_max {
            shard.connections().make_way();
        }
        let Some(pass) = shard.0.phase.gate.enter() else { return };
        let authentication = Authentication::new(&options.security, &self.name, self.role, peer);
        let arrival = Arrival { authentication, counted, tls: None, unhandled: None };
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

/// Counts a client's connection. The error names the limit that it exceeds.
fn count<E: NetEnv>(shard: &Shard<E>, from: IpAddr) -> Result<Counted, &'static str> {
    let max = shard.dynamic().connections.max_of(from);
    shard.options().usage.connect(from, max).ok_or("max.connections.per.ip")
}

/// Checks the limits of a connection's address, and returns its delay. It does not count while it waits for the broker.
fn admit<E: NetEnv>(shard: &Shard<E>, from: IpAddr) -> Result<Duration, &'static str> {
    let (usage, now) = (&shard.options().usage, shard.env().now());
    drop(count(shard, from)?);
    let Some(rate) = shard.image().cluster().quotas().connection_rate(from) else {
        return Ok(Duration::ZERO);
    };
    let meter = Meter::new(from, rate, BURST);
    if usage.charge(meter, 0.0, now) >= DELAY_MAX {
        return Err("its connection_creation_rate");
    }
    Ok(usage.charge(meter, 1.0, now).min(DELAY_MAX))
}
