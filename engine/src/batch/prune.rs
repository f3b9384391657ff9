//! Removes records from a stored batch, for compaction.
//!
//! Offsets are kept: the batch keeps its base offset, its last offset delta and its sequence, and
//! each remaining record keeps its offset delta. Records are copied unchanged. Their timestamp
//! deltas are rewritten only if the batch gets a delete horizon (KIP-534), because the horizon
//! replaces the base timestamp. Compressed batches stay compressed, with their own codec.
//!
//! Source: Kafka's `MemoryRecords.filterTo` and `DefaultRecordBatch.writeEmptyHeader`.

use zerocopy::{FromBytes, FromZeros, IntoBytes};

use super::TimestampType;
use super::build::put_varlong;
use super::compress::{Inflate, Limited, deflate};
use super::records::{Cursor, RecordFault, Source};
use super::{
    Attributes, Batch, CRC_FROM, Codec, Compression, HEADER_BYTES, Header, LENGTH_OVERHEAD, Record,
    Records,
};
use crate::crc::crc32c;
use crate::ids::{LeaderEpoch, Offset};
use crate::prefetch::ahead;
use crate::time::Timestamp;

/// Most bytes that a batch of the log may decompress to while it is looked into.
pub const STORED_BYTES_MAX: u64 = 256 << 20;

/// Most bytes of a batch's records once it has a delete horizon, which adds up to 10 to each. librdkafka reads no
/// batch beyond 100 MB. A longer one keeps its tombstones until newer records have replaced enough of it.
const REBASED_BYTES_MAX: usize = 80 << 20;

/// Memory for pruning, used again for the next batch.
#[derive(Debug)]
pub struct Scratch {
    /// How many bytes a batch may decompress to.
    inflated_max: u64,
    /// Decompressed records.
    inflated: Vec<u8>,
    /// The records that stay.
    kept: Vec<u8>,
    /// One record that is written anew.
    body: Vec<u8>,
    /// The batch.
    batch: Vec<u8>,
}

impl Default for Scratch {
    fn default() -> Scratch {
        Scratch::new(STORED_BYTES_MAX)
    }
}

impl Scratch {
    /// For batches that decompress to at most `inflated_max` bytes; others are a
    /// [`RecordFault::Bomb`].
    pub fn new(inflated_max: u64) -> Scratch {
        let (inflated, kept, body, batch) = Default::default();
        Scratch { inflated_max, inflated, kept, body, batch }
    }

    /// The records of a batch, for callers that only read them.
    pub fn records<'s>(&'s mut self, batch: &Batch<'s>) -> Result<Records<'s>, RecordFault> {
        batch.records(&mut self.inflated, self.inflated_max)
    }

    /// How many bytes the latest batch was decompressed to. Counts each batch once.
    pub fn take_inflated(&mut self) -> u64 {
        self.inflated.drain(..).len() as u64
    }
}

/// The result of pruning a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Pruned<'s> {
    /// No record is removed, and nothing else changes.
    Whole,
    /// No record is left.
    Nothing,
    /// The batch as it is to be written.
    Anew(&'s [u8]),
}

/// The result of a pass over the records.
struct Found {
    count: u32,
    gone: u32,
    /// A record without a value stays.
    tombstone: bool,
    max_timestamp: Timestamp,
}

impl Batch<'_> {
    /// The batch with the records for which `keep` holds. A batch without a delete horizon gets
    /// `horizon` if tombstones remain in it, or if `marker` says that it holds the marker of a
    /// transaction with no records left.
    ///
    /// `prepare` sees each record a little earlier, so that it can [load](crate::prefetch) what `keep` needs.
    pub fn prune<'s, T>(
        &self,
        scratch: &'s mut Scratch,
        horizon: Option<Timestamp>,
        marker: bool,
        prepare: impl Fn(&Record<'_>) -> T,
        mut keep: impl FnMut(&Record<'_>, T) -> bool,
    ) -> Result<Pruned<'s>, RecordFault> {
        let Scratch { inflated_max, inflated, kept, body, batch } = scratch;
        kept.clear();
        let mut found =
            Found { count: 0, gone: 0, tombstone: false, max_timestamp: Timestamp::NONE };
        let mut records = self.records(inflated, *inflated_max)?;
        let records = std::iter::from_fn(|| records.next_with_bytes());
        for record in ahead(records.map(|it| it.map(|(it, bytes)| (prepare(&it), it, bytes)))) {
            let (prepared, record, bytes) = record?;
            if !keep(&record, prepared) {
                found.gone += 1;
                continue;
            }
            found.count += 1;
            found.tombstone |= record.value.is_none();
            found.max_timestamp = found.max_timestamp.max(record.timestamp);
            kept.extend_from_slice(bytes);
        }
        let wants_horizon = (found.tombstone || marker) && self.delete_horizon().is_none();
        let base = match horizon.filter(|_| wants_horizon && found.count > 0) {
            Some(horizon) => rebase(kept, body, self.base_timestamp(), horizon)?,
            None => None,
        };
        match (found.count, found.gone, base) {
            (0, ..) => return Ok(Pruned::Nothing),
            (_, 0, None) => return Ok(Pruned::Whole),
            _ => {}
        }
        write(self, kept, &found, base, batch)?;
        Ok(Pruned::Anew(batch))
    }
}

impl Batch<'_> {
    /// The same batch without compression.
    pub fn decompressed(&self) -> Result<Vec<u8>, RecordFault> {
        let mut plain = Vec::new();
        self.write_as(Codec::None.into(), &[], STORED_BYTES_MAX, usize::MAX, &mut plain)
            .map(|()| plain)
    }

    /// Writes the batch with this compression. Fails if the records decompress to more than
    /// `decompressed_bytes_max`. Stops if the new batch grows longer than `batch_bytes_max`.
    /// `known` has its decompressed records, or is empty.
    pub(super) fn write_as(
        &self,
        how: Compression,
        known: &[u8],
        decompressed_bytes_max: u64,
        batch_bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), RecordFault> {
        let codec = self.attributes().codec().ok_or(RecordFault::Undecodable)?;
        let mut inflated = Vec::new();
        let records = match codec {
            Codec::None => self.payload(),
            _ if !known.is_empty() => known,
            _ => {
                let mut source = Inflate::new(codec, self.payload(), decompressed_bytes_max)?;
                source.read_all(&mut inflated)?;
                &inflated
            }
        };
        out.clear();
        out.resize(HEADER_BYTES, 0);
        match deflate(how, records, Limited { out, bytes_max: batch_bytes_max }) {
            Ok(()) => {}
            Err(_) if out.len() > batch_bytes_max => return Ok(()),
            Err(_) => return Err(RecordFault::Undecodable),
        }
        let mut header = **self;
        let flags = self.attributes().0 & !Attributes::CODEC;
        header.attributes.set(flags | u16::from(how.codec.id()));
        seal(header, out)
    }
}

/// Writes the time deltas of `records` relative to `to` instead of `from`. `None`, and nothing is
/// changed, where a delta would be beyond 64 bits, or the records beyond [`REBASED_BYTES_MAX`].
fn rebase(
    records: &mut Vec<u8>,
    body: &mut Vec<u8>,
    from: Timestamp,
    to: Timestamp,
) -> Result<Option<Timestamp>, RecordFault> {
    let mut anew = Vec::with_capacity(records.len() + records.len() / 8);
    let mut cursor = Cursor::new(records);
    while !cursor.at_end()? {
        let length = cursor.varint()?;
        let length = usize::try_from(length).map_err(|_| RecordFault::Negative)?;
        let mut record = Cursor::new(cursor.take(length)?);
        let attributes = record.byte()?;
        let delta = record.varlong()?;
        let delta = from.0.checked_add(delta).and_then(|time| time.checked_sub(to.0));
        let Some(delta) = delta else { return Ok(None) };
        body.clear();
        body.push(attributes);
        put_varlong(body, delta);
        body.extend_from_slice(record.rest());
        put_varlong(&mut anew, body.len() as i64);
        anew.extend_from_slice(body);
        if anew.len() > REBASED_BYTES_MAX {
            return Ok(None);
        }
    }
    *records = anew;
    Ok(Some(to))
}

/// Writes `old` with other records, and with another base timestamp that is a delete horizon.
fn write(
    old: &Header,
    records: &[u8],
    found: &Found,
    base: Option<Timestamp>,
    out: &mut Vec<u8>,
) -> Result<(), RecordFault> {
    let codec = old.attributes().codec().ok_or(RecordFault::Undecodable)?;
    out.clear();
    out.resize(HEADER_BYTES, 0);
    deflate(codec, records, &mut *out).map_err(|_| RecordFault::Undecodable)?;
    let mut header = *old;
    header.record_count.set(found.count as i32);
    if old.attributes().timestamp_type() == TimestampType::CreateTime {
        header.max_timestamp.set(found.max_timestamp.0);
    }
    if let Some(base) = base {
        header.base_timestamp.set(base.0);
        header.attributes.set(old.attributes().0 | Attributes::DELETE_HORIZON);
    }
    seal(header, out)
}

/// Sets length and checksum of a batch whose records are in `out`, after the space for the header.
fn seal(mut header: Header, out: &mut [u8]) -> Result<(), RecordFault> {
    let length = i32::try_from(out.len() - LENGTH_OVERHEAD).map_err(|_| RecordFault::Bomb)?;
    header.length.set(length);
    out[..HEADER_BYTES].copy_from_slice(header.as_bytes());
    let crc = crc32c(&out[CRC_FROM..]);
    let (header, _) = Header::mut_from_prefix(out).expect("it was written just now");
    header.crc.set(crc);
    Ok(())
}

/// A batch without records in the place of `old`: it keeps the offsets, the leader epoch and the
/// producer's sequence. Kafka's readers pass over it.
pub fn empty_of(old: &Header) -> [u8; HEADER_BYTES] {
    let mut header = *old;
    let kept = !(Attributes::CODEC | Attributes::DELETE_HORIZON);
    header.attributes.set(old.attributes().0 & kept);
    header.base_timestamp.set(Timestamp::NONE.0);
    header.record_count.set(0);
    let mut out = [0; HEADER_BYTES];
    seal(header, &mut out).expect("a header is short");
    out
}

/// Whether compaction or a repair has left nothing but headers of these whole batches.
pub fn are_all_empty(batches: &[u8]) -> bool {
    let is_empty = |header: &Header| header.size() == HEADER_BYTES;
    batches.chunks(HEADER_BYTES).all(|bytes| Header::peek(bytes).is_ok_and(is_empty))
}

/// A copy of whole `batches` in which each control batch without a record is a plain empty one. `None` if they have no such batch.
///
/// Compaction leaves those where a segment, an epoch or a producer ends. Some clients that skip aborted records fail on them.
pub fn without_empty_markers(batches: &[u8]) -> Option<Vec<u8>> {
    let (mut copy, mut at) = (None, 0);
    while let Some(mut header) = batches.get(at..).and_then(|rest| Header::peek(rest).ok()).copied()
    {
        let size = header.size();
        if size == HEADER_BYTES && header.attributes().is_control() {
            header.attributes.set(0);
            header.producer_id.set(-1);
            header.producer_epoch.set(-1);
            header.base_sequence.set(-1);
            let copy = copy.get_or_insert_with(|| batches.to_vec());
            copy[at..at + size].copy_from_slice(&empty_of(&header));
        }
        at += size;
    }
    copy
}

/// A batch without records or producer that takes one offset.
pub(crate) fn empty_at(offset: Offset, epoch: LeaderEpoch, at: Timestamp) -> [u8; HEADER_BYTES] {
    let mut header = Header::new_zeroed();
    header.base_offset.set(offset.value() as i64);
    header.leader_epoch.set(epoch.0);
    header.magic = super::MAGIC;
    header.max_timestamp.set(at.0);
    header.producer_id.set(-1);
    header.producer_epoch.set(-1);
    header.base_sequence.set(-1);
    empty_of(&header)
}

#[test]
fn a_horizon_makes_no_batch_longer_than_readers_take() {
    for (len, fits) in [(REBASED_BYTES_MAX - 9, true), (REBASED_BYTES_MAX - 8, false)] {
        let mut records = Vec::new();
        put_varlong(&mut records, len as i64 - 4);
        records.resize(len, 0);
        let base = rebase(&mut records, &mut Vec::new(), Timestamp(i64::MIN / 2), Timestamp(1));
        assert_eq!(base, Ok(fits.then_some(Timestamp(1))));
        assert_eq!(records.len(), if fits { REBASED_BYTES_MAX } else { len });
    }
}
