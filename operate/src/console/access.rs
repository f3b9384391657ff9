//! Decides which requests get in, and as whom the console talks to the cluster.
//!
//! The console never uses the node's own identity, which is a super user. It talks to a listener for
//! clients, so the cluster checks logins and ACLs as for any client.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use config::BrokerConfig;
use config::admin::Console as Mode;
use security::sasl::Mechanism;
use security::settings::{Inbound, Login};
use security::tls::ClientAuth;

use crate::http::Request;

/// Resolves `auto`. A node that is only a controller has no console.
pub(crate) fn mode(config: &BrokerConfig, is_loopback: bool) -> Mode {
    match config.admin.console {
        _ if config.cluster.as_ref().is_some_and(|cluster| !cluster.serves) => Mode::Off,
        Mode::Auto if is_loopback => Mode::Write,
        Mode::Auto => Mode::Off,
        mode => mode,
    }
}

/// The identity of a visitor in the cluster. A number is a place in `listeners`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// Each visitor logs in to this listener with their own password.
    Visitor(usize),
    /// All visitors share the client of `admin.client.config`. Only a console that was asked for lends it.
    Configured,
    /// No listener for clients asks for an identity.
    Anonymous(usize),
    /// Clients need a certificate or a token, which a visitor cannot pass on.
    Missing,
}

impl Identity {
    /// A client that is configured for the metrics, the balancer or links must not open the console: passwords come
    /// first, and `admin.console=auto` never uses it.
    pub(crate) fn of(config: &BrokerConfig) -> Identity {
        let clients = client_listeners(config);
        let asks = |it: &Inbound| it.tls.as_ref().map_or(ClientAuth::None, |tls| tls.client_auth);
        let by_password = |it| asks(it) != ClientAuth::Required && mechanisms(it).next().is_some();
        let is_open = |it| asks(it) == ClientAuth::None && !it.protocol.has_sasl();
        match (clients.iter().find(|it| by_password(&it.1)), clients.first()) {
            (Some((at, _)), _) => Identity::Visitor(*at),
            _ if config.admin.client.is_some() && config.admin.console != Mode::Auto => {
                Identity::Configured
            }
            (_, Some((at, _))) if clients.iter().all(|it| is_open(&it.1)) => {
                Identity::Anonymous(*at)
            }
            _ => Identity::Missing,
        }
    }
}

/// The place and the security settings of each listener for clients.
pub(crate) fn client_listeners(config: &BrokerConfig) -> Vec<(usize, Inbound)> {
    let peers = config.cluster.as_ref().map(|cluster| &cluster.peer_listener);
    // A sole listener is also that of the clients.
    let peers = peers.filter(|_| config.listeners.len() > 1);
    let clients =
        (0..config.listeners.len()).filter(|at| Some(&config.listeners[*at].name) != peers);
    let clients =
        clients.filter(|at| config.listeners[*at].name != config::listeners::REGISTRY_NAME);
    clients.map(|at| (at, inbound(config, at))).collect()
}

/// The security settings of the listener at this place.
pub(super) fn inbound(config: &BrokerConfig, at: usize) -> Inbound {
    config.security.listeners.get(&config.listeners[at].name).cloned().unwrap_or_default()
}

fn mechanisms(inbound: &Inbound) -> impl Iterator<Item = Mechanism> {
    let all = inbound.mechanisms.iter().map(|it| it.0);
    all.filter(|it| matches!(it, Mechanism::Plain | Mechanism::Scram(_)))
}

/// The visitor's name and password (RFC 7617), once for each mechanism that may know them.
pub(crate) fn logins(request: &Request, inbound: &Inbound) -> Option<Vec<Login>> {
    let (scheme, encoded) = request.header("authorization")?.split_once(' ')?;
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let is_sound = scheme.eq_ignore_ascii_case("basic") && !text.contains(char::is_control);
    let (user, password) = text.split_once(':').filter(|_| is_sound)?;
    let login = |mechanism| Login {
        mechanism,
        user: user.into(),
        password: password.into(),
        by_token: false,
    };
    Some(mechanisms(inbound).map(login).collect())
}

/// Stops forged forms (CSRF). No page can set these headers, and a browser sends one with each POST.
pub(super) fn is_same_origin(request: &Request) -> bool {
    let origin = request.header("origin").and_then(|it| it.split_once("://"));
    match request.header("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => origin.is_some_and(|(_, host)| Some(host) == request.header("host")),
    }
}

#[cfg(test)]
mod tests {
    use config::{Inputs, resolve};

    use super::*;

    #[test]
    fn no_visitor_gets_an_identity_for_free() {
        let (file, cert) = ("admin.client.config=f", "listener.name.b.ssl.client.auth");
        for (protocols, more, expected) in [
            ("A:PLAINTEXT,B:SSL", "", Identity::Anonymous(1)),
            ("A:PLAINTEXT,B:SASL_SSL", file, Identity::Visitor(2)),
            ("A:PLAINTEXT,B:SSL", &format!("{cert}=requested"), Identity::Missing),
            ("A:SSL,B:SASL_SSL", &format!("{cert}=required"), Identity::Missing),
            ("A:SSL,B:SSL", &format!("{cert}=required\n{file}"), Identity::Missing),
            ("A:PLAINTEXT,B:SSL", file, Identity::Anonymous(1)),
            (
                "A:SSL,B:SSL",
                &format!("{cert}=required\n{file}\nadmin.console=read"),
                Identity::Configured,
            ),
        ] {
            let text = format!(
                "cluster.id=c\ncontroller.quorum.voters=1@h:4\nlisteners=R://h:1,A://h:2,B://h:3,C://h:4\n\
                 inter.broker.listener.name=R\ncontroller.listener.names=C\nssl.keystore.location=k\n\
                 ssl.truststore.location=t\nsasl.enabled.mechanisms=SCRAM-SHA-512\n\
                 listener.security.protocol.map=R:PLAINTEXT,C:PLAINTEXT,{protocols}\n{more}"
            );
            let inputs = Inputs { file: Some(("f".into(), text)), ..Inputs::default() };
            assert_eq!(
                Identity::of(&resolve(inputs).unwrap().config),
                expected,
                "{protocols} {more}"
            );
        }
    }
}
