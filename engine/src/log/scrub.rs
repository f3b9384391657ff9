//! Reads a log from its device and checks each batch, so that damage is found while other replicas still have the records.

use std::rc::Rc;

use super::walk::BatchIterator;
use super::{Log, ReadError};
use crate::env::Env;
use crate::ids::Offset;
use crate::segment::Segment;
use crate::segment::offset_gaps::{KnownGaps, OffsetGaps};

/// One step reads about so many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// One pass over a log. The caller sets its pace.
pub struct Scrub<E: Env> {
    log: Log<E>,
    /// The segment that holds this offset is being read, or is next.
    position: Offset,
    /// The log's end when the pass began.
    end: Offset,
    walk: Option<BatchIterator<E>>,
    /// The gaps of that segment so far, if it is read from its start.
    gaps: Option<OffsetGaps>,
}

impl<E: Env> Log<E> {
    /// A pass from the segment that holds `from` to the log's present end.
    pub fn scrub(&self, from: Offset) -> Scrub<E> {
        Scrub { log: self.clone(), position: from, end: self.end(), walk: None, gaps: None }
    }
}

impl<E: Env> Scrub<E> {
    /// The offset at which another pass would resume this one.
    pub fn position(&self) -> Offset {
        self.position
    }

    /// Checks some more batches, and returns their bytes; `None` at the end. After an error it stays at the same batch:
    /// call [`Log::repair`] and try again, or [`Scrub::skip`].
    pub async fn step(&mut self) -> Result<Option<u64>, ReadError> {
        let log = self.log.clone();
        if self.walk.is_none() {
            self.position = self.position.max(log.start());
            if self.position >= self.end.min(log.end()) || !log.is_open() {
                return Ok(None);
            }
            let Some(segment) = log.0.segment_after(None, self.position) else { return Ok(None) };
            match self.enter(&segment).await {
                Err(error) if log.0.has_segment(&segment) => return Err(error),
                entered => self.walk = entered.ok().flatten(),
            }
        }
        // Compaction and truncation have just read the segments that they replace.
        let is_kept =
            |walk: &&mut BatchIterator<E>| log.0.has_segment(&walk.segment) && log.is_open();
        let Some(walk) = self.walk.as_mut().filter(is_kept) else {
            self.skip_segment();
            return Ok(Some(0));
        };
        let begun = walk.pos();
        while walk.pos() - begun < STEP_BYTES {
            let expected = walk.at();
            let Some(found) = log.0.step(walk).await? else {
                let (segment, end) = (walk.segment.clone(), walk.pos());
                self.keep_gaps(&segment, end).await;
                self.skip_segment();
                return Ok(Some(end - begun));
            };
            let base = found.batch().base_offset();
            if let Some(gaps) = self.gaps.as_mut().filter(|_| base != expected) {
                gaps.on_gap(found.pos, base);
            }
            log.0.env.maybe_yield().await;
        }
        Ok(Some(walk.pos() - begun))
    }

    /// Goes on behind damage that stays: at the next sound batch, or else with the next segment.
    pub async fn skip(&mut self) {
        let log = self.log.0.clone();
        self.gaps = None;
        if let Some(walk) = self.walk.as_mut().filter(|it| log.has_segment(&it.segment))
            && log.skip_damage(walk).await.is_ok()
        {
            return;
        }
        self.skip_segment();
    }

    fn skip_segment(&mut self) {
        let next = self.log.0.segment_after(Some(self.position), self.position);
        (self.position, self.walk) = (next.map_or(self.end, |next| next.base), None);
    }

    /// Begins at the log's start, or near it. `None`: the file has nothing.
    async fn enter(
        &mut self,
        segment: &Rc<Segment<E>>,
    ) -> Result<Option<BatchIterator<E>>, ReadError> {
        let (log, start) = (&self.log.0, self.log.start());
        if segment.is_uncreated.get() {
            return Ok(None);
        }
        if start > segment.base {
            log.ensure_index(segment).await?;
        }
        let entry = segment.index.borrow().as_ref().and_then(|it| it.at_or_before(start));
        let (pos, at) = entry.unwrap_or((0, segment.base));
        self.gaps = (pos == 0).then(OffsetGaps::default);
        log.walk_device(segment, pos.into(), at).await.map(Some)
    }

    /// Gives a finished segment the gaps that it did not know, so that later reads can check them.
    async fn keep_gaps(&mut self, segment: &Rc<Segment<E>>, end: u64) {
        let log = &self.log.0;
        let is_unknown = matches!(*segment.gaps.borrow(), KnownGaps::Unknown);
        let is_whole = segment.finished.get() && end == segment.size.get();
        let Some(gaps) = self.gaps.take().filter(|it| is_unknown && is_whole && !it.is_empty())
        else {
            return;
        };
        segment.gaps.replace(KnownGaps::InMemory(gaps));
        if let Some(_pass) = log.gate.enter()
            && log.ensure_index(segment).await.is_ok()
        {
            let _turn = log.checkpoint_turns.take().await;
            if log.ensure_works().is_ok() && log.has_segment(segment) {
                log.save_index(segment, end).await;
            }
        }
    }
}
