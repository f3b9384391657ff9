//! Restores the bytes that segments lost in a crash.
//!
//! Recovery does not need to know how the process ended. After a kill the segments lack at most
//! the batches of the last moments, and after a power cut all that were not flushed.
//! Either way the volume is flushed once, before any log is opened and before the journals are used
//! again.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::DIR;
use super::frame::{Entry, HEAD_BYTES, Head, Header, NO_SESSION, PARTS, entries};
use crate::env::{BLOCK_ALIGN, Env, File, Open, Slice, patiently};
use crate::ids::Offset;
use crate::log::Mutant;
use crate::mutants::armed;
use crate::segment::log_path;

/// The amount that the journals of a data directory put back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// Bytes of batches that were found in them.
    pub bytes: u64,
    /// Those of them that their segments lacked.
    pub lacked_bytes: u64,
}

/// An intact frame and its position.
struct Found {
    head: Head,
    pos: u64,
}

/// Batches of one log.
struct Piece<'a> {
    segment: Offset,
    pos: u64,
    end: Offset,
    bytes: &'a [u8],
}

/// Durably restores every log in a data directory from its journal, and empties the journals. Call
/// it once for all shards, before any log there is opened.
///
/// [`io::ErrorKind::StorageFull`]: there is no room for what has to be put back.
/// [`io::ErrorKind::InvalidData`]: the header of a journal is damaged, or of another version; nothing was
/// changed. A damaged frame cannot be told from a torn one: it ends the journal. `mutant` is for tests.
pub async fn recover<E: Env>(env: &E, data: &Path, mutant: Option<Mutant>) -> io::Result<Replayed> {
    let dir = data.join(DIR);
    let found = match env.list(&dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Replayed::default()),
        found => found?,
    };
    env.add_volume(data).await?;
    let (mut replayed, mut open) = (Replayed::default(), Vec::new());
    for entry in found.into_iter().filter(|entry| !entry.is_dir) {
        let path = dir.join(&entry.name);
        let file = env.open_file(&path, Open::Write).await?;
        let head = file.read_at(0, BLOCK_ALIGN).await?;
        let header = match Header::decode(&head) {
            Some(header) if header.is_sane(entry.len) => header,
            // The header is written last: the process ended while creating this journal.
            None if head.iter().all(|byte| *byte == 0) => {
                env.remove(&path).await?;
                continue;
            }
            _ => return Err(unreadable(&path)),
        };
        let frames = live_frames::<E>(&file, header, mutant).await?;
        let mut bodies = Vec::with_capacity(frames.len());
        for frame in &frames {
            let read = file.read_at(frame.pos, frame.head.size()).await?;
            bodies.push(read);
            env.turn().await;
        }
        let each = bodies.iter().zip(&frames).filter_map(|(read, frame)| match armed(mutant) {
            Some(Mutant::ReplayTorn) => read.get(HEAD_BYTES..),
            _ => frame.head.body(read),
        });
        let one = replay(env, data, each.flat_map(entries)).await?;
        replayed.bytes += one.bytes;
        replayed.lacked_bytes += one.lacked_bytes;
        open.push((file, header));
    }
    if replayed.bytes > 0 {
        env.sync_volume(data).await?;
    }
    for (file, header) in open {
        // A journal that no shard opens, after their number was lowered, comes here at every start.
        let revives = armed(mutant) == Some(Mutant::ReviveJournal);
        let session = if revives { !header.session } else { NO_SESSION };
        file.write_synced(Header { session, ..header }.encode(), 0).await?;
    }
    Ok(replayed)
}

/// An unreadable journal must not be discarded: after a crash it may hold the only copy of
/// acknowledged records.
fn unreadable(path: &Path) -> io::Error {
    let why = format!(
        "{} is damaged, or was written by a newer release. Remove it only if the broker was stopped in \
         good order: then the logs have everything.",
        path.display()
    );
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl Header {
    fn is_sane(&self, len: u64) -> bool {
        let parts = self.part_bytes.checked_mul(PARTS as u64);
        let fits = parts.and_then(|parts| parts.checked_add(BLOCK_ALIGN as u64)) == Some(len);
        fits && self.part_bytes.is_multiple_of(BLOCK_ALIGN as u64)
    }
}

/// The frames whose batches may not be in the segments yet, in order.
async fn live_frames<E: Env>(
    file: &E::File,
    header: Header,
    mutant: Option<Mutant>,
) -> io::Result<Vec<Found>> {
    let mut parts = Vec::new();
    for part in 0..PARTS as u64 {
        let from = BLOCK_ALIGN as u64 + part * header.part_bytes;
        let frames = frames_of::<E>(file, header, from, mutant).await?;
        parts.extend(frames.first().map(|first| first.head.number).map(|first| (first, frames)));
    }
    parts.sort_by_key(|(first, _)| *first);
    let mut frames: Vec<Found> = Vec::new();
    for (_, part) in parts {
        // A gap means that the earlier frames were partly overwritten.
        if frames.last().is_some_and(|last| last.head.number + 1 != part[0].head.number) {
            frames.clear();
        }
        frames.extend(part);
    }
    let live_from = frames.last().map_or(0, |last| last.head.live_from);
    frames.retain(|frame| frame.head.number >= live_from);
    Ok(frames)
}

/// The whole frames that follow each other from the start of a part.
async fn frames_of<E: Env>(
    file: &E::File,
    header: Header,
    from: u64,
    mutant: Option<Mutant>,
) -> io::Result<Vec<Found>> {
    let mut frames: Vec<Found> = Vec::new();
    let (mut pos, end) = (from, from + header.part_bytes);
    while pos + BLOCK_ALIGN as u64 <= end {
        let first = file.read_at(pos, BLOCK_ALIGN).await?;
        let next = frames.last().map(|last| last.head.number + 1);
        let head = Head::peek(&first).filter(|head| {
            let fits = pos + head.size().next_multiple_of(BLOCK_ALIGN) as u64 <= end;
            fits && head.session == header.session && next.is_none_or(|next| next == head.number)
        });
        let Some(head) = head else { break };
        let whole = match head.size() <= first.len() {
            true => head.body(&first).is_some(),
            false => head.body(&file.read_at(pos, head.size()).await?).is_some(),
        };
        if !whole && armed(mutant) != Some(Mutant::ReplayTorn) {
            break;
        }
        frames.push(Found { head, pos });
        pos += head.size().next_multiple_of(BLOCK_ALIGN) as u64;
    }
    Ok(frames)
}

/// Replays the entries into the logs.
async fn replay<'a, E: Env>(
    env: &E,
    data: &Path,
    entries: impl Iterator<Item = (&'a str, Entry<'a>)>,
) -> io::Result<Replayed> {
    let mut logs: BTreeMap<&str, Vec<Piece<'a>>> = BTreeMap::new();
    for (name, entry) in entries {
        let pieces = logs.entry(name).or_default();
        match entry {
            Entry::Put { segment, pos, end, bytes } => {
                pieces.push(Piece { segment, pos, end, bytes });
            }
            Entry::Forget { below } => pieces.retain(|piece| piece.end > below),
        }
    }
    let mut replayed = Replayed::default();
    for (name, pieces) in logs {
        let dir = data.join(name);
        replayed.bytes += pieces.iter().map(|piece| piece.bytes.len() as u64).sum::<u64>();
        for of_segment in pieces.chunk_by(|a, b| a.segment == b.segment) {
            let path = log_path(&dir, of_segment[0].segment);
            let file = match patiently(env, || env.open_file(&path, Open::Write)).await {
                // The segment was deleted, or its name was not durable and its batches were never
                // reported as synced.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            // Consecutive pieces take one read and one write.
            for run in of_segment.chunk_by(|a, b| a.pos + a.bytes.len() as u64 == b.pos) {
                let bytes = Vec::from_iter(run.iter().map(|piece| piece.bytes)).concat();
                let found = file.read_at(run[0].pos, bytes.len()).await?;
                let start = |piece: &Piece<'_>| (piece.pos - run[0].pos) as usize;
                let is_there = |it: &Piece<'_>| {
                    found.get(start(it)..).is_some_and(|rest| rest.starts_with(it.bytes))
                };
                let lacked = Vec::from_iter(run.iter().filter(|piece| !is_there(piece)));
                if let Some(first) = lacked.first() {
                    replayed.lacked_bytes +=
                        lacked.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
                    let rest = start(first)..bytes.len();
                    file.write_at(Slice::from(bytes).part(rest), first.pos).await?;
                }
                env.turn().await;
            }
            if !env.is_volume_sync_reliable(data) {
                file.sync().await.map_err(io::Error::other)?;
            }
        }
    }
    Ok(replayed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::sim::Sim;
    use crate::journal::frame::{begin_entry, entry_bytes};
    use crate::journal::{Journal, Limits};
    use crate::log::Disk;

    /// The bytes that each of five recoveries finds in a journal with one entry, which nobody opens again.
    fn replays(mutant: Option<Mutant>) -> Vec<u64> {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        node.run(async {
            let data = Path::new("/data");
            let limits = Limits { part_bytes: 1 << 16, ..Limits::default() };
            let journal = Journal::open(&env, data, 3, &Disk::default(), limits).await.unwrap();
            journal.close().await.unwrap();
            let file = env.open(Path::new("/data/journal/3"), Open::Write).unwrap();
            let header = Header::decode(&file.read_at(0, BLOCK_ALIGN).await.unwrap()).unwrap();
            let mut frame = vec![0; BLOCK_ALIGN];
            let put =
                Entry::Put { segment: Offset::ZERO, pos: 0, end: Offset::new(1), bytes: &[0; 3] };
            begin_entry(&mut frame[HEAD_BYTES..], "t/0", &put, 3);
            let len = entry_bytes("t/0", 3) as u32;
            Head { session: header.session, number: 9, live_from: 9, len }.seal(&mut frame);
            file.put(&frame, BLOCK_ALIGN as u64).unwrap();
            let mut found = Vec::new();
            for _ in 0..5 {
                found.push(recover(&env, data, mutant).await.unwrap().bytes);
            }
            found
        })
        .expect("nobody ends the node")
    }

    #[test]
    fn a_journal_without_a_shard_is_replayed_once() {
        assert_eq!(replays(None), [3, 0, 0, 0, 0]);
        assert_eq!(replays(Some(Mutant::ReviveJournal)), [3, 0, 3, 0, 3]);
    }

    #[test]
    fn a_journal_that_is_not_understood_stays_where_it_is() {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        node.run(async {
            let (data, path) = (Path::new("/data"), Path::new("/data/journal/0"));
            let limits = Limits { part_bytes: 1 << 16, ..Limits::default() };
            let journal = Journal::open(&env, data, 0, &Disk::default(), limits).await.unwrap();
            journal.close().await.unwrap();
            assert_eq!(recover(&env, data, None).await.unwrap(), Replayed::default());
            let file = env.open(path, Open::Write).unwrap();
            let mut header = file.read_at(0, BLOCK_ALIGN).await.unwrap().to_vec();
            header[4] += 1;
            file.put(&header, 0).unwrap();
            for _ in 0..2 {
                let refused = recover(&env, data, None).await.unwrap_err();
                assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{refused}");
            }
            // A journal that was being created when the process ended has no header.
            file.put(&[0; BLOCK_ALIGN], 0).unwrap();
            recover(&env, data, None).await.unwrap();
            env.open(path, Open::Read).map(drop).expect_err("it is gone");
        })
        .expect("nobody ends the node");
    }
}
