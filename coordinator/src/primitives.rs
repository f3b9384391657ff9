//! Reads and writes the keys and values of the internal topics, and the embedded consumer protocol.
//!
//! Each begins with a version, and the primitive types of [`wire`] follow. They are *plain* in keys and in old versions,
//! and *flexible* (compact, with tagged fields) in newer ones.

pub(crate) use wire::STRING_BYTES_MAX;
use wire::{DecodeError, DecodeErrorKind, Sink};

/// Why a record of a known type cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// It has no key.
    #[error("no key")]
    NoKey,
    /// It ends early.
    #[error("it ends early")]
    Short,
    /// A length makes no sense.
    #[error("an invalid length")]
    Length,
    /// Text that is not UTF-8.
    #[error("text that is not UTF-8")]
    Text,
    /// Null where a value is required.
    #[error("null where a value is required")]
    Null,
    /// A version that is not known here.
    #[error("version {0} is not known")]
    Version(i16),
}

impl From<DecodeError> for RecordError {
    fn from(error: DecodeError) -> RecordError {
        match error.kind {
            DecodeErrorKind::Truncated | DecodeErrorKind::CountTooLarge => RecordError::Short,
            DecodeErrorKind::BadUtf8 => RecordError::Text,
            _ => RecordError::Length,
        }
    }
}

/// An encoder of one key or value.
pub(crate) struct Writer {
    out: wire::Writer,
    is_flexible: bool,
}

impl Writer {
    /// Begins with a version; plain types follow.
    pub(crate) fn plain(version: i16) -> Writer {
        let mut writer = Writer { out: wire::Writer::default(), is_flexible: false };
        writer.i16(version);
        writer
    }

    /// Begins with a version; flexible types follow.
    pub(crate) fn flexible(version: i16) -> Writer {
        Writer { is_flexible: true, ..Writer::plain(version) }
    }

    /// The content of a tagged field: the output of `write` in flexible types, without a version.
    pub(crate) fn content(write: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut writer = Writer { out: wire::Writer::default(), is_flexible: true };
        write(&mut writer);
        writer.finish()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.out.bytes
    }

    pub(crate) fn i8(&mut self, number: i8) {
        self.out.put(&number.to_be_bytes());
    }

    pub(crate) fn i16(&mut self, number: i16) {
        self.out.put(&number.to_be_bytes());
    }

    pub(crate) fn i32(&mut self, number: i32) {
        self.out.put(&number.to_be_bytes());
    }

    pub(crate) fn i64(&mut self, number: i64) {
        self.out.put(&number.to_be_bytes());
    }

    pub(crate) fn uuid(&mut self, id: &[u8; 16]) {
        self.out.put(id);
    }

    pub(crate) fn string(&mut self, text: &str) {
        self.nullable_string(Some(text));
    }

    /// A plain string has at most [`STRING_BYTES_MAX`]. A flexible one has no limit, unlike those of requests.
    pub(crate) fn nullable_string(&mut self, text: Option<&str>) {
        if self.is_flexible {
            return self.nullable_bytes(text.map(str::as_bytes));
        }
        let fits = text.is_none_or(|text| text.len() <= STRING_BYTES_MAX);
        assert!(fits, "longer strings are refused on arrival");
        self.out.put_string(text, false);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.nullable_bytes(Some(bytes));
    }

    pub(crate) fn nullable_bytes(&mut self, bytes: Option<&[u8]>) {
        self.out.put_len(bytes.map(<[u8]>::len), self.is_flexible);
        self.out.put(bytes.unwrap_or_default());
    }

    /// How many elements follow.
    pub(crate) fn count(&mut self, count: usize) {
        self.out.put_len(Some(count), self.is_flexible);
    }

    /// Null in place of a list.
    pub(crate) fn no_list(&mut self) {
        self.out.put_len(None, self.is_flexible);
    }

    /// The tagged fields that end a structure, each as its tag and its content, in the order of the tags.
    pub(crate) fn tagged(&mut self, fields: &[(u32, Vec<u8>)]) {
        self.out.put_uvarint(u32::try_from(fields.len()).expect("a handful"));
        for (tag, content) in fields {
            self.out.put_uvarint(*tag);
            self.out.put_uvarint(u32::try_from(content.len()).expect("a frame is smaller"));
            self.out.put(content);
        }
    }
}

/// A decoder of one key or value.
pub(crate) struct Reader<'a> {
    from: wire::Reader<'a>,
    is_flexible: bool,
}

impl<'a> Reader<'a> {
    /// The version that `bytes` begin with, and the rest in plain types.
    pub(crate) fn plain(bytes: &'a [u8]) -> Result<(i16, Reader<'a>), RecordError> {
        let mut from = wire::Reader::new(bytes);
        Ok((from.i16()?, Reader { from, is_flexible: false }))
    }

    /// Reads the flexible types behind the version. Any other version than `known` is an error.
    pub(crate) fn flexible(bytes: &'a [u8], known: i16) -> Result<Reader<'a>, RecordError> {
        let (version, reader) = Reader::plain(bytes)?;
        if version == known { Ok(reader.compact()) } else { Err(RecordError::Version(version)) }
    }

    /// Reads the rest as flexible types.
    pub(crate) fn compact(self) -> Reader<'a> {
        Reader { is_flexible: true, ..self }
    }

    pub(crate) fn i8(&mut self) -> Result<i8, RecordError> {
        Ok(self.from.i8()?)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, RecordError> {
        Ok(self.from.i16()?)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, RecordError> {
        Ok(self.from.i32()?)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, RecordError> {
        Ok(self.from.i64()?)
    }

    pub(crate) fn uuid(&mut self) -> Result<[u8; 16], RecordError> {
        Ok(self.from.uuid()?)
    }

    pub(crate) fn string(&mut self) -> Result<&'a str, RecordError> {
        self.nullable_string()?.ok_or(RecordError::Null)
    }

    /// A flexible string has no limit, unlike those of requests.
    pub(crate) fn nullable_string(&mut self) -> Result<Option<&'a str>, RecordError> {
        if !self.is_flexible {
            return Ok(self.from.string(false)?);
        }
        self.nullable_bytes()?.map(str::from_utf8).transpose().map_err(|_| RecordError::Text)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], RecordError> {
        self.nullable_bytes()?.ok_or(RecordError::Null)
    }

    pub(crate) fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, RecordError> {
        Ok(self.from.bytes(self.is_flexible)?)
    }

    /// How many elements follow. Each takes at least `bytes_min`, so a false count allocates nothing.
    pub(crate) fn count(&mut self, bytes_min: usize) -> Result<usize, RecordError> {
        self.nullable_count(bytes_min)?.ok_or(RecordError::Null)
    }

    fn nullable_count(&mut self, bytes_min: usize) -> Result<Option<usize>, RecordError> {
        match self.from.count(self.is_flexible)? {
            Some(count) if count.saturating_mul(bytes_min) > self.from.remaining() => {
                Err(RecordError::Short)
            }
            count => Ok(count),
        }
    }

    /// Reads a [count](Reader::count), then that many elements with `read`.
    pub(crate) fn list<T, C: FromIterator<T>>(
        &mut self,
        bytes_min: usize,
        read: impl FnMut(&mut Self) -> Result<T, RecordError>,
    ) -> Result<C, RecordError> {
        self.nullable_list(bytes_min, read)?.ok_or(RecordError::Null)
    }

    /// Reads a [list](Reader::list) that may be null.
    pub(crate) fn nullable_list<T, C: FromIterator<T>>(
        &mut self,
        bytes_min: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, RecordError>,
    ) -> Result<Option<C>, RecordError> {
        let count = self.nullable_count(bytes_min)?;
        count.map(|count| (0..count).map(|_| read(self)).collect()).transpose()
    }

    /// Reads the tagged fields that end a structure, and passes each to `field` with its tag. A reader need not know
    /// them (KIP-915). Structures of plain types have none.
    pub(crate) fn tagged(
        &mut self,
        mut field: impl FnMut(u32, &mut Reader<'a>) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        let mut outcome = Ok(());
        if self.is_flexible {
            self.from.tags(|tag, from| {
                let mut content = Reader { from: from.clone(), is_flexible: true };
                outcome = outcome.and_then(|()| field(tag, &mut content));
                Ok(false)
            })?;
        }
        outcome
    }

    /// Passes over the [tagged fields](Reader::tagged) that end a structure.
    pub(crate) fn skip_tagged(&mut self) -> Result<(), RecordError> {
        self.tagged(|_, _| Ok(()))
    }

    /// Takes the unread bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        self.from.take(self.from.remaining()).expect("so many remain")
    }
}
