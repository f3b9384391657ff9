//! Waiting work keeps no old metadata, and holds up no other topic.

use std::sync::Arc;

use coordinator::controller::{Assignment, NewTopic};
use engine::ids::PartitionIndex;
use net::metrics::Stage;
use wire::delete_records;
use wire::delete_records::DeleteRecordsRequest;
use wire::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic};
use wire::offset_delete::{OffsetDeleteRequest, OffsetDeleteRequestTopic};

use super::*;

/// Creates a topic that the first broker leads.
fn create(world: &World, name: &str, count: i32) -> Vec<TopicPartition> {
    create_on(world, &BROKERS, name, count)
}

/// Creates a topic that the first of `brokers` leads.
pub fn create_on(
    world: &World,
    brokers: &[BrokerId],
    name: &str,
    count: i32,
) -> Vec<TopicPartition> {
    let all = (0..count).map(PartitionIndex);
    let assignments =
        all.clone().map(|partition| Assignment { partition, replicas: brokers.into() }).collect();
    let topic = NewTopic {
        name: name.into(),
        partitions: -1,
        replication_factor: -1,
        assignments,
        overrides: Vec::new(),
    };
    world.decide(Request::CreateTopics { topics: vec![topic], validate_only: false, by: None });
    let topic = world.decider.image().topic(name).expect("it is created").id;
    all.map(|partition| TopicPartition { topic, partition }).collect()
}

/// Changes a setting of "t", and tells whether its version before that has left the memory.
async fn is_released(world: &World, days: u64) -> bool {
    world.sleep(200).await;
    let old = Arc::downgrade(world.decider.image().topic("t").expect("it is there"));
    let change = Change::Replace(vec![("retention.ms".into(), Some((days << 27).to_string()))]);
    let topics = vec![ConfigChange { name: "t".into(), change }];
    world.decide(Request::AlterConfigs { topics, validate_only: false, by: None });
    world.sleep(200).await;
    old.strong_count() == 0
}

#[test]
fn idle_coordinators_and_requests_that_wait_for_a_follower_keep_no_old_metadata() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let [leader, follower, _] = BROKERS;
        let ids = create(&world, "t", 1);
        create(&world, "__consumer_offsets", 1);
        produce_to_all(&world, &ids, -1, b"one").await;
        world.sleep(30_000).await;
        assert!(is_released(&world, 1).await, "an idle coordinator");
        world.end(follower, End::Kill);
        // The dead broker may keep this version.
        is_released(&world, 2).await;
        let link = async || world.connect(leader, CLIENTS).await;
        let (mut commits, mut forgets, mut deletes) = (link().await, link().await, link().await);
        let (name, group_id) = ("t", "g");

        let partitions = vec![Default::default()].into();
        let topics =
            vec![OffsetCommitRequestTopic { name, partitions, ..Default::default() }].into();
        commits
            .send(&OffsetCommitRequest { group_id, topics, ..Default::default() }, 8)
            .await
            .unwrap();
        assert!(is_released(&world, 3).await, "OffsetCommit");

        let topics =
            vec![OffsetDeleteRequestTopic { name, partitions: vec![Default::default()].into() }]
                .into();
        forgets.send(&OffsetDeleteRequest { group_id, topics }, 0).await.unwrap();
        assert!(is_released(&world, 4).await, "OffsetDelete");

        let partitions =
            vec![delete_records::RequestPartition { partition_index: 0, offset: 1 }].into();
        let topics = vec![delete_records::RequestTopic { name, partitions }].into();
        deletes.send(&DeleteRecordsRequest { topics, timeout_ms: 60_000 }, 2).await.unwrap();
        assert!(is_released(&world, 5).await, "DeleteRecords");

        let has_ended =
            |api| world.options[0].metrics.requests().contains_key(&(api, Stage::Remote));
        assert_eq!(["OffsetCommit", "OffsetDelete", "DeleteRecords"].map(has_ended), [false; 3]);
        drop(deletes);
        world.sleep(300).await;
        assert!(has_ended("DeleteRecords"), "its client has left");
    });
}

#[test]
fn a_follower_opens_a_new_partition_before_the_thousands_of_another_topic() {
    let world = World::with_shards(1, [1; 3], |_| ());
    world.sim.run_until(async {
        let open = |ids: &[TopicPartition]| {
            ids.iter().filter(|id| world.partition(BROKERS[1], **id).is_some()).count()
        };
        let many = create(&world, "many", 2_000);
        world.until("the first are open", || open(&many) > 0).await;
        let few = ["a", "b", "c", "d"].map(|name| create(&world, name, 1)[0]);
        world.until("the few are open", || open(&few) == few.len()).await;
        assert!(open(&many) < many.len() / 4, "{} came first", open(&many));
    });
}
