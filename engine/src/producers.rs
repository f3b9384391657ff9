//! A partition's state of its idempotent producers, so that a retry does not duplicate records.
//!
//! Two phases: [`Producers::check`] decides purely, then [`Producers::update`] records the batch
//! that the log appended. Both run in the same synchronous step as the append, so a retry is
//! recognised even while the first attempt is still being written. It gets the same offsets, and
//! its response waits for the same durability as the first one's.
//!
//! Source: Kafka's `ProducerStateManager`, `ProducerStateEntry` and `ProducerAppendInfo`. The
//! differences:
//! - Idle time runs on the broker's clock, not on record timestamps: a producer that writes old
//!   timestamps would otherwise be forgotten at once.
//! - The number of producers has a maximum. At it a new producer is refused until another has expired.
//!   A producer that comes back after that is unknown, and is accepted at any sequence, as in Kafka.
//! - A snapshot keeps the whole window, not only its last batch, so that a retry is recognised
//!   across a restart.
//! - A marker that a coordinator repeats is not written again.
//!
//! [`transactions`] follows the transactions. A producer with an open one is neither expired nor
//! evicted.

use std::collections::{BTreeMap, BTreeSet};

use crate::batch::{Batch, EndMarker, Header, Producer, Sequence};
use crate::ids::{Offset, ProducerEpoch, ProducerId};
use crate::time::Timestamp;

mod inherited;
mod snapshot;
pub mod transactions;

use transactions::Transactions;

pub use inherited::NO_COORDINATOR;
pub use snapshot::{ProducerSnapshot, ProducersSnapshot, SnapshotError, WrittenSnapshot};

/// The batch of a known producer that must stay, so that rebuilding the producer state finds its
/// sequence. It is the last one below the end of the compacted range, because batches above that
/// end may still be truncated. (Kafka keeps the very last one, and also has a producer snapshot per
/// segment.)
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastWritten {
    /// The batch with this last offset.
    Ends(Offset),
    /// Control batches of this epoch, from this offset on: the producer wrote nothing with a sequence.
    Markers(ProducerEpoch, Offset),
    /// Somewhere below the dirty part: all of the producer's batches stay.
    Unknown,
}

/// How many batches per producer are recognised as retries: as many as a client may have in flight
/// (`max.in.flight.requests.per.connection` of an idempotent producer).
pub const WINDOW_BATCHES: usize = 5;

/// How long a producer counts as active after its last batch, in ms: twice the `request.timeout.ms` of
/// Kafka's clients. It may retry for longer than that.
pub const RETRY_MS: u64 = 60_000;

/// The most memory of one producer in a table, in bytes: its entries in two trees whose nodes may be half
/// full, and a whole window.
pub const PRODUCER_BYTES: usize = 2 * size_of::<(ProducerId, Entry, Timestamp, ProducerId)>()
    + WINDOW_BATCHES * size_of::<Written>();

/// The limits of the producer table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerLimits {
    /// Most producers that one partition remembers; at least 1. At the limit a new producer is refused
    /// until another has expired. This also limits open transactions.
    pub producers_max: usize,
    /// How long an idle producer is remembered, in ms (`producer.id.expiration.ms`).
    pub expiration_ms: u64,
}

/// A batch that was appended, as its producer numbered it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// Sequence of its first record.
    pub base_sequence: Sequence,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// How many offsets it spans, less one.
    pub last_offset_delta: u32,
    /// Its maximal timestamp.
    pub timestamp: Timestamp,
}

impl Written {
    /// Sequence of its last record.
    pub fn last_sequence(&self) -> Sequence {
        self.base_sequence.plus(self.last_offset_delta)
    }

    /// Offset of its last record.
    pub fn last_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.last_offset_delta))
    }
}

/// Whether a batch is to be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum SequenceCheck {
    /// It is new: append it, then [`Producers::update`].
    Append,
    /// The batch was already appended as this one. Respond with its offsets once they are durable.
    Duplicate(Written),
}

/// Why a batch of an idempotent producer is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    /// A newer incarnation of the producer has written already. Kafka: INVALID_PRODUCER_EPOCH.
    #[error("epoch {epoch} of producer {id} is older than {current}")]
    OldEpoch {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
        /// The producer's current epoch in this partition.
        current: ProducerEpoch,
    },
    /// Records are missing before the batch, or it is too old to be recognised as a duplicate, or
    /// a new incarnation does not begin at 0. Kafka: OUT_OF_ORDER_SEQUENCE_NUMBER.
    #[error("sequence {found} of producer {id}, epoch {epoch}, does not follow {last:?}")]
    OutOfOrder {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
        /// First sequence of the batch.
        found: Sequence,
        /// Last sequence in the log; none where the epoch is new.
        last: Option<Sequence>,
    },
    /// The producer has an open transaction, and the batch is not part of it. Kafka:
    /// INVALID_TXN_STATE.
    #[error("producer {id} has an open transaction, but its batch of epoch {epoch} is not in it")]
    InTransaction {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
    },
    /// Another coordinator has written a marker for the producer since. Kafka:
    /// TRANSACTION_COORDINATOR_FENCED.
    #[error("coordinator epoch {found} for producer {id} is older than {current}")]
    OldCoordinator {
        /// The producer.
        id: ProducerId,
        /// Epoch of the coordinator that asks.
        found: i32,
        /// The coordinator epoch that the partition knows.
        current: i32,
    },
    /// [`ProducerLimits::producers_max`] transactions are open. The client tries again:
    /// CONCURRENT_TRANSACTIONS.
    #[error("{max} transactions are open, which is the limit")]
    TooManyOpen {
        /// The limit.
        max: usize,
    },
}

/// The state of one producer. `window` is oldest first, at most [`WINDOW_BATCHES`] long, and of one
/// epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    epoch: ProducerEpoch,
    window: Window,
    /// Timestamp of the last batch, as DescribeProducers shows it.
    last_timestamp: Timestamp,
    /// The broker's clock when it last wrote.
    last_active: Timestamp,
    /// First offset of its open transaction.
    transaction: Option<Offset>,
    /// Epoch of the coordinator that wrote the producer's last marker.
    coordinator_epoch: Option<i32>,
    /// The producer's first known batch was a marker. Any earlier batches are gone, so its sequence
    /// is unknown.
    any_sequence: bool,
}

impl Entry {
    /// The earlier batch that this one duplicates.
    fn duplicate(&self, producer: &Producer, delta: u32) -> Option<&Written> {
        let same = |old: &&Written| {
            Some(old.base_sequence) == producer.base_sequence && old.last_offset_delta == delta
        };
        self.window.iter().find(same).filter(|_| producer.epoch == self.epoch)
    }

    /// Checks that `found` is the next sequence, in an epoch that is not older.
    fn ensure_follows(&self, producer: &Producer, found: Sequence) -> Result<(), ProducerError> {
        let last = self.window.last().map(Written::last_sequence);
        let last = last.filter(|_| producer.epoch == self.epoch);
        if last.is_none() && self.any_sequence && producer.epoch == self.epoch {
            return Ok(());
        }
        // A new epoch begins at 0, and so does one that a marker began.
        match last.map_or(Sequence::ZERO, |last| last.plus(1)) == found {
            true => Ok(()),
            false => {
                let (id, epoch) = (producer.id, producer.epoch);
                Err(ProducerError::OutOfOrder { id, epoch, found, last })
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Window {
    /// On the heap, because a short-lived producer has only one.
    batches: Vec<Written>,
}

impl Window {
    fn iter(&self) -> impl DoubleEndedIterator<Item = &Written> {
        self.batches.iter()
    }

    fn last(&self) -> Option<&Written> {
        self.batches.last()
    }

    fn push(&mut self, batch: Written) {
        if self.batches.len() == WINDOW_BATCHES {
            self.batches.remove(0);
        }
        self.batches.reserve_exact(1);
        self.batches.push(batch);
    }

    fn truncate_to(&mut self, end: Offset) {
        self.batches.retain(|batch| batch.last_offset() < end);
    }
}

/// One line of DescribeProducers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    /// Identity.
    pub id: ProducerId,
    /// Its newest incarnation here.
    pub epoch: ProducerEpoch,
    /// Sequence of its last record; none after an epoch that wrote only markers.
    pub last_sequence: Option<Sequence>,
    /// Timestamp of its last batch.
    pub last_timestamp: Timestamp,
    /// Epoch of the coordinator that wrote the producer's last marker, if there was one.
    pub coordinator_epoch: Option<i32>,
    /// Offset of the first record of its open transaction, if there is one.
    pub transaction_start: Option<Offset>,
}

/// The state of the table after a truncation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Truncated {
    /// The state is exactly that of the shorter log.
    Exact,
    /// The state of the shorter log is no longer known. The table is now empty: restore a snapshot
    /// from at or below the new end, and replay the log from there with [`Producers::update`].
    Replay,
}

/// The idempotent producers of one partition.
#[derive(Debug, Clone)]
pub struct Producers {
    limits: ProducerLimits,
    entries: BTreeMap<ProducerId, Entry>,
    /// Producers without an open transaction, by last activity. The first is evicted next.
    idle: BTreeSet<(Timestamp, ProducerId)>,
    transactions: Transactions,
    /// All batches below this offset have been passed to `update`.
    end: Offset,
    /// See [`Producers::forgotten_to`].
    forgotten_to: Offset,
    /// The [generation](crate::ids::LeaderEpoch::generation) of the last batch, if that is known.
    generation: Option<i32>,
    /// The owner of this table has too many producers in all.
    pub(crate) is_crowded: bool,
}

impl Producers {
    /// An empty table for a log that starts at `end`.
    pub fn new(limits: ProducerLimits, end: Offset) -> Producers {
        assert!(limits.producers_max > 0, "a partition remembers at least one producer");
        let (entries, idle, transactions) = Default::default();
        Producers {
            limits,
            entries,
            idle,
            transactions,
            end,
            forgotten_to: end,
            generation: None,
            is_crowded: false,
        }
    }

    /// The offset up to which the state is that of the log.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// A producer that wrote below this offset may have been forgotten since the log was opened.
    pub fn forgotten_to(&self) -> Offset {
        self.forgotten_to
    }

    /// How many producers are remembered.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Loads the roots of its trees, or one depth further the first window: see [`crate::prefetch`].
    #[inline]
    pub(crate) fn prefetch(&self, is_deeper: bool) {
        match self.entries.first_key_value() {
            Some((_, entry)) if is_deeper => crate::prefetch::value(&*entry.window.batches),
            Some((_, entry)) => {
                crate::prefetch::value(entry);
                self.idle.first().into_iter().for_each(crate::prefetch::value);
            }
            None => {}
        }
    }

    /// Whether this producer is remembered.
    pub fn knows(&self, id: ProducerId) -> bool {
        self.entries.contains_key(&id)
    }

    /// Whether this producer's next batch may have any sequence, because its last one is unknown.
    pub fn takes_any_sequence(&self, id: ProducerId) -> bool {
        let known = self.entries.get(&id);
        known.is_none_or(|entry| entry.any_sequence && entry.window.last().is_none())
    }

    /// Whether no producer is remembered.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Decides about a batch of a client or of a coordinator, which was checked. Batches without a
    /// producer are new, and so are control batches ([`Producers::check_marker`] decides about
    /// those). Batches without a sequence are validated by their epoch only.
    pub fn check(&self, batch: &Header) -> Result<SequenceCheck, ProducerError> {
        let attributes = batch.attributes();
        match batch.producer().filter(|_| !attributes.is_control()) {
            Some(producer) => {
                self.check_from(producer, batch.last_offset_delta(), attributes.is_transactional())
            }
            None => Ok(SequenceCheck::Append),
        }
    }

    /// Decides about a batch of `producer` that spans `last_offset_delta` offsets more than one,
    /// and is or is not part of a transaction.
    pub fn check_from(
        &self,
        producer: Producer,
        last_offset_delta: u32,
        transactional: bool,
    ) -> Result<SequenceCheck, ProducerError> {
        let Producer { id, epoch, .. } = producer;
        let Some(entry) = self.entries.get(&id) else {
            // Unknown: never seen, expired, evicted or truncated away. Any sequence will do.
            return self.admit(transactional);
        };
        if epoch < entry.epoch {
            return Err(ProducerError::OldEpoch { id, epoch, current: entry.epoch });
        }
        if let Some(found) = producer.base_sequence {
            if let Some(written) = entry.duplicate(&producer, last_offset_delta) {
                return Ok(SequenceCheck::Duplicate(*written));
            }
            entry.ensure_follows(&producer, found)?;
        }
        match entry.transaction {
            Some(_) if !transactional || epoch != entry.epoch => {
                Err(ProducerError::InTransaction { id, epoch })
            }
            Some(_) => Ok(SequenceCheck::Append),
            None => self.admit(transactional),
        }
    }

    /// A batch that would begin a transaction, if it is `transactional`, needs room for that.
    fn admit(&self, transactional: bool) -> Result<SequenceCheck, ProducerError> {
        let max = self.limits.producers_max;
        match transactional && self.transactions.open.len() >= max {
            true => Err(ProducerError::TooManyOpen { max }),
            false => Ok(SequenceCheck::Append),
        }
    }

    /// Records a stamped batch that the log appended at the broker's time `now`. Call it for every
    /// batch, also without a producer, on followers and at replay (the log is the truth: nothing is
    /// refused). Returns the producer that was evicted to make room, if any.
    pub fn update(&mut self, batch: &Batch<'_>, now: Timestamp) -> Option<ProducerId> {
        self.update_stamped(batch, batch.end_marker(), now)
    }

    /// The same for a batch whose stamped header is separate from its records. `marker` is the
    /// marker in those records.
    pub(crate) fn update_stamped(
        &mut self,
        batch: &Header,
        marker: Option<EndMarker>,
        now: Timestamp,
    ) -> Option<ProducerId> {
        self.end = batch.next_offset();
        self.enter(batch.leader_epoch());
        let producer = batch.producer()?;
        // Markers are never refused, so those that end nothing get only half of the table.
        let is_crowded = batch.attributes().is_control()
            && (self.is_crowded || self.entries.len() > self.limits.producers_max / 2);
        let known = is_crowded.then(|| self.entries.get(&producer.id)).flatten();
        let now = known.map_or(now, |entry| entry.last_active);
        if is_crowded && known.is_none() {
            // This one ends nothing here, and must not push out a producer that may still retry a batch.
            self.on_control(producer.id, batch.base_offset(), marker);
            return None;
        }
        let evicted = self.make_room_for(producer.id);
        let entry = self.entries.entry(producer.id).or_insert_with(|| Entry {
            epoch: producer.epoch,
            window: Window::default(),
            last_timestamp: Timestamp::NONE,
            last_active: now,
            transaction: None,
            coordinator_epoch: None,
            any_sequence: batch.attributes().is_control(),
        });
        if entry.transaction.is_none() {
            self.idle.remove(&(entry.last_active, producer.id));
            self.idle.insert((now, producer.id));
        }
        entry.last_active = now;
        entry.last_timestamp = batch.max_timestamp();
        let is_new_epoch = entry.epoch != producer.epoch;
        if is_new_epoch {
            entry.epoch = producer.epoch;
            entry.window = Window::default();
            entry.any_sequence = false;
        }
        let attributes = batch.attributes();
        if attributes.is_control() {
            self.on_control(producer.id, batch.base_offset(), marker);
            self.forget_if_inherited(producer.id, marker);
            return evicted;
        }
        if let Some(base_sequence) = producer.base_sequence {
            entry.window.push(Written {
                base_sequence,
                base_offset: batch.base_offset(),
                last_offset_delta: batch.last_offset_delta(),
                timestamp: batch.max_timestamp(),
            });
        }
        // A batch that compaction emptied was decided, and its marker may be gone.
        if attributes.is_transactional() && batch.record_count() > 0 {
            self.on_transactional(producer.id, batch.base_offset());
        } else if is_new_epoch && !attributes.is_transactional() {
            // A leader takes this batch beside an open transaction only if its log began after that one's
            // records. It now refuses the marker for its old epoch, so none will come.
            self.end_transaction(producer.id, batch.base_offset());
        }
        evicted
    }

    /// Whether a batch of this producer, which a client sends at the broker's time `now`, finds room in
    /// the table.
    pub fn has_room_for(&self, id: ProducerId, now: Timestamp) -> bool {
        let has_expired = |&(active, _): &(Timestamp, ProducerId)| {
            now.millis_since(active) >= self.limits.expiration_ms
        };
        self.entries.len() < self.limits.producers_max
            || self.entries.contains_key(&id)
            || self.idle.first().is_some_and(has_expired)
    }

    /// How many producers are [active](RETRY_MS) at `now` or have an open transaction; `None` if this producer is one of them.
    pub fn busy_without(&self, id: ProducerId, now: Timestamp) -> Option<usize> {
        let since = Timestamp(now.0.saturating_sub_unsigned(RETRY_MS - 1));
        let is_busy = |it: &Entry| it.transaction.is_some() || it.last_active >= since;
        let recent = self.idle.range((since, ProducerId(i64::MIN))..);
        (!self.entries.get(&id).is_some_and(is_busy))
            .then(|| recent.count() + self.transactions.open.len())
    }

    fn make_room_for(&mut self, id: ProducerId) -> Option<ProducerId> {
        if self.entries.len() < self.limits.producers_max || self.entries.contains_key(&id) {
            return None;
        }
        self.forget_idlest()
    }

    fn forget_idlest(&mut self) -> Option<ProducerId> {
        let (_, idlest) = self.idle.pop_first()?;
        if let Some(last) = self.entries.remove(&idlest).as_ref().and_then(|it| it.window.last()) {
            self.forgotten_to = self.forgotten_to.max(last.last_offset().plus(1));
        }
        Some(idlest)
    }

    /// Forgets producers that have been idle for [`ProducerLimits::expiration_ms`], the idlest
    /// first, at most `count_max` of them. Returns how many.
    pub fn expire(&mut self, now: Timestamp, count_max: usize) -> usize {
        self.forget_idle(now, self.limits.expiration_ms, count_max)
    }

    /// The same for producers that have been idle for `idle_ms`.
    pub(crate) fn forget_idle(&mut self, now: Timestamp, idle_ms: u64, count_max: usize) -> usize {
        let mut count = 0;
        while let Some(&(active, _)) = self.idle.first()
            && count < count_max
            && now.millis_since(active) >= idle_ms
        {
            self.forget_idlest();
            count += 1;
        }
        count
    }

    /// Takes other limits from now on. Beyond a lower maximum, the idlest go at once.
    pub fn set_limits(&mut self, limits: ProducerLimits) {
        assert!(limits.producers_max > 0, "a partition remembers at least one producer");
        self.limits = limits;
        while self.entries.len() > limits.producers_max && self.forget_idlest().is_some() {}
    }

    /// The log now ends at `end`. The result is exact if no transaction ended after `end`, and
    /// every producer that wrote after it still has a batch of its window below it. A client's
    /// in-flight batches are then still in the window.
    pub fn truncate_to(&mut self, end: Offset) -> Truncated {
        if end >= self.end {
            return Truncated::Exact;
        }
        if self.transactions.last_marker.is_some_and(|marker| marker >= end) {
            // A transaction is open again, and the state before its marker is no longer known.
            *self = Producers::new(self.limits, Offset::ZERO);
            return Truncated::Replay;
        }
        for (&id, entry) in &mut self.entries {
            if let Some(first) = entry.transaction.take_if(|first| *first >= end) {
                self.transactions.open.remove(&(first, id));
                self.idle.insert((entry.last_active, id));
            }
            let touched = entry.window.last().is_none_or(|last| last.last_offset() >= end);
            if !touched {
                continue;
            }
            entry.window.truncate_to(end);
            let Some(last) = entry.window.last() else {
                *self = Producers::new(self.limits, Offset::ZERO);
                return Truncated::Replay;
            };
            entry.last_timestamp = last.timestamp;
        }
        self.transactions.since.take_if(|since| *since >= end);
        (self.end, self.forgotten_to) = (end, self.forgotten_to.min(end));
        Truncated::Exact
    }

    /// Completes a replay up to `end` with the producers of the `longer` log whose batches have been deleted.
    /// Their retries would be duplicates otherwise.
    pub(crate) fn adopt(&mut self, longer: &Producers, end: Offset) {
        self.end = self.end.max(end);
        self.forgotten_to = self.forgotten_to.max(longer.forgotten_to.min(end));
        self.generation = self.generation.or(longer.generation);
        for (&id, entry) in &longer.entries {
            // Its last marker may have been truncated, and must not count as written.
            let mut entry = Entry { transaction: None, coordinator_epoch: None, ..entry.clone() };
            entry.window.truncate_to(end);
            if let Some(last) = entry.window.last().filter(|_| !self.knows(id)) {
                entry.last_timestamp = last.timestamp;
                self.idle.insert((entry.last_active, id));
                self.entries.insert(id, entry);
            }
        }
        self.set_limits(self.limits);
    }

    /// The log now starts at `start`. Producers whose records are gone stay known, as in Kafka:
    /// their next batch still has to follow.
    pub fn delete_before(&mut self, start: Offset) {
        self.end = self.end.max(start);
    }

    /// Each producer's last batch below `end`, as far as it is remembered, by producer id.
    pub fn last_below(&self, end: Offset) -> impl Iterator<Item = (ProducerId, LastWritten)> {
        self.entries.iter().map(move |(&id, entry)| {
            let below = entry.window.iter().rfind(|batch| batch.last_offset() < end);
            let last = match (below, entry.window.last()) {
                (Some(batch), _) => LastWritten::Ends(batch.last_offset()),
                (None, Some(_)) => LastWritten::Unknown,
                (None, None) => LastWritten::Markers(entry.epoch, Offset::ZERO),
            };
            (id, last)
        })
    }

    /// The entries for DescribeProducers, by producer id.
    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.entries.iter().map(|(&id, entry)| ActiveProducer {
            id,
            epoch: entry.epoch,
            last_sequence: entry.window.last().map(Written::last_sequence),
            last_timestamp: entry.last_timestamp,
            coordinator_epoch: entry.coordinator_epoch,
            transaction_start: entry.transaction,
        })
    }
}

#[cfg(test)]
mod tests;
