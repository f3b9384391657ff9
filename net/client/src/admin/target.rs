//! The way to a cluster: addresses, security and a timeout.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::{Client, ClientError};
use config::properties;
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

/// `host:port`, with brackets around an IPv6 address.
pub fn address(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Reads a file of settings, of at most 1 MiB.
pub fn read_settings(path: &Path) -> io::Result<String> {
    properties::read(path)
}
