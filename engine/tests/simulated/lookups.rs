//! The cost of a search by time. The model checks its results.

use engine::batch::{BatchBuilder, NewRecord, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::Sim;
use engine::ids::{LeaderEpoch, Offset};
use engine::log::{Bounds, Shared};
use engine::time::Timestamp;

use crate::descriptors::open;

/// Damage shows which bytes a search reads.
#[test]
fn a_search_by_time_reads_only_near_its_result() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let log = open(&env, 0, LogConfig::default(), &Shared::new(Bounds::default())).await;
        for time in 0..1_000 {
            let mut builder = BatchBuilder::new(1 << 20);
            let (timestamp, value) = (Timestamp(time), Some(&[7; 1_000][..]));
            builder.push(&NewRecord { timestamp, value, ..NewRecord::default() }).expect("room");
            let batch = builder.build().expect("uncompressed");
            log.append(&check_trusted(&batch).expect("sound"), LeaderEpoch(0)).expect("taken");
        }
        log.flush().await.expect("a healthy disk");
        let segment = node.disk().files().into_iter().find(|path| path.ends_with(".log"));
        let segment = segment.expect("one");
        // Among the records that will be deleted, and among the others.
        assert!([500_000, 1_020_000].iter().all(|at| node.disk().rot(segment.as_ref(), 8 * at)));
        log.delete_before(Offset::new(900), log.end()).await.expect("a healthy disk");
        let first = log.find_time(Timestamp(0), log.end()).await.expect("it reads no damage");
        let latest = log.max_time(log.end()).await.expect("it reads no damage");
        assert_eq!(
            [first, latest].map(|it| it.map(|it| it.offset.value())),
            [Some(900), Some(999)]
        );
    })
    .expect("it runs");
}
