//! Layouts of requests, version 1.

use super::super::{
    AccessEdit, Assignment, Change, ConfigChange, Edit, ElectionKind, FeatureUpdate, Heartbeat,
    IsrChange, LinkChange, Loss, MorePartitions, NewTopic, Reassignment, Registration, Request,
    SourceTopic, TierChange, TopicRef, Transition, UpgradeKind,
};
use crate::cluster::acl::Filter;
use crate::records::layout_access::{AclV1, CredentialV1, EntityV1, TokenV1};
use crate::records::layout_links::LinkV1;
use crate::records::layout_tiers::TierV1;
use crate::records::plain::{Plain, layout, wraps};

// Boxed: the size of a request's layout must not change.
wraps! {
    Box<TierChange> = Box<TierChangeV1>:
        |change| Box::new(TierChange::plain(change)), |change| Box::new(TierChange::of(*change)?);
}

layout! {
    enum RequestV1 of Request {
        RegisterBroker(registration: RegistrationV1),
        CreateTopics { topics: Vec<NewTopicV1>, validate_only: bool, } beside by,
        DeleteTopics { topics: Vec<TopicRefV1>, },
        CreatePartitions { topics: Vec<MorePartitionsV1>, validate_only: bool, } beside by,
        AlterConfigs { topics: Vec<ConfigChangeV1>, validate_only: bool, } beside by,
        AllocateProducerIds { broker: i32, epoch: i64, },
        Heartbeat(heartbeat: HeartbeatV1),
        AlterPartitions { broker: i32, epoch: i64, partitions: Vec<IsrChangeV1>, },
        ElectLeaders { kind: ElectionKindV1, partitions: Option<Vec<(String, i32)>>, },
        AlterReassignments { partitions: Vec<ReassignmentV1>, keep_factor: bool, },
        UnregisterBroker { broker: i32, },
        UpdateFeatures { updates: Vec<FeatureUpdateV1>, validate_only: bool, },
        PurgedTopics { broker: i32, topics: Vec<[u8; 16]>, },
        BumpLeaderEpoch { broker: i32, epoch: i64, partitions: Vec<(([u8; 16], i32), i32)>, },
        AlterGroupConfigs { groups: Vec<ConfigChangeV1>, validate_only: bool, } beside by,
        LostReplicas { broker: i32, epoch: i64, partitions: Vec<([u8; 16], i32)>, } beside are_gone,
        AlterAccess { edits: Vec<AccessEditV1>, validate_only: bool, },
        AlterLink { name: String, change: LinkChangeV1, },
        AlterTier(change: Box<TierChangeV1>),
    }

    enum TierChangeV1 of TierChange {
        Commit { id: ([u8; 16], i32), leader_epoch: i32, previous: Option<i64>, tier: TierV1, },
        Delete { id: ([u8; 16], i32), leader_epoch: i32, to: i64, },
        Purged { topic: [u8; 16], below: i64, },
        Restore { topic: NewTopicV1, tiers: Vec<TierV1>, },
        Forget { topic: [u8; 16], },
    }

    enum LinkChangeV1 of LinkChange {
        Create(link: Box<LinkV1>),
        Update(link: Box<LinkV1>),
        Delete,
        Mirror(topics: Vec<SourceTopicV1>),
        Move(transitions: Vec<TransitionV1>),
        Synced(topics: Vec<(String, i64)>),
        Raise(partitions: Vec<(([u8; 16], i32), i32)>),
    }

    struct SourceTopicV1 of SourceTopic {
        name: String,
        id: [u8; 16],
        partitions: i32,
        overrides: Vec<(String, String)>,
    }

    struct TransitionV1 of Transition {
        topic: String,
        to: i8,
        reason: String,
        version: Option<i32>,
        accepts_gaps: bool,
    }

    enum AccessEditV1 of AccessEdit {
        CreateAcl(acl: AclV1),
        DeleteAcls(filter: FilterV1),
        Scram { user: String, mechanism: i8, credential: Option<CredentialV1>, },
        CreateToken(token: Box<TokenV1>),
        ExpireToken { digest: Vec<u8>, by: String, after_ms: i64, },
        Quotas { entity: EntityV1, values: Vec<(String, Option<f64>)>, },
    }

    struct FilterV1 of Filter {
        principal: Option<String>,
        name: Option<String>,
        host: Option<String>,
        resource_type: Option<i8>,
        pattern: Option<i8>,
        covering: bool,
        operation: Option<i8>,
        permission: Option<i8>,
    }

    struct RegistrationV1 of Registration {
        id: i32,
        endpoints: Vec<(String, String, u16)>,
        rack: Option<String>,
        cluster: Option<String>,
        incarnation: [u8; 16],
        directory: [u8; 16],
        features: Vec<(String, (i16, i16))>,
        lost: LossV1,
    } beside { previous, succeeds, clock }

    enum LossV1 of Loss {
        Nothing,
        Unsynced,
        Everything,
        Recent,
    }

    struct NewTopicV1 of NewTopic {
        name: String,
        partitions: i32,
        replication_factor: i16,
        assignments: Vec<AssignmentV1>,
        overrides: Vec<(String, Option<String>)>,
    }

    struct AssignmentV1 of Assignment {
        partition: i32,
        replicas: Vec<i32>,
    }

    struct TopicRefV1 of TopicRef {
        name: Option<String>,
        id: Option<[u8; 16]>,
    }

    struct MorePartitionsV1 of MorePartitions {
        name: String,
        count: i32,
        assignments: Option<Vec<Vec<i32>>>,
    }

    struct ConfigChangeV1 of ConfigChange {
        name: String,
        change: ChangeV1,
    }

    enum ChangeV1 of Change {
        Replace(values: Vec<(String, Option<String>)>),
        Edit(edits: Vec<(String, EditV1)>),
    }

    enum EditV1 of Edit {
        Set(value: Option<String>),
        Delete,
        Append(value: Option<String>),
        Subtract(value: Option<String>),
    }

    struct HeartbeatV1 of Heartbeat {
        broker: i32,
        epoch: i64,
        reached: i64,
        want_shutdown: bool,
    } beside { clock }

    struct IsrChangeV1 of IsrChange {
        partition: ([u8; 16], i32),
        leader_epoch: i32,
        partition_epoch: i32,
        isr: Vec<(i32, i64)>,
    }

    enum ElectionKindV1 of ElectionKind {
        Preferred,
        Unclean,
    }

    struct ReassignmentV1 of Reassignment {
        topic: String,
        partition: i32,
        replicas: Option<Vec<i32>>,
    }

    struct FeatureUpdateV1 of FeatureUpdate {
        name: String,
        level: i16,
        kind: UpgradeKindV1,
    }

    enum UpgradeKindV1 of UpgradeKind {
        Upgrade,
        SafeDowngrade,
        UnsafeDowngrade,
    }
}
