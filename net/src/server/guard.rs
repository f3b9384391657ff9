//! Checks the connections of a shard once a second. The guard notices clients that disconnected
//! while their requests wait. It closes connections that are idle, or stalled while they hold something scarce.
//!
//! A transfer is *stalled* when its client has moved no byte for `connections.max.stall.ms`. A slow one is
//! never closed, and neither is one that waits for the broker.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::Shutdown;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::env::Region;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;

use super::Connection;
use super::authentication::STRANGER_TIME_MAX;
use crate::api::context::Role;
use crate::broker::admission::queues::Handshakes;
use crate::broker::shard::Shard;
use crate::env::{NetEnv, Stream};
use crate::limits::Limit;
use crate::limits::pool::reserve_of;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn connections(&self) -> &Connections<E> {
        self.state()
    }
}

/// Time between two checks.
const EVERY: Duration = Duration::from_secs(1);
/// Most log lines per second about clients that broke the protocol. The rest are only counted.
const COMPLAINTS_MAX: u64 = 20;

/// The connections of one shard.
pub(crate) struct Connections<E: NetEnv> {
    /// Each connection is owned by its tasks.
    open: RefCell<BTreeMap<u64, Weak<Connection<E>>>>,
    next: Cell<u64>,
    /// Complaints since the last check.
    complaints: Cell<u64>,
    /// The queues of TLS handshakes: for clients, and for other brokers.
    handshakes: [Handshakes; 2],
    /// Rises with each connection that comes.
    entered: Watch,
}

impl<E: NetEnv> Default for Connections<E> {
    fn default() -> Connections<E> {
        Connections {
            open: RefCell::default(),
            next: Cell::new(0),
            complaints: Cell::new(0),
            handshakes: Default::default(),
            entered: Watch::new(0),
        }
    }
}

impl<E: NetEnv> Connections<E> {
    /// Allocates a number for a new connection.
    pub(super) fn number(&self) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        number
    }

    /// Adds a connection.
    pub(super) fn enter(&self, connection: &Rc<Connection<E>>) {
        self.open.borrow_mut().insert(connection.number, Rc::downgrade(connection));
        self.entered.raise(self.entered.value() + 1);
    }

    pub(super) fn leave(&self, connection: &Connection<E>) {
        self.open.borrow_mut().remove(&connection.number);
        connection.end_tally();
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
}

/// The times of a connection.
pub(super) struct Times {
    /// When the connection came to this shard.
    opened: Instant,
    /// When the last request arrived, or when the connection opened if there was none.
    pub asked: Cell<Instant>,
    /// When bytes last came or went.
    pub active: Cell<Instant>,
    /// When the files of a stalled response were last checked.
    files_checked: Cell<Instant>,
}

impl Times {
    pub(super) fn new(now: Instant) -> Times {
        Times {
            opened: now,
            asked: Cell::new(now),
            active: Cell::new(now),
            files_checked: Cell::new(now),
        }
    }

    /// Notes that a whole request has arrived.
    pub(super) fn arrived(&self, now: Instant) {
        self.asked.set(now);
        self.active.set(now);
    }
}

/// The progress of one direction of a connection. Only the guard reads the clock for it.
#[derive(Default)]
pub(super) struct Transfer {
    /// Whether the broker waits for the client.
    is_waiting: Cell<bool>,
    /// Since when the guard has seen no step.
    still_since: Cell<Option<Instant>>,
}

impl Transfer {
    /// Notes progress, and whether the broker now waits for more of the same request or response.
    pub(super) fn step(&self, is_waiting: bool) {
        self.is_waiting.set(is_waiting);
        self.still_since.set(None);
    }

    /// For how long the broker has waited without a step, at least.
    fn stalled_for(&self, now: Instant) -> Duration {
        if !self.is_waiting.get() {
            return Duration::ZERO;
        }
        let since = self.still_since.get().unwrap_or(now);
        self.still_since.set(Some(since));
        now.since(since)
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
        self.collect_tally(now);
        if self.is_stranger.get() && now.after(EVERY).since(self.times.opened) > STRANGER_TIME_MAX {
            return self.end("its client did not authenticate in time");
        }
        let answered = self.answered.value();
        let waits = self.is_busy() && self.looked_at.replace(answered) == answered;
        if waits && self.left.value() == 0 && self.channel.socket.is_left() {
            self.left.raise(1);
        }
        let idle_max = self.shard.options().broker.connection_idle_max;
        let stall_max = self.shard.options().broker.limits.stall_max;
        self.receiving.stalled_for(now);
        let unread_for = self.sending.stalled_for(now);
        if idle_max.is_some_and(|max| unread_for > max) {
            self.end("its client does not read the response");
        }
        if unread_for >= stall_max && now.since(self.times.files_checked.get()) >= stall_max {
            self.times.files_checked.set(now);
            if self.sent_files.borrow().iter().any(Region::is_deleted) {
                self.shard.hit(Limit::Stall, self.tenant.get());
                self.end("its unread response keeps a deleted segment on the disk");
            }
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
            let _ = shard.phase.stopping.reach(1).await;
        };
        future::or(stopping, shard.env().sleep_until(next)).await;
        if shard.phase.stopping.value() > 0 {
            return;
        }
        let all = connections.all();
        for connection in &all {
            connection.look(shard.env().now());
            shard.env().maybe_yield().await;
        }
        if budget.take_shortage() {
            close_stalled(&shard, &all);
        }
        shard.metrics().has(all.len(), budget.held());
        shard.metrics().finds_late(shard.top.lateness.borrow_mut().percents(shard.env().now()));
        if shard.index == 0 {
            let (metrics, clients) = (&shard.options().metrics, &shard.options().pools.clients);
            metrics.limits.set_usage(Limit::Connections, clients.held(), clients.capacity());
        }
        leave_descriptors(&shard);
        // Memory that other shards free wakes no waiter.
        budget.look_again();
        shard.partitions().peers.close_idle(shard.env().now());
        let untold = connections.complaints.replace(0).saturating_sub(COMPLAINTS_MAX);
        if untold > 0 {
            tracing::warn!(untold, "more connections were closed because of client errors");
        }
        if shard.is_parked() && all.is_empty() && connections.open.borrow().is_empty() {
            shard.metrics().finds_late(Vec::new());
            let entered = connections.entered.reach(connections.entered.value() + 1);
            future::or(shard.unparked(), async { _ = entered.await }).await;
        }
    }
}

/// Fits the logs' open files to the connections. Logs that were created after the connections had taken their descriptors must
/// share fewer. Readers borrow three quarters of those that connections do not use. The rest covers a surge until the next call.
pub(super) fn leave_descriptors<E: NetEnv>(shard: &Shard<E>) {
    let (options, dirs) = (shard.options(), shard.stores.dirs.all.len());
    let (all, held) = (options.sizing.descriptors(), options.pools.clients.held());
    let left =
        match held > options.sizing.connections_max + reserve_of(options.sizing.connections_max) {
            true => (all - all / 8).saturating_sub(held) / shard.routes.width() / dirs,
            false => usize::MAX,
        };
    let lent =
        options.sizing.connections_max.saturating_sub(held) / 4 * 3 / shard.routes.width() / dirs;
    for logs in (0..dirs).map(|at| shard.stores.shared(at)) {
        logs.limit_written_files(shard.env(), left);
        logs.lend_to_readers(shard.env(), lent);
    }
}

/// Frees memory for waiting connections: closes stalled ones, the largest first, until half of the budget is free.
fn close_stalled<E: NetEnv>(shard: &Shard<E>, all: &[Rc<Connection<E>>]) {
    let (now, budget) = (shard.env().now(), &shard.0.budget);
    let is_stalled = |one: &&Rc<Connection<E>>| {
        let stalled_for = one.receiving.stalled_for(now).max(one.sending.stalled_for(now));
        stalled_for >= shard.options().broker.limits.stall_max
            && one.account.held() > 0
            && !one.may_follow()
    };
    let mut stalled: Vec<_> = all.iter().filter(is_stalled).collect();
    stalled.sort_by_cached_key(|one| one.account.held());
    let mut excess = budget.held().saturating_sub(budget.bytes_max() / 2);
    while let Some(connection) = stalled.pop().filter(|_| excess > 0) {
        excess = excess.saturating_sub(connection.account.held());
        shard.hit(Limit::Stall, connection.tenant.get());
        connection.end("it makes no progress, and holds memory that others wait for");
    }
}
