//! The file `.running`, which says that so many shards have journals. Without it, a directory that has lost those after a
//! crash would look like one that was closed.
//!
//! It is created when the journals exist, and is removed before a replay or a close removes any of them. All calls block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use engine::env::ErrorClass;
use engine::journal;

use super::directory::names_in;
use crate::error::{Cause, Error, ErrorKind, Result};

const FILE: &str = ".running";

/// Notes that the journals of so many shards have started, unless the disk has no room for one of them or for the note.
pub(crate) fn note(dir: &Path, shards: usize) -> Result<()> {
    if lacking_journal(dir, shards)?.is_some() {
        return Ok(());
    }
    let path = dir.join(FILE);
    let write = || {
        let mut file = File::create(&path)?;
        file.write_all(shards.to_string().as_bytes())?;
        file.sync_all()?;
        File::open(dir)?.sync_all()
    };
    match write() {
        Err(error) if ErrorClass::of(&error) != ErrorClass::Full => Err(error.at(&path)),
        _ => Ok(()),
    }
}

/// Fails if a noted journal is missing. Otherwise it removes the note, so that the journals may be replayed.
pub(crate) fn check(dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    let noted = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        noted => noted.map_err(|error| error.at(&path))?,
    };
    // A crash before the first append may have left it empty.
    if let Some(shard) = lacking_journal(dir, noted.parse().unwrap_or(0))? {
        let cause = format!(
            "the engine was not closed, and files of journal {shard} are missing, so any log may lack synced records. \
             Put them back. To accept the loss, remove {}",
            path.display()
        );
        return Err(Error::new(ErrorKind::Damaged, &dir.join(journal::DIR), cause));
    }
    remove(dir)
}

/// Removes the note, durably.
pub(super) fn remove(dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.at(&path)),
        // Another shard may have removed it, and has yet to sync that.
        _ => File::open(dir).and_then(|it| it.sync_all()).map_err(|error| error.at(dir)),
    }
}

/// The first of so many shards whose journal is not there.
fn lacking_journal(dir: &Path, shards: usize) -> Result<Option<usize>> {
    let dir = dir.join(journal::DIR);
    let names = match names_in(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        names => BTreeSet::from_iter(names.map_err(|error| error.at(&dir))?),
    };
    Ok((0..shards).find(|shard| !journal::is_among(&names, *shard)))
}
