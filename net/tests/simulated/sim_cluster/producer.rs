//! Producers. An idempotent one uses acks=all, follows leaders and resends unacknowledged batches.
//! A plain one sends once, with any acks.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;
use engine::wait::Watch;
use history::Op;
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::{ErrorCode, Records};

use super::client::ClusterClient;
use super::line::{Come, Line, gone};
use super::oracle::{Asked, Broken, Invariant, Place, Tag};
use super::world::TOPICS;

/// Batches of one partition that may be under way (Kafka: five).
const UNDER_WAY_MAX: u64 = 5;
/// Rounds that each producer makes when all is well again.
const CALM_ROUNDS: u32 = 4;
const VERSION: i16 = 9;
/// The first version whose responses may name the current leader.
const HINTING_VERSION: i16 = 10;

struct Sent {
    tags: Vec<Tag>,
    bytes: Vec<u8>,
    asked: Asked,
}

pub struct Producing {
    pub member: ClusterClient,
    number: u32,
    identity: Option<i64>,
    sequences: BTreeMap<Place, i32>,
    /// Unacknowledged batches, in order.
    waiting: BTreeMap<Place, VecDeque<Sent>>,
    rounds: u32,
    records: u32,
}

/// Produces until `calm` is raised and everything is acknowledged.
pub async fn produce(member: ClusterClient, number: u32, is_idempotent: bool, calm: Watch) {
    let mut producing = Producing::new(member, number);
    let mut calm_rounds = 0;
    while calm_rounds < CALM_ROUNDS || producing.waiting.values().any(|left| !left.is_empty()) {
        let ended = match is_idempotent {
            true => producing.round(calm_rounds < CALM_ROUNDS).await,
            false => producing.once().await,
        };
        calm_rounds += u32::from(calm.value() > 0);
        if let Err(stop) = ended {
            if !producing.member.again(&stop).await {
                return;
            }
        } else {
            let millis = producing.member.client.random.between(5, 120);
            producing.member.client.sleep(Duration::from_millis(millis)).await;
        }
    }
    let records = producing.records;
    producing.member.client.event(format_args!("has produced {records} records"));
}

impl Producing {
    pub fn new(member: ClusterClient, number: u32) -> Producing {
        let (sequences, waiting) = Default::default();
        Producing { member, number, identity: None, sequences, waiting, rounds: 0, records: 0 }
    }

    /// The tag of the last plain record.
    pub fn last_tag(&self) -> Tag {
        Tag { producer: self.number, line: self.rounds, number: self.records }
    }

    fn some_place(&self, topic: usize) -> Place {
        let count = u64::from(TOPICS[topic].partitions);
        Place { topic, partition: self.member.client.random.below(count) as i32 }
    }

    /// Sends what waits for one partition, and something new behind it.
    async fn round(&mut self, may_make: bool) -> Come {
        self.rounds += 1;
        let mut place = self.some_place(0);
        if !may_make {
            let left = self.waiting.iter().find(|(_, left)| !left.is_empty());
            place = left.map_or(place, |(place, _)| *place);
        }
        let count = self.member.client.random.between(1, UNDER_WAY_MAX) as usize;
        let identity = match self.identity {
            Some(identity) => identity,
            None => self.identify().await?,
        };
        while may_make && self.waiting.entry(place).or_default().len() < count {
            let made = self.make(place, Some(identity), 0)?;
            self.waiting.entry(place).or_default().push_back(made);
        }
        let Some((_, leader)) = self.member.leader(place) else { return gone("no leader") };
        let line = self.member.line(leader).await?;
        let ended = self.on_line(&line, place, count).await;
        if ended.is_err() {
            self.member.lose(leader);
        }
        ended
    }

    async fn on_line(&mut self, line: &Line, place: Place, count: usize) -> Come {
        let waiting = self.waiting.entry(place).or_default();
        let count = count.min(waiting.len());
        for batch in waiting.iter().take(count) {
            send(line, place, &batch.bytes, -1).await?;
        }
        for at in 0..count {
            let (error, base) = receive(line, place).await?;
            let first = self.waiting[&place].front().expect("it was sent").asked;
            match error {
                ErrorCode::None if base >= 0 => {
                    let batch = self.waiting.get_mut(&place).and_then(VecDeque::pop_front);
                    let batch = batch.expect("it was sent");
                    let oracle = &self.member.client.oracle;
                    oracle.on_ack(place, first, true, base as u64, &batch.tags)?;
                    let name = self.member.client.name.clone();
                    for (offset, tag) in (base..).zip(batch.tags) {
                        self.member.tell(Op::Ack, &name, place, offset, Some(tag))?;
                    }
                }
                error if error.is_retriable() => {
                    return behind_refused(line, place, count - at - 1, error).await;
                }
                error => {
                    let how = format!("{place:?} answers {error:?}, base {base}, to the oldest");
                    return Err(Broken(Invariant::ErrorsHaveCauses, how).into());
                }
            }
        }
        Ok(())
    }

    /// A plain batch: sent once, whatever comes of it.
    async fn once(&mut self) -> Come {
        let (place, acks) = (self.some_place(1), self.member.client.random.below(3) as i16 - 1);
        let Some((_, leader)) = self.member.leader(place) else { return gone("no leader") };
        self.once_at(leader, place, acks).await
    }

    /// The same to a chosen broker.
    pub async fn once_at(&mut self, leader: i32, place: Place, acks: i16) -> Come {
        self.rounds += 1;
        let line = self.member.line(leader).await?;
        let batch = self.make(place, None, self.rounds)?;
        let ended = async {
            send(&line, place, &batch.bytes, acks).await?;
            if acks == 0 {
                return Ok(());
            }
            match receive(&line, place).await? {
                (ErrorCode::None, base) if base >= 0 && acks == -1 => {
                    let oracle = &self.member.client.oracle;
                    oracle.on_ack(place, batch.asked, true, base as u64, &batch.tags)?;
                    let name = self.plain_name(self.rounds);
                    for (offset, &tag) in (base..).zip(&batch.tags) {
                        self.member.tell(Op::Ack, &name, place, offset, Some(tag))?;
                    }
                    Ok(())
                }
                (ErrorCode::None, base) if base >= 0 => Ok(()),
                (error, _) if error.is_retriable() => gone(format!("{place:?}: {error}")),
                (error, base) => {
                    let how = format!("{place:?} answers {error:?}, base {base}");
                    Err(Broken(Invariant::ErrorsHaveCauses, how).into())
                }
            }
        };
        let ended = ended.await;
        if ended.is_err() {
            self.member.lose(leader);
        }
        ended
    }

    /// Sends a plain batch with acks=all that may wait for a minute, and returns its connection.
    pub async fn send_patiently(&mut self, leader: i32, place: Place) -> Come<Rc<Line>> {
        self.rounds += 1;
        let line = self.member.line(leader).await?;
        let batch = self.make(place, None, self.rounds)?;
        send_within(&line, place, &batch.bytes, (-1, 60_000), HINTING_VERSION).await.map(|()| line)
    }

    async fn identify(&mut self) -> Come<i64> {
        let line = self.member.any().await?;
        let answer = line.call(&InitProducerIdRequest::default(), 4).await?;
        let response: InitProducerIdResponse = answer.read()?;
        match response.error_code {
            ErrorCode::None => {
                self.identity = Some(response.producer_id);
                Ok(response.producer_id)
            }
            error if error.is_retriable() => gone(format!("no identity: {error}")),
            error => {
                let how = format!("no identity: {error:?}");
                Err(Broken(Invariant::ErrorsHaveCauses, how).into())
            }
        }
    }

    /// A plain producer's batches may overtake each other, so each gets its own client name.
    fn plain_name(&self, line: u32) -> String {
        format!("{}/{line}", self.member.client.name)
    }

    fn make(&mut self, place: Place, identity: Option<i64>, line: u32) -> Come<Sent> {
        let random = self.member.client.random.clone();
        let mut builder = BatchBuilder::new(1 << 20);
        let count = random.between(1, 3) as u32;
        if let Some(id) = identity {
            let next = self.sequences.entry(place).or_default();
            builder = builder.producer(Producer {
                id: ProducerId(id),
                epoch: ProducerEpoch(0),
                base_sequence: Sequence::from_wire(*next),
            });
            *next += count as i32;
        }
        let name = match identity {
            Some(_) => self.member.client.name.to_string(),
            None => self.plain_name(line),
        };
        let mut tags = Vec::new();
        for _ in 0..count {
            self.records += 1;
            let tag = Tag { producer: self.number, line, number: self.records };
            let mut value = tag.bytes().to_vec();
            let padding = if random.chance(1, 16) { 6_000 } else { 300 };
            value.resize(value.len() + random.below(padding) as usize, tag.number as u8);
            let timestamp = Timestamp(1_717_171_717_171 + i64::from(self.records) * 40);
            let record = NewRecord { timestamp, value: Some(&value), ..NewRecord::default() };
            builder.push(&record).expect("it has room");
            self.member.tell(Op::Send, &name, place, -1, Some(tag))?;
            tags.push(tag);
        }
        let bytes = builder.build().expect("uncompressed");
        Ok(Sent { tags, bytes, asked: self.member.client.oracle.asked() })
    }
}

pub async fn send(line: &Line, place: Place, bytes: &[u8], acks: i16) -> Come {
    send_within(line, place, bytes, (acks, 1_000), VERSION).await
}

async fn send_within(
    line: &Line,
    place: Place,
    bytes: &[u8],
    (acks, timeout_ms): (i16, i32),
    version: i16,
) -> Come {
    let records = Some(Records::Here(bytes));
    let partitions = [RequestPartition { index: place.partition, records }];
    let topics = [RequestTopic {
        name: TOPICS[place.topic].name,
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let topics = (&topics).into();
    let message = ProduceRequest { acks, timeout_ms, topics, ..Default::default() };
    line.send(&message, version, acks != 0).await
}

/// Reads the responses to the `left` batches sent behind one that was refused with the retriable
/// `why`. None may be reported out of order: librdkafka would begin a new epoch for all partitions,
/// and resend its uncertain batches elsewhere.
async fn behind_refused(line: &Line, place: Place, left: usize, why: ErrorCode) -> Come {
    for _ in 0..left {
        if let (ErrorCode::OutOfOrderSequenceNumber, _) = receive(line, place).await? {
            let how = format!("{place:?} calls a batch out of order behind one refused by {why:?}");
            return Err(Broken(Invariant::ErrorsHaveCauses, how).into());
        }
    }
    gone(format!("{place:?}: {why}"))
}

pub async fn receive(line: &Line, place: Place) -> Come<(ErrorCode, i64)> {
    receive_in(line, place, VERSION).await.map(|(error, offset, _)| (error, offset))
}

/// The response to a patient write, with the broker that it sends its client to; -1 for none.
pub async fn receive_with_leader(line: &Line, place: Place) -> Come<(ErrorCode, i64, i32)> {
    receive_in(line, place, HINTING_VERSION).await
}

async fn receive_in(line: &Line, place: Place, version: i16) -> Come<(ErrorCode, i64, i32)> {
    let answer = line.receive(version).await?;
    let response: ProduceResponse<'_> = answer.read()?;
    let part = response.topics.first().and_then(|topic| topic.partitions.first());
    match part {
        Some(part) if part.index == place.partition => {
            Ok((part.error_code, part.base_offset, part.current_leader.leader_id))
        }
        _ => {
            let how = format!("{place:?} is not answered");
            Err(Broken(Invariant::ErrorsHaveCauses, how).into())
        }
    }
}
