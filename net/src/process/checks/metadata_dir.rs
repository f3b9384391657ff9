//! The place of a controller's metadata. One log directory, the *holder*, has the directory `metadata`. With
//! `metadata.log.dir`, that is a symbolic link to `metadata` there.
//!
//! The link is the record of where the metadata is. So a node never begins with empty metadata because
//! the setting was changed or a disk is not mounted, and tools and older releases find it, too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use coordinator::metadata::directory;
use engine::env::real::permissions;

use super::data_dir::check_identity;
use super::log_dirs::recorded_holder;
use super::{DataLock, Failed, Identity};

/// Whether two paths name one directory that exists.
pub(super) fn is_same(a: &Path, b: &Path) -> bool {
    a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

/// Whether a log directory has `metadata`, or a link of that name.
pub(super) fn has_metadata(log_dir: &Path) -> bool {
    directory(log_dir).symlink_metadata().is_ok()
}

/// The log directory that has `metadata`. Of several, it is the one that the node used last.
pub fn metadata_holder(log_dirs: &[PathBuf]) -> Option<PathBuf> {
    let mut candidates = recorded_holder(log_dirs).into_iter().chain(log_dirs);
    candidates.find(|dir| has_metadata(dir)).cloned()
}

/// Links the metadata of the holder `main` to `wanted`, unless it is stored elsewhere already. Returns the lock of
/// `wanted`, if that is in use and is no log directory.
pub(super) fn place_metadata(
    _lock: &DataLock,
    main: &Path,
    log_dirs: &[PathBuf],
    wanted: Option<&Path>,
    identity: &Identity,
) -> Result<Option<DataLock>, Failed> {
    let link = directory(main);
    let linked = fs::read_link(&link).ok();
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

/// The directory in which the `metadata` of the holder `main` really is.
pub(super) fn metadata_home(main: &Path) -> PathBuf {
    let target = fs::read_link(directory(main)).map(|target| main.join(target)).ok();
    let home = target.as_deref().and_then(|it| it.parent().filter(|home| directory(home) == it));
    home.unwrap_or(main).to_owned()
}

/// Creates the target durably before the link: a link without its target stops every start.
fn create_link(main: &Path, wanted: &Path) -> io::Result<()> {
    let target = directory(&std::path::absolute(wanted)?);
    permissions::create_dir(&target)?;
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
        let wanted = wanted.map(|dir| root.join(dir));
        place_metadata(&lock, &log_dirs[0], &log_dirs, wanted.as_deref(), &identity)?;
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
