//! The identity with which the registry reads and writes its topic.
//!
//! A broker of a cluster has one for the inter-broker listener. A single broker has none, so a secured one gets a further
//! listener on loopback. Its only user has a random name and password, which last as long as the process.

use client::admin::{Error, Result, Target};
use config::Resolved;
use config::listeners::{Listener, REGISTRY_NAME};
use coordinator::cluster::Endpoint;
use net::process::Node;
use security::sasl::Mechanism;
use security::settings::{Inbound, Login, Outbound, Properties};
use security::{Connector, Principal, Protocol, scram};

use crate::own_target;

/// Adds that listener to the settings of a broker that needs it.
pub(crate) fn provide(mut resolved: Resolved) -> Resolved {
    let config = &mut resolved.config;
    let is_secured = config.security.authorizer || !config.security.listeners.is_empty();
    if config.registry.listener.is_none() || config.cluster.is_some() || !is_secured {
        return resolved;
    }
    let (name, host) = (REGISTRY_NAME.to_owned(), "127.0.0.1".to_owned());
    config.listeners.push(Listener { name: name.clone(), host: host.clone(), port: 0 });
    config.advertised.push(Endpoint { listener: name.clone(), host, port: 0 });
    let user = format!("schema-registry-{}", scram::nonce());
    config.security.super_users.push(Principal::of_user(&user).name);
    let mechanisms =
        vec![(Mechanism::Plain, Properties::from([(user, scram::nonce().as_str().into())]))];
    let inbound = Inbound { protocol: Protocol::SaslPlaintext, mechanisms, ..Inbound::default() };
    config.security.listeners.insert(name, inbound);
    resolved
}

pub(super) fn target(node: &Node) -> Result<Target> {
    if let Some(target) = own_target::of_identity(node) {
        return Ok(target);
    }
    // Without security, any listener serves.
    let target = own_target::of_listener(node, node.config.listeners.len() - 1);
    let Some(inbound) = node.config.security.listeners.get(REGISTRY_NAME) else {
        return Ok(target);
    };
    let users = inbound.mechanisms.iter().flat_map(|it| it.1.clone());
    let mechanism = Mechanism::Plain;
    let login =
        users.map(|(user, password)| Login { mechanism, user, password, by_token: false }).next();
    let connector = Connector::load(&Outbound { login, ..Outbound::default() });
    Ok(Target { connector: connector.map_err(Error::Invalid)?.into(), ..target })
}
