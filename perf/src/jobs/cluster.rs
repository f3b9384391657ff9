//! The jobs on three nodes. A producer writes beside each one that leaves the cluster up.

use std::thread;
use std::time::Duration;

use client::admin::Partition;

use super::{Group, Round, Stopwatch};
use crate::acks::system::System;
use crate::cluster::view::{self, spread};
use crate::error::{PerfError, accepted};
use crate::fetch::fill;
use crate::produce::Acks;
use crate::start::write_to_each;
use crate::topic::{self, Topic};
use crate::units;

pub const GROUPS: &[Group] = &[copies, partitions];

/// The partitions that share the bytes of a copy.
const COPIED_PARTITIONS: usize = 6;
/// The pause between two looks at a topic, for each of its partitions. A look costs the nodes CPU time.
const LOOK_EACH: Duration = Duration::from_micros(20);
const LOOK_MIN: Duration = Duration::from_millis(20);

fn create(system: &System, name: &str, placed: &[Vec<i32>]) -> Result<Topic, PerfError> {
    let mut client = system.connect()?;
    accepted(format!("creating topic {name}"), view::ask_for(&mut client, name, placed, 60_000)?)?;
    topic::wait(&mut client, name, placed.len())
}

/// Waits until each partition, with its number, is as wanted.
fn await_all(
    system: &System,
    topic: &Topic,
    is_wanted: impl Fn(usize, &Partition) -> bool,
) -> Result<(), PerfError> {
    let (mut admin, count) = (system.admin(), topic.leaders.len());
    view::until(&format!("the partitions of {}", topic.name), || {
        let seen = view::partitions(&mut admin, &topic.name)?;
        let is_done = seen.len() == count && (0..).zip(&seen).all(|(at, one)| is_wanted(at, one));
        if !is_done {
            thread::sleep(LOOK_MIN.max(LOOK_EACH * count as u32));
        }
        Ok(is_done.then_some(()))
    })
}

fn await_in_sync(system: &System, topics: [&Topic; 2]) -> Result<(), PerfError> {
    topics.iter().try_for_each(|topic| await_all(system, topic, |_, one| one.isr.len() == 3))
}

/// A node copies records that it lacks.
fn copies(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let (name, size) = (|it| format!("{it}-{}", round.number), units::size(round.bytes as u64));
    let witness = create(&watch.system, &name("copy-witness"), &spread(3))?;
    let behind = create(&watch.system, &name("behind"), &vec![vec![1, 2, 3]; COPIED_PARTITIONS])?;
    watch.system.stop_nodes(2..3);
    fill(&behind, round.bytes)?;
    watch.time_beside(
        &witness,
        format!("a follower starts, and catches up with {size}"),
        |system| {
            system.start_nodes(2..3)?;
            await_in_sync(system, [&behind, &witness])
        },
    )?;
    let mut client = watch.system.connect()?;
    watch.system.delete(&mut client, &[behind])?;
    let moved = create(&watch.system, &name("moved"), &vec![vec![1, 2]; COPIED_PARTITIONS])?;
    fill(&moved, round.bytes)?;
    watch.time_beside(&witness, format!("replicas of {size} are reassigned"), |system| {
        view::reassign(&mut system.admin(), &moved.name, &vec![vec![1, 3]; COPIED_PARTITIONS])?;
        await_all(system, &moved, |_, one| one.isr.len() == 2 && one.isr.contains(&3))
    })?;
    topic::delete(&mut client, &witness)?;
    watch.system.delete(&mut client, &[moved])
}

/// Many partitions change their leaders.
fn partitions(watch: &mut Stopwatch, round: Round) -> Result<(), PerfError> {
    let (name, count) = (|it| format!("{it}-{}", round.number), units::count(round.count as f64));
    let witness = create(&watch.system, &name("wide-witness"), &spread(3))?;
    let wide = create(&watch.system, &name("wide"), &spread(round.count))?;
    write_to_each(&wide, Acks::All)?;
    await_in_sync(&watch.system, [&wide, &witness])?;
    let (mut client, placed) = (watch.system.connect()?, spread(round.count + 1).split_off(1));
    watch.time_beside(&witness, format!("{count} partitions get other leaders"), |system| {
        let mut admin = system.admin();
        view::reassign(&mut admin, &wide.name, &placed)?;
        view::prefer(&mut admin, &wide.name, 0..round.count as i32)?;
        await_all(system, &wide, |at, one| one.leader == Some(placed[at][0]))?;
        topic::wait(&mut client, &wide.name, round.count).map(drop)
    })?;
    watch.time_beside(&witness, "a rolling restart with those".into(), |system| {
        (0..3).try_for_each(|node| {
            system.stop_nodes(node..node + 1);
            system.start_nodes(node..node + 1)?;
            await_in_sync(system, [&wide, &witness])
        })
    })?;
    watch.time("a stop of all nodes".into(), |system| {
        system.stop_nodes(0..3);
        Ok(())
    })?;
    watch.time("their start, until all are in sync".into(), |system| {
        system.start_nodes(0..3)?;
        await_in_sync(system, [&wide, &witness])?;
        topic::wait(&mut system.connect()?, &wide.name, round.count).map(drop)
    })?;
    let mut client = watch.system.connect()?;
    topic::delete(&mut client, &witness)?;
    watch.system.delete(&mut client, &[wide])
}
