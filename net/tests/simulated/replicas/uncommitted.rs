//! Records that only a leader has, and that the next leader may lack.

use engine::batch::{Producer, Sequence};
use engine::ids::{ProducerEpoch, ProducerId};
use wire::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::*;

/// Cuts a broker off from the other two.
fn isolate(world: &World, broker: BrokerId) {
    let others = BROKERS.into_iter().filter(|id| *id != broker).map(|id| world.machine(id));
    world.net.partition(&[world.machine(broker)], &Vec::from_iter(others));
}

#[test]
fn a_marker_is_refused_for_good_only_by_committed_records() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        world.settle(&ids).await;
        let leader = world.leader(ids[0]).expect("there is one");
        isolate(&world, leader);
        let (id, epoch, base_sequence) = (ProducerId(7), ProducerEpoch(1), Some(Sequence::ZERO));
        let mut builder = BatchBuilder::new(1_000).producer(Producer { id, epoch, base_sequence });
        builder.push(&NewRecord::default()).unwrap();
        let mut link = world.connect(leader, PEERS).await;
        world.offer_batch(&mut link, ids[0], 1, &builder.build().unwrap()).await;
        let topics = vec![WritableTxnMarkerTopic { name: "t", partition_indexes: vec![0].into() }];
        let marker =
            WritableTxnMarker { producer_id: id.0, topics: topics.into(), ..Default::default() };
        let request = WriteTxnMarkersRequest { markers: vec![marker].into() };
        let heal = async {
            world.sleep(200).await;
            world.net.heal();
            future::pending().await
        };
        let answer = future::or(call(&mut link, &request, 1), heal).await;
        let response: WriteTxnMarkersResponse<'_> = answer.decode(1).unwrap();
        let topic = response.markers.first().and_then(|it| it.topics.first()).expect("one");
        assert_eq!(topic.partitions.first().unwrap().error_code, ErrorCode::InvalidProducerEpoch);
        assert_eq!(world.partition(leader, ids[0]).unwrap().high_watermark(), Offset::new(1));
    });
}

#[test]
fn a_follower_that_truncates_keeps_no_other_partition_waiting() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(24).await;
        set_of_topic(&world, "flush.messages", "1000");
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        world.sleep(1_000).await;
        let old = world.leader(ids[0]).expect("there is one");
        isolate(&world, old);
        produce_to_all(&world, &ids[..1], 1, b"lost").await;
        // Appends go to the page cache, but a truncation waits for the device.
        world.machine(old).disk().spare_page_cache().set_hang(true);
        let partitions = vec![(ids[0], world.partition(old, ids[0]).unwrap().epoch())];
        let epoch = world.decider.image().broker(old).unwrap().epoch;
        world.decide(Request::BumpLeaderEpoch { broker: old, epoch, partitions });
        assert_ne!(world.leader(ids[0]), Some(old));
        world.sleep(100).await;
        world.net.heal();
        world.sleep(1_000).await;
        let followed = ids[1..].iter().copied().filter(|id| world.leader(*id) != Some(old));
        let begun = world.env.now();
        produce_to_all(&world, &Vec::from_iter(followed), -1, b"second").await;
        assert!(world.env.now().since(begun) < Duration::from_secs(1));
        world.machine(old).disk().set_hang(false);
        world.settle(&ids).await;
    });
}

#[test]
fn the_leader_of_a_compacted_log_goes_by_the_fullest_disk_in_its_isr() {
    const SMALL: u64 = 64 << 20;
    let world = World::new(1, |_| ());
    for (broker, bytes) in BROKERS.into_iter().zip([64 * SMALL, 4 * SMALL, SMALL]) {
        world.machine(broker).disk().set_capacity(Some(bytes));
    }
    world.sim.run_until(async {
        let ids = world.create(1).await;
        set_of_topic(&world, "cleanup.policy", "compact");
        world.settle(&ids).await;
        let leader = world.partition(BROKERS[0], ids[0]).expect("it is open");
        let mut builder = BatchBuilder::new(1_000);
        builder.push(&NewRecord { key: Some(b"k"), ..NewRecord::default() }).unwrap();
        let (batch, mut link) =
            (builder.build().unwrap(), world.connect(BROKERS[0], CLIENTS).await);
        let has_about =
            |bytes| leader.free_bytes().is_some_and(|it| (bytes / 4..bytes).contains(&it));
        world.offer_batch(&mut link, ids[0], 1, &batch).await;
        world.until("it knows the smallest disk", || has_about(SMALL)).await;
        isolate(&world, BROKERS[2]);
        world.offer_batch(&mut link, ids[0], 1, &batch).await;
        world.until("it ignores a replica out of sync", || has_about(4 * SMALL)).await;
    });
}
