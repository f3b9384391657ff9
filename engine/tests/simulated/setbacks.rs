//! One operation of the device is very slow, or fails for a while, and other work overtakes it.

use std::path::Path;
use std::time::Duration;

use engine::config::LogConfig;
use engine::env::sim::{End, Fault, Node, OpKind, Sim, SimEnv, seeds};
use engine::env::{Env, Open};
use engine::ids::{Offset, ProducerId};
use engine::log::{Bounds, Cleaner, Limit, Log, Shared};
use engine::time::Timestamp;
use futures_lite::future::zip;

use super::descriptors::{open, start, start_with};
use super::races::{abort, append, begin, eagerly_compacted, work};

async fn sleep(env: &SimEnv, millis: u64) {
    env.sleep_until(env.now().after(Duration::from_millis(millis))).await;
}

/// Works on a log and ends the process. The log must then open with all that was synced.
fn survives(
    seed: u64,
    end: End,
    work: impl AsyncFnOnce(&Node, Log<SimEnv>, &Shared<SimEnv>) -> Log<SimEnv>,
) {
    let (sim, config) = (Sim::new(seed), eagerly_compacted());
    let node = sim.node();
    let env = node.env();
    let worked = node.run(async {
        let (log, shared) = begin(&env, &config).await;
        let log = work(&node, log, &shared).await;
        sleep(&node.env(), 1_000).await;
        assert_eq!(shared.disk.failed(), None);
        log.synced().value()
    });
    node.end(end);
    let env = node.env();
    assert_eq!(node.run(async { begin(&env, &config).await.0.end().value() }), worked);
}

async fn content(log: &Log<SimEnv>) -> (Offset, Offset, Vec<u8>) {
    let (mut at, mut bytes) = (log.start(), Vec::new());
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        let chunk = log.read(at, limit).await.expect("a healthy device");
        chunk.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        at = chunk.next;
    }
    (log.start(), log.end(), bytes)
}

#[test]
fn racing_operations_survive_any_setbacks() {
    seeds::all(seeds::chosen(500), |seed| {
        let sim = Sim::new(seed);
        let (node, random) = (sim.node(), sim.workload(9));
        let config = LogConfig {
            segment_bytes: 100 + random.below(1_500),
            index_interval_bytes: 100,
            compacts: random.chance(1, 2),
            ..LogConfig::default()
        };
        let mut before = None;
        for life in 0..4_u64 {
            let env = node.env();
            before = node.run(async {
                let (log, shared) = begin(&env, &config).await;
                let found = content(&log).await;
                if let Some((start, end, bytes)) = before {
                    assert_eq!(
                        (found.0, found.1, found.2 == bytes),
                        (start, end, true),
                        "AckedIsNeverLost"
                    );
                }
                node.disk().set_back(4 << random.below(5));
                let task = |number: u64| work(&env, &log, sim.workload(10 * life + number));
                zip(task(0), zip(task(1), task(2))).await;
                node.disk().heal();
                if random.chance(1, 2) {
                    let _ = log.maintain().await;
                }
                sleep(&env, 60_000).await;
                assert_eq!(shared.disk.failed(), None, "SetbackIsNoFailure");
                // A deletion that failed is not durable.
                log.delete_before(log.start(), log.end()).await.expect("it has room");
                assert_eq!(log.synced().value(), log.end().value(), "EverythingIsAcknowledged");
                let files = node.disk().files();
                let mut indexed = files.iter().filter_map(|it| it.strip_suffix(".index"));
                assert!(indexed.all(|it| files.contains(&format!("{it}.log"))), "NoStrayFile");
                content(&log).await
            });
            node.end(if random.chance(1, 2) { End::Kill } else { End::PowerCut });
        }
        Ok(())
    });
}

#[test]
fn a_round_that_a_truncation_has_overtaken_leaves_the_journal_alone() {
    // Each seed makes another step of the round slow.
    for seed in 0..200 {
        survives(seed, End::PowerCut, async |node, log, _| {
            let env = node.env();
            (0..2).for_each(|_| append(&log, env.wall(), 0..1_000));
            sleep(&env, 1_000).await;
            let overtake = async {
                env.sleep_until(env.now().after(Duration::from_micros(50 * seed))).await;
                node.disk().set_slow(1_000_000);
                sleep(&env, 100).await;
                node.disk().set_slow(1);
                log.truncate_to(Offset::ZERO).await.expect("it works");
                append(&log, env.wall(), 0..3);
            };
            let _ = zip(log.compact(&mut Cleaner::new(1 << 20), log.end()), overtake).await;
            log
        });
    }
}

#[test]
fn a_new_log_gets_nothing_of_the_one_before_though_its_first_opening_failed() {
    for skip in 0..4 {
        survives(1, End::Kill, async |node, old, shared| {
            let env = node.env();
            append(&old, env.wall(), 0..1);
            old.close().await.expect("it works");
            env.rename(old.dir(), Path::new("/data/discarded")).await.expect("it works");
            node.disk().fail(Fault::emfile(OpKind::SyncDir).skip(skip).times(1));
            let _ = Log::open(&env, old.dir(), old.identity(), old.config(), shared).await;
            node.disk().heal();
            let new = open(&env, 0, *old.config(), shared).await;
            // This bypasses the journal.
            append(&new, env.wall(), 0..10_000);
            new
        });
    }
}

#[test]
fn a_log_that_begins_anew_waits_for_an_inode() {
    survives(1, End::PowerCut, async |node, log, _| {
        log.restart_at(Offset::new(5)).await.expect("it works");
        node.disk().fail(Fault::enospc(OpKind::Create).times(3));
        log.restart_at(Offset::new(9)).await.expect("it waits");
        log
    });
}

#[test]
fn no_holes_are_admitted_without_a_checkpoint() {
    survives(1, End::Kill, async |node, log, _| {
        node.disk().fail(Fault::emfile(OpKind::Create).times(1));
        assert!(log.admit_holes().await.is_err() && !log.may_have_holes());
        log
    });
}

#[test]
fn a_segment_that_was_rolled_for_a_refused_batch_gives_its_descriptor_back() {
    survives(1, End::Kill, async |node, log, _| {
        let env = node.env();
        append(&log, env.wall(), 0..1_000);
        node.disk().fail(Fault::emfile(OpKind::Open).times(1));
        append(&log, env.wall(), 0..1_000);
        sleep(&env, 1_000).await;
        (0..2).for_each(|_| log.rest());
        // The journal has the others: its header, and two parts of each kind.
        node.disk().set_open_files_max(6);
        assert!(env.list(log.dir()).await.is_ok());
        node.disk().set_open_files_max(100);
        log
    });
}

#[test]
fn a_deletion_that_failed_halfway_frees_its_segments_later() {
    for (skip, is_repeated) in (0..4).flat_map(|skip| [(skip, true), (skip, false)]) {
        survives(1, End::Kill, async |node, log, _| {
            append(&log, Timestamp(1), 0..3);
            node.disk().fail(Fault::enospc(OpKind::Create).skip(skip));
            node.disk().fail(Fault::enospc(OpKind::Remove));
            let _ = log.delete_before(log.end(), log.end()).await;
            node.disk().heal();
            if is_repeated {
                log.delete_before(log.end(), log.end()).await.expect("it works");
            } else {
                log.maintain().await.expect("it works");
            }
            assert!(!node.disk().files().iter().any(|it| it.ends_with("000.log")), "{skip}");
            log
        });
    }
}

#[test]
fn no_index_is_saved_for_a_segment_that_was_deleted_meanwhile() {
    for seed in 0..400 {
        survives(seed, End::Kill, async |node, log, _| {
            let env = node.env();
            log.configure(
                LogConfig { segment_bytes: 15_000, index_interval_bytes: 100, ..*log.config() }
                    .into(),
            );
            (0..10).for_each(|_| append(&log, env.wall(), 0..100));
            sleep(&env, 1_000).await;
            append(&log, env.wall(), 0..1_000);
            env.sleep_until(env.now().after(Duration::from_micros(10 * seed))).await;
            node.disk().set_slow(1_000_000);
            sleep(&env, 100).await;
            node.disk().set_slow(1);
            log.delete_before(Offset::new(1_000), log.end()).await.expect("it works");
            sleep(&env, 1_000_000).await;
            assert_eq!(node.disk().files().iter().find(|it| it.contains("00000.")), None);
            log
        });
    }
}

#[test]
fn a_swap_waits_for_room_in_its_directory() {
    for skip in 0..12 {
        survives(1, End::PowerCut, async |node, log, _| {
            (0..30).for_each(|key| append(&log, Timestamp(1), key..key + 2));
            sleep(&node.env(), 1_000).await;
            node.disk().fail(Fault::enospc(OpKind::Rename).skip(skip).times(2));
            let _ = log.compact(&mut Cleaner::new(1 << 20), log.end()).await;
            node.disk().heal();
            log
        });
    }
}

#[test]
fn a_log_closes_while_it_waits_for_room() {
    survives(1, End::Kill, async |node, log, _| {
        let env = node.env();
        (0..30).for_each(|key| append(&log, Timestamp(1), key..key + 2));
        sleep(&env, 1_000).await;
        node.disk().fail(Fault::enospc(OpKind::Rename).skip(1).times(1_000));
        let close = async {
            sleep(&env, 1_000).await;
            append(&log, Timestamp(1), 0..1);
            let begun = env.now();
            assert!(
                log.delete_before(log.end(), log.end()).await.is_err(),
                "a shard's chores go on"
            );
            let closed = log.close().await;
            assert!(closed.is_err() && env.now().since(begun) < Duration::from_secs(1));
        };
        let _ = zip(log.compact(&mut Cleaner::new(1 << 20), log.end()), close).await;
        node.disk().heal();
        log
    });
}

#[test]
fn a_truncation_below_both_checkpoints_keeps_old_producers_and_no_committed_transaction() {
    survives(1, End::Kill, async |_, log, _| {
        (0..100).for_each(|id| abort(&log, ProducerId(id)));
        let end = Offset::new(190);
        log.set_committed(end);
        log.delete_before(Offset::new(100), end).await.expect("it works");
        log.truncate_to(end).await.expect("it works");
        let kept = log.with_producers(|all| all.snapshot());
        assert_eq!((kept.producers.len(), kept.ended.len()), (95, 0));
        log
    });
}

#[test]
fn a_truncation_does_not_go_by_a_checkpoint_from_before_a_deletion() {
    survives(1, End::Kill, async |node, log, _| {
        let (env, id) = (node.env(), ProducerId(1));
        abort(&log, id);
        log.truncate_to(Offset::new(1)).await.expect("the transaction is open again");
        let slot = node.disk().files().into_iter().find(|it| it.contains("checkpoint")).unwrap();
        let older = node.disk().bytes(slot.as_ref()).unwrap();
        abort(&log, id);
        append(&log, env.wall(), 0..1_000);
        abort(&log, ProducerId(2));
        log.delete_before(Offset::new(2), log.end()).await.expect("it works");
        sleep(&env, 1_000).await;
        // As after a crash between the two slots.
        env.remove(slot.as_ref()).await.unwrap();
        env.open(slot.as_ref(), Open::Create).unwrap().put(&older, 0).unwrap();
        log.truncate_to(Offset::new(1_002)).await.expect("it works");
        assert_eq!(log.last_stable(log.end()), log.end());
        log
    });
}

#[test]
fn a_new_batch_is_not_taken_for_the_old_one_that_was_to_have_its_offset() {
    survives(1, End::Kill, async |_, log, _| {
        log.with_aged(Offset::new(100), || abort(&log, ProducerId(1)));
        abort(&log, ProducerId(2));
        assert_eq!(log.evict_idle_producers(), 1);
        log.truncate_to(Offset::ZERO).await.expect("it works");
        abort(&log, ProducerId(3));
        assert_eq!(log.evict_idle_producers(), 0);
        log
    });
}

/// The journal must not replay a truncated batch over its successor. While it goes on to its next part, only the
/// frame that waits may name the log, or only the frames that this one replaces.
fn truncate_while_the_journal_turns_over(seed: u64, is_replaced: bool) {
    let (sim, _data) = (Sim::new(seed), Path::new("/"));
    let node = sim.node();
    let env = node.env();
    let sleep =
        async |seconds| env.sleep_until(env.now().after(Duration::from_secs(seconds))).await;
    let write = async |log: &Log<SimEnv>, records, slow| {
        node.disk().set_slow(slow);
        append(log, Timestamp(1), 0..records);
        sleep(1).await;
        node.disk().set_slow(1);
    };
    node.run(async {
        // Each part takes one frame, and a batch of 1,000 records bypasses the journal.
        let shared =
            start_with(&env, |it| (it.journal.part_bytes, it.journal_bytes) = (4_096, 0)).await;
        let busy = open(&env, 0, LogConfig::default(), &shared).await;
        let log = open(&env, 1, LogConfig::default(), &shared).await;
        // No part is free again before this flush has ended.
        write(&busy, 1_000, 1_000_000).await;
        if is_replaced {
            append(&log, Timestamp(1), 0..1);
        }
        for _ in 0..3 {
            write(&busy, 1, 1).await;
        }
        if is_replaced {
            sleep(1_000_000).await;
            write(&busy, 1, 1_000_000).await;
        } else {
            write(&log, 1, 1).await;
        }
        log.truncate_to(Offset::ZERO).await.expect("it works");
        write(&log, 1_000, 1).await;
        assert_eq!(log.synced().value(), 1_000);
        sleep(if is_replaced { 0 } else { 1_000_000 }).await;
    })
    .expect("it runs");
    node.end(End::Kill);
    let env = node.env();
    node.run(async {
        let log = open(&env, 1, LogConfig::default(), &start(&env, Bounds::default()).await).await;
        assert_eq!(log.end(), Offset::new(1_000), "synced records are lost");
    })
    .expect("it runs");
}

#[test]
fn the_journal_forgets_a_log_whose_frame_waits_for_a_part() {
    (0..8).for_each(|seed| truncate_while_the_journal_turns_over(seed, false));
}

#[test]
fn the_journal_forgets_a_log_whose_frame_is_being_replaced() {
    (0..8).for_each(|seed| truncate_while_the_journal_turns_over(seed, true));
}
