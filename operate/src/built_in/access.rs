//! Finds the principal of a request to the registry, and its rights.
//!
//! The registry borrows the security of one listener for clients: its certificate, its demand for a client's certificate,
//! and its users. A subject has the ACLs of its topic.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use config::BrokerConfig;
use config::admin::RegistryListener;
use coordinator::cluster::acl::{Operation, Resource};
use engine::ids::Offset;
use net::process::Node;
use registry::{Action, Rights};
use security::sasl::{Mechanism, Step};
use security::settings::{Inbound, Login, Outbound};
use security::tls::ClientAuth;
use security::{Acceptor, Connector, Principal};

use crate::console::access::{client_listeners, logins};
use crate::http::Request;

/// Most logins that are remembered, and for how long at most.
const SESSIONS_MAX: usize = 1_024;
const SESSION_MS_MAX: i64 = 60_000;

/// The security of the registry's listener.
pub(super) struct Gate {
    name: String,
    inbound: Inbound,
    acceptor: Arc<Acceptor>,
    has_tls: bool,
    /// A password takes milliseconds to check. The key is the digest of its header.
    sessions: Mutex<HashMap<[u8; 32], Session>>,
}

struct Session {
    principal: Principal,
    until_ms: i64,
    /// Any later change of the metadata may be the deletion of its user.
    metadata: Offset,
}

fn asks_for_certificate(inbound: &Inbound) -> bool {
    inbound.tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::None)
}

/// The listener whose security the registry takes, and whether that includes its TLS. Unless the setting names one, it is
/// the best protected: a stranger must not find the registry open beside a listener with logins.
pub(crate) fn choose(
    config: &BrokerConfig,
    scheme: Option<&str>,
) -> Result<(String, Inbound, bool), String> {
    let mut all = client_listeners(config);
    match scheme {
        None | Some("HTTP") => {}
        Some("HTTPS") => all.retain(|it| it.1.tls.is_some()),
        Some(name) => all.retain(|it| config.listeners[it.0].name == name),
    }
    let protection = |inbound: &Inbound| {
        let by_header = inbound.mechanisms.iter().any(|it| it.0 != Mechanism::Gssapi);
        let by_certificate = !inbound.protocol.has_sasl() && asks_for_certificate(inbound);
        let has_users = by_header || by_certificate;
        (has_users, inbound.protocol.has_sasl() || has_users, inbound.tls.is_some(), by_header)
    };
    let best = all.into_iter().rev().max_by_key(|it| protection(&it.1));
    let (at, inbound) = best.ok_or(match scheme {
        Some("HTTPS") => "https:// needs a listener for clients that has TLS",
        _ => "its scheme is neither http nor https, nor the name of a listener for clients",
    })?;
    let name = config.listeners[at].name.clone();
    if matches!(protection(&inbound), (false, true, ..)) {
        return Err(format!(
            "the listener {name} has only Kerberos, which the registry does not take; add a listener with \
             SCRAM, PLAIN, OAUTHBEARER or certificates of clients"
        ));
    } else if scheme == Some("HTTP") && asks_for_certificate(&inbound) {
        return Err(format!(
            "the listener {name} asks for certificates, so http:// cannot serve its users"
        ));
    }
    let has_tls = inbound.tls.is_some() && scheme != Some("HTTP");
    Ok((name, inbound, has_tls))
}

impl Gate {
    pub(super) fn new(node: &Node, listener: &RegistryListener) -> Result<Gate, String> {
        let (name, inbound, has_tls) = choose(&node.config, listener.scheme.as_deref())?;
        let acceptor = node.security.acceptor(&name);
        Ok(Gate { name, inbound, acceptor, has_tls, sessions: Mutex::default() })
    }

    /// The acceptor for its connections.
    pub(super) fn tls(&self) -> Arc<Acceptor> {
        if self.has_tls { self.acceptor.clone() } else { Arc::default() }
    }

    pub(super) fn asks_for_login(&self) -> bool {
        self.inbound.protocol.has_sasl()
    }

    /// The answer to a client without a valid login. It does not tell whether a user exists.
    pub(super) fn advice(&self) -> String {
        format!(
            "Unauthorized. Log in as a user of the listener {}, with basic.auth.user.info or a bearer token.",
            self.name
        )
    }

    /// The principal of a request. An error is for the audit trail.
    pub(super) fn principal(&self, node: &Node, request: &Request) -> Result<Principal, String> {
        if !self.asks_for_login() {
            return request.certificate.clone();
        }
        let header = request.header("authorization").ok_or("it has no Authorization header")?;
        let key = security::sha256(header.as_bytes());
        let (now_ms, metadata) = (config::units::now(), node.metrics.image().offset());
        let sessions = || self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let is_valid = |it: &Session| it.metadata == metadata && now_ms < it.until_ms;
        if let Some(session) = sessions().get(&key).filter(|it| is_valid(it)) {
            return Ok(session.principal.clone());
        }
        let mut outcome = Err("its scheme is none that the listener has".to_owned());
        if let Some((_, token)) =
            header.split_once(' ').filter(|it| it.0.eq_ignore_ascii_case("bearer"))
        {
            outcome = self.check_token(node, token, now_ms);
        }
        for login in logins(request, &self.inbound).unwrap_or_default() {
            outcome = outcome.or_else(|_| self.check_password(node, login, now_ms));
        }
        let (principal, expires_ms) = outcome?;
        let until_ms = expires_ms.unwrap_or(i64::MAX).min(now_ms + SESSION_MS_MAX);
        let mut sessions = sessions();
        if sessions.len() >= SESSIONS_MAX {
            sessions.clear();
        }
        sessions.insert(key, Session { principal: principal.clone(), until_ms, metadata });
        Ok(principal)
    }

    /// Runs both sides of the listener's SASL exchange.
    fn check_password(&self, node: &Node, login: Login, now_ms: i64) -> Proof {
        let mut server = self.acceptor.sasl(login.mechanism.name()).ok_or("no such mechanism")?;
        let connector = Connector::load(&Outbound { login: Some(login), ..Outbound::default() })?;
        let (mut client, mut challenge) = (connector.sasl("").ok_or("no login")?, Vec::new());
        loop {
            let token = client.step(&challenge)?.ok_or("the exchange has ended early")?;
            match node.authenticate(&mut server, &token, now_ms).map_err(|it| it.for_log)? {
                Step::Challenge(next) => challenge = next,
                Step::Done { principal, expires_ms, .. } => return Ok((principal, expires_ms)),
            }
        }
    }

    fn check_token(&self, node: &Node, token: &str, now_ms: i64) -> Proof {
        let server = self.acceptor.sasl(Mechanism::OauthBearer.name());
        let mut server = server.ok_or("the listener does not have OAUTHBEARER")?;
        // A refusal comes as a challenge, and its reason after the client has confirmed that (RFC 7628).
        for message in [&*format!("n,,\x01auth=Bearer {token}\x01\x01"), "\x01"] {
            let step = node.authenticate(&mut server, message.as_bytes(), now_ms);
            if let Step::Done { principal, expires_ms, .. } = step.map_err(|it| it.for_log)? {
                return Ok((principal, expires_ms));
            }
        }
        Err("the token is refused".into())
    }
}

/// A principal with the end of its credential's life, or the reason for a refusal.
type Proof = Result<(Principal, Option<i64>), String>;

/// A client that has proved its name, or needs none.
pub(crate) struct Client<'n> {
    pub node: &'n Node,
    pub principal: Principal,
    pub peer: SocketAddr,
}

/// The topic whose ACLs count for a subject. It need not exist.
pub(crate) fn topic_of(subject: &str) -> &str {
    subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key")).unwrap_or(subject)
}

impl Rights for Client<'_> {
    fn check(&self, action: Action, subject: Option<&str>) -> Result<(), String> {
        let operation = match action {
            Action::Read => Operation::Describe,
            Action::Register => Operation::Write,
            Action::Delete => Operation::Delete,
            Action::Configure => Operation::AlterConfigs,
        };
        let topic = subject.map(topic_of);
        let resource = topic.map_or(Resource::Cluster, Resource::Topic);
        self.node.authorize((&self.principal, self.peer), operation, resource).map_err(|_| {
            let resource = topic.map_or("the cluster".into(), |name| format!("the topic {name}"));
            format!("{} lacks the right {operation:?} on {resource}.", self.principal.name)
        })
    }
}

#[test]
fn the_registry_takes_the_best_protected_listener() {
    let kerberos = "sasl.enabled.mechanisms=GSSAPI\nsasl.kerberos.service.name=kafka\n\
        listener.name.b.gssapi.sasl.jaas.config=Krb5LoginModule required useKeyTab=true storeKey=true keyTab=\"k\" principal=\"kafka/h\";";
    for (protocols, more, scheme, expected) in [
        ("A:PLAINTEXT,B:PLAINTEXT", "", None, Some(("A", false))),
        ("A:PLAINTEXT,B:SSL", "", None, Some(("B", true))),
        ("A:SSL,B:SASL_PLAINTEXT", "", None, Some(("B", false))),
        ("A:SASL_PLAINTEXT,B:SASL_SSL", "", None, Some(("B", true))),
        ("A:PLAINTEXT,B:SASL_SSL", "", Some("HTTP"), Some(("B", false))),
        ("A:PLAINTEXT,B:SASL_SSL", "", Some("A"), Some(("A", false))),
        ("A:PLAINTEXT,B:SSL", "ssl.client.auth=required", None, Some(("B", true))),
        ("A:PLAINTEXT,B:SSL", "ssl.client.auth=required", Some("HTTP"), None),
        ("A:PLAINTEXT,B:PLAINTEXT", "", Some("HTTPS"), None),
        ("A:PLAINTEXT,B:PLAINTEXT", "", Some("C"), None),
        ("A:PLAINTEXT,B:SASL_PLAINTEXT", kerberos, None, None),
    ] {
        let mechanisms =
            if more == kerberos { "" } else { "sasl.enabled.mechanisms=SCRAM-SHA-512" };
        let text = format!(
            "listeners=A://h:2,B://h:3\nssl.keystore.location=k\nssl.truststore.location=t\n{mechanisms}\n\
             listener.security.protocol.map={protocols}\n{more}"
        );
        let inputs = config::Inputs { file: Some(("f".into(), text)), ..Default::default() };
        let chosen = choose(&config::resolve(inputs).unwrap().config, scheme).ok();
        assert_eq!(
            chosen.as_ref().map(|it| (&*it.0, it.2)),
            expected,
            "{protocols} {more} {scheme:?}"
        );
    }
}
