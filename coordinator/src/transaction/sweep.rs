//! Deletes transactional ids that have long been unused. Walks over all ids in steps, so that
//! requests get their turn. Kafka: `TransactionStateManager.removeExpiredTransactionalIds`.

use std::ops::Bound;
use std::sync::Arc;

use super::config::{LOOKS_MAX, STEP_PAUSE, TOMBSTONES_MAX};
use super::records::Record;
use super::state::{State, Transaction};
use super::{Alarm, Transactions, Volatile};
use crate::machine::{Observed, Outcome};

/// Upper bound of a tombstone's size in the log beyond its id, in bytes.
const TOMBSTONE_BYTES: usize = 64;

/// The next walk begins an interval from now.
pub(super) fn begin(seen: Observed<'_, Transactions>, volatile: &mut Volatile) {
    let pause = seen.config.id_expiration_check.max(STEP_PAUSE);
    volatile.timers.set(Alarm::Sweep, seen.at.now.after(pause));
}

/// Looks at some more ids.
pub(super) fn step(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    out: &mut Outcome<Transactions>,
) {
    let from = volatile.swept.take().map_or(Bound::Unbounded, Bound::Excluded);
    let mut room = seen.config.records_bytes_max;
    for (looks, (id, transaction)) in
        seen.replicated.range::<Arc<str>, _>((from, Bound::Unbounded)).enumerate()
    {
        if expires(seen, transaction) {
            out.record(Record::Transaction(id.clone(), None));
            volatile.before.remove(id);
            room = room.saturating_sub(id.len() + TOMBSTONE_BYTES);
        }
        if looks + 1 >= LOOKS_MAX || out.records.len() >= TOMBSTONES_MAX || room == 0 {
            volatile.swept = Some(id.clone());
            return volatile.timers.set(Alarm::Sweep, seen.at.now.after(STEP_PAUSE));
        }
    }
    begin(seen, volatile);
}

fn expires(seen: Observed<'_, Transactions>, transaction: &Transaction) -> bool {
    let is_idle = transaction.state == State::Empty || transaction.state.is_complete();
    let idle_ms = seen.at.ages_by.millis_since(transaction.updated);
    is_idle && u128::from(idle_ms) >= seen.config.id_expiration.as_millis()
}
