//! Replicas: their directories and sizes, their moves, and elections among them.

use serde::Serialize;
use wire::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use wire::alter_replica_log_dirs::{AlterReplicaLogDirsRequest, RequestDir, RequestTopic};
use wire::describe_log_dirs::DescribeLogDirsRequest;
use wire::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use wire::list_partition_reassignments::ListPartitionReassignmentsRequest;
use wire::{ErrorCode, describe_log_dirs};

use super::{Admin, Each, Result, To, TopicPartition, check, nest};

/// Most partitions of one ElectLeaders request that a broker takes.
const ELECTIONS_MAX: usize = 10_000;

/// A log directory of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogDir {
    /// Its absolute path.
    pub path: String,
    /// Whether it has failed.
    pub offline: bool,
    /// Whether it takes no new replicas (KIP-1066).
    pub cordoned: bool,
    /// The size of its volume, if known (KIP-827).
    pub total_bytes: Option<u64>,
    /// The free space of its volume, if known.
    pub usable_bytes: Option<u64>,
    /// Its replicas, sorted.
    pub replicas: Vec<Replica>,
}

/// A partition's log in one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Replica {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The size of the log.
    pub bytes: u64,
    /// Whether it is the unfinished copy of a move between directories (KIP-113).
    pub future: bool,
}

impl LogDir {
    /// The size of its replicas.
    pub fn bytes(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.bytes).fold(0, u64::saturating_add)
    }

    /// Its replicas, in runs of one topic.
    pub(super) fn by_topic(&self) -> impl Iterator<Item = &[Replica]> {
        self.replicas.chunk_by(|a, b| a.id.topic == b.id.topic)
    }

    /// The bytes of its volume that are neither free nor in its replicas.
    pub fn other_bytes(&self) -> Option<u64> {
        Some(self.total_bytes?.saturating_sub(self.usable_bytes?).saturating_sub(self.bytes()))
    }

    /// The used share of its volume, from 0 to 100.
    pub fn used_percent(&self) -> Option<u64> {
        let free = self.usable_bytes?.saturating_mul(100).checked_div(self.total_bytes?)?;
        Some(100 - free.min(100))
    }

    /// Whether it is within 8 MiB of the broker's reserve, in which appends are refused.
    pub fn is_full(&self) -> bool {
        self.bytes_beyond_reserve().is_some_and(|left| left <= 8 << 20)
    }

    pub(super) fn bytes_beyond_reserve(&self) -> Option<u64> {
        Some(self.usable_bytes?.saturating_sub((self.total_bytes? / 32).min(1 << 30)))
    }

    #[doc(hidden)]
    pub fn read(dir: describe_log_dirs::LogDir<'_>) -> LogDir {
        let mut replicas = Vec::new();
        for topic in &dir.topics {
            replicas.extend(topic.partitions.iter().map(|it| Replica {
                id: TopicPartition::new(&topic.name, it.partition_index),
                bytes: it.partition_size.max(0) as u64,
                future: it.is_future_key,
            }));
        }
        replicas.sort_by(|a, b| a.id.cmp(&b.id));
        LogDir {
            path: dir.log_dir.into(),
            offline: !dir.error_code.is_none(),
            cordoned: dir.is_cordoned,
            total_bytes: dir.total_bytes.try_into().ok(),
            usable_bytes: dir.usable_bytes.try_into().ok(),
            replicas,
        }
    }
}

/// A move between brokers that is under way (KIP-455).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Reassignment {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// Its old and new replicas.
    pub replicas: Vec<i32>,
    /// The replicas that come.
    pub adding: Vec<i32>,
    /// The replicas that go.
    pub removing: Vec<i32>,
}

/// The kind of an election (KIP-460).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The first replica leads, if it is in sync.
    Preferred = 0,
    /// Any live replica leads an offline partition. Records may be lost.
    Unclean = 1,
}

impl Admin {
    /// The directories of each broker that is not fenced, with these partitions or all.
    pub fn log_dirs(&mut self, of: Option<&[TopicPartition]>) -> Result<Each<i32, Vec<LogDir>>> {
        let topic = |topic, partitions| describe_log_dirs::RequestTopic { topic, partitions };
        let topics = of.map(|ids| nest(ids.iter().map(|id| (id, id.partition)), topic));
        let request = DescribeLogDirsRequest { topics };
        self.each_broker(|admin, id| {
            admin.call_once(To::Broker(id), &request, |response| {
                check(response.error_code, None)?;
                Ok(response.results.iter().map(LogDir::read).collect())
            })
        })
    }

    /// Begins to move a broker's replica to its directory `path`. REPLICA_NOT_AVAILABLE means that
    /// the replica will be created there.
    pub fn alter_log_dir(&mut self, broker: i32, id: &TopicPartition, path: &str) -> Result<()> {
        let topics =
            nest([(id, id.partition)], |name, partitions| RequestTopic { name, partitions });
        let request = AlterReplicaLogDirsRequest { dirs: vec![RequestDir { path, topics }].into() };
        self.call_once(To::Broker(broker), &request, |response| {
            let told = response.results.first().and_then(|topic| topic.partitions.first());
            check(told.ok_or_else(super::Error::left_out)?.error_code, None)
        })
    }

    /// The moves between brokers that are under way.
    pub fn reassignments(&mut self) -> Result<Vec<Reassignment>> {
        let request =
            ListPartitionReassignmentsRequest { timeout_ms: self.timeout_ms(), topics: None };
        self.call(To::Controller, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            let mut all = Vec::new();
            for topic in &response.topics {
                all.extend(topic.partitions.iter().map(|it| Reassignment {
                    id: TopicPartition::new(&topic.name, it.partition_index),
                    replicas: it.replicas.iter().collect(),
                    adding: it.adding_replicas.iter().collect(),
                    removing: it.removing_replicas.iter().collect(),
                }));
            }
            Ok(all)
        })
    }

    /// Begins to move partitions to these replicas. `None` cancels a move.
    pub fn reassign(
        &mut self,
        moves: &[(TopicPartition, Option<Vec<i32>>)],
    ) -> Result<Each<TopicPartition, ()>> {
        let moves = moves.iter().map(|(id, to)| {
            (
                id,
                ReassignablePartition {
                    partition_index: id.partition,
                    replicas: to.as_deref().map(Into::into),
                },
            )
        });
        let topics = nest(moves, |name, partitions| ReassignableTopic { name, partitions });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics,
            ..Default::default()
        };
        self.call(To::Controller, &request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            let mut each = Each::new();
            for topic in &response.responses {
                for it in &topic.partitions {
                    let id = TopicPartition::new(&topic.name, it.partition_index);
                    each.insert(id, check(it.error_code, it.error_message.as_deref()));
                }
            }
            Ok(each)
        })
    }

    /// Elects leaders. The result leaves out the partitions that needed no election.
    pub fn elect(
        &mut self,
        kind: Election,
        ids: &[TopicPartition],
    ) -> Result<Each<TopicPartition, ()>> {
        let mut each = Each::new();
        for some in ids.chunks(ELECTIONS_MAX) {
            each.extend(self.elect_some(kind, some)?);
        }
        Ok(each)
    }

    fn elect_some(
        &mut self,
        kind: Election,
        ids: &[TopicPartition],
    ) -> Result<Each<TopicPartition, ()>> {
        let topics = nest(ids.iter().map(|id| (id, id.partition)), |topic, partitions| {
            TopicPartitions { topic, partitions }
        });
        let request = ElectLeadersRequest {
            election_type: kind as i8,
            topic_partitions: Some(topics),
            timeout_ms: self.timeout_ms(),
        };
        self.call(To::Controller, &request, |response| {
            check(response.error_code, None)?;
            let mut each = Each::new();
            for topic in &response.replica_election_results {
                for it in topic
                    .partition_result
                    .iter()
                    .filter(|it| it.error_code != ErrorCode::ElectionNotNeeded)
                {
                    let id = TopicPartition::new(&topic.topic, it.partition_id);
                    each.insert(id, check(it.error_code, it.error_message.as_deref()));
                }
            }
            Ok(each)
        })
    }
}
