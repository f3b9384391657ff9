//! Asks a cluster for its brokers, their releases and the settings of a topic. A question that it does not answer, or
//! that the user may not ask, leaves its facts out.

use std::collections::{BTreeMap, BTreeSet};

use client::Client;
use coordinator::cluster::features::TIER_VERSION;
use wire::api_versions::ApiVersionsRequest;
use wire::describe_configs::{DescribeConfigsRequest, RESOURCE_TOPIC, RequestResource};
use wire::health::DescribeHealthRequest;
use wire::metadata::MetadataRequest;
use wire::{ErrorCode, metadata};

use crate::broker::connect;
use crate::error::PerfError;
use crate::recording::Layout;
use crate::topic::{self, Topic};

/// The layout of the cluster that has `topic`.
pub fn ask(client: &mut Client, topic: &Topic) -> Result<Layout, PerfError> {
    let brokers = topic::brokers(client)?;
    let replicas = replicas(client, topic)?.first().map_or(1, |(all, _)| *all);
    let settings = settings(client, topic).unwrap_or_default();
    let (is_ringbolt, metadata_version) = features(client)?;
    let releases: Option<Vec<_>> = brokers.values().map(|it| release(it)).collect();
    let (versions, shards): (BTreeSet<_>, BTreeSet<_>) = releases.into_iter().flatten().unzip();
    Ok(Layout {
        brokers: brokers.into_keys().collect(),
        is_ringbolt,
        versions: versions.into_iter().collect(),
        shards: shards.into_iter().collect(),
        metadata_version,
        replicas,
        min_insync_replicas: settings.get("min.insync.replicas").and_then(|it| it.parse().ok()),
        syncs_by_default: settings.get("flush.messages").map(|it| it == "1"),
    })
}

/// The shortfall of the cluster now: brokers of `whole`, or replicas of `topic` in sync.
pub fn shortfall(
    client: &mut Client,
    topic: &Topic,
    whole: &Layout,
) -> Result<Option<String>, PerfError> {
    let (live, all) = (topic::brokers(client)?.len(), whole.brokers.len());
    let behind = replicas(client, topic)?.into_iter().filter(|(all, in_sync)| in_sync < all).min();
    Ok(match behind {
        _ if live < all => Some(format!("only {live} of its {all} brokers")),
        behind => behind.map(|(all, in_sync)| format!("only {in_sync} of {all} replicas in sync")),
    })
}

/// The number of each partition's replicas, and of those in sync.
fn replicas(client: &mut Client, topic: &Topic) -> Result<Vec<(usize, usize)>, PerfError> {
    let named = metadata::RequestTopic { name: Some(&topic.name), ..Default::default() };
    let topics = Some(vec![named].into());
    let request =
        MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let partitions =
        client.call(&request)?.topics.first().map(|it| it.partitions).unwrap_or_default();
    Ok(partitions.iter().map(|it| (it.replica_nodes.len(), it.isr_nodes.len())).collect())
}

fn settings(client: &mut Client, topic: &Topic) -> Option<BTreeMap<String, String>> {
    let resource = RequestResource {
        resource_type: RESOURCE_TOPIC,
        resource_name: &topic.name,
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![resource].into(), ..Default::default() };
    let entries = client.call(&request).ok()?.results.first()?.configs;
    Some(
        entries
            .iter()
            .filter_map(|it| Some((it.name.to_string(), it.value?.to_string())))
            .collect(),
    )
}

/// Whether the broker has Ringbolt's own APIs, and its `metadata.version`. Any other would close the connection at them.
fn features(client: &mut Client) -> Result<(bool, Option<i16>), PerfError> {
    let request = ApiVersionsRequest {
        client_software_name: crate::broker::CLIENT_ID,
        client_software_version: env!("CARGO_PKG_VERSION"),
        ..ApiVersionsRequest::default()
    };
    let response = client.call(&request)?;
    let level = response.finalized_features.iter().find(|it| it.name == "metadata.version");
    let is_ringbolt = response.supported_features.iter().any(|it| it.name == TIER_VERSION);
    Ok((is_ringbolt, level.map(|it| it.max_version_level)))
}

/// The release and the shards of a broker.
fn release(address: &str) -> Option<(String, usize)> {
    let mut client = connect(address).ok()?;
    features(&mut client).ok().filter(|(is_ringbolt, _)| *is_ringbolt)?;
    let told = client.call_in(&DescribeHealthRequest::default(), 0).ok()?;
    (told.error_code == ErrorCode::None).then(|| (told.version.to_string(), told.shards as usize))
}
