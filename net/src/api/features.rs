//! UpdateFeatures: enables or disables features on all nodes of the cluster together.

use std::borrow::Cow;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::features::STREAMS_VERSION;
use coordinator::controller::{FeatureUpdate, Refusal, Reply, Request, UpgradeKind};
use wire::update_features::{
    FeatureResult, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE, UPGRADE, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader, update_features};

use super::admin;
use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Answers UpdateFeatures (Kafka's `QuorumController.updateFeatures`). Either all changes apply or
/// none does. The error names the first change that fails.
pub(crate) async fn update_features<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    update(context, body, async |request, millis| decide_checked(shard, request, millis).await)
        .await
}

/// A controller of f34460d reports success for `streams.version=1`, and leaves that feature off.
async fn decide_checked<E: NetEnv>(
    shard: &Shard<E>,
    request: Request,
    millis: i32,
) -> Result<Reply, admin::Undecided> {
    let enables_streams = matches!(&request, Request::UpdateFeatures { updates, validate_only: false }
        if updates.iter().any(|it| it.name == STREAMS_VERSION && it.level > 0));
    let reply = admin::through(shard)(request, millis).await?;
    let is_done = matches!(reply, Reply::UpdatedFeatures(Ok(())));
    if enables_streams && is_done && shard.image().cluster().feature(STREAMS_VERSION) == 0 {
        let message = format!(
            "The active controller does not support {STREAMS_VERSION}, and has left it off. Other \
             changes of this request are made. Upgrade all nodes first."
        );
        return Err((ErrorCode::InvalidUpdateVersion, message));
    }
    Ok(reply)
}

/// The same on a node that has the controller `decide`, within so many milliseconds.
pub(crate) async fn update(
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    decide: impl AsyncFnOnce(Request, i32) -> Result<Reply, admin::Undecided>,
) -> Result<Encoded, DecodeError> {
    let request = UpdateFeaturesRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        return Ok(context.encode(&UpdateFeaturesResponse { error_code, ..Default::default() }));
    }
    let mut cost = admin::Cost::default();
    let mut updates = Vec::new();
    for update in request.feature_updates.iter() {
        if !cost.affords(update.feature, 0) {
            return Err(body.error(DecodeErrorKind::CountTooLarge));
        }
        let Some(kind) = kind(&update, context.version) else {
            let message = format!(
                "Invalid update version {} for feature {}. The controller does not support the \
                 given upgrade type.",
                update.max_version_level, update.feature
            );
            return Ok(context.encode(&blamed(ErrorCode::InvalidUpdateVersion, &message)));
        };
        let (name, level) = (update.feature.to_owned(), update.max_version_level);
        updates.push(FeatureUpdate { name, level, kind });
    }
    if !request.validate_only {
        context.audit(format_args!("{updates:?}"));
    }
    let decision = Request::UpdateFeatures { updates, validate_only: request.validate_only };
    let response = match decide(decision, request.timeout_ms).await {
        Ok(Reply::UpdatedFeatures(Ok(()))) => {
            let each = request.feature_updates.iter().map(|update| FeatureResult {
                feature: Cow::Borrowed(update.feature),
                ..Default::default()
            });
            UpdateFeaturesResponse { results: each.collect(), ..Default::default() }
        }
        Ok(Reply::UpdatedFeatures(Err((_, Refusal { why, message })))) => {
            blamed(errors::of_refusal(why), &message)
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err((error_code, message)) => UpdateFeaturesResponse {
            error_code,
            error_message: Some(Cow::Owned(message)),
            ..Default::default()
        },
    };
    Ok(context.encode(&response))
}

/// How the level may change; `None` for an unknown upgrade type.
fn kind(update: &update_features::FeatureUpdate<'_>, version: i16) -> Option<UpgradeKind> {
    if version == 0 && update.allow_downgrade {
        return Some(UpgradeKind::SafeDowngrade);
    }
    match update.upgrade_type {
        UPGRADE => Some(UpgradeKind::Upgrade),
        SAFE_DOWNGRADE => Some(UpgradeKind::SafeDowngrade),
        UNSAFE_DOWNGRADE => Some(UpgradeKind::UnsafeDowngrade),
        _ => None,
    }
}

fn blamed(error_code: ErrorCode, message: &str) -> UpdateFeaturesResponse<'static> {
    let message = format!(
        "The update failed for all features since the following feature had an error: {message}"
    );
    let error_message = Some(Cow::Owned(message));
    UpdateFeaturesResponse { error_code, error_message, ..Default::default() }
}
