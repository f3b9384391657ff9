//! Fetch returns batches. The request names partitions, or a session that remembers them. The
//! owning shards read those that have changed (`tail`), hot ones without waiting. The response is sent from
//! where the bytes are. With too little data, the request waits on its ready set until `max_wait_ms` is
//! over. Nothing polls.
//!
//! A consumer with a rack may read from a follower (`route`). Replication has a path of its own
//! ([`crate::replica`]), so a client that claims to be a replica is refused.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::TOPIC_NAME_BYTES_MAX;
use coordinator::image::Image;
use engine::env::Piece;
use engine::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use engine::log::Aborted;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use replication::Isolation;

use super::context::{Client, Policy, RequestContext};
use super::leaders::Leaders;
use crate::broker::deadline;
use crate::broker::errors;
use crate::broker::fetch_session::{Key, Plan, Reported, TopicKey, Want};
use crate::broker::partitions::Unavailable;
use crate::broker::queues::{Place, Work};
use crate::broker::read::{self, Fault, Found, ReadPart, ReadSpec, Reader};
use crate::broker::ready_set::{Urgency, Watcher};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::metrics::Stage;
use crate::transport::budget::{Account, Held, SMALL_BYTES};
use crate::wire::fetch::{
    AbortedTransaction, EpochEndOffset, FetchRequest, FetchResponse, ResponsePartition,
    ResponseTopic,
};
use crate::wire::{Encoded, ErrorCode, Message, Outgoing, Records, RequestHeader, encode_response};

mod route;
mod tail;

use route::Reach;
pub(crate) use tail::KeptTail;
use tail::{Reads, Tail, Targets, WATCH_BYTES};

/// First version whose response names the current leader (KIP-951).
const LEADERS_VERSION_MIN: i16 = 16;

/// A Fetch that has read too little reads it all again when more arrives. It pauses this long per
/// MiB first, so that a client that wants very much at once does not keep the shard reading.
const LOOK_PAUSE_PER_MIB: Duration = Duration::from_millis(10);

/// The memory of a Fetch for each of its partitions, in bytes.
const PARTITION_BYTES: usize = size_of::<((Key, Want), Part)>();

/// A Fetch in progress.
pub struct Fetch {
    tenant: Tenant,
    /// The request's header, without the client id.
    header: RequestHeader<'static>,
    max_wait: Duration,
    min_bytes: usize,
    bytes_max: usize,
    isolation: Isolation,
    reach: Reach,
    plan: Result<Plan, (ErrorCode, String)>,
    /// For each partition of the plan, whether the client may read it. Empty without an authorizer.
    allowed: Vec<Result<(), ErrorCode>>,
    /// The offset of the image that `allowed` goes by.
    allowed_at: Offset,
}

/// One read of the partitions that have changed.
struct Round {
    reads: Reads,
    /// The bytes that it was allowed.
    room: usize,
    /// Their memory, until the connection's task has the result.
    held: Held,
}

/// The partitions of another shard that have ended a wait, and its read of them.
type Relayed = (Vec<TopicPartition>, Option<Round>);

/// One partition's outcome.
struct Part {
    high_watermark: i64,
    last_stable: i64,
    log_start: i64,
    error: ErrorCode,
    diverging: Option<(LeaderEpoch, Offset)>,
    preferred: Option<BrokerId>,
    pieces: Vec<Piece>,
    bytes: usize,
    aborted: Vec<Aborted>,
    _held: Option<Held>,
}

/// Brings the request's session to this shard, if any shard has it. The client may have created the
/// session over a connection of another shard.
async fn find_session<E: NetEnv>(shard: &Shard<E>, id: i32, tenant: Tenant) {
    if id == 0 || shard.0.sessions.borrow().has(id) {
        return;
    }
    for call in shard.call_others(move |shard| shard.0.sessions.borrow_mut().take_own(id, tenant)) {
        if let Some(session) = call.answer().await {
            shard.0.sessions.borrow_mut().put(id, session);
        }
    }
}

/// Takes a Fetch in: applies it to its session, and authorizes all partitions of that session.
/// `takes` says whether the connection may hold so many bytes more.
pub async fn start<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &FetchRequest<'_>,
    takes: impl Fn(usize) -> bool,
) -> Fetch {
    let allowed_at = context.policy.image.borrow().offset();
    let tenant = context.tenant();
    find_session(shard, request.session_id, tenant).await;
    // A request of a few bytes copies its whole session. Without memory, the client must name all anew.
    if !takes(shard.0.sessions.borrow().partitions(request.session_id) * PARTITION_BYTES) {
        shard.0.sessions.borrow_mut().take_own(request.session_id, tenant);
    }
    let (mut plan, mut allowed) = (plan(shard, request, context), Vec::new());
    if let Ok(plan) = &mut plan
        && context.has_authorizer()
    {
        allowed = authorize(context, &shard.image(), plan);
        // A session would let a client without rights hold memory. It falls back to full fetches.
        if allowed.iter().any(Result::is_err) {
            shard.0.sessions.borrow_mut().take(std::mem::take(&mut plan.session));
        }
    }
    let bytes_max = shard.options().broker.fetch_bytes_max.min(context.quotas().fetch_bytes_max());
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0).min(bytes_max);
    let RequestContext { api, version, correlation_id, .. } = context;
    Fetch {
        tenant,
        header: RequestHeader { api, version, correlation_id, client_id: None },
        max_wait: deadline::patience(request.max_wait_ms),
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(bytes_max),
        bytes_max,
        isolation: read::isolation(request.isolation_level),
        reach: Reach::of(request),
        allowed,
        allowed_at,
        plan,
    }
}

fn authorize(
    context: RequestContext<'_>,
    image: &Image,
    plan: &Plan,
) -> Vec<Result<(), ErrorCode>> {
    let of_topic = |key: &TopicKey| {
        let name = match key {
            TopicKey::Name(name) => name,
            TopicKey::Id(id) => &image.topic_by_id(*id).ok_or(ErrorCode::UnknownTopicId)?.name,
        };
        context.authorize(Operation::Read, Resource::Topic(name))
    };
    let topics = plan.wants.chunk_by(|(one, _), (next, _)| one.0 == next.0);
    topics.flat_map(|wants| std::iter::repeat_n(of_topic(&wants[0].0.0), wants.len())).collect()
}

fn plan<E: NetEnv>(
    shard: &Shard<E>,
    request: &FetchRequest<'_>,
    context: RequestContext<'_>,
) -> Result<Plan, (ErrorCode, String)> {
    if request.replica_id >= 0 || request.replica_state.replica_id >= 0 {
        let why = "only a follower's stream may name a replica";
        return Err((ErrorCode::ClusterAuthorizationFailed, why.into()));
    }
    let forgotten = request.forgotten_topics.iter().map(|topic| topic.topic.len());
    let longest = request.topics.iter().map(|topic| topic.topic.len()).chain(forgotten).max();
    if longest > Some(TOPIC_NAME_BYTES_MAX) {
        return Err((ErrorCode::InvalidTopic, "a topic name is too long".into()));
    }
    // Names of existing topics are shared, not copied.
    let image = shard.image();
    let key = |name: &str, id| match context.version {
        13.. => TopicKey::Id(id),
        _ => TopicKey::Name(match image.topic(name) {
            Some(topic) => topic.name.clone(),
            None => Arc::from(name),
        }),
    };
    let epoch = |epoch: i32| (epoch >= 0).then_some(LeaderEpoch(epoch));
    let mut wants = Vec::new();
    for topic in request.topics.iter() {
        let topic_key = key(topic.topic, topic.topic_id);
        wants.extend(topic.partitions.iter().map(|partition| {
            let want = Want {
                offset: partition.fetch_offset,
                bytes_max: partition.partition_max_bytes,
                leader_epoch: epoch(partition.current_leader_epoch),
                last_fetched_epoch: epoch(partition.last_fetched_epoch),
            };
            ((topic_key.clone(), partition.partition), want)
        }));
    }
    let forgotten = request.forgotten_topics.iter().flat_map(|topic| {
        let topic_key = key(topic.topic, topic.topic_id);
        let each = topic.partitions.iter().map(move |index| (topic_key.clone(), index));
        each.collect::<Vec<_>>()
    });
    let (now, random) = (shard.env().now(), shard.env().random());
    let session = (request.session_id, request.session_epoch);
    let mut sessions = shard.0.sessions.borrow_mut();
    sessions
        .plan((context.tenant(), now), session, wants, forgotten, random)
        .map_err(|error| (errors::of_fetch_session(&error), error.to_string()))
}

impl Fetch {
    /// About how many bytes it takes while it waits.
    pub fn size(&self) -> usize {
        self.partitions() * PARTITION_BYTES
    }

    /// How many partitions it reads, with those of its session.
    pub fn partitions(&self) -> usize {
        self.plan.as_ref().map_or(0, |plan| plan.wants.len())
    }

    /// Shortens its wait for records to `most`.
    pub fn limit_wait(&mut self, most: Duration) {
        self.max_wait = self.max_wait.min(most);
    }

    /// Reads, waits if there is too little data, and responds. `account` counts the connection's
    /// memory. `left` is raised to 1 when the client stops waiting.
    pub async fn finish<E: NetEnv>(
        self,
        shard: &Shard<E>,
        client: &Client,
        (account, left): (&Arc<Account>, &Watch),
    ) -> Outgoing {
        self.serve(shard, client, account, left, &KeptTail::default()).await
    }

    /// Like [`Fetch::finish`], and skips the partitions that have not changed since the connection's last Fetch.
    pub(crate) async fn serve<E: NetEnv>(
        mut self,
        shard: &Shard<E>,
        client: &Client,
        account: &Arc<Account>,
        left: &Watch,
        kept: &KeptTail<E>,
    ) -> Outgoing {
        let plan = match std::mem::replace(&mut self.plan, Err((ErrorCode::None, String::new()))) {
            Ok(plan) => plan,
            Err((code, why)) => {
                tracing::debug!(why, "fetch refused");
                return self.refused(code).into();
            }
        };
        let deadline = shard.env().now().after(self.max_wait);
        let mut tail = kept.take().unwrap_or_else(|| Tail::new(shard, self.isolation));
        let reader = Reader { tenant: self.tenant, account: account.clone() };
        let mut watch_memory = account.hold(0);
        let mut resolved: Option<Arc<Targets>> = None;
        // Positions to read even if the ready set does not name them.
        let mut due = Vec::new();
        let mut relayed: Option<Round> = None;
        loop {
            let mut begun = shard.env().now();
            let round = match relayed.take().filter(|_| tail.is_current(self.isolation, begun)) {
                Some(round) => round,
                None => {
                    let (room, _place) = self.room(shard, account).await;
                    let held = account.hold(room);
                    begun = shard.env().now();
                    if !tail.is_current(self.isolation, begun) {
                        tail = Tail::new(shard, self.isolation);
                        resolved = None;
                    }
                    let targets = resolved.get_or_insert_with(|| {
                        let targets = self.resolve(shard, client, &plan);
                        watch_memory.resize(targets.readable() * WATCH_BYTES);
                        due = tail.unseen(&targets);
                        Arc::new(targets)
                    });
                    Round { reads: tail.read(targets, &reader, due, room).await, room, held }
                }
            };
            let Round { mut reads, room, held } = round;
            drop(held);
            let targets = resolved.as_ref().expect("the first round has resolved them");
            tail.on_read(targets, &reads);
            let bytes = keep_within(&mut reads, room);
            let now = shard.took(FetchRequest::KEY, Stage::Read, begun);
            let over = now >= deadline || left.value() > 0 || shard.0.phase.stopping.value() > 0;
            if over || self.is_enough(targets, &reads, room) {
                let parts = all_parts(shard, &tail, targets, reads);
                kept.put(tail);
                return self.encode(shard, &client.listener.name, &plan, parts);
            }
            // Free the data while waiting. It is read again, hot, together with the new data.
            let has_records =
                |(at, part): &(usize, ReadPart)| targets.spec(*at).from < part.end(self.isolation);
            due = reads.into_iter().filter(has_records).map(|(at, _)| at).collect();
            let read = self.relayed_read(targets, due.is_empty().then(|| reader.clone()));
            let over = sleep_unless_left(shard, deadline, left);
            if let Some((ready, round)) = tail.ready_set.wait(Urgency::Urgent, over, read).await {
                tail.on_changed(&ready);
                due = targets.positions(&ready, due);
                relayed = round;
            }
            let pause = LOOK_PAUSE_PER_MIB * (bytes >> 20) as u32;
            if !pause.is_zero() {
                sleep_unless_left(shard, shard.env().now().after(pause).min(deadline), left).await;
            }
            shard.took(FetchRequest::KEY, Stage::Parked, now);
        }
    }

    /// The read for another shard to run when its partitions end the wait. Without a `reader`, or while memory is
    /// short, that shard only names them.
    fn relayed_read<E: NetEnv>(
        &self,
        targets: &Arc<Targets>,
        reader: Option<Reader>,
    ) -> impl AsyncFnOnce(&Shard<E>, &Arc<Watcher<E>>, Vec<TopicPartition>) -> Relayed + Send + use<E>
    {
        let bytes_max = self.bytes_max;
        let targets = targets.clone();
        async move |shard: &Shard<E>, watcher: &Arc<Watcher<E>>, ready: Vec<TopicPartition>| {
            let room = reader.as_ref().map_or(0, |it| it.account.fetch_bytes_max());
            let Some(reader) = reader.filter(|_| room > SMALL_BYTES) else {
                return (ready, None);
            };
            let room = room.min(bytes_max);
            let mut held = reader.account.hold(room);
            let positions = targets.positions(&ready, Vec::new());
            let reads = targets.read(shard, watcher, &reader, positions, room).await;
            held.resize(room.min(reads.iter().map(|(_, part)| part.bytes()).sum()));
            (ready, Some(Round { reads, room, held }))
        }
    }

    /// Whether these reads, of at most `room` bytes, end the wait.
    fn is_enough(&self, targets: &Targets, reads: &Reads, room: usize) -> bool {
        if targets.specs.is_empty() || targets.readable() < targets.specs.len() {
            return true;
        }
        let mut total = 0;
        for (at, part) in reads {
            let Ok(Found { bytes, next, diverging: None, preferred: None, .. }) = part.read else {
                return true;
            };
            // A read that stops short of the end counts as a full one: waiting would not make it longer.
            // Kafka's `DelayedFetch` likewise counts what is there, up to each partition's limit.
            total += match next.is_some_and(|next| next < part.end(self.isolation)) {
                true => bytes.max(self.bytes_max.min(targets.spec(*at).bytes_max)),
                false => bytes,
            };
        }
        // When memory is short, the client may never get as much as it waits for. Batches are
        // whole, so they rarely fill the reserved memory exactly.
        total >= self.min_bytes || (room < self.bytes_max && total >= room / 2)
    }

    /// Checks the client's rights again if the metadata has changed. A client decides how long its Fetch
    /// waits behind others, and must not read what is written after it has lost its rights.
    fn authorize_again<E: NetEnv>(&mut self, shard: &Shard<E>, client: &Client, plan: &Plan) {
        if self.allowed.is_empty() || self.allowed_at == shard.image().offset() {
            return;
        }
        let (image, now) = (shard.image(), shard.env().now());
        let policy = Policy::of(shard);
        let context = RequestContext::new(&self.header, client, &policy, now);
        (self.allowed, self.allowed_at) = (authorize(context, &image, plan), image.offset());
    }

    /// The bytes to read: as many as the client wants, or fewer while memory is short. Only a few reads at a
    /// time get the minimum for which the budget has no room.
    async fn room<E: NetEnv>(&self, shard: &Shard<E>, account: &Account) -> (usize, Option<Place>) {
        let mut place = None;
        if account.left() < SMALL_BYTES {
            shard.hit(Limit::RequestMemory, self.tenant);
            place = Some(Box::pin(shard.0.queues.enter(self.tenant, Work::Read)).await);
        }
        (self.bytes_max.min(account.fetch_bytes_max()), place)
    }

    /// Finds and authorizes the partitions in the present image.
    fn resolve<E: NetEnv>(&mut self, shard: &Shard<E>, client: &Client, plan: &Plan) -> Targets {
        self.authorize_again(shard, client, plan);
        let image = shard.image();
        let find = |(at, (key, want)): (usize, &(Key, Want))| {
            self.allowed.get(at).copied().transpose()?;
            find(&image, shard, &client.listener.name, key, want, self)
        };
        Targets::new(plan.wants.iter().enumerate().map(find).collect())
    }

    fn refused(&self, error_code: ErrorCode) -> Encoded {
        let response = FetchResponse { error_code, ..Default::default() };
        encode_response(&response, self.header.version, self.header.correlation_id)
    }

    fn encode<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        listener: &str,
        plan: &Plan,
        parts: Vec<Part>,
    ) -> Outgoing {
        let image = shard.image();
        let mut leaders = Leaders::new(&image, listener);
        let mut topics: Vec<ResponseTopic<'_>> = Vec::new();
        let mut partitions: Vec<ResponsePartition<'_>> = Vec::new();
        let mut records: Vec<Vec<Piece>> = Vec::new();
        let mut current: Option<&TopicKey> = None;
        for ((key, _), part) in plan.wants.iter().zip(parts) {
            let seen = Reported { high_watermark: part.high_watermark, log_start: part.log_start };
            let news = shard.0.sessions.borrow_mut().is_news(plan.session, key, seen);
            let silent =
                part.bytes == 0 && part.error == ErrorCode::None && part.diverging.is_none();
            if plan.incremental && silent && !news && part.preferred.is_none() {
                continue;
            }
            if current.is_some_and(|current| *current != key.0) {
                topics.push(topic_of(current, std::mem::take(&mut partitions)));
            }
            current = Some(&key.0);
            let mut response = part.response(key.1, records.len() as u32, self.isolation);
            if self.header.version >= LEADERS_VERSION_MIN {
                response.current_leader = leaders.of(part.error, id_of(&image, key));
            }
            partitions.push(response);
            records.push(part.pieces);
        }
        if !partitions.is_empty() {
            topics.push(topic_of(current, partitions));
        }
        let response = FetchResponse {
            session_id: plan.session,
            topics: topics.into(),
            node_endpoints: leaders.endpoints().into(),
            ..Default::default()
        };
        encode_response(&response, self.header.version, self.header.correlation_id)
            .with_records(records)
    }
}

fn topic_of<'a>(key: Option<&'a TopicKey>, parts: Vec<ResponsePartition<'a>>) -> ResponseTopic<'a> {
    let mut topic = ResponseTopic { partitions: parts.into(), ..Default::default() };
    match key {
        Some(TopicKey::Name(name)) => topic.topic = Cow::Borrowed(name),
        Some(TopicKey::Id(id)) => topic.topic_id = *id,
        None => {}
    }
    topic
}

fn id_of(image: &Image, key: &Key) -> Option<TopicPartition> {
    let topic = match &key.0 {
        TopicKey::Name(name) => image.topic(name)?.id,
        TopicKey::Id(id) => *id,
    };
    Some(TopicPartition { topic, partition: PartitionIndex(key.1) })
}

/// Where a wanted partition is, or why it cannot be read.
fn find<E: NetEnv>(
    image: &Image,
    shard: &Shard<E>,
    listener: &str,
    key: &Key,
    want: &Want,
    fetch: &Fetch,
) -> Result<ReadSpec, ErrorCode> {
    let topic = match &key.0 {
        TopicKey::Name(name) => image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)?,
        TopicKey::Id(id) => image.topic_by_id(*id).ok_or(ErrorCode::UnknownTopicId)?,
    };
    let index = PartitionIndex(key.1);
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let route = fetch.reach.route(image, shard.options(), listener, index, partition);
    let route = route.ok_or_else(|| errors::of_unavailable(&Unavailable::NotLeader))?;
    Ok(ReadSpec {
        id: TopicPartition { topic: topic.id, partition: index },
        from: Offset::from_wire(want.offset).ok_or(ErrorCode::OffsetOutOfRange)?,
        bytes_max: usize::try_from(want.bytes_max).unwrap_or(0),
        leader_epoch: want.leader_epoch,
        last_fetched_epoch: want.last_fetched_epoch,
        isolation: fetch.isolation,
        route,
    })
}

/// Each shard gives at least one batch, so together they may exceed the limit. Keeps data in request order and
/// leaves the excess for the next request. The first batches always fit. Returns the bytes that are kept.
fn keep_within(reads: &mut Reads, bytes_max: usize) -> usize {
    let mut total = 0;
    for found in reads.iter_mut().filter_map(|(_, part)| part.read.as_mut().ok()) {
        if total > 0 && total + found.bytes > bytes_max {
            found.pieces.clear();
            (found.bytes, found.next) = (0, None);
        }
        total += found.bytes;
    }
    total
}

/// The outcome of each partition of the request. Counts the batches as sent.
fn all_parts<E: NetEnv>(
    shard: &Shard<E>,
    tail: &Tail<E>,
    targets: &Targets,
    reads: Reads,
) -> Vec<Part> {
    for (at, part) in reads.iter().filter(|(_, part)| part.bytes() > 0) {
        let topic = targets.spec(*at).id.topic;
        shard.0.traffic.borrow_mut().entry(topic).or_default().bytes_out += part.bytes() as u64;
    }
    let mut reads = reads.into_iter().peekable();
    let parts = targets.specs.iter().enumerate().map(|(at, spec)| {
        match (spec, reads.next_if(|(read_at, _)| *read_at == at)) {
            (_, Some((_, part))) => Part::found(part),
            (Ok(spec), None) => Part::found(tail.idle(spec.id)),
            (Err(error), None) => Part::failed(*error),
        }
    });
    parts.collect()
}

async fn sleep_unless_left<E: NetEnv>(shard: &Shard<E>, until: Instant, left: &Watch) {
    future::or(async { _ = left.reach(1).await }, shard.env().sleep_until(until)).await;
}

impl Part {
    fn failed(error: ErrorCode) -> Part {
        Part {
            high_watermark: -1,
            last_stable: -1,
            log_start: -1,
            error,
            diverging: None,
            preferred: None,
            pieces: Vec::new(),
            bytes: 0,
            aborted: Vec::new(),
            _held: None,
        }
    }

    fn found(part: ReadPart) -> Part {
        match part.read {
            Ok(Found { pieces, bytes, diverging, aborted, held, preferred, .. }) => Part {
                high_watermark: part.high_watermark.to_wire(),
                last_stable: part.last_stable.to_wire(),
                log_start: part.log_start.to_wire(),
                error: ErrorCode::None,
                diverging,
                preferred,
                pieces,
                bytes,
                aborted,
                _held: held,
            },
            Err(fault) => {
                if let Fault::Read(error) = &fault
                    && !matches!(error, engine::log::ReadError::OutOfRange { .. })
                {
                    tracing::error!(%error, "a partition could not be read");
                }
                Part::failed(errors::of_fetch(&fault))
            }
        }
    }

    fn response<'a>(&self, index: i32, slot: u32, isolation: Isolation) -> ResponsePartition<'a> {
        let aborted = self.aborted.iter().map(|one| AbortedTransaction {
            producer_id: one.producer.0,
            first_offset: one.first.to_wire(),
        });
        let diverging = self
            .diverging
            .map(|(epoch, end)| EpochEndOffset { epoch: epoch.0, end_offset: end.to_wire() });
        ResponsePartition {
            partition_index: index,
            error_code: self.error,
            high_watermark: self.high_watermark,
            last_stable_offset: self.last_stable,
            log_start_offset: self.log_start,
            diverging_epoch: diverging.unwrap_or_default(),
            preferred_read_replica: self.preferred.map_or(-1, |id| id.0),
            aborted_transactions: (isolation == Isolation::Committed).then(|| aborted.collect()),
            records: Some(match self.bytes {
                0 => Records::Here(&[]),
                len => Records::Elsewhere { slot, len },
            }),
            ..Default::default()
        }
    }
}
