//! Stops DNS rebinding, by which a web page points its own name at this node and then reads the answers.

use std::net::{IpAddr, SocketAddr};

use config::BrokerConfig;

use super::{Request, Response};

/// The names by which a request may call this node.
pub(crate) struct Hosts {
    names: Vec<String>,
    is_loopback: bool,
}

impl Hosts {
    /// Those of a node whose admin listener is on `address`.
    pub(crate) fn new(config: &BrokerConfig, address: SocketAddr) -> Hosts {
        let mut names = vec!["localhost".to_owned()];
        names.extend(config.admin.listener.iter().map(|it| it.0.clone()));
        names.extend(config.registry.listener.iter().map(|it| it.host.clone()));
        names.extend(config.advertised.iter().map(|it| it.host.clone()));
        names.extend(nix::unistd::gethostname().ok().and_then(|it| it.into_string().ok()));
        Hosts { names, is_loopback: address.ip().is_loopback() }
    }

    /// Whether the request calls this node by an address or by one of its names.
    pub(super) fn is_own(&self, request: &Request) -> bool {
        let host = request.header("host").unwrap_or_default();
        let name =
            host.rsplit_once(':').filter(|it| it.1.parse::<u16>().is_ok()).map_or(host, |it| it.0);
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || !name.is_empty() && self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Whether the request may have the metrics and the health checks. On the network, scrapers and probes use names
    /// that the node cannot know, such as that of a service. Some probes send no `Host`, which every browser does.
    pub(super) fn may_monitor(&self, request: &Request) -> bool {
        self.is_own(request)
            || request.header("host").is_none()
            || !self.is_loopback && !is_from_browser(request)
    }

    /// The same for a schema registry that asks for no login. JavaScript's serializers send `Accept-Language`, too.
    #[cfg(feature = "registry")]
    pub(crate) fn may_use_registry(&self, request: &Request) -> bool {
        self.may_monitor(request) || !self.is_loopback && !has_agent_of_browser(request)
    }
}

fn has_agent_of_browser(request: &Request) -> bool {
    request.header("user-agent").is_some_and(|it| it.starts_with("Mozilla/"))
}

/// A page can change a browser's `User-Agent` and `Accept-Language`, but cannot take the latter out of a request.
fn is_from_browser(request: &Request) -> bool {
    has_agent_of_browser(request) || request.header("accept-language").is_some()
}

/// The answer to a request for a foreign name.
pub(super) fn refusal() -> Response {
    let advice = "Call this node by its IP address, or by its name in admin.listener or \
                  advertised.listeners. A proxy must send one of those as Host.";
    Response::text(421, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_name_is_refused_on_loopback_and_from_any_browser() {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        for (headers, on_loopback, on_network) in [
            (&[("Host", "localhost:9644"), ("User-Agent", "Mozilla/5.0")][..], true, true),
            (&[("Host", "[::1]:9644"), ("Accept-Language", "en")], true, true),
            (&[("Host", "10.0.0.1:9644"), ("User-Agent", "kube-probe/1.30")], true, true),
            (&[], true, true),
            (&[("Host", "ringbolt.svc:9644"), ("User-Agent", "Prometheus/3.0")], false, true),
            (&[("Host", "127.0.0.1.example"), ("User-Agent", "Mozilla/5.0")], false, false),
            (
                &[("Host", "site.example"), ("User-Agent", "x"), ("Accept-Language", "")],
                false,
                false,
            ),
        ] {
            let lines = headers.iter().map(|(name, value)| (*name, value.as_bytes()));
            let request = Request::new("GET", "/metrics", lines, Vec::new(), peer);
            let admits = |ip: [u8; 4]| {
                Hosts::new(&BrokerConfig::default(), (ip, 9644).into()).may_monitor(&request)
            };
            assert_eq!(
                [[127, 0, 0, 1], [0; 4]].map(admits),
                [on_loopback, on_network],
                "{headers:?}"
            );
        }
    }
}
