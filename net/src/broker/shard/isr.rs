//! Sends the ISR changes of this shard's leaders to the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator::cluster::{self, PartitionEpoch};
use coordinator::controller::{IsrChange, Refusal, RefusalKind, Reply, Request};
use coordinator::image::Image;
use engine::env::{Env, Queue};
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, TopicPartition};
use engine::wait::Watch;
use futures_lite::future;
use replication::messages::{AlterIsr, IsrAnswer};
use replication::{Partition, role};

use crate::broker::partitions::lost;
use crate::broker::shard::{Shard, handover};
use crate::env::NetEnv;

/// How often leaders are checked for lagging replicas.
const TICK: Duration = Duration::from_millis(100);
/// Partitions of one request to the controller, which decides on all of them in one entry.
pub(crate) const CHANGES_MAX: usize = 2_000;
/// Most requests in flight to the controller. Further changes collect for the next request: leaders
/// add a returning broker to the ISR partition by partition, as it catches up.
const PROPOSING_MAX: u64 = 4;

/// A proposal that was sent for a partition.
struct Sent {
    epoch: LeaderEpoch,
    attempt: u64,
}

/// Sends the ISR changes of this shard's leaders to the controller until the shard stops. `noted`
/// are partitions that may have a change; those with a deadline are checked once per tick.
pub async fn alter_partitions<E: NetEnv>(shard: Shard<E>) {
    let (mut begun, ended) = (0, Watch::new(0));
    // Kept until it is due. A busy broker gets notices all the time, so a tick that restarted with
    // each notice would never fire.
    let mut next = shard.env().now().after(TICK);
    loop {
        if begun - ended.value() >= PROPOSING_MAX {
            let stopping = shard.phase.stopping.reach(1);
            let _ = future::or(ended.reach(begun - PROPOSING_MAX + 1), stopping).await;
        }
        let seen = shard.0.isr.asking.value();
        let woken = async {
            let _ = shard.0.isr.asking.reach(seen + 1).await;
            false
        };
        let tick = async {
            if !shard.partitions().notices.has_timed() {
                shard.partitions().notices.timed().await;
                next = next.max(shard.env().now().after(TICK));
            }
            shard.env().sleep_until(next).await;
            true
        };
        let stopping = async {
            let _ = shard.phase.stopping.reach(1).await;
            true
        };
        let is_tick = future::or(stopping, future::or(tick, woken)).await;
        if is_tick {
            next = shard.env().now().after(TICK);
        }
        if shard.phase.stopping.value() > 0 {
            return;
        }
        let mut noted: BTreeSet<TopicPartition> = shard.0.isr.asks.take();
        if is_tick {
            noted.extend(shard.partitions().notices.take_timed());
        }
        let now = shard.env().now();
        let mut wishes = Vec::new();
        let mut incomplete_leaders = BTreeMap::<_, Vec<_>>::new();
        let mut look = |id: TopicPartition, partition: &Partition<E>| {
            partition.check_eligibility(|member, epoch| {
                let is_current = |it: &cluster::Broker| epoch.is_none_or(|epoch| epoch == it.epoch);
                shard.image().broker(member).is_some_and(|it| it.is_active() && is_current(it))
            });
            wishes.extend(partition.ask(now).map(|alter| (id, partition.clone(), alter)));
            if let Some(leader) = partition.take_refusal() {
                incomplete_leaders.entry(leader).or_default().push(id);
            }
            if is_tick {
                partition.on_tick();
            }
        };
        for id in noted {
            shard.partitions().opened(id).iter().for_each(|partition| look(id, partition));
        }
        lost::report(&shard.partitions().cx, incomplete_leaders);
        for chunk in chunks(wishes) {
            begun += 1;
            let (asking, ended) = (shard.clone(), ended.clone());
            shard.env().spawn(Queue::Replication, async move {
                propose(&asking, chunk).await;
                ended.raise(ended.value() + 1);
            });
        }
    }
}

type Wish<E> = (TopicPartition, Partition<E>, AlterIsr);

fn chunks<E: Env>(wishes: Vec<Wish<E>>) -> Vec<Vec<Wish<E>>> {
    let mut chunks = Vec::new();
    let mut rest = wishes.into_iter().peekable();
    while rest.peek().is_some() {
        chunks.push(rest.by_ref().take(CHANGES_MAX).collect());
    }
    chunks
}

/// Asks the controller for new in-sync sets, and reports the outcome to the leaders.
async fn propose<E: NetEnv>(shard: &Shard<E>, wishes: Vec<Wish<E>>) {
    let image = shard.image();
    let me = shard.options().me;
    let epoch = image.broker(me).map_or(BrokerEpoch(-1), |broker| broker.epoch);
    let shrinking = wishes.iter().filter_map(|(id, partition, alter)| {
        let followers = Vec::from_iter(partition.isr()?.into_iter().filter(|it| *it != me));
        let is_alone = alter.isr.iter().all(|(member, _)| *member == me) && !followers.is_empty();
        is_alone.then_some((*id, alter.leader_epoch, followers))
    });
    let handed_over = handover::unless_reached(shard, epoch, shrinking.collect()).await;
    let mut sent: BTreeMap<TopicPartition, (Partition<E>, Sent)> = BTreeMap::new();
    let mut changes = Vec::with_capacity(wishes.len());
    for (id, partition, alter) in wishes {
        changes.extend((!handed_over.contains(&id)).then(|| change(&image, id, &alter)));
        let wish = Sent { epoch: alter.leader_epoch, attempt: alter.attempt };
        sent.insert(id, (partition, wish));
    }
    let request = Request::AlterPartitions { broker: me, epoch, partitions: changes };
    let answers = match shard.control(request).await {
        Some(Reply::AlteredPartitions(Ok(answers))) => answers,
        Some(Reply::AlteredPartitions(Err(refusal))) => {
            tracing::warn!(why = refusal.message, "no in-sync set was changed");
            Vec::new()
        }
        _ => Vec::new(),
    };
    for (id, answer) in answers {
        // This broker's images already show the change, so the roles know it too.
        if let Some((partition, wish)) = sent.remove(&id) {
            partition.on_isr_answer(wish.epoch, wish.attempt, &isr_answer(id, answer));
        }
    }
    for (partition, wish) in sent.into_values() {
        partition.on_isr_answer(wish.epoch, wish.attempt, &IsrAnswer::Unknown);
    }
}

fn change(image: &Image, id: TopicPartition, alter: &AlterIsr) -> IsrChange {
    let registered =
        |member: BrokerId| image.broker(member).map_or(BrokerEpoch(-1), |broker| broker.epoch);
    IsrChange {
        partition: id,
        leader_epoch: alter.leader_epoch,
        partition_epoch: PartitionEpoch(alter.partition_epoch.0),
        isr: alter
            .isr
            .iter()
            .map(|&(member, epoch)| (member, epoch.unwrap_or_else(|| registered(member))))
            .collect(),
    }
}

fn isr_answer(id: TopicPartition, answer: Result<cluster::Partition, Refusal>) -> IsrAnswer {
    match answer {
        Ok(partition) => IsrAnswer::Accepted {
            partition_epoch: role::PartitionEpoch(partition.epoch.0),
            isr: partition.isr.to_vec(),
        },
        Err(refusal) => {
            tracing::debug!(%id, why = refusal.message, "an in-sync set was not changed");
            match refusal.why {
                RefusalKind::IneligibleReplica => IsrAnswer::Ineligible,
                RefusalKind::NotController => IsrAnswer::Unknown,
                _ => IsrAnswer::Stale,
            }
        }
    }
}
