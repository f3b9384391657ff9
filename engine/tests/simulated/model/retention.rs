//! Tests of retention by age and size.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, check_trusted};
use engine::env::sim::Node;
use engine::time::Timestamp;

use super::*;

/// How many segments a log has.
fn segments(node: &Node) -> usize {
    node.disk().files().iter().filter(|path| path.ends_with(".log")).count()
}

impl World {
    async fn with_config(env: &SimEnv, random: Random, config: LogConfig) -> World {
        let mut world = World::new(env.clone(), random).await;
        world.config = config;
        world.log.configure(Rc::new(config));
        world
    }

    /// Appends a batch of one record with this time.
    fn append_at(&self, time: i64) {
        let mut builder = BatchBuilder::new(u32::MAX);
        let timestamp = Timestamp(time);
        let value = Some(&b"a record of an old client"[..]);
        builder.push(&NewRecord { timestamp, value, ..NewRecord::default() }).unwrap();
        let bytes = builder.build().unwrap();
        self.log.append(&check_trusted(&bytes).unwrap(), LeaderEpoch(0)).unwrap();
    }
}

#[test]
fn one_round_removes_all_that_is_due() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    let random = sim.workload(0);
    node.run(async {
        let config = LogConfig { segment_bytes: 3_000, ..LogConfig::default() };
        let mut world = World::with_config(&env, random, config).await;
        while segments(&node) < 100 {
            world.append();
            world.log.flush().await.unwrap();
        }
        world.log.configure(Rc::new(LogConfig { retention_bytes: Some(0), ..config }));
        world.log.retain(world.log.end()).await.unwrap();
        assert_eq!((segments(&node), world.log.start()), (1, world.log.end()));
    })
    .expect("nobody ends the node");
}

#[test]
fn records_without_a_time_have_that_of_their_file() {
    for opened_again in [false, true] {
        let sim = Sim::new(1);
        let node = sim.node();
        let env = node.env();
        let random = sim.workload(0);
        node.run(async {
            let config = LogConfig {
                segment_ms: 60_000,
                retention_ms: Some(600_000),
                ..LogConfig::default()
            };
            let mut world = World::with_config(&env, random, config).await;
            let wait = |seconds| env.sleep_until(env.now().after(Duration::from_secs(seconds)));
            for _ in 0..20 {
                world.append_at(-1);
                world.log.flush().await.unwrap();
            }
            assert_eq!(segments(&node), 1, "no batch needs a segment of its own");
            wait(61).await;
            world.append_at(-1);
            world.log.flush().await.unwrap();
            assert_eq!(segments(&node), 2, "the first one is old enough");
            if opened_again {
                world.log.close().await.unwrap();
                let config = Rc::new(world.config);
                let log = Log::open(&env, Path::new(DIR), identity(), config, &world.shared).await;
                world.log = log.unwrap().0;
            }
            world.log.retain(world.log.end()).await.unwrap();
            assert_eq!(world.log.start().value(), 0, "nothing is due");
            wait(580).await;
            world.log.retain(world.log.end()).await.unwrap();
            assert_eq!(world.log.start().value(), 20, "its file is ten minutes old");
            wait(25).await;
            world.log.retain(world.log.end()).await.unwrap();
            assert_eq!(world.log.start().value(), 21, "the active one is rolled, and goes, too");
        })
        .expect("nobody ends the node");
    }
}
