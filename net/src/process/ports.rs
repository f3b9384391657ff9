//! Binds the listeners' ports, before the shards start.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use config::listeners::Listener;

use super::{Stopped, checks};
use crate::env::port::{Binding, bind_each};

/// How long start-up waits for a port that is in use …
const PORT_WAIT_MAX: Duration = Duration::from_secs(2);
/// … and between two attempts.
const PORT_PAUSE: Duration = Duration::from_millis(20);

/// The first address of a listener's host. An empty host stands for all interfaces.
pub fn resolve(host: &str, port: u16) -> Result<SocketAddr, Stopped> {
    Ok(addresses(host, port)?[0])
}

/// All addresses of a listener's host, those of IPv4 first as in Java. There is at least one.
pub fn addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, Stopped> {
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let found = (host, port).to_socket_addrs();
    let mut all = Vec::new();
    for address in found.map_err(|error| format!("the listener's host {host}: {error}"))? {
        if !all.contains(&address) {
            all.push(address);
        }
    }
    all.sort_by_key(SocketAddr::is_ipv6);
    if all.is_empty() {
        return Err(format!("the listener's host {host} has no address").into());
    }
    Ok(all)
}

/// Binds a listener for `shards` shards: on each local address of its host, and without a host on all
/// interfaces of IPv4 and IPv6.
pub(super) fn bind(listener: &Listener, shards: usize) -> Result<Vec<Binding>, Stopped> {
    let Listener { host, port, .. } = listener;
    if !host.is_empty() {
        return Ok(bind_patiently(&addresses(host, *port)?, shards)?);
    }
    let bound = match bind_patiently(&[(Ipv6Addr::UNSPECIFIED, *port).into()], shards) {
        // The machine has no IPv6.
        Err(checks::Failed::Port { .. }) => {
            bind_patiently(&[(Ipv4Addr::UNSPECIFIED, *port).into()], shards)
        }
        bound => bound,
    };
    Ok(bound?)
}

/// A predecessor that was killed may hold its port for a moment yet: the kernel tears io_uring's
/// sockets down after the process is gone.
fn bind_patiently(addresses: &[SocketAddr], shards: usize) -> Result<Vec<Binding>, checks::Failed> {
    let until = Instant::now() + PORT_WAIT_MAX;
    loop {
        match bind_each(addresses, shards) {
            Ok(bindings) => return Ok(bindings),
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < until => {
                std::thread::sleep(PORT_PAUSE);
            }
            Err(error) => return Err(checks::port(addresses[0], error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, TcpListener, TcpStream};

    use super::*;

    const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    /// Whether the port answers on the loopback address of IPv4, and on that of IPv6.
    fn answers(bindings: &[Binding]) -> [bool; 2] {
        [V4, V6].map(|ip| TcpStream::connect((ip, bindings[0].local().port())).is_ok())
    }

    #[test]
    fn a_listener_answers_on_every_local_address_of_its_host() {
        let has_ipv6 = TcpListener::bind((V6, 0)).is_ok();
        let of = |host: &str| bind(&Listener { name: "A".into(), host: host.into(), port: 0 }, 1);
        assert_eq!(answers(&of("").unwrap()), [true, has_ipv6]);
        assert_eq!(of("localhost").unwrap()[0].local().ip(), V4);
        // RFC 5737 keeps this address out of all networks.
        let foreign = SocketAddr::from(([203, 0, 113, 1], 0));
        let bound = bind_each(&[foreign, (V4, 0).into(), (V6, 0).into()], 1).unwrap();
        assert_eq!(answers(&bound), [true, has_ipv6]);
        let error = bind_each(&[foreign], 1).map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrNotAvailable);
    }
}
