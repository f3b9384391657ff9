//! The threads that run beside a node's shards.

use std::sync::Arc;

use net::process::{self, Node, Stopped, Supervisor, checks};

use crate::console::Console;
use crate::http::{self, routes};

/// Starts them, and tells the init system how far the node is.
pub struct Operated;

impl Supervisor for Operated {
    fn starting(&self, node: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        crate::systemd::starting(&node.config)?;
        let Some((host, port)) = &node.config.admin.listener else { return Ok(Vec::new()) };
        let address = process::resolve(host, *port)?;
        let (node, console) = (node.clone(), Console::new(node, address));
        let has_console = console.is_some();
        let served = http::serve(address, move |it| routes::answer(&node, console.as_ref(), it));
        let served = served.map_err(|error| checks::port(address, error))?;
        let console = has_console.then(|| format!("console at http://{served}/"));
        Ok(console.into_iter().chain([format!("metrics at http://{served}/metrics")]).collect())
    }

    fn ready(&self, node: &Arc<Node>) {
        crate::balance::continuous::start(node);
        crate::systemd::ready(&node.config);
    }

    fn stopping(&self) {
        crate::systemd::stopping();
    }
}
