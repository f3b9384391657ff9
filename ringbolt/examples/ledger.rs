//! Appends on tokio until it is killed, and prints what each append has promised. `scripts/operate/engine_crashes.py` runs it.
//!
//! `ledger DIRECTORY SHARDS` first prints `has LOG END` for each log, once it has checked all records. Then it prints
//! `synced LOG END` or `written LOG END` after an append, and `cutting LOG END` before a truncation.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;

use ringbolt::{Durability, Engine, Log, Options, Position, Record};
use tokio::task::JoinSet;

type Failure = Box<dyn Error + Send + Sync>;

const LOGS: usize = 12;
/// A log deletes its older half when it has so many records.
const RECORDS_MAX: u64 = 600;

fn random(bound: u64) -> u64 {
    RandomState::new().hash_one(0) % bound
}

/// The value of the record with this offset and length.
fn value(offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = offset.to_le_bytes().repeat(len.div_ceil(8));
    bytes.truncate(len);
    bytes
}

fn say(word: &str, log: &Log, end: u64) -> std::io::Result<()> {
    std::io::stdout().write_all(format!("{word} {} {end}\n", log.name()).as_bytes())
}

/// Checks that the offsets follow each other, each value is whole, and the last append is complete or was truncated.
async fn check(log: &Log) -> Result<(), Failure> {
    let (offsets, mut records) = (log.offsets().await?, log.scan(Position::Start));
    let (mut next, mut append_end) = (offsets.start, offsets.end);
    while let Some(record) = records.next().await {
        let record = record?;
        if record.offset() != next || record.value() != value(next, record.value().len()) {
            return Err(format!("{log:?} has another record at offset {next}").into());
        }
        append_end =
            u64::from_le_bytes(record.header("end").ok_or("a header is lost")?.try_into()?);
        next += 1;
    }
    if next != offsets.end || append_end != next && !is_truncating(log) {
        return Err(
            format!("{log:?} ends at {next}, within an append that ends at {append_end}").into()
        );
    }
    Ok(say("has", log, next)?)
}

fn is_truncating(log: &Log) -> bool {
    log.name().starts_with("raft")
}

async fn write(log: Log) -> Result<(), Failure> {
    loop {
        let offsets = log.offsets().await?;
        let end = offsets.end + 1 + random(6);
        let records = (offsets.end..end).map(|offset| {
            let len = [10, 300, 300, 5_000, 5_000, 20_000, 20_000, 150_000][random(8) as usize];
            Record::new(value(offset, len)).header("end", end.to_le_bytes())
        });
        let (word, durability) = match random(4) {
            0 => ("written", Durability::Written),
            1 => ("accepted", Durability::Accepted),
            _ => ("synced", Durability::Synced),
        };
        log.append_all(records).if_end(offsets.end).durability(durability).await?;
        say(word, &log, end)?;
        if is_truncating(&log) && random(4) == 0 {
            let offset = end.saturating_sub(random(9)).max(offsets.start);
            say("cutting", &log, offset)?;
            log.truncate(offset).await?;
        } else if end - offsets.start > RECORDS_MAX {
            log.delete_before(end - RECORDS_MAX / 2).await?;
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let [_, dir, shards] = &Vec::from_iter(std::env::args())[..] else {
        return Err("name a directory and a number of shards".into());
    };
    let engine =
        Engine::open_with(dir, Options { shards: shards.parse()?, ..Options::default() }).await?;
    let mut logs = Vec::new();
    for number in 0..LOGS {
        let kind = if number % 3 == 0 { "raft" } else { "events" };
        let log = engine.log(&format!("{kind}-{number}")).await?;
        check(&log).await?;
        // Segments of a few mebibytes, so that they roll often. This size is never reached.
        log.configure(ringbolt::Settings { retention_bytes: Some(32 << 20), ..Default::default() })
            .await?;
        logs.push(log);
    }
    let mut writers = JoinSet::from_iter(logs.into_iter().map(write));
    writers.join_next().await.expect("there are writers")?
}
