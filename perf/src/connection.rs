//! A blocking connection to a broker, whose errors name that broker.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use client::{Answer, ClientError, Versions};
use security::rustls;
use wire::{Encoded, Request};

use crate::access;
use crate::error::PerfError;

/// How long a response may take before the run is given up.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Name by which brokers know this client.
pub const CLIENT_ID: &str = "ringbolt-perf";

/// A [`client::Client`] with the address at which it reached its broker.
pub struct Client {
    broker: String,
    inner: client::Client,
}

/// The sending half of a [`Client`].
pub struct Sender {
    broker: String,
    inner: client::Sender,
}

/// The receiving half of a [`Client`].
pub struct Receiver {
    broker: String,
    inner: client::Receiver,
}

/// Connects to a broker that runs, and logs in.
pub fn connect(address: &str) -> Result<Client, PerfError> {
    connect_within(address, ANSWER_TIMEOUT)
}

/// Connects like [`connect`], with another `timeout` for the connection and for each response.
pub fn connect_within(address: &str, timeout: Duration) -> Result<Client, PerfError> {
    let inner = match access::connector() {
        Some(connector) => client::Client::connect_over(connector, address, CLIENT_ID, timeout),
        None => client::Client::connect(address, CLIENT_ID, timeout),
    };
    Ok(Client { broker: address.to_owned(), inner: inner.map_err(failed_at(address))? })
}

/// Adds the broker's address to an error of its connection.
pub fn failed_at(broker: &str) -> impl FnOnce(ClientError) -> PerfError {
    move |source| match source {
        // A blocking socket reports its timeout as "Resource temporarily unavailable".
        ClientError::Io(error) if error.kind() == ErrorKind::WouldBlock => timed_out(broker),
        source => PerfError::Connection { broker: broker.to_owned(), source },
    }
}

/// The error for a broker that has not answered in time.
pub fn timed_out(broker: &str) -> PerfError {
    let why = std::io::Error::new(ErrorKind::TimedOut, "no response in time");
    PerfError::Connection { broker: broker.to_owned(), source: why.into() }
}

impl Client {
    /// The address at which the broker was reached.
    pub fn broker(&self) -> &str {
        &self.broker
    }

    /// The address to which the broker's name resolved.
    pub fn peer(&self) -> std::io::Result<SocketAddr> {
        self.inner.peer()
    }

    /// The versions that the broker serves.
    pub fn versions(&self) -> &Versions {
        self.inner.versions()
    }

    /// Sends a request in the highest common version, and waits for the response.
    pub fn call<'c, 'q, R: Request<'q>>(
        &'c mut self,
        request: &R,
    ) -> Result<R::Response<'c>, PerfError> {
        self.inner.call(request).map_err(failed_at(&self.broker))
    }

    /// Sends a request in `version`, and waits for the response.
    pub fn call_in<'c, 'q, R: Request<'q>>(
        &'c mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response<'c>, PerfError> {
        self.inner.call_in(request, version).map_err(failed_at(&self.broker))
    }

    /// The socket and its TLS session, for a caller that polls many connections.
    pub fn into_socket(self) -> (TcpStream, Option<rustls::Connection>) {
        self.inner.into_socket()
    }

    /// The two directions, for many requests in flight.
    pub fn split(self) -> (Sender, Receiver) {
        let (sender, receiver) = self.inner.split();
        let sender = Sender { broker: self.broker.clone(), inner: sender };
        (sender, Receiver { broker: self.broker, inner: receiver })
    }
}

impl Sender {
    /// The versions that the broker serves.
    pub fn versions(&self) -> &Versions {
        self.inner.versions()
    }

    /// Sends a request in `version` without waiting, and returns its correlation id.
    pub fn send_in<'q>(
        &mut self,
        request: &impl Request<'q>,
        version: i16,
    ) -> Result<i32, PerfError> {
        self.inner.send_in(request, version).map_err(failed_at(&self.broker))
    }

    /// Encodes a request as a frame that can be sent repeatedly.
    pub fn frame<'q>(&self, request: &impl Request<'q>, version: i16) -> Encoded {
        self.inner.frame(request, version)
    }

    /// Sends an encoded request under a new correlation id, and returns the id.
    pub fn send_frame(&mut self, frame: &mut [u8]) -> Result<i32, PerfError> {
        self.inner.send_frame(frame).map_err(failed_at(&self.broker))
    }
}

impl Receiver {
    /// Waits for the next response.
    pub fn receive(&mut self) -> Result<Answer<'_>, PerfError> {
        self.inner.receive().map_err(failed_at(&self.broker))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_broker_that_hangs_up_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        std::thread::spawn(move || drop(listener.accept()));
        let said = connect(&address).err().expect("no broker").to_string();
        assert!(said.starts_with(&format!("broker {address}: ")), "{said}");
    }

    #[test]
    fn a_timeout_is_called_one() {
        let error = failed_at("a:1")(ClientError::Io(ErrorKind::WouldBlock.into()));
        assert_eq!(error.to_string(), "broker a:1: connection: no response in time");
    }
}
