//! A controller's answers to Kafka's tools with `--bootstrap-controller` (KIP-919). They work while all brokers are down.

use std::borrow::Cow;

use config::dynamic::Dynamic;
use coordinator::cluster::acl::Resource;
use coordinator::controller::{Reply, Request};
use coordinator::metadata::Metadata;
use coordinator::runtime::RequestError;
use wire::api_versions::{ApiVersion, ApiVersionsResponse};
use wire::apis::{API_VERSIONS, lookup};
use wire::describe_cluster::{
    Broker, CONTROLLERS, DescribeClusterRequest, DescribeClusterResponse,
};
use wire::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use wire::describe_quorum::DescribeQuorumRequest;
use wire::health::DescribeHealthRequest;
use wire::unregister_broker::UnregisterBrokerRequest;
use wire::update_features::UpdateFeaturesRequest;
use wire::{DecodeError, Encoded, ErrorCode, Message, Reader};

use crate::api::admin::Undecided;
use crate::api::context::RequestContext;
use crate::api::describe_configs::{Describer, Sources};
use crate::api::{api_versions, cluster, features, quorum, releases};
use crate::broker::options::Options;
use crate::cluster::upgrade;
use crate::env::NetEnv;

/// The keys of these APIs.
pub(super) const SERVED: [i16; 7] = [
    API_VERSIONS,
    DescribeConfigsRequest::KEY,
    DescribeQuorumRequest::KEY,
    UpdateFeaturesRequest::KEY,
    DescribeClusterRequest::KEY,
    UnregisterBrokerRequest::KEY,
    DescribeHealthRequest::KEY,
];

/// Answers a request of one of the [`SERVED`] APIs.
pub(super) async fn answer<E: NetEnv>(
    env: &E,
    (options, metadata): (&Options, &Metadata<E>),
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let decide = async |request: Request, _| -> Result<Reply, Undecided> {
        let decided =
            upgrade::decide(env, &options.security.to_controllers(), metadata, request).await;
        decided.map(|answer| answer.reply).map_err(|error| match error {
            RequestError::NotController { .. } => (ErrorCode::NotController, error.to_string()),
            _ => (ErrorCode::RequestTimedOut, error.to_string()),
        })
    };
    match context.api.key {
        DescribeQuorumRequest::KEY => {
            let request = DescribeQuorumRequest::decode(&mut body, context.version)?;
            Ok(context.encode(&quorum::describe(&request, &metadata.status(), env.wall())))
        }
        DescribeClusterRequest::KEY => {
            let request = DescribeClusterRequest::decode(&mut body, context.version)?;
            Ok(context.encode(&describe_cluster(metadata, context, &request)))
        }
        DescribeConfigsRequest::KEY => {
            let request = DescribeConfigsRequest::decode(&mut body, context.version)?;
            let (image, mut describer, mut results) =
                (metadata.image(), Describer::default(), Vec::new());
            let given = |broker| image.broker_overrides(broker).cloned().unwrap_or_default();
            let Options { log, limits, broker, me, .. } = options;
            let dynamic =
                Dynamic::new(log, limits, &broker.connections, given(Some(*me)), given(None));
            for resource in &request.resources {
                results.push(describer.describe(
                    Sources { options, image: &image, dynamic: &dynamic },
                    context,
                    &request,
                    resource,
                ));
                env.maybe_yield().await;
            }
            Ok(context
                .encode(&DescribeConfigsResponse { results: results.into(), ..Default::default() }))
        }
        DescribeHealthRequest::KEY => {
            DescribeHealthRequest::decode(&mut body, context.version)?;
            Ok(context.encode(&releases::own(
                env,
                &options.security,
                Some(options.dirs.of_metadata()),
            )))
        }
        UpdateFeaturesRequest::KEY => features::update(context, body, decide).await,
        UnregisterBrokerRequest::KEY => cluster::unregister(context, body, decide).await,
        _ => {
            let api_keys = SERVED.into_iter().filter_map(lookup);
            let api_keys = api_keys.map(|api| ApiVersion {
                api_key: api.key,
                min_version: api.version_min,
                max_version: api.version_max,
            });
            let response =
                ApiVersionsResponse { api_keys: api_keys.collect(), ..Default::default() };
            Ok(match context.api.accepts(context.version) {
                true => context.encode(&api_versions::with_features(
                    response,
                    context.version,
                    &metadata.image(),
                )),
                false => {
                    ApiVersionsResponse { error_code: ErrorCode::UnsupportedVersion, ..response }
                        .encode(0, context.correlation_id)
                }
            })
        }
    }
}

fn describe_cluster<E: NetEnv>(
    metadata: &Metadata<E>,
    context: RequestContext<'_>,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse<'static> {
    if let Some((error_code, message)) =
        cluster::check_endpoint_type(request.endpoint_type, CONTROLLERS)
    {
        return DescribeClusterResponse {
            error_code,
            error_message: Some(Cow::Owned(message)),
            ..Default::default()
        };
    }
    let status = metadata.status();
    let voters = status.voters.iter().filter_map(|voter| {
        let listener = quorum::listener(&voter.endpoint)?;
        Some(Broker {
            broker_id: voter.id.0,
            host: listener.host,
            port: listener.port.into(),
            ..Default::default()
        })
    });
    let is_asked = request.include_cluster_authorized_operations;
    DescribeClusterResponse {
        endpoint_type: CONTROLLERS,
        cluster_id: status.cluster.clone().unwrap_or_default().into(),
        controller_id: status.leader.map_or(-1, |it| it.0),
        brokers: voters.collect(),
        cluster_authorized_operations: context.operations_if(is_asked, Resource::Cluster),
        ..Default::default()
    }
}
