//! Both sides of a SASL exchange (RFC 4422), as tokens in and tokens out; and PLAIN (RFC 4616).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::bearer::Tokens;
use crate::oauth::Validator;
use crate::scram::{self, Credential, Hash};
use crate::settings::{Login, Properties};
use crate::{Principal, kerberos, sha256};

/// Most characters of a stranger's text in a line of the log.
pub(crate) const QUOTED_CHARS_MAX: usize = 100;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// RFC 4616, KIP-43.
    Plain,
    /// RFC 5802, KIP-84.
    Scram(Hash),
    /// RFC 7628, KIP-768.
    OauthBearer,
    /// Kerberos: RFC 4752, KIP-12.
    Gssapi,
}

impl Mechanism {
    /// All that are supported.
    pub const ALL: [Mechanism; 5] = [
        Self::Plain,
        Self::Scram(Hash::Sha256),
        Self::Scram(Hash::Sha512),
        Self::OauthBearer,
        Self::Gssapi,
    ];

    /// Its name in settings and on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Mechanism::OauthBearer => "OAUTHBEARER",
            Mechanism::Gssapi => "GSSAPI",
        }
    }

    pub(crate) fn all_names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }

    pub(crate) fn parse(text: &str) -> Result<Mechanism, String> {
        let found = Self::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(text));
        found.ok_or_else(|| format!("{text} is not supported; there are {}", Self::all_names()))
    }
}

/// The SCRAM credentials in the cluster's metadata.
pub trait Credentials {
    /// The credential of a user (KIP-554).
    fn user(&self, name: &str, hash: Hash) -> Option<Credential>;
    /// The credential of a delegation token, its owner as `User:name`, and its expiry in ms (KIP-48).
    fn token(&self, id: &str, hash: Hash) -> Option<(Credential, String, i64)>;
}

/// The server's answer to a token.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The client gets this, and has to answer.
    Challenge(Vec<u8>),
    /// The client has proved its identity.
    Done {
        /// The last token for the client.
        token: Vec<u8>,
        /// The identity.
        principal: Principal,
        /// The end of the credential's life, in milliseconds since 1970.
        expires_ms: Option<i64>,
    },
}

/// A refused login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Kafka's message, which does not tell whether the user exists.
    pub for_client: String,
    /// The true reason. It holds no secret.
    pub for_log: String,
}

/// A mechanism with all that it checks logins against.
#[derive(Clone)]
pub(crate) enum Method {
    /// The digests of the passwords: comparing those does not tell a password's length.
    Plain(Arc<BTreeMap<String, [u8; 32]>>),
    Scram(Arc<scram::Realm>),
    Oauth(Arc<Validator>),
    Kerberos(Arc<kerberos::Acceptor>),
}

impl Method {
    pub(crate) fn plain(users: &Properties) -> Method {
        let digests =
            users.iter().map(|(name, password)| (name.clone(), sha256(password.expose())));
        Method::Plain(Arc::new(digests.collect()))
    }
}

/// The server's side of one exchange. After its end, good or bad, every step fails.
pub struct Server(Option<ServerState>);

enum ServerState {
    First(Method),
    Proof(scram::Challenged),
    /// OAUTHBEARER sends its error as a challenge, and fails one token later (RFC 7628 §3.2.3).
    Refused(Failure),
    Kerberos(kerberos::Server),
}

/// A step that reads files, taken out of its [`Server`] to run on a thread that may block.
pub struct BlockingStep(kerberos::Server);

impl BlockingStep {
    /// Takes the client's next token. It also returns the server for the rest of the exchange.
    pub fn run(mut self, token: &[u8]) -> (Result<Step, Failure>, Server) {
        let step = self.0.step(token).map_err(|why| Failure {
            for_client: "Authentication failed during authentication due to invalid credentials \
                         with SASL mechanism GSSAPI"
                .into(),
            for_log: format!("GSSAPI: {why}"),
        });
        let goes_on = matches!(step, Ok(Step::Challenge(_)));
        (step, Server(goes_on.then_some(ServerState::Kerberos(self.0))))
    }
}

impl Server {
    pub(crate) fn new(method: Method) -> Server {
        Server(Some(ServerState::First(method)))
    }

    /// The next step, if it blocks, as those of GSSAPI do. The exchange then goes on only through it.
    pub fn take_blocking_step(&mut self) -> Option<BlockingStep> {
        match self.0.take()? {
            ServerState::First(Method::Kerberos(acceptor)) => {
                Some(BlockingStep(kerberos::Server::new(acceptor)))
            }
            ServerState::Kerberos(server) => Some(BlockingStep(server)),
            other => {
                self.0 = Some(other);
                None
            }
        }
    }

    /// Whether the next token may be a JWT or a Kerberos ticket. Those grow with their owner's groups.
    pub fn expects_long_token(&self) -> bool {
        matches!(self.0, Some(ServerState::First(Method::Oauth(_) | Method::Kerberos(_))))
    }

    /// Takes the client's next token. It derives no key, and does no IO unless
    /// [`Server::take_blocking_step`] would have returned a step.
    pub fn step(
        &mut self,
        token: &[u8],
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<Step, Failure> {
        if let Some(blocking) = self.take_blocking_step() {
            let step;
            (step, *self) = blocking.run(token);
            return step;
        }
        let step = self.advance(token, credentials, now_ms);
        wipe_stack();
        step
    }

    #[inline(never)]
    fn advance(
        &mut self,
        token: &[u8],
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<Step, Failure> {
        let failure = |why: &str| Failure {
            for_client: format!("Authentication failed: {why}"),
            for_log: why.into(),
        };
        let state = self.0.take().ok_or_else(|| failure("the exchange is over"))?;
        let token = str::from_utf8(token).map_err(|_| failure("the token is not UTF-8"))?;
        let (challenge, next) = match state {
            ServerState::First(Method::Plain(users)) => {
                let hidden = failure("Invalid username or password");
                return plain(&users, token).map_err(|for_log| Failure { for_log, ..hidden });
            }
            ServerState::First(Method::Scram(realm)) => {
                let (challenge, challenged) =
                    realm.challenge(token, credentials, &scram::nonce())?;
                (challenge, ServerState::Proof(challenged))
            }
            ServerState::First(Method::Oauth(validator)) => match validator.admit(token, now_ms) {
                Ok(done) => return Ok(done),
                Err(failure) => (failure.for_client.clone(), ServerState::Refused(failure)),
            },
            ServerState::Proof(challenged) => return challenged.verify(token, credentials, now_ms),
            ServerState::Refused(failure) => return Err(failure),
            ServerState::First(Method::Kerberos(_)) | ServerState::Kerberos(_) => {
                unreachable!("these are blocking steps")
            }
        };
        self.0 = Some(next);
        Ok(Step::Challenge(challenge.into()))
    }
}

/// Overwrites 32 KiB below the caller, where hash functions leave copies of their input.
#[inline(never)]
fn wipe_stack() {
    std::hint::black_box(&mut [0u8; 32 << 10]);
}

fn plain(users: &BTreeMap<String, [u8; 32]>, token: &str) -> Result<Step, String> {
    let [act_as, user, password] = token.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err("PLAIN: the token does not have three parts".into());
    };
    let known = users.get(user);
    let is_right = bool::from(sha256(password.as_bytes()).ct_eq(known.unwrap_or(&[0; 32])));
    let why = match known {
        None => "is unknown",
        Some(_) if !is_right => "gave a wrong password",
        Some(_) if !act_as.is_empty() && act_as != user => "asked to act as another",
        Some(_) => {
            let principal = Principal::of_user(user);
            return Ok(Step::Done { token: Vec::new(), principal, expires_ms: None });
        }
    };
    Err(format!("PLAIN: user {} {why}", quoted(user)))
}

/// A stranger's text, made fit for the log.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}

/// A client's means to log in.
#[derive(Clone, Debug)]
pub(crate) enum Identity {
    Password(Login),
    Bearer(Arc<Tokens>),
    Kerberos(Arc<kerberos::Initiator>),
}

/// The client's side of one exchange.
pub struct Client {
    mechanism: Mechanism,
    state: Option<ClientState>,
}

enum ClientState {
    Password(Login),
    Challenge {
        login: Login,
        hash: Hash,
        nonce: String,
    },
    Bearer(Arc<Tokens>),
    BearerSent(Arc<Tokens>),
    /// The server's error is confirmed, so that it ends the exchange.
    BearerRefused,
    Kerberos(kerberos::Client),
    Last {
        expected: String,
    },
}

impl Client {
    /// `host` is the server's. Only Kerberos needs it.
    pub(crate) fn new(identity: Identity, host: &str) -> Client {
        let (mechanism, state) = match identity {
            Identity::Password(login) => (login.mechanism, ClientState::Password(login)),
            Identity::Bearer(tokens) => (Mechanism::OauthBearer, ClientState::Bearer(tokens)),
            Identity::Kerberos(initiator) => {
                (Mechanism::Gssapi, ClientState::Kerberos(kerberos::Client::new(initiator, host)))
            }
        };
        Client { mechanism, state: Some(state) }
    }

    /// The mechanism's name, for SaslHandshake.
    pub fn mechanism(&self) -> &'static str {
        self.mechanism.name()
    }

    /// Answers a challenge; the first one is empty. `None`: the login has succeeded. A step may block:
    /// SCRAM derives a key, OAUTHBEARER fetches a token, and GSSAPI a ticket.
    pub fn step(&mut self, challenge: &[u8]) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        let last = || ClientState::Last { expected: String::new() };
        let (token, next): (Vec<u8>, _) = match self.state.take().ok_or("the exchange is over")? {
            ClientState::Password(login) => match login.mechanism {
                Mechanism::Scram(hash) => {
                    let nonce = scram::nonce();
                    let token = format!("n,,{}", scram::first(&login, &nonce));
                    (token.into(), ClientState::Challenge { login, hash, nonce })
                }
                _ => (["", &login.user, login.password.expose_text()].join("\0").into(), last()),
            },
            ClientState::Challenge { login, hash, nonce } => {
                let challenge =
                    str::from_utf8(challenge).map_err(|_| "the challenge is not UTF-8")?;
                let (token, expected) = scram::prove(hash, &login, &nonce, challenge)?;
                (token.into(), ClientState::Last { expected })
            }
            ClientState::Bearer(tokens) => {
                (tokens.message(Instant::now())?.into(), ClientState::BearerSent(tokens))
            }
            ClientState::BearerSent(_) if challenge.is_empty() => return Ok(None),
            ClientState::BearerSent(tokens) => {
                tokens.forget();
                (vec![1], ClientState::BearerRefused)
            }
            ClientState::BearerRefused => return Err("the server has refused the token".into()),
            ClientState::Kerberos(mut client) => {
                match client.step(challenge).map_err(|why| format!("GSSAPI: {why}"))? {
                    (token, true) => (token, last()),
                    (token, false) => (token, ClientState::Kerberos(client)),
                }
            }
            ClientState::Last { expected } if expected.as_bytes().ct_eq(challenge).into() => {
                return Ok(None);
            }
            ClientState::Last { .. } => {
                return Err("the server has not proved that it knows the password".into());
            }
        };
        self.state = Some(next);
        Ok(Some(token.into()))
    }
}
