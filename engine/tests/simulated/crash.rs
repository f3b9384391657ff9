//! The crash test: a log runs on a simulated disk, and the power is cut or the process killed at a
//! write boundary. The recovered log is then compared with its promises. Every boundary of every
//! seed's workload is tried. Recovery itself is crashed too, and the recovered log continues and
//! must survive another crash. `faults` does the same with disks that rot, fail or are full.

mod cases;
mod compaction;
mod faults;
mod moving;
mod mutants;
mod promise;
mod replica;
mod upgrade;
mod workload;

use std::ops::Range;
use std::path::Path;

use engine::env::Env;
use engine::env::sim::{Cut, End, Random, Side, Stream, seeds};
use engine::log::recovery::cases::Case;

use promise::{Invariant, Kept, broken, ensure};
use workload::World;

/// Creates the world of a seed.
type Make<'a> = &'a dyn Fn(u64) -> World;

/// Most crashes of one recovery.
const RECOVERY_CRASHES_MAX: u64 = 10;

/// Runs a seed's workload once without a crash; returns its write boundaries.
fn boundaries(seed: u64, make: Make<'_>) -> Kept<Range<u64>> {
    let world = make(seed);
    let first = world.node.disk().steps();
    world.live(world.steps)?;
    Ok(first..world.node.disk().steps())
}

/// Runs a seed's workload up to the cut, reopens, compares, continues, and crashes again.
fn crash(seed: u64, make: Make<'_>, cut: Cut) -> Kept {
    let world = make(seed);
    world.node.disk().cut_at(cut);
    if world.live(world.steps)? {
        world.node.end(cut.end);
    }
    let random = Random::new(seed, Stream::Workload, 1_000 + cut.step);
    let end = reopen(&world, &random, cut.end)?;
    // The log took more batches, which must now survive too.
    world.node.end(end);
    reopen(&world, &random, end)?;
    Ok(())
}

/// Opens a log after a crash, with more crashes on the way; compares it with the promise; appends
/// some more. Returns the kind of the next crash.
fn reopen(world: &World, random: &Random, mut end: End) -> Kept<End> {
    let crashes = if random.chance(1, 4) { random.between(1, RECOVERY_CRASHES_MAX) } else { 0 };
    let mut least_end = world.promise.borrow().least_end(end);
    for _ in 0..crashes {
        let step = world.node.disk().steps() + random.below(6);
        let side = if random.chance(1, 2) { Side::Before } else { Side::After };
        end = if random.chance(1, 2) { End::Kill } else { End::PowerCut };
        let env = world.node.env();
        world.node.disk().cut_at(Cut { step, side, end });
        let opened = world.node.run(world.open(&env));
        if let Some(Err(error)) = opened {
            return broken(Invariant::OpensAfterACrash, error.to_string());
        }
        world.node.end(end);
        // Unsynced batches may be lost now.
        least_end = least_end.min(world.promise.borrow().least_end(end));
    }
    let env = world.node.env();
    let checked = world.node.run(async {
        let (log, _) = match world.open(&env).await {
            Ok(opened) => opened,
            Err(error) => return broken(Invariant::OpensAfterACrash, error.to_string()),
        };
        let life = world.life(&env, log, 2 + world.node.disk().steps());
        let mut promise = world.promise.take();
        let kept = promise.check(&life.log, least_end, env.wall().0).await;
        *world.promise.borrow_mut() = promise;
        kept?;
        check_segments(world)?;
        for _ in 0..random.below(3) {
            life.append()?;
            match random.below(3) {
                0 => drop(life.log.flush().await),
                1 => env.sleep_until(env.now().after(std::time::Duration::from_micros(300))).await,
                _ => {}
            }
        }
        Ok(())
    });
    checked.expect("nobody ends the node")?;
    world.note_durable();
    Ok(if random.chance(1, 2) { End::Kill } else { End::PowerCut })
}

/// No segment has batches that belong to the next one. Readers would rarely notice, but retention and
/// lookups by time go by the segments' names.
fn check_segments(world: &World) -> Kept {
    let disk = world.node.disk();
    let logs: Vec<_> = disk.files().into_iter().filter(|path| path.ends_with(".log")).collect();
    for (path, next) in logs.iter().zip(logs.iter().skip(1)) {
        let bytes = disk.bytes(Path::new(path)).expect("it was listed");
        let last = engine::batch::batches(&bytes).map_while(Result::ok).last();
        let end = last.map_or(0, |batch| batch.next_offset().value());
        let overlaps = next.rsplit('/').next() < Some(&format!("{end:020}.log"));
        ensure(!overlaps, Invariant::LogIsAPrefix, || format!("{path} ends at {end}, in {next}"))?;
    }
    Ok(())
}

/// All cuts of one seed.
fn crash_everywhere(seed: u64) -> Kept<u64> {
    crash_each(seed, &|seed| World::new(seed))
}

fn crash_each(seed: u64, make: Make<'_>) -> Kept<u64> {
    let steps = boundaries(seed, make)?;
    let random = Random::new(seed, Stream::Workload, 999);
    for step in steps.clone() {
        let side = if random.chance(1, 2) { Side::Before } else { Side::After };
        let end = if random.chance(1, 2) { End::Kill } else { End::PowerCut };
        let cut = Cut { step, side, end };
        crash(seed, make, cut)?;
    }
    Ok(steps.end - steps.start)
}

/// Runs the first `count` seeds, and the seeds that once found a bug.
fn each_seed<T: Send>(count: u64, run: impl Fn(u64) -> Kept<T> + Sync) -> Vec<T> {
    let once_failed =
        [85, 2_668, 3_649].into_iter().filter(|&seed| seed >= count && seeds::are_default());
    seeds::all(seeds::chosen(count).chain(once_failed), |seed| {
        run(seed).map_err(|broken| broken.to_string())
    })
}

#[test]
fn every_crash_leaves_what_was_promised() {
    let runs = each_seed(150, |seed| Ok((crash_everywhere(seed)?, workload::CASES.take())));
    if seeds::are_default() {
        let cuts: u64 = runs.iter().map(|(cuts, _)| cuts).sum();
        assert!(cuts > 150 * 10, "{cuts} boundaries: the lives are too short");
        for case in [Case::Unwritten, Case::ShortFile, Case::LostSector] {
            assert!(runs.iter().any(|(_, cases)| cases.contains(&case)), "no crash left {case:?}");
        }
    }
}

#[test]
fn every_crash_of_a_store_with_deferred_writes_leaves_what_was_promised() {
    each_seed(100, |seed| crash_each(seed, &|seed| World::deferring(seed)));
}

#[test]
fn every_crash_of_a_log_that_changes_its_route_leaves_what_was_promised() {
    each_seed(150, |seed| crash_each(seed, &|seed| World::rerouting(seed)));
}

/// A batch bypasses the journal and loses its last sector. The journal replays the next batch into
/// that sector, which then no longer reads as zeros. Recovery once took that for damage.
#[test]
fn a_torn_batch_before_a_replayed_one_is_cut() {
    crash_everywhere(205).unwrap();
}

#[test]
fn every_crash_of_a_compacted_log_leaves_what_was_promised() {
    let cuts: u64 =
        each_seed(40, |seed| crash_each(seed, &|seed| World::compacting(seed))).iter().sum();
    assert!(!seeds::are_default() || cuts > 40 * 20, "{cuts} boundaries: the lives are too short");
}

#[test]
fn every_crash_of_a_split_leaves_what_was_promised() {
    each_seed(30, |seed| crash_each(seed, &|seed| World::splitting(seed)));
}
