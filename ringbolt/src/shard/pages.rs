//! Reads a log on its shard, one page of batches at a time. A page has only synced records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use engine::env::Slice;
use engine::ids::Offset;
use engine::log::{Limit, ReaderId};

use super::open_log::{Durability, OpenLog};
use crate::error::{Cause, Result};
use crate::record::millis;

/// Where a read begins. An offset and a time convert to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// At the oldest record that the log has.
    Start,
    /// At this offset, or at the next record if compaction has removed that one. An offset below the start of the log or
    /// beyond its end is an error.
    Offset(u64),
    /// At the first record whose timestamp is not earlier, to the millisecond. Without one, at the end of the log.
    Time(SystemTime),
}

impl From<u64> for Position {
    fn from(offset: u64) -> Position {
        Position::Offset(offset)
    }
}

impl From<SystemTime> for Position {
    fn from(time: SystemTime) -> Position {
        Position::Time(time)
    }
}

/// The state that a reader shares with its log.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// The cache keeps the records that a reader with this id will ask for.
    id: ReaderId,
    is_registered: AtomicBool,
    /// The lowest offset of the truncations that the reader has not looked at, or [`NO_TRUNCATION`].
    truncated_at: AtomicU64,
}

const NO_TRUNCATION: u64 = u64::MAX;

impl Cursor {
    pub(crate) fn new(id: ReaderId) -> Cursor {
        Cursor { id, is_registered: false.into(), truncated_at: NO_TRUNCATION.into() }
    }

    pub(super) fn on_truncation(&self, offset: u64) {
        self.truncated_at.fetch_min(offset, Ordering::AcqRel);
    }

    /// The lowest offset from which records were removed since the last call. Any page that was asked for before is void then.
    #[inline]
    pub(crate) fn take_truncation(&self) -> Option<u64> {
        self.is_truncated().then(|| self.truncated_at.swap(NO_TRUNCATION, Ordering::AcqRel))
    }

    #[inline]
    fn is_truncated(&self) -> bool {
        self.truncated_at.load(Ordering::Acquire) != NO_TRUNCATION
    }
}

/// A request for a page.
pub(crate) struct Query {
    pub cursor: Arc<Cursor>,
    pub from: Position,
    /// The offset at which the reader ends; `None` for the present end of the log. It waits for records below that.
    pub end: Option<u64>,
    /// A page has one batch at least.
    pub bytes_max: usize,
}

/// Whole batches. The first may begin below the page's offsets.
pub(crate) struct Page {
    pub slices: Vec<Slice>,
    /// The offset of the query's position, and that for the next query.
    pub from: u64,
    pub next: u64,
    /// The offset at which the reader ends.
    pub end: u64,
}

impl OpenLog {
    /// Answers a query. After a truncation the answer may be wrong, so the reader has to look at its cursor first.
    pub(crate) async fn read(&self, query: Query) -> Result<Page> {
        let log = self.log();
        if !self.truncation.is_free() {
            drop(self.truncation.take().await);
        }
        self.register(&query.cursor);
        let from = self.find(query.from).await?;
        let end = query.end.unwrap_or(log.end().value());
        let mut page = Page { slices: Vec::new(), from: from.value(), next: from.value(), end };
        log.expect_reader(query.cursor.id, from);
        if page.from >= end || query.cursor.is_truncated() {
            return Ok(page);
        }
        if from >= self.synced_end() {
            log.appended().reach(page.from + 1).await.map_err(|_| self.why_ended())?;
            self.reach(page.from + 1, Durability::Synced).await?;
        }
        let limit =
            Limit { bytes_max: query.bytes_max, bound: self.synced_end(), at_least_one: true };
        let chunk = log.read(from, limit).await.map_err(|error| self.explain_read(error))?;
        page.next = if chunk.next > from { chunk.next } else { limit.bound }.value();
        page.slices = chunk.slices;
        Ok(page)
    }

    fn register(&self, cursor: &Arc<Cursor>) {
        if !cursor.is_registered.swap(true, Ordering::Relaxed) {
            let mut all = self.cursors.borrow_mut();
            if all.len() == all.capacity() {
                all.retain(|it| it.strong_count() > 0);
                let living = all.len();
                all.reserve(living);
            }
            all.push(Arc::downgrade(cursor));
        }
    }

    async fn find(&self, position: Position) -> Result<Offset> {
        match position {
            Position::Start => Ok(self.log().start()),
            Position::Offset(offset) => self.within(offset),
            Position::Time(time) => {
                let end = self.log().end();
                let found = self.log().find_time(millis(time).unwrap_or_default(), end).await;
                Ok(found.map_err(|error| self.explain_read(error))?.map_or(end, |it| it.offset))
            }
        }
    }

    /// A log on a failed device stays readable, so an error of a read has a cause of its own there.
    fn explain_read(&self, error: impl Cause) -> crate::error::Error {
        if self.log().is_retired() { self.why_ended() } else { error.at(&self.id.dir) }
    }
}
