//! AddPartitionsToTxn: a transaction begins, or grows; and the leader of a partition asks whether
//! it takes part. Kafka: `TransactionCoordinator.handleAddPartitionsToTransaction` and
//! `handleVerifyPartitionsInTransaction`.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::mutants::is_active;

use super::request::{AddPartitions, Fault, Missing, Producer};
use super::state::{State, Transaction};
use super::{Mutant, Transactions, Volatile, remember};
use crate::machine::{Observed, Outcome};
use crate::primitives::STRING_BYTES_MAX;

/// Decides for one transaction after the other.
pub(super) fn add(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    all: Vec<AddPartitions>,
    out: &mut Outcome<Transactions>,
) -> Vec<(String, Result<Missing, Fault>)> {
    let (mut ids, mut room) = (BTreeSet::new(), seen.config.records_bytes_max);
    let decide = |one: AddPartitions| {
        // Decisions made here are not visible until the next request.
        let is_decided = match one.verify_only {
            true => ids.contains(&one.transactional_id),
            false => !ids.insert(one.transactional_id.clone()),
        };
        let added = match is_decided {
            true => Err(Fault::ConcurrentTransactions),
            false => add_one(seen, volatile, &one, &mut room, out),
        };
        (one.transactional_id, added)
    };
    all.into_iter().map(decide).collect()
}

fn add_one(
    seen: Observed<'_, Transactions>,
    volatile: &mut Volatile,
    add: &AddPartitions,
    room: &mut usize,
    out: &mut Outcome<Transactions>,
) -> Result<Missing, Fault> {
    if add.transactional_id.is_empty() {
        return Err(Fault::InvalidRequest);
    }
    let known = seen.replicated.get_key_value(&*add.transactional_id);
    let (id, known) = known.ok_or(Fault::InvalidProducerIdMapping)?;
    let asked = add.partitions.iter().flat_map(|(topic, partitions)| {
        partitions.iter().map(move |partition| (topic.as_str(), *partition))
    });
    if add.verify_only && is_active(Mutant::VerifiesBlindly) {
        return Ok(Missing::new());
    }
    check(known, add.producer)?;
    let completing = known.state.is_preparing();
    if completing && !is_active(Mutant::AddsWhileCompleting) {
        return Err(Fault::ConcurrentTransactions);
    }
    let is_new = |(topic, partition): &(&str, i32)| {
        !known.partitions.get(*topic).is_some_and(|all| all.contains(partition))
    };
    let mut new = asked.filter(is_new).peekable();
    if add.verify_only {
        return Ok(new.map(|(topic, partition)| (topic.into(), partition)).collect());
    }
    if (known.state == State::Ongoing && new.peek().is_none()) || completing {
        return Ok(Missing::new());
    }
    let begins = known.state != State::Ongoing;
    let mut grown = Transaction {
        state: State::Ongoing,
        updated: known.after(seen.at.wall),
        started: if begins { Some(seen.at.wall) } else { known.started },
        previous_id: None,
        bumped: false,
        ..(**known).clone()
    };
    for (topic, partition) in new {
        if topic.len() > STRING_BYTES_MAX {
            return Err(Fault::InvalidRequest);
        }
        match grown.partitions.get_mut(topic) {
            Some(all) => _ = all.insert(partition),
            None => _ = grown.partitions.insert(Arc::from(topic), BTreeSet::from([partition])),
        }
    }
    let bytes = grown.bytes(id);
    if bytes > *room {
        // Alone it may fit.
        let alone = bytes <= seen.config.records_bytes_max;
        return Err(if alone { Fault::ConcurrentTransactions } else { Fault::TooLarge });
    }
    *room -= bytes;
    if begins {
        volatile.before.remove(id);
        volatile.watch(seen, id, &grown);
    }
    remember(id, grown, out);
    Ok(Missing::new())
}

/// Whether `producer` is the one whose next transaction this is.
fn check(known: &Transaction, producer: Producer) -> Result<(), Fault> {
    let client = known.client();
    match producer {
        _ if producer == client && producer.is_of_client() => Ok(()),
        _ if producer.id == client.id || producer.id == known.producer.id => {
            Err(Fault::ProducerFenced)
        }
        _ => Err(Fault::InvalidProducerIdMapping),
    }
}
