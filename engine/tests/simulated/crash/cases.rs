//! Reaches each row of recovery's table on a disk. Seeds reach some rows rarely or never.

use std::path::Path;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, batches, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::{Cut, End, Node, Side, Sim, SimEnv};
use engine::env::{Env, Open};
use engine::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use engine::log::recovery::cases::Case;
use engine::log::{Bounds, Log, OpenError, Prefix, Recovered};

use super::promise::{DIR, open};

/// A short batch and a long one. The third sector of their segment holds a single set bit.
fn two_batches() -> [Vec<u8>; 2] {
    let mut long = [7; 3_000];
    long[700..1_600].fill(0);
    long[1_100] = 1;
    [&b"short"[..], &long].map(|value| {
        let mut builder = BatchBuilder::new(u32::MAX);
        builder.push(&NewRecord { value: Some(value), ..NewRecord::default() }).unwrap();
        builder.build().unwrap()
    })
}

/// Spoils the long batch, which begins at `start`.
fn spoil(segment: &mut Vec<u8>, start: usize, case: Case) {
    match case {
        Case::Unwritten => segment[start..].fill(0),
        Case::StrayBit => {
            segment[start..].fill(0);
            segment[2_000] = 4;
        }
        Case::ShortFile => segment.truncate(2_048),
        Case::LostSector => segment[2_048..2_560].fill(0),
        Case::LostBit => segment[1_024..1_536].fill(0),
        Case::FlippedBit => segment[2_000] ^= 4,
        Case::Overwritten => segment[2_048..2_560].fill(9),
    }
}

/// Opens the log in a new store.
fn reopen(node: &Node, config: &LogConfig) -> Result<(Log<SimEnv>, Recovered), OpenError> {
    let env = node.env();
    let shared = crate::descriptors::start(&env, Bounds::default());
    node.run(async { open(&env, config, &shared.await).await }).unwrap()
}

#[test]
fn each_case_of_recovery_is_reached() {
    let (batches, config) = (two_batches(), LogConfig::default());
    let (path, start) = (Path::new(DIR).join(format!("{:020}.log", 0)), batches[0].len());
    for case in Case::all() {
        let sim = Sim::new(0);
        let node = sim.node();
        let open = || reopen(&node, &config);
        let (log, _) = open().unwrap();
        for batch in &batches {
            log.append(&check_trusted(batch).unwrap(), LeaderEpoch(0)).unwrap();
        }
        node.end(End::Kill);

        let mut segment = batches.concat();
        segment[start + 7] = 1;
        spoil(&mut segment, start, case);
        let file = node.env().open(&path, Open::Write).unwrap();
        file.truncate(0).unwrap();
        file.put(&segment, 0).unwrap();

        let is_damage = matches!(case, Case::FlippedBit | Case::Overwritten);
        match open() {
            Err(OpenError::Damaged { pos, case: found, .. }) if is_damage => {
                assert_eq!((found, pos), (Some(case), start as u64))
            }
            Ok((log, recovered)) if !is_damage => {
                assert_eq!((recovered.case, log.end().value()), (Some(case), 1));
                assert_eq!(recovered.cut.is_none(), case == Case::Unwritten);
                segment.truncate(start);
            }
            other => panic!("{case:?}: {:?}", other.map(|(_, recovered)| recovered)),
        }
        assert_eq!(node.disk().bytes(&path), Some(segment), "{case:?}");
    }
}

/// A client can give its batch the checksum of that batch's own beginning. Torn, such a batch looks
/// like a whole one with a flipped bit in its length.
#[test]
fn a_forged_checksum_does_not_turn_a_torn_tail_into_damage() {
    let (path, config) = (Path::new(DIR).join(format!("{:020}.log", 0)), LogConfig::default());
    for (len, is_torn) in [(4_096, true), (4_095, false)] {
        let sim = Sim::new(0);
        let node = sim.node();
        let open = || reopen(&node, &config);
        open().unwrap();
        node.end(End::Kill);
        let [mut segment, _] = two_batches();
        segment[10] |= 0x20;
        segment.resize(len, 7);
        node.env().open(&path, Open::Write).unwrap().put(&segment, 0).unwrap();
        assert_eq!(open().is_ok(), is_torn);
    }
}

/// A replica that begins at the end of its tier would store a retry twice.
#[test]
fn a_restart_from_a_prefix_keeps_its_producers_through_any_crash() {
    let (id, config) = (ProducerId(7), LogConfig::default());
    let producer = Producer { id, epoch: ProducerEpoch(0), base_sequence: Sequence::from_wire(0) };
    let mut builder = BatchBuilder::new(u32::MAX).producer(producer);
    builder.push(&NewRecord::default()).unwrap();
    let bytes = builder.build().unwrap();
    let crash = |step: u64, end: End| {
        let sim = Sim::new(step);
        let node = sim.node();
        let open = || reopen(&node, &config);
        let (log, _) = open().unwrap();
        let mut prefix = Prefix::new(config.producer_limits(), Offset::ZERO, None);
        prefix.push(&batches(&bytes).next().unwrap().unwrap(), node.env().wall());
        node.disk().cut_at(Cut { step: node.disk().steps() + step, side: Side::Before, end });
        if node.run(log.restart_from(prefix)).is_some() {
            return false;
        }
        for _ in 0..2 {
            node.end(end);
            let (log, _) = open().unwrap();
            let is_known = log.with_producers(|all| all.knows(id));
            assert_eq!(is_known, log.end().value() == 1, "{end:?} at step {step}");
        }
        true
    };
    for end in [End::Kill, End::PowerCut] {
        assert!((0..).take_while(|step| crash(*step, end)).count() > 4);
    }
}
