//! Counts the traffic of each client. A connection counts in a [`Tally`] of its own, and hands that in once for each window.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::ops::AddAssign;
use std::sync::Arc;

use engine::time::Instant;

use super::heaviest::{Heaviest, Weighed};
use super::trace::Cause;
use super::windows::Windows;
use super::{Rates, WINDOW, settled};

/// Most clients of one window.
pub(super) const CLIENTS_MAX: usize = 448;
/// Most bytes of each name. Clients choose them, and may send 32 KiB.
const NAME_BYTES_MAX: usize = 128;
/// A request costs a shard about as much as so many bytes.
const REQUEST_WEIGHT: u64 = 8 << 10;

/// The connections of a host with the same user, client id and software count as one client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    /// A hash of the other fields.
    pub(super) key: u64,
    pub user: Box<str>,
    pub client_id: Box<str>,
    pub host: IpAddr,
    /// Its name and version; empty if the client has not told them.
    pub software: Box<str>,
}

impl Identity {
    pub(crate) fn new(user: &str, client_id: &str, host: IpAddr, software: &str) -> Identity {
        let [user, client_id, software] = [user, client_id, software].map(Identity::shorten);
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let key = hasher.hash_one((user, client_id, host, software));
        Identity {
            key,
            user: user.into(),
            client_id: client_id.into(),
            host,
            software: software.into(),
        }
    }

    /// As much of a name as is kept.
    #[inline]
    pub(crate) fn shorten(name: &str) -> &str {
        &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientCounts {
    pub requests: u64,
    /// The bytes of its requests, and of their responses.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The batches of its Produce requests, and their bytes.
    pub batches: u64,
    pub batch_bytes: u64,
    /// The time for which a quota has held its requests, or has asked it to pause.
    pub throttled_micros: u64,
}

impl AddAssign for ClientCounts {
    #[inline]
    fn add_assign(&mut self, other: ClientCounts) {
        self.requests += other.requests;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.batches += other.batches;
        self.batch_bytes += other.batch_bytes;
        self.throttled_micros += other.throttled_micros;
    }
}

impl ClientCounts {
    /// About the work that they have made, in bytes.
    pub(crate) fn weight(&self) -> u64 {
        self.bytes_in + self.bytes_out + REQUEST_WEIGHT * self.requests
    }
}

type Row = (Arc<Identity>, ClientCounts);

impl Weighed for Row {
    fn weight(&self) -> u64 {
        self.1.weight()
    }
}

/// The counts of one client on one connection, since they were last handed in.
pub(crate) struct Tally {
    pub identity: Arc<Identity>,
    counts: Cell<ClientCounts>,
    /// The end of their window.
    until: Cell<Instant>,
    /// The longest latency by kind of cause that it has offered to the slowest requests, and the end of their window.
    pub(super) offered: Cell<([u32; Cause::KINDS - 1], Instant)>,
}

impl Tally {
    pub(crate) fn new(identity: Identity) -> Tally {
        let (counts, until, offered) = Default::default();
        Tally { identity: identity.into(), counts, until, offered }
    }
}

/// The clients of one shard.
pub(crate) struct Clients(RefCell<Rates<Heaviest<u64, Row, CLIENTS_MAX>>>);

impl Default for Clients {
    fn default() -> Clients {
        Clients(Windows::new(WINDOW).into())
    }
}

impl Clients {
    #[inline]
    pub(crate) fn count(&self, tally: &Tally, counts: ClientCounts, now: Instant) {
        if now >= tally.until.get() {
            self.hand_in(tally);
            tally.until.set(self.0.borrow().end_of(now));
        }
        let mut sum = tally.counts.get();
        sum += counts;
        tally.counts.set(sum);
    }

    /// Takes the counts of a tally whose window has ended.
    pub(crate) fn collect(&self, tally: &Tally, now: Instant) {
        if now >= tally.until.get() {
            self.hand_in(tally);
        }
    }

    /// Takes the counts of a tally.
    pub(crate) fn hand_in(&self, tally: &Tally) {
        let (counts, identity) = (tally.counts.take(), &tally.identity);
        if counts != ClientCounts::default()
            && let Some(window) =
                self.0.borrow_mut().at(Instant::from_nanos(tally.until.get().nanos() - 1))
        {
            window.row(identity.key, || (identity.clone(), ClientCounts::default())).1 += counts;
        }
    }

    /// The counts of the busiest clients in the last [`RATE_SPAN`](super::RATE_SPAN). A client has one item for each window.
    pub(crate) fn rows(&self, now: Instant) -> Vec<(Arc<Identity>, ClientCounts)> {
        settled(&self.0.borrow(), now)
            .flat_map(Heaviest::rows)
            .map(|(_, row)| row.clone())
            .collect()
    }
}
