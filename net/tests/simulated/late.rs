//! Work that waits so long that its reason is gone: the client's right, its session, or the topic.

use std::time::Duration;

use coordinator::cluster::acl::Operation;
use engine::batch::{BatchBuilder, NewRecord};
use futures_lite::future;
use wire::alter_acls::{AclCreation, CreateAclsRequest};
use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest, SET};
use wire::alter_replica_log_dirs::{AlterReplicaLogDirsRequest, RequestDir, RequestTopic};
use wire::client_quotas::{AlterClientQuotasRequest, Alteration, EntityPart, QuotaOp};
use wire::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
use wire::create_topics::CreateTopicsRequest;
use wire::delete_topics::DeleteTopicsRequest;
use wire::describe_configs::RESOURCE_BROKER;
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::message::Float;
use wire::sasl::{SaslAuthenticateRequest, SaslHandshakeRequest};
use wire::{ErrorCode, create_partitions, create_topics, encode_request, fetch};

use crate::broker::{Broker, Client, Connection};
use crate::costly::create;
use crate::long_batches::{base_of, produce};
use crate::sim_cluster::identities::{self, INTRUDER, NODE};

const SECOND: Duration = Duration::from_secs(1);

/// A broker whose sessions last for so many milliseconds.
fn secure(session_ms: &str) -> Broker {
    secure_with(2, &[("connections.max.reauth.ms", session_ms)])
}

pub fn secure_with(shards: usize, more: &[(&'static str, &str)]) -> Broker {
    let shared = identities::settings();
    let mut settings = Vec::from_iter(shared.iter().map(|(name, value)| (*name, value.as_str())));
    settings.push(("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT"));
    settings.extend(more);
    Broker::start(1, shards, &settings)
}

pub async fn log_in(client: &Client, user: &str) -> Connection {
    let (on, token) = (client.connect().await, format!("\0{user}\0{}", identities::password(user)));
    on.call(&SaslHandshakeRequest { mechanism: "PLAIN" }, 1).await;
    on.call(&SaslAuthenticateRequest { auth_bytes: token.as_bytes() }, 2).await;
    on
}

async fn write(on: &Connection, bytes: usize) -> i64 {
    let (mut builder, value) = (BatchBuilder::new(1 << 20), vec![1; bytes]);
    builder.push(&NewRecord { value: Some(&value), ..Default::default() }).expect("it has room");
    let frame = produce(0, &builder.build().expect("uncompressed"));
    base_of(&on.exchange(&frame).await.expect("an answer"))
}

/// Sends a Fetch that waits 5 s for the first record.
async fn park(on: &Connection) {
    let partitions = [fetch::RequestPartition { partition_max_bytes: 999, ..Default::default() }];
    let partitions = (&partitions).into();
    let topics = [fetch::RequestTopic { topic: "t", partitions, ..Default::default() }];
    let topics = (&topics).into();
    // A Fetch that reserves much memory would keep the broker from reading the next request.
    let (max_wait_ms, min_bytes, max_bytes) = (5_000, 1, 999);
    on.send(&FetchRequest { topics, max_wait_ms, min_bytes, max_bytes, ..Default::default() }, 12)
        .await;
}

fn deletion() -> DeleteTopicsRequest<'static> {
    DeleteTopicsRequest { topic_names: vec!["t"].into(), timeout_ms: 5_000, ..Default::default() }
}

#[test]
fn a_fetch_that_waits_loses_its_rights_with_its_client() {
    const DENY: i8 = 2;
    const ALLOW: i8 = 3;
    secure("0").client(async |client| {
        let (root, eve) = (log_in(&client, NODE).await, log_in(&client, INTRUDER).await);
        create(&root, 1, &[]).await;
        let reading = async |permission_type| {
            let creations = [AclCreation {
                resource_type: 2,
                resource_name: "t",
                resource_pattern_type: 3,
                principal: "User:intruder",
                host: "*",
                operation: Operation::Read as i8,
                permission_type,
            }];
            root.call(&CreateAclsRequest { creations: (&creations).into() }, 3).await;
        };
        reading(ALLOW).await;
        for _ in 0..3 {
            park(&eve).await;
        }
        client.sleep(7 * SECOND).await;
        reading(DENY).await;
        write(&root, 10).await;
        // One has ended before, one is parked, and one is queued.
        let denied = ErrorCode::TopicAuthorizationFailed;
        for expected in [ErrorCode::None, denied, denied] {
            let answer = eve.receive(12).await.expect("an answer");
            let response: FetchResponse<'_> = answer.read();
            let part = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
            let bytes = part.records.map_or(0, |records| records.bytes().len());
            assert_eq!((part.error_code, bytes), (expected, 0));
        }
    });
}

#[test]
fn a_request_whose_turn_comes_after_its_session_does_not_run() {
    secure("2000").client(async |client| {
        let on = log_in(&client, NODE).await;
        create(&on, 1, &[]).await;
        park(&on).await;
        on.send(&deletion(), 5).await;
        assert!(on.receive(12).await.is_some() && on.receive(5).await.is_none());
        assert_eq!(write(&log_in(&client, NODE).await, 10).await, 0, "the topic is still there");
    });
}

#[test]
fn only_a_handshake_keeps_the_connection_of_an_expired_session() {
    secure("2000").client(async |client| {
        let (one, other) = (log_in(&client, NODE).await, log_in(&client, NODE).await);
        client.sleep(3 * SECOND).await;
        one.send(&SaslAuthenticateRequest { auth_bytes: b"" }, 2).await;
        assert!(one.receive(2).await.is_none());
        other.call(&SaslHandshakeRequest { mechanism: "PLAIN" }, 1).await;
    });
}

#[test]
fn requests_behind_a_parked_fetch_pay_their_quota() {
    Broker::start(1, 1, &[]).client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        limit_mutations(&on).await;
        let begun = client.now();
        park(&on).await;
        for name in ["a", "b", "c", "d", "e"] {
            let (num_partitions, replication_factor) = (10, 1);
            let topics = [create_topics::RequestTopic {
                name,
                num_partitions,
                replication_factor,
                ..Default::default()
            }];
            // This version is delayed, and never refused.
            on.send(&CreateTopicsRequest { topics: (&topics).into(), ..Default::default() }, 4)
                .await;
        }
        for _ in 0..6 {
            on.receive(4).await.expect("an answer");
        }
        // The Fetch takes 5 s. Then the last one waits for 40 partitions, of which 11 are free.
        assert_eq!(client.now().since(begun).as_secs(), 34);
    });
}

#[test]
fn the_move_of_a_deleted_topic_ends() {
    const DIRS: [&str; 2] = ["/data", "/more"];
    Broker::start(1, 1, &[("log.dirs", &DIRS.join(","))]).client(async |client| {
        let on = client.connect().await;
        let name = "replica.alter.log.dirs.io.max.bytes.per.second";
        let configs = [ChangedEntry { name, config_operation: SET, value: Some("1000000") }];
        let (resource_type, configs) = (RESOURCE_BROKER, (&configs).into());
        let resources = [Change { resource_type, resource_name: "", configs }];
        let resources = (&resources).into();
        on.call(&IncrementalAlterConfigsRequest { resources, validate_only: false }, 1).await;
        let place = async || {
            let answer = on.call(&DescribeLogDirsRequest::default(), 4).await;
            let response: DescribeLogDirsResponse<'_> = answer.read();
            let found = response.results.iter().find(|dir| {
                let topic = dir.topics.iter().find(|topic| topic.name == "t");
                topic.is_some_and(|topic| topic.partitions.iter().any(|it| !it.is_future_key))
            });
            found.expect("it is somewhere").log_dir.into_owned()
        };
        // Makes the topic, begins its move, and tells whether it has arrived after 4 s.
        let arrives = async |batches| {
            create(&on, 1, &[]).await;
            for _ in 0..batches {
                write(&on, 500_000).await;
            }
            let path = DIRS[usize::from(place().await == DIRS[0])];
            let topics = [RequestTopic { name: "t", partitions: (&[0]).into() }];
            let dirs = [RequestDir { path, topics: (&topics).into() }];
            on.call(&AlterReplicaLogDirsRequest { dirs: (&dirs).into() }, 2).await;
            client.sleep(4 * SECOND).await;
            place().await == path
        };
        assert!(!arrives(40).await, "it takes 20 s");
        on.call(&deletion(), 5).await;
        assert!(arrives(1).await, "the next move does not wait for it");
    });
}

#[test]
fn a_parked_fetch_ends_soon_after_its_session() {
    secure("2000").client(async |client| {
        let (begun, on) = (client.now(), log_in(&client, NODE).await);
        create(&on, 1, &[]).await;
        park(&on).await;
        on.receive(12).await.expect("an answer");
        assert_eq!(client.now().since(begun).as_secs(), 3);
    });
}

/// One partition a second for each client.
async fn limit_mutations(on: &Connection) {
    let entity = [EntityPart { entity_type: "client-id", entity_name: None }];
    let ops = [QuotaOp { key: "controller_mutation_rate", value: Float(1.0), remove: false }];
    let entries = [Alteration { entity: (&entity).into(), ops: (&ops).into() }];
    let request = AlterClientQuotasRequest { entries: (&entries).into(), validate_only: false };
    on.call(&request, 1).await;
}

#[test]
fn partitions_for_a_topic_that_is_just_being_created_pay_their_quota() {
    let raced = (0..12).filter(|seed| {
        Broker::start(*seed, 2, &[]).client(async |client| {
            let (one, other) = (client.connect().await, client.connect().await);
            limit_mutations(&one).await;
            let topics =
                vec![create_partitions::RequestTopic { name: "t", count: 40, assignments: None }];
            let request = CreatePartitionsRequest { topics: topics.into(), ..Default::default() };
            let ((), answer) = future::zip(create(&one, 1, &[]), other.call(&request, 3)).await;
            let response: CreatePartitionsResponse<'_> = answer.read();
            let has_grown = response.topics.first().expect("one").error_code == ErrorCode::None;
            assert_eq!(response.throttle_time_ms > 0, has_grown, "seed {seed}");
            has_grown
        })
    });
    assert!(raced.count() > 0);
}

#[test]
fn lists_of_refused_records_count_as_the_memory_of_their_connection() {
    let batch = |key, count| {
        let mut builder = BatchBuilder::new(1 << 20);
        (0..count)
            .for_each(|_| builder.push(&NewRecord { key, ..Default::default() }).expect("room"));
        produce(1, &builder.build().expect("uncompressed"))
    };
    let (bad, good) = (batch(None, 100_000), batch(Some(b"k"), 1));
    Broker::start(1, 1, &[]).client(async |client| {
        let (on, other) = (client.connect().await, client.connect().await);
        create(&on, 2, &[("cleanup.policy", "compact")]).await;
        park(&on).await;
        let all = [bad.repeat(20), good.clone()].concat();
        future::or(async { _ = on.exchange(&all).await }, client.sleep(4 * SECOND)).await;
        let base = base_of(&other.exchange(&good).await.expect("an answer"));
        assert_eq!(base, 0, "the broker has stopped reading the first connection");
    });
}

#[test]
fn old_mutations_on_many_connections_do_not_pass_their_quota_together() {
    Broker::start(1, 1, &[]).client(async |client| {
        let (admin, mut all) = (client.connect().await, Vec::new());
        limit_mutations(&admin).await;
        create(&admin, 12, &[]).await;
        let (begun, num_partitions, replication_factor) = (client.now(), 3, 1);
        for name in ["a", "b", "c", "d"] {
            let topics = [create_topics::RequestTopic {
                name,
                num_partitions,
                replication_factor,
                ..Default::default()
            }];
            let on = client.connect().await;
            on.send(&CreateTopicsRequest { topics: (&topics).into(), ..Default::default() }, 4)
                .await;
            all.push(on);
        }
        for on in all {
            on.receive(4).await.expect("an answer");
        }
        assert!(client.now().since(begun) > 9 * SECOND);
    });
}

#[test]
fn a_mutation_does_not_wait_for_its_quota_beyond_its_session() {
    secure("3000").client(async |client| {
        let both = [log_in(&client, NODE).await, log_in(&client, NODE).await];
        limit_mutations(&both[0]).await;
        create(&both[0], 12, &[]).await;
        for (on, name) in both.iter().zip(["a", "b"]) {
            let topics = [create_topics::RequestTopic {
                name,
                num_partitions: 9,
                replication_factor: 1,
                ..Default::default()
            }];
            on.send(&CreateTopicsRequest { topics: (&topics).into(), ..Default::default() }, 4)
                .await;
        }
        assert_ne!(both[0].receive(4).await.is_some(), both[1].receive(4).await.is_some());
    });
}

#[test]
fn a_fetch_waits_for_no_more_than_it_may_take() {
    Broker::start(1, 1, &[]).client(async |client| {
        let on = client.connect().await;
        create(&on, 1, &[]).await;
        write(&on, 400).await;
        let partitions =
            vec![fetch::RequestPartition { partition_max_bytes: 999, ..Default::default() }];
        let topics = vec![fetch::RequestTopic {
            topic: "t",
            partitions: partitions.into(),
            ..Default::default()
        }];
        let (topics, max_wait_ms, min_bytes, max_bytes) = (topics.into(), 5_000, 600, 300);
        let request =
            FetchRequest { topics, max_wait_ms, min_bytes, max_bytes, ..Default::default() };
        let begun = client.now();
        on.call(&request, 12).await;
        assert!(client.now().since(begun) < SECOND);
    });
}

#[test]
fn sasl_requests_after_the_login_are_few_and_short() {
    secure("60000").client(async |client| {
        for (bytes, answers) in [(100, 11), (16_000, 0)] {
            let (on, token, mut count) = (log_in(&client, NODE).await, vec![0; bytes], 0);
            let request = SaslAuthenticateRequest { auth_bytes: &token };
            let frame = encode_request(&request, 2, 7, None).into_bytes();
            while count < 100 && on.exchange(&frame).await.is_some() {
                count += 1;
            }
            assert_eq!(count, answers);
        }
    });
}

#[test]
fn a_user_who_holds_all_memory_delays_no_other_at_its_address() {
    secure_with(1, &[("shard.queued.bytes.max", "16777216")]).client(async |client| {
        let on = log_in(&client, NODE).await;
        create(&on, 1, &[]).await;
        let (part, mut stalled) = ([&900_000u32.to_be_bytes()[..], &[0; 200_000]].concat(), vec![]);
        for _ in 0..80 {
            let new = log_in(&client, INTRUDER).await;
            future::or(async { _ = new.exchange(&part).await }, client.sleep(SECOND / 200)).await;
            stalled.push(new);
        }
        let begun = client.now();
        write(&on, 400_000).await;
        assert!(client.now().since(begun) < SECOND / 10, "{:?}", client.now().since(begun));
    });
}
