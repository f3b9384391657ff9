//! The stored state of one transactional id, and its transitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::{ProducerEpoch, ProducerId};
use engine::time::Timestamp;

use super::request::{Decision, Partitions, Producer, WriteMarkers};

/// The largest epoch. No client is given it, so that there is always one left to fence with.
pub const EPOCH_MAX: ProducerEpoch = ProducerEpoch(i16::MAX);

/// The state of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It has a producer and no transaction yet.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed; markers are on their way.
    PrepareCommit,
    /// The transaction is aborted; markers are on their way.
    PrepareAbort,
    /// The last transaction is committed, and all partitions know it.
    CompleteCommit,
    /// The last transaction is aborted, and all partitions know it.
    CompleteAbort,
}

impl State {
    /// All of them, in the order of their numbers in the log.
    pub const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::PrepareCommit => "PrepareCommit",
            State::PrepareAbort => "PrepareAbort",
            State::CompleteCommit => "CompleteCommit",
            State::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether Kafka has a state of this name. It has two that are never written.
    pub fn is_known(name: &str) -> bool {
        State::ALL.iter().any(|state| state.name() == name)
            || ["Dead", "PrepareEpochFence"].contains(&name)
    }

    /// Markers are on their way.
    pub const fn is_preparing(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }

    /// The last transaction is over.
    pub const fn is_complete(self) -> bool {
        matches!(self, State::CompleteCommit | State::CompleteAbort)
    }

    /// The transaction is, or was, committed.
    pub const fn is_commit(self) -> bool {
        matches!(self, State::PrepareCommit | State::CompleteCommit)
    }
}

/// One transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Its producer. While markers are on their way: the one that they carry.
    pub producer: Producer,
    /// The producer id before this one, if the last transaction used up its epochs.
    pub previous_id: Option<ProducerId>,
    /// The producer id of the next transaction, if this one uses up the epochs.
    pub next_id: Option<ProducerId>,
    /// How long a transaction may last, in milliseconds.
    pub timeout_ms: i32,
    /// Its state.
    pub state: State,
    /// The partitions of the transaction, while it is open or markers are on their way.
    pub partitions: BTreeMap<Arc<str>, BTreeSet<i32>>,
    /// When this was written. Larger than that of the record before.
    pub updated: Timestamp,
    /// When the last transaction began; `None` before the first one.
    pub started: Option<Timestamp>,
    /// The end of the transaction gave its producer another epoch to go on with.
    pub bumped: bool,
}

impl Producer {
    /// Only the coordinator may use its next epoch.
    pub(super) fn is_exhausted(self) -> bool {
        self.epoch.0 >= EPOCH_MAX.0 - 1
    }

    /// Whether a client can have it: no client gets the largest epoch.
    pub(super) fn is_of_client(self) -> bool {
        self.epoch < EPOCH_MAX
    }

    /// The same id in its next epoch. The largest epoch has no successor, and no client has it.
    pub(super) fn next(self) -> Producer {
        Producer { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }

    /// The first epoch of an id.
    pub(super) fn first(id: ProducerId) -> Producer {
        Producer { id, epoch: ProducerEpoch(0) }
    }
}

impl Transaction {
    /// A transactional id with its producer, and no transaction yet.
    pub(super) fn new(producer: Producer, timeout_ms: i32, updated: Timestamp) -> Transaction {
        Transaction {
            producer,
            previous_id: None,
            next_id: None,
            timeout_ms,
            state: State::Empty,
            partitions: BTreeMap::new(),
            updated,
            started: None,
            bumped: false,
        }
    }

    /// When the next record of this id is written: `wall`, or just after the last one.
    pub(super) fn after(&self, wall: Timestamp) -> Timestamp {
        wall.max(Timestamp(self.updated.0.saturating_add(1)))
    }

    /// The producer that the client knows, or is about to learn, for its next transaction.
    pub(super) fn client(&self) -> Producer {
        self.next_id.map_or(self.producer, Producer::first)
    }

    /// The last transaction's producer, if ending it bumped the epoch. A client that missed the
    /// response still uses this producer.
    pub(super) fn ended(&self) -> Option<Producer> {
        if !self.bumped || self.state < State::PrepareCommit {
            return None;
        }
        let Producer { id, epoch } = self.producer;
        match (epoch, self.previous_id) {
            (ProducerEpoch(0), Some(id)) => {
                Some(Producer { id, epoch: ProducerEpoch(EPOCH_MAX.0 - 1) })
            }
            (ProducerEpoch(0), None) => None,
            _ => Some(Producer { id, epoch: ProducerEpoch(epoch.0 - 1) }),
        }
    }

    /// The transaction once all partitions have its markers.
    pub(super) fn completed(&self, wall: Timestamp) -> Transaction {
        let state = match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        Transaction {
            producer: self.client(),
            previous_id: self.next_id.map(|_| self.producer.id),
            next_id: None,
            state,
            partitions: BTreeMap::new(),
            updated: self.after(wall),
            ..*self
        }
    }

    /// A slight overestimate of the size of a batch with its record, in bytes.
    pub(super) fn bytes(&self, id: &str) -> usize {
        let topics = self.partitions.iter();
        192 + id.len() + topics.map(|(topic, all)| topic.len() + 8 + 4 * all.len()).sum::<usize>()
    }

    /// The markers that this decision needs.
    pub(super) fn markers(&self, transactional_id: &str) -> WriteMarkers {
        WriteMarkers {
            decision: Decision {
                transactional_id: transactional_id.into(),
                producer: self.producer,
                decided: self.updated,
            },
            commit: self.state.is_commit(),
            bumped: self.bumped,
            partitions: self.listed(),
        }
    }

    /// The partitions as requests and replies carry them.
    pub(super) fn listed(&self) -> Partitions {
        let partitions = self.partitions.iter();
        partitions.map(|(topic, all)| (topic.to_string(), all.iter().copied().collect())).collect()
    }
}
