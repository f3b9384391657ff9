//! Reserves space for start-up writes on a full device: a few lines about the directory's owner and
//! the current run. They replace older lines, so the space is free again afterwards. The logs find
//! their own space.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::DataLock;

const RESERVE_FILE: &str = ".reserve";
/// A few small files, and blocks of their directory.
const RESERVE_BYTES: usize = 64 << 10;

/// While this value lives, the reserved space of a data directory is free.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
}

impl Reserve {
    /// Frees the space.
    pub fn open(_lock: &DataLock, dir: &Path) -> Reserve {
        let path = dir.join(RESERVE_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = %path.display(), %error, "the reserve was not freed");
            }
            _ => {}
        }
        Reserve { path }
    }
}

impl Drop for Reserve {
    /// Reserves the space again.
    fn drop(&mut self) {
        // Written, not only reserved: that works on every file system.
        if let Err(error) = fs::write(&self.path, [0; RESERVE_BYTES]) {
            tracing::warn!(file = %self.path.display(), %error,
                "there is no reserve: if the device stays full, the next start may fail");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_is_free_only_while_it_is_needed() {
        let place = tempfile::tempdir().unwrap();
        let lock = DataLock::take(place.path()).unwrap();
        let kept = || fs::metadata(place.path().join(RESERVE_FILE)).map_or(0, |file| file.len());
        for _ in 0..2 {
            let reserve = Reserve::open(&lock, place.path());
            assert_eq!(kept(), 0);
            drop(reserve);
            assert_eq!(kept(), RESERVE_BYTES as u64);
        }
    }
}
