//! The timeout of a client's request, and waits that respect it.

use std::time::Duration;

use engine::time::Instant;
use futures_lite::future;

use crate::broker::context::ShardContext;
use crate::env::NetEnv;

/// Longest wait for a client's request, regardless of its timeout. Clients understand a response
/// that comes before their timeout, and retry.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Shortest timeout of a request. Without it, a client that allows no time would get "timed out"
/// for work that completes a moment later.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// The deadline for a client's timeout.
pub(crate) fn after<E: NetEnv>(cx: &ShardContext<E>, timeout_ms: i32) -> Instant {
    cx.env().now().after(wait(timeout_ms))
}

/// How long a client with this timeout waits for the work it requested: at least [`WAIT_MIN`].
pub(crate) fn wait(timeout_ms: i32) -> Duration {
    patience(timeout_ms).max(WAIT_MIN)
}

/// How long a client with this timeout waits: at most [`WAIT_MAX`].
pub(crate) fn patience(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(WAIT_MAX)
}

/// Waits for `what`, but not beyond the deadline if there is one.
pub(crate) async fn in_time<E: NetEnv, T>(
    cx: &ShardContext<E>,
    deadline: Option<Instant>,
    what: impl Future<Output = T>,
) -> Option<T> {
    let Some(deadline) = deadline else { return Some(what.await) };
    let what = std::pin::pin!(what);
    // It is polled second, so a ready future needs no timer.
    let expired = async {
        cx.env().sleep_until(deadline).await;
        None
    };
    future::or(async { Some(what.await) }, expired).await
}

/// Why the controller gave no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoReply {
    /// The client's timeout expired. The request may still take effect.
    #[error("the request timed out")]
    TimedOut,
    /// No controller leads, the decision is too large, or the process is stopping.
    #[error("the controller did not decide; the broker's log has the reason")]
    Undecided,
    /// The request was not sent.
    #[error("one request may change at most {DECISION_ENTRIES_MAX} topics, partitions or groups")]
    TooMany,
}

/// Most topics, partitions or groups of one request to the controller, which decides on them in one turn. As Kafka's
/// `MAX_RECORDS_PER_USER_OP`.
pub(crate) const DECISION_ENTRIES_MAX: usize = 10_000;
