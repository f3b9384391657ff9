//! The time that a client gives its request, and waits that keep to it.

use std::time::Duration;

use coordinator::controller::{Reply, Request};
use engine::time::Instant;
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Longest time that a client's request waits for anything, whatever it says. An answer that comes
/// earlier than the client allows is one that it understands; it asks again.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Least time that a request has, whatever the client says. A client that gives none would be told
/// "timed out" of what is done a moment later.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// The end of the time that a client gave.
pub(crate) fn after<E: NetEnv>(shard: &Shard<E>, timeout_ms: i32) -> Instant {
    shard.env().now().after(wait(timeout_ms))
}

/// How long a client that gave so much time waits for what is done at its wish: [`WAIT_MIN`] at
/// least.
pub(crate) fn wait(timeout_ms: i32) -> Duration {
    patience(timeout_ms).max(WAIT_MIN)
}

/// How long a client that gave so much time waits: [`WAIT_MAX`] at most.
pub(crate) fn patience(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(WAIT_MAX)
}

/// Waits for `what`, but not beyond the deadline if there is one.
pub(crate) async fn in_time<E: NetEnv, T>(
    shard: &Shard<E>,
    deadline: Option<Instant>,
    what: impl Future<Output = T>,
) -> Option<T> {
    let Some(deadline) = deadline else { return Some(what.await) };
    let mut what = std::pin::pin!(what);
    // What is ready needs no timer.
    if let Some(ready) = future::poll_once(&mut what).await {
        return Some(ready);
    }
    let expired = async {
        shard.env().sleep_until(deadline).await;
        None
    };
    future::or(async { Some(what.await) }, expired).await
}

/// Why the controller gave no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoReply {
    /// Not within the time that the client gave. What it asked for may happen yet.
    #[error("the request timed out")]
    TimedOut,
    /// The process is stopping.
    #[error("the broker is stopping")]
    Stopping,
}

/// Asks the controller, and waits for at most `timeout_ms`. When it has answered, every shard
/// knows what it decided.
pub(crate) async fn decide<E: NetEnv>(
    shard: &Shard<E>,
    request: Request,
    timeout_ms: i32,
) -> Result<Reply, NoReply> {
    let deadline = after(shard, timeout_ms);
    match in_time(shard, Some(deadline), shard.control(request)).await {
        Some(Some(reply)) => Ok(reply),
        Some(None) => Err(NoReply::Stopping),
        None => Err(NoReply::TimedOut),
    }
}
