//! The state of a log that no segment holds: [`Facts`], in a format that never changes.

use super::{BARE_VERSION, Checkpoint, HEAD_BYTES, MAGIC, bare};
use crate::crc::crc32c;
use crate::ids::TopicPartition;

/// The state that no segment holds. Every version of a slot has these after its head, in the same
/// form and with their own checksum. Later versions add their data after that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    /// Rises with each checkpoint.
    pub sequence: u64,
    pub(super) topic: [u8; 16],
    pub(super) partition: i32,
    /// See [`Checkpoint::cut`].
    pub cut: bool,
    /// First readable offset.
    pub log_start: u64,
    /// See [`Checkpoint::holes_below`].
    pub holes_below: u64,
    /// See [`Checkpoint::cleaned`].
    pub cleaned: u64,
    /// Leader epochs as (epoch, start offset): compaction may have removed the batches that began
    /// them.
    pub epochs: Vec<(i32, u64)>,
}

impl Facts {
    pub(super) fn of(checkpoint: &Checkpoint) -> Facts {
        Facts {
            sequence: checkpoint.sequence,
            topic: checkpoint.topic,
            partition: checkpoint.partition,
            cut: checkpoint.cut,
            log_start: checkpoint.log_start,
            holes_below: checkpoint.holes_below,
            cleaned: checkpoint.cleaned,
            epochs: checkpoint.epochs.clone(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64 + 12 * self.epochs.len());
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.topic);
        bytes.extend_from_slice(&self.partition.to_le_bytes());
        bytes.extend_from_slice(&u32::from(self.cut).to_le_bytes());
        for number in [self.log_start, self.holes_below, self.cleaned] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&(self.epochs.len() as u32).to_le_bytes());
        for (epoch, start) in &self.epochs {
            bytes.extend_from_slice(&epoch.to_le_bytes());
            bytes.extend_from_slice(&start.to_le_bytes());
        }
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads them from a slot of any version; `None` if they are torn or foreign.
    pub fn decode(slot: &[u8]) -> Option<Facts> {
        if slot.get(..4)? != MAGIC.to_le_bytes() {
            return None;
        }
        if slot.get(4..8)? == BARE_VERSION.to_le_bytes() {
            return bare::facts(slot);
        }
        Facts::read(slot.get(HEAD_BYTES..)?).map(|(facts, _)| facts)
    }

    /// The facts at the front of these bytes, and the bytes after them.
    pub(super) fn read(bytes: &[u8]) -> Option<(Facts, &[u8])> {
        let mut rest = Rest(bytes);
        let mut facts = Facts {
            sequence: u64::from_le_bytes(rest.take()?),
            topic: rest.take()?,
            partition: i32::from_le_bytes(rest.take()?),
            cut: u32::from_le_bytes(rest.take()?) != 0,
            log_start: u64::from_le_bytes(rest.take()?),
            holes_below: u64::from_le_bytes(rest.take()?),
            cleaned: u64::from_le_bytes(rest.take()?),
            epochs: Vec::new(),
        };
        for _ in 0..u32::from_le_bytes(rest.take()?) {
            let epoch = i32::from_le_bytes(rest.take()?);
            facts.epochs.push((epoch, u64::from_le_bytes(rest.take()?)));
        }
        let crc = crc32c(&bytes[..bytes.len() - rest.0.len()]);
        (u32::from_le_bytes(rest.take()?) == crc).then_some((facts, rest.0))
    }

    pub(super) fn is_of(&self, identity: TopicPartition) -> bool {
        self.topic == *identity.topic.bytes() && self.partition == identity.partition.0
    }
}

/// The unread bytes.
struct Rest<'a>(&'a [u8]);

impl Rest<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
}
