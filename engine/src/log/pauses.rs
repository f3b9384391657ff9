//! The newest pauses in the timestamps of a log's active segment.
//!
//! Nearly all of a thin log's time lies between its batches. A lookup of such a time finds the first record after the pause, and
//! so needs no file. That matters where one request asks thousands of partitions. A busy log has no pauses, and pays one comparison.

use std::collections::VecDeque;

use super::{State, Timed};
use crate::batch::{Batch, Codec, Header, IN_TURN_BYTES_MAX, TimestampType};
use crate::env::Env;
use crate::ids::Offset;
use crate::time::Timestamp;

/// The shortest pause, in milliseconds.
const PAUSE_MS_MIN: u64 = 100;
/// A log keeps so many. Each takes 32 bytes.
const PAUSES_MAX: usize = 16;

/// The active segment's base offset, and the log's truncations. Nothing else changes the batches of an active segment.
type Version = (Offset, u64);

#[derive(Default)]
pub(crate) struct Pauses {
    version: Version,
    /// Oldest first: the largest timestamp before each pause, and the first record after it.
    all: VecDeque<(Timestamp, Timed)>,
}

/// The first record of a batch that is stored with this header, unless that takes a decompression.
fn first_record(header: &Header, batch: &Batch<'_>) -> Option<Timed> {
    let is_whole = header.record_count() == header.last_offset_delta() + 1;
    let has_one_time = header.record_count() == 1
        || header.attributes().timestamp_type() == TimestampType::LogAppendTime;
    let timestamp = match header.attributes().codec()? {
        _ if !is_whole || header.attributes().is_control() => return None,
        _ if has_one_time => header.max_timestamp(),
        Codec::None => {
            let first =
                batch.first_at_or_after(Timestamp(i64::MIN), Offset::ZERO, IN_TURN_BYTES_MAX);
            first.ok()??.timestamp
        }
        _ => return None,
    };
    Some(Timed { timestamp, offset: header.base_offset(), leader_epoch: header.leader_epoch() })
}

impl<E: Env> State<E> {
    fn version(&self) -> Version {
        (self.active().base, self.progress.truncations())
    }

    /// Notes a batch of the active segment. `before` is the largest timestamp of all earlier ones there.
    #[inline]
    pub(super) fn note_pause(&mut self, before: Timestamp, header: &Header, batch: &Batch<'_>) {
        if header.max_timestamp().millis_since(before) >= PAUSE_MS_MIN {
            self.add_pause(before, header, batch);
        }
    }

    fn add_pause(&mut self, before: Timestamp, header: &Header, batch: &Batch<'_>) {
        let follows = |it: &Timed| before < it.timestamp && it.timestamp <= header.max_timestamp();
        let Some(first) = first_record(header, batch).filter(follows) else { return };
        let version = self.version();
        let Pauses { version: known, all } = &mut self.pauses;
        if std::mem::replace(known, version) != version {
            all.clear();
        }
        if all.len() == PAUSES_MAX {
            all.pop_front();
        }
        all.push_back((before, first));
    }

    /// The first readable record at or after `time` in the segment at `base`, if that time lies in a known pause.
    pub(super) fn after_pause(&self, base: Offset, time: Timestamp) -> Option<Timed> {
        let Pauses { version, all } = &self.pauses;
        let is_current = *version == self.version() && version.0 == base && self.damage.is_empty();
        let (_, first) =
            all.iter().find(|(before, first)| *before < time && time <= first.timestamp)?;
        (is_current && first.offset >= self.start).then_some(*first)
    }
}
