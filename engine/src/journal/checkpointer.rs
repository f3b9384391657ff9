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

use super::Place;
use super::frame::Kind;
use super::parts::{Parts, wait_for_change};
use super::wal::Wal;
use crate::env::{Env, File, patiently};
use crate::mutants::{Mutant, StoreMutant, is_active};
use crate::progress::Mark;

/// A part is freed when its first frame is so old.
const LIVE_MAX: Duration = Duration::from_secs(15);
/// By [`Kind`]: the bytes that are worth a checkpoint. The synced log's takes a flush of the volume.
const STEP_BYTES: [u64; 2] = [128 << 20, 8 << 20];
/// Such a checkpoint waits while more logs than this have yet to write their batches of those parts.
const UNWRITTEN_LOGS_MAX: usize = 16;
/// Up to this many logs are flushed one by one. With more, the whole volume is flushed, if that reports errors.
const FLUSHED_APART_MAX: usize = 16;

/// Frees parts until the journal is closed and has no live one.
pub(super) async fn run<E: Env>(wal: &Wal<E>) -> io::Result<()> {
    loop {
        if let Some(why) = wal.disk.failed() {
            return Err(io::Error::other(why));
        }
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
        let unwritten = logs.filter(|(place, mark)| {
            place.log.upgrade().is_some_and(|log| match wal.kind {
                Kind::Synced => !log.has_written(*mark),
                Kind::Buffered => !log.survives_process(*mark),
            })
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
    } else {
        0
    }
}

/// The logs that the oldest `count` parts name, each with its last mark there.
fn logs_of<E: Env>(parts: &Parts<E>, count: usize) -> Vec<(Rc<Place<E>>, Mark)> {
    let mut seen = BTreeSet::new();
    let all = parts.live.range(..count).rev().flat_map(|part| &part.logs);
    let open = all.filter(|(place, _)| !place.is_settled.get() && seen.insert(Rc::as_ptr(place)));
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
        _ if wal.has(Mutant::ReuseUnsettled) => {}
        Kind::Synced => flush(wal, logs).await?,
        Kind::Buffered => {
            let logs = logs.iter().filter_map(|(place, mark)| Some((place.log.upgrade()?, *mark)));
            for saved in Vec::from_iter(logs.map(|(log, mark)| log.save_from_kill(mark))) {
                saved.await;
            }
        }
    }
    if let Some(why) = wal.disk.failed() {
        return Err(io::Error::other(why));
    }
    if !is_active(StoreMutant::ReuseUnannounced) {
        wal.header.advance(wal.kind, live_from).await?;
    }
    let mut parts = wal.parts.borrow_mut();
    for _ in 0..count {
        let mut part = parts.live.pop_front().expect("only this task frees parts");
        wal.on_released(std::mem::take(&mut part.logs).iter().map(|(place, _)| place));
        parts.free.push_back(part);
    }
    wal.notify();
    Ok(())
}

/// Makes the logs durable in their segments, up to their marks.
async fn flush<E: Env>(wal: &Wal<E>, logs: Vec<(Rc<Place<E>>, Mark)>) -> io::Result<()> {
    let (env, data) = (&wal.env, &wal.header.data);
    let logs = Vec::from_iter(logs.iter().map(|(place, mark)| (place.log.upgrade(), *mark)));
    // A log that has ended may have left unflushed data.
    let is_any_gone = logs.iter().any(|(log, _)| log.is_none());
    let logs = logs.into_iter().filter_map(|(log, mark)| Some((log?, mark)));
    let logs = Vec::from_iter(logs.filter(|(log, mark)| !log.has_flushed(*mark)));
    for written in Vec::from_iter(logs.iter().map(|(log, mark)| log.write_back(*mark))) {
        // A writer gives up only if the device has failed, or its log is not wanted any more.
        let _ = written.await;
    }
    let is_reliable = env.is_volume_sync_reliable(data);
    if logs.len() <= FLUSHED_APART_MAX || !is_reliable {
        let mut is_done = !is_any_gone;
        for (flushed, to) in Vec::from_iter(logs.iter().map(|(log, _)| log.flush_soon())) {
            is_done &= flushed.reach(to).await.is_ok();
        }
        if is_done {
            return Ok(());
        }
    }
    let whole =
        logs.iter().map(|(log, _)| (log, log.mark())).filter(|(log, it)| log.has_written(*it));
    let whole = Vec::from_iter(whole);
    patiently(env, || env.sync_volume(data)).await?;
    // XFS empties the device's cache only if it has metadata to commit, and a direct overwrite may leave none.
    wal.header.file().sync_first().await?;
    if is_reliable && !wal.disk.has_failed() {
        whole.iter().for_each(|(log, mark)| log.on_flushed(*mark));
    }
    Ok(())
}
