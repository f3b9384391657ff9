//! Finds the aborted transactions that a round needs, within a limit of memory.
//!
//! Markers stay for `delete.retention.ms`, and a client can write thousands a second. So a round keeps those of its dirty
//! part only. If they are too many, it ends at an earlier segment, as it does when its map of keys is full.

use std::collections::BTreeSet;

use super::Round;
use crate::compaction::aborts::Aborts;
use crate::compaction::plan::Survey;
use crate::env::Env;
use crate::ids::{Offset, ProducerId};
use crate::log::walk::Access;
use crate::log::{Mutant, ReadError};
use crate::mutants::is_active;
use crate::segment::markers::Ended;

impl<E: Env> Round<'_, E> {
    /// The aborted transactions of the `dirty` part, which it may shorten. They take `bytes_max`, or what one
    /// segment needs. The producers that the log remembers come on top.
    pub(super) async fn aborts(
        &self,
        dirty: &mut Survey,
        bytes_max: usize,
    ) -> Result<Aborts, ReadError> {
        let (mut aborts, mut rest) = (Aborts::since(dirty.from), None);
        if self.log.state.borrow().producers.transactions_since().is_none() {
            return Ok(aborts);
        }
        let Survey { from, to, .. } = *dirty;
        let ends = || self.extents.iter().map(|it| it.end).filter(|end| from < *end && *end <= to);
        let first_end = ends().next().unwrap_or(to);
        let note = |ended: &Ended| {
            if aborts.bytes() > bytes_max && ended.at >= first_end {
                rest = Some(ended.at);
            } else if ended.at >= from || self.log.state.borrow().producers.knows(ended.producer) {
                aborts.note(ended);
            }
            rest.is_none()
        };
        self.log.each_end(Offset::ZERO, note).await?;
        let Some(rest) = rest else { return Ok(aborts) };
        dirty.to = ends().rfind(|end| *end <= rest).unwrap_or(first_end);
        let mut open = self.undecided(&aborts, *dirty).await?;
        let note = |ended: &Ended| {
            if open.remove(&ended.producer) && !is_active(Mutant::ForgetLateAborts) {
                aborts.note(ended);
            }
            !open.is_empty()
        };
        self.log.each_end(rest, note).await?;
        Ok(aborts)
    }

    /// The producers with records in the dirty part whose marker `aborts` lacks.
    async fn undecided(
        &self,
        aborts: &Aborts,
        dirty: Survey,
    ) -> Result<BTreeSet<ProducerId>, ReadError> {
        let mut open = BTreeSet::new();
        let all = self.segments.iter().zip(&self.extents);
        for (segment, _) in all.filter(|(_, it)| it.end > dirty.from && it.base < dirty.to) {
            let mut walk = self
                .log
                .enter(segment, dirty.from.max(segment.base), Access::shared(64 << 10))
                .await?;
            while let Some(found) = self.log.step(&mut walk).await? {
                let (batch, kind) = (found.batch(), found.batch().attributes());
                if let Some(producer) = batch.producer()
                    && kind.is_transactional()
                    && !kind.is_control()
                    && aborts.last_marker(producer.id) < Some(batch.base_offset())
                {
                    open.insert(producer.id);
                }
                self.log.env.maybe_yield().await;
            }
        }
        Ok(open)
    }
}
