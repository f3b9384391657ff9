//! Opens a log, appends three records, syncs, reopens the log and reads them back.
//!
//! `cargo run -p engine --example log`

use std::error::Error;
use std::path::Path;
use std::rc::Rc;

use engine::batch::{self, BatchBuilder, NewRecord};
use engine::config::{EngineLimits, LogConfig};
use engine::env::Env;
use engine::env::real::{self, RealEnv, Runtime};
use engine::ids::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use engine::log::{Bounds, Limit, Log, Shared};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const VALUES: [&str; 3] = ["one", "two", "three"];

fn main() -> Result {
    let temporary = tempfile::tempdir()?;
    let dir = temporary.path().join("greetings");
    // The calling thread becomes one shard.
    real::run(Runtime::default(), |env| async move {
        let log = open(&env, &dir).await?;
        append(&env, &log)?;
        // After this sync the records survive a power cut.
        log.flush().await.map_err(|_| "the sync failed")?;
        log.close().await?;

        let log = open(&env, &dir).await?;
        assert_eq!(read(&log).await?, VALUES);
        Ok(log.close().await?)
    })?
}

/// Creates the log, or recovers the one in `dir`.
async fn open(env: &RealEnv, dir: &Path) -> Result<Log<RealEnv>> {
    let topic = TopicId::from_bytes([1; 16]);
    let identity = TopicPartition { topic, partition: PartitionIndex(0) };
    let config = Rc::new(LogConfig::default());
    // A broker has one of these, with a journal, for all logs of a shard on a device.
    let shared = Shared::new(Bounds::default());
    let (log, _recovered) = Log::open(env, dir, identity, config, &shared).await?;
    Ok(log)
}

/// Builds a batch as a Kafka producer would, validates it and appends it.
fn append(env: &RealEnv, log: &Log<RealEnv>) -> Result {
    let timestamp = env.wall();
    let mut builder = BatchBuilder::new(log.config().message_bytes_max);
    for value in VALUES {
        let value = Some(value.as_bytes());
        builder.push(&NewRecord { timestamp, key: None, value, headers: &[] })?;
    }
    let bytes = builder.build()?;
    let rules = log.config().rules(&EngineLimits::default(), timestamp);
    let appended = log.append(&batch::check(&bytes, &rules)?, LeaderEpoch(0))?;
    println!("appended offsets {}..{}", appended.base.value(), appended.end.value());
    Ok(())
}

/// Prints all records, and returns their values.
async fn read(log: &Log<RealEnv>) -> Result<Vec<String>> {
    let decompressed_bytes_max = EngineLimits::default().decompressed_bytes_max;
    let mut scratch = Vec::new();
    let mut values = Vec::new();
    let mut next = log.start();
    while next < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        let chunk = log.read(next, limit).await?;
        let bytes = Vec::from_iter(chunk.slices.iter().flat_map(|slice| slice.iter().copied()));
        for batch in batch::batches(&bytes) {
            for record in batch?.records(&mut scratch, decompressed_bytes_max)? {
                let record = record?;
                let value = String::from_utf8_lossy(record.value.unwrap_or_default());
                println!("{}: {value}", record.offset.value());
                values.push(value.into_owned());
            }
        }
        next = chunk.next;
    }
    Ok(values)
}
