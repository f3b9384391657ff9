//! Makes a log with [gaps](super::gaps) valid again, where no replica can supply the records.
//!
//! Each gap becomes a segment with one empty batch at its last offset, as if compaction had removed the rest. So
//! readers pass over it, no offset is given out twice, and the log start, which followers obey, stays.
//!
//! The first checkpoint admits the holes. The second, after the segments, ends the [`Extent`]'s hold on the log.
//! After a crash in between, the next opening finds the remaining gaps.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::gaps::{Audit, Gap, SegmentFile};
use super::{Extent, OpenError};
use crate::batch::{HEADER_BYTES, Header, empty_at};
use crate::checkpoint::Checkpoint;
use crate::config::LogConfig;
use crate::env::{Env, File, Open};
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::log::{Log, Shared};
use crate::producers::Producers;
use crate::segment::{Stage, SwapFile, index_path, log_path, parse_log_name};
use crate::time::Timestamp;

/// Most offsets of one segment.
const SPAN_MAX: u64 = i32::MAX as u64;

/// The terms on which lost records are given up.
#[derive(Clone, Copy, Debug)]
pub struct Salvage {
    /// The log's last known extent.
    pub extent: Option<Extent>,
    /// Whether the newest records may be among them. If not, such a log stays as it is.
    pub may_lose_tail: bool,
}

impl<E: Env> Log<E> {
    /// Gives up the missing records of a log whose opening has failed with [`OpenError::Incomplete`], durably.
    /// Returns their offsets, in order.
    pub async fn salvage(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        shared: &Shared<E>,
        terms: Salvage,
    ) -> Result<Vec<Range<Offset>>, OpenError> {
        let slots = Checkpoint::read(env, dir, identity).await?;
        let audit =
            Audit { env, dir, slots: &slots, extent: terms.extent, long: &shared.scans.long };
        let entries = env.list(dir).await?.into_iter().filter(|entry| !entry.is_dir);
        let segments: Vec<_> = entries
            .filter_map(|it| Some(SegmentFile { base: parse_log_name(&it.name)?, len: it.len }))
            .collect();
        let gaps = audit.gaps(&segments, audit.durable_end()).await?;
        if let Some(tail) = gaps.last().filter(|gap| gap.is_tail && !terms.may_lose_tail) {
            return Err(audit.incomplete(tail.offsets.clone(), true));
        }
        let first = segments.first().map_or(audit.start(), |it| it.base.min(audit.start()));
        let mut checkpoint =
            slots.newest.clone().unwrap_or_else(|| audit.checkpoint_at(first, identity));
        for Gap { offsets, .. } in &gaps {
            checkpoint.holes_below = checkpoint.holes_below.max(offsets.end.value());
            if (offsets.start..=offsets.end).contains(&Offset::new(checkpoint.offset)) {
                checkpoint.segment = checkpoint.offset;
                checkpoint.position = 0;
                checkpoint.first_timestamp = None;
            }
        }
        checkpoint.sequence = audit.sequence() + 1;
        checkpoint.write(env, dir).await?;
        for gap in &gaps {
            audit.fill(gap, &checkpoint).await?;
        }
        // An odd step, which leads to the other slot.
        let lag = terms.extent.map_or(0, |it| it.sequence.saturating_sub(audit.sequence()));
        checkpoint.sequence += 1 + lag.next_multiple_of(2);
        checkpoint.write(env, dir).await?;
        Ok(gaps.into_iter().map(|gap| gap.offsets).collect())
    }
}

impl<E: Env> Audit<'_, E> {
    /// A checkpoint from which the whole log is scanned. Its first segment begins at `first`.
    fn checkpoint_at(&self, first: Offset, identity: TopicPartition) -> Checkpoint {
        Checkpoint {
            sequence: 0,
            topic: *identity.topic.bytes(),
            partition: identity.partition.0,
            log_start: self.start().value(),
            segment: first.value(),
            position: 0,
            offset: first.value(),
            first_timestamp: None,
            epochs: Vec::new(),
            cut: true,
            holes_below: self.holes().below.value(),
            cleaned: 0,
            producers: Producers::new(LogConfig::default().producer_limits(), first).snapshot(),
            committed: 0,
        }
    }

    async fn fill(&self, gap: &Gap, checkpoint: &Checkpoint) -> io::Result<()> {
        if let Some(short) = gap.after {
            self.env.remove_if_there(&index_path(self.dir, short.base)).await?;
            let file = self.env.open_file(&log_path(self.dir, short.base), Open::Write).await?;
            file.resize(short.len).await?;
            file.sync().await?;
        }
        let Range { start: mut base, end } = gap.offsets;
        if gap.is_tail {
            self.create_segment(end..end.plus(1), Vec::new()).await?;
        }
        let timestamp = self.first_timestamp(end).await?;
        while base < end {
            // The checkpoint's offset must begin a segment.
            let stop = Some(Offset::new(checkpoint.offset)).filter(|at| *at > base).unwrap_or(end);
            let next = base.plus(stop.min(end).since(base).min(SPAN_MAX));
            let last = Offset::new(next.value() - 1);
            let known = checkpoint.epochs.iter().rfind(|(_, start)| *start <= last.value());
            let noted = self.extent.filter(|it| it.end == next && gap.is_tail).map(|it| it.epoch);
            let epoch = known.map(|(epoch, _)| LeaderEpoch(*epoch)).max(gap.epoch).max(noted);
            let batch = empty_at(last, epoch.unwrap_or(LeaderEpoch(0)), timestamp);
            self.create_segment(base..next, batch.to_vec()).await?;
            base = next;
        }
        Ok(())
    }

    /// The time of a segment's first batch, or the present. Retention keeps the gap before it for as long.
    async fn first_timestamp(&self, base: Offset) -> io::Result<Timestamp> {
        let file = self.env.open_file(&log_path(self.dir, base), Open::Read).await?;
        let read = file.read_at(0, HEADER_BYTES).await?;
        Ok(Header::peek(&read).map_or(self.env.wall(), Header::max_timestamp))
    }

    /// Creates a segment, whole or not at all. Opening removes the temporary file that a crash leaves.
    async fn create_segment(&self, offsets: Range<Offset>, bytes: Vec<u8>) -> io::Result<()> {
        let temporary = SwapFile { base: offsets.start, end: offsets.end, stage: Stage::Cleaned };
        let temporary = temporary.path(self.dir);
        let file = self.env.open_file(&temporary, Open::Create).await?;
        if !bytes.is_empty() {
            file.write_synced(bytes, 0).await?;
        }
        self.env.rename(&temporary, &log_path(self.dir, offsets.start)).await?;
        self.env.sync_dir(self.dir).await
    }
}
