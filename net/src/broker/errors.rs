//! The one place that maps failures to Kafka error codes. Every match is exhaustive: a new variant
//! does not compile until its meaning to clients is decided.

use coordinator::cluster::acl::Resource;
use coordinator::cluster::names::check_topic_name;
use coordinator::controller::RefusalKind;
use coordinator::group::consumer;
use coordinator::group::request::GroupFault;
use coordinator::journal::ProposeError;
use coordinator::quorum::{self, ChangeError};
use coordinator::runtime::RequestError;
use coordinator::transaction::request::Fault;
use engine::batch::{BatchError, NotTaken};
use engine::log::retention::DeleteError;
use engine::log::{AppendError, ReadError};
use engine::producers::ProducerError;
use replication::leader::EpochMismatch;
use replication::partition::{Lost, Refused};
use wire::ErrorCode;

use crate::broker::admission::fetch_session::SessionError;
use crate::broker::deadline::NoReply;
use crate::broker::partitions::append::Failure;
use crate::broker::partitions::query::NotDeleted;
use crate::broker::partitions::{Unavailable, read};

/// The code for an unavailable partition.
pub(crate) fn of_unavailable(error: &Unavailable) -> ErrorCode {
    match error {
        Unavailable::Unknown => ErrorCode::UnknownTopicOrPartition,
        Unavailable::NotLeader | Unavailable::Stopping => ErrorCode::NotLeaderOrFollower,
        Unavailable::Offline(_) | Unavailable::Full(_) => ErrorCode::KafkaStorageError,
    }
}

/// The code for an invalid batch (Kafka's `LogValidator`, `UnifiedLog.analyzeAndValidateRecords`).
pub(crate) fn of_batch(error: &BatchError) -> ErrorCode {
    match error {
        BatchError::Length(_) | BatchError::UnknownMagic(_) | BatchError::Crc { .. } => {
            ErrorCode::CorruptMessage
        }
        BatchError::TooLarge { .. } | BatchError::Bomb { .. } => ErrorCode::MessageTooLarge,
        BatchError::OldMagic(_) => ErrorCode::UnsupportedForMessageFormat,
        BatchError::Transactional => ErrorCode::InvalidTxnState,
        BatchError::Codec(_) => ErrorCode::UnsupportedCompressionType,
        BatchError::TimestampType => ErrorCode::InvalidTimestamp,
        BatchError::Records { named, .. } => match named.first() {
            Some((_, NotTaken::Timestamp(_))) => ErrorCode::InvalidTimestamp,
            Some((_, NotTaken::NoKey | NotTaken::TooLong(_))) | None => ErrorCode::InvalidRecord,
        },
        BatchError::Incomplete { .. }
        | BatchError::MoreThanOne(_)
        | BatchError::BaseOffset(_)
        | BatchError::Count { .. }
        | BatchError::Control
        | BatchError::Attributes(_)
        | BatchError::Producer { .. }
        | BatchError::Record { .. }
        | BatchError::Foreign { .. }
        | BatchError::Undecodable(_) => ErrorCode::InvalidRecord,
    }
}

/// The code for one partition of a Produce.
pub(crate) fn of_produce(error: &Failure) -> ErrorCode {
    match error {
        Failure::Unavailable(error) => of_unavailable(error),
        Failure::Batch(error) | Failure::Records(error, _) => of_batch(error),
        Failure::Refused(refused) => of_refused(refused),
        Failure::Lost(Lost::GivenUp) => ErrorCode::KafkaStorageError,
        // The next leader may have the batch: a client must not take this for "no".
        Failure::Lost(Lost::NotLeader) => ErrorCode::NotLeaderOrFollower,
        Failure::Lost(Lost::NotEnoughReplicas) => ErrorCode::NotEnoughReplicasAfterAppend,
        Failure::TimedOut => ErrorCode::RequestTimedOut,
        Failure::Mirror(_) => ErrorCode::PolicyViolation,
        Failure::Request(code, _) => *code,
    }
}

/// The code for a batch that the partition refuses.
pub(crate) fn of_refused(refused: &Refused) -> ErrorCode {
    match refused {
        Refused::NotLeader => ErrorCode::NotLeaderOrFollower,
        Refused::Replicas(_) => ErrorCode::NotEnoughReplicas,
        Refused::Unverified => ErrorCode::InvalidTxnState,
        Refused::Log(error) => of_append(error),
    }
}

fn of_append(error: &AppendError) -> ErrorCode {
    match error {
        // Clients retry after each of these.
        AppendError::DiskFailed | AppendError::NoSpace | AppendError::NoDescriptor => {
            ErrorCode::KafkaStorageError
        }
        AppendError::TooManyProducers => ErrorCode::PolicyViolation,
        // The log is closing because the topic is deleted or the broker stops, or it already
        // follows another leader. The client must look for the leader again.
        AppendError::Closed | AppendError::Truncating => ErrorCode::NotLeaderOrFollower,
        AppendError::Producer(error) => of_producer(error),
        AppendError::Epochs(_) => ErrorCode::KafkaStorageError,
    }
}

/// The code for a leader epoch that is not the current one.
pub(crate) fn of_epoch(error: &EpochMismatch) -> ErrorCode {
    match error {
        EpochMismatch::Fenced { .. } => ErrorCode::FencedLeaderEpoch,
        EpochMismatch::Unknown { .. } => ErrorCode::UnknownLeaderEpoch,
    }
}

/// The code for a log that cannot be read.
pub(crate) fn of_read(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ReadError::Damaged { .. } | ReadError::Device(_) => ErrorCode::KafkaStorageError,
        ReadError::Undecodable(_) => ErrorCode::CorruptMessage,
    }
}

/// The code for one partition of a Fetch.
pub(crate) fn of_fetch(error: &read::Fault) -> ErrorCode {
    match error {
        read::Fault::Unavailable(error) => of_unavailable(error),
        read::Fault::Epoch(error) => of_epoch(error),
        read::Fault::Unsettled => ErrorCode::OffsetNotAvailable,
        read::Fault::Read(error) => of_read(error),
    }
}

/// The code for a failed deletion of records.
pub(crate) fn of_not_deleted(error: &NotDeleted) -> ErrorCode {
    match error {
        NotDeleted::Unavailable(error) => of_unavailable(error),
        NotDeleted::Log(DeleteError::OutOfRange { .. }) => ErrorCode::OffsetOutOfRange,
        NotDeleted::Log(DeleteError::Device(_)) => ErrorCode::KafkaStorageError,
    }
}

/// The code for a controller that did not reply.
pub(crate) fn of_no_reply(why: NoReply) -> ErrorCode {
    match why {
        NoReply::TimedOut => ErrorCode::RequestTimedOut,
        // Clients look for the controller again, and find it when it is back.
        NoReply::Undecided => ErrorCode::NotController,
        NoReply::TooMany => ErrorCode::PolicyViolation,
    }
}

/// The code for a refusal by the controller.
pub(crate) fn of_refusal(why: RefusalKind) -> ErrorCode {
    match why {
        RefusalKind::TopicExists => ErrorCode::TopicAlreadyExists,
        RefusalKind::UnknownTopic => ErrorCode::UnknownTopicOrPartition,
        RefusalKind::UnknownTopicId => ErrorCode::UnknownTopicId,
        RefusalKind::TopicNameInvalid => ErrorCode::InvalidTopic,
        RefusalKind::PartitionsInvalid => ErrorCode::InvalidPartitions,
        RefusalKind::ReplicationFactorInvalid => ErrorCode::InvalidReplicationFactor,
        RefusalKind::AssignmentInvalid => ErrorCode::InvalidReplicaAssignment,
        RefusalKind::ConfigInvalid => ErrorCode::InvalidConfig,
        RefusalKind::RequestInvalid => ErrorCode::InvalidRequest,
        RefusalKind::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
        RefusalKind::LimitReached => ErrorCode::PolicyViolation,
        RefusalKind::StaleBrokerEpoch => ErrorCode::StaleBrokerEpoch,
        RefusalKind::UnknownBroker => ErrorCode::BrokerIdNotRegistered,
        RefusalKind::ForeignCluster => ErrorCode::InconsistentClusterId,
        RefusalKind::DuplicateBroker => ErrorCode::DuplicateBrokerRegistration,
        RefusalKind::RegistrationInvalid => ErrorCode::InvalidRegistration,
        RefusalKind::FeatureUnsupported => ErrorCode::UnsupportedVersion,
        RefusalKind::FeatureUpdateInvalid | RefusalKind::InvalidUpdateVersion => {
            ErrorCode::InvalidUpdateVersion
        }
        RefusalKind::NotController => ErrorCode::NotController,
        RefusalKind::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
        RefusalKind::IneligibleReplica => ErrorCode::IneligibleReplica,
        RefusalKind::NewLeaderElected => ErrorCode::NewLeaderElected,
        RefusalKind::ElectionNotNeeded => ErrorCode::ElectionNotNeeded,
        RefusalKind::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
        RefusalKind::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
        RefusalKind::NoReassignmentInProgress => ErrorCode::NoReassignmentInProgress,
        RefusalKind::CredentialUnacceptable => ErrorCode::UnacceptableCredential,
        RefusalKind::UnknownCredential => ErrorCode::ResourceNotFound,
        RefusalKind::UnknownToken => ErrorCode::DelegationTokenNotFound,
        RefusalKind::TokenOwnerMismatch => ErrorCode::DelegationTokenOwnerMismatch,
        RefusalKind::TokenExpired => ErrorCode::DelegationTokenExpired,
    }
}

/// The code for a request that a group refused.
pub(crate) fn of_group(fault: GroupFault) -> ErrorCode {
    match fault {
        GroupFault::InvalidGroupId => ErrorCode::InvalidGroupId,
        GroupFault::InvalidRequest => ErrorCode::InvalidRequest,
        GroupFault::GroupIdNotFound | GroupFault::OtherType => ErrorCode::GroupIdNotFound,
        GroupFault::AnswerFull => ErrorCode::CoordinatorLoadInProgress,
        GroupFault::NonEmptyGroup => ErrorCode::NonEmptyGroup,
        GroupFault::UnknownMemberId => ErrorCode::UnknownMemberId,
        GroupFault::FencedInstanceId => ErrorCode::FencedInstanceId,
        GroupFault::IllegalGeneration => ErrorCode::IllegalGeneration,
        GroupFault::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        GroupFault::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
        GroupFault::UnsupportedVersion => ErrorCode::UnsupportedVersion,
        GroupFault::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
        GroupFault::MemberIdRequired => ErrorCode::MemberIdRequired,
        GroupFault::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
        GroupFault::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
        GroupFault::OffsetMetadataTooLarge => ErrorCode::OffsetMetadataTooLarge,
        GroupFault::InvalidCommitOffsetSize => ErrorCode::InvalidCommitOffsetSize,
        GroupFault::GroupTooLarge => ErrorCode::UnknownServerError,
        GroupFault::GroupSubscribedToTopic => ErrorCode::GroupSubscribedToTopic,
        GroupFault::UnstableOffsetCommit => ErrorCode::UnstableOffsetCommit,
    }
}

/// The code for a request that the transaction coordinator refused.
pub(crate) fn of_transaction(fault: Fault) -> ErrorCode {
    match fault {
        Fault::InvalidRequest => ErrorCode::InvalidRequest,
        Fault::InvalidTransactionTimeout => ErrorCode::InvalidTransactionTimeout,
        Fault::InvalidProducerIdMapping => ErrorCode::InvalidProducerIdMapping,
        Fault::ProducerFenced => ErrorCode::ProducerFenced,
        Fault::ConcurrentTransactions => ErrorCode::ConcurrentTransactions,
        Fault::InvalidTxnState => ErrorCode::InvalidTxnState,
        Fault::TransactionalIdNotFound => ErrorCode::TransactionalIdNotFound,
        Fault::TooLarge => ErrorCode::UnknownServerError,
        // No producer id was available; clients retry.
        Fault::NeedsProducerId => ErrorCode::CoordinatorLoadInProgress,
    }
}

/// The code for a member's request that a consumer group refused.
pub(crate) fn of_consumer(fault: &consumer::Fault) -> ErrorCode {
    use consumer::Fault;
    match fault {
        Fault::InvalidRequest(_) | Fault::TooManyTopics => ErrorCode::InvalidRequest,
        Fault::GroupIdNotFound => ErrorCode::GroupIdNotFound,
        Fault::UnknownMemberId => ErrorCode::UnknownMemberId,
        Fault::FencedMemberEpoch { .. } => ErrorCode::FencedMemberEpoch,
        Fault::StaleMemberEpoch { .. } => ErrorCode::StaleMemberEpoch,
        Fault::FencedInstanceId => ErrorCode::FencedInstanceId,
        Fault::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
        Fault::UnsupportedAssignor(_) => ErrorCode::UnsupportedAssignor,
        Fault::InvalidRegularExpression(_) | Fault::TooManyPatterns => {
            ErrorCode::InvalidRegularExpression
        }
        Fault::PatternUnknown => ErrorCode::CoordinatorNotAvailable,
        Fault::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
        Fault::GroupTooLarge => ErrorCode::UnknownServerError,
        Fault::UnsupportedVersion => ErrorCode::UnsupportedVersion,
        Fault::IllegalGeneration => ErrorCode::IllegalGeneration,
        Fault::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        Fault::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
        Fault::MemberIdRequired(_) => ErrorCode::MemberIdRequired,
    }
}

/// The code for a batch or marker that does not follow its producer's earlier writes.
pub(crate) fn of_producer(error: &ProducerError) -> ErrorCode {
    match error {
        ProducerError::OldEpoch { .. } => ErrorCode::InvalidProducerEpoch,
        ProducerError::OutOfOrder { .. } => ErrorCode::OutOfOrderSequenceNumber,
        ProducerError::InTransaction { .. } => ErrorCode::InvalidTxnState,
        ProducerError::OldCoordinator { .. } => ErrorCode::TransactionCoordinatorFenced,
        ProducerError::TooManyOpen { .. } => ErrorCode::NotEnoughReplicas,
    }
}

/// The code for an operation that the authorizer denies.
pub(crate) fn of_denial(resource: Resource<'_>) -> ErrorCode {
    match resource {
        Resource::Topic(_) => ErrorCode::TopicAuthorizationFailed,
        Resource::Group(_) => ErrorCode::GroupAuthorizationFailed,
        Resource::Cluster => ErrorCode::ClusterAuthorizationFailed,
        Resource::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
        Resource::DelegationToken(_) | Resource::User(_) => {
            ErrorCode::DelegationTokenAuthorizationFailed
        }
    }
}

/// The code for a Fetch that does not fit its session.
pub(crate) fn of_fetch_session(error: &SessionError) -> ErrorCode {
    match error {
        SessionError::Unknown(_) => ErrorCode::FetchSessionIdNotFound,
        SessionError::Epoch { .. } => ErrorCode::InvalidFetchSessionEpoch,
        SessionError::TopicIds => ErrorCode::FetchSessionTopicIdError,
    }
}

/// The code for a refused change of the quorum's voters.
pub(crate) fn of_quorum_change(error: &ChangeError) -> ErrorCode {
    match error {
        ChangeError::Propose(quorum::ProposeError::NotLeader { .. }) => ErrorCode::NotController,
        ChangeError::Propose(_) | ChangeError::Slow(_) | ChangeError::Busy(_) => {
            ErrorCode::CoordinatorNotAvailable
        }
        ChangeError::Member(_) => ErrorCode::DuplicateVoter,
        ChangeError::NotMember(_) => ErrorCode::VoterNotFound,
        ChangeError::Voters { .. }
        | ChangeError::Unwilling(..)
        | ChangeError::NoDirectory(_)
        | ChangeError::NotIntroduced(_) => ErrorCode::InvalidRequest,
    }
}

/// The error code for a request that got no reply. The client finds the coordinator again or
/// retries (Kafka's `GroupCoordinatorService.handleOperationException`).
pub(crate) fn of_hosted(error: &RequestError) -> ErrorCode {
    match error {
        RequestError::Loading
        | RequestError::Refused(ProposeError::Producer(ProducerError::TooManyOpen { .. })) => {
            ErrorCode::CoordinatorLoadInProgress
        }
        RequestError::Busy
        | RequestError::Lost
        | RequestError::Refused(ProposeError::NoSpace | ProposeError::NotEnoughReplicas) => {
            ErrorCode::CoordinatorNotAvailable
        }
        RequestError::Refused(ProposeError::NoTransaction) => ErrorCode::InvalidTxnState,
        RequestError::Refused(ProposeError::TooLarge { .. } | ProposeError::Ahead { .. }) => {
            ErrorCode::UnknownServerError
        }
        RequestError::Refused(ProposeError::Producer(refused)) => of_producer(refused),
        RequestError::NotCoordinator
        | RequestError::NotController { .. }
        | RequestError::Ended(_)
        | RequestError::Refused(ProposeError::NotLeader | ProposeError::Ended(_)) => {
            ErrorCode::NotCoordinator
        }
    }
}

/// The code for a topic that Metadata could not create. It is fatal if only another name would help.
/// Otherwise it is retriable, the only kind that Kafka returns here.
pub(crate) fn of_auto_creation(why: RefusalKind) -> ErrorCode {
    match of_refusal(why) {
        ErrorCode::InvalidTopic => ErrorCode::InvalidTopic,
        // Another client was faster.
        ErrorCode::TopicAlreadyExists => ErrorCode::LeaderNotAvailable,
        _ => ErrorCode::UnknownTopicOrPartition,
    }
}

/// The code for a name that no topic has.
pub(crate) fn of_absence(name: &str) -> ErrorCode {
    of_refusal(if check_topic_name(name).is_ok() {
        RefusalKind::UnknownTopic
    } else {
        RefusalKind::TopicNameInvalid
    })
}

/// The code for a replica that cannot move to another log directory.
pub(crate) fn of_move(error: &Unavailable) -> ErrorCode {
    match error {
        Unavailable::NotLeader => ErrorCode::ReplicaNotAvailable,
        error => of_unavailable(error),
    }
}

/// The code for a refused OffsetCommit. A client from before KIP-848 (`is_old`) does not expect
/// GROUP_ID_NOT_FOUND.
pub(crate) fn of_offset_commit(fault: GroupFault, is_old: bool) -> ErrorCode {
    match fault {
        GroupFault::GroupIdNotFound if is_old => ErrorCode::IllegalGeneration,
        fault => of_group(fault),
    }
}

/// The code for one partition of a ListOffsets.
///
/// Clients understand `OFFSET_NOT_AVAILABLE` from version 5 on. Older ones get an error that makes
/// them look up the leader again, so they retry as well.
pub(crate) fn of_list_offsets(fault: &read::Fault, version: i16) -> ErrorCode {
    match of_fetch(fault) {
        ErrorCode::OffsetNotAvailable if version < 5 => ErrorCode::LeaderNotAvailable,
        error_code => error_code,
    }
}

/// The code for a refusal by the transaction coordinator, in a version that may not know PRODUCER_FENCED.
pub(crate) fn of_transaction_in(fault: Fault, version: i16, fenced_version_min: i16) -> ErrorCode {
    match of_transaction(fault) {
        ErrorCode::ProducerFenced if version < fenced_version_min => {
            ErrorCode::InvalidProducerEpoch
        }
        code => code,
    }
}
