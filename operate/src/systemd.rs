//! Tells systemd how far the node is (`sd_notify`). Without systemd, nothing is sent.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use config::BrokerConfig;
use sd_notify::NotifyState::{self, Ready, Status, Stopping};

/// How long `systemctl start` waits for a node of a cluster. The first node cannot serve before the
/// operator has started the others, so it then counts as started, and its status says why it waits.
const START_WAIT_MAX: Duration = Duration::from_secs(5);

/// Whether the node has reported that it serves or stops.
static HAS_REPORTED: Mutex<bool> = Mutex::new(false);

/// The settings are valid and the ports are bound. Fails if no thread can be started.
pub(crate) fn starting(config: &BrokerConfig) -> std::io::Result<()> {
    let Some(cluster) = &config.cluster else { return Ok(()) };
    let voters: Vec<_> = cluster
        .voters
        .iter()
        .map(|(id, at)| if id.0 < 0 { at.clone() } else { format!("{id}@{at}") })
        .collect();
    let status = format!(
        "Not serving yet: joining the quorum of {}. A new cluster needs all of them, an old one most.",
        voters.join(", ")
    );
    let wait = move || {
        std::thread::sleep(START_WAIT_MAX);
        let has_reported = HAS_REPORTED.lock().unwrap_or_else(PoisonError::into_inner);
        if !*has_reported {
            tracing::info!("{status}");
            _ = sd_notify::notify(&[Ready, Status(&status)]);
        }
    };
    std::thread::Builder::new().name("systemd".into()).spawn(wait).map(drop)
}

/// The node serves.
pub(crate) fn ready(config: &BrokerConfig) {
    report(&[Ready, Status(&format!("Serving as node {}", config.node_id))]);
}

/// The node has begun to stop.
pub(crate) fn stopping() {
    report(&[Stopping, Status("Handing over partitions and flushing logs")]);
}

fn report(states: &[NotifyState<'_>]) {
    *HAS_REPORTED.lock().unwrap_or_else(PoisonError::into_inner) = true;
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "systemd cannot be notified");
    }
}
