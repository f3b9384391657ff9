//! The block device under a directory: the bytes written to it, and its stalls.
//!
//! The counters are the kernel's (`/sys/dev/block/*/stat`). They cover the whole device: the file
//! system's metadata, but also other processes. Overlays, btrfs and tmpfs have none.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::stat::{major, minor};

use crate::error::{PerfError, named};

pub mod baseline;
pub mod budget;

/// Time between samples, and so the shortest stall that is seen. Faster sampling would disturb.
const TICK: Duration = Duration::from_millis(20);
/// The unit of the counters, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;
/// A broker's internal topics stay below this size.
const RESIDUE_BYTES: u64 = 8 << 20;
/// The wait for a deleted topic's files ends here: some brokers keep them for minutes.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
/// The wait for an idle device ends here: a shared one may never be idle.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The file system of a directory, and its device if it has one.
pub struct Device {
    dir: PathBuf,
    stat: Option<File>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Counters {
    completed: u64,
    in_flight: u64,
    written_bytes: u64,
}

impl Counters {
    fn parse(text: &str) -> Option<Counters> {
        let fields: Vec<u64> = text.split_whitespace().map_while(|it| it.parse().ok()).collect();
        Some(Counters {
            // Reads, writes, discards and flushes.
            completed: [0, 4, 11, 15].iter().filter_map(|at| fields.get(*at)).sum(),
            in_flight: *fields.get(8)?,
            written_bytes: fields.get(6)? * SECTOR_BYTES,
        })
    }
}

/// Finds the longest time in which requests were in flight and none completed.
#[derive(Default)]
struct Stalls {
    /// The first sample of the present stall: its time, and its count of completions.
    since: Option<(Duration, u64)>,
    longest: Duration,
}

impl Stalls {
    fn sample(&mut self, now: Duration, counters: Counters) {
        match self.since {
            _ if counters.in_flight == 0 => self.since = None,
            Some((since, completed)) if completed == counters.completed => {
                self.longest = self.longest.max(now - since);
            }
            _ => self.since = Some((now, counters.completed)),
        }
    }
}

impl Device {
    /// The one that holds `dir`.
    pub fn under(dir: &Path) -> Device {
        let stat = fs::metadata(dir).and_then(|found| {
            File::open(format!("/sys/dev/block/{}:{}/stat", major(found.dev()), minor(found.dev())))
        });
        Device { dir: dir.to_owned(), stat: stat.ok() }
    }

    fn counters(&self) -> Option<Counters> {
        let mut text = [0; 512];
        let read = self.stat.as_ref()?.read_at(&mut text, 0).ok()?;
        Counters::parse(str::from_utf8(&text[..read]).ok()?)
    }

    /// Writes back all dirty pages, and returns the bytes that the device has written since boot.
    pub fn sync(&self) -> Result<Option<u64>, PerfError> {
        let synced = File::open(&self.dir).and_then(|dir| Ok(nix::unistd::syncfs(dir)?));
        synced.map_err(named("syncing", &self.dir))?;
        Ok(self.counters().map(|counters| counters.written_bytes))
    }

    /// Runs `work`, and also returns the device's longest stall meanwhile, in ns.
    pub fn watch<T>(&self, work: impl FnOnce() -> T) -> (T, Option<u64>) {
        thread::scope(|scope| {
            let (running, ended) = mpsc::channel::<()>();
            let sampler = scope.spawn(move || {
                let begun = Instant::now();
                let mut stalls = Stalls::default();
                while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                    stalls.sample(begun.elapsed(), self.counters()?);
                }
                Some(stalls.longest.as_nanos() as u64)
            });
            let result = work();
            drop(running);
            (result, sampler.join().expect("the sampler does not panic"))
        })
    }

    /// Waits until the directory holds no segments of deleted topics.
    pub fn wait_for_deletion(&self) {
        let begun = Instant::now();
        while segment_bytes(&self.dir) > RESIDUE_BYTES && begun.elapsed() < DELETE_TIMEOUT {
            thread::sleep(TICK);
        }
    }

    /// Waits for earlier write-back and discards, which would delay the next measurement's syncs.
    pub fn quiesce(&self) -> Result<(), PerfError> {
        self.sync()?;
        let begun = Instant::now();
        while let Some(before) = self.counters().filter(|_| begun.elapsed() < IDLE_TIMEOUT) {
            thread::sleep(TICK);
            if before.in_flight == 0 && self.counters() == Some(before) {
                break;
            }
        }
        Ok(())
    }
}

/// The size of all segment files below `dir`, those that are renamed for deletion included.
fn segment_bytes(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => segment_bytes(&entry.path()),
        Ok(found) if entry.file_name().to_string_lossy().contains(".log") => found.len(),
        _ => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counters_are_parsed() {
        let parsed = Counters::parse("  1 9 9 9  20 9 8 9  3 9 9  300 9 9 9  4000 9\n");
        assert_eq!(parsed, Some(Counters { completed: 4321, in_flight: 3, written_bytes: 4096 }));
        assert_eq!(Counters::parse("1 2 3"), None);
    }

    #[test]
    fn neither_an_idle_nor_a_busy_device_is_stalled() {
        let longest = |samples: &[(u64, u64)]| {
            let mut stalls = Stalls::default();
            for (tick, &(completed, in_flight)) in (0..).zip(samples) {
                stalls.sample(TICK * tick, Counters { completed, in_flight, written_bytes: 0 });
            }
            stalls.longest
        };
        assert_eq!(longest(&[(1, 0), (1, 0), (1, 4), (2, 4), (3, 4)]), Duration::ZERO);
        assert_eq!(longest(&[(1, 0), (1, 1), (1, 2), (1, 2), (2, 1), (2, 1)]), TICK * 2);
    }
}
