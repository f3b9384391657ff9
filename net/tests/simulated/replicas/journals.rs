//! A journal has a copy of each batch that waits for a slow device. No writer may bring any number of them.

use wire::api_versions::ApiVersionsRequest;

use super::*;

const VALUE: &[u8] = &[7; 50_000];

fn world() -> World {
    World::new(1, |options| options.journal.waiting_bytes_max = 1 << 20)
}

async fn flood(world: &World, id: TopicPartition) {
    let mut link = world.connect(BROKERS[0], CLIENTS).await;
    for _ in 0..100 {
        world.produce(&mut link, id, 1, VALUE).await.expect("it is taken");
    }
}

/// Connections land on both shards.
async fn floods(world: &World, id: TopicPartition) {
    let two = || future::zip(flood(world, id), flood(world, id));
    let four = || future::zip(two(), two());
    future::zip(four(), four()).await;
}

#[test]
fn writers_wait_for_a_device_that_hangs_and_other_requests_do_not() {
    // The leader's device, then a follower's.
    for broker in [BROKERS[0], BROKERS[1]] {
        let world = world();
        world.sim.run_until(async {
            let ids = world.create(1).await;
            produce_to_all(&world, &ids, -1, b"first").await;
            world.machine(broker).disk().spare_page_cache().set_hang(true);
            let look = async {
                world.sleep(2_000).await;
                let waiting = world.partition(broker, ids[0]).expect("open").log().size();
                // The limit counts whole buffers, and the journal's copies.
                assert!((400_000..1_200_000).contains(&waiting), "{waiting} on {broker}");
                for _ in 0..8 {
                    let mut link = world.connect(broker, CLIENTS).await;
                    call(&mut link, &ApiVersionsRequest::default(), 0).await;
                }
                world.machine(broker).disk().set_hang(false);
            };
            future::zip(floods(&world, ids[0]), look).await;
            world.settle(&ids).await;
        });
    }
}
