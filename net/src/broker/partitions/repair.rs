//! Repairs the damaged ranges of a shard's logs from other replicas.
//!
//! A damaged replica keeps its role and all its other records, which may be the only intact copies. It is
//! rebuilt as a whole only if no replica will ever supply the range, and one has proved that it has the rest.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::controller::HealingMutant;
use engine::env::Queue;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::log::repair::{RepairError, ReplicaCopy, Replicas, Unserved};
use engine::mutants::is_active;
use futures_lite::future;
use replication::Partition;
use wire::ErrorCode;
use wire::health::{ReadReplicaRequest, ReadReplicaResponse};

use super::lost::Defect;
use super::proof::Progress;
use crate::broker::partitions::Partitions;
use crate::broker::storage::holdings::Holdings;
use crate::env::NetEnv;
use crate::transport::link::LinkError;

/// How long another broker may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The first pause between two attempts. Each further one is twice as long, up to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// After so many hopeless attempts in a row the replica is rebuilt. A broker that restarts looks hopeless for a moment.
const HOPELESS_MAX: u32 = 5;

/// The other replicas of a partition that are up, those in sync first.
struct Others<'a, E: NetEnv> {
    partitions: &'a Partitions<E>,
    id: TopicPartition,
    brokers: Vec<BrokerId>,
}

impl<E: NetEnv> Replicas for Others<'_, E> {
    fn count(&self) -> usize {
        self.brokers.len()
    }

    async fn copy(&self, replica: usize, from: Offset) -> Result<ReplicaCopy, Unserved> {
        let (Partitions { cx, peers, .. }, to) = (self.partitions, self.brokers[replica]);
        if cx.image().broker(to).is_none_or(|it| it.fenced) {
            return Err(Unserved::Unavailable);
        }
        let (topic_id, partition) = (self.id.topic, self.id.partition.0);
        let request =
            ReadReplicaRequest { topic_id, partition, offset: from.to_wire(), only_checks: false };
        let frame =
            peers.call(cx, to, &request, 0, ANSWER_MAX).await.map_err(|error| match error {
                LinkError::Closed if is_active(HealingMutant::RebuildsUnproven) => Unserved::Absent,
                // Silence says nothing about its records: a proxy closes the connections of a dead broker.
                _ => Unserved::Unavailable,
            })?;
        let response: ReadReplicaResponse<'_> =
            frame.decode(0).map_err(|_| Unserved::Unavailable)?;
        match (response.error_code, Offset::from_wire(response.cleaned)) {
            (ErrorCode::None, Some(cleaned)) => {
                Ok(ReplicaCopy::new(response.batches.into_owned(), cleaned))
            }
            (ErrorCode::OffsetOutOfRange, _) => Err(Unserved::Absent),
            _ => Err(Unserved::Unavailable),
        }
    }
}

/// Begins to watch for the damage that any read finds.
pub fn begin<E: NetEnv>(partitions: &Rc<Partitions<E>>) {
    for (_, shared) in partitions.cx.stores.usable() {
        let (found, partitions) = (shared.damage_found().clone(), partitions.clone());
        partitions.cx.env().clone().spawn(Queue::Background, async move {
            while partitions.cx.phase.stopping.value() == 0 {
                let seen = found.value();
                let all = partitions.all().into_iter();
                all.filter(|(_, it)| it.is_damaged())
                    .for_each(|(id, _)| partitions.repair_soon(id));
                let _ =
                    future::or(found.reach(seen + 1), partitions.cx.phase.stopping.reach(1)).await;
            }
        });
    }
}

impl<E: NetEnv> Partitions<E> {
    /// Batches for another replica's repair, from the files of a copy that waits for its rebuild. That rebuild may wait
    /// for this very repair.
    pub(crate) async fn copy_from_files(
        &self,
        id: TopicPartition,
        from: Offset,
    ) -> Option<Vec<u8>> {
        let (env, stores) = (self.cx.env(), &self.cx.stores);
        // Only an open log knows how far it is compacted.
        let compacts = self.cx.log_config(self.cx.image().topic_by_id(id.topic)?).compacts;
        stores
            .place(id)
            .filter(|at| self.is_damaged(id) && !compacts && !stores.has_failed(*at))?;
        let holdings = Holdings::of(env, &stores.of(id).0).await.ok()?;
        holdings.batches_from(env, from).await.ok().filter(|bytes| !bytes.is_empty())
    }

    /// Waits until a partition has no known damage. Returns false if it was closed before.
    pub(crate) async fn repaired(&self, partition: &Partition<E>) -> bool {
        while !self.stops_within(PAUSES.0).await && partition.log().is_open() {
            if !partition.is_damaged() {
                return true;
            }
        }
        false
    }

    pub(super) async fn stops_within(&self, time: Duration) -> bool {
        let (env, stopping) = (self.cx.env(), &self.cx.phase.stopping);
        future::or(async { _ = stopping.reach(1).await }, env.sleep_until(env.now().after(time)))
            .await;
        stopping.value() > 0
    }

    pub(super) fn repair_soon(self: &Rc<Self>, id: TopicPartition) {
        if !self.repairing.borrow_mut().insert(id) {
            return;
        }
        let partitions = self.clone();
        self.cx.env().spawn(Queue::Background, async move {
            Box::pin(partitions.repair(id)).await;
            partitions.cx.options().metrics.health.damaged().remove(&id);
            partitions.repairing.borrow_mut().remove(&id);
        });
    }

    /// Tries until the partition has no damage, or is closed.
    async fn repair(self: &Rc<Self>, id: TopicPartition) {
        let health = &self.cx.options().metrics.health;
        let (mut pause, mut hopeless, mut progress) = (PAUSES.0, 0, Progress::default());
        while let Some(partition) =
            self.opened(id).filter(|it| it.is_damaged() && it.log().is_open())
        {
            health.damaged().entry(id).or_insert_with(|| "its repair has begun".into());
            let (others, mut bytes) = (self.others(id), 0);
            let outcome = match is_active(HealingMutant::RebuildsWhole) {
                true => Err(RepairError::Absent(Offset::ZERO)),
                false => partition.log().repair(&others, &mut bytes).await,
            };
            health.repair_bytes.fetch_add(bytes, Ordering::Relaxed);
            match outcome {
                Ok(()) if bytes == 0 => tracing::info!(%id, "the damage is gone from the device"),
                Ok(()) => {
                    health.repairs.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(%id, bytes, "a damaged range was repaired from another replica");
                }
                Err(error) => {
                    let why = match error {
                        RepairError::Absent(at) if others.brokers.is_empty() => {
                            format!("it has no other replica that could supply offset {at}")
                        }
                        _ => error.to_string(),
                    };
                    if health.damaged().insert(id, why.clone()).as_ref() != Some(&why) {
                        tracing::warn!(%id, why,
                            "damage is not repaired yet; see `ringbolt help incidents damaged-data`");
                    }
                    let is_hopeless =
                        matches!(error, RepairError::Absent(_) | RepairError::Device(_));
                    hopeless =
                        if is_hopeless && !others.brokers.is_empty() { hopeless + 1 } else { 0 };
                    if hopeless >= HOPELESS_MAX
                        && let Ok(proven) = self.prove(id, &mut progress).await
                    {
                        self.begin_renewal(id, Defect::Replaceable(proven));
                        (hopeless, progress) = Default::default();
                    }
                }
            }
            if partition.is_damaged() && self.stops_within(pause).await {
                return;
            }
            pause = (2 * pause).min(PAUSES.1);
        }
    }

    fn others(&self, id: TopicPartition) -> Others<'_, E> {
        let (image, mut brokers) = (self.cx.image(), Vec::new());
        if let Some(known) = image.partition(id.topic, id.partition) {
            brokers.extend(known.replicas.iter().filter(|it| **it != self.cx.options().me));
            brokers.sort_by_key(|it| !known.isr.contains(it));
        }
        Others { partitions: self, id, brokers }
    }
}
