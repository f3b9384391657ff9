//! DescribeLogDirs reports partition sizes and free space. AlterReplicaLogDirs moves partitions to
//! another directory.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use engine::ids::{PartitionIndex, TopicPartition};
use wire::alter_replica_log_dirs::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, RequestDir,
    ResponsePartition as MovedPartition, ResponseTopic as MovedTopic,
};
use wire::describe_log_dirs::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, LogDir, ReachedLimit, ResponsePartition,
    ResponseTopic,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::groups::ENTRIES_MAX;
use crate::broker::errors;
use crate::broker::partitions::query::{Query, QueryResult};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Answers DescribeLogDirs. Partitions that are not there, or whose log is offline, are left out,
/// as Kafka does.
pub(crate) async fn describe_log_dirs<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeLogDirsRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Describe, Resource::Cluster) {
        return Ok(context.encode(&DescribeLogDirsResponse { error_code, ..Default::default() }));
    }
    let topics = request.topics.iter().flatten();
    if topics.map(|topic| topic.partitions.len() + 1).sum::<usize>() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let mut asked: Vec<(&Topic, Vec<PartitionIndex>)> = Vec::new();
    match &request.topics {
        None => {
            asked.extend(image.topics().map(|topic| (&**topic, here(shard, topic, |_| true))));
        }
        Some(topics) => {
            // Names are compared once for each topic: they may be long.
            let mut wanted: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
            for topic in topics.iter() {
                wanted.entry(topic.topic).or_default().extend(topic.partitions.iter());
            }
            for (name, indexes) in wanted {
                let Some(topic) = image.topic(name) else { continue };
                asked.push((topic, here(shard, topic, |index| indexes.contains(&index))));
            }
        }
    }
    let asks = asked.iter().flat_map(|(topic, indexes)| {
        let id = |index| TopicPartition { topic: topic.id, partition: index };
        indexes.iter().map(move |&index| Query::Size(id(index)))
    });
    let mut told = shard.ask(asks.collect()).await.into_iter();
    let dirs = &shard.stores.dirs.all;
    let mut topics: Vec<Vec<ResponseTopic<'_>>> = dirs.iter().map(|_| Vec::new()).collect();
    for (topic, indexes) in &asked {
        let mut partitions: Vec<Vec<_>> = dirs.iter().map(|_| Vec::new()).collect();
        for index in indexes {
            let QueryResult::Size(size) = told.next().expect("each is told") else {
                unreachable!("what is told is of its question's kind")
            };
            let Ok(size) = size else { continue };
            partitions[size.dir].push(ResponsePartition {
                partition_index: index.0,
                partition_size: size.bytes as i64,
                ..Default::default()
            });
            if let Some((dir, bytes, lag)) = size.future {
                partitions[dir].push(ResponsePartition {
                    partition_index: index.0,
                    partition_size: bytes as i64,
                    offset_lag: lag as i64,
                    is_future_key: true,
                });
            }
        }
        for (topics, partitions) in topics.iter_mut().zip(partitions) {
            if !partitions.is_empty() {
                let name = Cow::Borrowed(&*topic.name);
                topics.push(ResponseTopic { name, partitions: partitions.into() });
            }
        }
    }
    let mut results = Vec::with_capacity(dirs.len());
    for (at, (dir, topics)) in dirs.iter().zip(topics).enumerate() {
        let path = std::path::absolute(&dir.path).unwrap_or_else(|_| dir.path.clone());
        let log_dir = Cow::Owned(path.to_string_lossy().into_owned());
        // A directory that ends the process is never marked as failed.
        let is_vital = shard.stores.dirs.is_vital(at);
        if dir.has_failed() || is_vital && shard.disk_failure(at).await.is_some() {
            let error_code = ErrorCode::KafkaStorageError;
            results.push(LogDir { error_code, log_dir, ..Default::default() });
            continue;
        }
        let space = shard.env().space(&dir.path).await.inspect_err(|error| {
            tracing::warn!(%error, "the size of a log directory's volume is not known");
        });
        let (total_bytes, usable_bytes) =
            space.map_or((-1, -1), |space| (space.total_bytes as i64, space.usable_bytes as i64));
        let topics = topics.into();
        let is_cordoned = image.cluster().is_cordoned(shard.options().me);
        results.push(LogDir {
            log_dir,
            topics,
            total_bytes,
            usable_bytes,
            is_cordoned,
            ..Default::default()
        });
    }
    let results = results.into();
    let recent = shard.options().metrics.limits.recent(shard.env().now());
    let reached_limits = recent.map(|(row, status)| ReachedLimit {
        limit: row.name.into(),
        count: status.count as i64,
        client: status.client.map(|name| name.to_string().into()),
        advice: row.advice().into(),
    });
    let reached_limits = reached_limits.collect();
    Ok(context.encode(&DescribeLogDirsResponse { results, reached_limits, ..Default::default() }))
}

/// Answers AlterReplicaLogDirs (Kafka's `ReplicaManager.alterReplicaLogDirs`). The partitions begin
/// to move, and DescribeLogDirs reports their progress. A partition that is not on this broker yet
/// will be created in the directory.
pub(crate) async fn alter_replica_log_dirs<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterReplicaLogDirsRequest::decode(&mut body, context.version)?;
    let entries = |dir: RequestDir<'_>| -> usize {
        dir.topics.iter().map(|topic| topic.partitions.len() + 1).sum()
    };
    if request.dirs.iter().map(entries).sum::<usize>() > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let allowed = context.authorize(Operation::Alter, Resource::Cluster);
    let mut told: BTreeMap<&str, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    let (mut asks, mut of) = (Vec::new(), Vec::new());
    for dir in request.dirs.iter() {
        let dirs = &shard.stores.dirs.all;
        let is_it = |one: &crate::broker::storage::log_dirs::LogDir| {
            std::path::absolute(&one.path).is_ok_and(|path| path == Path::new(dir.path))
        };
        let to = dirs.iter().position(is_it).ok_or(ErrorCode::LogDirNotFound);
        let to = allowed.and(to).and_then(|to| match dirs[to].has_failed() {
            true => Err(ErrorCode::KafkaStorageError),
            false => Ok(to),
        });
        for topic in dir.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            // Once for all partitions: the name may be long.
            let (known, codes) = (image.topic(topic.name), told.entry(topic.name).or_default());
            for index in topic.partitions.iter() {
                let partition = PartitionIndex(index);
                let known = known.filter(|known| known.partition(partition).is_some());
                let code = match (known, to) {
                    (_, Err(code)) => code,
                    (None, _) => ErrorCode::UnknownTopicOrPartition,
                    (Some(known), Ok(to)) => {
                        asks.push(Query::Move {
                            id: TopicPartition { topic: known.id, partition },
                            to,
                        });
                        of.push((topic.name, index));
                        ErrorCode::None
                    }
                };
                codes.insert(index, code);
            }
        }
    }
    drop(image);
    for ((name, index), answer) in of.into_iter().zip(shard.ask(asks).await) {
        let QueryResult::Moving(answer) = answer else {
            unreachable!("what is told is of its question's kind")
        };
        if let Err(error) = answer {
            told.entry(name).or_default().insert(index, errors::of_move(&error));
        }
    }
    let results = told.into_iter().map(|(name, partitions)| {
        let each = partitions.into_iter();
        let each = each
            .map(|(partition_index, error_code)| MovedPartition { partition_index, error_code });
        MovedTopic { topic_name: Cow::Owned(name.to_owned()), partitions: each.collect() }
    });
    Ok(context
        .encode(&AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() }))
}

/// The requested partitions of a topic that have a replica on this broker.
fn here<E: NetEnv>(
    shard: &Shard<E>,
    topic: &Topic,
    is_wanted: impl Fn(i32) -> bool,
) -> Vec<PartitionIndex> {
    let me = shard.options().me;
    let each = topic.partitions().filter(|(_, partition)| partition.replicas.contains(&me));
    each.map(|(index, _)| index).filter(|index| is_wanted(index.0)).collect()
}
