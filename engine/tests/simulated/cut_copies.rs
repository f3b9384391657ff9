//! A truncation that sets its records aside loses none of them, wherever it is interrupted.

use std::collections::BTreeSet;
use std::ops::Range;

use engine::batch::batches;
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Cut, End, Fault, Node, OpKind, Side, Sim, SimEnv};
use engine::ids::Offset;
use engine::log::Log;
use engine::{Store, StoreOptions};

const RECORDS: u64 = 10;

/// One life of a process, whose log has three records in a segment. `None` if it is cut off.
fn live<T>(node: &Node, work: impl AsyncFnOnce(&Log<SimEnv>) -> T) -> Option<T> {
    let env = node.env();
    let done = node.run(async {
        env.create_dir("/data".as_ref()).await.unwrap();
        env.sync_dir("/".as_ref()).await.unwrap();
        let mut options = StoreOptions::default();
        (options.journal.part_bytes, options.cache_bytes) = (256 << 10, 4 << 20);
        let store = Store::open_with(&env, "/data", options).await.unwrap();
        let config = LogConfig { segment_bytes: 3_500, ..LogConfig::default() };
        let log = store.log_with("t", config).await.unwrap();
        if log.log().end() == Offset::ZERO && kept(node).is_empty() {
            for _ in 0..RECORDS {
                log.append([[7; 1_000]]).await.unwrap();
            }
            log.log().flush().await.unwrap();
        }
        work(log.log()).await
    });
    node.end(End::PowerCut);
    done
}

/// The offsets of the intact batches in all cut copies.
fn kept(node: &Node) -> BTreeSet<u64> {
    let files = node.disk().files().into_iter().filter(|path| path.contains(".cut/"));
    let each = files.flat_map(|path| {
        let bytes = node.disk().bytes(path.as_ref()).unwrap();
        let intact = batches(&bytes).map_while(Result::ok).filter(|it| it.verify_crc());
        Vec::from_iter(intact.map(|it| it.base_offset().value()))
    });
    each.collect()
}

async fn set_aside(log: &Log<SimEnv>, from: u64) -> Offset {
    log.set_aside_from(Offset::new(from)).await.expect("a healthy disk")
}

/// The steps of the disk during an undisturbed truncation.
fn steps(from: u64) -> Range<u64> {
    let sim = Sim::new(1);
    let node = sim.node();
    let work = async |log: &Log<SimEnv>| {
        let first = node.disk().steps();
        set_aside(log, from).await;
        first..node.disk().steps()
    };
    live(&node, work).unwrap()
}

#[test]
fn no_crash_loses_a_record_that_is_being_set_aside() {
    for from in [0, 3, 4, 9] {
        for step in steps(from) {
            for (side, end) in [(Side::Before, End::Kill), (Side::After, End::PowerCut)] {
                let sim = Sim::new(1);
                let node = sim.node();
                node.disk().cut_at(Cut { step, side, end });
                live(&node, async |log| set_aside(log, from).await);
                let at = format!("from {from}, {end:?} at step {step}");
                let end = live(&node, async |log| set_aside(log, from).await);
                assert_eq!(end, Some(Offset::new(from)), "{at}");
                assert_eq!(kept(&node), BTreeSet::from_iter(from..RECORDS), "{at}");
            }
        }
    }
}

#[test]
fn a_log_stays_whole_while_there_is_no_room_for_the_copy() {
    let sim = Sim::new(1);
    let node = sim.node();
    live(&node, async |log| {
        node.disk().fail(Fault::enospc(OpKind::Create).under("/data/t.cut.tmp"));
        assert!(log.set_aside_from(Offset::new(4)).await.is_err());
        assert_eq!((log.end().value(), log.is_open()), (RECORDS, true));
        node.disk().heal();
        set_aside(log, 4).await;
    });
    assert_eq!(kept(&node), BTreeSet::from_iter(4..RECORDS));
}
