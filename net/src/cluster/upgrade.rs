//! Before the cluster enables a feature, it asks every controller whether it supports it, because
//! all of them must read the metadata log. Brokers report their features when they register.

use std::time::Duration;

use coordinator::cluster::features::{FeatureRange, feature_named};
use coordinator::controller::{FeatureUpdate, Refusal, RefusalKind, Reply, Request};
use coordinator::metadata::Metadata;
use coordinator::runtime::{Answer, RequestError};
use security::Connector;
use wire::api_versions::{ApiVersionsRequest, ApiVersionsResponse};

use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError};

/// How long a controller may take to respond.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The ApiVersions version sent to controllers: the first that reports all features.
const VERSION: i16 = 4;

/// Passes a request to this node's controller, if all controllers support it.
pub(crate) async fn decide<E: NetEnv>(
    env: &E,
    connector: &Connector,
    metadata: &Metadata<E>,
    request: Request,
) -> Result<Answer<Reply>, RequestError> {
    if let Request::UpdateFeatures { updates, .. } = &request
        && metadata.status().leader == Some(metadata.status().me)
    {
        let image = metadata.image();
        // Each controller has a finalized level already, and this one judges the names that it does not know.
        let is_raised = |it: &&FeatureUpdate| {
            feature_named(&it.name).is_some() && it.level > image.cluster().feature(&it.name)
        };
        for update in updates.iter().filter(is_raised) {
            if let Err(message) = ask_all(env, connector, metadata, update).await {
                let refusal = Refusal { why: RefusalKind::FeatureUpdateInvalid, message };
                let reply = Reply::UpdatedFeatures(Err((update.name.clone(), refusal)));
                return Ok(Answer { reply, at: metadata.image().offset() });
            }
        }
    }
    metadata.request(request).await
}

/// The reason to refuse the update, if another controller does not support it or does not respond.
async fn ask_all<E: NetEnv>(
    env: &E,
    connector: &Connector,
    metadata: &Metadata<E>,
    update: &FeatureUpdate,
) -> Result<(), String> {
    let status = metadata.status();
    let FeatureUpdate { name, level, .. } = update;
    for voter in status.voters.iter().filter(|voter| voter.id != status.me) {
        let id = voter.id;
        let range = ask(env, connector, &voter.endpoint, name).await.map_err(|error| {
            format!(
                "Invalid update version {level} for feature {name}. Controller {id} cannot be \
                 asked whether it supports it: {error}"
            )
        })?;
        if !range.contains(*level) {
            return Err(format!(
                "Invalid update version {level} for feature {name}. Controller {id} only supports \
                 versions {range}"
            ));
        }
    }
    Ok(())
}

async fn ask<E: NetEnv>(
    env: &E,
    connector: &Connector,
    endpoint: &str,
    name: &str,
) -> Result<FeatureRange, LinkError> {
    let mut link = Link::connect(env, connector, endpoint, ANSWER_MAX).await?;
    let request = ApiVersionsRequest {
        client_software_name: "ringbolt",
        client_software_version: env!("CARGO_PKG_VERSION"),
        ..Default::default()
    };
    let answer = link.call(&request, VERSION, ANSWER_MAX).await?;
    let response: ApiVersionsResponse<'_> = answer.decode(VERSION)?;
    let found = response.supported_features.iter().find(|feature| feature.name == name);
    Ok(found.map_or(FeatureRange::OFF, |one| FeatureRange {
        min: one.min_version,
        max: one.max_version,
    }))
}
