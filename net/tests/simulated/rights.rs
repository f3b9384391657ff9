//! ACLs change while requests wait. Each response goes by one verdict for each resource.

use std::collections::BTreeSet;
use std::time::Duration;

use coordinator::cluster::acl::Operation;
use futures_lite::future;
use wire::alter_acls::{AclCreation, AclFilter, CreateAclsRequest, DeleteAclsRequest};
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse, RequestTopic as NewTopic};
use wire::describe_acls::DescribeAclsResponse;
use wire::find_coordinator::FindCoordinatorRequest;
use wire::metadata::MetadataRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse};
use wire::{ErrorCode, metadata};

use crate::broker::{Broker, Client, Connection};

/// The settings of a broker that allows everything for which it has no ACL.
const OPEN: [(&str, &str); 3] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
    ("offsets.topic.num.partitions", "1"),
];

/// The longest pause between two changes of an ACL, in microseconds.
const PAUSE_MAX: u64 = 3_000;

/// Runs `work` while another client denies and allows the topic "t" in turn.
async fn beside_changes<T>(client: &Client, work: impl Future<Output = T>) -> T {
    let on = client.connect().await;
    let creations = [AclCreation {
        resource_type: 2,
        resource_name: "t",
        resource_pattern_type: 3,
        principal: "User:*",
        host: "*",
        operation: Operation::All as i8,
        permission_type: 2,
    }];
    let filters = [AclFilter {
        resource_type_filter: 2,
        resource_name_filter: Some("t"),
        operation: Operation::All as i8,
        permission_type: 2,
        ..Default::default()
    }];
    let changes = async {
        for round in 0..u64::MAX {
            on.call(&CreateAclsRequest { creations: (&creations).into() }, 3).await;
            on.call(&DeleteAclsRequest { filters: (&filters).into() }, 3).await;
            client.sleep(Duration::from_micros(round * 701 % PAUSE_MAX)).await;
        }
        unreachable!("the work ends first")
    };
    future::or(work, changes).await
}

/// Commits offset 1 for "t" and 2 for "u".
async fn commit(on: &Connection) {
    let topics = [("t", 1), ("u", 2)].map(|(name, committed_offset)| {
        let one = OffsetCommitRequestPartition { committed_offset, ..Default::default() };
        OffsetCommitRequestTopic { name, partitions: vec![one].into(), ..Default::default() }
    });
    let topics = (&topics).into();
    on.call(&OffsetCommitRequest { group_id: "g", topics, ..Default::default() }, 8).await;
}

/// Asks 300 times, while ACLs change and commits make the coordinator wait. Returns the distinct answers.
fn answers<T: Ord>(ask: impl AsyncFn(&Connection) -> T) -> BTreeSet<T> {
    Broker::start(1, 2, &OPEN).client(async |client| {
        let (on, other) = (client.connect().await, client.connect().await);
        let named = |name| metadata::RequestTopic { name: Some(name), ..Default::default() };
        let topics = Some(["t", "u"].map(named).into_iter().collect());
        let allow_auto_topic_creation = true;
        on.call(&MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() }, 9)
            .await;
        on.call(&FindCoordinatorRequest { key: "g", ..Default::default() }, 2).await;
        client.sleep(Duration::from_secs(1)).await;
        commit(&on).await;
        let commits = async {
            loop {
                commit(&other).await;
            }
        };
        let asks = async {
            let mut all = BTreeSet::new();
            for _ in 0..300 {
                all.insert(ask(&on).await);
            }
            all
        };
        beside_changes(&client, future::or(asks, commits)).await
    })
}

#[test]
fn no_topic_gets_the_offset_of_another() {
    let topics =
        ["t", "u"].map(|name| OffsetFetchRequestTopic { name, partition_indexes: vec![0].into() });
    let request =
        OffsetFetchRequest { group_id: "g", topics: Some((&topics).into()), ..Default::default() };
    let seen = answers(async |on| {
        let answer = on.call(&request, 7).await;
        let response: OffsetFetchResponse<'_> = answer.read();
        let offsets = response.topics.iter().map(|topic| topic.partitions.first());
        Vec::from_iter(offsets.map(|one| one.map(|it| it.committed_offset)))
    });
    assert_eq!(seen, [vec![Some(-1), Some(2)], vec![Some(1), Some(2)]].into());
}

#[test]
fn a_deletion_of_offsets_is_denied_or_done() {
    let partitions = vec![OffsetDeleteRequestPartition::default()].into();
    let topics = vec![OffsetDeleteRequestTopic { name: "t", partitions }].into();
    let request = OffsetDeleteRequest { group_id: "g", topics };
    let seen = answers(async |on| {
        let answer = on.call(&request, 0).await;
        let response: OffsetDeleteResponse<'_> = answer.read();
        response.topics.first().and_then(|it| it.partitions.first()).expect("one").error_code as i16
    });
    assert_eq!(seen, [0, ErrorCode::TopicAuthorizationFailed as i16].into());
}

#[test]
fn only_an_operator_defines_an_internal_topic() {
    Broker::start(1, 1, &OPEN).client(async |client| {
        let on = client.connect().await;
        let create = async |name| {
            let (num_partitions, replication_factor) = (1, 1);
            let topics =
                [NewTopic { name, num_partitions, replication_factor, ..Default::default() }];
            let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
            let answer = on.call(&request, 7).await;
            answer.read::<CreateTopicsResponse<'_>>().topics.first().expect("one").error_code
        };
        assert_eq!(create("__consumer_offsets").await, ErrorCode::None);
        let creations = [AclCreation {
            resource_type: 4,
            resource_name: "kafka-cluster",
            resource_pattern_type: 3,
            principal: "User:*",
            host: "*",
            operation: Operation::Create as i8,
            permission_type: 3,
        }];
        on.call(&CreateAclsRequest { creations: (&creations).into() }, 3).await;
        assert_eq!(create("t").await, ErrorCode::None);
        assert_eq!(create("__transaction_state").await, ErrorCode::TopicAuthorizationFailed);
    });
}

#[test]
fn one_client_can_use_all_topics() {
    for settings in [&[][..], &OPEN] {
        let broker = Broker::start(1, 2, &[settings, &[("topics.max", "16")]].concat());
        let other = broker.other_host();
        let create = async |client: Client, prefix| {
            let names = Vec::from_iter((0..20).map(|it| format!("{prefix}{it}")));
            let each = names
                .iter()
                .map(|it| metadata::RequestTopic { name: Some(it), ..Default::default() });
            let (topics, allow_auto_topic_creation) = (Some(each.collect()), true);
            let request =
                MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() };
            let answer = client.connect().await.call(&request, 9).await;
            let response: metadata::MetadataResponse<'_> = answer.read();
            response.topics.iter().filter(|it| it.error_code.is_none()).count()
        };
        let made = broker.client(async |one| [create(one, "a").await, create(other, "b").await]);
        assert_eq!(made, [16, 0]);
    }
}

#[test]
fn a_list_of_acls_is_whole_on_the_shard_s_thread_and_on_another() {
    Broker::start(1, 1, &OPEN).client(async |client| {
        let on = client.connect().await;
        for count in [1_000, 1_001] {
            let names = Vec::from_iter((0..count).map(|number| format!("{number:04}")));
            let each = names.iter().map(|resource_name| AclCreation {
                resource_type: 2,
                resource_name,
                resource_pattern_type: 3,
                principal: "User:*",
                host: "*",
                operation: Operation::All as i8,
                permission_type: 3,
            });
            on.call(&CreateAclsRequest { creations: each.collect() }, 3).await;
            let all = AclFilter {
                resource_type_filter: 1,
                operation: 1,
                permission_type: 1,
                ..Default::default()
            };
            let answer = on.call(&all, 3).await;
            let response: DescribeAclsResponse<'_> = answer.read();
            assert!(response.resources.iter().map(|it| it.resource_name).eq(names));
        }
    });
}
