//! Moves partitions between shards while they are in use. Shard 0 leads each step, and all its partitions share the stages:
//!
//! | stage | on | a partition passes when |
//! |---|---|---|
//! | prepare | its shard | it is in good order, has no long work, and most of its batches are flushed |
//! | hold scans | all shards | no client reads its files or its bucket; writes still go on |
//! | hold writes | all shards | no request that may change it is under way; new ones wait, in their order |
//! | rest | its shard | its acks=all batches are committed, and its machine and its windows have nothing under way |
//! | flush | its shard | its segments have all batches durably, and the journal has forgotten them |
//! | hold reads | all shards | no consumer and no follower uses it |
//! | hand over | both shards | nothing else has a handle of it |
//!
//! Each stage has a deadline. A partition that misses one stays where it is, and the others go on without it. A follower
//! stops only after the stage of rest: another broker's leader may be in that stage, and wait for it.
//!
//! No image is published during the last stage, so both shards know the same cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::ids::TopicPartition;
use engine::log::{Log, TransferMutant};
use engine::mutants::is_active;
use engine::time::Instant;

use crate::broker::concurrency::together;
use crate::broker::deadline::in_time;
use crate::broker::partitions::transfer::Detached;
use crate::broker::routes::{Transfer, Use};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::{on_role, transfer as machines};
use crate::mirror::transfer as mirrors;
use crate::share::transfer as windows;

/// The longest wait for the first flush, during which requests go on.
const PREPARE_MAX: Duration = Duration::from_secs(1);
/// The second flush gets so much more time for each partition.
const FLUSH_EACH: Duration = Duration::from_micros(250);
/// The pause between two looks at a condition.
const LOOK_PAUSE: Duration = Duration::from_micros(500);

/// The outcome for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Moved,
    /// It did not pass the first stage, so no request has waited for it.
    Unready,
    /// It has missed the deadline of this stage.
    Busy(&'static str),
}

/// All that lives with a partition, between two shards.
struct Packed {
    transfer: Transfer,
    partition: Detached,
    residents: Residents,
}

type Residents = (Option<machines::Packed>, Vec<windows::Packed>);

/// The transfers of a step that are still under way, and the fates of the others.
struct Step<'s, E: NetEnv> {
    shard: &'s Shard<E>,
    going: Vec<Transfer>,
    fates: Vec<(TopicPartition, Fate)>,
}

/// Tries each transfer once. `patience` bounds each stage in which requests wait.
pub(super) async fn run<E: NetEnv>(
    shard: &Shard<E>,
    transfers: &[Transfer],
    patience: Duration,
) -> Vec<(TopicPartition, Fate)> {
    let mut step = Step { shard, going: transfers.to_vec(), fates: Vec::new() };
    let after = |time| shard.env().now().after(time);
    step.on_sources(Fate::Unready, after(PREPARE_MAX), prepare).await;
    if step.going.is_empty() {
        return step.fates;
    }
    let begun = Arc::new(step.going.clone());
    if !is_active(TransferMutant::ScansHoldWrites) {
        step.hold(Use::Scan, after(patience)).await;
    }
    let until = after(patience);
    step.hold(Use::Write, until).await;
    step.on_sources(Fate::Busy("rest"), until, rest).await;
    let until = after(patience + FLUSH_EACH * step.going.len() as u32);
    step.on_sources(Fate::Busy("flush"), until, flush).await;
    let until = after(patience);
    step.hold(Use::Read, until).await;
    let _turn = shard.metadata.publishing.take().await;
    step.hand_over(until.max(after(patience / 4))).await;
    let moved = Arc::new(step.going.clone());
    let finish = async move |shard: &Shard<E>, ()| finish(shard, &begun, &moved);
    on_each(shard, (0..shard.count).map(|to| (to, ())), finish).await;
    step.fates.extend(step.going.iter().map(|it| (it.id, Fate::Moved)));
    step.fates
}

/// Runs `work` on some shards side by side, each with its own input.
async fn on_each<E: NetEnv, I: Send + 'static, T: Send + 'static>(
    shard: &Shard<E>,
    inputs: impl IntoIterator<Item = (usize, I)>,
    work: impl AsyncFnOnce(&Shard<E>, I) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let (mut own, mut calls) = (None, Vec::new());
    for (to, input) in inputs {
        let work = work.clone();
        match to == shard.index {
            true => own = Some(input),
            false => calls.push(shard.call(to, async move |shard| work(shard, input).await)),
        }
    }
    let mut answers = Vec::with_capacity(calls.len() + 1);
    if let Some(input) = own {
        answers.push(work(shard, input).await);
    }
    for call in calls {
        answers.push(call.answer().await);
    }
    answers
}

fn grouped<T>(
    items: impl IntoIterator<Item = T>,
    shard: impl Fn(&T) -> usize,
) -> BTreeMap<usize, Vec<T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    items.into_iter().for_each(|item| groups.entry(shard(&item)).or_default().push(item));
    groups
}

impl<E: NetEnv> Step<'_, E> {
    fn keep(&mut self, fate: Fate, goes_on: impl Fn(&TopicPartition) -> bool) {
        self.fates.extend(self.going.extract_if(.., |it| !goes_on(&it.id)).map(|it| (it.id, fate)));
    }

    /// Runs a stage on the shards that have the partitions. It returns those that pass, and the others meet `fate`.
    async fn on_sources(
        &mut self,
        fate: Fate,
        until: Instant,
        stage: impl AsyncFnOnce(&Shard<E>, Vec<TopicPartition>, Instant) -> Vec<TopicPartition>
        + Clone
        + Send
        + 'static,
    ) {
        let work = async move |shard: &Shard<E>, transfers: Vec<Transfer>| {
            stage(shard, transfers.iter().map(|it| it.id).collect(), until).await
        };
        let passed = on_each(self.shard, grouped(self.going.clone(), |it| it.from), work).await;
        let passed = BTreeSet::from_iter(passed.into_iter().flatten());
        self.keep(fate, |id| passed.contains(id));
    }

    /// Makes work up to the kind `last` wait on all shards, and lets that which has begun run out.
    async fn hold(&mut self, last: Use, until: Instant) {
        let held = Arc::new(BTreeSet::from_iter(self.going.iter().map(|it| it.id)));
        let hold = async move |shard: &Shard<E>, ()| {
            shard.routes.hold(last, held.clone());
            if shard.stores.working().any(|(_, store)| store.shared().journal().is_none()) {
                // It is still starting, or a directory has just failed.
                return BTreeSet::clone(&held);
            }
            wait_for(shard, until, || shard.routes.leased().is_empty()).await;
            shard.routes.leased()
        };
        let leased = on_each(self.shard, (0..self.shard.count).map(|to| (to, ())), hold).await;
        let stage = match last {
            Use::Scan => "hold scans",
            Use::Write => "hold writes",
            Use::Read => "hold reads",
        };
        self.keep(Fate::Busy(stage), |id| !leased.iter().any(|it| it.contains(id)));
    }

    async fn hand_over(&mut self, until: Instant) {
        let depart = async move |shard: &Shard<E>, transfers| depart(shard, transfers, until).await;
        let packed = on_each(self.shard, grouped(self.going.clone(), |it| it.from), depart).await;
        let left = BTreeSet::from_iter(packed.iter().flatten().map(|it| it.transfer.id));
        self.keep(Fate::Busy("hand over"), |id| left.contains(id));
        on_each(self.shard, grouped(packed.into_iter().flatten(), |it| it.transfer.to), arrive)
            .await;
    }
}

async fn pause<E: NetEnv>(shard: &Shard<E>) {
    shard.env().sleep_until(shard.env().now().after(LOOK_PAUSE)).await;
}

/// Leases end on any thread, and wake nobody.
async fn wait_for<E: NetEnv>(shard: &Shard<E>, until: Instant, is_met: impl Fn() -> bool) {
    while !is_met() && shard.env().now() < until {
        pause(shard).await;
    }
}

/// Flushes the logs of those that are open, and returns those that are not flushed in time.
async fn flush_logs<E: NetEnv>(
    shard: &Shard<E>,
    ids: &[TopicPartition],
    until: Instant,
    then: impl AsyncFn(&Log<E>),
) -> BTreeSet<TopicPartition> {
    let (logs, then) = (shard.partitions().logs(ids), &then);
    let each = logs.iter().zip(Log::flush_all(&logs)).map(async |(log, flushed)| {
        let done = async {
            flushed.await;
            then(log).await;
        };
        in_time(shard, Some(until), done).await.is_none().then(|| log.identity())
    });
    together(each.collect()).await.into_iter().flatten().collect()
}

async fn prepare<E: NetEnv>(
    shard: &Shard<E>,
    mut ids: Vec<TopicPartition>,
    until: Instant,
) -> Vec<TopicPartition> {
    let partitions = shard.partitions();
    // In this order, so that no work stops for a partition that other work keeps here.
    ids.retain(|&id| {
        partitions.may_leave(id)
            && machines::may_leave(shard, id)
            && windows::may_leave(shard, id)
            && partitions.wind_down(id)
            && mirrors::wind_down(shard, id)
    });
    let late = flush_logs(shard, &ids, until, async |_| ()).await;
    ids.retain(|id| !late.contains(id));
    ids
}

/// `leased` are the partitions with a lease from this shard.
fn is_at_rest<E: NetEnv>(
    shard: &Shard<E>,
    leased: &BTreeSet<TopicPartition>,
    id: TopicPartition,
) -> bool {
    !leased.contains(&id)
        && shard.opened(id).is_none_or(|partition| partition.has_kept_promises())
        && machines::is_at_rest(shard, id)
        && windows::is_at_rest(shard, id)
}

async fn rest<E: NetEnv>(
    shard: &Shard<E>,
    mut ids: Vec<TopicPartition>,
    until: Instant,
) -> Vec<TopicPartition> {
    let are_at_rest = || {
        let leased = shard.routes.leased();
        ids.iter().all(|id| is_at_rest(shard, &leased, *id))
    };
    wait_for(shard, until, are_at_rest).await;
    let leased = shard.routes.leased();
    ids.retain(|id| is_at_rest(shard, &leased, *id));
    ids
}

async fn flush<E: NetEnv>(
    shard: &Shard<E>,
    mut ids: Vec<TopicPartition>,
    until: Instant,
) -> Vec<TopicPartition> {
    ids.iter().filter_map(|id| shard.opened(*id)).for_each(|partition| partition.begin_leaving());
    flush_logs(shard, &ids, until, async |log| log.leave_journal().await).await;
    // One that was opened meanwhile has not begun to leave.
    ids.retain(|id| {
        shard.opened(*id).is_none_or(|it| it.is_leaving() && it.log().has_left_journal())
    });
    ids
}

/// Takes the partitions out that nothing else uses by `until`.
async fn depart<E: NetEnv>(
    shard: &Shard<E>,
    transfers: Vec<Transfer>,
    until: Instant,
) -> Vec<Packed> {
    let leased = shard.routes.leased();
    let resting = transfers.into_iter().filter(|it| is_at_rest(shard, &leased, it.id));
    let pack = |id| (machines::pack(shard, id), windows::pack(shard, id));
    let mut waiting = Vec::from_iter(resting.map(|transfer| (transfer, pack(transfer.id))));
    let mut packed = Vec::with_capacity(waiting.len());
    // The tasks of its residents need a turn to end.
    loop {
        for (transfer, residents) in std::mem::take(&mut waiting) {
            match shard.partitions().detach(transfer.id) {
                Some(partition) => {
                    shard.routes.assign([transfer]);
                    packed.push(Packed { transfer, partition, residents });
                }
                None => waiting.push((transfer, residents)),
            }
        }
        if waiting.is_empty() || shard.env().now() >= until {
            break;
        }
        pause(shard).await;
    }
    for (transfer, residents) in waiting {
        shard.partitions().keep(transfer.id);
        unpack(shard, transfer.id, residents);
    }
    packed
}

async fn arrive<E: NetEnv>(shard: &Shard<E>, all: Vec<Packed>) {
    for Packed { transfer, partition, residents } in all {
        shard.routes.assign([transfer]);
        shard.partitions().attach(transfer.id, partition);
        unpack(shard, transfer.id, residents);
    }
}

fn unpack<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, (machine, shares): Residents) {
    machine.into_iter().for_each(|machine| machines::unpack(shard, id, machine));
    shares.into_iter().for_each(|window| windows::unpack(shard, id, window));
}

/// Lets all requests go on, by the new routes of the partitions that have `moved`.
fn finish<E: NetEnv>(shard: &Shard<E>, begun: &[Transfer], moved: &[Transfer]) {
    shard.routes.assign(moved.iter().copied());
    shard.routes.release();
    let own = Vec::from_iter(begun.iter().filter(|it| [it.from, it.to].contains(&shard.index)));
    for &&Transfer { id, .. } in &own {
        shard.partitions().keep(id);
        // A machine that was due meanwhile has not begun.
        shard.opened(id).inspect(|partition| on_role(shard, id, partition));
        mirrors::resume(shard, id);
    }
    if !own.is_empty() {
        shard.fit();
    }
}
