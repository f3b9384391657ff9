//! A compacted segment replaces the segments that it was built from.
//!
//! ```text
//!   A.log  B.log  C.log  A-D.cleaned      written, and synced as a whole
//!   A.log  B.log  C.log  A-D.swap         renamed, durably: from here on it counts
//!   A.log                A-D.swap         B and C are removed, durably
//!   A.log (the new one)                   renamed over A
//! ```
//! A crash before the first rename leaves a file that is ignored. After that rename, opening the
//! log resumes the swap, and repeating a step does no harm. Whenever one file has dropped a record
//! that another still has, the first file's name says so. Saved indexes are removed before the
//! first rename, because they describe the replaced segments.
//!
//! A copy that has outgrown a segment has several files. One rename makes all of them count:
//!
//! ```text
//!   A-D.cleaned  X-D.cleaned              written and synced
//!   A-D.split    X-D.cleaned              while this name exists, no `.swap` counts
//!   A-D.split    X-D.swap
//!   A-X.swap     X-D.swap                 each goes on as above, for its own offsets
//! ```
//!
//! Readers that hold a replaced segment go on in its file, which lives as long as its descriptor.
//!
//! Source: Kafka's `LocalLog.replaceSegments`, whose names carry no end, so that recovery has to
//! read the file.

use std::io;
use std::path::Path;
use std::rc::Rc;

use super::{Inner, Mutant, Status};
use crate::env::{Entry, Env, Queue, retry_on_emfile};
use crate::ids::Offset;
use crate::mutants::is_active;
use crate::segment::{Segment, Stage, SwapFile, index_path, log_path, parse_log_name};

impl<E: Env> Inner<E> {
    /// Replaces the consecutive segments `old` up to `end` with `new`, whose files are complete and synced.
    /// Returns false and does nothing if they are no longer part of the log. Runs in its own task,
    /// so that a cancelled caller does not leave it half done.
    pub(super) async fn swap(
        &self,
        old: Vec<Rc<Segment<E>>>,
        new: Vec<Rc<Segment<E>>>,
        end: Offset,
    ) -> io::Result<bool> {
        let log = self.strong();
        let swap = async move {
            let swapped = log.swap_here(&old, new, end).await;
            for segment in old {
                segment.drop_removed().await;
            }
            swapped
        };
        self.complete(Queue::Background, swap).await.unwrap_or(Ok(false))
    }

    async fn swap_here(
        &self,
        old: &[Rc<Segment<E>>],
        new: Vec<Rc<Segment<E>>>,
        end: Offset,
    ) -> io::Result<bool> {
        let _turn = self.checkpoint_turns.take().await;
        // After a truncation, the journal has the only durable copy of other batches at these offsets.
        if !self.holds(old) {
            return Ok(false);
        }
        // The old segments are on the device, and the journal would restore their old content.
        self.forget(end).await?;
        if !self.holds(old) {
            return Ok(false);
        }
        // Readers continue with the old segments' open descriptors.
        old.iter().for_each(|segment| segment.replaced.set(true));
        let ends = new.iter().skip(1).map(|next| next.base).chain([end]);
        let files = new.iter().zip(ends).map(|(it, end)| SwapFile {
            base: it.base,
            end,
            stage: Stage::Swap,
        });
        let files: Vec<_> = files.collect();
        let stage = match files.len() {
            1 => Stage::Swap,
            _ if is_active(Mutant::SplitUnannounced) => Stage::Cleaned,
            _ => Stage::Split,
        };
        let first = SwapFile { stage, end, ..files[0] };
        if let Err(error) = self.announce(old, first).await {
            old.iter().for_each(|segment| segment.replaced.set(false));
            return Err(error);
        }
        if let Err(error) = self.carry_out(old, first, &files).await {
            self.fail("replacing segments in", &error);
            return Err(error);
        }
        self.exchange(old, new);
        if files.len() > 1 {
            // The log may start in a later part.
            self.remove_below(self.checkpoint.get().start).await?;
        }
        Ok(true)
    }

    /// Whether these consecutive segments, one or more, are part of the log, and no task is about
    /// to change that.
    pub(super) fn holds(&self, segments: &[Rc<Segment<E>>]) -> bool {
        let state = self.state.borrow();
        let is_first = |s: &Rc<Segment<E>>| Rc::ptr_eq(s, &segments[0]);
        let first = state.segments.iter().position(is_first);
        let same = first.is_some_and(|first| {
            let held = state.segments.range(first..).take(segments.len());
            held.len() == segments.len() && held.zip(segments).all(|(a, b)| Rc::ptr_eq(a, b))
        });
        same && state.status == Status::Open && !state.truncating
    }

    /// Gives the first new file the name `first`. After an error the log goes on with its old segments.
    async fn announce(&self, old: &[Rc<Segment<E>>], first: SwapFile) -> io::Result<()> {
        for segment in old {
            self.patient_file(segment).await?;
        }
        // A leftover index would describe another file.
        for segment in old {
            self.env.remove_if_there(&index_path(&self.dir, segment.base)).await?;
        }
        self.rename(SwapFile { stage: Stage::Cleaned, ..first }, first).await
    }

    /// Does the remaining steps. After an error only opening the log can finish or undo them.
    async fn carry_out(
        &self,
        old: &[Rc<Segment<E>>],
        first: SwapFile,
        files: &[SwapFile],
    ) -> io::Result<()> {
        self.sync_names().await?;
        if files.len() > 1 {
            for &file in &files[1..] {
                self.retry_on_enospc(async || {
                    self.rename(SwapFile { end: first.end, stage: Stage::Cleaned, ..file }, file)
                        .await
                })
                .await?;
            }
            self.sync_names().await?;
            self.retry_on_enospc(async || self.rename(first, files[0]).await).await?;
            self.sync_names().await?;
        } else if is_active(Mutant::SwapForwards) {
            return self.take_place_forwards(old, first).await;
        }
        for &file in files {
            make_place(&self.env, &self.dir, file, old.iter().map(|it| it.base)).await?;
            self.retry_on_enospc(async || take_place(&self.env, &self.dir, file).await).await?;
            retry_on_emfile(&self.env, async || self.env.sync_dir(&self.dir).await).await?;
        }
        Ok(())
    }

    async fn rename(&self, from: SwapFile, to: SwapFile) -> io::Result<()> {
        self.env.rename(&from.path(&self.dir), &to.path(&self.dir)).await
    }

    /// [`Mutant::SwapForwards`].
    async fn take_place_forwards(&self, old: &[Rc<Segment<E>>], file: SwapFile) -> io::Result<()> {
        self.env.rename(&file.path(&self.dir), &log_path(&self.dir, file.base)).await?;
        self.env.sync_dir(&self.dir).await?;
        for segment in &old[1..] {
            self.env.remove(&log_path(&self.dir, segment.base)).await?;
        }
        self.env.sync_dir(&self.dir).await
    }

    /// Swaps the segments in memory.
    fn exchange(&self, old: &[Rc<Segment<E>>], new: Vec<Rc<Segment<E>>>) {
        let mut state = self.state.borrow_mut();
        let first = state.segments.iter().position(|s| Rc::ptr_eq(s, &old[0]));
        // Any task that could remove the segment waits for the turn.
        let first = first.expect("segments stay while a checkpoint's turn is held");
        state.segments.drain(first..first + old.len());
        new.into_iter().rev().for_each(|segment| state.segments.insert(first, segment));
    }
}

/// Removes those of the segments `old` that begin inside `file`, durably.
async fn make_place<E: Env>(
    env: &E,
    dir: &Path,
    file: SwapFile,
    old: impl Iterator<Item = Offset>,
) -> io::Result<()> {
    let mut others = old.filter(|&base| base > file.base && base < file.end).peekable();
    let some = others.peek().is_some();
    for base in others {
        env.remove_if_there(&log_path(dir, base)).await?;
        env.remove_if_there(&index_path(dir, base)).await?;
        env.maybe_yield().await;
    }
    if some {
        retry_on_emfile(env, async || env.sync_dir(dir).await).await?;
    }
    env.remove_if_there(&index_path(dir, file.base)).await
}

/// Names `file` as a segment.
async fn take_place<E: Env>(env: &E, dir: &Path, file: SwapFile) -> io::Result<()> {
    env.rename(&file.path(dir), &log_path(dir, file.base)).await
}

/// Finishes or discards the swaps that were running when the process ended. Takes the directory's
/// `entries`, and returns its entries afterwards.
pub(super) async fn finish_swaps<E: Env>(
    env: &E,
    dir: &Path,
    entries: Vec<Entry>,
) -> io::Result<Vec<Entry>> {
    let files: Vec<_> = entries.iter().filter_map(|entry| SwapFile::parse(&entry.name)).collect();
    if files.is_empty() {
        return Ok(entries);
    }
    let at = |stage| files.iter().copied().filter(move |file| file.stage == stage);
    if files.iter().any(|file| file.stage != Stage::Cleaned) {
        // The process may have been killed before its last rename was durable.
        env.sync_dir(dir).await?;
    }
    if at(Stage::Split).next().is_some() {
        for file in at(Stage::Swap).chain(at(Stage::Split)) {
            env.remove(&file.path(dir)).await?;
            env.sync_dir(dir).await?;
        }
    } else {
        for file in at(Stage::Swap) {
            tracing::info!(dir = %dir.display(), base = %file.base, end = %file.end,
                "finishing an interrupted swap of compacted segments");
            let old = entries.iter().filter_map(|entry| parse_log_name(&entry.name));
            make_place(env, dir, file, old).await?;
            take_place(env, dir, file).await?;
            retry_on_emfile(env, async || env.sync_dir(dir).await).await?;
        }
    }
    for file in at(Stage::Cleaned) {
        env.remove(&file.path(dir)).await?;
    }
    env.list(dir).await
}
