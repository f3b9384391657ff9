//! Asks the leaders of a group's partitions for what the stored state lacks: the end of the log, the records in
//! flight, and the record that holds a window back.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::share::window::{State, Window};
use engine::ids::{BrokerId, TopicPartition};
use wire::ErrorCode;
use wire::share_peers::{
    InspectedPartition, ShareInspectRequest, ShareInspectResponse, WindowStatus,
};

use super::partition::{self, SharePartition};
use crate::broker::concurrency::together;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// How long a leader may take. Without its response, its partitions' lag is unknown.
const CALL_MAX: Duration = Duration::from_secs(2);

/// The status of those partitions whose leaders respond.
pub(crate) async fn inspect<E: NetEnv>(
    shard: &Shard<E>,
    group: &str,
    partitions: impl Iterator<Item = TopicPartition>,
) -> BTreeMap<TopicPartition, WindowStatus<'static>> {
    let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    for id in partitions {
        if let Some(leader) =
            shard.image().partition(id.topic, id.partition).and_then(|it| it.leader)
        {
            by_leader.entry(leader).or_default().push(id);
        }
    }
    let calls = by_leader.into_iter().map(async |(leader, ids)| {
        let all = match leader == shard.options().me {
            true => inspect_here(shard, group, ids.clone()).await,
            false => inspect_there(shard, leader, group, &ids).await.unwrap_or_default(),
        };
        ids.into_iter().zip(all).filter(|(_, status)| status.error_code.is_none())
    });
    together(calls.collect()).await.into_iter().flatten().collect()
}

async fn inspect_there<E: NetEnv>(
    shard: &Shard<E>,
    leader: BrokerId,
    group_id: &str,
    ids: &[TopicPartition],
) -> Option<Vec<WindowStatus<'static>>> {
    let partitions =
        ids.iter().map(|id| InspectedPartition { topic_id: id.topic, partition: id.partition.0 });
    let request = ShareInspectRequest { group_id, partitions: partitions.collect() };
    let frame = shard.partitions().peers.call(shard, leader, &request, 0, CALL_MAX).await.ok()?;
    let response = frame.decode::<ShareInspectResponse<'_>>(0).ok()?;
    let owned = response.windows.iter().map(|status| WindowStatus {
        error_code: status.error_code,
        log_start: status.log_start,
        high_watermark: status.high_watermark,
        in_flight: status.in_flight,
        redelivered: status.redelivered,
        blocking_offset: status.blocking_offset,
        blocking_state: Cow::Owned(status.blocking_state.into_owned()),
    });
    Some(owned.collect())
}

/// The status of partitions that this broker leads, in the same order.
pub(crate) async fn inspect_here<E: NetEnv>(
    shard: &Shard<E>,
    group: &str,
    ids: Vec<TopicPartition>,
) -> Vec<WindowStatus<'static>> {
    let of_shard = async |shard: &Shard<E>, asked: Vec<(Arc<str>, TopicPartition)>| {
        let mut all = Vec::with_capacity(asked.len());
        for (group, id) in asked {
            let failed = |error_code| WindowStatus { error_code, ..Default::default() };
            all.push(status(shard, &group, id).await.unwrap_or_else(failed));
            shard.env().maybe_yield().await;
        }
        all
    };
    let group: Arc<str> = group.into();
    let asked = ids.into_iter().map(|id| (group.clone(), id)).collect();
    shard.scatter(asked, |(_, id)| *id, of_shard).await
}

async fn status<E: NetEnv>(
    shard: &Shard<E>,
    group: &str,
    id: TopicPartition,
) -> Result<WindowStatus<'static>, ErrorCode> {
    let partition = partition::led(shard, id).await?;
    let mut status = WindowStatus {
        log_start: partition.log_start().to_wire(),
        high_watermark: partition.high_watermark().to_wire(),
        ..Default::default()
    };
    if let Some(share) = partition::find(shard, group, id) {
        share.view(|window| {
            status.in_flight = window.acquired() as i64;
            status.redelivered = window.counts().redelivered as i64;
            if let Some((offset, state)) = blocking(shard, &share, window) {
                (status.blocking_offset, status.blocking_state) = (offset as i64, state.into());
            }
        });
    }
    Ok(status)
}

/// A record whose dead letter fails. Else the first one of a full window that others have overtaken, while more wait.
fn blocking<E: NetEnv>(
    shard: &Shard<E>,
    share: &SharePartition<E>,
    window: &Window,
) -> Option<(u64, String)> {
    if let Some((letters, error)) =
        window.dead_letters().next().zip(share.letter_error.borrow().as_ref())
    {
        return Some((
            letters.offsets.start,
            format!("its dead letter cannot be written: {error}"),
        ));
    }
    let is_blocked = window.is_full(&share.group.settings(shard).rules)
        && window.end() < share.partition.high_watermark().value()
        && window.runs().any(|(_, entry)| entry.state == State::Finished);
    let (offsets, first) = window.runs().next().filter(|_| is_blocked)?;
    let state = match &first.state {
        State::Acquired { member, .. } => {
            format!("held by {member}, delivery {}", first.deliveries)
        }
        State::Archiving { .. } => "waits for its dead letter".to_owned(),
        State::Available | State::Finished => {
            format!("waits for delivery {}", first.deliveries + 1)
        }
    };
    Some((offsets.start, state))
}
