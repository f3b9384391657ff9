//! Batches to send: built once, then stamped in place for each request, so that making load costs
//! neither a copy nor a pass over the batch.
//!
//! A stamp is a mark followed by the mark's own CRC-32C. Any two such stamps differ by a multiple of
//! the CRC's polynomial, so one can replace the other without changing the CRC of the batch.

use engine::batch::{BatchBuilder, HEADER_BYTES, Header, NewRecord, batches};
use engine::time::Timestamp;

use crate::schedule::split_mix;

/// The beginning of a value that can be stamped, long enough to be found in a frame.
const MAGIC: &[u8; 8] = b"\xf5rb\xc1perf";
/// The part of it that stays before the stamp. No UTF-8 text begins so.
const PREFIX_BYTES: usize = 4;
const MARK_BYTES: usize = 8 + 8 + 4;
/// The record header that holds the mark where the value must stay as it is.
pub const MARK_HEADER: &str = "perf";
/// Smallest value that a stamp fits in, in bytes.
pub const VALUE_BYTES_MIN: usize = PREFIX_BYTES + MARK_BYTES + 4;
/// Where a batch's CRC stands, and what it covers (see `engine::batch`).
const CRC_AT: std::ops::Range<usize> = 17..21;
/// Records of a foreign batch are not decompressed beyond this many bytes.
const DECOMPRESSED_BYTES_MAX: u64 = 64 << 20;

/// The stamp in a batch's first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// When it was due, in ns since the start of the run.
    pub due: u64,
    /// Which of its connection's batches it is, from 0.
    pub sequence: u64,
    /// The connection.
    pub connection: u32,
}

impl Mark {
    /// The value of a [`MARK_HEADER`].
    pub fn to_header(self) -> [u8; MARK_BYTES] {
        let mut bytes = [0; MARK_BYTES];
        bytes[..8].copy_from_slice(&self.due.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.sequence.to_be_bytes());
        bytes[16..].copy_from_slice(&self.connection.to_be_bytes());
        bytes
    }
}

/// Bytes with one batch in them (a request's frame, say) whose mark can be changed.
#[derive(Clone, Debug)]
pub struct Template {
    /// All the bytes.
    pub bytes: Vec<u8>,
    mark: usize,
}

impl Template {
    /// Finds `batch`, which [`marked_batch`] made, in `bytes`.
    pub fn new(bytes: Vec<u8>, batch: &[u8]) -> Template {
        let find = |bytes: &[u8]| bytes.windows(MAGIC.len()).position(|window| window == MAGIC);
        let in_batch = find(batch).expect("a marked batch has its mark");
        let mark = find(&bytes).expect("the batch is in these bytes");
        let start = mark - in_batch;
        let mut template = Template { bytes, mark: mark + PREFIX_BYTES };
        template.stamp(Mark { due: 0, sequence: 0, connection: 0 });
        let batch = &mut template.bytes[start..start + batch.len()];
        let crc = crc32c::crc32c(&batch[CRC_AT.end..]);
        batch[CRC_AT].copy_from_slice(&crc.to_be_bytes());
        template
    }

    /// Writes a mark. The batch's CRC stays valid.
    pub fn stamp(&mut self, mark: Mark) {
        let (to, behind) = self.bytes[self.mark..].split_at_mut(MARK_BYTES);
        to.copy_from_slice(&mark.to_header());
        behind[..4].copy_from_slice(&crc32c::crc32c(to).to_le_bytes());
    }
}

/// An uncompressed batch of `records` records with random values of `value_bytes` (at least
/// [`VALUE_BYTES_MIN`]), the first of which can be marked.
pub fn marked_batch(records: usize, value_bytes: usize, seed: u64) -> Vec<u8> {
    assert!(records > 0 && value_bytes >= VALUE_BYTES_MIN);
    let mut builder = BatchBuilder::new(u32::MAX);
    let mut value = vec![0; value_bytes];
    let mut state = seed;
    for i in 0..records {
        random_bytes(&mut value, &mut state);
        if i == 0 {
            value[..MAGIC.len()].copy_from_slice(MAGIC);
        }
        let record = NewRecord { timestamp: now(), value: Some(&value), ..NewRecord::default() };
        builder.push(&record).expect("far below 2 GiB");
    }
    builder.build().expect("nothing is compressed")
}

/// An uncompressed batch of one record, exactly `size` bytes long; `None` if there is no such.
pub fn batch_of(size: usize) -> Option<Vec<u8>> {
    // Lengths within it take one to five bytes each, so a few sizes need a key.
    for key in [None, Some(&b"k"[..]), Some(b"kk"), Some(b"kkk")] {
        let mut value = vec![0; size.checked_sub(HEADER_BYTES)?];
        random_bytes(&mut value, &mut (size as u64));
        while !value.is_empty() {
            let mut builder = BatchBuilder::new(u32::MAX);
            let value_now = Some(&value[..]);
            let record = NewRecord { timestamp: now(), key, value: value_now, headers: &[] };
            builder.push(&record).ok()?;
            match builder.size().checked_sub(size) {
                Some(0) => return builder.build().ok(),
                // Lengths may shrink with it, so the last bytes go one by one.
                Some(over) => {
                    value.truncate(value.len().saturating_sub(over.saturating_sub(8).max(1)))
                }
                None => break,
            }
        }
    }
    None
}

/// Fills `into` with bytes that do not compress.
pub fn random_bytes(into: &mut [u8], state: &mut u64) {
    for chunk in into.chunks_mut(8) {
        let random = split_mix(state).to_le_bytes();
        chunk.copy_from_slice(&random[..chunk.len()]);
    }
}

/// The wall clock.
pub fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Timestamp(since.map_or(0, |since| since.as_millis() as i64))
}

/// The batches in fetched `records` with the mark of each; batches that others wrote have none.
/// An incomplete last batch is left out, as consumers do.
pub fn marks<'a>(
    records: &'a [u8],
    scratch: &'a mut Vec<u8>,
) -> impl Iterator<Item = (Header, Option<Mark>)> + 'a {
    batches(records).map_while(Result::ok).map(|batch| {
        let mut records = batch.records(scratch, DECOMPRESSED_BYTES_MAX).ok();
        let first = records.as_mut().and_then(|records| records.next()?.ok());
        let mark = first.and_then(|mut first| {
            match first.headers.find(|(name, _)| *name == MARK_HEADER.as_bytes()) {
                Some((_, mark)) => parse(mark?),
                None => parse(first.value?.strip_prefix(&MAGIC[..PREFIX_BYTES])?),
            }
        });
        (*batch, mark)
    })
}

fn parse(rest: &[u8]) -> Option<Mark> {
    let number = |at: usize| Some(u64::from_be_bytes(rest.get(at..at + 8)?.try_into().ok()?));
    let connection = u32::from_be_bytes(rest.get(16..20)?.try_into().ok()?);
    Some(Mark { due: number(0)?, sequence: number(8)?, connection })
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::batch::Batch;

    #[test]
    fn a_stamped_batch_is_valid_and_tells_its_mark() {
        let batch = marked_batch(5, VALUE_BYTES_MIN, 9);
        let frame = [&b"head"[..], &batch, b"tail"].concat();
        let mut template = Template::new(frame, &batch);
        for sequence in [0, 1, u64::MAX] {
            let mark = Mark { due: 77 ^ sequence, sequence, connection: 3 };
            template.stamp(mark);
            let bytes = &template.bytes[4..template.bytes.len() - 4];
            assert!(Batch::first(bytes).expect("a batch").verify_crc());
            let mut scratch = Vec::new();
            let found: Vec<_> =
                marks(bytes, &mut scratch).map(|(h, m)| (h.record_count(), m)).collect();
            assert_eq!(found, [(5, Some(mark))]);
        }
        assert!(template.bytes.starts_with(b"head") && template.bytes.ends_with(b"tail"));
    }

    #[test]
    fn batches_without_a_mark_and_a_cut_one_do_not_disturb() {
        let plain = batch_of(200).expect("a size that exists");
        let bytes = [&plain[..], &plain, &plain[..100]].concat();
        let mut scratch = Vec::new();
        assert_eq!(marks(&bytes, &mut scratch).filter(|(_, mark)| mark.is_none()).count(), 2);
    }

    #[test]
    fn a_batch_of_a_size_has_that_size() {
        for size in (100..300).chain([4096, 5000, 8_200, 65_536, 1 << 20]) {
            let Some(batch) = batch_of(size) else {
                // A body of 63 bytes has a length of one byte, one of 64 a length of two.
                assert_eq!(size, 61 + 65, "the one size that a single record cannot make");
                continue;
            };
            assert_eq!(batch.len(), size);
            assert!(Batch::first(&batch).expect("a batch").verify_crc());
        }
        assert!([0, 61, 62, 65].map(batch_of).iter().all(Option::is_none));
    }
}
