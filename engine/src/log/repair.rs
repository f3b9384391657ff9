//! Mends a damaged range of a log with the batches of other replicas, and keeps all else.
//!
//! A batch with the same offset and leader epoch is the same batch on each replica, in sync or not. So any of them
//! that can read it is a source.
//!
//! | the segment | the repair |
//! |---|---|
//! | was never compacted | overwrites whole blocks in place, which also makes a drive remap a bad sector |
//! | may be compacted | rewrites the segment with the other replica's version of the range, and swaps it in |

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::{Inner, Limit, Log, ReadError, Shared};
use crate::batch::{Batch, batches};
use crate::env::{BLOCK_ALIGN, Env, File};
use crate::ids::Offset;
use crate::segment::Segment;
use crate::wait::Watch;

mod patch;
mod splice;

/// The bytes that a replica gives at once, unless one batch is longer.
const COPY_BYTES: usize = 64 << 10;
/// The bytes behind a damaged position that must be sound before a repair ends.
const CHECKED_BYTES: u64 = 64 << 10;
/// An attempt ends after so many places that it could not mend.
const FAILURES_MAX: usize = 64;
/// A repair waits so many pauses for the writer to finish a segment.
const FINISH_PAUSES_MAX: u32 = 500;
const FINISH_PAUSE: Duration = Duration::from_millis(10);

/// Batches of another replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicaCopy {
    /// Whole batches in order, from the one that holds the requested offset, or from the next one.
    pub batches: Vec<u8>,
    /// That replica's [`Log::cleaned`].
    pub cleaned: Offset,
}

impl ReplicaCopy {
    /// A copy that has come over the network.
    pub fn new(batches: Vec<u8>, cleaned: Offset) -> ReplicaCopy {
        ReplicaCopy { batches, cleaned }
    }
}

/// Why a replica gives no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unserved {
    /// It is down, or its own copy is damaged there.
    Unavailable,
    /// It has deleted those records, or never had them.
    Absent,
}

/// Why a log is still damaged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// A later attempt may find the records.
    #[error("no replica that runs has an intact copy of offset {0}")]
    NoCopy(Offset),
    /// Waiting does not help.
    #[error("the other replicas do not have offset {0}")]
    Absent(Offset),
    /// Compaction, a truncation or the writer is at work on the segment.
    #[error("the segment is being changed")]
    Busy,
    /// The device refused.
    #[error(transparent)]
    Device(#[from] io::Error),
}

impl From<ReadError> for RepairError {
    fn from(error: ReadError) -> RepairError {
        match error {
            ReadError::Device(error) => RepairError::Device(error),
            _ => RepairError::Busy,
        }
    }
}

/// The other replicas of a log.
pub trait Replicas {
    /// Their number.
    fn count(&self) -> usize;
    /// Asks one of them for its [`Log::copy_for_repair`].
    fn copy(
        &self,
        replica: usize,
        from: Offset,
    ) -> impl Future<Output = Result<ReplicaCopy, Unserved>>;
}

/// The first batch of a segment that is not sound.
#[derive(Clone, Copy)]
struct Fault {
    pos: u64,
    /// The end of the batch before it.
    at: Offset,
}

impl<E: Env> Shared<E> {
    /// Rises when one of its logs finds damage.
    pub fn damage_found(&self) -> &Watch {
        &self.damage_found
    }
}

impl<E: Env> Log<E> {
    /// Whether a read has found damage that no repair has dealt with, also before the log was opened.
    pub fn is_damaged(&self) -> bool {
        !self.0.state.borrow().damage.is_empty()
    }

    /// The checked batches from an offset on, committed or not, for another replica's repair.
    pub async fn copy_for_repair(&self, from: Offset) -> Result<ReplicaCopy, Unserved> {
        let limit = Limit { bytes_max: COPY_BYTES, bound: self.end(), at_least_one: true };
        // Compaction may go on during the read.
        let cleaned = self.cleaned();
        match self.read(from, limit).await {
            Ok(chunk) if chunk.bytes > 0 => {
                let batches = Vec::from_iter(chunk.slices.iter().map(|it| &**it)).concat();
                Ok(ReplicaCopy { batches, cleaned })
            }
            Ok(_) | Err(ReadError::OutOfRange { .. }) => Err(Unserved::Absent),
            Err(_) => Err(Unserved::Unavailable),
        }
    }

    /// Mends the damage that reads have found, as far as it can. Adds the bytes that it takes from the `replicas` to
    /// `copied`. The log works meanwhile. Only one task may call this at a time, and must wait for the result.
    pub async fn repair(
        &self,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<(), RepairError> {
        let log = &self.0;
        let _pass = log.gate.enter().ok_or(RepairError::Busy)?;
        let (segments, mut failures) = (log.state.borrow().damage.segments(), Vec::new());
        for base in segments {
            match log.segment_after(None, base).filter(|it| it.base == base) {
                Some(segment) if !segment.is_uncreated.get() => {
                    Box::pin(log.repair_segment(&segment, replicas, copied, &mut failures)).await;
                }
                _ => log.state.borrow_mut().damage.remove_segment(base),
            }
        }
        log.store_damage();
        failures.into_iter().next().map_or(Ok(()), Err)
    }
}

impl<E: Env> Inner<E> {
    /// Tries each damaged place of a segment. One without a copy does not hold up the others.
    async fn repair_segment(
        &self,
        segment: &Rc<Segment<E>>,
        replicas: &impl Replicas,
        copied: &mut u64,
        failures: &mut Vec<RepairError>,
    ) {
        let next = |from| self.state.borrow().damage.next(segment.base, from);
        let mut outcome = self.survey(segment).await.map_err(RepairError::from);
        let mut from = 0;
        loop {
            let is_current = self.has_segment(segment);
            failures
                .extend(outcome.err().map(|it| if is_current { it } else { RepairError::Busy }));
            let Some(pos) = next(from).filter(|_| is_current && failures.len() < FAILURES_MAX)
            else {
                return;
            };
            (outcome, from) = (self.repair_place(segment, pos, replicas, copied).await, pos + 1);
        }
    }

    async fn repair_place(
        &self,
        segment: &Rc<Segment<E>>,
        mut pos: u64,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<(), RepairError> {
        // The damage may be only in the page cache.
        self.file_to_read(segment).await?.evict().await;
        segment.checked.forget();
        segment.ahead.forget();
        let (mut first, mut patched) = (pos, None);
        while let Some(fault) = self.locate(segment, pos).await? {
            if patched >= Some(fault.pos) {
                return Err(
                    io::Error::other("a range is damaged again after it was written").into()
                );
            }
            let (compacts, holes) = {
                let state = self.state.borrow();
                (state.config.compacts, state.holes)
            };
            let has_holes = holes.may_begin_at(segment.base);
            // A writer that waits for its last block cannot finish the segment for a splice.
            let outcome = match !has_holes || segment.failed_reads.get() > 0 {
                true => self.patch(segment, fault, replicas, copied).await,
                false => Err(RepairError::Absent(fault.at)),
            };
            match outcome {
                Ok(()) => {
                    (first, patched, pos) =
                        (first.min(fault.pos), Some(fault.pos), pos.max(fault.pos));
                }
                Err(RepairError::Absent(_) | RepairError::NoCopy(_)) if compacts || has_holes => {
                    self.splice(segment, replicas, copied).await?;
                    self.state.borrow_mut().damage.remove_segment(segment.base);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        self.state.borrow_mut().damage.remove(segment.base, first..=pos);
        // An index that has passed over the place lacks its timestamps and markers.
        if segment.index.borrow_mut().take_if(|it| !it.skipped().is_empty()).is_some() {
            segment.indexed.set(0);
            segment.latest.set((0, None));
        }
        Ok(())
    }

    /// Finds the first fault on the device near `pos`. The walk begins with a sound batch in an earlier block: the index
    /// is only a hint, and a bad block has damaged each batch that touches it.
    async fn locate(&self, segment: &Rc<Segment<E>>, pos: u64) -> Result<Option<Fault>, ReadError> {
        self.ensure_index(segment).await?;
        let mut before = pos.min(segment.written_bytes().saturating_sub(1));
        before -= before % BLOCK_ALIGN as u64;
        loop {
            let entry =
                segment.index.borrow().as_ref().and_then(|it| it.last_within(before, Offset::MAX));
            let (from, at) = entry.map_or((0, segment.base), |(from, at)| (from.into(), at));
            let mut walk = self.walk_device(segment, from, at).await?;
            loop {
                match self.step(&mut walk).await {
                    Ok(Some(_)) if walk.pos() <= pos + CHECKED_BYTES => {
                        self.env.maybe_yield().await
                    }
                    Ok(_) => return Ok(None),
                    Err(ReadError::Damaged { .. }) if from > 0 && walk.pos() == from => break,
                    Err(ReadError::Damaged { .. }) => {
                        return Ok(Some(Fault { pos: walk.pos(), at: walk.at() }));
                    }
                    Err(error) => return Err(error),
                }
            }
            before = from - 1;
        }
    }

    /// Ends a segment if it is the active one, and waits until it `is_ready`.
    async fn await_segment(
        &self,
        segment: &Segment<E>,
        is_ready: impl Fn() -> bool,
    ) -> Result<(), RepairError> {
        for _ in 0..FINISH_PAUSES_MAX {
            if is_ready() {
                return Ok(());
            }
            if self.state.borrow().status != super::Status::Open || !self.has_segment(segment) {
                break;
            }
            let (end, active) = (self.state.borrow().end(), self.state.borrow().active().base);
            if active == segment.base {
                self.roll_if_quiet(end);
            }
            self.env.sleep_until(self.env.now().after(FINISH_PAUSE)).await;
        }
        Err(RepairError::Busy)
    }

    /// Asks one replica after the other for the batches from `at` on. Returns the first copy that begins with batches of
    /// this log's epochs which `follow` the end of the one before. It has only those.
    async fn fetch(
        &self,
        replicas: &impl Replicas,
        at: Offset,
        follows: impl Fn(Offset, &Batch<'_>) -> bool,
    ) -> Result<ReplicaCopy, RepairError> {
        let mut absent = 0;
        for replica in 0..replicas.count() {
            let mut copy = match replicas.copy(replica, at).await {
                Ok(copy) => copy,
                Err(why) => {
                    absent += usize::from(why == Unserved::Absent);
                    continue;
                }
            };
            let (mut end, mut len) = (at, 0);
            for batch in batches(&copy.batches).map_while(Result::ok) {
                let known = self.state.borrow().epochs.epoch_at(batch.last_offset());
                let is_same =
                    known.map_or(batch.leader_epoch().0 < 0, |it| it == batch.leader_epoch());
                if !(is_same && batch.verify_crc() && follows(end, &batch)) {
                    break;
                }
                (end, len) = (batch.next_offset(), len + batch.size());
            }
            if len > 0 {
                copy.batches.truncate(len);
                return Ok(copy);
            }
            absent += 1;
        }
        // Records that were not committed may be on no other replica.
        let is_final = absent == replicas.count() || absent > 0 && at >= self.committed.get();
        Err(if is_final { RepairError::Absent(at) } else { RepairError::NoCopy(at) })
    }
}
