//! Why the controller refuses a request.

/// Why something was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The kind, by which programs act.
    pub why: RefusalKind,
    /// The sentence, for people; in Kafka's words where Kafka has some.
    pub message: String,
}

/// Kinds of refusals. `net` gives each its Kafka error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalKind {
    /// A topic of this name exists.
    TopicExists,
    /// No topic has this name, or no such partition.
    UnknownTopic,
    /// No topic has this identity.
    UnknownTopicId,
    /// No topic can have this name, or it collides with another.
    TopicNameInvalid,
    /// An invalid number of partitions.
    PartitionsInvalid,
    /// More replicas than brokers, or none.
    ReplicationFactorInvalid,
    /// An invalid replica assignment.
    AssignmentInvalid,
    /// An unknown setting or an invalid value.
    ConfigInvalid,
    /// The request contradicts itself.
    RequestInvalid,
    /// Topics may not be deleted here.
    DeletionDisabled,
    /// A limit of this cluster is reached; the message names it.
    LimitReached,
    /// The broker's session is not its newest.
    StaleBrokerEpoch,
    /// No broker has this id.
    UnknownBroker,
    /// The broker belongs to another cluster.
    ForeignCluster,
    /// Another broker with this id is alive.
    DuplicateBroker,
    /// The broker's registration is invalid.
    RegistrationInvalid,
    /// The broker does not support a finalized feature level.
    FeatureUnsupported,
    /// A feature cannot have this level now.
    FeatureUpdateInvalid,
    /// The sender knows a newer state, so this controller is not the newest one.
    NotController,
    /// The sender's leader epoch is over.
    FencedLeaderEpoch,
    /// The sender knows an old version of the partition.
    InvalidUpdateVersion,
    /// A replica that cannot be in sync: not registered, fenced, stopping, or in another session.
    IneligibleReplica,
    /// The change was applied, and another replica leads now.
    NewLeaderElected,
    /// There is a leader already, or the preferred one.
    ElectionNotNeeded,
    /// The preferred leader is not in sync or not alive.
    PreferredLeaderNotAvailable,
    /// No replica that could lead is alive.
    EligibleLeadersNotAvailable,
    /// The partition is not being reassigned.
    NoReassignmentInProgress,
    /// A SCRAM credential is invalid.
    CredentialUnacceptable,
    /// The user has no such SCRAM credential.
    UnknownCredential,
    /// No delegation token has this HMAC.
    UnknownToken,
    /// The principal may not renew or expire the token.
    TokenOwnerMismatch,
    /// The token has expired.
    TokenExpired,
}

impl Refusal {
    pub(crate) fn new(why: RefusalKind, message: impl Into<String>) -> Refusal {
        Refusal { why, message: message.into() }
    }
}
