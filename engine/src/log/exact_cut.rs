//! Truncates a log at any offset. A [truncation](super::truncation) removes whole batches, so the records of the last one
//! that are to stay are appended again.
//!
//! ```text
//!  1  the log is flushed, and `OFFSET.truncation` gets a copy of the batch that holds OFFSET
//!  2  the log is truncated before that batch
//!  3  its records below OFFSET are appended again, and flushed
//!  4  the copy is removed, durably
//! ```
//! Nothing else is appended meanwhile. After a crash the copy says that steps 2 to 4 are due, and repeating them does no harm.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use super::own_files::TEMPORARY;
use super::truncation::Removed;
use super::writer::PutError;
use super::{Inner, Limit, Log, OpenError, ReadError, TruncateError};
use crate::batch::{
    Batch, BatchBuilder, NewRecord, OwnedBatch, RecordHeader, STORED_BYTES_MAX, Stamp,
};
use crate::config::LogConfig;
use crate::env::{Env, File, Open, Slice};
use crate::ids::Offset;
use crate::mutants::{StoreMutant, is_active};
use crate::time::Timestamp;

const SUFFIX: &str = ".truncation";

fn copy_name(offset: Offset) -> String {
    format!("{:020}{SUFFIX}", offset.value())
}

fn parse_copy_name(name: &str) -> Option<Offset> {
    name.strip_suffix(SUFFIX)?.parse().ok().and_then(Offset::from_wire)
}

/// Whether a file is such a copy, or was to become one.
pub(super) fn is_cut_copy(name: &str) -> bool {
    parse_copy_name(name.strip_suffix(TEMPORARY).unwrap_or(name)).is_some()
}

impl<E: Env> Log<E> {
    /// Removes the records from `offset` on, even if that lies inside a batch. Otherwise like [`Log::truncate_to`]. Until
    /// it returns, readers may miss the records of that batch. Only a log that a [`Store`](crate::Store) opens by its
    /// name finishes such a truncation after a crash.
    pub async fn truncate_exactly(&self, offset: Offset) -> Result<(), TruncateError> {
        let log = self.clone();
        self.work(async move |inner| {
            if offset < log.start() {
                return Err(TruncateError::BelowStart { asked: offset, start: log.start() });
            } else if log.may_have_holes_from(offset) {
                return Err(TruncateError::Compacted { asked: offset });
            }
            let Some(batch) = log.batch_across(offset).await? else {
                return inner.truncate_to(offset, Removed::Deleted).await.map(drop);
            };
            // Before any change: the batch may be one that cannot be built again.
            rebuilt(&batch, Offset::ZERO..offset)?;
            inner.flush_files().await?;
            inner.replace_file(&copy_name(offset), batch.to_vec()).await?;
            let end = log.end();
            let cut = inner.cut_within(&batch, offset).await;
            if cut.is_err() && log.end() == end && inner.ensure_works().is_ok() {
                inner.remove_copy(offset).await?;
            } else if let Err(error) = &cut {
                // The next opening goes on, and would cut off any later record.
                inner.fail("truncating", &io::Error::other(error.to_string()));
            }
            cut
        })
        .await
    }

    /// The batch that has records both below `offset` and from there on.
    async fn batch_across(&self, offset: Offset) -> Result<Option<Slice>, ReadError> {
        let limit = Limit { bytes_max: 1, bound: self.end(), at_least_one: true };
        let chunk = match self.read(offset.min(self.end()), limit).await {
            // A truncation refuses to cut within damage.
            Err(ReadError::Damaged { .. }) => return Ok(None),
            chunk => chunk?,
        };
        let begins_below = |it: &Slice| Batch::first(it).is_ok_and(|it| it.base_offset() < offset);
        Ok(chunk.slices.into_iter().next().filter(begins_below))
    }

    /// Finishes a truncation of [`Log::truncate_exactly`] that a crash has interrupted.
    pub(crate) async fn finish_exact_cut(&self) -> Result<(), OpenError> {
        let Inner { env, dir, .. } = &*self.0;
        for entry in env.list(dir).await? {
            let path = dir.join(&entry.name);
            if entry.name.strip_suffix(TEMPORARY).and_then(parse_copy_name).is_some() {
                env.remove(&path).await?;
            }
            let Some(offset) = parse_copy_name(&entry.name) else { continue };
            let copy =
                env.open_file(&path, Open::Read).await?.read_at(0, entry.len as usize).await?;
            let fits = |batch: Batch<'_>| {
                batch.verify_crc()
                    && batch.base_offset() <= self.end()
                    && (batch.base_offset()..batch.next_offset()).contains(&offset)
            };
            if !Batch::first(&copy).is_ok_and(fits) {
                let why = "it is not the batch that an interrupted truncation has saved";
                return Err(OpenError::Damaged { path, pos: 0, why, case: None });
            }
            // The process may have been killed before the name was durable.
            self.0.sync_names().await?;
            match self.work(async move |inner| inner.cut_within(&copy, offset).await).await {
                Ok(()) => {}
                Err(TruncateError::Device(error)) => return Err(error.into()),
                Err(error) => return Err(io::Error::other(error).into()),
            }
        }
        Ok(())
    }
}

impl<E: Env> Inner<E> {
    fn copy_path(&self, offset: Offset) -> PathBuf {
        self.dir.join(copy_name(offset))
    }

    /// Does steps 2 to 4, for the `batch` that holds `offset`.
    async fn cut_within(&self, batch: &[u8], offset: Offset) -> Result<(), TruncateError> {
        let start = self.state.borrow().start;
        let end = self.truncate_to(offset.max(start), Removed::Deleted).await?;
        if let Some(kept) = rebuilt(batch, end..offset)? {
            let leader_epoch = Batch::first(batch).expect("it was rebuilt").leader_epoch();
            let stamp = Stamp { base_offset: end, leader_epoch };
            self.retry_on_enospc(async || self.put_again(&kept, stamp)).await?;
        }
        if !is_active(StoreMutant::DropCutBatchEarly) {
            self.flush_files().await?;
        }
        Ok(self.remove_copy(offset).await?)
    }

    /// Appends records that the log has just had. They may take the volume's reserve.
    fn put_again(&self, kept: &OwnedBatch<Vec<u8>>, stamp: Stamp) -> io::Result<()> {
        self.ensure_works()?;
        let mut state = self.state.borrow_mut();
        let config = state.config.clone();
        state.config = Rc::new(LogConfig { reserve_percent: 0, ..*config });
        let put = self.put(&mut state, &[(&kept.batch(), stamp)]);
        state.config = config;
        drop(state);
        match put {
            Ok(()) => self.on_put(Ok(())).map_err(io::Error::other),
            Err(PutError::Device(error)) => Err(error),
            Err(PutError::Epochs(error)) => Err(io::Error::other(error)),
        }
    }

    /// An error fails the log, because the next opening may find the copy.
    async fn remove_copy(&self, offset: Offset) -> io::Result<()> {
        let removed = async {
            self.env.remove(&self.copy_path(offset)).await?;
            if is_active(StoreMutant::ReviveCutBatch) { Ok(()) } else { self.sync_names().await }
        };
        removed.await.inspect_err(|error| self.fail("truncating", error))
    }
}

/// A new batch with those records of a stored one that have these offsets, if there are any.
fn rebuilt(batch: &[u8], offsets: Range<Offset>) -> Result<Option<OwnedBatch<Vec<u8>>>, ReadError> {
    let (mut builder, mut scratch) = (BatchBuilder::new(u32::MAX), Vec::new());
    let batch = Batch::first(batch).map_err(io::Error::other)?;
    for record in batch.records(&mut scratch, STORED_BYTES_MAX)? {
        let record = record?;
        if offsets.contains(&record.offset) {
            let headers = record.headers.map(|(name, value)| Ok((str::from_utf8(name)?, value)));
            let headers: Result<Vec<RecordHeader<'_>>, std::str::Utf8Error> = headers.collect();
            let (key, value, headers) =
                (record.key, record.value, &headers.map_err(io::Error::other)?);
            let timestamp = record.timestamp.max(Timestamp::NONE);
            builder
                .push(&NewRecord { timestamp, key, value, headers })
                .map_err(io::Error::other)?;
        }
    }
    Ok(builder.finish()?)
}
