//! The threads that run beside a node's shards.

use std::sync::Arc;

use config::admin::HTTPS_LISTENER;
use net::process::{self, Node, Stopped, Supervisor, checks};

use crate::console::Console;
use crate::http::{self, Hosts, Purpose, routes};

/// Starts them, and tells the init system how far the node is.
pub(crate) struct Operated;

impl Supervisor for Operated {
    fn starting(&self, node: &Arc<Node>) -> Result<Vec<String>, Stopped> {
        crate::systemd::starting(&node.config)?;
        #[cfg(feature = "registry")]
        let (registry, url) = crate::built_in::start(node)?.unzip();
        #[cfg(not(feature = "registry"))]
        let url: Option<String> = match node.config.registry.listener {
            Some(_) => {
                Err("schema.registry.listener: this build lacks the cargo feature `registry`")?
            }
            None => None,
        };
        let mut banner = Vec::from_iter(url.map(|url| format!("schema registry at {url}")));
        let Some((host, port)) = &node.config.admin.listener else { return Ok(banner) };
        let address = process::resolve(host, *port)?;
        let (node, console) = (node.clone(), Console::new(node, address));
        #[cfg(feature = "registry")]
        let console = console.map(|console| console.with_registry(registry));
        let hosts = Hosts::new(&node.config, address);
        let has_console = console.is_some();
        let (scheme, acceptor) = match node.config.admin.has_tls {
            true => ("https", node.security.acceptor(HTTPS_LISTENER)),
            false => ("http", Arc::default()),
        };
        let served = http::serve(Purpose::Admin, address, acceptor, move |it| {
            routes::answer(&node, &hosts, console.as_ref(), it)
        });
        let served = served.map_err(|error| checks::port(address, error))?;
        banner.extend(has_console.then(|| format!("console at {scheme}://{served}/")));
        banner.push(format!("metrics at {scheme}://{served}/metrics"));
        Ok(banner)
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
