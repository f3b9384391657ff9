//! Seals, and the deletion of objects that nothing leads to.
//!
//! An object goes only by an entry that is sealed, so a restore never needs it. It must also have been written for an
//! earlier version, so it can never be committed. Only keys in the partition's own directories go: a restored topic
//! deletes nothing of its origin, and the origin keeps what that topic has [claimed](crate::claims).
//!
//! A listing is billed like a put. So a leader remembers its own keys, and lists only after a failure, and ever more
//! rarely for the late puts of its predecessors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::tiers::{Tier, TierMutant, is_tiered};
use engine::crc::crc32c;
use engine::ids::{Offset, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;

use super::lead::Leading;
use super::{Archive, Job};
use crate::bucket::Fault;
use crate::claims::Claimed;
use crate::keys::{self, Area};
use crate::remote::Listing;
use crate::restore::Seal;

/// The task intervals from each listing of a leadership to the next. The last number stays.
const LISTED_AFTER: [u32; 4] = [4, 16, 64, 2_880];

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
    /// The key of the seal that the present round has tried to put.
    sealing: Option<String>,
    /// The seal by which the next sweep goes, and when. Until then readers of older entries still find their objects.
    next: Option<(Sealed, Instant)>,
    swept: Option<Sealed>,
    /// The partition's keys, but for the records that `swept` leads to. `None`: the next sweep has to list them.
    known: Option<BTreeSet<String>>,
    /// The entry of the last sweep that has listed.
    listed: Option<Arc<Tier>>,
    /// The number of those sweeps, and when the next is due.
    listings: (usize, Instant),
    /// Objects were written for the present version that no commit will take.
    pub has_orphans: bool,
}

impl Sweeping {
    /// An object is about to be put.
    pub(super) fn on_put(&mut self, key: &str) {
        if let Some(known) = &mut self.known {
            known.insert(key.into());
        }
    }

    /// Something has failed. The keys of failed puts would pile up during an outage.
    pub(super) fn forget_keys(&mut self) {
        self.known = None;
    }

    pub(super) fn sealed_tag(&self) -> Option<Offset> {
        self.sealed.as_ref().map(|it| it.tag)
    }
}

impl Archive {
    /// Writes a seal, unless this leader has written the same one.
    pub(super) async fn seal(&self, job: &Job, leading: &mut Leading) -> Result<(), String> {
        leading.standing(job)?;
        let image = self.host.image();
        let topic = image.topic_by_id(job.id.topic).filter(|it| is_tiered(&it.overrides));
        let topic = topic.ok_or("the topic has no tier any more")?;
        let mut seal = Seal::new(topic, &job.policy.get(), &self.host.topic_defaults());
        let tier = image.cluster().tiers().get(job.id).cloned();
        let sealed = Sealed { tag: image.offset(), tier, topic: crc32c(&seal.encode()) };
        drop(image);
        let state = &mut leading.sweeping;
        if is_active(TierMutant::InheritsSeal) && sealed.tier.is_some() && state.sealed.is_none() {
            state.sealed = Some(Sealed { tag: Offset::ZERO, ..sealed.clone() });
        }
        if state
            .sealed
            .as_ref()
            .is_none_or(|it| (&it.tier, it.topic) != (&sealed.tier, sealed.topic))
        {
            seal.set_tier(sealed.tier.as_deref(), self.host.wall());
            let key = self.remote.keys.seal(job.id, sealed.tag);
            state.on_put(&key);
            state.sealing = Some(key.clone());
            self.remote.put(&key, seal.encode().into(), &self.clock()).await?;
            state.sealed = Some(sealed);
        }
        Ok(())
    }

    /// Sweeps by the seal that was the newest a task interval ago.
    pub(super) async fn sweep(&self, job: &Job, leading: &mut Leading) -> Result<(), Fault> {
        let swept = self.sweep_if_due(job, leading).await;
        // A newer seal may do without the bad object.
        if swept.as_ref().is_err_and(|fault| fault.cause.is_of_object()) {
            leading.sweeping.next = None;
        }
        swept
    }

    async fn sweep_if_due(&self, job: &Job, leading: &mut Leading) -> Result<(), Fault> {
        let (state, interval) = (&mut leading.sweeping, self.host.settings().task_interval);
        let is_due = |at: Instant| at <= self.host.now() && self.remote.may_delete();
        if let Some((sealed, _)) = state.next.clone().filter(|(_, at)| is_due(*at)) {
            let (id, tier) = (job.id, sealed.tier.as_deref());
            let known = state.known.take().filter(|_| self.host.now() < state.listings.1);
            let has_listed = known.is_none();
            let keys = match known {
                Some(mut keys) => {
                    let before = state.swept.as_ref().and_then(|it| it.tier.as_deref());
                    keys.extend(self.expired_keys(id, before, tier).await?);
                    keys
                }
                None => self.list_keys(id, tier, state.listed.as_deref()).await?,
            };
            let left = self.delete_needless(id, &sealed, keys).await?;
            if has_listed {
                let intervals = LISTED_AFTER[state.listings.0.min(LISTED_AFTER.len() - 1)];
                state.listings =
                    (state.listings.0 + 1, self.host.now().after(interval * intervals));
                state.listed = sealed.tier.clone();
                let (dir, version) = (
                    self.remote.keys.partition(Area::Records, id),
                    job.tier().map(|it| it.version),
                );
                // The commit of staged objects makes a new version in any case.
                state.has_orphans |= leading.staged.is_none()
                    && left.iter().any(|key| key.starts_with(&dir) && keys::tag(key) == version);
            }
            // Without an entry only seals were listed, and uploads may have begun since.
            state.known = tier.map(|_| left);
            (state.swept, state.next) = (Some(sealed), None);
        }
        if state.next.is_none() {
            let at = self.host.now().after(interval * 9 / 10);
            let swept = state.swept.as_ref().map(|it| it.tag);
            state.next = state.sealed.clone().filter(|it| Some(it.tag) != swept).map(|it| (it, at));
        }
        Ok(())
    }

    /// The keys of its own objects that the entry `before` has, and that lie below the start of `tier`.
    async fn expired_keys(
        &self,
        id: TopicPartition,
        before: Option<&Tier>,
        tier: Option<&Tier>,
    ) -> Result<Vec<String>, Fault> {
        let both = before
            .zip(tier)
            .filter(|(before, tier)| before.has_records() && before.start < tier.start);
        let Some((before, tier)) = both else { return Ok(Vec::new()) };
        let (dir, mut keys) = (self.remote.keys.partition(Area::Records, id), Vec::new());
        let mut objects = self.objects(id, before, before.start).await?;
        while let Some(object) = objects.next().await?.filter(|it| it.end() <= tier.start) {
            keys.extend(object.key.starts_with(&dir).then(|| object.key.clone()));
        }
        Ok(keys)
    }

    /// The keys of a partition, but for the records between its start and the end that it had when it was last `listed`.
    async fn list_keys(
        &self,
        id: TopicPartition,
        tier: Option<&Tier>,
        listed: Option<&Tier>,
    ) -> Result<BTreeSet<String>, Fault> {
        let (keys, clock, mut all) = (&self.remote.keys, self.clock(), BTreeSet::new());
        all.extend(self.remote.list_all(keys.partition(Area::Seals, id), &clock).await?);
        let Some(tier) = tier else { return Ok(all) };
        all.extend(self.remote.list_all(keys.partition(Area::Meta, id), &clock).await?);
        // Retention frees objects at the start, and failed uploads lie near the end.
        let last_page = match tier.has_records() {
            true => self
                .objects(id, tier, tier.start)
                .await?
                .root
                .pages
                .last()
                .map(|page| Offset::new(page.base)),
            false => None,
        };
        let recent =
            last_page.map_or(Offset::ZERO, |base| listed.map_or(base, |it| it.end.min(base)));
        let has_moved = recent > tier.start && listed.is_none_or(|it| it.start < tier.start);
        let oldest = has_moved.then_some((Offset::ZERO, Some(tier.start)));
        let recent = if recent > tier.start { recent } else { Offset::ZERO };
        for (from, until) in oldest.into_iter().chain([(recent, None)]) {
            let mut listing =
                Listing::new(keys.partition(Area::Records, id), keys.records_from(id, from));
            while let listed @ [.., last] = &self.remote.list(&mut listing, &clock).await?[..] {
                all.extend(listed.iter().cloned());
                if until.is_some() && keys::base(last) >= until {
                    break;
                }
            }
        }
        Ok(all)
    }

    /// Deletes those of the `keys` that a seal has made needless. Returns those that a later one may make so, but for its records.
    async fn delete_needless(
        &self,
        id: TopicPartition,
        sealed: &Sealed,
        keys: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, Fault> {
        let [seals, meta] =
            [Area::Seals, Area::Meta].map(|area| self.remote.keys.partition(area, id));
        let mut tier = sealed.tier.as_deref().cloned().unwrap_or_default();
        let named = [tier.manifest.clone(), tier.producers.clone()];
        if !tier.has_records() {
            tier.manifest.clear();
        }
        let mut objects = self.objects(id, &tier, tier.start).await?;
        let root = objects.root.clone();
        let named = BTreeSet::from_iter(root.pages.iter().map(|page| &page.key).chain(&named));
        let (mut old_seals, mut needless, mut left) = (Vec::new(), Vec::new(), BTreeSet::new());
        for key in keys {
            let Some(tag) = keys::tag(&key) else { continue };
            if key.starts_with(&seals) && tag < sealed.tag {
                old_seals.push(key);
            } else if key.starts_with(&seals) || named.contains(&key) {
                left.insert(key);
            } else if key.starts_with(&meta) {
                match tag < tier.version {
                    true => needless.push(key),
                    false => _ = left.insert(key),
                }
            } else if let Some(base) = keys::base(&key) {
                objects.at = base.max(tier.start);
                match objects.peek().await?.is_some_and(|object| object.key == key) {
                    true => {}
                    false if tag < tier.version => needless.push(key),
                    false => _ = left.insert(key),
                }
                self.host.maybe_yield().await;
            }
        }
        if needless.iter().any(|key| Claimed::is_possible(key)) {
            // A restore that has read an earlier seal has had the rest of a task interval for its claim.
            let age_max = self.host.settings().task_interval / 2;
            let claimed = self.remote.claimed(id.topic, age_max, &self.clock()).await?;
            left.extend(needless.extract_if(.., |key| claimed.has(key)));
        }
        self.remote.delete_all(&old_seals, &self.clock()).await?;
        self.remote.delete_all(&needless, &self.clock()).await?;
        needless.iter().for_each(|key| self.forget_manifest(key));
        Ok(left)
    }

    /// Deletes the objects of a directory whose tag is below an offset, unless they are `claimed`.
    pub(super) async fn delete_below(
        &self,
        dir: String,
        below: Offset,
        claimed: Claimed,
    ) -> Result<(), Fault> {
        let mut listing = Listing::new(dir, String::new());
        loop {
            let mut keys = self.remote.list(&mut listing, &self.clock()).await?;
            if keys.is_empty() {
                return Ok(());
            }
            keys.retain(|key| keys::tag(key).is_some_and(|tag| tag < below) && !claimed.has(key));
            self.remote.delete_all(&keys, &self.clock()).await?;
        }
    }

    /// A round that has outlasted its topic's tier may have written behind the purge.
    pub(super) async fn sweep_if_ended(&self, id: TopicPartition, state: &mut Sweeping) {
        let (image, sealing) = (self.host.image(), state.sealing.take());
        let has_ended = image.topic_by_id(id.topic).is_none_or(|it| !is_tiered(&it.overrides));
        if !has_ended || !self.remote.may_delete() {
            return;
        }
        let is_purging = image.cluster().tiers().purges().any(|it| it.0 == id.topic);
        let (below, dir) = (image.offset(), |area| self.remote.keys.partition(area, id));
        drop(image);
        let sweep = async {
            // A topic that has made way for its own restore has no purge, and still has its earlier seals.
            let seals = self.remote.list_all(dir(Area::Seals), &self.clock()).await?;
            if !is_purging && seals.iter().any(|key| Some(key) != sealing.as_ref()) {
                return Ok(());
            }
            self.delete_below(dir(Area::Seals), below, Claimed::default()).await?;
            let claimed = self.remote.claimed(id.topic, Duration::ZERO, &self.clock()).await?;
            for area in [Area::Meta, Area::Records] {
                self.delete_below(dir(area), below, claimed).await?;
            }
            Ok::<_, Fault>(())
        };
        if let Err(fault) = sweep.await {
            tracing::warn!(%id, %fault, "objects of a deleted tier may be left in the bucket");
        }
    }
}
