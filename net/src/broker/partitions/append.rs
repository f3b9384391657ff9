//! The path of batches into this shard's logs: validated once, recompressed if the topic asks for
//! it, and appended.
//!
//! This usually takes one turn of the shard. A batch that takes longer, because it inflates to many
//! bytes or needs recompression, is validated on another thread. Later batches of the same
//! connection wait behind it, which keeps their order. Other connections do not wait.
//! If the broker closes the connection meanwhile, it drops that batch and all later ones.

use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::batch::{
    BatchError, Checked, Codec, Compression, Header, IN_TURN_BYTES_MAX, OwnedBatch, Rules,
    TimestampRule, check_keeping,
};
use engine::ids::{Offset, TopicPartition};
use engine::log::{AppendError, BlockingQueue};
use engine::prefetch::ROUND_ITEMS_MAX;
use engine::time::{Clock, Instant, Timestamp};
use futures_lite::future;
use replication::partition::{Guard, Refused};
use replication::{Acks, Partition, Ticket};
use smallvec::SmallVec;
use wire::produce::ProduceRequest;
use wire::{ErrorCode, Message};

use crate::broker::admission::queues::Work;
use crate::broker::admission::usage::Meter;
use crate::broker::context::ShardContext;
use crate::broker::deadline::in_time;
use crate::broker::partitions::retries::{self, Comparison};
use crate::broker::partitions::{Partitions, Unavailable, producers};
use crate::broker::routes::Lease;
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::metrics::Stage;
use crate::top::{Cause, Trace, Traffic};
use crate::transport::budget::{Account, Held};
use crate::transport::frame::Frame;

/// How many bytes the compressed batches of a request may inflate to per request byte, on top of
/// the limit for a single batch. Machine-written text reaches a tenth of this.
const INFLATED_PER_BYTE_MAX: u64 = 64;

/// Most bytes of records to recompress without waiting for larger batches: twice the producers'
/// default `max.request.size`.
const RECOMPRESSED_SOON_BYTES_MAX: u64 = 2 << 20;

/// A request offers other tasks a turn after this time, or after so many bytes. Each batch counts for some more.
const TURN_EVERY: Duration = Duration::from_micros(100);
const TURN_BYTES: usize = 64 << 10;
const BATCH_WEIGHT_BYTES: usize = 4 << 10;

/// First version that may carry zstd.
const ZSTD_VERSION_MIN: i16 = 7;
const NO_ZSTD: &str = "a produce request needs version 7 to carry zstd";

const TOO_MANY_PRODUCERS: &str =
    "the broker has reached its limit of idempotent producers (shard.producers.max)";
const TOO_MANY_PRODUCERS_HERE: &str =
    "the partition has reached its limit of idempotent producers (partition.producers.max)";
const TOO_INFLATED: &str =
    "the batch, or its request, decompresses to too many bytes (batch.decompressed.bytes.max)";
const ENDS_ELSEWHERE: &str = "the log does not end at the offset that the batch expects";
const TOO_FAR_AHEAD: &str =
    "the followers are too far behind for the free space of the leader's disk";

/// The outcome for one partition's batch.
pub type Outcome = Result<Done, Failure>;

/// A batch that is as durable as its acks ask.
#[derive(Clone, Copy, Debug)]
pub struct Done {
    /// Offset of its first record.
    pub base: i64,
    /// Stamped time, or -1.
    pub log_append_time: i64,
    /// First readable offset.
    pub log_start: i64,
}

/// Why a batch was not appended, or is not known to be durable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    /// The partition cannot be used.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The batch is invalid for a client to append.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The same, with a list of records that may be longer than the batch. It counts for the connection.
    #[error("{0}")]
    Records(BatchError, Arc<Held>),
    /// The partition refuses it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The device failed or was full after it was appended.
    #[error(transparent)]
    Lost(#[from] replication::partition::Lost),
    /// The batch was not durable in time. It may still become durable.
    #[error("the batch was not durable within the timeout")]
    TimedOut,
    /// Only its link writes to a mirror topic.
    #[error(
        "the topic is a read-only mirror of the link {0}; `ringbolt link promote` opens it for writing"
    )]
    Mirror(Arc<str>),
    /// The request is invalid for this batch.
    #[error("{1}")]
    Request(ErrorCode, &'static str),
}

/// Batches for partitions of one shard.
pub struct ProduceCall {
    /// The connection of the request: its shard, and its number on that shard.
    pub connection: (usize, u64),
    /// That connection's memory.
    pub account: Arc<Account>,
    /// Its client.
    pub tenant: Tenant,
    /// The client's `request_percentage`.
    pub time: Option<Meter>,
    /// The request that contains the batches.
    pub frame: Frame,
    /// Version of that request.
    pub version: i16,
    /// How many replicas must have them.
    pub acks: Acks,
    /// Whether each names the offset at which the log must end ([`wire::produce::ACKS_ALL_AT_OFFSET`]).
    pub is_conditional: bool,
    /// How long the replicas may take once they are appended. `None`: no limit.
    ///
    /// The wait for the append has no limit, as in Kafka. A request that was answered before it would
    /// leave its bytes behind, and make room for the next one.
    pub timeout: Option<Duration>,
    /// The batches, in request order.
    pub parts: Parts,
    /// Keeps their partitions on this shard until they are appended.
    pub(crate) _lease: Lease,
}

/// The batches of a request for one shard.
pub type Parts = SmallVec<Part, 1>;
type Tickets = SmallVec<Result<Ticket, Failure>, 1>;

/// One partition's record set.
pub struct Part {
    /// The partition.
    pub id: TopicPartition,
    /// Where in the frame its bytes are.
    pub range: Range<usize>,
    /// The right to begin a transaction with it.
    pub guard: Option<Guard>,
}

/// Opens partitions, so that their batches can be appended.
pub(crate) async fn open_all<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    ids: impl Iterator<Item = TopicPartition>,
    trace: &mut Trace,
) {
    for id in ids {
        if !partitions.is_open(id) {
            // The append finds the error again and reports it.
            let (cx, mut open) = (&partitions.cx, Box::pin(partitions.get(id)));
            let _ = cx.traced(trace, || cx.disk_of(id), open.as_mut()).await;
        }
    }
}

/// Batches that are being appended, in request order.
pub struct Appending {
    pub(crate) call: ProduceCall,
    /// How many bytes the rest of them may inflate to.
    inflatable: u64,
    /// Results of the batches handled so far.
    appended: Tickets,
    /// Why the next one cannot be appended in this turn.
    blocked: Option<Wait>,
}

/// The reason why an append has to wait. A batch waits for the first three in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    /// Too many bytes are uncommitted, and followers may soon change that. A producer without
    /// acknowledgements or idempotence is better slowed down than refused.
    Followers,
    /// Too many bytes wait for the device.
    Journal,
    /// Other logs hold all file descriptors.
    Descriptor,
    /// Its validation or recompression takes longer than a turn, or it may be a duplicate.
    Thread,
}

impl Wait {
    /// The first reason to wait that comes `after` this one. So a batch waits for each only once.
    fn next<E: NetEnv>(partition: &Partition<E>, after: Option<Wait>) -> Option<Wait> {
        let is_due = |reason| after < Some(reason);
        if is_due(Wait::Followers) && is_ahead_of_followers(partition) {
            Some(Wait::Followers)
        } else if is_due(Wait::Journal) && partition.log().congested_journal().is_some() {
            Some(Wait::Journal)
        } else if is_due(Wait::Descriptor) && !partition.log().may_keep_file() {
            Some(Wait::Descriptor)
        } else {
            None
        }
    }
}

/// Batches that were appended, or refused, on their owner.
pub struct Appended {
    pub(crate) tickets: Tickets,
    /// The batches of those tickets.
    parts: Parts,
}

impl Appending {
    /// None of them is appended yet.
    pub fn new<E: NetEnv>(cx: &ShardContext<E>, call: ProduceCall) -> Appending {
        let inflatable = cx.options().limits.decompressed_bytes_max
            + call.frame.len() as u64 * INFLATED_PER_BYTE_MAX;
        let appended = Tickets::with_capacity(call.parts.len());
        Appending { call, inflatable, appended, blocked: None }
    }

    fn push<E: NetEnv>(&mut self, cx: &ShardContext<E>, done: Result<Ticket, Failure>) {
        self.appended.push(done.map_err(|failure| match failure {
            Failure::Batch(BatchError::Records { count, mut named }) => {
                named.shrink_to_fit();
                let held = self.call.account.hold(size_of_val(&named[..]));
                Failure::Records(BatchError::Records { count, named }, held.into())
            }
            Failure::Batch(BatchError::Bomb { .. }) => {
                cx.hit(Limit::DecompressedBatch, self.call.tenant);
                Failure::Request(ErrorCode::MessageTooLarge, TOO_INFLATED)
            }
            failure => failure,
        }));
    }

    /// Appends batches up to the first that has to wait. Returns whether all are done.
    pub(crate) async fn begin<E: NetEnv>(&mut self, partitions: &Rc<Partitions<E>>) -> bool {
        let (mut loaded, mut worked, mut clocks) = (0, 0, Clocks::read(partitions.cx.env()));
        let mut turned = clocks.now;
        while let rest @ [part, ..] = &self.call.parts[self.appended.len()..] {
            if self.appended.len() >= loaded {
                partitions.prefetch(rest.iter().map(|it| (it.id, it.range.len())));
                loaded = self.appended.len() + ROUND_ITEMS_MAX;
            }
            let is_last = rest.len() == 1;
            worked += part.range.len() + BATCH_WEIGHT_BYTES;
            match try_append(partitions, &self.call, part, &mut self.inflatable, &mut clocks) {
                Ok(done) => self.push(&partitions.cx, done),
                Err(reason) => {
                    self.blocked = Some(reason);
                    return false;
                }
            }
            if !is_last && (worked >= TURN_BYTES || clocks.now.since(turned) >= TURN_EVERY) {
                partitions.cx.env().maybe_yield().await;
                (worked, clocks) = (0, Clocks::read(partitions.cx.env()));
                turned = clocks.now;
            }
        }
        true
    }

    /// Appends all that are left.
    pub(crate) async fn finish<E: NetEnv>(
        mut self,
        partitions: &Rc<Partitions<E>>,
        trace: &mut Trace,
    ) -> Appended {
        let mut until = None;
        while self.blocked.is_some() || !self.begin(partitions).await {
            let reason = self.blocked.take().expect("`begin` stops only with a reason");
            let part = &self.call.parts[self.appended.len()];
            let until =
                *until.get_or_insert_with(|| partitions.cx.env().now().after(AHEAD_WAIT_MAX));
            let done =
                append_after(reason, partitions, &self.call, part, &mut self.inflatable, until);
            let (cx, begun) = (&partitions.cx, partitions.cx.env().now());
            let mut done = Box::pin(future::or(dropped(cx.env(), &self.call.account), done));
            let cause = || match reason {
                Wait::Followers => holder_of(partitions, part.id, Offset::MAX),
                Wait::Journal | Wait::Descriptor => cx.disk_of(part.id),
                Wait::Thread => Cause::Handler,
            };
            let outcome = cx.traced(trace, cause, done.as_mut()).await;
            drop(done);
            trace.name(part.id, trace.at().since(begun));
            self.push(cx, outcome);
        }
        self.into_appended()
    }

    /// The batches, once all are appended. That ends their lease.
    pub(crate) fn into_appended(self) -> Appended {
        debug_assert_eq!(self.appended.len(), self.call.parts.len());
        Appended { tickets: self.appended, parts: self.call.parts }
    }
}

/// The follower or the disk for which the commit of a partition's records below `end` waits, or has waited.
fn holder_of<E: NetEnv>(partitions: &Partitions<E>, id: TopicPartition, end: Offset) -> Cause {
    let follower = partitions.opened(id).and_then(|it| it.last_follower_to_promise(end));
    follower.map_or_else(|| partitions.cx.disk_of(id), Cause::Follower)
}

/// How often a batch that waits checks whether its connection was closed. That may be on another shard.
const CLOSED_EVERY: Duration = Duration::from_millis(500);
const CLOSED: Failure = Failure::Request(ErrorCode::RequestTimedOut, "the connection was closed");

/// Gives a waiting batch up as soon as its connection is closed.
async fn dropped<E: NetEnv>(env: &E, account: &Account) -> Result<Ticket, Failure> {
    while !account.is_closed.load(Ordering::Relaxed) {
        env.sleep_until(env.now().after(CLOSED_EVERY)).await;
    }
    account.has_dropped.store(true, Ordering::Relaxed);
    Err(CLOSED)
}

/// Longest wait of a request for followers that are too far behind, and the pause between two looks
/// while the high watermark stands still.
const AHEAD_WAIT_MAX: Duration = Duration::from_secs(5);
const AHEAD_PAUSE: Duration = Duration::from_millis(100);

/// Whether a batch would be refused now, and followers may soon change that.
fn is_ahead_of_followers<E: NetEnv>(partition: &Partition<E>) -> bool {
    partition.is_too_far_ahead() && partition.admits(Acks::All).is_ok()
}

/// The time for consecutive batches. Reading a clock takes as long as some of their steps.
struct Clocks {
    /// The end of the last timed step.
    now: Instant,
    wall: Timestamp,
    /// How far this machine's clock is ahead of that.
    ahead_ms: i64,
}

impl Clocks {
    fn read(env: &impl NetEnv) -> Clocks {
        let (now, own) = (env.now(), env.own_wall());
        let wall =
            if let Clock::Agreed(agreed) = env.clock() { agreed.time(now, own) } else { own };
        Clocks { now, wall, ahead_ms: own.0.saturating_sub(wall.0) }
    }
}

/// The inputs for validating a batch.
struct Target<E: NetEnv> {
    partition: Partition<E>,
    rules: Rules,
    /// The target compression, if it differs from the batch's.
    how: Option<Compression>,
}

fn target<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    call: &ProduceCall,
    part: &Part,
    clocks: &Clocks,
) -> Result<Target<E>, Failure> {
    if call.account.has_dropped.load(Ordering::Relaxed) {
        return Err(CLOSED);
    }
    let partition = match partitions.opened(part.id) {
        Some(partition) => partition,
        None => return Err(partitions.why_not(part.id).into()),
    };
    let header = Header::peek(&call.frame[part.range.clone()]).ok();
    if partitions.cx.has_resigned(part.id) {
        partition.greet(header.and_then(Header::producer))?;
        return Err(Unavailable::NotLeader.into());
    }
    // Before the batch costs anything.
    partition.admits_from(header.and_then(Header::producer), call.acks)?;
    let codec = header.and_then(|header| header.attributes().codec());
    // Clients that speak Produce below version 7 cannot read zstd, so it is refused (KIP-110; Kafka's
    // `ProduceRequest.validateRecords`).
    if call.version < ZSTD_VERSION_MIN && codec == Some(Codec::Zstd) {
        return Err(Failure::Request(ErrorCode::UnsupportedCompressionType, NO_ZSTD));
    }
    let config = partition.log().config();
    let mut rules = config.rules(&partitions.cx.options().limits, clocks.wall);
    if !partitions.cx.knows_time() {
        // The clock of this machine may be the one that is wrong.
        (rules.timestamps.before_max_ms, rules.timestamps.after_max_ms) = (u64::MAX, u64::MAX);
    }
    // After a step of all clocks, the agreed time follows only with the next heartbeats.
    let TimestampRule { before_max_ms, after_max_ms, .. } = &mut rules.timestamps;
    let bound = if clocks.ahead_ms > 0 { after_max_ms } else { before_max_ms };
    *bound = bound.saturating_add(clocks.ahead_ms.unsigned_abs());
    let how = config.compression.filter(|how| Some(how.codec) != codec);
    Ok(Target { partition, rules, how })
}

/// Validates and appends a batch in this turn, or returns why it has to wait.
fn try_append<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    call: &ProduceCall,
    part: &Part,
    inflatable: &mut u64,
    clocks: &mut Clocks,
) -> Result<Result<Ticket, Failure>, Wait> {
    let target = match target(partitions, call, part, clocks) {
        Ok(target) => target,
        Err(failure) => return Ok(Err(failure)),
    };
    if Header::peek(&call.frame[part.range.clone()]).is_ok_and(|header| !header.may_fit_a_turn()) {
        return Err(Wait::Thread);
    }
    match Wait::next(&target.partition, None) {
        Some(reason) => Err(reason),
        None => {
            in_turn(partitions, call, part, target, inflatable, &mut clocks.now).ok_or(Wait::Thread)
        }
    }
}

/// Validates and appends a batch; `None` if that turns out to take longer than a turn. So does a duplicate, which is
/// compared with the stored batch.
fn in_turn<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    call: &ProduceCall,
    part: &Part,
    Target { partition, rules, how }: Target<E>,
    inflatable: &mut u64,
    now: &mut Instant,
) -> Option<Result<Ticket, Failure>> {
    let bytes = &call.frame[part.range.clone()];
    if how.is_some_and(|how| bytes.len() as u64 > how.in_turn_bytes_max()) {
        return None;
    }
    let most = how.map_or(IN_TURN_BYTES_MAX, Compression::in_turn_bytes_max).min(*inflatable);
    let (mut left, mut records) = (most, Vec::new());
    let checked = check_keeping(bytes, &rules, &mut left, how.map(|_| &mut records));
    let inflated = most - left;
    if matches!(checked, Err(BatchError::Bomb { .. })) && most < *inflatable {
        return None;
    }
    *inflatable -= inflated;
    partitions.work.on_inflated(part.id, inflated);
    let mut anew = Vec::new();
    let stored = checked.and_then(|checked| match how {
        Some(how) => checked.recompressed_from(&records, how, &rules, &mut anew),
        None => Ok(checked),
    });
    let stored = stored.map_err(Failure::from);
    let checked = partitions.cx.took(ProduceRequest::KEY, Stage::Check, *now);
    let ticket =
        stored.and_then(|stored| append(partitions, &partition, &stored, call, part, checked));
    *now = partitions.cx.took(ProduceRequest::KEY, Stage::Write, checked);
    match ticket {
        Ok(ticket) if ticket.appended.duplicate => None,
        ticket => Some(ticket),
    }
}

/// Appends a batch that had a `reason` to wait, however long that takes. It waits for followers at most `until` then.
async fn append_after<E: NetEnv>(
    reason: Wait,
    partitions: &Rc<Partitions<E>>,
    call: &ProduceCall,
    part: &Part,
    inflatable: &mut u64,
    until: Instant,
) -> Result<Ticket, Failure> {
    let target = || target(partitions, call, part, &Clocks::read(partitions.cx.env()));
    if reason != Wait::Thread {
        wait_for_room(&partitions.cx, call.tenant, &target()?.partition, until).await;
        if let Some(done) =
            in_turn(partitions, call, part, target()?, inflatable, &mut partitions.cx.env().now())
        {
            return done;
        }
    }
    let Target { partition, rules, how } = target()?;
    let sent = || Sent(call.frame.clone(), part.range.clone());
    let mut scan = Header::peek(&sent()).map_or(BlockingQueue::Look, BlockingQueue::to_scan);
    let (kept, inflated) = loop {
        let most = if scan == BlockingQueue::Look {
            BlockingQueue::LOOK_BYTES_MAX.min(*inflatable)
        } else {
            *inflatable
        };
        let (sent, mut left) = (sent(), most);
        let look = move || (OwnedBatch::check(sent, &rules, &mut left), most - left);
        match aside(partitions, scan, look).await {
            (Err(BatchError::Bomb { .. }), _) if most < *inflatable => scan = BlockingQueue::Long,
            looked => break looked,
        }
    };
    *inflatable -= inflated;
    partitions.work.on_inflated(part.id, inflated);
    let mut kept = kept?;
    let mut _copy = None;
    if let Some(how) = how {
        let bytes = inflated.max(part.range.len() as u64);
        let is_long = bytes > RECOMPRESSED_SOON_BYTES_MAX;
        let kind = if is_long { BlockingQueue::Long } else { BlockingQueue::Pack };
        // The copy may be much longer than the request, and no budget counts it. So few copies wait.
        wait_for_followers(partitions.cx.env(), &partition, until).await;
        _copy = Some(partitions.cx.queues.enter(call.tenant, Work::Copy(kind)).await);
        kept = aside(partitions, kind, move || kept.recompress(how, &rules)).await?;
    }
    wait_for_room(&partitions.cx, call.tenant, &partition, until).await;
    if partitions.cx.has_resigned(part.id) {
        partition.greet(kept.batch().producer())?;
        return Err(Unavailable::NotLeader.into());
    }
    let batch = kept.batch();
    let ticket = append(partitions, &partition, &batch, call, part, partitions.cx.env().now())?;
    if ticket.appended.duplicate {
        ensure_retry(partitions, &partition, &batch).await?;
    }
    Ok(ticket)
}

const NO_RETRY: &str = "another batch was stored with this producer id and sequence";

/// Refuses a batch that has the numbers of a stored one, and other records.
async fn ensure_retry<E: NetEnv>(
    partitions: &Partitions<E>,
    partition: &Partition<E>,
    batch: &Checked<'_>,
) -> Result<(), Failure> {
    let epoch = partition.epoch();
    let is_retry = match retries::compare(partition.log(), batch).await {
        Comparison::Decided(is_retry) => is_retry,
        Comparison::Open(pair) => {
            aside(partitions, pair.kind, move || pair.has_same_records()).await
        }
    };
    if is_retry {
        Ok(())
    } else if partition.is_leader() && partition.epoch() == epoch {
        Err(Failure::Request(ErrorCode::OutOfOrderSequenceNumber, NO_RETRY))
    } else {
        // The log may have been truncated before it was read.
        Err(Unavailable::NotLeader.into())
    }
}

/// Waits until the partition may keep a file open, behind few other claims.
pub(crate) async fn claim_file<E: NetEnv>(
    cx: &ShardContext<E>,
    tenant: Tenant,
    partition: &Partition<E>,
) {
    if !partition.log().may_keep_file() {
        let _place = cx.queues.enter(tenant, Work::Claim).await;
        partition.log().claim_file().await;
    }
}

/// Waits until the partition can take one batch. The caller must append it in the same turn.
async fn wait_for_room<E: NetEnv>(
    cx: &ShardContext<E>,
    tenant: Tenant,
    partition: &Partition<E>,
    until: Instant,
) {
    let mut waited = None;
    while let Some(reason) = Wait::next(partition, waited) {
        match reason {
            Wait::Followers => {
                cx.hit(Limit::Uncommitted, tenant);
                wait_for_followers(cx.env(), partition, until).await;
            }
            Wait::Journal => {
                let dir = cx.stores.place(partition.log().identity()).unwrap_or(0);
                let _place = cx.queues.enter(tenant, Work::Journal(dir)).await;
                if let Some(journal) = partition.log().congested_journal() {
                    journal.room().await;
                }
            }
            Wait::Descriptor => claim_file(cx, tenant, partition).await,
            Wait::Thread => unreachable!("only a batch's own bytes call for a thread"),
        }
        waited = Some(reason);
    }
}

async fn wait_for_followers<E: NetEnv>(env: &E, partition: &Partition<E>, until: Instant) {
    while is_ahead_of_followers(partition) && env.now() < until {
        let (watch, pause) = (partition.watch(), env.sleep_until(env.now().after(AHEAD_PAUSE)));
        let moved = async {
            if watch.reach(watch.value() + 1).await.is_err() {
                future::pending().await
            }
        };
        future::or(moved, pause).await;
    }
}

/// Runs work on another thread, in the turn of the calling task's tenant.
async fn aside<E: NetEnv, T: Send + 'static>(
    partitions: &Partitions<E>,
    kind: BlockingQueue,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let timed = || {
        let begun = E::processor_time();
        (work(), E::processor_time() - begun)
    };
    let (done, took) = partitions.cx.stores.shared(0).aside(partitions.cx.env(), kind, timed).await;
    partitions.work.aside.update(|before| before + took);
    done
}

/// A part of a request, on whichever thread.
struct Sent(Frame, Range<usize>);

impl Deref for Sent {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

fn append<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    partition: &Partition<E>,
    batch: &Checked<'_>,
    call: &ProduceCall,
    part: &Part,
    now: Instant,
) -> Result<Ticket, Failure> {
    if call.is_conditional && partition.is_leader() {
        let expected = Header::peek(&call.frame[part.range.clone()]).map(|it| it.leader_epoch().0);
        if expected.ok() != Some(partition.log().end().to_wire() as i32) {
            return Err(Failure::Request(ErrorCode::OffsetOutOfRange, ENDS_ELSEWHERE));
        }
    }
    // A successor would not have a record that only this broker has.
    let is_in_doubt = call.acks == Acks::Leader && partitions.cx.metadata.is_in_doubt.get();
    let acks =
        if is_in_doubt && partition.admits(Acks::All).is_ok() { Acks::All } else { call.acks };
    if batch.producer().is_some_and(|it| !producers::admit(partitions, partition, call.tenant, it))
    {
        return Err(Failure::Request(ErrorCode::PolicyViolation, TOO_MANY_PRODUCERS));
    }
    let ticket = match part.guard {
        Some(guard) => partition.append_verified(batch, acks, guard),
        None => partition.append(batch, acks),
    };
    let ticket =
        ticket.map_err(|refused| on_refused(partitions, partition, call.tenant, refused))?;
    partitions.cx.env().look_up_at(now.after(STOP_UNNOTICED_MAX));
    partitions.work.on_step(part.id, batch.bytes().len());
    if !ticket.appended.duplicate {
        let records_in = ticket.appended.end.value() - ticket.appended.base.value();
        let bytes_in = batch.bytes().len() as u64;
        partitions.count(part.id, Traffic { records_in, bytes_in, bytes_out: 0 }, now);
    }
    Ok(ticket)
}

/// Tells limits from faults of the disk. Older clients take KAFKA_STORAGE_ERROR as fatal.
fn on_refused<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    partition: &Partition<E>,
    tenant: Tenant,
    refused: Refused,
) -> Failure {
    match refused {
        Refused::Log(AppendError::NoSpace) => {
            partitions.retain_soon();
            if partition.is_too_far_ahead() {
                return Failure::Request(ErrorCode::NotEnoughReplicas, TOO_FAR_AHEAD);
            }
        }
        Refused::Log(AppendError::TooManyProducers) => {
            partitions.cx.hit(Limit::PartitionProducers, tenant);
            return Failure::Request(ErrorCode::PolicyViolation, TOO_MANY_PRODUCERS_HERE);
        }
        _ => {}
    }
    refused.into()
}

impl Appended {
    /// Waits until each batch is as durable as its acks ask, or for the deadline. `tell` gets the outcomes in their order.
    pub(crate) async fn done<E: NetEnv>(
        &self,
        partitions: &Partitions<E>,
        deadline: Option<Instant>,
        trace: &mut Trace,
        mut tell: impl FnMut(Outcome),
    ) {
        for (ticket, part) in self.tickets.iter().zip(&self.parts) {
            let waited = match ticket {
                Ok(ticket) if !ticket.is_done() => {
                    await_ticket(partitions, part.id, ticket, deadline, trace).await
                }
                _ => Ok(()),
            };
            tell(waited.and(ticket.as_ref().map_err(Failure::clone)).map(|ticket| Done {
                base: ticket.appended.base.to_wire(),
                log_append_time: ticket.appended.log_append_time.0,
                log_start: ticket.log_start.to_wire(),
            }));
        }
    }
}

/// If the broker itself is paused while a batch waits, a disk or a follower gets the blame for about this long at most.
const STOP_UNNOTICED_MAX: Duration = Duration::from_millis(40);

/// Waits for this broker's disk, and then for the last replica.
async fn await_ticket<E: NetEnv>(
    partitions: &Partitions<E>,
    id: TopicPartition,
    ticket: &Ticket,
    deadline: Option<Instant>,
    trace: &mut Trace,
) -> Result<(), Failure> {
    let (cx, begun, mut is_written) = (&partitions.cx, trace.at(), false);
    let mut stalled = cx.env().stalled(begun);
    let mut waited = |cause| {
        let (from, now) = (trace.at(), cx.env().now());
        let before = std::mem::replace(&mut stalled, cx.env().stalled(now));
        let to = trace.wait_in_steps(
            cause,
            stalled.saturating_sub(before),
            cx.env().busy_since(now),
            now,
        );
        if let Cause::Disk(_) = cause {
            cx.top.lateness.borrow_mut().on_wait(cause, from, to);
        }
    };
    let both = async {
        ticket.written().await;
        is_written = !ticket.is_done();
        if is_written {
            waited(cx.disk_of(id));
        }
        ticket.done().await
    };
    let done = in_time(cx, deadline, std::pin::pin!(both)).await;
    waited(match is_written {
        true => holder_of(partitions, id, ticket.appended.end),
        false => cx.disk_of(id),
    });
    trace.name(id, trace.at().since(begun));
    Ok(done.ok_or(Failure::TimedOut)??)
}

/// Whether a batch costs no more than its bytes on the wire: its partition is open, and no codec is involved.
/// Any other is appended by a task of its tenant, which a busy shard can delay.
pub(crate) fn is_plain<E: NetEnv>(
    partitions: &Rc<Partitions<E>>,
    call: &ProduceCall,
    part: &Part,
) -> bool {
    let header = Header::peek(&call.frame[part.range.clone()]);
    header.is_ok_and(|header| header.attributes().codec() == Some(Codec::None))
        && partitions.opened(part.id).is_some_and(|it| it.log().config().compression.is_none())
}
