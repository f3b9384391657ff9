//! A directory as a bucket: each object is a file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use engine::env::real::permissions::{self, DIR_MODE, FILE_MODE};

use super::{Answer, Blocking, Cause, Fault, LISTED_MAX, Operation};

/// The directories in the root of a bucket without a prefix; see [`crate::keys`].
const TOP_DIRS: [&str; 6] = ["check", "data", "groups", "meta", "restored", "seals"];
/// The modes of directories and files in a root that the accounts of several brokers share through its group.
const SHARED_MODES: (u32, u32) = (0o770, 0o660);

/// The root. It is never created: it may be a mount that is missing.
#[derive(Debug)]
pub(super) struct Directory(pub PathBuf);

impl Blocking for Directory {
    fn run(&self, operation: Operation) -> Result<Answer, Fault> {
        let root = self.0.display();
        if !self.0.is_dir() {
            return Err(Fault::new(Cause::NoBucket, format!("{root} is no directory")));
        }
        let (key, done) = match &operation {
            Operation::Put(key, bytes) => (key, self.put(key, bytes).map(|()| Answer::default())),
            Operation::Get(key, range) => (key, self.get(key, range.clone())),
            Operation::List(prefix, after) => (prefix, self.list(prefix, after)),
            Operation::Delete(key) => (key, self.delete(key).map(|()| Answer::default())),
        };
        done.map_err(|error| {
            let cause = match error.kind() {
                io::ErrorKind::NotFound if matches!(operation, Operation::Get(..)) => {
                    Cause::Missing
                }
                io::ErrorKind::PermissionDenied => Cause::Denied,
                _ => Cause::Refused,
            };
            Fault::new(cause, format!("{root}/{key}: {error}"))
        })
    }
}

impl Directory {
    /// Keys come from manifests, too, and none may lead out of the root.
    fn path(&self, key: &str) -> io::Result<PathBuf> {
        match Path::new(key).components().all(|part| matches!(part, Component::Normal(_))) {
            true => Ok(self.0.join(key)),
            false => Err(io::Error::other("it is no key")),
        }
    }

    fn parents<'p>(&self, path: &'p Path) -> impl Iterator<Item = &'p Path> {
        path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.0))
    }

    fn put(&self, key: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(key)?;
        // Listings have it, so that one which a crash has left is swept like any orphan.
        let unfinished = self.path(&format!("{key}-unfinished"))?;
        self.restrict(key);
        let (dir_mode, file_mode) =
            if permissions::is_shared(&self.0)? { SHARED_MODES } else { (DIR_MODE, FILE_MODE) };
        if let Some(parent) = self.parents(&path).next() {
            DirBuilder::new().recursive(true).mode(dir_mode).create(parent)?;
        }
        let mut options = File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(file_mode).open(&unfinished)?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(&unfinished, &path)?;
        self.parents(&path).try_for_each(|dir| File::open(dir)?.sync_all())
    }

    /// Closes the objects that a release before 0.4 has left open to all users, under the prefix of `key`.
    fn restrict(&self, key: &str) {
        let Some((top, _)) = key.split_once('/') else { return };
        let dirs = if TOP_DIRS.contains(&top) { &TOP_DIRS[..] } else { &[top] };
        for dir in dirs {
            // Only its owner can, who may be another broker.
            _ = permissions::restrict(&self.0.join(dir));
        }
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Answer> {
        let mut file = File::open(self.path(key)?)?;
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let len = end.min(file.metadata()?.len()).saturating_sub(start);
        let mut bytes = Vec::with_capacity(len as usize);
        file.seek(SeekFrom::Start(start))?;
        file.take(len).read_to_end(&mut bytes)?;
        Ok(Answer { bytes, ..Answer::default() })
    }

    fn list(&self, prefix: &str, after: &str) -> io::Result<Answer> {
        let mut keys = Vec::new();
        self.walk(&prefix[..prefix.rfind('/').map_or(0, |at| at + 1)], (prefix, after), &mut keys)?;
        let has_more = keys.len() > LISTED_MAX;
        keys.truncate(LISTED_MAX);
        Ok(Answer { keys, has_more, ..Answer::default() })
    }

    /// Adds the keys below `dir` in order, until there is one too many.
    fn walk(
        &self,
        dir: &str,
        (prefix, after): (&str, &str),
        keys: &mut Vec<String>,
    ) -> io::Result<()> {
        let entries = match fs::read_dir(self.path(dir)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            let end = if entry.file_type().is_ok_and(|it| it.is_dir()) { "/" } else { "" };
            names.push(format!("{dir}{}{end}", entry.file_name().to_string_lossy()));
        }
        names.sort_unstable();
        for name in names.into_iter().filter(|name| name.starts_with(prefix)) {
            match name.ends_with('/') {
                _ if keys.len() > LISTED_MAX => break,
                true if *name > *after || after.starts_with(&name) => {
                    self.walk(&name, (prefix, after), keys)?
                }
                false if *name > *after => keys.push(name),
                _ => {}
            }
        }
        Ok(())
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        let path = self.path(key)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Only empty ones go. A put that loses this race is repeated.
        let _ = self.parents(&path).filter(|dir| *dir != self.0).try_for_each(fs::remove_dir);
        Ok(())
    }
}

#[test]
fn a_directory_lists_in_pages_and_keeps_keys_inside() {
    let root = tempfile::tempdir().unwrap();
    let location = super::Location::Directory(root.path().into());
    assert_eq!(super::exercise(&*location.open().unwrap(), "p/", 7), Ok(()));
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    let all = Vec::from_iter((0..1_500).map(|at| format!("a/{}/{at:04}", at / 400)));
    for key in &all {
        fs::create_dir_all(root.path().join(key).parent().unwrap()).unwrap();
        fs::write(root.path().join(key), "").unwrap();
    }
    let store = Directory(root.path().into());
    let first = store.list("a/", "").unwrap();
    let rest = store.list("a/", first.keys.last().unwrap()).unwrap();
    assert_eq!((first.has_more, rest.has_more), (true, false));
    assert_eq!([first.keys, rest.keys].concat(), all);
    let cause = |store: &Directory, key: &str| {
        store.run(Operation::Get(key.into(), None)).unwrap_err().cause
    };
    assert_eq!(
        ["b", "../b", "/b"].map(|key| cause(&store, key)),
        [Cause::Missing, Cause::Refused, Cause::Refused]
    );
    assert_eq!(cause(&Directory(root.path().join("none")), "b"), Cause::NoBucket);
}

#[test]
fn objects_are_closed_to_other_users_also_those_of_an_older_release() {
    use std::os::unix::fs::PermissionsExt;
    let root = tempfile::tempdir().unwrap();
    let open = |name: &str| {
        fs::create_dir_all(root.path().join(name)).unwrap();
        fs::set_permissions(root.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    };
    ["", "data", "prefix", "foreign"].into_iter().for_each(open);
    let store = Directory(root.path().into());
    store.put("check/c/1.alive", b"x").unwrap();
    store.put("prefix/data/1.log", b"x").unwrap();
    let mode = |name| root.path().join(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        ["data", "prefix", "check/c", "check/c/1.alive"].map(mode),
        [0o700, 0o700, 0o700, 0o600]
    );
    assert_eq!(["", "foreign"].map(mode), [0o755; 2]);
}
