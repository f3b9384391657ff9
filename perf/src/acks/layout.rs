//! Asks a cluster for its brokers, their releases and the settings of a topic. A question that it does not answer, or
//! that the user may not ask, leaves its facts out.

use std::collections::BTreeSet;

use client::admin::{Admin, Resource, To};
use coordinator::cluster::features::{METADATA_VERSION, TIER_VERSION};

use crate::cluster::view;
use crate::error::PerfError;
use crate::recording::Layout;
use crate::topic::Topic;

/// The layout of the cluster that has `topic`.
pub fn ask(admin: &mut Admin, topic: &Topic) -> Result<Layout, PerfError> {
    let mut cluster = admin.cluster()?;
    cluster.brokers.retain(|broker| !broker.fenced);
    let replicas = view::partitions(admin, &topic.name)?.first().map_or(1, |it| it.replicas.len());
    let settings = admin.configs(&Resource::Topic(topic.name.clone())).unwrap_or_default();
    let setting = |name| settings.iter().find(|it| it.name == name)?.value.as_deref();
    let features = admin.features(To::Any)?;
    let feature = |name| features.iter().find(|it| it.name == name);
    let releases = admin.counters(&cluster).into_values();
    let releases: Option<Vec<_>> =
        releases.map(|it| it.ok().map(|it| (it.version, it.shards as usize))).collect();
    let (versions, shards): (BTreeSet<_>, BTreeSet<_>) = releases.into_iter().flatten().unzip();
    Ok(Layout {
        brokers: cluster.brokers.iter().map(|broker| broker.id).collect(),
        is_ringbolt: feature(TIER_VERSION).is_some(),
        versions: versions.into_iter().collect(),
        shards: shards.into_iter().collect(),
        metadata_version: feature(METADATA_VERSION).map(|it| it.level).filter(|level| *level > 0),
        replicas,
        min_insync_replicas: setting("min.insync.replicas").and_then(|it| it.parse().ok()),
        syncs_by_default: setting("flush.messages").map(|it| it == "1"),
    })
}

/// The shortfall of the cluster now: brokers of `whole`, or replicas of `topics` in sync.
pub fn shortfall(
    admin: &mut Admin,
    topics: &[Topic],
    whole: &Layout,
) -> Result<Option<String>, PerfError> {
    let live = admin.cluster()?.brokers.iter().filter(|broker| !broker.fenced).count();
    let all = whole.brokers.len();
    let partitions = topics.iter().map(|topic| view::partitions(admin, &topic.name));
    let counts = partitions
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .flatten()
        .map(|it| (it.replicas.len(), it.isr.len()));
    Ok(match counts.filter(|(all, in_sync)| in_sync < all).min() {
        _ if live < all => Some(format!("only {live} of its {all} brokers")),
        behind => behind.map(|(all, in_sync)| format!("only {in_sync} of {all} replicas in sync")),
    })
}
