//! The repair of a segment that may be compacted. Replicas compact on their own, so another one's version of a range
//! has another length, and the segment is written anew.
//!
//! That version may have records that this replica had removed. So the log counts as compacted only as far as the other
//! one. Their tombstones are still here: none is dropped before all replicas have compacted beyond it.

use std::rc::Rc;

use super::{RepairError, Replicas};
use crate::batch::{Batch, batches, empty_at};
use crate::env::Env;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::compact::output::Output;
use crate::log::{Inner, ReadError};
use crate::segment::Segment;

/// The progress of a rewrite.
struct Copied {
    /// The end of the last batch of the output.
    end: Offset,
    /// The lowest [`crate::log::Log::cleaned`] of the sources.
    cleaned: Offset,
}

impl<E: Env> Inner<E> {
    /// Replaces a segment with its sound batches, and those of other replicas in place of the rest.
    pub(super) async fn splice(
        &self,
        segment: &Rc<Segment<E>>,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<(), RepairError> {
        self.await_segment(segment, || segment.finished.get()).await?;
        let _claim = self.claim_compaction().ok_or(RepairError::Busy)?;
        let end = self.end_of(segment);
        let mut output = Output::create(self, segment.base..end, self.interval()).await?;
        let spliced = async {
            let cleaned = self.rewrite(segment, end, &mut output, replicas, copied).await?;
            let new = output.finish().await?;
            {
                let state = &mut *self.state.borrow_mut();
                state.compaction.cleaned = state.compaction.cleaned.min(cleaned);
                state.compaction.rewritten_for =
                    state.compaction.rewritten_for.max(self.committed.get());
                state.compaction.rewrites += 1;
            }
            self.admit_holes_below(end).await?;
            if !self.swap(vec![segment.clone()], new.clone(), end).await? {
                return Err(RepairError::Busy);
            }
            for new in new {
                self.save_index(&new, new.size.get()).await;
            }
            Ok(())
        };
        let spliced = spliced.await;
        if spliced.is_err() {
            // If a file stays, opening the log removes it.
            let _ = output.abandon().await;
        }
        spliced
    }

    /// Returns how far the sources were compacted.
    async fn rewrite(
        &self,
        segment: &Rc<Segment<E>>,
        end: Offset,
        output: &mut Output<'_, E>,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<Offset, RepairError> {
        self.ensure_index(segment).await?;
        let index = segment.index.borrow().clone();
        let mut done = Copied { end: segment.base, cleaned: Offset::MAX };
        let mut next = Some((0, segment.base));
        while let Some((pos, at)) = next.take() {
            let mut walk = self.walk_device(segment, pos.into(), at).await?;
            loop {
                match self.step(&mut walk).await {
                    Ok(Some(found)) if found.batch().base_offset() >= done.end => {
                        output.push(found.batch().bytes()).await?;
                        done.end = walk.at();
                    }
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(ReadError::Damaged { .. }) => {
                        next = index.as_ref().and_then(|it| it.behind(walk.pos()));
                        let until = next.map_or(end, |(_, at)| at.min(end));
                        self.fill(walk.at()..until, &mut done, output, replicas, copied).await?;
                        break;
                    }
                    Err(error) => return Err(error.into()),
                }
                self.env.maybe_yield().await;
            }
        }
        if done.end < end {
            // A segment ends where the next one begins.
            let last = Offset::new(end.value() - 1);
            let epoch = self.state.borrow().epochs.epoch_at(last).unwrap_or(LeaderEpoch(-1));
            output.push(&empty_at(last, epoch, self.env.wall())).await?;
        }
        Ok(done.cleaned)
    }

    /// Copies a range of offsets from other replicas, without the part that the log has deleted.
    async fn fill(
        &self,
        offsets: std::ops::Range<Offset>,
        done: &mut Copied,
        output: &mut Output<'_, E>,
        replicas: &impl Replicas,
        copied: &mut u64,
    ) -> Result<(), RepairError> {
        let (start, compacts) = (self.state.borrow().start, self.state.borrow().config.compacts);
        let mut at = offsets.start.max(done.end).max(start);
        while at < offsets.end {
            // A replica of any other topic has gaps only where it has lost records.
            let follows = |end: Offset, batch: &Batch<'_>| {
                batch.next_offset() > end && (compacts || batch.base_offset() <= end)
            };
            let copy = self.fetch(replicas, at, follows).await?;
            *copied += copy.batches.len() as u64;
            done.cleaned = done.cleaned.min(copy.cleaned);
            for batch in batches(&copy.batches).map_while(Result::ok) {
                at = batch.next_offset();
                if batch.base_offset() >= offsets.end {
                    break;
                }
                if batch.base_offset() < done.end || at > offsets.end {
                    return Err(RepairError::Absent(batch.base_offset()));
                }
                output.push(batch.bytes()).await?;
                done.end = at;
            }
        }
        Ok(())
    }
}
