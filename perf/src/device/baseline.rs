//! The device's own limit: direct writes from a huge page into reserved space, each with `fdatasync`. It has a thread
//! for each file, and no broker. A file system without direct I/O gets buffered writes.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};

use super::Device;
use super::budget::{Budget, Retention};
use crate::error::{PerfError, named};
use crate::histogram::Encoded;
use crate::latency::Latencies;
use crate::recording::Baseline;
use crate::template::random_bytes;

/// Files written at once: the default load has as many partitions.
const FILES: usize = 6;
/// Bytes between two syncs of a file: about what that load has in flight for a partition with
/// batches of 256 KiB.
const WRITE_BYTES: usize = 1 << 20;

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A part of untouched `memory` that the kernel may back by a huge page. A write from one is a single segment for
/// the device.
#[allow(unsafe_code)]
fn huge_page(memory: &mut [u8]) -> &mut [u8] {
    let skipped = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    let page = &mut memory[skipped..][..HUGE_PAGE_BYTES];
    // SAFETY: the advice changes no content. Small pages only cost speed.
    unsafe { nix::libc::madvise(page.as_mut_ptr().cast(), page.len(), nix::libc::MADV_HUGEPAGE) };
    page
}

/// Writes to unnamed files in `dir` for `time`.
pub fn measure(dir: &Path, time: Duration, budget: Budget) -> Result<Baseline, PerfError> {
    let device = Device::under(dir);
    let mut memory = vec![0; 2 * HUGE_PAGE_BYTES];
    let block = &mut huge_page(&mut memory)[..WRITE_BYTES];
    random_bytes(block, &mut 1);
    device.quiesce()?;
    let begun = Instant::now();
    let appender = Appender { dir, block, until: begun + time, retention: budget.retention(FILES) };
    let (logs, stall_nanos) = device.watch(|| appender.run_all());
    let logs = logs.map_err(named("writing to", dir))?;
    let mut latencies = Latencies::new();
    let mut ended = begun;
    for log in &logs {
        latencies.merge(&log.latencies);
        ended = ended.max(log.ended);
    }
    let bytes = latencies.count() as f64 * WRITE_BYTES as f64;
    Ok(Baseline {
        files: FILES,
        write_bytes: WRITE_BYTES,
        seconds: time.as_secs_f64(),
        bytes_per_second: bytes / (ended - begun).as_secs_f64(),
        latencies: Encoded::new(&latencies),
        stall_nanos,
    })
}

struct Appender<'a> {
    dir: &'a Path,
    block: &'a [u8],
    until: Instant,
    retention: Retention,
}

struct Written {
    latencies: Latencies,
    ended: Instant,
    /// Closing deletes them, which must not fall into the measured time.
    _segments: VecDeque<File>,
}

impl Appender<'_> {
    fn run_all(&self) -> io::Result<Vec<Written>> {
        thread::scope(|scope| {
            // As in a broker, expired segments are deleted beside the writes.
            let (expired, to_delete) = mpsc::sync_channel(FILES - 1);
            scope.spawn(move || to_delete.into_iter().for_each(drop));
            let spawn = |expired| scope.spawn(move || self.run(&expired));
            let threads: Vec<_> = vec![expired; FILES].into_iter().map(spawn).collect();
            threads.into_iter().map(|thread| thread.join().expect("no writer panics")).collect()
        })
    }

    fn run(&self, expired: &SyncSender<File>) -> io::Result<Written> {
        let Retention { segment_bytes, retention_bytes } = self.retention;
        let mut latencies = Latencies::new();
        let mut segments = VecDeque::new();
        loop {
            if segments.len() as u64 * segment_bytes > retention_bytes {
                let oldest = segments.pop_front().expect("there are too many");
                expired.send(oldest).expect("the deleting thread outlives the writers");
            }
            segments.push_back(tempfile::tempfile_in(self.dir)?);
            let mut active = segments.back().expect("one was added");
            if fcntl(active, FcntlArg::F_SETFL(OFlag::O_DIRECT)).is_ok() {
                // Direct writes that extend a file are slower.
                let _ = fallocate(active, FallocateFlags::empty(), 0, segment_bytes as i64);
            }
            for _ in 0..segment_bytes.div_ceil(WRITE_BYTES as u64) {
                let begun = Instant::now();
                active.write_all(self.block)?;
                active.sync_data()?;
                let ended = Instant::now();
                latencies.record((ended - begun).as_nanos() as u64);
                if ended >= self.until {
                    return Ok(Written { latencies, ended, _segments: segments });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_written_and_none_is_left() {
        let dir = tempfile::tempdir().expect("a directory");
        let baseline = measure(dir.path(), Duration::ZERO, Budget(64 << 20)).expect("a disk");
        assert_eq!(baseline.latencies.decode().expect("a histogram").count(), FILES as u64);
        assert!(baseline.bytes_per_second.is_normal());
        assert_eq!(dir.path().read_dir().expect("it stays").count(), 0);
    }
}
