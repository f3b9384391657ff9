//! The way to the controller and to the audit trail for changes of ACLs, SCRAM credentials, delegation
//! tokens and quotas.

use std::borrow::Cow;

use coordinator::cluster::Cluster;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{AccessEdit, Edited, Refusal, Reply, Request, admit_access};
use engine::log::BlockingQueue;
use wire::{Encoded, ErrorCode, Message, encode_response};

use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// How long a handler waits for the controller. These requests have no timeout of their own.
const DECISION_WAIT_MS: i32 = 30_000;

/// Most ACLs, users or quotas that the shard's own thread lists.
const IN_TURN_ENTRIES_MAX: usize = 1_000;

/// An error code and its message.
pub(super) type Refused = (ErrorCode, Cow<'static, str>);

pub(super) fn invalid(message: impl Into<Cow<'static, str>>) -> Refused {
    (ErrorCode::InvalidRequest, message.into())
}

fn refused(refusal: Refusal) -> Refused {
    (errors::of_refusal(refusal.why), refusal.message.into())
}

/// The `error_code` and `error_message` of a result.
pub(super) fn error_of<T>(result: &Result<T, Refused>) -> (ErrorCode, Option<Cow<'_, str>>) {
    match result {
        Ok(_) => (ErrorCode::None, None),
        Err((code, message)) => (*code, Some(Cow::Borrowed(message))),
    }
}

/// Authorizes an operation on the cluster.
pub(super) fn on_cluster(context: RequestContext<'_>, operation: Operation) -> Result<(), Refused> {
    let allowed = context.authorize(operation, Resource::Cluster);
    allowed.map_err(denied)
}

fn denied(code: ErrorCode) -> Refused {
    match code {
        ErrorCode::ThrottlingQuotaExceeded => {
            (code, "The audit trail takes no more changes for now.".into())
        }
        _ => (code, "Cluster authorization failed.".into()),
    }
}

/// Builds a response that may list all `entries` of a kind. Many take tenths of a second, so another thread does that.
pub(super) async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    entries: impl FnOnce(&Cluster) -> usize,
    build: impl FnOnce(&Cluster, Encoder) -> Encoded + Send + 'static,
) -> Encoded {
    let encoder = Encoder::of(context);
    if entries(shard.image().cluster()) <= IN_TURN_ENTRIES_MAX {
        return build(shard.image().cluster(), encoder);
    }
    let image = shard.image();
    let build = move || build(image.cluster(), encoder);
    shard.stores.shared(0).aside(shard.env(), BlockingQueue::Long, build).await
}

/// [`RequestContext::encode`] for any thread.
pub(super) struct Encoder {
    version: i16,
    correlation_id: i32,
}

impl Encoder {
    pub(super) fn of(context: RequestContext<'_>) -> Encoder {
        Encoder { version: context.version, correlation_id: context.correlation_id }
    }

    pub(super) fn encode<'a>(&self, response: &impl Message<'a>) -> Encoded {
        encode_response(response, self.version, self.correlation_id)
    }
}

/// Lets the controller decide on the edits that are not refused yet. Returns one result for each.
/// Unless the request is `allowed`, all get that error and `edits` is not evaluated.
pub(super) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    allowed: Result<(), Refused>,
    edits: impl ExactSizeIterator<Item = Result<AccessEdit, Refused>>,
    validate_only: bool,
) -> Vec<Result<Edited, Refused>> {
    let admit = |()| admit_access(shard.image().cluster(), edits.len()).map_err(refused);
    if let Err(refused) =
        allowed.and_then(|()| context.may_change().map_err(denied)).and_then(admit)
    {
        return vec![Err(refused); edits.len()];
    }
    let all: Vec<_> = edits.collect();
    let edits = all.iter().flatten().cloned().collect();
    let request = Request::AlterAccess { edits, validate_only };
    let mut decided = match ask_controller(shard, request, DECISION_WAIT_MS).await {
        Ok(Reply::AlteredAccess(results)) => Ok(results.into_iter()),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(why) => Err(why),
    };
    let each = all.into_iter().map(|edit| {
        let edit = edit?;
        let result = match &mut decided {
            Ok(results) => Ok(results.next().expect("each edit was decided").map_err(refused)?),
            Err(why) => Err((errors::of_no_reply(*why), why.to_string().into())),
        };
        match (&result, &edit) {
            _ if validate_only => {}
            (Err(_), _) => context.audit(format_args!("outcome unknown: {edit}")),
            (Ok(Edited { deleted, .. }), AccessEdit::DeleteAcls(_)) => {
                deleted.iter().for_each(|acl| context.audit(format_args!("delete {acl}")));
            }
            (Ok(Edited { token: Some((id, _)), .. }), _) => {
                context.audit(format_args!("{edit}: {id}"))
            }
            (Ok(_), _) => context.audit(format_args!("{edit}")),
        }
        result
    });
    each.collect()
}
