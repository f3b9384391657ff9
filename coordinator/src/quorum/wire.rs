//! The messages between controllers, as bytes: versioned, checksummed, checked when read.
//!
//! Each message names its sender and recipient, with their directories, and their cluster. So the
//! first message exposes a node that lost its disk, was given another node's id, or was wired into
//! another cluster. That node gets the reason.
//!
//! Requests, responses and refusals may get new variants at the end, none longer than the longest
//! so far. A release that does not know a variant reports that it cannot read it.

use engine::ids::BrokerId;
use rkyv::{Archive, Deserialize, Serialize};

use super::layout::{EntryV1, LogIdV1, SealError, SnapshotMetaV1, VoteV1, seal, unseal};
use super::types::{Directory, LogId, Vote, term_of};

const ASK_MAGIC: &[u8; 4] = b"RBqa";
const REPLY_MAGIC: &[u8; 4] = b"RBqr";
const VERSION: u32 = 1;
/// Follows the response to an append if the sender's volume is nearly full. Older releases ignore it.
pub(super) const SHORT_OF_SPACE: u8 = 1;
/// The same if its disk is slow to write.
pub(super) const LAGGING: u8 = 2;

/// A request.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) struct AskV1 {
    pub cluster: Option<String>,
    pub from: i32,
    pub from_directory: [u8; 16],
    pub to: i32,
    /// The recipient's directory, if known.
    pub to_directory: Option<[u8; 16]>,
    pub body: AskBodyV1,
}

/// The body of a request.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) enum AskBodyV1 {
    PreVote(VoteAskV1),
    Vote(VoteAskV1),
    Append {
        vote: VoteV1,
        previous: Option<LogIdV1>,
        entries: Vec<EntryV1>,
        committed: Option<LogIdV1>,
    },
    /// A piece of a snapshot; the last one lets it be installed.
    Snapshot {
        vote: VoteV1,
        meta: SnapshotMetaV1,
        total: u64,
        at: u64,
        piece: Vec<u8>,
    },
    Transfer {
        leader: VoteV1,
        to: i32,
        last: Option<LogIdV1>,
    },
    /// The first message from a node's run to each peer (see [`super::greeting`]).
    Greeting {
        /// The number of this run.
        run: u64,
        /// The words that identify the run. The last is this run's. Earlier ones belong to runs
        /// with the same number that may never have reached a peer.
        words: Vec<u64>,
        /// Where the node listens, if its settings say it.
        endpoint: String,
    },
    /// Asks which run listens at an address (see [`super::twins`]).
    Identify,
}

/// A request for a vote.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) struct VoteAskV1 {
    pub vote: VoteV1,
    pub last: Option<LogIdV1>,
    pub transfer: bool,
}

/// A response.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) struct ReplyV1 {
    pub from: i32,
    pub directory: [u8; 16],
    pub body: ReplyBodyV1,
}

/// The body of a response.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) enum ReplyBodyV1 {
    Voted {
        vote: VoteV1,
        granted: bool,
        last: Option<LogIdV1>,
    },
    Appended,
    AppendedUpTo(Option<LogIdV1>),
    Conflict,
    HigherVote(VoteV1),
    /// The next piece begins here.
    Taken {
        next: u64,
    },
    Installed {
        vote: VoteV1,
    },
    Transferred,
    VoteChanged {
        expected: VoteV1,
        actual: VoteV1,
    },
    NotFlushed {
        expected: Option<LogIdV1>,
        actual: Option<LogIdV1>,
    },
    Refused(RefusalV1),
    /// To a greeting.
    Welcome {
        /// Whether this node has entries.
        has_log: bool,
        /// The number of the quorum that it voted in, or whose entries it has; 0 without one.
        number: u32,
        /// The voters that its settings name.
        named: Vec<i32>,
    },
    /// To `Identify`.
    Identity {
        /// The word of this run; `None` until it has greeted a peer.
        word: Option<u64>,
    },
}

impl ReplyBodyV1 {
    /// The vote that a response reports.
    fn vote(&self) -> Option<&VoteV1> {
        match self {
            ReplyBodyV1::Voted { vote, .. }
            | ReplyBodyV1::HigherVote(vote)
            | ReplyBodyV1::Installed { vote }
            | ReplyBodyV1::VoteChanged { actual: vote, .. } => Some(vote),
            _ => None,
        }
    }

    /// The number of the quorum that a response refers to; 0 if none.
    pub(super) fn number(&self) -> u32 {
        self.vote().map_or(0, VoteV1::number)
    }
}

impl AskBodyV1 {
    /// The number of the quorum that a request comes from; `None` if it grants nothing.
    pub(super) fn number(&self) -> Option<u32> {
        let vote = match self {
            AskBodyV1::PreVote(ask) | AskBodyV1::Vote(ask) => &ask.vote,
            AskBodyV1::Append { vote, .. } | AskBodyV1::Snapshot { vote, .. } => vote,
            AskBodyV1::Transfer { leader, .. } => leader,
            AskBodyV1::Greeting { .. } | AskBodyV1::Identify => return None,
        };
        Some(vote.number())
    }

    /// Whether the sender's log supersedes one that ends with `last`: it was elected in that term
    /// or a later one, or it is a candidate with a newer log.
    pub(super) fn is_ahead_of(&self, last: Option<LogId>) -> bool {
        match self {
            AskBodyV1::PreVote(ask) | AskBodyV1::Vote(ask) => ask.last.map(LogId::from) > last,
            AskBodyV1::Append { vote, .. }
            | AskBodyV1::Snapshot { vote, .. }
            | AskBodyV1::Transfer { leader: vote, .. } => {
                last.is_none_or(|last| Vote::from(*vote).leader_id.term >= term_of(&last))
            }
            AskBodyV1::Greeting { .. } | AskBodyV1::Identify => false,
        }
    }
}

/// Why a message was refused.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(super) enum RefusalV1 {
    OtherCluster(String),
    OtherNode(i32),
    OtherDirectory([u8; 16]),
    Stranger([u8; 16]),
    NoSpace,
    Ended(String),
    Unreadable(String),
    OtherQuorum,
    OldCopy,
    Unmet,
    Twin(String),
}

/// Why a controller refuses another controller's messages.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// It belongs to another cluster.
    #[error("it belongs to cluster {0}")]
    OtherCluster(String),
    /// Another node listens at that address.
    #[error("node {0} listens there")]
    OtherNode(BrokerId),
    /// The node that listens there has lost its directory, or is another one with the same id.
    #[error("its directory is {0} now: the one that voted is gone, or two nodes share an id")]
    OtherDirectory(Directory),
    /// The peer knows the sender's id with another directory.
    #[error("it knows this node's id with directory {0}: that one is gone, or two share an id")]
    Stranger(Directory),
    /// Its device is full.
    #[error("its device is full")]
    NoSpace,
    /// Its quorum has ended.
    #[error("it has ended: {0}")]
    Ended(String),
    /// It cannot read the message.
    #[error("it cannot read this node's messages: {0}")]
    Unreadable(String),
    /// It has the log of another quorum.
    #[error("it has the log of another quorum, which it would lose")]
    OtherQuorum,
    /// The peer has met a later run of the sender's directory.
    #[error(
        "the directory is a copy of an older state: another controller has met a later run of it, or \
         has rebuilt the quorum without it. If a later directory exists, start this node with it. Otherwise, if a majority \
         of the other voters runs, move this directory aside, start again, and let the node in with \
         `ringbolt quorum add HOST:PORT --remove ID`"
    )]
    OldCopy,
    /// The peer has just started, and waits for the sender's response to its greeting.
    #[error("it waits for the answer to its greeting")]
    Unmet,
    /// The peer has found another process with the sender's directory at the member's address.
    #[error(
        "it knows another controller with this directory, which runs at {0}. One of the two is a \
         copy: controller.quorum.voters must name no address of the other cluster"
    )]
    Twin(String),
}

impl From<RefusalV1> for Refusal {
    fn from(refusal: RefusalV1) -> Refusal {
        match refusal {
            RefusalV1::OtherCluster(name) => Refusal::OtherCluster(name),
            RefusalV1::OtherNode(id) => Refusal::OtherNode(BrokerId(id)),
            RefusalV1::OtherDirectory(id) => Refusal::OtherDirectory(Directory(id)),
            RefusalV1::Stranger(id) => Refusal::Stranger(Directory(id)),
            RefusalV1::NoSpace => Refusal::NoSpace,
            RefusalV1::Ended(why) => Refusal::Ended(why),
            RefusalV1::Unreadable(why) => Refusal::Unreadable(why),
            RefusalV1::OtherQuorum => Refusal::OtherQuorum,
            RefusalV1::OldCopy => Refusal::OldCopy,
            RefusalV1::Unmet => Refusal::Unmet,
            RefusalV1::Twin(address) => Refusal::Twin(address),
        }
    }
}

impl AskV1 {
    pub(super) fn encode(&self) -> Vec<u8> {
        seal(ASK_MAGIC, VERSION, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<AskV1, SealError> {
        unseal(ASK_MAGIC, VERSION, bytes)
    }
}

impl ReplyV1 {
    pub(super) fn encode(&self) -> Vec<u8> {
        seal(REPLY_MAGIC, VERSION, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<ReplyV1, SealError> {
        unseal(REPLY_MAGIC, VERSION, bytes)
    }
}
