//! Clients' requests that the controller decides.

use coordinator::controller::{RefusalKind, Reply, Request};
use engine::time::Instant;

use crate::broker::admission::queues::Work;
use crate::broker::deadline::{DECISION_ENTRIES_MAX, NoReply, after, in_time};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};

/// Sends a request to the controller and waits for at most `timeout_ms`. When the reply returns,
/// every shard knows the decision.
pub(crate) async fn ask_controller<E: NetEnv>(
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
        if shard.index == 0 { work(shard).await } else { shard.call(0, work).answer().await }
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
        refusals
            .iter()
            .any(|it| it.why == RefusalKind::LimitReached && it.message.contains(setting))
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
    let place = shard.queues.enter(Tenant::of_task(shard.env()), Work::Forward);
    let _place = in_time(shard, Some(deadline), place).await.ok_or(NoReply::TimedOut)?;
    shard.control(request).await.ok_or(NoReply::Undecided)
}
