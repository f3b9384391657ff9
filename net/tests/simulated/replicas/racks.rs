//! Consumers that read from a follower in their rack (KIP-392).

use net::broker::options::Options;
use net::transport::link::Link;
use replication::mutant::Mutant;

use super::*;

/// The outcome of a Fetch for one partition.
#[derive(Debug, PartialEq, Eq)]
enum Fetched {
    Batches(usize),
    Redirected(BrokerId),
    Failed(ErrorCode),
}

const NOT_HERE: Fetched = Fetched::Failed(ErrorCode::NotLeaderOrFollower);

/// Three brokers in the racks `r1` to `r3`.
fn in_racks(seed: u64, change: impl Fn(&mut Options)) -> World {
    World::new(seed, |options| {
        options.broker.rack = Some(format!("r{}", options.me));
        options.broker.prefers_rack = true;
        change(options);
    })
}

/// Fetches from `offset` with the other fields of `request`.
async fn fetch(
    link: &mut Link<engine::env::sim::SimEnv>,
    id: TopicPartition,
    offset: i64,
    request: FetchRequest<'_>,
) -> Fetched {
    let partitions = [RequestPartition {
        fetch_offset: offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    }];
    let partitions = (&partitions).into();
    let topics = [RequestTopic { topic_id: id.topic, partitions, ..Default::default() }];
    let FetchRequest { rack_id, replica_state, max_wait_ms, .. } = request;
    let request = FetchRequest {
        rack_id,
        replica_state,
        max_wait_ms,
        min_bytes: 1,
        topics: (&topics).into(),
        ..Default::default()
    };
    let answer = call(link, &request, 16).await;
    let response: FetchResponse<'_> = answer.decode(16).expect("an answer");
    let part = response.topics.first().and_then(|topic| topic.partitions.first()).expect("one");
    let batches = part.records.map_or(0, |it| engine::batch::batches(it.bytes()).count());
    match (part.error_code, part.preferred_read_replica) {
        (ErrorCode::None, -1) => Fetched::Batches(batches),
        (ErrorCode::None, id) => Fetched::Redirected(BrokerId(id)),
        (error, _) => Fetched::Failed(error),
    }
}

fn from_rack(rack_id: &str, max_wait_ms: i32) -> FetchRequest<'_> {
    FetchRequest { rack_id, max_wait_ms, ..Default::default() }
}

#[test]
fn a_consumer_is_sent_to_its_rack_and_back_when_the_follower_cannot_serve() {
    each_seed(2, |seed| {
        let world = in_racks(seed, |_| ());
        world.sim.run_until(async {
            let ids = world.create(1).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.settle(&ids).await;
            let ([leader, near, _], id) = (BROKERS, ids[0]);
            let out_of_range = Fetched::Failed(ErrorCode::OffsetOutOfRange);
            for (broker, rack, offset, expected) in [
                (leader, "r2", 0, Fetched::Redirected(near)),
                (leader, "r2", 1, Fetched::Redirected(near)),
                (leader, "r2", 2, out_of_range),
                (leader, "r1", 0, Fetched::Batches(1)),
                (leader, "elsewhere", 0, Fetched::Batches(1)),
                (leader, "", 0, Fetched::Batches(1)),
                (near, "r2", 0, Fetched::Batches(1)),
                (near, "r2", 2, NOT_HERE),
                (near, "", 0, NOT_HERE),
            ] {
                let mut link = world.connect(broker, CLIENTS).await;
                // A wait beyond the link's patience: none of these may wait. The second finds the kept offsets.
                for _ in 0..2 {
                    let fetched = fetch(&mut link, id, offset, from_rack(rack, 100_000)).await;
                    assert_eq!(fetched, expected, "{broker} {rack} {offset}");
                }
            }

            let mut at_follower = world.connect(near, CLIENTS).await;
            let waiting = fetch(&mut at_follower, id, 1, from_rack("r2", 100_000));
            let (fetched, ()) =
                future::zip(waiting, produce_to_all(&world, &ids, -1, b"second")).await;
            assert_eq!(fetched, Fetched::Batches(1), "a commit ends the wait");

            let others = [world.machine(leader), world.machine(BROKERS[2])];
            world.net.partition(&[world.machine(near)], &others);
            produce_to_all(&world, &ids, 1, b"third").await;
            world.until("the follower leaves the ISR", || !world.isr(id).contains(&near)).await;
            world.sleep(100).await;
            let mut at_leader = world.connect(leader, CLIENTS).await;
            assert_eq!(fetch(&mut at_leader, id, 0, from_rack("r2", 0)).await, Fetched::Batches(3));
            assert_eq!(fetch(&mut at_follower, id, 0, from_rack("r2", 0)).await, NOT_HERE);
            let replica_state = ReplicaState { replica_id: -2, replica_epoch: -1 };
            let verifier = FetchRequest { replica_state, ..Default::default() };
            assert_eq!(fetch(&mut at_follower, id, 0, verifier).await, Fetched::Batches(2));
        });
    });
}

#[test]
fn a_follower_serves_only_committed_records() {
    let served = || {
        let world = in_racks(1, |_| ());
        world.sim.run_until(async {
            let ids = world.create(1).await;
            produce_to_all(&world, &ids, -1, b"committed").await;
            world.settle(&ids).await;
            let [leader, near, far] = BROKERS;
            world.net.partition(&[world.machine(far)], &[world.machine(leader)]);
            produce_to_all(&world, &ids, 1, b"not yet").await;
            let has_it =
                || world.partition(near, ids[0]).is_some_and(|it| it.log().end().value() == 2);
            world.until("the follower has the record", has_it).await;
            fetch(&mut world.connect(near, CLIENTS).await, ids[0], 0, from_rack("r2", 0)).await
        })
    };
    assert_eq!(served(), Fetched::Batches(1));
    assert_eq!(
        engine::mutants::with(Some(Mutant::ReadToEnd), served),
        Fetched::Batches(2),
        "the mutant is caught"
    );
}
