//! Checks the connections of a shard once a second. The guard notices clients that disconnected
//! while their requests wait. It closes connections that are idle or hold memory that others need.
//!
//! A connection may keep its memory until another one waits for it. Then the guard closes
//! connections whose current request or response has taken longer than [`HOLD_MAX`], largest
//! holders first. It spares hosts that hold no more than a fair part. The request that has been
//! arriving for longest may exceed the limit, unless its host exceeds it by a whole request already. So
//! several large requests that each lack a little memory do not wait for each other. A small host has [`HOLD_MAX`] for that.

use std::cell::{Cell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Shutdown};
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::time::Instant;
use futures_lite::future;

use super::Connection;
use super::authentication::STRANGER_TIME_MAX;
use crate::api::context::Role;
use crate::broker::queues::Handshakes;
use crate::broker::shard::Shard;
use crate::env::{NetEnv, Stream};
use crate::transport::budget::Budget;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn connections(&self) -> &Connections<E> {
        self.state()
    }

    /// Whether the shard is over its limit of connections by a quarter.
    pub(super) fn is_crowded(&self) -> bool {
        let max = self.options().connections_max;
        self.connections().len() > max + max / 4
    }
}

/// Time between two checks.
const EVERY: Duration = Duration::from_secs(1);
/// Longest time to receive one request or send one response while others wait for its memory.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// A connection that holds fewer bytes than this is not closed for its memory, unless there are so many
/// connections that such ones could hold a quarter of it.
const HELD_BYTES_MIN: usize = 64 << 10;
/// How many connections are closed at once when there are too many. The search costs more than the
/// connections do.
const ENDED_TOGETHER: usize = 16;
/// Most log lines per second about clients that broke the protocol. The rest are only counted.
const COMPLAINTS_MAX: u64 = 20;

/// The connections of one shard.
pub(crate) struct Connections<E: NetEnv> {
    /// Each connection is owned by its tasks.
    open: RefCell<BTreeMap<u64, Weak<Connection<E>>>>,
    /// The open ones of each host that came since the shard [is crowded](Shard::is_crowded).
    latecomers: RefCell<BTreeMap<IpAddr, BTreeSet<u64>>>,
    next: Cell<u64>,
    /// Complaints since the last check.
    complaints: Cell<u64>,
    /// The queues of TLS handshakes: for clients, and for other brokers.
    handshakes: [Handshakes; 2],
}

impl<E: NetEnv> Default for Connections<E> {
    fn default() -> Connections<E> {
        Connections {
            open: RefCell::default(),
            latecomers: RefCell::default(),
            next: Cell::new(0),
            complaints: Cell::new(0),
            handshakes: Default::default(),
        }
    }
}

impl<E: NetEnv> Connections<E> {
    /// The number of open connections.
    pub fn len(&self) -> usize {
        self.open.borrow().len()
    }

    /// Allocates a number for a new connection.
    pub(super) fn number(&self) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        number
    }

    /// Adds a connection.
    pub(super) fn enter(&self, connection: &Rc<Connection<E>>) {
        let mut latecomers = self.latecomers.borrow_mut();
        match connection.shard.is_crowded() {
            true => _ = latecomers.entry(connection.host()).or_default().insert(connection.number),
            false => latecomers.clear(),
        }
        self.open.borrow_mut().insert(connection.number, Rc::downgrade(connection));
    }

    pub(super) fn leave(&self, connection: &Connection<E>) {
        self.open.borrow_mut().remove(&connection.number);
        if let Entry::Occupied(mut of_host) = self.latecomers.borrow_mut().entry(connection.host())
            && of_host.get_mut().remove(&connection.number)
            && of_host.get().is_empty()
        {
            of_host.remove();
        }
    }

    /// The number of a host's open connections that came since the shard is crowded.
    pub(super) fn latecomers(&self, host: IpAddr) -> usize {
        self.latecomers.borrow().get(&host).map_or(0, BTreeSet::len)
    }

    /// The queue of a listener's TLS handshakes. A flood of clients does not delay a follower's.
    pub(super) fn handshakes(&self, role: Role) -> &Handshakes {
        &self.handshakes[usize::from(role != Role::Client)]
    }

    fn all(&self) -> Vec<Rc<Connection<E>>> {
        self.open.borrow().values().filter_map(Weak::upgrade).collect()
    }

    /// Whether one more complaint about a client may be logged in this second.
    pub(super) fn may_complain(&self) -> bool {
        self.complaints.set(self.complaints.get() + 1);
        self.complaints.get() <= COMPLAINTS_MAX
    }

    /// Closes some connections to make room for new ones. Picks the address with the most
    /// connections, and closes those that have been silent for longest. So one client cannot lock
    /// out all others. If over a 16th have not authenticated, only they are candidates. Fewer may be
    /// the new connections of an honest host.
    pub fn make_way(&self) {
        let mut all = self.all();
        let is_stranger = |one: &Rc<Connection<E>>| one.is_stranger.get() && !one.is_ended.get();
        if all.iter().filter(|one| is_stranger(one)).count() > ENDED_TOGETHER.max(all.len() / 16) {
            all.retain(is_stranger);
        }
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for connection in &all {
            *counts.entry(connection.host()).or_default() += 1;
        }
        let most = counts.into_iter().max_by_key(|(_, count)| *count).map(|(ip, _)| ip);
        let is_of_most = |one: &&Rc<Connection<E>>| {
            Some(one.host()) == most && !one.is_ended.get() && one.follower.borrow().is_none()
        };
        let mut silent: Vec<_> = all.iter().filter(is_of_most).collect();
        silent.sort_by_key(|one| (!one.is_stranger.get(), one.times.asked.get()));
        silent.truncate(ENDED_TOGETHER.max(all.len() / 128));
        for connection in silent {
            connection.end("there are too many connections, and this one was silent for longest");
        }
    }
}

/// When each current activity of a connection began.
pub(super) struct Times {
    /// When the connection came to this shard.
    opened: Instant,
    /// When the last request arrived, or when the connection opened if there was none.
    pub asked: Cell<Instant>,
    /// When bytes last came or went.
    pub active: Cell<Instant>,
    /// When a large request began to arrive.
    arrives: Cell<Option<Instant>>,
    /// When the reader began to start a request.
    pub starts: Cell<Option<Instant>>,
    /// When the oldest request began to wait for its response.
    pub waits: Cell<Option<Instant>>,
    /// When the broker began to send a response.
    pub sends: Cell<Option<Instant>>,
}

impl Times {
    pub fn new(now: Instant) -> Times {
        let (asked, nothing) = (Cell::new(now), || Cell::new(None));
        Times {
            opened: now,
            asked,
            active: Cell::new(now),
            arrives: nothing(),
            starts: nothing(),
            waits: nothing(),
            sends: nothing(),
        }
    }

    /// Notes that more of a large request is arriving.
    pub fn arrives(&self, now: Instant) {
        self.arrives.set(self.arrives.get().or(Some(now)));
    }

    /// Notes that a whole request has arrived.
    pub fn arrived(&self, now: Instant) {
        self.asked.set(now);
        self.active.set(now);
        self.arrives.set(None);
    }

    /// When the oldest current activity began.
    fn since(&self) -> Option<Instant> {
        [&self.arrives, &self.starts, &self.waits, &self.sends]
            .into_iter()
            .filter_map(Cell::get)
            .min()
    }
}

impl<E: NetEnv> Connection<E> {
    /// Whether a request is arriving or waits for its response.
    fn is_busy(&self) -> bool {
        self.started.value() > self.answered.value() || self.account.held() > 0
    }

    /// Closes the connection from outside its tasks.
    fn end(&self, why: &str) {
        if self.has_moved.get() || self.is_ended.replace(true) {
            return;
        }
        let peer = self.channel.socket.peer();
        match self.shard.connections().may_complain() {
            true => tracing::warn!(%peer, held = self.account.held(), "connection closed: {why}"),
            false => tracing::debug!(%peer, "connection closed: {why}"),
        }
        self.left.raise(1);
        self.account.is_closed.store(true, Ordering::Relaxed);
        self.channel.socket.shutdown(Shutdown::Both);
    }

    /// Detects a client that has left or stopped reading, if no response went out since the last
    /// check.
    fn look(&self, now: Instant) {
        if self.is_stranger.get() && now.after(EVERY).since(self.times.opened) > STRANGER_TIME_MAX {
            return self.end("its client did not authenticate in time");
        }
        let answered = self.answered.value();
        let waits = self.is_busy() && self.looked_at.replace(answered) == answered;
        if waits && self.left.value() == 0 && self.channel.socket.is_left() {
            self.left.raise(1);
        }
        let idle_max = self.shard.options().broker.connection_idle_max;
        let sends = self.times.sends.get().map(|since| now.since(since));
        if sends.zip(idle_max).is_some_and(|(sends, max)| sends > max) {
            self.end("its client does not read the response");
        }
        // A connection that waits for a response is not idle.
        let is_silent = idle_max.is_some_and(|max| now.since(self.times.active.get()) > max);
        if is_silent && self.started.value() == answered {
            tracing::debug!(peer = %self.channel.socket.peer(), "connection closed: it was idle for too long");
            self.channel.socket.shutdown(Shutdown::Both);
        }
    }
}

/// Checks the connections until the shard stops.
pub(crate) async fn run<E: NetEnv>(shard: Shard<E>) {
    let (connections, budget) = (shard.connections(), &shard.0.budget);
    loop {
        let next = shard.env().now().after(EVERY);
        let stopping = async {
            let _ = shard.0.phase.stopping.reach(1).await;
        };
        future::or(stopping, shard.env().sleep_until(next)).await;
        if shard.0.phase.stopping.value() > 0 {
            return;
        }
        let all = connections.all();
        for connection in &all {
            connection.look(shard.env().now());
            shard.env().turn().await;
        }
        if budget.waiting() > 0 || budget.left() == 0 {
            make_room(&all, shard.env().now(), budget);
        }
        shard.metrics().has(all.len(), budget.held());
        // Memory that other shards free wakes no waiter.
        budget.look_again();
        budget.forget_hosts();
        shard.0.peers.close_idle(shard.env().now());
        let untold = connections.complaints.replace(0).saturating_sub(COMPLAINTS_MAX);
        if untold > 0 {
            tracing::warn!(untold, "more connections were closed because of client errors");
        }
    }
}

/// Frees memory for waiting connections. Closes those that have held memory for too long, until
/// a quarter of the budget is free. Lets the request that has been arriving for longest continue.
fn make_room<E: NetEnv>(all: &[Rc<Connection<E>>], now: Instant, budget: &Budget) {
    let (max, fair) = (budget.bytes_max(), budget.fair_bytes());
    let wanted = budget.held().saturating_sub(max) + max / 4;
    let has_had_its_turn =
        |one: &Connection<E>| one.goes_on.get().is_some_and(|since| now.since(since) >= HOLD_MAX);
    let is_late = |one: &&Rc<Connection<E>>| {
        let (held, part) = (one.account.held(), max / 4 / all.len());
        one.times.since().is_some_and(|since| now.since(since) >= HOLD_MAX)
            && held >= part.clamp(1, HELD_BYTES_MIN)
            && !one.may_follow()
            && (one.account.held_by_host() > fair || has_had_its_turn(one))
    };
    let mut late: Vec<_> = all.iter().filter(is_late).collect();
    late.sort_by_key(|one| std::cmp::Reverse(one.account.held()));
    let mut freed = 0;
    for connection in late {
        if freed >= wanted {
            break;
        }
        freed += connection.account.held();
        connection.end("it holds memory that others wait for");
    }
    // Only one request may exceed the budget at a time. It keeps that right only while its
    // connection holds enough memory to be closed for it.
    let mut arriving = Vec::new();
    for one in all.iter().filter(|one| one.left.value() == 0) {
        let since = one.goes_on.take().filter(|_| one.account.held() >= HELD_BYTES_MIN);
        let host_max = max + one.shard.options().broker.request_bytes_max;
        if since.is_some() || one.lacks_room.get() && one.account.held_by_host() < host_max {
            arriving.push(((since.is_none(), one.times.arrives.get()), since, one));
        }
    }
    if let Some((_, since, eldest)) = arriving.into_iter().min_by_key(|(rank, ..)| *rank) {
        eldest.goes_on.set(since.or(Some(now)));
    }
}
