//! The names in an engine's directory. Anything that the engine has not made stays as it is.
//!
//! ```text
//!  .lock  .running  journal/   of the engine
//!  NAME/                       a log: segments, indexes, checkpoints, `log.created` and `log.settings`
//!  .deleted-NUMBER/            the files of a deleted log, until they are removed
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use engine::env::Env;
use engine::env::real::RealEnv;
use engine::store::is_log_file;

use crate::error::{Cause, Error, ErrorKind, Result};

const TRASH: &str = ".deleted-";
const NAME_BYTES_MAX: usize = 255;

pub(super) const NAME_RULE: &str = "cannot be the name of a log: a name has 1 to 255 bytes, has no slash and no control \
                                    character, does not begin with a dot, and is not \"journal\"";

/// The part of [`NAME_RULE`] that a store does not check.
pub(super) fn is_log_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && !name.starts_with('.') && !name.contains(char::is_control)
}

/// Fails for the directory of a broker, which keeps further state about its logs.
pub(crate) fn refuse_foreign(dir: &Path) -> Result<()> {
    match dir.join("meta.properties").is_file() {
        true => Err(Error::new(ErrorKind::Invalid, dir, "this is the data directory of a broker")),
        false => Ok(()),
    }
}

/// Whether `dir` holds a log, or else is empty or missing. Fails if it holds anything else.
pub(super) async fn holds_log(env: &RealEnv, dir: &Path) -> Result<bool> {
    let foreign = || Error::new(ErrorKind::Invalid, dir, "this exists, and is not a log");
    match env.list(dir).await {
        Ok(entries) if entries.is_empty() => Ok(false),
        Ok(entries) if entries.iter().any(|entry| is_log_file(&entry.name)) => Ok(true),
        Ok(_) => Err(foreign()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Err(foreign()),
        Err(error) => Err(error.at(dir)),
    }
}

/// The sorted names of the logs that have a file which `is_wanted`.
pub(super) async fn log_names(
    env: &RealEnv,
    dir: &Path,
    is_wanted: fn(&str) -> bool,
) -> Result<Vec<String>> {
    let dir = dir.to_owned();
    env.spawn_blocking(move || {
        let mut found = Vec::new();
        for name in names_in(&dir).map_err(|error| error.at(&dir))? {
            let path = dir.join(&name);
            match is_log_name(&name).then(|| names_in(&path)) {
                Some(Ok(files)) if files.iter().any(|file| is_wanted(file)) => found.push(name),
                Some(Err(error)) if !is_no_log(&name, &error) => return Err(error.at(&path)),
                _ => {}
            }
        }
        found.sort();
        Ok(found)
    })
    .await
}

/// Whether the listing of an entry has failed because that is a file, has just been deleted, or belongs to the file system.
fn is_no_log(name: &str, error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound)
        || name == "lost+found"
}

pub(super) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
    names.filter_map(io::Result::transpose).collect()
}

pub(super) fn trash_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{TRASH}{number:016x}"))
}

/// Finishes the deletions that a crash has interrupted.
pub(super) async fn empty_trash(env: &RealEnv, dir: &Path) -> io::Result<()> {
    let its_dir = dir.to_owned();
    for name in env.spawn_blocking(move || names_in(&its_dir)).await? {
        if name.strip_prefix(TRASH).is_some_and(|it| u64::from_str_radix(it, 16).is_ok()) {
            env.remove_tree(&dir.join(name)).await?;
        }
    }
    Ok(())
}
