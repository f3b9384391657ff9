//! A log's settings, and the records that it removes by itself.

use std::time::{Duration, SystemTime};

use ringbolt::{Engine, ErrorKind, Position, Record, Settings};

use crate::{all, open, reopen, segments, texts, until};

#[test]
fn records_expire_only_where_the_stored_settings_say_so_even_in_a_log_that_is_not_asked_for() {
    let (engine, kept, dir) = open();
    let old = Record::new("old").timestamp(SystemTime::now() - Duration::from_hours(24 * 3_650));
    let (expiring, settings) = (
        engine.log("expiring").wait().unwrap(),
        Settings { retention: Some(Duration::from_secs(3)), ..Settings::default() },
    );
    kept.append(old).wait().unwrap();
    expiring.configure(settings).wait().unwrap();
    expiring.append(Record::new("new")).wait().unwrap();
    let (engine, kept) = reopen(&engine, &dir);
    let first = dir.path().join("expiring/00000000000000000000.log");
    until("the removal of the segment", || !first.exists());
    let expiring = engine.log("expiring").wait().unwrap();
    assert_eq!(
        (expiring.offsets().wait().unwrap(), expiring.settings().wait().unwrap()),
        (1..1, settings)
    );
    assert_eq!(
        (texts(&all(&kept)), kept.settings().wait().unwrap()),
        (vec!["old"], Settings::default())
    );
}

#[test]
fn a_log_stays_near_its_size() {
    let (_engine, log, dir) = open();
    log.configure(Settings { retention_bytes: Some(4 << 20), ..Settings::default() })
        .wait()
        .unwrap();
    for _ in 0..200 {
        log.append(Record::new(vec![1; 100_000])).wait().unwrap();
    }
    until("retention", || segments(&dir.path().join("t")).len() <= 6);
    let offsets = log.offsets().wait().unwrap();
    assert!((42..=60).contains(&(offsets.end - offsets.start)), "{offsets:?}");
}

#[test]
fn compaction_leaves_the_newest_record_of_each_key_and_those_without_one() {
    let (engine, log, dir) = open();
    log.append_all([
        Record::new("no key"),
        Record::new("gone").key("deleted"),
        Record::tombstone("deleted"),
    ])
    .wait()
    .unwrap();
    let updates =
        || (0..3_000).map(|number| Record::new(format!("{number:100}")).key([(number % 2) as u8]));
    log.append_all(updates()).wait().unwrap();
    let settings =
        Settings { compact: true, tombstone_retention: Duration::ZERO, ..Settings::default() };
    log.configure(settings).wait().unwrap();
    let offsets = |log: &ringbolt::Log| Vec::from_iter(all(log).iter().map(|it| it.offset()));
    until("the first round", || offsets(&log) == [0, 2, 3_001, 3_002]);
    log.append_all(updates()).wait().unwrap();
    until("the second round", || offsets(&log) == [0, 6_001, 6_002]);
    let (_engine, log) = reopen(&engine, &dir);
    assert_eq!(log.read(1, 1).wait().unwrap()[0].offset(), 6_001);
    assert_eq!(log.truncate(6_002).wait().unwrap_err().kind(), ErrorKind::Invalid);
    log.truncate(0).wait().unwrap();
    assert!(log.scan(Position::Start).blocking().next().is_none());
}

#[test]
fn the_next_opening_finishes_a_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let [trash, foreign] =
        [".deleted-00000000000000ff", ".deleted-by-hand"].map(|name| dir.path().join(name));
    for path in [&trash, &foreign] {
        std::fs::create_dir(path).unwrap();
        std::fs::write(path.join("00000000000000000000.log"), "x").unwrap();
    }
    let engine = Engine::open(&dir).wait().unwrap();
    assert!(engine.log_names().wait().unwrap().is_empty());
    until("the removal", || !trash.exists());
    assert!(foreign.exists());
}

#[test]
fn a_record_of_the_future_outlives_the_retention() {
    let (engine, future, _dir) = open();
    let present = engine.log("present").wait().unwrap();
    for log in [&future, &present] {
        log.configure(Settings { retention: Some(Duration::from_secs(1)), ..Settings::default() })
            .wait()
            .unwrap();
    }
    future
        .append(Record::new("x").timestamp(SystemTime::now() + Duration::from_hours(48)))
        .wait()
        .unwrap();
    for count in 1..=3 {
        present.append(Record::new("x")).wait().unwrap();
        until("retention", || present.offsets().wait().unwrap().start == count);
    }
    assert_eq!(future.offsets().wait().unwrap(), 0..1);
}
