//! Other operations on whole topics: DeleteTopics, CreatePartitions.

use std::borrow::Cow;

use config::admin::SCHEMAS_TOPIC;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{Deletion, MorePartitions, Refusal, Reply, Request, TopicRef};
use coordinator::image::Image;
use engine::ids::{BrokerId, TopicId};
use wire::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
use wire::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use wire::{DecodeError, Encoded, ErrorCode, Reader, create_partitions, delete_topics};

use super::admin;
use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// Answers DeleteTopics. When the response reports a topic as deleted, no shard serves it any more.
/// Its files are removed afterwards.
pub(crate) async fn delete_topics<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DeleteTopicsRequest::decode(&mut body, context.version)?;
    let by_name = request.topic_names.iter().map(|name| (Some(name), TopicId::ZERO));
    let by_either = request.topics.iter().map(|topic| (topic.name, topic.topic_id));
    let image = shard.image();
    let has_registry = shard.options().broker.registry.listener.is_some();
    let kept = has_registry.then_some(SCHEMAS_TOPIC);
    let check = |topic: &Named<'_>| check_deletion(context, &image, *topic, kept);
    let (admitted, denied) = admin::admit(by_name.chain(by_either), |topic| *topic, check);
    let denied = denied.into_iter().map(|((name, id), code)| {
        let behind_id = image.topic_by_id(id).map(|topic| &*topic.name);
        let visible =
            behind_id.filter(|name| context.may(Operation::Describe, Resource::Topic(name)));
        not_deleted((name.or(visible), id), code)
    });
    let mut topics: Vec<_> = denied.collect();
    if !admitted.is_empty() {
        let each = admitted.iter().map(|&(name, id)| TopicRef {
            name: name.map(str::to_owned),
            id: (id != TopicId::ZERO).then_some(id),
        });
        let decision = Request::DeleteTopics { topics: each.collect() };
        match ask_controller(shard, decision, request.timeout_ms).await {
            Ok(Reply::DeletedTopics(all)) => topics.extend(all.into_iter().map(deleted)),
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(why) => topics
                .extend(admitted.iter().map(|one| not_deleted(*one, errors::of_no_reply(why)))),
        }
    }
    Ok(context.encode(&DeleteTopicsResponse { topics: topics.into(), ..Default::default() }))
}

/// A topic's name and id, of which a request must give exactly one.
type Named<'a> = (Option<&'a str>, TopicId);

/// Checks the client's rights and quota (Kafka's `ControllerApis.deleteTopics`). Nobody may delete the topic `kept`.
fn check_deletion(
    context: RequestContext<'_>,
    image: &Image,
    named: Named<'_>,
    kept: Option<&str>,
) -> Result<(), ErrorCode> {
    let may_all = context.may(Operation::Delete, Resource::Cluster);
    let name = match named {
        (Some(name), TopicId::ZERO) if may_all => name,
        (Some(name), TopicId::ZERO) => {
            context.authorize(Operation::Describe, Resource::Topic(name))?;
            if image.topic(name).is_none() && !context.may(Operation::Delete, Resource::Topic(name))
            {
                return Err(ErrorCode::UnknownTopicOrPartition);
            }
            name
        }
        (Some(_), _) | (None, TopicId::ZERO) => return Err(ErrorCode::InvalidRequest),
        // The controller may know an id that this broker cannot check yet.
        (None, id) => match image.topic_by_id(id) {
            Some(topic) => &topic.name,
            None if may_all => return context.authorize(Operation::Delete, Resource::Cluster),
            None => return Err(ErrorCode::UnknownTopicId),
        },
    };
    context.authorize_topic_or_cluster(Operation::Delete, name)?;
    if kept == Some(name) && image.topic(name).is_some() {
        return Err(ErrorCode::PolicyViolation);
    }
    image
        .topic(name)
        .map_or(Ok(()), |topic| context.mutate(topic.partitions.len(), context.version >= 5))
}

fn deleted<'a>(deletion: Deletion) -> delete_topics::ResponseTopic<'a> {
    let of = delete_topics::ResponseTopic {
        name: deletion.name.map(Cow::Owned),
        topic_id: deletion.id.unwrap_or(TopicId::ZERO),
        ..Default::default()
    };
    match deletion.result {
        Ok(()) => of,
        Err(Refusal { why, message }) => delete_topics::ResponseTopic {
            error_code: errors::of_refusal(why),
            error_message: Some(Cow::Owned(message)),
            ..of
        },
    }
}

fn not_deleted(
    (name, topic_id): Named<'_>,
    error_code: ErrorCode,
) -> delete_topics::ResponseTopic<'_> {
    let error_message = match (error_code, name) {
        (ErrorCode::InvalidRequest, Some(_)) => {
            Some("You may not specify both topic name and topic id.")
        }
        (ErrorCode::InvalidRequest, None) => Some("Neither topic name nor id were specified."),
        (ErrorCode::PolicyViolation, _) => Some(
            "the schema registry keeps all schemas in it; unset schema.registry.listener first",
        ),
        _ => None,
    };
    let error_message = error_message.map(Cow::Borrowed);
    let name = name.map(Cow::Borrowed);
    delete_topics::ResponseTopic { name, topic_id, error_code, error_message }
}

/// Answers CreatePartitions.
pub(crate) async fn create_partitions<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = CreatePartitionsRequest::decode(&mut body, context.version)?;
    let uncharged = admin::Uncharged::default();
    let check = |topic: &create_partitions::RequestTopic<'_>| {
        context.authorize(Operation::Alter, Resource::Topic(topic.name))?;
        let more = match shard.image().topic(topic.name) {
            _ if request.validate_only => 0,
            Some(known) => topic.count.saturating_sub(known.partitions.len() as i32),
            None => {
                let expected = ErrorCode::UnknownTopicOrPartition;
                return uncharged.add(context, (topic.name, topic.count), expected);
            }
        };
        admin::charge_partitions(shard, context, more, context.version >= 3)
    };
    let (admitted, denied) = admin::admit(request.topics.iter(), |topic| topic.name, check);
    let result = |name, (error_code, error_message)| create_partitions::ResponseTopic {
        name: Cow::Owned(name),
        error_code,
        error_message,
    };
    let failed = |name: &str, code| result(name.to_owned(), (code, None));
    let mut topics: Vec<_> = denied.into_iter().map(|(name, code)| failed(name, code)).collect();
    if !admitted.is_empty() {
        let decision = Request::CreatePartitions {
            topics: admitted.iter().map(more_partitions).collect(),
            validate_only: request.validate_only,
            by: context.owner(),
        };
        match ask_controller(shard, decision, request.timeout_ms).await {
            Ok(Reply::CreatedPartitions(all)) => {
                topics.extend(all.into_iter().map(|(name, one)| result(name, admin::outcome(one))))
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(why) => {
                topics.extend(admitted.iter().map(|one| failed(one.name, errors::of_no_reply(why))))
            }
        }
    }
    topics.iter().for_each(|it| uncharged.settle(shard, context, &it.name, it.error_code));
    Ok(context.encode(&CreatePartitionsResponse { topics: topics.into(), ..Default::default() }))
}

fn more_partitions(topic: &create_partitions::RequestTopic<'_>) -> MorePartitions {
    let brokers = |assignment: create_partitions::Assignment<'_>| {
        assignment.broker_ids.iter().map(BrokerId).collect()
    };
    MorePartitions {
        name: topic.name.to_owned(),
        count: topic.count,
        assignments: topic.assignments.as_ref().map(|all| all.iter().map(brokers).collect()),
    }
}
