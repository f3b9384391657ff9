//! Keeps stored records from the other users of the machine, whatever the umask of the process is.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The mode of a new file: only its owner reads and writes it.
pub const FILE_MODE: u32 = 0o600;
/// The mode of a new directory.
pub const DIR_MODE: u32 = 0o700;

const GROUP: u32 = 0o070;
const GROUP_WRITES: u32 = 0o020;
const OTHERS: u32 = 0o007;

/// Creates a directory and its missing parents, for their owner only.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
}

/// Whether a directory's group may write to it, as where several accounts share a volume.
pub fn is_shared(dir: &Path) -> io::Result<bool> {
    Ok(fs::metadata(dir)?.permissions().mode() & GROUP_WRITES != 0)
}

/// Closes a directory that is open to all users, and with it everything below. Its group keeps its rights only if the
/// directory [is shared](is_shared). A missing directory is no error.
pub fn restrict(dir: &Path) -> io::Result<()> {
    let mode = match fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?.permissions().mode(),
    };
    if mode & OTHERS == 0 {
        return Ok(());
    }
    let removed = if mode & GROUP_WRITES == 0 { GROUP | OTHERS } else { OTHERS };
    fs::set_permissions(dir, Permissions::from_mode(mode & !removed))
}
