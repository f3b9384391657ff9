//! The lock that gives a data directory one owner at a time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::permissions;
use crate::env::ErrorClass;

/// Locked while a process uses the directory; holds the number of that process.
pub const LOCK_FILE: &str = ".lock";

/// How long a process that was killed may take to let go of its files: the kernel takes its rings
/// and memory down first, which can last for seconds on a busy machine.
const ENDING_MAX: Duration = Duration::from_secs(10);
const ENDING_PAUSE: Duration = Duration::from_millis(20);

/// The lock on a data directory. The kernel releases it however the process ends.
#[derive(Debug)]
pub struct DataLock {
    _file: Flock<File>,
}

/// Why a directory was not locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// The directory has another owner.
    #[error("{} is in use{}", dir.display(), process.map_or(String::new(), |it| format!(" by process {it}")))]
    Held {
        /// The directory.
        dir: PathBuf,
        /// The owner's process, if it has written its number.
        process: Option<u32>,
    },
    /// The file system refused.
    #[error("{}: {source}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl DataLock {
    /// Locks the directory, and creates it if necessary. Blocks while an owner that was killed is still ending.
    pub fn take(dir: &Path) -> Result<DataLock, LockError> {
        let failed = |source| LockError::Io { dir: dir.to_owned(), source };
        permissions::create_dir(dir).map_err(failed)?;
        let path = dir.join(LOCK_FILE);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let mut file = file.map_err(failed)?;
        let patient_until = Instant::now() + ENDING_MAX;
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(file) => {
                    // In place, because the device may be full. The number is a courtesy.
                    let process = format!("{}\n", std::process::id());
                    let noted = file.write_all_at(process.as_bytes(), 0);
                    match noted.and_then(|()| file.set_len(process.len() as u64)) {
                        Err(error) if ErrorClass::of(&error) != ErrorClass::Full => {
                            return Err(failed(error));
                        }
                        _ => return Ok(DataLock { _file: file }),
                    }
                }
                Err((mut held, Errno::EWOULDBLOCK)) => {
                    let mut holder = String::new();
                    held.rewind().map_err(failed)?;
                    let _ = (&mut held).take(20).read_to_string(&mut holder);
                    let process = holder.trim().parse().ok();
                    if !process.is_some_and(is_ending) || Instant::now() > patient_until {
                        return Err(LockError::Held { dir: dir.to_owned(), process });
                    }
                    file = held;
                    std::thread::sleep(ENDING_PAUSE);
                }
                Err((_, errno)) => return Err(failed(errno.into())),
            }
        }
    }
}

/// Whether a process has ended but for its last threads, which still hold its files.
fn is_ending(process: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    // The name, which comes before the state, is in parentheses and may hold anything.
    let state = stat.rsplit(')').next().and_then(|rest| rest.trim_start().chars().next());
    state.is_none_or(|state| matches!(state, 'Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_owner_at_a_time() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path().join("made/by/the/lock");
        let lock = DataLock::take(&dir).unwrap();
        let Err(LockError::Held { process, .. }) = DataLock::take(&dir) else {
            panic!("it is locked")
        };
        assert_eq!(process, Some(std::process::id()));
        drop(lock);
        DataLock::take(&dir).unwrap();
    }

    #[test]
    fn a_process_that_is_ending_is_waited_for() {
        let place = tempfile::tempdir().unwrap();
        let lock = DataLock::take(place.path()).unwrap();
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        // The child has ended and is not reaped: a zombie.
        while !is_ending(ended.id()) {
            std::thread::sleep(ENDING_PAUSE);
        }
        fs::write(place.path().join(LOCK_FILE), ended.id().to_string()).unwrap();
        let until = Instant::now() + 5 * ENDING_PAUSE;
        let holds = std::thread::spawn(move || {
            std::thread::sleep(5 * ENDING_PAUSE);
            drop(lock);
        });
        DataLock::take(place.path()).unwrap();
        assert!(Instant::now() >= until && !is_ending(std::process::id()));
        holds.join().unwrap();
        ended.wait().unwrap();
    }
}
