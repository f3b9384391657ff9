//! A disk with a chosen bandwidth and latency, so that a fast machine can show a server whose disk is the limit.
//!
//! It is a file system on a loop device over nbdkit, whose filters hold the requests back. Many requests wait side by
//! side, and a flush costs nothing, as on a drive with a protected cache. A separate process owns all of that, and
//! removes it even if this one dies without running its destructors.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::str::FromStr;

use tempfile::TempDir;

use crate::error::{PerfError, named, system};

/// The size of the disk. Its image is sparse.
const DISK_BYTES: u64 = 32 << 30;

/// The properties of a model disk.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Model {
    megabytes_per_second: u32,
    latency_millis: u32,
    file_system: &'static str,
}

impl FromStr for Model {
    type Err = String;

    /// Reads `100MB,1ms` or `100MB,1ms,xfs`.
    fn from_str(text: &str) -> Result<Model, String> {
        let wrong =
            || format!("{text:?} is not like 100MB,1ms or 100MB,1ms,xfs, with whole numbers");
        let number = |word: &str, unit: &str| word.strip_suffix(unit)?.parse::<u32>().ok();
        let (speed, latency, file_system) = match Vec::from_iter(text.split(','))[..] {
            [speed, latency] | [speed, latency, "ext4"] => (speed, latency, "ext4"),
            [speed, latency, "xfs"] => (speed, latency, "xfs"),
            _ => return Err(wrong()),
        };
        Ok(Model {
            megabytes_per_second: number(speed, "MB").filter(|it| *it > 0).ok_or_else(wrong)?,
            latency_millis: number(latency, "ms").ok_or_else(wrong)?,
            file_system,
        })
    }
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Model { megabytes_per_second, latency_millis, file_system } = self;
        write!(
            f,
            "a model disk of {megabytes_per_second} MB/s and {latency_millis} ms with {file_system}"
        )
    }
}

/// A mounted model disk. It is removed when this is dropped.
pub struct ModelDisk {
    owner: Child,
    mount: PathBuf,
    _dir: TempDir,
}

impl ModelDisk {
    /// Mounts a new disk, whose image is kept in `dir`.
    pub fn mount(dir: TempDir, model: Model) -> Result<ModelDisk, PerfError> {
        let path = dir.path().canonicalize().map_err(named("resolving", dir.path()))?;
        let bytes_per_second = u64::from(model.megabytes_per_second) * 1_000_000;
        let owner = Command::new("sh")
            .args(["-c", include_str!("model_disk.sh"), "model_disk.sh"])
            .arg(&path)
            .args(
                [DISK_BYTES, bytes_per_second, model.latency_millis.into()]
                    .map(|it| it.to_string()),
            )
            .arg(model.file_system)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(system("running sh"))?;
        let mut disk = ModelDisk { owner, mount: path.join("mount"), _dir: dir };
        let output = disk.owner.stdout.as_mut().expect("it is piped");
        match BufReader::new(output).lines().next() {
            Some(Ok(line)) if line == "mounted" => Ok(disk),
            _ => Err(PerfError::Usage(format!(
                "the model disk was not mounted: it needs root, FUSE, a loop device, nbdkit, nbdfuse and mkfs.{}",
                model.file_system
            ))),
        }
    }

    /// Its mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }
}

impl Drop for ModelDisk {
    fn drop(&mut self) {
        // Waiting closes its input first. The script reports its own errors.
        let _ = self.owner.wait();
    }
}

#[test]
fn a_model_has_a_speed_a_latency_and_perhaps_a_file_system() {
    let shown = |text: &str| text.parse::<Model>().map(|it| it.to_string());
    assert_eq!(shown("50MB,5ms,xfs").unwrap(), "a model disk of 50 MB/s and 5 ms with xfs");
    assert_eq!(shown("100MB,0ms"), shown("100MB,0ms,ext4"));
    for bad in ["", "100MB", "0MB,1ms", "100,1", "100MB,0.5ms", "100MB,1ms,zfs", "-1MB,1ms"] {
        assert!(shown(bad).is_err(), "{bad}");
    }
}
