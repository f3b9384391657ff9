//! Fetch returns batches. The request names partitions, or a session that remembers them. The connection's
//! `view` knows which of them have changed, and their owners read those (`round`). The `response` is sent from
//! where the bytes are. With too little data, the request waits on its ready set until `max_wait_ms` is
//! over. Nothing polls.
//!
//! A consumer with a rack may read from a follower (`route`). Replication has a path of its own
//! ([`crate::replica`]), so a client that claims to be a replica is refused.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use config::admin::CONSOLE_CLIENT_ID;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::TOPIC_NAME_BYTES_MAX;
use engine::ids::{LeaderEpoch, TopicId};
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use smallvec::SmallVec;
use wire::fetch::{FetchRequest, FetchResponse};
use wire::{ErrorCode, Message, Outgoing, RequestHeader, encode_response};

use super::context::{Client, Policy, RequestContext};
use crate::broker::admission::fetch_session::{Key, Plan, SessionError, TopicKey, Want};
use crate::broker::admission::queues::{Work, WorkPermit};
use crate::broker::partitions::read;
use crate::broker::partitions::read::{Found, Reader, SlotRead};
use crate::broker::shard::Shard;
use crate::broker::shard::ready_set::Urgency;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;
use crate::limits::{Limit, Tenant};
use crate::metrics::Stage;
use crate::top::{Cause, Trace};
use crate::transport::budget::{Account, SMALL_BYTES};

mod response;
mod round;
mod route;
mod view;

use round::Round;
use route::Reach;
pub(crate) use view::KeptView;
use view::{SLOT_BYTES, Terms, View};

/// First version that names topics by id.
const IDS_VERSION_MIN: i16 = 13;

/// A Fetch that has read too little reads it all again when more arrives. It pauses this long per
/// MiB first, so that a client that wants very much at once does not keep the shard reading.
const LOOK_PAUSE_PER_MIB: Duration = Duration::from_millis(10);

/// A Fetch in progress.
pub(crate) struct Fetch {
    /// The request's header, without the client id.
    header: RequestHeader<'static>,
    terms: Terms,
    max_wait: Duration,
    min_bytes: usize,
    bytes_max: usize,
    /// The partitions that it names.
    wants: SmallVec<(Key, Want), 2>,
    forgotten: Vec<Key>,
    plan: Result<Plan, ErrorCode>,
}

/// Brings the request's session to this shard, if any shard has it. The client may have created the
/// session over a connection of another shard.
async fn find_session<E: NetEnv>(shard: &Shard<E>, id: i32, tenant: Tenant) {
    for call in shard.call_others(move |shard| shard.0.sessions.borrow_mut().take_own(id, tenant)) {
        if let Some(session) = call.answer().await {
            shard.0.sessions.borrow_mut().put(id, session);
        }
    }
}

/// Takes a Fetch in, and applies it to its session.
pub(crate) async fn start<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &FetchRequest<'_>,
) -> Fetch {
    let tenant = context.tenant();
    if request.session_id != 0 && !shard.0.sessions.borrow().has(request.session_id) {
        Box::pin(find_session(shard, request.session_id, tenant)).await;
    }
    let bytes_max = shard.options().broker.fetch_bytes_max.min(context.quotas().fetch_bytes_max());
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0).min(bytes_max);
    let RequestContext { api, version, correlation_id, .. } = context;
    let (isolation, reach) = (read::isolation(request.isolation_level), Reach::of(request));
    let mut fetch = Fetch {
        header: RequestHeader { api, version, correlation_id, client_id: None },
        terms: Terms {
            tenant,
            isolation,
            reach,
            reader: read::reader_at(context.peer),
            names_ids: version >= IDS_VERSION_MIN,
            is_console: context.client_id == Some(CONSOLE_CLIENT_ID),
        },
        max_wait: deadline::patience(request.max_wait_ms),
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(bytes_max),
        bytes_max,
        wants: SmallVec::new(),
        forgotten: Vec::new(),
        plan: Err(ErrorCode::InvalidRequest),
    };
    fetch.plan = fetch.plan(shard, request, context.begun_at);
    fetch
}

fn refusal(code: ErrorCode, why: impl std::fmt::Display) -> ErrorCode {
    tracing::debug!(%why, "fetch refused");
    code
}

fn of_session(error: SessionError) -> ErrorCode {
    refusal(errors::of_fetch_session(&error), error)
}

impl Fetch {
    /// Copies the request's partitions, and applies them to its session.
    fn plan<E: NetEnv>(
        &mut self,
        shard: &Shard<E>,
        request: &FetchRequest<'_>,
        now: Instant,
    ) -> Result<Plan, ErrorCode> {
        if request.replica_id >= 0 || request.replica_state.replica_id >= 0 {
            let why = "only a follower's stream may name a replica";
            return Err(refusal(ErrorCode::ClusterAuthorizationFailed, why));
        }
        // Names of existing topics are shared, not copied.
        let (image, names_ids) = (shard.metadata.image.borrow(), self.terms.names_ids);
        let key = |name: &str, id: TopicId| match names_ids {
            true => Ok(TopicKey::Id(id)),
            false if name.len() > TOPIC_NAME_BYTES_MAX => {
                Err(refusal(ErrorCode::InvalidTopic, "a topic name is too long"))
            }
            false => Ok(TopicKey::Name(
                image.topic(name).map_or_else(|| name.into(), |it| it.name.clone()),
            )),
        };
        let epoch = |epoch: i32| (epoch >= 0).then_some(LeaderEpoch(epoch));
        for topic in request.topics.iter() {
            let topic_key = key(topic.topic, topic.topic_id)?;
            self.wants.extend(topic.partitions.iter().map(|partition| {
                let want = Want {
                    offset: partition.fetch_offset,
                    bytes_max: partition.partition_max_bytes,
                    leader_epoch: epoch(partition.current_leader_epoch),
                    last_fetched_epoch: epoch(partition.last_fetched_epoch),
                };
                ((topic_key.clone(), partition.partition), want)
            }));
        }
        for topic in request.forgotten_topics.iter() {
            let topic_key = key(topic.topic, topic.topic_id)?;
            self.forgotten.extend(topic.partitions.iter().map(|index| (topic_key.clone(), index)));
        }
        let (mut sessions, named) =
            (shard.0.sessions.borrow_mut(), (request.session_id, request.session_epoch));
        let random = || shard.env().random();
        sessions
            .plan((self.terms.tenant, now), named, &self.wants, &self.forgotten, random)
            .map_err(of_session)
    }

    /// About how many bytes it takes while it waits, beside its view.
    pub(crate) fn size(&self) -> usize {
        size_of_val(&*self.wants) + size_of_val(&*self.forgotten)
    }

    /// Shortens its wait for records to `most`.
    pub(crate) fn limit_wait(&mut self, most: Duration) {
        self.max_wait = self.max_wait.min(most);
    }

    /// Reads, waits if there is too little data, and responds. `account` counts the connection's
    /// memory. `left` is raised to 1 when the client stops waiting.
    pub(crate) async fn serve<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        client: &Client,
        account: &Arc<Account>,
        left: &Watch,
        kept: &KeptView<E>,
        trace: &mut Trace,
    ) -> Outgoing {
        let planned = self.plan.and_then(|plan| Ok((plan, self.view(shard, plan, account, kept)?)));
        let (mut plan, mut view) = match planned {
            Ok(planned) => planned,
            Err(error_code) => {
                let response = FetchResponse { error_code, ..Default::default() };
                return encode_response(&response, self.header.version, self.header.correlation_id)
                    .into();
            }
        };
        let mut begun = shard.env().now();
        let arrived = begun;
        trace.lap(Cause::Queue, begun);
        let reader = || Reader { tenant: self.terms.tenant, account: account.clone() };
        let mut view_memory = account.hold(0);
        let mut relayed: Option<Round> = None;
        loop {
            let (mut round, place) = match relayed.take().filter(|_| view.is_current(begun)) {
                Some(round) => (round, None),
                None => {
                    let (room, place) = self.room(shard, account).await;
                    if place.is_some() {
                        begun = shard.env().now();
                        trace.lap(Cause::Queue, begun);
                    }
                    self.refresh(shard, client, &mut view, begun);
                    view_memory.resize(view.size());
                    let mut round = Round { reads: view.next_reads(), room, held: account.hold(0) };
                    if !round.reads.is_empty() {
                        round.held.resize(room);
                        let cause =
                            || if shard.routes.is_holding() { Cause::Move } else { Cause::Queue };
                        shard
                            .traced(trace, cause, pin!(round.read_cached(shard, &view.ready_set)))
                            .await;
                    }
                    (round, place)
                }
            };
            if let Some(id) = round.first_uncached() {
                let (reader, from) = (reader(), trace.at());
                let mut read = Box::pin(round.read_granted(shard, &reader));
                shard.traced(trace, || shard.disk_of(id), read.as_mut()).await;
                trace.name(id, trace.at().since(from));
            }
            let bytes = round.keep_within_room();
            let Round { reads, room, held } = round;
            drop((held, place));
            view.on_read(&reads);
            let now = shard.took(FetchRequest::KEY, Stage::Read, begun);
            trace.lap(Cause::Handler, now);
            // As in Kafka, a short wait does not make a client miss the records of the bucket.
            let is_pending = |it: &SlotRead| it.part.read.as_ref().is_ok_and(|it| it.is_pending);
            let downloads = bytes == 0 && reads.iter().any(is_pending);
            let deadline = arrived.after(match downloads {
                true => self.max_wait.max(shard.partitions().archive().settings().fetch_wait),
                false => self.max_wait,
            });
            let over = now >= deadline || left.value() > 0 || shard.phase.stopping.value() > 0;
            if over || view.is_hopeless() || self.is_enough(&reads, room, downloads) {
                // A session would let a client without rights hold memory. It falls back to full fetches.
                if view.has_denial {
                    shard.0.sessions.borrow_mut().take(std::mem::take(&mut plan.session));
                }
                view.on_answered(&reads);
                let to = (&self.header, &*client.listener.name);
                if let Some(read) = reads.iter().find(|read| read.part.bytes() > 0) {
                    trace.name(read.spec.id, Duration::ZERO);
                }
                let response = response::encode(shard, to, plan, &view, reads, now);
                kept.put(view);
                return response;
            }
            // Free the data while waiting. It is read again, hot, together with the new data.
            let has_news = |it: &SlotRead| {
                it.spec.from < it.part.end(it.spec.isolation) || it.part.is_unsettled()
            };
            view.set_due(reads.into_iter().filter(has_news).map(|read| read.slot));
            // The wait ends at once for a log that has failed, until another task takes its partition offline.
            shard.env().maybe_yield().await;
            let read = || {
                round::relayed((!view.has_due()).then(|| view.slots()), reader(), self.bytes_max)
            };
            let over = sleep_unless_left(shard, deadline, left);
            if let Some((ready, round)) = view.ready_set.wait(Urgency::Urgent, over, read).await {
                view.on_changed(&ready);
                relayed = round;
            }
            let pause = LOOK_PAUSE_PER_MIB * (bytes >> 20) as u32;
            if !pause.is_zero() {
                sleep_unless_left(shard, shard.env().now().after(pause).min(deadline), left).await;
            }
            begun = shard.took(FetchRequest::KEY, Stage::Parked, now);
            if !downloads {
                // It would have waited anyway.
                trace.spent.forgive();
            }
            shard.waited(trace, if downloads { Cause::Bucket } else { Cause::Wish }, begun);
        }
    }

    /// The connection's view, with the partitions of this request.
    fn view<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        plan: Plan,
        account: &Account,
        kept: &KeptView<E>,
    ) -> Result<Box<View<E>>, ErrorCode> {
        let view = kept.take().filter(|view| view.terms == self.terms);
        let mut view = view.unwrap_or_else(|| Box::new(View::new(shard, self.terms.clone())));
        if !plan.is_incremental() {
            view.want_only(&self.wants);
        } else if view.session == Some((plan.session, plan.epoch)) {
            view.update(&self.wants, &self.forgotten);
        } else {
            // A request of a few bytes copies its whole session. Without memory, the client must name all anew.
            let mut sessions = shard.0.sessions.borrow_mut();
            if !account.takes(sessions.partitions(plan.session) * SLOT_BYTES) {
                shard.hit(Limit::RequestMemory, self.terms.tenant);
                sessions.take(plan.session);
            }
            let unknown = || of_session(SessionError::Unknown(plan.session));
            view.want_only(&sessions.wants(plan.session).ok_or_else(unknown)?);
        }
        view.session = Some((plan.session, plan.next_epoch));
        Ok(view)
    }

    /// Finds and authorizes the view's partitions in the present image. A client decides how long its Fetch waits
    /// behind others, and must not read what is written after it has lost its rights.
    fn refresh<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        client: &Client,
        view: &mut View<E>,
        now: Instant,
    ) {
        if !view.is_current(now) {
            view.renew();
        }
        let policy = Policy::of(shard);
        let context = RequestContext::new(&self.header, client, &policy, now);
        view.resolve(&client.listener.name, |name| match context.has_authorizer() {
            true => context.authorize(Operation::Read, Resource::Topic(name)),
            false => Ok(()),
        });
    }

    /// Whether these reads, of at most `room` bytes, end the wait. While it `downloads`, only an error does.
    fn is_enough(&self, reads: &[SlotRead], room: usize, downloads: bool) -> bool {
        let mut total = 0;
        for SlotRead { spec, part, .. } in reads {
            let Ok(Found { bytes, diverging: None, preferred: None, .. }) = part.read else {
                return true;
            };
            // A read that stops short of the end counts as a full one: waiting would not make it longer.
            // Kafka's `DelayedFetch` likewise counts what is there, up to each partition's limit.
            total += match bytes > 0 && part.has_more(spec) {
                true => bytes.max(self.bytes_max.min(spec.bytes_max)),
                false => bytes,
            };
        }
        // When memory is short, the client may never get as much as it waits for. Batches are
        // whole, so they rarely fill the reserved memory exactly.
        !downloads && (total >= self.min_bytes || (room < self.bytes_max && total >= room / 2))
    }

    /// The bytes to read: as many as the client wants, or fewer while memory is short. Only a few reads at a
    /// time get the minimum for which the budget has no room.
    async fn room<E: NetEnv>(
        &self,
        shard: &Shard<E>,
        account: &Account,
    ) -> (usize, Option<WorkPermit>) {
        let mut place = None;
        if account.left() < SMALL_BYTES {
            shard.hit(Limit::RequestMemory, self.terms.tenant);
            place = Some(Box::pin(shard.queues.enter(self.terms.tenant, Work::Read)).await);
        }
        (self.bytes_max.min(account.fetch_bytes_max()), place)
    }
}

async fn sleep_unless_left<E: NetEnv>(shard: &Shard<E>, until: Instant, left: &Watch) {
    future::or(async { _ = left.reach(1).await }, shard.env().sleep_until(until)).await;
}
