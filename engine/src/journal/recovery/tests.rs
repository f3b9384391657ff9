//! Recovery of journals that were put together by hand.

use super::super::frame::{Entry, HEAD_BYTES, Head, begin_entry, entry_bytes};
use super::*;
use crate::env::sim::{Sim, SimEnv};
use crate::ids::Offset;

const TERMS: Terms = Terms { window_bytes: WINDOW_BYTES_MAX, awaits_lost_segments: false };
const SEGMENT: &str = "/data/t/00000000000000000000.log";
const HEADER: &str = "/data/journal/3";
const PART: &str = "/data/journal/3.synced.1";

/// A frame that puts its number at that position of the segment.
fn frame(number: u64, live_from: u64) -> Vec<u8> {
    let mut frame = vec![0; BLOCK_ALIGN];
    let put = Entry::Put { segment: Offset::ZERO, pos: number, end: Offset::new(1), bytes: &[] };
    let at = HEAD_BYTES + begin_entry(&mut frame[HEAD_BYTES..], "t", &put, 1);
    frame[at] = number as u8;
    Head { session: 7, number, live_from, len: entry_bytes("t", 1) as u32 }.seal(&mut frame);
    frame
}

fn header(live_from: u64) -> Vec<u8> {
    Header { session: 7, live_from: [live_from, 1] }.encode()
}

/// Runs `test` on a disk with these files and an empty segment.
fn with_files<T>(files: &[(&str, Vec<u8>)], test: impl AsyncFnOnce(&SimEnv) -> T) -> T {
    let sim = Sim::new(1);
    let env = sim.node().env();
    let body = async {
        for (path, bytes) in files.iter().chain([&(SEGMENT, Vec::new())]) {
            env.create_dir(Path::new(path).parent().unwrap()).await.unwrap();
            env.open(path.as_ref(), Open::Create).unwrap().put(bytes, 0).unwrap();
        }
        test(&env).await
    };
    env.node().run(body).expect("nobody ends the node")
}

/// Replays all journals. Damage is an error once, as for a store that acknowledges it.
async fn replay(env: &SimEnv) -> Result<u64, io::ErrorKind> {
    let data = "/data".as_ref();
    let outcome = recover(env, data, TERMS, |_| true).await.map_err(|it| it.kind())?;
    acknowledge_loss(env, data, &outcome.damaged).await.unwrap();
    if outcome.damaged.is_empty() {
        Ok(outcome.replayed.bytes)
    } else {
        Err(io::ErrorKind::InvalidData)
    }
}

fn segment(env: &SimEnv) -> Vec<u8> {
    env.node().disk().bytes(SEGMENT.as_ref()).unwrap()
}

#[test]
fn a_journal_without_a_shard_is_replayed_once() {
    for (mutant, second) in [(None, 0), (Some(Mutant::ReviveJournal), 1)] {
        let run = || {
            with_files(&[(HEADER, header(1)), (PART, frame(1, 1))], async |env| {
                assert_eq!([replay(env).await, replay(env).await], [Ok(1), Ok(second)]);
                assert_eq!(env.node().disk().files().len() == 1, mutant.is_none());
            })
        };
        crate::mutants::with(mutant, run);
    }
}

#[test]
fn only_live_frames_are_replayed() {
    let part = [frame(3, 3), frame(4, 3), frame(2, 1)].concat();
    with_files(&[(HEADER, header(3)), (PART, part)], async |env| {
        assert_eq!((replay(env).await, segment(env)), (Ok(2), vec![0, 0, 0, 3, 4]));
    });
}

#[test]
fn a_damaged_frame_before_a_valid_one_is_lost_data_and_the_last_one_is_torn() {
    let outcome = |damaged: usize, byte: usize| {
        let mut part = [frame(1, 1), frame(2, 1), frame(3, 1)].concat();
        part[damaged * BLOCK_ALIGN + byte] ^= 1;
        with_files(&[(HEADER, header(1)), (PART, part)], async |env| {
            let first = replay(env).await;
            assert_eq!(replay(env).await, Ok(0), "it is reported once");
            (first, segment(env))
        })
    };
    for byte in 0..HEAD_BYTES + entry_bytes("t", 1) {
        assert_eq!(outcome(0, byte), (Err(io::ErrorKind::InvalidData), vec![0, 0, 2, 3]));
        assert_eq!(outcome(1, byte), (Err(io::ErrorKind::InvalidData), vec![0, 1, 0, 3]));
        assert_eq!(outcome(2, byte), (Ok(2), vec![0, 1, 2]));
    }
    assert_eq!(crate::mutants::with(Some(StoreMutant::DamageAsTorn), || outcome(1, 0)).0, Ok(2));
}

#[test]
fn an_unreadable_frame_is_lost_data_wherever_it_is() {
    for (bad, rest) in [(0, vec![0, 0, 2, 3]), (1, vec![0, 1, 0, 3]), (2, vec![0, 1, 2])] {
        let part = [frame(1, 1), frame(2, 1), frame(3, 1)].concat();
        with_files(&[(HEADER, header(1)), (PART, part)], async |env| {
            env.sync_volume("/data".as_ref()).await.unwrap();
            assert!(env.node().disk().spoil(PART.as_ref(), bad * BLOCK_ALIGN as u64));
            assert_eq!(replay(env).await, Err(io::ErrorKind::InvalidData));
            assert_eq!((replay(env).await, segment(env)), (Ok(0), rest));
        });
    }
}

#[test]
fn a_loss_is_reported_until_it_is_acknowledged() {
    with_files(&[(HEADER, header(1)), (PART, frame(2, 1))], async |env| {
        for expected in [1, 1, 0] {
            let outcome = recover(env, "/data".as_ref(), TERMS, |_| true).await.unwrap();
            assert_eq!(outcome.damaged.len(), expected);
            if outcome.replayed.bytes == 0 {
                acknowledge_loss(env, "/data".as_ref(), &outcome.damaged).await.unwrap();
            }
        }
    });
}

#[test]
fn a_missing_buffered_frame_is_no_damage() {
    let files = [(HEADER, header(1)), ("/data/journal/3.buffered.1", frame(2, 1))];
    with_files(&files, async |env| assert_eq!(replay(env).await, Ok(1)));
}

#[test]
fn a_journal_of_version_1_is_replayed() {
    let mut file = OldHeader { session: 7, part_bytes: 2 * BLOCK_ALIGN as u64 }.encode();
    file.resize(BLOCK_ALIGN, 0);
    for (number, live_from) in [(7, 4), (2, 1), (3, 1), (4, 1), (5, 3), (6, 3)] {
        file.extend(frame(number, live_from));
    }
    with_files(&[(HEADER, file)], async |env| {
        assert_eq!((replay(env).await, segment(env)), (Ok(4), vec![0, 0, 0, 0, 4, 5, 6, 7]));
        assert_eq!(env.node().disk().files(), [SEGMENT]);
    });
}

#[test]
fn a_journal_that_is_not_understood_stays_where_it_is() {
    let mut newer = header(1);
    newer[4] += 1;
    for header in [newer, vec![0; 36]] {
        with_files(&[(HEADER, header), (PART, frame(1, 1))], async |env| {
            for _ in 0..2 {
                assert_eq!(replay(env).await, Err(io::ErrorKind::InvalidData));
            }
        });
    }
    // A journal that was being created when the process ended has no header, and no part.
    with_files(&[(HEADER, vec![0; 36])], async |env| {
        assert_eq!((replay(env).await, env.node().disk().files().len()), (Ok(0), 1));
    });
}
