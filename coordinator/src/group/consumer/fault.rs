//! Why a consumer group refuses a request.

use super::names::{GROUP_NAMES_MAX, GROUP_WISHES_MAX};
use super::patterns::{GROUP_MAX, MACHINE_MAX};

/// The names are Kafka's errors.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// INVALID_REQUEST: the request contradicts itself.
    #[error("{0}")]
    InvalidRequest(&'static str),
    /// GROUP_ID_NOT_FOUND: there is no such group, and this request is not a join.
    #[error("there is no such group")]
    GroupIdNotFound,
    /// UNKNOWN_MEMBER_ID: the group knows no such member.
    #[error("the group knows no such member")]
    UnknownMemberId,
    /// FENCED_MEMBER_EPOCH: the member sent the wrong epoch. It must give up all partitions and
    /// rejoin.
    #[error("the member is in epoch {epoch}, not in {received}")]
    FencedMemberEpoch {
        /// The member's epoch.
        epoch: i32,
        /// The epoch that it sent.
        received: i32,
    },
    /// STALE_MEMBER_EPOCH: the same where offsets are committed or fetched; it heartbeats first.
    #[error("the member is in epoch {epoch}, not in {received}")]
    StaleMemberEpoch {
        /// The member's epoch.
        epoch: i32,
        /// The epoch that it sent.
        received: i32,
    },
    /// FENCED_INSTANCE_ID: another member has this `group.instance.id`.
    #[error("another member has this instance id")]
    FencedInstanceId,
    /// UNRELEASED_INSTANCE_ID: another member has this `group.instance.id` and has not let go of
    /// it; it may leave, or its session end.
    #[error("another member has not let go of this instance id")]
    UnreleasedInstanceId,
    /// UNSUPPORTED_ASSIGNOR: this broker does not have it.
    #[error("there is no such assignor; there are {0}")]
    UnsupportedAssignor(String),
    /// INVALID_REGULAR_EXPRESSION.
    #[error("not a regular expression: {0}")]
    InvalidRegularExpression(String),
    /// INVALID_REGULAR_EXPRESSION: there is no room for it.
    #[error(
        "no room for another regular expression: a group may use {}, which stand for up to {} \
         topics, and many groups share a limit of {} and {}",
        GROUP_MAX.patterns, GROUP_MAX.names, MACHINE_MAX.patterns, MACHINE_MAX.names
    )]
    TooManyPatterns,
    /// INVALID_REQUEST: the members of the group would name too many different topics.
    #[error(
        "the members of a group may name up to {GROUP_NAMES_MAX} topics, equal lists counted once; \
         if their subscriptions differ, these may add up to {GROUP_WISHES_MAX} topics"
    )]
    TooManyTopics,
    /// COORDINATOR_NOT_AVAILABLE: the regular expression is not yet resolved against the current
    /// topics. The caller resolves it and retries ([`super::patterns`]).
    #[error("the regular expression is not resolved yet")]
    PatternUnknown,
    /// GROUP_MAX_SIZE_REACHED: no room for another member.
    #[error("the group is full")]
    GroupMaxSizeReached,
    /// UNKNOWN_SERVER_ERROR: the member's request would make the group larger than one batch of the
    /// log. The request is discarded, and the other members continue.
    #[error("the group is larger than one batch holds")]
    GroupTooLarge,
    /// UNSUPPORTED_VERSION: a member of the consumer protocol commits with a version of
    /// OffsetCommit that does not know member epochs.
    #[error("members of the consumer protocol commit offsets from version 9 on")]
    UnsupportedVersion,
    /// ILLEGAL_GENERATION: a classic member sent the wrong generation.
    #[error("the member is in another generation")]
    IllegalGeneration,
    /// REBALANCE_IN_PROGRESS: a member of the classic protocol has to join again.
    #[error("the member has to join again")]
    RebalanceInProgress,
    /// INCONSISTENT_GROUP_PROTOCOL: the group and the member speak different protocols, or the
    /// member's metadata cannot be read.
    #[error("no protocol in common")]
    InconsistentGroupProtocol,
    /// MEMBER_ID_REQUIRED: join again with this id.
    #[error("join again as {0}")]
    MemberIdRequired(String),
}
