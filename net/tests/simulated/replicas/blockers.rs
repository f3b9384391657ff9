//! A group coordinator has a transaction aborted that another broker coordinates.

use net::wire::add_partitions_to_txn::AddPartitionsToTxnRequest;
use net::wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use net::wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use net::wire::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic};
use net::wire::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};

use super::*;

pub async fn coordinator(world: &World, key: &str, key_type: i8) -> BrokerId {
    let request = FindCoordinatorRequest { key, key_type, ..Default::default() };
    let answer = call(&mut world.connect(BROKERS[0], CLIENTS).await, &request, 2).await;
    world.sleep(1_000).await;
    BrokerId(answer.decode::<FindCoordinatorResponse<'_>>(2).expect("an answer").node_id)
}

#[test]
fn only_a_broker_has_an_old_transaction_aborted() {
    let world = World::new(1, |options| {
        options.broker.offsets_topic.partitions = 1;
        options.broker.transactions.topic.partitions = 3;
    });
    world.machines.iter().for_each(|it| it.disk().set_capacity(Some(64 << 20)));
    world.sim.run_until(async {
        world.create(1).await;
        let of_group = coordinator(&world, "g", 0).await;
        let id = if coordinator(&world, "a", 1).await == of_group { "b" } else { "a" };
        let of_id = coordinator(&world, id, 1).await;
        assert_ne!(of_group, of_id);
        let init = InitProducerIdRequest {
            transactional_id: Some(id),
            transaction_timeout_ms: 900_000,
            ..Default::default()
        };
        let mut link = world.connect(of_id, CLIENTS).await;
        // The first request makes the coordinator load.
        call(&mut link, &init, 4).await;
        world.sleep(1_000).await;
        let given: InitProducerIdResponse =
            call(&mut link, &init, 4).await.decode(4).expect("an answer");
        let commit = async || {
            world.sleep(1_000).await;
            let partitions = vec![Default::default()].into();
            let topic = TxnOffsetCommitRequestTopic { name: "t", partitions, ..Default::default() };
            let request = TxnOffsetCommitRequest {
                transactional_id: id,
                group_id: "g",
                producer_id: given.producer_id,
                producer_epoch: given.producer_epoch,
                topics: vec![topic].into(),
                ..Default::default()
            };
            let answer = call(&mut world.connect(of_group, CLIENTS).await, &request, 5).await;
            let response: TxnOffsetCommitResponse<'_> = answer.decode(5).expect("an answer");
            response.topics.first().and_then(|it| it.partitions.first()).expect("one").error_code
        };
        commit().await;
        assert_eq!(commit().await, ErrorCode::None);
        let abort = async |port, count| {
            let blocking_producers = vec![given.producer_id; count].into();
            let request = AddPartitionsToTxnRequest { blocking_producers, ..Default::default() };
            world.connect(of_id, port).await.call(&request, 5, Duration::from_secs(5)).await.is_ok()
        };
        assert!(abort(PEERS, 10_000).await && !abort(PEERS, 10_001).await);
        assert_eq!(commit().await, ErrorCode::None, "a late request must spare a young one");
        world.sleep(70_000).await;
        assert!(abort(CLIENTS, 1).await);
        assert_eq!(commit().await, ErrorCode::None, "no client may ask for it");

        let (host, group_id) = (world.sim.node().env(), &*"g".repeat(32_000));
        let mut other = world.connect_from(&host, of_group, CLIENTS).await;
        let partitions = vec![Default::default()].into();
        let topics = vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id, topics: topics.into(), ..Default::default() };
        for _ in 0..200 {
            call(&mut other, &request, 8).await;
            world.sleep(200).await;
        }
        assert_eq!(commit().await, ErrorCode::InvalidProducerEpoch);
    });
}
