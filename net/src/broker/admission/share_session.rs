//! Share sessions (KIP-932): the partitions that a member of a share group fetches from this broker, and the order
//! of its requests. A session ends with the connection that opened it.
//!
//! All shards use one table: its limit is the broker's, and a connection may move to another shard. The table has many
//! parts with a lock each, so that two shards seldom want the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::ids::TopicPartition;
use engine::mutants::is_active;
use wire::ErrorCode;

/// The parts of a table for each shard that uses it.
const PARTS_PER_SHARD: usize = 4;

/// One bug of sessions. A test switches it on with [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShareMutant {
    /// A session's partitions rotate with its epoch, which acknowledgements advance too.
    RotatesByEpoch,
}

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberKey {
    /// The group.
    pub group: Arc<str>,
    /// The member's id.
    pub member: Arc<str>,
}

/// One session.
#[derive(Debug)]
pub struct ShareSession {
    /// The client's end of its connection.
    peer: SocketAddr,
    next_epoch: i32,
    /// Rises with each fetch that may acquire records. The epoch also rises with acknowledgements.
    rotation: usize,
    /// The partitions to fetch.
    pub partitions: BTreeSet<TopicPartition>,
}

impl ShareSession {
    /// The index of the partition that a fetch asks first. Each one gets its turn.
    pub(crate) fn rotate(&mut self) -> usize {
        if is_active(ShareMutant::RotatesByEpoch) {
            self.rotation = self.next_epoch as usize;
        }
        let first = self.rotation % self.partitions.len().max(1);
        self.rotation = first + 1;
        first
    }
}

/// The sessions of a broker, in parts by member.
#[derive(Debug)]
pub struct SessionTable {
    parts: Vec<Mutex<ShareSessions>>,
    count: Arc<AtomicUsize>,
}

impl SessionTable {
    /// An empty table for so many shards.
    pub fn new(shards: usize) -> SessionTable {
        let count = Arc::<AtomicUsize>::default();
        let part =
            |_| Mutex::new(ShareSessions { count: count.clone(), ..ShareSessions::default() });
        SessionTable { parts: (0..shards * PARTS_PER_SHARD).map(part).collect(), count }
    }

    /// The part for a member's session.
    pub fn of(&self, key: &MemberKey) -> MutexGuard<'_, ShareSessions> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&key.member) as usize;
        self.parts[hash % self.parts.len()].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the sessions of a closed connection, and returns their members.
    pub fn on_disconnect(&self, peer: SocketAddr) -> Vec<MemberKey> {
        let parts = self.parts.iter().take_while(|_| self.count.load(Ordering::Relaxed) > 0);
        let parts = parts.map(|part| part.lock().unwrap_or_else(PoisonError::into_inner));
        parts.flat_map(|mut part| part.on_disconnect(peer)).collect()
    }
}

/// Some sessions of a broker.
#[derive(Debug, Default)]
pub struct ShareSessions {
    /// The sessions of all parts of its table.
    count: Arc<AtomicUsize>,
    by_member: BTreeMap<MemberKey, ShareSession>,
    by_peer: BTreeMap<SocketAddr, BTreeSet<MemberKey>>,
    /// The number of sessions so far. A member that often opens a new one must not always begin with one partition.
    opened: usize,
}

impl ShareSessions {
    /// How many there are.
    pub fn count(&self) -> usize {
        self.by_member.len()
    }

    /// Opens an empty session in place of the member's last one, unless other members have `max`.
    pub fn open(
        &mut self,
        key: &MemberKey,
        peer: SocketAddr,
        max: usize,
    ) -> Result<&mut ShareSession, ErrorCode> {
        self.close(key);
        let one_more = |count| (count < max).then_some(count + 1);
        let counted = self.count.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        counted.map_err(|_| ErrorCode::ShareSessionLimitReached)?;
        self.by_peer.entry(peer).or_default().insert(key.clone());
        let session = ShareSession {
            peer,
            next_epoch: 1,
            rotation: self.opened,
            partitions: BTreeSet::new(),
        };
        self.opened = self.opened.wrapping_add(1);
        Ok(self.by_member.entry(key.clone()).or_insert(session))
    }

    /// The member's session.
    pub fn find(&mut self, key: &MemberKey) -> Result<&mut ShareSession, ErrorCode> {
        self.by_member.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)
    }

    /// The member's session, if a request with this epoch is its next one.
    pub fn advance(&mut self, key: &MemberKey, epoch: i32) -> Result<&mut ShareSession, ErrorCode> {
        let session = self.find(key)?;
        if session.next_epoch != epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    /// Ends the member's session, if it has one.
    pub fn close(&mut self, key: &MemberKey) {
        let Some(ShareSession { peer, .. }) = self.by_member.remove(key) else { return };
        self.count.fetch_sub(1, Ordering::Relaxed);
        let keys = self.by_peer.get_mut(&peer).expect("each session is in both maps");
        keys.remove(key);
        if keys.is_empty() {
            self.by_peer.remove(&peer);
        }
    }

    /// Ends the sessions of a closed connection, and returns their members.
    pub fn on_disconnect(&mut self, peer: SocketAddr) -> BTreeSet<MemberKey> {
        let keys = self.by_peer.remove(&peer).unwrap_or_default();
        keys.iter().for_each(|key| _ = self.by_member.remove(key));
        self.count.fetch_sub(keys.len(), Ordering::Relaxed);
        keys
    }
}

#[test]
fn a_session_keeps_its_order_and_ends_with_the_connection_that_opened_it() {
    let key = |member: &str| MemberKey { group: "g".into(), member: member.into() };
    let (a, b) = (key("a"), key("b"));
    let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let mut all = ShareSessions::default();
    assert_eq!(all.advance(&a, 1).err(), Some(ErrorCode::ShareSessionNotFound));
    all.open(&a, old, 1).unwrap();
    assert_eq!(all.open(&b, old, 1).err(), Some(ErrorCode::ShareSessionLimitReached));
    assert_eq!(all.advance(&a, 2).err(), Some(ErrorCode::InvalidShareSessionEpoch));
    assert!(all.advance(&a, 1).is_ok() && all.advance(&a, 2).is_ok());
    all.open(&a, new, 1).unwrap();
    assert!(all.on_disconnect(old).is_empty());
    assert_eq!((all.on_disconnect(new), all.count()), (BTreeSet::from([a]), 0));
}

#[test]
fn the_limit_is_that_of_all_parts() {
    let (table, peer) = (SessionTable::new(4), SocketAddr::from(([127, 0, 0, 1], 1)));
    let open = |number: u32| {
        let key = MemberKey { group: "g".into(), member: number.to_string().into() };
        table.of(&key).open(&key, peer, 10).is_ok()
    };
    assert_eq!((0..20).filter(|it| open(*it)).count(), 10);
    assert_eq!(table.on_disconnect(peer).len(), 10);
    assert!(open(19));
}
