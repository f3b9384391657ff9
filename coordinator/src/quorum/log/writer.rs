//! The segments on the device, owned by the one task that writes them.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use engine::env::{BLOCK_ALIGN, Env, ErrorClass, File, Open, retry_on_emfile};
use engine::mutants::{active, is_active};

use super::super::facts::HardState;
use super::super::mutant::Mutant;
use super::super::types::{Entry, LogId};
use super::frame::{self, Context};
use crate::quorum::Room;

/// A segment that has grown beyond this is followed by another, in bytes.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Room is made in steps of this, in bytes.
const ROOM_BYTES: u64 = 256 << 10;

/// One file of entries.
pub(super) struct Segment<E: Env> {
    /// Index of its first entry.
    pub first: u64,
    pub path: PathBuf,
    pub file: E::File,
    /// Bytes that have their room on the device.
    pub len: u64,
    /// Where its entries are.
    pub placed: Vec<Placed>,
}

/// Where an entry stands in its segment.
#[derive(Clone, Copy)]
pub(super) struct Placed {
    /// Position behind it.
    pub end: u64,
    pub crc: u32,
}

impl<E: Env> Segment<E> {
    fn end(&self) -> u64 {
        self.first + self.placed.len() as u64
    }

    /// Position behind its last entry.
    fn position(&self) -> u64 {
        self.placed.last().map_or(0, |placed| placed.end)
    }
}

/// All segments.
pub(super) struct Writer<E: Env> {
    env: E,
    dir: PathBuf,
    facts: HardState<E>,
    /// The last one is appended to.
    segments: VecDeque<Segment<E>>,
    /// Index of the first entry that counts; earlier ones may still stand in the first segment.
    start: u64,
    /// Below this index everything is synced.
    synced: u64,
    failed: Option<(io::ErrorKind, String)>,
}

impl<E: Env> Writer<E> {
    /// A writer without segments, whose first entry will be `start`.
    pub(super) fn empty(env: &E, dir: &Path, facts: &HardState<E>, start: u64) -> Writer<E> {
        Writer {
            env: env.clone(),
            dir: dir.to_owned(),
            facts: facts.clone(),
            segments: VecDeque::new(),
            start,
            synced: start,
            failed: None,
        }
    }

    /// Takes in the next segment that was found.
    pub(super) fn push(&mut self, segment: Segment<E>) {
        self.synced = self.start.max(segment.end());
        self.segments.push_back(segment);
    }

    /// Index of the first entry that counts.
    pub(super) fn first(&self) -> u64 {
        self.start
    }

    /// Index of the next entry.
    pub(super) fn end(&self) -> u64 {
        self.segments.back().map_or(self.start, Segment::end)
    }

    /// Appends entries; they are durable when this returns.
    pub(super) async fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        self.alive()?;
        let result = self.write(entries).await;
        self.note(result)
    }

    async fn write(&mut self, entries: &[Entry]) -> io::Result<()> {
        self.make_room(0).await?;
        let (synced, truncations) = (self.synced, self.facts.truncations());
        let segment = self.segments.back_mut().expect("room was made");
        let from = segment.position();
        let mut chain = segment.placed.last().map_or(0, |placed| placed.crc);
        let mut bytes = Vec::new();
        let mut placed = Vec::with_capacity(entries.len());
        for entry in entries {
            chain = frame::encode(entry, Context { chain, synced, truncations }, &mut bytes);
            placed.push(Placed { end: from + bytes.len() as u64, crc: chain });
        }
        grow(segment, from + bytes.len() as u64).await?;
        match active() {
            Some(Mutant::AcknowledgeEarly) => segment.file.write_at(bytes, from).await?,
            _ => drop(segment.file.write_synced(bytes, from).await?),
        }
        segment.placed.extend(placed);
        self.synced = segment.end();
        Ok(())
    }

    /// Room for so many more bytes; an error leaves everything as it was.
    pub(super) async fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.alive()?;
        match self.make_room(bytes).await {
            // The only error that allows a retry.
            Err(error) if ErrorClass::of(&error) == ErrorClass::Full => Err(error),
            result => self.note(result),
        }
    }

    /// How full the volume is.
    pub(super) fn room(&self) -> Room {
        let space = self.segments.back().and_then(|last| last.file.space().ok());
        match space {
            Some(it) if it.usable_bytes < it.reserved_bytes() / 4 => Room::Short,
            Some(it) if it.usable_bytes < it.reserved_bytes() / 4 * 3 => Room::Low,
            _ => Room::Enough,
        }
    }

    /// A last segment that takes entries, with room for so many bytes.
    async fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if self.segments.back().is_none_or(|last| last.position() >= SEGMENT_BYTES) {
            match self.begin(self.end()).await {
                // The last segment has a margin for what a leader must write, and may grow longer.
                Err(error)
                    if ErrorClass::of(&error) == ErrorClass::Full && !self.segments.is_empty() =>
                {
                    self.env.remove_if_there(&super::path(&self.dir, self.end())).await?;
                    self.sync_names().await?;
                }
                begun => begun?,
            }
        }
        let segment = self.segments.back_mut().expect("one was begun");
        // Frames are a little larger than what they hold.
        let needed = segment.position() + bytes + bytes / 4 + BLOCK_ALIGN as u64;
        grow(segment, needed).await
    }

    /// Begins a segment.
    async fn begin(&mut self, first: u64) -> io::Result<()> {
        let path = super::path(&self.dir, first);
        if self.segments.back().is_some_and(|last| last.first == first) {
            return Ok(());
        }
        self.env.remove_if_there(&path).await?;
        let file =
            retry_on_emfile(&self.env, async || self.env.open_file(&path, Open::Create).await)
                .await?;
        let mut segment: Segment<E> = Segment { first, path, file, len: 0, placed: Vec::new() };
        grow(&mut segment, 1).await?;
        segment.file.sync_first().await?;
        self.sync_names().await?;
        self.segments.push_back(segment);
        Ok(())
    }

    async fn sync_names(&self) -> io::Result<()> {
        retry_on_emfile(&self.env, async || self.env.sync_dir(&self.dir).await).await
    }

    /// Removes all entries from index `end` on.
    pub(super) async fn truncate(&mut self, end: u64) -> io::Result<()> {
        self.alive()?;
        let result = self.cut(end).await;
        self.note(result)
    }

    async fn cut(&mut self, end: u64) -> io::Result<()> {
        if is_active(Mutant::KeepTruncated) {
            return Ok(());
        }
        // Frames after the cut no longer prove anything. That fact must be durable first.
        self.facts.save_truncation().await?;
        while let Some(last) = self.segments.back()
            && last.first >= end
        {
            let last = self.segments.pop_back().expect("it was looked at");
            self.env.remove(&last.path).await?;
            self.sync_names().await?;
        }
        if let Some(last) = self.segments.back_mut() {
            last.placed.truncate((end - last.first) as usize);
            last.len = last.position();
            last.file.resize(last.len).await?;
            last.file.sync_first().await?;
        }
        self.synced = self.synced.min(end);
        Ok(())
    }

    /// Purges all entries up to and including `upto`.
    pub(super) async fn purge(&mut self, upto: &LogId) -> io::Result<()> {
        self.alive()?;
        let result = self.let_go(upto).await;
        self.note(result)
    }

    async fn let_go(&mut self, upto: &LogId) -> io::Result<()> {
        if upto.index < self.start {
            return Ok(());
        }
        self.facts.save_purged(upto).await?;
        self.start = upto.index + 1;
        let mut removed = false;
        while let Some(first) = self.segments.front()
            && first.end() <= self.start
            // The last one goes only when the next entry does not follow it.
            && (self.segments.len() > 1 || first.end() < self.start)
        {
            let first = self.segments.pop_front().expect("it was looked at");
            self.env.remove(&first.path).await?;
            removed = true;
        }
        if removed {
            self.sync_names().await?;
        }
        self.synced = self.synced.max(self.start);
        Ok(())
    }

    /// Whether nothing has failed so far.
    pub(super) fn alive(&self) -> io::Result<()> {
        match &self.failed {
            Some((kind, why)) => Err(io::Error::new(*kind, why.clone())),
            None => Ok(()),
        }
    }

    /// Remembers a failure: what the device holds is not known then.
    fn note(&mut self, result: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &result {
            self.failed = Some((error.kind(), error.to_string()));
        }
        result
    }
}

/// Makes sure that a segment has room up to `len`.
async fn grow<E: Env>(segment: &mut Segment<E>, len: u64) -> io::Result<()> {
    if len > segment.len {
        let room = len.next_multiple_of(ROOM_BYTES);
        segment.file.allocate(segment.len, room - segment.len).await?;
        segment.len = room;
    }
    Ok(())
}
