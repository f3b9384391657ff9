//! Copies of partitions that belong to no assignment of this broker (Kafka's *stray* logs).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator::quorum::rebuild::rebuilds_at;
use engine::ids::{TopicId, TopicPartition};
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::broker::storage::files::Kept;
use crate::broker::storage::inventory;
use crate::broker::storage::log_dirs::{copies, partition_dir, stored};
use crate::env::NetEnv;

/// Finishes the removals that an earlier run had begun, and removes the empty directories and the inventories of deleted topics.
/// Runs on shard 0, once in `every`.
///
/// A whole copy stays, and the log and the status name it. The metadata may be an old backup, and that copy the only one.
/// In a rebuilt quorum it also gets another name: if a lost move were repeated, it would follow an empty leader.
pub async fn sweep<E: NetEnv>(shard: Shard<E>, every: Duration) {
    let _ = shard.metadata.image_offset.reach(1).await;
    let _ = shard.phase.prepared.reach(1).await;
    let (mut has_strays, mut may_keep, mut unknown) = (true, true, BTreeMap::new());
    while shard.phase.stopping.value() == 0 {
        has_strays = has_strays && finish_removals(&shard).await;
        may_keep = may_keep && find_kept(&shard).await;
        unknown = remove_empty(&shard, &unknown).await;
        let stopping = async { _ = shard.phase.stopping.reach(1).await };
        future::or(stopping, shard.env().sleep_until(shard.env().now().after(every))).await;
    }
}

/// Hands the copies that an earlier run has set aside to their partitions. Returns whether it may have missed one.
async fn find_kept<E: NetEnv>(shard: &Shard<E>) -> bool {
    let (mut ids, mut is_unsure) = (BTreeSet::new(), false);
    for (dir, _) in shard.stores.usable() {
        let found = copies(shard.env(), dir, |name| Kept::parse(name.to_str()?)).await;
        is_unsure |= found.is_err();
        ids.extend(found.into_iter().flatten().map(|(id, _)| id));
    }
    let release = async |shard: &Shard<E>, ids: Vec<TopicPartition>| {
        ids.into_iter().map(|id| shard.partitions().release_soon(id)).collect()
    };
    shard.scatter(Vec::from_iter(ids), |id| *id, release).await;
    is_unsure
}

/// Returns whether there may be any left.
async fn finish_removals<E: NetEnv>(shard: &Shard<E>) -> bool {
    let (me, mut is_unsure) = (shard.options().me, false);
    let is_rebuilt = rebuilds_at(shard.image().offset()) > 0;
    let (mut whole, mut partial) = (BTreeMap::new(), BTreeSet::new());
    for (dir, _) in shard.stores.usable() {
        let found = stored(shard.env(), dir).await;
        is_unsure |= found.is_err();
        let image = shard.image();
        for (id, is_whole) in found.into_iter().flatten() {
            match image.partition(id.topic, id.partition) {
                Some(known) if known.replicas.contains(&me) => {}
                Some(_) if is_whole => _ = whole.insert(id, partition_dir(dir, id)),
                Some(_) => _ = partial.insert(id),
                None if is_whole && is_rebuilt && image.topic_by_id(id.topic).is_some() => {
                    whole.insert(id, partition_dir(dir, id));
                }
                None => {}
            }
        }
    }
    // A listing that failed may have missed a whole copy.
    partial.retain(|id| !is_unsure && !whole.contains_key(id));
    if is_rebuilt && !whole.is_empty() {
        let rename = async |shard: &Shard<E>, ids: Vec<TopicPartition>| {
            let mut renamed = Vec::new();
            for id in ids {
                renamed.push(shard.partitions().keep_stray(id).await);
            }
            renamed
        };
        let ids = Vec::from_iter(std::mem::take(&mut whole).into_keys());
        is_unsure |= shard.scatter(ids, |id| *id, rename).await.contains(&false);
    }
    for dir in whole.values() {
        tracing::warn!(dir = %dir.display(),
            "a copy is not assigned to this broker, and stays: if the metadata is an old backup, it may be the only one");
    }
    let strays = Vec::from_iter(partial);
    let has_any = is_unsure || !strays.is_empty();
    let give_up = async |shard: &Shard<E>, ids: Vec<TopicPartition>| {
        let (image, me) = (shard.image(), shard.options().me);
        let each = ids.into_iter().map(|id| {
            let known = image.partition(id.topic, id.partition);
            if known.is_some_and(|it| !it.replicas.contains(&me)) {
                shard.partitions().give_up(id);
            }
        });
        each.collect()
    };
    shard.scatter(strays, |id| *id, give_up).await;
    has_any
}

/// Returns the topics that have a directory and are not in the image, each with the rounds for which that has
/// been so. The first round removes nothing: another shard may know of a new topic first.
async fn remove_empty<E: NetEnv>(
    shard: &Shard<E>,
    before: &BTreeMap<TopicId, u64>,
) -> BTreeMap<TopicId, u64> {
    let mut unknown = BTreeMap::new();
    for (data, _) in shard.stores.usable() {
        for entry in shard.env().list(data).await.into_iter().flatten() {
            let image = shard.image();
            let is_unknown = |id: &TopicId| {
                image.topic_by_id(*id).is_none() && image.cluster().deleted_topic(*id).is_none()
            };
            let topic = if entry.is_dir {
                TopicId::parse(&entry.name)
            } else {
                inventory::topic_of(&entry.name)
            };
            let Some(topic) = topic.filter(is_unknown) else { continue };
            let (rounds, dir) = (before.get(&topic).map_or(1, |it| it + 1), data.join(&entry.name));
            unknown.insert(topic, rounds);
            let remove = async || match entry.is_dir {
                true => shard.env().remove_dir(&dir).await,
                false => shard.env().remove_if_there(&dir).await,
            };
            if rounds > 1 && remove().await.is_err() && rounds == 3 {
                tracing::warn!(dir = %dir.display(),
                    "a directory belongs to no topic, and stays: if the metadata is an old backup, it may be the only copy");
            }
        }
    }
    unknown
}
