//! A producer that copies one partition to another in transactions, records and offsets together, as
//! clients do it that speak `transaction.version` 1 or 2. It aborts some, dies in the middle of
//! others, and sometimes goes on as if it had not been replaced.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use engine::wait::Watch;
use wire::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use wire::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use wire::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, GROUP, TRANSACTION};
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::metadata::{MetadataRequest, MetadataResponse, RequestTopic};
use wire::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};
use wire::{ErrorCode, Records, produce};

use super::client::ClusterClient;
use super::consumer::fetch;
use super::line::{Client, Come, Line, gone};
use super::oracle::{Broken, Invariant, Place, Tag};
use super::world::TOPICS;

/// The topic that is copied to; its partitions are those of the first topic of the run.
pub const COPY: &str = "copy";
/// The group whose offsets say how far it is copied.
pub const GROUP_ID: &str = "copiers";
/// Records of one transaction.
const RECORDS_MAX: u64 = 5;
/// The time that its records bear: young enough to be kept.
const WRITTEN: Timestamp = Timestamp(1_717_171_717_171);
/// How long a transaction may last.
const TIMEOUT_MS: i32 = 2_000;

/// A producer's id, epoch and next sequence.
#[derive(Clone, Copy, Debug)]
struct Identity {
    id: i64,
    epoch: i16,
    sequence: i32,
}

struct Copier {
    member: ClusterClient,
    partition: i32,
    transactional_id: String,
    /// Speaks `transaction.version` 2.
    bumps: bool,
    identity: Option<Identity>,
    position: Option<u64>,
    transactions: RefCell<Option<Rc<Line>>>,
    groups: RefCell<Option<Rc<Line>>>,
}

/// A step of a transaction, or the reason for a new beginning.
enum Step<T> {
    Done(T),
    /// The client needs a new producer, or has lost its transaction.
    Refused(ErrorCode),
}

/// Copies until `finish` is raised.
pub async fn copy(member: ClusterClient, partition: i32, finish: Watch) {
    let bumps = member.client.random.chance(1, 2);
    let mut copier = Copier {
        member,
        partition,
        transactional_id: format!("copier-{partition}"),
        bumps,
        identity: None,
        position: None,
        transactions: RefCell::default(),
        groups: RefCell::default(),
    };
    while finish.value() == 0 {
        match copier.round().await {
            Ok(Step::Done(copied)) => {
                let millis = copier.member.client.random.between(5, if copied { 40 } else { 120 });
                copier.member.client.sleep(Duration::from_millis(millis)).await;
            }
            Ok(Step::Refused(why)) => {
                copier.member.client.event(format_args!("begins anew: {why}"));
                copier.forget();
                copier.member.client.pause().await;
            }
            Err(stop) => {
                copier.forget();
                copier.member.lose_all();
                if !copier.member.again(&stop).await {
                    return;
                }
            }
        }
    }
}

impl Copier {
    /// Forgets all client-side state.
    fn forget(&mut self) {
        (self.identity, self.position) = (None, None);
        self.transactions.replace(None);
        self.groups.replace(None);
    }

    /// One transaction, if there is something to copy.
    async fn round(&mut self) -> Come<Step<bool>> {
        let random = self.member.client.random.clone();
        let identity = match self.identity {
            Some(identity) => identity,
            None => match self.begin().await? {
                Step::Done(identity) => identity,
                Step::Refused(error) => return Ok(Step::Refused(error)),
            },
        };
        let from = match self.position {
            Some(position) => position,
            None => match self.committed().await? {
                Step::Done(position) => position,
                Step::Refused(error) => return Ok(Step::Refused(error)),
            },
        };
        (self.identity, self.position) = (Some(identity), Some(from));
        let mut tags = Vec::new();
        let place = Place { topic: 0, partition: self.partition };
        let wanted = from..from + random.between(1, RECORDS_MAX);
        let mut take = |offset, tag, _: Option<_>| {
            if wanted.contains(&offset) {
                tags.push(tag);
            }
        };
        fetch(&self.member, place, from, &mut take).await?;
        if tags.is_empty() {
            return Ok(Step::Done(false));
        }
        let next = from + tags.len() as u64;
        macro_rules! step {
            ($step:expr) => {
                match $step.await? {
                    Step::Done(done) => done,
                    Step::Refused(error) => return Ok(Step::Refused(error)),
                }
            };
        }
        if !self.bumps {
            step!(self.add_partition(identity));
        }
        step!(self.produce(identity, &tags));
        if random.chance(1, 12) {
            // The copier dies here. Only its successor or the timeout ends its transaction.
            return Ok(Step::Refused(ErrorCode::None));
        }
        let commits = !random.chance(1, 6);
        if commits || random.chance(1, 2) {
            if !self.bumps {
                step!(self.add_offsets(identity));
            }
            step!(self.commit_offset(identity, next));
        }
        let (id, epoch) = step!(self.end(identity, commits));
        let sequence = if self.bumps { 0 } else { identity.sequence + tags.len() as i32 };
        self.identity = Some(Identity { id, epoch, sequence });
        if commits {
            self.position = Some(next);
        }
        if random.chance(1, 15) {
            self.haunt(identity, &tags).await?;
        }
        Ok(Step::Done(true))
    }

    /// A new producer takes over, and the old one continues as a zombie. None of the zombie's
    /// writes may count, whatever responses it gets.
    async fn haunt(&mut self, before: Identity, tags: &[Tag]) -> Come {
        let old = self.identity.take().unwrap_or(before);
        if let Step::Done(identity) = self.begin().await? {
            self.identity = Some(identity);
            let _ = self.produce(old, tags).await?;
            let _ = self.end(old, true).await?;
        }
        Ok(())
    }

    async fn begin(&self) -> Come<Step<Identity>> {
        let line = self.coordinator(TRANSACTION).await?;
        let message = InitProducerIdRequest {
            transactional_id: Some(&self.transactional_id),
            transaction_timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let answer = line.call(&message, 4).await?;
        let response: InitProducerIdResponse = answer.read()?;
        let given = (response.producer_id, response.producer_epoch);
        let given = self.classify("InitProducerId", response.error_code, given)?;
        Ok(given.map(|(id, epoch)| Identity { id, epoch, sequence: 0 }))
    }

    async fn add_partition(&self, by: Identity) -> Come<Step<()>> {
        let line = self.coordinator(TRANSACTION).await?;
        let partitions = [self.partition];
        let topics = [AddPartitionsToTxnTopic {
            name: COPY,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let message = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: &self.transactional_id,
            v3_and_below_producer_id: by.id,
            v3_and_below_producer_epoch: by.epoch,
            v3_and_below_topics: (&topics).into(),
            ..Default::default()
        };
        let answer = line.call(&message, 3).await?;
        let response: AddPartitionsToTxnResponse<'_> = answer.read()?;
        let topic = response.results_by_topic_v3_and_below.first();
        let part = topic.and_then(|topic| topic.results_by_partition.first());
        let Some(part) = part else { return gone("nothing was answered") };
        self.classify("AddPartitionsToTxn", part.partition_error_code, ())
    }

    async fn produce(&self, by: Identity, tags: &[Tag]) -> Come<Step<()>> {
        let producer = Producer {
            id: ProducerId(by.id),
            epoch: ProducerEpoch(by.epoch),
            base_sequence: Sequence::from_wire(by.sequence),
        };
        let mut builder = BatchBuilder::new(1 << 20).producer(producer).transactional();
        for tag in tags {
            let value = tag.bytes();
            let record =
                NewRecord { timestamp: WRITTEN, key: None, value: Some(&value), headers: &[] };
            builder.push(&record).expect("it fits");
        }
        let bytes = builder.build().expect("it fits");
        let line = self.leader().await?;
        let partitions = [produce::RequestPartition {
            index: self.partition,
            records: Some(Records::Here(&bytes)),
        }];
        let topics = [produce::RequestTopic {
            name: COPY,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let message = ProduceRequest {
            transactional_id: Some(&self.transactional_id),
            acks: -1,
            timeout_ms: 1_000,
            topics: (&topics).into(),
        };
        let version = if self.bumps { 12 } else { 11 };
        let answer = line.call(&message, version).await?;
        let response: ProduceResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(part) = part else { return gone("nothing was answered") };
        self.classify("Produce", part.error_code, ())
    }

    async fn add_offsets(&self, by: Identity) -> Come<Step<()>> {
        let line = self.coordinator(TRANSACTION).await?;
        let message = AddOffsetsToTxnRequest {
            transactional_id: &self.transactional_id,
            producer_id: by.id,
            producer_epoch: by.epoch,
            group_id: GROUP_ID,
        };
        let answer = line.call(&message, 3).await?;
        let response: AddOffsetsToTxnResponse = answer.read()?;
        self.classify("AddOffsetsToTxn", response.error_code, ())
    }

    async fn commit_offset(&self, by: Identity, next: u64) -> Come<Step<()>> {
        let line = self.coordinator(GROUP).await?;
        let partitions = [TxnOffsetCommitRequestPartition {
            partition_index: self.partition,
            committed_offset: next as i64,
            ..Default::default()
        }];
        let topics = [TxnOffsetCommitRequestTopic {
            name: TOPICS[0].name,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let message = TxnOffsetCommitRequest {
            transactional_id: &self.transactional_id,
            group_id: GROUP_ID,
            producer_id: by.id,
            producer_epoch: by.epoch,
            topics: (&topics).into(),
            ..Default::default()
        };
        let answer = line.call(&message, if self.bumps { 5 } else { 3 }).await?;
        let response: TxnOffsetCommitResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(part) = part else { return gone("nothing was answered") };
        self.classify("TxnOffsetCommit", part.error_code, ())
    }

    /// Ends the transaction; the producer of the next one.
    async fn end(&self, by: Identity, committed: bool) -> Come<Step<(i64, i16)>> {
        let line = self.coordinator(TRANSACTION).await?;
        let message = EndTxnRequest {
            transactional_id: &self.transactional_id,
            producer_id: by.id,
            producer_epoch: by.epoch,
            committed,
        };
        let answer = line.call(&message, if self.bumps { 5 } else { 3 }).await?;
        let response: EndTxnResponse = answer.read()?;
        let next = match self.bumps {
            true => (response.producer_id, response.producer_epoch),
            false => (by.id, by.epoch),
        };
        self.classify("EndTxn", response.error_code, next)
    }

    /// How far the partition is copied, by the last committed transaction.
    async fn committed(&self) -> Come<Step<u64>> {
        let line = self.coordinator(GROUP).await?;
        let partitions = [self.partition];
        let topics = [OffsetFetchRequestTopics {
            name: TOPICS[0].name,
            partition_indexes: (&partitions).into(),
            ..Default::default()
        }];
        let groups = [OffsetFetchRequestGroup {
            group_id: GROUP_ID,
            member_id: None,
            member_epoch: -1,
            topics: Some((&topics).into()),
        }];
        let groups = (&groups).into();
        let message = OffsetFetchRequest { groups, require_stable: true, ..Default::default() };
        let answer = line.call(&message, 9).await?;
        let response: OffsetFetchResponse<'_> = answer.read()?;
        let Some(group) = response.groups.first() else { return gone("nothing was answered") };
        if !group.error_code.is_none() {
            return self.classify("OffsetFetch", group.error_code, 0);
        }
        let part = group.topics.first().and_then(|topic| topic.partitions.first());
        let Some(part) = part else { return gone("nothing was answered") };
        self.classify("OffsetFetch", part.error_code, part.committed_offset.max(0) as u64)
    }

    /// Classifies a response: done, start over, retry, or an error that no client can handle.
    fn classify<T>(&self, what: &str, error: ErrorCode, done: T) -> Come<Step<T>> {
        match error {
            ErrorCode::None => Ok(Step::Done(done)),
            ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionAbortable
            | ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::UnknownProducerId => Ok(Step::Refused(error)),
            error if error.is_retriable() => gone(format!("{what}: {error}")),
            error => {
                let how = format!("{} is answered {error:?} to {what}", self.transactional_id);
                Err(Broken(Invariant::ErrorsHaveCauses, how).into())
            }
        }
    }

    /// The coordinator of its transactions or of its group.
    async fn coordinator(&self, kind: i8) -> Come<Rc<Line>> {
        let (known, key) = match kind {
            GROUP => (&self.groups, GROUP_ID),
            _ => (&self.transactions, self.transactional_id.as_str()),
        };
        if let Some(line) = &*known.borrow() {
            return Ok(line.clone());
        }
        let line = self.member.any().await?;
        let keys = [key];
        let message =
            FindCoordinatorRequest { key: "", key_type: kind, coordinator_keys: (&keys).into() };
        let answer = line.call(&message, 4).await?;
        let response: FindCoordinatorResponse<'_> = answer.read()?;
        let Some(found) = response.coordinators.first() else { return gone("no coordinator") };
        if !found.error_code.is_none() {
            return gone(format!("no coordinator: {}", found.error_code));
        }
        let line = Rc::new(self.connect(&found.host, found.port).await?);
        known.replace(Some(line.clone()));
        Ok(line)
    }

    /// A connection to the leader of the partition that it writes to.
    async fn leader(&self) -> Come<Line> {
        let line = self.member.any().await?;
        let topics = [RequestTopic { name: Some(COPY), ..Default::default() }];
        let message = MetadataRequest { topics: Some((&topics).into()), ..Default::default() };
        let answer = line.call(&message, 12).await?;
        let response: MetadataResponse<'_> = answer.read()?;
        let topic = response.topics.first();
        let part = topic.and_then(|topic| {
            topic.partitions.iter().find(|part| part.partition_index == self.partition)
        });
        let leader = part.map_or(-1, |part| part.leader_id);
        let broker = response.brokers.iter().find(|broker| broker.node_id == leader);
        let Some(broker) = broker else { return gone("the copy has no leader") };
        self.connect(&broker.host, broker.port).await
    }

    async fn connect(&self, host: &str, port: i32) -> Come<Line> {
        let Ok(ip) = host.parse() else { return gone(format!("{host} is no address")) };
        let broker = SocketAddr::new(ip, port as u16);
        Client { broker, ..self.member.client.clone() }.try_connect().await
    }
}

impl<T> Step<T> {
    fn map<U>(self, with: impl FnOnce(T) -> U) -> Step<U> {
        match self {
            Step::Done(done) => Step::Done(with(done)),
            Step::Refused(error) => Step::Refused(error),
        }
    }
}
