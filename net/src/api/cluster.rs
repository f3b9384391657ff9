//! The cluster as a whole: DescribeCluster, UnregisterBroker, ListConfigResources.

use std::borrow::Cow;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{Reply, Request};
use engine::ids::BrokerId;
use wire::describe_cluster::{
    BROKERS, Broker, CONTROLLERS, DescribeClusterRequest, DescribeClusterResponse,
};
use wire::describe_configs::{
    RESOURCE_BROKER, RESOURCE_BROKER_LOGGER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP,
    RESOURCE_TOPIC,
};
use wire::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use wire::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use wire::{Array, DecodeError, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Answers DescribeCluster.
pub(crate) fn describe_cluster<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeClusterRequest::decode(&mut body, context.version)?;
    if let Some((error_code, message)) = check_endpoint_type(request.endpoint_type, BROKERS) {
        return Ok(context.encode(&DescribeClusterResponse {
            error_code,
            error_message: Some(Cow::Owned(message)),
            ..Default::default()
        }));
    }
    let image = shard.image();
    let told = image.brokers().filter(|broker| request.include_fenced_brokers || !broker.fenced);
    let brokers = told.filter_map(|broker| {
        let endpoint = admin::endpoint(broker, &context.listener.name)?;
        Some(Broker {
            broker_id: broker.id.0,
            host: Cow::Borrowed(&endpoint.host),
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref().map(Cow::Borrowed),
            is_fenced: broker.fenced,
        })
    });
    Ok(context.encode(&DescribeClusterResponse {
        endpoint_type: BROKERS,
        cluster_id: Cow::Borrowed(image.cluster_id().map_or("", |id| id.as_str())),
        controller_id: admin::controller_id(&image, &context.listener.name),
        brokers: brokers.collect(),
        cluster_authorized_operations: context
            .operations_if(request.include_cluster_authorized_operations, Resource::Cluster),
        ..Default::default()
    }))
}

/// How long a handler waits for the controller if the request has no timeout.
const DECISION_WAIT_MS: i32 = 60_000;

/// Answers UnregisterBroker. A live broker is unregistered too, as in Kafka. It comes back when it
/// registers again.
pub(crate) async fn unregister_broker<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    unregister(context, body, admin::through(shard)).await
}

/// The same on a node that has the controller `decide`, within so many milliseconds.
pub(crate) async fn unregister(
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    decide: impl AsyncFnOnce(Request, i32) -> Result<Reply, admin::Undecided>,
) -> Result<Encoded, DecodeError> {
    let request = UnregisterBrokerRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        return Ok(context.encode(&UnregisterBrokerResponse { error_code, ..Default::default() }));
    }
    context.audit(format_args!("unregister broker {}", request.broker_id));
    let decision = Request::UnregisterBroker { broker: BrokerId(request.broker_id) };
    let (error_code, error_message) = match decide(decision, DECISION_WAIT_MS).await {
        Ok(Reply::UnregisteredBroker(decided)) => admin::outcome(decided),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err((code, message)) => (code, Some(Cow::Owned(message))),
    };
    let response = UnregisterBrokerResponse { error_code, error_message, ..Default::default() };
    Ok(context.encode(&response))
}

/// The error for the requested endpoint type, if any, on a listener of the type `own`.
pub(crate) fn check_endpoint_type(endpoint_type: i8, own: i8) -> Option<(ErrorCode, String)> {
    let name = |kind| if kind == BROKERS { "BROKER" } else { "CONTROLLER" };
    match endpoint_type {
        _ if endpoint_type == own => None,
        BROKERS | CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            format!(
                "The request was sent to an endpoint of type {}, but we wanted an endpoint of type {}",
                name(own),
                name(endpoint_type)
            ),
        )),
        other => {
            Some((ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}")))
        }
    }
}

/// Kinds of resources that may be listed. All but client metrics have settings here.
const RESOURCES: [i8; 5] = [
    RESOURCE_TOPIC,
    RESOURCE_BROKER,
    RESOURCE_BROKER_LOGGER,
    RESOURCE_CLIENT_METRICS,
    RESOURCE_GROUP,
];

/// Answers ListConfigResources.
pub(crate) fn list_config_resources<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListConfigResourcesRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::DescribeConfigs, Resource::Cluster) {
        return Ok(
            context.encode(&ListConfigResourcesResponse { error_code, ..Default::default() })
        );
    }
    let asked = request.resource_types;
    if asked.iter().any(|kind| !RESOURCES.contains(&kind)) {
        return Ok(context.encode(&ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion,
            ..Default::default()
        }));
    }
    // Version 0 lists client metrics only, of which there are none.
    let listed =
        |kind| context.version > 0 && (asked.is_empty() || asked.iter().any(|asked| asked == kind));
    let image = shard.image();
    let mut resources = Vec::new();
    if listed(RESOURCE_TOPIC) {
        resources.extend(image.topics().map(|topic| ConfigResource {
            resource_name: Cow::Borrowed(&topic.name),
            resource_type: RESOURCE_TOPIC,
        }));
    }
    for resource_type in
        [RESOURCE_BROKER, RESOURCE_BROKER_LOGGER].into_iter().filter(|it| listed(*it))
    {
        resources.extend(image.brokers().map(|broker| ConfigResource {
            resource_name: Cow::Owned(broker.id.to_string()),
            resource_type,
        }));
    }
    if listed(RESOURCE_GROUP) {
        let groups = image.cluster().configured_groups();
        resources.extend(groups.map(|(name, _)| ConfigResource {
            resource_name: Cow::Borrowed(name),
            resource_type: RESOURCE_GROUP,
        }));
    }
    let config_resources = Array::from(resources);
    Ok(context.encode(&ListConfigResourcesResponse { config_resources, ..Default::default() }))
}
