//! A small client for Kafka's protocol over blocking sockets: for `perf`, for tests, and for tools
//! that talk to *any* broker. It agrees on versions, numbers its requests, bounds what it reads,
//! and knows nothing of topics, leaders or retries: its callers do, such as [`admin`].
//!
//! [`Client::call`] sends a request and waits. [`Client::split`] gives the two directions to two
//! threads, for many requests in flight. After an error, a connection can only be dropped.

#![deny(unreachable_pub)]

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use security::rustls::Connection;
use security::{Connector, sasl};
use wire::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use wire::sasl::{SaslAuthenticateRequest, SaslHandshakeRequest};
use wire::{
    DecodeError, Encoded, ErrorCode, FRAME_LEN_BYTES, Message, Request, decode_response,
    encode_request,
};

pub mod admin;
mod stream;

/// Largest response, in bytes. A longer one is an error before memory is allocated for it.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Room that a connection begins to read into. A frame with more than this left is read to its end
/// and not beyond, so that no large piece of the next one has to be moved.
const BUFFER_BYTES: usize = 64 << 10;

/// Where the correlation id stands in a request's frame: behind length, API key and version.
const CORRELATION_AT: usize = 8;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection: refused, broken, timed out.
    #[error("connection: {0}")]
    Io(#[from] io::Error),
    /// The broker closed it.
    #[error("the broker closed the connection")]
    Closed,
    /// The response's length is above [`RESPONSE_BYTES_MAX`], or negative.
    #[error("invalid response length: {0} bytes")]
    Length(i32),
    /// The response is malformed for its version.
    #[error("malformed answer: {0}")]
    Malformed(#[from] DecodeError),
    /// The response belongs to another request.
    #[error("expected the response to request {want}, got the one to {got}")]
    Correlation {
        /// The expected correlation id.
        want: i32,
        /// The correlation id in the response.
        got: i32,
    },
    /// The broker and this codec have no version in common.
    #[error("API {key}: the broker has versions {theirs:?}, here are {ours:?}")]
    Version {
        /// The API.
        key: i16,
        /// First and last version of the broker; `None`: it lacks the API.
        theirs: Option<(i16, i16)>,
        /// First and last version here (after the caller's limit).
        ours: (i16, i16),
    },
    /// The broker refused to report its versions.
    #[error("ApiVersions: {0}")]
    Refused(ErrorCode),
    /// The login failed, or does not suffice.
    #[error("login: {0}")]
    Login(String),
}

/// Which versions of each API the broker serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions(BTreeMap<i16, (i16, i16)>);

impl Versions {
    fn of(response: &ApiVersionsResponse<'_>) -> Versions {
        let range =
            |api: wire::api_versions::ApiVersion| (api.api_key, (api.min_version, api.max_version));
        Versions(response.api_keys.iter().map(range).collect())
    }

    /// The broker's first and last version of an API; `None` if it lacks the API.
    pub fn of_api(&self, key: i16) -> Option<(i16, i16)> {
        self.0.get(&key).copied()
    }

    /// The highest version of `R` that both sides have.
    pub fn highest<'q, R: Request<'q>>(&self) -> Result<i16, ClientError> {
        self.at_most::<R>(i16::MAX)
    }

    /// The highest version of `R` up to `max` that both sides have.
    pub fn at_most<'q, R: Request<'q>>(&self, max: i16) -> Result<i16, ClientError> {
        let ours = (R::VERSION_MIN, R::VERSION_MAX.min(max));
        let theirs = self.of_api(R::KEY);
        let common = theirs.map(|(min, max)| (min.max(ours.0), max.min(ours.1)));
        match common {
            Some((min, max)) if min <= max => Ok(max),
            _ => Err(ClientError::Version { key: R::KEY, theirs, ours }),
        }
    }
}

/// A connection to one broker.
#[derive(Debug)]
pub struct Client {
    sender: Sender,
    receiver: Receiver,
}

impl Client {
    /// Connects to the first address of `broker` that accepts, and agrees on versions. `timeout`
    /// bounds the connecting to each address, and every read and write from then on
    /// ([`Client::set_timeout`] changes it).
    pub fn connect(
        broker: impl ToSocketAddrs,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        Client::open(broker, None, client_id, timeout)
    }

    /// Connects to `host:port` like [`Client::connect`], with the connector's TLS and login.
    pub fn connect_over(
        connector: &Connector,
        broker: &str,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let host = broker.rsplit_once(':').map_or(broker, |(host, _)| host);
        let mut client = Client::open(broker, connector.tls(host)?, client_id, timeout)?;
        connector.sasl(host).map_or(Ok(()), |sasl| client.log_in(sasl))?;
        Ok(client)
    }

    /// Runs a SASL exchange. A caller whose session expires calls it again (KIP-368).
    pub fn log_in(&mut self, mut sasl: sasl::Client) -> Result<(), ClientError> {
        let response = self.call_in(&SaslHandshakeRequest { mechanism: sasl.mechanism() }, 1)?;
        if response.error_code != ErrorCode::None {
            let (code, offered) = (response.error_code, Vec::from_iter(response.mechanisms.iter()));
            return Err(ClientError::Login(format!("{code}; the listener offers {offered:?}")));
        }
        let mut challenge = Vec::new();
        while let Some(token) = sasl.step(&challenge).map_err(ClientError::Login)? {
            let response = self.call_in(&SaslAuthenticateRequest { auth_bytes: &token }, 1)?;
            if response.error_code != ErrorCode::None {
                let why =
                    response.error_message.map_or(response.error_code.to_string(), String::from);
                return Err(ClientError::Login(why));
            }
            challenge = response.auth_bytes.into_owned();
        }
        Ok(())
    }

    fn open(
        broker: impl ToSocketAddrs,
        tls: Option<Connection>,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let mut socket = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        for address in broker.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let (stream, reading) = stream::open(socket, tls)?;
        let (versions, client_id) = (Versions::default(), client_id.to_owned());
        let mut client = Client {
            sender: Sender { stream, client_id, versions, next: 0 },
            receiver: Receiver { stream: reading, buffer: Vec::new(), start: 0, end: 0 },
        };
        client.sender.versions = client.ask_versions()?;
        Ok(client)
    }

    /// Asks in our highest version; a broker that does not know it answers in version 0, with the
    /// range that it does know (KIP-511).
    fn ask_versions(&mut self) -> Result<Versions, ClientError> {
        let mut version = ApiVersionsRequest::VERSION_MAX;
        loop {
            let request = ApiVersionsRequest {
                client_software_name: "ringbolt-client",
                client_software_version: env!("CARGO_PKG_VERSION"),
                ..ApiVersionsRequest::default()
            };
            let sent = self.sender.send_in(&request, version)?;
            let answer = self.receiver.receive()?;
            answer.answers(sent)?;
            let unknown = ErrorCode::UnsupportedVersion.number().to_be_bytes();
            // The error code is the first field in every version.
            if version > 0 && answer.frame.get(4..6) == Some(&unknown[..]) {
                let ranges = Versions::of(&answer.decode::<ApiVersionsResponse<'_>>(0)?);
                let known = ranges.at_most::<ApiVersionsRequest<'_>>(version - 1).unwrap_or(0);
                version = known;
                continue;
            }
            let response = answer.decode::<ApiVersionsResponse<'_>>(version)?;
            return match response.error_code {
                ErrorCode::None => Ok(Versions::of(&response)),
                error => Err(ClientError::Refused(error)),
            };
        }
    }

    /// The versions that the broker serves.
    pub fn versions(&self) -> &Versions {
        &self.sender.versions
    }

    /// The broker's address.
    pub fn peer(&self) -> io::Result<SocketAddr> {
        self.sender.stream.socket.peer_addr()
    }

    /// How long a read or write may take; `None`: for ever. A connection that timed out is of no
    /// more use.
    pub fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.sender.stream.socket.set_read_timeout(timeout)?;
        self.sender.stream.socket.set_write_timeout(timeout)
    }

    /// Sends a request in the highest common version and waits for the response.
    pub fn call<'c, 'q, R: Request<'q>>(
        &'c mut self,
        request: &R,
    ) -> Result<R::Response<'c>, ClientError> {
        let version = self.versions().highest::<R>()?;
        self.call_in(request, version)
    }

    /// Sends a request in `version`, for which the message must be declared. Does not check that
    /// the broker supports it.
    pub fn call_in<'c, 'q, R: Request<'q>>(
        &'c mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response<'c>, ClientError> {
        let sent = self.sender.send_in(request, version)?;
        let answer = self.receiver.receive()?;
        answer.answers(sent)?;
        Ok(answer.decode(version)?)
    }

    /// The socket and its TLS session, for a caller that polls many connections. No response may be outstanding.
    #[doc(hidden)]
    pub fn into_socket(self) -> (TcpStream, Option<Connection>) {
        drop(self.receiver);
        self.sender.stream.into_socket()
    }

    /// The two directions, for two threads.
    pub fn split(self) -> (Sender, Receiver) {
        (self.sender, self.receiver)
    }
}

/// The sending half of a connection. Requests go out whole, in the order of the calls.
#[derive(Debug)]
pub struct Sender {
    stream: stream::Writing,
    client_id: String,
    versions: Versions,
    next: i32,
}

impl Sender {
    /// The versions that the broker serves.
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Sends in `version` without waiting. Returns the correlation id.
    pub fn send_in<'q>(
        &mut self,
        request: &impl Request<'q>,
        version: i16,
    ) -> Result<i32, ClientError> {
        let mut frame = self.frame(request, version).into_bytes();
        self.send_frame(&mut frame)
    }

    /// Encodes a request as a frame that can be sent repeatedly.
    pub fn frame<'q>(&self, request: &impl Request<'q>, version: i16) -> Encoded {
        encode_request(request, version, 0, Some(&self.client_id))
    }

    /// Sends a frame from [`Sender::frame`] under a new correlation id, and returns the id. Ids
    /// count up from 0 and wrap around.
    pub fn send_frame(&mut self, frame: &mut [u8]) -> Result<i32, ClientError> {
        let id = self.next;
        self.next = self.next.wrapping_add(1);
        frame[CORRELATION_AT..CORRELATION_AT + 4].copy_from_slice(&id.to_be_bytes());
        self.stream.write_all(frame)?;
        Ok(id)
    }

    /// Signals that no more requests follow. Requests already sent still get responses.
    pub fn finish(&self) -> io::Result<()> {
        self.stream.socket.shutdown(Shutdown::Write)
    }

    /// Ends the connection; a [`Receiver`] that waits gets [`ClientError::Closed`].
    pub fn abort(&self) -> io::Result<()> {
        self.stream.socket.shutdown(Shutdown::Both)
    }
}

/// The receiving half of a connection.
#[derive(Debug)]
pub struct Receiver {
    stream: stream::Reading,
    buffer: Vec<u8>,
    /// Bytes read and not yet handed out: `buffer[start..end]`.
    start: usize,
    end: usize,
}

/// One response, still undecoded.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'r> {
    /// The request that it answers.
    pub correlation_id: i32,
    /// Header and body, without the 4-byte length.
    pub frame: &'r [u8],
}

impl<'r> Answer<'r> {
    /// Decodes the response to a request of `version`.
    pub fn decode<M: Message<'r>>(&self, version: i16) -> Result<M, DecodeError> {
        decode_response(self.frame, version).map(|(_, message)| message)
    }

    fn answers(&self, want: i32) -> Result<(), ClientError> {
        match self.correlation_id {
            got if got == want => Ok(()),
            got => Err(ClientError::Correlation { want, got }),
        }
    }
}

impl Receiver {
    /// Waits for the next response. Responses come in request order.
    pub fn receive(&mut self) -> Result<Answer<'_>, ClientError> {
        self.fill(FRAME_LEN_BYTES)?;
        let length = self.at(self.start);
        let len = usize::try_from(length).unwrap_or(usize::MAX);
        if !(4..=RESPONSE_BYTES_MAX).contains(&len) {
            return Err(ClientError::Length(length));
        }
        self.fill(FRAME_LEN_BYTES + len)?;
        let from = self.start + FRAME_LEN_BYTES;
        self.start = from + len;
        let correlation_id = self.at(from);
        Ok(Answer { correlation_id, frame: &self.buffer[from..from + len] })
    }

    fn at(&self, at: usize) -> i32 {
        i32::from_be_bytes(self.buffer[at..at + 4].try_into().expect("four bytes"))
    }

    /// Reads until at least `need` bytes wait in one piece.
    fn fill(&mut self, need: usize) -> Result<(), ClientError> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        if self.start + need > self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            if need > self.buffer.len() {
                self.buffer.resize(need.max(BUFFER_BYTES), 0);
            }
        }
        while self.end - self.start < need {
            let missing = self.start + need - self.end;
            let to = if missing > BUFFER_BYTES { self.end + missing } else { self.buffer.len() };
            match self.stream.read(&mut self.buffer[self.end..to]) {
                Ok(0) => return Err(ClientError::Closed),
                Ok(read) => self.end += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
