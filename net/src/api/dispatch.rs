//! The handler of each API except Produce, Fetch, ShareFetch and the SASL exchange.

use engine::wait::Watch;
use wire::{DecodeError, DecodeErrorKind, Encoded, Reader};

use super::context::RequestContext;
use super::{
    acls, alter_configs, api_versions, client_quotas, cluster, consumer_groups, create_topics,
    credentials, delegation_tokens, describe_configs, describe_groups, describe_topics,
    elect_leaders, features, find_coordinator, findings, group_offsets, groups, health, links,
    log_dirs, metadata, offsets, producers, quorum, reassignments, restore, share_fetch,
    share_groups, share_offsets, share_peers, streams_groups, top, topics, transactions,
    txn_offsets,
};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Handles a request. Bytes behind the body are ignored, as in Kafka. `left` rises when the client hangs up.
/// `None`: it did so while the request waited in a queue.
///
/// Each handler is boxed. Otherwise every request would copy and hold the memory of the largest one.
pub(crate) async fn dispatch<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    body: Reader<'_>,
    left: &Watch,
) -> Result<Option<Encoded>, DecodeError> {
    let response = match context.api.key {
        2 => Box::pin(offsets::list_offsets(shard, context, body)).await,
        3 => return Box::pin(metadata::metadata(shard, context, body, left)).await,
        8 => Box::pin(group_offsets::commit(shard, context, body)).await,
        9 => Box::pin(group_offsets::fetch(shard, context, body)).await,
        10 => Box::pin(find_coordinator::find_coordinator(shard, context, body)).await,
        11 => Box::pin(groups::join(shard, context, body)).await,
        12 => Box::pin(groups::heartbeat(shard, context, body)).await,
        13 => Box::pin(groups::leave(shard, context, body)).await,
        14 => Box::pin(groups::sync(shard, context, body)).await,
        15 => Box::pin(describe_groups::describe(shard, context, body)).await,
        16 => Box::pin(describe_groups::list(shard, context, body)).await,
        18 => api_versions::api_versions(shard, context, body),
        19 => Box::pin(create_topics::create_topics(shard, context, body)).await,
        20 => Box::pin(topics::delete_topics(shard, context, body)).await,
        21 => Box::pin(offsets::delete_records(shard, context, body, left)).await,
        22 => Box::pin(producers::init_producer_id(shard, context, body)).await,
        24 => Box::pin(transactions::add_partitions(shard, context, body)).await,
        25 => Box::pin(transactions::add_offsets(shard, context, body)).await,
        26 => Box::pin(transactions::end(shard, context, body)).await,
        27 => Box::pin(transactions::write_markers(shard, context, body)).await,
        28 => Box::pin(txn_offsets::commit(shard, context, body)).await,
        23 => Box::pin(offsets::offset_for_leader_epoch(shard, context, body)).await,
        29 => Box::pin(acls::describe(shard, context, body)).await,
        30 => Box::pin(acls::create(shard, context, body)).await,
        31 => Box::pin(acls::delete(shard, context, body)).await,
        32 => Box::pin(describe_configs::describe_configs(shard, context, body)).await,
        33 => Box::pin(alter_configs::alter_configs(shard, context, body)).await,
        34 => Box::pin(log_dirs::alter_replica_log_dirs(shard, context, body)).await,
        35 => Box::pin(log_dirs::describe_log_dirs(shard, context, body)).await,
        37 => Box::pin(topics::create_partitions(shard, context, body)).await,
        38 => Box::pin(delegation_tokens::create(shard, context, body)).await,
        39 => Box::pin(delegation_tokens::renew(shard, context, body)).await,
        40 => Box::pin(delegation_tokens::expire(shard, context, body)).await,
        41 => Box::pin(delegation_tokens::describe(shard, context, body)).await,
        42 => Box::pin(describe_groups::delete(shard, context, body)).await,
        43 => Box::pin(elect_leaders::elect_leaders(shard, context, body)).await,
        44 => Box::pin(alter_configs::incremental_alter_configs(shard, context, body)).await,
        45 => Box::pin(reassignments::alter(shard, context, body)).await,
        46 => Box::pin(reassignments::list(shard, context, body)).await,
        47 => Box::pin(group_offsets::delete(shard, context, body)).await,
        48 => Box::pin(client_quotas::describe(shard, context, body)).await,
        49 => Box::pin(client_quotas::alter(shard, context, body)).await,
        50 => Box::pin(credentials::describe(shard, context, body)).await,
        51 => Box::pin(credentials::alter(shard, context, body)).await,
        55 => Box::pin(quorum::describe_quorum(shard, context, body)).await,
        57 => Box::pin(features::update_features(shard, context, body)).await,
        60 => cluster::describe_cluster(shard, context, body),
        61 => Box::pin(producers::describe_producers(shard, context, body)).await,
        64 => Box::pin(cluster::unregister_broker(shard, context, body)).await,
        65 => Box::pin(transactions::describe(shard, context, body)).await,
        66 => Box::pin(transactions::list(shard, context, body)).await,
        68 => Box::pin(consumer_groups::heartbeat(shard, context, body)).await,
        69 => Box::pin(consumer_groups::describe(shard, context, body)).await,
        74 => cluster::list_config_resources(shard, context, body),
        75 => {
            return Box::pin(describe_topics::describe_topic_partitions(
                shard, context, body, left,
            ))
            .await;
        }
        76 => Box::pin(share_groups::heartbeat(shard, context, body)).await,
        77 => Box::pin(share_groups::describe(shard, context, body)).await,
        79 => Box::pin(share_fetch::acknowledge(shard, context, body)).await,
        88 => Box::pin(streams_groups::heartbeat(shard, context, body)).await,
        89 => Box::pin(streams_groups::describe(shard, context, body)).await,
        90 => Box::pin(share_offsets::describe(shard, context, body)).await,
        91 => Box::pin(share_offsets::alter(shard, context, body)).await,
        92 => Box::pin(share_offsets::delete(shard, context, body)).await,
        10_004 => Box::pin(share_peers::store(shard, context, body)).await,
        10_005 => Box::pin(share_peers::inspect(shard, context, body)).await,
        10_006 => Box::pin(share_peers::append_dead_letters(shard, context, body)).await,
        10_007 => Box::pin(health::read_replica(shard, context, body)).await,
        10_102 => Box::pin(health::describe(shard, context, body)).await,
        10_103 => health::start_scrub(shard, context, body),
        10_110 => Box::pin(findings::clear(shard, context, body)).await,
        10_104 => Box::pin(restore::list(shard, context, body)).await,
        10_105 => Box::pin(restore::restore(shard, context, body)).await,
        10_106 => Box::pin(restore::clean(shard, context, body)).await,
        10_107 => Box::pin(top::describe(shard, context, body)).await,
        10_100 => links::describe(shard, context, body),
        10_101 => Box::pin(links::alter(shard, context, body)).await,
        _ => Err(body.error(DecodeErrorKind::UnsupportedVersion)),
    };
    response.map(Some)
}
