//! A transactional producer, as Java's client is one with transaction.version=2 (KIP-890): partitions and
//! offsets become part of a transaction when they are written, and each transaction has an epoch of its
//! own. Everything for one broker goes over one connection.

use std::thread;
use std::time::Duration;

use client::{Answer, ClientError};
use engine::batch::{Producer as Identity, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use wire::end_txn::EndTxnRequest;
use wire::find_coordinator::{GROUP, TRANSACTION};
use wire::init_producer_id::InitProducerIdRequest;
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};
use wire::{ErrorCode, Request};

use super::batches::enlist;
use crate::connection::{Receiver, Sender, connect};
use crate::coordinator::{self, RETRY, insist};
use crate::error::{PerfError, accepted};
use crate::produce::{Acks, first_error, produce_request};
use crate::topic::Topic;

/// After this time a coordinator aborts a transaction that was left open.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Most retriable errors for one request.
const TRIES: u32 = 1_500;
/// The first versions that need no earlier request to the coordinator.
const PRODUCE_MIN: i16 = 12;
const OFFSETS_MIN: i16 = 5;
const END_MIN: i16 = 5;

/// The versions that it speaks.
#[derive(Clone, Copy, Debug)]
struct Versions {
    produce: i16,
    offsets: i16,
    end: i16,
}

/// One producer.
pub struct Producer {
    /// The number of retries.
    pub retries: u64,
    id: String,
    group: String,
    output: Topic,
    versions: Versions,
    links: Vec<Link>,
    /// The connection to the group coordinator.
    offsets: usize,
    /// The connection to the transaction coordinator.
    transactions: usize,
    producer_id: i64,
    epoch: i16,
    /// Records of the open transaction.
    written: u32,
    waiting: Vec<Part>,
}

/// A connection to one broker.
struct Link {
    address: String,
    sender: Sender,
    receiver: Receiver,
}

/// A request of the open transaction that was not answered yet, or is to be sent again.
struct Part {
    link: usize,
    frame: Vec<u8>,
    correlation_id: i32,
    is_offset: bool,
}

impl Link {
    fn receive(&mut self, want: i32) -> Result<Answer<'_>, PerfError> {
        let answer = self.receiver.receive()?;
        match answer.correlation_id {
            got if got == want => Ok(answer),
            got => Err(ClientError::Correlation { want, got }.into()),
        }
    }

    fn call<'c, 'q, R: Request<'q>>(
        &'c mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response<'c>, PerfError> {
        let sent = self.sender.send_in(request, version)?;
        Ok(self.receive(sent)?.decode(version).map_err(ClientError::from)?)
    }
}

impl Producer {
    /// A producer with the transactional id `id` that writes to `output` and commits offsets of
    /// `group`. It fences any other producer with this id.
    pub fn new(output: &Topic, id: &str, group: &str) -> Result<Producer, PerfError> {
        let mut client = connect(&output.leaders[0])?;
        let versions = Versions {
            produce: output.version_of::<ProduceRequest<'_>>(&client, 12)?,
            offsets: output.version_of::<TxnOffsetCommitRequest<'_>>(&client, 5)?,
            end: client.versions().highest::<EndTxnRequest<'_>>()?,
        };
        let Versions { produce, offsets, end } = versions;
        if produce < PRODUCE_MIN || offsets < OFFSETS_MIN || end < END_MIN {
            let why = "the broker does not have transaction.version=2".to_owned();
            return Err(PerfError::Broker(why));
        }
        let of_group = coordinator::find(&mut client, GROUP, group)?;
        let of_transactions = coordinator::find(&mut client, TRANSACTION, id)?;
        let mut producer = Producer {
            retries: 0,
            id: id.to_owned(),
            group: group.to_owned(),
            output: output.clone(),
            versions,
            links: Vec::new(),
            offsets: 0,
            transactions: 0,
            producer_id: -1,
            epoch: -1,
            written: 0,
            waiting: Vec::new(),
        };
        producer.offsets = producer.link(&of_group)?;
        producer.transactions = producer.link(&of_transactions)?;
        producer.begin()?;
        Ok(producer)
    }

    fn link(&mut self, address: &str) -> Result<usize, PerfError> {
        if let Some(known) = self.links.iter().position(|link| link.address == address) {
            return Ok(known);
        }
        let (sender, receiver) = connect(address)?.split();
        self.links.push(Link { address: address.to_owned(), sender, receiver });
        Ok(self.links.len() - 1)
    }

    fn begin(&mut self) -> Result<(), PerfError> {
        let link = &mut self.links[self.transactions];
        let version = link.sender.versions().highest::<InitProducerIdRequest<'_>>()?;
        let request = InitProducerIdRequest {
            transactional_id: Some(&self.id),
            transaction_timeout_ms: TIMEOUT.as_millis() as i32,
            ..Default::default()
        };
        let identity = insist("getting a producer id", &mut self.retries, || {
            let told = link.call(&request, version)?;
            Ok((told.error_code, (told.producer_id, told.producer_epoch)))
        })?;
        (self.producer_id, self.epoch) = identity;
        Ok(())
    }

    /// Sends a batch of `records` records to a partition of its output, without waiting for the
    /// response. `batch` is changed into one of this transaction.
    pub fn write(
        &mut self,
        partition: i32,
        batch: &mut [u8],
        records: u32,
    ) -> Result<(), PerfError> {
        let leader = self.output.leaders[partition as usize].clone();
        let link = self.link(&leader)?;
        let base_sequence = Some(Sequence::ZERO.plus(self.written));
        let (id, epoch) = (ProducerId(self.producer_id), ProducerEpoch(self.epoch));
        enlist(batch, Identity { id, epoch, base_sequence });
        self.written += records;
        let request = ProduceRequest {
            transactional_id: Some(&self.id),
            ..produce_request(&self.output, partition, Acks::All, batch)
        };
        let frame = self.links[link].sender.frame(&request, self.versions.produce).into_bytes();
        self.send(Part { link, frame, correlation_id: 0, is_offset: false })
    }

    /// Sends how far its group has read a partition of `input`, without waiting for the response.
    pub fn read_to(&mut self, input: &Topic, partition: i32, offset: i64) -> Result<(), PerfError> {
        let partitions = [TxnOffsetCommitRequestPartition {
            partition_index: partition,
            committed_offset: offset,
            committed_metadata: Some(""),
            ..Default::default()
        }];
        let topics = vec![TxnOffsetCommitRequestTopic {
            name: &input.name,
            topic_id: input.id,
            partitions: (&partitions).into(),
        }];
        let request = TxnOffsetCommitRequest {
            transactional_id: &self.id,
            group_id: &self.group,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics: topics.into(),
            ..Default::default()
        };
        let link = self.offsets;
        let frame = self.links[link].sender.frame(&request, self.versions.offsets).into_bytes();
        self.send(Part { link, frame, correlation_id: 0, is_offset: true })
    }

    fn send(&mut self, mut part: Part) -> Result<(), PerfError> {
        part.correlation_id = self.links[part.link].sender.send_frame(&mut part.frame)?;
        self.waiting.push(part);
        Ok(())
    }

    /// Waits until everything that was sent is part of the transaction.
    pub fn settle(&mut self) -> Result<(), PerfError> {
        for _ in 0..TRIES {
            let mut again: Vec<Part> = Vec::new();
            for part in std::mem::take(&mut self.waiting) {
                match self.outcome(&part) {
                    Ok(()) => {}
                    // Batches that follow a refused one are out of order.
                    Err(PerfError::Refused { error, .. })
                        if error.is_retriable()
                            || error == ErrorCode::OutOfOrderSequenceNumber
                                && !again.is_empty() =>
                    {
                        again.push(part);
                    }
                    Err(error) => return Err(error),
                }
            }
            if again.is_empty() {
                return Ok(());
            }
            self.retries += again.len() as u64;
            thread::sleep(RETRY);
            again.into_iter().try_for_each(|part| self.send(part))?;
        }
        Err(PerfError::Broker(format!("it refused a write {TRIES} times")))
    }

    fn outcome(&mut self, part: &Part) -> Result<(), PerfError> {
        let Versions { produce, offsets, .. } = self.versions;
        let answer = self.links[part.link].receive(part.correlation_id)?;
        if !part.is_offset {
            let response: ProduceResponse<'_> =
                answer.decode(produce).map_err(ClientError::from)?;
            return first_error(&response);
        }
        let response: TxnOffsetCommitResponse<'_> =
            answer.decode(offsets).map_err(ClientError::from)?;
        let topic = response.topics.first();
        match topic.and_then(|topic| topic.partitions.first()) {
            Some(partition) => accepted("committing an offset", partition.error_code),
            None => Err(PerfError::Wrong("a response without the committed offset".into())),
        }
    }

    /// Ends the transaction. The next one begins with what is written next.
    pub fn end(&mut self, committed: bool) -> Result<(), PerfError> {
        let link = &mut self.links[self.transactions];
        let request = EndTxnRequest {
            transactional_id: &self.id,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed,
        };
        let version = self.versions.end;
        let identity = insist("ending a transaction", &mut self.retries, || {
            let ended = link.call(&request, version)?;
            Ok((ended.error_code, (ended.producer_id, ended.producer_epoch)))
        })?;
        (self.producer_id, self.epoch) = identity;
        self.written = 0;
        Ok(())
    }
}
