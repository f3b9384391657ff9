//! DescribeTopicPartitions: topics and their partitions in pages, for clusters whose Metadata would
//! be too large for one response. A page may end anywhere; the cursor marks the start of the next.

use std::borrow::Cow;
use std::collections::BTreeSet;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::{Partition, Topic};
use coordinator::image::Image;
use engine::ids::TopicPartition;
use engine::wait::Watch;
use wire::describe_topic_partitions::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, ResponseCursor,
    ResponsePartition, ResponseTopic,
};
use wire::{Array, DecodeError, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use super::metadata::Placed;
use crate::broker::admission::queues::{Work, unless_left};
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Answers DescribeTopicPartitions (Kafka's `DescribeTopicPartitionsRequestHandler`). `None`: the client has `left` its queue.
pub(crate) async fn describe_topic_partitions<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    left: &Watch,
) -> Result<Option<Encoded>, DecodeError> {
    let request = DescribeTopicPartitionsRequest::decode(&mut body, context.version)?;
    let cursor = request.cursor.as_ref().map(|at| (at.topic_name, at.partition_index));
    let (from, _) = cursor.unwrap_or_default();
    let named: BTreeSet<&str> =
        request.topics.iter().map(|topic| topic.name).filter(|name| *name >= from).collect();
    let all = request.topics.is_empty();
    let astray = |(topic, partition)| partition < 0 || (!all && !named.contains(topic));
    if cursor.is_some_and(astray) {
        return Ok(Some(context.encode(&refused(&request))));
    }
    // The topics that a client may not see make the way to a full page long.
    let place = match all {
        true => unless_left(left, shard.queues.enter(context.tenant(), Work::Describe)).await,
        false => None,
    };
    if all && place.is_none() {
        return Ok(None);
    }
    let image = shard.image();
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let left = limit.min(shard.options().broker.describe_partitions_max).max(1);
    let resigned = &|id, known: &Partition| shard.after_resignation(id, known);
    let mut page =
        Page { image: &image, resigned, context, cursor, left, topics: Vec::new(), next: None };
    if all {
        for topic in image.cluster().topics_from(from) {
            if context.may(Operation::Describe, Resource::Topic(&topic.name))
                && !page.push(&topic.name, Some(topic))
            {
                break;
            }
            shard.env().maybe_yield().await;
        }
    } else {
        for name in named {
            if let Err(error_code) = context.authorize(Operation::Describe, Resource::Topic(name)) {
                let name = Some(Cow::Borrowed(name));
                page.topics.push(ResponseTopic { error_code, name, ..Default::default() });
            } else if !page.push(name, image.topic(name).map(|topic| &**topic)) {
                break;
            }
            shard.env().maybe_yield().await;
        }
    }
    let Page { topics, next, .. } = page;
    let next_cursor = next.map(|(topic, partition_index)| ResponseCursor {
        topic_name: Cow::Borrowed(topic),
        partition_index,
    });
    let topics = topics.into();
    Ok(Some(context.encode(&DescribeTopicPartitionsResponse {
        topics,
        next_cursor,
        ..Default::default()
    })))
}

fn refused<'a>(
    request: &DescribeTopicPartitionsRequest<'a>,
) -> DescribeTopicPartitionsResponse<'a> {
    let topics = request.topics.iter().map(|topic| ResponseTopic {
        error_code: ErrorCode::InvalidRequest,
        name: Some(Cow::Borrowed(topic.name)),
        ..Default::default()
    });
    DescribeTopicPartitionsResponse { topics: topics.collect(), ..Default::default() }
}

/// A page that is being filled.
struct Page<'i, 'c> {
    image: &'i Image,
    /// A partition that this broker no longer serves although the image says so.
    resigned: &'c dyn Fn(TopicPartition, &Partition) -> Option<Partition>,
    context: RequestContext<'c>,
    /// Where it begins.
    cursor: Option<(&'i str, i32)>,
    /// How many partitions still fit.
    left: usize,
    topics: Vec<ResponseTopic<'i>>,
    /// Where the next one begins, once this one is full.
    next: Option<(&'i str, i32)>,
}

impl<'i> Page<'i, '_> {
    /// Adds a topic, or the part that fits. Returns whether the page has room for another.
    fn push(&mut self, name: &'i str, topic: Option<&'i Topic>) -> bool {
        if self.left == 0 {
            self.next = Some((name, 0));
            return false;
        }
        let mut described = ResponseTopic {
            name: Some(Cow::Borrowed(name)),
            is_internal: admin::is_internal(name),
            topic_authorized_operations: self.context.operations(Resource::Topic(name)),
            ..Default::default()
        };
        let Some(topic) = topic else {
            described.error_code = errors::of_absence(name);
            self.topics.push(described);
            return true;
        };
        described.topic_id = topic.id;
        let first = match self.cursor {
            Some((at, partition)) if at == name => usize::try_from(partition).unwrap_or(0),
            _ => 0,
        };
        let count = self.left.min(topic.partitions.len().saturating_sub(first));
        described.partitions = self.partitions(topic, first, count);
        self.topics.push(described);
        self.left -= count;
        let end = first + count;
        if end < topic.partitions.len() {
            self.next = Some((name, end as i32));
        }
        self.next.is_none()
    }

    fn partitions(
        &self,
        topic: &Topic,
        first: usize,
        count: usize,
    ) -> Array<'i, ResponsePartition<'i>> {
        let each = topic.partitions().skip(first).take(count).map(|(index, partition)| {
            let resigned =
                (self.resigned)(TopicPartition { topic: topic.id, partition: index }, partition);
            let partition = resigned.as_ref().unwrap_or(partition);
            let placed = Placed::of(self.image, self.context, partition);
            ResponsePartition {
                // Kafka returns no error here: the missing leader says enough.
                error_code: ErrorCode::None,
                partition_index: index.0,
                leader_id: placed.leader_id,
                leader_epoch: partition.leader_epoch.0,
                replica_nodes: placed.replicas.into(),
                isr_nodes: placed.isr.into(),
                eligible_leader_replicas: Some(partition.elr.iter().map(|id| id.0).collect()),
                // Kafka also keeps only the last leader here.
                last_known_elr: Some(partition.last_leader.iter().map(|id| id.0).collect()),
                offline_replicas: placed.offline.into(),
            }
        });
        each.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use coordinator::cluster::{Replicas, nobody};
    use engine::ids::{BrokerId, TopicId};

    use super::*;

    #[test]
    fn who_may_lead_without_being_in_sync_is_told() {
        let replicas = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Replicas>();
        let small = Partition {
            elr: replicas(&[3, 2]),
            ..Partition::with_isr(replicas(&[1, 2, 3]), replicas(&[1]))
        };
        let lost = Partition {
            elr: replicas(&[3]),
            last_leader: Some(BrokerId(2)),
            ..Partition::with_isr(replicas(&[2, 3]), nobody())
        };
        let topic = Topic {
            id: TopicId::random(1, 2),
            name: "t".into(),
            partitions: vec![small, lost].into(),
            overrides: BTreeMap::new(),
        };
        let context = RequestContext::of_test(0);
        let (image, topics) = (Image::empty(), Vec::new());
        let page = Page {
            image: &image,
            resigned: &|_, _| None,
            context,
            cursor: None,
            left: 9,
            topics,
            next: None,
        };
        let list = |of: Option<Array<'_, i32>>| of.expect("it is known").iter().collect::<Vec<_>>();
        let partitions = page.partitions(&topic, 0, 2);
        let each = partitions.iter().map(|partition| {
            let last = list(partition.last_known_elr);
            (list(partition.eligible_leader_replicas), last)
        });
        let told: Vec<_> = each.collect();
        assert_eq!(told, [(vec![3, 2], vec![]), (vec![3], vec![2])]);
        // An offline broker is still a replica, although version 0 of Metadata omits it.
        let first = partitions.first().expect("two were asked for");
        let all = [first.replica_nodes, first.isr_nodes, first.offline_replicas];
        let all = all.map(|of| of.iter().collect::<Vec<_>>());
        assert_eq!(all, [vec![1, 2, 3], vec![1], vec![1, 2, 3]]);
    }
}
