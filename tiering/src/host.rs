//! A shard and a replica as trait objects, so that this crate is compiled once for all environments.

use std::rc::Rc;
use std::sync::Arc;

use coordinator::cluster::Overrides;
use coordinator::controller::TierChange;
use coordinator::image::Image;
use engine::env::Env;
use engine::ids::{LeaderEpoch, Offset};
use engine::log::{Limit, Outline};
use engine::producers::ProducerLimits;
use engine::time::{Instant, Timestamp};
use replication::Partition;
use replication::partition::tiered::LoadPrefix;
use replication::tier::TierExtent;

use crate::Wait;
use crate::block::Block;
use crate::policy::Settings;

/// The shard that an [archive](crate::archive) lives on.
pub trait Host {
    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// The wall clock.
    fn wall(&self) -> Timestamp;
    /// The time by which records expire: see [`Env::wall_for_ages`].
    fn wall_for_ages(&self) -> Timestamp;
    /// 64 random bits.
    fn random(&self) -> u64;
    /// Waits until `at`.
    fn sleep_until(&self, at: Instant) -> Wait<'_, ()>;
    /// Lets other tasks run: see [`Env::maybe_yield`].
    fn maybe_yield(&self) -> Wait<'_, ()>;
    /// Starts a task that ends with the shard. A client waits for an `urgent` one.
    fn spawn(&self, is_urgent: bool, task: Wait<'static, ()>);
    /// Runs work on another thread.
    fn aside(&self, work: Box<dyn FnOnce() + Send>) -> Wait<'_, ()>;
    /// The present image of the cluster.
    fn image(&self) -> Arc<Image>;
    /// Has the controller decide. After a success the image shows the change; after a failure it may do so later.
    fn alter(&self, change: TierChange) -> Wait<'_, Result<(), String>>;
    /// Has the controller make the bucket read-only for the whole cluster.
    fn make_read_only(&self) -> Wait<'_, Result<(), String>>;
    /// The broker's present settings.
    fn settings(&self) -> Settings;
    /// The broker's present defaults for the settings of topics.
    fn topic_defaults(&self) -> Rc<Overrides> {
        Rc::default()
    }
}

/// The offsets of a replica at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Its leader epoch, if it leads.
    pub leads: Option<LeaderEpoch>,
    /// The first local offset.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub committed: Offset,
    /// The log end.
    pub end: Offset,
    /// See [`Partition::wanted_start`].
    pub wanted_start: Offset,
}

/// A replica on that shard. Its methods are those of [`Partition`] and its log.
pub trait Replica {
    /// `None` once it is closed.
    fn standing(&self) -> Option<Standing>;
    /// See [`Partition::set_tier`].
    fn set_tier(&self, tier: Option<(TierExtent, LoadPrefix)>);
    /// The limits of its producers.
    fn producer_limits(&self) -> ProducerLimits;
    /// See [`engine::log::Log::outline`].
    fn outline(&self, from: Offset) -> Vec<Outline>;
    /// See [`engine::log::Log::segment_time`].
    fn segment_time(&self, offset: Offset) -> Wait<'_, Result<Option<Timestamp>, String>>;
    /// See [`engine::log::Log::bytes_before`].
    fn bytes_before(&self, offset: Offset) -> Wait<'_, Result<u64, String>>;
    /// Reads decided batches, with their aborted transactions.
    fn read(&self, from: Offset, limit: Limit) -> Wait<'_, Result<Block, String>>;
    /// See [`Partition::evict`].
    fn evict(&self, to: Offset) -> Wait<'_, Result<(), String>>;
}

impl<E: Env> Replica for Partition<E> {
    fn standing(&self) -> Option<Standing> {
        self.log().is_open().then(|| Standing {
            leads: self.is_leader().then(|| self.epoch()),
            start: self.log().start(),
            stable: self.last_stable_offset(),
            committed: self.high_watermark(),
            end: self.log().end(),
            wanted_start: self.wanted_start(),
        })
    }

    fn set_tier(&self, tier: Option<(TierExtent, LoadPrefix)>) {
        Partition::set_tier(self, tier);
    }

    fn producer_limits(&self) -> ProducerLimits {
        self.log().config().producer_limits()
    }

    fn outline(&self, from: Offset) -> Vec<Outline> {
        self.log().outline(from)
    }

    fn segment_time(&self, offset: Offset) -> Wait<'_, Result<Option<Timestamp>, String>> {
        Box::pin(async move { self.log().segment_time(offset).await.map_err(|it| it.to_string()) })
    }

    fn bytes_before(&self, offset: Offset) -> Wait<'_, Result<u64, String>> {
        Box::pin(async move { self.log().bytes_before(offset).await.map_err(|it| it.to_string()) })
    }

    fn read(&self, from: Offset, limit: Limit) -> Wait<'_, Result<Block, String>> {
        Box::pin(async move {
            let chunk = self.log().read(from, limit).await.map_err(|it| it.to_string())?;
            let aborted = self.aborted(&chunk).await.map_err(|it| it.to_string())?;
            let aborted = aborted.ok_or("the log has changed during the read")?;
            Ok(Block { slices: chunk.slices, aborted, end: chunk.next })
        })
    }

    fn evict(&self, to: Offset) -> Wait<'_, Result<(), String>> {
        Box::pin(async move { Partition::evict(self, to).await.map_err(|it| it.to_string()) })
    }
}
