//! Damage that no replica repairs at once. It costs only its own batches, and stays known until it is gone.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use engine::batch;
use engine::config::LogConfig;
use engine::env::sim::{End, Node, Random, Sim, SimEnv, seeds};
use engine::env::{Env, Piece};
use engine::ids::Offset;
use engine::log::repair::{ReplicaCopy, Replicas, Unserved};
use engine::log::{Limit, Log, ReadError};
use engine::store::StoreMutant;
use futures_lite::future::zip;

use super::races::eagerly_compacted;
use super::repair::{Other, fill, open, read};
use super::write_behind::{append, start};

const BLOCK_BYTES: u64 = 4_096;

struct Nobody;

impl Replicas for Nobody {
    fn count(&self) -> usize {
        0
    }

    async fn copy(&self, _: usize, _: Offset) -> Result<ReplicaCopy, Unserved> {
        unreachable!("there is none to ask")
    }
}

struct Stored {
    path: PathBuf,
    bytes: Range<u64>,
    offsets: Range<Offset>,
    is_hit: bool,
}

/// Fills two replicas and closes them. Returns the batches of one, which loses most of its indexes.
fn filled(node: &Node, random: &Random, config: &LogConfig) -> Vec<Stored> {
    let env = node.env();
    node.run(async {
        env.create_dir("/data".as_ref()).await.unwrap();
        env.sync_dir("/".as_ref()).await.unwrap();
        let (store, logs) = open(&env, config).await;
        fill(&env, &logs, random).await;
        store.close().await.unwrap();
        for path in files(node, ".index").iter().filter(|_| random.chance(2, 3)) {
            env.remove(path).await.unwrap();
        }
    });
    node.end(End::Kill);
    let mut all = Vec::new();
    for path in files(node, ".log") {
        let (bytes, mut pos) = (node.disk().bytes(&path).unwrap(), 0);
        for it in batch::batches(&bytes).map_while(Result::ok) {
            let (bytes, offsets) =
                (pos..pos + it.size() as u64, it.base_offset()..it.next_offset());
            pos = bytes.end;
            all.push(Stored { path: path.clone(), bytes, offsets, is_hit: false });
        }
    }
    all
}

fn files(node: &Node, suffix: &str) -> Vec<PathBuf> {
    let all = node.disk().files().into_iter();
    all.filter(|it| it.contains("hurt/") && it.ends_with(suffix)).map(PathBuf::from).collect()
}

/// Damages a few places of the closed segments.
fn harm(node: &Node, random: &Random, all: &mut [Stored]) {
    let closed = all.iter().filter(|it| it.path != all[all.len() - 1].path).count() as u64;
    for _ in 0..random.between(2, 4) {
        let at = random.below(closed) as usize;
        // The batch behind a damaged one proves its offset by the next one.
        if all[at.saturating_sub(2)..].iter().take(5).any(|it| it.is_hit) {
            continue;
        }
        let (path, Range { start, end }) = (all[at].path.clone(), all[at].bytes.clone());
        let mut range = start..start + 1;
        match random.below(3) {
            0 if !all.iter().any(|it| it.is_hit) => {
                assert!(node.disk().spoil(&path, start));
                range.start -= start % BLOCK_BYTES;
                range.end = range.start + BLOCK_BYTES;
            }
            1 => assert!(node.disk().rot(&path, 8 * (start + 8) + random.below(32))),
            _ => assert!(node.disk().rot(&path, 8 * start + random.below(8 * (end - start)))),
        }
        for it in all.iter_mut().filter(|it| it.path == path) {
            it.is_hit |= it.bytes.start < range.end && range.start < it.bytes.end;
        }
    }
}

/// Each batch can be read, unless it was hit.
async fn assert_only_hit_fail(log: &Log<SimEnv>, all: &[Stored]) {
    for it in all {
        let limit = Limit { bytes_max: 1, bound: log.end(), at_least_one: true };
        match log.read(it.offsets.start, limit).await {
            Ok(chunk) => assert!(!it.is_hit && chunk.next == it.offsets.end, "{:?}", it.offsets),
            Err(error) => assert!(
                it.is_hit && matches!(error, ReadError::Damaged { .. }),
                "{:?}: {error}",
                it.offsets
            ),
        }
    }
}

#[test]
fn damage_costs_only_its_batches_and_is_known_until_it_is_gone() {
    seeds::all(seeds::chosen(200), |seed| {
        let sim = Sim::new(seed);
        let (node, random) = (sim.node(), sim.workload(9));
        let config =
            LogConfig { segment_bytes: random.between(3_000, 9_000), ..LogConfig::default() };
        let mut all = filled(&node, &random, &config);
        let env = node.env();
        node.run(async {
            let (store, [log, _]) = open(&env, &config).await;
            harm(&node, &random, &mut all);
            assert_only_hit_fail(&log, &all).await;
            // A follower can still cut its log behind the damage.
            let last = all.last().filter(|_| seed % 3 > 0).map_or(log.end(), |it| it.offsets.start);
            assert_eq!(log.truncate_to(last).await.unwrap(), last);
            assert!(log.repair(&Nobody, &mut 0).await.is_err());
            store.close().await.unwrap();
        });
        node.end(End::PowerCut);
        let env = node.env();
        node.run(async {
            let (store, [log, other]) = open(&env, &config).await;
            assert!(log.is_damaged(), "a restart has forgotten it");
            let last = all.iter().rfind(|it| it.is_hit).unwrap().offsets.end;
            match seed % 3 {
                0 => {
                    log.repair(&Other(other.clone()), &mut 0).await.unwrap();
                    assert!(!log.is_damaged() && read(&log).await.0 == read(&other).await.0);
                }
                1 => _ = log.delete_before(last, log.end()).await.unwrap(),
                _ => {
                    log.configure(LogConfig { retention_ms: Some(1_000), ..config }.into());
                    env.sleep_until(env.now().after(Duration::from_secs(5))).await;
                    log.retain(log.end()).await.unwrap();
                    assert_eq!(log.start(), log.end());
                }
            }
            log.repair(&Nobody, &mut 0).await.unwrap();
            assert!(!log.is_damaged() && read(&log).await.1.is_none());
            store.close().await.unwrap();
        });
        assert!(files(&node, ".damaged").is_empty());
        Ok::<(), String>(())
    });
}

/// Readers keep coming while a compacted segment with a wrong base offset is written anew.
fn read_during_a_splice(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let (node, random) = (sim.node(), sim.workload(9));
    let config = LogConfig { segment_bytes: 6_000, ..eagerly_compacted() };
    let all = filled(&node, &random, &config);
    let env = node.env();
    let run = async {
        // Without its index, nothing is known of a segment's gaps.
        for path in files(&node, ".index") {
            env.remove(&path).await.unwrap();
        }
        let (_store, [log, other]) = open(&env, &config).await;
        let is_inner =
            |two: &&[Stored]| two[0].path == two[1].path && two[0].path != all[all.len() - 1].path;
        let Some([hit, _]) = all.windows(2).find(is_inner) else { return Ok(()) };
        // It rises by 65,536.
        assert!(node.disk().rot(&hit.path, 8 * (hit.bytes.start + 5)));
        let limit = Limit { bytes_max: 1, bound: Offset::MAX, at_least_one: true };
        assert!(log.read(hit.offsets.start, limit).await.is_err());
        let reads = async {
            let mut furthest = Offset::ZERO;
            for _ in 0..300 {
                furthest = furthest
                    .max(log.read(hit.offsets.start, limit).await.map_or(furthest, |it| it.next));
                env.sleep_until(env.now().after(Duration::from_micros(20))).await;
            }
            furthest
        };
        let (_, furthest) = zip(log.repair(&Other(other), &mut 0), reads).await;
        if furthest > log.end() { Err(format!("DamageIsNotServed: {furthest}")) } else { Ok(()) }
    };
    node.run(run).unwrap()
}

#[test]
fn a_segment_that_is_being_repaired_serves_no_wrong_offset() {
    seeds::all(seeds::chosen(60), read_during_a_splice);
}

/// A bit flips in a batch that was checked, and a reader of the batch before it brings the page back.
fn span_after_a_reload(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let (node, random) = (sim.node(), sim.workload(9));
    let env = node.env();
    let run = async {
        let log = super::descriptors::open(&env, 0, LogConfig::default(), &start(&env).await).await;
        let size = (0..200).map(|_| append(&log, 1_000).unwrap().len() as u64).max().unwrap();
        // The cache lets go of them.
        env.sleep_until(env.now().after(Duration::from_secs(61))).await;
        let all = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        log.read(Offset::ZERO, all).await.unwrap();
        let path = node.disk().files().into_iter().find(|it| it.ends_with(".log")).unwrap();
        let (sound, hit) = (node.disk().bytes(path.as_ref()).unwrap(), random.between(20, 150));
        assert!(node.disk().rot(path.as_ref(), 8 * (hit * size + 5)));
        let before = Offset::new(hit - random.between(1, 12));
        log.read(before, Limit { bytes_max: 1 << random.below(14), ..all }).await.unwrap();
        for _ in 0..4 {
            if let Some(Piece::Memory(sent)) = log.span(Offset::ZERO, all).await.map(|it| it.piece)
                && !sound.starts_with(&sent)
            {
                return Err(format!("DamageIsNotServed: offset {hit}"));
            }
        }
        Ok(())
    };
    node.run(run).unwrap()
}

#[test]
fn a_page_that_comes_from_the_device_again_is_checked_again() {
    seeds::all(seeds::chosen(150), span_after_a_reload);
}

#[test]
fn mutants_are_caught() {
    let run = |seed| span_after_a_reload(seed);
    seeds::catch(StoreMutant::TrustReloaded, run);
    let run = |seed| read_during_a_splice(seed);
    seeds::catch(StoreMutant::TrustReplaced, run);
}
