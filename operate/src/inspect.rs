//! Reads a broker's log directories without the broker, and changes nothing in them.
//!
//! ```text
//!  LOG_DIR/TOPIC_ID/PARTITION/BASE_OFFSET.log    `directory` finds the replicas, `scan` reads one
//!  LOG_DIR/metadata/                             `names` maps topic ids to names
//! ```
//! The journals are not read, because replaying them writes.

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) mod directory;
pub(crate) mod names;
pub(crate) mod scan;
mod segment;
#[cfg(test)]
mod tests;

/// Puts the path in front of an error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The entries of a directory, sorted. A missing directory has none.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listing = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing.map_err(at(dir))?,
    };
    let paths: io::Result<Vec<_>> = listing.map(|entry| Ok(entry?.path())).collect();
    let mut paths = paths.map_err(at(dir))?;
    paths.sort();
    Ok(paths)
}

/// The last component of a path; empty if it is not UTF-8.
fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
