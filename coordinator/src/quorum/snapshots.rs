//! Snapshots as files: written beside, synced, renamed; read newest first. Layout, in bytes,
//! numbers little endian:
//!
//! ```text
//! 0   8  magic "RBquorum"
//! 8   4  version of the layout
//! 12  4  CRC-32C of everything after it
//! 16  8  length of the head
//! 24  8  length of the body
//! 32  …  the head (rkyv, checked on read): the last entry and the membership as of it
//!     …  the body: what the machine made of every entry up to that one; anything after it is ignored
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use engine::crc::crc32c;
use engine::env::{Env, File, Open, retry_on_emfile};
use engine::mutants::is_active;

use super::layout::{self, SealError, SnapshotMetaV1};
use super::mutant::Mutant;
use super::runtime::Mutex;
use super::types::SnapshotMeta;

/// The prefix of snapshot names. The index of the first entry after the snapshot follows, in 20
/// digits.
const PREFIX: &str = "snapshot.";
/// The name of one that is being written.
const UNFINISHED: &str = "unfinished-snapshot";
/// The name of one that came from the leader, until it is installed.
const RECEIVED: &str = "received-snapshot";
const MAGIC: &[u8; 8] = b"RBquorum";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 32;
/// How many are kept, so that one of them may be lost.
const KEPT: usize = 2;
/// Bytes of one device operation.
const PIECE_BYTES: usize = 1 << 20;
/// Largest file that is read as one, in bytes.
pub(super) const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;

/// The snapshots of one directory. Cloning shares them.
pub(super) struct Snapshots<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Snapshots<E> {
    fn clone(&self) -> Self {
        Snapshots(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    dir: PathBuf,
    /// One write at a time. It has the snapshot that is whole in [`RECEIVED`].
    writing: Mutex<Option<SnapshotMeta>>,
}

/// A snapshot in memory.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub meta: SnapshotMeta,
    pub body: Rc<[u8]>,
}

/// Index of the first entry that a snapshot does not hold.
pub(super) fn end_of(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.as_ref().map_or(0, |last| last.index + 1)
}

impl<E: Env> Snapshots<E> {
    /// The snapshots in `dir`, which must exist.
    pub(super) fn new(env: &E, dir: &Path) -> Snapshots<E> {
        let (env, dir, writing) = (env.clone(), dir.to_owned(), Mutex::new(None));
        Snapshots(Rc::new(Inner { env, dir, writing }))
    }

    /// The newest intact snapshot. Damaged ones are skipped and set aside; the log then shows
    /// whether it holds their entries. Older ones that a crash left behind are removed. A snapshot
    /// from a newer release is an error, and stays.
    pub(super) async fn newest(&self) -> io::Result<Option<Snapshot>> {
        // An observer may ask while the next snapshot is replacing the one that is read here.
        let _writing = self.0.writing.lock().await;
        for end in self.ends().await?.into_iter().rev() {
            let path = self.path(end);
            let bytes = self.read(&path).await?;
            match decode(&bytes) {
                Ok(snapshot) if end_of(&snapshot.meta) == end => {
                    self.prune().await?;
                    return Ok(Some(snapshot));
                }
                Ok(_) => {
                    tracing::error!(path = %path.display(), "a snapshot has the wrong name");
                }
                Err(error @ SealError::Unknown(_)) => {
                    return Err(io::Error::other(format!("{}: {error}", path.display())));
                }
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "a snapshot is damaged");
                }
            }
            let aside = self.0.dir.join(format!("damaged-{PREFIX}{end:020}"));
            self.0.env.rename(&path, &aside).await?;
        }
        Ok(None)
    }

    /// Removes all but the newest.
    async fn prune(&self) -> io::Result<()> {
        let mut ends = self.ends().await?;
        while ends.len() > KEPT {
            self.0.env.remove(&self.path(ends.remove(0))).await?;
        }
        Ok(())
    }

    /// Writes one so that it survives power loss, and removes all but the newest.
    pub(super) async fn save(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let mut received = self.0.writing.lock().await;
        let (env, dir) = (&self.0.env, &self.0.dir);
        let path = self.path(end_of(meta));
        if is_active(Mutant::SnapshotInPlace) {
            return self.write(&path, &encode(meta, body), false).await;
        }
        let whole = match received.take_if(|it| it == meta) {
            Some(_) => dir.join(RECEIVED),
            None => self.write_beside(UNFINISHED, &encode(meta, body)).await?,
        };
        env.rename(&whole, &path).await?;
        retry_on_emfile(env, async || env.sync_dir(dir).await).await?;
        self.prune().await
    }

    /// Fails with [`io::ErrorKind::StorageFull`] if the device has no room for so many bytes now.
    pub(super) async fn check_room(&self, bytes: u64) -> io::Result<()> {
        match self.0.env.space(&self.0.dir).await {
            Ok(space) if space.usable_bytes < bytes => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }

    /// Writes the leader's snapshot ahead, so that [`Snapshots::save`] needs no room for it.
    pub(super) async fn receive(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let mut received = self.0.writing.lock().await;
        if received.as_ref() != Some(meta) {
            *received = None;
            self.write_beside(RECEIVED, &encode(meta, body)).await?;
            *received = Some(meta.clone());
        }
        Ok(())
    }

    /// Removes the files of snapshots that were not finished or not installed.
    pub(super) async fn discard(&self) -> io::Result<()> {
        let mut received = self.0.writing.lock().await;
        *received = None;
        self.0.env.remove_if_there(&self.0.dir.join(UNFINISHED)).await?;
        self.0.env.remove_if_there(&self.0.dir.join(RECEIVED)).await
    }

    /// Writes and syncs a temporary file. A part of it would only take the last of a full device.
    async fn write_beside(&self, name: &str, bytes: &[u8]) -> io::Result<PathBuf> {
        let path = self.0.dir.join(name);
        let written = self.write(&path, bytes, true).await;
        if written.is_err() {
            let _ = self.0.env.remove_if_there(&path).await;
        }
        written.map(|()| path)
    }

    /// Waits until none is being written.
    pub(super) async fn settle(&self) {
        drop(self.0.writing.lock().await);
    }

    /// The index below which the log is not needed any more: as long as there is one snapshot
    /// only, the log is its substitute.
    pub(super) async fn covered(&self) -> io::Result<Option<u64>> {
        let ends = self.ends().await?;
        Ok((ends.len() >= KEPT).then(|| ends[ends.len() - KEPT]))
    }

    /// Where the snapshots that are there end, in order.
    async fn ends(&self) -> io::Result<Vec<u64>> {
        let inner = &self.0;
        let entries =
            retry_on_emfile(&inner.env, async || inner.env.list(&inner.dir).await).await?;
        let number = |name: &str| name.strip_prefix(PREFIX)?.parse::<u64>().ok();
        let mut ends: Vec<u64> = entries.iter().filter_map(|e| number(&e.name)).collect();
        ends.sort_unstable();
        Ok(ends)
    }

    fn path(&self, end: u64) -> PathBuf {
        self.0.dir.join(format!("{PREFIX}{end:020}"))
    }

    async fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let env = &self.0.env;
        let file = retry_on_emfile(env, async || env.open_file(path, Open::Read).await).await?;
        let len = file.size().await?;
        if len > SNAPSHOT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < len {
            let piece = file.read_at(bytes.len() as u64, PIECE_BYTES).await?;
            if piece.is_empty() {
                break;
            }
            bytes.extend_from_slice(&piece);
            self.0.env.maybe_yield().await;
        }
        Ok(bytes)
    }

    async fn write(&self, path: &Path, bytes: &[u8], sync: bool) -> io::Result<()> {
        let env = &self.0.env;
        env.remove_if_there(path).await?;
        let file = retry_on_emfile(env, async || env.open_file(path, Open::Create).await).await?;
        for (at, piece) in bytes.chunks(PIECE_BYTES).enumerate() {
            file.write_at(piece.to_vec(), (at * PIECE_BYTES) as u64).await?;
        }
        if sync { file.sync_first().await } else { Ok(()) }
    }
}

fn encode(meta: &SnapshotMeta, body: &[u8]) -> Vec<u8> {
    let head = layout::write(&SnapshotMetaV1::from(meta));
    let mut bytes = Vec::with_capacity(HEADER_BYTES + head.len() + body.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&(head.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&head);
    bytes.extend_from_slice(body);
    let crc = crc32c(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<Snapshot, SealError> {
    let corrupt = |reason: &str| SealError::Corrupt(reason.to_string());
    if bytes.len() < HEADER_BYTES || &bytes[..8] != MAGIC {
        return Err(SealError::Foreign);
    }
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let long = |at: usize| {
        let long = u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        usize::try_from(long).ok()
    };
    if word(8) != VERSION {
        return Err(SealError::Unknown(word(8)));
    }
    let head_end = long(16).and_then(|len| len.checked_add(HEADER_BYTES));
    let end = head_end.and_then(|head| head.checked_add(long(24)?));
    let (Some(head_end), Some(end)) = (head_end, end) else {
        return Err(corrupt("its lengths are invalid"));
    };
    let checked = bytes.get(16..end).ok_or_else(|| corrupt("it is cut short"))?;
    if crc32c(checked) != word(12) {
        return Err(corrupt("its checksum does not match"));
    }
    let meta: SnapshotMetaV1 =
        layout::read(&bytes[HEADER_BYTES..head_end]).map_err(SealError::Corrupt)?;
    let meta = SnapshotMeta::try_from(meta).map_err(SealError::Corrupt)?;
    Ok(Snapshot { meta, body: bytes[head_end..end].into() })
}

#[cfg(test)]
mod tests {
    use engine::env::sim::Sim;

    use super::super::types::log_id;
    use super::*;

    #[test]
    fn a_snapshot_of_a_newer_release_stays_where_it_is() {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        let path = PathBuf::from("/m/snapshot.00000000000000000010");
        let found = node.run(async {
            let dir = Path::new("/m");
            env.create_dir(dir).await.unwrap();
            let snapshots = Snapshots::new(&env, dir);
            let meta = SnapshotMeta { last_log_id: Some(log_id(3, 9)), ..SnapshotMeta::default() };
            let mut bytes = encode(&meta, b"in another way");
            bytes[8] += 1;
            snapshots.write(&path, &bytes, true).await.unwrap();
            snapshots.newest().await.map(|found| found.is_some())
        });
        let refused = found.unwrap().expect_err("unknown is not damaged");
        assert!(refused.to_string().contains("newer release"), "{refused}");
        assert_eq!(
            node.disk().files(),
            [path.to_str().unwrap()],
            "an older release may not move it"
        );
    }

    #[test]
    fn a_damaged_snapshot_is_refused_whole() {
        let meta = SnapshotMeta { last_log_id: Some(log_id(3, 9)), ..SnapshotMeta::default() };
        let bytes = encode(&meta, b"what the machine made of it");
        let read = decode(&bytes).unwrap();
        assert_eq!((&read.meta, &*read.body), (&meta, &b"what the machine made of it"[..]));
        for at in 0..bytes.len() {
            assert!(decode(&bytes[..at]).is_err(), "cut at {at}");
            let mut rotten = bytes.clone();
            rotten[at] ^= 1;
            assert!(decode(&rotten).is_err(), "a flipped bit in byte {at}");
        }
    }
}
