//! Offsets come and go at random, with and without transactions. No step may add more than it was charged, and
//! the machine may hold no more memory than its offsets count for.

use engine::env::sim::{Random, Stream, seeds};

use super::*;

/// The memory of a machine itself.
const MACHINE_BYTES: usize = 8_000;

fn counted(g: &Alone) -> usize {
    Groups::sizes(&g.replicated, &g.volatile, Bound::Unbounded).map(|(_, bytes)| bytes).sum()
}

fn memory_is_counted(g: Alone) -> Result<(), String> {
    match (counted(&g), crate::heap::freed_by((g.replicated, g.volatile))) {
        (counted, real) if real <= counted + MACHINE_BYTES => Ok(()),
        (counted, real) => Err(format!("MemoryIsCounted: {real} bytes count for {counted}")),
    }
}

fn run(seed: u64) -> Result<(), String> {
    let (mut g, random) =
        (Alone::new(GroupConfig::default()), Random::new(seed, Stream::Workload, 0));
    let below = |end: usize| random.below(end as u64) as usize;
    let pick = |all: &[usize]| all[below(all.len())];
    // Each seed has one shape, so that no high estimate hides a low one.
    let [groups, topics, partitions, producers] = [(); 4].map(|()| pick(&[1, 4, 10_000]));
    let (group_len, topic_len) = (pick(&[1, 255, 5_000]), pick(&[1, 249]));
    let (metadata_len, width, transactional) = (pick(&[0, 32, 2_000]), pick(&[1, 6]), below(3));
    for step in 0..100 {
        let (before, mut charged) = (counted(&g), 0);
        let (group, producer) =
            (format!("{:group_len$}", below(groups)), ProducerId(below(producers) as i64));
        let offset = |_| OffsetOf {
            partition: below(partitions) as i32,
            metadata: Some("m".repeat(pick(&[0, metadata_len, metadata_len]))),
            ..OffsetOf::default()
        };
        let topic =
            |_| (format!("{:0topic_len$}", below(topics)), (0..=below(2)).map(offset).collect());
        match below(20) {
            0 => _ = g.delete(&group),
            1..4 => end(&mut g, producer, below(2) == 0),
            _ => {
                let (topics, transactional) =
                    ((0..width).map(topic).collect(), below(2) < transactional);
                let asked = CommitOffsets { group, topics, transactional, ..commit_of("", -1, 0) };
                charged = Groups::growth(
                    &g.replicated,
                    &g.volatile,
                    &Request::CommitOffsets(asked.clone()),
                );
                match transactional {
                    true => commit(&mut g, producer, asked).unwrap(),
                    false => assert_eq!(g.commit_with(asked), None),
                }
            }
        }
        let grown = counted(&g).saturating_sub(before);
        if grown > charged {
            return Err(format!("GrowthIsCharged: step {step} adds {grown} bytes for {charged}"));
        }
    }
    memory_is_counted(g)
}

#[test]
fn no_commit_adds_more_than_it_was_charged_and_all_memory_is_counted() {
    seeds::all(seeds::chosen(600), run);
}

/// A client could otherwise use its share once in each of the 50 machines.
#[test]
fn deleted_groups_leave_no_memory() {
    let mut g = Alone::new(GroupConfig::default());
    for group in (0..=5_000).map(|number| number.to_string()) {
        let topics = vec![(group.clone(), vec![OffsetOf::default()])];
        g.commit_with(CommitOffsets {
            group,
            topics,
            transactional: false,
            ..commit_of("", -1, 0)
        });
    }
    (0..5_000).for_each(|number| assert_eq!(g.delete(&number.to_string()), None));
    assert_eq!(memory_is_counted(g), Ok(()));
}
