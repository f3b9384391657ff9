//! Replicas that do not open at the first try, and responses that take long.

use std::path::Path;

use engine::env::sim::{Fault, OpKind, SimDisk};
use engine::ids::PartitionIndex;
use wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::metadata;
use wire::metadata::MetadataRequest;

use super::*;

#[test]
fn a_follower_opens_its_rebuilt_copy_when_there_is_room_again() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let (follower, ids) = (BROKERS[2], world.create(1).await);
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let partition = world.partition(follower, ids[0]).expect("open");
        partition.close().await.expect("a healthy device");
        let (env, dir) = (world.machine(follower).env(), partition.log().dir().to_owned());
        env.remove(&dir.join(format!("{:020}.log", 0))).await.expect("it is there");
        world.end(follower, End::Kill);
        let disk = world.machine(follower).disk();
        disk.fail(Fault::enospc(OpKind::Create).under(dir.to_str().expect("text")));
        disk.fail(Fault::enospc(OpKind::Rename).times(3));
        world.begin(follower);
        world.sleep(20_000).await;
        assert!(world.partition(follower, ids[0]).is_none());
        let epoch = world.partition(BROKERS[0], ids[0]).expect("open").epoch();
        assert!(epoch.0 < 3, "a removal that fails begins no further leader epoch");
        let is_kept = || disk.files().iter().any(|it| it.contains(".damaged/"));
        assert!(is_kept(), "the other replicas may yet fail");
        disk.heal();
        world.settle(&ids).await;
        world.until("the damaged copy is gone", || !is_kept()).await;
    });
}

#[test]
fn a_download_may_take_longer_than_its_patience() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let host = world.sim.node();
        let mut link = world.connect_from(&host.env(), BROKERS[0], CLIENTS).await;
        world.net.set_rate(world.machine(BROKERS[0]), &host, 100_000);
        // The response repeats these names.
        let names = Vec::from_iter((0..50).map(|number| format!("{number:30000}")));
        let topics =
            names.iter().map(|it| metadata::RequestTopic { name: Some(it), ..Default::default() });
        let all = MetadataRequest { topics: Some(topics.collect()), ..Default::default() };
        let within = Duration::from_secs(5);
        assert!(link.download(&all, 9, within).await.is_ok());
        assert!(link.call(&all, 9, within).await.is_err());
    });
}

/// The coordinator of a transactional id.
async fn coordinator(world: &World, key: &str) -> BrokerId {
    let request = FindCoordinatorRequest { key, key_type: 1, ..Default::default() };
    let answer = call(&mut world.connect(BROKERS[0], CLIENTS).await, &request, 2).await;
    world.sleep(1_000).await;
    BrokerId(answer.decode::<FindCoordinatorResponse<'_>>(2).expect("an answer").node_id)
}

/// A coordinator loads its log again after `harm` to its disk. Its client must then go on with the next epoch.
fn reload(harm: impl Fn(&SimDisk, &Path)) {
    let world = World::new(1, |options| options.broker.transactions.topic.partitions = 1);
    world.sim.run_until(async {
        let init = async || {
            let broker = coordinator(&world, "id").await;
            let request = InitProducerIdRequest {
                transactional_id: Some("id"),
                transaction_timeout_ms: 1_000,
                ..Default::default()
            };
            let answer = call(&mut world.connect(broker, CLIENTS).await, &request, 4).await;
            (broker, answer.decode::<InitProducerIdResponse>(4).expect("an answer"))
        };
        init().await;
        let ((broker, before), image) = (init().await, world.decider.image());
        let topic = image.topic("__transaction_state").expect("it was made").id;
        let id = TopicPartition { topic, partition: PartitionIndex(0) };
        let partition = world.partition(broker, id).expect("open");
        partition.maintain().await.expect("a healthy device");
        partition.maintain().await.expect("a healthy device");
        (0..2).for_each(|_| partition.log().rest());
        harm(&world.machine(broker).disk(), &partition.log().dir().join(format!("{:020}.log", 0)));
        // It leads on, in a new epoch.
        let replicas = Some(vec![broker, BROKERS[broker.0 as usize % 3]]);
        let partitions = vec![Reassignment {
            topic: "__transaction_state".into(),
            partition: id.partition,
            replicas,
        }];
        world.decide(Request::AlterReassignments { partitions, keep_factor: false });
        world.sleep(10_000).await;
        let (_, after) = init().await;
        assert_eq!((after.error_code, after.producer_id), (ErrorCode::None, before.producer_id));
    });
}

#[test]
fn a_coordinator_loads_although_descriptors_ran_out() {
    reload(|disk, file| {
        disk.fail(Fault::emfile(OpKind::Open).under(file.to_str().unwrap()).times(3))
    });
}

#[test]
fn a_coordinator_whose_log_is_damaged_hands_over() {
    reload(|disk, file| assert!(disk.rot(file, 8 * 70)));
}

#[test]
fn a_coordinator_whose_log_stays_unreadable_hands_over() {
    reload(|disk, file| disk.fail(Fault::eio(OpKind::Read).under(file.to_str().unwrap())));
}

#[test]
fn a_follower_whose_truncation_meets_damage_is_repaired() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let ids = world.create(1).await;
        produce_to_all(&world, &ids, -1, b"first").await;
        world.settle(&ids).await;
        let follower = world.partition(BROKERS[2], ids[0]).expect("open");
        let (log, batch) = (follower.log(), world.bytes(BROKERS[2], ids[0]).await);
        let batch = engine::batch::check_trusted(&batch).expect("sound");
        log.append(&batch, follower.epoch()).expect("it diverges");
        // Until only the file has both batches.
        world.sleep(61_000).await;
        assert!(
            world.machine(BROKERS[2]).disk().rot(&log.dir().join(format!("{:020}.log", 0)), 8 * 70)
        );
        let (broker, partitions) = (BROKERS[0], vec![(ids[0], follower.epoch())]);
        let epoch = world.decider.image().broker(broker).expect("registered").epoch;
        world.decide(Request::BumpLeaderEpoch { broker, epoch, partitions });
        // The truncation passes over the damage, and its repair follows.
        world.sleep(1_000).await;
        world.settle(&ids).await;
    });
}
