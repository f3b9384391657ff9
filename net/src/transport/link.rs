//! An outgoing connection to another node: sends requests and receives responses, in order. Links
//! carry traffic between nodes; clients of the broker use `client.rs`.
//!
//! A link is useless after an error or a timeout, because its next response would belong to another
//! request. Drop it and reconnect.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use engine::time::Instant;
use engine::wait::FairSemaphore;
use futures_lite::{FutureExt, future};
use security::zeroize::Zeroizing;
use security::{Connector, sasl};
use wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use wire::{DecodeError, Encoded, ErrorCode, Message, Request, decode_response, encode_request};

use crate::env::{NetEnv, Stream};
use crate::limits::Tenant;
use crate::transport::channel::Channel;
use crate::transport::dial::connect_any;
use crate::transport::frame::Frame;
use crate::transport::inbox::{Inbox, InboxError, Spare};

/// The `client.id` of all requests between nodes.
pub const CLIENT_ID: &str = "ringbolt";

/// Longest response, in bytes. A snapshot of a large cluster fits.
const ANSWER_BYTES_MAX: usize = 512 << 20;
/// Time between two tries for the permit of a login. Its holder may be on another shard.
const PERMIT_POLL_PERIOD: Duration = Duration::from_millis(5);

/// A connection to another node.
pub struct Link<E: NetEnv> {
    env: E,
    stream: Channel<E>,
    /// When the SASL session is about to expire. Links do not authenticate again; their users open new ones.
    stale_at: Option<Instant>,
    /// Its `host:port`, if the host is a name.
    name: Option<Box<str>>,
    inbox: Inbox,
    next: i32,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The connection could not be made or was lost.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The received bytes are not a frame.
    #[error(transparent)]
    Frame(#[from] InboxError),
    /// The frame does not decode as the expected response.
    #[error("malformed response: {0}")]
    Decode(#[from] DecodeError),
    /// The response belongs to another request.
    #[error("got response {got}, expected {expected}")]
    OutOfOrder {
        /// The received correlation id.
        got: i32,
        /// The expected correlation id.
        expected: i32,
    },
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The timeout expired.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The SASL exchange failed.
    #[error("authentication failed: {0}")]
    Authentication(String),
}

impl<E: NetEnv> Link<E> {
    /// Connects to `HOST:PORT`, with the TLS and the SASL that `connector` asks for.
    pub async fn connect(
        env: &E,
        connector: &Connector,
        address: &str,
        within: Duration,
    ) -> Result<Link<E>, LinkError> {
        let connecting = async {
            let stream = Channel::new(connect_any(env, &env.resolve_all(address).await?).await?);
            let inbox = Inbox::new(ANSWER_BYTES_MAX);
            let name = address.parse::<SocketAddr>().is_err().then(|| address.into());
            let mut link = Link { env: env.clone(), stream, stale_at: None, name, inbox, next: 0 };
            let secured = link.secure(connector, address).await;
            secured.inspect_err(
                |error| tracing::warn!(address, %error, "no secure connection to a node"),
            )?;
            Ok(link)
        };
        in_time(env, within, connecting.boxed_local()).await
    }

    async fn secure(&mut self, connector: &Connector, address: &str) -> Result<(), LinkError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        if let Some(tls) = connector.tls(host.trim_matches(['[', ']']))? {
            let at_once = async || FairSemaphore::new(1, 0).acquire(Tenant::BROKER).await;
            let tls = self.stream.handshake(&self.env, tls.into(), at_once).await?;
            self.stream.set_tls(Some(tls));
        }
        match connector.sasl(host) {
            Some(client) => self.authenticate(connector, client).await,
            None => Ok(()),
        }
    }

    async fn authenticate(
        &mut self,
        connector: &Connector,
        mut client: sasl::Client,
    ) -> Result<(), LinkError> {
        let mechanism = client.mechanism();
        let number = self.send(&SaslHandshakeRequest { mechanism }, 1).await?;
        let frame = self.receive(number).await?;
        if frame.decode::<SaslHandshakeResponse<'_>>(1)?.error_code != ErrorCode::None {
            return Err(LinkError::Authentication(format!(
                "the listener does not offer {mechanism}"
            )));
        }
        let mut challenge = Vec::new();
        loop {
            // SCRAM derives its key here; other mechanisms fetch a token or a ticket.
            let permit = loop {
                match connector.try_step_permit() {
                    Some(permit) => break permit,
                    None => self.env.sleep_until(self.env.now().after(PERMIT_POLL_PERIOD)).await,
                }
            };
            let step = move || {
                let _permit = permit;
                (client.step(&challenge), client)
            };
            let token;
            (token, client) = self.env.spawn_blocking(step).await;
            let Some(token) = token.map_err(LinkError::Authentication)? else { return Ok(()) };
            let request = SaslAuthenticateRequest { auth_bytes: &token }.encode(2, number, None);
            self.stream
                .write_all(&mut [IoSlice::new(&Zeroizing::new(request.into_bytes()))])
                .await?;
            let frame = self.receive(number).await?;
            let response: SaslAuthenticateResponse<'_> = frame.decode(2)?;
            if response.error_code != ErrorCode::None {
                return Err(LinkError::Authentication(
                    response.error_message.unwrap_or_default().into(),
                ));
            }
            if let Ok(millis @ 1..) = u64::try_from(response.session_lifetime_ms) {
                self.stale_at = Some(self.env.now().after(Duration::from_millis(millis / 2)));
            }
            challenge = response.auth_bytes.into_owned();
        }
    }

    /// Like [`Link::call`] for a response of any length: it gives up only after a silence of `within`.
    pub async fn download<'q, R: Request<'q>>(
        &mut self,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<ResponseFrame, LinkError> {
        let env = self.env.clone();
        let number = in_time(&env, within, self.send(request, version)).await?;
        let frame =
            read_unless_silent(&env, &self.stream, &mut self.inbox, &Spare::default(), within)
                .await?;
        frame.expect(number)?;
        Ok(frame)
    }

    /// Sends a request and waits for its response.
    pub async fn call<'q, R: Request<'q>>(
        &mut self,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<ResponseFrame, LinkError> {
        let env = self.env.clone();
        let calling = async {
            let number = self.send(request, version).await?;
            self.receive(number).await
        };
        in_time(&env, within, calling).await
    }

    /// Whether the connection is still open and no unrequested bytes have arrived.
    pub async fn is_quiet(&self) -> bool {
        let mut byte = [0];
        let mut read = std::pin::pin!(self.stream.read(&mut byte));
        // A read that is dropped has taken nothing.
        future::poll_once(&mut read).await.is_none() && self.inbox.is_empty() && !self.is_stale()
    }

    /// Whether its SASL session is about to expire, or its host's name leads elsewhere by now.
    pub fn is_stale(&self) -> bool {
        self.stale_at.is_some_and(|at| self.env.now() >= at)
            || is_outdated(&self.env, &self.stream, self.name.as_deref())
    }

    /// Waits until an idle link ends, and returns why. It may be used again if the wait is given up.
    pub(crate) async fn ended(&self) -> LinkError {
        self.stream.read(&mut [0]).await.map_or_else(LinkError::Io, |_| LinkError::Closed)
    }

    /// Sends a request. Responses arrive in request order.
    pub async fn send<'q, R: Request<'q>>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<i32, LinkError> {
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        let frame: Encoded = encode_request(request, version, number, Some(CLIENT_ID));
        self.stream.write_all(&mut [IoSlice::new(&frame.into_bytes())]).await?;
        Ok(number)
    }

    /// Receives the response to request `number`, which must be the next one due.
    pub async fn receive(&mut self, number: i32) -> Result<ResponseFrame, LinkError> {
        let answer = ResponseFrame(read_frame(&self.stream, &mut self.inbox).await?);
        answer.expect(number)?;
        Ok(answer)
    }
}

/// The sending side of a link.
pub struct Sending<E: NetEnv> {
    stream: Rc<Channel<E>>,
    next: i32,
}

/// The receiving side of a link.
pub struct Receiving<E: NetEnv> {
    env: E,
    stream: Rc<Channel<E>>,
    name: Option<Box<str>>,
    inbox: Inbox,
}

impl<E: NetEnv> Link<E> {
    /// Both sides of a link on which nothing was sent yet.
    pub fn split(self) -> (Sending<E>, Receiving<E>) {
        let stream = Rc::new(self.stream);
        let sending = Sending { stream: stream.clone(), next: self.next };
        (sending, Receiving { env: self.env, stream, name: self.name, inbox: self.inbox })
    }
}

impl<E: NetEnv> Sending<E> {
    /// The correlation id of the next request.
    pub fn take_number(&mut self) -> i32 {
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        number
    }

    /// Sends a request that was encoded with such a correlation id.
    pub async fn send(&mut self, frame: Encoded) -> Result<(), LinkError> {
        Ok(self.stream.write_all(&mut [IoSlice::new(&frame.into_bytes())]).await?)
    }

    /// The same without waiting for the socket, if it can. The request may be lost when both sides are dropped.
    pub(crate) async fn post(&mut self, frame: Encoded) -> Result<(), LinkError> {
        if let Some(frame) = self.stream.post(frame.into()) {
            self.stream.send_frames([frame]).await?;
        }
        Ok(())
    }
}

impl<E: NetEnv> Receiving<E> {
    /// Receives the next response, however long it takes. Gives up after a silence of `within`, and
    /// may then be called again. A large response over a slow line does not count as silence.
    pub async fn next(&mut self, within: Duration) -> Result<ResponseFrame, LinkError> {
        self.next_reusing(&Spare::default(), within).await
    }

    /// The same into the buffer that `spare` keeps, if that fits.
    pub(crate) async fn next_reusing(
        &mut self,
        spare: &Spare,
        within: Duration,
    ) -> Result<ResponseFrame, LinkError> {
        read_unless_silent(&self.env, &self.stream, &mut self.inbox, spare, within).await
    }

    /// Whether its host's name leads elsewhere by now.
    pub(crate) fn is_outdated(&self) -> bool {
        is_outdated(&self.env, &self.stream, self.name.as_deref())
    }
}

fn is_outdated<E: NetEnv>(env: &E, stream: &Channel<E>, name: Option<&str>) -> bool {
    name.is_some_and(|name| env.is_outdated(name, stream.socket.peer()))
}

async fn read_unless_silent<E: NetEnv>(
    env: &E,
    stream: &Channel<E>,
    inbox: &mut Inbox,
    spare: &Spare,
    within: Duration,
) -> Result<ResponseFrame, LinkError> {
    loop {
        if let Some(frame) = inbox.take()? {
            return Ok(ResponseFrame(frame));
        }
        inbox.reuse(spare);
        let read = in_time(env, within, async { Ok(stream.receive(inbox).await?) }).await?;
        if read == 0 {
            return Err(LinkError::Closed);
        }
        inbox.filled(read);
    }
}

/// Reads until a whole frame is there.
async fn read_frame<E: NetEnv>(stream: &Channel<E>, inbox: &mut Inbox) -> Result<Frame, LinkError> {
    loop {
        if let Some(frame) = inbox.take()? {
            return Ok(frame);
        }
        let read = stream.receive(inbox).await?;
        if read == 0 {
            return Err(LinkError::Closed);
        }
        inbox.filled(read);
    }
}

/// A frame that answers a request.
pub struct ResponseFrame(Frame);

impl ResponseFrame {
    /// Whether it answers request `number`.
    pub fn expect(&self, number: i32) -> Result<(), LinkError> {
        let got = self.0.first_chunk().map_or(-1, |bytes| i32::from_be_bytes(*bytes));
        if got == number { Ok(()) } else { Err(LinkError::OutOfOrder { got, expected: number }) }
    }

    /// Drops it, and offers its buffer for the next frame.
    pub(crate) fn leave_to(self, spare: &Spare) {
        spare.keep(self.0);
    }

    /// See `Frame::buffer`.
    pub fn buffer(&self) -> &engine::env::Slice {
        self.0.buffer()
    }

    /// Decodes the response.
    pub fn decode<'a, M: Message<'a>>(&'a self, version: i16) -> Result<M, LinkError> {
        Ok(decode_response(&self.0, version)?.1)
    }
}

async fn in_time<E: NetEnv, T>(
    env: &E,
    within: Duration,
    work: impl Future<Output = Result<T, LinkError>>,
) -> Result<T, LinkError> {
    let late = async {
        env.sleep_until(env.now().after(within)).await;
        Err(LinkError::TimedOut(within))
    };
    future::or(work, late).await
}
