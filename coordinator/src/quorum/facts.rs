//! The few facts that a voter must never forget: who it is, how it voted, where its log begins.
//!
//! Two files are written in turns; the larger sequence number of those that are whole counts, so
//! that a torn write leaves the one before. Both have their room from the start: a full device
//! cannot keep a node from voting.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use engine::env::{Env, File, Open};
use engine::ids::BrokerId;
use engine::mutants::is_active;
use rkyv::{Archive, Deserialize, Serialize};

use super::layout::{LogIdV1, SealError, VoteV1, seal, unseal};
use super::mutant::Mutant;
use super::runtime::Mutex;
use super::types::{Directory, LogId, Vote};

const MAGIC: &[u8; 4] = b"RBqf";
const VERSION: u32 = 2;
/// The version that the first release wrote.
const FIRST_VERSION: u32 = 1;
/// The two files.
const SLOTS: [&str; 2] = ["facts.a", "facts.b"];
/// Room of each, in bytes: a cluster's name and a handful of peers are far less.
const SLOT_BYTES: u64 = 16 << 10;

/// Most random words of runs that are kept until a peer knows a run with their number.
const WORDS_MAX: usize = 64;

/// Another controller, as of the last contact.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct PeerV2 {
    pub id: i32,
    pub directory: [u8; 16],
    /// The number of its last run, and the word by which that run is known.
    pub run: u64,
    pub word: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct HardStateV2 {
    sequence: u64,
    me: i32,
    directory: [u8; 16],
    cluster: Option<String>,
    vote: Option<VoteV1>,
    committed: Option<LogIdV1>,
    purged: Option<LogIdV1>,
    truncations: u64,
    peers: Vec<PeerV2>,
    /// The number of the last run of this directory that is known elsewhere.
    run: u64,
    /// The words of the runs since.
    words: Vec<u64>,
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct HardStateV1 {
    sequence: u64,
    me: i32,
    directory: [u8; 16],
    cluster: Option<String>,
    vote: Option<VoteV1>,
    committed: Option<LogIdV1>,
    purged: Option<LogIdV1>,
    truncations: u64,
    peers: Vec<(i32, [u8; 16])>,
}

impl From<HardStateV1> for HardStateV2 {
    fn from(old: HardStateV1) -> HardStateV2 {
        let HardStateV1 { sequence, me, directory, cluster, vote, committed, purged, .. } = old;
        let truncations = old.truncations;
        let peer = |(id, directory)| PeerV2 { id, directory, run: 0, word: 0 };
        let peers = old.peers.into_iter().map(peer).collect();
        let (run, words) = (0, Vec::new());
        HardStateV2 {
            sequence,
            me,
            directory,
            cluster,
            vote,
            committed,
            purged,
            truncations,
            peers,
            run,
            words,
        }
    }
}

/// The facts that a directory holds or is about to hold.
pub(super) struct HardState<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for HardState<E> {
    fn clone(&self) -> Self {
        HardState(self.0.clone())
    }
}

struct Inner<E: Env> {
    files: [E::File; 2],
    now: RefCell<HardStateV2>,
    /// One write at a time.
    writing: Mutex<()>,
}

/// Why the facts of a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FactsError {
    /// An IO error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The path in use.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The facts are missing although other files exist, so the node might vote twice.
    #[error("{} holds a log or snapshots, but not how this node voted", path.display())]
    Gone {
        /// The directory.
        path: PathBuf,
    },
    /// Another node wrote here.
    #[error("{} belongs to node {owner}, not to node {me}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// Its owner.
        owner: BrokerId,
        /// The node that tries to open it.
        me: BrokerId,
    },
    /// It belongs to another cluster.
    #[error("{} belongs to cluster {found}, not to cluster {expected}", path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Its cluster.
        found: String,
        /// The expected cluster.
        expected: String,
    },
}

/// The expected owner of the directory.
pub(super) struct Owner<'a> {
    pub me: BrokerId,
    pub cluster: Option<&'a str>,
}

impl<E: Env> HardState<E> {
    /// The facts in `dir`, or new ones: then `created` is true. The directory exists.
    pub(super) async fn open(
        env: &E,
        dir: &Path,
        owner: Owner<'_>,
    ) -> Result<(HardState<E>, bool), FactsError> {
        let io = |error| FactsError::Io { path: dir.to_owned(), error };
        let found = newest(env, dir).await.map_err(io)?;
        let (me, path) = (owner.me, dir.to_owned());
        if let Some((mut now, version)) = found {
            if now.vote.is_none() {
                // The node has had no contact with others yet, so its identity may still be
                // corrected.
                now.me = me.0;
                now.cluster = now.cluster.filter(|_| owner.cluster.is_none());
            }
            if now.me != me.0 {
                return Err(FactsError::OtherNode { path, owner: BrokerId(now.me), me });
            }
            if let (Some(found), Some(expected)) = (&now.cluster, owner.cluster)
                && found != expected
            {
                let (found, expected) = (found.clone(), expected.to_owned());
                return Err(FactsError::OtherCluster { path, found, expected });
            }
            let name = owner.cluster.filter(|_| now.cluster.is_none());
            let facts = HardState::on(env, dir, now).await.map_err(io)?;
            if let Some(name) = name {
                facts.update(|facts| facts.cluster = Some(name.to_owned())).await.map_err(io)?;
            }
            if version == FIRST_VERSION {
                // Write both files: the first release must find no readable file rather than an
                // older vote.
                facts.update(|_| ()).await.map_err(io)?;
                facts.update(|_| ()).await.map_err(io)?;
            }
            return Ok((facts, false));
        }
        let others = env.list(dir).await.map_err(io)?;
        if others.iter().any(|entry| entry.name.starts_with("snapshot.") || entry.name == "log") {
            return Err(FactsError::Gone { path });
        }
        let words = [env.random().to_le_bytes(), env.random().to_le_bytes()];
        let now = HardStateV2 {
            sequence: 0,
            me: me.0,
            directory: words.as_flattened().try_into().expect("sixteen bytes"),
            cluster: owner.cluster.map(str::to_owned),
            vote: None,
            committed: None,
            purged: None,
            truncations: 0,
            peers: Vec::new(),
            run: 0,
            words: Vec::new(),
        };
        let facts = HardState::on(env, dir, now).await.map_err(io)?;
        facts.update(|_| ()).await.map_err(io)?;
        Ok((facts, true))
    }

    /// Opens both files, creating missing ones.
    async fn on(env: &E, dir: &Path, now: HardStateV2) -> io::Result<HardState<E>> {
        let files = [slot(env, &dir.join(SLOTS[0])).await?, slot(env, &dir.join(SLOTS[1])).await?];
        // Also when they were there: their names may not have been durable.
        env.sync_dir(dir).await?;
        let facts = HardState(Rc::new(Inner { files, now: now.into(), writing: Mutex::new(()) }));
        if is_active(Mutant::VoteForgotten) {
            facts.0.now.borrow_mut().vote = None;
        }
        Ok(facts)
    }

    /// Changes facts; they are durable when this returns. An error is final: what the device holds
    /// is not known then.
    async fn update(&self, change: impl FnOnce(&mut HardStateV2)) -> io::Result<()> {
        self.write(change, true).await
    }

    async fn write(
        &self,
        change: impl FnOnce(&mut HardStateV2),
        is_synced: bool,
    ) -> io::Result<()> {
        let inner = &self.0;
        let writing = inner.writing.lock().await;
        let (bytes, sequence) = {
            let mut now = inner.now.borrow_mut();
            change(&mut now);
            now.sequence += 1;
            (seal(MAGIC, VERSION, &*now), now.sequence)
        };
        if bytes.len() as u64 > SLOT_BYTES {
            return Err(io::Error::other("the facts of this voter are too many"));
        }
        let file = &inner.files[(sequence % 2) as usize];
        match is_synced {
            true => drop(file.write_synced(bytes, 0).await?),
            false => file.write_at(bytes, 0).await?,
        }
        drop(writing);
        Ok(())
    }

    /// How this node voted, durable.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.0.now.borrow().vote.map(Vote::from)
    }

    /// Saves this node's vote. The vote may be sent once this returns.
    pub(super) async fn save_vote(&self, vote: &Vote) -> io::Result<()> {
        let vote = VoteV1::from(vote);
        self.write(|facts| facts.vote = Some(vote), !is_active(Mutant::VoteUnsynced)).await
    }

    /// The last entry known to be committed when facts were last saved. More may be committed by
    /// now.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.0.now.borrow().committed.map(LogId::from)
    }

    /// Notes the last committed entry, to be saved with the next fact.
    pub(super) fn note_committed(&self, committed: Option<LogId>) {
        self.0.now.borrow_mut().committed = committed.as_ref().map(LogIdV1::from);
    }

    /// Below and including this, the log holds nothing.
    pub(super) fn purged(&self) -> Option<LogId> {
        self.0.now.borrow().purged.map(LogId::from)
    }

    /// Records that the log drops all entries up to and including this one.
    pub(super) async fn save_purged(&self, purged: &LogId) -> io::Result<()> {
        let purged = LogIdV1::from(purged);
        self.update(|facts| facts.purged = Some(purged)).await
    }

    /// Raises the count of truncations to a number that no client can guess, unless that was done before.
    pub(super) async fn hide_truncations(&self, env: &E) -> io::Result<()> {
        const SECRET_MIN: u64 = 1 << 62;
        if self.truncations() >= SECRET_MIN {
            return Ok(());
        }
        self.update(|facts| facts.truncations = SECRET_MIN + env.random() % SECRET_MIN).await
    }

    /// How often the log was cut before now, counted from a secret number.
    pub(super) fn truncations(&self) -> u64 {
        self.0.now.borrow().truncations
    }

    /// The log is about to be cut.
    pub(super) async fn save_truncation(&self) -> io::Result<()> {
        self.update(|facts| facts.truncations += 1).await
    }

    /// Which directory this is.
    pub(super) fn directory(&self) -> Directory {
        Directory(self.0.now.borrow().directory)
    }

    /// The cluster's name, where it has one.
    pub(super) fn cluster(&self) -> Option<String> {
        self.0.now.borrow().cluster.clone()
    }

    /// The first directory that was met under this id.
    pub(super) fn first_directory(&self, id: BrokerId) -> Option<Directory> {
        let now = self.0.now.borrow();
        now.peers.iter().find(|peer| peer.id == id.0).map(|peer| Directory(peer.directory))
    }

    /// The id and the directory of each peer that was met.
    pub(super) fn peers(&self) -> Vec<(i32, [u8; 16])> {
        self.0.now.borrow().peers.iter().map(|peer| (peer.id, peer.directory)).collect()
    }

    /// A peer, as it was last met.
    pub(super) fn peer(&self, id: BrokerId, directory: Directory) -> Option<PeerV2> {
        let now = self.0.now.borrow();
        now.peers.iter().find(|peer| peer.id == id.0 && peer.directory == directory.0).cloned()
    }

    /// Saves a peer. Beyond `max` peers, first evicts those for which `stays` is false.
    pub(super) async fn save_peer(
        &self,
        peer: PeerV2,
        max: usize,
        stays: impl Fn(&PeerV2) -> bool,
    ) -> io::Result<()> {
        self.update(|facts| {
            let is_same = |known: &PeerV2| known.id == peer.id && known.directory == peer.directory;
            if let Some(at) = facts.peers.iter().position(is_same) {
                facts.peers[at] = peer;
                return;
            }
            while facts.peers.len() >= max {
                let gone = facts.peers.iter().position(|known| !stays(known));
                facts.peers.remove(gone.unwrap_or(0));
            }
            facts.peers.push(peer);
        })
        .await
    }

    /// Begins a run to announce to the peers. Returns its number and the words that may identify
    /// it; the last word is new.
    pub(super) async fn begin_run(&self, word: u64) -> io::Result<(u64, Vec<u64>)> {
        self.update(|facts| {
            if facts.words.len() >= WORDS_MAX {
                facts.words.remove(0);
            }
            facts.words.push(word);
        })
        .await?;
        let now = self.0.now.borrow();
        Ok((now.run + 1, now.words.clone()))
    }

    /// Records that a peer knows run `run`, so the next run gets the next number.
    pub(super) async fn save_run(&self, run: u64) -> io::Result<()> {
        self.update(|facts| (facts.run, facts.words) = (run, Vec::new())).await
    }
}

/// One of the files, ready to be written.
async fn slot<E: Env>(env: &E, path: &Path) -> io::Result<E::File> {
    let file = match env.open_file(path, Open::Write).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            env.open_file(path, Open::Create).await?
        }
        file => file?,
    };
    if file.size().await? < SLOT_BYTES {
        file.allocate(0, SLOT_BYTES).await?;
        file.sync_first().await?;
    }
    Ok(file)
}

/// The newest whole facts, durable now, and the version of their layout.
async fn newest<E: Env>(env: &E, dir: &Path) -> io::Result<Option<(HardStateV2, u32)>> {
    let mut newest: Option<(HardStateV2, u32, E::File)> = None;
    for name in SLOTS {
        let file = match env.open_file(&dir.join(name), Open::Read).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        file.evict().await;
        let bytes = file.read_at(0, SLOT_BYTES as usize).await?;
        let found = match unseal::<HardStateV2>(MAGIC, VERSION, &bytes) {
            Ok(found) => Ok((found, VERSION)),
            Err(SealError::Unknown(FIRST_VERSION)) => {
                let found = unseal::<HardStateV1>(MAGIC, FIRST_VERSION, &bytes);
                found.map(|found| (found.into(), FIRST_VERSION))
            }
            Err(error) => Err(error),
        };
        let (found, version) = match found {
            Ok(found) => found,
            // The other file is older: going by it, this node might vote twice.
            Err(error @ SealError::Unknown(_)) => {
                return Err(io::Error::other(format!("{name}: {error}")));
            }
            Err(_) => continue,
        };
        if newest.as_ref().is_none_or(|(newest, ..)| newest.sequence < found.sequence) {
            newest = Some((found, version, file));
        }
    }
    let Some((facts, version, file)) = newest else { return Ok(None) };
    // A process that was killed may have left it written and not flushed.
    file.sync_first().await?;
    Ok(Some((facts, version)))
}
