//! Holds the handle against a model: lists of records in memory. Some calls are dropped while they run.

use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use ringbolt::{Durability, Engine, ErrorKind, Log, Options, Position, Reader, Record, Result};

#[derive(Clone, Debug)]
enum Step {
    /// The lengths of the records, and how far the expected end lies behind the true one.
    Append(Vec<usize>, Durability, Option<u64>),
    /// Each number is an offset above the log's start, and may lie beyond its end.
    Truncate(u64),
    DeleteBefore(u64),
    RestartAt(u64),
    Read(u64, usize),
    /// The log's follower takes up to so many records.
    Follow(usize),
    DeleteLog,
    Reopen(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let lens =
        prop::collection::vec(prop::sample::select(&[8, 100, 3_000, 70_000, 400_000][..]), 0..5);
    let durability =
        prop::sample::select(&[Durability::Accepted, Durability::Written, Durability::Synced][..]);
    prop_oneof![
        14 => (lens, durability, prop::option::weighted(0.3, 0..2u64)).prop_map(|(lens, how, end)| Step::Append(lens, how, end)),
        4 => (0..14u64).prop_map(Step::Truncate),
        3 => (0..8u64).prop_map(Step::DeleteBefore),
        1 => (0..40u64).prop_map(Step::RestartAt),
        4 => (0..14u64, 0..9usize).prop_map(|(from, limit)| Step::Read(from, limit)),
        5 => (1..5usize).prop_map(Step::Follow),
        1 => Just(Step::DeleteLog),
        1 => (1..3usize).prop_map(Step::Reopen),
    ]
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    start: u64,
    /// The serial number and the length of each value.
    records: Vec<(u64, usize)>,
}

impl Model {
    fn end(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    fn index(&self, offset: u64) -> Result<usize, ErrorKind> {
        match (self.start..=self.end()).contains(&offset) {
            true => Ok((offset - self.start) as usize),
            false => Err(ErrorKind::OutOfRange { start: self.start, end: self.end() }),
        }
    }
}

fn value((serial, len): (u64, usize)) -> Vec<u8> {
    let mut bytes = vec![serial as u8; len];
    bytes[..8].copy_from_slice(&serial.to_le_bytes());
    bytes
}

/// A log, its model, and a follower.
struct Held {
    log: Log,
    model: Model,
    follower: Reader,
    /// The offset of the follower's next record, and the lowest truncation since it last took one.
    next: u64,
    truncated_at: Option<u64>,
}

impl Held {
    fn open(engine: &Engine, name: &str, model: Model) -> Held {
        let log = engine.log(name).wait().unwrap();
        let held = Held {
            follower: log.follow(model.start),
            next: model.start,
            truncated_at: None,
            log,
            model,
        };
        held.check();
        held
    }

    fn check(&self) {
        assert_eq!(self.log.offsets().wait().unwrap(), self.model.start..self.model.end());
        let found = self.log.scan(Position::Start).blocking().map(Result::unwrap);
        let expected = (self.model.start..).zip(self.model.records.iter().copied().map(value));
        assert!(
            found.map(|it| (it.offset(), it.value().to_vec())).eq(expected),
            "{:?}",
            self.model
        );
    }

    /// Makes a call that should lead to `expected`. If it is dropped after a pause, it may also have done nothing.
    fn change<T>(
        &mut self,
        mut call: impl Future<Output = Result<T>> + Unpin,
        expected: Result<Model, ErrorKind>,
        drops: Option<u64>,
    ) {
        let result = match drops {
            None => Some(block_on(call)),
            Some(micros) => {
                let result = block_on(poll_once(&mut call));
                std::thread::sleep(Duration::from_micros(micros));
                drop(call);
                result
            }
        };
        match (result, expected) {
            (Some(result), expected) => {
                assert_eq!(result.err().map(|it| it.kind()), expected.as_ref().err().copied());
                self.model = expected.unwrap_or(self.model.clone());
            }
            (None, expected) => {
                let offsets = self.log.offsets().wait().unwrap();
                self.model = expected
                    .ok()
                    .filter(|it| offsets == (it.start..it.end()))
                    .unwrap_or(self.model.clone());
                self.check();
            }
        }
    }

    fn on_truncation(&mut self, offset: u64) {
        self.truncated_at = Some(self.truncated_at.map_or(offset, |it| it.min(offset)));
    }

    fn follow(&mut self, count: usize) {
        let passed = self.truncated_at.take().filter(|offset| *offset < self.next);
        if let Some(offset) = passed {
            let error = block_on(self.follower.next()).unwrap().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Truncated { offset });
        }
        // It may or may not have read deleted records ahead.
        if passed.is_some() || self.next < self.model.start {
            (self.follower, self.next) = (self.log.follow(self.model.start), self.model.start);
        }
        for expected in
            self.model.records[self.model.index(self.next).unwrap()..].iter().take(count)
        {
            let record = block_on(self.follower.next()).unwrap().unwrap();
            assert!(
                record.offset() == self.next && record.value() == value(*expected),
                "{}",
                self.next
            );
            self.next += 1;
        }
        if self.next == self.model.end() {
            assert!(block_on(poll_once(self.follower.next())).is_none());
        }
    }

    fn take(&mut self, step: Step, serial: u64, drops: Option<u64>) {
        let (log, mut after) = (self.log.clone(), self.model.clone());
        let (start, end) = (after.start, after.end());
        match step {
            Step::Append(lens, durability, beyond) => {
                let records = Vec::from_iter((10 * serial..).zip(lens));
                let append = log
                    .append_all(records.iter().map(|it| Record::new(value(*it))))
                    .durability(durability);
                after.records.extend(records);
                match beyond {
                    None => self.change(append, Ok(after), drops),
                    Some(0) => self.change(append.if_end(end), Ok(after), drops),
                    Some(beyond) => self.change(
                        append.if_end(end + beyond),
                        Err(ErrorKind::Conflict { end }),
                        drops,
                    ),
                }
            }
            Step::Truncate(above) => {
                let cut = after.index(start + above).map(|at| after.records.truncate(at));
                self.change(log.truncate(start + above), cut.map(|()| after), drops);
                if self.model.end() < end {
                    self.on_truncation(start + above);
                }
            }
            Step::DeleteBefore(above) => {
                let rest = after.index(start + above).map(|at| after.records.split_off(at));
                self.change(
                    log.delete_before(start + above),
                    rest.map(|records| Model { start: start + above, records }),
                    drops,
                );
            }
            Step::RestartAt(start) => {
                self.change(log.restart_at(start), Ok(Model { start, records: Vec::new() }), drops);
                self.on_truncation(start);
            }
            Step::Read(above, limit) => {
                let read = log.read(start + above, limit).wait().map_err(|it| it.kind());
                let expected = after.index(start + above).map(|at| {
                    Vec::from_iter(after.records[at..].iter().take(limit).copied().map(value))
                });
                assert!(
                    read.map(|all| Vec::from_iter(all.iter().map(|it| it.value().to_vec())))
                        == expected
                );
            }
            Step::Follow(count) => self.follow(count),
            Step::DeleteLog | Step::Reopen(_) => unreachable!("they are steps of the engine"),
        }
    }
}

proptest! {
    #![proptest_config(Config { cases: 40, rng_seed: RngSeed::Fixed(1), failure_persistence: None, max_shrink_iters: 200, ..Config::default() })]
    #[test]
    fn the_logs_are_those_of_the_model(
        steps in prop::collection::vec((0..2usize, step(), prop::option::weighted(0.3, prop::sample::select(&[0, 0, 20, 300][..]))), 20..90),
    ) {
        const NAMES: [&str; 2] = ["a", "d"];
        let dir = tempfile::tempdir().unwrap();
        // A small cache, so that reads go to the files.
        let open = |shards| Engine::open_with(&dir, Options { shards, cache_bytes: shards * (4 << 20), open_files: Some(256), ..Options::default() }).wait().unwrap();
        let mut engine = open(1);
        let mut logs = NAMES.map(|name| Held::open(&engine, name, Model::default()));
        for (serial, (at, step, drops)) in (0..).zip(steps) {
            match step {
                Step::DeleteLog => {
                    engine.delete_log(NAMES[at]).wait().unwrap();
                    logs[at] = Held::open(&engine, NAMES[at], Model::default());
                }
                Step::Reopen(shards) => {
                    engine.close().wait().unwrap();
                    engine = open(shards);
                    logs = logs.map(|held| Held::open(&engine, held.log.name(), held.model));
                }
                step => logs[at].take(step, serial, drops),
            }
        }
        logs.iter().for_each(Held::check);
    }
}
