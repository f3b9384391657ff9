//! Validates a batch once, before a client's batch is appended or a leader's is replicated.
//!
//! The first fault refuses a client's whole record set. There is one variant per cause, so that the
//! listener can return exactly Kafka's error (named at each variant). The order of the checks is
//! Kafka's: shape, one batch, base offset, size, CRC, count, flags, producer, records.
//!
//! Stricter than Kafka where its leniency serves no client that exists: bytes behind the batch are
//! refused (Kafka drops an incomplete rest), attribute bits without a meaning are refused, a
//! client's own LogAppendTime flag is refused always, offset deltas must count 0, 1, 2 … (Kafka
//! ignores them when uncompressed, and re-compresses the batch when compressed).

use std::ops::{ControlFlow, Deref};

use zerocopy::IntoBytes;

use super::compress::{Inflate, foreign, size_fault};
use super::records::{Cursor, Entry, RecordFault, Strict, WalkError, walk};
use super::{
    Batch, Codec, Compression, Header, Producer, ShapeError, Stamp, TimestampType, stamp,
    stamp_times,
};
use crate::time::Timestamp;

/// Most bytes of decompressed records that a shard scans in one turn: 4 ms at gzip's 130 MB/s. A
/// larger batch is scanned off the shard's thread ([`crate::log::Shared::aside`]).
pub const IN_TURN_BYTES_MAX: u64 = 512 << 10;

/// Most records of one batch that a shard scans in one turn, whatever their content.
pub const IN_TURN_RECORDS_MAX: u32 = 1 << 15;

/// Largest gzip batch that is scanned in one turn, in bytes. Every dozen bytes may be an empty
/// block with its own tables to build, so the output size does not measure the work.
pub const GZIP_IN_TURN_BYTES_MAX: usize = 32 << 10;

/// Largest uncompressed batch that is scanned in one turn, in bytes: 10 ms if its records hold only
/// empty headers.
pub const PLAIN_IN_TURN_BYTES_MAX: usize = 4 << 20;

/// How deep [`check`] looks.
///
/// Clients' batches are checked with `Records`. It finds false lengths inside the batch, a wrong
/// record count, and size bombs; Kafka pays the same. Its cost, measured on one core of a busy
/// development machine with half-random records of 1 KiB in batches of 64 KiB and 1 MiB, per
/// decompressed byte: uncompressed 5.2 and 10.5 GB/s (8.1 and 13.0 with `Header`; 20 ns per
/// record), lz4 0.75 and 1.0 GB/s, snappy 0.3 and 0.5, zstd 0.4 and 0.4, gzip 0.13 and 0.24.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Header and CRC only: the records stay unread, the header's maximal timestamp is believed.
    Header,
    /// Every record is walked over without being copied; compressed ones are streamed through
    /// their decoder under [`Rules::decompressed_bytes_max`].
    Records,
}

/// Which timestamps a topic takes, and whose it stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampRule {
    /// Whether to keep the producer's or to write `now` over them.
    pub kind: TimestampType,
    /// The wall clock at this append.
    pub now: Timestamp,
    /// How far before `now` a producer's timestamp may lie, in ms.
    pub before_max_ms: u64,
    /// How far after `now` a producer's timestamp may lie, in ms.
    pub after_max_ms: u64,
}

/// The rules that a client's batch must follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// How deep to look.
    pub depth: Depth,
    /// Largest batch in bytes as it is sent (`max.message.bytes`).
    pub batch_bytes_max: u32,
    /// Largest batch in bytes after decompression, header excluded. Bounds time and memory that a
    /// small batch can cost.
    pub decompressed_bytes_max: u64,
    /// Largest record of a compressed batch, in decompressed bytes without its length
    /// (`max.decompressed.message.bytes`).
    pub record_bytes_max: u32,
    /// The topic's timestamps.
    pub timestamps: TimestampRule,
    /// Whether every record must have a key (compacted topics).
    pub keys_required: bool,
}

/// Why a topic refuses a well-formed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    /// Its timestamp is too far from now. Kafka: INVALID_TIMESTAMP.
    #[error("timestamp {0} is out of range")]
    Timestamp(i64),
    /// It has no key, and the topic is compacted. Kafka: INVALID_RECORD.
    #[error("a compacted topic cannot accept a record without a key")]
    NoKey,
    /// It is longer than [`Rules::record_bytes_max`]. Kafka: INVALID_RECORD.
    #[error("it decompresses to {0} bytes, more than max.decompressed.message.bytes")]
    TooLong(u32),
}

/// Why a client's record set is refused. Nothing of it is appended then.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// No batch at all: empty, or shorter than its length says. Kafka: INVALID_RECORD.
    #[error("a record set holds one whole batch; {present} of {need} bytes are here")]
    Incomplete {
        /// How many bytes the batch needs.
        need: usize,
        /// How many there are.
        present: usize,
    },
    /// The length field is smaller than a header. Kafka: CORRUPT_MESSAGE.
    #[error("a batch cannot have length {0}")]
    Length(i32),
    /// Message format 0 or 1, which Produce has not carried since version 3. Kafka:
    /// INVALID_RECORD.
    #[error("message format {0} is not accepted; only record batches of format 2 are")]
    OldMagic(u8),
    /// A format that does not exist. Kafka: CORRUPT_MESSAGE.
    #[error("unknown magic {0}")]
    UnknownMagic(u8),
    /// Another batch, or other bytes, behind the first. Kafka: INVALID_RECORD.
    #[error("a record set holds exactly one batch; {0} more bytes follow")]
    MoreThanOne(usize),
    /// A client's base offset is 0. Kafka: INVALID_RECORD.
    #[error("base offset of a produced batch is 0, not {0}")]
    BaseOffset(i64),
    /// Larger than the topic takes. Kafka: MESSAGE_TOO_LARGE (RecordTooLargeException).
    #[error("batch of {size} bytes is larger than {max}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The topic's `max.message.bytes`.
        max: u32,
    },
    /// The content does not match the CRC. Kafka: CORRUPT_MESSAGE.
    #[error("CRC-32C in the batch is {stored:#010x}, of the batch {computed:#010x}")]
    Crc {
        /// As written in the header.
        stored: u32,
        /// As computed from the bytes.
        computed: u32,
    },
    /// No records, or a count that does not match the offset range. Kafka: INVALID_RECORD.
    #[error("record count {count} does not fit last offset delta {last_offset_delta}")]
    Count {
        /// The count in the header.
        count: i32,
        /// The last offset delta in the header.
        last_offset_delta: i32,
    },
    /// Control records come from coordinators only. Kafka: INVALID_RECORD.
    #[error("clients may not write control batches")]
    Control,
    /// A transactional batch without a producer id, which a transaction needs. INVALID_TXN_STATE.
    #[error("the batch is part of a transaction and has no producer id")]
    Transactional,
    /// Attribute bits that mean nothing in a client's batch. INVALID_RECORD.
    #[error("attribute bits {0:#06x} have no meaning here")]
    Attributes(u16),
    /// A codec number that no codec has. Kafka: UNSUPPORTED_COMPRESSION_TYPE.
    #[error("compression codec {0} does not exist")]
    Codec(u8),
    /// A producer id with a negative epoch or base sequence. Kafka: INVALID_RECORD.
    #[error("producer {id} with epoch {epoch} and base sequence {sequence}")]
    Producer {
        /// The producer id.
        id: i64,
        /// The epoch in the header.
        epoch: i16,
        /// The base sequence in the header.
        sequence: i32,
    },
    /// Only the broker may set LogAppendTime. Kafka: INVALID_TIMESTAMP.
    #[error("a producer may not set timestamp type LogAppendTime")]
    TimestampType,
    /// The topic does not take some of the records. Kafka: the error of the first of them.
    #[error("{count} of the records are refused; record {}: {}", named[0].0, named[0].1)]
    Records {
        /// How many.
        count: u32,
        /// The first of them, by index in the batch; at least one, at most [`named_max`].
        named: Vec<(u32, NotTaken)>,
    },
    /// A record's structure is wrong. Kafka: INVALID_RECORD.
    #[error("record {record}: {fault}")]
    Record {
        /// Index of the record in the batch.
        record: u32,
        /// The record's fault.
        fault: RecordFault,
    },
    /// The records do not decompress. INVALID_RECORD, so that clients do not retry in vain (Kafka:
    /// UNKNOWN_SERVER_ERROR).
    #[error("records do not decompress ({0:?})")]
    Undecodable(Codec),
    /// The records decompress here, and Kafka's clients could not read them. INVALID_RECORD, as
    /// above.
    #[error("Kafka's clients cannot read these {codec:?} bytes: {why}")]
    Foreign {
        /// The codec.
        codec: Codec,
        /// Why the clients' decoders fail.
        why: &'static str,
    },
    /// Decompressed, the records would be larger than allowed. MESSAGE_TOO_LARGE: Java's producer
    /// then splits the batch and tries again.
    #[error("records decompress to more than {max} bytes")]
    Bomb {
        /// [`Rules::decompressed_bytes_max`].
        max: u64,
    },
}

impl BatchError {
    /// The first `most` records at fault, and why (the record errors of a Produce response).
    pub fn records(&self, most: usize) -> Vec<(u32, String)> {
        match self {
            BatchError::Records { named, .. } => {
                named.iter().take(most).map(|(record, why)| (*record, why.to_string())).collect()
            }
            BatchError::Record { record, fault } => vec![(*record, fault.to_string())],
            _ => Vec::new(),
        }
    }
}

/// Most refused records that are reported for a batch of `size` bytes. Bounds the response to a
/// small batch of many records.
pub fn named_max(size: usize) -> usize {
    8 + size / 16
}

/// A batch whose content was verified. The only thing that a log appends.
#[derive(Debug, Clone, Copy)]
pub struct Checked<'a> {
    batch: Batch<'a>,
    /// Timestamp type and maximal timestamp to store, if they differ from the header's.
    times: Option<(TimestampType, Timestamp)>,
}

impl<'a> Checked<'a> {
    /// Maximal timestamp that the stored batch will have (the header's may have been wrong).
    pub fn max_timestamp(&self) -> Timestamp {
        match self.times {
            Some((_, max)) => max,
            None => self.batch.max_timestamp(),
        }
    }

    /// The same records with this compression, written to `into` if the codec changes. The batch
    /// must not become larger than the `rules` allow (Kafka also checks that again).
    pub fn recompressed<'b>(
        &self,
        how: Compression,
        rules: &Rules,
        into: &'b mut Vec<u8>,
    ) -> Result<Checked<'b>, BatchError>
    where
        'a: 'b,
    {
        self.recompressed_from(&[], how, rules, into)
    }

    /// [`Checked::recompressed`] with the `records` that [`check_keeping`] has kept of this batch.
    pub fn recompressed_from<'b>(
        &self,
        records: &[u8],
        how: Compression,
        rules: &Rules,
        into: &'b mut Vec<u8>,
    ) -> Result<Checked<'b>, BatchError>
    where
        'a: 'b,
    {
        let codec = self.attributes().codec().expect("the header was checked");
        if codec == how.codec {
            return Ok(*self);
        }
        let undecodable = |_| BatchError::Undecodable(codec);
        let most = rules.batch_bytes_max as usize;
        self.batch
            .write_as(how, records, rules.decompressed_bytes_max, most, into)
            .map_err(undecodable)?;
        if into.len() > most {
            return Err(BatchError::TooLarge { size: into.len(), max: rules.batch_bytes_max });
        }
        let batch = Batch::first(into).expect("it was written just now");
        Ok(Checked { batch, times: self.times })
    }

    /// The bytes as they were checked, unstamped. A follower appends these.
    pub fn bytes(&self) -> &'a [u8] {
        self.batch.bytes()
    }

    /// The header that a log stores, stamped with offset and leader epoch. If the topic or a wrong
    /// header requires it, timestamps and CRC are rewritten too (a second pass over the records).
    pub fn stamped(&self, at: Stamp) -> Header {
        let mut header: Header = *self.batch;
        stamp(header.as_mut_bytes(), at);
        if let Some((kind, max)) = self.times {
            stamp_times(&mut header, self.payload(), kind, max);
        }
        header
    }

    /// Copies the batch as a log stores it. `into` has exactly [`Header::size`] bytes.
    pub fn copy_stamped(&self, into: &mut [u8], at: Stamp) {
        let (header, payload) = into.split_at_mut(size_of::<Header>());
        header.copy_from_slice(self.stamped(at).as_bytes());
        payload.copy_from_slice(self.payload());
    }
}

impl<'a> Deref for Checked<'a> {
    type Target = Batch<'a>;

    fn deref(&self) -> &Batch<'a> {
        &self.batch
    }
}

/// A checked batch that owns its bytes, so that it may have been checked on another thread.
#[derive(Debug)]
pub struct OwnedBatch<B> {
    sent: B,
    /// The same records, compressed anew.
    anew: Option<Vec<u8>>,
    times: Option<(TimestampType, Timestamp)>,
}

impl<B: Deref<Target = [u8]>> OwnedBatch<B> {
    /// Takes the bytes of a [`BatchBuilder`](super::BatchBuilder), which need no check.
    pub(super) fn built(sent: B) -> OwnedBatch<B> {
        OwnedBatch { sent, anew: None, times: None }
    }

    /// Does what [`check_within`] does.
    pub fn check(
        sent: B,
        rules: &Rules,
        inflatable: &mut u64,
    ) -> Result<OwnedBatch<B>, BatchError> {
        let times = check_within(&sent, rules, inflatable)?.times;
        Ok(OwnedBatch { sent, anew: None, times })
    }

    /// Does what [`Checked::recompressed`] does.
    pub fn recompress(
        mut self,
        how: Compression,
        rules: &Rules,
    ) -> Result<OwnedBatch<B>, BatchError> {
        let mut anew = Vec::new();
        self.batch().recompressed(how, rules, &mut anew)?;
        self.anew = (!anew.is_empty()).then_some(anew);
        Ok(self)
    }

    /// The batch.
    pub fn batch(&self) -> Checked<'_> {
        let bytes = self.anew.as_deref().unwrap_or(&self.sent);
        Checked { batch: Batch::first(bytes).expect("it was checked"), times: self.times }
    }
}

/// Checks a client's record set for one partition, which must be exactly one batch.
pub fn check<'a>(bytes: &'a [u8], rules: &Rules) -> Result<Checked<'a>, BatchError> {
    check_within(bytes, rules, &mut { u64::MAX })
}

/// The same for one of several batches that share a limit. Compressed records may decompress to
/// `inflatable` bytes. Their decompressed size is subtracted from it, even if they are refused.
pub fn check_within<'a>(
    bytes: &'a [u8],
    rules: &Rules,
    inflatable: &mut u64,
) -> Result<Checked<'a>, BatchError> {
    check_keeping(bytes, rules, inflatable, None)
}

/// [`check_within`] that appends the records to `kept` if it decompresses them.
pub fn check_keeping<'a>(
    bytes: &'a [u8],
    rules: &Rules,
    inflatable: &mut u64,
    kept: Option<&mut Vec<u8>>,
) -> Result<Checked<'a>, BatchError> {
    let batch = one_batch(bytes)?;
    check_header(&batch, rules)?;
    let kind = rules.timestamps.kind;
    let max_timestamp = match rules.depth {
        Depth::Header => batch.max_timestamp(),
        Depth::Records => check_records(&batch, rules, inflatable, kept)?,
    };
    let stored = match kind {
        TimestampType::CreateTime => max_timestamp,
        TimestampType::LogAppendTime => rules.timestamps.now,
    };
    let as_is = kind == TimestampType::CreateTime && stored == batch.max_timestamp();
    Ok(Checked { batch, times: if as_is { None } else { Some((kind, stored)) } })
}

/// Checks shape and CRC of the first batch in bytes from a leader or from this broker itself. These
/// sources may set offsets, leader epochs and timestamps, and write control batches. Later bytes
/// are ignored.
pub fn check_trusted(bytes: &[u8]) -> Result<Checked<'_>, BatchError> {
    let batch = Batch::first(bytes).map_err(|error| explain(error, bytes))?;
    check_crc(&batch)?;
    Ok(Checked { batch, times: None })
}

fn one_batch(bytes: &[u8]) -> Result<Batch<'_>, BatchError> {
    let raw = Header::raw(bytes).map_err(|error| explain(error, bytes))?;
    raw.ensure_length_and_magic().map_err(|error| explain(error, bytes))?;
    let need = raw.size();
    if bytes.len() < need {
        return Err(BatchError::Incomplete { need, present: bytes.len() });
    }
    if bytes.len() > need {
        return Err(BatchError::MoreThanOne(bytes.len() - need));
    }
    if raw.base_offset.get() != 0 {
        return Err(BatchError::BaseOffset(raw.base_offset.get()));
    }
    Batch::first(bytes).map_err(|error| explain(error, bytes))
}

fn explain(error: ShapeError, bytes: &[u8]) -> BatchError {
    match error {
        ShapeError::Short { need } => BatchError::Incomplete { need, present: bytes.len() },
        ShapeError::Length(length) => BatchError::Length(length),
        ShapeError::Magic(magic @ 0..=1) => BatchError::OldMagic(magic),
        ShapeError::Magic(magic) => BatchError::UnknownMagic(magic),
        ShapeError::Offsets { base, delta: 0.. } => BatchError::BaseOffset(base),
        ShapeError::Offsets { delta, .. } => {
            let count = Header::raw(bytes).map_or(0, |header| header.record_count.get());
            BatchError::Count { count, last_offset_delta: delta }
        }
        ShapeError::Count(count) => {
            let delta = Header::raw(bytes).map_or(0, |header| header.last_offset_delta.get());
            BatchError::Count { count, last_offset_delta: delta }
        }
    }
}

fn check_crc(batch: &Batch<'_>) -> Result<(), BatchError> {
    let (stored, computed) = (batch.crc(), batch.computed_crc());
    if stored == computed { Ok(()) } else { Err(BatchError::Crc { stored, computed }) }
}

fn check_header(batch: &Batch<'_>, rules: &Rules) -> Result<(), BatchError> {
    let (size, max) = (batch.size(), rules.batch_bytes_max);
    if size > max as usize {
        return Err(BatchError::TooLarge { size, max });
    }
    check_crc(batch)?;
    let (count, delta) = (batch.record_count.get(), batch.last_offset_delta.get());
    if i64::from(count) != i64::from(delta) + 1 {
        return Err(BatchError::Count { count, last_offset_delta: delta });
    }
    let attributes = batch.attributes();
    if attributes.is_control() {
        return Err(BatchError::Control);
    }
    if attributes.unknown() != 0 {
        return Err(BatchError::Attributes(attributes.unknown()));
    }
    if let Some(Producer { id, epoch, base_sequence }) = batch.producer()
        && (epoch.0 < 0 || base_sequence.is_none())
    {
        let sequence = batch.base_sequence.get();
        return Err(BatchError::Producer { id: id.0, epoch: epoch.0, sequence });
    }
    if attributes.is_transactional() && batch.producer().is_none() {
        return Err(BatchError::Transactional);
    }
    if attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Err(BatchError::TimestampType);
    }
    match attributes.codec() {
        Some(_) => Ok(()),
        None => Err(BatchError::Codec(attributes.codec_id())),
    }
}

/// Walks over the records; returns their maximal timestamp, as Kafka counts it: at least -1.
fn check_records(
    batch: &Batch<'_>,
    rules: &Rules,
    inflatable: &mut u64,
    kept: Option<&mut Vec<u8>>,
) -> Result<Timestamp, BatchError> {
    let mut max = Timestamp::NONE;
    let mut fault = None;
    let (mut count, mut named, named_max) = (0, Vec::new(), named_max(batch.size()));
    let codec = batch.attributes().codec().expect("the header was checked");
    let each = |entry: Entry| {
        if entry.offset_delta != entry.index as i32 {
            let (record, fault_of) = (entry.index, RecordFault::OffsetDelta(entry.offset_delta));
            fault = Some(BatchError::Record { record, fault: fault_of });
            return ControlFlow::Break(());
        }
        max = max.max(entry.timestamp);
        if let Err(why) = take(&entry, codec, rules) {
            count += 1;
            if named.len() < named_max {
                named.push((entry.index, why));
            }
        }
        ControlFlow::Continue(())
    };
    if let Some(why) = foreign(codec, batch.payload()) {
        return Err(BatchError::Foreign { codec, why });
    }
    let walked = match codec {
        Codec::None => walk(&mut Strict(&mut Cursor::new(batch.payload())), batch, each),
        _ => {
            let max = rules.decompressed_bytes_max.min(*inflatable);
            match Inflate::new(codec, batch.payload(), max).map(|it| it.copying_to(kept)) {
                Ok(mut source) => {
                    let walked = walk(&mut Strict(&mut source), batch, each);
                    *inflatable -= max - source.left();
                    if source.has_more_members() {
                        return Err(BatchError::Foreign {
                            codec,
                            why: "bytes follow the first member",
                        });
                    }
                    if walked.is_ok()
                        && let Some(why) = size_fault(codec, batch.payload(), max - source.left())
                    {
                        return Err(BatchError::Foreign { codec, why });
                    }
                    walked
                }
                Err(fault) => Err(WalkError { record: 0, fault }),
            }
        }
    };
    match (fault, walked) {
        (Some(error), _) => Err(error),
        (None, Ok(())) if count > 0 => Err(BatchError::Records { count, named }),
        (None, Ok(())) => Ok(max),
        (None, Err(WalkError { fault: RecordFault::Undecodable, .. })) => {
            Err(BatchError::Undecodable(codec))
        }
        (None, Err(WalkError { fault: RecordFault::Bomb, .. })) => {
            Err(BatchError::Bomb { max: rules.decompressed_bytes_max })
        }
        (None, Err(WalkError { record, fault })) => Err(BatchError::Record { record, fault }),
    }
}

fn take(entry: &Entry, codec: Codec, rules: &Rules) -> Result<(), NotTaken> {
    if entry.bytes > rules.record_bytes_max && codec != Codec::None {
        return Err(NotTaken::TooLong(entry.bytes));
    }
    if rules.keys_required && !entry.has_key {
        return Err(NotTaken::NoKey);
    }
    let TimestampRule { kind, now, before_max_ms, after_max_ms } = rules.timestamps;
    let timestamp = entry.timestamp;
    if kind == TimestampType::CreateTime
        && timestamp != Timestamp::NONE
        && (now.millis_since(timestamp) > before_max_ms
            || timestamp.millis_since(now) > after_max_ms)
    {
        return Err(NotTaken::Timestamp(timestamp.0));
    }
    Ok(())
}
