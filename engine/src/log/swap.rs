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
//! Readers that hold a replaced segment go on in its file, which lives as long as its descriptor.
//!
//! Source: Kafka's `LocalLog.replaceSegments`, whose names carry no end, so that recovery has to
//! read the file.

use std::io;
use std::path::Path;
use std::rc::Rc;

use super::{Inner, Mutant, Status};
use crate::env::{Entry, Env, Queue, patiently};
use crate::ids::Offset;
use crate::segment::{Anew, Segment, index_path, log_path, parse_log_name};

impl<E: Env> Inner<E> {
    /// Replaces the consecutive segments `old` with `new`, whose `file` is complete and synced.
    /// Returns false and does nothing if they are no longer part of the log. Runs in its own task,
    /// so that a cancelled caller does not leave it half done.
    pub(super) async fn swap(
        &self,
        old: Vec<Rc<Segment<E>>>,
        new: Rc<Segment<E>>,
        file: Anew,
    ) -> io::Result<bool> {
        let log = self.strong();
        let swap = async move {
            let swapped = log.swap_here(&old, new, file).await;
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
        new: Rc<Segment<E>>,
        file: Anew,
    ) -> io::Result<bool> {
        let _turn = self.checkpoint_turns.take().await;
        // The old segments are on the device, and the journal would restore their old content.
        self.forget(file.end).await?;
        if !self.holds(old) {
            return Ok(false);
        }
        // Readers continue with the old segments' open descriptors.
        old.iter().for_each(|segment| segment.replaced.set(true));
        if let Err(error) = self.commit(old, file).await {
            old.iter().for_each(|segment| segment.replaced.set(false));
            return Err(error);
        }
        let whole = Anew { whole: true, ..file };
        let swapped = match self.shared.bounds.has(Mutant::SwapForwards) {
            true => self.take_place_forwards(old, whole).await,
            false => take_place(&self.env, &self.dir, whole, old[1..].iter().map(|s| s.base)).await,
        };
        if let Err(error) = swapped {
            self.fail("replacing segments in", &error);
            return Err(error);
        }
        self.exchange(old, new);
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

    /// Once this returns, the new file is the valid one.
    async fn commit(&self, old: &[Rc<Segment<E>>], file: Anew) -> io::Result<()> {
        for segment in old {
            self.patient_file(segment).await?;
        }
        // A leftover index would describe another file.
        for segment in old {
            self.env.remove_if_there(&index_path(&self.dir, segment.base)).await?;
        }
        let whole = Anew { whole: true, ..file };
        self.env.rename(&file.path(&self.dir), &whole.path(&self.dir)).await?;
        if let Err(error) = self.sync_names().await {
            self.fail("replacing segments in", &error);
            return Err(error);
        }
        Ok(())
    }

    /// [`Mutant::SwapForwards`].
    async fn take_place_forwards(&self, old: &[Rc<Segment<E>>], file: Anew) -> io::Result<()> {
        self.env.rename(&file.path(&self.dir), &log_path(&self.dir, file.base)).await?;
        self.env.sync_dir(&self.dir).await?;
        for segment in &old[1..] {
            self.env.remove(&log_path(&self.dir, segment.base)).await?;
        }
        self.env.sync_dir(&self.dir).await
    }

    /// Swaps the segments in memory.
    fn exchange(&self, old: &[Rc<Segment<E>>], new: Rc<Segment<E>>) {
        let mut state = self.state.borrow_mut();
        let first = state.segments.iter().position(|s| Rc::ptr_eq(s, &old[0]));
        // Any task that could remove the segment waits for the turn.
        let first = first.expect("segments stay while a checkpoint's turn is held");
        state.segments.drain(first + 1..first + old.len());
        state.segments[first] = new;
    }
}

/// Removes the other segments that are in `file`, then gives it the name of the first. The names
/// are durable when this returns.
async fn take_place<E: Env>(
    env: &E,
    dir: &Path,
    file: Anew,
    others: impl ExactSizeIterator<Item = Offset>,
) -> io::Result<()> {
    let some = others.len() > 0;
    for base in others {
        env.remove_if_there(&log_path(dir, base)).await?;
        env.remove_if_there(&index_path(dir, base)).await?;
        env.turn().await;
    }
    if some {
        patiently(env, async || env.sync_dir(dir).await).await?;
    }
    env.remove_if_there(&index_path(dir, file.base)).await?;
    env.rename(&file.path(dir), &log_path(dir, file.base)).await?;
    patiently(env, async || env.sync_dir(dir).await).await
}

/// Finishes or discards the swaps that were running when the process ended. Takes the directory's
/// `entries`, and returns its entries afterwards.
pub(super) async fn finish_swaps<E: Env>(
    env: &E,
    dir: &Path,
    entries: Vec<Entry>,
) -> io::Result<Vec<Entry>> {
    let mut found = false;
    for file in entries.iter().filter_map(|entry| Anew::parse(&entry.name)) {
        found = true;
        if !file.whole {
            env.remove(&file.path(dir)).await?;
            continue;
        }
        tracing::info!(dir = %dir.display(), base = %file.base, end = %file.end,
            "finishing an interrupted swap of compacted segments");
        let bases = entries.iter().filter_map(|entry| parse_log_name(&entry.name));
        let others: Vec<_> = bases.filter(|&base| base > file.base && base < file.end).collect();
        take_place(env, dir, file, others.into_iter()).await?;
    }
    // There is rarely a swap, so a large directory is rarely read twice.
    if found { env.list(dir).await } else { Ok(entries) }
}
