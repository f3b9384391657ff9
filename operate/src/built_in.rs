//! Runs the built-in schema registry in a broker: its listener, and what [`registry`] needs of the node.

use std::sync::Arc;

use config::BrokerConfig;
use config::admin::RegistryListener;
use net::api::authorizer::{AUDIT_CHANGE, AUDIT_DENIED};
use net::process::{self, Node, Stopped, checks};
use registry::{Error, Registry, Rights};

use crate::http::{self, Hosts, Purpose, Request, Response};
use crate::schemas::Places;
use access::Gate;
pub(crate) use access::{Client, choose, topic_of};

mod access;
pub(crate) mod identity;
mod log;
mod parser;

/// The registry's listener. A controller has none, although it may share the brokers' file.
pub(crate) fn listener(config: &BrokerConfig) -> Option<&RegistryListener> {
    let is_broker = config.cluster.as_ref().is_none_or(|cluster| cluster.serves);
    config.registry.listener.as_ref().filter(|_| is_broker)
}

/// Starts the registry if the node is a broker with `schema.registry.listener`. Also returns its URL.
pub(crate) fn start(node: &Arc<Node>) -> Result<Option<(Arc<Registry>, String)>, Stopped> {
    let config = &node.config;
    let Some(listener) = listener(config) else { return Ok(None) };
    let named = |why: String| format!("schema.registry.listener: {why}");
    let address = process::resolve(&listener.host, listener.port)?;
    let gate = Gate::new(node, listener).map_err(named)?;
    let log = log::TopicLog::new(node).map_err(|error| named(error.to_string()))?;
    let parser = parser::start(Places::of_node(config).worker_bytes)?;
    let bytes_max = config.limits.memory_bytes / 16;
    let registry = Arc::new(Registry::start(Box::new(log), Box::new(parser), bytes_max)?);
    let (tls, hosts) = (gate.tls(), Hosts::new(config, address));
    let scheme = if tls.tls_config().is_some() { "https" } else { "http" };
    let (node, served) = (node.clone(), registry.clone());
    let address = http::serve(Purpose::Registry, address, tls, move |request| {
        answer(&node, &served, (&gate, &hosts), request)
    })
    .map_err(|error| checks::port(address, error))?;
    Ok(Some((registry, format!("{scheme}://{address}"))))
}

fn answer(
    node: &Node,
    registry: &Registry,
    (gate, hosts): (&Gate, &Hosts),
    request: &Request,
) -> Response {
    let refuse =
        |error: Error| Response::registry_error(error.status(), error.error_code, &error.message);
    // A page on another site can send a form here, with the login that the browser remembers.
    if request.header("origin").is_some() && !matches!(&*request.method, "GET" | "HEAD") {
        return refuse(Error::new(403, "The registry takes no changes from a web page."));
    } else if !gate.asks_for_login() && !hosts.may_use_registry(request) {
        let advice = "Call this node by its IP address, or by its name in advertised.listeners.";
        return refuse(Error::new(421, advice));
    }
    let principal = match gate.principal(node, request) {
        Ok(principal) => principal,
        Err(why) => {
            // Many clients try without a login first.
            if request.header("authorization").is_some() {
                tracing::info!(target: AUDIT_DENIED, "a login from {} on the schema registry failed: {why}", request.peer);
            }
            let challenge = "Basic realm=\"Ringbolt\", charset=\"UTF-8\"";
            return refuse(Error::new(401, gate.advice())).with("WWW-Authenticate", challenge);
        }
    };
    let client = Client { node, principal, peer: request.peer };
    let Request { method, path, query, body, peer, .. } = request;
    let line = || {
        format!(
            "{} from {peer} on the schema registry: {method} {path:.1100}",
            client.principal.name
        )
    };
    match registry.answer(&registry::Request { method, path, query, body }, &client) {
        Ok(response) => {
            let security = &node.config.security;
            if response.is_change && (security.authorizer || security.audit_file.is_some()) {
                tracing::info!(target: AUDIT_CHANGE, "{}", format!("{}?{query:.200}", line()).replace(char::is_control, "?"));
            }
            Response::registry(200, response.body)
        }
        Err(error) => {
            if error.status() == 403 {
                tracing::info!(target: AUDIT_DENIED, "{}", format!("{} was denied", line()).replace(char::is_control, "?"));
            }
            refuse(error)
        }
    }
}

/// The status and the body for a `GET` of the node's own tools.
pub(crate) fn ask(registry: &Registry, rights: &dyn Rights, target: &str) -> (u16, Vec<u8>) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    match registry.answer(&registry::Request { method: "GET", path, query, body: &[] }, rights) {
        Ok(response) => (200, response.body.into_bytes()),
        Err(error) => (error.status(), serde_json::to_vec(&error).unwrap_or_default()),
    }
}
