//! The threads that run beside a node's shards.

use std::sync::Arc;

use config::admin::HTTPS_LISTENER;
use net::process::{self, Node, Stopped, Supervisor, checks};

use crate::console::Console;
use crate::http::{self, Hosts, routes};

/// Starts them, and tells the init system how far the node is.
pub(crate) struct Operated;

impl Supervisor for Operated {
    fn starting(&self, node: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        crate::systemd::starting(&node.config)?;
        let Some((host, port)) = &node.config.admin.listener else { return Ok(Vec::new()) };
        let address = process::resolve(host, *port)?;
        let (node, console) = (node.clone(), Console::new(node, address));
        let hosts = Hosts::new(&node.config, address);
        let has_console = console.is_some();
        let (scheme, acceptor) = match node.config.admin.has_tls {
            true => ("https", node.security.acceptor(HTTPS_LISTENER)),
            false => ("http", Arc::default()),
        };
        let served = http::serve(address, acceptor, move |it| {
            routes::answer(&node, &hosts, console.as_ref(), it)
        });
        let served = served.map_err(|error| checks::port(address, error))?;
        let console = has_console.then(|| format!("console at {scheme}://{served}/"));
        Ok(console.into_iter().chain([format!("metrics at {scheme}://{served}/metrics")]).collect())
    }

    fn ready(&self, node: &Arc<Node>) {
        crate::balance::continuous::start(node);
        crate::link::start(node);
        crate::saved_offsets::start(node);
        crate::systemd::ready(&node.config);
    }

    fn stopping(&self) {
        crate::systemd::stopping();
    }
}
