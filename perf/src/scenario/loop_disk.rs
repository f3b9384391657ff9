//! A scratch file system on a loop device that can be frozen.
//!
//! A process that writes to a frozen file system cannot be killed. So a separate process owns the
//! disk, and thaws and removes it even if this one dies without running its destructors.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::broker::DataDir;
use crate::error::{PerfError, named, system};

/// The mounted disk. Removed when dropped.
pub struct LoopDisk {
    owner: Child,
    mount: PathBuf,
    _dir: DataDir,
}

impl LoopDisk {
    /// Mounts a sparse image of `bytes`, kept in a new directory in `parent`.
    pub fn mount(parent: Option<&Path>, bytes: u64) -> Result<LoopDisk, PerfError> {
        let dir = DataDir::new(parent)?;
        let path = dir.path().canonicalize().map_err(named("resolving", dir.path()))?;
        let owner = Command::new("sh")
            .args(["-c", include_str!("loop_disk.sh"), "loop_disk.sh"])
            .arg(&path)
            .arg(bytes.to_string())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(system("running sh"))?;
        let mut disk = LoopDisk { owner, mount: path.join("mount"), _dir: dir };
        disk.wait_until("mounted")?;
        Ok(disk)
    }

    /// Its mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Blocks all writes to it for `time`, and returns when it is thawed.
    pub fn freeze(&mut self, time: Duration) -> Result<(), PerfError> {
        let input = self.owner.stdin.as_mut().expect("it is piped");
        writeln!(input, "{}", time.as_secs_f64()).map_err(named("freezing", &self.mount))?;
        self.wait_until("thawed")
    }

    fn wait_until(&mut self, state: &str) -> Result<(), PerfError> {
        let output = self.owner.stdout.as_mut().expect("it is piped");
        match BufReader::new(output).lines().next() {
            Some(Ok(line)) if line == state => Ok(()),
            _ => Err(PerfError::Usage(format!(
                "the scratch disk was not {state}: it needs root, a loop device, mkfs.ext4 and fsfreeze"
            ))),
        }
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Waiting closes its input first. The script reports its own errors.
        let _ = self.owner.wait();
    }
}
