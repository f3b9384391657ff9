//! A record on its way into a log.

use std::borrow::Cow;
use std::time::{SystemTime, UNIX_EPOCH};

use engine::batch::{BatchBuilder, NewRecord, OwnedBatch, RecordHeader};
use engine::time::Timestamp;

/// Most bytes of the records of one append.
pub(crate) const APPEND_BYTES_MAX: u32 = 128 << 20;

/// The records of one append, as the log stores them.
pub(crate) type Batch = OwnedBatch<Vec<u8>>;

/// A key, a value or a header's value: a `Vec<u8>`, a `String`, an array, or a reference to anything that is `AsRef<[u8]>`.
pub trait IntoBytes<'a> {
    /// Its bytes.
    fn into_bytes(self) -> Cow<'a, [u8]>;
}

impl<'a, T: AsRef<[u8]> + ?Sized> IntoBytes<'a> for &'a T {
    fn into_bytes(self) -> Cow<'a, [u8]> {
        Cow::Borrowed(self.as_ref())
    }
}

impl<'a> IntoBytes<'a> for Vec<u8> {
    fn into_bytes(self) -> Cow<'a, [u8]> {
        Cow::Owned(self)
    }
}

impl<'a> IntoBytes<'a> for String {
    fn into_bytes(self) -> Cow<'a, [u8]> {
        Cow::Owned(self.into())
    }
}

impl<'a, const N: usize> IntoBytes<'a> for [u8; N] {
    fn into_bytes(self) -> Cow<'a, [u8]> {
        Cow::Owned(self.into())
    }
}

/// A record to [append](crate::Log::append). It borrows or owns its parts.
///
/// ```
/// let record = ringbolt::Record::new(r#"{"total": 12}"#).key("order-7").header("type", "paid");
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Record<'a> {
    key: Option<Cow<'a, [u8]>>,
    value: Option<Cow<'a, [u8]>>,
    headers: Vec<(Cow<'a, str>, Cow<'a, [u8]>)>,
    timestamp: Option<SystemTime>,
}

impl<'a> Record<'a> {
    /// A record with this value.
    pub fn new(value: impl IntoBytes<'a>) -> Record<'a> {
        Record { key: None, value: Some(value.into_bytes()), headers: Vec::new(), timestamp: None }
    }

    /// A record without a value. [Compaction](crate::Settings::compact) removes the earlier records of its key, and later this one.
    pub fn tombstone(key: impl IntoBytes<'a>) -> Record<'a> {
        Record { key: Some(key.into_bytes()), value: None, headers: Vec::new(), timestamp: None }
    }

    /// Sets its key.
    pub fn key(self, key: impl IntoBytes<'a>) -> Record<'a> {
        Record { key: Some(key.into_bytes()), ..self }
    }

    /// Adds a header. Headers keep their order, and a name may repeat.
    pub fn header(
        mut self,
        name: impl Into<Cow<'a, str>>,
        value: impl IntoBytes<'a>,
    ) -> Record<'a> {
        self.headers.push((name.into(), value.into_bytes()));
        self
    }

    /// Sets its time, in place of that of the append. It is stored in milliseconds, and retention goes by it.
    pub fn timestamp(self, time: SystemTime) -> Record<'a> {
        Record { timestamp: Some(time), ..self }
    }
}

/// Kafka's form of a time; `None` before 1970.
pub(crate) fn millis(time: SystemTime) -> Option<Timestamp> {
    let since = time.duration_since(UNIX_EPOCH).ok()?;
    Some(Timestamp(since.as_millis().try_into().unwrap_or(i64::MAX)))
}

/// Encodes records as one batch, or as none if there is no record. An error says why they cannot be appended.
pub(crate) fn encode<'a>(
    records: impl IntoIterator<Item = Record<'a>>,
) -> Result<Option<Batch>, String> {
    let (mut builder, now) = (BatchBuilder::new(APPEND_BYTES_MAX), SystemTime::now());
    for record in records {
        let timestamp =
            millis(record.timestamp.unwrap_or(now)).ok_or("a record's time lies before 1970")?;
        let headers: Vec<RecordHeader<'_>> =
            record.headers.iter().map(|(name, value)| (&**name, Some(&**value))).collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        builder.push(&NewRecord { timestamp, key, value, headers: &headers }).map_err(|_| {
            format!("the records of one append exceed {} MiB", APPEND_BYTES_MAX >> 20)
        })?;
    }
    builder.finish().map_err(|error| error.to_string())
}
