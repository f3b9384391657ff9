//! Removes the objects of topics that no cluster has any more, such as the origins of restored ones.
//!
//! A topic's directories go only if no cluster shows that it runs (see `presence`), and of those only the objects that
//! nothing leads to: neither an entry of this cluster, nor the newest seal of any topic that stays in the bucket.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::Topic;
use coordinator::cluster::tiers::{Tier, TierMutant, is_tiered};
use coordinator::controller::TierChange;
use coordinator::image::Image;
use engine::ids::{Offset, TopicId, TopicPartition};
use engine::mutants::is_active;
use engine::time::Timestamp;

use crate::bucket::{Cause, Fault};
use crate::claims::{self, Claim};
use crate::divergence::{self, is_ahead};
use crate::keys::{Area, Writer};
use crate::manifest::Manifest;
use crate::remote::{Clock, Listing, Remote};
use crate::tasks::try_all;
use crate::{Wait, presence, restore};

/// The state of a topic in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// This cluster has restored a topic of its name, and sealed that.
    Restored,
    /// It has no seal, so no restore can find it. An earlier clean-up has left these objects.
    Unsealed,
    /// Its objects may be the only copy of its records. They go only if it is named.
    Unrestored,
    /// This cluster has the topic, and the bucket has newer records of it. They go only if it is named.
    Ahead,
    /// Its cluster runs, or ran a short while ago. Nothing of it goes.
    InUse,
}

impl State {
    /// Its name for clients.
    pub fn name(self) -> &'static str {
        ["restored", "unsealed", "unrestored", "ahead", "in-use"][self as usize]
    }
}

/// A topic in the bucket that this cluster does not have, or has only a part of.
#[derive(Clone, Debug)]
pub struct Leftover {
    /// The id of its cluster, as keys have it.
    pub cluster: String,
    /// Its id there.
    pub id: TopicId,
    /// Empty without a seal that can be read.
    pub name: String,
    /// When its newest seal was written; -1 if that is unknown.
    pub sealed_ms: i64,
    /// Its state.
    pub state: State,
    /// Whether this clean-up is about it. The counts are 0 otherwise.
    pub is_chosen: bool,
    /// The objects that go.
    pub needless: u64,
    /// The objects that other topics still read.
    pub needed: u64,
}

/// One clean-up.
pub struct Cleanup<'a> {
    /// The bucket.
    pub remote: &'a Remote,
    /// The present image of this cluster.
    pub image: &'a dyn Fn() -> Arc<Image>,
    /// Has the controller decide.
    pub alter: &'a dyn Fn(TierChange) -> Wait<'a, Result<(), String>>,
    /// The monotonic clock.
    pub now: Clock<'a>,
    /// 64 random bits.
    pub random: &'a dyn Fn() -> u64,
    /// The time by which signs of life expire, at its start.
    pub wall: Timestamp,
    /// This broker's task interval.
    pub task_interval: Duration,
    /// Only this cluster's topics are wanted.
    pub cluster: Option<&'a str>,
    /// The wanted topics. Without any, those are chosen that are restored or unsealed.
    pub names: &'a [String],
    /// The topics that the operator has been shown and has confirmed. With `None` nothing changes.
    pub confirmed: Option<&'a [TopicId]>,
}

/// The hashes of keys. A collision keeps an object.
#[derive(Default)]
struct KeySet(RefCell<BTreeSet<u64>>);

impl KeySet {
    fn hash(key: &str) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
    }

    fn add(&self, key: &str) {
        self.0.borrow_mut().insert(KeySet::hash(key));
    }

    fn has(&self, key: &str) -> bool {
        self.0.borrow().contains(&KeySet::hash(key))
    }
}

/// A topic's directories, in the order of their deletion, with the cluster of the first.
type Directories = BTreeMap<TopicId, (String, Vec<String>)>;

/// A restored topic leads in a later generation of epochs than its origin.
pub(crate) fn may_be_restored(topic: &Topic) -> bool {
    is_tiered(&topic.overrides)
        && topic.partitions.iter().any(|it| it.leader_epoch.generation() > 0)
}

impl Cleanup<'_> {
    /// Returns the leftovers, with the counts of those that are chosen.
    pub async fn run(&self) -> Result<Vec<Leftover>, Fault> {
        let directories = self.directories().await?;
        let mut all = self.leftovers(&directories).await?;
        let chosen = BTreeSet::from_iter(all.iter().filter(|it| it.is_chosen).map(|it| it.id));
        if !chosen.is_empty() {
            let needed = self.needed(&chosen).await?;
            for leftover in all.iter_mut().filter(|it| it.is_chosen) {
                for dir in &directories[&leftover.id].1 {
                    self.clean(dir, &needed, leftover).await?;
                }
            }
            if self.confirmed.is_some() {
                let is_gone =
                    |id| all.iter().any(|it| it.id == id && it.is_chosen && it.needed == 0);
                let has_ended = |it: &Claim| chosen.contains(&it.reader) || is_gone(it.origin);
                let claims = claims::list(self.remote, self.now).await?;
                claims::release(self.remote, &claims, has_ended, self.now).await?;
            }
        }
        for name in self.names {
            all.extend(self.give_up_newer(name).await?);
        }
        Ok(all)
    }

    fn is_confirmed(&self, id: TopicId) -> bool {
        self.confirmed.is_none_or(|all| all.contains(&id))
    }

    /// The directories of the topics that this cluster neither has nor is deleting.
    async fn directories(&self) -> Result<Directories, Fault> {
        let (keys, mut all) = (&self.remote.keys, Directories::new());
        for area in Area::ALL.map(|area| keys.area(area)).into_iter().chain([keys.copies()]) {
            let mut listing = Listing::new(area.clone(), String::new());
            while let listed @ [_, ..] = &self.remote.list(&mut listing, self.now).await?[..] {
                for (number, key) in listed.iter().enumerate() {
                    let mut parts = key[area.len()..].split('/');
                    let (Some(cluster), Some(topic), Some(_)) =
                        (parts.next(), parts.next(), parts.next())
                    else {
                        continue;
                    };
                    let Some(id) = TopicId::parse(topic) else { continue };
                    let dir = format!("{area}{cluster}/{topic}/");
                    if number + 1 == listed.len() {
                        listing.skip(&dir);
                    }
                    let (_, dirs) = all.entry(id).or_insert_with(|| (cluster.into(), Vec::new()));
                    if dirs.last() != Some(&dir) {
                        dirs.push(dir);
                    }
                }
            }
        }
        // Only now: the image has each topic of this cluster that has written any of them.
        let image = (self.image)();
        let purges = BTreeSet::from_iter(image.cluster().tiers().purges().map(|it| it.0));
        all.retain(|id, (cluster, _)| {
            let is_wanted = self.cluster.is_none_or(|wanted| wanted == cluster);
            is_wanted && image.topic_by_id(*id).is_none() && !purges.contains(id)
        });
        Ok(all)
    }

    async fn leftovers(&self, directories: &Directories) -> Result<Vec<Leftover>, Fault> {
        let stored = restore::catalog(self.remote, self.now).await?;
        let seals = BTreeMap::from_iter(stored.into_iter().map(|it| (it.id, it.seal)));
        let (marks, image) =
            (presence::load(self.remote, self.wall, self.now).await?, (self.image)());
        let own = self.remote.keys.area(Area::Seals) + self.remote.keys.cluster() + "/";
        let own = restore::newest(self.remote, own, self.now).await?;
        let sealed_partitions =
            BTreeMap::from_iter(own.into_iter().map(|((_, id), keys)| (id, keys.len())));
        let each = directories.iter().map(|(&id, (cluster, _))| {
            let seal = seals.get(&id).and_then(|seal| seal.as_ref().ok());
            let (name, sealed_ms) =
                seal.map_or((String::new(), -1), |it| (it.name.clone(), it.sealed_ms));
            // The marks of this cluster's id may be its own, a predecessor's or a copy's.
            let is_marked = marks.get(cluster).is_some_and(|topics| {
                *cluster != self.remote.keys.cluster() || topics.contains(&id)
            });
            // Releases up to 0.2.0 leave no marks.
            let is_recent = sealed_ms > self.wall.0 - presence::validity_ms(self.task_interval);
            // Until the restored topic has seals of its own, a second restore would need those of its origin.
            let is_restored = image.topic(&name).is_some_and(|it| {
                may_be_restored(it) && sealed_partitions.get(&it.id) >= Some(&it.partitions.len())
            });
            let state = match seals.contains_key(&id) {
                _ if (is_marked || is_recent) && !is_active(TierMutant::CleansRunningCluster) => {
                    State::InUse
                }
                false => State::Unsealed,
                true if is_restored => State::Restored,
                true => State::Unrestored,
            };
            let is_chosen = match self.names {
                [] => matches!(state, State::Restored | State::Unsealed),
                names => {
                    state != State::InUse
                        && names.iter().any(|it| *it == name || *it == id.to_string())
                }
            };
            let (cluster, is_chosen) = (cluster.clone(), is_chosen && self.is_confirmed(id));
            Leftover { cluster, id, name, sealed_ms, state, is_chosen, needless: 0, needed: 0 }
        });
        Ok(each.collect())
    }

    /// The keys outside of their own directories that the topics which are not `chosen` lead to.
    async fn needed(&self, chosen: &BTreeSet<TopicId>) -> Result<KeySet, Fault> {
        let (remote, needed) = (self.remote, KeySet::default());
        if is_active(TierMutant::CleansNeededObjects) {
            return Ok(needed);
        }
        let image = (self.image)();
        let entries = image
            .topics()
            .filter(|it| may_be_restored(it))
            .flat_map(|topic| image.cluster().tiers().of(topic.id));
        let entries = Vec::from_iter(entries.map(|(id, tier)| (id, tier.clone())));
        drop(image);
        let each = entries.iter().map(|(id, tier)| -> Wait<'_, _> {
            Box::pin(async {
                match self.add_foreign(id.topic, tier, &needed).await {
                    // Its successor is sealed by now.
                    Err(fault) if fault.cause == Cause::Missing => {
                        divergence::stand_in(remote, *id, tier, self.now)
                            .await?
                            .map(drop)
                            .ok_or(fault)
                    }
                    added => added,
                }
            })
        });
        try_all(each).await?;
        let seals = restore::newest(remote, remote.keys.area(Area::Seals), self.now).await?;
        let staying = seals.iter().filter(|((_, topic), _)| !chosen.contains(topic));
        let keys =
            staying.flat_map(|((_, topic), keys)| keys.values().map(move |key| (*topic, key)));
        let each = keys.map(|(topic, key)| -> Wait<'_, _> {
            let needed = &needed;
            Box::pin(async move {
                self.add_foreign(topic, &restore::read(remote, key, self.now).await?.1, needed)
                    .await
            })
        });
        try_all(each).await.map_err(|fault| {
            Fault::new(
                fault.cause,
                format!("it is unknown which objects another topic needs: {fault}"),
            )
        })?;
        Ok(needed)
    }

    /// Those of one tier. A restored topic has the objects of its origin first, and then only its own.
    async fn add_foreign(&self, topic: TopicId, tier: &Tier, needed: &KeySet) -> Result<(), Fault> {
        [&tier.manifest, &tier.producers].into_iter().for_each(|key| needed.add(key));
        if !tier.has_records() {
            return Ok(());
        }
        let own = format!("/{topic}/");
        let root = self.remote.load(&tier.manifest, Manifest::decode, self.now).await?;
        // A trim goes from the oldest object that the entry counts.
        let from = tier.start.min(Offset::new(tier.oldest.0.value().saturating_sub(1)));
        let add = |manifest: &Manifest| {
            let objects = manifest.objects_from(tier.start);
            objects.iter().for_each(|it| needed.add(&it.key));
            objects.last().is_some_and(|it| it.key.contains(&own))
        };
        for page in root.pages_from(from) {
            needed.add(&page.key);
            if add(&self.remote.load(&page.key, Manifest::decode, self.now).await?) {
                return Ok(());
            }
        }
        add(&root);
        Ok(())
    }

    async fn clean(&self, dir: &str, needed: &KeySet, counts: &mut Leftover) -> Result<(), Fault> {
        let mut listing = Listing::new(dir.into(), String::new());
        loop {
            let keys = self.remote.list(&mut listing, self.now).await?;
            if keys.is_empty() {
                return Ok(());
            }
            let (kept, needless): (Vec<_>, Vec<_>) =
                keys.into_iter().partition(|key| needed.has(key));
            counts.needed += kept.len() as u64;
            counts.needless += needless.len() as u64;
            if self.confirmed.is_some() {
                self.remote.delete_all(&needless, self.now).await?;
            }
        }
    }

    /// Lets the partitions of a topic of this cluster go on from their own records, where the bucket is ahead of them.
    async fn give_up_newer(&self, name: &str) -> Result<Option<Leftover>, Fault> {
        let cluster = self.remote.keys.cluster();
        if self.confirmed.is_some() {
            // It changes nothing. Afterwards the image cannot merely lag behind the seals.
            let barrier = TierChange::Purged { topic: TopicId::default(), below: Offset::ZERO };
            (self.alter)(barrier).await.map_err(|why| Fault::new(Cause::Refused, why))?;
        }
        let image = (self.image)();
        let is_purging =
            |topic: &Topic| image.cluster().tiers().purges().any(|it| it.0 == topic.id);
        let topic =
            image.topic(name).filter(|it| !is_purging(it) && self.is_confirmed(it.id)).cloned();
        drop(image);
        let Some(topic) = topic.filter(|_| self.cluster.is_none_or(|wanted| wanted == cluster))
        else {
            return Ok(None);
        };
        let further =
            divergence::further_partitions(self.remote, topic.id, topic.partitions.len(), self.now)
                .await?;
        let indexes = further.into_iter().chain(topic.partitions().map(|(index, _)| index));
        let ids = indexes.map(|partition| TopicPartition { topic: topic.id, partition });
        let counts =
            try_all(ids.map(|id| -> Wait<'_, _> { Box::pin(self.give_up_in(id)) })).await?;
        let counts = counts.into_iter().flatten().reduce(|a, b| (a.0 + b.0, a.1 + b.1));
        Ok(counts.map(|(needless, needed)| Leftover {
            cluster: cluster.into(),
            id: topic.id,
            name: name.into(),
            sealed_ms: -1,
            state: State::Ahead,
            is_chosen: true,
            needless,
            needed,
        }))
    }

    /// Returns the numbers of needless and needed objects. The leader changes none until the newest seal is gone.
    async fn give_up_in(&self, id: TopicPartition) -> Result<Option<(u64, u64)>, Fault> {
        let (remote, now) = (self.remote, self.now);
        let Some(seals) = divergence::seals(remote, id, Offset::ZERO, now).await? else {
            return Ok(None);
        };
        let image = (self.image)();
        let (own, offset) = (image.cluster().tiers().get(id).cloned(), image.offset());
        let is_tiered = image.topic_by_id(id.topic).is_some_and(|it| is_tiered(&it.overrides));
        let leader_epoch =
            image.partition(id.topic, id.partition).filter(|_| is_tiered).map(|it| it.leader_epoch);
        drop(image);
        if !is_ahead(own.as_deref(), &seals.newest) {
            return Ok(None);
        }
        let (mut listed, needed) = (Vec::new(), KeySet::default());
        for area in [Area::Meta, Area::Records] {
            listed.extend(remote.list_all(remote.keys.partition(area, id), now).await?);
        }
        if let Some(leader_epoch) = leader_epoch {
            let previous = own.as_ref().map(|it| it.version);
            let own = own.map(Arc::unwrap_or_clone).unwrap_or_default();
            let by = Writer { id, epoch: leader_epoch, version: own.version };
            let store = self.confirmed.map(|_| (self.random)());
            let (mut tier, keys) =
                divergence::without_later(remote, by, (&own, &seals.newest), store, now).await?;
            keys.iter().for_each(|key| needed.add(key));
            tier.version = offset.max(own.version.plus(1));
            // It fails if the leader has uploaded meanwhile.
            if self.confirmed.is_some() {
                let change =
                    TierChange::Commit { id, leader_epoch, previous, tier: Arc::new(tier) };
                (self.alter)(change).await.map_err(|why| Fault::new(Cause::Refused, why))?;
            }
        }
        let (kept, needless): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|key| needed.has(key));
        if self.confirmed.is_some() {
            for key in &seals.keys {
                remote.delete(key, now).await?;
            }
            remote.delete_all(&needless, now).await?;
        }
        Ok(Some(((needless.len() + seals.keys.len()) as u64, kept.len() as u64)))
    }
}
