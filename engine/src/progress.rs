//! How far the batches of one log have come on their way to the device: [`Progress`]. It is pure. Only events
//! change it, and each asserts this order of the marks:
//!
//! ```text
//!  offsets:     synced ≤ written ≤ end
//!  positions:   flushed ≤ stored ≤ requested ≤ appended
//! ```
//! | the event | the batches are |
//! |---|---|
//! | appended | readable |
//! | bypassed | not in the synced journal, so only a flush makes them durable: they are *unjournaled* |
//! | buffered | in the buffered journal: *written*, they survive the process |
//! | journaled | in the synced journal: *synced*, unless an unjournaled batch is ahead of them |
//! | stored | in their segment's file: written |
//! | flushed | durable in that file: synced |
//! | truncated | gone from an offset on. Earlier marks then say nothing about offsets |

use std::ops::Range;

use crate::ids::Offset;

#[cfg(test)]
mod tests;

/// A place in the stream of a log's writes since it was opened, in bytes. It never falls. A change of a file that
/// writes no batch takes one byte of the stream, so that it can be awaited and flushed like a batch.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position(u64);

impl Position {
    /// Beyond every position of a log.
    pub(crate) const MAX: Position = Position(u64::MAX);

    /// Its number, for a watch.
    pub(crate) fn value(self) -> u64 {
        self.0
    }

    pub(crate) fn plus(self, bytes: u64) -> Position {
        Position(self.0 + bytes)
    }
}

/// The end of a log at one moment. A journal or a flush reports it when the log has come so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub end: Offset,
    pub position: Position,
    /// The base offset of the segment that was active.
    pub segment: Offset,
    truncations: u64,
}

/// The marks of one log. All offsets are exclusive ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    offsets: Offsets,
    appended: Position,
    /// The writer may bring the bytes below this to their files. The others are deferred.
    requested: Position,
    stored: Position,
    flushed: Position,
    /// The newest mark that the synced journal or a flush has reported.
    reported: Position,
    /// The end of the last unjournaled batch.
    bypassed: Position,
    /// A flush was asked for up to here.
    flush_wanted: Position,
    truncations: u64,
    /// The log has ended, and acknowledges nothing more.
    has_ended: bool,
    /// A mutant may break the order. The simulation has to see its harm, and not an assertion.
    is_mutated: bool,
}

/// The marks that a truncation resets.
#[derive(Clone, Debug, Default)]
struct Offsets {
    end: Offset,
    written: Offset,
    synced: Offset,
    /// The buffered journal has taken the batches below this, though it may not have written them.
    buffering: Offset,
    /// Durable in the synced journal, except for the unjournaled batches.
    journaled: Offset,
    flushed: Offset,
    /// All unjournaled batches lie in this range.
    unjournaled: Range<Offset>,
    /// The base offset of the newest segment whose name is durable, and those of its successors.
    named: Offset,
    unnamed: Vec<Offset>,
}

impl Offsets {
    /// Those of a log that is entirely on the device.
    fn durable(end: Offset, active: Offset) -> Offsets {
        Offsets {
            end,
            written: end,
            synced: end,
            buffering: end,
            journaled: end,
            flushed: end,
            unjournaled: end..end,
            named: active,
            unnamed: Vec::new(),
        }
    }
}

impl Progress {
    /// The progress of a log that is entirely on the device, and whose `active` segment has this base offset.
    pub(crate) fn new(end: Offset, active: Offset, is_mutated: bool) -> Progress {
        let offsets = Offsets::durable(end, active);
        let progress = Progress { offsets, is_mutated, ..Progress::default() };
        progress.assert_order();
        progress
    }

    /// Batches of `len` bytes have made the log end at `end`.
    pub(crate) fn on_appended(&mut self, end: Offset, len: u64) {
        assert!(end > self.offsets.end && len > 0, "a batch has an offset and bytes");
        (self.offsets.end, self.appended) = (end, self.appended.plus(len));
        self.assert_order();
    }

    /// The synced journal does not take the batches from `base` to the end.
    pub(crate) fn on_bypassed(&mut self, base: Offset) {
        let from = if self.is_unjournaled() { self.offsets.unjournaled.start } else { base };
        (self.offsets.unjournaled, self.bypassed) = (from..self.offsets.end, self.appended);
        self.assert_order();
    }

    /// A new segment begins at the end.
    pub(crate) fn on_rolled(&mut self) {
        assert!(self.offsets.end > self.mark().segment, "an empty segment gets no successor");
        self.offsets.unnamed.push(self.offsets.end);
    }

    /// A file is to be created or trimmed. That takes one byte of the stream.
    pub(crate) fn on_file_change(&mut self) {
        self.appended = self.appended.plus(1);
    }

    /// The bytes below `to` are no longer deferred.
    pub(crate) fn on_requested(&mut self, to: Position) {
        self.requested = self.requested.max(to);
        self.assert_order();
    }

    /// A task wants everything flushed that has been appended.
    pub(crate) fn on_flush_wanted(&mut self) {
        self.flush_wanted = self.appended;
    }

    /// The buffered journal has taken the batches below `end`.
    pub(crate) fn on_buffering(&mut self, end: Offset) {
        self.offsets.buffering = end;
        self.assert_order();
    }

    /// The buffered journal has written everything up to a mark that did not survive the process before.
    /// Returns whether the mark still counts.
    pub(crate) fn on_buffered(&mut self, mark: Mark) -> bool {
        let counts = self.counts(mark);
        if counts {
            self.offsets.written = self.offsets.written.max(mark.end);
        }
        self.assert_order();
        counts
    }

    /// The synced journal has written its batches up to a mark. Returns whether the mark still counts.
    pub(crate) fn on_journaled(&mut self, mark: Mark) -> bool {
        let counts = self.counts(mark);
        if counts {
            self.offsets.journaled = self.offsets.journaled.max(mark.end);
            self.on_reported(mark);
        }
        self.assert_order();
        counts
    }

    /// The files have `len` more bytes of the stream, and all batches below `end`.
    pub(crate) fn on_stored(&mut self, len: u64, end: Offset) {
        self.stored = self.stored.plus(len);
        self.requested = self.requested.max(self.stored);
        if !self.has_ended {
            self.offsets.written = self.offsets.written.max(end);
        }
        self.assert_order();
    }

    /// Everything up to a mark is durable in the segments, and so are their names. Returns whether the mark's
    /// offsets still count.
    pub(crate) fn on_flushed(&mut self, mark: Mark) -> bool {
        self.flushed = self.flushed.max(mark.position);
        let counts = self.counts(mark);
        if counts {
            let Offsets { flushed, named, unnamed, .. } = &mut self.offsets;
            (*flushed, *named) = (mark.end.max(*flushed), mark.segment.max(*named));
            unnamed.retain(|base| base > named);
            self.on_reported(mark);
        }
        self.assert_order();
        counts
    }

    /// The log now ends at `end`, durably, in the segment with base offset `active`.
    pub(crate) fn on_truncated(&mut self, end: Offset, active: Offset) {
        self.offsets = Offsets::durable(end, active);
        self.truncations += 1;
        self.assert_order();
    }

    /// The log acknowledges nothing more. Its files may still get the batches that it has taken.
    pub(crate) fn on_ended(&mut self) {
        self.has_ended = true;
    }

    fn counts(&self, mark: Mark) -> bool {
        !self.has_ended && mark.truncations == self.truncations
    }

    fn on_reported(&mut self, mark: Mark) {
        self.reported = self.reported.max(mark.position);
        let is_unjournaled = self.is_unjournaled();
        let Offsets { written, synced, journaled, flushed, unjournaled, unnamed, .. } =
            &mut self.offsets;
        let durable = (*flushed).max(if is_unjournaled {
            unjournaled.start.min(*journaled)
        } else {
            *journaled
        });
        // A segment whose name may be lost counts for nothing.
        *synced = (*synced).max(unnamed.first().map_or(durable, |base| durable.min(*base)));
        // A replay of the journal also makes up for a kill.
        *written = (*written).max(*synced);
    }

    #[inline]
    fn assert_order(&self) {
        let Offsets {
            end, written, synced, buffering, journaled, flushed, unjournaled, named, ..
        } = &self.offsets;
        let is_ordered = synced <= written
            && [written, buffering, journaled, flushed, &unjournaled.end, named]
                .iter()
                .all(|it| *it <= end)
            && unjournaled.start <= unjournaled.end
            && self.flushed <= self.stored
            && self.stored <= self.requested
            && [self.requested, self.reported, self.bypassed].iter().all(|it| *it <= self.appended);
        assert!(is_ordered || self.is_mutated, "the marks are out of order: {self:?}");
    }

    /// The offset of the next record.
    pub(crate) fn end(&self) -> Offset {
        self.offsets.end
    }

    /// The records below this survive the process.
    pub(crate) fn written(&self) -> Offset {
        self.offsets.written
    }

    /// The records below this survive a power cut.
    pub(crate) fn synced(&self) -> Offset {
        self.offsets.synced
    }

    /// The first offset that is neither written nor on its way through the buffered journal.
    pub(crate) fn unbuffered_from(&self) -> Offset {
        self.offsets.buffering.max(self.offsets.written)
    }

    pub(crate) fn appended(&self) -> Position {
        self.appended
    }

    pub(crate) fn requested(&self) -> Position {
        self.requested
    }

    pub(crate) fn stored(&self) -> Position {
        self.stored
    }

    pub(crate) fn flushed(&self) -> Position {
        self.flushed
    }

    /// The number of truncations. Data that was read while it changed may be gone.
    pub(crate) fn truncations(&self) -> u64 {
        self.truncations
    }

    /// The present end.
    pub(crate) fn mark(&self) -> Mark {
        self.mark_at(self.offsets.end)
    }

    /// The same for the batches below `end` alone.
    pub(crate) fn mark_at(&self, end: Offset) -> Mark {
        let segment = *self.offsets.unnamed.last().unwrap_or(&self.offsets.named);
        Mark { end, position: self.appended, truncations: self.truncations, segment }
    }

    /// The bytes that the writer must leave in the cache for now.
    pub(crate) fn deferred_bytes(&self) -> u64 {
        self.appended.0 - self.requested.0
    }

    /// The bytes that the writer has been asked for, and that their files lack.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.requested.0 - self.stored.0
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.appended.0 - self.flushed.0
    }

    /// The bytes that neither the synced journal nor a flush has reported.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.appended.0 - self.reported.0
    }

    /// Whether there is a batch that only a flush can make durable.
    pub(crate) fn is_unjournaled(&self) -> bool {
        self.offsets.unjournaled.end > self.offsets.flushed
    }

    /// Whether such a batch is not even in its file.
    pub(crate) fn is_unjournaled_in_cache(&self) -> bool {
        self.bypassed > self.stored
    }

    /// Whether a segment has begun since the last flush, so that its name may be lost.
    pub(crate) fn has_rolled(&self) -> bool {
        !self.offsets.unnamed.is_empty()
    }

    /// Whether a flush was asked for that has not happened.
    pub(crate) fn is_flush_wanted(&self) -> bool {
        self.flush_wanted > self.flushed
    }
}
