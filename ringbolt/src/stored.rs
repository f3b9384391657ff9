//! A record on its way out of a log.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::batch::{Batch, Codec, RecordFault, RecordHeaders, STORED_BYTES_MAX, batches};
use engine::env::Slice;
use engine::time::Timestamp;

/// A record that was read.
///
/// It shares a buffer of a few mebibytes with its neighbours, so neither reading nor cloning copies it. That buffer lives as
/// long as any of them. Copy the bytes of the few records that you keep for long.
#[derive(Clone)]
pub struct StoredRecord {
    offset: u64,
    timestamp: Timestamp,
    memory: Slice,
    key: Option<Range<u32>>,
    value: Option<Range<u32>>,
    headers: Range<u32>,
    header_count: u32,
}

impl StoredRecord {
    /// Its place in the log.
    #[inline]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Its time, to the millisecond.
    pub fn timestamp(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.timestamp.millis_since(Timestamp(0)))
    }

    /// Its key, if it has one.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_ref().map(|range| self.bytes(range))
    }

    /// Its value. That of a [tombstone](StoredRecord::is_tombstone) is empty.
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.value.as_ref().map_or(&[], |range| self.bytes(range))
    }

    /// Whether it is a [tombstone](crate::Record::tombstone).
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// The names and values of its headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let all = RecordHeaders::from_parts(self.bytes(&self.headers), self.header_count);
        all.map(|(name, value)| {
            (str::from_utf8(name).unwrap_or("\u{fffd}"), value.unwrap_or_default())
        })
    }

    /// The value of its last header with this name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().filter(|(own, _)| *own == name).last().map(|(_, value)| value)
    }

    #[inline]
    fn bytes(&self, range: &Range<u32>) -> &[u8] {
        &self.memory[range.start as usize..range.end as usize]
    }
}

impl fmt::Debug for StoredRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy;
        f.debug_struct("StoredRecord")
            .field("offset", &self.offset)
            .field("timestamp", &self.timestamp)
            .field("key", &self.key().map(text))
            .field("value", &(!self.is_tombstone()).then(|| text(self.value())))
            .field(
                "headers",
                &Vec::from_iter(self.headers().map(|(name, value)| (name, text(value)))),
            )
            .finish()
    }
}

/// Adds those records of whole batches that have these offsets.
pub(crate) fn decode(
    slice: &Slice,
    offsets: &Range<u64>,
    into: &mut VecDeque<StoredRecord>,
) -> Result<(), RecordFault> {
    for batch in batches(slice) {
        let batch = batch.expect("a log returns whole batches");
        match batch.attributes().codec() {
            _ if batch.attributes().is_control() => {}
            Some(Codec::None) => decode_plain(&batch, slice, offsets, into)?,
            _ => decode(&batch.decompressed()?.into(), offsets, into)?,
        }
    }
    Ok(())
}

/// Adds the records of an uncompressed batch that lies in `memory`.
fn decode_plain(
    batch: &Batch<'_>,
    memory: &Slice,
    offsets: &Range<u64>,
    into: &mut VecDeque<StoredRecord>,
) -> Result<(), RecordFault> {
    let origin = memory.as_ptr().addr();
    let place = |bytes: &[u8]| {
        let start = bytes.as_ptr().addr() - origin;
        start as u32..(start + bytes.len()) as u32
    };
    for record in batch.records(&mut Vec::new(), STORED_BYTES_MAX)? {
        let record = record?;
        if offsets.contains(&record.offset.value()) {
            let (headers, header_count) = record.headers.into_parts();
            into.push_back(StoredRecord {
                offset: record.offset.value(),
                timestamp: record.timestamp,
                memory: memory.clone(),
                key: record.key.map(place),
                value: record.value.map(place),
                headers: place(headers),
                header_count,
            });
        }
    }
    Ok(())
}
