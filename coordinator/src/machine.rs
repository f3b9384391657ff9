//! The interface of a replicated machine: state that is stored in a log.
//!
//! A machine has *replicated* state, which only [`Machine::apply`] changes and which a replay of the log
//! rebuilds. Its *volatile* state is lost when its driver ends. A decision reads the state and returns
//! the records that carry it out. [`crate::runtime`] appends and applies them, and holds each reply
//! until everything that the machine had seen is committed (except replies about volatile state only,
//! [`Outcome::reply_now`]). So a machine needs no rollback: a driver that loses its log drops the
//! machine and replays.
//!
//! Pure: no clock, no randomness, no IO. Time and random words come with each [`Moment`].

use std::ops::Bound;

use engine::ids::{Offset, ProducerId};
use engine::time::{Instant, Timestamp};

/// Identifies a request. The driver gives each request a new token. The machine only hands it back,
/// perhaps much later (a parked request).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub u64);

/// The time and randomness for one decision.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The monotonic clock; timers are set in it.
    pub now: Instant,
    /// The wall clock, for timestamps that people read.
    pub wall: Timestamp,
    /// The clock for expiry by age ([`engine::env::Env::wall_for_ages`]).
    pub ages_by: Timestamp,
    /// 128 random bits, fresh for this decision.
    pub random: [u64; 2],
}

/// A record as it stands in a log: a key and a value, either of which may be null.
pub trait Stored: Sized {
    /// Why bytes are not such a record.
    type Error: std::error::Error + 'static;

    /// The key and the value.
    fn store(&self) -> (Option<Vec<u8>>, Option<Vec<u8>>);

    /// The record that a key and a value stand for.
    fn load(key: Option<&[u8]>, value: Option<&[u8]>) -> Result<Self, Self::Error>;

    /// Whether it helps to end an open transaction. Compaction waits for that, so a full disk still takes it.
    fn ends_transaction(&self) -> bool {
        false
    }
}

/// A deterministic machine whose memory is a log.
pub trait Machine: Sized + 'static {
    /// Its limits and defaults.
    type Config: 'static;
    /// The state that the log stores. Only [`Machine::apply`] changes it.
    type Replicated: Default + Clone + 'static;
    /// State that may be lost: sessions, parked requests, timers.
    type Volatile: Default + 'static;
    /// Its requests.
    type Request: 'static;
    /// Its responses.
    type Reply: 'static;
    /// The records of its log.
    type Record: Stored + 'static;
    /// An action outside the machine that a committed decision triggers;
    /// [`std::convert::Infallible`] if there is none.
    type Effect: 'static;

    /// Sets up new volatile state from the replicated state, before any decision. Called once for each volatile
    /// state, and again while it [is beginning](Machine::is_beginning). Emits again the effects that may not have finished. By default does nothing.
    fn begin(_seen: Observed<'_, Self>, _volatile: &mut Self::Volatile, _out: &mut Outcome<Self>) {}

    /// Whether [`Machine::begin`] has done only a step of its work, because all of it would stall the shard.
    fn is_beginning(_volatile: &Self::Volatile) -> bool {
        false
    }

    /// Whether deciding `request` may lead to records. If not, it is decided also while the log
    /// takes none.
    fn writes(_request: &Self::Request) -> bool {
        true
    }

    /// Whether this request may make the volatile state depend on its records. If those are refused, the
    /// driver drops the volatile state.
    fn changes_volatile(_request: &Self::Request) -> bool {
        true
    }

    /// Decides one request. Neither waits nor changes replicated state: changes go to `out.records`, and
    /// responses (to this or to earlier requests) go to `out.replies`.
    fn decide(
        seen: Observed<'_, Self>,
        volatile: &mut Self::Volatile,
        from: Token,
        request: Self::Request,
        out: &mut Outcome<Self>,
    );

    /// Handles deadlines that are due by `seen.at.now`: at least one. The driver calls again for the rest.
    fn expire(seen: Observed<'_, Self>, volatile: &mut Self::Volatile, out: &mut Outcome<Self>);

    /// When [`Machine::expire`] wants to be called next, if at all.
    fn deadline(volatile: &Self::Volatile) -> Option<Instant>;

    /// Applies `record`, at offset `at`. Cannot fail, because a logged record is already decided.
    /// Panics on a record that contradicts the state, because then the machine did not write this
    /// log.
    fn apply(replicated: &mut Self::Replicated, at: Offset, record: &Self::Record);

    /// `record`, at offset `at`, is part of an open transaction of `producer`: it counts once the
    /// transaction is committed. Called only where requests come in the name of producers; by
    /// default such a record counts for nothing.
    fn apply_pending(
        _replicated: &mut Self::Replicated,
        _at: Offset,
        _producer: ProducerId,
        _record: &Self::Record,
    ) {
    }

    /// The open transaction of `producer` in this log ends: its records count if `commit` is true,
    /// else they never will. There may be none.
    fn apply_end(_replicated: &mut Self::Replicated, _producer: ProducerId, _commit: bool) {}
}

/// A machine whose state grows as its clients wish. Its host keeps it within a limit by these estimates.
pub trait Footprint: Machine {
    /// The bytes of its state by key, a group id or transactional id: in order, `from` a key on. It takes a
    /// look at each group, member or id.
    fn sizes<'s>(
        replicated: &'s Self::Replicated,
        volatile: &'s Self::Volatile,
        from: Bound<&'s str>,
    ) -> impl Iterator<Item = (&'s str, usize)>;
    /// The bytes that a request would add: none if it only uses state that is there.
    fn growth(
        replicated: &Self::Replicated,
        volatile: &Self::Volatile,
        request: &Self::Request,
    ) -> usize;
    /// Makes a request do without some growth that its client has not asked for. False: there is no more of that.
    fn postpone_growth(_replicated: &Self::Replicated, _request: &mut Self::Request) -> bool {
        false
    }
}

/// How many copies of a name a machine keeps: in its replicated state and in its volatile state.
pub const LISTED_WEIGHT: usize = 2;

/// The inputs that a machine may read while it decides.
pub struct Observed<'a, M: Machine> {
    /// Its replicated state, including everything appended so far.
    pub replicated: &'a M::Replicated,
    /// Its limits and defaults.
    pub config: &'a M::Config,
    /// The moment.
    pub at: Moment,
}

impl<M: Machine> Clone for Observed<'_, M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M: Machine> Copy for Observed<'_, M> {}

/// The output of a decision.
pub struct Outcome<M: Machine> {
    /// To append, all or none, in this order.
    pub records: Vec<M::Record>,
    /// To send once everything seen and everything in `records` is committed.
    pub replies: Vec<(Token, M::Reply)>,
    /// To send at once. These replies must not depend on uncommitted records.
    pub early: Vec<(Token, M::Reply)>,
    /// To set off once everything seen and everything in `records` is committed. An effect may be
    /// set off more than once.
    pub effects: Vec<M::Effect>,
}

impl<M: Machine> Default for Outcome<M> {
    fn default() -> Self {
        Outcome { records: Vec::new(), replies: Vec::new(), early: Vec::new(), effects: Vec::new() }
    }
}

impl<M: Machine> Outcome<M> {
    /// Adds a record.
    pub fn record(&mut self, record: M::Record) {
        self.records.push(record);
    }

    /// Answers `to`, once everything seen is committed.
    pub fn reply(&mut self, to: Token, reply: M::Reply) {
        self.replies.push((to, reply));
    }

    /// Answers `to` at once, about volatile state only, such as that a session continues. The reply
    /// must not reveal uncommitted state.
    pub fn reply_now(&mut self, to: Token, reply: M::Reply) {
        self.early.push((to, reply));
    }
}
