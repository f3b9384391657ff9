//! Finds the live frames of a journal.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use super::super::frame::{Entry, HEAD_BYTES, Head, Header, Kind, OldHeader, entries};
use crate::env::{BLOCK_ALIGN, Env, File, Open, Slice, is_unreadable, retry_on_emfile};
use crate::ids::Offset;
use crate::mutants::{Mutant, active};

/// The parts of a journal of version 1.
const OLD_PARTS: u64 = 3;
/// With more unreadable blocks than this in one part, the device has failed as a whole.
const UNREADABLE_BLOCKS_MAX: usize = 256;

/// The whole live frames of one write-ahead log.
pub(super) struct Found<E: Env> {
    /// By number.
    pub frames: BTreeMap<u64, Stored<E>>,
    /// The blocks that the device cannot read. Each may have held a frame.
    pub unreadable_blocks: usize,
    /// By log: its forget entries.
    forgets: BTreeMap<String, Vec<(Position, Offset)>>,
}

/// The number of an entry's frame, and its index there.
type Position = (u64, usize);

/// A frame in a file.
pub(super) struct Stored<E: Env> {
    pub file: Rc<E::File>,
    pub pos: u64,
    pub head: Head,
}

impl<E: Env> Found<E> {
    fn new() -> Found<E> {
        Found { frames: BTreeMap::new(), unreadable_blocks: 0, forgets: BTreeMap::new() }
    }

    fn add(&mut self, frame: Stored<E>, body: &[u8]) {
        for (at, (name, entry)) in entries(body).enumerate() {
            if let Entry::Forget { below } = entry {
                let of_log = self.forgets.entry(name.to_owned()).or_default();
                of_log.push(((frame.head.number, at), below));
            }
        }
        self.frames.insert(frame.head.number, frame);
    }

    /// Whether a later entry invalidates the batches of a log that stand at `at` and end at `end`.
    pub(super) fn is_forgotten(&self, name: &str, at: Position, end: Offset) -> bool {
        let mut forgets = self.forgets.get(name).into_iter().flatten();
        forgets.any(|(later, below)| *later > at && end <= *below)
    }

    /// How many frames between `first` and the last one were not found.
    pub(super) fn missing_from(&self, first: u64) -> u64 {
        let last = self.frames.last_key_value();
        last.map_or(0, |(last, _)| last + 1 - first - self.frames.len() as u64)
    }
}

/// Scans the parts of one kind, which come with their lengths.
pub(super) async fn parts<E: Env>(
    env: &E,
    header: Header,
    kind: Kind,
    parts: &[(PathBuf, u64)],
) -> io::Result<Found<E>> {
    let (mut found, live_from) = (Found::new(), header.live_from[kind as usize]);
    let head_at = |bytes: &[u8]| Head::peek(bytes).filter(|head| head.session == header.session);
    for (path, len) in parts {
        let file = Rc::new(retry_on_emfile(env, || env.open_file(path, Open::Read)).await?);
        // A synced part is written from its start, so an old first frame means that it is free.
        if let Some(first) = head_at(&salvage::<E>(&file, BLOCK_ALIGN).await?.0)
            && kind == Kind::Synced
            && first.number < live_from
            && first.body(&salvage::<E>(&file, first.size().min(*len as usize)).await?.0).is_some()
        {
            continue;
        }
        let ((all, unreadable_blocks), mut pos) = (salvage::<E>(&file, *len as usize).await?, 0);
        found.unreadable_blocks += unreadable_blocks;
        while let Some(rest) = all.get(pos..).filter(|rest| !rest.is_empty()) {
            let live = head_at(rest).filter(|head| head.number >= live_from);
            let whole = live.and_then(|head| match active() {
                Some(Mutant::ReplayTorn) => Some((head, rest.get(HEAD_BYTES..head.size())?)),
                _ => Some((head, head.body(rest)?)),
            });
            let Some((head, body)) = whole else {
                // Valid frames may follow a damaged one.
                pos += BLOCK_ALIGN;
                continue;
            };
            found.add(Stored { file: file.clone(), pos: pos as u64, head }, body);
            pos += head.size().next_multiple_of(BLOCK_ALIGN);
            env.maybe_yield().await;
        }
    }
    Ok(found)
}

/// Reads the first `len` bytes of a part, with zeros for the blocks that the device cannot read, and counts those.
async fn salvage<E: Env>(file: &E::File, len: usize) -> io::Result<(Slice, usize)> {
    match file.read_at(0, len).await {
        Err(error) if is_unreadable(&error) => {}
        read => return Ok((read?, 0)),
    }
    let (mut bytes, mut unreadable_blocks) = (vec![0; len], 0);
    for (block, pos) in bytes.chunks_mut(BLOCK_ALIGN).zip((0..).step_by(BLOCK_ALIGN)) {
        // The page cache may read several blocks as one.
        match file.read_uncached(pos, block.len()).await {
            Ok(read) => block[..read.len()].copy_from_slice(&read),
            Err(error) if is_unreadable(&error) && unreadable_blocks < UNREADABLE_BLOCKS_MAX => {
                unreadable_blocks += 1;
            }
            Err(error) => return Err(error),
        }
    }
    Ok((bytes.into(), unreadable_blocks))
}

impl OldHeader {
    /// Whether it describes a file of this length.
    pub(super) fn fits(&self, len: u64) -> bool {
        let parts = self.part_bytes.checked_mul(OLD_PARTS);
        let fits = parts.and_then(|parts| parts.checked_add(BLOCK_ALIGN as u64)) == Some(len);
        fits && self.part_bytes.is_multiple_of(BLOCK_ALIGN as u64)
    }
}

/// Scans a journal of version 1. Its live frames are the newest unbroken run, from the number that the last one names.
pub(super) async fn version_1<E: Env>(
    file: &Rc<E::File>,
    header: OldHeader,
) -> io::Result<Found<E>> {
    let mut all = BTreeMap::new();
    for part in 0..OLD_PARTS {
        let from = BLOCK_ALIGN as u64 + part * header.part_bytes;
        let bytes = file.read_at(from, header.part_bytes as usize).await?;
        let (mut pos, mut next) = (0, None);
        while let Some(head) = bytes.get(pos..).and_then(Head::peek)
            && head.session == header.session
            && next.is_none_or(|next| next == head.number)
            && head.body(&bytes[pos..]).is_some()
        {
            let frame = Stored { file: file.clone(), pos: from + pos as u64, head };
            all.insert(head.number, (frame, bytes.part(pos + HEAD_BYTES..pos + head.size())));
            pos += head.size().next_multiple_of(BLOCK_ALIGN);
            next = Some(head.number + 1);
        }
    }
    let mut found = Found::new();
    let Some(last) = all.last_key_value().map(|(_, (last, _))| last.head) else { return Ok(found) };
    let live = (last.live_from..=last.number).rev().map_while(|number| all.remove(&number));
    live.for_each(|(frame, body)| found.add(frame, &body));
    Ok(found)
}
