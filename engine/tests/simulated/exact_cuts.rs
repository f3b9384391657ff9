//! A truncation within a batch is cut off at each of its steps, and again while an opening finishes it.

use std::cell::Cell;
use std::rc::Rc;

use engine::Store;
use engine::config::LogConfig;
use engine::env::sim::{Cut, End, Node, Side, Sim, SimEnv, seeds};
use engine::env::{Env, File, Open};
use engine::ids::Offset;
use engine::log::{Cleaner, TruncateError};
use engine::store::{StoreLog, StoreMutant};

const RECORDS: u64 = 15;

fn value(offset: u64, is_new: bool) -> Vec<u8> {
    vec![offset as u8 + 100 * u8::from(is_new); 700]
}

async fn open(env: &SimEnv) -> (Store<SimEnv>, StoreLog<SimEnv>) {
    let store = Store::open(env, "/data").await.unwrap();
    let config = LogConfig { segment_bytes: 8_000, ..LogConfig::default() };
    let log = store.log_with("t", config).await.unwrap();
    (store, log)
}

/// Three batches of five records, of which the last begins a segment.
async fn fill(log: &StoreLog<SimEnv>) {
    for first in (0..RECORDS).step_by(5) {
        log.append((first..first + 5).map(|offset| value(offset, false))).await.unwrap();
    }
    log.sync().await.unwrap();
}

async fn values(log: &StoreLog<SimEnv>) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        let records = log.read(log.log().start().plus(all.len() as u64)).await.unwrap();
        if records.is_empty() {
            return all;
        }
        all.extend(records.into_iter().map(|it| it.value.unwrap()));
    }
}

fn cut_soon(node: &Node, steps: u64, end: End) {
    let side = if node.env().random().is_multiple_of(2) { Side::After } else { Side::Before };
    node.disk().cut_at(Cut { step: node.disk().steps().saturating_add(steps), side, end });
}

fn cut_off(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let (node, dice) = (sim.node(), sim.workload(0));
    let offset = dice.below(RECORDS);
    let start = dice.below(offset + 1) * dice.below(2);
    let ends = [(); 2].map(|()| if dice.chance(2, 3) { End::PowerCut } else { End::Kill });
    // The truncation has returned, and a new record behind it is synced.
    let (is_truncated, is_appended) = (Cell::new(false), Cell::new(false));
    let env = node.env();
    node.run(async {
        let (_store, log) = open(&env).await;
        fill(&log).await;
        log.log().delete_before(Offset::new(start), log.log().end()).await.unwrap();
        cut_soon(&node, dice.below(50), ends[0]);
        log.log().truncate_exactly(Offset::new(offset)).await.unwrap();
        is_truncated.set(true);
        log.append([value(offset, true)]).await.unwrap();
        log.sync().await.unwrap();
        is_appended.set(true);
    });
    node.end(ends[0]);
    let env = node.env();
    cut_soon(&node, dice.below(60), ends[1]);
    node.run(open(&env));
    node.end(ends[1]);
    let env = node.env();
    cut_soon(&node, u64::MAX, End::Kill);
    let found = node.run(async {
        let (_store, log) = open(&env).await;
        (log.log().start().value(), values(&log).await, log.log().may_have_holes())
    });
    let old = |end| Vec::from_iter((start..end).map(|offset| value(offset, false)));
    let with_new = [old(offset), vec![value(offset, true)]].concat();
    let allowed = match (is_truncated.get(), is_appended.get()) {
        // A truncation between batches removes one segment after the other.
        (false, _) => {
            Vec::from_iter((offset..=RECORDS).filter(|it| *it == offset || it % 5 == 0).map(old))
        }
        (true, false) => vec![old(offset), with_new],
        (true, true) => vec![with_new],
    };
    let (found_start, found, may_have_holes) = found.unwrap();
    if may_have_holes {
        return Err("ErrorsHaveCauses: a further truncation would be refused".into());
    }
    if found_start != start || !allowed.contains(&found) {
        return Err(format!(
            "AckedIsNeverLost: {} records from {found_start}, for {start}..{offset}",
            found.len()
        ));
    }
    match node.disk().files().into_iter().find(|path| path.contains("truncation")) {
        Some(path) => Err(format!("{path} stays")),
        None => Ok(()),
    }
}

#[test]
fn a_crash_leaves_the_records_below_the_offset_and_no_others_once_it_has_returned() {
    seeds::all(seeds::chosen(600), cut_off);
}

#[test]
fn mutants_are_caught() {
    use StoreMutant::{DropCutBatchEarly, KeepUnknownHoles, ReviveCutBatch};
    for mutant in [DropCutBatchEarly, ReviveCutBatch, KeepUnknownHoles] {
        seeds::catch(mutant, cut_off);
    }
}

#[test]
fn the_kept_records_may_take_the_reserve_and_a_disk_without_any_room_changes_nothing() {
    let node = Sim::new(1).node();
    let env = node.env();
    node.run(async {
        let (_store, log) = open(&env).await;
        fill(&log).await;
        log.log().maintain().await.unwrap();
        log.log().configure(Rc::new(LogConfig { reserve_percent: 100, ..*log.log().config() }));
        node.disk().set_capacity(Some(node.disk().used()));
        let refused = log.log().truncate_exactly(Offset::new(7)).await;
        assert!(matches!(refused, Err(TruncateError::Device(_))), "{refused:?}");
        assert_eq!(values(&log).await.len() as u64, RECORDS);
        node.disk().set_capacity(Some(node.disk().used() + (100 << 10)));
        log.log().truncate_exactly(Offset::new(7)).await.unwrap();
        assert_eq!(values(&log).await, Vec::from_iter((0..7).map(|offset| value(offset, false))));
        assert!(log.append([value(7, true)]).await.is_err(), "only the reserve is left");
    })
    .unwrap();
}

#[test]
fn a_compacted_log_without_checkpoints_is_cut_only_among_its_later_records() {
    let node = Sim::new(1).node();
    let env = node.env();
    node.run(async {
        let (store, log) = open(&env).await;
        let config = LogConfig { compacts: true, ..*log.log().config() };
        fill(&log).await;
        log.log().configure(Rc::new(config));
        env.sleep_until(env.now().after(std::time::Duration::from_secs(5))).await;
        log.log().compact(&mut Cleaner::new(1 << 20), log.log().end()).await.unwrap().unwrap();
        store.close().await.unwrap();
        for slot in ["/data/t/checkpoint.a", "/data/t/checkpoint.b"] {
            env.open_file(slot.as_ref(), Open::Write).await.unwrap().resize(3).await.unwrap();
        }
        let (_store, log) = open(&env).await;
        let refused = log.log().truncate_exactly(Offset::new(12)).await;
        assert!(matches!(refused, Err(TruncateError::Compacted { .. })), "{refused:?}");
        log.append(["one", "two"]).await.unwrap();
        log.log().truncate_exactly(Offset::new(RECORDS + 1)).await.unwrap();
        assert_eq!(log.log().end().value(), RECORDS + 1);
    })
    .unwrap();
}

#[test]
fn the_compacted_part_is_refused_and_keeps_its_records_without_a_key() {
    let node = Sim::new(1).node();
    let env = node.env();
    node.run(async {
        let (_store, log) = open(&env).await;
        fill(&log).await;
        let config = LogConfig { compacts: true, keeps_keyless: true, ..*log.log().config() };
        log.log().configure(Rc::new(config));
        env.sleep_until(env.now().after(std::time::Duration::from_secs(5))).await;
        log.log().compact(&mut Cleaner::new(1 << 20), log.log().end()).await.unwrap().unwrap();
        let refused = log.log().truncate_exactly(Offset::new(7)).await;
        assert!(matches!(refused, Err(TruncateError::Compacted { .. })), "{refused:?}");
        log.log().truncate_exactly(Offset::new(12)).await.unwrap();
        assert_eq!(values(&log).await.len(), 12);
    })
    .unwrap();
}
