//! Times flushes. A flush that is faster than the medium shows that a cache has answered. Timing cannot
//! show whether that cache survives a power cut, nor that a slow drive is honest.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Finding, Level};

/// Most flushes of one measurement.
pub(super) const FLUSHES_MAX: usize = 200;
/// A measurement begins no flush after this time.
const MEASURE_MAX: Duration = Duration::from_secs(1);
/// Half a turn at 15,000 rpm. To write the same block again takes a whole turn.
const PLATTER_MIN: Duration = Duration::from_millis(2);
/// Common flash needs longer to program a page.
const FLASH_MIN: Duration = Duration::from_micros(100);
/// A longer median gets a warning.
const MEDIAN_MAX: Duration = Duration::from_millis(20);

/// The place where a flush ends, as the kernel knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Medium {
    /// The drive claims to have no volatile cache.
    ProtectedFlash,
    Flash,
    Platter,
    /// A host or a server answers.
    Unknown,
}

/// The times of a 4 KiB write with its `fdatasync`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flushes {
    pub count: usize,
    pub median: Duration,
    pub longest: Duration,
}

impl Flushes {
    /// Overwrites one block of a nameless file in `dir`, so that no flush waits for an allocation.
    pub(super) fn measure(dir: &Path) -> io::Result<Flushes> {
        let file = tempfile::tempfile_in(dir)?;
        let flush = |fill: u8| {
            let begun = Instant::now();
            file.write_all_at(&[fill; 4096], 0)?;
            file.sync_data().map(|()| begun.elapsed())
        };
        flush(u8::MAX)?;
        let (begun, mut times) = (Instant::now(), vec![flush(0)?]);
        while times.len() < FLUSHES_MAX && begun.elapsed() < MEASURE_MAX {
            times.push(flush(times.len() as u8)?);
        }
        times.sort();
        let count = times.len();
        Ok(Flushes { count, median: times[count / 2], longest: times[count - 1] })
    }

    /// Compares the times with those that the medium can reach.
    pub(super) fn finding(self, medium: Medium) -> Finding {
        let Flushes { count, median, longest } = self;
        let found = |level, verdict: &str| {
            let text = format!("Median {median:.1?}, longest of {count}: {longest:.1?}. {verdict}");
            Finding::new("flush", level, text)
        };
        match medium {
            _ if median > MEDIAN_MAX => found(Level::Warning, "Each acks=all waits that long.")
                .remedy("iostat -x 1    # if the drive is not busy, use a faster one"),
            Medium::Platter if median < PLATTER_MIN => found(
                Level::Warning,
                "No platter turns that fast, so a cache answers. Without a battery, the drive lies.",
            )
            .remedy("hdparm -W0 /dev/DRIVE    # behind a RAID controller: check its battery"),
            Medium::Flash if median < FLASH_MIN => found(
                Level::Warning,
                "That is faster than flash, and the drive calls its cache volatile: it may lie.",
            )
            .remedy("lsblk -do NAME,MODEL    # its data sheet must promise power-loss protection"),
            Medium::Platter | Medium::Flash => {
                found(Level::Ok, "That is plausible. Only a power cut can prove a drive honest.")
            }
            Medium::ProtectedFlash => {
                found(Level::Ok, "The drive claims a safe cache. Timing cannot test that claim.")
            }
            Medium::Unknown => found(
                Level::Note,
                "The drive is virtual or unknown: timing cannot tell whether a flush is durable.",
            ),
        }
    }
}
