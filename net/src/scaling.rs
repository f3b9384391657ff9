//! Keeps as few shards active as the load needs. A shard that is woken for a single batch pays for the wake-up, for a
//! message each way and for a write of its own journal, so light work is cheapest on one core.
//!
//! The first *width* shards are active, and the others are parked. Shard 0 runs the loop in this file:
//!
//! * `sample` measures the active shards, four times a second.
//! * The pure `policy` chooses the width, and keeps heavy partitions apart.
//! * `transfer` moves each partition that is not where that `layout` wants it.
//!
//! Connections follow their partitions by themselves (`server::affinity`). Nothing is stored, and other brokers know
//! nothing of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::placement::Mode;
use coordinator::cluster::names::is_internal;
use coordinator::image::Image;
use coordinator::image::delta::Delta;
use engine::ids::{TopicId, TopicPartition};
use engine::time::Instant;
use futures_lite::future;

use crate::broker::routes::Transfer;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

mod layout;
mod policy;
pub(crate) mod sample;
mod transfer;

use layout::Layout;
use policy::{Policy, Step};
use transfer::Fate;

/// The time between two samples.
const TICK: Duration = Duration::from_millis(250);
/// Most partitions that move in one step. Their requests wait until all of them are flushed.
const STEP_LEN_MAX: usize = 512;
/// How long the requests for a partition wait at each stage of its first attempt. That doubles so many times.
const PATIENCE: Duration = Duration::from_millis(80);
const DOUBLINGS_MAX: u32 = 4;
/// The pause after a failed attempt doubles from one tick up to this.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause for a partition that is not ready for an attempt. To look at it costs its clients nothing.
const UNREADY_PAUSE: Duration = Duration::from_millis(500);

/// A partition that is not where the layout wants it.
#[derive(Clone, Copy, Default)]
struct Misplaced {
    failures: u32,
    due: Instant,
}

struct Scaler<E: NetEnv> {
    shard: Shard<E>,
    layout: Layout,
    misplaced: BTreeMap<TopicPartition, Misplaced>,
    /// The image whose replicas it has compared with the layout.
    seen: Arc<Image>,
}

/// Runs on shard 0 until it stops.
pub(crate) async fn run<E: NetEnv>(shard: Shard<E>) {
    let (env, added) = (shard.env(), &shard.metadata.added);
    let is_random = shard.options().broker.placement.mode_for(shard.count) == Mode::Random;
    let replicas = || shard.image().cluster().usage().replicas_of(shard.options().me);
    let mut policy = Policy::new(shard.count, replicas(), env.now());
    let mut scaler = Scaler {
        shard: shard.clone(),
        layout: Layout::default(),
        misplaced: BTreeMap::new(),
        seen: shard.image(),
    };
    let mut step = Some(Step::Arrange(policy.layout().clone()));
    let mut next = env.now();
    // The other shards keep their logs open for as long as this one has a pass.
    while let Some(pass) = shard.phase.gate.enter() {
        let is_stepping = step.is_some();
        match step.take() {
            Some(Step::Arrange(layout)) => scaler.arrange(layout).await,
            Some(Step::Shed { from, to }) => sample::shed(&shard, from, to),
            None => {}
        }
        let seen = added.value();
        scaler.find_added();
        if scaler.move_due().await || is_stepping {
            // The next sample must show the new layout alone.
            sample::take(&shard).await;
            next = env.now().after(TICK);
        }
        drop(pass);
        let early = future::or(added.reach(seen + 1), shard.phase.stopping.reach(1));
        future::or(async { _ = early.await }, env.sleep_until(next)).await;
        if shard.phase.stopping.value() == 0 && env.now() >= next {
            let loads = sample::take(&shard).await;
            step = match is_random {
                true => scaler.draw().map(Step::Arrange),
                false => policy.on_sample(env.now(), &loads, replicas()),
            };
            next = env.now().after(TICK);
        }
    }
}

impl<E: NetEnv> Scaler<E> {
    async fn arrange(&mut self, layout: Layout) {
        let (width, before) = (layout.width, self.shard.routes.width());
        if width != before {
            tracing::info!(before, "{width} of {} shards are active", self.shard.count);
        }
        let resize = move |shard: &Shard<E>| {
            shard.routes.set_width(width);
            shard.fit();
        };
        resize(&self.shard);
        for call in if width == before { Vec::new() } else { self.shard.call_others(resize) } {
            call.answer().await;
        }
        let scaling = &self.shard.options().metrics.scaling;
        scaling.active.store(width, Ordering::Relaxed);
        scaling.budget_bytes.store(self.shard.0.budget.bytes_max(), Ordering::Relaxed);
        (width..before).for_each(|parked| scaling.set_load(parked, 0.0));
        self.layout = layout;
        self.find_misplaced();
    }

    fn replicas(&self) -> Vec<TopicPartition> {
        let (image, me) = (self.shard.image(), self.shard.options().me);
        let mut all = Vec::new();
        for topic in image.topics() {
            let own = topic.partitions().filter(|(_, known)| known.replicas.contains(&me));
            all.extend(own.map(|(partition, _)| TopicPartition { topic: topic.id, partition }));
        }
        all
    }

    fn find_misplaced(&mut self) {
        let (wanted, before) = (self.layout.owners(), std::mem::take(&mut self.misplaced));
        let all = self.replicas().into_iter().filter(|id| self.shard.owner(*id) != wanted(*id));
        let misplaced = all.map(|id| (id, before.get(&id).copied().unwrap_or_default())).collect();
        drop(wanted);
        (self.misplaced, self.seen) = (misplaced, self.shard.image());
    }

    /// Adds the misplaced ones among the replicas that have changed. Its cost does not grow with the others.
    fn find_added(&mut self) {
        let before = std::mem::replace(&mut self.seen, self.shard.image());
        if Arc::ptr_eq(&before, &self.seen) {
            return;
        }
        let (delta, wanted) = (Delta::between(&before, &self.seen), self.layout.owners());
        for change in delta.replica_changes(self.shard.options().me) {
            if change.after.is_some() && self.shard.owner(change.id) != wanted(change.id) {
                self.misplaced.entry(change.id).or_default();
            }
        }
    }

    /// Tries each partition whose pause is over. Returns whether any has moved.
    async fn move_due(&mut self) -> bool {
        let (shard, now, mut has_moved) = (self.shard.clone(), self.shard.env().now(), false);
        for ((failures, _), transfers) in self.due(now) {
            for step in
                transfers.chunks(STEP_LEN_MAX).take_while(|_| shard.phase.stopping.value() == 0)
            {
                let patience = PATIENCE * (1 << failures.min(DOUBLINGS_MAX));
                for (id, fate) in Box::pin(transfer::run(&shard, step, patience)).await {
                    has_moved |= fate == Fate::Moved;
                    self.on_fate(id, fate);
                }
            }
        }
        has_moved
    }

    /// The transfers that can share a step: by their failures, so that a busy partition delays no other twice, and by
    /// their internal topic, because the work on other partitions waits for those.
    fn due(&mut self, now: Instant) -> BTreeMap<(u32, Option<TopicId>), Vec<Transfer>> {
        let mut steps = BTreeMap::<_, Vec<_>>::new();
        if self.misplaced.is_empty() {
            return steps;
        }
        let (image, me, wanted) =
            (self.shard.image(), self.shard.options().me, self.layout.owners());
        self.misplaced.retain(|id, _| {
            image.partition(id.topic, id.partition).is_some_and(|it| it.replicas.contains(&me))
        });
        for (&id, misplaced) in self.misplaced.iter().filter(|(_, it)| it.due <= now) {
            let internal = image.topic_by_id(id.topic).filter(|it| is_internal(&it.name));
            let transfer = Transfer { id, from: self.shard.owner(id), to: wanted(id) };
            steps.entry((misplaced.failures, internal.map(|it| it.id))).or_default().push(transfer);
        }
        steps
    }

    fn on_fate(&mut self, id: TopicPartition, fate: Fate) {
        let (scaling, now) = (&self.shard.options().metrics.scaling, self.shard.env().now());
        let misplaced = self.misplaced.get_mut(&id).expect("it was due");
        match fate {
            Fate::Moved => {
                self.misplaced.remove(&id);
                scaling.moves.fetch_add(1, Ordering::Relaxed);
            }
            Fate::Unready => misplaced.due = now.after(UNREADY_PAUSE),
            Fate::Busy(why) => {
                tracing::debug!(%id, why, "the move to another shard is postponed");
                misplaced.due =
                    now.after((TICK * (1 << misplaced.failures.min(10))).min(PAUSE_MAX));
                misplaced.failures = misplaced.failures.saturating_add(1);
                scaling.postponed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// A layout by chance, at every other call.
    fn draw(&mut self) -> Option<Layout> {
        let env = self.shard.env().clone();
        let below = |bound: usize| (env.random() % bound as u64) as usize;
        if below(2) == 0 {
            return None;
        }
        let stays = self.layout.width > 1 && below(3) > 0;
        let width = if stays { self.layout.width } else { 1 + below(self.shard.count) };
        let chosen = self.replicas().into_iter().filter(|_| below(2) == 0);
        self.misplaced.values_mut().for_each(|it| it.failures = it.failures.min(2));
        Some(Layout { apart: chosen.map(|id| (id, below(width))).collect(), ..Layout::even(width) })
    }
}
