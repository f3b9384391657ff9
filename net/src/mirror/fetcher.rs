//! The exchanges with one broker of the source: OffsetForLeaderEpoch, ListOffsets and Fetch, one at a time.
//!
//! Each request names the leader epoch that `locate` has found. So every election at the source ends in an error,
//! and the entry's log is compared with the new leader's before it takes another batch.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use engine::epochs::EpochEnd;
use engine::ids::{LeaderEpoch, Offset, TopicId};
use engine::time::Timestamp;
use futures_lite::future;
use replication::mirror::{Ask, Fetched};
use replication::partition::CopyError;
use wire::fetch::{FetchRequest, FetchResponse};
use wire::list_offsets::{EARLIEST, ListOffsetsRequest, ListOffsetsResponse};
use wire::offset_for_leader_epoch::{
    CONSUMER, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use wire::{Array, ErrorCode, Records, fetch, list_offsets, offset_for_leader_epoch as epochs};

use super::Source;
use super::connection::{Connection, Problem};
use super::entry::Entry;
use crate::env::NetEnv;

/// About the most bytes of one response. A shard holds one for each broker of the source.
const RESPONSE_BYTES_MAX: i64 = 4 << 20;
/// The least that a partition may return. Below a batch's size, only the first partition of a response gets one.
const PARTITION_BYTES_MIN: i64 = 1 << 20;
/// The least limit of a throttled link's response.
const THROTTLED_BYTES_MIN: i64 = 16 << 10;
/// How long the source waits for records.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The same while a partition is left out, and may soon be ready again.
const BUSY_WAIT: Duration = Duration::from_millis(5);
/// Each Fetch names all partitions. Once they have caught up, the next one waits so long for each, which bounds the cost
/// of a trickle of records to a few percent of a core.
const LINGER_EACH: Duration = Duration::from_micros(50);
/// The same for a Fetch as a whole.
const LINGER: Duration = Duration::from_millis(2);
/// The longest sleep before the throttle is read again.
const THROTTLE_STEP: Duration = Duration::from_millis(250);
/// The first version of Fetch that may return zstd, and the last that names topics.
const FETCH_BY_NAME: (i16, i16) = (10, 12);

/// Entries, each with its question.
type Asked<E, T> = Vec<(Rc<Entry<E>>, T)>;

struct Fetcher<E: NetEnv> {
    source: Rc<Source<E>>,
    broker: i32,
    connection: Connection<E>,
    /// The number of Fetch responses so far.
    responses: u64,
}

impl<E: NetEnv> Source<E> {
    /// Runs until the broker leads no entry any more, or the connection ends.
    pub(super) async fn fetch_from(self: Rc<Self>, broker: i32) {
        let fetching = async {
            let address = self.brokers.borrow().get(&broker).cloned();
            let address = address.ok_or("the partition has no leader at the source")?;
            let connection = self.connect(&address).await?;
            Fetcher { source: self.clone(), broker, connection, responses: 0 }.run().await
        };
        let ended: Result<(), Problem> = fetching.await;
        let entries = self.entries_of(broker);
        match ended {
            Ok(()) => entries.iter().for_each(|entry| entry.release()),
            Err(problem) => {
                tracing::debug!(link = self.name, %problem, "a connection to the source was lost");
                let now = self.shard.env().now();
                entries.iter().for_each(|entry| entry.back_off(problem.clone(), now));
            }
        }
        self.fetchers.borrow_mut().remove(&broker);
        self.publish(&entries);
        self.notify();
    }

    fn entries_of(&self, broker: i32) -> Vec<Rc<Entry<E>>> {
        self.select(|entry| entry.leader().is_some_and(|leader| leader.broker == broker))
    }
}

/// The leader epoch that a request names.
fn epoch_of<E: NetEnv>(entry: &Entry<E>) -> i32 {
    entry.leader().map_or(-1, |leader| leader.epoch.0)
}

/// Nests the entries under their topics, in their order. A topic may come more than once.
fn nest<'a, E: NetEnv, Q: Copy, P: 'a, T>(
    asked: &'a Asked<E, Q>,
    partition: impl Fn(&Entry<E>, Q) -> P,
    topic: impl Fn(&'a Entry<E>, Array<'a, P>) -> T,
) -> Array<'a, T> {
    let runs = asked.chunk_by(|one, next| one.0.id.topic == next.0.id.topic);
    let partitions =
        |run: &[(Rc<Entry<E>>, Q)]| run.iter().map(|it| partition(&it.0, it.1)).collect();
    runs.map(|run| topic(&run[0].0, partitions(run))).collect()
}

/// The entries that wait for their part of a response. Each takes one, whatever the source sends.
struct Waiting<'a, E: NetEnv> {
    topics: BTreeMap<&'a str, BTreeMap<i32, &'a Entry<E>>>,
}

impl<'a, E: NetEnv> Waiting<'a, E> {
    fn of<Q>(asked: &'a Asked<E, Q>) -> Self {
        let mut topics = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (entry, _) in asked {
            topics.entry(&*entry.topic).or_default().insert(entry.id.partition.0, &**entry);
        }
        Waiting { topics }
    }

    fn take(&mut self, topic: &str, partition: i32) -> Option<&'a Entry<E>> {
        self.topics.get_mut(topic)?.remove(&partition).filter(|entry| entry.is_active())
    }

    fn rest(self) -> impl Iterator<Item = &'a Entry<E>> {
        self.topics.into_values().flat_map(BTreeMap::into_values)
    }
}

impl<E: NetEnv> Fetcher<E> {
    async fn run(mut self) -> Result<(), Problem> {
        loop {
            self.obey_throttle().await;
            let mut entries = self.source.entries_of(self.broker);
            entries.iter().filter(|entry| !entry.is_active()).for_each(|entry| entry.release());
            entries.retain(|entry| entry.leader().is_some());
            if entries.is_empty() || self.connection.is_stale() {
                return Ok(());
            }
            let (mut unchecked, mut lost, mut ready) = (Vec::new(), Vec::new(), Vec::new());
            for entry in entries.iter().filter(|entry| !entry.mirroring.is_busy()) {
                match entry.mirroring.ask() {
                    Ask::Raise(epoch) => entry.raise_above(epoch),
                    Ask::EpochEnd(epoch) => unchecked.push((entry.clone(), epoch)),
                    Ask::Start => lost.push((entry.clone(), ())),
                    Ask::Records(from) => ready.push((entry.clone(), from)),
                }
            }
            if !unchecked.is_empty() {
                self.check_epochs(&unchecked).await?;
            }
            if !lost.is_empty() {
                self.find_starts(&lost).await?;
            }
            let mut pause = BUSY_WAIT;
            if !ready.is_empty() {
                let wait = if ready.len() < entries.len() { BUSY_WAIT } else { WAIT_MAX };
                ready.sort_by_key(|(entry, _)| entry.served.get());
                pause = self.fetch(&ready, wait).await?;
            }
            self.source.publish(&entries);
            if entries.iter().any(|entry| entry.leader().is_none()) {
                self.source.notify();
            }
            if !pause.is_zero() {
                self.source.sleep(pause).await;
            }
        }
    }

    fn spend(&self, bytes: usize) -> Duration {
        let Source { name, link, shard, .. } = &*self.source;
        self.source.shared().spend(name, bytes, link.borrow().throttle, shard.env().now())
    }

    async fn obey_throttle(&self) {
        while let pause = self.spend(0)
            && pause >= Duration::from_millis(1)
            && !self.source.is_over.get()
        {
            self.source.sleep(pause.min(THROTTLE_STEP)).await;
        }
    }

    fn on_error(&self, entry: &Entry<E>, code: ErrorCode) {
        let problem =
            format!("{} refuses to serve the partition ({code})", self.connection.address);
        entry.back_off(problem.into(), self.source.shard.env().now());
    }

    async fn check_epochs(&mut self, asked: &Asked<E, LeaderEpoch>) -> Result<(), Problem> {
        let partition = |entry: &Entry<E>, epoch: LeaderEpoch| epochs::RequestPartition {
            partition: entry.id.partition.0,
            current_leader_epoch: epoch_of(entry),
            leader_epoch: epoch.0,
        };
        let topics = nest(asked, partition, |it, partitions| epochs::RequestTopic {
            topic: &it.topic,
            partitions,
        });
        let request = OffsetForLeaderEpochRequest { replica_id: CONSUMER, topics };
        // Before version 3, only brokers may ask.
        let answer = self.connection.call(&request, (3, i16::MAX)).await?;
        let response: OffsetForLeaderEpochResponse<'_> = answer.decode()?;
        let mut waiting = Waiting::of(asked);
        for topic in &response.topics {
            for part in &topic.partitions {
                let Some(entry) = waiting.take(&topic.topic, part.partition) else { continue };
                let epoch = LeaderEpoch(part.leader_epoch);
                let end = Offset::from_wire(part.end_offset).map(|end| EpochEnd { epoch, end });
                if part.error_code != ErrorCode::None {
                    self.on_error(entry, part.error_code);
                } else if let Err(failure) = entry.mirroring.on_epoch_end(end) {
                    entry.on_failure(&failure);
                }
            }
        }
        waiting.rest().for_each(|entry| self.on_error(entry, ErrorCode::UnknownTopicOrPartition));
        Ok(())
    }

    async fn find_starts(&mut self, asked: &Asked<E, ()>) -> Result<(), Problem> {
        let partition = |entry: &Entry<E>, ()| list_offsets::RequestPartition {
            partition_index: entry.id.partition.0,
            current_leader_epoch: epoch_of(entry),
            timestamp: EARLIEST,
        };
        let topics = nest(asked, partition, |it, partitions| list_offsets::RequestTopic {
            name: &it.topic,
            partitions,
        });
        let request = ListOffsetsRequest {
            replica_id: CONSUMER,
            isolation_level: 0,
            topics,
            timeout_ms: 20_000,
        };
        // Version 4 has leader epochs.
        let answer = self.connection.call(&request, (4, i16::MAX)).await?;
        let response: ListOffsetsResponse<'_> = answer.decode()?;
        let mut waiting = Waiting::of(asked);
        for topic in &response.topics {
            for part in &topic.partitions {
                let Some(entry) = waiting.take(&topic.name, part.partition_index) else { continue };
                match (part.error_code, Offset::from_wire(part.offset)) {
                    (ErrorCode::None, Some(start)) => {
                        entry.mirroring.on_start(start).unwrap_or_else(|it| entry.on_failure(&it));
                    }
                    (ErrorCode::None, None) => self.on_error(entry, ErrorCode::OffsetNotAvailable),
                    (code, _) => self.on_error(entry, code),
                }
            }
        }
        waiting.rest().for_each(|entry| self.on_error(entry, ErrorCode::UnknownTopicOrPartition));
        Ok(())
    }

    fn fetch_request<'a>(&self, asked: &'a Asked<E, Offset>, wait: Duration) -> FetchRequest<'a> {
        let max_bytes = match self.source.link.borrow().throttle {
            0 => RESPONSE_BYTES_MAX,
            rate => (rate / 4).clamp(THROTTLED_BYTES_MIN, RESPONSE_BYTES_MAX),
        };
        let partition = |entry: &Entry<E>, from: Offset| fetch::RequestPartition {
            partition: entry.id.partition.0,
            current_leader_epoch: epoch_of(entry),
            fetch_offset: from.to_wire(),
            partition_max_bytes: (max_bytes / asked.len() as i64).max(PARTITION_BYTES_MIN) as i32,
            ..Default::default()
        };
        let topics = nest(asked, partition, |entry, partitions| fetch::RequestTopic {
            topic: &entry.topic,
            topic_id: entry.source,
            partitions,
        });
        FetchRequest {
            max_wait_ms: wait.as_millis() as i32,
            min_bytes: 1,
            max_bytes: max_bytes as i32,
            topics,
            ..Default::default()
        }
    }

    /// Returns the pause before the next Fetch.
    async fn fetch(
        &mut self,
        asked: &Asked<E, Offset>,
        wait: Duration,
    ) -> Result<Duration, Problem> {
        let env = self.source.shard.env().clone();
        let names = BTreeMap::from_iter(asked.iter().map(|(it, _)| (it.source, &*it.topic)));
        let has_ids = !names.contains_key(&TopicId::ZERO);
        let versions = if has_ids { (FETCH_BY_NAME.0, i16::MAX) } else { FETCH_BY_NAME };
        let (request, asked_at) = (self.fetch_request(asked, wait), env.wall());
        let answer = self.connection.call(&request, versions).await?;
        let response: FetchResponse<'_> = answer.decode()?;
        if response.error_code != ErrorCode::None {
            let (address, code) = (&self.connection.address, response.error_code);
            return Err(format!("{address} refuses to fetch ({code})").into());
        }
        self.responses += 1;
        let (mut waiting, mut pending) = (Waiting::of(asked), Vec::new());
        for topic in &response.topics {
            let by_id = names.get(&topic.topic_id).filter(|_| topic.topic.is_empty());
            let name = by_id.copied().unwrap_or(&topic.topic);
            for part in &topic.partitions {
                let Some(entry) = waiting.take(name, part.partition_index) else { continue };
                let Some(fetched) = self.read(entry, &part, asked_at) else { continue };
                let mut applying = Box::pin(self.apply(entry, fetched));
                if future::poll_once(applying.as_mut()).await.is_none() {
                    pending.push(applying);
                }
                env.maybe_yield().await;
            }
        }
        // Logs that wait for their device do so side by side.
        future::poll_fn(|cx| {
            pending.retain_mut(|applying| applying.as_mut().poll(cx).is_pending());
            if pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        for journal in self.source.shard.stores.journals().filter(|it| it.is_congested()) {
            journal.room().await;
        }
        let has_more = asked
            .iter()
            .any(|(entry, _)| entry.served.get() == self.responses && entry.is_behind());
        let linger =
            if has_more { Duration::ZERO } else { LINGER + LINGER_EACH * asked.len() as u32 };
        let throttled = Duration::from_millis(response.throttle_time_ms.clamp(0, 30_000) as u64);
        Ok(linger.min(WAIT_MAX).max(throttled))
    }

    fn read<'r>(
        &self,
        entry: &Entry<E>,
        part: &fetch::ResponsePartition<'r>,
        asked_at: Timestamp,
    ) -> Option<Fetched<'r>> {
        let offset = |wire| Offset::from_wire(wire).unwrap_or(Offset::ZERO);
        let bytes = match part.records {
            Some(Records::Here(bytes)) => bytes,
            _ => &[],
        };
        match part.outcome() {
            ErrorCode::None => {
                let (start, end) = (offset(part.log_start_offset), offset(part.high_watermark));
                return Some(Fetched { start, end, bytes, asked_at });
            }
            ErrorCode::OffsetOutOfRange => entry.mirroring.on_out_of_range(),
            code => self.on_error(entry, code),
        }
        None
    }

    async fn apply(&self, entry: &Entry<E>, fetched: Fetched<'_>) {
        let shard = &self.source.shard;
        match entry.mirroring.on_records(&fetched, None).await {
            Ok(0) => entry.on_fetched(&fetched, shard.env().now()),
            Ok(bytes) => {
                entry.served.set(self.responses);
                entry.on_fetched(&fetched, shard.env().now());
                self.spend(bytes);
                shard.partitions().producers.request();
            }
            Err(CopyError::Failed(failure)) => {
                entry.on_fetched(&fetched, shard.env().now());
                entry.on_failure(&failure);
            }
            Err(refused) => {
                shard.partitions().retain_soon();
                entry.back_off(refused.to_string().into(), shard.env().now());
            }
        }
    }
}
