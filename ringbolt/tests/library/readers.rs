//! Reads and streams.

use std::time::{Duration, UNIX_EPOCH};

use futures_lite::future::{block_on, poll_once};
use ringbolt::{Durability, ErrorKind, Position, Record};

use crate::{all, open, reopen, texts};

#[test]
fn a_record_comes_back_with_all_its_parts_from_the_cache_and_from_the_disk() {
    let (engine, log, dir) = open();
    let time = UNIX_EPOCH + Duration::from_millis(1_234_567);
    let full = Record::new(vec![0, 255])
        .key("k")
        .header("a", "1")
        .header("é".to_owned(), [])
        .header("a", b"2");
    log.append_all([full.timestamp(time), Record::new(""), Record::tombstone("k")]).wait().unwrap();
    for records in [all(&log), all(&reopen(&engine, &dir).1)] {
        let [full, empty, tombstone] = &records[..] else { panic!("{records:?}") };
        assert_eq!(
            (full.key(), full.value(), full.timestamp()),
            (Some(&b"k"[..]), &[0, 255][..], time)
        );
        assert_eq!(Vec::from_iter(full.headers()), [("a", &b"1"[..]), ("é", b""), ("a", b"2")]);
        assert_eq!((full.header("a"), full.header("b")), (Some(&b"2"[..]), None));
        assert_eq!((empty.key(), empty.value(), empty.is_tombstone()), (None, &b""[..], false));
        assert_eq!((tombstone.offset(), tombstone.is_tombstone()), (2, true));
    }
}

#[test]
fn neighbours_share_their_memory() {
    let (_engine, log, _dir) = open();
    log.append_all([[1; 100]; 2].map(Record::new)).wait().unwrap();
    let records = all(&log);
    let apart = records[1].value().as_ptr().addr() - records[0].value().as_ptr().addr();
    assert!(
        (100..120).contains(&apart)
            && records[0].clone().value().as_ptr() == records[0].value().as_ptr()
    );
}

#[test]
fn a_read_gives_its_limit_across_pages_and_begins_at_a_time() {
    let (_engine, log, _dir) = open();
    let at = |second: u64| UNIX_EPOCH + Duration::from_secs(second);
    for first in (0..300).step_by(3) {
        let records = (first..first + 3)
            .map(|offset| Record::new(vec![7; 30_000]).timestamp(at(10 * offset)));
        log.append_all(records).durability(Durability::Accepted).wait().unwrap();
    }
    let offsets = |from: Position, limit| {
        Vec::from_iter(log.read(from, limit).wait().unwrap().iter().map(|it| it.offset()))
    };
    assert_eq!(offsets(1.into(), 250), Vec::from_iter(1..251));
    assert_eq!(offsets(298.into(), 5), [298, 299]);
    assert_eq!(offsets(at(1_001).into(), 2), [101, 102]);
    assert_eq!(offsets((UNIX_EPOCH - Duration::from_secs(1)).into(), 1), [0]);
    for (from, limit) in [(300.into(), 9), (at(3_000).into(), 9), (Position::Start, 0)] {
        assert!(offsets(from, limit).is_empty());
    }
    log.delete_before(5).wait().unwrap();
    for offset in [4, 301, u64::MAX] {
        let error = log.read(offset, 1).wait().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::OutOfRange { start: 5, end: 300 });
    }
    assert_eq!([offsets(Position::Start, 1), offsets(at(0).into(), 1)], [[5], [5]]);
}

#[test]
fn a_scan_ends_where_the_log_did_and_a_follower_goes_on() {
    let (_engine, log, _dir) = open();
    log.append(Record::new("one")).wait().unwrap();
    let (scan, mut follower) = (log.scan(0), log.follow(0));
    assert_eq!(block_on(follower.next()).unwrap().unwrap().value(), b"one");
    assert!(block_on(poll_once(follower.next())).is_none());
    log.append(Record::new("two")).durability(Durability::Accepted).wait().unwrap();
    assert_eq!(block_on(follower.next()).unwrap().unwrap().value(), b"two");
    assert_eq!(texts(&Vec::from_iter(scan.blocking().map(Result::unwrap))), ["one"]);
}

#[test]
fn a_truncation_ends_the_readers_behind_it_and_the_others_get_no_removed_record() {
    let (_engine, log, _dir) = open();
    log.append_all(["a", "b", "c", "d"].map(Record::new)).wait().unwrap();
    let [mut before, mut behind, mut waiting] = [0, 0, 4].map(|from| log.follow(from).blocking());
    assert_eq!((before.by_ref().take(2).count(), behind.by_ref().take(3).count()), (2, 3));
    log.truncate(2).wait().unwrap();
    log.append_all(["x", "y", "z"].map(Record::new)).wait().unwrap();
    assert_eq!(texts(&Vec::from_iter(before.take(3).map(Result::unwrap))), ["x", "y", "z"]);
    for reader in [&mut behind, &mut waiting] {
        assert_eq!(reader.next().unwrap().unwrap_err().kind(), ErrorKind::Truncated { offset: 2 });
        assert!(reader.next().is_none());
    }
}
