//! Scans of small logs with every byte changed, and cut at every length.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use engine::batch::{BatchBuilder, NewRecord, Stamp, stamp};
use engine::ids::{LeaderEpoch, Offset};

use super::directory::{Replica, Shutdown};
use super::scan::{Event, Finding, Kind, scan};

const FIRST: &str = "00000000000000000000.log";

/// A batch of one record for each offset.
fn batches(offsets: std::ops::Range<u64>, value_bytes: usize) -> Vec<u8> {
    let batch = |offset| {
        let mut builder = BatchBuilder::new(1 << 20);
        let value = vec![b'v'; value_bytes];
        builder.push(&NewRecord { value: Some(&value), ..Default::default() }).unwrap();
        let mut bytes = builder.build().unwrap();
        stamp(&mut bytes, Stamp { base_offset: Offset::new(offset), leader_epoch: LeaderEpoch(0) });
        bytes
    };
    offsets.flat_map(batch).collect()
}

fn scanned(dir: &Path, shutdown: Shutdown) -> (Vec<u64>, Vec<Finding>) {
    let mut offsets = Vec::new();
    let mut findings = Vec::new();
    _ = scan(&Replica::read(dir).unwrap(), shutdown, 0, &mut |event| {
        match event {
            Event::Batch { batch, .. } => offsets.push(batch.base_offset().value()),
            Event::Finding(finding) => findings.push(finding),
        }
        ControlFlow::Continue(())
    });
    (offsets, findings)
}

#[test]
fn a_changed_byte_costs_its_batch_and_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let sound = batches(0..3, 9);
    let size = sound.len() / 3;
    // No checksum covers the leader epoch.
    for byte in (0..12).chain(16..size) {
        let mut bytes = sound.clone();
        bytes[size + byte] ^= 0x10;
        fs::write(dir.path().join(FIRST), bytes).unwrap();
        let (offsets, findings) = scanned(dir.path(), Shutdown::Unclean);
        let found = findings.iter().map(|it| (it.kind, it.position, it.from_offset, it.to_offset));
        assert_eq!(
            Vec::from_iter(found),
            [(Kind::Damage, Some(size as u64), 1, Some(2))],
            "{byte}"
        );
        assert_eq!(offsets, [0, 2], "{byte}");
    }
}

#[test]
fn absent_bytes_are_damage_only_after_a_clean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("00000000000000000003.log"), batches(3..4, 9)).unwrap();
    let small = batches(0..3, 9);
    let mut cases = Vec::from_iter((0..small.len()).map(|len| small[..len].to_vec()));
    for sector in 0..6 {
        let mut bytes = batches(0..3, 1000);
        bytes[sector * 512..][..512].fill(0);
        cases.push(bytes);
    }
    for (case, bytes) in cases.iter().enumerate() {
        fs::write(dir.path().join(FIRST), bytes).unwrap();
        for (shutdown, kind) in
            [(Shutdown::Clean, Kind::Damage), (Shutdown::Unclean, Kind::Incomplete)]
        {
            let (mut offsets, findings) = scanned(dir.path(), shutdown);
            assert_eq!(Vec::from_iter(findings.iter().map(|it| it.kind)), [kind], "{case}");
            offsets.extend(findings[0].from_offset..findings[0].to_offset.unwrap());
            offsets.sort_unstable();
            assert_eq!(offsets, [0, 1, 2, 3], "{case}");
        }
    }
}

#[test]
fn an_interrupted_swap_and_unwritten_space_are_sound() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes| fs::write(dir.path().join(name), bytes).unwrap();
    write(FIRST, batches(0..1, 9));
    write("00000000000000000000-00000000000000000002.swap", batches(0..2, 9));
    write("00000000000000000002.log", [batches(2..3, 9), vec![0; 5000]].concat());
    assert_eq!(scanned(dir.path(), Shutdown::Clean), (vec![0, 1, 2], Vec::new()));
}
