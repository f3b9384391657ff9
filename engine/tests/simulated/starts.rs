//! Many logs move their starts at once.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use engine::Store;
use engine::env::sim::{Cut, End, Side, Sim, SimEnv, Speed, seeds};
use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::log::Log;
use engine::store::StoreMutant;
use engine::wait::Watch;

use crate::write_behind::append;

const BATCHES: u64 = 4;

async fn open(env: &SimEnv, count: usize) -> (Store<SimEnv>, Vec<Log<SimEnv>>) {
    let (store, mut logs) = (Store::open(env, "/data").await.unwrap(), Vec::new());
    for name in 0..count {
        logs.push(store.log(&name.to_string()).await.unwrap().log().clone());
    }
    (store, logs)
}

async fn fill(logs: &[Log<SimEnv>]) {
    logs.iter().for_each(|log| (0..BATCHES).for_each(|_| _ = append(log, 100).unwrap()));
    for log in logs {
        log.synced().reach(log.end().value()).await.unwrap();
    }
}

/// Deletes in all logs side by side, and notes each start that was promised.
async fn delete(env: &SimEnv, logs: &[Log<SimEnv>], to: u64, promised: &Rc<RefCell<Vec<u64>>>) {
    let ended = Watch::new(0);
    for (at, log) in logs.iter().cloned().enumerate() {
        let (ended, promised) = (ended.clone(), promised.clone());
        env.spawn(Queue::Request, async move {
            let start = log.delete_before(Offset::new(to), log.end()).await.unwrap();
            promised.borrow_mut()[at] = start.value();
            ended.raise(ended.value() + 1);
        });
    }
    ended.reach(logs.len() as u64).await.unwrap();
}

async fn markers(env: &SimEnv, log: usize) -> Vec<String> {
    let files = env.list(format!("/data/{log}").as_ref()).await.unwrap();
    files.into_iter().map(|it| it.name).filter(|name| name.ends_with(".start")).collect()
}

/// Cuts the power somewhere within three rounds of deletions, of which the last takes all records.
fn cut_amid_deletions(seed: u64) -> Result<(), String> {
    const LOGS: usize = 40;
    let sim = Sim::new(seed);
    let (node, promised) = (sim.node(), Rc::new(RefCell::new(vec![0; LOGS])));
    let env = node.env();
    node.run(async {
        let (_store, logs) = open(&env, LOGS).await;
        fill(&logs).await;
        let steps = env.random() % (LOGS as u64 * if seed.is_multiple_of(4) { 20 } else { 4 });
        let step = node.disk().steps() + steps;
        node.disk().cut_at(Cut { step, side: Side::After, end: End::PowerCut });
        for to in [1, 2, BATCHES] {
            delete(&env, &logs, to, &promised).await;
        }
    });
    node.end(End::PowerCut);
    node.disk().cut_at(Cut { step: u64::MAX, side: Side::After, end: End::PowerCut });
    let env = node.env();
    let found = node.run(async {
        let (_store, logs) = open(&env, LOGS).await;
        Vec::from_iter(logs.iter().map(|log| (log.start().value(), log.end().value())))
    });
    for ((start, end), promised) in found.unwrap().into_iter().zip(promised.take()) {
        if start < promised || end != BATCHES {
            return Err(format!("DeletedStaysDeleted: {start}..{end}, after {promised}"));
        }
    }
    Ok(())
}

/// A log with a marker begins anew below it, and grows beyond it again.
fn restart_below_marker(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let node = sim.node();
    let env = node.env();
    node.run(async {
        let (_store, logs) = open(&env, 1).await;
        fill(&logs).await;
        logs[0].delete_before(Offset::new(3), logs[0].end()).await.unwrap();
        logs[0].restart_at(Offset::new(1)).await.unwrap();
        fill(&logs).await;
    });
    node.end(End::PowerCut);
    let env = node.env();
    match node.run(async { open(&env, 1).await.1[0].start().value() }).unwrap() {
        1 => Ok(()),
        start => Err(format!("AckedIsNeverLost: it starts at {start}")),
    }
}

#[test]
fn a_power_cut_brings_no_deleted_record_back() {
    seeds::all(seeds::chosen(60), cut_amid_deletions);
}

#[test]
fn a_marker_hides_no_later_record() {
    seeds::all(seeds::chosen(20), restart_below_marker);
}

#[test]
fn mutants_are_caught() {
    for mutant in [StoreMutant::StartUnsynced, StoreMutant::JoinBegunFlush] {
        seeds::catch(mutant, cut_amid_deletions);
    }
    seeds::catch(StoreMutant::KeepStartMarker, restart_below_marker);
}

#[test]
fn a_thousand_deletions_take_the_time_of_a_few_flushes() {
    let sim = Sim::new(1);
    let env = sim.node().env();
    env.node().run(async {
        let (_store, logs) = open(&env, 1_000).await;
        fill(&logs).await;
        let latency = Duration::from_millis(10);
        let speed = Speed { bytes_per_second: 1 << 30, latency, per_request: Duration::ZERO };
        env.node().disk().set_speed(Some(speed));
        let (steps, begun) = (env.node().disk().steps(), env.now());
        delete(&env, &logs, 1, &Rc::new(vec![0; logs.len()].into())).await;
        let (steps, took) = (env.node().disk().steps() - steps, env.now().since(begun));
        assert!(steps < 1_200 && took < 20 * latency, "{steps} steps in {took:?}");
    });
}

#[test]
fn maintenance_and_a_clean_close_leave_no_marker() {
    let sim = Sim::new(1);
    let env = sim.node().env();
    env.node().run(async {
        let (store, logs) = open(&env, 2).await;
        fill(&logs).await;
        for to in [1, 2] {
            delete(&env, &logs, to, &Rc::new(vec![0; 2].into())).await;
        }
        assert_eq!(markers(&env, 0).await, ["00000000000000000002.start"]);
        logs[0].maintain().await.unwrap();
        assert_eq!([markers(&env, 0).await.len(), markers(&env, 1).await.len()], [0, 1]);
        store.close().await.unwrap();
        assert!(markers(&env, 1).await.is_empty());
        let (_store, logs) = open(&env, 2).await;
        assert!(logs.iter().all(|log| log.start() == Offset::new(2)));
    });
}

#[test]
fn a_marker_beyond_the_end_of_its_log_is_given_up() {
    let sim = Sim::new(1);
    let env = sim.node().env();
    env.node().run(async {
        let (store, logs) = open(&env, 1).await;
        fill(&logs).await;
        store.close().await.unwrap();
        env.create_empty("/data/0/00000000000000000006.start".as_ref()).await.unwrap();
        for round in 1..3 {
            let (store, logs) = open(&env, 1).await;
            assert_eq!([logs[0].start(), logs[0].end()].map(Offset::value), [4, round * BATCHES]);
            fill(&logs).await;
            store.close().await.unwrap();
        }
    });
}
