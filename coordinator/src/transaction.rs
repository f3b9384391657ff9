//! The machine of transactions: which producer has a transactional id, and how each of its
//! transactions ends.
//!
//! One machine is one partition of `__transaction_state`; it holds the transactional ids that hash
//! there ([`partition_of`]), in Kafka's record formats ([`records`]). A transaction is decided when
//! its `Prepare…` record is committed: the client has its reply then, and the machine's effect
//! ([`request::WriteMarkers`]) brings the decision to the partitions. A machine that takes over
//! states the effects of all decisions again that are not completed.
//!
//! ```text
//! Empty ─► Ongoing ─► PrepareCommit ─► CompleteCommit ─► Ongoing …
//!              └────► PrepareAbort  ─► CompleteAbort  ─► Ongoing …
//!            EndTxn, timeout,    all partitions
//!            another producer    have markers
//! ```
//!
//! Clients of `transaction.version` 2 go on with another epoch after each transaction (KIP-890), so
//! that nothing of the one before can touch the next. Older clients keep their epoch.
//!
//! Invariants, tried by `tests/simulated/transactions.rs` on seeds, and by `mutant` on the code itself:
//! * **ExactlyOnceCopy**: a copy that commits its offsets with its records has each record once,
//!   for readers of committed data.
//! * **OneDecision**: a client receives the decision that the partitions carry out.
//! * **NoHangingTransaction**: every transaction that a partition has seen ends.
//!
//! It knows neither the wire nor partitions. New producer ids come with requests.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use engine::ids::{Offset, ProducerEpoch};
use engine::mutants::{active, is_active};
use engine::time::Instant;

use crate::machine::{Footprint, LISTED_WEIGHT, Machine, Observed, Outcome, Token};
use crate::timers::Timers;
use records::Record;
use request::{Reply, Request, WriteMarkers};
use state::{State, Transaction};

pub(crate) mod config;
mod describe;
mod end;
pub(crate) mod mutant;
mod partitions;
mod producer;
pub mod records;
pub mod request;
pub mod state;
mod sweep;

pub use crate::group::hash::partition_of;
pub use config::TransactionConfig;
pub use mutant::Mutant;

/// The machine.
pub enum Transactions {}

/// The state that the log stores: every transactional id.
pub type Replicated = BTreeMap<Arc<str>, Arc<Transaction>>;

/// The state that is lost when the machine stops.
#[derive(Default)]
pub struct Volatile {
    timers: Timers<Alarm>,
    /// The previous epoch of each producer that continued after an error. A producer that missed
    /// the response retries with it.
    before: BTreeMap<Arc<str>, ProducerEpoch>,
    /// The last id that the sweep has looked at, while it is under way.
    swept: Option<Arc<str>>,
}

/// The kinds of alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Alarm {
    /// The transaction of this id has lasted for its timeout.
    Timeout(Arc<str>),
    /// The check for expired ids is due.
    Sweep,
}

impl Machine for Transactions {
    type Config = TransactionConfig;
    type Replicated = Replicated;
    type Volatile = Volatile;
    type Request = Request;
    type Reply = Reply;
    type Record = Record;
    type Effect = WriteMarkers;

    fn begin(seen: Observed<'_, Self>, volatile: &mut Volatile, out: &mut Outcome<Self>) {
        sweep::begin(seen, volatile);
        for (id, transaction) in seen.replicated {
            if transaction.state == State::Ongoing && !is_active(Mutant::TimeoutsForgotten) {
                volatile.watch(seen, id, transaction);
            }
            if transaction.state.is_preparing() && !is_active(Mutant::MarkersForgotten) {
                out.effects.push(transaction.markers(id));
            }
        }
    }

    fn writes(request: &Request) -> bool {
        match request {
            Request::InitProducerId(_) | Request::EndTxn(_) | Request::MarkersWritten(_) => true,
            Request::AddPartitions(all) => all.iter().any(|one| !one.verify_only),
            Request::Describe(_) | Request::List(_) => false,
        }
    }

    fn decide(
        seen: Observed<'_, Self>,
        volatile: &mut Volatile,
        from: Token,
        request: Request,
        out: &mut Outcome<Self>,
    ) {
        let mut early = None;
        let reply = match request {
            Request::InitProducerId(init) => {
                Reply::InitProducerId(producer::init(seen, volatile, init, out))
            }
            Request::AddPartitions(all) => {
                early = Some(Mutant::BeginsInMemory);
                Reply::PartitionsAdded(partitions::add(seen, volatile, all, out))
            }
            Request::EndTxn(end) => {
                early = Some(Mutant::EndToldEarly);
                Reply::Ended(end::end(seen, volatile, end, out))
            }
            Request::MarkersWritten(decision) => {
                end::complete(seen, &decision, out);
                Reply::Completed
            }
            Request::Describe(ids) => Reply::Described(describe::describe(seen.replicated, ids)),
            Request::List(list) => Reply::Listed(describe::list(seen, &list)),
        };
        match active() {
            Some(mutant) if early == Some(mutant) => out.reply_now(from, reply),
            _ => out.reply(from, reply),
        }
    }

    fn expire(seen: Observed<'_, Self>, volatile: &mut Volatile, out: &mut Outcome<Self>) {
        let mut room = seen.config.records_bytes_max;
        while let Some(alarm) = volatile.timers.due(seen.at.now) {
            match alarm {
                // The sweep runs alone: it must not delete an id that was just changed.
                Alarm::Sweep if out.records.is_empty() => return sweep::step(seen, volatile, out),
                Alarm::Sweep => return volatile.timers.set(Alarm::Sweep, seen.at.now),
                Alarm::Timeout(id) => {
                    let Some(transaction) = seen.replicated.get(&id) else { continue };
                    if transaction.state != State::Ongoing {
                        continue;
                    }
                    let bytes = transaction.bytes(&id);
                    if bytes > room && !out.records.is_empty() {
                        return volatile.timers.set(Alarm::Timeout(id), seen.at.now);
                    }
                    room = room.saturating_sub(bytes);
                    tracing::info!(%id, "a transaction is aborted because it timed out");
                    end::fence(seen, volatile, &id, transaction, true, out);
                }
            }
        }
    }

    fn deadline(volatile: &Volatile) -> Option<Instant> {
        volatile.timers.first()
    }

    fn apply(replicated: &mut Replicated, _at: Offset, record: &Record) {
        match record {
            Record::Transaction(id, Some(transaction)) => {
                replicated.insert(id.clone(), transaction.clone());
            }
            Record::Transaction(id, None) => _ = replicated.remove(id),
            Record::Unknown(_) => {}
        }
    }
}

/// The memory of a transactional id beyond its name, in bytes: its state with the allocations' counters, and
/// entries in two trees whose nodes may be half full.
const ID_BYTES: usize = size_of::<Transaction>() + 160;
/// The same for an open transaction: the first node of its tree of topics, and its timer.
const OPEN_BYTES: usize = 768;

/// The memory of some partitions of a topic in a transaction, in bytes. Two thirds are for markers that wait.
fn topic_bytes(name: &str, partitions: usize) -> usize {
    128 + name.len() + 36 * partitions
}

fn partitions_bytes(transaction: &Transaction) -> usize {
    let topics = transaction.partitions.iter().map(|(topic, all)| topic_bytes(topic, all.len()));
    topics.sum::<usize>() + if transaction.partitions.is_empty() { 0 } else { OPEN_BYTES }
}

impl Footprint for Transactions {
    fn sizes<'s>(
        replicated: &'s Replicated,
        _: &'s Volatile,
        from: Bound<&'s str>,
    ) -> impl Iterator<Item = (&'s str, usize)> {
        replicated
            .range::<str, _>((from, Bound::Unbounded))
            .map(|(id, it)| (&**id, LISTED_WEIGHT * id.len() + ID_BYTES + partitions_bytes(it)))
    }

    fn growth(replicated: &Replicated, _: &Volatile, request: &Request) -> usize {
        let added = |add: &request::AddPartitions| {
            let known = replicated.get(&*add.transactional_id).filter(|_| !add.verify_only)?;
            let topics = add.partitions.iter().map(|(topic, all)| topic_bytes(topic, all.len()));
            Some(topics.sum::<usize>() + if known.partitions.is_empty() { OPEN_BYTES } else { 0 })
        };
        match request {
            Request::InitProducerId(init)
                if init.new_id.is_some() && !replicated.contains_key(&*init.transactional_id) =>
            {
                LISTED_WEIGHT * init.transactional_id.len() + ID_BYTES
            }
            Request::AddPartitions(all) => all.iter().filter_map(added).sum(),
            _ => 0,
        }
    }
}

impl Volatile {
    /// Sets the alarm for a transaction's timeout. A machine that takes over counts from when the
    /// transaction began, by the wall clock.
    fn watch(
        &mut self,
        seen: Observed<'_, Transactions>,
        id: &Arc<str>,
        transaction: &Transaction,
    ) {
        let timeout = Duration::from_millis(transaction.timeout_ms.max(0).unsigned_abs().into());
        let begun = transaction.started.unwrap_or(transaction.updated);
        let passed = Duration::from_millis(seen.at.wall.millis_since(begun));
        let at = seen.at.now.after(timeout.saturating_sub(passed));
        self.timers.set(Alarm::Timeout(id.clone()), at);
    }
}

/// Records `transaction` as the new state of `id`.
fn remember(id: &Arc<str>, transaction: Transaction, out: &mut Outcome<Transactions>) {
    out.record(Record::Transaction(id.clone(), Some(Arc::new(transaction))));
}
