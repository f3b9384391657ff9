//! Shares the listener's connections and threads among paths and hosts. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use net::limits::host_of;
use net::process::SURVEYS_MAX;

/// Most connections whose request is not whole yet. A new one pushes out the oldest of the host
/// that has most.
pub(super) const WAITING_CLIENTS_MAX: usize = 128;
/// Most requests in progress for each of [`OWN_ALLOWANCE`], and for all other paths together.
pub(super) const REQUESTS_MAX: usize = 12;
/// Hosts that have none in progress go on up to this many.
const FIRST_REQUESTS_MAX: usize = 24;
const _: () = assert!(FIRST_REQUESTS_MAX * (OWN_ALLOWANCE.len() + 1) < SURVEYS_MAX);
/// Most of them from one host. A browser sends six.
pub(super) const HOST_REQUESTS_MAX: usize = 8;
/// The path whose answer is short and waits for nothing.
pub(super) const LIVENESS: &str = "/healthz";
/// The paths that do not compete with the console's pages.
pub(super) const OWN_ALLOWANCE: [&str; 3] = ["/metrics", "/readyz", "/assets/"];
/// How long a client may take to send its request, and to read the response.
pub(super) const TRANSFER_TIME_MAX: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });

/// A host's request counts as in progress until all clones of this are dropped.
type Permit = Arc<IpAddr>;

/// The requests in progress, by allowance.
#[derive(Default)]
pub(super) struct Permits([Vec<Weak<IpAddr>>; OWN_ALLOWANCE.len() + 1]);

impl Permits {
    pub(super) fn try_acquire(&mut self, path: &str, peer: IpAddr) -> Option<Permit> {
        let own = OWN_ALLOWANCE.iter().position(|own| path.starts_with(own));
        let busy = &mut self.0[own.unwrap_or(OWN_ALLOWANCE.len())];
        busy.retain(|it| it.strong_count() > 0);
        let host = Arc::new(host_of(peer));
        let of_host = busy.iter().filter_map(Weak::upgrade).filter(|it| *it == host).count();
        let all_max = if of_host == 0 { FIRST_REQUESTS_MAX } else { REQUESTS_MAX };
        if busy.len() >= all_max || of_host >= HOST_REQUESTS_MAX {
            return None;
        }
        busy.push(Arc::downgrade(&host));
        Some(host)
    }
}

/// The index of the first connection of the host that has most.
pub(super) fn eviction_victim(peers: impl Iterator<Item = IpAddr>) -> usize {
    let mut hosts = BTreeMap::new();
    for (at, peer) in peers.enumerate() {
        hosts.entry(host_of(peer)).or_insert((0, Reverse(at))).0 += 1;
    }
    hosts.into_values().max().map_or(0, |(_, Reverse(first))| first)
}
