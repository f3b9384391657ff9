//! The followers of one shard: a stream to each broker that leads some of its partitions.
//!
//! Each stream has its own connection. One half sends the [`Fetcher`]'s requests, and the other
//! applies the responses in order. A new durable offset is reported at once, because the leader's
//! producers may wait for it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use engine::env::Queue;
use engine::ids::{BrokerEpoch, BrokerId, TopicPartition};
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use replication::fetcher::{Delivery, Fetcher};
use replication::messages::{AnswerPart, Outcome};
use replication::partition::Accepted;
use wire::ErrorCode;
use wire::fetch::FetchResponse;

use super::{VERSION, decode_answer, encode_ask};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError, Receiving, ResponseFrame, Sending};

/// How long a leader may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// How long a leader may be silent beyond what the request allows.
const LATE: Duration = Duration::from_secs(3);

/// By leader.
type Upstreams<E> = Rc<RefCell<BTreeMap<BrokerId, Rc<Upstream<E>>>>>;

/// A stream to one leader.
struct Upstream<E: NetEnv> {
    shard: Shard<E>,
    leader: BrokerId,
    fetcher: RefCell<Fetcher>,
    /// Rises when the fetcher may have a request to send.
    wake: Watch,
    /// Requests in flight on the current connection.
    sent: RefCell<VecDeque<Sent>>,
    running: Cell<bool>,
    /// A response is being applied, which must not be interrupted.
    carrying: Cell<bool>,
}

/// A request in flight.
struct Sent {
    /// Its number on the connection.
    number: i32,
    /// The stream's session.
    session: u64,
    /// Its number in that session.
    seq: u64,
    /// When it was sent.
    at: Instant,
}

/// Runs this shard's followers until the shard stops. Passes on the partitions that may have a
/// change for the controller (`crate::broker::partitions::roles`).
pub async fn run<E: NetEnv>(shard: Shard<E>) {
    let upstreams: Upstreams<E> = Rc::default();
    // One wait for all rounds: most tasks of the shard are in that watch's list.
    let mut stopping = pin!(shard.phase.stopping.reach(1));
    loop {
        let count = shard.partitions().notices.count();
        let seen = count.value();
        let mut noted = shard.partitions().notices.take();
        for &id in &noted {
            look(&shard, &upstreams, id);
        }
        // Only leaders propose, and a follower has a notice with each sync.
        noted.retain(|&id| shard.partitions().opened(id).is_some_and(|it| it.is_leader()));
        if !noted.is_empty() {
            shard.0.isr.asks.borrow_mut().extend(noted);
            shard.0.isr.asking.raise(shard.0.isr.asking.value() + 1);
        }
        let _ = future::or(count.reach(seen + 1), stopping.as_mut()).await;
        if shard.phase.stopping.value() > 0 {
            upstreams.borrow().values().for_each(|upstream| upstream.woken());
            return;
        }
        shard.env().maybe_yield().await;
    }
}

/// A partition has news, perhaps for a stream.
fn look<E: NetEnv>(shard: &Shard<E>, upstreams: &Upstreams<E>, id: TopicPartition) {
    let partition = shard.partitions().opened(id);
    let followed = partition.as_ref().and_then(|partition| partition.followed());
    for (leader, upstream) in &*upstreams.borrow() {
        if followed != Some(*leader) && upstream.fetcher.borrow().contains(id) {
            upstream.fetcher.borrow_mut().remove(id);
            upstream.woken();
        }
    }
    let Some(news) = partition.and_then(|partition| partition.follow_news()) else { return };
    let upstream = {
        let mut upstreams = upstreams.borrow_mut();
        let upstream =
            upstreams.entry(news.leader).or_insert_with(|| Upstream::new(shard, news.leader));
        upstream.clone()
    };
    match news.place {
        true => upstream.fetcher.borrow_mut().place(news.standing),
        false => upstream.fetcher.borrow_mut().on_progress(news.standing),
    }
    upstream.woken();
    if !upstream.running.replace(true) {
        shard.env().spawn(Queue::Replication, upstream.run());
    }
}

impl<E: NetEnv> Upstream<E> {
    fn new(shard: &Shard<E>, leader: BrokerId) -> Rc<Upstream<E>> {
        // Room for a billion lost connections before a session number comes again.
        let session = shard.env().random() % (1 << 30);
        Rc::new(Upstream {
            shard: shard.clone(),
            leader,
            fetcher: Fetcher::new(session, shard.options().broker.replication).into(),
            wake: Watch::new(0),
            sent: RefCell::default(),
            running: Cell::new(false),
            carrying: Cell::new(false),
        })
    }

    fn woken(&self) {
        self.wake.raise(self.wake.value() + 1);
    }

    /// Most responses leave nothing to send until their batches are durable.
    fn woken_if_due(&self) {
        if !self.fetcher.borrow().is_idle() {
            self.woken();
        }
    }

    fn is_unused(&self) -> bool {
        let fetcher = self.fetcher.borrow();
        fetcher.is_empty()
            && fetcher.in_flight() == 0
            && self.shard.index >= self.shard.routes.width()
    }

    fn is_stopping(&self) -> bool {
        self.shard.phase.stopping.value() > 0
    }

    async fn run(self: Rc<Self>) {
        let env = self.shard.env().clone();
        while !self.is_stopping() {
            if self.fetcher.borrow().is_empty() {
                let _ = self.wake.reach(self.wake.value() + 1).await;
                continue;
            }
            let lost = self.connected().await;
            if self.is_stopping() {
                return;
            }
            if let Err(error) = lost {
                tracing::debug!(leader = %self.leader, %error, "a fetch stream was lost");
            }
            self.sent.borrow_mut().clear();
            self.fetcher.borrow_mut().on_lost(env.now());
            let until = self.fetcher.borrow().deadline();
            if let Some(until) = until {
                let stopping = async {
                    let _ = self.shard.phase.stopping.reach(1).await;
                };
                future::or(stopping, env.sleep_until(until)).await;
            }
        }
    }

    /// One connection, from its first request to its end.
    async fn connected(&self) -> Result<(), LinkError> {
        let env = self.shard.env();
        let address = self.shard.peer_address(self.leader).ok_or(LinkError::Closed)?;
        let (me, _) = self.registrations();
        let mut over = pin!(async {
            let stopping = async {
                let _ = self.shard.phase.stopping.reach(1).await;
            };
            future::or(stopping, self.registered_anew()).await;
        });
        let connector = self.shard.options().security.to_brokers();
        let connecting =
            async { Some(Link::connect(env, &connector, &address, CONNECT_MAX).await) };
        let given_up = async {
            over.as_mut().await;
            None
        };
        let Some(link) = future::or(given_up, connecting).await else { return Ok(()) };
        let (sending, receiving) = link?.split();
        let mut hearing = pin!(self.hear(receiving));
        let over = async {
            over.await;
            Ok(())
        };
        let ended = future::or(over, future::or(self.say(sending, me), hearing.as_mut())).await;
        // Finish applying the response: the fetcher has counted it already.
        std::future::poll_fn(|cx| match self.carrying.get() {
            true if hearing.as_mut().poll(cx).is_pending() && self.carrying.get() => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
        ended
    }

    /// The broker epochs of both sides.
    fn registrations(&self) -> (BrokerEpoch, BrokerEpoch) {
        let image = self.shard.image();
        let of = |id| image.broker(id).map_or(BrokerEpoch(-1), |broker| broker.epoch);
        (of(self.shard.options().me), of(self.leader))
    }

    /// Waits until either broker has registered again. This broker's promises from an earlier
    /// registration no longer count. A restarted leader, perhaps after a power cut, does not know
    /// the connection.
    async fn registered_anew(&self) {
        let (offset, before) = (&self.shard.metadata.image_offset, self.registrations());
        while self.registrations() == before {
            let _ = offset.reach(offset.value() + 1).await;
        }
    }

    /// Sends the fetcher's requests.
    async fn say(&self, mut sending: Sending<E>, epoch: BrokerEpoch) -> Result<(), LinkError> {
        let env = self.shard.env();
        let me = self.shard.options().me;
        loop {
            let seen = self.wake.value();
            loop {
                let Some(ask) = self.fetcher.borrow_mut().next(env.now()) else { break };
                let number = sending.take_number();
                let (session, seq, at) = (ask.session, ask.seq, env.now());
                self.sent.borrow_mut().push_back(Sent { number, session, seq, at });
                sending.post(encode_ask(&ask, me, epoch, number)).await?;
            }
            // Its partitions have moved to other shards, and this one may be parked.
            if !self.shard.routes.is_fixed() && self.is_unused() {
                return Ok(());
            }
            let woken = async {
                let _ = self.wake.reach(seen + 1).await;
            };
            let until = self.fetcher.borrow().deadline();
            match until {
                None => woken.await,
                Some(until) => future::or(woken, env.sleep_until(until)).await,
            }
        }
    }

    /// Applies the responses.
    async fn hear(&self, mut receiving: Receiving<E>) -> Result<(), LinkError> {
        loop {
            let answer = self.answer(&mut receiving).await?;
            self.apply(&answer, &receiving).await?;
            answer.leave_to(&self.shard.0.spare);
        }
    }

    async fn apply(&self, answer: &ResponseFrame, from: &Receiving<E>) -> Result<(), LinkError> {
        let due = self.sent.borrow_mut().pop_front();
        let Sent { number, session, seq, at } = due.ok_or(LinkError::Closed)?;
        answer.expect(number)?;
        let response: FetchResponse<'_> = answer.decode(VERSION)?;
        if response.error_code != ErrorCode::None {
            let why = format!("{:?}", response.error_code);
            return Err(LinkError::Io(std::io::Error::other(why)));
        }
        let parts = decode_answer(&response);
        // Another broker may have taken over the leader's old address.
        if parts.iter().any(|it| matches!(it.outcome, Outcome::Failed(_))) && from.is_outdated() {
            return Err(LinkError::Closed);
        }
        let bytes = parts
            .iter()
            .map(|it| if let Outcome::Records(Some(all)) = it.outcome { all.len() } else { 0 });
        self.fetcher.borrow_mut().on_transfer(bytes.sum(), self.shard.env().now().since(at));
        let deliveries = self.fetcher.borrow_mut().on_answer(session, seq, parts);
        let deliveries = deliveries.map_err(|error| LinkError::Io(std::io::Error::other(error)))?;
        // The next request continues where this response ends, before the response is applied.
        self.woken_if_due();
        self.carrying.set(true);
        self.carry_all_out(&deliveries).await;
        self.carrying.set(false);
        self.woken_if_due();
        self.wait_for_journals(&deliveries).await;
        Ok(())
    }

    /// The network may be faster than the devices of these partitions, and each batch that waits takes memory.
    async fn wait_for_journals(&self, deliveries: &[Delivery<&[u8]>]) {
        for journal in self.shard.stores.journals().filter(|it| it.is_congested()) {
            let mut all =
                deliveries.iter().filter_map(|it| self.shard.partitions().opened(it.answer.id));
            if all.any(|it| it.log().congested_journal().is_some_and(|its| its.is_same(journal))) {
                journal.room_unless_stalled().await;
            }
        }
    }

    /// The next response. The leader can time out only while a response is due.
    async fn answer(&self, receiving: &mut Receiving<E>) -> Result<ResponseFrame, LinkError> {
        let env = self.shard.env();
        let within = self.shard.options().broker.replication.fetch_wait_max + LATE;
        loop {
            let silent = match receiving.next_reusing(&self.shard.0.spare, within).await {
                Err(error @ LinkError::TimedOut(_)) => error,
                answer => return answer,
            };
            let sent = self.sent.borrow().front().map(|sent| sent.at);
            if sent.is_some_and(|at| at.after(within) <= env.now()) {
                return Err(silent);
            }
        }
    }

    /// Applies one response completely before the next is read, which keeps each partition's order.
    /// Partitions that wait for the device wait concurrently.
    async fn carry_all_out(&self, deliveries: &[Delivery<&[u8]>]) {
        if let [only] = deliveries {
            self.carry_out(only).await;
            return self.shard.env().maybe_yield().await;
        }
        let mut waiting = Vec::new();
        for delivery in deliveries {
            let mut one = Box::pin(self.carry_out(delivery));
            if future::poll_once(one.as_mut()).await.is_none() {
                waiting.push(one);
            }
            self.shard.env().maybe_yield().await;
        }
        std::future::poll_fn(|cx| {
            waiting.retain_mut(|one| one.as_mut().poll(cx).is_pending());
            if waiting.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    async fn carry_out(&self, delivery: &Delivery<&[u8]>) {
        let AnswerPart { id, .. } = delivery.answer;
        let Some(partition) = self.shard.partitions().opened(id) else {
            return self.fetcher.borrow_mut().remove(id);
        };
        if partition.log().end() < delivery.answer.aged {
            self.shard.partitions().producers.request();
        }
        if let Outcome::Records(Some(bytes)) = delivery.answer.outcome {
            self.shard.partitions().work.on_step(id, bytes.len());
        }
        let accepted = partition.accept(delivery).await;
        let now = self.shard.env().now();
        let mut fetcher = self.fetcher.borrow_mut();
        // A partition that now follows another leader leaves this stream.
        if partition.followed() != Some(self.leader) {
            return fetcher.remove(id);
        }
        match accepted {
            Accepted::Ignored => {}
            Accepted::Paused => fetcher.remove(id),
            Accepted::Taken(standing) => fetcher.on_progress(standing),
            Accepted::Place(standing) => fetcher.place(standing),
            Accepted::BackOff(standing, pause) => fetcher.place_at(standing, now.after(pause)),
        }
    }
}
