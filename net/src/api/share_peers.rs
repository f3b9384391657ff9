//! The requests of other brokers about share groups: ShareStore, ShareInspect and DeadLetters.

use coordinator::cluster::acl::{Operation, Resource};
use engine::ids::{PartitionIndex, TopicPartition};
use wire::share_peers::{
    DeadLettersRequest, DeadLettersResponse, ShareInspectRequest, ShareInspectResponse,
    ShareStoreRequest, ShareStoreResponse,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::share::{self, dead_letters};

fn authorize(context: RequestContext<'_>) -> Result<(), ErrorCode> {
    context.authorize(Operation::ClusterAction, Resource::Cluster)
}

/// Answers ShareStore.
pub(crate) async fn store<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ShareStoreRequest::decode(&mut body, context.version)?;
    let stored = match authorize(context) {
        Ok(()) => share::store::serve(shard, &request).await,
        Err(code) => Err(code),
    };
    Ok(context.encode(&match stored {
        Ok(results) => ShareStoreResponse { error_code: ErrorCode::None, results: results.into() },
        Err(error_code) => ShareStoreResponse { error_code, ..Default::default() },
    }))
}

/// Answers ShareInspect. A client without the right gets no window.
pub(crate) async fn inspect<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ShareInspectRequest::decode(&mut body, context.version)?;
    if authorize(context).is_err() {
        return Ok(context.encode(&ShareInspectResponse::default()));
    }
    let ids = request.partitions.iter();
    let ids = ids
        .map(|it| TopicPartition { topic: it.topic_id, partition: PartitionIndex(it.partition) });
    let windows = share::inspect::inspect_here(shard, request.group_id, ids.collect()).await;
    Ok(context.encode(&ShareInspectResponse { windows: windows.into() }))
}

/// Answers DeadLetters.
pub(crate) async fn append_dead_letters<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DeadLettersRequest::decode(&mut body, context.version)?;
    let id =
        TopicPartition { topic: request.topic_id, partition: PartitionIndex(request.partition) };
    let error_code = match authorize(context) {
        Ok(()) => dead_letters::append(shard, id, request.batch.to_vec()).await,
        Err(code) => code,
    };
    Ok(context.encode(&DeadLettersResponse { error_code }))
}
