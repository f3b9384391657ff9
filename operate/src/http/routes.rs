//! The paths of the operator's listener.
//!
//! `/metrics`: [`crate::metrics`]. `/healthz`: the process answers. `/readyz`: the controller counts
//! this broker among those that serve, and it has opened its partitions, or
//! this controller has a quorum. All else: [`crate::console`].

use std::sync::Arc;
use std::time::Duration;

use client::admin::{Admin, Target, To};
use net::process::Node;

use super::{Hosts, Request, Response, hosts};
use crate::console::Console;
use crate::metrics;

/// A controller that is silent for so long counts as gone.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers one request.
pub(crate) fn answer(
    node: &Arc<Node>,
    hosts: &Hosts,
    console: Option<&Console>,
    request: &Request,
) -> Response {
    match (request.path.as_str(), console) {
        _ if !hosts.may_monitor(request) => hosts::refusal(),
        ("/metrics" | "/healthz" | "/readyz", _) if request.method == "POST" => {
            Response::wrong_method("GET, HEAD")
        }
        ("/metrics", _) => {
            let (kind, page) = metrics::scrape(node, request.header("accept").unwrap_or_default());
            Response::new(200, kind, page)
        }
        ("/healthz", _) => Response::text(200, "the process answers"),
        ("/readyz", _) => readiness(node),
        (_, Some(_)) if !hosts.is_own(request) => hosts::refusal(),
        (_, Some(console)) => console.answer(request),
        (_, None) => Response::text(
            404,
            "Here are /metrics, /healthz and /readyz. The console is off: set admin.console=read or \
             write on a broker. `ringbolt check security` tells what that exposes.",
        ),
    }
}

fn readiness(node: &Node) -> Response {
    if node.config.cluster.as_ref().is_none_or(|cluster| cluster.serves) {
        return match node.metrics.image().broker(node.config.node_id).is_some_and(|it| !it.fenced) {
            true if node.shards.get().is_none_or(|all| node.dirs.is_opening(all.len())) => {
                Response::text(503, "the broker is opening its partitions")
            }
            true => Response::text(200, "the broker serves"),
            false => Response::text(503, "the broker does not serve"),
        };
    }
    match has_quorum(node) {
        Some(true) => Response::text(200, "the controller has a quorum"),
        _ => Response::text(503, "the controller has no quorum"),
    }
}

/// A node names its last leader until there is a new one. So the leader itself is asked whether it
/// hears a majority, and this node among them.
fn has_quorum(node: &Node) -> Option<bool> {
    let status = node.survey(TIMEOUT).into_iter().find_map(|it| it.quorum)?;
    let leader = status.voters.iter().find(|it| Some(it.id) == status.leader)?;
    let connector = node.security.to_controllers();
    let target = Target { connector, timeout: TIMEOUT, ..Target::plain(&leader.endpoint) };
    let voters = Admin::new(target).quorum_at(To::Any).ok()?.voters;
    let recent = TIMEOUT.max(node.config.election_timeout).as_millis() as i64;
    let mut heard = voters.iter().filter(|it| it.silent_ms.is_some_and(|ms| ms < recent));
    Some(heard.clone().count() * 2 > voters.len() && heard.any(|it| it.id == status.me.0))
}
