//! Layouts of replies, version 1.

use super::super::{
    BrokerHeartbeatReply, CreatedTopic, Deletion, Edited, ProducerIdBlock, Refusal, RefusalKind,
    Registered, Reply,
};
use crate::records::layout_access::AclV1;
use crate::records::plain::{Plain, layout};
use crate::records::{PartitionV2, TopicV2};

type Named = Vec<(String, Result<(), RefusalV1>)>;
type Placed = Vec<(String, i32, Result<(), RefusalV1>)>;
type Altered = Vec<(([u8; 16], i32), Result<PartitionV2, RefusalV1>)>;

layout! {
    enum ReplyV1 of Reply {
        Registered(registered: Result<RegisteredV1, RefusalV1>),
        CreatedTopics(topics: Vec<(String, Result<CreatedTopicV1, RefusalV1>)>),
        DeletedTopics(topics: Vec<DeletionV1>),
        CreatedPartitions(topics: Named),
        AlteredConfigs(topics: Named),
        AllocatedProducerIds(block: Result<ProducerIdBlockV1, RefusalV1>),
        Heartbeat(beat_reply: Result<BrokerHeartbeatReplyV1, RefusalV1>),
        AlteredPartitions(partitions: Result<Altered, RefusalV1>),
        ElectedLeaders(partitions: Placed),
        AlteredReassignments(partitions: Placed),
        UnregisteredBroker(done: Result<(), RefusalV1>),
        UpdatedFeatures(done: Result<(), (String, RefusalV1)>),
        PurgedTopics,
        BumpLeaderEpoch(done: Result<(), RefusalV1>),
        LostReplicas(partitions: Result<Vec<([u8; 16], i32)>, RefusalV1>),
        AlteredAccess(edits: Vec<Result<EditedV1, RefusalV1>>),
        AlteredLink(topics: Result<Named, RefusalV1>),
        AlteredTier(done: Result<(), RefusalV1>),
    }

    struct EditedV1 of Edited {
        deleted: Vec<AclV1>,
        token: Option<(String, i64)>,
    }

    struct RegisteredV1 of Registered {
        cluster: String,
        epoch: i64,
    } beside { clock }

    struct CreatedTopicV1 of CreatedTopic {
        topic: TopicV2,
    }

    struct DeletionV1 of Deletion {
        name: Option<String>,
        id: Option<[u8; 16]>,
        result: Result<(), RefusalV1>,
    }

    struct ProducerIdBlockV1 of ProducerIdBlock {
        first: i64,
        count: i64,
    }

    struct BrokerHeartbeatReplyV1 of BrokerHeartbeatReply {
        fenced: bool,
        stopping: bool,
        should_shut_down: bool,
    } beside { clock }

    struct RefusalV1 of Refusal {
        why: WhyV1,
        message: String,
    }

    enum WhyV1 of RefusalKind {
        TopicExists,
        UnknownTopic,
        UnknownTopicId,
        TopicNameInvalid,
        PartitionsInvalid,
        ReplicationFactorInvalid,
        AssignmentInvalid,
        ConfigInvalid,
        RequestInvalid,
        DeletionDisabled,
        LimitReached,
        StaleBrokerEpoch,
        UnknownBroker,
        ForeignCluster,
        DuplicateBroker,
        RegistrationInvalid,
        FeatureUnsupported,
        FeatureUpdateInvalid,
        NotController,
        FencedLeaderEpoch,
        InvalidUpdateVersion,
        IneligibleReplica,
        NewLeaderElected,
        ElectionNotNeeded,
        PreferredLeaderNotAvailable,
        EligibleLeadersNotAvailable,
        NoReassignmentInProgress,
        CredentialUnacceptable,
        UnknownCredential,
        UnknownToken,
        TokenOwnerMismatch,
        TokenExpired,
    }
}
