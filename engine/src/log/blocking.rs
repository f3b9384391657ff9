//! Appends that write to their segment before they return, and block the shard for that. They are for programs that
//! open logs without a [`Store`](crate::Store), which never takes this path.

use std::io::{self, IoSlice};
use std::rc::Rc;
use std::sync::Arc;

use super::write_behind::WritePath;
use super::writer::{WRITE_BACK_BYTES, WRITE_BACK_SYNCED_BYTES};
use super::{Durability, Inner, Mutant, Shared, State, WriteBehind, Writeback};
use crate::backlog::Backlog;
use crate::cache::Cache;
use crate::disk::Disk;
use crate::env::{Env, File, Open};
use crate::ids::Offset;
use crate::journal::Journal;
use crate::segment::{Segment, log_path};

impl<E: Env> Shared<E> {
    /// Logs that are opened from now on use this journal. Once.
    pub fn set_journal(&self, journal: Journal<E>) {
        let (env, backlog) = journal.surroundings();
        let cache = Cache::new(env, backlog.limit.get(), backlog, &Arc::default());
        let writeback = Writeback::new(env, cache, false);
        self.attach(journal, writeback);
    }
}

impl<E: Env> WritePath<E> {
    /// Its cache stays empty, no writer waits for its backlog, and no batch is bulk.
    pub(super) fn blocking(env: &E) -> WritePath<E> {
        let backlog = Backlog::new(&Disk::default(), usize::MAX, 0);
        WritePath {
            writeback: Writeback::new(env, Cache::new(env, 0, &backlog, &Arc::default()), false),
            settings: WriteBehind { bulk_bytes: u64::MAX, ..WriteBehind::default() },
            is_blocking: true,
        }
    }
}

impl<E: Env> Inner<E> {
    /// A segment's file, which is opened or created if it is not open.
    pub(super) fn file_blocking(&self, segment: &Segment<E>, how: Open) -> io::Result<Rc<E::File>> {
        match segment.open_file() {
            Some(file) => Ok(file),
            None => Ok(segment.keep(self.env.open(&log_path(&self.dir, segment.base), how)?)),
        }
    }

    /// Writes at the end of a segment before it returns, all or nothing.
    pub(super) fn write_through<'b>(
        &self,
        state: &mut State<E>,
        segment: &Segment<E>,
        end: Offset,
        parts: impl Iterator<Item = &'b [u8]>,
    ) -> io::Result<()> {
        let parts = &mut Vec::from_iter(parts.map(IoSlice::new));
        let file = self.file_blocking(segment, Open::Write)?;
        self.use_claim();
        let pos = segment.size.get();
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if let Err(error) = file.put_gathered(parts, pos) {
            if file.len()? > pos && !self.shared.bounds.has(Mutant::KeepRefused) {
                // The remains of this write must not follow the next batch, nor come back.
                file.truncate(pos)?;
                segment.dirty.set(true);
                state.progress.on_refused();
                state.watches.show_stored(&state.progress);
            }
            return Err(error);
        }
        state.progress.on_appended(end, len as u64);
        state.progress.on_stored(len as u64, end);
        state.watches.show_stored(&state.progress);
        segment.checked.on_append(pos..pos + len as u64);
        let synced = state.required() == Durability::Synced;
        file.begin_write_back(if synced { WRITE_BACK_SYNCED_BYTES } else { WRITE_BACK_BYTES });
        Ok(())
    }
}
