//! An open log on its shard, and the changes that callers ask of it. They take turns, in the order of their calls.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use engine::env::real::RealEnv;
use engine::ids::Offset;
use engine::log::{Disk, Log, TruncateError};
use engine::store::{SETTINGS_FILE, StoreLog};
use engine::wait::Semaphore;
use futures_lite::future::or;

use super::pages::Cursor;
use crate::error::{Cause, Error, ErrorKind, Result};
use crate::record::Batch;
use crate::settings::Settings;

/// The highest offset at which a log may start anew. It leaves room for any number of records.
const RESTART_MAX: u64 = 1 << 62;

/// How far an append has come when it returns. Each record is synced within milliseconds, whatever its caller waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// The record has its offset, and is in the engine's memory. A crash may lose it. This is like `acks=0`.
    Accepted,
    /// The kernel has the record. It survives `kill -9`, but not a power cut. This is like `acks=1`.
    Written,
    /// The device has the record. It survives a power cut. This is like `acks=all`.
    #[default]
    Synced,
}

/// One life of a log. A new log with the same name has another.
#[derive(Debug)]
pub(crate) struct LogId {
    pub name: Arc<str>,
    pub dir: PathBuf,
    /// Its place in its shard's [table](super::table).
    pub slot: usize,
}

impl LogId {
    pub(super) fn deleted(&self) -> Error {
        Error::new(ErrorKind::NotFound, &self.dir, "the log has been deleted")
    }
}

pub(crate) struct OpenLog {
    pub(super) id: Arc<LogId>,
    stored: StoreLog,
    disk: Disk,
    settings: Cell<Settings>,
    /// The turn of a change.
    changes: Semaphore,
    /// Retention and compaction hold it, so that they do not meet a truncation.
    pub(super) cleanup: Semaphore,
    /// A truncation holds it, and each read passes through it first.
    pub(super) truncation: Semaphore,
    /// The readers, which a truncation has to tell.
    pub(super) cursors: RefCell<Vec<Weak<Cursor>>>,
}

impl OpenLog {
    pub(super) const PREFETCH_DEPTHS: usize = Log::<RealEnv>::PREFETCH_DEPTHS;

    pub(super) fn new(id: Arc<LogId>, stored: StoreLog, disk: Disk, settings: Settings) -> OpenLog {
        let (changes, cleanup, truncation, cursors) = Default::default();
        OpenLog {
            id,
            stored,
            disk,
            settings: settings.into(),
            changes,
            cleanup,
            truncation,
            cursors,
        }
    }

    pub(super) fn log(&self) -> &Log<RealEnv> {
        self.stored.log()
    }

    /// See [`Log::prefetch`].
    pub(super) fn prefetch(&self, depth: usize, append_bytes: usize) {
        self.changes.prefetch(depth);
        self.log().prefetch(depth, append_bytes);
    }

    /// The end of the records that survive a power cut.
    pub(super) fn synced_end(&self) -> Offset {
        self.log().durable_end()
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings.get()
    }

    pub(super) async fn configure(&self, settings: Settings, volume_bytes: u64) -> Result<()> {
        if settings != self.settings() {
            self.ensure_open()?;
            let stored = self.log().replace_file(SETTINGS_FILE, settings.encode().into()).await;
            stored.map_err(|error| error.at(&self.id.dir.join(SETTINGS_FILE)))?;
            self.settings.set(settings);
            self.log().configure(Rc::new(settings.config(volume_bytes)));
        }
        Ok(())
    }

    /// Appends a batch if the log ends at `expected_end`, and returns its offsets. It may be dropped at any wait.
    pub(crate) async fn append(
        &self,
        batch: Option<Batch>,
        expected_end: Option<u64>,
        durability: Durability,
    ) -> Result<Range<u64>> {
        let admitted = async {
            let turn = self.changes.take().await;
            self.stored.room().await;
            Ok(turn)
        };
        let turn = self.unless_starved(admitted, || Error::full(&self.id.dir)).await?;
        self.ensure_open()?;
        let start = self.log().end().value();
        if let Some(expected) = expected_end.filter(|it| *it != start) {
            let cause = format!("the log ends at {start}, and not at {expected}");
            return Err(Error::new(ErrorKind::Conflict { end: start }, &self.id.dir, cause));
        }
        if let Some(batch) = batch {
            self.stored.append_now(&batch.batch()).map_err(|error| self.explain(error))?;
        }
        let end = self.log().end().value();
        drop(turn);
        self.reach(end, durability).await.map(|()| start..end)
    }

    /// Waits until the appended records below `end` are so durable.
    pub(super) async fn reach(&self, end: u64, durability: Durability) -> Result<()> {
        let watch = match durability {
            Durability::Accepted => return Ok(()),
            Durability::Written => {
                self.log().write_soon();
                self.log().written()
            }
            Durability::Synced => {
                self.log().hurry();
                self.log().synced()
            }
        };
        let reached = async { watch.reach(end).await.map_err(|_| self.why_ended()) };
        self.unless_starved(reached, || {
            let cause = format!(
                "the disk is full: the records below offset {end} become durable once there is room"
            );
            Error::new(ErrorKind::Unconfirmed, &self.id.dir, cause)
        })
        .await
    }

    async fn unless_starved<T>(
        &self,
        work: impl Future<Output = Result<T>>,
        error: impl FnOnce() -> Error,
    ) -> Result<T> {
        or(work, async {
            self.disk.starvation().await;
            Err(error())
        })
        .await
    }

    /// The start and the end, after all earlier changes.
    pub(crate) async fn offsets(&self) -> Result<Range<u64>> {
        let turn = async { Ok(self.changes.take().await) };
        let _turn = self.unless_starved(turn, || Error::full(&self.id.dir)).await?;
        self.ensure_open()?;
        Ok(self.log().start().value()..self.log().end().value())
    }

    /// Syncs the records of all earlier appends.
    pub(crate) async fn sync(&self) -> Result<()> {
        self.reach(self.offsets().await?.end, Durability::Synced).await
    }

    /// The offset, if it lies between the log's start and its end.
    pub(super) fn within(&self, offset: u64) -> Result<Offset> {
        let (start, end) = (self.log().start().value(), self.log().end().value());
        match (start..=end).contains(&offset) {
            true => Ok(Offset::new(offset)),
            false => Err(Error::out_of_range(&self.id.dir, offset, start, end)),
        }
    }

    pub(crate) async fn delete_before(&self, offset: u64) -> Result<()> {
        let _turn = self.changes.take().await;
        self.ensure_open()?;
        let offset = self.within(offset.max(self.log().start().value()))?;
        let deleted = self.log().delete_before(offset, self.log().end()).await;
        deleted.map(drop).map_err(|error| self.explain(error))
    }

    pub(crate) async fn truncate(&self, offset: u64) -> Result<()> {
        let (_turn, _cleanup) = (self.changes.take().await, self.cleanup.take().await);
        self.ensure_open()?;
        let offset = self.within(offset)?;
        if offset == self.log().end() {
            return Ok(());
        } else if offset == self.log().start() && self.log().may_have_holes() {
            return self.cut(offset, self.log().restart_at(offset)).await;
        } else if self.log().may_have_holes_from(offset) {
            return Err(TruncateError::Compacted { asked: offset }.at(&self.id.dir));
        }
        self.cut(offset, self.log().truncate_exactly(offset)).await
    }

    pub(crate) async fn restart_at(&self, offset: u64) -> Result<()> {
        if offset > RESTART_MAX {
            return Err(Error::new(
                ErrorKind::Invalid,
                &self.id.dir,
                format!("a log cannot start beyond {RESTART_MAX}"),
            ));
        }
        let (_turn, _cleanup) = (self.changes.take().await, self.cleanup.take().await);
        self.ensure_open()?;
        let offset = Offset::new(offset);
        self.cut(offset, self.log().restart_at(offset)).await
    }

    /// Tells the readers that the records from `offset` on go, and keeps them out while `work` does that.
    async fn cut(
        &self,
        offset: Offset,
        work: impl Future<Output = Result<(), TruncateError>>,
    ) -> Result<()> {
        let _readers = self.truncation.take().await;
        self.cursors
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.on_truncation(offset.value()));
        work.await.map_err(|error| self.explain(error))
    }

    /// Ends the log without a sync, for its deletion.
    pub(super) async fn retire(&self) {
        self.log().retire();
        // Its files go, whatever has happened to them.
        let _ = self.log().close().await;
    }

    /// Closes the log after the changes that were asked for.
    pub(super) async fn close(&self) -> Result<()> {
        let _turn = self.changes.take().await;
        self.log().close().await.map_err(|error| self.explain(error))
    }

    fn ensure_open(&self) -> Result<()> {
        if self.log().is_open() { Ok(()) } else { Err(self.why_ended()) }
    }

    /// The error for the user. A log that has ended tells why, because its other errors only follow from that.
    pub(super) fn explain(&self, error: impl Cause) -> Error {
        match self.log().is_retired() || self.disk.has_failed() {
            true => self.why_ended(),
            false => error.at(&self.id.dir),
        }
    }

    pub(super) fn why_ended(&self) -> Error {
        match self.disk.failed() {
            _ if self.log().is_retired() => self.id.deleted(),
            Some(why) => {
                Error::new(ErrorKind::Io, &self.id.dir, format!("the device has failed: {why}"))
            }
            None => Error::closed(&self.id.dir),
        }
    }
}
