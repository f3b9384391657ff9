//! The tiered replicas of one shard, and the rounds that it makes over them.
//!
//! * Each replica has rounds of `evict`, and of that part of `retention` which needs no bucket.
//! * A leader also has rounds of `lead`: `reconcile`, `retention`, `upload`, `commit`, and then the seal and the `sweep`.
//! * One shard of a broker has rounds of `supervise`.
//! * `reads` and `lookup` serve clients from the bucket, by way of the manifests in `metadata`.
//!
//! A shard without tiered replicas runs nothing of this.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::tiers::Tier;
use engine::epochs::{EpochStart, Epochs};
use engine::ids::{LeaderEpoch, Offset, TopicPartition};
use engine::time::Instant;
use engine::wait::{Semaphore, Watch};
use futures_lite::future;
use replication::partition::tiered::LoadPrefix;
use replication::tier::TierExtent;

use crate::host::{Host, Replica, Standing};
use crate::policy::{Policy, Settings, Sizes};
use crate::remote::{Access, Figures, Rate, Remote};

mod arrivals;
mod bad_objects;
mod commit;
mod evict;
mod lead;
mod lookup;
mod metadata;
mod reads;
mod reconcile;
mod retention;
mod rivals;
mod supervise;
mod sweep;
mod transfer;
mod upload;

pub use reads::Reading;
pub use transfer::DetachedJob;

use arrivals::Arrivals;
use lead::Leading;

/// The time between two looks at the replicas' ends. Batches are then still in the cache.
const TICK: Duration = Duration::from_millis(500);
/// The rounds of each kind that run at a time.
const ROUNDS_MAX: u64 = 8;

/// The second tier of one shard.
pub struct Archive {
    host: Box<dyn Host>,
    remote: Arc<Remote>,
    /// The number of its shard.
    shard: usize,
    sizes: Sizes,
    jobs: RefCell<BTreeMap<TopicPartition, Rc<Job>>>,
    is_ticking: Cell<bool>,
    /// Rises when a topic's objects are to be deleted.
    purges: Watch,
    evictions: Semaphore,
    expiries: Semaphore,
    leads: Semaphore,
    /// One for each object that is read from its log or on its way.
    uploads: Semaphore,
    /// The mean time for the upload of a large object; zero before the first.
    upload_time: Cell<Duration>,
    manifests: RefCell<metadata::Manifests>,
    /// The objects that it has reported as bad.
    bad: RefCell<BTreeMap<String, crate::remote::Need>>,
    cache: reads::Cache,
}

/// A tiered replica.
struct Job {
    id: TopicPartition,
    replica: Rc<dyn Replica>,
    policy: Cell<Policy>,
    /// Its entry in the shard's image.
    tier: RefCell<Option<Arc<Tier>>>,
    arrivals: RefCell<Arrivals>,
    /// An offset, the base of its segment, and the bytes between them.
    position: Cell<(Offset, Offset, u64)>,
    /// This broker's bucket was seen to have the local records below this offset.
    found: Cell<Offset>,
    eviction: Schedule,
    expiry: Schedule,
    lead: Schedule,
    /// The leader epoch in which the bucket was last found to be [ahead](crate::divergence) of it.
    behind_in: Cell<Option<LeaderEpoch>>,
    /// A running round has taken it.
    leading: Cell<Option<Box<Leading>>>,
    /// The leader epoch and the last stable offset at the start of the last round.
    seen: Cell<(Option<LeaderEpoch>, Offset)>,
    /// No round of a leader begins before this time, after so many failures in a row.
    pause: Cell<(Instant, u32)>,
    /// No round at all begins before this time: the replica is about to go to another shard.
    rests_until: Cell<Instant>,
}

#[derive(Default)]
struct Schedule {
    is_running: Cell<bool>,
    due: Cell<Instant>,
}

impl Job {
    fn tier(&self) -> Option<Arc<Tier>> {
        self.tier.borrow().clone()
    }

    /// The first offset that is neither recorded as uploaded nor deleted.
    fn frontier(&self, standing: &Standing) -> Offset {
        self.tier.borrow().as_ref().map_or(standing.start, |tier| tier.frontier())
    }

    /// About the local bytes from `from` up to `to`, without a read.
    fn estimate(&self, from: Offset, to: Offset) -> u64 {
        let each = self.replica.outline(from).into_iter().map(|it| {
            let (start, end) = (it.offsets.start.value(), it.offsets.end.value());
            let shared = end.min(to.value()).saturating_sub(start.max(from.value()));
            u128::from(it.bytes) * u128::from(shared) / u128::from(end - start).max(1)
        });
        each.sum::<u128>() as u64
    }

    /// The local bytes from `from` on, if [`Job::locate`] has found its position.
    fn bytes_from(&self, from: Offset) -> Option<u64> {
        let (segments, (offset, base, before)) = (self.replica.outline(from), self.position.get());
        let is_known = (offset, base) == (from, segments.first()?.offsets.start);
        is_known.then(|| segments.iter().map(|it| it.bytes).sum::<u64>().saturating_sub(before))
    }

    async fn locate(&self, from: Offset) -> Result<u64, String> {
        if self.bytes_from(from).is_none() {
            let base = self.replica.outline(from).first().map_or(from, |it| it.offsets.start);
            self.position.set((from, base, self.replica.bytes_before(from).await?));
        }
        self.bytes_from(from).ok_or_else(|| "the log has rolled meanwhile".into())
    }
}

impl Archive {
    /// An archive without replicas.
    pub fn new(
        host: Box<dyn Host>,
        remote: Arc<Remote>,
        shard: usize,
        sizes: Sizes,
    ) -> Rc<Archive> {
        Rc::new(Archive {
            host,
            remote,
            shard,
            sizes,
            jobs: RefCell::default(),
            is_ticking: Cell::new(false),
            purges: Watch::new(0),
            evictions: Semaphore::new(ROUNDS_MAX),
            expiries: Semaphore::new(ROUNDS_MAX),
            leads: Semaphore::new(ROUNDS_MAX),
            upload_time: Cell::default(),
            uploads: Semaphore::new((sizes.uploads / sizes.object).max(1) as u64),
            manifests: RefCell::default(),
            bad: RefCell::default(),
            cache: reads::Cache::default(),
        })
    }

    /// Tells a replica its entry in the present image, and looks after it while its topic has a `policy`.
    pub fn adopt(
        self: &Rc<Self>,
        id: TopicPartition,
        replica: Rc<dyn Replica>,
        policy: Option<Policy>,
    ) {
        let tier = self.host.image().cluster().tiers().get(id).cloned();
        let limits = replica.producer_limits();
        replica.set_tier(tier.clone().map(|tier| {
            let (extent, archive) = (extent_of(&tier), Rc::downgrade(self));
            let load: LoadPrefix = Box::new(move || {
                let (archive, tier) = (archive.upgrade(), tier.clone());
                Box::pin(async move {
                    let archive = archive.ok_or("the shard has stopped")?;
                    // The replica is about to drop its log.
                    let job = archive.jobs.borrow().get(&id).cloned();
                    if let Some(own) = job.and_then(|job| job.replica.standing()) {
                        archive.find_objects(id, &tier, &mut (own.start..own.end)).await?;
                    }
                    archive.prefix(id, &tier, limits).await.map_err(|fault| fault.message)
                })
            });
            (extent, load)
        }));
        if tier.is_none() {
            self.cache.forget(id);
        }
        let mut jobs = self.jobs.borrow_mut();
        let known = jobs.remove(&id).filter(|job| job.replica.standing().is_some());
        let Some(policy) = policy else { return known.into_iter().for_each(|job| job.end()) };
        let job = known.unwrap_or_else(|| Rc::new(Job::new(id, replica)));
        let has_news = job.policy.replace(policy) != policy;
        let before = job.tier.replace(tier.clone());
        if has_news || before != tier {
            job.eviction.due.set(Instant::ZERO);
            job.expiry.due.set(Instant::ZERO);
        }
        // A leader's own commits need no further round.
        if has_news || before.map(|it| it.version) == tier.map(|it| it.version) {
            job.lead.due.set(Instant::ZERO);
        }
        jobs.insert(id, job);
        drop(jobs);
        if !self.is_ticking.replace(true) {
            self.host.spawn(false, Box::pin(self.clone().tick()));
        }
    }

    /// The broker's settings in force.
    pub fn settings(&self) -> Settings {
        self.host.settings()
    }

    /// Whether it looks after this partition.
    pub fn has(&self, id: TopicPartition) -> bool {
        self.jobs.borrow().contains_key(&id)
    }

    /// The figures of a replica that leads. They need neither the bucket nor the disk.
    fn figures(&self, job: &Job) -> Option<Figures> {
        let standing = job.replica.standing().filter(|it| it.leads.is_some())?;
        let frontier = job.frontier(&standing);
        Some(Figures {
            local_bytes: job.replica.outline(Offset::ZERO).iter().map(|it| it.bytes).sum(),
            remote_bytes: job.tier().map_or(0, |tier| tier.bytes as u64),
            waiting_bytes: job
                .bytes_from(frontier)
                .unwrap_or_else(|| job.estimate(frontier, standing.end)),
            waited: job.arrivals.borrow().waited(frontier, self.host.now()),
        })
    }

    async fn tick(self: Rc<Self>) {
        /// The replicas that are looked at between two turns.
        const STEP: usize = 256;
        /// The figures are renewed less often with many replicas: after this time for each.
        const FIGURES_EACH: Duration = Duration::from_micros(200);
        let mut figures_due = Instant::ZERO;
        while !self.jobs.borrow().is_empty() {
            let settings = self.host.settings();
            self.sleep(TICK.min(settings.task_interval)).await;
            let jobs = Vec::from_iter(self.jobs.borrow().values().cloned());
            let mut figures = (figures_due <= self.host.now()).then(BTreeMap::<_, Figures>::new);
            for step in jobs.chunks(STEP) {
                let now = self.host.now();
                for job in step {
                    self.visit(job, &settings, now);
                    if let Some(all) = &mut figures
                        && let Some(own) = self.figures(job)
                    {
                        all.entry(job.id.topic).or_default().add(own);
                    }
                }
                self.host.maybe_yield().await;
            }
            if let Some(figures) = figures {
                let ahead = jobs.iter().filter_map(|job| self.ahead_fault(job)).collect();
                self.remote.set_figures(self.shard, figures, ahead);
                figures_due = self.host.now().after(FIGURES_EACH * jobs.len() as u32);
            }
            self.cache.expire(self.host.now());
            self.forget_needless();
        }
        self.forget_needless();
        self.remote.set_figures(self.shard, BTreeMap::new(), Vec::new());
        self.manifests.take();
        self.is_ticking.set(false);
    }

    /// Begins the rounds that are due.
    fn visit(self: &Rc<Self>, job: &Rc<Job>, settings: &Settings, now: Instant) {
        let Some(standing) = job.replica.standing() else {
            if self.jobs.borrow().get(&job.id).is_some_and(|known| Rc::ptr_eq(known, job)) {
                self.jobs.borrow_mut().remove(&job.id);
                self.cache.forget(job.id);
            }
            return;
        };
        job.arrivals.borrow_mut().note(job.frontier(&standing), standing.committed, now);
        if now < job.rests_until.get() {
            return;
        }
        let next = now.after(settings.task_interval);
        if !job.eviction.is_running.get() && job.eviction.due.get() <= now {
            job.eviction.begin(Some(next));
            self.host.spawn(false, Box::pin(self.clone().evict(job.clone())));
        }
        if !job.expiry.is_running.get() && job.expiry.due.get() <= now {
            job.expiry.begin(Some(next));
            self.host.spawn(false, Box::pin(self.clone().expire(job.clone())));
        }
        let is_decided = self.remote.access() != Access::Undecided;
        if job.lead.is_running.get() || now < job.pause.get().0 || !is_decided {
            return;
        }
        let (led, stable) = job.seen.replace((standing.leads, standing.stable));
        let Some(epoch) = standing.leads else { return drop(job.leading.take()) };
        let is_full = job.lead.due.get() <= now || led != Some(epoch);
        let wants_start = job.tier().is_some_and(|tier| standing.wanted_start > tier.start);
        if is_full || wants_start || stable != standing.stable && self.has_uploads(job, &standing) {
            job.lead.begin(is_full.then_some(next));
            self.host.spawn(false, Box::pin(self.clone().lead(job.clone(), epoch, is_full)));
        }
    }

    fn clock(&self) -> impl Fn() -> Instant {
        || self.host.now()
    }

    async fn sleep(&self, time: Duration) {
        self.host.sleep_until(self.host.now().after(time)).await;
    }

    /// Waits for a watch to rise, but no longer than `time`.
    async fn sleep_unless(&self, watch: &Watch, seen: u64, time: Duration) {
        future::or(async { _ = watch.reach(seen + 1).await }, self.sleep(time)).await;
    }

    /// Waits until so many bytes may go at the rate that `of` picks.
    async fn pace(&self, rate: &Rate, bytes: usize, of: fn(Settings) -> u64) {
        let per_second = of(self.host.settings());
        let until = rate.charge(bytes, per_second, self.host.now());
        while self.host.now() < until {
            self.sleep(until.since(self.host.now()).min(TICK)).await;
            if of(self.host.settings()) != per_second {
                return rate.reset();
            }
        }
    }
}

impl Job {
    fn new(id: TopicPartition, replica: Rc<dyn Replica>) -> Job {
        let (policy, tier, arrivals, position, eviction, lead, leading, seen, pause) =
            Default::default();
        let (found, expiry, behind_in, rests_until) = Default::default();
        Job {
            id,
            replica,
            policy,
            tier,
            arrivals,
            position,
            found,
            eviction,
            expiry,
            behind_in,
            lead,
            leading,
            seen,
            pause,
            rests_until,
        }
    }

    /// Its topic has given up the tier. A round that still runs does nothing more.
    fn end(&self) {
        self.policy.take();
        self.tier.take();
    }
}

impl Schedule {
    fn begin(&self, next: Option<Instant>) {
        self.is_running.set(true);
        self.due.update(|due| next.unwrap_or(due));
    }
}

fn epochs_of(tier: &Tier) -> Epochs {
    let entries =
        Vec::from_iter(tier.epochs.iter().map(|&(epoch, start)| EpochStart { epoch, start }));
    Epochs::from_entries(&entries).unwrap_or_default()
}

fn extent_of(tier: &Tier) -> TierExtent {
    let mut extent = TierExtent::default();
    (extent.start, extent.end, extent.decided_from) = (tier.start, tier.end, tier.since);
    (extent.epochs, extent.committed) = (epochs_of(tier), tier.committed.clone());
    extent
}
