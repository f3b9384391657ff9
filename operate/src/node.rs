//! The threads that run beside a node's shards.

use std::sync::Arc;

use net::process::{self, Node, Stopped, Supervisor, checks};

use crate::http;

/// Starts them, and tells the init system how far the node is.
pub struct Operated;

impl Supervisor for Operated {
    fn starting(&self, node: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        crate::systemd::starting(&node.config)?;
        let Some((host, port)) = &node.config.admin.listener else { return Ok(Vec::new()) };
        let address = process::resolve(host, *port)?;
        let scraped = node.clone();
        let scrape = Arc::new(move |accept: &str| crate::metrics::scrape(&scraped, accept));
        let served = http::serve(address, node.metrics.clone(), node.config.node_id, scrape);
        let served = served.map_err(|error| checks::port(address, error))?;
        Ok(vec![format!("metrics at http://{served}/metrics")])
    }

    fn ready(&self, node: &Arc<Node>) {
        crate::balance::continuous::start(node);
        crate::systemd::ready(&node.config);
    }

    fn stopping(&self) {
        crate::systemd::stopping();
    }
}
