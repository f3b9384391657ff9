//! Two users may write to one topic. Neither can pass for the other's producer.

use std::time::Duration;

use coordinator::cluster::acl::Operation;
use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::env::sim::End;
use engine::ids::{ProducerEpoch, ProducerId};
use wire::alter_acls::{AclCreation, CreateAclsRequest};
use wire::find_coordinator::FindCoordinatorRequest;
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::produce::{ProduceRequest, ProduceResponse, RequestPartition, RequestTopic};
use wire::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};
use wire::{ErrorCode, Records};

use crate::broker::{Broker, Client, Connection};
use crate::costly::create;
use crate::late::{log_in, secure_with};
use crate::sim_cluster::identities::{INTRUDER, NODE};

const DENIED: Result<i64, ErrorCode> = Err(ErrorCode::ClusterAuthorizationFailed);
const ANOTHERS: ErrorCode = ErrorCode::InvalidProducerIdMapping;

/// A broker with the topic "t", on which all users may use all topics, groups and transactional ids.
pub fn shared(settings: &[(&'static str, &str)]) -> Broker {
    shared_on(2, settings)
}

pub fn shared_on(shards: usize, settings: &[(&'static str, &str)]) -> Broker {
    let broker = secure_with(shards, settings);
    broker.client(async |client| {
        let root = log_in(&client, NODE).await;
        create(&root, 1, &[]).await;
        let creations = [2, 3, 5].map(|resource_type| AclCreation {
            resource_type,
            resource_name: "*",
            resource_pattern_type: 3,
            principal: "User:*",
            host: "*",
            operation: Operation::All as i8,
            permission_type: 3,
        });
        root.call(&CreateAclsRequest { creations: (&creations).into() }, 3).await;
        for key_type in [0, 1] {
            root.call(&FindCoordinatorRequest { key: "g", key_type, ..Default::default() }, 2)
                .await;
        }
        client.sleep(Duration::from_secs(5)).await;
    });
    broker
}

/// A connection, and what its requests claim.
#[derive(Clone)]
struct Writer {
    on: Connection,
    transactional_id: Option<&'static str>,
    id: i64,
    epoch: i16,
}

impl Writer {
    async fn init(client: &Client, user: &str, transactional_id: Option<&'static str>) -> Writer {
        let on = log_in(client, user).await;
        let request = InitProducerIdRequest {
            transactional_id,
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let answer = on.call(&request, 4).await;
        let given: InitProducerIdResponse = answer.read();
        assert_eq!(given.error_code, ErrorCode::None);
        Writer { on, transactional_id, id: given.producer_id, epoch: given.producer_epoch }
    }

    /// Writes one record, and returns its offset.
    async fn write(&self, sequence: i32) -> Result<i64, ErrorCode> {
        let (id, epoch) = (ProducerId(self.id), ProducerEpoch(self.epoch));
        let producer = Producer { id, epoch, base_sequence: Sequence::from_wire(sequence) };
        let mut builder = BatchBuilder::new(1 << 10).producer(producer);
        if self.transactional_id.is_some() {
            builder = builder.transactional();
        }
        builder.push(&NewRecord::default()).expect("it has room");
        let bytes = builder.build().expect("uncompressed");
        let partitions =
            vec![RequestPartition { index: 0, records: Some(Records::Here(&bytes)) }].into();
        let topics = vec![RequestTopic { name: "t", partitions, ..Default::default() }].into();
        let transactional_id = self.transactional_id;
        let request = ProduceRequest { transactional_id, acks: -1, timeout_ms: 5_000, topics };
        let answer = self.on.call(&request, 12).await;
        let response: ProduceResponse<'_> = answer.read();
        let one = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
        one.error_code.is_none().then_some(one.base_offset).ok_or(one.error_code)
    }

    async fn commit_offset(&self, group_id: &str) -> ErrorCode {
        let partitions = vec![Default::default()].into();
        let request = TxnOffsetCommitRequest {
            transactional_id: self.transactional_id.expect("it has one"),
            group_id,
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "t",
                partitions,
                ..Default::default()
            }]
            .into(),
            ..Default::default()
        };
        let answer = self.on.call(&request, 5).await;
        let response: TxnOffsetCommitResponse<'_> = answer.read();
        response.topics.first().and_then(|it| it.partitions.first()).expect("one").error_code
    }
}

#[test]
fn no_other_user_takes_a_producers_next_sequence_or_epoch() {
    let broker = shared(&[]);
    let id = broker.client(async |client| Writer::init(&client, "sure", None).await.id);
    for next in 0..2 {
        broker.client(async |client| {
            let owner = Writer { id, ..Writer::init(&client, "sure", None).await };
            let forger = Writer { id, ..Writer::init(&client, INTRUDER, None).await };
            assert_eq!(forger.write(next).await, DENIED);
            assert_eq!(Writer { epoch: 9, ..forger }.write(0).await, DENIED);
            assert_eq!(owner.write(next).await, Ok(next.into()));
        });
        broker.restart(End::Kill);
    }
}

#[test]
fn no_other_user_writes_into_an_open_transaction() {
    shared(&[]).client(async |client| {
        let owner = Writer::init(&client, "sure", Some("a")).await;
        let forger = Writer { id: owner.id, ..Writer::init(&client, INTRUDER, Some("b")).await };
        assert_eq!(
            (owner.write(0).await, owner.commit_offset("g").await),
            (Ok(0), ErrorCode::None)
        );
        assert_eq!(
            (forger.write(1).await, forger.commit_offset("g").await),
            (Err(ANOTHERS), ANOTHERS)
        );
        assert_eq!(Writer { transactional_id: None, ..forger }.write(1).await, DENIED);
    });
}

#[test]
fn a_transactional_id_passes_to_another_user_with_its_producer() {
    shared(&[]).client(async |client| {
        let first = Writer::init(&client, "old", Some("a")).await;
        let next = Writer::init(&client, "new", Some("a")).await;
        assert_eq!(first.id, next.id);
        assert_eq!((next.write(0).await, next.commit_offset("g").await), (Ok(0), ErrorCode::None));
        for _ in 0..8 {
            // Some get the shard that remembers the confirmation.
            let on = log_in(&client, INTRUDER).await;
            let forger = Writer { on, transactional_id: Some("b"), ..next.clone() };
            assert_eq!(forger.write(1).await, Err(ANOTHERS));
        }
        let under_another = Writer { transactional_id: Some("b"), ..next };
        assert_eq!(
            under_another.write(1).await,
            Err(ANOTHERS),
            "it may have lost its right to the first"
        );
    });
}

#[test]
fn a_super_user_may_use_any_id_and_so_may_all_without_ownership() {
    for (user, is_on) in [(NODE, "true"), (INTRUDER, "false")] {
        shared(&[("producer.id.ownership.enable", is_on)]).client(async |client| {
            let other = Writer { id: i64::MAX, ..Writer::init(&client, user, None).await };
            assert_eq!(other.write(0).await, Ok(0));
        });
    }
}
