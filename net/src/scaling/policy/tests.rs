//! The policy on a model of a broker, in which a saturated shard shows no more than one core.

use std::ops::Range;

use engine::env::sim::{Random, Stream};
use engine::ids::{PartitionIndex, TopicId};

use super::*;

const TICK: Duration = Duration::from_millis(250);
/// A step takes so long, and the sample after it begins only then.
const STEP: Duration = Duration::from_millis(200);

struct Model {
    policy: Policy,
    random: Random,
    now: Instant,
    /// The standard deviation of each sample, as a part of it.
    noise: f64,
    /// The load of each reading connection that no partition keeps on its shard, and that shard.
    readers: Vec<(f64, usize)>,
    /// When each step was taken.
    steps: Vec<Duration>,
}

fn id(index: usize) -> TopicPartition {
    TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(index as i32) }
}

fn even(partitions: usize, cores: f64) -> Vec<f64> {
    vec![cores / partitions as f64; partitions]
}

/// By Zipf's law, but no partition needs more than a core.
fn skewed(partitions: usize, cores: f64) -> Vec<f64> {
    let sum: f64 = (1..=partitions).map(|rank| 1.0 / rank as f64).sum();
    (1..=partitions).map(|rank| (cores / sum / rank as f64).min(0.8)).collect()
}

impl Model {
    fn new(seed: u64, count: usize) -> Model {
        let (policy, random) =
            (Policy::new(count, 0, Instant::ZERO), Random::new(seed, Stream::Workload, 0));
        Model {
            policy,
            random,
            now: Instant::ZERO,
            noise: 0.04,
            readers: Vec::new(),
            steps: Vec::new(),
        }
    }

    fn width(&self) -> usize {
        self.policy.layout().width
    }

    fn elapsed(&self) -> Duration {
        self.now.since(Instant::ZERO)
    }

    /// The demand on each active shard.
    fn demands(&self, partitions: &[f64]) -> Vec<f64> {
        let (owner, mut all) = (self.policy.layout().owners(), vec![0.0; self.width()]);
        partitions.iter().enumerate().for_each(|(at, load)| all[owner(id(at))] += load);
        self.readers.iter().for_each(|(load, at)| all[at % self.width()] += load);
        all
    }

    fn is_saturated(&self, partitions: &[f64]) -> bool {
        self.demands(partitions).iter().any(|demand| *demand > 1.0)
    }

    fn sample(&self, partitions: &[f64]) -> Vec<ShardLoad> {
        let (demands, owner) = (self.demands(partitions), self.policy.layout().owners());
        // The sum of three even draws is nearly normal.
        let normal =
            || (0..3).map(|_| self.random.below(2_001) as f64 / 1_000.0 - 1.0).sum::<f64>();
        let shard = |demand: &f64| ShardLoad {
            load: (demand * (1.0 + self.noise * normal())).min(1.0),
            ..ShardLoad::default()
        };
        let mut shards = Vec::from_iter(demands.iter().map(shard));
        self.readers.iter().for_each(|(_, at)| shards[at % demands.len()].connections += 1);
        // A shard's whole load counts for its partitions.
        let mut of_partitions = vec![0.0; demands.len()];
        partitions.iter().enumerate().for_each(|(at, load)| of_partitions[owner(id(at))] += load);
        for (at, load) in partitions.iter().enumerate() {
            let on = owner(id(at));
            let load = load / of_partitions[on] * shards[on].load;
            shards[on].heavy.extend((load >= HEAVY).then_some((id(at), load)));
        }
        shards
    }

    fn run(&mut self, seconds: f64, partitions: &[f64]) {
        let until = self.now.after(Duration::from_secs_f64(seconds));
        while self.now.after(TICK) <= until {
            self.now = self.now.after(TICK);
            let Some(step) =
                self.policy.on_sample(self.now, &self.sample(partitions), partitions.len())
            else {
                continue;
            };
            if let Step::Shed { from, to } = step {
                let there = self.readers.iter_mut().filter(|(_, at)| *at == from);
                there.skip(1).step_by(2).for_each(|(_, at)| *at = to);
            }
            self.steps.push(self.elapsed());
            self.now = self.now.after(STEP);
        }
    }

    fn steps_in(&self, seconds: Range<u64>) -> usize {
        self.steps.iter().filter(|at| seconds.contains(&at.as_secs())).count()
    }
}

#[test]
fn sixty_four_cores_are_in_use_within_three_seconds_of_a_step() {
    for (seed, cores) in (0..).zip([1.2, 3.0, 7.0, 14.0, 25.0, 40.0]) {
        let mut few_hot = even(1_000, 0.5);
        few_hot.iter_mut().step_by(16).take((cores / 0.8) as usize).for_each(|load| *load = 0.8);
        for (name, load) in
            [("even", even(1_000, cores)), ("skewed", skewed(1_000, cores)), ("few hot", few_hot)]
        {
            let mut model = Model::new(seed, 64);
            model.run(120.0, &even(1_000, 0.1));
            assert_eq!((model.width(), model.steps.len()), (1, 0));
            model.run(3.0, &load);
            assert!(
                !model.is_saturated(&load),
                "{name}, {cores} cores: {:?}",
                model.demands(&load)
            );
            model.run(117.0, &load);
            assert!(!model.is_saturated(&load), "{name}, {cores} cores");
            assert!(
                model.width() as f64 <= 6.0 * cores,
                "{name}, {cores} cores: {}",
                model.width()
            );
            model.run(60.0, &even(1_000, 0.1));
            assert_eq!(model.width(), 1, "{name}, {cores} cores");
        }
    }
}

#[test]
fn bursts_find_their_shards_and_soon_keep_them() {
    for (seed, pause) in (0..).zip([2.0, 10.0, 20.0, 40.0]) {
        let (mut model, burst) = (Model::new(seed, 64), even(500, 12.0));
        while model.elapsed().as_secs() < 1_200 {
            model.run(3.0, &burst);
            assert!(!model.is_saturated(&burst), "after pauses of {pause} s");
            model.run(2.0, &burst);
            model.run(pause, &even(500, 0.2));
        }
        assert_eq!(model.steps_in(300..1_200), 0, "after pauses of {pause} s");
    }
}

#[test]
fn a_steady_load_moves_nothing_after_its_first_minute_however_near_a_threshold() {
    for (seed, hundredths) in (0..).zip((20..400).step_by(3)) {
        let cores = f64::from(hundredths) / 100.0;
        for (before, load) in
            [(0.05, even(64, cores)), (9.0, even(64, cores)), (0.05, skewed(64, cores))]
        {
            let mut model = Model::new(seed, 16);
            model.run(100.0, &even(64, before));
            model.run(600.0, &load);
            assert_eq!(
                model.steps_in(160..700),
                0,
                "{cores} cores after {before}: {:?}",
                model.steps
            );
        }
    }
}

#[test]
fn two_hot_partitions_on_one_shard_are_parted_and_a_single_one_is_left_alone() {
    for other in 1..8 {
        let (mut model, mut load) = (Model::new(other as u64, 2), even(8, 0.02));
        model.run(5.0, &even(8, 1.2));
        assert_eq!(model.width(), 2);
        (load[0], load[other]) = (0.95, 0.95);
        model.run(2.0, &load);
        assert!(!model.is_saturated(&load), "with {other}");
    }
    let mut model = Model::new(0, 64);
    model.run(600.0, &[3.0, 0.01]);
    assert!(model.steps.is_empty(), "{:?}", model.steps);
}

#[test]
fn a_hot_partition_leaves_the_light_ones_together() {
    let (mut model, mut load) = (Model::new(0, 64), even(100, 0.25));
    load[7] = 0.9;
    model.run(60.0, &load);
    let layout = model.policy.layout();
    assert_eq!((layout.width, layout.spread, layout.owners()(id(7))), (2, 1, 1));
}

#[test]
fn the_readers_of_one_partition_spread_and_stay() {
    let mut model = Model::new(0, 64);
    model.readers = vec![(0.1, 0); 40];
    model.run(10.0, &[0.2]);
    assert!(!model.is_saturated(&[0.2]), "{:?}", model.demands(&[0.2]));
    model.run(590.0, &[0.2]);
    assert!(!model.is_saturated(&[0.2]) && model.steps_in(60..600) == 0, "{:?}", model.steps);
}

#[test]
fn many_replicas_count_as_load() {
    let mut policy = Policy::new(64, 50_000, Instant::ZERO);
    assert_eq!(policy.layout().width, 16, "it begins with the width at which it stays");
    let mut now = Instant::ZERO;
    for (replicas, width) in [(50_000, 16), (2_000, 1), (5_000, 2), (4_000, 2), (3_000, 1)] {
        for _ in 0..1_000 {
            now = now.after(TICK);
            policy.on_sample(now, &vec![ShardLoad::default(); policy.layout().width], replicas);
        }
        assert_eq!(policy.layout().width, width, "{replicas} replicas");
    }
}
