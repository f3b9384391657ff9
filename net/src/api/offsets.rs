//! Offset lookups: ListOffsets (by time) and OffsetForLeaderEpoch (by leader epoch). Also
//! DeleteRecords, which moves the log start offset.
//!
//! Each handler queries the owners of the partitions, one message per shard. Deliberately absent:
//! replicas (a request that claims to come from one sees only committed data, like a consumer's).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::image::Image;
use engine::ids::{LeaderEpoch, Offset, TopicId};
use engine::time::Timestamp;
use engine::wait::Watch;
use wire::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use wire::offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use wire::{
    DecodeError, Encoded, ErrorCode, Reader, delete_records, list_offsets,
    offset_for_leader_epoch as epochs,
};

use super::admin;
use super::context::RequestContext;
use crate::broker::admission::queues::{Work, unless_left};
use crate::broker::partitions::query::{Found, Point, Query, QueryResult};
use crate::broker::shard::Shard;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;
use crate::id_map::IdMap;
use crate::limits::Tenant;

/// Converts a client's leader epoch; -1 means none.
fn epoch_of(number: i32) -> Option<LeaderEpoch> {
    (number >= 0).then_some(LeaderEpoch(number))
}

/// The meaning of a ListOffsets timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wanted {
    /// A point of the log.
    Point(Point),
    /// No meaning in this version.
    Unknown,
}

impl Wanted {
    /// Kafka's `ReplicaManager.timestampMinSupportedVersion`.
    fn of(timestamp: i64, version: i16) -> Wanted {
        match timestamp {
            0.. => Wanted::Point(Point::Time(Timestamp(timestamp))),
            list_offsets::LATEST => Wanted::Point(Point::Latest),
            list_offsets::EARLIEST => Wanted::Point(Point::Earliest),
            list_offsets::MAX_TIMESTAMP if version >= 7 => Wanted::Point(Point::MaxTimestamp),
            list_offsets::EARLIEST_LOCAL if version >= 8 => Wanted::Point(Point::EarliestLocal),
            list_offsets::LATEST_TIERED if version >= 9 => Wanted::Point(Point::LatestTiered),
            list_offsets::EARLIEST_PENDING_UPLOAD if version >= 11 => {
                Wanted::Point(Point::EarliestPending)
            }
            _ => Wanted::Unknown,
        }
    }
}

/// The partitions that a request names more than once. Each repeat would cost a deletion.
fn named_twice(image: &Image, request: &DeleteRecordsRequest<'_>) -> Vec<(TopicId, i32)> {
    let mut all = Vec::new();
    for topic in request.topics.iter() {
        if let Some(known) = image.topic(topic.name) {
            all.extend(topic.partitions.iter().map(|it| (known.id, it.partition_index)));
        }
    }
    super::named_twice(all)
}

/// Answers ListOffsets.
pub(crate) async fn list_offsets<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ListOffsetsRequest::decode(&mut body, context.version)?;
    let image = shard.image();
    let isolation = crate::broker::partitions::read::isolation(request.isolation_level);
    let (tenant, count) =
        (context.tenant(), image.cluster().usage().replicas_of(shard.options().me));
    let mut topics: Vec<(&str, Vec<list_offsets::ResponsePartition>)> = Vec::new();
    // The places in `topics` of the partitions that this broker leads, and of those that their owners are asked about.
    let (mut places, mut asked, mut asks) = (IdMap::<_>::default(), Vec::new(), Vec::new());
    for topic in request.topics.iter() {
        let denied = context.authorize(Operation::Describe, Resource::Topic(topic.name)).err();
        let known = image.topic(topic.name);
        topics.push((topic.name, Vec::with_capacity(topic.partitions.len())));
        if places.is_empty() {
            places.reserve(count.min(topic.partitions.len() * request.topics.len()));
        }
        for partition in topic.partitions.iter() {
            let (index, at) = (partition.partition_index, topics.len() - 1);
            let place = (at, topics[at].1.len());
            let found = admin::led(shard, known, index);
            let first = found.as_ref().map_or(place, |id| *places.entry(*id).or_insert(place));
            let answer = match (denied, Wanted::of(partition.timestamp, context.version), found) {
                (Some(denied), ..) => Err(denied),
                // Each repeat would cost a search. Kafka refuses all mentions, too.
                _ if first != place => {
                    topics[first.0].1[first.1].error_code = ErrorCode::InvalidRequest;
                    Err(ErrorCode::InvalidRequest)
                }
                (_, Wanted::Unknown, _) => Err(ErrorCode::UnsupportedVersion),
                (_, _, Err(error)) => Err(errors::of_unavailable(&error)),
                (_, Wanted::Point(point), Ok(id)) => {
                    let leader_epoch = epoch_of(partition.current_leader_epoch);
                    asks.push(Query::FindOffset { id, tenant, point, leader_epoch, isolation });
                    asked.push(place);
                    Ok(None)
                }
            };
            topics[at].1.push(listed(index, answer));
        }
    }
    drop(places);
    for ((topic, at), told) in asked.into_iter().zip(shard.ask(asks).await) {
        let QueryResult::FoundOffset(found) = told else {
            unreachable!("what is told is of its question's kind")
        };
        let partition = &mut topics[topic].1[at];
        if partition.error_code.is_none() {
            let found = found.map_err(|fault| errors::of_list_offsets(&fault, context.version));
            *partition = listed(partition.partition_index, found);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| list_offsets::ResponseTopic {
        name: Cow::Borrowed(name),
        partitions: partitions.into(),
    });
    let topics = topics.collect();
    Ok(context.encode(&ListOffsetsResponse { topics, ..Default::default() }))
}

fn listed(
    partition_index: i32,
    answer: Result<Option<Found>, ErrorCode>,
) -> list_offsets::ResponsePartition {
    let nothing = list_offsets::ResponsePartition { partition_index, ..Default::default() };
    match answer {
        Ok(None) => nothing,
        Ok(Some(found)) => list_offsets::ResponsePartition {
            timestamp: found.timestamp.0,
            offset: found.offset.to_wire(),
            leader_epoch: found.leader_epoch.0,
            ..nothing
        },
        Err(error_code) => list_offsets::ResponsePartition { error_code, ..nothing },
    }
}

/// Answers OffsetForLeaderEpoch.
pub(crate) async fn offset_for_leader_epoch<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = OffsetForLeaderEpochRequest::decode(&mut body, context.version)?;
    let image = shard.image();
    let is_broker = context.may(Operation::ClusterAction, Resource::Cluster);
    let asks = request.topics.iter().flat_map(|topic| {
        let allowed = match is_broker {
            true => Ok(()),
            false => context.authorize(Operation::Describe, Resource::Topic(topic.topic)),
        };
        let known = image.topic(topic.topic);
        let each = topic.partitions.iter().map(|partition| {
            let leader_epoch = epoch_of(partition.current_leader_epoch);
            let epoch = LeaderEpoch(partition.leader_epoch);
            allowed?;
            let id = admin::led(shard, known, partition.partition)
                .map_err(|error| errors::of_unavailable(&error))?;
            Ok(Query::EndOfEpoch { id, leader_epoch, epoch })
        });
        each.collect::<Vec<_>>()
    });
    let mut told = admin::survey(shard, asks.collect()).await.into_iter();
    let mut end = |partition| {
        let end = match told.next().expect("as many as were asked") {
            Ok(QueryResult::EndOfEpoch(end)) => end.map_err(|error| errors::of_fetch(&error)),
            Ok(_) => unreachable!("what is told is of its question's kind"),
            Err(code) => Err(code),
        };
        let nothing = epochs::ResponsePartition { partition, ..Default::default() };
        match end {
            Ok(None) => nothing,
            Ok(Some((epoch, end))) => epochs::ResponsePartition {
                leader_epoch: epoch.0,
                end_offset: end.to_wire(),
                ..nothing
            },
            Err(error_code) => epochs::ResponsePartition { error_code, ..nothing },
        }
    };
    let topics = request.topics.iter().map(|topic| epochs::ResponseTopic {
        topic: Cow::Borrowed(topic.topic),
        partitions: topic.partitions.iter().map(|partition| end(partition.partition)).collect(),
    });
    let topics = topics.collect();
    Ok(context.encode(&OffsetForLeaderEpochResponse { topics, ..Default::default() }))
}

/// Answers DeleteRecords (Kafka's `ReplicaManager.deleteRecords`). The client's timeout is for
/// the followers, and ends when it has `left`.
pub(crate) async fn delete_records<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    left: &Watch,
) -> Result<Encoded, DecodeError> {
    let request = DeleteRecordsRequest::decode(&mut body, context.version)?;
    let image = shard.image();
    let twice = named_twice(&image, &request);
    // `None`: the owning shard is queried.
    let mut answers = Vec::new();
    let mut asks = Vec::new();
    // A topic may be named many times, and its settings are text.
    let mut kept = BTreeMap::new();
    for topic in request.topics.iter() {
        let denied = context.authorize(Operation::Delete, Resource::Topic(topic.name)).err();
        let known = image.topic(topic.name);
        let is_kept = known.is_some_and(|topic| {
            *kept.entry(topic.id).or_insert_with(|| {
                let config = shard.log_config(topic);
                config.compacts && !config.deletes
            })
        });
        for partition in topic.partitions.iter() {
            let found = admin::led(shard, known, partition.partition_index);
            let to = Offset::from_wire(partition.offset);
            answers.push(match found {
                _ if denied.is_some() => denied,
                _ if admin::is_internal(topic.name) => Some(ErrorCode::InvalidTopic),
                Err(error) => Some(errors::of_unavailable(&error)),
                Ok(_) if is_kept => Some(ErrorCode::PolicyViolation),
                Ok(id) if twice.binary_search(&(id.topic, partition.partition_index)).is_ok() => {
                    Some(ErrorCode::InvalidRequest)
                }
                Ok(_) if to.is_none() && partition.offset != delete_records::HIGH_WATERMARK => {
                    Some(ErrorCode::OffsetOutOfRange)
                }
                Ok(id) => {
                    asks.push(Query::DeleteBefore { id, to });
                    None
                }
            });
        }
    }
    drop(image);
    let mut told = delete_everywhere(shard, context.tenant(), asks, request.timeout_ms, left)
        .await
        .into_iter();
    let mut answers = answers.into_iter();
    let mut answer = || match answers.next().expect("one for each partition") {
        Some(error_code) => Err(error_code),
        None => told.next().expect("each is told"),
    };
    let topics = request.topics.iter().map(|topic| delete_records::ResponseTopic {
        name: Cow::Borrowed(topic.name),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| deleted(partition.partition_index, answer()))
            .collect(),
    });
    let topics = topics.collect();
    Ok(context.encode(&DeleteRecordsResponse { topics, ..Default::default() }))
}

/// Deletes on the leaders, and waits until all in-sync replicas have followed. Otherwise the next leader
/// could serve the records again. Returns each partition's new start (Kafka's `DelayedDeleteRecords`).
async fn delete_everywhere<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    asks: Vec<Query>,
    timeout_ms: i32,
    left: &Watch,
) -> Vec<Result<Offset, ErrorCode>> {
    /// Longest pause between two looks at the followers.
    const PAUSE_MAX: Duration = Duration::from_millis(100);
    let ids = Vec::from_iter(asks.iter().map(Query::partition));
    let meter = shard.meter.get();
    let Some(place) = unless_left(left, shard.queues.enter(tenant, Work::Delete)).await else {
        return vec![Err(ErrorCode::RequestTimedOut); ids.len()];
    };
    // A half-done deletion or a half-open log would block other work.
    let delete = async move |shard: &Shard<E>| {
        let _place = place;
        shard.metered(meter, pin!(shard.ask(asks))).await
    };
    let told = shard.detached(delete).await;
    let mut starts = Vec::from_iter(told.into_iter().map(|told| match told {
        QueryResult::DeletedBefore(start) => start.map_err(|error| errors::of_not_deleted(&error)),
        _ => unreachable!("what is told is of its question's kind"),
    }));
    let (env, until) = (shard.env(), deadline::after(shard, timeout_ms));
    let mut open = Vec::from_iter((0..ids.len()).filter(|at| starts[*at].is_ok()));
    let mut pause = Duration::from_millis(1);
    loop {
        let asks = open.iter().map(|at| Query::LowWatermark(ids[*at])).collect();
        let mut told = shard.ask(asks).await.into_iter();
        let is_late = env.now() >= until || left.value() > 0;
        open.retain(|&at| {
            let Some(QueryResult::LowWatermark(low)) = told.next() else {
                unreachable!("what is told is of its question's kind")
            };
            match low {
                Ok(low) if starts[at].is_ok_and(|start| low >= start) => {}
                Ok(_) if !is_late => return true,
                Ok(_) => starts[at] = Err(ErrorCode::RequestTimedOut),
                Err(error) => starts[at] = Err(errors::of_unavailable(&error)),
            }
            false
        });
        if open.is_empty() {
            return starts;
        }
        env.sleep_until(env.now().after(pause)).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn deleted(
    partition_index: i32,
    answer: Result<Offset, ErrorCode>,
) -> delete_records::ResponsePartition {
    let (low_watermark, error_code) = match answer {
        Ok(start) => (start.to_wire(), ErrorCode::None),
        Err(error_code) => (-1, error_code),
    };
    delete_records::ResponsePartition { partition_index, low_watermark, error_code }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::partitions::read::Fault;

    #[test]
    fn special_timestamps_mean_something_from_their_version_on() {
        let from = |timestamp| (1..=11).find(|v| Wanted::of(timestamp, *v) != Wanted::Unknown);
        let known = [-1, -2, -3, -4, -5, -6].map(from);
        assert_eq!(known, [Some(1), Some(1), Some(7), Some(8), Some(9), Some(11)]);
        assert_eq!(from(-7), None);
        assert_eq!(from(i64::MIN), None);
        assert_eq!(Wanted::of(-4, 8), Wanted::Point(Point::EarliestLocal));
        assert_eq!(Wanted::of(0, 1), Wanted::Point(Point::Time(Timestamp(0))));
    }

    #[test]
    fn a_leader_that_is_not_settled_is_told_in_words_that_the_client_knows() {
        assert_eq!(errors::of_list_offsets(&Fault::Unsettled, 4), ErrorCode::LeaderNotAvailable);
        assert_eq!(errors::of_list_offsets(&Fault::Unsettled, 5), ErrorCode::OffsetNotAvailable);
    }
}
