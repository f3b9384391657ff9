//! Any bit of a stored batch flips, or a block cannot be read. That is never served, the scrubber finds it, and
//! another replica repairs it.

use std::collections::BTreeMap;
use std::path::Path;

use engine::Store;
use engine::batch::{self, BatchBuilder, NewRecord};
use engine::config::{EngineLimits, LogConfig};
use engine::env::Env;
use engine::env::sim::{End, Node, Random, Sim, SimEnv, seeds};
use engine::ids::{LeaderEpoch, Offset};
use engine::log::repair::{ReplicaCopy, Replicas, Unserved};
use engine::log::{Cleaner, Limit, Log, ReadError};
use engine::store::StoreMutant;

use super::races::eagerly_compacted;

/// The stored batches by their base offset.
type Content = BTreeMap<Offset, Vec<u8>>;

pub struct Other(pub Log<SimEnv>);

impl Replicas for Other {
    fn count(&self) -> usize {
        1
    }

    async fn copy(&self, _: usize, from: Offset) -> Result<ReplicaCopy, Unserved> {
        self.0.copy_for_repair(from).await
    }
}

pub async fn open(env: &SimEnv, config: &LogConfig) -> (Store<SimEnv>, [Log<SimEnv>; 2]) {
    let store = Store::open(env, "/data").await.unwrap();
    let open = async |name| store.log_with(name, *config).await.unwrap().log().clone();
    let logs = [open("hurt").await, open("other").await];
    logs.iter().for_each(|log| log.set_committed(log.end()));
    (store, logs)
}

/// Both replicas get the same batches, and compact them at different times.
pub async fn fill(env: &SimEnv, logs: &[Log<SimEnv>; 2], random: &Random) {
    let mut epoch = 0;
    for _ in 0..random.between(30, 120) {
        let mut builder = BatchBuilder::new(1 << 20);
        for _ in 0..random.between(1, 3) {
            let (key, value) = ([random.below(60) as u8], vec![7; random.below(400) as usize]);
            let (key, value) = (Some(&key[..]), Some(&value[..]));
            builder.push(&NewRecord { timestamp: env.wall(), key, value, headers: &[] }).unwrap();
        }
        let bytes = builder.build().unwrap();
        epoch += i32::from(random.chance(1, 10)) * 3;
        for log in logs {
            let rules = log.config().rules(&EngineLimits::default(), env.wall());
            log.append(&batch::check(&bytes, &rules).unwrap(), LeaderEpoch(epoch)).unwrap();
            log.flush().await.unwrap();
            if random.chance(1, 15) {
                log.set_committed(log.end());
                log.compact(&mut Cleaner::new(1 << 20), log.end()).await.unwrap();
            }
        }
    }
}

/// The batches up to the end, or up to the first error.
pub async fn read(log: &Log<SimEnv>) -> (Content, Option<ReadError>) {
    let (mut at, mut content) = (log.start(), Content::new());
    while at < log.end() {
        let limit = Limit { bytes_max: 3_000, bound: log.end(), at_least_one: true };
        let chunk = match log.read(at, limit).await {
            Ok(chunk) => chunk,
            Err(error) => return (content, Some(error)),
        };
        for it in chunk.slices.iter().flat_map(|it| batch::batches(it)).map(Result::unwrap) {
            content.insert(it.base_offset(), it.bytes().to_vec());
        }
        at = chunk.next;
    }
    (content, None)
}

/// The offset of each key's last record.
fn latest(content: &Content) -> BTreeMap<Vec<u8>, Offset> {
    let (mut latest, mut scratch) = (BTreeMap::new(), Vec::new());
    for it in content.values().flat_map(|it| batch::batches(it)).map(Result::unwrap) {
        let records = it.records(&mut scratch, 1 << 20).unwrap().map(Result::unwrap);
        latest.extend(records.map(|it| (it.key.unwrap().to_vec(), it.offset)));
    }
    latest
}

/// Hits one batch, often in the bytes that Kafka's checksum leaves out.
fn harm(node: &Node, random: &Random) {
    let mut all = Vec::new();
    for path in node.disk().files().iter().filter(|it| it.contains("hurt/") && it.ends_with(".log"))
    {
        let (bytes, mut pos) = (node.disk().bytes(Path::new(path)).unwrap(), 0);
        for size in batch::batches(&bytes).map_while(Result::ok).map(|it| it.size() as u64) {
            all.push((path.clone(), pos, size));
            pos += size;
        }
    }
    let (path, pos, size) = &all[random.below(all.len() as u64) as usize];
    let bit = match random.below(4) {
        0 => return assert!(node.disk().spoil(Path::new(path), *pos)),
        1 => 8 * 7 + random.below(3),
        2 => random.below(8 * 17),
        _ => random.below(8 * size),
    };
    assert!(node.disk().rot(Path::new(path), 8 * pos + bit));
}

async fn scrub(log: &Log<SimEnv>) -> Result<(), ReadError> {
    let mut scrub = log.scrub(Offset::ZERO);
    while scrub.step().await?.is_some() {}
    Ok(())
}

fn run(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    let (node, random) = (sim.node(), sim.workload(9));
    let base = if random.chance(1, 2) { eagerly_compacted() } else { LogConfig::default() };
    let config = LogConfig { segment_bytes: random.between(2_000, 30_000), ..base };
    let env = node.env();
    let before = node.run(async {
        env.create_dir("/data".as_ref()).await.unwrap();
        env.sync_dir("/".as_ref()).await.unwrap();
        let (store, logs) = open(&env, &config).await;
        fill(&env, &logs, &random).await;
        let content = read(&logs[0]).await.0;
        store.close().await.unwrap();
        content
    });
    let before = before.unwrap();
    node.end(End::Kill);
    let env = node.env();
    node.run(async {
        let (_store, [log, other]) = open(&env, &config).await;
        harm(&node, &random);
        if random.chance(1, 2) {
            let served = read(&log).await.0;
            assert!(served.iter().all(|(at, it)| before.get(at) == Some(it)), "DamageIsNotServed");
        }
        assert!(scrub(&log).await.is_err() && log.is_damaged(), "DamageIsFound");
        let other = Other(other);
        log.repair(&other, &mut 0).await.expect("DamageIsRepaired");
        assert!(scrub(&log).await.is_ok() && !log.is_damaged(), "DamageIsRepaired");
    });
    node.end(End::PowerCut);
    let env = node.env();
    let (after, error) = node.run(async { read(&open(&env, &config).await.1[0]).await }).unwrap();
    assert!(error.is_none(), "DamageIsRepaired: {error:?}");
    assert!(
        latest(&after) == latest(&before) && (config.compacts || after == before),
        "AckedIsNeverLost"
    );
    Ok(())
}

#[test]
fn any_damage_is_found_and_repaired() {
    seeds::all(seeds::chosen(400), run);
}

#[test]
fn mutants_are_caught() {
    use StoreMutant::{TrustEpochs, TrustOffsets, UnreadableIsNoDamage};
    for mutant in [TrustEpochs, TrustOffsets, UnreadableIsNoDamage] {
        seeds::catch(mutant, run);
    }
}

#[test]
fn a_checkpoint_does_not_keep_the_last_block_from_its_repair() {
    let sim = Sim::new(1);
    let (node, config) = (sim.node(), LogConfig::default());
    let append = |env: &SimEnv, log: &Log<SimEnv>| {
        let mut builder = BatchBuilder::new(1 << 20);
        builder
            .push(&NewRecord { timestamp: engine::time::Timestamp(1), ..Default::default() })
            .unwrap();
        let rules = log.config().rules(&EngineLimits::default(), env.wall());
        log.append(&batch::check(&builder.build().unwrap(), &rules).unwrap(), LeaderEpoch(0))
            .unwrap();
    };
    let env = node.env();
    node.run(async {
        env.create_dir("/data".as_ref()).await.unwrap();
        let (store, logs) = open(&env, &config).await;
        logs.iter().for_each(|log| append(&env, log));
        store.close().await.unwrap();
    });
    node.end(End::Kill);
    let env = node.env();
    let content = node.run(async {
        let (_store, [log, other]) = open(&env, &config).await;
        let is_segment = |it: &String| it.contains("hurt/") && it.ends_with(".log");
        let path = node.disk().files().into_iter().find(is_segment).unwrap();
        assert!(node.disk().spoil(Path::new(&path), 0));
        append(&env, &log);
        let repair = async {
            env.sleep_until(env.now().after(std::time::Duration::from_secs(1))).await;
            assert!(log.is_damaged());
            log.repair(&Other(other), &mut 0).await.unwrap();
        };
        let _ = futures_lite::future::zip(log.maintain(), repair).await;
        log.flush().await.unwrap();
        read(&log).await
    });
    assert!(matches!(content, Some((all, None)) if all.len() == 2));
}

#[test]
fn only_logs_that_have_changed_are_named() {
    let node = Sim::new(1).node();
    let env = node.env();
    let counts = node.run(async {
        env.create_dir("/data".as_ref()).await.unwrap();
        let (store, logs) = open(&env, &LogConfig::default()).await;
        let before = store.shared().take_changed().len();
        fill(&env, &logs, &Random::new(1, engine::env::sim::Stream::Workload, 0)).await;
        [before, store.shared().take_changed().len(), store.shared().take_changed().len()]
    });
    assert_eq!(counts, Some([0, 2, 0]));
}
