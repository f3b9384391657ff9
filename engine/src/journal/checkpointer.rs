//! The rolling checkpoint: frees the oldest parts of a write-ahead log, once the segments have their batches.
//!
//! The logs write their segments at their own pace, so a checkpoint mostly finds that done and only flushes.
//! It has segments written for its own sake when the parts grow old, or run out.
//!
//! A part is used again only after the header has given it up. So a recovery never meets a live part that was
//! partly overwritten, and a missing frame is damage.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::frame::Kind;
use super::parts::{Parts, wait_for_change};
use super::volume::FLUSHED_APART_MAX;
use super::wal::Wal;
use super::{Client, Goal, Registration};
use crate::env::Env;
use crate::mutants::{Mutant, StoreMutant, is_active};
use crate::progress::Mark;

/// A part is freed when its first frame is so old.
const LIVE_MAX: Duration = Duration::from_secs(15);
/// Sealed parts that name only a few logs are freed at this age. That costs little, and a journal that grows has to write
/// zeros into each new part.
const LIVE_FOR_FEW: Duration = Duration::from_secs(2);
/// By [`Kind`]: the bytes that are worth a checkpoint. The synced log's takes a flush of the volume.
const STEP_BYTES: [u64; 2] = [128 << 20, 8 << 20];
/// Such a checkpoint waits while more logs than this have yet to write their batches of those parts.
const UNWRITTEN_LOGS_MAX: usize = 16;

/// Frees parts until the journal is closed and has no live one.
pub(super) async fn run<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    loop {
        wal.disk.ensure_sound()?;
        let count = due(wal, &wal.parts.borrow());
        if count > 0 {
            free(wal, count).await?;
        } else if wal.written.is_closed() {
            return Ok(());
        } else {
            let until = wal.parts.borrow().live.front().map(|oldest| oldest.begun.after(LIVE_MAX));
            wait_for_change(wal, until).await;
        }
    }
}

/// How many of the oldest parts are to be freed now.
fn due<E: Env>(wal: &Wal<E>, parts: &Parts<E>) -> usize {
    let older_than = |age| parts.live.partition_point(|it| it.begun.after(age) <= wal.env.now());
    let sealed = parts.sealed();
    let step = (STEP_BYTES[wal.kind as usize] / wal.limits.part_bytes).max(1) as usize;
    let is_written = |count| {
        let logs = logs_of(parts, count).into_iter();
        let goal = if wal.kind == Kind::Synced { Goal::Stored } else { Goal::Written };
        let unwritten = logs.filter(|(registration, mark)| {
            registration.log.upgrade().is_some_and(|log| !log.has_reached(goal, *mark))
        });
        unwritten.count() <= UNWRITTEN_LOGS_MAX
    };
    if wal.written.is_closed() {
        parts.live.len()
    } else if older_than(LIVE_MAX) > 0 {
        older_than(LIVE_MAX / 2)
    } else if parts.is_exhausted() || sealed >= (parts.count_max * 2 / 3).max(1) {
        sealed.div_ceil(2)
    } else if sealed >= step && is_written(step) {
        // As many steps as have become due during a slow checkpoint.
        (2..=sealed / step)
            .map(|it| it * step)
            .take_while(|it| is_written(*it))
            .last()
            .unwrap_or(step)
    } else if sealed > 1
        && older_than(LIVE_FOR_FEW) > 0
        && logs_of(parts, sealed).len() <= FLUSHED_APART_MAX
    {
        sealed
    } else {
        0
    }
}

/// The logs that the oldest `count` parts name, each with its last mark there.
fn logs_of<E: Env>(parts: &Parts<E>, count: usize) -> Vec<(Rc<Registration>, Mark)> {
    let mut seen = BTreeSet::new();
    let all = parts.live.range(..count).rev().flat_map(|part| &part.logs);
    let open = all.filter(|(registration, _)| {
        !registration.is_settled.get() && seen.insert(Rc::as_ptr(registration))
    });
    open.cloned().collect()
}

async fn free<E: Env>(wal: &Wal<E>, count: usize) -> io::Result<()> {
    let (logs, live_from) = {
        let mut parts = wal.parts.borrow_mut();
        parts.is_open &= count < parts.live.len();
        (logs_of(&parts, count), parts.live[count - 1].frames.end)
    };
    let failed = |_| io::Error::other("a frame was not written");
    wal.written.reach(live_from - 1).await.map_err(failed)?;
    match wal.kind {
        _ if is_active(Mutant::ReuseUnsettled) => {}
        Kind::Synced => flush(wal, logs).await?,
        Kind::Buffered => _ = reach_all(&living(&logs), Goal::Written).await,
    }
    wal.disk.ensure_sound()?;
    if !is_active(StoreMutant::ReuseUnannounced) {
        wal.header.advance(wal.kind, live_from).await?;
    }
    let mut parts = wal.parts.borrow_mut();
    for _ in 0..count {
        let mut part = parts.live.pop_front().expect("only this task frees parts");
        wal.on_released(
            std::mem::take(&mut part.logs).iter().map(|(registration, _)| registration),
        );
        parts.free.push_back(part);
    }
    wal.notify();
    Ok(())
}

/// Those of the logs that have not ended.
fn living(logs: &[(Rc<Registration>, Mark)]) -> Vec<(Rc<dyn Client>, Mark)> {
    logs.iter()
        .filter_map(|(registration, mark)| Some((registration.log.upgrade()?, *mark)))
        .collect()
}

/// Has all logs work towards a goal side by side. Returns whether all have reached it.
async fn reach_all(logs: &[(Rc<dyn Client>, Mark)], goal: Goal) -> bool {
    let mut have_all = true;
    for reached in Vec::from_iter(logs.iter().map(|(log, mark)| log.reach(goal, *mark))) {
        have_all &= reached.await;
    }
    have_all
}

/// Makes the logs durable in their segments, up to their marks.
pub(super) async fn flush<E: Env>(
    wal: &Wal<E>,
    all: Vec<(Rc<Registration>, Mark)>,
) -> io::Result<()> {
    let mut logs = living(&all);
    // A log that has ended may have left unflushed data.
    let is_any_gone = logs.len() < all.len();
    logs.retain(|(log, mark)| !log.has_reached(Goal::Flushed, *mark));
    reach_all(&logs, Goal::Stored).await;
    let is_reliable = wal.volume.is_reliable();
    let is_apart = logs.len() <= FLUSHED_APART_MAX || !is_reliable;
    if is_apart && reach_all(&logs, Goal::Flushed).await && !is_any_gone {
        return Ok(());
    }
    let whole = logs.iter().map(|(log, _)| (log, log.mark()));
    let whole = Vec::from_iter(whole.filter(|(log, mark)| log.has_reached(Goal::Stored, *mark)));
    wal.volume.flush().await?;
    if is_reliable {
        whole.iter().for_each(|(log, mark)| log.on_volume_flushed(*mark));
    }
    Ok(())
}
