//! Tells one mount of a file system from the next.
//!
//! A file system that was shut down, or whose device was detached, has lost its unsynced writes although the machine
//! stayed up. The kernel's mount id cannot show that: each container and each sandboxed service gets a new one.
//! But these file systems create a directory in sysfs with each superblock, and sysfs reuses no inode number.
//! Of any other file system only the device number is known.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use engine::crc::crc32c_append;

use nix::sys::stat::{major, minor};

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// A digest of the mounts that hold `dirs`, or will once they are created.
pub(super) fn digest<'p>(dirs: impl Iterator<Item = &'p Path>) -> u32 {
    let device = |dir: &Path| Some(dir.ancestors().find_map(|it| fs::metadata(it).ok())?.dev());
    let mut devices: Vec<u64> = dirs.filter_map(device).collect();
    devices.sort_unstable();
    devices.dedup();
    let words = devices.into_iter().flat_map(|device| [device, superblock(device).unwrap_or(0)]);
    words.fold(0, |crc, word| crc32c_append(crc, &word.to_le_bytes()))
}

fn superblock(device: u64) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    let name = link.file_name()?;
    let entry = |kind| fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok();
    Some(FILE_SYSTEMS.into_iter().find_map(entry)?.ino())
}
