//! Committed offsets of groups: OffsetCommit, OffsetFetch, OffsetDelete.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::group::consumer::topics::View;
use coordinator::group::request::{
    CommitOffsets, DeleteOffsets, FetchOffsets, Fetched, FetchedOffset, OffsetOf, Outcomes, Reply,
    Request,
};
use coordinator::image::Image;
use engine::ids::{LeaderEpoch, TopicId};
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use wire::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use wire::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::describe_groups::ANSWER_BYTES_MAX;
use super::groups::ENTRIES_MAX;
use crate::broker::errors::{of_group, of_offset_commit};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::groups::{ask, ask_partition, locate};
use crate::limits::Tenant;

/// A topic as a request names it: by name, or, from some version on, by id.
pub(super) struct Named<'a> {
    pub(super) name: &'a str,
    pub(super) id: TopicId,
}

impl<'a> Named<'a> {
    /// The topic's name, if the client may do the operation. A topic that is named by id must exist.
    fn authorized(
        &self,
        context: RequestContext<'_>,
        operation: Operation,
        image: &'a Image,
        by_id: bool,
    ) -> Result<&'a str, ErrorCode> {
        let name = match by_id {
            true => &*image.topic_by_id(self.id).ok_or(ErrorCode::UnknownTopicId)?.name,
            false => self.name,
        };
        context.authorize(operation, Resource::Topic(name)).map(|()| name)
    }

    /// The topic, if the client may read it and it exists.
    pub(super) fn readable(
        &self,
        context: RequestContext<'_>,
        image: &'a Image,
        by_id: bool,
    ) -> Result<Known, ErrorCode> {
        let name = self.authorized(context, Operation::Read, image, by_id)?;
        image.topic(name).map(|topic| Known::of(topic)).ok_or(ErrorCode::UnknownTopicOrPartition)
    }
}

/// All that a request keeps of a topic while it waits: see [`Shard::image`].
pub(super) struct Known {
    pub(super) name: Arc<str>,
    pub(super) id: TopicId,
    partitions: i32,
}

impl Known {
    pub(super) fn of(topic: &Topic) -> Known {
        Known { name: topic.name.clone(), id: topic.id, partitions: topic.partitions.len() as i32 }
    }
}

/// Refuses a partition that the topic does not have. Tools ask for the end of every partition with
/// a committed offset, and would wait for this one forever.
pub(super) fn check_partition(
    topic: &Result<Known, ErrorCode>,
    index: i32,
) -> Result<(), ErrorCode> {
    let count = topic.as_ref().map_err(|code| *code)?.partitions;
    (0..count).contains(&index).then_some(()).ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// The outcome of each partition that was passed to the group, in that order.
pub(super) fn codes(outcomes: Vec<Outcomes>) -> impl Iterator<Item = ErrorCode> {
    let each = outcomes.into_iter().flat_map(|(_, all)| all);
    each.map(|(_, fault)| fault.map_or(ErrorCode::None, of_group))
}

/// First version of OffsetCommit that knows members of the consumer protocol.
const MEMBER_EPOCHS: i16 = 9;

/// First version in which topics are named by id.
const BY_ID: i16 = 10;

/// Answers OffsetCommit.
pub(crate) async fn commit<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = OffsetCommitRequest::decode(&mut body, context.version)?;
    let count: usize = request.topics.iter().map(|topic| topic.partitions.len() + 1).sum();
    if count > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let by_id = context.version >= BY_ID;
    let allowed = context.authorize(Operation::Read, Resource::Group(request.group_id));
    let named = request.topics.iter().map(|of| Named { name: of.name, id: of.topic_id });
    let known: Vec<_> =
        named.map(|topic| allowed.and_then(|()| topic.readable(context, &image, by_id))).collect();
    let topics = request.topics.iter().zip(&known).filter_map(|(topic, known)| {
        let there = topic.partitions.iter();
        let there = there.filter(|one| check_partition(known, one.partition_index).is_ok());
        let each = there.map(|one| OffsetOf {
            partition: one.partition_index,
            offset: one.committed_offset,
            leader_epoch: (one.committed_leader_epoch >= 0)
                .then_some(LeaderEpoch(one.committed_leader_epoch)),
            metadata: one.committed_metadata.map(str::to_owned),
        });
        let each: Vec<_> = each.collect();
        (!each.is_empty())
            .then(|| (known.as_ref().expect("it has partitions").name.to_string(), each))
    });
    let retention = u64::try_from(request.retention_time_ms).ok().map(Duration::from_millis);
    let commit = CommitOffsets {
        group: request.group_id.to_owned(),
        member: request.member_id.to_owned(),
        instance: request.group_instance_id.map(str::to_owned),
        generation: request.generation_id_or_member_epoch,
        is_old: context.version < MEMBER_EPOCHS,
        transactional: false,
        retention,
        topics: topics.collect(),
        view: View::new(image),
    };
    let answered = match commit.topics.is_empty() {
        true => Ok(Vec::new()),
        false => {
            match ask(shard, context.tenant(), request.group_id, Request::CommitOffsets(commit))
                .await
            {
                Ok(Reply::OffsetsCommitted(outcomes)) => outcomes
                    .map_err(|fault| of_offset_commit(fault, context.version < MEMBER_EPOCHS)),
                Ok(_) => unreachable!("a reply is of its request's kind"),
                Err(ErrorCode::UnknownServerError) => Err(ErrorCode::InvalidCommitOffsetSize),
                Err(code) => Err(code),
            }
        }
    };
    let mut answered = answered.map(codes);
    let topics = request.topics.iter().zip(&known).map(|(topic, known)| {
        let partitions = topic.partitions.iter().map(|one| {
            let error_code = match (check_partition(known, one.partition_index), &mut answered) {
                (Err(code), _) => code,
                (_, Err(code)) => *code,
                (_, Ok(codes)) => codes.next().expect("one for each"),
            };
            OffsetCommitResponsePartition { partition_index: one.partition_index, error_code }
        });
        OffsetCommitResponseTopic {
            name: Cow::Borrowed(topic.name),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        }
    });
    Ok(context.encode(&OffsetCommitResponse { topics: topics.collect(), ..Default::default() }))
}

/// The query for one group, common to both forms of the request.
struct Question<'a> {
    group: &'a str,
    member: Option<(String, i32)>,
    /// Topics and partitions; `None`: all.
    topics: Option<Vec<(Named<'a>, Vec<i32>)>>,
    /// For each of these topics, why the group was not asked about it.
    refusals: Vec<Option<ErrorCode>>,
}

/// The partitions that one group's query has named. Names may be long, so they are compared once
/// per topic, not per partition.
type Seen<'a> = BTreeMap<(&'a str, TopicId), BTreeSet<i32>>;

/// The partitions that one group's query has not named yet. Each is returned once, because its
/// committed data may be thousands of times as long as its number.
fn once<'a>(
    seen: &mut Seen<'a>,
    topic: &Named<'a>,
    partitions: impl Iterator<Item = i32>,
) -> Vec<i32> {
    let seen = seen.entry((topic.name, topic.id)).or_default();
    partitions.filter(|&index| seen.insert(index)).collect()
}

/// How many groups, topics and partitions a request names.
fn count(request: &OffsetFetchRequest<'_>) -> usize {
    let topics = request.topics.iter().flatten().map(|topic| topic.partition_indexes.len() + 1);
    let groups = request.groups.iter().map(|group| {
        let topics = group.topics.iter().flatten();
        topics.map(|topic| topic.partition_indexes.len() + 1).sum::<usize>() + 1
    });
    topics.sum::<usize>() + groups.sum::<usize>()
}

fn questions<'a>(request: &OffsetFetchRequest<'a>, version: i16) -> Vec<Question<'a>> {
    if version < 8 {
        let mut seen = Seen::new();
        let topics = request.topics.as_ref().map(|topics| {
            let each = topics.iter().map(|topic| {
                let named = Named { name: topic.name, id: TopicId::ZERO };
                let partitions = once(&mut seen, &named, topic.partition_indexes.iter());
                (named, partitions)
            });
            each.collect()
        });
        return vec![Question {
            group: request.group_id,
            member: None,
            topics,
            refusals: Vec::new(),
        }];
    }
    let each = request.groups.iter().map(|group| Question {
        group: group.group_id,
        refusals: Vec::new(),
        member: group
            .member_id
            .filter(|member| !member.is_empty())
            .map(|member| (member.to_owned(), group.member_epoch)),
        topics: group.topics.map(|topics| {
            let mut seen = Seen::new();
            let each = topics.iter().map(|topic| {
                let named = Named { name: topic.name, id: topic.topic_id };
                let partitions = once(&mut seen, &named, topic.partition_indexes.iter());
                (named, partitions)
            });
            each.collect()
        }),
    });
    each.collect()
}

/// Answers OffsetFetch.
pub(crate) async fn fetch<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = OffsetFetchRequest::decode(&mut body, context.version)?;
    if count(&request) > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let mut questions = questions(&request, context.version);
    let image = shard.image();
    let by_id = context.version >= BY_ID;
    let fetch = |question: &mut Question<'_>| FetchOffsets {
        group: question.group.to_owned(),
        member: question.member.clone(),
        topics: question.topics.as_ref().map(|topics| {
            let known = topics.iter().filter_map(|(topic, partitions)| {
                let name = topic.authorized(context, Operation::Describe, &image, by_id);
                question.refusals.push(name.err());
                Some((name.ok()?.to_owned(), partitions.clone()))
            });
            known.collect()
        }),
        require_stable: request.require_stable,
        view: View::new(image.clone()),
    };
    let fetches = questions.iter_mut().map(|question| {
        context
            .authorize(Operation::Describe, Resource::Group(question.group))
            .map(|()| fetch(question))
    });
    let fetched =
        fetch_all(shard, context.tenant(), fetches.collect()).await.into_iter().zip(&questions);
    let mut fetched =
        fetched.map(|(topics, question)| Ok(topics_of(context, &image, question, topics?)));
    if context.version < 8 {
        let one = fetched.next().expect("one was asked");
        return Ok(context.encode(&of_one(&questions[0], context.version, one)));
    }
    let groups = questions.iter().zip(fetched).map(|(question, fetched)| {
        let group_id = Cow::Borrowed(question.group);
        match fetched {
            Ok(topics) => {
                OffsetFetchResponseGroup { group_id, topics: topics.into(), ..Default::default() }
            }
            Err(error_code) => {
                OffsetFetchResponseGroup { group_id, error_code, ..Default::default() }
            }
        }
    });
    Ok(context.encode(&OffsetFetchResponse { groups: groups.collect(), ..Default::default() }))
}

/// Committed offsets, by topic.
type Committed = Vec<(String, Vec<FetchedOffset>)>;

/// Queries several groups, with one message for each partition that stores some of them.
async fn fetch_all<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    fetches: Vec<Result<FetchOffsets, ErrorCode>>,
) -> Vec<Result<Committed, ErrorCode>> {
    let mut answers: Vec<Result<Committed, ErrorCode>> = fetches
        .iter()
        .map(|fetch| Err(fetch.as_ref().err().map_or(ErrorCode::NotCoordinator, |code| *code)))
        .collect();
    let mut by_coordinator = BTreeMap::new();
    for (at, fetch) in fetches.into_iter().enumerate() {
        let Ok(fetch) = fetch else { continue };
        let here = locate(shard, &fetch.group);
        let here = here.filter(|location| location.leader == Some(shard.options().me));
        if let Some(location) = here {
            let (places, asked): &mut (Vec<usize>, Vec<FetchOffsets>) =
                by_coordinator.entry(location.partition).or_default();
            places.push(at);
            asked.push(fetch);
        }
    }
    let mut left = ANSWER_BYTES_MAX;
    for (partition, (places, asked)) in by_coordinator {
        if left == 0 {
            let full = ErrorCode::CoordinatorLoadInProgress;
            places.into_iter().for_each(|at| answers[at] = Err(full));
            continue;
        }
        match ask_partition(shard, tenant, partition, Request::FetchOffsets(asked)).await {
            Ok(Reply::Offsets(all)) => {
                left = left.saturating_sub(all.iter().map(Fetched::size).sum());
                for (at, Fetched { topics, .. }) in places.into_iter().zip(all) {
                    answers[at] = topics.map_err(of_group);
                }
            }
            Ok(_) => unreachable!("a reply is of its request's kind"),
            // As in Kafka: many clients do not retry the other code after this request.
            Err(ErrorCode::CoordinatorNotAvailable) => {
                places.into_iter().for_each(|at| answers[at] = Err(ErrorCode::NotCoordinator));
            }
            Err(code) => places.into_iter().for_each(|at| answers[at] = Err(code)),
        }
    }
    answers
}

fn told(offset: FetchedOffset) -> OffsetFetchResponsePartition<'static> {
    let partition_index = offset.partition;
    let error_code = offset.fault.map_or(ErrorCode::None, of_group);
    match offset.committed {
        Some(committed) => OffsetFetchResponsePartition {
            partition_index,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch.map_or(-1, |epoch| epoch.0),
            metadata: Some(committed.metadata.into()),
            error_code,
        },
        None => nothing(partition_index, error_code),
    }
}

/// An entry without an offset, with the given error code if any.
fn nothing(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartition<'static> {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Cow::Borrowed("")),
        error_code,
    }
}

/// The response of the versions that carry a single group. Before version 2 there is no top-level
/// error, so each partition carries it. Here partitions carry it in versions 2 and 3 as well:
/// aiokafka 0.14 reads only their errors, takes an empty list for "nothing is committed", and
/// consumes everything again.
fn of_one<'a>(
    question: &Question<'a>,
    version: i16,
    fetched: Result<Vec<OffsetFetchResponseTopics<'a>>, ErrorCode>,
) -> OffsetFetchResponse<'a> {
    match fetched {
        Ok(topics) => {
            let topics = topics.into_iter().map(|topic| OffsetFetchResponseTopic {
                name: topic.name,
                partitions: topic.partitions,
            });
            OffsetFetchResponse { topics: topics.collect(), ..Default::default() }
        }
        Err(error_code) if version < 4 => {
            let topics = question.topics.iter().flatten().map(|(topic, partitions)| {
                let each = partitions.iter().map(|&index| nothing(index, error_code));
                OffsetFetchResponseTopic {
                    name: Cow::Borrowed(topic.name),
                    partitions: each.collect(),
                }
            });
            OffsetFetchResponse { error_code, topics: topics.collect(), ..Default::default() }
        }
        Err(error_code) => OffsetFetchResponse { error_code, ..Default::default() },
    }
}

/// One group's topics in the response: the requested ones in order, or all that the client may
/// describe.
fn topics_of<'a>(
    context: RequestContext<'_>,
    image: &Image,
    question: &Question<'a>,
    fetched: Committed,
) -> Vec<OffsetFetchResponseTopics<'a>> {
    let by_id = context.version >= BY_ID;
    let id_of = |name: &str| image.topic(name).map(|topic| topic.id);
    let Some(asked) = &question.topics else {
        let each = fetched.into_iter().filter_map(|(name, mut all)| {
            // The offsets of a deleted topic count as removed.
            all.retain(|one| one.committed.is_some() || one.fault.is_some());
            // A topic that is gone has no id.
            let topic_id = id_of(&name);
            if all.is_empty()
                || by_id && topic_id.is_none()
                || !context.may(Operation::Describe, Resource::Topic(&name))
            {
                return None;
            }
            Some(OffsetFetchResponseTopics {
                name: name.into(),
                topic_id: topic_id.unwrap_or(TopicId::ZERO),
                partitions: all.into_iter().map(told).collect(),
            })
        });
        return each.collect();
    };
    let mut fetched = fetched.into_iter();
    let each = asked.iter().zip(&question.refusals).map(|((topic, partitions), refusal)| {
        let all = match *refusal {
            Some(code) => partitions.iter().map(|&index| nothing(index, code)).collect(),
            None => {
                fetched.next().map_or_else(Vec::new, |(_, all)| all.into_iter().map(told).collect())
            }
        };
        OffsetFetchResponseTopics {
            name: Cow::Borrowed(topic.name),
            topic_id: topic.id,
            partitions: all.into(),
        }
    });
    each.collect()
}

/// Answers OffsetDelete.
pub(crate) async fn delete<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = OffsetDeleteRequest::decode(&mut body, context.version)?;
    let count: usize = request.topics.iter().map(|topic| topic.partitions.len() + 1).sum();
    if count > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let failed = |error_code| OffsetDeleteResponse { error_code, ..Default::default() };
    if let Err(code) = context.authorize(Operation::Delete, Resource::Group(request.group_id)) {
        return Ok(context.encode(&failed(code)));
    }
    let find = |name| Named { name, id: TopicId::ZERO }.readable(context, &image, false);
    let known = Vec::from_iter(request.topics.iter().map(|topic| find(topic.name)));
    drop(image);
    let topics = request.topics.iter().zip(&known).map(|(topic, known)| {
        let each = topic.partitions.iter().map(|one| one.partition_index);
        (topic.name.to_owned(), each.filter(|at| check_partition(known, *at).is_ok()).collect())
    });
    let delete = DeleteOffsets { group: request.group_id.to_owned(), topics: topics.collect() };
    let answer = match ask(
        shard,
        context.tenant(),
        request.group_id,
        Request::DeleteOffsets(delete),
    )
    .await
    {
        Ok(Reply::OffsetsDeleted(Ok(outcomes))) => {
            let mut codes = codes(outcomes);
            let topics = request.topics.iter().zip(&known).map(|(topic, known)| {
                let each = topic.partitions.iter().map(|one| {
                    let partition_index = one.partition_index;
                    let error_code = match check_partition(known, partition_index) {
                        Err(code) => code,
                        Ok(()) => codes.next().expect("one for each"),
                    };
                    OffsetDeleteResponsePartition { partition_index, error_code }
                });
                OffsetDeleteResponseTopic { name: topic.name.into(), partitions: each.collect() }
            });
            OffsetDeleteResponse { topics: topics.collect(), ..Default::default() }
        }
        Ok(Reply::OffsetsDeleted(Err(fault))) => failed(of_group(fault)),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => failed(code),
    };
    Ok(context.encode(&answer))
}
