//! Walks a replica's batches, and checks them: checksums, contiguous offsets, rising leader epochs, and
//! both ends against the checkpoint. Unlike recovery it reads everything, and goes on behind damage.
//!
//! A checkpoint may cover batches that only the journal has. So bytes that are *absent* prove damage
//! only after a clean shutdown. Bytes that are *wrong* always do.

use std::fs::File;
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use engine::batch::Batch;
use engine::checkpoint::{CHECKPOINT_BYTES_MAX, Checkpoint, Facts};
use engine::ids::LeaderEpoch;
use serde::Serialize;

use super::directory::{Replica, Segment, Shutdown};
use super::segment::{Fault, Reader};

/// Most offsets that a segment spans, and so the largest step between two of its batches.
const SPAN_MAX: u64 = i32::MAX as u64;

/// The meaning of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Stored records are wrong or gone.
    Damage,
    /// A segment lacks bytes after a crash. The next start replays the journal, and cuts a torn write.
    Incomplete,
}

/// Something that a sound, closed log does not have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// Its meaning.
    pub kind: Kind,
    /// The file or directory.
    pub path: String,
    /// The byte at which it begins.
    pub position: Option<u64>,
    /// The first offset that cannot be read.
    pub from_offset: u64,
    /// The offset after the last one; `None`: unknown.
    pub to_offset: Option<u64>,
    /// The observation.
    pub text: String,
}

/// One step of a scan.
pub(crate) enum Event<'e> {
    /// A sound batch.
    Batch {
        /// Its file.
        segment: &'e Segment,
        /// Its first byte there.
        position: u64,
        /// Its bytes.
        batch: Batch<'e>,
    },
    /// A problem at this place of the log.
    Finding(Finding),
}

/// The offsets that a replica's newest checkpoint states.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bounds {
    /// The log start offset.
    pub start: Option<u64>,
    /// The log reached at least this far.
    pub end: Option<u64>,
    /// The base offset of the active segment.
    active_segment: Option<u64>,
    /// Compaction may have removed batches below this offset.
    holes_below: u64,
    /// A truncation was under way.
    is_cut: bool,
}

impl Bounds {
    /// Reads both checkpoint files. Like recovery, it does without a file that is not whole.
    pub(crate) fn of(replica: &Replica) -> Bounds {
        let read = |name| -> io::Result<Vec<u8>> {
            let mut bytes = Vec::new();
            File::open(replica.dir.join(name))?
                .take(CHECKPOINT_BYTES_MAX)
                .read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let slots = Vec::from_iter(["checkpoint.a", "checkpoint.b"].into_iter().flat_map(read));
        let whole = slots.iter().filter_map(|it| Checkpoint::decode(it));
        let facts = slots.iter().filter_map(|it| Facts::decode(it));
        match (whole.max_by_key(|it| it.sequence), facts.max_by_key(|it| it.sequence)) {
            (Some(it), _) => Bounds {
                start: Some(it.log_start),
                end: Some(it.offset.max(it.log_start)),
                active_segment: Some(it.segment),
                holes_below: it.holes_below,
                is_cut: it.cut,
            },
            (None, Some(it)) => Bounds {
                start: Some(it.log_start),
                holes_below: it.holes_below,
                is_cut: it.cut,
                ..Bounds::default()
            },
            // Compaction writes a checkpoint first, but a segment may have been copied or cut off without it.
            (None, None)
                if slots.is_empty()
                    && !replica.is_excerpt
                    && replica.dir.extension().is_none_or(|it| it != "cut") =>
            {
                Bounds::default()
            }
            (None, None) => Bounds { holes_below: u64::MAX, ..Bounds::default() },
        }
    }
}

/// Passes each batch and finding to `visit`, in the log's order, until it breaks.
/// Segments that end at or below `from_offset` are not read.
pub(crate) fn scan(
    replica: &Replica,
    shutdown: Shutdown,
    from_offset: u64,
    visit: &mut dyn FnMut(Event<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let bounds = Bounds::of(replica);
    let absent = if shutdown == Shutdown::Clean { Kind::Damage } else { Kind::Incomplete };
    let mut scan =
        Scan { bounds, absent, next_offset: bounds.start.unwrap_or(0), previous: None, visit };
    let Some(first) = replica.segments.first() else {
        // A log that is being created, or truncated to nothing, has no segment for a moment.
        let may_be_empty = replica.dir.exists() && (bounds.is_cut || bounds.start.is_none());
        let kind = if may_be_empty { absent } else { Kind::Damage };
        return scan.missing(kind, &replica.dir, bounds.end, "all segments are missing");
    };
    if replica.is_excerpt {
        return scan.segment(first, None);
    }
    if first.base > scan.next_offset.max(from_offset) && bounds.start.is_some() {
        let kind = if bounds.start == bounds.end { absent } else { Kind::Damage };
        scan.missing(kind, &replica.dir, Some(first.base), "the oldest segments are missing")?;
    }
    let from_offset = from_offset.max(scan.next_offset);
    for (index, segment) in replica.segments.iter().enumerate() {
        let end = replica.segments.get(index + 1).map(|next| next.base);
        if end.is_none_or(|end| end > from_offset) {
            scan.segment(segment, end.or(bounds.end))?;
        }
        if end.is_some_and(|end| end > from_offset && end < scan.next_offset) {
            let text = "the segment overlaps the next one";
            scan.missing(Kind::Damage, &segment.path, Some(scan.next_offset), text)?;
        }
    }
    ControlFlow::Continue(())
}

struct Scan<'s> {
    bounds: Bounds,
    /// The meaning of bytes that never reached a segment.
    absent: Kind,
    next_offset: u64,
    /// The base offset and the leader epoch of the last batch.
    previous: Option<(u64, LeaderEpoch)>,
    visit: &'s mut dyn FnMut(Event<'_>) -> ControlFlow<()>,
}

impl Scan<'_> {
    fn finding(&self, kind: Kind, path: &Path, to_offset: Option<u64>, text: &str) -> Finding {
        Finding {
            kind,
            path: path.display().to_string(),
            position: None,
            from_offset: self.next_offset,
            to_offset: to_offset.filter(|to| *to > self.next_offset),
            text: text.into(),
        }
    }

    fn missing(&mut self, kind: Kind, path: &Path, to: Option<u64>, text: &str) -> ControlFlow<()> {
        let finding = self.finding(kind, path, to, text);
        (self.visit)(Event::Finding(finding))
    }

    /// Reads a segment that should reach at least the offset `end`.
    fn segment(&mut self, segment: &Segment, end: Option<u64>) -> ControlFlow<()> {
        self.next_offset = segment.base;
        self.batches(segment, end).unwrap_or_else(|error| {
            self.missing(Kind::Damage, &segment.path, end, &format!("reading failed: {error}"))
        })
    }

    fn batches(&mut self, segment: &Segment, end: Option<u64>) -> io::Result<ControlFlow<()>> {
        let mut reader = Reader::open(&segment.path)?;
        let mut position = 0;
        while position < reader.len {
            let expected = self.next_offset;
            let hole_max = if expected < self.bounds.holes_below { SPAN_MAX } else { 0 };
            let fault = match reader.batch(position, expected..=expected + hole_max)? {
                Ok(batch) => {
                    if (self.visit)(Event::Batch { segment, position, batch }).is_break()
                        || self.check_epoch(segment, position, batch).is_break()
                    {
                        return Ok(ControlFlow::Break(()));
                    }
                    self.next_offset = batch.next_offset().value();
                    position += batch.size() as u64;
                    continue;
                }
                Err(fault) => fault,
            };
            if reader.is_unwritten(position)? {
                break;
            }
            let resumed = reader.resync(position, expected..=expected + SPAN_MAX)?;
            let (kind, text) = match fault {
                Fault::Short if resumed.is_some() => {
                    (Kind::Damage, "a batch has a wrong length".into())
                }
                Fault::Short | Fault::Zeros => (self.absent, fault.to_string()),
                _ => (Kind::Damage, fault.to_string()),
            };
            let to_offset = resumed.map(|(_, base)| base).or(end);
            let finding = self.finding(kind, &segment.path, to_offset, &text);
            let flow =
                (self.visit)(Event::Finding(Finding { position: Some(position), ..finding }));
            let Some(resumed) = resumed.filter(|_| flow.is_continue()) else { return Ok(flow) };
            (position, self.next_offset) = resumed;
        }
        Ok(self.check_end(segment, end))
    }

    /// No checksum covers a leader epoch. Where it falls, this batch or the one before it is wrong.
    fn check_epoch(
        &mut self,
        segment: &Segment,
        position: u64,
        batch: Batch<'_>,
    ) -> ControlFlow<()> {
        let epoch = batch.leader_epoch();
        let previous = self.previous.replace((batch.base_offset().value(), epoch));
        let Some((from_offset, before)) = previous.filter(|(_, before)| *before > epoch) else {
            return ControlFlow::Continue(());
        };
        let text = format!("the leader epoch falls from {before} to {epoch}");
        let end = batch.next_offset().value();
        let finding = self.finding(Kind::Damage, &segment.path, Some(end), &text);
        (self.visit)(Event::Finding(Finding { position: Some(position), from_offset, ..finding }))
    }

    /// Compaction keeps a segment's last batch, so holes explain no gap between segments.
    fn check_end(&mut self, segment: &Segment, end: Option<u64>) -> ControlFlow<()> {
        if end.is_none_or(|end| end <= self.next_offset.max(self.bounds.start.unwrap_or(0))) {
            return ControlFlow::Continue(());
        }
        // A replay creates no files, so it cannot bring back a segment that is known to have existed.
        let next = segment.path.with_file_name(format!("{:020}.log", self.next_offset));
        let existed = self.bounds.active_segment == Some(self.next_offset)
            || next.with_extension("index").exists();
        match existed && !next.exists() {
            true => self.missing(Kind::Damage, &next, end, "the segment is missing"),
            false => {
                self.missing(self.absent, &segment.path, end, "batches are missing after its end")
            }
        }
    }
}
