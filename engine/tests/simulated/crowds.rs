//! Many logs are created at once, and write their checkpoints at once. They share flushes of their volume.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use engine::checkpoint::Checkpoint;
use engine::config::LogConfig;
use engine::env::sim::{Cut, End, Fault, OpKind, Side, Sim, SimEnv, seeds};
use engine::env::{Env, Queue};
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::log::{Bounds, Log, Shared};
use engine::store::StoreMutant;
use engine::wait::Watch;

use crate::descriptors::{append, open, start};

const LOGS: i32 = 48;

/// Each log's promise: `Some(false)` its files, `Some(true)` also its checkpoint.
type Promised = Rc<RefCell<Vec<Option<bool>>>>;

/// Creates all logs side by side. Each takes a record, and writes a checkpoint.
async fn create_all(env: &SimEnv, shared: &Shared<SimEnv>, promised: &Promised) {
    let ended = Watch::new(0);
    for index in 0..LOGS {
        let (its_env, shared) = (env.clone(), shared.clone());
        let (ended, promised) = (ended.clone(), promised.clone());
        env.spawn(Queue::Request, async move {
            let log = open(&its_env, index, LogConfig::default(), &shared).await;
            promised.borrow_mut()[index as usize] = Some(false);
            append(&log, 1);
            log.maintain().await.unwrap();
            promised.borrow_mut()[index as usize] = Some(true);
            ended.raise(ended.value() + 1);
        });
    }
    ended.reach(LOGS as u64).await.unwrap();
}

fn cut_amid_a_crowd(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let (node, promised) = (sim.node(), Promised::new(vec![None; LOGS as usize].into()));
    let env = node.env();
    node.run(async {
        let shared = start(&env, Bounds::default()).await;
        let step = node.disk().steps() + env.random() % (LOGS as u64 * 8);
        node.disk().cut_at(Cut { step, side: Side::After, end: End::PowerCut });
        create_all(&env, &shared, &promised).await;
    });
    node.end(End::PowerCut);
    node.disk().cut_at(Cut { step: u64::MAX, side: Side::After, end: End::PowerCut });
    let env = node.env();
    let checked = node.run(async {
        let shared = start(&env, Bounds::default()).await;
        for (index, has_checkpoint) in (0..).zip(promised.take()) {
            let Some(has_checkpoint) = has_checkpoint else { continue };
            let dir = Path::new("/data").join(index.to_string());
            let id =
                TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(index) };
            let stored = Checkpoint::read(&env, &dir, id).await.unwrap().newest;
            let opened = Log::reopen(&env, &dir, id, Rc::default(), &shared).await;
            let (log, _) = opened.map_err(|error| format!("AckedIsNeverLost: {error}"))?;
            if has_checkpoint && (stored.is_none() || log.end().value() != 1) {
                return Err(format!(
                    "AckedIsNeverLost: log {index} ends at {}, with {stored:?}",
                    log.end()
                ));
            }
        }
        Ok(())
    });
    checked.unwrap()
}

#[test]
fn a_power_cut_takes_no_log_and_no_checkpoint_that_was_promised() {
    seeds::all(seeds::chosen(100), cut_amid_a_crowd);
}

#[test]
fn mutants_are_caught() {
    seeds::catch(StoreMutant::JoinBegunFlush, cut_amid_a_crowd);
}

#[test]
fn a_crowd_syncs_few_directories_apart() {
    let sim = Sim::new(1);
    let env = sim.node().env();
    env.node().run(async {
        let shared = start(&env, Bounds::default()).await;
        // Apart, each log would sync four.
        env.node().disk().set_slow(20);
        env.node().disk().fail(Fault::eio(OpKind::SyncDir).skip(2 * LOGS as u64));
        create_all(&env, &shared, &Promised::new(vec![None; LOGS as usize].into())).await;
        assert!(!shared.disk.has_failed());
    });
}
