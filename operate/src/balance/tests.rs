//! Properties of the planner on seeded clusters, and the pure parts of the executor and of a drain.

use std::collections::BTreeSet;

use engine::env::sim::{Random, Stream};

use super::drain::{self, Blocker};
use super::execute::{self, ELECTIONS_MAX, STALL_MAX};
use super::layout::{Broker, Disk, FillMax, Layout, Partition, Replica};
use super::orders::Orders;
use super::plan::Plan;
use super::throttle;

const GIB: u64 = 1 << 30;

fn brokers(count: i32) -> Layout {
    let disks = vec![Disk { path: "/d".into(), total: 1 << 50, used: 0 }];
    let brokers = (0..count).map(|id| (id, Broker { disks: disks.clone(), ..Broker::default() }));
    Layout { brokers: brokers.collect(), ..Layout::default() }
}

/// Adds a partition on the first disk of each of `ids`.
fn add(layout: &mut Layout, ids: &[i32], bytes: u64, load: u64) {
    ids.iter().for_each(|id| layout.brokers.get_mut(id).unwrap().disks[0].used += bytes);
    layout.partitions.push(Partition {
        topic: "t".into(),
        index: layout.partitions.len() as i32,
        replicas: ids.iter().map(|&broker| Replica { broker, disk: Some(0) }).collect(),
        leader: Some(ids[0]),
        isr: ids.to_vec(),
        bytes,
        load: load as f64,
        ..Partition::default()
    });
}

/// A lopsided cluster with racks, tight disks, drained brokers and a few huge partitions.
fn drawn(seed: u64) -> Layout {
    let random = Random::new(seed, Stream::Workload, 0);
    let (count, racks) = (random.between(2, 8), random.between(1, 4));
    let mut layout = brokers(count as i32);
    for _ in 0..random.below(60) {
        let mut ids = Vec::from_iter(0..random.between(1, count) as i32);
        random.shuffle(&mut ids);
        ids.truncate(random.between(1, 3) as usize);
        let skewed = |most| random.below(most) >> random.below(8);
        add(&mut layout, &ids, skewed(8 * GIB), skewed(9000));
    }
    for broker in layout.brokers.values_mut() {
        broker.rack = Some(random.below(racks).to_string());
        broker.is_cordoned = random.chance(1, 8);
        broker.disks.resize(random.between(1, 3) as usize, Disk::default());
        broker.disks.iter_mut().for_each(|it| it.total = it.used + random.between(1, 30 * GIB));
    }
    layout
}

fn assert_safe(plan: &Plan, seed: u64) {
    let mut peak = plan.before.clone();
    for step in plan.moves() {
        let racks = |it: &Partition| {
            BTreeSet::from_iter(it.brokers().iter().map(|id| &plan.before.brokers[id].rack)).len()
        };
        assert!(racks(step.to) >= racks(step.from), "seed {seed}: racks of {step:?}");
        let factor = BTreeSet::from_iter(step.to.brokers()).len();
        assert_eq!(factor, step.from.replicas.len(), "seed {seed}");
        let leader = step.to.leader.unwrap();
        assert_eq!(leader, step.to.replicas[0].broker, "seed {seed}");
        assert!(peak.is_open(leader) || step.from.leader == Some(leader), "seed {seed}");
        for copy in step.copies() {
            assert!(peak.is_open(copy.broker), "seed {seed}: onto a drained broker");
            let disk = &mut peak.brokers.get_mut(&copy.broker).unwrap().disks[copy.disk.unwrap()];
            disk.used += step.to.bytes;
            assert!(disk.used * 100 <= disk.total * 85, "seed {seed}: {disk:?}");
        }
    }
}

/// Balances until nothing moves, and returns the number of moves.
fn settle(layout: &mut Layout, seed: u64) -> usize {
    let mut moves = 0;
    for _ in 0..8 {
        let plan = Plan::balance(layout.clone(), 10);
        assert_safe(&plan, seed);
        match plan.moves().len() {
            0 => return moves,
            more => moves += more,
        }
        *layout = plan.after;
    }
    panic!("seed {seed} does not come to rest");
}

#[test]
fn plans_are_safe_and_come_to_rest_in_spite_of_noise() {
    let mut moves = 0;
    for seed in 0..300 {
        let mut layout = drawn(seed);
        moves += settle(&mut layout, seed);
        // The loads swing by 2% between two states. The first swings may find a gain.
        let mut swing = |round: i32| {
            for it in layout.partitions.iter_mut().filter(|it| it.index % 2 == 0) {
                it.load *= if round % 2 == 0 { 1.02 } else { 1.0 / 1.02 };
            }
            settle(&mut layout, seed)
        };
        assert_eq!([0, 1, 2, 3, 4].map(&mut swing)[3..], [0, 0], "seed {seed} oscillates");
    }
    assert!(moves > 3000, "{moves}");
}

#[test]
fn a_drain_is_safe_and_the_balancer_keeps_it() {
    for seed in 0..200 {
        let plan = drain::plan(drawn(seed), 0, seed % 2 == 0);
        assert_safe(&plan, seed);
        assert!(plan.moves().iter().all(|step| step.from.on(0).is_some()), "seed {seed}");
        let mut later = plan.after.clone();
        settle(&mut later, seed);
        for it in plan.after.partitions.iter().chain(&later.partitions) {
            let has_choice = it.isr.iter().any(|id| later.is_open(*id));
            assert!(it.replicas[0].broker != 0 || !has_choice, "seed {seed}: {it:?}");
        }
    }
}

#[test]
fn two_drains_are_undone_in_any_order() {
    for seed in 0..200 {
        let mut first = drawn(seed);
        first.brokers.values_mut().for_each(|broker| broker.is_cordoned = false);
        let (mut layout, mut saved) = (first.clone(), Vec::new());
        for id in [0, 1] {
            let value = Orders::before_drain(&layout, id, &saved).encode();
            saved.push(Orders::decode(&value).unwrap());
            layout = drain::plan(layout, id, false).after;
        }
        let [one, other] = if seed % 2 == 0 { [0, 1] } else { [1, 0] };
        layout = saved[one as usize].plan_undo(layout, one).after;
        let both = layout.partitions.iter().filter(|it| it.on(0).and(it.on(1)).is_some());
        assert!(both.clone().all(|it| it.leader != Some(other)), "seed {seed}");
        assert_eq!(saved[other as usize].plan_undo(layout, other).after, first, "seed {seed}");
    }
}

#[test]
fn the_orders_of_20_000_partitions_fit_into_one_setting() {
    let (random, mut layout) = (Random::new(1, Stream::Workload, 0), brokers(5));
    for _ in 0..20_000 {
        let mut ids = Vec::from_iter(0..5);
        random.shuffle(&mut ids);
        add(&mut layout, &ids[..3], 0, 0);
    }
    assert!(Orders::before_drain(&layout, 0, &[]).encode().len() <= i16::MAX as usize);
}

#[test]
fn new_brokers_get_their_share_of_10_000_partitions_with_little_waste() {
    let (random, mut layout) = (Random::new(1, Stream::Workload, 0), brokers(12));
    for at in 0..10_000 {
        let skewed = |most| random.below(most) >> random.below(8);
        add(&mut layout, &[at % 9, (at + 1) % 9, (at + 2) % 9], skewed(GIB), skewed(9000));
    }
    let began = std::time::Instant::now();
    let plan = Plan::balance(layout, 10);
    println!("planned in {:?}", began.elapsed());
    let shares = (0..12).map(|id| plan.after.share(id));
    let shares: Vec<_> = shares
        .map(|it| [it.bytes as f64, it.replicas as f64, it.leaders as f64, it.load])
        .collect();
    let mean = |at: usize| shares.iter().map(|it| it[at]).sum::<f64>() / 12.0;
    assert!(shares.iter().all(|it| (0..4).all(|at| (it[at] / mean(at) - 1.0).abs() < 0.1)));
    let copied: u64 = plan.moves().iter().map(|step| step.bytes()).sum();
    assert!(copied as f64 <= 3.15 * mean(0), "{}", copied as f64 / mean(0));
}

#[test]
fn equal_counts_do_not_hide_size_load_or_a_full_disk() {
    let (mut sized, mut busy, mut disks) = (brokers(2), brokers(2), brokers(1));
    for at in 0..16 {
        add(&mut sized, &[at % 2], at as u64 % 2 * GIB, 0);
        add(&mut busy, &[at % 2, 1 - at % 2], 0, at as u64 % 2 * 1000);
        add(&mut disks, &[0], GIB, 0);
    }
    let share = Plan::balance(sized, 10).after.share(0);
    assert_eq!((share.replicas, share.bytes), (8, 4 * GIB));
    let share = Plan::balance(busy, 10).after.share(0);
    assert_eq!((share.leaders, share.load), (8, 4000.0));
    let disk = |total, used| Disk { total: total * GIB, used: used * GIB, ..Disk::default() };
    disks.brokers.get_mut(&0).unwrap().disks = vec![disk(16, 16), disk(16, 0)];
    assert!(Plan::balance(disks.clone(), 50).moves().is_empty());
    assert_eq!(Plan::balance(disks, 10).after.brokers[&0].disks, [disk(16, 8), disk(16, 8)]);
}

#[test]
fn waves_are_bounded_and_one_without_progress_is_given_up() {
    let mut layout = brokers(3);
    (0..=ELECTIONS_MAX).for_each(|_| add(&mut layout, &[0, 1], 1, 0));
    let sizes = |replicas| {
        let plan = drain::plan(layout.clone(), 0, replicas);
        Vec::from_iter(execute::waves(&plan, 150).iter().map(Vec::len))
    };
    assert_eq!((sizes(false), sizes(true)), (vec![ELECTIONS_MAX, 1], vec![150, 51]));
    let mut stall = execute::Stall::default();
    let seen = [(9, 0), (8, 2), (9, 3), (8, 4)].map(|(left, at)| stall.at(left, STALL_MAX * at));
    assert_eq!(seen, [false, false, false, true]);
}

#[test]
fn a_stop_is_safe_only_with_enough_others_in_sync() {
    let mut layout = brokers(3);
    add(&mut layout, &[1, 2, 0], 0, 0);
    let lasting = |layout: &Layout, min| {
        let found = drain::blocker(layout, &layout.partitions[0], 0, min, false);
        found.map(|it: Blocker| it.is_lasting)
    };
    assert_eq!((lasting(&layout, 2), lasting(&layout, 3)), (None, Some(true)));
    layout.brokers.get_mut(&2).unwrap().is_cordoned = true;
    assert_eq!((lasting(&layout, 1), lasting(&layout, 2)), (None, Some(false)));
    layout.brokers.get_mut(&2).unwrap().is_cordoned = false;
    layout.partitions[0].isr = vec![1, 0];
    assert_eq!(lasting(&layout, 2), Some(false));
    assert_eq!(layout.trouble().unwrap(), "t-0 is not in sync on broker 2");
}

#[test]
fn a_drain_names_the_full_disk_and_the_operator_may_raise_the_limit() {
    let mut layout = brokers(2);
    add(&mut layout, &[0], GIB, 0);
    layout.brokers.get_mut(&1).unwrap().disks[0].used = (1 << 50) / 100 * 90;
    let plan = drain::plan(layout.clone(), 0, true);
    let why = drain::blocker(&plan.after, &plan.after.partitions[0], 0, 1, true).unwrap().why;
    assert!(why.contains("it would fill broker 1 beyond 85% (see --fill-max)"), "{why}");
    let plan = drain::plan(Layout { fill_max: FillMax(91), ..layout.clone() }, 0, true);
    assert_eq!(plan.after.partitions[0].brokers(), [1]);
    assert_eq!(execute::outdated(&plan, &plan.moves(), &layout), None);
}

#[test]
fn a_voter_may_stop_only_if_a_majority_remains() {
    let blocks = |voters: &[_], id| drain::quorum_blocker(&brokers(3), voters, id).is_some();
    let voters = [(0, true), (1, true), (2, false), (3, true), (4, true)];
    assert_eq!([0, 2, 7].map(|id| blocks(&voters[..3], id)), [true, false, false]);
    assert!(blocks(&voters[..1], 0) && !blocks(&voters, 0));
}

#[test]
fn a_wave_does_not_start_after_the_cluster_has_changed() {
    let mut layout = brokers(2);
    add(&mut layout, &[0], GIB, 0);
    let plan = drain::plan(layout, 0, true);
    let after = |change: fn(&mut Layout)| {
        let mut now = plan.before.clone();
        change(&mut now);
        execute::outdated(&plan, &plan.moves(), &now).unwrap_or_default()
    };
    assert_eq!(after(|_| ()), "");
    assert_eq!(after(|now| now.partitions[0].is_moving = true), "t-0");
    assert_eq!(after(|now| now.partitions[0].bytes = 1 << 50), "the room on broker 1");
    assert_eq!(after(|now| now.brokers.get_mut(&1).unwrap().is_cordoned = true), "broker 1");
}

#[test]
fn throttles_of_an_operator_survive_ours() {
    let ours = ["0:1".to_owned(), "5:2".to_owned()];
    for theirs in ["", "*", "0:1", "3:3,4:4"] {
        let both = throttle::listed(theirs, &ours);
        assert!(both == "*" || ours.iter().all(|it| both.matches(it).count() == 1), "{both}");
        assert_eq!(throttle::listed(&both, &[]), theirs);
    }
    assert_eq!(throttle::listed(&(throttle::listed("", &ours) + ",7:7"), &[]), "7:7");
}

#[test]
fn a_new_replication_factor_keeps_leaders_racks_and_room() {
    let mut planned = 0;
    for seed in 0..300 {
        let factor = 1 + seed as usize % 3;
        let mut plan = Plan::new(drawn(seed));
        if plan.set_replication_factor("t", factor).is_err() {
            assert!(factor > 1, "seed {seed}: removing replicas needs no room");
            continue;
        }
        planned += usize::from(factor > 1);
        let mut peak = plan.before.clone();
        for it in &plan.after.partitions {
            assert_eq!(BTreeSet::from_iter(it.brokers()).len(), factor, "seed {seed}");
            assert_eq!(it.replicas.first(), plan.before.find(it).unwrap().replicas.first());
        }
        for step in plan.moves() {
            assert_eq!(step.copies().count(), factor.saturating_sub(step.from.replicas.len()));
            for copy in step.copies() {
                assert!(peak.is_open(copy.broker), "seed {seed}: onto a drained broker");
                let disk =
                    &mut peak.brokers.get_mut(&copy.broker).unwrap().disks[copy.disk.unwrap()];
                disk.used += step.to.bytes;
                assert!(disk.used * 100 <= disk.total * 85, "seed {seed}: {disk:?}");
            }
        }
    }
    assert!(planned > 50, "{planned}");

    let mut layout = brokers(6);
    layout.brokers.iter_mut().for_each(|(id, it)| it.rack = Some((id / 2).to_string()));
    (0..60).for_each(|index| add(&mut layout, &[index % 6], GIB, 0));
    for factor in [3, 5, 3, 2] {
        let mut plan = Plan::new(layout);
        plan.set_replication_factor("t", factor).unwrap();
        layout = plan.after;
        let racks =
            |it: &Partition| BTreeSet::from_iter(it.brokers().iter().map(|id| id / 2)).len();
        assert!(layout.partitions.iter().all(|it| racks(it) == factor.min(3)));
        let counts = Vec::from_iter((0..6).map(|id| layout.share(id).replicas));
        assert!(counts.iter().all(|count| count.abs_diff(10 * factor) <= 2), "{counts:?}");
    }
}

#[test]
fn a_lower_replication_factor_drops_the_replica_that_is_behind() {
    let mut layout = brokers(3);
    add(&mut layout, &[0, 1, 2], GIB, 0);
    layout.partitions[0].isr = vec![0, 2];
    let mut plan = Plan::new(layout);
    plan.set_replication_factor("t", 2).unwrap();
    assert_eq!(plan.after.partitions[0].brokers(), [0, 2]);
}

#[test]
fn a_cluster_whose_racks_were_filled_in_step_gets_even_leaders_and_successors() {
    let mut layout = brokers(12);
    layout.brokers.iter_mut().for_each(|(id, it)| it.rack = Some((id % 3).to_string()));
    (0..360).for_each(|at| add(&mut layout, &[0, 1, 2].map(|rack| at % 4 * 3 + rack), GIB, 0));
    settle(&mut layout, 0);
    for leader in 0..12 {
        let led = Vec::from_iter(layout.partitions.iter().filter(|it| it.leader == Some(leader)));
        assert!(led.len().abs_diff(30) <= 3 && layout.share(leader).replicas.abs_diff(90) <= 9);
        let inherits = |heir| led.iter().filter(|it| it.replicas[1].broker == heir).count();
        assert!(
            (0..12).all(|heir| inherits(heir) <= 10),
            "{:?}",
            Vec::from_iter((0..12).map(inherits))
        );
    }
}
