//! One owner has the flushes of hundreds of logs due at once. Only its own logs wait for them.

use std::time::Duration;

use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Sim, SimEnv};
use engine::log::Log;

use crate::descriptors::{append, open, start_with};

const CROWD: usize = 400;

/// Runs `work` with a log of owner 2 and one of owner 1, while the flushes of a crowd of owner 1 are due. Returns
/// how many of those had ended by then.
fn flushed_during(
    work: impl AsyncFnOnce(&Log<SimEnv>, &Log<SimEnv>),
    flush_messages: u64,
) -> usize {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    let flushed = node.run(async {
        let only_journal = |it: &mut engine::StoreOptions| {
            (it.journal.part_bytes, it.journal_bytes) = (64 << 10, 0);
            it.write_behind.bulk_bytes = u64::MAX;
        };
        let shared = start_with(&env, only_journal).await;
        let of =
            |owner, flush_messages| LogConfig { owner, flush_messages, ..LogConfig::default() };
        let other = open(&env, -1, of(2, flush_messages), &shared).await;
        let own = open(&env, -2, of(1, flush_messages), &shared).await;
        let mut crowd = Vec::new();
        for index in 0..CROWD {
            crowd.push(open(&env, index as i32, of(1, 2), &shared).await);
        }
        crowd.iter().chain(&crowd).for_each(|log| append(log, 1));
        // Each joins the line when its segment is written.
        while node.disk().files().iter().filter(|it| is_written(&node, it)).count() < CROWD {
            env.sleep_until(env.now().after(Duration::from_micros(100))).await;
        }
        work(&other, &own).await;
        let flushed = crowd.iter().filter(|log| log.synced().value() == 2).count();
        for log in &crowd {
            log.synced().reach(2).await.expect("its turn comes");
        }
        flushed
    });
    flushed.expect("it runs")
}

fn is_written(node: &engine::env::sim::Node, path: &str) -> bool {
    path.ends_with(".log") && node.disk().bytes(path.as_ref()).is_some_and(|it| it.contains(&7))
}

async fn write(log: &Log<SimEnv>, count: u64) {
    (0..count).for_each(|_| append(log, 1));
    log.synced().reach(count).await.expect("a healthy disk");
}

#[test]
fn a_flush_waits_only_behind_those_of_its_owner() {
    assert!(flushed_during(async |other, _| write(other, 2).await, 2) < CROWD / 10);
    assert!(flushed_during(async |_, own| write(own, 2).await, 2) > CROWD - 10);
}

#[test]
fn the_journal_does_not_wait_in_an_owner_s_line() {
    // Its parts are used more than once.
    assert!(flushed_during(async |_, own| write(own, 400).await, 1) < CROWD / 2);
}

#[test]
fn neither_maintenance_nor_a_removal_waits_in_that_line() {
    let maintain = async |_: &Log<SimEnv>, own: &Log<SimEnv>| {
        (0..2).for_each(|_| append(own, 1));
        own.maintain().await.expect("a healthy disk");
    };
    assert!(flushed_during(maintain, 2) < CROWD / 4);
    let remove = async |_: &Log<SimEnv>, own: &Log<SimEnv>| {
        (0..2).for_each(|_| append(own, 1));
        own.retire();
        own.close().await.expect("it is retired");
    };
    assert!(flushed_during(remove, 2) < CROWD / 10);
}
