//! DescribeTransactions and ListTransactions.

use super::request::{Described, Fault, List, Listed};
use super::{Replicated, Transactions};
use crate::machine::Observed;

/// Each id in full, as asked.
pub(super) fn describe(
    replicated: &Replicated,
    ids: Vec<String>,
) -> Vec<(String, Result<Described, Fault>)> {
    let describe = |id: String| {
        let described = match replicated.get(&*id) {
            _ if id.is_empty() => Err(Fault::InvalidRequest),
            None => Err(Fault::TransactionalIdNotFound),
            Some(transaction) => Ok(Described {
                state: transaction.state,
                timeout_ms: transaction.timeout_ms,
                started: transaction.started,
                producer: transaction.producer,
                partitions: transaction.listed(),
            }),
        };
        (id, described)
    };
    ids.into_iter().map(describe).collect()
}

/// The transactions that `list` asks for.
pub(super) fn list(seen: Observed<'_, Transactions>, list: &List) -> Vec<Listed> {
    let transactions = seen.replicated.iter().filter(|(_, transaction)| {
        // Kafka measures a transaction that never began from the Unix epoch.
        let started = transaction.started.map_or(-1, |started| started.0);
        let lasts = seen.at.wall.0.saturating_sub(started);
        (list.producers.is_empty() || list.producers.contains(&transaction.producer.id))
            && (list.states.is_empty()
                || list.states.iter().any(|name| name == transaction.state.name()))
            && (list.longer_than_ms < 0 || lasts > list.longer_than_ms)
    });
    let listed = transactions.map(|(id, transaction)| Listed {
        transactional_id: id.to_string(),
        producer: transaction.producer.id,
        state: transaction.state,
    });
    listed.collect()
}
