//! Deleting old data: retention by time and size, DeleteRecords, and the other maintenance of an
//! open log. The choice is a pure function. The work is done in bounded slices: one file at a time,
//! yielding to other tasks in between.
//!
//! Order of removal: first the checkpoint says where the log starts now, then files are removed,
//! oldest first. A crash in between leaves files below the start, which opening removes; nothing
//! that was deleted comes back.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::permits::Work;
use super::{Inner, Log, Mutant, ReadError, Status};
use crate::config::LogConfig;
use crate::disk::BLOCK_BYTES;
use crate::env::Env;
use crate::ids::Offset;
use crate::mutants::is_active;
use crate::segment::{Segment, index_path, log_path};
use crate::time::Timestamp;

/// Most segments that are removed at once: a truncation or a checkpoint may wait for that.
const REMOVED_AT_ONCE_MAX: usize = 16;

/// Most idle producers that expire in one turn of the shard.
const EXPIRED_PER_TURN_MAX: usize = 10_000;

/// How many of the oldest segments go so that the rest is at least `retention.bytes` large. `sizes`
/// are bytes of batches in offset order; the active segment goes only if the limit is 0 (Kafka's
/// `UnifiedLog.deleteRetentionSizeBreachedSegments`).
pub fn over_size(sizes: &[u64], config: &LogConfig) -> usize {
    let Some(max) = config.retention_bytes else { return 0 };
    let mut over = sizes.iter().sum::<u64>().saturating_sub(max);
    let goes = sizes.iter().take_while(|&&size| {
        let goes = size > 0 && over >= size;
        over -= if goes { size } else { 0 };
        goes
    });
    goes.count()
}

/// Whether a segment whose largest timestamp is `latest` has outlived `retention.ms`; an empty one
/// has none, and stays (Kafka's `UnifiedLog.deleteRetentionMsBreachedSegments`).
pub fn outlived(latest: Option<Timestamp>, config: &LogConfig, now: Timestamp) -> bool {
    match (config.retention_ms, latest) {
        (Some(max), Some(latest)) => latest.0 >= 0 && now.millis_since(latest) > max,
        _ => false,
    }
}

/// Whether a segment's largest timestamp is no reason to keep it, if it has been stored for longer than `retention.ms`.
/// A timestamp that the topic would refuse as too far ahead of `wall` comes from a clock that was wrong.
fn is_old_or_misdated(latest: Option<Timestamp>, config: &LogConfig, wall: Timestamp) -> bool {
    outlived(latest, config, wall)
        || latest.is_some_and(|it| it.millis_since(wall) > config.timestamp_after_max_ms)
}

/// Why records were not deleted.
#[derive(Debug, thiserror::Error)]
pub enum DeleteError {
    /// Above the high watermark.
    #[error("offset {asked} is above the high watermark {bound}")]
    OutOfRange {
        /// The offset asked for.
        asked: Offset,
        /// The high watermark.
        bound: Offset,
    },
    /// The checkpoint could not be written, so the deletion would not survive.
    #[error("the new start could not be stored: {0}")]
    Device(#[from] io::Error),
}

impl<E: Env> Log<E> {
    /// Advances the log start to `to` (DeleteRecords), unless it is already past it, and returns
    /// the resulting start. Durable when this returns. `bound` is the high watermark.
    pub async fn delete_before(&self, to: Offset, bound: Offset) -> Result<Offset, DeleteError> {
        if to > bound {
            return Err(DeleteError::OutOfRange { asked: to, bound });
        }
        let closed = io::Error::other("the log is closed");
        let _pass = self.0.gate.enter().ok_or(closed)?;
        if !self.0.mark_start(to).await? {
            let _permit = self.0.permit(Work::Delete).await;
            self.0.delete_before(to).await?;
        }
        Ok(self.0.stored_start())
    }

    /// Removes the oldest segments that have outlived `retention.ms` ([`Env::wall_for_ages`]) or are more
    /// than `retention.bytes`: all that are due. `bound` is the high watermark: nothing above it goes.
    pub async fn retain(&self, bound: Offset) -> Result<(), ReadError> {
        let Some(_pass) = self.0.gate.enter() else { return Ok(()) };
        let mut more = true;
        while more && self.is_open() {
            let (truncations, start) = (self.0.truncations(), self.start());
            more = match self.0.retain(self.0.env.wall_for_ages(), bound).await {
                // The round read data that has since been truncated; the next round retries.
                Err(_) if self.0.truncations() != truncations => false,
                // Or deleted.
                Err(ReadError::Device(error))
                    if error.kind() == io::ErrorKind::NotFound && self.start() > start =>
                {
                    false
                }
                more => more?,
            };
            self.0.env.maybe_yield().await;
        }
        let (truncations, start) = (self.0.truncations(), self.start());
        match self.retain_within_oldest(bound).await {
            Err(_) if self.0.truncations() != truncations || self.start() > start => Ok(()),
            retained => retained,
        }
    }

    /// Moves the start into the oldest segment, if that begins more than `segment.ms` before the retained time. Such
    /// a segment should have rolled, but timestamps may not do that too often, as in a backfill.
    async fn retain_within_oldest(&self, bound: Offset) -> Result<(), ReadError> {
        let (config, truncations) = (self.config(), self.0.truncations());
        let Some(retention_ms) = config.retention_ms.filter(|_| config.deletes) else {
            return Ok(());
        };
        let oldest = self.0.state.borrow().segments.front().filter(|it| it.size.get() > 0).cloned();
        let Some(oldest) = oldest.filter(|_| self.is_open()) else { return Ok(()) };
        let is_closed = oldest.finished.get();
        let first =
            if is_closed { self.0.first(&oldest).await? } else { oldest.first_timestamp.get() };
        let now = self.0.env.wall_for_ages();
        let age = first.filter(|first| first.0 >= 0).map(|first| now.millis_since(first));
        if age <= Some(retention_ms.saturating_add(config.segment_ms)) {
            return Ok(());
        }
        let from = Timestamp(now.0.saturating_sub_unsigned(retention_ms));
        let Some(kept) = self.0.find_time_in(&oldest, from, bound).await? else { return Ok(()) };
        drop(oldest);
        if kept.offset > self.start() && self.0.truncations() == truncations {
            self.0.move_start(kept.offset).await?;
        }
        Ok(())
    }

    /// Maintenance of an open log: expires producers, and writes a checkpoint if data came in since
    /// the last one. An idle log is flushed, because a dirty file cannot give its descriptor back.
    pub async fn maintain(&self) -> Result<(), ReadError> {
        let Some(_pass) = self.0.gate.enter().filter(|_| self.is_open()) else { return Ok(()) };
        let now = self.0.env.wall_for_ages();
        if is_active(Mutant::ExpireOpen) {
            self.0.state.borrow_mut().producers.forget_open();
        }
        let expire = || self.0.state.borrow_mut().producers.expire(now, EXPIRED_PER_TURN_MAX);
        while expire() == EXPIRED_PER_TURN_MAX {
            self.0.env.maybe_yield().await;
        }
        let end = self.end();
        self.0.state.borrow_mut().ages.note(end, self.0.env.now());
        self.0.keep_room(&self.0.state.borrow());
        let deleted = self.0.delete_before(Offset::ZERO).await;
        let is_idle = self.0.checkpoint.get().end >= self.end();
        if is_idle && self.is_open() && !self.0.state.borrow().truncating {
            // A quiet log keeps no reserved space.
            self.0.trim_active(&mut self.0.state.borrow_mut(), BLOCK_BYTES);
            self.0.schedule_writes();
        }
        let is_idle = is_idle || self.0.is_checkpoint_held();
        let stored = if is_idle { Ok(()) } else { self.0.write_checkpoint_next().await };
        if (is_idle || stored.is_err()) && self.0.state.borrow().active().dirty.get() {
            // A flush that fails has failed the log already.
            let _ = self.0.unless_full(self.0.flush_files()).await;
        }
        Ok(stored.and(deleted)?)
    }

    /// Forgets producers that have been idle for [`RETRY_MS`](crate::producers::RETRY_MS), and returns how many.
    /// A later retry of theirs is stored twice, so the broker never calls this.
    pub fn evict_idle_producers(&self) -> usize {
        let (now, producers) =
            (self.0.env.wall_for_ages(), &mut self.0.state.borrow_mut().producers);
        producers.forget_idle(now, crate::producers::RETRY_MS, EXPIRED_PER_TURN_MAX)
    }

    /// While memory is short, a marker of an unknown producer does not make the log remember it.
    pub fn set_crowded(&self, is_crowded: bool) {
        self.0.state.borrow_mut().producers.is_crowded = is_crowded;
    }

    /// Closes files that were not used since the last call. Never waits, because all other tasks
    /// may be waiting for a descriptor.
    pub fn rest(&self) {
        let idle: Vec<_> = {
            let state = self.0.state.borrow();
            state.segments.iter().cloned().collect()
        };
        idle.iter().for_each(|segment| segment.rest());
        self.0.release_unused_claim();
    }
}

impl<E: Env> Inner<E> {
    /// Removes at most [`REMOVED_AT_ONCE_MAX`] segments; says whether more may be due.
    async fn retain(&self, now: Timestamp, bound: Offset) -> Result<bool, ReadError> {
        let (segments, end, config) = {
            let state = self.state.borrow();
            let segments: Vec<_> = state.segments.iter().cloned().collect();
            (segments, state.end(), state.config.clone())
        };
        if !config.deletes {
            // A log that is only compacted, or has no policy, deletes nothing by age or size.
            return Ok(false);
        }
        let sizes: Vec<u64> = segments.iter().map(|segment| segment.size.get()).collect();
        let mut goes = over_size(&sizes, &config).min(REMOVED_AT_ONCE_MAX);
        let end_of = |at: usize| segments.get(at + 1).map_or(end, |next| next.base);
        // The monotonic clock keeps retention going while the wall clock is in doubt.
        let period =
            config.retention_ms.filter(|_| now != Timestamp::NONE).map(Duration::from_millis);
        let stored_long = period.map_or(Offset::ZERO, |period| {
            self.state.borrow_mut().ages.stored_for(period, end, self.env.now())
        });
        while goes < segments.len().min(REMOVED_AT_ONCE_MAX) && config.retention_ms.is_some() {
            let latest = self.latest(&segments[goes]).await?;
            let is_due = outlived(latest, &config, now)
                || end_of(goes) <= stored_long
                    && is_old_or_misdated(latest, &config, self.env.wall());
            if !is_due {
                break;
            }
            goes += 1;
            self.env.maybe_yield().await;
        }
        let as_many = goes == REMOVED_AT_ONCE_MAX;
        // Nothing above the high watermark goes.
        while goes > 0 && end_of(goes - 1) > bound {
            goes -= 1;
        }
        let mut rolled = false;
        if goes == segments.len() {
            // Roll the active segment, so that the next round can delete it.
            rolled = self.roll_if_quiet(end);
            goes -= 1;
        }
        if goes == 0 {
            return Ok(rolled);
        }
        let to = end_of(goes - 1);
        drop(segments);
        tracing::info!(dir = %self.dir.display(), segments = goes, start = %to,
            "retention removes old segments");
        self.move_start(to).await?;
        let gone = self.state.borrow().segments.front().is_some_and(|first| first.base >= to);
        Ok((as_many || rolled) && gone)
    }

    /// The largest timestamp of a segment; where no sound record has one, that of its file, as in Kafka.
    pub(super) async fn latest(
        &self,
        segment: &Rc<Segment<E>>,
    ) -> Result<Option<Timestamp>, ReadError> {
        let size = segment.size.get();
        if segment.latest.get().0 < size {
            let (known, latest) = self.max_timestamp(segment).await?;
            let latest = match latest {
                // Asked once: finishing the segment touches the file, too.
                latest if known > 0 && latest.is_none_or(|it| it.0 < 0) => {
                    self.write_out_unless_full().await?;
                    let at = self.env.modified(&log_path(&self.dir, segment.base)).await?;
                    // That is by this machine's clock, which may be wrong.
                    let ahead = self.env.own_wall().0.saturating_sub(self.env.wall().0);
                    Some(Timestamp(at.0.saturating_sub(ahead)))
                }
                latest => latest,
            };
            segment.latest.set((known, latest));
        }
        Ok(if size > 0 { segment.latest.get().1 } else { None })
    }

    /// Begins a new segment at `end`, if the log still ends there; says whether it did.
    pub(super) fn roll_if_quiet(&self, end: Offset) -> bool {
        let mut state = self.state.borrow_mut();
        if state.status != Status::Open || state.end() != end || state.truncating {
            return false;
        }
        self.roll(&mut state);
        drop(state);
        self.schedule_writes();
        self.maybe_sync();
        true
    }

    /// Moves the start with checkpoints, or finishes a deletion that has left segments or a marker.
    async fn delete_before(&self, to: Offset) -> io::Result<()> {
        let start = to.max(self.state.borrow().start);
        if self.state.borrow().active().base < start {
            // If all records go, so does the active segment: the operator may need its space now.
            self.roll_if_quiet(start);
        }
        let is_left = self.state.borrow().segments.get(1).is_some_and(|next| next.base <= start);
        let stored = self.checkpoint.get();
        // A concurrent deletion is not durable yet.
        if is_left || start > stored.start || stored.marked_start > Offset::ZERO {
            self.move_start(to).await?;
        }
        Ok(())
    }

    /// Moves the start, durably, and removes what lies wholly below it.
    async fn move_start(&self, to: Offset) -> io::Result<()> {
        // All of it in one turn: a truncation must not meet a file that is half gone.
        let turn = self.turn_unless_full().await?;
        if is_active(Mutant::RemoveEarly) {
            self.remove_below(to).await?;
        }
        self.advance_start(&turn, to);
        self.write_both(&turn).await?;
        self.remove_below(self.checkpoint.get().start).await
    }

    /// Removes the files of segments that lie wholly below `start`, oldest first.
    pub(super) async fn remove_below(&self, start: Offset) -> io::Result<()> {
        loop {
            let gone = {
                let mut state = self.state.borrow_mut();
                match state.segments.get(1) {
                    Some(next) if next.base <= start => state.segments.pop_front(),
                    _ => return Ok(()),
                }
            };
            let Some(gone) = gone else { return Ok(()) };
            if let Err(error) = self.env.remove_if_there(&log_path(&self.dir, gone.base)).await {
                self.state.borrow_mut().segments.push_front(gone);
                return Err(error);
            }
            self.env.remove_if_there(&index_path(&self.dir, gone.base)).await?;
            gone.drop_removed().await;
            self.env.maybe_yield().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(ms: Option<u64>, bytes: Option<u64>) -> LogConfig {
        LogConfig { retention_ms: ms, retention_bytes: bytes, ..LogConfig::default() }
    }

    #[test]
    fn what_is_over_its_size() {
        let goes = |bytes| over_size(&[100, 100, 100], &config(None, bytes));
        assert_eq!(goes(None), 0);
        assert_eq!(goes(Some(300)), 0);
        assert_eq!(goes(Some(201)), 0, "not below the limit");
        assert_eq!(goes(Some(200)), 1);
        assert_eq!((goes(Some(1)), goes(Some(0))), (2, 3));
        assert_eq!(over_size(&[], &config(None, Some(0))), 0);
    }

    #[test]
    fn what_has_outlived_its_time() {
        let goes = |ms, at| outlived(at, &config(ms, None), Timestamp(100));
        assert!(!goes(None, Some(Timestamp(0))));
        assert!(!goes(Some(90), Some(Timestamp(10))), "exactly as old");
        assert!(goes(Some(89), Some(Timestamp(10))));
        assert!(!goes(Some(0), Some(Timestamp(500))), "from the future");
        assert!(!goes(Some(0), Some(Timestamp::NONE)), "without a time");
        assert!(!goes(Some(0), None));
    }
}
