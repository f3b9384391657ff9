//! Times the requests of one connection, and counts them for their client: see [`crate::top`].
//!
//! A request has a [`Trace`] for each of three stages: its arrival, the reader's work on it, and the writer's. Between
//! them it may wait behind earlier requests of its connection. That time goes to the causes for which the reader or the
//! writer has waited meanwhile, so a request behind one that waits for a follower names that follower, too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use engine::time::Instant;
use wire::api_versions::ApiVersionsRequest;
use wire::{Message, Reader, RequestHeader};

use super::{Connection, End};
use crate::api::context::Client;
use crate::env::{NetEnv, Stream};
use crate::top::{Cause, ClientCounts, Identity, LAG_MIN, SLOW_MIN, Spent, Tally, Trace, earlier};

/// The kernel tells a socket's times in ticks of up to this length.
const TICK_MAX: Duration = Duration::from_millis(4);

/// The state of a connection's timing.
#[derive(Default)]
pub(super) struct Timing {
    /// The time of the last read's bytes from their arrival to that read.
    last_read: Cell<Trace>,
    /// The time for which the reader has worked or waited since.
    since_read: Cell<Spent>,
    /// A running total of the writer's time, and the end of its last request.
    written: Cell<Spent>,
    answered_at: Cell<Instant>,
    /// The end of the time that counts as throttled.
    throttled_until: Cell<Instant>,
    /// The client of the newest request. Other brokers and strangers have none.
    tally: RefCell<Option<Rc<Tally>>>,
    /// As its ApiVersions has named it.
    pub software: RefCell<String>,
}

/// A request that the reader has started.
#[derive(Default)]
pub(super) struct Timed {
    trace: Trace,
    /// The writer's running total at that time.
    written: Spent,
    tally: Option<Rc<Tally>>,
    pub counts: ClientCounts,
    /// The pause that its response asks of the client.
    pub pause: Duration,
}

impl Timing {
    pub(super) fn new(now: Instant, software: String) -> Timing {
        Timing { last_read: Trace::new(now).into(), software: software.into(), ..Timing::default() }
    }

    /// The time for which the reader has not read, because it has worked or waited.
    fn on_held(&self, spent: &Spent) {
        let mut sum = self.since_read.get();
        sum.accrue(spent);
        self.since_read.set(sum);
    }

    /// The part of a throttled time that is not counted yet, in microseconds.
    pub(super) fn on_throttled(&self, from: Instant, to: Instant) -> u64 {
        let counted = self.throttled_until.get();
        self.throttled_until.set(counted.max(to));
        to.since(counted.max(from)).as_micros() as u64
    }

    /// The writer's stage of a request, from when its turn has come.
    #[inline]
    pub(super) fn begin_turn(&self, timed: &mut Timed) -> Trace {
        let answered_at = self.answered_at.get();
        if answered_at > timed.trace.at() {
            timed.trace.follow(&self.written.get().since(&timed.written), answered_at);
        }
        Trace::new(timed.trace.at())
    }
}

impl<E: NetEnv> Connection<E> {
    /// Goes on with the arrival of a request, or begins that. `has_read` says whether a read has ended since the last call.
    #[inline]
    pub(super) fn time_arrival(&self, arrival: &mut Option<Trace>, has_read: bool, now: Instant) {
        let (timing, busy_since) = (&self.timing, || self.shard.env().busy_since(now));
        match arrival {
            Some(trace) => {
                trace.wait(Cause::Network, busy_since(), now);
                timing.last_read.set(Trace::new(now));
                timing.since_read.take();
            }
            None if has_read => {
                let (held, lag) = (timing.since_read.take(), now.since(busy_since()));
                let unseen = lag + Duration::from_micros(held.total_micros());
                let trace = match unseen < LAG_MIN {
                    true => Trace::new(now),
                    false => self.late_arrival(held, lag, now),
                };
                timing.last_read.set(trace);
                *arrival = Some(trace);
            }
            None => {
                let trace = arrival.insert(timing.last_read.get());
                trace.follow(&timing.since_read.get(), now);
            }
        }
    }

    /// The time for which the bytes of a read have lain in the socket, while the reader was `held` or its shard had a `lag`.
    /// The socket knows only when the last of them came.
    #[cold]
    fn late_arrival(&self, mut held: Spent, lag: Duration, now: Instant) -> Trace {
        held.charge(Cause::Queue, u32::try_from(lag.as_micros()).unwrap_or(u32::MAX));
        let (told, unseen) = (self.channel.socket.silence(), held.total_micros());
        let waited = told.min(Duration::from_micros(unseen)).max(told.saturating_sub(TICK_MAX));
        let mut trace = Trace::new(earlier(now, waited));
        trace.follow(&held, now);
        trace
    }

    /// Waits until so many requests are answered. The time goes to their causes.
    #[inline]
    pub(super) async fn await_answers(&self, count: u64, trace: &mut Trace) -> Result<(), End> {
        if self.answered.value() < count {
            let before = self.timing.written.get();
            self.answered.reach(count).await.map_err(|_| End::Closed)?;
            trace.follow(&self.timing.written.get().since(&before), self.shard.env().now());
        }
        Ok(())
    }

    /// Like [`Connection::await_answers`], for a reader that is between two requests.
    pub(super) async fn hold_reader(&self, count: u64) -> Result<(), End> {
        let mut trace = Trace::new(self.shard.env().now());
        self.await_answers(count, &mut trace).await?;
        self.timing.on_held(&trace.spent);
        Ok(())
    }

    /// Joins a request's arrival and the reader's stage. `timed` has its counts.
    #[inline]
    pub(super) fn end_start(
        &self,
        (header, client): (&RequestHeader<'_>, &Client),
        (arrival, stage): (&Trace, &Trace),
        timed: &mut Timed,
    ) {
        self.timing.on_held(&stage.spent);
        timed.trace = *arrival;
        timed.trace.append(stage);
        timed.written = self.timing.written.get();
        if !self.is_peer.get() && !self.is_stranger.get() {
            timed.tally = Some(self.tally_of(client, header.client_id.unwrap_or_default()));
        }
    }

    #[inline]
    fn tally_of(&self, client: &Client, client_id: &str) -> Rc<Tally> {
        let is_same = |it: &&Rc<Tally>| *it.identity.client_id == *Identity::shorten(client_id);
        if let Some(tally) = self.timing.tally.borrow().as_ref().filter(is_same) {
            return tally.clone();
        }
        self.end_tally();
        let (user, host) = (client.principal.user(), client.peer.ip().to_canonical());
        let identity = Identity::new(user, client_id, host, &self.timing.software.borrow());
        self.timing.tally.borrow_mut().insert(Rc::new(Tally::new(identity))).clone()
    }

    /// Hands in the counts of its client. The next request begins another tally.
    pub(super) fn end_tally(&self) {
        if let Some(tally) = self.timing.tally.take() {
            self.shard.top.clients.hand_in(&tally);
        }
    }

    /// Hands in the counts of a connection that has gone idle.
    pub(super) fn collect_tally(&self, now: Instant) {
        if let Some(tally) = &*self.timing.tally.borrow() {
            self.shard.top.clients.collect(tally, now);
        }
    }

    /// Notes the software that an ApiVersions names.
    pub(super) fn note_software(&self, header: &RequestHeader<'_>, mut body: Reader<'_>) {
        if header.api.key == ApiVersionsRequest::KEY
            && let Ok(request) = ApiVersionsRequest::decode(&mut body, header.version)
            && !request.client_software_name.is_empty()
        {
            let names = [request.client_software_name, request.client_software_version];
            let software = names.map(Identity::shorten).join(" ");
            if self.timing.software.replace(software) != *self.timing.software.borrow() {
                self.end_tally();
            }
        }
    }

    /// Counts a request whose writer's stage has ended. Returns its time.
    #[inline]
    pub(super) fn on_answered(&self, api: i16, timed: &mut Timed, stage: &Trace) -> Spent {
        let (Timed { trace, tally, counts, pause, .. }, timing) = (timed, &self.timing);
        let (mut written, now, top) = (timing.written.get(), stage.at(), &self.shard.top);
        written.accrue(&stage.spent);
        timing.written.set(written);
        timing.answered_at.set(now);
        trace.append(stage);
        let Some(tally) = tally.take() else { return trace.spent };
        if !pause.is_zero() {
            // A client that obeys has the same delay as one whose next request is held.
            let micros = u32::try_from(pause.as_micros()).unwrap_or(u32::MAX);
            let held = trace.spent.micros_of(Cause::Quota);
            trace.spent.charge(Cause::Quota, micros.saturating_sub(held));
            counts.throttled_micros += timing.on_throttled(now, now.after(*pause));
        }
        top.clients.count(&tally, *counts, now);
        if Rc::strong_count(&tally) == 1 {
            // The connection has gone on with another one, or has ended.
            top.clients.hand_in(&tally);
        }
        if trace.spent.latency_micros() >= SLOW_MIN.as_micros() as u64 {
            top.slowest.borrow_mut().offer(&tally, api, trace);
        }
        trace.spent
    }
}
