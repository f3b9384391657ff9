//! A member's side of the windows: it acquires records, waits for them, and acknowledges them, on any shard.
//!
//! A fetch visits the shards one after the other, and each takes from what is left of its limits. If none has
//! anything, it waits on all at once. A wait acquires nothing, so it can be abandoned.

use std::rc::Rc;
use std::time::Duration;

use coordinator::group::share::window::{
    Acknowledgements, Acquired, Demand, Refusal, Rules, Window,
};
use engine::env::{Piece, Queue};
use engine::ids::{Offset, TopicPartition};
use engine::time::Instant;
use engine::wait;
use futures_lite::FutureExt;
use futures_lite::future::{self, BoxedLocal};
use wire::ErrorCode;

use super::partition::{self, SharePartition, isolation};
use super::{Failure, batches};
use crate::broker::admission::share_session::MemberKey;
use crate::broker::concurrency::together;
use crate::broker::deadline::in_time;
use crate::broker::partitions::read::Reader;
use crate::broker::routes::Use;
use crate::broker::shard::Shard;
use crate::broker::shard::calls::Awaited;
use crate::env::NetEnv;
use crate::transport::budget::Held;

/// How long an acknowledgement waits for its save: Kafka's `share.coordinator.write.timeout.ms`. It may still take
/// effect afterwards.
const CONFIRM_MAX: Duration = Duration::from_secs(5);
/// The pause after a read that gave nothing, because memory is short or the partition changes its role.
const STALL_PAUSE: Duration = Duration::from_millis(20);

/// A member's wish for records.
#[derive(Clone)]
pub(crate) struct FetchParams {
    pub member: MemberKey,
    pub reader: Reader,
    /// How many records it may still get.
    pub records: u64,
    /// See [`Demand::is_strict`].
    pub is_strict: bool,
    /// How many bytes it may still get. Its first batch may have more.
    pub bytes: usize,
    /// A partition with fewer bytes is not worth a response yet.
    pub bytes_min: usize,
    /// Whether it has got nothing yet.
    pub is_first: bool,
}

/// A partition of a share session.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    pub id: TopicPartition,
    /// Whether this request has added it. Its offsets may have been reset since the window's last save.
    pub is_new: bool,
}

/// The records that a member has acquired in one partition.
pub(crate) struct Lent {
    pub ranges: Vec<Acquired>,
    /// The batches that hold them.
    pub pieces: Vec<Piece>,
    pub bytes: usize,
    _held: Held,
}

/// The partitions that have given records or an error.
pub(crate) type Fetched = Vec<(TopicPartition, Result<Lent, ErrorCode>)>;

/// Acquires records, beginning with the first of the partitions, and waits for them `until` then. After a wait it
/// goes on only if the client `may_go_on`.
pub(crate) async fn fetch<E: NetEnv>(
    shard: &Shard<E>,
    mut wish: FetchParams,
    partitions: Vec<Wanted>,
    until: Instant,
    may_go_on: impl Fn() -> bool,
) -> Fetched {
    let (mut by_shard, mut routed) = (by_owner(shard, partitions), shard.routes.version());
    loop {
        let ids = by_shard.iter().flat_map(|(_, all)| all).map(|it| it.id);
        let lease = shard.routes.lease(Use::Write, ids).await;
        if std::mem::replace(&mut routed, shard.routes.version()) != routed {
            by_shard = by_owner(shard, by_shard.into_iter().flat_map(|(_, all)| all));
        }
        let is_last = shard.env().now() >= until || shard.phase.stopping.value() > 0;
        wish.bytes_min = if is_last { 0 } else { wish.bytes_min };
        let mut fetched = Vec::new();
        for (owner, partitions) in &mut by_shard {
            if wish.records == 0 && !partitions.iter().any(|it| it.is_new) {
                continue;
            }
            let some;
            (wish, some) = if *owner == shard.index {
                acquire_here(shard, wish, partitions).await
            } else {
                let (partitions, lease) = (partitions.clone(), lease.clone());
                let there = async move |shard: &Shard<E>| {
                    let _lease = lease;
                    acquire_here(shard, wish, &partitions).await
                };
                shard.park(*owner, there).answer().await
            };
            fetched.extend(some);
            partitions.iter_mut().for_each(|it| it.is_new = false);
        }
        if is_last || !fetched.is_empty() || by_shard.is_empty() || wish.records == 0 {
            return fetched;
        }
        // A window that moves ends the wait.
        drop(lease);
        in_time(shard, Some(until), wait_anywhere(shard, &wish, &by_shard)).await;
        if !may_go_on() {
            return fetched;
        }
    }
}

fn by_owner<E: NetEnv>(
    shard: &Shard<E>,
    partitions: impl IntoIterator<Item = Wanted>,
) -> Vec<(usize, Vec<Wanted>)> {
    let mut by_shard: Vec<(usize, Vec<Wanted>)> = Vec::new();
    for wanted in partitions {
        let owner = shard.owner(wanted.id);
        match by_shard.iter_mut().find(|(known, _)| *known == owner) {
            Some((_, all)) => all.push(wanted),
            None => by_shard.push((owner, vec![wanted])),
        }
    }
    by_shard
}

/// Acquires from partitions of this shard. Returns the rest of the wish, too.
async fn acquire_here<E: NetEnv>(
    shard: &Shard<E>,
    mut wish: FetchParams,
    partitions: &[Wanted],
) -> (FetchParams, Fetched) {
    let mut fetched = Vec::new();
    for &Wanted { id, is_new } in partitions {
        if wish.records == 0 && !is_new {
            continue;
        }
        let lent = match partition::find_or_open(shard, &wish.member.group, id).await {
            Ok(share) if is_new => Ok(share.change(shard, Window::revalidate).and(None)),
            Ok(share) => acquire(shard, &share, &mut wish).await,
            Err(code) => Err(code),
        };
        fetched.extend(lent.transpose().map(|lent| (id, lent)));
        shard.env().maybe_yield().await;
    }
    (wish, fetched)
}

impl<E: NetEnv> SharePartition<E> {
    /// The offset to read from, and how many records that may give at most, if it is worth the read.
    fn readable(&self, wish: &FetchParams, rules: &Rules) -> Option<(u64, u64)> {
        let (from, limit) =
            self.view(|window| Some((window.next_offset(rules)?, window.limit(rules))))??;
        let bound = self.partition.bound(isolation(rules)).value();
        let (present, wanted) =
            (bound.checked_sub(from)?, wish.records.min(limit.saturating_sub(from)).max(1));
        let is_enough = match self.density.get().record_bytes {
            0 => true,
            bytes => present >= wanted || present as usize * bytes >= wish.bytes_min,
        };
        (present > 0 && is_enough).then_some((from, wanted))
    }

    /// Waits until it is [readable](SharePartition::readable), or has ended.
    async fn wait(&self, shard: &Shard<E>, wish: &FetchParams) {
        // A member that wants many bytes must not keep others from the first few.
        let _turn = if wish.bytes_min <= 1 { Some(self.waiters.take().await) } else { None };
        while self.is_live() {
            let rules = self.group.settings(shard).rules;
            let mut watches = vec![(self.changes.clone(), self.changes.value() + 1)];
            if let Some((from, _)) = self.readable(wish, &rules) {
                let (from, log_start) = (Offset::new(from), self.partition.log_start());
                let is_remote = (log_start..self.partition.log().start()).contains(&from);
                let download =
                    is_remote.then(|| shard.partitions().archive().pending(self.id, from));
                let Some(download) = download.flatten() else { return };
                watches.push(download);
            }
            let growth = self.partition.watch_for(isolation(&rules));
            if growth.is_closed() {
                return shard.env().sleep_until(shard.env().now().after(STALL_PAUSE)).await;
            }
            // The journal may linger over batches that came while nobody watched.
            if self.partition.log().end() > self.partition.high_watermark() {
                self.partition.log().hurry();
            }
            let seen = growth.value().max(self.partition.bound(isolation(&rules)).value());
            watches.push((growth, seen + 1));
            wait::any(&watches).await;
        }
    }
}

async fn acquire<E: NetEnv>(
    shard: &Shard<E>,
    share: &Rc<SharePartition<E>>,
    wish: &mut FetchParams,
) -> Result<Option<Lent>, ErrorCode> {
    let (env, rules) = (shard.env(), share.group.settings(shard).rules);
    let log_start = share.partition.log_start().value();
    if share.view(Window::start).is_some_and(|start| start < log_start) {
        share.change(shard, |window| window.on_log_start(log_start));
    }
    if share.readable(wish, &rules).is_none() {
        return Ok(None);
    }
    let _turn = share.reads.take().await;
    let Some((from, records)) = share.readable(wish, &rules) else { return Ok(None) };
    let room = wish.reader.account.fetch_bytes_max();
    let bytes_max = share.density.get().bytes_for(records).min(wish.bytes).min(room);
    let mut held = wish.reader.account.hold(bytes_max);
    let read =
        match batches::read(shard, &wish.reader, (share.id, from), bytes_max, isolation(&rules))
            .await
        {
            // Retention has just removed the offset. The next round finds the new start.
            Err(ErrorCode::OffsetOutOfRange) if from < share.partition.log_start().value() => {
                return Ok(None);
            }
            read => read?,
        };
    let Some(density) = read.density() else {
        if !read.found.is_pending {
            env.sleep_until(env.now().after(STALL_PAUSE)).await;
        }
        return Ok(None);
    };
    share.density.set(density);
    if !wish.is_first && read.found.bytes > wish.bytes {
        wish.records = 0;
        return Ok(None);
    }
    let FetchParams { records, is_strict, is_first, .. } = *wish;
    let demand = Demand { member: &wish.member.member, records, is_strict, is_first };
    let acquire =
        |window: &mut Window| window.acquire(demand, from, &read.batches, &rules, env.now());
    let Some(acquisition) = share.change(shard, acquire).filter(|it| !it.ranges.is_empty()) else {
        return Ok(None);
    };
    let pieces = read.select(&acquisition.ranges);
    let bytes = pieces.iter().map(Piece::size).sum();
    held.resize(read.found.bytes);
    (wish.bytes, wish.is_first) = (wish.bytes.saturating_sub(bytes), false);
    let is_full = acquisition.is_isolated || wish.bytes == 0;
    wish.records = if is_full { 0 } else { records.saturating_sub(acquisition.records()) };
    Ok(Some(Lent { ranges: acquisition.ranges, pieces, bytes, _held: held }))
}

/// Waits for the first of the futures. It keeps no other alive.
async fn first_of(mut all: Vec<std::pin::Pin<Box<dyn Future<Output = ()> + '_>>>) {
    future::poll_fn(|context| match all.iter_mut().any(|one| one.poll(context).is_ready()) {
        true => std::task::Poll::Ready(()),
        false => std::task::Poll::Pending,
    })
    .await;
}

async fn wait_anywhere<E: NetEnv>(
    shard: &Shard<E>,
    wish: &FetchParams,
    by_shard: &[(usize, Vec<Wanted>)],
) {
    let waits = by_shard.iter().map(|(owner, partitions)| {
        if *owner == shard.index {
            return wait_here(shard, wish, partitions).boxed_local();
        }
        let (wish, partitions) = (wish.clone(), partitions.clone());
        let there = async move |shard: &Shard<E>| wait_here(shard, &wish, &partitions).await;
        let parked: BoxedLocal<()> = shard.park(*owner, there).answer().boxed_local();
        parked
    });
    let stopping = async { _ = shard.phase.stopping.reach(1).await };
    future::or(first_of(waits.collect()), stopping).await;
}

async fn wait_here<E: NetEnv>(shard: &Shard<E>, wish: &FetchParams, partitions: &[Wanted]) {
    let shares = partitions.iter().map(|it| partition::find(shard, &wish.member.group, it.id));
    // One has ended since the last round. The next round opens it again, or has its error.
    let Some(shares) = shares.collect::<Option<Vec<_>>>() else { return };
    first_of(shares.iter().map(|share| share.wait(shard, wish).boxed_local()).collect()).await;
}

/// A member's answers about one partition.
pub(crate) struct Answers {
    pub member: MemberKey,
    pub id: TopicPartition,
    pub acknowledgements: Acknowledgements,
}

/// Applies answers at once, and waits until they are committed. The results are in the same order.
pub(crate) async fn acknowledge<E: NetEnv>(
    shard: &Shard<E>,
    all: Vec<Answers>,
) -> Vec<Result<(), Failure>> {
    shard.scatter(all, |answers| answers.id, acknowledge_here).await
}

async fn acknowledge_here<E: NetEnv>(
    shard: &Shard<E>,
    all: Vec<Answers>,
) -> Vec<Result<(), Failure>> {
    let applied: Vec<_> = all.iter().map(|answers| apply(shard, answers)).collect();
    let until = Some(shard.env().now().after(CONFIRM_MAX));
    let mut results = Vec::with_capacity(applied.len());
    for one in applied {
        results.push(match one {
            Ok((share, version)) => match in_time(shard, until, share.confirmed.reach(version))
                .await
            {
                Some(confirmed) => confirmed.map_err(|_| (ErrorCode::NotLeaderOrFollower, None)),
                None => Err((ErrorCode::CoordinatorNotAvailable, None)),
            },
            Err(failure) => Err(failure),
        });
    }
    results
}

fn apply<E: NetEnv>(
    shard: &Shard<E>,
    answers: &Answers,
) -> Result<(Rc<SharePartition<E>>, u64), Failure> {
    let Answers { member: MemberKey { group, member }, id, acknowledgements } = answers;
    let no_window = || match shard.opened(*id).is_some_and(|partition| partition.is_leader()) {
        true => refused(Refusal::InvalidRecordState("The partition's locks have ended.")),
        false => (ErrorCode::NotLeaderOrFollower, None),
    };
    let share = partition::find(shard, group, *id).ok_or_else(no_window)?;
    let (rules, now) = (share.group.settings(shard).rules, shard.env().now());
    let applied =
        share.change(shard, |window| window.acknowledge(member, acknowledgements, &rules, now));
    let version = applied.ok_or_else(no_window)?.map_err(refused)?;
    Ok((share, version))
}

/// The error of refused acknowledgements.
pub(crate) fn refused(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::InvalidRequest(_) => ErrorCode::InvalidRequest,
        Refusal::InvalidRecordState(_) => ErrorCode::InvalidRecordState,
    };
    (code, Some(refusal.to_string()))
}

/// Takes back all records of a member whose session has ended, also in partitions that have left the session.
pub(crate) fn release_all<E: NetEnv>(shard: &Shard<E>, member: &MemberKey) {
    let MemberKey { group, member } = member.clone();
    let release = move |shard: &Shard<E>| {
        for share in partition::of_group(shard, &group) {
            let rules = share.group.settings(shard).rules;
            share.change(shard, |window| window.release_all(&member, &rules));
        }
    };
    let everywhere = move |shard: &Shard<E>| {
        release(shard);
        shard.call_others(release.clone())
    };
    let (stillness, calls) = (shard.routes.stillness(), everywhere(shard));
    if shard.routes.is_fixed() {
        return;
    }
    let shard = shard.clone();
    shard.env().clone().spawn(Queue::Request, async move {
        let answered = async |calls: Vec<Awaited<E, ()>>| {
            together(calls.into_iter().map(Awaited::answer).collect()).await
        };
        answered(calls).await;
        // A window may have been between two shards.
        if stillness.is_none() || stillness != shard.routes.stillness() {
            shard.routes.while_still(async || answered(everywhere(&shard)).await).await;
        }
    });
}
