//! The log of one machine: where records are proposed, and where it is known that they are
//! committed.
//!
//! A record is committed when the partition's high watermark has passed it. Records of one
//! proposal are one batch, which a crash leaves whole or not at all.

use std::time::Duration;

use engine::batch::{
    self, Batch, BatchBuilder, BatchError, NewRecord, Producer, RecordFault, batches, check_trusted,
};
use engine::env::{Env, ErrorClass};
use engine::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use engine::log::{AppendError, ReadError};
use engine::producers::ProducerError;
use engine::time::Timestamp;
use replication::leader::Acks;
use replication::partition::{Commit, Partition, Refused};
use replication::{Guard, Isolation, Marker, Verification};

use crate::limits::BATCH_BYTES_MAX;
use crate::machine::Stored;

mod loads;

pub use loads::Loads;

/// Bytes that one step of a replay reads.
const READ_BYTES: usize = 1 << 20;
/// Most errors of the device in a row that a replay tries again after.
const READ_FAILURES_MAX: u32 = 5;
/// The pause after a read that failed.
const READ_AGAIN: Duration = Duration::from_secs(1);

/// A machine's log during one leader epoch of this broker. Cloning shares it; it lives on one
/// shard.
pub struct PartitionWriter<E: Env> {
    partition: Partition<E>,
    /// The leader epoch. Nothing is appended in another one, even if this broker leads again,
    /// because another leader may have written in between.
    epoch: LeaderEpoch,
    loads: Loads,
    /// Its runtime gets the state of an earlier one, and begins no load before that.
    pub(crate) is_resumed: bool,
}

impl<E: Env> Clone for PartitionWriter<E> {
    fn clone(&self) -> Self {
        PartitionWriter { partition: self.partition.clone(), loads: self.loads.clone(), ..*self }
    }
}

/// The open transaction that records belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    /// The producer.
    pub producer: ProducerId,
    /// Its epoch.
    pub epoch: ProducerEpoch,
    /// The guard from [`PartitionWriter::verification`], once the transaction coordinator has confirmed the
    /// transaction; none if no confirmation was needed.
    pub guard: Option<Guard>,
}

impl InTransaction {
    /// The producer as written in a batch. Coordinators use no sequence numbers.
    fn writer(&self) -> Producer {
        Producer { id: self.producer, epoch: self.epoch, base_sequence: None }
    }
}

/// One entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<R> {
    /// A record.
    Record {
        /// Its offset.
        at: Offset,
        /// The producer whose transaction it belongs to.
        of: Option<ProducerId>,
        /// Its content.
        record: R,
    },
    /// The transaction of a producer ends, if it has one here.
    End {
        /// Offset of the marker.
        at: Offset,
        /// The producer.
        producer: ProducerId,
        /// Whether its records count.
        commit: bool,
    },
}

/// Why records were not appended. None of them was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The records exceed the limit for one request.
    #[error("the records of one request exceed {max} bytes")]
    TooLarge {
        /// The limit, in bytes.
        max: u32,
    },
    /// Nodes of an older release could not read them.
    #[error("records that need metadata.version {needed} cannot be written at {level}")]
    Ahead {
        /// The `metadata.version` that they need.
        needed: i16,
        /// The finalized one.
        level: i16,
    },
    /// The device is full, or the log's table of producers; later attempts may succeed.
    #[error("no space left on the device")]
    NoSpace,
    /// Too few replicas are in sync; later attempts may succeed.
    #[error("too few replicas are in sync")]
    NotEnoughReplicas,
    /// This broker no longer leads, or leads in another leader epoch.
    #[error("this broker does not lead the log any more")]
    NotLeader,
    /// They are not part of an ongoing transaction. Kafka: INVALID_TXN_STATE.
    #[error("the transaction is not ongoing")]
    NoTransaction,
    /// Their producer, or the coordinator of its transactions, has been replaced, or may not write
    /// now.
    #[error(transparent)]
    Producer(ProducerError),
    /// The device failed, the log is closed, or it has had too many leaders: nothing will be
    /// appended any more.
    #[error("the log takes no records: {0}")]
    Ended(String),
}

/// Why a log cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError<D: std::error::Error + 'static> {
    /// It cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A batch is corrupt.
    #[error("batch at offset {at}: {error}")]
    Batch {
        /// Its offset.
        at: Offset,
        /// The cause.
        error: BatchError,
    },
    /// A batch does not hold the records that it says.
    #[error("batch at offset {at}: {error}")]
    Fault {
        /// Its offset.
        at: Offset,
        /// The cause.
        error: RecordFault,
    },
    /// The machine cannot decode a record.
    #[error("record at offset {at}: {error}")]
    Record {
        /// Its offset.
        at: Offset,
        /// The cause.
        error: D,
    },
    /// The log was closed, or failed, before all of it was committed.
    #[error("the log ended")]
    Ended,
}

impl From<Refused> for ProposeError {
    fn from(refused: Refused) -> ProposeError {
        match refused {
            Refused::Log(
                AppendError::NoSpace | AppendError::NoDescriptor | AppendError::TooManyProducers,
            ) => ProposeError::NoSpace,
            Refused::Replicas(_) => ProposeError::NotEnoughReplicas,
            Refused::NotLeader => ProposeError::NotLeader,
            Refused::Unverified => ProposeError::NoTransaction,
            Refused::Log(AppendError::Producer(error)) => ProposeError::Producer(error),
            Refused::Log(_) => ProposeError::Ended(refused.to_string()),
        }
    }
}

impl<E: Env> PartitionWriter<E> {
    /// A journal on a partition that this broker leads, for its current leader epoch.
    pub fn new(partition: Partition<E>) -> PartitionWriter<E> {
        let epoch = partition.epoch();
        PartitionWriter { partition, epoch, loads: Loads::default(), is_resumed: false }
    }

    /// Its replays take turns with these.
    pub fn with_loads(self, loads: Loads) -> PartitionWriter<E> {
        PartitionWriter { loads, ..self }
    }

    /// If so, its runtime waits for [`Runtime::resume`](crate::runtime::Runtime::resume).
    pub fn resumed(self, is_resumed: bool) -> PartitionWriter<E> {
        PartitionWriter { is_resumed, ..self }
    }

    /// Whether this broker leads in the journal's leader epoch, and the log accepts records.
    pub fn is_led(&self) -> bool {
        self.partition.is_leader() && self.partition.epoch() == self.epoch && self.is_open()
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Waits until [`PartitionWriter::is_led`] may have become false. The caller must check again.
    pub async fn led(&self) {
        while self.is_led() {
            // The watch closes when the leader epoch ends or the watermark falls. The largest
            // offset is never committed.
            let watch = self.partition.watch();
            if watch.is_closed() {
                return;
            }
            let _ = watch.reach(u64::MAX).await;
        }
    }

    /// Appends records, all or none, in order; they take the offsets from the one returned to
    /// [`PartitionWriter::end`]. If they are part of a transaction, they count once that is committed.
    /// Synchronous.
    pub fn propose<R: Stored>(
        &self,
        records: &[R],
        part: Option<&InTransaction>,
        at: Timestamp,
    ) -> Result<Offset, ProposeError> {
        if !self.is_led() {
            return Err(ProposeError::NotLeader);
        }
        let too_large = ProposeError::TooLarge { max: BATCH_BYTES_MAX };
        let mut builder = BatchBuilder::new(BATCH_BYTES_MAX);
        if let Some(part) = part {
            builder = builder.producer(part.writer()).transactional();
        }
        for record in records {
            let (key, value) = record.store();
            let record = NewRecord {
                timestamp: at,
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &[],
            };
            builder.push(&record).map_err(|_| too_large.clone())?;
        }
        let bytes = builder.build().map_err(|_| too_large)?;
        let checked = check_trusted(&bytes).expect("a batch that was just built is whole");
        let ticket = match part.and_then(|part| part.guard) {
            Some(guard) => self.partition.append_verified(&checked, Acks::All, guard)?,
            None if records.iter().any(R::ends_transaction) => self
                .partition
                .log()
                .ending_transaction(|| self.partition.append(&checked, Acks::All))?,
            None => self.partition.append(&checked, Acks::All)?,
        };
        Ok(ticket.appended.base)
    }

    /// The verification needed before records are proposed for a transaction of `producer`; `bumps`
    /// as in [`Partition::verification`].
    pub fn verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        bumps: bool,
    ) -> Result<Verification, ProposeError> {
        if !self.is_led() {
            return Err(ProposeError::NotLeader);
        }
        let producer = Producer { id: producer, epoch, base_sequence: None };
        Ok(self.partition.verification(producer, bumps)?)
    }

    /// Whether records would be taken now for a transaction, as far as that depends on the
    /// transaction.
    pub fn admits_part(&self, part: &InTransaction) -> Result<(), ProposeError> {
        Ok(self.partition.admits_part(part.writer(), part.guard)?)
    }

    /// Ends a transaction. Returns whether the marker was appended: a repeated one changes nothing.
    /// Synchronous.
    pub fn end_transaction(&self, marker: &Marker) -> Result<bool, ProposeError> {
        if !self.is_led() {
            return Err(ProposeError::NotLeader);
        }
        let end = self.end();
        let _ = self.partition.append_marker(marker)?;
        Ok(self.end() > end)
    }

    /// Whether records would be taken now, as far as that can be known without them.
    pub fn admits(&self) -> Result<(), ProposeError> {
        if !self.is_led() {
            return Err(ProposeError::NotLeader);
        }
        Ok(self.partition.admits(Acks::All)?)
    }

    /// Exclusive end of what is committed.
    pub fn committed(&self) -> Offset {
        self.partition.high_watermark()
    }

    /// A handle to wait until all proposals so far are committed. Take it in the same turn as the
    /// awaited proposal.
    pub fn commit(&self) -> Commit {
        self.partition.commit()
    }

    /// The offset of the next record. Falls when proposals are given up.
    pub fn end(&self) -> Offset {
        self.partition.log().end()
    }

    /// Whether it still takes records.
    pub fn is_open(&self) -> bool {
        self.partition.log().is_open()
    }

    /// The log's start offset. Earlier records were compacted or deleted.
    pub fn start(&self) -> Offset {
        self.partition.log().start()
    }

    /// Hands every record and every end of a transaction to `each`, once all of them
    /// are committed; returns the end and how many bytes were read. Reads a bounded piece at a time
    /// and gives the shard's other tasks a turn after each. Nothing may be proposed meanwhile.
    pub async fn replay<R: Stored>(
        &self,
        env: &E,
        mut each: impl FnMut(Entry<R>),
    ) -> Result<(Offset, u64), ReplayError<R::Error>> {
        let from = self.start();
        self.settle().await.ok_or(ReplayError::Ended)?;
        let (mut at, end, mut bytes) = (from, self.end(), 0);
        let (mut load, mut failures) = (None, 0);
        while at < end {
            if load.is_none() {
                load = self.loads.enter(env, self.partition.log().size()).await;
            }
            if !self.is_led() {
                return Err(ReplayError::Ended);
            }
            let chunk = match self
                .partition
                .read(at, READ_BYTES, true, Isolation::Uncommitted)
                .await
            {
                // Descriptors may have run out. No client could use the machine until the next election.
                Err(ReadError::Device(error)) if self.is_open() && failures < READ_FAILURES_MAX => {
                    failures += u32::from(ErrorClass::of(&error) == ErrorClass::Device);
                    tracing::warn!(%error, %at, "a coordinator cannot read its log, and tries again");
                    load = None;
                    env.sleep_until(env.now().after(READ_AGAIN)).await;
                    continue;
                }
                read => read?,
            };
            for batch in chunk.slices.iter().flat_map(|slice| batches(slice)) {
                let batch = batch.expect("a log reads whole batches");
                replay_batch(&batch, from, &mut each)?;
                // A marker of 78 bytes may commit thousands of offsets.
                env.maybe_yield().await;
            }
            failures = 0;
            bytes += chunk.bytes as u64;
            assert!(chunk.next > at, "a read below the end at {end} gives nothing at {at}");
            at = chunk.next;
        }
        Ok((at, bytes))
    }

    /// Waits until everything in the log is committed; the log gives up records that cannot be.
    /// `None` when the log has ended.
    async fn settle(&self) -> Option<()> {
        loop {
            let end = self.end();
            if self.commit().reach(end).await.is_ok() {
                return Some(());
            }
            if !self.is_led() {
                return None;
            }
        }
    }
}

/// Passes the entries of a batch to `each`, skipping those before `from`.
fn replay_batch<R: Stored>(
    batch: &Batch<'_>,
    from: Offset,
    each: &mut impl FnMut(Entry<R>),
) -> Result<(), ReplayError<R::Error>> {
    let mut scratch = Vec::new();
    let at = batch.base_offset();
    check_trusted(batch.bytes()).map_err(|error| ReplayError::Batch { at, error })?;
    if batch.attributes().is_control() {
        end_by(batch).filter(|_| at >= from).into_iter().for_each(each);
        return Ok(());
    }
    let producer = batch.producer().filter(|_| batch.attributes().is_transactional());
    let of = producer.map(|producer| producer.id);
    let fault = |error| ReplayError::Fault { at, error };
    for record in batch.records(&mut scratch, BATCH_BYTES_MAX.into()).map_err(fault)? {
        let record = record.map_err(fault)?;
        let at = record.offset;
        if at >= from {
            let record = R::load(record.key, record.value);
            let record = record.map_err(|error| ReplayError::Record { at, error })?;
            each(Entry::Record { at, of, record });
        }
    }
    Ok(())
}

/// The entry for a control batch, if it ends a transaction.
fn end_by<R>(batch: &Batch<'_>) -> Option<Entry<R>> {
    let (at, producer) = (batch.base_offset(), batch.producer()?.id);
    let commit = batch.end_marker()?.marker == batch::Marker::Commit;
    Some(Entry::End { at, producer, commit })
}
