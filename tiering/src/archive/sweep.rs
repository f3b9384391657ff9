//! Seals, and the deletion of objects that nothing leads to.
//!
//! An object goes only by an entry that is sealed, so a restore never needs it. It must also have been written for an
//! earlier version, so it can never be committed. Only the partition's own directories are listed: a restored topic
//! deletes nothing of its origin.

use std::rc::Rc;
use std::sync::Arc;

use coordinator::cluster::tiers::{Tier, TierMutant, is_tiered};
use coordinator::controller::TierChange;
use engine::crc::crc32c;
use engine::ids::{BrokerId, Offset, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;

use super::lead::Leading;
use super::{Archive, Job};
use crate::Wait;
use crate::bucket::Fault;
use crate::keys::{self, Area};
use crate::remote::Access;
use crate::remote::Listing;
use crate::restore::Seal;
use crate::tasks::try_all;

/// A seal that is in the bucket.
#[derive(Clone)]
struct Sealed {
    /// The offset of its image.
    tag: Offset,
    tier: Option<Arc<Tier>>,
    /// The checksum of all else that it holds.
    topic: u32,
}

/// The seals and sweeps of one leadership.
#[derive(Default)]
pub(super) struct Sweeping {
    sealed: Option<Sealed>,
    /// The seal by which the next sweep goes, and when. Until then readers of older entries still find their objects.
    next: Option<(Sealed, Instant)>,
    swept: Option<Sealed>,
}

impl Archive {
    /// Writes a seal, unless this leader has written the same one.
    pub(super) async fn seal(&self, job: &Job, leading: &mut Leading) -> Result<(), String> {
        leading.standing(job)?;
        let image = self.host.image();
        let topic = image.topic_by_id(job.id.topic).filter(|it| is_tiered(&it.overrides));
        let mut seal = Seal::new(topic.ok_or("the topic has no tier any more")?, &job.policy.get());
        let tier = image.cluster().tiers().get(job.id).cloned();
        let sealed = Sealed { tag: image.offset(), tier, topic: crc32c(&seal.encode()) };
        drop(image);
        let known = &mut leading.sweeping.sealed;
        if is_active(TierMutant::InheritsSeal) && sealed.tier.is_some() && known.is_none() {
            *known = Some(Sealed { tag: Offset::ZERO, ..sealed.clone() });
        }
        if known.as_ref().is_none_or(|it| (&it.tier, it.topic) != (&sealed.tier, sealed.topic)) {
            seal.set_tier(sealed.tier.as_deref(), self.host.wall());
            self.put(&self.remote.keys.seal(job.id, sealed.tag), seal.encode().into()).await?;
            *known = Some(sealed);
        }
        Ok(())
    }

    /// Sweeps by the seal that was the newest a task interval ago.
    pub(super) async fn sweep(
        &self,
        id: TopicPartition,
        state: &mut Sweeping,
    ) -> Result<(), Fault> {
        if let Some((sealed, _)) = state.next.clone().filter(|(_, at)| *at <= self.host.now()) {
            self.delete_below(self.remote.keys.partition(Area::Seals, id), sealed.tag).await?;
            if let Some(tier) = &sealed.tier {
                self.sweep_objects(
                    id,
                    tier,
                    state.swept.as_ref().and_then(|it| it.tier.as_deref()),
                )
                .await?;
            }
            (state.swept, state.next) = (Some(sealed), None);
        }
        let is_swept =
            |sealed: &Sealed| state.swept.as_ref().is_some_and(|it| it.tag == sealed.tag);
        if state.next.is_none() {
            let at = self.host.now().after(self.host.settings().task_interval * 9 / 10);
            state.next = state.sealed.clone().filter(|it| !is_swept(it)).map(|sealed| (sealed, at));
        }
        Ok(())
    }

    async fn sweep_objects(
        &self,
        id: TopicPartition,
        tier: &Tier,
        swept: Option<&Tier>,
    ) -> Result<(), Fault> {
        let (keys, clock) = (&self.remote.keys, self.clock());
        let mut live = Tier::clone(tier);
        if !tier.has_records() {
            live.manifest.clear();
        }
        let mut objects = self.objects(id, &live, tier.start).await?;
        let root = objects.root.clone();
        let is_earlier = |key: &String| keys::tag(key).is_some_and(|tag| tag < tier.version);
        // Retention frees objects at the start, and failed uploads lie near the end.
        let last_page = root.pages.last().map(|page| Offset::new(page.base));
        let end = last_page.map_or(Offset::ZERO, |base| swept.map_or(base, |it| it.end.min(base)));
        let has_moved = end > Offset::ZERO && swept.is_none_or(|it| it.start < tier.start);
        for (from, stops) in
            has_moved.then_some((Offset::ZERO, true)).into_iter().chain([(end, false)])
        {
            let mut listing =
                Listing::new(keys.partition(Area::Records, id), keys.records_from(id, from));
            let mut has_stopped = false;
            while !has_stopped
                && let listed @ [_, ..] = &self.remote.list(&mut listing, &clock).await?[..]
            {
                let mut dead = Vec::new();
                for key in listed.iter().filter(|key| is_earlier(key)) {
                    let Some(base) = keys::base(key) else { continue };
                    objects.at = base.max(tier.start);
                    if objects.peek().await?.is_none_or(|object| object.key != *key) {
                        dead.push(key.clone());
                    } else if stops {
                        has_stopped = true;
                        break;
                    }
                }
                self.delete_all(dead).await?;
                self.host.turn().await;
            }
        }
        let mut dead = self.remote.list_all(keys.partition(Area::Meta, id), &clock).await?;
        let pages = root.pages.iter().map(|page| &page.key);
        let named =
            std::collections::BTreeSet::from_iter(pages.chain([&tier.manifest, &tier.producers]));
        dead.retain(|key| is_earlier(key) && !named.contains(key));
        dead.iter().for_each(|key| self.forget_manifest(key));
        self.delete_all(dead).await
    }

    async fn delete_all(&self, keys: Vec<String>) -> Result<(), Fault> {
        let each = keys.into_iter().map(|key| -> Wait<'_, _> {
            Box::pin(async move { self.remote.delete(&key, &self.clock()).await })
        });
        try_all(each).await.map(drop)
    }

    /// Deletes the objects of a directory whose tag is below an offset.
    async fn delete_below(&self, dir: String, below: Offset) -> Result<(), Fault> {
        let mut listing = Listing::new(dir, String::new());
        loop {
            let mut keys = self.remote.list(&mut listing, &self.clock()).await?;
            if keys.is_empty() {
                return Ok(());
            }
            keys.retain(|key| keys::tag(key).is_some_and(|tag| tag < below));
            self.delete_all(keys).await?;
        }
    }

    /// A round that has outlasted its topic's tier may have written behind the purge.
    pub(super) async fn sweep_if_ended(&self, id: TopicPartition) {
        let image = self.host.image();
        let has_ended = image.topic_by_id(id.topic).is_none_or(|it| !is_tiered(&it.overrides));
        let below = image.offset();
        drop(image);
        for area in [Area::Seals, Area::Meta, Area::Records].into_iter().filter(|_| has_ended) {
            if let Err(fault) = self.delete_below(self.remote.keys.partition(area, id), below).await
            {
                return tracing::warn!(%id, %fault, "objects of a deleted tier may be left in the bucket");
            }
        }
    }

    /// The image has topics whose objects are to be deleted.
    pub fn on_purges(&self) {
        self.purges.raise(self.purges.value() + 1);
    }

    /// Runs on one shard of the broker `me`, if that has a bucket. It tries the bucket once in each task interval. The
    /// first active broker of the cluster also purges.
    pub async fn supervise(self: Rc<Self>, me: BrokerId) {
        loop {
            let (settings, seen) = (self.host.settings(), self.purges.value());
            self.remote
                .bucket()
                .inspect(|bucket| bucket.resize(settings.readers, settings.writers));
            let mut probe =
                Listing::new(format!("{}check/", self.remote.keys.prefix()), String::new());
            let _ = self.remote.list(&mut probe, &self.clock()).await;
            let image = self.host.image();
            let is_first = image.brokers().find(|it| it.is_active()).is_some_and(|it| it.id == me);
            let may_purge = is_first && self.remote.access() == Access::ReadWrite;
            let purges = Vec::from_iter(image.cluster().tiers().purges().filter(|_| may_purge));
            drop(image);
            for (topic, below) in purges {
                let purge = async {
                    for area in Area::ALL {
                        self.delete_below(self.remote.keys.topic(area, topic), below).await?;
                    }
                    self.host.alter(TierChange::Purged { topic, below }).await
                };
                if let Err(error) = purge.await {
                    tracing::info!(%topic, error, "the objects of a deleted tier are not gone yet");
                    break;
                }
            }
            self.sleep_unless(&self.purges, seen, settings.task_interval).await;
        }
    }
}
