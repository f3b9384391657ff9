//! The timeout of a client's request, and waits that respect it.

use std::time::Duration;

use coordinator::controller::{Reply, Request, Why};
use engine::time::Instant;
use futures_lite::future;

use crate::broker::queues::Work;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};

/// Longest wait for a client's request, regardless of its timeout. Clients understand a response
/// that comes before their timeout, and retry.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Shortest timeout of a request. Without it, a client that allows no time would get "timed out"
/// for work that completes a moment later.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// The deadline for a client's timeout.
pub(crate) fn after<E: NetEnv>(shard: &Shard<E>, timeout_ms: i32) -> Instant {
    shard.env().now().after(wait(timeout_ms))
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
    shard: &Shard<E>,
    deadline: Option<Instant>,
    what: impl Future<Output = T>,
) -> Option<T> {
    let Some(deadline) = deadline else { return Some(what.await) };
    let mut what = std::pin::pin!(what);
    // A ready future needs no timer.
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

/// Sends a request to the controller and waits for at most `timeout_ms`. When the reply returns,
/// every shard knows the decision.
pub(crate) async fn decide<E: NetEnv>(
    shard: &Shard<E>,
    request: Request,
    timeout_ms: i32,
) -> Result<Reply, NoReply> {
    let entries = match &request {
        Request::CreateTopics { topics, .. } => topics.len(),
        Request::DeleteTopics { topics } => topics.len(),
        Request::CreatePartitions { topics, .. } => topics.len(),
        Request::AlterConfigs { topics: all, .. }
        | Request::AlterGroupConfigs { groups: all, .. } => all.len(),
        Request::ElectLeaders { partitions, .. } => partitions.as_ref().map_or(0, Vec::len),
        Request::AlterReassignments { partitions, .. } => partitions.len(),
        _ => 0,
    };
    if entries > DECISION_ENTRIES_MAX {
        return Err(NoReply::TooMany);
    }
    let deadline = after(shard, timeout_ms);
    let turn =
        in_time(shard, Some(deadline), shard.0.deciding.take()).await.ok_or(NoReply::TimedOut)?;
    // The controller keeps a request that has timed out here. So the request keeps its places, too.
    let forwarded = shard.detached(async move |shard| {
        let _turn = turn;
        let work = async move |shard: &Shard<E>| forward(shard, request, deadline).await;
        if shard.0.index == 0 { work(shard).await } else { shard.call(0, work).answer().await }
    });
    let reply =
        in_time(shard, Some(deadline), forwarded).await.unwrap_or(Err(NoReply::TimedOut))?;
    if let Some(limit) = limit_in(&reply) {
        shard.hit(limit, Tenant::of_task(shard.env()));
    }
    Ok(reply)
}

/// The limit that has refused new topics or partitions. A refusal has only its message to name it.
fn limit_in(reply: &Reply) -> Option<Limit> {
    let refusals: Vec<_> = match reply {
        Reply::CreatedTopics(all) => all.iter().filter_map(|(_, it)| it.as_ref().err()).collect(),
        Reply::CreatedPartitions(all) => {
            all.iter().filter_map(|(_, it)| it.as_ref().err()).collect()
        }
        _ => return None,
    };
    let is_named = |setting| {
        refusals.iter().any(|it| it.why == Why::LimitReached && it.message.contains(setting))
    };
    [Limit::Topics, Limit::Partitions]
        .into_iter()
        .find(|limit| limit.row().setting.is_some_and(is_named))
}

/// Runs on shard 0. The controller gets one request at a time for each client and broker.
async fn forward<E: NetEnv>(
    shard: &Shard<E>,
    request: Request,
    deadline: Instant,
) -> Result<Reply, NoReply> {
    let place = shard.0.queues.enter(Tenant::of_task(shard.env()), Work::Forward);
    let _place = in_time(shard, Some(deadline), place).await.ok_or(NoReply::TimedOut)?;
    shard.control(request).await.ok_or(NoReply::Undecided)
}
