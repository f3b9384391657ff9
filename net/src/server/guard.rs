//! Looks after the connections of a shard once a second: notices clients that have left while the
//! broker waits for them, and ends those that are idle or keep memory from the others.
//!
//! Memory that a connection holds is its own affair until somebody else waits for it. Then a
//! connection whose present request or answer has taken longer than [`HOLD_MAX`] is ended, those
//! that hold most first, and the request that has been arriving for longest may go on beyond the
//! limit: so several large requests that each lack a little do not wait for each other.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, Shutdown};
use std::rc::{Rc, Weak};
use std::time::Duration;

use engine::time::Instant;
use futures_lite::future;

use super::Connection;
use crate::broker::shard::Shard;
use crate::env::{NetEnv, Stream};

impl<E: NetEnv> Shard<E> {
    pub(crate) fn connections(&self) -> &Connections<E> {
        self.state()
    }
}

/// How often it looks.
const EVERY: Duration = Duration::from_secs(1);
/// How long one request may arrive, or one answer be read, while others wait for its memory.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// A connection that holds less is not ended for its memory, in bytes.
const HELD_BYTES_MIN: usize = 64 << 10;
/// Connections that are ended together when there are too many: the search costs more than they do.
const ENDED_TOGETHER: usize = 16;
/// Lines that are logged in one second about clients that broke the protocol. The rest is counted.
const COMPLAINTS_MAX: u64 = 20;

/// The connections of one shard.
pub(crate) struct Connections<E: NetEnv> {
    /// Each belongs to its own tasks.
    open: RefCell<BTreeMap<u64, Weak<Connection<E>>>>,
    next: Cell<u64>,
    /// Complaints since the last look.
    complaints: Cell<u64>,
}

impl<E: NetEnv> Default for Connections<E> {
    fn default() -> Connections<E> {
        Connections { open: RefCell::default(), next: Cell::new(0), complaints: Cell::new(0) }
    }
}

impl<E: NetEnv> Connections<E> {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.open.borrow().len()
    }

    /// A number for another one.
    pub(super) fn number(&self) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        number
    }

    /// Adds one.
    pub(super) fn enter(&self, connection: &Rc<Connection<E>>) {
        self.open.borrow_mut().insert(connection.number, Rc::downgrade(connection));
    }

    pub(super) fn leave(&self, number: u64) {
        self.open.borrow_mut().remove(&number);
    }

    fn all(&self) -> Vec<Rc<Connection<E>>> {
        self.open.borrow().values().filter_map(Weak::upgrade).collect()
    }

    /// Whether one more complaint about a client may be logged in this second.
    pub(super) fn may_complain(&self) -> bool {
        self.complaints.set(self.complaints.get() + 1);
        self.complaints.get() <= COMPLAINTS_MAX
    }

    /// Ends some connections, so that others can come: of the address that has most, those that have
    /// asked for nothing for longest. One client cannot keep out all others.
    pub fn make_way(&self) {
        let all = self.all();
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        let host = |one: &Connection<E>| host_of(one.stream.peer().ip());
        for connection in &all {
            *counts.entry(host(connection)).or_default() += 1;
        }
        let most = counts.into_iter().max_by_key(|(_, count)| *count).map(|(ip, _)| ip);
        let is_of_most = |one: &&Rc<Connection<E>>| {
            Some(host(one)) == most && one.left.value() == 0 && one.follower.borrow().is_none()
        };
        let mut silent: Vec<_> = all.iter().filter(is_of_most).collect();
        silent.sort_by_key(|connection| connection.times.asked.get());
        silent.truncate(ENDED_TOGETHER);
        for connection in silent {
            connection.end("there are too many connections, and this one was silent for longest");
        }
    }
}

/// What stands for a host: one that speaks IPv6 has all addresses of a network of 64 bits.
fn host_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    }
}

/// Since when a connection does what it does.
pub(super) struct Times {
    /// When its last request had arrived; when it was opened, if there was none.
    pub asked: Cell<Instant>,
    /// When bytes last came or went.
    pub active: Cell<Instant>,
    /// A large request arrives.
    arrives: Cell<Option<Instant>>,
    /// The oldest request waits for its answer.
    pub waits: Cell<Option<Instant>>,
    /// An answer is sent.
    pub sends: Cell<Option<Instant>>,
}

impl Times {
    pub fn new(now: Instant) -> Times {
        let (asked, nothing) = (Cell::new(now), || Cell::new(None));
        Times {
            asked,
            active: Cell::new(now),
            arrives: nothing(),
            waits: nothing(),
            sends: nothing(),
        }
    }

    /// More of a large request arrives.
    pub fn arrives(&self, now: Instant) {
        self.arrives.set(self.arrives.get().or(Some(now)));
    }

    /// A request is there.
    pub fn arrived(&self, now: Instant) {
        self.asked.set(now);
        self.active.set(now);
        self.arrives.set(None);
    }

    /// Since when it has been at the oldest of these.
    fn since(&self) -> Option<Instant> {
        [&self.arrives, &self.waits, &self.sends].into_iter().filter_map(Cell::get).min()
    }
}

impl<E: NetEnv> Connection<E> {
    /// Whether a request arrives or waits for its answer.
    fn is_busy(&self) -> bool {
        self.started.value() > self.answered.value() || self.account.held() > 0
    }

    /// Ends it from outside.
    fn end(&self, why: &str) {
        if self.has_moved.get() {
            return;
        }
        let peer = self.stream.peer();
        match self.shard.connections().may_complain() {
            true => tracing::warn!(%peer, held = self.account.held(), "connection closed: {why}"),
            false => tracing::debug!(%peer, "connection closed: {why}"),
        }
        self.left.raise(1);
        self.stream.shutdown(Shutdown::Both);
    }

    /// Notices that the client has left, or reads nothing, if there was no answer since the last
    /// look.
    fn look(&self, now: Instant) {
        let answered = self.answered.value();
        let waits = self.is_busy() && self.looked_at.replace(answered) == answered;
        if waits && self.left.value() == 0 && self.stream.is_left() {
            self.left.raise(1);
        }
        let idle_max = self.shard.options().broker.connection_idle_max;
        let sends = self.times.sends.get().map(|since| now.since(since));
        if sends.zip(idle_max).is_some_and(|(sends, max)| sends > max) {
            self.end("its client does not read the answer");
        }
        // Waiting for an answer is not idling.
        let is_silent = idle_max.is_some_and(|max| now.since(self.times.active.get()) > max);
        if is_silent && self.started.value() == answered {
            tracing::debug!(peer = %self.stream.peer(), "connection closed: it was idle for too long");
            self.stream.shutdown(Shutdown::Both);
        }
    }
}

/// Looks after the connections until the shard stops.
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
            let beyond = budget.held().saturating_sub(budget.bytes_max());
            make_room(&all, shard.env().now(), beyond + budget.bytes_max() / 4);
        }
        shard.metrics().has(all.len(), budget.held());
        // What other shards have let go of wakes nobody.
        budget.look_again();
        let untold = connections.complaints.replace(0).saturating_sub(COMPLAINTS_MAX);
        if untold > 0 {
            tracing::warn!(untold, "more connections were closed for what their clients did");
        }
    }
}

/// Others wait for memory: those that hold some for too long end, until about `wanted` bytes come
/// free, and the request that arrives for longest goes on.
fn make_room<E: NetEnv>(all: &[Rc<Connection<E>>], now: Instant, wanted: usize) {
    let is_late = |one: &&Rc<Connection<E>>| {
        let held = one.account.held();
        one.times.since().is_some_and(|since| now.since(since) >= HOLD_MAX)
            && held >= HELD_BYTES_MIN
            && !one.may_follow()
    };
    let mut late: Vec<_> = all.iter().filter(is_late).collect();
    late.sort_by_key(|connection| std::cmp::Reverse(connection.account.held()));
    let mut freed = 0;
    for connection in late {
        if freed >= wanted {
            break;
        }
        freed += connection.account.held();
        connection.end("it holds memory that others wait for");
    }
    // One at a time. It keeps that right only while it holds enough to be ended for it.
    let mut arriving = Vec::new();
    for one in all.iter().filter(|one| one.left.value() == 0) {
        let goes_on = one.goes_on.take() && one.account.held() >= HELD_BYTES_MIN;
        if goes_on || one.lacks_room.get() {
            arriving.push(((!goes_on, one.times.arrives.get()), one));
        }
    }
    if let Some((_, eldest)) = arriving.into_iter().min_by_key(|(rank, _)| *rank) {
        eldest.goes_on.set(true);
    }
}
