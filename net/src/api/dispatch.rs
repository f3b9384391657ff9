//! The handler of each API except Produce, Fetch, ShareFetch and the SASL exchange.

use engine::wait::Watch;

use super::context::RequestContext;
use super::{
    acls, alter_configs, api_versions, client_quotas, cluster, consumer_groups, create_topics,
    credentials, delegation_tokens, describe_configs, describe_groups, describe_topics,
    elect_leaders, features, find_coordinator, group_offsets, groups, health, links, log_dirs,
    metadata, offsets, producers, quorum, reassignments, share_fetch, share_groups, share_offsets,
    share_peers, topics, transactions, txn_offsets,
};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::wire::{DecodeError, DecodeErrorKind, Encoded, Reader};

/// Handles a request. Bytes behind the body are ignored, as in Kafka. `left` rises when the client hangs up.
/// `None`: it did so while the request waited in a queue.
pub async fn dispatch<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    body: Reader<'_>,
    left: &Watch,
) -> Result<Option<Encoded>, DecodeError> {
    let response = match context.api.key {
        2 => offsets::list_offsets(shard, context, body).await,
        3 => return metadata::metadata(shard, context, body, left).await,
        8 => group_offsets::commit(shard, context, body).await,
        9 => group_offsets::fetch(shard, context, body).await,
        10 => find_coordinator::find_coordinator(shard, context, body).await,
        11 => groups::join(shard, context, body).await,
        12 => groups::heartbeat(shard, context, body).await,
        13 => groups::leave(shard, context, body).await,
        14 => groups::sync(shard, context, body).await,
        15 => describe_groups::describe(shard, context, body).await,
        16 => describe_groups::list(shard, context, body).await,
        18 => api_versions::api_versions(shard, context, body),
        19 => create_topics::create_topics(shard, context, body).await,
        20 => topics::delete_topics(shard, context, body).await,
        21 => offsets::delete_records(shard, context, body, left).await,
        22 => producers::init_producer_id(shard, context, body).await,
        24 => transactions::add_partitions(shard, context, body).await,
        25 => transactions::add_offsets(shard, context, body).await,
        26 => transactions::end(shard, context, body).await,
        27 => transactions::write_markers(shard, context, body).await,
        28 => txn_offsets::commit(shard, context, body).await,
        23 => offsets::offset_for_leader_epoch(shard, context, body).await,
        29 => acls::describe(shard, context, body).await,
        30 => acls::create(shard, context, body).await,
        31 => acls::delete(shard, context, body).await,
        32 => describe_configs::describe_configs(shard, context, body).await,
        33 => alter_configs::alter_configs(shard, context, body).await,
        34 => log_dirs::alter_replica_log_dirs(shard, context, body).await,
        35 => log_dirs::describe_log_dirs(shard, context, body).await,
        37 => topics::create_partitions(shard, context, body).await,
        38 => delegation_tokens::create(shard, context, body).await,
        39 => delegation_tokens::renew(shard, context, body).await,
        40 => delegation_tokens::expire(shard, context, body).await,
        41 => delegation_tokens::describe(shard, context, body).await,
        42 => describe_groups::delete(shard, context, body).await,
        43 => elect_leaders::elect_leaders(shard, context, body).await,
        44 => alter_configs::incremental_alter_configs(shard, context, body).await,
        45 => reassignments::alter(shard, context, body).await,
        46 => reassignments::list(shard, context, body).await,
        47 => group_offsets::delete(shard, context, body).await,
        48 => client_quotas::describe(shard, context, body).await,
        49 => client_quotas::alter(shard, context, body).await,
        50 => credentials::describe(shard, context, body).await,
        51 => credentials::alter(shard, context, body).await,
        55 => quorum::describe_quorum(shard, context, body).await,
        57 => features::update_features(shard, context, body).await,
        60 => cluster::describe_cluster(shard, context, body),
        61 => producers::describe_producers(shard, context, body).await,
        64 => cluster::unregister_broker(shard, context, body).await,
        65 => transactions::describe(shard, context, body).await,
        66 => transactions::list(shard, context, body).await,
        68 => consumer_groups::heartbeat(shard, context, body).await,
        69 => consumer_groups::describe(shard, context, body).await,
        74 => cluster::list_config_resources(shard, context, body),
        75 => return describe_topics::describe_topic_partitions(shard, context, body, left).await,
        76 => share_groups::heartbeat(shard, context, body).await,
        77 => share_groups::describe(shard, context, body).await,
        79 => share_fetch::acknowledge(shard, context, body).await,
        90 => share_offsets::describe(shard, context, body).await,
        91 => share_offsets::alter(shard, context, body).await,
        92 => share_offsets::delete(shard, context, body).await,
        10_004 => share_peers::store(shard, context, body).await,
        10_005 => share_peers::inspect(shard, context, body).await,
        10_006 => share_peers::append_dead_letters(shard, context, body).await,
        10_007 => health::read_replica(shard, context, body).await,
        10_102 => health::describe(shard, context, body),
        10_103 => health::start_scrub(shard, context, body),
        10_100 => links::describe(shard, context, body),
        10_101 => links::alter(shard, context, body).await,
        _ => Err(body.error(DecodeErrorKind::UnsupportedVersion)),
    };
    response.map(Some)
}
