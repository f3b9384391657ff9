//! Joins a shard's partitions with its [`Archive`]: roles, reads below the local start, lookups and deletions.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use config::topic;
use coordinator::cluster::tiers::{TierMutant, is_tiered};
use coordinator::controller::TierChange;
use engine::env::Queue;
use engine::ids::{Offset, TopicPartition};
use engine::log::retention::DeleteError;
use engine::log::{ReadError, Timed};
use engine::mutants::is_active;
use engine::time::Timestamp;
use replication::{Isolation, Partition};
use tiering::archive::Archive;
use tiering::bucket::Fault;
use tiering::policy::Policy;

use super::Partitions;
use super::maintenance::follows_source;
use super::tier_host::{alter, spawn};
use crate::broker::admission::queues::Work;
use crate::broker::deadline::in_time;
use crate::env::NetEnv;
use crate::limits::Tenant;

/// The pause before a leader asks the bucket again for its producers.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How long DeleteRecords waits for the controller.
const DELETE_MAX: Duration = Duration::from_secs(10);

/// The partitions that a task prepares to lead.
#[derive(Default)]
struct Restarting(RefCell<BTreeSet<TopicPartition>>);

/// Clients try again after this error.
pub(super) fn unreadable(fault: Fault) -> ReadError {
    ReadError::Device(io::Error::other(fault))
}

impl<E: NetEnv> Partitions<E> {
    /// The second tier of this shard.
    pub fn archive(&self) -> &Rc<Archive> {
        &self.archive
    }

    /// Begins the broker's watch over its bucket. Only for shard 0.
    pub(crate) fn supervise_bucket(&self) {
        if self.cx.options().remote.bucket().is_some() {
            spawn(
                &self.cx,
                Queue::Background,
                Box::pin(self.archive.clone().supervise(self.cx.options().me)),
            );
        }
    }

    /// Gives a partition the tier and the policy of the present image.
    pub(crate) fn adopt(&self, id: TopicPartition, partition: &Partition<E>) {
        let image = self.cx.image();
        let policy = image.topic_by_id(id.topic).filter(|it| is_tiered(&it.overrides)).map(|it| {
            let policy =
                Policy::new(&topic::overrides(it), &self.cx.dynamic().log, &self.cx.log_config(it));
            if follows_source(&image, id.topic) { policy.without_retention() } else { policy }
        });
        if policy.is_some() || self.archive.has(id) {
            self.archive.adopt(id, Rc::new(partition.clone()), policy);
        }
    }

    /// Lets a partition that stands by begin anew behind its tier, and then lead.
    pub(super) fn restart_to_lead(self: &Rc<Self>, id: TopicPartition, partition: &Partition<E>) {
        if !self.cx.state::<Restarting>().0.borrow_mut().insert(id) {
            return;
        }
        let (partitions, partition) = (self.clone(), partition.clone());
        let restart = async move {
            let (cx, mut has_warned) = (&partitions.cx, false);
            let leads = || {
                cx.image()
                    .partition(id.topic, id.partition)
                    .is_some_and(|it| it.leader == Some(cx.options().me))
            };
            while leads()
                && partition.log().is_open()
                && let Err(error) = partition.restart_at_tier().await
            {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%id, error, "a partition has no leader until its tier can be read");
                }
                cx.env().sleep_until(cx.env().now().after(RESTART_PAUSE)).await;
            }
            cx.state::<Restarting>().0.borrow_mut().remove(&id);
            partitions.apply_soon(id);
        };
        spawn(&self.cx, Queue::Replication, Box::pin(restart));
    }

    /// Deletes a leader's records below `to` from both tiers, and returns the new log start.
    pub(super) async fn delete_before(
        &self,
        partition: &Partition<E>,
        to: Option<Offset>,
    ) -> Result<Offset, DeleteError> {
        let (id, to) =
            (partition.log().identity(), to.unwrap_or_else(|| partition.high_watermark()));
        // This checks the offset. Only afterwards is it known whether an upload may have the records.
        let start = partition.delete_before(Some(to)).await?;
        let is_kept = self.cx.image().cluster().tiers().get(id).is_some_and(|tier| tier.start < to);
        if !is_kept || is_active(TierMutant::DeletesLocally) {
            return Ok(if is_kept { to } else { start });
        }
        let change = TierChange::Delete { id, leader_epoch: partition.epoch(), to };
        let done =
            in_time(&self.cx, Some(self.cx.env().now().after(DELETE_MAX)), alter(&self.cx, change))
                .await;
        done.unwrap_or_else(|| Err("the controller is slow".into())).map_err(io::Error::other)?;
        partition.delete_before(Some(to)).await
    }

    /// The first record at or after a time that a consumer may see, in either tier. A scan of the local log waits for
    /// a permit, unless the `tenant` is `None`.
    pub(crate) async fn find_time(
        &self,
        partition: &Partition<E>,
        (time, isolation): (Timestamp, Isolation),
        tenant: Option<Tenant>,
    ) -> Result<Option<Timed>, ReadError> {
        loop {
            let (id, start) = (partition.log().identity(), self.local_start(partition).await);
            if let Some(found) =
                self.archive.find_time(id, time, start).await.map_err(unreadable)?
            {
                return Ok(Some(found).filter(|it| it.offset < partition.bound(isolation)));
            }
            let _permit = match tenant {
                Some(tenant) => Some(self.cx.queues.enter(tenant, Work::Lookup).await),
                None => None,
            };
            let found = partition.find_time(time, isolation).await;
            // Otherwise the record may have been evicted between the two searches.
            if partition.log().start() == start || !self.archive.has(id) {
                return found;
            }
        }
    }

    /// The first record with the largest timestamp, likewise.
    pub(super) async fn max_time(
        &self,
        partition: &Partition<E>,
        isolation: Isolation,
        tenant: Tenant,
    ) -> Result<Option<Timed>, ReadError> {
        let id = partition.log().identity();
        let permit = self.cx.queues.enter(tenant, Work::Lookup).await;
        self.local_start(partition).await;
        let local = partition.max_time(isolation).await?;
        drop(permit);
        // Second: it has all that was evicted meanwhile.
        let remote =
            self.archive.max_time(id, partition.log().start()).await.map_err(unreadable)?;
        match remote.filter(|remote| local.is_none_or(|local| local.timestamp <= *remote)) {
            Some(time) => self.find_time(partition, (time, isolation), Some(tenant)).await,
            None => Ok(local),
        }
    }

    /// The start of the local log, once that has no records which the controller has deleted.
    async fn local_start(&self, partition: &Partition<E>) -> Offset {
        if partition.log().start() < partition.log_start() {
            let evicting = partition.clone();
            let _ = self.cx.detach(async move { evicting.evict(evicting.log_start()).await }).await;
        }
        partition.log().start()
    }
}
