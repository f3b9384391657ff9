//! FindCoordinator: finds the broker that coordinates a group or a transactional id.

use std::borrow::Cow;

use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::Groups;
use coordinator::image::Image;
use coordinator::transaction::Transactions;
use wire::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, GROUP, SHARE, TRANSACTION,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted;

/// Most keys that one request may ask for.
const KEYS_MAX: usize = 100_000;

/// Why there is no coordinator, as an error code and a message.
type Nobody = (ErrorCode, &'static str);

/// Answers FindCoordinator (Kafka's `KafkaApis.handleFindCoordinatorRequest`). The first key of
/// each type creates the internal topic for that type.
pub(crate) async fn find_coordinator<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = FindCoordinatorRequest::decode(&mut body, context.version)?;
    if request.coordinator_keys.len() > KEYS_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let missing =
        || (ErrorCode::CoordinatorNotAvailable, "the coordinator's topic does not exist yet");
    let authorize = |key: &str| {
        let resource = match request.key_type {
            GROUP => Resource::Group(key),
            TRANSACTION => Resource::TransactionalId(key),
            _ => return Ok(()),
        };
        context
            .authorize(Operation::Describe, resource)
            .map_err(|code| (code, "Authorization failed."))
    };
    let mut keys =
        request.coordinator_keys.iter().chain((context.version < 4).then_some(request.key));
    let is_wanted = keys.any(|key| authorize(key).is_ok());
    let topic = match request.key_type {
        // A client without rights creates no topic.
        _ if !is_wanted => Err(missing()),
        GROUP => hosted::topic::<E, Groups>(shard).await.ok_or_else(missing),
        TRANSACTION => hosted::topic::<E, Transactions>(shard).await.ok_or_else(missing),
        SHARE => Err((ErrorCode::InvalidRequest, "a share group's state is with its coordinator")),
        _ => Err((ErrorCode::InvalidRequest, "no such kind of coordinator")),
    };
    let image = shard.image();
    let one = |key: &'_ str| match authorize(key).as_ref().and(topic.as_ref()) {
        Ok(topic) => found(shard, &image, topic, key, &context.listener.name),
        Err(nobody) => Err(*nobody),
    };
    if context.version >= 4 {
        let coordinators = request.coordinator_keys.iter().map(|key| {
            let found = told(one(key));
            Coordinator { key: Cow::Borrowed(key), ..found }
        });
        let coordinators = coordinators.collect();
        return Ok(context.encode(&FindCoordinatorResponse { coordinators, ..Default::default() }));
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = told(one(request.key));
    Ok(context.encode(&FindCoordinatorResponse {
        error_code,
        // Kafka returns the message NONE on success.
        error_message: error_message.or(Some(Cow::Borrowed("NONE"))),
        node_id,
        host,
        port,
        ..Default::default()
    }))
}

/// The coordinator of `key`, if it is reachable.
fn found<'i, E: NetEnv>(
    shard: &Shard<E>,
    image: &'i Image,
    topic: &Topic,
    key: &str,
    listener: &str,
) -> Result<(i32, &'i str, u16), Nobody> {
    let location = hosted::locate_in(topic, key);
    let leader = location.leader.filter(|_| !shard.has_resigned(location.partition));
    let broker = leader.and_then(|leader| image.broker(leader)).filter(|broker| !broker.fenced);
    let broker = broker.ok_or((
        ErrorCode::CoordinatorNotAvailable,
        "the coordinator's partition has no leader right now",
    ))?;
    let endpoint = admin::endpoint(broker, listener)
        .ok_or((ErrorCode::CoordinatorNotAvailable, "the coordinator lacks this listener"))?;
    Ok((broker.id.0, &endpoint.host, endpoint.port))
}

fn told(found: Result<(i32, &str, u16), Nobody>) -> Coordinator<'_> {
    match found {
        Ok((node_id, host, port)) => Coordinator {
            node_id,
            host: Cow::Borrowed(host),
            port: i32::from(port),
            ..Default::default()
        },
        Err((error_code, why)) => Coordinator {
            node_id: -1,
            port: -1,
            error_code,
            error_message: Some(Cow::Borrowed(why)),
            ..Default::default()
        },
    }
}
