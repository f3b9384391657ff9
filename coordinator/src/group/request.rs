//! Requests to groups and their responses, independent of the wire format: ids are strings,
//! subscriptions and assignments are bytes. `net` translates them and gives each [`GroupFault`] its
//! number. Nothing here is tied to a shard, so requests and responses may cross lanes.

use std::sync::Arc;
use std::time::Duration;

use engine::ids::LeaderEpoch;
use engine::time::Timestamp;

use super::consumer::heartbeat::HeartbeatReply;
use super::consumer::topics::{Matches, View};
use super::consumer::{self, Fault};
use super::{share, streams};

/// One request to the groups of one partition of the internal topic.
#[derive(Clone, Debug)]
pub enum Request {
    /// JoinGroup.
    Join(Join),
    /// SyncGroup.
    Sync(Sync),
    /// Heartbeat.
    Heartbeat(Heartbeat),
    /// LeaveGroup.
    Leave(Leave),
    /// OffsetCommit.
    CommitOffsets(CommitOffsets),
    /// OffsetFetch, of one or several groups.
    FetchOffsets(Vec<FetchOffsets>),
    /// OffsetDelete.
    DeleteOffsets(DeleteOffsets),
    /// ConsumerGroupHeartbeat.
    ConsumerHeartbeat(Box<ConsumerHeartbeat>),
    /// ConsumerGroupDescribe.
    DescribeConsumers(Vec<String>),
    /// A request about a share group.
    Share(Box<share::Request>),
    /// A request about a streams group.
    Streams(Box<streams::Request>),
    /// DescribeGroups.
    Describe(Vec<String>),
    /// ListGroups.
    List(List),
    /// DeleteGroups.
    Delete(Vec<String>),
    /// The cluster's current topics and group settings. Not from a client: the task that loads the
    /// machine sends it, so that the machine need not wait for a client's request.
    See(View),
    /// Asks which regular expressions are in use, after topics were created. The caller searches
    /// these topics and reports the result with [`Request::Matches`]. Not from a client.
    Patterns(View),
    /// The current matches of the regular expressions. Not from a client.
    Matches(Arc<Matches>),
    /// Deletes the committed offsets of these deleted topics. Not from a client: the task that
    /// follows the metadata image sends it. Answered at once; the work is done in steps.
    ForgetTopics(Vec<Arc<str>>, View),
}

/// A response, of the same kind as its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Request::Join`].
    Joined(Joined),
    /// To [`Request::Sync`].
    Synced(Result<Synced, GroupFault>),
    /// To [`Request::Heartbeat`].
    Heartbeat(Result<(), GroupFault>),
    /// To [`Request::Leave`].
    Left(Result<Vec<Left>, GroupFault>),
    /// To [`Request::CommitOffsets`]: the error of each requested partition, if any.
    OffsetsCommitted(Result<Vec<Outcomes>, GroupFault>),
    /// To [`Request::FetchOffsets`], group by group as asked.
    Offsets(Vec<Fetched>),
    /// To [`Request::DeleteOffsets`]: the error of each requested partition, if any.
    OffsetsDeleted(Result<Vec<Outcomes>, GroupFault>),
    /// To [`Request::ConsumerHeartbeat`].
    ConsumerHeartbeat(Result<HeartbeatReply, Fault>),
    /// To [`Request::DescribeConsumers`], group by group as asked.
    ConsumersDescribed(Vec<(String, Result<consumer::describe::Described, GroupFault>)>),
    /// To [`Request::Share`].
    Share(Result<share::Reply, share::Fault>),
    /// To [`Request::Streams`].
    Streams(Result<streams::Reply, streams::Fault>),
    /// To [`Request::Describe`], group by group as asked.
    Described(Vec<Described>),
    /// To [`Request::List`].
    Listed(Vec<Listed>),
    /// To [`Request::Delete`]: each group once, by name, and why it is still there.
    Deleted(Vec<(String, Option<GroupFault>)>),
    /// To [`Request::See`] and [`Request::Matches`].
    Seen,
    /// To [`Request::Patterns`]: groups and their expressions.
    Patterns(Vec<(String, Vec<Arc<str>>)>),
    /// To [`Request::ForgetTopics`].
    Forgotten,
}

const _: () = {
    const fn crosses_lanes<T: Send>() {}
    crosses_lanes::<Request>();
    crosses_lanes::<Reply>();
};

/// A topic's name, and each partition's error, if any.
pub type Outcomes = (String, Vec<(i32, Option<GroupFault>)>);

/// Approximate size limit of one response about several groups, in bytes. The group that reaches it
/// is returned whole. Later groups are refused with [`GroupFault::AnswerFull`].
pub const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Why a group refuses a request. The names are Kafka's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupFault {
    /// INVALID_GROUP_ID: the group has no name.
    #[error("the group has no name")]
    InvalidGroupId,
    /// INVALID_REQUEST: a name is longer than the log can hold, or a member offers more protocols
    /// than one may.
    #[error("a name, or the list of protocols, is too long")]
    InvalidRequest,
    /// GROUP_ID_NOT_FOUND: there is no such group. Kafka answers ILLEGAL_GENERATION instead to
    /// OffsetCommit before version 9.
    #[error("there is no such group")]
    GroupIdNotFound,
    /// GROUP_ID_NOT_FOUND: there is a group of this name, but of the other type.
    #[error("the group is of another type")]
    OtherType,
    /// COORDINATOR_LOAD_IN_PROGRESS: other groups have filled the response. Clients retry only the
    /// missing groups.
    #[error("the answer is full; ask again for this group")]
    AnswerFull,
    /// NON_EMPTY_GROUP: it has members.
    #[error("the group has members")]
    NonEmptyGroup,
    /// UNKNOWN_MEMBER_ID: the group knows no such member.
    #[error("the group knows no such member")]
    UnknownMemberId,
    /// FENCED_INSTANCE_ID: another member took over this `group.instance.id`.
    #[error("another member took over this instance")]
    FencedInstanceId,
    /// ILLEGAL_GENERATION: it is another generation than the group's.
    #[error("the group is in another generation")]
    IllegalGeneration,
    /// STALE_MEMBER_EPOCH: the member of a consumer group is in another epoch; it heartbeats first.
    #[error("the member is in another epoch")]
    StaleMemberEpoch,
    /// UNSUPPORTED_VERSION: OffsetCommit before version 9 knows nothing of member epochs, and the
    /// member has one.
    #[error("members of the consumer protocol commit offsets from version 9 on")]
    UnsupportedVersion,
    /// REBALANCE_IN_PROGRESS: the members have to rejoin first.
    #[error("the group rebalances")]
    RebalanceInProgress,
    /// INCONSISTENT_GROUP_PROTOCOL: the member and the group have no protocol in common.
    #[error("no protocol in common")]
    InconsistentGroupProtocol,
    /// MEMBER_ID_REQUIRED: join again with the id that is given.
    #[error("join again with this member id")]
    MemberIdRequired,
    /// INVALID_SESSION_TIMEOUT: it is not within the broker's bounds.
    #[error("the session timeout is out of bounds")]
    InvalidSessionTimeout,
    /// GROUP_MAX_SIZE_REACHED: no room for another member.
    #[error("the group is full")]
    GroupMaxSizeReached,
    /// OFFSET_METADATA_TOO_LARGE: of a committed offset, or of all that a fetch asks for.
    #[error("the metadata of offsets is too large")]
    OffsetMetadataTooLarge,
    /// INVALID_COMMIT_OFFSET_SIZE: more than one batch of the log can hold.
    #[error("more offsets than one batch holds")]
    InvalidCommitOffsetSize,
    /// UNKNOWN_SERVER_ERROR: a group's members and assignments are more than one batch of the log
    /// can hold.
    #[error("the group is larger than one batch holds")]
    GroupTooLarge,
    /// GROUP_SUBSCRIBED_TO_TOPIC: its members consume the topic.
    #[error("the group is subscribed to the topic")]
    GroupSubscribedToTopic,
    /// UNSTABLE_OFFSET_COMMIT: a transaction is about to change the offset.
    #[error("a transaction is about to change the offset")]
    UnstableOffsetCommit,
}

impl From<Fault> for GroupFault {
    /// Converts a consumer group's errors for classic members and for clients that commit offsets.
    fn from(fault: Fault) -> GroupFault {
        match fault {
            Fault::InvalidRequest(_) | Fault::TooManyTopics => GroupFault::InvalidRequest,
            Fault::GroupIdNotFound => GroupFault::GroupIdNotFound,
            Fault::UnknownMemberId => GroupFault::UnknownMemberId,
            Fault::StaleMemberEpoch { .. } => GroupFault::StaleMemberEpoch,
            Fault::FencedInstanceId => GroupFault::FencedInstanceId,
            Fault::GroupMaxSizeReached => GroupFault::GroupMaxSizeReached,
            Fault::GroupTooLarge => GroupFault::GroupTooLarge,
            Fault::UnsupportedVersion => GroupFault::UnsupportedVersion,
            Fault::IllegalGeneration => GroupFault::IllegalGeneration,
            Fault::RebalanceInProgress => GroupFault::RebalanceInProgress,
            Fault::InconsistentGroupProtocol => GroupFault::InconsistentGroupProtocol,
            Fault::MemberIdRequired(_) => GroupFault::MemberIdRequired,
            Fault::FencedMemberEpoch { .. }
            | Fault::UnreleasedInstanceId
            | Fault::UnsupportedAssignor(_)
            | Fault::InvalidRegularExpression(_)
            | Fault::TooManyPatterns
            | Fault::PatternUnknown => {
                unreachable!("only heartbeats of the consumer protocol are answered {fault:?}")
            }
        }
    }
}

/// A heartbeat of a consumer group's member, with its subscription and owned partitions. Members
/// also join and leave with it.
#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    /// The group.
    pub group: String,
    /// The heartbeat.
    pub beat: consumer::heartbeat::Heartbeat,
    /// The caller's view of the topics.
    pub topics: View,
}

/// A request to join or rejoin a group.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// The group.
    pub group: String,
    /// The member's id; empty if it has none yet.
    pub member: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The client's id, from the request's header.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// How long it may be silent, in milliseconds.
    pub session_ms: i32,
    /// How long it may take to rejoin, in milliseconds. In version 0 the session timeout.
    pub rebalance_ms: i32,
    /// The protocol type.
    pub protocol_type: String,
    /// The member's protocols, best first, each with its metadata.
    pub protocols: Vec<Protocol>,
    /// Why it joins, for the log (KIP-800).
    pub reason: Option<String>,
    /// The client can come back with the id that it is given (version 4 on).
    pub takes_member_id: bool,
    /// The client understands that it leads and need not assign (version 9 on, KIP-814).
    pub may_skip_assignment: bool,
    /// The caller's view of the topics. Only a consumer group uses it.
    pub topics: View,
}

/// A protocol of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocol {
    /// Its name.
    pub name: String,
    /// The member's metadata for this protocol.
    pub metadata: Vec<u8>,
}

/// The result of a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The member's id: also with [`GroupFault::MemberIdRequired`].
    pub member: String,
    /// The generation it is in, or why it is in none.
    pub generation: Result<Generation, GroupFault>,
}

/// A generation as its members learn of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// Its number.
    pub id: i32,
    /// The protocol type.
    pub protocol_type: Option<String>,
    /// The protocol that they agreed on.
    pub protocol: Option<String>,
    /// The member that assigns.
    pub leader: String,
    /// The leader need not assign: the assignments stand.
    pub skip_assignment: bool,
    /// All members, for the leader alone.
    pub members: Vec<JoinedMember>,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub id: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// Its metadata for the generation's protocol.
    pub metadata: Vec<u8>,
}

/// Asks for an assignment. The leader's request carries those of all members.
#[derive(Clone, Debug, Default)]
pub struct Sync {
    /// The group.
    pub group: String,
    /// The member.
    pub member: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The generation it is in.
    pub generation: i32,
    /// The protocol type that the member expects, from version 5 on.
    pub protocol_type: Option<String>,
    /// The protocol that the member expects, from version 5 on.
    pub protocol: Option<String>,
    /// By member id.
    pub assignments: Vec<(String, Vec<u8>)>,
    /// The caller's view of the topics. Only a consumer group uses it.
    pub topics: View,
}

/// An assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The protocol type.
    pub protocol_type: Option<String>,
    /// The generation's protocol.
    pub protocol: Option<String>,
    /// The assignment from the leader.
    pub assignment: Vec<u8>,
}

/// Reports that a member is alive.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The group.
    pub group: String,
    /// The member.
    pub member: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The generation it is in.
    pub generation: i32,
    /// The caller's view of the topics. Only a consumer group uses it.
    pub topics: View,
}

/// Members leave, or are removed.
#[derive(Clone, Debug, Default)]
pub struct Leave {
    /// The group.
    pub group: String,
    /// The members.
    pub members: Vec<Leaver>,
    /// The caller's view of the topics. Only a consumer group uses it.
    pub topics: View,
}

/// A member that leaves.
#[derive(Clone, Debug, Default)]
pub struct Leaver {
    /// Its id; empty if an administrator names it by its instance only.
    pub member: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// Why, for the log (KIP-800).
    pub reason: Option<String>,
}

/// The result for one leaving member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// As asked.
    pub member: String,
    /// As asked.
    pub instance: Option<String>,
    /// Why it did not leave.
    pub fault: Option<GroupFault>,
}

/// Commits offsets.
#[derive(Clone, Debug, Default)]
pub struct CommitOffsets {
    /// The group.
    pub group: String,
    /// The member; empty for a client that is not a member.
    pub member: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The member's generation; −1 for a client that is not a member.
    pub generation: i32,
    /// The request is of a version that knows generations, but no member epochs (before 9).
    pub is_old: bool,
    /// TxnOffsetCommit: the offsets take effect when the producer's transaction commits. The
    /// request runs on behalf of the producer ([`crate::runtime::Runtime::request_for`]).
    pub transactional: bool,
    /// How long they shall be kept, from clients that still say so (versions 2 to 4).
    pub retention: Option<Duration>,
    /// Topics and their partitions. The caller has checked that they exist.
    pub topics: Vec<(String, Vec<OffsetOf>)>,
    /// The topics that it checked against.
    pub view: View,
}

/// One offset to commit.
#[derive(Clone, Debug, Default)]
pub struct OffsetOf {
    /// The partition.
    pub partition: i32,
    /// The next record to consume.
    pub offset: i64,
    /// The leader epoch of the last record consumed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The client's metadata; null equals empty.
    pub metadata: Option<String>,
}

/// Asks for one group's committed offsets.
#[derive(Clone, Debug, Default)]
pub struct FetchOffsets {
    /// The group.
    pub group: String,
    /// A member of a group that the consumer protocol runs, and its epoch; not looked at for
    /// classic groups.
    pub member: Option<(String, i32)>,
    /// Which topics and partitions; `None`: all.
    pub topics: Option<Vec<(String, Vec<i32>)>>,
    /// Whether offsets that a transaction is about to change are refused.
    pub require_stable: bool,
    /// The topics as the caller sees them.
    pub view: View,
}

/// One group's committed offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The group.
    pub group: String,
    /// By topic, or why there is none.
    pub topics: Result<Vec<(String, Vec<FetchedOffset>)>, GroupFault>,
}

impl Fetched {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let partitions = |(topic, all): &(String, Vec<FetchedOffset>)| {
            let metadata = |one: &FetchedOffset| {
                size_of::<FetchedOffset>() + one.committed.as_ref().map_or(0, |c| c.metadata.len())
            };
            topic.len() + all.iter().map(metadata).sum::<usize>()
        };
        if self.topics == Err(GroupFault::OffsetMetadataTooLarge) {
            // Finding that out has cost more than a full answer.
            return ANSWER_BYTES_MAX;
        }
        self.group.len() + self.topics.iter().flatten().map(partitions).sum::<usize>()
    }
}

/// The committed offset of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    /// The partition.
    pub partition: i32,
    /// The committed offset, if any. `None` is not an error; Kafka writes it as offset −1.
    pub committed: Option<CommittedOffset>,
    /// Why the offset is not returned.
    pub fault: Option<GroupFault>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next record to consume.
    pub offset: i64,
    /// The leader epoch of the last record consumed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Its metadata.
    pub metadata: String,
}

/// Deletes offsets.
#[derive(Clone, Debug, Default)]
pub struct DeleteOffsets {
    /// The group.
    pub group: String,
    /// Topics and their partitions.
    pub topics: Vec<(String, Vec<i32>)>,
}

/// Which groups to list.
#[derive(Clone, Debug, Default)]
pub struct List {
    /// Only in these states, by Kafka's names in any case; empty: all.
    pub states: Vec<String>,
    /// Only of these types ("classic", "consumer", "share", "streams"), in any case; empty: all.
    pub types: Vec<String>,
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name.
    pub group: String,
    /// Its protocol type; empty if it never had members.
    pub protocol_type: String,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Kafka's name of its type.
    pub group_type: &'static str,
}

impl Listed {
    /// Bytes that an answer with it takes, roughly.
    pub fn size(&self) -> usize {
        self.group.len() + self.protocol_type.len() + 32
    }
}

/// A group in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Its name.
    pub group: String,
    /// Why there is nothing to describe. Returned from version 6 on. Older versions describe a
    /// missing group as in state "Dead".
    pub fault: Option<GroupFault>,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Its protocol type.
    pub protocol_type: String,
    /// The generation's protocol, when it is stable.
    pub protocol: String,
    /// Its members.
    pub members: Vec<DescribedMember>,
}

impl Described {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let member = |one: &DescribedMember| {
            let texts = one.id.len() + one.client_id.len() + one.client_host.len();
            let texts = texts + one.instance.as_ref().map_or(0, String::len);
            size_of::<DescribedMember>() + texts + one.metadata.len() + one.assignment.len()
        };
        let Described { group, fault: _, state: _, protocol_type, protocol, members } = self;
        let texts = group.len() + protocol_type.len() + protocol.len();
        size_of::<Described>() + texts + members.iter().map(member).sum::<usize>()
    }
}

/// A member in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub id: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The client's id.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// Its metadata for the group's protocol; empty when the group is not stable.
    pub metadata: Vec<u8>,
    /// Its assignment from the leader; empty when the group is not stable.
    pub assignment: Vec<u8>,
}

/// When an offset that brings its own retention expires.
pub(crate) fn expiry(committed: Timestamp, retention: Duration) -> Timestamp {
    let millis = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    Timestamp(committed.0.saturating_add(millis))
}
