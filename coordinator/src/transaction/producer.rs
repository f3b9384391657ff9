//! InitProducerId: a producer takes over a transactional id, or goes on after an error (KIP-360).
//! Kafka: `TransactionCoordinator.handleInitProducerId`.

use std::sync::Arc;

use engine::ids::ProducerEpoch;
use engine::mutants::is_active;

use super::request::{Fault, InitProducerId, Producer};
use super::state::{EPOCH_MAX, State, Transaction};
use super::{Mutant, Transactions, Volatile, end, remember};
use crate::machine::{Observed, Outcome};
use crate::primitives::STRING_BYTES_MAX;

/// The producer that the transactional id has from now on.
pub(super) fn init(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    init: InitProducerId,
    out: &mut Outcome<Transactions>,
) -> Result<Producer, Fault> {
    if init.transactional_id.is_empty() || init.transactional_id.len() > STRING_BYTES_MAX {
        return Err(Fault::InvalidRequest);
    }
    let timeout = u128::try_from(init.timeout_ms).unwrap_or(0);
    if timeout == 0 || timeout > seen.config.timeout_max.as_millis() {
        return Err(Fault::InvalidTransactionTimeout);
    }
    let Some((id, known)) = seen.replicated.get_key_value(&*init.transactional_id) else {
        let producer = Producer::first(init.new_id.ok_or(Fault::NeedsProducerId)?);
        let id: Arc<str> = init.transactional_id.into();
        remember(&id, Transaction::new(producer, init.timeout_ms, seen.at.wall), out);
        return Ok(producer);
    };
    let before = known.ended().map(|ended| ended.epoch).or(volatile.before.get(id).copied());
    let step = init.expected.map_or(Ok(Step::Renew), |expected| step(known, before, expected))?;
    match known.state {
        State::PrepareCommit | State::PrepareAbort => Err(Fault::ConcurrentTransactions),
        State::Ongoing => {
            // Kafka lets a producer with a stale epoch abort its successor's transaction.
            if init.expected.is_some_and(|expected| expected != known.producer) {
                return Err(Fault::ProducerFenced);
            }
            // The client asks again, and has the id once the transaction is aborted.
            end::fence(seen, volatile, id, known, init.expected.is_some(), out);
            Err(Fault::ConcurrentTransactions)
        }
        _ if step == Step::Repeat => Ok(known.producer),
        State::Empty | State::CompleteCommit | State::CompleteAbort => {
            let is_fencing = !is_active(Mutant::FencesNobody);
            let (producer, previous_id) = match known.producer {
                present if present.is_exhausted() => {
                    let new_id = init.new_id.ok_or(Fault::NeedsProducerId)?;
                    (Producer::first(new_id), Some(present.id))
                }
                present if is_fencing => (present.next(), None),
                present => (present, None),
            };
            match init.expected {
                Some(expected) => _ = volatile.before.insert(id.clone(), expected.epoch),
                None => _ = volatile.before.remove(id),
            }
            let updated = known.after(seen.at.wall);
            let renewed = Transaction::new(producer, init.timeout_ms, updated);
            remember(id, Transaction { previous_id, ..renewed }, out);
            Ok(producer)
        }
    }
}

/// The action for a client that names its previous producer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// It gets another epoch.
    Renew,
    /// It has been given one, and missed the reply.
    Repeat,
}

/// `before`: the epoch before the present one, if the same client had it.
fn step(
    known: &Transaction,
    before: Option<ProducerEpoch>,
    expected: Producer,
) -> Result<Step, Fault> {
    if expected == known.producer {
        return Ok(Step::Renew);
    }
    let had_id = expected.id == known.producer.id
        || (Some(expected.id) == known.previous_id && expected.is_exhausted());
    match had_id && before == Some(expected.epoch) {
        // No client may have this epoch.
        true if known.producer.epoch == EPOCH_MAX => Ok(Step::Renew),
        true => Ok(Step::Repeat),
        // While markers are on their way the client's next producer is not known to it.
        false if known.state.is_preparing() && known.client() == expected => Ok(Step::Renew),
        false => Err(Fault::ProducerFenced),
    }
}
