//! Finds the replicas below a path, their segments, and how the broker's last run ended.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use engine::env::real::LOCK_FILE;
use engine::ids::TopicId;
use engine::journal;
use engine::store::is_log_file;
use serde::Serialize;

use super::{at, entries, file_name};

/// How the broker left its directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Shutdown {
    /// The directory has no record of a run.
    Unknown,
    /// The segments have everything.
    Clean,
    /// The journals may hold batches that the segments lack.
    Unclean,
    /// The broker still holds the lock.
    Running,
}

impl Shutdown {
    /// Reads the lock and the session file of a log directory.
    pub(crate) fn of(log_dir: &Path) -> Shutdown {
        let is_held = |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        if File::open(log_dir.join(LOCK_FILE)).is_ok_and(is_held) {
            return Shutdown::Running;
        }
        if is_of_engine(log_dir) {
            // A clean close removes the journals.
            let is_empty = entries(&log_dir.join(journal::DIR)).is_ok_and(|it| it.is_empty());
            return if is_empty { Shutdown::Clean } else { Shutdown::Unclean };
        }
        match fs::read_to_string(log_dir.join("session.properties")) {
            Ok(text) if text.lines().any(|line| line == "boot.id=clean") => Shutdown::Clean,
            Ok(_) => Shutdown::Unclean,
            Err(_) => Shutdown::Unknown,
        }
    }
}

/// One file of batches.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// The file.
    pub path: PathBuf,
    /// The offset in its name.
    pub base: u64,
}

/// The directory of one partition.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// The directory. It may be missing.
    pub dir: PathBuf,
    /// Its name, if it is a log of the [library's engine](is_of_engine). It has no topic id and no partition then.
    pub name: Option<String>,
    /// The name of its parent; `None` for a copy that lies elsewhere.
    pub topic_id: Option<TopicId>,
    /// Its own name, without a suffix.
    pub partition: Option<i32>,
    /// Its segments, by offset.
    pub segments: Vec<Segment>,
    /// Only one of its segments was asked for.
    pub is_excerpt: bool,
    /// Bytes of all its files.
    pub bytes: u64,
}

impl Replica {
    /// Lists a partition's directory.
    pub(crate) fn read(dir: &Path) -> io::Result<Replica> {
        let files = entries(dir)?;
        let name = dir.parent().is_some_and(is_of_engine).then(|| file_name(dir).to_owned());
        Ok(Replica {
            dir: dir.to_owned(),
            topic_id: dir.parent().and_then(topic_id).filter(|_| name.is_none()),
            partition: partition(dir).filter(|_| name.is_none()),
            name,
            segments: segments(&files),
            is_excerpt: false,
            bytes: files.iter().flat_map(fs::metadata).map(|it| it.len()).sum(),
        })
    }

    /// Whether the broker would serve it: it is not set aside, half moved or half removed.
    pub(crate) fn is_in_use(&self) -> bool {
        let suffix = self.dir.extension().and_then(|it| it.to_str());
        self.name.is_some()
            || !matches!(suffix, Some("damaged" | "stray" | "cut" | "tmp" | "moving" | "discarded"))
    }
}

/// Whether a program has opened this directory with the library. Its logs lie directly in it, under their names.
pub(crate) fn is_of_engine(dir: &Path) -> bool {
    let of_broker = ["meta.properties", "session.properties"];
    dir.join(journal::DIR).is_dir() && !of_broker.iter().any(|file| dir.join(file).exists())
}

/// Whether this is a log in such a directory, even one whose segments are gone.
fn is_named_log(dir: &Path) -> io::Result<bool> {
    let name = file_name(dir);
    let may_be = dir.parent().is_some_and(is_of_engine)
        && dir.is_dir()
        && !name.starts_with('.')
        && name != "lost+found";
    Ok(may_be && entries(dir)?.iter().any(|file| is_log_file(file_name(file))))
}

fn topic_id(dir: &Path) -> Option<TopicId> {
    TopicId::parse(file_name(dir))
}

fn partition(dir: &Path) -> Option<i32> {
    file_name(dir).split('.').next()?.parse().ok()
}

fn offset(digits: &str) -> Option<u64> {
    let offset: i64 = digits.parse().ok().filter(|_| digits.len() == 20)?;
    offset.try_into().ok()
}

/// The segments as the next start would see them: it completes the swap of a compaction.
fn segments(files: &[PathBuf]) -> Vec<Segment> {
    let segment = |path: &PathBuf| {
        Some(Segment { base: offset(file_name(path).strip_suffix(".log")?)?, path: path.clone() })
    };
    let mut all = Vec::from_iter(files.iter().filter_map(segment));
    if files.iter().any(|path| file_name(path).ends_with(".split")) {
        return all;
    }
    for path in files {
        if let Some(range) = file_name(path).strip_suffix(".swap")
            && let Some((base, end)) = range.split_once('-')
            && let (Some(base), Some(end)) = (offset(base), offset(end))
        {
            all.retain(|it| !(base..end).contains(&it.base));
            all.push(Segment { base, path: path.clone() });
        }
    }
    all.sort_by_key(|it| it.base);
    all
}

/// The log directory that a canonical path is, or lies in.
pub(crate) fn log_dir_of(path: &Path) -> Option<&Path> {
    path.ancestors()
        .take(4)
        .find(|dir| dir.join("meta.properties").exists())
        .or_else(|| path.ancestors().take(3).find(|dir| is_of_engine(dir)))
}

/// The replicas at a canonical path: a log directory, a topic's or a partition's, or a segment.
pub(crate) fn replicas(path: &Path) -> io::Result<Vec<Replica>> {
    let refuse = |why| Err(at(path)(io::Error::other(why)));
    if let Some(dir) = path.parent().filter(|_| !path.is_dir()) {
        let segments = segments(&[path.to_owned()]);
        if segments.is_empty() {
            return refuse("a segment has a name such as 00000000000000000000.log");
        }
        let bytes = fs::metadata(path).map_err(at(path))?.len();
        return Ok(vec![Replica { segments, bytes, is_excerpt: true, ..Replica::read(dir)? }]);
    }
    let own = Replica::read(path)?;
    if !own.segments.is_empty()
        || is_named_log(path)?
        || own.topic_id.is_some() && own.partition.is_some()
    {
        return Ok(vec![own]);
    }
    let mut dirs = BTreeSet::new();
    for entry in entries(path)?.into_iter().chain([path.to_owned()]) {
        if topic_id(&entry).is_some() && entry.is_dir() {
            let children = entries(&entry)?.into_iter();
            dirs.extend(children.filter(|it| partition(it).is_some() && it.is_dir()));
        }
        if is_named_log(&entry)? {
            dirs.insert(entry);
        } else {
            dirs.extend(inventory(&entry)?);
        }
    }
    if dirs.is_empty() && log_dir_of(path) != Some(path) {
        return refuse(
            "there are no logs here; name one of a Ringbolt broker's log.dirs, or an engine's directory",
        );
    }
    dirs.iter().map(|dir| Replica::read(dir)).collect()
}

/// The directories that must exist, if `path` is a topic's inventory: a byte for each partition.
fn inventory(path: &Path) -> io::Result<Vec<PathBuf>> {
    let id = file_name(path).strip_prefix("inventory-").filter(|id| id.len() == 32);
    let Some(Ok(id)) = id.map(|id| u128::from_str_radix(id, 16)) else { return Ok(Vec::new()) };
    let topic = path.with_file_name(TopicId::from_bytes(id.to_be_bytes()).to_string());
    let marks = fs::read(path).map_err(at(path))?;
    let listed = marks.iter().enumerate().filter(|(_, mark)| **mark == b'x');
    Ok(listed.map(|(index, _)| topic.join(index.to_string())).collect())
}
