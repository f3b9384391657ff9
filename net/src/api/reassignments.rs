//! Partitions that move to other replicas (KIP-455): AlterPartitionReassignments,
//! ListPartitionReassignments.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{Reassignment, Reply, Request};
use engine::ids::{BrokerId, PartitionIndex};
use wire::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use wire::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;

/// Answers AlterPartitionReassignments. Success means only that a move has begun: the replicas must
/// catch up first.
pub(crate) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterPartitionReassignmentsRequest::decode(&mut body, context.version)?;
    let Some(partitions) = reassignments(&request) else {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    };
    let allow_replication_factor_change = request.allow_replication_factor_change;
    let keep_factor = !allow_replication_factor_change;
    let decision = Request::AlterReassignments { partitions, keep_factor };
    let empty = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        ..Default::default()
    };
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        let responses = by_topic(&request, std::iter::repeat((error_code, None))).into();
        return Ok(context.encode(&AlterPartitionReassignmentsResponse {
            error_code,
            responses,
            ..empty
        }));
    }
    let response = match ask_controller(shard, decision, request.timeout_ms).await {
        Ok(Reply::AlteredReassignments(altered)) => {
            let responses =
                by_topic(&request, altered.into_iter().map(|(_, _, one)| admin::outcome(one)));
            AlterPartitionReassignmentsResponse { responses: responses.into(), ..empty }
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(why) => AlterPartitionReassignmentsResponse {
            error_code: errors::of_no_reply(why),
            error_message: Some(Cow::Owned(why.to_string())),
            ..empty
        },
    };
    Ok(context.encode(&response))
}

/// The reassignments to send to the controller; `None` if they are too large.
fn reassignments(request: &AlterPartitionReassignmentsRequest<'_>) -> Option<Vec<Reassignment>> {
    let mut cost = admin::Cost::default();
    let mut wanted = Vec::new();
    for topic in request.topics.iter() {
        for partition in topic.partitions.iter() {
            let replicas = partition.replicas.as_ref();
            if !cost.affords(topic.name, replicas.map_or(0, |replicas| replicas.len())) {
                return None;
            }
            wanted.push(Reassignment {
                topic: topic.name.to_owned(),
                partition: PartitionIndex(partition.partition_index),
                replicas: replicas.map(|replicas| replicas.iter().map(BrokerId).collect()),
            });
        }
    }
    Some(wanted)
}

/// Groups the outcomes by topic. They are in request order.
fn by_topic<'a>(
    request: &AlterPartitionReassignmentsRequest<'a>,
    mut outcomes: impl Iterator<Item = (ErrorCode, Option<Cow<'static, str>>)>,
) -> Vec<ReassignableTopicResponse<'a>> {
    let topics = request.topics.iter().map(|topic| {
        let each = topic.partitions.iter().map(|partition| {
            let (error_code, error_message) = outcomes.next().expect("one for each that was asked");
            let partition_index = partition.partition_index;
            ReassignablePartitionResponse { partition_index, error_code, error_message }
        });
        let partitions = each.collect();
        ReassignableTopicResponse { name: Cow::Borrowed(topic.name), partitions }
    });
    topics.collect()
}

/// Answers ListPartitionReassignments. Unknown topics and partitions count as not moving.
pub(crate) async fn list<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListPartitionReassignmentsRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Describe, Resource::Cluster) {
        return Ok(context
            .encode(&ListPartitionReassignmentsResponse { error_code, ..Default::default() }));
    }
    let image = shard.image();
    let mut topics = Vec::new();
    match &request.topics {
        None => {
            for topic in image.topics() {
                topics.extend(moving(topic, |_| true));
                shard.env().maybe_yield().await;
            }
        }
        Some(asked) => {
            // Report each partition once, however often the request names it.
            let mut named: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
            for topic in asked.iter() {
                named.entry(topic.name).or_default().extend(topic.partition_indexes.iter());
            }
            for (name, indexes) in named {
                let topic = image.topic(name);
                topics.extend(topic.and_then(|topic| moving(topic, |at| indexes.contains(&at))));
                shard.env().maybe_yield().await;
            }
        }
    }
    let topics = topics.into();
    Ok(context.encode(&ListPartitionReassignmentsResponse { topics, ..Default::default() }))
}

/// The moves of one topic's partitions, if there are any.
fn moving(topic: &Topic, asked: impl Fn(i32) -> bool) -> Option<OngoingTopicReassignment<'_>> {
    let numbers = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    let each = topic
        .partitions()
        .filter(|(index, partition)| partition.is_reassigning() && asked(index.0))
        .map(|(index, partition)| OngoingPartitionReassignment {
            partition_index: index.0,
            replicas: numbers(&partition.replicas),
            adding_replicas: numbers(&partition.adding),
            removing_replicas: numbers(&partition.removing),
        });
    let partitions: Vec<_> = each.collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment {
        name: Cow::Borrowed(&topic.name),
        partitions: partitions.into(),
    })
}

#[cfg(test)]
mod tests {
    use coordinator::cluster::{Partition, Replicas};
    use engine::ids::TopicId;

    use super::*;

    #[test]
    fn what_moves_is_listed_and_nothing_else() {
        let replicas = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Replicas>();
        let still = Partition::new(replicas(&[1, 2]));
        let moves = Partition {
            adding: replicas(&[3]),
            removing: replicas(&[1]),
            ..Partition::with_isr(replicas(&[3, 1, 2]), replicas(&[1, 2]))
        };
        let shrinks = Partition { removing: replicas(&[2]), ..still.clone() };
        let topic = Topic {
            id: TopicId::random(1, 2),
            name: "t".into(),
            partitions: vec![still.clone(), moves, shrinks].into(),
            overrides: BTreeMap::new(),
        };
        let all = moving(&topic, |_| true).expect("two move");
        let list = |of: &wire::Array<'_, i32>| of.iter().collect::<Vec<_>>();
        let told = all.partitions.iter().map(|one| {
            let (adding, removing) = (list(&one.adding_replicas), list(&one.removing_replicas));
            (one.partition_index, list(&one.replicas), adding, removing)
        });
        let expected = [(1, vec![3, 1, 2], vec![3], vec![1]), (2, vec![1, 2], vec![], vec![2])];
        assert_eq!(told.collect::<Vec<_>>(), expected);
        assert_eq!(moving(&topic, |at| at == 2).map(|topic| topic.partitions.len()), Some(1));
        assert!(moving(&topic, |at| at == 0).is_none());
        let idle = Topic { partitions: vec![still].into(), ..topic };
        assert!(moving(&idle, |_| true).is_none());
    }
}
