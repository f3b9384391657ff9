//! The two files by which log directories know each other: the list of all, and each one's note about itself.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use coordinator::cluster::{DirectoryId, Incarnation};

use crate::process::checks::Failed;
use crate::process::checks::sealed::{self, created};

const LIST_FILE: &str = "log-dirs.properties";
pub(super) const NOTE_FILE: &str = "log-dir.properties";
/// Longest of these files, in bytes.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The state of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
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
    pub(super) fn is_missed(self) -> bool {
        matches!(self, State::Missing | State::Failed)
    }

    pub(super) fn has_failed(self) -> bool {
        matches!(self, State::Failed | State::Done)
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
pub(super) struct Listed {
    pub id: DirectoryId,
    pub state: State,
    /// Whether it was on another device than the root of the file system.
    pub apart: bool,
    /// The last run that used it; two while a start is under way.
    pub runs: Vec<Incarnation>,
    pub path: PathBuf,
}

/// The content of a list.
#[derive(Clone, Debug, Default)]
pub(super) struct List {
    pub dirs: Vec<Listed>,
    /// Rises with each change, and is at least its time in nanoseconds since 1970. `None`: a release before 0.4 wrote
    /// the list, into the first log directory only.
    pub generation: Option<u128>,
    /// The directory with the metadata, or with the link to it.
    pub metadata: Option<DirectoryId>,
    /// A directory holds an older state than this broker has left there, and the controller does not know yet.
    pub is_old: bool,
}

/// A directory's note about itself.
pub(super) struct Note {
    pub id: DirectoryId,
    pub run: Incarnation,
    /// It is a copy of the file that was written.
    pub is_copy: bool,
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

pub(super) fn read_list(dir: &Path) -> Result<Option<List>, Failed> {
    let Some(body) = read(dir, LIST_FILE)? else { return Ok(None) };
    let lines = body.lines().filter_map(|it| it.strip_prefix("dir=").or(it.strip_prefix("own=")));
    let dirs: Option<Vec<_>> = lines.map(parse_listed).collect();
    let problem = "a directory entry is malformed";
    Ok(Some(List {
        dirs: dirs.ok_or_else(|| Failed::IdentityDamaged { file: dir.join(LIST_FILE), problem })?,
        generation: sealed::value(&body, "generation").and_then(|it| it.parse().ok()),
        metadata: sealed::value(&body, "metadata").and_then(number).map(DirectoryId),
        is_old: sealed::value(&body, "old") == Some("true"),
    }))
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

/// Writes the list into the directory `own`. Its line has a key of its own, because 0.3.0 reads `dir` as another one.
pub(super) fn write_list(dir: &Path, own: DirectoryId, list: &List) -> io::Result<()> {
    let mut body = String::from("# The log directories of this node, and what is known of them.\n");
    for Listed { id, state, apart, runs, path } in &list.dirs {
        let key = if *id == own { "own" } else { "dir" };
        let state = STATES.iter().find(|(_, one)| one == state).expect("all are there").0;
        let apart = if *apart { "apart" } else { "root" };
        let runs: Vec<_> = runs.iter().map(|run| format!("{:032x}", run.0)).collect();
        let (runs, path) = (runs.join(","), path.display());
        body += &format!("{key}={:032x} {state} {apart} {runs} {path}\n", id.0);
    }
    if let Some(generation) = list.generation {
        body += &format!("generation={generation}\n");
    }
    if let Some(holder) = list.metadata {
        body += &format!("metadata={:032x}\n", holder.0);
    }
    if list.is_old {
        body += "old=true\n";
    }
    sealed::replace(dir, LIST_FILE, |_| body)
}

pub(super) fn read_note(dir: &Path) -> Result<Option<Note>, Failed> {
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

pub(super) fn write_note(dir: &Path, id: DirectoryId, run: Incarnation) -> io::Result<()> {
    sealed::replace(dir, NOTE_FILE, |created| {
        let created = created.map_or(String::new(), |at| format!("created={at}\n"));
        format!(
            "# A log directory of the broker in meta.properties.\nid={:032x}\nrun={:032x}\n{created}",
            id.0, run.0
        )
    })
}
