//! `metadata.log.dir`: `metadata` in the first log directory is a symbolic link to `metadata` there.
//!
//! The link is the record of where the metadata is. So a node never begins with empty metadata because
//! the setting was changed or a disk is not mounted, and tools and older releases find it, too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use coordinator::metadata::directory;

use super::{DataLock, Failed, Identity, check_identity};

/// Links the metadata of `log_dirs[0]` to `wanted`, unless it is stored elsewhere already. Returns the lock of
/// `wanted`, if that is in use and is no log directory.
pub fn place_metadata(
    _lock: &DataLock,
    log_dirs: &[PathBuf],
    wanted: Option<&Path>,
    identity: &Identity,
) -> Result<Option<DataLock>, Failed> {
    let main = &log_dirs[0];
    let link = directory(main);
    let linked = fs::read_link(&link).ok();
    let is_same =
        |a: &Path, b: &Path| a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b));
    let wanted = wanted.filter(|dir| !is_same(dir, main));
    let was_moved = wanted.is_some_and(|dir| directory(dir).is_dir());
    if let Some(dir) = linked.clone().filter(|_| !link.is_dir() && !was_moved) {
        return Err(Failed::MetadataMissing { dir, link });
    }
    let Some(wanted) = wanted else { return Ok(None) };
    let target = directory(wanted);
    if link.is_dir() && !is_same(&link, &target) {
        tracing::warn!(
            "metadata.log.dir is not used, because this node has its metadata in {}; stop the node, \
             and move that directory to {}",
            linked.unwrap_or(link).display(),
            target.display()
        );
        return Ok(None);
    }
    let mut lock = None;
    if !log_dirs.iter().any(|dir| is_same(dir, wanted)) {
        let own = lock.insert(DataLock::take(wanted)?);
        check_identity(own, wanted, Some(&identity.cluster), identity.node, String::new)?;
    }
    if !link.is_dir() {
        let failed = |source| Failed::DataDir { dir: wanted.to_owned(), source };
        create_link(main, wanted).map_err(failed)?;
    }
    Ok(lock)
}

/// The directory that holds the metadata of the first log directory `main`, if that is another one.
pub(crate) fn metadata_home(main: &Path) -> Option<PathBuf> {
    let target = main.join(fs::read_link(directory(main)).ok()?);
    target.parent().map(Path::to_owned)
}

/// Creates the target durably before the link: a link without its target stops every start.
fn create_link(main: &Path, wanted: &Path) -> io::Result<()> {
    let target = directory(&std::path::absolute(wanted)?);
    fs::create_dir_all(&target)?;
    File::open(wanted)?.sync_all()?;
    let new = main.join("metadata.new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => symlink(target, &new)?,
    }
    fs::rename(new, directory(main))?;
    File::open(main)?.sync_all()
}

#[cfg(test)]
mod tests {
    use engine::ids::BrokerId;

    use super::*;

    /// Starts node 1 with the log directories `data` and `more`, and returns the real place of its metadata.
    fn start(root: &Path, wanted: Option<&str>) -> Result<PathBuf, Failed> {
        let log_dirs = [root.join("data"), root.join("more")];
        let (lock, _more) = (DataLock::take(&log_dirs[0])?, DataLock::take(&log_dirs[1])?);
        let identity = Identity { cluster: "c".into(), node: BrokerId(1) };
        place_metadata(&lock, &log_dirs, wanted.map(|dir| root.join(dir)).as_deref(), &identity)?;
        let dir = directory(&log_dirs[0]);
        fs::create_dir_all(&dir).unwrap();
        let real = dir.canonicalize().unwrap();
        Ok(real.strip_prefix(root.canonicalize().unwrap()).unwrap().parent().unwrap().into())
    }

    #[test]
    fn new_metadata_goes_where_it_is_wanted() {
        for wanted in ["data", "more", "apart"] {
            let root = tempfile::tempdir().unwrap();
            for setting in [Some(wanted), Some(wanted), None, Some("other")] {
                assert_eq!(start(root.path(), setting).unwrap(), Path::new(wanted));
            }
        }
    }

    #[test]
    fn stored_metadata_stays_until_it_is_moved_and_is_never_begun_anew() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let relocate = |from: &str, to: &str| {
            fs::create_dir_all(root.join(to)).unwrap();
            fs::rename(directory(&root.join(from)), directory(&root.join(to))).unwrap();
        };
        start(root, None).unwrap();
        assert_eq!(start(root, Some("a")).unwrap(), Path::new("data"));
        relocate("data", "a");
        assert_eq!(start(root, Some("a")).unwrap(), Path::new("a"));
        relocate("a", "b");
        for setting in [Some("a"), Some("data"), None] {
            assert!(matches!(start(root, setting), Err(Failed::MetadataMissing { .. })));
        }
        assert_eq!(start(root, Some("b")).unwrap(), Path::new("b"));
    }
}
