//! How transactions end: EndTxn, the fence that aborts them, and their completion. Kafka:
//! `TransactionCoordinator.endTransaction`.

use std::sync::Arc;

use engine::mutants::is_active;

use super::request::{Decision, EndTxn, Fault, Producer};
use super::state::{EPOCH_MAX, State, Transaction};
use super::{Alarm, Mutant, Transactions, Volatile, remember};
use crate::machine::{Observed, Outcome};

/// Decides a transaction for its client. Returns the producer of the next one.
pub(super) fn end(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    end: EndTxn,
    out: &mut Outcome<Transactions>,
) -> Result<Producer, Fault> {
    if end.transactional_id.is_empty() {
        return Err(Fault::InvalidRequest);
    }
    let known = seen.replicated.get_key_value(&*end.transactional_id);
    let (id, known) = known.ok_or(Fault::InvalidProducerIdMapping)?;
    let wall = seen.at.wall;
    if end.bumps && known.ended() == Some(end.producer) {
        // The client missed the reply.
        return match known.state.is_commit() == end.commit {
            false => Err(Fault::InvalidTxnState),
            true if known.client().epoch != EPOCH_MAX => Ok(known.client()),
            // No client may have this epoch. The client needs a new id before its next transaction.
            true if known.state.is_preparing() => Err(Fault::ConcurrentTransactions),
            true => {
                let next_id = Some(end.new_id.ok_or(Fault::NeedsProducerId)?);
                let renewed = Transaction { next_id, ..(**known).clone() }.completed(wall);
                let producer = renewed.producer;
                remember(id, renewed, out);
                Ok(producer)
            }
        };
    }
    let client = known.client();
    if end.producer != client || !client.is_of_client() {
        let has_id = end.producer.id == client.id || end.producer.id == known.producer.id;
        return Err(if has_id { Fault::ProducerFenced } else { Fault::InvalidProducerIdMapping });
    }
    match known.state {
        State::Ongoing => {}
        // With an epoch per transaction, this is the next transaction. Its client sent no records,
        // or all were refused.
        State::PrepareCommit | State::PrepareAbort if end.bumps => {
            return Err(Fault::ConcurrentTransactions);
        }
        State::Empty | State::CompleteCommit | State::CompleteAbort if end.bumps && !end.commit => {
        }
        // Otherwise it is the same transaction.
        State::Empty => return Err(Fault::InvalidTxnState),
        _ if !end.bumps && known.state.is_commit() == end.commit => return Ok(client),
        _ => return Err(Fault::InvalidTxnState),
    }
    let bumps = end.bumps && !is_active(Mutant::KeepsEpoch);
    let next_id = match bumps && known.producer.is_exhausted() {
        true => Some(end.new_id.ok_or(Fault::NeedsProducerId)?),
        false => None,
    };
    let decided = Transaction {
        producer: if bumps { known.producer.next() } else { known.producer },
        previous_id: None,
        next_id,
        state: if end.commit { State::PrepareCommit } else { State::PrepareAbort },
        updated: known.after(wall),
        started: if known.state == State::Ongoing { known.started } else { Some(wall) },
        bumped: bumps,
        ..(**known).clone()
    };
    Ok(decide(volatile, id, decided, out))
}

/// Aborts an open transaction and fences its producer. `goes_on`: the same producer may go on with
/// the next epoch; otherwise another one takes over.
pub(super) fn fence(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    id: &Arc<str>,
    known: &Transaction,
    goes_on: bool,
    out: &mut Outcome<Transactions>,
) {
    let mut producer = known.producer.next();
    if is_active(Mutant::BumpsTwice) {
        producer.epoch.0 = producer.epoch.0.wrapping_add(1);
    }
    let aborted = Transaction {
        producer,
        state: State::PrepareAbort,
        updated: known.after(seen.at.wall),
        bumped: goes_on,
        ..known.clone()
    };
    decide(volatile, id, aborted, out);
}

/// Records a decision and emits its markers. Returns the client's producer from now on.
fn decide(
    volatile: &mut Volatile,
    id: &Arc<str>,
    decided: Transaction,
    out: &mut Outcome<Transactions>,
) -> Producer {
    volatile.timers.unset(&Alarm::Timeout(id.clone()));
    let client = decided.client();
    if decided.partitions.is_empty() {
        remember(id, decided.completed(decided.updated), out);
    } else {
        out.effects.push(decided.markers(id));
        remember(id, decided, out);
    }
    client
}

/// All partitions have the markers of `decision`.
pub(super) fn complete(
    seen: Observed<'_, Transactions>,
    decision: &Decision,
    out: &mut Outcome<Transactions>,
) {
    let Some((id, known)) = seen.replicated.get_key_value(&*decision.transactional_id) else {
        return;
    };
    let same = (known.producer, known.updated) == (decision.producer, decision.decided);
    let blind = is_active(Mutant::CompletesAnother);
    // Markers are written again after a failover, and then reported more than once.
    if known.state.is_preparing() && (same || blind) {
        remember(id, known.completed(seen.at.wall), out);
    }
}
