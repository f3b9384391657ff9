//! The loads. Each writer has one append in flight, and its records are random bytes.

use std::fs::{self, File};
use std::path::Path;
use std::sync::{Arc, Barrier, OnceLock};
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::Outcome;
use crate::systems::{Store, System};

const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_millis(1_500);
/// The records of a log that is read.
const READ_RECORDS: u64 = 400_000;

pub struct Load {
    pub name: &'static str,
    pub title: &'static str,
    writers: usize,
    logs: usize,
    record_bytes: usize,
    figure: Figure,
}

#[derive(Clone, Copy, PartialEq)]
enum Figure {
    AppendsPerSecond,
    WrittenMegabytesPerSecond,
    MedianMicros,
    /// The speed of reading a log after a restart. Unless it `is_warm` from a first read, the page cache has none of it.
    ReadMegabytesPerSecond {
        is_warm: bool,
    },
}

const fn load(
    name: &'static str,
    title: &'static str,
    [writers, logs, kib]: [usize; 3],
    figure: Figure,
) -> Load {
    Load { name, title, writers, logs, record_bytes: kib << 10, figure }
}

pub const LOADS: [Load; 6] = [
    load(
        "one-log",
        "64 writers of 1 KiB on one log, appends/s",
        [64, 1, 1],
        Figure::AppendsPerSecond,
    ),
    load(
        "many-logs",
        "1,000 writers on 1,000 logs, appends/s",
        [1_000, 1_000, 1],
        Figure::AppendsPerSecond,
    ),
    load(
        "large",
        "16 writers of 256 KiB on one log, MB/s",
        [16, 1, 256],
        Figure::WrittenMegabytesPerSecond,
    ),
    load("latency", "one writer of 1 KiB, median µs", [1, 1, 1], Figure::MedianMicros),
    load(
        "read",
        "reading records of 1 KiB from the disk, MB/s",
        [1, 1, 1],
        Figure::ReadMegabytesPerSecond { is_warm: false },
    ),
    load(
        "read-again",
        "reading them again, MB/s",
        [1, 1, 1],
        Figure::ReadMegabytesPerSecond { is_warm: true },
    ),
];

/// Times the appends of one writer.
pub struct Writer {
    pub number: usize,
    pub log: usize,
    pub record: Arc<[u8]>,
    /// When the first writer of the turn began.
    begun: Arc<OnceLock<Instant>>,
    last: Option<Instant>,
    latencies: Vec<Duration>,
}

impl Writer {
    /// Notes the end of the last append, and says whether to begin another.
    pub fn goes_on(&mut self) -> bool {
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(*self.begun.get_or_init(|| now));
        if let Some(last) =
            self.last.replace(now).filter(|_| (WARM_UP..WARM_UP + MEASURED).contains(&elapsed))
        {
            self.latencies.push(now - last);
        }
        elapsed < WARM_UP + MEASURED
    }
}

/// Gives each writer a thread, for a store whose appends block.
pub fn on_threads(
    writers: Vec<Writer>,
    append: impl Fn(&Writer, u64) -> Outcome<()> + Sync,
) -> Outcome<Vec<Writer>> {
    let start = Barrier::new(writers.len());
    let write = |mut writer: Writer| {
        start.wait();
        let mut index = 0;
        while writer.goes_on() {
            index += 1;
            append(&writer, index)?;
        }
        Ok(writer)
    };
    std::thread::scope(|scope| {
        let threads =
            Vec::from_iter(writers.into_iter().map(|writer| scope.spawn(|| write(writer))));
        threads.into_iter().map(|thread| thread.join().expect("a writer does not panic")).collect()
    })
}

impl Load {
    pub fn is_latency(&self) -> bool {
        self.figure == Figure::MedianMicros
    }

    pub fn run(&self, system: &System, dir: &Path) -> Outcome<f64> {
        let record = Arc::from_iter((0..self.record_bytes).map(|_| rand::random::<u8>()));
        let store = (system.open)(dir, self.logs)?;
        if let Figure::ReadMegabytesPerSecond { is_warm } = self.figure {
            store.fill(&record, READ_RECORDS)?;
            drop(store);
            return self.read(&*(system.open)(dir, self.logs)?, dir, is_warm);
        }
        let begun = Arc::new(OnceLock::new());
        let writers = (0..self.writers).map(|number| {
            let (record, begun) = (record.clone(), begun.clone());
            Writer {
                number,
                log: number % self.logs,
                record,
                begun,
                last: None,
                latencies: Vec::new(),
            }
        });
        let mut latencies =
            Vec::from_iter(store.write(writers.collect())?.into_iter().flat_map(|it| it.latencies));
        latencies.sort();
        let rate = latencies.len() as f64 / MEASURED.as_secs_f64();
        Ok(match self.figure {
            Figure::AppendsPerSecond => rate,
            Figure::MedianMicros => {
                latencies.get(latencies.len() / 2).ok_or("no append has ended")?.as_secs_f64() * 1e6
            }
            _ => rate * self.record_bytes as f64 / 1e6,
        })
    }

    fn read(&self, store: &dyn Store, dir: &Path, is_warm: bool) -> Outcome<f64> {
        nix::unistd::sync();
        evict(dir)?;
        if is_warm {
            store.read()?;
        }
        let begun = Instant::now();
        match store.read()? {
            bytes if bytes == READ_RECORDS * self.record_bytes as u64 => {
                Ok(bytes as f64 / 1e6 / begun.elapsed().as_secs_f64())
            }
            bytes => Err(format!("a read has given {bytes} bytes").into()),
        }
    }
}

/// Drops the files below a directory from the page cache.
fn evict(dir: &Path) -> Outcome<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            evict(&path)?;
        } else if let Ok(file) = File::open(path) {
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        }
    }
    Ok(())
}
