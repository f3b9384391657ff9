//! Gathers the report that each heartbeat carries: sick directories, and the logs of partitions without a leader.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::cluster::Partition;
use coordinator::cluster::features::STARTED_UNCLEAN;
use coordinator::controller::{DirReport, DirState, LogEnd, LogReport, Report};
use coordinator::image::delta::Delta;
use engine::ids::{BrokerEpoch, BrokerId, TopicPartition};
use engine::time::Instant;

use crate::broker::deadline::in_time;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The newest leader epochs of a log that are reported. A journal's last frame spans fewer.
const EPOCHS_MAX: usize = 4;
/// How long a heartbeat waits for the other shards.
const GATHER_MAX: Duration = Duration::from_millis(100);

/// On shard 0: this broker's replicas whose partition has no leader, each with the time since which it has waited for
/// other logs.
#[derive(Default)]
struct Leaderless(RefCell<BTreeMap<TopicPartition, Option<Instant>>>);

/// Follows the changes of the image.
pub(crate) fn on_image<E: NetEnv>(shard: &Shard<E>, delta: &Delta) {
    if shard.index != 0 || shard.options().quorum.is_none() {
        return;
    }
    let mut leaderless = shard.state::<Leaderless>().0.borrow_mut();
    for replica in delta.replica_changes(shard.options().me) {
        match replica.after.is_some_and(|it| it.leader.is_none() && it.replicas.len() > 1) {
            true => _ = leaderless.entry(replica.id).or_default(),
            false => _ = leaderless.remove(&replica.id),
        }
    }
}

/// The report of this moment. Runs on shard 0, and calls other shards only when something is wrong.
pub(super) async fn gather<E: NetEnv>(shard: &Shard<E>, epoch: BrokerEpoch) -> Report {
    let mut report = Report::new(shard.options().me, epoch);
    let (dirs, until) = (&shard.stores.dirs.all, Some(shard.env().now().after(GATHER_MAX)));
    for (at, dir) in dirs.iter().enumerate() {
        let state = dir.health().state;
        if state != DirState::Healthy && dirs.len() == 1 {
            report.dirs.push(DirReport::new(state, None));
        } else if state != DirState::Healthy {
            let placed = shard.routes.while_still(async || placed_in(shard, at).await);
            let partitions = in_time(shard, until, placed).await.unwrap_or_default();
            report.dirs.push(DirReport::new(state, Some(partitions)));
        }
    }
    report.logs = in_time(shard, until, leaderless_logs(shard)).await.unwrap_or_default();
    report
}

async fn placed_in<E: NetEnv>(shard: &Shard<E>, at: usize) -> BTreeSet<TopicPartition> {
    let mut all = BTreeSet::from_iter(shard.stores.placed_in(at));
    for call in shard.call_others(move |shard| shard.stores.placed_in(at)) {
        all.extend(call.answer().await);
    }
    all
}

async fn leaderless_logs<E: NetEnv>(shard: &Shard<E>) -> BTreeMap<TopicPartition, LogReport> {
    let (image, Leaderless(leaderless)) = (shard.image(), shard.state());
    let has_crashed = |one: &BrokerId| {
        image.broker(*one).is_some_and(|it| !it.fenced && it.features.contains_key(STARTED_UNCLEAN))
    };
    // The others wait for a complete replica, or for an operator.
    let awaits_logs = |it: &Partition| {
        let has_only_last_leader = it.isr.is_empty() && it.last_leader.is_some();
        it.is_unsure() || has_only_last_leader || it.isr.iter().chain(&*it.elr).any(has_crashed)
    };
    let ids = Vec::from_iter(leaderless.borrow().keys().copied());
    let known = ids.iter().filter_map(|id| image.partition(id.topic, id.partition));
    let awaiting = known.filter(|it| awaits_logs(it)).count();
    shard.options().metrics.health.awaiting_logs.store(awaiting as u64, Ordering::Relaxed);
    // The report of a fenced broker is not compared, so its wait has not begun.
    if image.broker(shard.options().me).is_none_or(|me| me.fenced) {
        leaderless.borrow_mut().values_mut().for_each(|since| *since = None);
    }
    if ids.is_empty() {
        return BTreeMap::new();
    }
    let look = async |shard: &Shard<E>, ids: Vec<TopicPartition>| {
        Vec::from_iter(ids.into_iter().map(|id| log_of(shard, id)))
    };
    let logs = shard.scatter(ids.clone(), |id| *id, look).await;
    let (now, timeout) = (shard.env().now(), shard.options().broker.healing.recovery_timeout);
    let mut leaderless = leaderless.borrow_mut();
    let timed = ids.into_iter().zip(logs).filter_map(|(id, log)| {
        let mut log = log?;
        log.is_overdue = now.since(*leaderless.get_mut(&id)?.get_or_insert(now)) >= timeout;
        Some((id, log))
    });
    timed.collect()
}

/// A replica of this shard, once it has been opened or has failed to open.
fn log_of<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> Option<LogReport> {
    let (image, partitions) = (shard.image(), shard.partitions());
    let known = image.partition(id.topic, id.partition).filter(|_| partitions.is_settled(id))?;
    let whole = partitions.opened(id).filter(|it| it.log().is_open() && !partitions.is_damaged(id));
    let log = whole.as_ref().map(|partition| {
        let log = partition.log();
        log.with_epochs(|epochs| {
            let newest = &epochs.entries()[epochs.entries().len().saturating_sub(EPOCHS_MAX)..];
            let newest = Vec::from_iter(newest.iter().map(|it| (it.epoch, it.start)));
            LogEnd::new(log.start()..log.end(), &newest)
        })
    });
    Some(LogReport::new(known.leader_epoch, log, whole.is_some_and(|it| it.has_been_in_sync())))
}
