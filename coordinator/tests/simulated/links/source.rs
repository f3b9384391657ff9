//! A partition of another cluster. It answers as Kafka does, and remembers all that it has served.

use std::collections::{BTreeMap, BTreeSet};

use engine::batch::{
    Batch, BatchBuilder, Marker, NewRecord, Producer, Pruned, Scratch, Sequence, Stamp, stamp,
};
use engine::env::sim::Random;
use engine::epochs::EpochEnd;
use engine::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use engine::time::Timestamp;

use crate::kit::Draw;

/// `delete.retention.ms` on both sides.
pub const TOMBSTONE_MS: u64 = 60_000;
/// Both clusters give out the producer ids below this.
pub const PRODUCERS: i64 = 6;

/// The newest value of each key.
pub type Table = BTreeMap<Vec<u8>, Vec<u8>>;

pub fn batch_of(bytes: &[u8]) -> Batch<'_> {
    Batch::first(bytes).unwrap()
}

pub fn table_of(log: &[Vec<u8>]) -> Table {
    let mut table = Table::new();
    for batch in log.iter().map(|bytes| batch_of(bytes)) {
        for record in batch.records(&mut Vec::new(), 0).unwrap().map(Result::unwrap) {
            let key = record.key.unwrap().to_vec();
            match record.value {
                Some(value) => table.insert(key, value.to_vec()),
                None => table.remove(&key),
            };
        }
    }
    table
}

pub fn producer(id: i64, sequence: u32) -> Producer {
    let base_sequence = Some(Sequence::ZERO.plus(sequence));
    Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence }
}

/// Two records with random keys. Every batch has as many, so that a new producer's first one looks like a retry.
pub fn records(mut builder: BatchBuilder, random: &Random, timestamp: Timestamp) -> Vec<u8> {
    for _ in 0..2 {
        let (key, value) = ([random.below(12) as u8], random.next().to_be_bytes());
        let value = (!random.one_in(3)).then_some(&value[..]);
        builder.push(&NewRecord { timestamp, key: Some(&key), value, headers: &[] }).unwrap();
    }
    builder.build().unwrap()
}

pub struct Source {
    pub log: Vec<Vec<u8>>,
    pub start: Offset,
    pub end: Offset,
    /// The first offset of each epoch, as in Kafka's leader epoch cache.
    epochs: Vec<(LeaderEpoch, Offset)>,
    sequences: BTreeMap<i64, u32>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, Offset>,
    pub served: BTreeSet<Vec<u8>>,
    pub was_truncated: bool,
}

impl Source {
    pub fn new(epoch: LeaderEpoch) -> Source {
        Source {
            log: Vec::new(),
            start: Offset::ZERO,
            end: Offset::ZERO,
            epochs: vec![(epoch, Offset::ZERO)],
            sequences: BTreeMap::new(),
            open: BTreeMap::new(),
            served: BTreeSet::new(),
            was_truncated: false,
        }
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epochs.last().unwrap().0
    }

    pub fn stable(&self) -> Offset {
        self.open.values().copied().min().unwrap_or(self.end)
    }

    fn append(&mut self, mut bytes: Vec<u8>) {
        stamp(&mut bytes, Stamp { base_offset: self.end, leader_epoch: self.epoch() });
        self.end = batch_of(&bytes).next_offset();
        self.log.push(bytes);
    }

    pub fn write(&mut self, random: &Random, may_begin: bool, now: Timestamp) {
        let (id, mut builder) = (random.below(PRODUCERS as u64) as i64, BatchBuilder::new(1 << 10));
        let sequence = self.sequences.entry(id).or_default();
        builder = builder.producer(producer(id, *sequence));
        *sequence += 2;
        if self.open.contains_key(&id) || may_begin && random.one_in(4) {
            self.open.entry(id).or_insert(self.end);
            builder = builder.transactional();
        }
        self.append(records(builder, random, now));
    }

    /// Returns false if no transaction was open.
    pub fn end_transaction(&mut self, random: &Random, now: Timestamp) -> bool {
        let Some((id, _)) = self.open.pop_first() else { return false };
        let marker = random.pick(&[Marker::Commit, Marker::Abort]);
        self.append(BatchBuilder::marker(marker, producer(id, 0), 7, now).build().unwrap());
        true
    }

    pub fn elect(&mut self) {
        let epoch = LeaderEpoch(self.epoch().0 + 1);
        self.epochs.retain(|(_, start)| *start < self.end);
        self.epochs.push((epoch, self.end));
    }

    /// An unclean election loses the last batches.
    pub fn truncate(&mut self, batches: usize) {
        for _ in 0..batches {
            let Some(last) = self.log.pop_if(|it| batch_of(it).base_offset() >= self.start) else {
                break;
            };
            (self.end, self.was_truncated) = (batch_of(&last).base_offset(), true);
        }
        self.open.clear();
        for batch in self.log.iter().map(|bytes| batch_of(bytes)) {
            let id = batch.producer().unwrap().id.0;
            if batch.attributes().is_control() {
                self.open.remove(&id);
            } else if batch.attributes().is_transactional() {
                self.open.entry(id).or_insert(batch.base_offset());
            }
        }
        self.elect();
    }

    /// DeleteRecords, perhaps into the middle of a batch.
    pub fn trim(&mut self, random: &Random) {
        let start = self.start.plus(random.below(self.stable().since(self.start) + 1));
        self.start = start;
        self.log.retain(|bytes| batch_of(bytes).next_offset() > start);
        let first = self.epochs.iter().rposition(|(_, first)| *first <= start).unwrap_or(0);
        self.epochs.drain(..first);
        self.epochs[0].1 = start;
    }

    /// Compacts all but the last batch. A tombstone gets its horizon in one pass, and goes in a later one.
    pub fn compact(&mut self, now: Timestamp) {
        let Some(active) = self.log.pop() else { return };
        let mut newest = BTreeMap::new();
        for batch in self.log.iter().map(|bytes| batch_of(bytes)) {
            for record in batch.records(&mut Vec::new(), 0).unwrap().map(Result::unwrap) {
                newest.insert(record.key.unwrap().to_vec(), record.offset);
            }
        }
        let (mut scratch, horizon) = (Scratch::new(0), Timestamp(now.0 + TOMBSTONE_MS as i64));
        self.log.retain_mut(|bytes| {
            let batch = batch_of(bytes);
            let is_due = batch.delete_horizon().is_some_and(|horizon| horizon < now);
            let pruned = batch.prune(
                &mut scratch,
                Some(horizon),
                false,
                |_| (),
                |record, ()| {
                    newest[record.key.unwrap()] == record.offset
                        && (record.value.is_some() || !is_due)
                },
            );
            match pruned.unwrap() {
                Pruned::Whole => {}
                Pruned::Nothing => return false,
                Pruned::Anew(thinned) => *bytes = thinned.to_vec(),
            }
            true
        });
        self.log.push(active);
    }

    /// OffsetForLeaderEpoch.
    pub fn end_of(&self, asked: LeaderEpoch) -> Option<EpochEnd> {
        if asked == self.epoch() {
            return Some(EpochEnd { epoch: asked, end: self.end });
        }
        let &(_, end) = self.epochs.iter().find(|(epoch, _)| *epoch > asked)?;
        let floor = self.epochs.iter().rfind(|(epoch, _)| *epoch <= asked);
        Some(EpochEnd { epoch: floor.map_or(asked, |floor| floor.0), end })
    }

    /// Fetch: some batches, and perhaps a part of the next. `None` is OFFSET_OUT_OF_RANGE.
    pub fn fetch(&mut self, from: Offset, random: &Random) -> Option<Vec<u8>> {
        if from < self.start || from > self.end {
            return None;
        }
        let mut rest = self.log.iter().filter(|bytes| batch_of(bytes).next_offset() > from);
        let mut bytes = Vec::new();
        for batch in rest.by_ref().take(random.between(1, 6) as usize) {
            bytes.extend_from_slice(batch);
            self.served.insert(batch.clone());
        }
        if let Some(next) = rest.next() {
            bytes.extend_from_slice(&next[..random.index(next.len())]);
        }
        Some(bytes)
    }
}
