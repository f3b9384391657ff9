//! Before a leader appends a transaction's first batch to a partition, it verifies that the
//! transaction coordinator knows of the partition (KIP-890). Otherwise the transaction would never
//! end there, and no reader of committed data would get past it.
//!
//! This happens in [`crate::api::produce::start`], in the turn of the request on its connection, so
//! that batches which a producer has sent one after the other keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::transaction::request::Producer;
use engine::batch::{self, Header};
use engine::ids::{TopicId, TopicPartition};
use replication::partition::{Guard, Verification};
use wire::ErrorCode;

use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::transactions::{Confirm, confirm};
use crate::limits::Tenant;

/// First version of Produce whose clients leave it to the leader to add partitions to transactions
/// (`transaction.version` 2).
pub(crate) const ADDING_VERSION_MIN: i16 = 12;
/// First version of Produce that knows TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 11;

/// While the markers of the transaction before are on their way, the coordinator adds no partitions
/// to the next. It is asked again this often …
const AGAIN: Duration = Duration::from_millis(5);
/// … for so long; then the client tries again (`add.partitions.to.txn.retry.backoff.max.ms`).
const AGAIN_MAX: Duration = Duration::from_millis(100);

/// Most partitions that are checked without giving way.
const LOOKS_IN_TURN_MAX: usize = 128;

/// The facts that a partition leader needs about a transactional batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begin {
    /// The partition.
    pub id: TopicPartition,
    /// The producer, and the sequence with which its batch begins.
    pub producer: batch::Producer,
    /// Whether the client speaks `transaction.version` 2.
    pub bumps: bool,
}

/// By partition: the right to begin a transaction there, or why it must not be begun. Partitions
/// where it is open already are left out.
pub(crate) type Verified = BTreeMap<TopicPartition, Result<Guard, ErrorCode>>;

/// Verifies the batches of a request with a transactional id. Errors in a batch itself are found
/// when it is appended.
pub(crate) async fn verify<'b, E: NetEnv>(
    shard: &Shard<E>,
    batches: impl Iterator<Item = (TopicPartition, &'b [u8])>,
    tenant: Tenant,
    transactional_id: &str,
    version: i16,
) -> Verified {
    let bumps = version >= ADDING_VERSION_MIN;
    let begins = batches.filter_map(|(id, batch)| {
        let header = Header::peek(batch).ok().filter(|it| it.attributes().is_transactional())?;
        Some(Begin { id, producer: header.producer()?, bumps })
    });
    let mut names: BTreeMap<TopicId, Arc<str>> = BTreeMap::new();
    let mut verified = Verified::new();
    let mut needed: Vec<(TopicPartition, batch::Producer, Guard)> = Vec::new();
    for (Begin { id, producer, .. }, found) in look_all(shard, begins.collect()).await {
        match found {
            Ok(Verification::Ongoing) => {}
            Ok(Verification::Needed(guard)) => match shard.image().topic_by_id(id.topic) {
                Some(topic) => {
                    names.insert(id.topic, topic.name.clone());
                    needed.push((id, producer, guard));
                }
                None => _ = verified.insert(id, Err(ErrorCode::UnknownTopicOrPartition)),
            },
            Err(code) => _ = verified.insert(id, Err(code)),
        }
    }
    let Some(&(_, by, _)) = needed.first() else { return verified };
    let mut partitions: BTreeMap<(&str, TopicId), Vec<i32>> = BTreeMap::new();
    for (id, ..) in &needed {
        partitions.entry((&names[&id.topic], id.topic)).or_default().push(id.partition.0);
    }
    let partitions =
        partitions.into_iter().map(|((name, id), all)| (name.to_owned(), id, all)).collect();
    let own = needed.iter().filter(|(_, producer, _)| producer.id == by.id);
    let epochs = own.map(|(.., guard)| guard.coordinator_epoch_min);
    let ask = Confirm {
        tenant,
        transactional_id: transactional_id.to_owned(),
        producer: Producer { id: by.id, epoch: by.epoch },
        partitions,
        adds: bumps,
        coordinator_epoch_min: epochs.fold(0, i32::max),
    };
    let confirmed = confirm_patiently(shard, &ask).await;
    let missing = confirmed.as_ref().map_or(&[][..], |missing| missing);
    let missing: BTreeSet<(&str, i32)> =
        missing.iter().map(|(name, index)| (&**name, *index)).collect();
    for (id, producer, guard) in needed {
        let outcome = match &confirmed {
            // A request belongs to one producer (Kafka's `ReplicaManager.handleProduceAppend`).
            _ if (producer.id, producer.epoch) != (by.id, by.epoch) => {
                Err(ErrorCode::InvalidProducerIdMapping)
            }
            Ok(_) if missing.contains(&(&names[&id.topic], id.partition.0)) => {
                Err(ErrorCode::TransactionAbortable)
            }
            Ok(_) => Ok(guard),
            Err(code) => Err(*code),
        };
        verified.insert(id, outcome.map_err(|code| code_for(code, version)));
    }
    verified
}

/// Asks the coordinator, and retries briefly while it completes the previous transaction.
pub(crate) async fn confirm_patiently<E: NetEnv>(
    shard: &Shard<E>,
    ask: &Confirm,
) -> Result<Vec<(String, i32)>, ErrorCode> {
    let until = shard.env().now().after(AGAIN_MAX);
    loop {
        let confirmed = confirm(shard, ask.clone()).await;
        let busy = confirmed == Err(ErrorCode::ConcurrentTransactions);
        if !busy || !ask.adds || shard.env().now() >= until {
            return confirmed;
        }
        shard.env().sleep_until(shard.env().now().after(AGAIN)).await;
    }
}

/// The error code for the producer (Kafka's `ReplicaManager.handleProduceAppend` and
/// `AddPartitionsToTxnManager`). Clients retry NOT_ENOUGH_REPLICAS without looking for another
/// leader.
pub(crate) fn code_for(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        ErrorCode::ConcurrentTransactions if version < ADDING_VERSION_MIN => {
            ErrorCode::NotEnoughReplicas
        }
        // From a leader, clients expect the older name.
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION_MIN => {
            ErrorCode::InvalidTxnState
        }
        code => code,
    }
}

type Found = Result<Verification, ErrorCode>;

/// Checks whether the transactions are open, on the shards that own the partitions.
async fn look_all<E: NetEnv>(shard: &Shard<E>, begins: Vec<Begin>) -> Vec<(Begin, Found)> {
    let look = async |shard: &Shard<E>, begins: Vec<Begin>| {
        let found = look(shard, &begins).await;
        begins.into_iter().zip(found).collect()
    };
    shard.scatter(begins, |begin| begin.id, look).await
}

/// Checks whether the transactions are open in partitions of this shard.
pub(crate) async fn look<E: NetEnv>(shard: &Shard<E>, begins: &[Begin]) -> Vec<Found> {
    shard.partitions().producers.on_verifications(begins.len());
    let mut found = Vec::with_capacity(begins.len());
    for begin in begins {
        let partition = shard.partitions().get(begin.id).await;
        found.push(match partition {
            Ok(partition) => partition
                .verification(begin.producer, begin.bumps)
                .map_err(|refused| errors::of_refused(&refused)),
            Err(error) => Err(errors::of_unavailable(&error)),
        });
        if found.len().is_multiple_of(LOOKS_IN_TURN_MAX) {
            shard.env().maybe_yield().await;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_are_told_in_words_that_they_know() {
        let told = |code| [10, 11, 12].map(|version| code_for(code, version));
        let abortable = ErrorCode::TransactionAbortable;
        assert_eq!(told(abortable), [ErrorCode::InvalidTxnState, abortable, abortable]);
        let (again, busy) = (ErrorCode::NotEnoughReplicas, ErrorCode::ConcurrentTransactions);
        assert_eq!(told(busy), [again, again, busy]);
        assert_eq!(told(ErrorCode::NotCoordinator), [again; 3]);
        assert_eq!(told(ErrorCode::ProducerFenced), [ErrorCode::InvalidProducerEpoch; 3]);
        assert_eq!(
            told(ErrorCode::InvalidProducerIdMapping)[0],
            ErrorCode::InvalidProducerIdMapping
        );
    }
}
