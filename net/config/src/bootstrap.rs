//! `controller.quorum.bootstrap.servers`, by which Kafka 4 names its quorum (KIP-853).
//!
//! A broker needs nothing more: it asks those controllers for the voters. A controller also needs the
//! ids of the first voters, which Kafka takes from `kafka-storage format`. Without them it refuses to
//! start, unless the list names only itself.

use std::net::IpAddr;

use engine::ids::BrokerId;

use super::listeners::{self, Listener};

pub(super) const SETTING: &str = "controller.quorum.bootstrap.servers";

/// One item of the list.
pub(super) struct Server {
    /// Its `HOST:PORT`.
    pub address: String,
    /// Whether it is a controller listener of this node.
    pub is_me: bool,
}

/// Reads the list. `own_hosts` are the names under which this machine is known.
pub(super) fn parse(
    text: &str,
    control: &[Listener],
    own_hosts: &[&str],
) -> Result<Vec<Server>, String> {
    let server = |item: &str| {
        let parsed = listeners::parse(item)?.remove(0);
        if parsed.port == 0 || parsed.host.is_empty() {
            return Err(format!("`{item}` is not HOST:PORT"));
        }
        if parsed.host.contains('@') {
            return Err(format!("`{item}` has an id, as only controller.quorum.voters takes it"));
        }
        let host = &*parsed.host;
        let is_own_host = |own: &Listener| {
            own.host.eq_ignore_ascii_case(host)
                || is_loopback(host) && own.is_wildcard()
                || [host, &own.host].iter().all(|it| ["localhost", "127.0.0.1", "::1"].contains(it))
                || own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
        };
        let is_me = control.iter().any(|own| own.port == parsed.port && is_own_host(own));
        let address = item.split_once("://").map_or(item, |(_, address)| address);
        Ok(Server { address: address.to_owned(), is_me })
    };
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(server).collect()
}

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The servers as a broker's first contacts. As in Kafka, ids from -2 down stand for the unknown ones.
pub(super) fn contacts(servers: &[Server]) -> Vec<(BrokerId, String)> {
    servers.iter().zip(2..).map(|(server, n)| (BrokerId(-n), server.address.clone())).collect()
}

/// The error for a controller that was told of others, but not of their ids.
pub(super) fn missing_voters(me: BrokerId, servers: &[Server]) -> String {
    let voters = Vec::from_iter(servers.iter().map(|server| match server.is_me {
        true => format!("{me}@{}", server.address),
        false => format!("ID@{}", server.address),
    }));
    format!(
        "it names other controllers, and this node would begin a cluster of its own. Give every \
         controller this line, with each one's node.id for ID: controller.quorum.voters={}",
        voters.join(",")
    )
}
