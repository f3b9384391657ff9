//! Finds the principal of a connection: from its certificate, or by SASL. Brokers and controllers share
//! this.
//!
//! ```text
//! TLS handshake ─► Start ─SaslHandshake─► Exchange ─last token─► Done ─SaslHandshake (KIP-368)─► Exchange
//! ```
//! A listener without SASL goes straight to `Done`. A *stranger* is a connection that has not reached
//! `Done` yet. It may ask for ApiVersions and nothing else. Source: Kafka's `SaslServerAuthenticator`.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::time::{Instant, Timestamp};
use security::sasl::{self, Failure, Mechanism, Step};
use security::{Acceptor, Principal, Security};
use wire::apis::API_VERSIONS;
use wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use wire::{Encoded, ErrorCode, Message, Reader, RequestHeader};

use crate::api::authorizer::AUDIT_DENIED;
use crate::api::context::{Client, Listener, Role};
use crate::api::credentials::Stored;
use crate::broker::admission::queues::Handshakes;
use crate::env::NetEnv;
use crate::transport::channel::Channel;

/// Longest time that a connection may stay a stranger.
pub(crate) const STRANGER_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest frame of a stranger, in bytes. It fits the first buffer of a connection.
pub(crate) const STRANGER_FRAME_BYTES_MAX: usize = 16_000;
/// Longest frame of a login that is overwritten after its use, in bytes.
pub(crate) const WIPED_FRAME_BYTES_MAX: usize = 1 << 20;
/// Longest frame with a JWT or a Kerberos ticket on a controller's listener, in bytes. No budget counts
/// the buffers there. Active Directory's longest ticket has 64 KiB.
const CONTROLLER_TOKEN_BYTES_MAX: usize = 68 << 10;
/// Most frames of a stranger. A login needs six at most.
const STRANGER_FRAMES_MAX: u32 = 10;
/// Most SASL requests that a connection survives being refused after its login. No quota counts them.
const REFUSALS_MAX: u32 = 10;
/// Shortest time between two re-authentications, as in Kafka.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

fn key_of(frame: &[u8]) -> i16 {
    frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key))
}

/// The token of a SaslAuthenticate request.
fn token_of(frame: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader::of_request(frame);
    let header = RequestHeader::decode(&mut reader).ok();
    let version = header.filter(|it| it.api.key == SaslAuthenticateRequest::KEY)?.version;
    Some(SaslAuthenticateRequest::decode(&mut reader, version).ok()?.auth_bytes)
}

enum State {
    Tls,
    Start,
    /// `is_bare`: the tokens come without a header, after SaslHandshake version 0.
    Exchange {
        server: Box<sasl::Server>,
        is_bare: bool,
    },
    Done,
}

/// The result of a frame that was for the authentication itself, or that came too early or too late.
pub(crate) enum Intercepted {
    /// The exchange goes on, or has succeeded.
    Respond(Encoded),
    /// The exchange has succeeded, and the client expects no response.
    Continue,
    /// The connection has to end, after this response. The audit trail has the reason.
    Close(Option<Encoded>),
}

/// The authentication of one connection.
pub(crate) struct Authentication {
    acceptor: Arc<Acceptor>,
    client: Arc<Client>,
    state: State,
    /// How many frames the client has sent as a stranger; `None` after that.
    stranger_frames: Option<u32>,
    /// How many SASL requests were refused since the last login.
    refusals: u32,
    mechanism: String,
    /// The result of the current frame's step, if a blocking thread has computed it.
    stepped: Option<Result<Step, Failure>>,
    expires_at: Option<Instant>,
    again_at: Instant,
}

impl Authentication {
    /// The state of a connection that the listener `name` has just accepted.
    pub(crate) fn new(
        security: &Security,
        name: &str,
        role: Role,
        peer: SocketAddr,
    ) -> Authentication {
        let acceptor = security.acceptor(name);
        let protocol = acceptor.protocol();
        let listener = Listener { name: name.to_owned(), role };
        let state = match (protocol.has_tls(), protocol.has_sasl()) {
            (true, _) => State::Tls,
            (false, true) => State::Start,
            (false, false) => State::Done,
        };
        Authentication {
            acceptor,
            client: Arc::new(Client::new(listener, peer)),
            stranger_frames: (!matches!(state, State::Done)).then_some(0),
            state,
            refusals: 0,
            mechanism: String::new(),
            stepped: None,
            expires_at: None,
            again_at: Instant::ZERO,
        }
    }

    /// The client, with the principal that is proved so far.
    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Gives a connection to the inter-broker listener the role of any client.
    pub(crate) fn demote(&mut self) {
        Arc::make_mut(&mut self.client).listener.role = Role::Client;
    }

    /// The end of the session, if it has one.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.expires_at
    }

    /// Whether the client has never completed its authentication.
    pub(crate) fn is_stranger(&self) -> bool {
        self.stranger_frames.is_some()
    }

    /// Whether the next frame is a SASL token without a header.
    pub(crate) fn expects_bare_token(&self) -> bool {
        matches!(self.state, State::Exchange { is_bare: true, .. })
    }

    /// The longest frame that the client may send next, in bytes, where others may send `usual`.
    pub(crate) fn frame_bytes_max(&self, usual: usize) -> usize {
        match &self.state {
            State::Done => usual,
            State::Exchange { server, .. } if server.expects_long_token() => {
                let bytes_max = self.acceptor.receive_bytes_max();
                match self.client.listener.role {
                    Role::Controller => bytes_max.min(CONTROLLER_TOKEN_BYTES_MAX),
                    _ => bytes_max,
                }
            }
            _ => self.acceptor.receive_bytes_max().min(STRANGER_FRAME_BYTES_MAX),
        }
    }

    /// Runs the TLS handshake, if the listener has one and it is still to do.
    pub(crate) async fn handshake<E: NetEnv>(
        &mut self,
        env: &E,
        channel: &Channel<E>,
        handshakes: &Handshakes,
    ) -> io::Result<()> {
        if !matches!(self.state, State::Tls) {
            return Ok(());
        }
        let tls = self
            .acceptor
            .tls()?
            .ok_or_else(|| io::Error::other("the listener has no certificate"))?;
        let host = self.client.tenant();
        let tls = channel
            .handshake(env, tls.into(), async || handshakes.turn(host).await)
            .await
            .inspect_err(|error| {
                if error.kind() == io::ErrorKind::InvalidData {
                    self.audit(&error.to_string());
                }
            })?;
        self.state = State::Start;
        if !self.acceptor.protocol().has_sasl() {
            let principal = self.acceptor.principal_of(&tls).inspect_err(|why| self.audit(why));
            self.admit(principal.map_err(io::Error::other)?);
        }
        channel.set_tls(Some(tls));
        Ok(())
    }

    fn admit(&mut self, principal: Principal) {
        Arc::make_mut(&mut self.client).log_in(principal);
        (self.state, self.stranger_frames, self.refusals) = (State::Done, None, 0);
    }

    fn audit(&self, why: &str) {
        let Client { listener, peer, principal, .. } = &*self.client;
        let line = format!(
            "{} from {peer} on {}: authentication failed: {why}",
            principal.name, listener.name
        );
        tracing::info!(target: AUDIT_DENIED, "{}", line.replace(char::is_control, "?"));
    }

    fn close(&self, why: &str, response: Option<Encoded>) -> Intercepted {
        self.audit(why);
        Intercepted::Close(response)
    }

    /// Whether the frame is an ordinary request of a client that has logged in.
    pub(crate) fn passes(&self, frame: &[u8], now: Instant) -> bool {
        matches!(self.state, State::Done)
            && !matches!(key_of(frame), SaslHandshakeRequest::KEY | SaslAuthenticateRequest::KEY)
            && self.expires_at.is_none_or(|at| now <= at)
    }

    /// Looks at a frame before the pipeline does. `None`: the frame is a request that may go on.
    ///
    /// A token's signature may take a millisecond to check. A host's logins take turns, so that
    /// thousands of them stand before no other work of the shard.
    pub(crate) async fn intercept<E: NetEnv>(
        &mut self,
        env: &E,
        handshakes: &Handshakes,
        frame: &[u8],
        stored: &Stored<'_>,
    ) -> Option<Intercepted> {
        if self.passes(frame, env.now()) {
            return None;
        }
        let _place = handshakes.login(self.client.tenant()).await;
        self.stepped = self.run_blocking_step(env, handshakes, frame).await;
        let intercepted = self.on_frame(frame, stored, env.now(), env.wall());
        env.maybe_yield().await;
        intercepted
    }

    /// Gives the frame's token to the thread of the TLS handshakes, if its step reads files.
    async fn run_blocking_step<E: NetEnv>(
        &mut self,
        env: &E,
        handshakes: &Handshakes,
        frame: &[u8],
    ) -> Option<Result<Step, Failure>> {
        let tenant = self.client.tenant();
        let State::Exchange { server, is_bare } = &mut self.state else { return None };
        let token = if *is_bare { frame } else { token_of(frame)? };
        let blocking = server.take_blocking_step()?;
        let token = token.to_vec();
        let permit = handshakes.turn(tenant).await;
        let (step, next) = permit.spawn_blocking(env, move || blocking.run(&token)).await;
        **server = next;
        Some(step)
    }

    fn on_frame(
        &mut self,
        frame: &[u8],
        stored: &Stored<'_>,
        now: Instant,
        wall: Timestamp,
    ) -> Option<Intercepted> {
        self.stranger_frames = self.stranger_frames.map(|count| count + 1);
        if self.stranger_frames > Some(STRANGER_FRAMES_MAX) {
            return Some(self.close("the client sends requests and does not log in", None));
        }
        Some(match (&self.state, key_of(frame)) {
            (State::Exchange { is_bare: true, .. }, _) => {
                match self.step(frame, stored, now, wall) {
                    // Unlike the other mechanisms, GSSAPI ends with the client's token.
                    Ok(_)
                        if matches!(self.state, State::Done)
                            && self.mechanism == Mechanism::Gssapi.name() =>
                    {
                        Intercepted::Continue
                    }
                    Ok(token) => Intercepted::Respond(Encoded::bare(&token)),
                    Err(failure) => self.close(&failure.for_log, None),
                }
            }
            (State::Done, key)
                if key != SaslHandshakeRequest::KEY
                    && self.expires_at.is_some_and(|at| now > at) =>
            {
                self.close("the session has expired", None)
            }
            (State::Done, SaslHandshakeRequest::KEY | SaslAuthenticateRequest::KEY)
                if frame.len() > STRANGER_FRAME_BYTES_MAX =>
            {
                self.close("a SASL request is too long", None)
            }
            (_, SaslHandshakeRequest::KEY | SaslAuthenticateRequest::KEY) => {
                let intercepted = self.on_sasl(frame, stored, now, wall);
                intercepted.unwrap_or_else(|| self.close("a SASL request is malformed", None))
            }
            (State::Done, _) | (State::Start, API_VERSIONS) => return None,
            _ => self.close(
                "the client sent a request before it logged in; it may lack sasl.mechanism",
                None,
            ),
        })
    }

    /// Handles SaslHandshake or SaslAuthenticate. `None`: the request is malformed.
    fn on_sasl(
        &mut self,
        frame: &[u8],
        stored: &Stored<'_>,
        now: Instant,
        wall: Timestamp,
    ) -> Option<Intercepted> {
        let mut reader = Reader::of_request(frame);
        let RequestHeader { api, version, correlation_id, .. } =
            RequestHeader::decode(&mut reader).ok()?;
        let was_done = matches!(self.state, State::Done);
        let (response, failure) = if api.key == SaslHandshakeRequest::KEY {
            let request = SaslHandshakeRequest::decode(&mut reader, version).ok()?;
            let failure = self.begin(request.mechanism, version == 0, now).err();
            let response = SaslHandshakeResponse {
                error_code: failure.unwrap_or(ErrorCode::None),
                mechanisms: self.acceptor.mechanisms().into_iter().map(Cow::Borrowed).collect(),
            };
            let failure = failure.map(|code| format!("{code:?} for {:?}", request.mechanism));
            (response.encode(version, correlation_id), failure)
        } else {
            let request = SaslAuthenticateRequest::decode(&mut reader, version).ok()?;
            let mut response = SaslAuthenticateResponse::default();
            let failure = match self.step(request.auth_bytes, stored, now, wall) {
                Ok(token) => {
                    let lifetime = self.expires_at.map_or(0, |at| at.since(now).as_millis().max(1));
                    (response.auth_bytes, response.session_lifetime_ms) =
                        (token.into(), lifetime as i64);
                    None
                }
                Err(Failure { for_client, for_log }) => {
                    response.error_code = match self.state {
                        State::Exchange { .. } => ErrorCode::SaslAuthenticationFailed,
                        _ => ErrorCode::IllegalSaslState,
                    };
                    response.error_message = Some(for_client.into());
                    Some(for_log)
                }
            };
            (response.encode(version, correlation_id), failure)
        };
        self.refusals += u32::from(failure.is_some());
        Some(match failure {
            Some(why) if !was_done || self.refusals > REFUSALS_MAX => {
                self.close(&why, Some(response))
            }
            _ => Intercepted::Respond(response),
        })
    }

    /// Begins an exchange. A client that authenticates again keeps its mechanism.
    fn begin(&mut self, mechanism: &str, is_bare: bool, now: Instant) -> Result<(), ErrorCode> {
        match self.state {
            State::Start => {}
            State::Done
                if self.expires_at.is_some()
                    && mechanism == self.mechanism
                    && now >= self.again_at =>
            {
                self.again_at = now.after(AGAIN_AFTER);
            }
            _ => return Err(ErrorCode::IllegalSaslState),
        }
        let server = self.acceptor.sasl(mechanism).ok_or(ErrorCode::UnsupportedSaslMechanism)?;
        self.state = State::Exchange { server: server.into(), is_bare };
        (self.mechanism, self.expires_at) = (mechanism.to_owned(), None);
        Ok(())
    }

    /// Takes a token of the client, and returns the server's.
    fn step(
        &mut self,
        token: &[u8],
        stored: &Stored<'_>,
        now: Instant,
        wall: Timestamp,
    ) -> Result<Vec<u8>, Failure> {
        let failure = |why: &str| Failure { for_client: why.into(), for_log: why.into() };
        let State::Exchange { server, .. } = &mut self.state else {
            return Err(failure("SaslAuthenticate has to follow a SaslHandshake"));
        };
        let step = self.stepped.take().unwrap_or_else(|| server.step(token, stored, wall.0));
        let (token, principal, expires_ms) = match step? {
            Step::Challenge(token) => return Ok(token),
            Step::Done { token, principal, expires_ms } => (token, principal, expires_ms),
        };
        if !self.is_stranger() && principal != self.client.principal {
            return Err(failure("A connection cannot change its principal"));
        }
        let of_credential =
            expires_ms.map(|at| Duration::from_millis(Timestamp(at).millis_since(wall)));
        let lifetime = of_credential.into_iter().chain(self.acceptor.reauth_max()).min();
        self.expires_at = lifetime.map(|lifetime| now.after(lifetime));
        self.admit(principal);
        Ok(token)
    }
}
