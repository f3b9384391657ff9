//! The size of a leader's responses to a follower, and who gets into them.

use super::*;

#[test]
fn a_full_response_takes_no_batch_of_a_further_shard() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(24).await;
        produce_to_all(&world, &ids, -1, &[7; 1_000]).await;
        world.settle(&ids).await;
        let [leader, follower, _] = BROKERS;
        let replica_epoch = world.decider.image().broker(follower).expect("registered").epoch.0;
        let led = ids.iter().filter(|id| world.leader(**id) == Some(leader));
        let partitions = Vec::from_iter(led.map(|id| RequestPartition {
            partition: id.partition.0,
            partition_max_bytes: 1 << 20,
            current_leader_epoch: 0,
            durable_end: 0,
            partition_epoch: 100,
            ..Default::default()
        }));
        let topic_id = ids[0].topic;
        let topics =
            [RequestTopic { topic_id, partitions: (&partitions[..]).into(), ..Default::default() }];
        let request = FetchRequest {
            replica_state: ReplicaState { replica_id: follower.0, replica_epoch },
            max_bytes: 100,
            session_id: 1,
            session_epoch: 0,
            stream_seq: 0,
            topics: (&topics).into(),
            ..Default::default()
        };
        // The connections land on both shards. Only the first partition gives a batch beyond the limit.
        let mut counts = std::collections::BTreeSet::new();
        for _ in 0..8 {
            let mut link = world.connect(leader, PEERS).await;
            let answer = call(&mut link, &request, VERSION).await;
            let response: FetchResponse<'_> = answer.decode(VERSION).expect("an answer");
            counts.insert(response.topics.first().map_or(0, |topic| topic.partitions.len()));
        }
        assert_eq!(counts, [1].into());
    });
}

#[test]
fn a_stream_that_never_waits_still_sees_the_partitions_of_other_shards() {
    each_seed(4, |seed| {
        // Each follower has one stream, which spans all shards of the leader.
        let world = World::with_shards(seed, [3, 1, 1], |_| ());
        world.sim.run_until(async {
            let ids = world.create(24).await;
            world.settle(&ids).await;
            let [leader, follower, _] = BROKERS;
            let led =
                Vec::from_iter(ids.into_iter().filter(|id| world.leader(*id) == Some(leader)));
            world.net.set_rate(world.machine(leader), world.machine(follower), 1_000_000);
            let end = |broker, id| world.partition(broker, id).expect("it is open").log().end();
            let mut link = world.connect(leader, CLIENTS).await;
            // A backlog of four seconds.
            for _ in 0..400 {
                world.produce(&mut link, led[0], 1, &[7; 10_000]).await.expect("it is taken");
            }
            for &id in led[1..].iter().chain(&led[1..]) {
                world.produce(&mut link, id, 1, b"small").await.expect("it is taken");
                world.until("it is copied", || end(follower, id) == end(leader, id)).await;
                assert!(end(follower, led[0]) < end(leader, led[0]), "{id} waited for the backlog");
            }
        });
    });
}
