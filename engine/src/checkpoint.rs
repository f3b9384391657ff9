//! The small durable state of a log: its start, the recovery point, and the leader epochs and
//! producers at that point. It is written alternately to two files, each with a sequence number and
//! a checksum, so that a torn write leaves the older one. It is read with full validation (rkyv's
//! bytecheck). A checkpoint only speeds up recovery; the segments are the truth. The exceptions are
//! the [`Facts`], which no segment holds. Records that DeleteRecords removed must stay removed, so
//! its response waits until both files or a marker have the new log start, and damage to one file brings
//! nothing back. The facts come first in the file, in the same form in every version, with their
//! own checksum. A version that does not understand the rest scans the segments, and still knows
//! where the log starts.

use std::io;
use std::path::Path;

use crate::crc::{crc32c, crc32c_append};
use crate::env::{Env, File, Open, Unsynced};
use crate::ids::TopicPartition;
use crate::producers::{ProducerSnapshot, ProducersSnapshot, WINDOW_BATCHES, WrittenSnapshot};

mod bare;
mod facts;

pub use facts::Facts;

/// "RBck": the first word of a slot.
const MAGIC: u32 = 0x6b63_4252;
/// Version of the data after the facts. 2 added `cut`, 3 `holes_below` and `cleaned`, 4 the facts,
/// 5 transactions; 6 dropped the fields for segments that bypassed the page cache.
const VERSION: u32 = 6;
/// The last version without facts.
const BARE_VERSION: u32 = 3;
const HEAD_BYTES: usize = 16;
/// The two files.
pub(crate) const SLOTS: [&str; 2] = ["checkpoint.a", "checkpoint.b"];

/// Largest checkpoint that is read, in bytes: bounds memory against a damaged length. It has room
/// for [`PRODUCERS_MAX`] producers.
pub const CHECKPOINT_BYTES_MAX: u64 = 1 << 30;
/// Most producers that a log may be configured to remember.
pub const PRODUCERS_MAX: usize = 4_000_000;

/// The state that a log needs when it is opened.
#[derive(Debug, Clone, PartialEq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Checkpoint {
    /// Rises with each checkpoint. If both slots are intact, the larger number wins.
    pub sequence: u64,
    /// Which partition this is: topic id and partition index.
    pub topic: [u8; 16],
    /// Partition index.
    pub partition: i32,
    /// First readable offset.
    pub log_start: u64,
    /// Base offset of the segment where recovery begins to scan.
    pub segment: u64,
    /// Position in it.
    pub position: u64,
    /// Offset of the batch at that position, present or future.
    pub offset: u64,
    /// Largest timestamp of that segment's first batch, for rolling by time.
    pub first_timestamp: Option<i64>,
    /// Leader epochs as (epoch, start offset).
    pub epochs: Vec<(i32, u64)>,
    /// The log was about to be truncated at `offset`. The truncation may be visible but not
    /// durable, so recovery syncs the state that it finds.
    pub cut: bool,
    /// Below this offset batches may leave out offsets: compaction removed them.
    pub holes_below: u64,
    /// Below this offset each key has one record, and a tombstone is the only record of its key.
    pub cleaned: u64,
    /// Producers at `offset`.
    pub producers: ProducersSnapshot,
    /// Records below this offset were committed; 0 if that is not known. It follows the body, where older
    /// releases do not look, with a checksum that continues the body's.
    #[rkyv(with = rkyv::with::Skip)]
    pub committed: u64,
}

impl Checkpoint {
    /// About the most bytes of a slot with so many producers and leader epochs.
    pub(crate) fn bytes_for(producers: usize, epochs: usize) -> u64 {
        let producer = size_of::<rkyv::Archived<ProducerSnapshot>>()
            + WINDOW_BATCHES * size_of::<rkyv::Archived<WrittenSnapshot>>();
        (1_024 + producers * producer + epochs * 32) as u64
    }

    /// The bytes of a slot.
    pub fn encode(&self) -> Vec<u8> {
        let body = rkyv::to_bytes::<rkyv::rancor::Error>(self).expect("plain values serialize");
        let facts = Facts::of(self).encode();
        let mut bytes = Vec::with_capacity(HEAD_BYTES + facts.len() + body.len());
        bytes.extend_from_slice(&MAGIC.to_le_bytes());
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        let (crc, committed) = (crc32c(&body), self.committed.to_le_bytes());
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.extend_from_slice(&facts);
        bytes.extend_from_slice(&body);
        if self.committed > 0 {
            bytes.extend_from_slice(&committed);
            bytes.extend_from_slice(&crc32c_append(crc, &committed).to_le_bytes());
        }
        bytes
    }

    /// Reads a slot; `None` if it is torn, foreign or of another version.
    pub fn decode(bytes: &[u8]) -> Option<Checkpoint> {
        let (_, behind) = Facts::read(bytes.get(HEAD_BYTES..)?)?;
        let body = body(bytes, VERSION, behind)?;
        // rkyv wants its bytes aligned.
        let mut aligned = rkyv::util::AlignedVec::<16>::with_capacity(body.len());
        aligned.extend_from_slice(body);
        let checkpoint = rkyv::from_bytes::<Checkpoint, rkyv::rancor::Error>(&aligned).ok()?;
        let committed = behind[body.len()..].split_first_chunk().filter(|(committed, crc)| {
            crc.starts_with(&crc32c_append(crc32c(body), *committed).to_le_bytes())
        });
        let committed = committed.map_or(0, |(committed, _)| u64::from_le_bytes(*committed));
        Some(Checkpoint { committed, ..checkpoint })
    }

    /// Writes it to the slot that its sequence number says. Durable when this returns its length.
    pub async fn write<E: Env>(&self, env: &E, dir: &Path) -> io::Result<u64> {
        self.write_with(env, dir, async |it| it.sync(env).await).await
    }

    /// The same, where the caller knows a cheaper way to `sync`.
    pub(crate) async fn write_with<E: Env>(
        &self,
        env: &E,
        dir: &Path,
        sync: impl AsyncFn(Unsynced<'_, E::File>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let bytes = self.encode();
        let path = dir.join(SLOTS[(self.sequence % 2) as usize]);
        let file = match env.open_file(&path, Open::Write).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = env.open_file(&path, Open::Create).await?;
                if let Err(error) = sync(Unsynced::Dir(dir)).await {
                    // The next checkpoint must not assume that the name is durable.
                    env.remove(&path).await?;
                    return Err(error);
                }
                file
            }
            file => file?,
        };
        let len = bytes.len() as u64;
        file.write_at(bytes, 0).await?;
        // A failed sync is final, even for lack of space: the page cache may have dropped the write.
        sync(Unsynced::File(&file)).await.map_err(io::Error::other)?;
        Ok(len)
    }

    /// The newest whole checkpoint in a directory, durable now. An error if a slot belongs to
    /// another partition than `identity`.
    pub async fn read<E: Env>(env: &E, dir: &Path, identity: TopicPartition) -> io::Result<Slots> {
        Checkpoint::read_with(env, dir, identity, true, async |it| it.sync(env).await).await
    }

    /// The same. Unless it `evicts`, it trusts the page cache.
    pub(crate) async fn read_with<E: Env>(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        evicts: bool,
        sync: impl AsyncFn(Unsynced<'_, E::File>) -> io::Result<()>,
    ) -> io::Result<Slots> {
        let mut slots = Slots::default();
        for slot in SLOTS {
            let Some(found) = read_slot(env, &dir.join(slot), identity, evicts).await? else {
                continue;
            };
            if found.facts.is_some() {
                // A process that was killed may have left it written and not flushed.
                sync(Unsynced::File(&found.file)).await?;
            }
            let later = |newest: &Facts| {
                found.facts.as_ref().is_some_and(|found| found.sequence > newest.sequence)
            };
            if slots.facts.as_ref().is_none_or(later) {
                slots.facts = found.facts.or(slots.facts);
            }
            slots.suspect |= found.whole.is_none();
            let newer = |newest: &Checkpoint| {
                found.whole.as_ref().is_some_and(|found| found.sequence > newest.sequence)
            };
            if slots.newest.as_ref().is_none_or(newer) {
                slots.newest = found.whole.or(slots.newest);
            }
        }
        Ok(slots)
    }

    /// The furthest intact checkpoint that covers nothing after `offset`.
    pub async fn read_up_to<E: Env>(
        env: &E,
        dir: &Path,
        identity: TopicPartition,
        offset: u64,
    ) -> io::Result<Option<Checkpoint>> {
        let mut best: Option<Checkpoint> = None;
        for slot in SLOTS {
            let found = read_slot(env, &dir.join(slot), identity, false).await?;
            let found = found.and_then(|found| found.whole).filter(|c| c.offset <= offset);
            best = match (best, found) {
                (Some(best), Some(found)) if found.offset < best.offset => Some(best),
                (best, found) => found.or(best),
            };
        }
        Ok(best)
    }
}

/// The part of `behind` that the head of a slot of this version describes, if its checksum matches.
fn body<'b>(slot: &[u8], version: u32, behind: &'b [u8]) -> Option<&'b [u8]> {
    let word = |at: usize| {
        let bytes = slot.get(at..at + 4)?;
        Some(u32::from_le_bytes(bytes.try_into().ok()?))
    };
    if word(0)? != MAGIC || word(4)? != version {
        return None;
    }
    let body = behind.get(..word(8)? as usize)?;
    (crc32c(body) == word(12)?).then_some(body)
}

/// A slot that has a file.
struct Slot<F> {
    file: F,
    facts: Option<Facts>,
    whole: Option<Checkpoint>,
}

async fn read_slot<E: Env>(
    env: &E,
    path: &Path,
    identity: TopicPartition,
    evicts: bool,
) -> io::Result<Option<Slot<E::File>>> {
    let file = match env.open_file(path, Open::Read).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if evicts {
        file.evict().await;
    }
    let len = file.size().await?.min(CHECKPOINT_BYTES_MAX);
    let bytes = file.read_at(0, len as usize).await?;
    let whole = Checkpoint::decode(&bytes);
    // A slot of this version that does not decode is torn: its checkpoint never took effect.
    let torn = whole.is_none() && bytes.get(4..8) == Some(&VERSION.to_le_bytes());
    let facts = Facts::decode(&bytes).filter(|_| !torn);
    if facts.as_ref().is_some_and(|facts| !facts.is_of(identity)) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} belongs to another partition", path.display()),
        ));
    }
    Ok(Some(Slot { file, facts, whole }))
}

/// The content of a log's two checkpoint files.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Slots {
    /// The checkpoint that counts.
    pub newest: Option<Checkpoint>,
    /// The newest facts. They apply if no checkpoint is intact.
    pub facts: Option<Facts>,
    /// A slot holds no whole checkpoint: perhaps its name is not durable either.
    pub suspect: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;
    use crate::producers::{ProducerLimits, Producers};

    #[test]
    fn a_damaged_slot_is_refused_whole() {
        let limits = ProducerLimits { producers_max: 1, expiration_ms: 1 };
        let checkpoint = Checkpoint {
            sequence: 7,
            topic: [3; 16],
            partition: 2,
            log_start: 10,
            segment: 5,
            position: 4097,
            offset: 55,
            first_timestamp: Some(-1),
            cut: true,
            holes_below: 40,
            cleaned: 30,
            epochs: vec![(0, 0), (3, 40)],
            producers: Producers::new(limits, Offset::new(55)).snapshot(),
            committed: 0,
        };
        let bytes = checkpoint.encode();
        // The watermark follows what older releases wrote and read. Its damage costs nothing else.
        let known = Checkpoint { committed: 50, ..checkpoint.clone() };
        let mut longer = known.encode();
        assert!(longer.starts_with(&bytes) && Checkpoint::decode(&longer) == Some(known));
        longer[bytes.len()] ^= 1;
        assert_eq!(Checkpoint::decode(&longer), Checkpoint::decode(&bytes));
        assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Checkpoint::decode(&damaged), None, "flipped bit in byte {at}");
            assert_eq!(Checkpoint::decode(&bytes[..at]), None, "cut at {at}");
        }
    }

    /// A slot as the last version without facts wrote it.
    const BARE: &str = "5242636b03000000b0000000f0cb7e69000000000000000000000000000000000300000000000000\
        28000000000000000700000000000000030303030303030303030303030303030200000000000000\
        0a000000000000000500000000000000011000000000000037000000000000000100000000000000\
        ffffffffffffffff90ffffff02000000010000000000000000100000000000000100000000000000\
        28000000000000001e00000000000000370000000000000078ffffff00000000";

    #[test]
    fn every_version_knows_where_the_log_starts() {
        let at = |at: usize| u8::from_str_radix(&BARE[at..at + 2], 16).unwrap();
        let old: Vec<u8> = (0..BARE.len()).step_by(2).map(at).collect();
        assert_eq!(Checkpoint::decode(&old), None);
        let facts = Facts::decode(&old).unwrap();
        let expected = Facts {
            sequence: 7,
            topic: [3; 16],
            partition: 2,
            cut: true,
            log_start: 10,
            holes_below: 40,
            cleaned: 30,
            epochs: vec![(0, 0), (3, 40)],
        };
        assert_eq!(facts, expected);
        // A later one may have anything behind the facts.
        let mut new = old[..4].to_vec();
        new.extend_from_slice(&u32::MAX.to_le_bytes());
        new.extend_from_slice(&[9; 8]);
        new.extend_from_slice(&facts.encode());
        assert_eq!((Checkpoint::decode(&new), Facts::decode(&new)), (None, Some(facts)));
        for at in HEAD_BYTES..new.len() {
            let mut damaged = new.clone();
            damaged[at] ^= 1;
            assert_eq!(Facts::decode(&damaged), None, "flipped bit in byte {at}");
        }
    }
}

#[test]
fn the_checkpoint_of_a_full_table_can_be_read() {
    let epochs = crate::epochs::EPOCHS_MAX;
    assert!(Checkpoint::bytes_for(PRODUCERS_MAX, epochs) <= CHECKPOINT_BYTES_MAX);
}
