//! The way to a cluster: addresses, security and a timeout.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use engine::ids::BrokerId;
use net::client::{Client, ClientError};
use net::config::properties;
use net::process::Node;
use net::wire::metadata::MetadataRequest;
use security::{Connector, java_options};

use super::{Error, Result};

/// Most connections to one address in a row. With two of three backends dead, all fail in one case of 650.
const ATTEMPTS_MAX: u32 = 16;
/// The pause after a connection that was accepted and closed.
const CLOSED_PAUSE: Duration = Duration::from_millis(25);
/// The time that an address has for itself, before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(500);

/// The way to a cluster.
#[derive(Clone, Debug)]
pub struct Target {
    /// The `host:port` of the brokers to ask first.
    pub bootstrap: Vec<String>,
    /// TLS and login.
    pub connector: Arc<Connector>,
    /// The `client.id` of its requests.
    pub client_id: String,
    /// Bounds each connect, read and write, and the retries of a call. The default is 10 s.
    pub timeout: Duration,
}

impl Target {
    /// Plain connections to `host:port,…`. The default port is 9092.
    pub fn plain(bootstrap: &str) -> Target {
        let addresses = bootstrap.split(',').filter_map(|it| it.trim().rsplit("://").next());
        let with_port = |it: &str| match it.contains(':') && !it.ends_with(']') {
            true => it.to_owned(),
            false => format!("{it}:9092"),
        };
        Target {
            bootstrap: addresses.filter(|it| !it.is_empty()).map(with_port).collect(),
            connector: Arc::default(),
            client_id: "ringbolt".into(),
            timeout: Duration::from_secs(10),
        }
    }

    /// Reads a Kafka client's properties. `bootstrap` is empty if they lack `bootstrap.servers`.
    pub fn of_file(path: &Path) -> Result<Target> {
        let wrong = |why: String| Error::Invalid(why).of(path.display());
        let text = read_settings(path).map_err(|error| wrong(error.to_string()))?;
        let entries = properties::parse(&text);
        let entries = entries.map_err(|it| wrong(format!("line {}: {}", it.line, it.reason)))?;
        let mut all: BTreeMap<_, _> = entries.into_iter().map(|it| (it.key, it.value)).collect();
        let options = java_options::of_process().into_iter();
        all.extend(options.map(|(key, value)| (key, value.expose_text().to_owned())));
        let mut target = Target::plain(all.get("bootstrap.servers").map_or("", String::as_str));
        target.connector = Connector::of_client(&all).map_err(wrong)?.into();
        target.client_id = all.remove("client.id").unwrap_or(target.client_id);
        Ok(target)
    }

    /// The way of a node's own tools: `admin.client.config`, else the inter-broker listener with the
    /// node's identity, else a plain client listener. The error says which setting is missing.
    pub fn of_node(node: &Node) -> Result<Target> {
        let config = &node.config;
        let peers = config.cluster.as_ref().map(|cluster| &cluster.peer_listener);
        let mut target =
            config.admin.client.as_deref().map_or(Ok(Target::plain("")), Target::of_file)?;
        // A copy of a cluster may have inherited a file that names the original.
        if let Some(own) = target.bootstrap.iter().find(|address| target.leads_home(node, address))
        {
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
            (protocol.has_tls(), protocol.has_sasl())
                == (has_tls, target.connector.sasl("").is_some())
        };
        let listeners = config.listeners.iter().zip(0..).filter(|it| fits(&it.0.name));
        let Some((_, at)) = listeners.min_by_key(|it| (Some(&it.0.name) == peers) != is_own) else {
            if is_named {
                let why =
                    "bootstrap.servers of admin.client.config leads to no broker of this cluster";
                return Err(Error::Invalid(why.into()));
            }
            return Err(Error::Invalid(
                "this node has no listener that its own tools can use: set admin.client.config to \
                 a client's properties file with bootstrap.servers and a login"
                    .into(),
            ));
        };
        Ok(Target { bootstrap: Target::of_listener(node, at).bootstrap, ..target })
    }

    /// The inter-broker listener with the node's identity, whatever `admin.client.config` says. A single broker has none.
    pub(crate) fn of_identity(node: &Node) -> Option<Target> {
        let peers = &node.config.cluster.as_ref()?.peer_listener;
        let at = node.config.listeners.iter().position(|it| it.name == *peers)?;
        Some(Target {
            connector: node.security.to_brokers().clone(),
            ..Target::of_listener(node, at)
        })
    }

    /// Whether the broker at an address lists one that runs in the node's cluster. A copy has the same cluster id.
    fn leads_home(&self, node: &Node, address: &str) -> bool {
        let ask = || {
            let mut client = self.connect(address).ok()?;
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
    pub fn of_listener(node: &Node, at: usize) -> Target {
        let (config, mut target) = (&node.config, Target::plain(""));
        let (listener, bound) = (&config.listeners[at], node.addresses[at]);
        let has_tls = node.security.acceptor(&listener.name).protocol().has_tls();
        // A certificate names the advertised host, but that host may be out of reach from inside.
        let advertised =
            config.advertised.iter().filter(|it| has_tls && it.listener == listener.name);
        target.bootstrap = advertised.map(|it| address(&it.host, it.port.into())).collect();
        // `::` takes IPv4, too, and many containers have no `::1`.
        let ip = if bound.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound.ip() };
        target.bootstrap.push(SocketAddr::new(ip, bound.port()).to_string());
        target.bootstrap.dedup();
        target
    }

    /// Opens a connection to `host:port`, and logs in. The address may be that of a balancer, whose dead backends refuse,
    /// close or hold their share of the connections. So those failures are tried again, and a second attempt begins
    /// beside one that has taken a third of the timeout.
    pub fn connect(&self, address: &str) -> Result<Client, ClientError> {
        let (sender, outcomes) = mpsc::channel();
        let begin = || {
            let (target, address, sender) = (self.clone(), address.to_owned(), sender.clone());
            let attempt = move || _ = sender.send(target.connect_in_turns(&address));
            std::thread::Builder::new().name("connect".into()).spawn(attempt).is_ok()
        };
        if !self.bootstrap.iter().any(|it| it == address) || !begin() {
            return self.connect_in_turns(address);
        }
        if let Ok(outcome) = outcomes.recv_timeout(self.timeout / 3) {
            return outcome;
        }
        begin();
        drop(sender);
        outcomes.recv().unwrap_or(Err(ClientError::Closed))
    }

    /// Connects to each address, and gives the outcomes as they come. The next attempt begins when the caller asks for
    /// another outcome, or beside one that takes long: a frozen broker accepts connections, and never answers.
    pub(super) fn connect_each(
        &self,
        addresses: Vec<String>,
    ) -> impl Iterator<Item = (String, Result<Client, ClientError>)> + use<> {
        let ((sender, outcomes), target) = (mpsc::channel(), self.clone());
        let (mut waiting, mut running) = (addresses.into_iter(), 0);
        std::iter::from_fn(move || {
            while let Some(address) = waiting.next() {
                let attempt = {
                    let (target, address, sender) =
                        (target.clone(), address.clone(), sender.clone());
                    move || _ = sender.send((address.clone(), target.connect(&address)))
                };
                let is_alone = running == 0 && waiting.as_slice().is_empty();
                if is_alone
                    || std::thread::Builder::new().name("connect".into()).spawn(attempt).is_err()
                {
                    let client = target.connect(&address);
                    return Some((address, client));
                }
                running += 1;
                if let Ok(outcome) = outcomes.recv_timeout(HEAD_START) {
                    running -= 1;
                    return Some(outcome);
                }
            }
            running = u32::checked_sub(running, 1)?;
            outcomes.recv().ok()
        })
    }

    fn connect_in_turns(&self, address: &str) -> Result<Client, ClientError> {
        use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
        let (begun, mut attempts) = (Instant::now(), 1);
        loop {
            let client =
                Client::connect_over(&self.connector, address, &self.client_id, self.timeout);
            let pause = match &client {
                _ if attempts == ATTEMPTS_MAX || begun.elapsed() >= self.timeout => return client,
                Err(ClientError::Closed) => CLOSED_PAUSE,
                Err(ClientError::Io(error)) => match error.kind() {
                    // Most often nothing listens there, and the user should learn that at once.
                    ConnectionRefused => Duration::ZERO,
                    ConnectionReset | BrokenPipe | UnexpectedEof => CLOSED_PAUSE,
                    _ => return client,
                },
                _ => return client,
            };
            std::thread::sleep(pause);
            attempts += 1;
        }
    }
}

pub(super) fn address(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Reads a file of settings, of at most 1 MiB.
pub fn read_settings(path: &Path) -> io::Result<String> {
    properties::read(path)
}
