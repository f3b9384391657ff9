//! The rounds of one shard for its whole broker: it tries the bucket, shows that the cluster runs, and purges.

use std::rc::Rc;
use std::sync::Arc;

use coordinator::cluster::tiers::{Tier, is_tiered};
use coordinator::controller::TierChange;
use coordinator::image::Image;
use engine::ids::{BrokerId, TopicId, TopicPartition};
use engine::time::Instant;

use super::Archive;
use super::rivals::Rivals;
use crate::bucket::{Fault, Operation};
use crate::claims::{self, Claim, Claimed};
use crate::cleanup::may_be_restored;
use crate::keys::Area;
use crate::presence::{self, Run};
use crate::remote::Access;

/// A kind of request with a fault is probed when no other of its kind was made for so many task intervals.
const PROBED_AFTER: u32 = 2;

/// This broker's [mark](presence) in the bucket.
#[derive(Default)]
struct Mark {
    /// `None` without topics.
    key: Option<String>,
    topics: Vec<TopicId>,
    /// `None` before the first one was put.
    put_at: Option<Instant>,
}

/// Whether a restored topic of this cluster has only records of its own left. Those have its leaders' generation of epochs.
fn has_outlived_origin(image: &Image, topic: TopicId) -> bool {
    let has_only_own = |(id, tier): (TopicPartition, &Arc<Tier>)| {
        let own = image.partition(id.topic, id.partition).map(|it| it.leader_epoch.generation());
        !tier.has_records() || tier.epochs.first().map(|it| it.0.generation()) == own
    };
    image.topic_by_id(topic).is_some() && image.cluster().tiers().of(topic).all(has_only_own)
}

impl Archive {
    /// The image has topics whose objects are to be deleted.
    pub fn on_purges(&self) {
        self.purges.raise(self.purges.value() + 1);
    }

    /// Runs on one shard of the broker `me`, if that has a bucket. It tries the bucket once in each task interval. The
    /// first active broker of the cluster also purges.
    pub async fn supervise(self: Rc<Self>, me: BrokerId) {
        let (mut mark, mut rivals) = (Mark::default(), Rivals::default());
        let mut release_at = self.host.now();
        loop {
            let (settings, seen) = (self.host.settings(), self.purges.value());
            self.remote
                .bucket()
                .inspect(|bucket| bucket.resize(settings.readers, settings.writers));
            let is_first =
                self.host.image().brokers().find(|it| it.is_active()).is_some_and(|it| it.id == me);
            let run = self.host.image().broker(me).map(|it| Run::of(it));
            if let Some(run) = run {
                self.probe(&mut mark, &mut rivals, run, is_first).await;
            }
            if is_first && self.remote.may_delete() {
                self.purge().await;
                if self.host.now() >= release_at && self.release_claims().await.is_ok() {
                    let pause = settings.task_interval * presence::RENEWED_AFTER;
                    release_at = self.host.now().after(pause);
                }
            }
            self.sleep_unless(&self.purges, seen, settings.task_interval).await;
        }
    }

    /// Lists the cluster's marks, and renews its own. A new process tries each kind of request, and so does one whose
    /// fault of that kind nothing else would end.
    async fn probe(&self, mark: &mut Mark, rivals: &mut Rivals, me: Run, is_first: bool) {
        let (remote, clock, wall) = (&self.remote, self.clock(), self.host.wall());
        let (interval, listed_at) = (self.host.settings().task_interval, self.host.now());
        let needs = |kind| remote.needs_probe(kind, interval * PROBED_AFTER, self.host.now());
        let absent = format!("{}absent", presence::dir(&remote.keys));
        let listed = remote.list_marks(&clock).await;
        if needs(Operation::GET) {
            _ = remote.get(&remote.key_for_probe(), None, &clock).await;
        }
        match (remote.access(), &listed) {
            (Access::ReadOnly, _) => {
                rivals.on_read_only(listed.as_deref().unwrap_or_default());
                mark.put_at = None;
            }
            (Access::ReadWrite, Ok(listed)) => {
                if let Err(error) = self.meet_rivals(rivals, me, listed, listed_at).await {
                    tracing::info!(error, "the search for a copy of this cluster has not ended");
                }
            }
            _ => {}
        }
        remote.set_owner(rivals.is_owner());
        if remote.access() != Access::ReadWrite {
            return remote.forget_write_faults();
        }
        let (mut old, expiry) = (listed.unwrap_or_default(), self.host.wall_for_ages());
        old.retain(|key| {
            is_first
                && rivals.is_owner()
                && presence::valid_until(key).is_some_and(|until| until < expiry)
        });
        let image = self.host.image();
        let mut topics = Vec::new();
        if rivals.is_announcing() || is_first && rivals.is_owner() {
            topics.extend(image.topics().filter(|it| is_tiered(&it.overrides)).map(|it| it.id));
        }
        if rivals.is_announcing() {
            topics.extend(image.cluster().tiers().purges().map(|it| it.0));
        }
        drop(image);
        let is_old = |at| {
            self.host.now().since(at) >= interval * presence::RENEWED_AFTER && !topics.is_empty()
        };
        if mark.put_at.is_none_or(is_old) || mark.topics != topics || needs(Operation::PUT) {
            let until_ms = wall.0.saturating_add(presence::validity_ms(interval));
            let (key, bytes) =
                presence::mark(&remote.keys, me, &topics, until_ms, self.host.random());
            if remote.put(&key, bytes.into(), &clock).await.is_ok() {
                old.extend(mark.key.replace(key));
                old.extend(mark.key.take_if(|_| topics.is_empty()));
                (mark.topics, mark.put_at) = (topics.clone(), Some(self.host.now()));
            }
        }
        if mark.put_at.is_some() && mark.topics == topics {
            rivals.on_marked(self.host.now());
        }
        old.extend(needs(Operation::DELETE).then_some(absent));
        _ = remote.delete_all(&old, &clock).await;
    }

    /// Deletes the objects of the topics that were deleted or gave up their tier, but for those that are claimed.
    async fn purge(&self) {
        let purges = Vec::from_iter(self.host.image().cluster().tiers().purges());
        for (topic, below) in purges {
            let (dir, clock) = (|area| self.remote.keys.topic(area, topic), self.clock());
            let purge = async {
                // No restore succeeds without the seals, so no claim is missed.
                self.delete_below(dir(Area::Seals), below, Claimed::default()).await?;
                let claims = claims::list(&self.remote, &clock).await?;
                for area in [Area::Groups, Area::Meta, Area::Records] {
                    self.delete_below(dir(area), below, Claimed::of(topic, &claims)).await?;
                }
                claims::release(&self.remote, &claims, |it| it.reader == topic, &clock).await?;
                self.host.alter(TierChange::Purged { topic, below }).await
            };
            if let Err(error) = purge.await {
                return tracing::info!(%topic, error, "the objects of a deleted tier are not gone yet");
            }
        }
    }

    /// Removes the claims of this cluster's restored topics that no longer read their origins' objects.
    async fn release_claims(&self) -> Result<(), Fault> {
        if !self.host.image().topics().any(|it| may_be_restored(it)) {
            return Ok(());
        }
        let claims = claims::list(&self.remote, &self.clock()).await?;
        let has_ended = |it: &Claim| has_outlived_origin(&self.host.image(), it.reader);
        claims::release(&self.remote, &claims, has_ended, &self.clock()).await
    }
}
