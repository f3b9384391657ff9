//! Begins a shard's rounds over its logs, and removes deleted topics from all shards.

use std::io;
use std::path::Path;
use std::sync::Arc;

use coordinator::controller::Request;
use engine::env::Queue;
use engine::ids::TopicId;
use futures_lite::future;

use crate::broker::concurrency::overlapped;
use crate::broker::partitions::maintenance::CHORES_EVERY_MIN;
use crate::broker::partitions::{cleaner, maintenance};
use crate::broker::shard::{Shard, strays};
use crate::broker::storage::inventory;
use crate::broker::storage::log_dirs::topic_dir;
use crate::env::NetEnv;

/// Begins the rounds of a shard.
pub(crate) fn begin<E: NetEnv>(shard: &Shard<E>) {
    maintenance::begin(shard.partitions());
    if shard.index == 0 && shard.options().quorum.is_some() {
        let every = shard.options().maintain_every.max(CHORES_EVERY_MIN);
        shard.env().spawn(Queue::Background, strays::sweep(shard.clone(), every));
    }
    if shard.index == 0 {
        super::scrubber::begin(shard);
        shard.env().spawn(Queue::Background, super::audit::run(shard.clone()));
        shard.partitions().supervise_bucket();
    }
    cleaner::begin(shard.partitions());
}

/// Most purged topics that the controller has not heard of. Until then they count against further deletions.
const UNREPORTED_MAX: usize = 1_000;
/// The directories of topics that are removed at a time.
const REMOVING_MAX: usize = 4;

/// Removes the remains of deleted topics on all shards, and reports that to the controller. Runs on
/// shard 0, whenever the image has topics to purge.
pub(crate) async fn purge<E: NetEnv>(shard: Shard<E>) {
    loop {
        let image = shard.image();
        let topics: Vec<TopicId> = image
            .cluster()
            .deleted_topics()
            .filter(|(_, topic)| topic.holders.contains(&shard.options().me))
            .map(|(id, _)| id)
            .collect();
        let next = image.offset().value() + 1;
        drop(image);
        for some in topics.chunks(UNREPORTED_MAX) {
            purge_everywhere(&shard, some).await;
            let broker = shard.options().me;
            shard.control(Request::PurgedTopics { broker, topics: some.to_vec() }).await;
        }
        let changed = shard.metadata.image_offset.reach(next);
        let stopping = shard.phase.stopping.reach(1);
        let _ = future::or(changed, stopping).await;
        if shard.phase.stopping.value() > 0 {
            return;
        }
    }
}

async fn purge_everywhere<E: NetEnv>(shard: &Shard<E>, topics: &[TopicId]) {
    let all = Arc::<[TopicId]>::from(topics);
    let purge = async move |shard: &Shard<E>| {
        shard.partitions().purge(&all).await;
        all.iter().for_each(|topic| shard.routes.forget(*topic));
    };
    let leave = |to: &usize| shard.0.mailboxes.leave(*to, |mail| mail.purged.extend(topics));
    let awake = shard.others().filter(|to| !leave(to));
    let calls = Vec::from_iter(awake.map(|other| shard.call(other, purge.clone())));
    purge(shard).await;
    for call in calls {
        call.answer().await;
    }
    for (data, _) in shard.stores.usable() {
        let each = topics.iter().map(|topic| remove_topic(shard.env(), data, *topic));
        let mut outcomes = overlapped(REMOVING_MAX, each).await;
        outcomes.push(shard.env().sync_dir(data).await);
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            tracing::warn!(dir = %data.display(), %error, "cannot remove a deleted topic's directory");
        }
    }
}

/// Removes the directory of a deleted topic with whatever partitions an earlier run left in it.
async fn remove_topic<E: NetEnv>(env: &E, data: &Path, topic: TopicId) -> io::Result<()> {
    env.remove_if_there(&inventory::path(data, topic)).await?;
    env.remove_if_there(&inventory::extents_path(data, topic)).await?;
    env.remove_tree(&topic_dir(data, topic)).await
}
