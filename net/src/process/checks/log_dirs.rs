//! Checks that the log directories (`log.dirs`) exist and hold the data that this broker left there.
//!
//! Each directory has a list of all, and the newest list counts. A listed directory that is missing (its disk is not
//! mounted, or was replaced) had partitions, which must not be taken for new and empty. A failed directory is not used
//! again until it is replaced: a sync that succeeds after a failed one may have lost data. The list and each
//! directory's note name the last run that used it, which exposes an older copy.
//!
//! A node that has only ever had one directory keeps no list.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use coordinator::cluster::{DirectoryId, Incarnation};

use super::metadata_dir::{has_metadata, is_same};
use super::session::{self, SESSION_FILE};
use super::{DataLock, Failed, Reserve};
use crate::broker::storage::log_dirs::{LogDir, LogDirs};
use files::{List, Listed, NOTE_FILE, Note, State, read_list, read_note, write_list, write_note};

mod files;

/// The path in the list of a directory that is known to be missing, but not by name.
const UNKNOWN_PATH: &str = "a directory that log.dirs no longer names";

/// Of these directories, the one with the newest record of the node; `None`: no node has run in any.
pub(crate) fn newest(dirs: &[PathBuf]) -> Option<&PathBuf> {
    let written = |dir: &Path| match read_list(dir).ok().flatten() {
        Some(list) => list.generation.or_else(|| session::written_at(dir)).or(Some(0)),
        None => session::written_at(dir),
    };
    let dated = dirs.iter().filter_map(|dir| Some((written(dir)?, dir)));
    dated.rev().max_by_key(|it| it.0).map(|it| it.1)
}

/// Of these directories, the one that had the metadata in the last run, or the link to it.
pub(super) fn recorded_holder(dirs: &[PathBuf]) -> Option<&PathBuf> {
    let newest = newest(dirs)?;
    let Some(id) = read_list(newest).ok().flatten().and_then(|list| list.metadata) else {
        return Some(newest);
    };
    dirs.iter().find(|dir| read_note(dir).ok().flatten().is_some_and(|note| note.id == id))
}

/// A locked directory, and its own record.
struct Found {
    lock: DataLock,
    /// Whether it is on another device than the root of the file system.
    apart: bool,
    note: Option<Note>,
    list: Option<List>,
}

impl Found {
    fn take(path: &Path) -> Result<Found, Failed> {
        let lock = DataLock::take(path)?;
        let device = |of: &Path| {
            let found = fs::metadata(of).map(|it| it.dev());
            found.map_err(|source| Failed::DataDir { dir: path.into(), source })
        };
        let apart = device(path)? != device(Path::new("/"))?;
        Ok(Found { lock, apart, note: read_note(path)?, list: read_list(path)? })
    }
}

/// A directory of the settings.
struct Opened {
    path: PathBuf,
    /// `None`: it could not be used at the start.
    id: Option<DirectoryId>,
    /// Why it could not.
    error: Option<Failed>,
    /// Whether it was missing before, so that others may have taken over its partitions.
    returns: bool,
    lock: Option<DataLock>,
}

/// The log directories, for as long as the process lives.
pub(super) struct DirList {
    list: List,
    /// In the order of the settings.
    opened: Vec<Opened>,
    /// Whether the list is stored.
    is_kept: bool,
    /// No directory shows that a node has run there.
    is_new: bool,
    /// A directory has missed a run that used it.
    has_rollback: bool,
}

impl DirList {
    /// Locks the directories, and compares them with the newest list. It changes no record. An unusable directory is
    /// logged and skipped, unless it is the only one that could hold the node's data.
    pub(super) fn read(
        paths: &[PathBuf],
        random: impl Fn() -> [u64; 2],
    ) -> Result<DirList, Failed> {
        let mut all = Vec::new();
        for path in paths {
            all.push(match Found::take(path) {
                Err(error @ Failed::DataDir { .. }) => Err(error),
                found => Ok(found?),
            });
        }
        let readable =
            || paths.iter().zip(&all).filter_map(|(path, it)| Some((path, it.as_ref().ok()?)));
        let source = newest(&Vec::from_iter(readable().map(|it| it.0.clone()))).cloned();
        let stored =
            readable().find(|it| Some(it.0) == source.as_ref()).and_then(|it| it.1.list.clone());
        let has_notes = readable().any(|it| it.1.note.is_some());
        let mut dirs = DirList {
            is_kept: paths.len() > 1 || stored.is_some(),
            is_new: source.is_none() && !has_notes,
            has_rollback: false,
            list: stored.unwrap_or_default(),
            opened: Vec::new(),
        };
        if source.is_none() && has_notes {
            // Before 0.4, one directory had the list and the metadata, and no note. That one is gone.
            let is_blank =
                |found: &Result<Found, _>| !found.as_ref().is_ok_and(|it| it.note.is_some());
            let path = paths.iter().zip(&all).find(|it| is_blank(it.1)).map(|it| it.0.clone());
            let id = DirectoryId::random(random());
            dirs.add_missing(id, path.unwrap_or(UNKNOWN_PATH.into()));
            dirs.list.metadata = Some(id);
        }
        for (path, found) in paths.iter().zip(all) {
            let is_source = Some(path) == source.as_ref();
            let opened = found.and_then(|found| dirs.admit(path, found, is_source, &random));
            dirs.opened.push(opened.unwrap_or_else(|error| Opened {
                path: path.clone(),
                id: None,
                error: Some(error),
                returns: false,
                lock: None,
            }));
        }
        if (dirs.is_new || dirs.usable().is_empty())
            && let Some(error) = dirs.opened.iter_mut().find_map(|it| it.error.take())
        {
            return Err(error);
        }
        for error in dirs.opened.iter().filter_map(|it| it.error.as_ref()) {
            tracing::error!("a log directory is offline: {error}");
        }
        Ok(dirs)
    }

    /// Decides whether a directory can be used, and enters it into the list. The one that `is_source` has given the list.
    fn admit(
        &mut self,
        path: &Path,
        found: Found,
        is_source: bool,
        random: &impl Fn() -> [u64; 2],
    ) -> Result<Opened, Failed> {
        let Found { lock, apart, note, list } = found;
        let (dirs, is_old) = (&mut self.list.dirs, &mut self.list.is_old);
        let failed = |file| Failed::DeviceFailed { dir: path.to_owned(), file: path.join(file) };
        let known = note.as_ref().and_then(|note| dirs.iter().position(|it| it.id == note.id));
        if known.is_some_and(|at| dirs[at].state.has_failed()) {
            return Err(failed(NOTE_FILE));
        }
        // The operator may have removed only the note of a failed directory, whose partitions were rebuilt.
        let follows_failed =
            note.is_none() && dirs.iter().any(|it| it.path == path && it.state.has_failed());
        if session::has_failed(path) && !follows_failed {
            return Err(failed(SESSION_FILE));
        }
        let has_session = path.join(SESSION_FILE).exists();
        let was_apart = dirs.iter().any(|it| it.path == path && it.apart);
        if note.is_none() && !has_session && was_apart && !apart {
            return Err(Failed::NotMounted { dir: path.to_owned() });
        }
        // The operator has removed the mark of a failed device.
        *is_old |= list.is_some() && !has_session || follows_failed && has_metadata(path);
        let listed = match known.zip(note.as_ref()) {
            Some((at, note)) => {
                // The session finds out whether its own directory is a copy.
                let has_missed_run = !dirs[at].runs.contains(&note.run);
                self.has_rollback |= has_missed_run;
                if note.is_copy && !is_source || has_missed_run {
                    tracing::warn!(dir = %path.display(), "a log directory is an older copy: the broker \
                        copies from others what it may lack");
                    *is_old = true;
                }
                &mut dirs[at]
            }
            None => {
                // It has data of this node, and was away for so long that the list has forgotten it.
                let is_forgotten = !is_source && !follows_failed && (note.is_some() || has_session);
                *is_old |= is_forgotten;
                dirs.push(Listed {
                    id: note.map_or_else(|| DirectoryId::random(random()), |note| note.id),
                    state: if is_forgotten || follows_failed {
                        State::Missing
                    } else {
                        State::Used
                    },
                    apart,
                    runs: Vec::new(),
                    path: path.to_owned(),
                });
                dirs.last_mut().expect("one was added")
            }
        };
        (listed.path, listed.apart) = (path.to_owned(), apart);
        let (id, returns) = (Some(listed.id), listed.state == State::Missing);
        Ok(Opened { path: path.to_owned(), id, error: None, returns, lock: Some(lock) })
    }

    fn add_missing(&mut self, id: DirectoryId, path: PathBuf) {
        self.list.dirs.push(Listed {
            id,
            state: State::Missing,
            apart: false,
            runs: Vec::new(),
            path,
        });
        self.is_kept = true;
    }

    /// Notes that the node has had partitions in a directory of which nothing else is known.
    pub(super) fn add_unknown(&mut self, random: [u64; 2]) {
        self.add_missing(DirectoryId::random(random), self.opened[0].path.clone());
    }

    /// Records the run `run` in all usable directories. `holder` has the metadata, or the link to it.
    pub(super) fn begin(&mut self, run: Incarnation, holder: Option<&Path>) -> Result<(), Failed> {
        if !self.is_kept {
            return Ok(());
        }
        let used: Vec<_> = self.opened.iter().filter_map(|opened| opened.id).collect();
        self.list.is_old |= self.may_be_superseded(&used);
        self.list.metadata =
            self.opened.iter().find(|it| Some(&*it.path) == holder).and_then(|it| it.id);
        for listed in &mut self.list.dirs {
            match used.contains(&listed.id) {
                true => listed.runs.push(run),
                false if listed.state == State::Used => listed.state = State::Missing,
                false => {}
            }
            if listed.state == State::Missing && !used.contains(&listed.id) {
                tracing::error!(dir = %listed.path.display(), "a log directory with partitions of this \
                    broker is missing: they are offline until it is back, or made anew from replicas");
            }
        }
        // A crash in between leaves both runs in the lists, and one of them in each note.
        self.write().into_iter().collect::<Result<(), _>>()?;
        for (path, id) in self.working() {
            let _room = Reserve::open(self.lock(), path);
            write_note(path, id, run)
                .map_err(|source| Failed::DataDir { dir: path.into(), source })?;
        }
        for listed in self.list.dirs.iter_mut().filter(|listed| used.contains(&listed.id)) {
            listed.runs = vec![run];
        }
        self.write().into_iter().collect()
    }

    /// Whether a directory returns whose partitions may have been rebuilt in one that is away, or returns too.
    /// Directories that went missing together hold no copies of each other.
    fn may_be_superseded(&self, used: &[DirectoryId]) -> bool {
        let known = || self.list.dirs.iter().filter(|it| !it.runs.is_empty());
        let was_away = |it: &&Listed| {
            it.state.is_missed() || it.state == State::Used && !used.contains(&it.id)
        };
        let mut returning =
            known().filter(|it| it.state == State::Missing && used.contains(&it.id));
        returning.any(|one| known().filter(was_away).any(|other| other.runs != one.runs))
    }

    /// The directories that were usable at the start, and have not failed since.
    fn working(&self) -> impl Iterator<Item = (&Path, DirectoryId)> {
        let has_failed = |id| self.list.dirs.iter().any(|it| it.id == id && it.state.has_failed());
        let usable = self.opened.iter().filter_map(|it| Some((&*it.path, it.id?)));
        usable.filter(move |(_, id)| !has_failed(*id))
    }

    /// The paths of the directories that can be written.
    pub(super) fn usable(&self) -> Vec<PathBuf> {
        self.working().map(|(path, _)| path.to_owned()).collect()
    }

    /// Whether the directory at this place of `log.dirs` could be used at the start.
    pub(super) fn was_usable(&self, at: usize) -> bool {
        self.opened[at].id.is_some()
    }

    /// The directory at this place of `log.dirs`.
    pub(super) fn path(&self, at: usize) -> &Path {
        &self.opened[at].path
    }

    /// One of the locks. All are held as long as this value lives.
    pub(super) fn lock(&self) -> &DataLock {
        self.opened.iter().find_map(|it| it.lock.as_ref()).expect("one directory was usable")
    }

    /// Whether no directory shows that a node has run there.
    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Whether a directory holds an older state than this broker has left there, and the controller does not know yet.
    pub(super) fn is_old(&self) -> bool {
        self.list.is_old
    }

    /// The usable directory with the newest session, or any usable one.
    pub(super) fn session_source(&self) -> PathBuf {
        let mut usable = self.usable();
        let first = usable[0].clone();
        usable.retain(|dir| dir.join(SESSION_FILE).exists());
        newest(&usable).cloned().unwrap_or(first)
    }

    /// The reason why `dir` cannot be used, if it is such a log directory.
    pub(super) fn take_error(&mut self, dir: &Path) -> Option<Failed> {
        self.opened.iter_mut().find(|it| is_same(&it.path, dir))?.error.take()
    }

    /// The path of the directory that had the metadata, if that directory is not in use now.
    pub(super) fn lost_holder(&self) -> Option<&Path> {
        let id = self.list.metadata.filter(|id| !self.is_there(*id))?;
        self.list.dirs.iter().find(|it| it.id == id).map(|it| &*it.path)
    }

    fn is_there(&self, id: DirectoryId) -> bool {
        self.opened.iter().any(|opened| opened.id == Some(id))
    }

    /// All log directories, in the order of the settings.
    pub(super) fn for_shards(&self) -> LogDirs {
        let all = self.opened.iter().map(|opened| {
            let mut dir = LogDir::new(&opened.path, opened.id.is_none());
            dir.returns = opened.returns;
            dir
        });
        let mut dirs = LogDirs::new(all.collect());
        dirs.has_rollback = self.has_rollback;
        dirs.lacks = self.list.dirs.iter().any(|it| it.state.is_missed() && !self.is_there(it.id));
        dirs
    }

    /// The broker is ready: it has joined the cluster and scanned the directories that came back.
    pub(super) fn ready(&mut self) -> Result<(), Failed> {
        let mut has_changed = self.list.is_old;
        self.list.is_old = false;
        for listed in self.list.dirs.iter_mut().filter(|it| it.state == State::Missing) {
            if self.opened.iter().any(|opened| opened.id == Some(listed.id)) {
                listed.state = State::Used;
                has_changed = true;
            }
        }
        if has_changed { self.write_any() } else { Ok(()) }
    }

    /// Notes that the device of the directory at this place of `log.dirs` has failed.
    pub(super) fn fail(&mut self, at: usize) {
        let id = self.opened[at].id;
        for listed in self.list.dirs.iter_mut().filter(|listed| Some(listed.id) == id) {
            listed.state = State::Failed;
        }
        if let Err(error) = self.write_any() {
            tracing::error!(%error, "the failure could not be noted");
        }
    }

    /// The broker stops cleanly and lacks no partition: those of missing directories are rebuilt.
    pub(super) fn forget(&mut self) -> Result<(), Failed> {
        let before = self.list.dirs.clone();
        let is_kept = |it: &&Listed| it.state != State::Missing || self.is_there(it.id);
        self.list.dirs = before.iter().filter(is_kept).cloned().collect();
        for listed in self.list.dirs.iter_mut().filter(|listed| listed.state == State::Failed) {
            listed.state = State::Done;
        }
        if self.list.dirs != before { self.write_any() } else { Ok(()) }
    }

    /// Stores the next generation of the list, and returns the outcome in each working directory.
    fn write(&mut self) -> Vec<Result<(), Failed>> {
        // By the time, it also outranks a directory from an earlier life of this node, which shares no list with these.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        self.list.generation = Some(self.list.generation.map_or(now, |last| now.max(last + 1)));
        let each = self.working().filter(|_| self.is_kept).map(|(path, id)| {
            let _room = Reserve::open(self.lock(), path);
            write_list(path, id, &self.list)
                .map_err(|source| Failed::DataDir { dir: path.into(), source })
        });
        each.collect()
    }

    /// Stores the list while the broker runs. One copy is enough: a failing device is found out by its probes.
    fn write_any(&mut self) -> Result<(), Failed> {
        self.write().into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }
}
