//! Filters a batch by a map of keys, and adds the keys of a batch to that map.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::aborts::Aborts;
use super::map::{Digest, KeyMap, MapFull};
use crate::batch::{Batch, HEADER_BYTES, Pruned, Record, RecordFault, Scratch, empty_of};
use crate::ids::{LeaderEpoch, Offset, ProducerId};
use crate::prefetch::ROUND_ITEMS_MAX;
pub(crate) use crate::producers::LastWritten;
use crate::time::Timestamp;

/// Why a batch stays although none of its records does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    /// The batch is the last of its segment, whose end offset must not change.
    pub is_last: bool,
}

/// The filter's decision for a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fate<'s> {
    /// The batch stays unchanged.
    Whole,
    /// The batch is removed.
    Gone,
    /// These bytes take its place.
    Anew(Cow<'s, [u8]>),
    /// A header takes its place.
    Empty([u8; HEADER_BYTES]),
}

impl Fate<'_> {
    /// The same, with memory of its own.
    pub(crate) fn into_owned(self) -> Fate<'static> {
        match self {
            Fate::Whole => Fate::Whole,
            Fate::Gone => Fate::Gone,
            Fate::Anew(bytes) => Fate::Anew(Cow::Owned(bytes.into_owned())),
            Fate::Empty(bytes) => Fate::Empty(bytes),
        }
    }
}

/// A round's filter. Batches are shown in the order of their offsets, from the first one of the
/// log on.
#[derive(Clone)]
pub(crate) struct Filter {
    map: Arc<KeyMap>,
    aborts: Arc<Aborts>,
    now: Timestamp,
    /// No tombstone and no marker from this offset on is removed.
    held_from: Offset,
    /// The delete horizon for a batch that keeps tombstones.
    horizon: Option<Timestamp>,
    producers: BTreeMap<ProducerId, LastWritten>,
    /// Producers whose current transaction has data that the filter saw.
    in_transaction: BTreeSet<ProducerId>,
    /// The newest leader epoch after 0 that the filter saw, and the offset of its first batch.
    epoch: Option<(LeaderEpoch, Offset)>,
    /// No marker is removed, or gets a horizon.
    keeps_markers: bool,
    /// Records without a key stay.
    keeps_keyless: bool,
    /// For a mutant: tombstones are removed without waiting.
    hasty: bool,
    /// For a mutant: transactional records are overlooked.
    blind: bool,
}

impl Filter {
    /// A filter that uses `map` and the log's `aborts`, at the wall time `now`. `producers` are
    /// those that the partition remembers.
    pub(crate) fn new(
        map: &Arc<KeyMap>,
        aborts: &Arc<Aborts>,
        now: Timestamp,
        delete_retention_ms: u64,
        producers: BTreeMap<ProducerId, LastWritten>,
    ) -> Filter {
        let (map, aborts) = (map.clone(), aborts.clone());
        let retention = i64::try_from(delete_retention_ms).unwrap_or(i64::MAX);
        let horizon = Some(Timestamp(now.0.saturating_add(retention)));
        let in_transaction = BTreeSet::new();
        Filter {
            map,
            aborts,
            now,
            held_from: Offset::MAX,
            horizon,
            producers,
            in_transaction,
            epoch: None,
            keeps_markers: false,
            keeps_keyless: false,
            hasty: false,
            blind: false,
        }
    }

    /// Removes tombstones and markers by this time. New horizons still count from the wall time.
    pub(crate) fn expiring_by(self, now: Timestamp) -> Filter {
        Filter { now, ..self }
    }

    /// Removes no tombstone and no marker `from` an offset on, because a replica may still need them.
    pub(crate) fn holding(self, from: Offset) -> Filter {
        Filter { held_from: from, ..self }
    }

    /// Leaves markers as they are. A round that cleans nothing new waits for no round of other replicas, and
    /// those may still have a transaction's tombstones.
    pub(crate) fn keeping_markers(self, keeps_markers: bool) -> Filter {
        Filter { keeps_markers, ..self }
    }

    /// Leaves the records without a key, which Kafka removes.
    pub(crate) fn keeping_keyless(self, keeps_keyless: bool) -> Filter {
        Filter { keeps_keyless, ..self }
    }

    /// Goes on after segments that stay as they are. They may have the records of later tombstones and
    /// markers, so none of those is removed, or gets a horizon.
    pub(crate) fn after_gap(self) -> Filter {
        Filter { horizon: None, ..self.holding(Offset::ZERO) }
    }

    /// Removes tombstones before their horizon ([`Mutant::RemoveMarksEarly`]).
    ///
    /// [`Mutant::RemoveMarksEarly`]: crate::log::Mutant::RemoveMarksEarly
    pub(crate) fn hasty(mut self, hasty: bool) -> Filter {
        self.hasty = hasty;
        self
    }

    /// Does not see that records of a transaction are left ([`Mutant::RemoveMarkersEarly`]).
    ///
    /// [`Mutant::RemoveMarkersEarly`]: crate::log::Mutant::RemoveMarkersEarly
    pub(crate) fn blind(mut self, blind: bool) -> Filter {
        self.blind = blind;
        self
    }

    /// The filter's decision for a batch.
    pub(crate) fn decide<'s>(
        &mut self,
        batch: &Batch<'_>,
        place: Place,
        scratch: &'s mut Scratch,
    ) -> Result<Fate<'s>, RecordFault> {
        // Holes may begin only below the map's end. Beyond it a follower can have its leader's empty batches.
        let is_beyond = batch.base_offset() >= self.map.known_to();
        let stays = self.begins_epoch(batch) || is_beyond || place.is_last || self.is_needed(batch);
        let without = |stays| match stays {
            true => Fate::Empty(empty_of(batch)),
            false => Fate::Gone,
        };
        let ended = self.ends_nothing(batch, scratch)? && !self.keeps_markers;
        if batch.record_count() == 0 {
            return Ok(if stays { Fate::Whole } else { Fate::Gone });
        }
        let is_old = batch.delete_horizon().is_some_and(|horizon| horizon <= self.now);
        let due = (is_old && batch.last_offset() < self.held_from) || self.hasty;
        let aborted = batch.last_offset() < self.map.known_to() && self.aborts.hold(batch);
        if aborted || ended && due {
            return Ok(without(stays));
        }
        let (map, control) = (&self.map, batch.attributes().is_control());
        let digest = |record: &Record<'_>| record.key.map(|key| map.digest(key));
        let keep = |record: &Record<'_>, key| {
            control || self.keeps_keyless && record.key.is_none() || stays_in(map, record, key, due)
        };
        // A tombstone beyond the map has removed nothing yet, so its time must not begin to run.
        let horizon = self.horizon.filter(|_| batch.last_offset() < map.known_to());
        match batch.prune(scratch, horizon, ended, digest, keep)? {
            Pruned::Whole => Ok(Fate::Whole),
            Pruned::Anew(bytes) => Ok(Fate::Anew(bytes.into())),
            Pruned::Nothing => Ok(without(stays)),
        }
    }

    /// Whether the batch is the first of its leader epoch. A new replica learns the epochs from the
    /// batches. Without this one it could not tell where another replica's log diverges.
    fn begins_epoch(&mut self, batch: &Batch<'_>) -> bool {
        let own = (batch.leader_epoch(), batch.base_offset());
        if own.0 > self.epoch.map_or(LeaderEpoch(0), |(epoch, _)| epoch) {
            self.epoch = Some(own);
        }
        self.epoch == Some(own)
    }

    /// Whether the batch holds its producer's last sequence or epoch.
    fn is_needed(&self, batch: &Batch<'_>) -> bool {
        let Some(producer) = batch.producer() else { return false };
        match self.producers.get(&producer.id) {
            Some(LastWritten::Ends(offset)) => batch.last_offset() == *offset,
            Some(LastWritten::Markers(epoch, from)) => {
                let is_late = batch.last_offset() >= *from;
                batch.attributes().is_control() && producer.epoch == *epoch && is_late
            }
            Some(LastWritten::Unknown) => true,
            None => false,
        }
    }

    /// Tracks transactions. Returns whether the batch is the marker of one with no records left.
    fn ends_nothing(
        &mut self,
        batch: &Batch<'_>,
        scratch: &mut Scratch,
    ) -> Result<bool, RecordFault> {
        let Some(producer) = batch.producer() else { return Ok(false) };
        if !batch.attributes().is_control() {
            if batch.attributes().is_transactional() && !self.blind {
                self.in_transaction.insert(producer.id);
            }
            return Ok(false);
        }
        let mut records = scratch.records(batch)?;
        let Some(record) = records.next().transpose()? else { return Ok(true) };
        Ok(is_end_marker(&record) && !self.in_transaction.remove(&producer.id))
    }
}

/// Whether a control record ends a transaction: version and type in its key, 0 for abort and 1 for
/// commit (Kafka's `ControlRecordType`).
fn is_end_marker(record: &Record<'_>) -> bool {
    matches!(record.key, Some(&[_, _, 0, 0 | 1, ..]))
}

/// Whether a client's record stays: it is the newest of its key, and not an expired tombstone.
fn stays_in(map: &KeyMap, record: &Record<'_>, key: Option<Digest>, due: bool) -> bool {
    if record.offset >= map.known_to() {
        return true;
    }
    // A record without a key is removed. It was written before the topic was compacted.
    let Some(key) = key else { return false };
    let newest = map.newest(key).is_none_or(|newest| newest <= record.offset);
    newest && (record.value.is_some() || !due)
}

/// Adds a batch's records from `from` on to the map, unless the batch was aborted. After
/// [`MapFull`] the map covers everything up to the record that did not fit.
pub(crate) fn learn(
    map: &mut KeyMap,
    aborts: &Aborts,
    batch: &Batch<'_>,
    from: Offset,
    scratch: &mut Scratch,
) -> Result<Result<(), MapFull>, RecordFault> {
    if batch.last_offset() < from {
        return Ok(Ok(()));
    }
    if !batch.attributes().is_control() && !aborts.hold(batch) {
        let (mut records, mut keys) = (scratch.records(batch)?, Vec::new());
        loop {
            // The loads of their slots overlap.
            for record in records.by_ref().take(ROUND_ITEMS_MAX) {
                keys.push(record.map(|it| (it.offset, it.key.map(|key| map.digest(key)))));
            }
            if keys.is_empty() {
                break;
            }
            for key in keys.drain(..) {
                let (offset, key) = key?;
                let Some(key) = key.filter(|_| offset >= from) else { continue };
                // The offsets in between have no key or no record.
                map.knows(offset);
                if map.insert(key, offset).is_err() {
                    return Ok(Err(MapFull));
                }
            }
        }
    }
    map.knows(batch.next_offset());
    Ok(Ok(()))
}

#[cfg(test)]
mod tests;
