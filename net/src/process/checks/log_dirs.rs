//! Checks that the log directories after the first (`log.dirs`) exist and hold the data that this
//! broker left there.
//!
//! The first directory lists the others. A listed directory that is missing (its disk is not
//! mounted, or was replaced) had partitions, which must not be taken for new and empty. A failed
//! directory is not used again until it is replaced: a sync that succeeds after a failed one may
//! have lost data. Both sides name the last run that used the directory, which exposes an older
//! copy.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use coordinator::cluster::{DirectoryId, Incarnation};

use super::sealed::{self, created};
use super::session::SESSION_FILE;
use super::{DataLock, Failed, Identity, Reserve, check_identity, keep_identity};
use crate::broker::log_dirs::{LogDir, LogDirs};

/// In the first directory: lists the others.
const LIST_FILE: &str = "log-dirs.properties";
/// In each other directory: identifies it.
const NOTE_FILE: &str = "log-dir.properties";
/// The line of the list for [`OtherDirs::is_old`].
const OLD: &str = "old=true\n";
/// Longest of these files, in bytes.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The state of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Used,
    /// It was not there at a start.
    Missing,
    /// A write or a sync failed.
    Failed,
    /// Failed, and none of its partitions is missing any more.
    Done,
}

impl State {
    /// Whether partitions of this directory may be missing.
    fn is_missed(self) -> bool {
        matches!(self, State::Missing | State::Failed)
    }
}

const STATES: [(&str, State); 4] = [
    ("used", State::Used),
    ("missing", State::Missing),
    ("failed", State::Failed),
    ("done", State::Done),
];

/// A line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Listed {
    id: DirectoryId,
    state: State,
    /// Whether it was on another device than the root of the file system.
    apart: bool,
    /// The last run that used it; two while a start is under way.
    runs: Vec<Incarnation>,
    path: PathBuf,
}

/// A directory's note about itself.
struct Note {
    id: DirectoryId,
    run: Incarnation,
    /// It is a copy of the file that was written.
    is_copy: bool,
}

/// A directory of the settings.
struct Opened {
    path: PathBuf,
    /// `None`: it cannot be used.
    id: Option<DirectoryId>,
    /// Whether it was missing before, so that others may have taken over its partitions.
    returns: bool,
    lock: Option<DataLock>,
}

/// Fails the start, before anything is written, if `main` was not the first log directory. Without
/// the metadata it would look like a new broker's.
pub fn ensure_first(main: &Path, others: &[PathBuf]) -> Result<(), Failed> {
    let was_first = |dir: &Path| dir.join(SESSION_FILE).exists();
    let first = others.iter().find(|dir| was_first(dir)).cloned();
    match was_first(main) || first.is_none() && !main.join(NOTE_FILE).exists() {
        true => Ok(()),
        false => Err(Failed::NotFirst { dir: main.to_owned(), first }),
    }
}

/// The log directories beside the first, for as long as the process lives.
pub struct OtherDirs {
    main: PathBuf,
    listed: Vec<Listed>,
    opened: Vec<Opened>,
    /// One of them holds an older state than this broker has left there, and the controller does not know yet.
    pub is_old: bool,
}

impl OtherDirs {
    /// Takes the directories `paths` beside `main`, whose lock is `lock`, for the run `run` of the
    /// node `identity`. An unusable directory is logged and skipped. Another node's directory fails
    /// the start.
    pub fn begin(
        lock: &DataLock,
        main: &Path,
        paths: &[PathBuf],
        (identity, run): (&Identity, Incarnation),
        random: impl Fn() -> [u64; 2],
    ) -> Result<OtherDirs, Failed> {
        let listed = read_list(main)?;
        let is_old = read(main, LIST_FILE)?.is_some_and(|body| body.contains(OLD));
        let mut dirs = OtherDirs { main: main.to_owned(), listed, opened: Vec::new(), is_old };
        if paths.is_empty() && dirs.listed.is_empty() {
            return Ok(dirs);
        }
        for path in paths {
            let opened = dirs.open(path, identity, &random)?;
            dirs.opened.push(opened);
        }
        let used: Vec<_> = dirs.opened.iter().filter_map(|opened| opened.id).collect();
        dirs.is_old |= dirs.may_be_superseded(&used);
        for listed in &mut dirs.listed {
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
        // A crash in between leaves both runs in the list, and one of them in the note.
        let failed = |source| Failed::DataDir { dir: main.to_owned(), source };
        dirs.write(lock).map_err(failed)?;
        for opened in &dirs.opened {
            if let Some(id) = opened.id {
                let failed = |source| Failed::DataDir { dir: opened.path.clone(), source };
                write_note(&opened.path, id, run).map_err(failed)?;
            }
        }
        for listed in dirs.listed.iter_mut().filter(|listed| used.contains(&listed.id)) {
            listed.runs = vec![run];
        }
        dirs.write(lock).map_err(failed)?;
        Ok(dirs)
    }

    /// Whether a directory returns whose partitions may have been rebuilt in one that is away, or returns too.
    /// Directories that went missing together hold no copies of each other.
    fn may_be_superseded(&self, used: &[DirectoryId]) -> bool {
        let known = || self.listed.iter().filter(|it| !it.runs.is_empty());
        let was_away = |it: &&Listed| {
            it.state.is_missed() || it.state == State::Used && !used.contains(&it.id)
        };
        let mut returning =
            known().filter(|it| it.state == State::Missing && used.contains(&it.id));
        returning.any(|one| known().filter(was_away).any(|other| other.runs != one.runs))
    }

    fn open(
        &mut self,
        path: &Path,
        identity: &Identity,
        random: &impl Fn() -> [u64; 2],
    ) -> Result<Opened, Failed> {
        let unusable = Opened { path: path.to_owned(), id: None, returns: false, lock: None };
        let taken = DataLock::take(path).and_then(|lock| {
            let (cluster, node) = (Some(&*identity.cluster), identity.node);
            check_identity(&lock, path, cluster, node, String::new)?;
            let apart =
                is_apart(path).map_err(|source| Failed::DataDir { dir: path.into(), source })?;
            Ok((read_note(path)?, apart, lock))
        });
        let (note, apart, lock) = match taken {
            Err(error @ Failed::DataDir { .. }) => {
                tracing::error!("a log directory is offline: {error}");
                return Ok(unusable);
            }
            taken => taken?,
        };
        let lock = Some(lock);
        let Some(note) = note else {
            let was_apart = |one: &Listed| one.path == path && one.apart;
            if !apart && self.listed.iter().any(was_apart) {
                tracing::error!(dir = %path.display(), "a log directory is offline: it was on a device \
                    of its own, and nothing is mounted there");
                return Ok(unusable);
            }
            let id = DirectoryId::random(random());
            // The operator may have removed only the note of a failed directory, whose partitions were rebuilt.
            let returns = self
                .listed
                .iter()
                .any(|it| it.path == path && matches!(it.state, State::Failed | State::Done));
            let (state, path) =
                (if returns { State::Missing } else { State::Used }, path.to_owned());
            self.listed.push(Listed { id, state, apart, runs: Vec::new(), path: path.clone() });
            return Ok(Opened { path, id: Some(id), returns, lock });
        };
        let Some(listed) = self.listed.iter_mut().find(|listed| listed.id == note.id) else {
            // It was away for long, or the first directory is another one.
            self.is_old = true;
            let (id, state, path) = (note.id, State::Missing, path.to_owned());
            self.listed.push(Listed { id, state, apart, runs: Vec::new(), path: path.clone() });
            return Ok(Opened { path, id: Some(id), returns: true, lock });
        };
        if matches!(listed.state, State::Failed | State::Done) {
            tracing::error!(dir = %path.display(), file = NOTE_FILE, "a log directory is offline: its \
                device failed a write or a sync. Replace the device; or remove the file to go on with \
                what is left there");
            return Ok(unusable);
        }
        if note.is_copy || !listed.runs.contains(&note.run) {
            tracing::warn!(dir = %path.display(), "a log directory is an older copy: the broker copies \
                from others what it may lack");
            self.is_old = true;
        }
        (listed.path, listed.apart) = (path.to_owned(), apart);
        let returns = listed.state == State::Missing;
        Ok(Opened { path: path.to_owned(), id: Some(note.id), returns, lock })
    }

    /// All log directories, the first of them in front.
    pub fn all(&self) -> LogDirs {
        let others = self.opened.iter().map(|opened| {
            let mut dir = LogDir::new(&opened.path, opened.id.is_none());
            dir.returns = opened.returns;
            dir
        });
        let is_there = |id| self.opened.iter().any(|opened| opened.id == Some(id));
        let lacks = |listed: &Listed| listed.state.is_missed() && !is_there(listed.id);
        let all = [LogDir::new(&self.main, false)].into_iter().chain(others).collect();
        let mut dirs = LogDirs::new(all);
        dirs.lacks = self.listed.iter().any(lacks);
        dirs
    }

    /// The broker is ready: it has joined the cluster and scanned the directories that came back.
    pub fn ready(&mut self, lock: &DataLock, identity: &Identity) -> Result<(), Failed> {
        let mut is_news = std::mem::take(&mut self.is_old);
        for opened in &mut self.opened {
            if let Some(lock) = &opened.lock {
                keep_identity(lock, &opened.path, identity)?;
            }
            let returned = std::mem::take(&mut opened.returns);
            for listed in self.listed.iter_mut().filter(|one| returned && Some(one.id) == opened.id)
            {
                listed.state = State::Used;
                is_news = true;
            }
        }
        let failed = |source| Failed::DataDir { dir: self.main.clone(), source };
        if is_news { self.write(lock).map_err(failed) } else { Ok(()) }
    }

    /// Notes that the device of a directory failed: `at` is its place in [`OtherDirs::all`].
    pub fn fail(&mut self, lock: &DataLock, at: usize) {
        let id = self.opened[at - 1].id;
        for listed in self.listed.iter_mut().filter(|listed| Some(listed.id) == id) {
            listed.state = State::Failed;
        }
        if let Err(error) = self.write(lock) {
            tracing::error!(dir = %self.main.display(), %error, "the failure could not be noted");
        }
    }

    /// The broker stops cleanly and lacks no partition: those of missing directories are rebuilt.
    pub fn forget(&mut self, lock: &DataLock) -> io::Result<()> {
        let before = self.listed.len();
        let is_there = |id| self.opened.iter().any(|opened| opened.id == Some(id));
        self.listed.retain(|one| one.state != State::Missing || is_there(one.id));
        let mut is_news = self.listed.len() < before;
        for listed in self.listed.iter_mut().filter(|listed| listed.state == State::Failed) {
            listed.state = State::Done;
            is_news = true;
        }
        if is_news { self.write(lock) } else { Ok(()) }
    }

    fn write(&self, lock: &DataLock) -> io::Result<()> {
        let mut body =
            String::from("# The log directories beside this one, and what is known of them.\n");
        for Listed { id, state, apart, runs, path } in &self.listed {
            let state = STATES.iter().find(|(_, one)| one == state).expect("all are there").0;
            let apart = if *apart { "apart" } else { "root" };
            let runs: Vec<_> = runs.iter().map(|run| format!("{:032x}", run.0)).collect();
            let (runs, path) = (runs.join(","), path.display());
            body += &format!("dir={:032x} {state} {apart} {runs} {path}\n", id.0);
        }
        body.extend(self.is_old.then_some(OLD));
        let _room = Reserve::open(lock, &self.main);
        sealed::replace(&self.main, LIST_FILE, |_| body)
    }
}

/// Whether a directory is on another device than the root of the file system.
fn is_apart(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.dev() != fs::metadata("/")?.dev())
}

/// The body of a file; `None` where there is none.
fn read(dir: &Path, name: &str) -> Result<Option<String>, Failed> {
    let file = dir.join(name);
    let bytes = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Failed::DataDir { dir: dir.to_owned(), source }),
        Ok(bytes) => bytes,
    };
    let body = match bytes.len() > FILE_BYTES_MAX {
        true => Err("it is too long"),
        false => sealed::body_of(&bytes),
    };
    let damaged = |problem| Failed::IdentityDamaged { file, problem };
    body.map(|body| Some(body.to_owned())).map_err(damaged)
}

fn number(hex: &str) -> Option<u128> {
    u128::from_str_radix(hex, 16).ok()
}

fn read_list(main: &Path) -> Result<Vec<Listed>, Failed> {
    let Some(body) = read(main, LIST_FILE)? else { return Ok(Vec::new()) };
    let lines = body.lines().filter_map(|line| line.strip_prefix("dir="));
    let listed: Option<Vec<_>> = lines.map(parse_listed).collect();
    let problem = "a directory entry is malformed";
    listed.ok_or_else(|| Failed::IdentityDamaged { file: main.join(LIST_FILE), problem })
}

fn parse_listed(line: &str) -> Option<Listed> {
    let mut words = line.splitn(5, ' ');
    let id = DirectoryId(number(words.next()?)?);
    let state = words.next()?;
    let state = STATES.iter().find(|(name, _)| *name == state)?.1;
    let apart = words.next()? == "apart";
    let runs = words.next()?.split(',').filter(|run| !run.is_empty());
    let runs = runs.map(|run| number(run).map(Incarnation)).collect::<Option<_>>()?;
    Some(Listed { id, state, apart, runs, path: words.next()?.into() })
}

fn read_note(dir: &Path) -> Result<Option<Note>, Failed> {
    let Some(body) = read(dir, NOTE_FILE)? else { return Ok(None) };
    let value = |key| sealed::value(&body, key).and_then(number);
    let file = dir.join(NOTE_FILE);
    let written = sealed::value(&body, "created").and_then(|at| at.parse().ok());
    let is_copy = written.is_some_and(|at: u128| created(&file) != Some(at));
    let note = value("id").zip(value("run"));
    let problem = "it names no directory, or no run";
    let (id, run) = note.ok_or(Failed::IdentityDamaged { file, problem })?;
    Ok(Some(Note { id: DirectoryId(id), run: Incarnation(run), is_copy }))
}

fn write_note(dir: &Path, id: DirectoryId, run: Incarnation) -> io::Result<()> {
    sealed::replace(dir, NOTE_FILE, |created| {
        let created = created.map_or(String::new(), |at| format!("created={at}\n"));
        format!(
            "# A log directory of the broker in meta.properties.\nid={:032x}\nrun={:032x}\n{created}",
            id.0, run.0
        )
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use engine::ids::BrokerId;

    use super::*;

    /// A start that ends before its registration.
    fn begin(place: &Path, names: &[&str]) -> Result<(DataLock, OtherDirs, Identity), Failed> {
        thread_local!(static WORDS: Cell<u64> = const { Cell::new(0) });
        let random = || [7, WORDS.replace(WORDS.get() + 1)];
        let main = place.join("main");
        let lock = DataLock::take(&main)?;
        let identity = Identity { cluster: "c".into(), node: BrokerId(1) };
        let paths: Vec<_> = names.iter().map(|name| place.join(name)).collect();
        let run = Incarnation::random(random());
        let dirs = OtherDirs::begin(&lock, &main, &paths, (&identity, run), random)?;
        Ok((lock, dirs, identity))
    }

    /// A start with the directories `names` beside "main".
    fn start(place: &Path, names: &[&str]) -> Result<(DataLock, OtherDirs), Failed> {
        let (lock, mut dirs, identity) = begin(place, names)?;
        let found = (dirs.all(), dirs.is_old);
        dirs.ready(&lock, &identity)?;
        dirs.is_old = found.1;
        Ok((lock, dirs))
    }

    /// Whether a directory is missing, and which ones are unusable.
    fn seen((_, dirs): &(DataLock, OtherDirs)) -> (bool, Vec<bool>) {
        let all = dirs.all();
        (all.lacks, all.all.iter().map(LogDir::has_failed).collect())
    }

    #[test]
    fn one_directory_leaves_no_trace_of_others() {
        let place = tempfile::tempdir().unwrap();
        assert_eq!(seen(&start(place.path(), &[]).unwrap()), (false, vec![false]));
        assert!(!place.path().join("main").join(LIST_FILE).exists());
    }

    #[test]
    fn the_first_one_stays_the_first() {
        let place = tempfile::tempdir().unwrap();
        let [a, b, new] = ["main", "b", "new"].map(|name| place.path().join(name));
        assert!(ensure_first(&a, std::slice::from_ref(&b)).is_ok(), "both are new");
        drop(start(place.path(), &["b"]).unwrap());
        fs::write(a.join(SESSION_FILE), "").unwrap();
        assert!(ensure_first(&a, &[b.clone(), new.clone()]).is_ok());
        let refused = |dir: &Path, others: &[&PathBuf]| {
            let others: Vec<_> = others.iter().map(|one| (*one).clone()).collect();
            match ensure_first(dir, &others) {
                Err(Failed::NotFirst { first, .. }) => first,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(refused(&b, &[&a]), Some(a.clone()));
        assert_eq!(refused(&new, &[&b, &a]), Some(a.clone()), "it would be a new broker");
        assert_eq!(refused(&b, &[]), None);
        // The metadata is lost: what is left of the others goes on under a new first one.
        assert!(ensure_first(&new, &[b]).is_ok());
    }

    #[test]
    fn what_is_missing_is_remembered_until_it_is_back() {
        let place = tempfile::tempdir().unwrap();
        let place = place.path();
        assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), (false, vec![false; 3]));
        assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), (false, vec![false; 3]));
        fs::rename(place.join("b"), place.join("away")).unwrap();
        // An empty directory in its place is another one.
        for _ in 0..2 {
            assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), (true, vec![false; 3]));
        }
        fs::rename(place.join("b"), place.join("other")).unwrap();
        fs::rename(place.join("away"), place.join("b")).unwrap();
        let back = start(place, &["b", "c", "other"]).unwrap();
        assert_eq!((seen(&back), back.1.is_old), ((false, vec![false; 4]), false));
        drop(back);
        let (lock, mut dirs) = start(place, &["c"]).unwrap();
        assert!(dirs.all().lacks, "not named any more");
        dirs.forget(&lock).unwrap();
        drop((lock, dirs));
        let late = start(place, &["b", "c"]).unwrap();
        assert_eq!((seen(&late), late.1.is_old), ((false, vec![false; 3]), true));
    }

    #[test]
    fn one_that_returns_is_not_trusted_while_its_successor_may_be_away() {
        let is_old = |starts: &[&[&str]]| {
            let place = tempfile::tempdir().unwrap();
            drop(start(place.path(), &["b", "c"]).unwrap());
            starts.iter().any(|names| start(place.path(), names).unwrap().1.is_old)
        };
        assert!(is_old(&[&["c"], &["b"]]) && is_old(&[&["c"], &[], &["b", "c"]]));
        assert!(!is_old(&[&["c"], &["b", "c"]]) && !is_old(&[&[], &["b"], &["b", "c"]]));
    }

    #[test]
    fn an_older_copy_is_found_out() {
        let place = tempfile::tempdir().unwrap();
        let place = place.path();
        drop(start(place, &["b"]).unwrap());
        let (now, copy) = (place.join("b"), place.join("copy"));
        fs::create_dir(&copy).unwrap();
        for name in [NOTE_FILE, "meta.properties"] {
            fs::copy(now.join(name), copy.join(name)).unwrap();
        }
        assert!(!start(place, &["b"]).unwrap().1.is_old);
        fs::rename(&now, place.join("away")).unwrap();
        fs::rename(&copy, &now).unwrap();
        drop(begin(place, &["b"]).unwrap());
        assert!(start(place, &["b"]).unwrap().1.is_old);
        assert!(!start(place, &["b"]).unwrap().1.is_old, "the controller was told");
    }

    #[test]
    fn one_that_failed_is_left_out_until_it_is_replaced() {
        let place = tempfile::tempdir().unwrap();
        let place = place.path();
        let (lock, mut dirs) = start(place, &["b", "c"]).unwrap();
        dirs.fail(&lock, 1);
        drop((lock, dirs));
        for _ in 0..2 {
            let left_out = (true, vec![false, true, false]);
            assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), left_out);
        }
        let (lock, mut dirs) = start(place, &["b", "c"]).unwrap();
        dirs.forget(&lock).unwrap();
        drop((lock, dirs));
        let settled = (false, vec![false, true, false]);
        assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), settled);
        fs::remove_dir_all(place.join("b")).unwrap();
        assert!(
            begin(place, &["b", "c"]).unwrap().1.all().all[1].returns,
            "rebuilt copies go first"
        );
        assert_eq!(seen(&start(place, &["b", "c"]).unwrap()), (false, vec![false; 3]));
    }

    #[test]
    fn what_cannot_be_used_is_left_out_and_what_is_anothers_ends_the_start() {
        let place = tempfile::tempdir().unwrap();
        let place = place.path();
        fs::write(place.join("b"), "a file").unwrap();
        assert_eq!(seen(&start(place, &["b"]).unwrap()), (false, vec![false, true]));
        let other = place.join("c");
        let lock = DataLock::take(&other).unwrap();
        check_identity(&lock, &other, None, BrokerId(2), || "c".into()).unwrap();
        drop(lock);
        assert!(matches!(start(place, &["c"]), Err(Failed::OtherNode { .. })));
        let _held = DataLock::take(&place.join("d")).unwrap();
        assert!(matches!(start(place, &["d"]), Err(Failed::DataLocked { .. })));
    }
}
