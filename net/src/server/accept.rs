//! Accepts connections within their limits.
//!
//! At `max.connections` and `max.connection.creation.rate` new clients wait in the kernel's backlog. An
//! address that exceeds `max.connections.per.ip` or its `connection_creation_rate` loses the new
//! connection. Other brokers are exempt. Source: KIP-402, KIP-612.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use engine::env::Queue;
use futures_lite::future;

use super::authentication::Authentication;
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

/// Serves the listener `name` on one shard, until the shard stops.
pub(crate) async fn run<E: NetEnv>(shard: Shard<E>, listener: E::Listener, name: String) {
    let (env, options) = (shard.env(), shard.options());
    let is_of_peers = options.quorum.as_ref().is_some_and(|quorum| quorum.peer_listener == name);
    let role = if is_of_peers { Role::Replica } else { Role::Client };
    loop {
        let stopping = async {
            let _ = shard.0.phase.stopping.reach(1).await;
            None
        };
        let next = async { Some(next(&shard, &listener, role).await) };
        let Some((stream, delay)) = future::or(stopping, next).await else { return };
        let peer = stream.peer();
        let counted = (role == Role::Client).then(|| count(&shard, peer.ip().to_canonical()));
        let Ok(counted) = counted.transpose().map_err(|limit| complain(&shard, peer, limit)) else {
            continue;
        };
        if shard.connections().len() >= options.connections_max {
            shard.connections().make_way();
        }
        let Some(pass) = shard.0.phase.gate.enter() else { return };
        let authentication = Authentication::new(&options.security, &name, role, peer);
        let arrival = Arrival { authentication, counted, tls: None, unhandled: None };
        let shard = shard.clone();
        env.spawn(Queue::Request, async move {
            if !delay.is_zero() {
                shard.env().sleep_until(shard.env().now().after(delay)).await;
            }
            serve(shard, stream, arrival, pass).await;
        });
    }
}

/// The next connection, as soon as the broker has room for it, and its delay.
async fn next<E: NetEnv>(
    shard: &Shard<E>,
    listener: &E::Listener,
    role: Role,
) -> (E::Stream, Duration) {
    let (env, options) = (shard.env(), shard.options());
    let admitted = loop {
        env.turn().await;
        match listener.accept().await {
            Ok(stream) if role != Role::Client => return (stream, Duration::ZERO),
            Ok(stream) if is_crowding(shard, stream.peer().ip()) => {}
            // This comes first: a connection that is refused must not use up the broker's rate.
            Ok(stream) => match admit(shard, stream.peer().ip().to_canonical()) {
                Ok(delay) => break (stream, delay),
                Err(limit) => complain(shard, stream.peer(), limit),
            },
            Err(error) => {
                tracing::warn!(%error, "a connection was not accepted");
                env.sleep_until(env.now().after(PAUSE)).await;
            }
        }
    };
    if let Some(rate) = shard.dynamic().connections.rate {
        let delay = options.usage.charge(Meter::new((), rate, BURST), 1.0, env.now());
        if !delay.is_zero() {
            env.sleep_until(env.now().after(delay.min(DELAY_MAX))).await;
        }
    }
    while options.usage.connections() >= shard.dynamic().connections.max
        || shard.connections().len() > options.connections_max + options.connections_max / 2
    {
        env.sleep_until(env.now().after(PAUSE)).await;
    }
    admitted
}

fn complain<E: NetEnv>(shard: &Shard<E>, peer: SocketAddr, limit: &str) {
    if shard.connections().may_complain() {
        tracing::warn!(%peer, "connection closed: its address exceeds {limit}");
    }
}

/// Whether the shard is well over its limit, mostly with this host's connections. Those that have made
/// way keep their descriptors until their requests end.
fn is_crowding<E: NetEnv>(shard: &Shard<E>, from: IpAddr) -> bool {
    let max = shard.options().connections_max;
    shard.connections().len() > max + max / 4 && shard.0.budget.accounts(host_of(from)) > max / 2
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
