//! The quorum's types, and openraft's types instantiated with them.

use std::fmt;
use std::rc::Rc;

use engine::ids::{BrokerId, TopicId};
use engine::time::Timestamp;
use openraft::impls::leader_id_std;

use super::runtime::Runtime;

openraft::declare_raft_types!(
    /// The type parameters for openraft.
    pub Types:
        D = Decided,
        R = (),
        NodeId = BrokerId,
        Node = Voter,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, BrokerId>,
        AsyncRuntime = Runtime,
);

/// The payload of one log entry: records decided together, all or none. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Decided {
    /// When, by the wall clock of the controller that decided.
    pub wall: Timestamp,
    /// The records, as bytes that the quorum does not look into.
    pub records: Rc<[Vec<u8>]>,
}

impl Decided {
    /// How much the records are, in bytes.
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Vec::len).sum()
    }
}

impl fmt::Debug for Decided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records", self.records.len())
    }
}

impl fmt::Display for Decided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Identity of one voter's directory: drawn at random when the directory is begun, so that a node
/// that lost its disk is not taken for the one that voted before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Directory(pub [u8; 16]);

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // As Kafka writes every such identity.
        fmt::Display::fmt(&TopicId::from_bytes(self.0), f)
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A voter's properties besides its id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    /// Its directory; `None` until it has been heard of for the first time.
    pub directory: Option<Directory>,
    /// Its address for the other controllers, in a form that only `net` reads.
    pub endpoint: String,
}

pub(super) type CommittedLeader = openraft::type_config::alias::CommittedLeaderIdOf<Types>;
pub(super) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(super) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(super) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(super) type Payload = openraft::type_config::alias::PayloadOf<Types>;
pub(super) type Membership = openraft::Membership<BrokerId, Voter>;
pub(super) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// The log id of an entry that was appended in `term`.
pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeader::new(term), index }
}

/// Bits of a term that count elections. Those above them are the number of the quorum: it is drawn
/// when the quorum begins, so that no vote and no entry of one quorum passes for another's. It is 0
/// where a release began the quorum that did not number them.
const COUNT_BITS: u32 = 32;
/// Largest number of a quorum.
pub(super) const NUMBER_MAX: u32 = i32::MAX as u32;
/// The author of a quorum's first entry, which is written before any election.
pub(super) const FOUNDER: BrokerId = BrokerId(-1);

/// The number of the quorum that a term belongs to.
pub(super) fn number_of(term: u64) -> u32 {
    (term >> COUNT_BITS) as u32
}

/// A number for a new quorum, drawn from those above `before`.
pub(super) fn number_above(before: u32, random: u64) -> u32 {
    let left = u64::from(NUMBER_MAX.saturating_sub(before) / 2).max(1);
    before.saturating_add(1 + (random % left) as u32)
}

/// The term of the first entry of a quorum, before any election.
pub(super) fn first_term(number: u32) -> u64 {
    u64::from(number) << COUNT_BITS
}

/// How many elections a quorum has seen up to a term. Operators see this as the term.
pub(crate) fn count_of(term: u64) -> u64 {
    term & ((1 << COUNT_BITS) - 1)
}

/// The term in which an entry was appended.
pub(super) fn term_of(id: &LogId) -> u64 {
    id.leader_id.term
}
