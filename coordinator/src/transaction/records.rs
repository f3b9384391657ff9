//! The records of `__transaction_state`, exactly as Kafka writes them, so that its tools read our
//! log and we read its log. Kafka's schemas are `TransactionLogKey` and `TransactionLogValue`.
//!
//! Values are written in version 1, whose tagged fields support an epoch per transaction (KIP-890).
//! Version 0 is read too. Keys of unknown versions belong to newer brokers, and are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;

use super::request::Producer;
use super::state::{State, Transaction};
use crate::machine::Stored;
use crate::primitives::{self, Reader, Writer};

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The new state of a transactional id, or its tombstone.
    Transaction(Arc<str>, Option<Arc<Transaction>>),
    /// Something whose key has a version that this broker does not know. Never written.
    Unknown(i16),
}

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// It has no key.
    #[error("no key")]
    NoKey,
    /// Its bytes cannot be decoded.
    #[error(transparent)]
    Bytes(#[from] primitives::RecordError),
    /// No transaction is ever written in this state.
    #[error("state {0} is not known")]
    State(i8),
    /// The producer id or epoch is negative.
    #[error("a negative producer id or epoch")]
    Producer,
}

const PREVIOUS_ID: u32 = 0;
const NEXT_ID: u32 = 1;
const CLIENT_VERSION: u32 = 2;

/// `transaction.version` from which on each transaction has an epoch of its own.
const BUMPING_VERSION: i16 = 2;

fn store(transaction: &Transaction) -> Vec<u8> {
    let mut value = Writer::flexible(1);
    value.i64(transaction.producer.id.0);
    value.i16(transaction.producer.epoch.0);
    value.i32(transaction.timeout_ms);
    value.i8(transaction.state as i8);
    match transaction.state {
        State::Empty => value.no_list(),
        _ => {
            value.count(transaction.partitions.len());
            for (topic, partitions) in &transaction.partitions {
                value.string(topic);
                value.count(partitions.len());
                partitions.iter().for_each(|partition| value.i32(*partition));
                value.tagged(&[]);
            }
        }
    }
    value.i64(transaction.updated.0);
    value.i64(transaction.started.map_or(-1, |started| started.0));
    let id = |tag, id: Option<ProducerId>| id.map(|id| (tag, id.0.to_be_bytes().to_vec()));
    let version = (CLIENT_VERSION, BUMPING_VERSION.to_be_bytes().to_vec());
    let version = transaction.bumped.then_some(version);
    let ids = [id(PREVIOUS_ID, transaction.previous_id), id(NEXT_ID, transaction.next_id)];
    let tagged: Vec<_> = ids.into_iter().chain([version]).flatten().collect();
    value.tagged(&tagged);
    value.finish()
}

fn load(bytes: &[u8]) -> Result<Transaction, RecordError> {
    let mut value = match Reader::plain(bytes)? {
        (0, value) => value,
        (1, value) => value.compact(),
        (version, _) => return Err(primitives::RecordError::Version(version).into()),
    };
    let producer = Producer { id: ProducerId(value.i64()?), epoch: ProducerEpoch(value.i16()?) };
    if producer.id.0 < 0 || producer.epoch.0 < 0 {
        return Err(RecordError::Producer);
    }
    let timeout_ms = value.i32()?;
    let number = value.i8()?;
    let state = usize::try_from(number).ok().and_then(|number| State::ALL.get(number).copied());
    // A topic has a name and a number of partitions, each with its shortest length.
    let partitions: Option<BTreeMap<Arc<str>, BTreeSet<i32>>> =
        value.nullable_list(2, |value| {
            let of_topic = (value.string()?.into(), value.list(4, Reader::i32)?);
            value.tagged(|_, _| Ok(()))?;
            Ok(of_topic)
        })?;
    let updated = Timestamp(value.i64()?);
    let started = Timestamp(value.i64()?);
    let (mut previous_id, mut next_id, mut version) = (None, None, 0);
    value.tagged(|tag, field| {
        match tag {
            PREVIOUS_ID => previous_id = Some(ProducerId(field.i64()?)),
            NEXT_ID => next_id = Some(ProducerId(field.i64()?)),
            CLIENT_VERSION => version = field.i16()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(Transaction {
        producer,
        previous_id: previous_id.filter(|id| id.0 >= 0),
        next_id: next_id.filter(|id| id.0 >= 0),
        timeout_ms,
        state: state.ok_or(RecordError::State(number))?,
        partitions: partitions.unwrap_or_default(),
        updated,
        started: (started.0 >= 0).then_some(started),
        bumped: version >= BUMPING_VERSION,
    })
}

impl Stored for Record {
    type Error = RecordError;

    fn ends_transaction(&self) -> bool {
        // Not the completions: a client can abort any number of empty transactions, and markers do not wait for them.
        let is_decision = |state| matches!(state, State::PrepareCommit | State::PrepareAbort);
        matches!(self, Record::Transaction(_, Some(it)) if is_decision(it.state))
    }

    fn store(&self) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
        match self {
            Record::Transaction(id, transaction) => {
                let mut key = Writer::plain(0);
                key.string(id);
                (Some(key.finish()), transaction.as_deref().map(store))
            }
            Record::Unknown(version) => (Some(version.to_be_bytes().into()), None),
        }
    }

    fn load(key: Option<&[u8]>, value: Option<&[u8]>) -> Result<Record, RecordError> {
        match Reader::plain(key.ok_or(RecordError::NoKey)?)? {
            (0, mut key) => {
                let transaction = value.map(load).transpose()?.map(Arc::new);
                Ok(Record::Transaction(key.string()?.into(), transaction))
            }
            (version, _) => {
                tracing::debug!(version, "a record whose key is of a newer version is passed over");
                Ok(Record::Unknown(version))
            }
        }
    }
}

#[cfg(test)]
mod tests;
