//! The broker lifecycle: registration, heartbeats to the controller, and controlled shutdown.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::features::{
    COMPACTS_BY_DEFAULT, FEATURES, FeatureRange, HAS_BUCKET, HAS_MOVED, REPORTS_LOGS,
    STARTED_UNCLEAN, UNSYNCED_BY_DEFAULT, peer_listener,
};
use coordinator::cluster::{DirectoryId, Incarnation};
use coordinator::controller::{
    BrokerHeartbeatReply, Heartbeat, Loss, Refusal, RefusalKind, Registered, Registration, Reply,
    Request,
};
use engine::env::Queue;
use engine::ids::{BrokerEpoch, Offset};
use engine::time::{Agreed, Clock, Timestamp};
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::cluster::isolation::{self, Contact};
use crate::cluster::lifelines::Lifelines;
use crate::cluster::metadata::{ControllerAccess, StartError};
use crate::cluster::report;
use crate::env::NetEnv;

/// Pause between attempts of a starting broker that cannot reach the controller.
const REGISTER_PAUSE: Duration = Duration::from_millis(200);
/// How long a starting broker waits for the nodes to agree on the time. The sessions of dead nodes
/// have expired by then.
const TIME_MAX: Duration = Duration::from_secs(5);
/// How long other brokers may take to assume this broker's leaderships when it stops.
const LEAVE_MAX: Duration = Duration::from_secs(20);
/// Most heartbeats in flight. Each response is held until the heartbeat's effects are committed.
const HEARTBEATS_MAX: usize = 16;

/// A registered broker. Cloning shares it.
pub(crate) struct Lifecycle<E: NetEnv>(Rc<Inner<E>>);

impl<E: NetEnv> Clone for Lifecycle<E> {
    fn clone(&self) -> Self {
        Lifecycle(self.0.clone())
    }
}

struct Inner<E: NetEnv> {
    shard: Shard<E>,
    access: ControllerAccess<E>,
    registration: RefCell<Registration>,
    epoch: Cell<BrokerEpoch>,
    beats: Cell<usize>,
    contact: Contact,
    /// Present once it sends heartbeats to a quorum.
    lifelines: OnceCell<Rc<Lifelines<E>>>,
    leaving: Cell<bool>,
    /// Whether this machine's clock was far from those of the others when it was last compared.
    is_apart: Cell<bool>,
    /// Raised to 1 when the controller lets this broker go.
    free: Watch,
    /// Raised to 1 when it is unfenced for the first time.
    active: Watch,
    /// The reason, if another process has replaced this one as the broker …
    successor: RefCell<String>,
    /// … and raised to 1 by that.
    succeeded: Watch,
}

impl<E: NetEnv> Lifecycle<E> {
    /// Registers this broker, and retries while no controller is reachable. Returns the offset at
    /// which images show the registration.
    pub(crate) async fn register(
        shard: &Shard<E>,
        access: &ControllerAccess<E>,
    ) -> Result<(Lifecycle<E>, Offset), StartError> {
        let (env, options) = (shard.env(), shard.options());
        let quorum = options.quorum.as_ref();
        let mut registration = Registration {
            incarnation: quorum.map_or_else(
                || Incarnation::random([env.random(), env.random()]),
                |quorum| quorum.run,
            ),
            directory: quorum.map_or(DirectoryId::UNKNOWN, |quorum| quorum.directory),
            features: FEATURES.iter().map(|one| (one.name.to_string(), one.range)).collect(),
            lost: quorum.map_or(Loss::Nothing, |quorum| quorum.lost),
            previous: quorum.and_then(|quorum| quorum.previous.clone()),
            succeeds: quorum.is_some_and(|quorum| quorum.succeeds),
            clock: None,
            id: options.me,
            endpoints: options.broker.advertised.clone(),
            rack: options.broker.rack.clone(),
            cluster: Some(options.cluster.clone()),
        };
        if shard.phase.has_lost_records.get() || shard.stores.dirs.has_rollback {
            registration.lost = registration.lost.max(Loss::Recent);
        }
        if quorum.is_some() && shard.phase.has_crashed.get() {
            registration.features.insert(STARTED_UNCLEAN.into(), FeatureRange::OFF);
        }
        if options.log.text("flush.messages").is_some_and(|it| it.trim().parse() != Ok(1_u64)) {
            registration.features.insert(UNSYNCED_BY_DEFAULT.into(), FeatureRange::OFF);
        }
        if options.log.text("cleanup.policy").is_some_and(|it| it.contains("compact")) {
            registration.features.insert(COMPACTS_BY_DEFAULT.into(), FeatureRange::OFF);
        }
        if options.remote.bucket().is_some() {
            registration.features.insert(HAS_BUCKET.into(), FeatureRange::OFF);
        }
        if let Some(quorum) = quorum {
            registration.features.insert(REPORTS_LOGS.into(), FeatureRange::OFF);
            registration.features.insert(peer_listener(&quorum.peer_listener), FeatureRange::OFF);
            registration.features.extend(options.listed_defaults());
        }
        if options.has_moved {
            registration.features.insert(HAS_MOVED.into(), FeatureRange::OFF);
        }
        let membership = Lifecycle(Rc::new(Inner {
            shard: shard.clone(),
            access: access.clone(),
            registration: registration.into(),
            epoch: Cell::new(BrokerEpoch(-1)),
            beats: Cell::new(0),
            contact: Contact::new(env.now()),
            lifelines: OnceCell::new(),
            leaving: Cell::new(false),
            is_apart: Cell::new(false),
            free: Watch::new(0),
            active: Watch::new(0),
            successor: RefCell::default(),
            succeeded: Watch::new(0),
        }));
        let mut until = None;
        loop {
            match membership.register_once().await {
                // Opening and checking logs uses the time, so a wrong clock must be corrected
                // first.
                Some(Ok((_, at))) => {
                    let until = *until.get_or_insert(env.now().after(TIME_MAX));
                    if shard.knows_time() {
                        return Ok((membership, at));
                    }
                    if env.now() >= until {
                        tracing::warn!(
                            "too few clocks of the cluster agree: nothing is deleted for \
                            its age until more do"
                        );
                        return Ok((membership, at));
                    }
                }
                // The session of this id's previous holder may still be valid.
                Some(Err(refusal)) if refusal.why != RefusalKind::DuplicateBroker => {
                    return Err(StartError::Refused(refusal.message));
                }
                Some(Err(refusal)) => tracing::warn!(why = refusal.message, "not registered yet"),
                None if shard.options().quorum.is_none() => {
                    return Err(StartError::Refused("the controller did not answer".into()));
                }
                None => tracing::info!("no controller is reached yet; trying again"),
            }
            env.sleep_until(env.now().after(REGISTER_PAUSE)).await;
            if shard.phase.stopping.value() > 0 {
                return Err(StartError::Refused("stopped before it could join".into()));
            }
        }
    }

    async fn register_once(&self) -> Option<Result<(Registered, Offset), Refusal>> {
        let inner = &self.0;
        let clock = self.own_clock();
        let registration = Registration { clock, ..inner.registration.borrow().clone() };
        let request = Request::RegisterBroker(registration);
        let answer = inner.access.request(request).await?;
        match answer.reply {
            Reply::Registered(Ok(registered)) => {
                inner.epoch.set(registered.epoch);
                // The controller now knows of the possible loss, which is reported only once.
                inner.registration.borrow_mut().lost = Loss::Nothing;
                inner.registration.borrow_mut().features.remove(HAS_MOVED);
                // If it is unregistered while it runs, its directory is still no backup.
                let run = inner.registration.borrow().incarnation;
                if let Some(runs) = &mut inner.registration.borrow_mut().previous
                    && !runs.contains(&run)
                {
                    runs.push(run);
                }
                self.on_clock(registered.clock);
                tracing::info!(epoch = %registered.epoch, cluster = %registered.cluster,
                    "registered");
                Some(Ok((registered, answer.at)))
            }
            Reply::Registered(Err(refusal)) => Some(Err(refusal)),
            _ => None,
        }
    }

    /// Sends one heartbeat and waits for the response. The heartbeat says that this broker has seen
    /// its registration, so it may lead from now on.
    pub(crate) async fn first_heartbeat(&self) {
        self.beat_reply().await;
    }

    /// Waits until the controller counts on this broker: it has been unfenced once.
    pub(crate) async fn active(&self) {
        let _ = self.0.active.reach(1).await;
    }

    /// Sends heartbeats at a fixed rate until the shard has stopped.
    pub(crate) fn begin(&self) {
        let (membership, shard) = (self.clone(), &self.0.shard);
        let Some(every) = shard.options().quorum.as_ref().map(|quorum| quorum.heartbeat) else {
            return shard.env().spawn(Queue::Replication, async move { membership.stay().await });
        };
        let (access, stopping) = (self.0.access.clone(), shard.phase.released.clone());
        let voters = move || access.voters();
        let lifelines = Lifelines::begin(shard.env(), shard.options(), voters, stopping);
        let losses = self.0.lifelines.get_or_init(|| lifelines.clone()).losses.clone();
        shard.env().spawn(Queue::Replication, async move { membership.beat(every, losses).await });
        let inner = self.0.clone();
        shard.env().spawn(Queue::Replication, async move {
            let freed = async { _ = inner.free.reach(1).await };
            let Inner { shard, contact, .. } = &*inner;
            let doubt = isolation::doubt(shard, contact, &lifelines);
            future::or(freed, async {
                _ = future::zip(isolation::watch(shard, contact), doubt).await
            })
            .await;
        });
    }

    /// A heartbeat is due after each of the `losses` of a lifeline, too: it shows that this process lives.
    async fn beat(&self, every: Duration, losses: Watch) {
        let shard = &self.0.shard;
        while self.0.free.value() == 0 && !self.0.free.is_closed() {
            let lost = losses.reach(losses.value() + 1);
            if self.0.beats.get() < HEARTBEATS_MAX {
                let membership = self.clone();
                shard.env().spawn(Queue::Replication, async move { membership.beat_reply().await });
            }
            let due = shard.env().sleep_until(shard.env().now().after(every));
            let freed = async {
                let _ = self.0.free.reach(1).await;
            };
            future::or(due, future::or(freed, async { _ = lost.await })).await;
        }
    }

    /// A broker that is the whole cluster has no session that could expire. It sends heartbeats
    /// only after it was unregistered, until it is a member again.
    async fn stay(&self) {
        let Inner { shard, free, .. } = &*self.0;
        let published = &shard.metadata.published;
        let mut next = 0;
        loop {
            let news = async { published.reach(next).await.is_ok() };
            let freed = async {
                let _ = free.reach(1).await;
                false
            };
            if !future::or(news, freed).await {
                return;
            }
            next = published.value() + 1;
            if shard.image().broker(shard.options().me).is_none_or(|me| me.fenced) {
                self.beat_reply().await;
            }
        }
    }

    async fn beat_reply(&self) {
        let inner = &self.0;
        let epoch = inner.epoch.get();
        let heartbeat = Heartbeat {
            broker: inner.shard.options().me,
            epoch,
            reached: Offset::new(inner.shard.metadata.image_offset.value()),
            want_shutdown: inner.leaving.get(),
            clock: self.own_clock(),
        };
        inner.beats.set(inner.beats.get() + 1);
        let report = report::gather(&inner.shard, epoch).await;
        let answer = inner.access.request_with(Request::Heartbeat(heartbeat), Some(&report)).await;
        inner.beats.set(inner.beats.get() - 1);
        answer.iter().for_each(|answer| inner.contact.on_answer(&inner.shard, answer.at));
        match answer.map(|answer| answer.reply) {
            Some(Reply::Heartbeat(Ok(beat_reply))) => self.on_heartbeat_reply(beat_reply),
            Some(Reply::Heartbeat(Err(refusal))) if epoch == inner.epoch.get() => {
                self.on_refusal(&refusal).await;
            }
            _ => {}
        }
    }

    /// The time to report to the controller. A standalone broker has no clock to compare with.
    fn own_clock(&self) -> Option<Timestamp> {
        let shard = &self.0.shard;
        shard.options().quorum.as_ref().map(|_| shard.env().own_wall())
    }

    /// All shards go by the time on which the cluster agrees.
    fn on_clock(&self, clock: Option<Timestamp>) {
        let Some(wall) = clock else { return };
        let (inner, env) = (&self.0, self.0.shard.env());
        let clock = Clock::Agreed(Agreed { at: env.now(), wall });
        env.set_clock(clock);
        inner.shard.call_others(move |shard| shard.env().set_clock(clock));
        // Two readings of one clock differ a little.
        let is_apart = env.wall().0.abs_diff(env.own_wall().0) > 1_000;
        if inner.is_apart.replace(is_apart) != is_apart {
            let ahead_secs = (env.own_wall().0.saturating_sub(wall.0)) / 1_000;
            match is_apart {
                // Also happens after the process was paused; the clock is then soon right again.
                true => tracing::warn!(
                    ahead_secs,
                    "the clock of this machine is wrong: this \
                    broker goes by those of the others"
                ),
                false => tracing::info!("the clock of this machine is right again"),
            }
        }
    }

    fn on_heartbeat_reply(&self, beat_reply: BrokerHeartbeatReply) {
        self.on_clock(beat_reply.clock);
        if !beat_reply.fenced {
            self.0.active.raise(1);
        }
        if self.0.leaving.get() && beat_reply.should_shut_down {
            self.0.free.raise(1);
        }
    }

    /// The controller does not know this session (any more): a new one begins.
    async fn on_refusal(&self, refusal: &Refusal) {
        tracing::warn!(why = refusal.message, "the controller does not know this broker's session");
        if self.0.leaving.get() || self.0.free.is_closed() {
            self.0.free.raise(1);
        } else if let Some(Err(refusal)) = self.register_once().await {
            tracing::error!(why = refusal.message, "this broker was not registered again");
            if matches!(
                refusal.why,
                RefusalKind::DuplicateBroker | RefusalKind::RegistrationInvalid
            ) {
                self.0.successor.replace(refusal.message);
                self.0.succeeded.raise(1);
            }
        }
    }

    /// Waits until another process has become this broker. Returns the controller's message.
    pub(crate) async fn successor(&self) -> String {
        let _ = self.0.succeeded.reach(1).await;
        self.0.successor.borrow().clone()
    }

    /// Hands this broker's leaderships to others before it stops. Gives up after a while, or once no quorum is left.
    pub(crate) async fn leave(&self) {
        let inner = &self.0;
        if let Some(lifelines) = inner.lifelines.get() {
            inner.leaving.set(true);
            let env = inner.shard.env();
            let late = async {
                future::or(env.sleep_until(env.now().after(LEAVE_MAX)), lifelines.majority_lost())
                    .await;
                false
            };
            let freed = async {
                self.beat_reply().await;
                let _ = inner.free.reach(1).await;
                true
            };
            if !future::or(freed, late).await {
                tracing::warn!("stopping though some partitions have no other leader yet");
            }
        }
        inner.free.close();
    }
}
