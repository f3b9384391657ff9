//! Puts the batches of live frames into their segments, where those lack them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use futures_lite::future::try_zip;

use super::super::frame::{Entry, HEAD_BYTES, entries};
use super::scan::Found;
use super::{Replayed, Terms};
use crate::checkpoint::Checkpoint;
use crate::env::{Env, File, Open, Slice, is_unreadable, retry_on_emfile};
use crate::ids::{Offset, TopicPartition};
use crate::mutants::{StoreMutant, is_active};
use crate::segment::{CREATED_FILE, log_path, parse_log_name};

/// Consecutive pieces take one read and one write, up to about so many bytes.
const RUN_BYTES: usize = 4 << 20;

/// Batches of one segment.
struct Piece<'a> {
    pos: u64,
    bytes: &'a [u8],
}

impl Piece<'_> {
    fn end(&self) -> u64 {
        self.pos + self.bytes.len() as u64
    }
}

/// Each segment is opened once for each window of frames.
pub(super) async fn run<E: Env>(
    env: &E,
    data: &Path,
    found: &Found<E>,
    terms: Terms,
) -> io::Result<Replayed> {
    let (mut replayed, mut frames) = (Replayed::default(), found.frames.values().peekable());
    while frames.peek().is_some() {
        let (mut window, mut bytes) = (Vec::new(), 0);
        while let Some(frame) = frames.next_if(|_| bytes <= terms.window_bytes) {
            let read = match frame.file.read_at(frame.pos, frame.head.size()).await {
                // The page cache has tried a bad block beside it.
                Err(error) if is_unreadable(&error) => {
                    frame.file.read_uncached(frame.pos, frame.head.size()).await?
                }
                read => read?,
            };
            bytes += read.len();
            window.push((frame.head.number, read));
            env.maybe_yield().await;
        }
        let mut segments: BTreeMap<(&str, Offset), Vec<Piece<'_>>> = BTreeMap::new();
        for (number, frame) in &window {
            for (at, (name, entry)) in entries(&frame[HEAD_BYTES.min(frame.len())..]).enumerate() {
                if let Entry::Put { segment, pos, end, bytes } = entry
                    && !found.is_forgotten(name, (*number, at), end)
                {
                    replayed.bytes += bytes.len() as u64;
                    segments.entry((name, segment)).or_default().push(Piece { pos, bytes });
                }
            }
        }
        let (segments, lacked) = (RefCell::new(segments), Cell::new(0));
        let worker = async || {
            loop {
                let Some(((name, base), pieces)) = segments.borrow_mut().pop_first() else {
                    return Ok::<(), io::Error>(());
                };
                let dir = data.join(name);
                match restore(env, data, &log_path(&dir, base), &pieces).await? {
                    Some(bytes) => lacked.update(|sum| sum + bytes),
                    None if terms.awaits_lost_segments => {
                        Box::pin(refuse_lost(env, &dir, base)).await?
                    }
                    None => {}
                }
            }
        };
        // Each step waits for a thread or for the device.
        let pair = || Box::pin(try_zip(worker(), worker()));
        try_zip(try_zip(pair(), pair()), try_zip(pair(), pair())).await?;
        replayed.lacked_bytes += lacked.get();
    }
    Ok(replayed)
}

/// Fails if a named log has durably had this missing segment as its newest one. No crash and no deletion explains that.
async fn refuse_lost<E: Env>(env: &E, dir: &Path, base: Offset) -> io::Result<()> {
    let files = match env.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        files => files?,
    };
    if !files.iter().any(|file| file.name == CREATED_FILE) {
        return Ok(());
    }
    let is_lost = match Checkpoint::read(env, dir, TopicPartition::NAMED).await?.newest {
        Some(checkpoint) => checkpoint.segment == base.value() && !checkpoint.cut,
        None => files.iter().all(|file| parse_log_name(&file.name).is_none()),
    };
    let why = format!(
        "{} is missing, and the journal has records for it. Put it back, or remove the directory of that log",
        log_path(dir, base).display()
    );
    if is_lost { Err(io::Error::new(io::ErrorKind::InvalidData, why)) } else { Ok(()) }
}

/// Writes the pieces that a segment lacks, and returns their length; `None` if there is no such segment.
async fn restore<E: Env>(
    env: &E,
    data: &Path,
    path: &Path,
    mut pieces: &[Piece<'_>],
) -> io::Result<Option<u64>> {
    let file = match retry_on_emfile(env, || env.open_file(path, Open::Write)).await {
        // The segment was deleted, or its name was not durable and its batches were never
        // reported as synced.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    // It would cache the zeros of reserved space.
    file.disable_read_ahead();
    if !is_active(StoreMutant::TrustPageCache) {
        file.evict().await;
    }
    let mut lacked_bytes = 0;
    while let [first, ..] = pieces {
        // An entry may repeat the last bytes of the previous one.
        let follows = |two: &[Piece<'_>]| {
            (two[0].pos..=two[0].end()).contains(&two[1].pos)
                && (two[0].end()..first.pos + RUN_BYTES as u64).contains(&two[1].end())
        };
        let run;
        (run, pieces) = pieces.split_at(1 + pieces.windows(2).take_while(|it| follows(it)).count());
        let start = |piece: &Piece<'_>| (piece.pos - first.pos) as usize;
        let len = (run[run.len() - 1].end() - first.pos) as usize;
        let found = match file.read_at(first.pos, len).await {
            Err(error) if is_unreadable(&error) => Vec::new().into(),
            found => found?,
        };
        let is_lacked = |piece: &&Piece<'_>| {
            !found.get(start(piece)..).is_some_and(|rest| rest.starts_with(piece.bytes))
        };
        let mut lacked = run.iter().filter(is_lacked).peekable();
        if let Some(from) = lacked.peek().map(|it| start(it)) {
            if lacked_bytes == 0 {
                file.await_stale_writes().await;
            }
            lacked_bytes += lacked.map(|it| it.bytes.len() as u64).sum::<u64>();
            let mut bytes = Vec::with_capacity(len);
            run.iter().for_each(|it| bytes.extend_from_slice(&it.bytes[bytes.len() - start(it)..]));
            file.write_at(Slice::from(bytes).part(from..len), first.pos + from as u64).await?;
        }
        env.maybe_yield().await;
    }
    if !env.is_volume_sync_reliable(data) {
        file.sync().await.map_err(io::Error::other)?;
    }
    Ok(Some(lacked_bytes))
}
