//! The engine's handle, as a program uses it.

mod cleanup;
mod failures;
mod limits;
mod model;
mod readers;
mod writers;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringbolt::{Engine, Log, Position, StoredRecord};
use tempfile::TempDir;

/// A new engine with one log. The directory goes last.
fn open() -> (Engine, Log, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(&dir).wait().unwrap();
    let log = engine.log("t").wait().unwrap();
    (engine, log, dir)
}

fn reopen(engine: &Engine, dir: &TempDir) -> (Engine, Log) {
    engine.close().wait().unwrap();
    let engine = Engine::open(dir).wait().unwrap();
    let log = engine.log("t").wait().unwrap();
    (engine, log)
}

fn all(log: &Log) -> Vec<StoredRecord> {
    log.read(Position::Start, usize::MAX).wait().unwrap()
}

fn texts(records: &[StoredRecord]) -> Vec<&str> {
    records.iter().map(|it| str::from_utf8(it.value()).unwrap()).collect()
}

fn segments(log_dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(log_dir).unwrap().map(|entry| entry.unwrap().path());
    let mut all = Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == "log")));
    all.sort();
    all
}

fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !is_reached() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
