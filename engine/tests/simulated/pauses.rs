//! Lookups by time in thin logs: right whatever happens to the log, and without its file where they fall into a pause.

use engine::batch::{BatchBuilder, Codec, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Sim, seeds};
use engine::ids::{LeaderEpoch, Offset};
use engine::log::Bounds;
use engine::time::Timestamp;

use crate::descriptors::{append, open, start};

#[test]
fn a_time_between_recent_batches_needs_no_descriptor() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        let now = env.wall().0;
        (0..3).for_each(|second| append(&log, now + 1_000 * second));
        log.flush().await.unwrap();
        env.sleep_until(env.now().after(std::time::Duration::from_secs(120))).await;
        for _ in 0..3 {
            log.maintain().await.unwrap();
            log.rest();
        }
        assert!(!log.is_cached(Offset::ZERO));
        node.disk().set_open_files_max(0);
        for (time, offset) in [(0, 0), (now, 0), (now + 1, 1), (now + 2_000, 2)] {
            let found = log.find_time(Timestamp(time), log.end()).await.unwrap().unwrap();
            assert_eq!(
                (found.offset.value(), found.timestamp.0),
                (offset, now + 1_000 * offset as i64)
            );
        }
        assert_eq!(log.find_time(Timestamp(now + 1), Offset::new(1)).await.unwrap(), None);
        assert_eq!(log.max_time(log.end()).await.unwrap().unwrap().offset.value(), 2);
    })
    .expect("nobody ends the node");
}

#[test]
fn lookups_agree_with_the_records_through_cuts_and_rolls() {
    seeds::all(seeds::chosen(100), |seed| {
        let sim = Sim::new(seed);
        let (node, random) = (sim.node(), sim.workload(0));
        let env = node.env();
        node.run(async {
            let config = LogConfig { segment_bytes: 3_000, ..LogConfig::default() };
            let log = open(&env, 0, config, &start(&env, Bounds::default()).await).await;
            let (begun, mut times) = (env.wall().0, Vec::new());
            let mut now = begun;
            for _ in 0..80 {
                let some = log.start().plus(random.below(log.end().since(log.start()) + 1));
                match random.below(12) {
                    0 => drop(log.truncate_to(some).await.unwrap()),
                    1 => drop(log.delete_before(some, log.end()).await.unwrap()),
                    2 => log.rest(),
                    _ => {
                        let codec = [Codec::None, Codec::Lz4][random.below(2) as usize];
                        let mut builder = BatchBuilder::new(1 << 20).codec(codec);
                        for _ in 0..=random.below(3) {
                            now += random.below(600) as i64 - 200;
                            builder
                                .push(&NewRecord {
                                    timestamp: Timestamp(now),
                                    ..NewRecord::default()
                                })
                                .unwrap();
                            times.push(now);
                        }
                        let batch = builder.build().unwrap();
                        log.append(&check_trusted(&batch).unwrap(), LeaderEpoch(0)).unwrap();
                    }
                }
                times.truncate(log.end().value() as usize);
                let records =
                    || (0..).zip(times.iter().copied()).skip(log.start().value() as usize);
                for _ in 0..5 {
                    let time = now + 300 - random.below(4_000) as i64;
                    let found = log.find_time(Timestamp(time), log.end()).await.unwrap();
                    let found = found.map(|it| (it.offset.value(), it.timestamp.0));
                    assert_eq!(found, records().find(|(_, at)| *at >= time), "seed {seed}");
                }
            }
        })
        .expect("nobody ends the node");
        Ok(())
    });
}
