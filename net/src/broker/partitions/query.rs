//! Small partition queries, as data that crosses lanes. The admin APIs send them to the shard that
//! owns the partition.

use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::tiers::TierMutant;
use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::log::retention::DeleteError;
use engine::log::{ReadError, Timed};
use engine::mutants::is_active;
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::producers::ActiveProducer;
use engine::time::Timestamp;
use engine::wait::Watch;
use replication::{Isolation, Partition};

use crate::broker::concurrency::overlapped;
use crate::broker::deadline::in_time;
use crate::broker::partitions::moves::Move;
use crate::broker::partitions::read::Fault;
use crate::broker::partitions::{Partitions, Unavailable, moves};
use crate::env::NetEnv;
use crate::limits::Tenant;

/// Longest wait of a request's queries for the device.
const SYNC_WAIT_MAX: Duration = Duration::from_millis(20);
/// Longest wait of a request for the sizes of logs that are being recovered. The status must answer meanwhile.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Most deletions of a request that run at a time. They share their flushes, and the logs bound the files that they open.
const DELETIONS_MAX: usize = 1_024;
/// The same for queries that may need the bucket or the controller.
const BUCKET_QUERIES_MAX: usize = 16;

/// A query about one partition, or a small operation on it.
#[derive(Clone, Debug)]
pub enum Query {
    /// The offset below which all in-sync replicas have deleted their records.
    LowWatermark(TopicPartition),
    /// How large it is and what it holds.
    Size(TopicPartition),
    /// Where a point in time is.
    FindOffset {
        /// The partition.
        id: TopicPartition,
        /// The client.
        tenant: Tenant,
        /// Which point.
        point: Point,
        /// The client's current leader epoch.
        leader_epoch: Option<LeaderEpoch>,
        /// The client's isolation level.
        isolation: Isolation,
    },
    /// Delete the records below an offset.
    DeleteBefore {
        /// The partition.
        id: TopicPartition,
        /// First offset to keep; `None`: the high watermark.
        to: Option<Offset>,
    },
    /// Where a leader epoch ends.
    EndOfEpoch {
        /// The partition.
        id: TopicPartition,
        /// The client's current leader epoch.
        leader_epoch: Option<LeaderEpoch>,
        /// The epoch whose end it wants.
        epoch: LeaderEpoch,
    },
    /// Which producers it remembers.
    Producers(TopicPartition),
    /// Move the partition to another log directory.
    Move {
        /// The partition.
        id: TopicPartition,
        /// The directory's place in [`crate::broker::storage::log_dirs::LogDirs::all`].
        to: usize,
    },
}

/// A point in a log, by time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Point {
    /// The first readable record.
    Earliest,
    /// Behind the last committed record.
    Latest,
    /// The committed record with the largest timestamp.
    MaxTimestamp,
    /// The first committed record at or after this time.
    Time(Timestamp),
    /// The first record on the leader's disk.
    EarliestLocal,
    /// The last record in the bucket.
    LatestTiered,
    /// The first record of a tiered topic that is not in the bucket.
    EarliestPending,
}

/// The result of a query.
#[derive(Debug)]
pub enum QueryResult {
    /// For `Size`.
    Size(Result<Size, Unavailable>),
    /// For `FindOffset`; empty if no record matches.
    FoundOffset(Result<Option<Found>, Fault>),
    /// For `DeleteBefore`: the first readable offset.
    DeletedBefore(Result<Offset, NotDeleted>),
    /// For `LowWatermark`.
    LowWatermark(Result<Offset, Unavailable>),
    /// For `EndOfEpoch`: the largest epoch not above the requested one, and its exclusive end.
    EndOfEpoch(Result<Option<(LeaderEpoch, Offset)>, Fault>),
    /// For `Producers`, by id.
    Producers(Result<Vec<ActiveProducer>, Unavailable>),
    /// For `Move`: the move has begun.
    Moving(Result<(), Unavailable>),
}

/// A partition's extent.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Bytes of its batches.
    pub bytes: u64,
    /// First readable offset.
    pub start: Offset,
    /// Log end offset.
    pub end: Offset,
    /// In which log directory it is: its place in [`crate::broker::storage::log_dirs::LogDirs::all`].
    pub dir: usize,
    /// The future copy in another directory: the directory, its bytes, and its lag in offsets.
    pub future: Option<(usize, u64, u64)>,
}

/// Where a point was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Found {
    /// Timestamp of the record; [`Timestamp::NONE`] where the point is not a record.
    pub timestamp: Timestamp,
    /// Its offset.
    pub offset: Offset,
    /// Its leader epoch.
    pub leader_epoch: LeaderEpoch,
}

/// Why records were not deleted.
#[derive(Debug, thiserror::Error)]
pub enum NotDeleted {
    /// The partition cannot be used.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The log refuses the deletion.
    #[error(transparent)]
    Log(#[from] DeleteError),
}

impl Query {
    /// Which partition it is about.
    pub fn partition(&self) -> TopicPartition {
        match self {
            Query::Size(id)
            | Query::LowWatermark(id)
            | Query::FindOffset { id, .. }
            | Query::DeleteBefore { id, .. }
            | Query::EndOfEpoch { id, .. }
            | Query::Move { id, .. }
            | Query::Producers(id) => *id,
        }
    }

    /// Whether it may read old records.
    pub(crate) fn is_search(&self) -> bool {
        matches!(self, Query::FindOffset { point: Point::Time(_) | Point::MaxTimestamp, .. })
    }

    /// Whether a partition's role has the answer, so that its log stays untouched.
    fn is_of_high_watermark(&self) -> bool {
        matches!(
            self,
            Query::FindOffset { point: Point::Latest, isolation: Isolation::Uncommitted, .. }
        )
    }

    /// Whether the answer depends on what the leader knows: the high watermark, or the end of its epoch.
    fn is_for_leader(&self) -> bool {
        matches!(
            self,
            Query::FindOffset { .. } | Query::EndOfEpoch { .. } | Query::DeleteBefore { .. }
        )
    }
}

/// A sync that a query waits for: the watch on its log's durable end, and the offset that this has to reach.
type AwaitedSync = (Watch, Offset);

/// Starts the sync that lets a query by the high watermark see the records that were acknowledged with acks=1 before it.
/// The journal lingers over those while nobody waits.
fn hurry_sync<E: NetEnv>(partitions: &Partitions<E>, ask: &Query) -> Option<AwaitedSync> {
    let partition = match ask {
        Query::FindOffset {
            id,
            point: Point::Latest | Point::MaxTimestamp | Point::Time(_),
            ..
        }
        | Query::DeleteBefore { id, .. } => partitions.opened(*id)?,
        _ => return None,
    };
    if !partition.awaits_durable() {
        return None;
    }
    let (log, end) = (partition.log(), partition.log().end());
    (log.durable_end() < end).then(|| {
        log.hurry();
        (log.durable(), end)
    })
}

/// Waits for the syncs of a request. A slow device delays it once, by [`SYNC_WAIT_MAX`].
async fn await_syncs<E: NetEnv>(partitions: &Partitions<E>, syncs: Vec<AwaitedSync>) {
    let until = partitions.cx.env().now().after(SYNC_WAIT_MAX);
    for (durable, end) in syncs {
        in_time(&partitions.cx, Some(until), durable.reach(end.value())).await;
    }
}

/// Runs the queries of one request, and returns the results in their order. Those that wait for a device or a bucket overlap.
pub(crate) async fn tell_all<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    asks: Vec<Query>,
) -> Vec<QueryResult> {
    let is_deletion = |ask: &Query| matches!(ask, Query::DeleteBefore { .. });
    let may_ask_bucket = |ask: &Query| {
        (ask.is_search() || is_deletion(ask)) && partitions.archive().has(ask.partition())
    };
    let at_once = match asks.iter().any(may_ask_bucket) {
        true => Some(BUCKET_QUERIES_MAX),
        false => asks.iter().any(is_deletion).then_some(DELETIONS_MAX),
    };
    let (cx, sizes_until) = (&partitions.cx, partitions.cx.env().now().after(RECOVERY_WAIT_MAX));
    let tell = async |ask: Query| {
        if !ask.is_of_high_watermark() {
            cx.env().maybe_yield().await;
        }
        match ask {
            Query::Size(id) if !partitions.is_open(id) && cx.stores.dirs.is_opening(cx.count) => {
                let told = in_time(cx, Some(sizes_until), Box::pin(tell(partitions, ask))).await;
                told.unwrap_or(QueryResult::Size(Err(Unavailable::NotLeader)))
            }
            ask => tell(partitions, ask).await,
        }
    };
    if let Some(at_once) = at_once {
        let syncs = asks.iter().filter_map(|ask| hurry_sync(partitions, ask)).collect();
        await_syncs(partitions, syncs).await;
        return Box::pin(overlapped(at_once, asks.into_iter().map(&tell))).await;
    }
    // Thousands of partitions do not fit the processor's cache, so only those that wait for a sync are visited twice.
    let (mut told, mut syncs) = (Vec::with_capacity(asks.len()), Vec::new());
    for round in asks.chunks(ROUND_ITEMS_MAX) {
        if round.iter().all(Query::is_of_high_watermark) {
            cx.env().maybe_yield().await;
            partitions.prefetch_roles(round.iter().map(Query::partition));
        } else {
            partitions.prefetch(round.iter().map(|ask| (ask.partition(), 0)));
        }
        for ask in round {
            match hurry_sync(partitions, ask) {
                Some(sync) => {
                    syncs.push(sync);
                    told.push(None);
                }
                None => told.push(Some(tell(ask.clone()).await)),
            }
        }
    }
    await_syncs(partitions, syncs).await;
    for (result, ask) in told.iter_mut().zip(asks).filter(|(result, _)| result.is_none()) {
        *result = Some(tell(ask).await);
    }
    told.into_iter().map(|result| result.expect("each query has run")).collect()
}

/// Runs a query on the shard that owns the partition.
pub(crate) async fn tell<E: NetEnv>(partitions: &Rc<Partitions<E>>, ask: Query) -> QueryResult {
    let partition = partitions.get(ask.partition()).await;
    // The image may name this broker before its replica can lead, such as one that lacks uploaded records.
    let is_early = |it: &Partition<E>| {
        ask.is_for_leader() && !it.is_leader() && !is_active(TierMutant::AnswersBeforeItLeads)
    };
    let partition =
        partition.and_then(|it| if is_early(&it) { Err(Unavailable::NotLeader) } else { Ok(it) });
    match ask {
        Query::Size(_) => QueryResult::Size(partition.map(|partition| {
            let log = partition.log();
            let dir = partitions.cx.stores.place(log.identity()).unwrap_or_default();
            let future = partitions.moves.of(log.identity()).filter(|it| it.to != dir);
            let future = future.map(|Move { to, progress }| {
                let lag = log.end().value().saturating_sub(progress.end.get());
                (to, progress.bytes.get(), lag)
            });
            Size { bytes: log.size(), start: partition.log_start(), end: log.end(), dir, future }
        })),
        Query::FindOffset { tenant, point, leader_epoch, isolation, .. } => {
            let found = match partition {
                Ok(partition) => {
                    find(&Tiered(partitions, tenant), &partition, point, leader_epoch, isolation)
                        .await
                }
                Err(error) => Err(error.into()),
            };
            QueryResult::FoundOffset(found)
        }
        Query::DeleteBefore { to, .. } => QueryResult::DeletedBefore(match partition {
            Ok(partition) => {
                partitions.delete_before(&partition, to).await.map_err(NotDeleted::from)
            }
            Err(error) => Err(error.into()),
        }),
        Query::LowWatermark(_) if is_active(TierMutant::DeletesLocally) => {
            QueryResult::LowWatermark(Ok(Offset::MAX))
        }
        Query::LowWatermark(_) => QueryResult::LowWatermark(
            partition.and_then(|partition| partition.low_watermark().ok_or(Unavailable::NotLeader)),
        ),
        Query::EndOfEpoch { leader_epoch, epoch, .. } => QueryResult::EndOfEpoch(match partition {
            Ok(partition) => partition
                .check_epoch(leader_epoch)
                .map(|()| partition.end_of_epoch(epoch).map(|end| (end.epoch, end.end)))
                .map_err(Fault::from),
            Err(error) => Err(error.into()),
        }),
        Query::Move { id, to } => {
            match &partition {
                Ok(_) => Box::pin(moves::begin(partitions, id, to)).await,
                Err(_) => partitions.cx.stores.prefer(id, to),
            }
            QueryResult::Moving(partition.map(drop))
        }
        Query::Producers(_) => QueryResult::Producers(partition.map(|partition| {
            partition.log().with_producers(|producers| producers.active().collect())
        })),
    }
}

/// The lookups that need more than a partition's memory.
trait Lookups<E: NetEnv> {
    /// The first record at or after a time; without one, the first with the largest timestamp.
    async fn by_time(
        &self,
        partition: &Partition<E>,
        time: Option<Timestamp>,
        isolation: Isolation,
    ) -> Result<Option<Timed>, ReadError>;
    /// The end of the uploaded records, if the topic is tiered.
    fn uploaded(&self, partition: &Partition<E>) -> Option<Offset>;
}

/// Those of a shard, for one client.
struct Tiered<'p, E: NetEnv>(&'p Partitions<E>, Tenant);

impl<E: NetEnv> Lookups<E> for Tiered<'_, E> {
    async fn by_time(
        &self,
        partition: &Partition<E>,
        time: Option<Timestamp>,
        isolation: Isolation,
    ) -> Result<Option<Timed>, ReadError> {
        match time {
            Some(time) => self.0.find_time(partition, (time, isolation), Some(self.1)).await,
            None => self.0.max_time(partition, isolation, self.1).await,
        }
    }

    fn uploaded(&self, partition: &Partition<E>) -> Option<Offset> {
        let (id, image) = (partition.log().identity(), self.0.cx.image());
        let tier = image.cluster().tiers().get(id).filter(|tier| tier.has_records());
        self.0.archive().has(id).then(|| tier.map_or(Offset::ZERO, |tier| tier.end))
    }
}

/// Kafka's `Partition.fetchOffsetForTimestamp`, `UnifiedLog.fetchOffsetByTimestamp`.
///
/// A new leader may not know at once how far its predecessor had committed. Until it does, its high
/// watermark may be below offsets that clients have seen. So it returns no result that depends on
/// the high watermark: the end, the largest timestamp, or the absence of newer records (KIP-207).
/// It does return records found below the high watermark.
async fn find<E: NetEnv>(
    lookups: &impl Lookups<E>,
    partition: &Partition<E>,
    point: Point,
    leader_epoch: Option<LeaderEpoch>,
    isolation: Isolation,
) -> Result<Option<Found>, Fault> {
    partition.check_epoch(leader_epoch)?;
    let settled = partition.is_settled();
    let (start, at) = (
        || partition.log_start(),
        |offset: Option<Offset>| {
            let leader_epoch =
                |offset| partition.epoch_at(offset).unwrap_or_else(|| partition.epoch());
            Ok(offset.map(|offset| Found {
                timestamp: Timestamp::NONE,
                offset,
                leader_epoch: leader_epoch(offset),
            }))
        },
    );
    let timed = match point {
        Point::Earliest => return at(Some(start())),
        Point::EarliestLocal => return at(Some(start().max(partition.log().start()))),
        Point::LatestTiered => {
            return at(lookups
                .uploaded(partition)
                .and_then(|end| end.value().checked_sub(1))
                .map(Offset::new));
        }
        Point::EarliestPending => {
            return at(lookups.uploaded(partition).map(|end| end.max(start())));
        }
        Point::Latest | Point::MaxTimestamp if !settled => {
            return Err(Fault::Unsettled);
        }
        Point::Latest => {
            let (offset, leader_epoch) = (partition.bound(isolation), partition.epoch());
            return Ok(Some(Found { timestamp: Timestamp::NONE, offset, leader_epoch }));
        }
        Point::MaxTimestamp => lookups.by_time(partition, None, isolation).await?,
        Point::Time(from) => match lookups.by_time(partition, Some(from), isolation).await? {
            None if !settled => return Err(Fault::Unsettled),
            found => found,
        },
    };
    Ok(timed.map(|timed| Found {
        timestamp: timed.timestamp,
        offset: timed.offset,
        leader_epoch: timed.leader_epoch,
    }))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::rc::Rc;

    use engine::batch::{BatchBuilder, NewRecord, check_trusted};
    use engine::config::LogConfig;
    use engine::env::sim::{End, Sim, SimEnv};
    use engine::ids::{BrokerId, PartitionIndex, TopicId};
    use engine::log::Log;
    use replication::Acks;
    use replication::role::{Assignment, Change, PartitionEpoch};

    use super::*;

    const ME: BrokerId = BrokerId(1);
    const OTHER: BrokerId = BrokerId(2);

    /// The lookups of a partition without a shard.
    struct Local;

    impl Lookups<SimEnv> for Local {
        async fn by_time(
            &self,
            partition: &Partition<SimEnv>,
            time: Option<Timestamp>,
            isolation: Isolation,
        ) -> Result<Option<Timed>, ReadError> {
            match time {
                Some(time) => partition.find_time(time, isolation).await,
                None => partition.max_time(isolation).await,
            }
        }

        fn uploaded(&self, _: &Partition<SimEnv>) -> Option<Offset> {
            None
        }
    }

    /// The partition in a life of this machine, led in `epoch`.
    async fn lead(env: &SimEnv, epoch: i32, isr: &[BrokerId]) -> Partition<SimEnv> {
        let id = TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(0) };
        let store = engine::Store::open(env, "/").await.unwrap();
        let config = Rc::new(LogConfig::default());
        let opened = Log::open(env, Path::new("/t/0"), id, config, store.shared()).await;
        Partition::lead(env, opened.unwrap().0, ME, LeaderEpoch(epoch), isr)
    }

    #[test]
    fn a_leader_that_does_not_know_what_is_committed_says_so() {
        let machine = Sim::new(1).node();
        let env = machine.env();
        machine.run(async {
            let partition = lead(&env, 3, &[ME]).await;
            let mut builder = BatchBuilder::new(1 << 20);
            let record = NewRecord { timestamp: Timestamp(5), ..NewRecord::default() };
            builder.push(&record).unwrap();
            let batch = builder.build().unwrap();
            let ticket = partition.append(&check_trusted(&batch).unwrap(), Acks::All).unwrap();
            ticket.done().await.unwrap();
        });
        machine.end(End::Kill);
        let env = machine.env();
        machine.run(async {
            // The other replica's log end is not known yet.
            let partition = lead(&env, 4, &[ME, OTHER]).await;
            let find = async |point| {
                let found = find(&Local, &partition, point, None, Isolation::Uncommitted).await;
                found.map(|found| found.map(|found| found.offset.value()))
            };
            for point in [Point::Latest, Point::MaxTimestamp, Point::Time(Timestamp(0))] {
                assert!(matches!(find(point).await, Err(Fault::Unsettled)), "{point:?}");
            }
            assert!(matches!(find(Point::Earliest).await, Ok(Some(0))));
            let alone = Assignment {
                leader: Some(ME),
                leader_epoch: LeaderEpoch(5),
                partition_epoch: PartitionEpoch(1),
                replicas: vec![ME, OTHER],
                isr: vec![ME],
            };
            assert_eq!(partition.assign(alone).await, Change::Leads);
            assert!(matches!(find(Point::Latest).await, Ok(Some(1))));
            assert!(matches!(find(Point::MaxTimestamp).await, Ok(Some(0))));
            assert!(matches!(find(Point::Time(Timestamp(5))).await, Ok(Some(0))));
            assert!(matches!(find(Point::Time(Timestamp(6))).await, Ok(None)));
        });
    }
}
