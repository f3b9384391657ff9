//! Writes a dead letter for each record that a share group archives (KIP-1191).
//!
//! A record stays in its window until its letter is committed, however long that takes, so a letter may be written
//! twice and is never lost. Kafka gives up after some tries. The broker writes in its own name, and therefore only to
//! topics that have opted in.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::Topic;
use coordinator::cluster::names::is_internal;
use coordinator::controller;
use coordinator::controller::{NewTopic, RefusalKind};
use coordinator::group::share::window::{Cause, DeadLetters};
use engine::batch::{self, BatchBuilder, NewRecord};
use engine::env::Queue;
use engine::histogram::raise;
use engine::ids::{PartitionIndex, TopicPartition};
use engine::log::BlockingQueue;
use engine::time::Timestamp;
use replication::{Acks, Isolation};
use wire::ErrorCode;
use wire::share_peers::{DeadLettersRequest, DeadLettersResponse};

use super::batches;
use super::partition::{self, SharePartition};
use crate::broker::deadline::in_time;
use crate::broker::errors;
use crate::broker::partitions::read::Reader;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;
use crate::limits::Tenant;

/// The topic setting with which a topic accepts dead letters.
const OPT_IN: &str = "errors.deadletterqueue.group.enable";
/// Most letters of one batch, and most bytes of it and of the read that finds their records.
const LETTERS_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;
/// How long a batch may take to be committed, and a topic to be created.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// The pause after a failure. It doubles up to the second value.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(2)];

/// Starts writing the letters that are due, if there are any.
pub(super) fn write_due<E: NetEnv>(shard: &Shard<E>, share: &Rc<SharePartition<E>>) {
    let is_due = share.view(|window| window.dead_letters().next().is_some()) == Some(true);
    if is_due && !share.is_writing_letters.replace(true) {
        shard.env().spawn(Queue::Request, write_all(shard.clone(), share.clone()));
    }
}

async fn write_all<E: NetEnv>(shard: Shard<E>, share: Rc<SharePartition<E>>) {
    let mut pause = PAUSES[0];
    while let Some(due) = share.view(|window| window.dead_letters().collect::<Vec<_>>())
        && !due.is_empty()
    {
        match write(&shard, &share, &due).await {
            Ok(end) => {
                let written = due.iter().map(|it| it.offsets.start..it.offsets.end.min(end));
                share.change(&shard, |window| {
                    window.on_dead_letters(written.filter(|it| !it.is_empty()))
                });
                share.letter_error.take();
                pause = PAUSES[0];
            }
            Err(error) => {
                if share.letter_error.replace(Some(error.clone())).as_ref() != Some(&error) {
                    let (group, id) = (&share.group.name, share.id);
                    tracing::warn!(%group, %id, error, "dead letters cannot be written; their records stay in the window");
                }
                if !share.sleep_until(&shard, shard.env().now().after(pause)).await {
                    break;
                }
                pause = (2 * pause).min(PAUSES[1]);
            }
        }
    }
    share.is_writing_letters.set(false);
}

/// Writes one batch of letters. Returns the offset below which none is due any more.
async fn write<E: NetEnv>(
    shard: &Shard<E>,
    share: &SharePartition<E>,
    due: &[DeadLetters],
) -> Result<u64, String> {
    let settings = share.group.settings(shard);
    // The operator has switched them off.
    let Some(name) = &settings.dead_letter_topic else { return Ok(u64::MAX) };
    let topic = destination(shard, name).await?;
    let index = PartitionIndex(share.id.partition.0 % topic.partitions.len() as i32);
    let leader =
        topic.partition(index).and_then(|it| it.leader).ok_or(format!("{name} has no leader"))?;
    let mut letters = Letters {
        topic: shard
            .image()
            .topic_by_id(share.id.topic)
            .ok_or("the topic is deleted")?
            .name
            .clone(),
        partition: share.id.partition.0,
        group: share.group.name.clone(),
        due: due.to_vec(),
        offsets: due[0].offsets.start..u64::MAX,
        now: shard.env().wall(),
        bytes_max: shard.log_config(&topic).message_bytes_max,
        decompressed_bytes_max: shard.options().limits.decompressed_bytes_max,
    };
    let to = TopicPartition { topic: topic.id, partition: index };
    drop(topic);
    let originals = match settings.copies_records {
        true => read_originals(shard, share, &mut letters.offsets).await?,
        false => Vec::new(),
    };
    let build = move || letters.build(&originals);
    let (batch, count, end) =
        shard.stores.shared(0).aside(shard.env(), BlockingQueue::Long, build).await?;
    let code = if leader == shard.options().me {
        append(shard, to, batch).await
    } else {
        let request = DeadLettersRequest { topic_id: to.topic, partition: index.0, batch: &batch };
        let frame = shard.partitions().peers.call(shard, leader, &request, 0, 2 * WRITE_MAX).await;
        let response = frame.and_then(|frame| frame.decode::<DeadLettersResponse>(0));
        response.map_err(|error| format!("broker {leader}: {error}"))?.error_code
    };
    if !code.is_none() {
        return Err(format!("{name}-{} answers {}", index.0, code.name()));
    }
    raise(&shard.metrics().share.dead_letters, count.into());
    Ok(end)
}

/// The batches from the start of `offsets` on. Narrows `offsets` to those that they cover.
async fn read_originals<E: NetEnv>(
    shard: &Shard<E>,
    share: &SharePartition<E>,
    offsets: &mut Range<u64>,
) -> Result<Vec<u8>, String> {
    let log_start = share.partition.log_start().value();
    if offsets.start < log_start {
        offsets.end = log_start;
        return Ok(Vec::new());
    }
    let from = (share.id, offsets.start);
    let reader = Reader { tenant: Tenant::BROKER, account: shard.0.budget.account(Tenant::BROKER) };
    let read = batches::read(shard, &reader, from, BYTES_MAX, Isolation::Uncommitted).await;
    let read = read.map_err(|code| format!("the record cannot be read: {}", code.name()))?;
    offsets.end = read.batches.last().ok_or("the record cannot be read yet")?.offsets.end;
    read.to_bytes().map_err(|error| format!("the record cannot be read: {error}"))
}

fn accepts_letters(topic: &Topic) -> bool {
    !is_internal(&topic.name)
        && topic
            .overrides
            .get(OPT_IN)
            .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The dead-letter topic of this name. Creates it if the broker's settings say so.
async fn destination<E: NetEnv>(shard: &Shard<E>, name: &str) -> Result<Arc<Topic>, String> {
    let config = &shard.options().broker.groups.share;
    if !name.starts_with(&config.dead_letter_prefix) {
        return Err(format!("{name} does not begin with {:?}", config.dead_letter_prefix));
    }
    if config.creates_dead_letter_topics && shard.image().topic(name).is_none() {
        let (partitions, replication_factor) = shard.options().auto_created_layout();
        let topics = vec![NewTopic {
            name: name.into(),
            partitions,
            replication_factor,
            assignments: Vec::new(),
            overrides: vec![(OPT_IN.into(), Some("true".into()))],
        }];
        let create = controller::Request::CreateTopics { topics, validate_only: false, by: None };
        if let Ok(controller::Reply::CreatedTopics(created)) =
            ask_controller(shard, create, WRITE_MAX.as_millis() as i32).await
            && let Some((_, Err(refusal))) = created.first()
            && refusal.why != RefusalKind::TopicExists
        {
            return Err(format!("{name} cannot be created: {refusal}"));
        }
    }
    let topic = shard.image().topic(name).cloned().ok_or(format!("{name} does not exist"))?;
    accepts_letters(&topic).then_some(topic).ok_or(format!("{name} lacks {OPT_IN}=true"))
}

/// Appends letters to a partition that this broker leads, and waits until they are committed.
pub(crate) async fn append<E: NetEnv>(
    shard: &Shard<E>,
    id: TopicPartition,
    batch: Vec<u8>,
) -> ErrorCode {
    let here = async move |shard: &Shard<E>| {
        let until = Some(shard.env().now().after(WRITE_MAX));
        match in_time(shard, until, append_here(shard, id, &batch)).await {
            Some(appended) => appended.err().unwrap_or(ErrorCode::None),
            None => ErrorCode::RequestTimedOut,
        }
    };
    shard.on_owner(id, here).await
}

async fn append_here<E: NetEnv>(
    shard: &Shard<E>,
    id: TopicPartition,
    bytes: &[u8],
) -> Result<(), ErrorCode> {
    let partition = partition::led(shard, id).await?;
    if !shard.image().topic_by_id(id.topic).is_some_and(|topic| accepts_letters(topic)) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    if !partition.log().may_keep_file() {
        partition.log().claim_file().await;
    }
    let rules = partition.log().config().rules(&shard.options().limits, shard.env().wall());
    // Letters are not compressed, so nothing may inflate.
    let checked =
        batch::check_within(bytes, &rules, &mut 0).map_err(|error| errors::of_batch(&error))?;
    let ticket =
        partition.append(&checked, Acks::All).map_err(|refused| errors::of_refused(&refused))?;
    ticket.done().await.map_err(|lost| errors::of_produce(&lost.into()))
}

/// The inputs of one batch of letters.
struct Letters {
    topic: Arc<str>,
    partition: i32,
    group: Arc<str>,
    due: Vec<DeadLetters>,
    /// Only letters for these offsets are built.
    offsets: Range<u64>,
    now: Timestamp,
    /// The destination's `max.message.bytes`.
    bytes_max: u32,
    decompressed_bytes_max: u64,
}

/// The key and the value of a record.
type Payload<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

impl Letters {
    /// The batch, its number of letters, and the offset behind the last. A letter has no key and value if its record
    /// is not among the `originals`, decompresses beyond the limit (KAFKA-20723), or would make it too large.
    fn build(&self, originals: &[u8]) -> Result<(Vec<u8>, u32, u64), String> {
        let due =
            self.due.iter().flat_map(|run| run.offsets.clone().map(move |offset| (offset, run)));
        let mut due = due
            .take_while(|(offset, _)| self.offsets.contains(offset))
            .take(LETTERS_MAX)
            .peekable();
        let (mut builder, mut scratch, mut end) =
            (BatchBuilder::new(self.bytes_max), Vec::new(), 0);
        // The last round is for the letters behind all originals.
        'full: for batch in batch::batches(originals).map_while(Result::ok).map(Some).chain([None])
        {
            let next = batch.map_or(u64::MAX, |it| it.next_offset().value());
            if due.peek().is_none_or(|(offset, _)| *offset >= next) {
                continue;
            }
            let records =
                batch.and_then(|it| it.records(&mut scratch, self.decompressed_bytes_max).ok());
            let mut records = records.into_iter().flatten().map_while(Result::ok).peekable();
            while let Some((offset, run)) = due.next_if(|(offset, _)| *offset < next) {
                while records.next_if(|record| record.offset.value() < offset).is_some() {}
                let record = records.next_if(|record| record.offset.value() == offset);
                let payload = record.map_or((None, None), |record| (record.key, record.value));
                let is_first = builder.record_count() == 0;
                let fits = self.push(&mut builder, offset, run, payload)
                    || is_first && self.push(&mut builder, offset, run, (None, None));
                if fits {
                    end = offset + 1;
                }
                if !fits || builder.size() >= BYTES_MAX {
                    break 'full;
                }
            }
        }
        match builder.record_count() {
            0 => Err("max.message.bytes of the dead-letter topic is too small".into()),
            count => Ok((builder.build().map_err(|error| error.to_string())?, count, end)),
        }
    }

    /// Adds a letter, if it fits. Its headers are Kafka's.
    fn push(
        &self,
        builder: &mut BatchBuilder,
        offset: u64,
        run: &DeadLetters,
        (key, value): Payload<'_>,
    ) -> bool {
        let message = match run.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::Undeliverable => "Offset delivery count exceeded the threshold.",
        };
        let numbers = [self.partition.to_string(), offset.to_string(), run.deliveries.to_string()];
        let headers = [
            ("__dlq.errors.topic", &*self.topic),
            ("__dlq.errors.partition", &numbers[0]),
            ("__dlq.errors.offset", &numbers[1]),
            ("__dlq.errors.group", &self.group),
            ("__dlq.errors.delivery.count", &numbers[2]),
            ("__dlq.errors.message", message),
        ];
        let headers = headers.map(|(name, text)| (name, Some(text.as_bytes())));
        builder.push(&NewRecord { timestamp: self.now, key, value, headers: &headers }).is_ok()
    }
}

#[test]
fn a_letter_does_without_a_payload_that_is_gone_too_large_or_a_bomb() {
    let original = |value_bytes, codec| {
        let mut builder = BatchBuilder::new(1 << 20).codec(codec);
        let value = vec![7; value_bytes];
        (0..2).for_each(|_| {
            builder.push(&NewRecord { value: Some(&value), ..Default::default() }).unwrap()
        });
        builder.build().unwrap()
    };
    let letters = Letters {
        topic: "jobs".into(),
        partition: 0,
        group: "g".into(),
        due: vec![DeadLetters { offsets: 1..3, deliveries: 2, cause: Cause::Rejected }],
        offsets: 1..u64::MAX,
        now: Timestamp(1),
        bytes_max: 4_000,
        decompressed_bytes_max: 1_000,
    };
    for (value_bytes, codec, first) in [
        (100, batch::Codec::Gzip, Some(100)),
        (900, batch::Codec::Gzip, None),
        (5_000, batch::Codec::None, None),
    ] {
        let (bytes, count, end) = letters.build(&original(value_bytes, codec)).unwrap();
        let mut scratch = Vec::new();
        let records = batch::Batch::first(&bytes).unwrap().records(&mut scratch, 0).unwrap();
        let values: Vec<_> = records.map(|record| record.unwrap().value.map(<[u8]>::len)).collect();
        assert_eq!((values, count, end), (vec![first, None], 2, 3));
    }
}
