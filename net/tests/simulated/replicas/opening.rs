//! Replicas that do not open at the first try, and responses that take long.

use engine::env::sim::{Fault, OpKind};
use net::wire::metadata::{self, MetadataRequest};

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
        world.begin(follower);
        world.sleep(20_000).await;
        assert!(world.partition(follower, ids[0]).is_none());
        disk.heal();
        world.settle(&ids).await;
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
