//! How a node's own tools reach their cluster.

use std::net::{Ipv4Addr, SocketAddr};

use client::admin::{Error, Result, Target, address};
use config::listeners::REGISTRY_NAME;
use engine::ids::BrokerId;
use net::process::Node;
use wire::metadata::MetadataRequest;

/// The way of a node's own tools: `admin.client.config`, else the inter-broker listener with the
/// node's identity, else a plain client listener. The error says which setting is missing.
pub(crate) fn of_node(node: &Node) -> Result<Target> {
    let config = &node.config;
    let peers = config.cluster.as_ref().map(|cluster| &cluster.peer_listener);
    let mut target =
        config.admin.client.as_deref().map_or(Ok(Target::plain("")), Target::of_file)?;
    // A copy of a cluster may have inherited a file that names the original.
    if let Some(own) = target.bootstrap.iter().find(|address| leads_home(&target, node, address)) {
        return Ok(Target { bootstrap: vec![own.clone()], ..target });
    }
    let is_named = !target.bootstrap.is_empty();
    let is_own = config.admin.client.is_none() && peers.is_some();
    if is_own {
        target.connector = node.security.to_brokers().clone();
    }
    let has_tls = !matches!(target.connector.tls("localhost"), Ok(None));
    let fits = |name: &String| {
        let protocol =
            config.security.listeners.get(name).map(|it| it.protocol).unwrap_or_default();
        (protocol.has_tls(), protocol.has_sasl()) == (has_tls, target.connector.sasl("").is_some())
    };
    let listeners = config.listeners.iter().zip(0..);
    let listeners = listeners.filter(|it| it.0.name != REGISTRY_NAME && fits(&it.0.name));
    let Some((_, at)) = listeners.min_by_key(|it| (Some(&it.0.name) == peers) != is_own) else {
        if is_named {
            let why = "bootstrap.servers of admin.client.config leads to no broker of this cluster";
            return Err(Error::Invalid(why.into()));
        }
        return Err(Error::Invalid(
            "this node has no listener that its own tools can use: set admin.client.config to \
                 a client's properties file with bootstrap.servers and a login"
                .into(),
        ));
    };
    Ok(Target { bootstrap: of_listener(node, at).bootstrap, ..target })
}

/// The inter-broker listener with the node's identity, whatever `admin.client.config` says. A single broker has none.
pub(crate) fn of_identity(node: &Node) -> Option<Target> {
    let peers = &node.config.cluster.as_ref()?.peer_listener;
    let at = node.config.listeners.iter().position(|it| it.name == *peers)?;
    Some(Target { connector: node.security.to_brokers().clone(), ..of_listener(node, at) })
}

/// Whether the broker at an address lists one that runs in the node's cluster. A copy has the same cluster id.
fn leads_home(target: &Target, node: &Node, address: &str) -> bool {
    let ask = || {
        let mut client = target.connect(address).ok()?;
        let version = client.versions().highest::<MetadataRequest<'_>>().ok()?;
        let request = MetadataRequest { topics: Some(Vec::new().into()), ..Default::default() };
        let (response, image) = (client.call_in(&request, version).ok()?, node.metrics.image());
        let is_own = response.brokers.iter().any(|listed| {
            let known = image.broker(BrokerId(listed.node_id)).filter(|it| !it.fenced);
            let mut endpoints = known.iter().flat_map(|it| &it.endpoints);
            endpoints.any(|it| it.host == listed.host && i32::from(it.port) == listed.port)
        });
        Some(is_own)
    };
    ask().unwrap_or(false)
}

/// The addresses of the node's own listener at this place of `listeners`, without TLS or login.
pub(crate) fn of_listener(node: &Node, at: usize) -> Target {
    let (config, mut target) = (&node.config, Target::plain(""));
    let (listener, bound) = (&config.listeners[at], node.addresses[at]);
    let has_tls = node.security.acceptor(&listener.name).protocol().has_tls();
    // A certificate names the advertised host, but that host may be out of reach from inside.
    let advertised = config.advertised.iter().filter(|it| has_tls && it.listener == listener.name);
    target.bootstrap = advertised.map(|it| address(&it.host, it.port.into())).collect();
    // `::` takes IPv4, too, and many containers have no `::1`.
    let ip = if bound.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound.ip() };
    target.bootstrap.push(SocketAddr::new(ip, bound.port()).to_string());
    target.bootstrap.dedup();
    target
}
