//! The stores. Each keeps all its records and checks them when it reads. None compresses, and each peer has all logs in one set of files.

use std::hint::black_box;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use protobuf::well_known_types::BytesValue;
use ringbolt::{Durability, Record};

use crate::Outcome;
use crate::load::{Writer, on_threads};

pub trait Store {
    /// Has each writer append and sync for as long as it goes on.
    fn write(&self, writers: Vec<Writer>) -> Outcome<Vec<Writer>>;
    /// Appends a record so many times to the first log, in any way that is quick.
    fn fill(&self, record: &[u8], count: u64) -> Outcome<()>;
    /// Reads that log from its start, and returns the bytes of its records.
    fn read(&self) -> Outcome<u64>;
}

pub struct System {
    pub name: &'static str,
    pub is_peer: bool,
    /// Opens a directory, with so many logs.
    pub open: fn(&Path, usize) -> Outcome<Box<dyn Store>>,
}

pub const SYSTEMS: [System; 5] = [
    System { name: "ringbolt", is_peer: false, open: |dir, logs| Ringbolt::open(dir, logs, true) },
    System {
        name: "ringbolt-threads",
        is_peer: false,
        open: |dir, logs| Ringbolt::open(dir, logs, false),
    },
    System {
        name: "okaywal",
        is_peer: true,
        open: |dir, _| Ok(Box::new(Okaywal { dir: dir.to_owned(), wal: OnceLock::new() })),
    },
    System { name: "raft-engine", is_peer: true, open: |dir, _| RaftEngine::open(dir) },
    System { name: "fjall", is_peer: true, open: |dir, _| Fjall::open(dir) },
];

/// The records of one write while a peer's log is filled.
const FILLED_AT_ONCE: u64 = 1_000;

struct Ringbolt {
    logs: Vec<ringbolt::Log>,
    /// With it the writers are tasks, and else threads.
    runtime: Option<tokio::runtime::Runtime>,
}

impl Ringbolt {
    fn open(dir: &Path, logs: usize, has_tasks: bool) -> Outcome<Box<dyn Store>> {
        let (engine, runtime) =
            (ringbolt::Engine::open(dir).wait()?, tokio::runtime::Runtime::new()?);
        let opening =
            Vec::from_iter((0..logs).map(|number| runtime.spawn(engine.log(&number.to_string()))));
        let logs =
            opening.into_iter().map(|log| Ok(runtime.block_on(log)??)).collect::<Outcome<_>>()?;
        Ok(Box::new(Ringbolt { logs, runtime: has_tasks.then_some(runtime) }))
    }
}

impl Store for Ringbolt {
    fn write(&self, writers: Vec<Writer>) -> Outcome<Vec<Writer>> {
        let Some(runtime) = &self.runtime else {
            return on_threads(writers, |writer, _| {
                Ok(self.logs[writer.log].append(Record::new(&writer.record)).wait().map(drop)?)
            });
        };
        let tasks = Vec::from_iter(writers.into_iter().map(|mut writer| {
            let log = self.logs[writer.log].clone();
            runtime.spawn(async move {
                while writer.goes_on() {
                    log.append(Record::new(&writer.record)).await?;
                }
                Outcome::Ok(writer)
            })
        }));
        tasks.into_iter().map(|task| runtime.block_on(task)?).collect()
    }

    /// Each record is an append of its own, which is the slower case to read.
    fn fill(&self, record: &[u8], count: u64) -> Outcome<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        for _ in 0..count / FILLED_AT_ONCE {
            let append = || {
                runtime.spawn(
                    self.logs[0].append(Record::new(record)).durability(Durability::Accepted),
                )
            };
            for appended in Vec::from_iter((0..FILLED_AT_ONCE).map(|_| append())) {
                runtime.block_on(appended)??;
            }
        }
        Ok(())
    }

    fn read(&self) -> Outcome<u64> {
        let (mut records, mut bytes) = (self.logs[0].scan(0), 0);
        let Some(runtime) = &self.runtime else {
            return records
                .blocking()
                .map(|record| Ok(black_box(record?.value()).len() as u64))
                .sum();
        };
        runtime.block_on(async {
            while let Some(record) = records.next().await {
                bytes += black_box(record?.value()).len() as u64;
            }
            Ok(bytes)
        })
    }
}

/// It reads only while it opens, so it opens when it is first used.
struct Okaywal {
    dir: PathBuf,
    wal: OnceLock<okaywal::WriteAheadLog>,
}

/// Counts the bytes that an opening recovers.
#[derive(Debug, Default)]
struct Recovered(Arc<AtomicU64>, Vec<u8>);

impl okaywal::LogManager for Recovered {
    fn recover(&mut self, entry: &mut okaywal::Entry<'_>) -> io::Result<()> {
        while let okaywal::ReadChunkResult::Chunk(mut chunk) = entry.read_chunk()? {
            self.1.resize(chunk.bytes_remaining() as usize, 0);
            chunk.read_exact(&mut self.1)?;
            if !chunk.check_crc()? {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.0.fetch_add(black_box(&self.1).len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn checkpoint_to(
        &mut self,
        _: okaywal::EntryId,
        _: &mut okaywal::SegmentReader,
        _: &okaywal::WriteAheadLog,
    ) -> io::Result<()> {
        Err(io::Error::other("a checkpoint would give up records"))
    }
}

impl Okaywal {
    /// Its file is filled with zeros before the clock starts.
    fn open(&self, recovered: Recovered) -> io::Result<okaywal::WriteAheadLog> {
        let config =
            okaywal::Configuration::default_for(&self.dir).checkpoint_after_bytes(u64::MAX);
        config.preallocate_bytes(256 << 20).buffer_bytes(1 << 20).open(recovered)
    }

    fn wal(&self) -> &okaywal::WriteAheadLog {
        self.wal.get_or_init(|| self.open(Recovered::default()).expect("a new directory opens"))
    }

    fn append(&self, record: &[u8], times: u64) -> Outcome<()> {
        let mut entry = self.wal().begin_entry()?;
        (0..times).try_for_each(|_| entry.write_chunk(record).map(drop))?;
        Ok(entry.commit().map(drop)?)
    }
}

impl Store for Okaywal {
    fn write(&self, writers: Vec<Writer>) -> Outcome<Vec<Writer>> {
        self.append(b"", 1)?;
        on_threads(writers, |writer, _| self.append(&writer.record, 1))
    }

    fn fill(&self, record: &[u8], count: u64) -> Outcome<()> {
        (0..count / FILLED_AT_ONCE).try_for_each(|_| self.append(record, FILLED_AT_ONCE))
    }

    fn read(&self) -> Outcome<u64> {
        let bytes = Arc::<AtomicU64>::default();
        self.open(Recovered(bytes.clone(), Vec::new()))?;
        Ok(bytes.load(Ordering::Relaxed))
    }
}

/// Each writer has a Raft group of its own, because the writes of one group must not overlap.
struct RaftEngine(raft_engine::Engine);

/// An entry begins with its index.
struct Entries;

impl raft_engine::MessageExt for Entries {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        u64::from_le_bytes(*entry.value.first_chunk().expect("a record is longer"))
    }
}

impl RaftEngine {
    fn open(dir: &Path) -> Outcome<Box<dyn Store>> {
        let (dir, batch_compression_threshold) =
            (dir.display().to_string(), raft_engine::ReadableSize(0));
        let config = raft_engine::Config { dir, batch_compression_threshold, ..Default::default() };
        Ok(Box::new(RaftEngine(raft_engine::Engine::open(config)?)))
    }

    fn append(&self, group: u64, record: &[u8], indexes: std::ops::Range<u64>) -> Outcome<()> {
        let entry = |index: u64| BytesValue {
            value: [&index.to_le_bytes(), &record[8..]].concat(),
            ..BytesValue::default()
        };
        let mut batch = raft_engine::LogBatch::default();
        batch.add_entries::<Entries>(group, &Vec::from_iter(indexes.map(entry)))?;
        Ok(self.0.write(&mut batch, true).map(drop)?)
    }
}

impl Store for RaftEngine {
    fn write(&self, writers: Vec<Writer>) -> Outcome<Vec<Writer>> {
        on_threads(writers, |writer, index| {
            self.append(writer.number as u64, &writer.record, index..index + 1)
        })
    }

    fn fill(&self, record: &[u8], count: u64) -> Outcome<()> {
        (1..=count)
            .step_by(FILLED_AT_ONCE as usize)
            .try_for_each(|first| self.append(0, record, first..first + FILLED_AT_ONCE))
    }

    fn read(&self) -> Outcome<u64> {
        let (end, mut entries, mut bytes) =
            (self.0.last_index(0).ok_or("the log is empty")? + 1, Vec::new(), 0);
        for first in (1..end).step_by(FILLED_AT_ONCE as usize) {
            self.0.fetch_entries_to::<Entries>(
                0,
                first,
                end.min(first + FILLED_AT_ONCE),
                None,
                &mut entries,
            )?;
            bytes +=
                entries.drain(..).map(|entry| black_box(entry.value).len() as u64).sum::<u64>();
        }
        Ok(bytes)
    }
}

/// One keyspace. A key is a log and a number that rises.
struct Fjall {
    database: fjall::Database,
    records: fjall::Keyspace,
    next: AtomicU64,
}

impl Fjall {
    fn open(dir: &Path) -> Outcome<Box<dyn Store>> {
        let database = fjall::Database::builder(dir).open()?;
        let records = database.keyspace("records", fjall::KeyspaceCreateOptions::default)?;
        Ok(Box::new(Fjall { database, records, next: AtomicU64::new(0) }))
    }

    fn append(&self, log: usize, record: &[u8], times: u64) -> Outcome<()> {
        let mut batch = self.database.batch().durability(Some(fjall::PersistMode::SyncData));
        for _ in 0..times {
            let key = [log as u64, self.next.fetch_add(1, Ordering::Relaxed)]
                .map(u64::to_be_bytes)
                .concat();
            batch.insert(&self.records, key, record);
        }
        Ok(batch.commit()?)
    }
}

impl Store for Fjall {
    fn write(&self, writers: Vec<Writer>) -> Outcome<Vec<Writer>> {
        on_threads(writers, |writer, _| self.append(writer.log, &writer.record, 1))
    }

    fn fill(&self, record: &[u8], count: u64) -> Outcome<()> {
        (0..count / FILLED_AT_ONCE).try_for_each(|_| self.append(0, record, FILLED_AT_ONCE))
    }

    fn read(&self) -> Outcome<u64> {
        self.records.iter().map(|entry| Ok(black_box(entry.value()?).len() as u64)).sum()
    }
}
