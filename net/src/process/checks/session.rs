//! The data directory's record of this node's runs. It shows which data the last run may have lost,
//! and whether this directory is the original or a copy. Needs the lock of the directory. Each log
//! directory has the record, and a start continues the newest one.
//!
//! A killed process loses no write that the system had accepted; a power cut loses unsynced writes.
//! The kernel's boot id tells the two apart, because it changes with each boot. A file system that
//! was [mounted again](super::mounts) counts as a power cut.
//!
//! A copy lacks everything that the broker acknowledged after the copy was taken. Two checks detect
//! a copy. The controller compares the run that registered last with those in the file ([`Incarnations`]).
//! And the file records its own creation time, which no copy of a file shares.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use coordinator::cluster::{DirectoryId, Incarnation};
use coordinator::controller::{Incarnations, Loss};

use super::sealed::{self, created};
use super::{DataLock, Failed, Reserve, mounts};

pub(super) const SESSION_FILE: &str = "session.properties";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const MACHINE_ID: &str = "/etc/machine-id";
const HOST_NAME: &str = "/proc/sys/kernel/hostname";
/// In place of a boot id, when the node stopped cleanly.
const CLEAN: &str = "clean";
/// In place of a boot id, when the device failed: a sync that succeeds after one that failed may
/// have lost data (ext4 reports a failed sync once), so that this directory is done for.
const DEVICE_FAILED: &str = "device-failed";
/// Such a file is a few lines.
const SESSION_BYTES_MAX: usize = 4_096;
/// Each loss that a file can record.
const LOSSES: [(&str, Loss); 3] =
    [("nothing", Loss::Nothing), ("unsynced", Loss::Unsynced), ("everything", Loss::Everything)];

/// This run of the node in its directory.
#[derive(Debug)]
pub struct Session {
    /// The directories that get the record, each with its [`place`].
    dirs: Vec<(PathBuf, u32)>,
    noted: Noted,
    /// This run.
    pub run: Incarnation,
    /// The runs before it; `None`: an older release did not note them.
    pub previous: Option<Vec<Incarnation>>,
    /// Whether they are surely over.
    pub succeeds: bool,
}

/// The content of the file.
#[derive(Clone, Debug)]
struct Noted {
    directory: DirectoryId,
    /// A boot id, or how the last run ended.
    end: String,
    /// `None`: an older release wrote the file.
    past: Option<Incarnations>,
    /// When the file was created, in nanoseconds; `None` where the file system does not say.
    created: Option<u128>,
    /// The [`mounts::digest`] of the log directories; `None`: an older release wrote the file.
    mounts: Option<u32>,
    /// The [`place`] of the last run; `None`: an older release wrote the file.
    place: Option<u32>,
    /// Whether the directory has been copied or moved since a run last registered.
    has_moved: bool,
}

impl Session {
    /// Begins a run: reads how the last one ended from the record in `dir`, and records this one. `random` names the run,
    /// and the directory if it has no name. If this node `is_alone`, no remote controller needs to
    /// learn of losses. The broker has `more_dirs` beside `dir`. Durable before this returns.
    pub fn begin(
        _lock: &DataLock,
        dir: &Path,
        more_dirs: &[PathBuf],
        is_alone: bool,
        random: impl Fn() -> [u64; 2],
    ) -> Result<Session, Failed> {
        let failed = |source| Failed::DataDir { dir: dir.to_owned(), source };
        let path = dir.join(SESSION_FILE);
        let boot = boot_id();
        let mounts = mounts::digest(more_dirs.iter().map(PathBuf::as_path).chain([dir]));
        let (noted, lost, is_copy) = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let (directory, past) = (DirectoryId::random(random()), Some(Incarnations::new()));
                let (created, mounts, place, has_moved) = Default::default();
                let end = CLEAN.into();
                let noted = Noted { directory, end, past, created, mounts, place, has_moved };
                (noted, Loss::Nothing, false)
            }
            Err(error) => return Err(failed(error)),
            Ok(bytes) => {
                let damaged = |problem| Failed::IdentityDamaged { file: path.clone(), problem };
                let noted = parse(&bytes).map_err(damaged)?;
                if noted.end == DEVICE_FAILED {
                    return Err(Failed::DeviceFailed { dir: dir.to_owned(), file: path });
                }
                let same_boot = !boot.is_empty() && noted.end == boot;
                let in_order = noted.end == CLEAN || same_boot;
                let is_copy = noted.created.is_some_and(|at| created(&path) != Some(at));
                let lost = if in_order { Loss::Nothing } else { Loss::Unsynced };
                (noted, lost, is_copy)
            }
        };
        let is_clean = noted.end == CLEAN;
        let is_noted = noted.past.is_some();
        let mut past =
            noted.past.unwrap_or(Incarnations { lost: Loss::Nothing, ..Incarnations::new() });
        if is_copy && !is_clean {
            // The copy was taken while the broker ran, or after a kill: any data may be missing.
            tracing::warn!(dir = %dir.display(), "this directory is a copy that was not made after a \
                clean stop: the broker copies from others what it may lack");
            past.on_hot_copy();
        }
        let succeeds = is_clean || lost == Loss::Nothing && !is_copy;
        let is_remounted = !is_clean && noted.mounts.is_some_and(|noted| noted != mounts);
        if is_remounted && lost == Loss::Nothing {
            tracing::warn!(
                "a log directory was mounted again after an unclean stop: unsynced writes may be lost"
            );
        }
        let lost = if is_remounted { Loss::Unsynced } else { lost };
        let run = Incarnation::random(random());
        past.begin(lost, run);
        let previous = is_noted.then(|| past.previous().to_vec());
        if is_alone {
            past.registered();
        }
        let dirs = vec![(dir.to_owned(), place(dir))];
        let place = Some(dirs[0].1);
        let has_moved = noted.has_moved || is_copy || noted.place.is_some() && noted.place != place;
        let (past, mounts) = (Some(past), Some(mounts));
        let noted = Noted { end: boot, past, mounts, place, has_moved, ..noted };
        write(dir, noted.clone()).map_err(failed)?;
        Ok(Session { dirs, noted, run, previous, succeeds })
    }

    /// Keeps the record in these directories, too. Durable before this returns.
    pub(super) fn copy_to(&mut self, lock: &DataLock, dirs: &[PathBuf]) -> Result<(), Failed> {
        for dir in dirs {
            if self.dirs.iter().all(|known| known.0 != *dir) {
                let (place, _room) = (place(dir), Reserve::open(lock, dir));
                write(dir, Noted { place: Some(place), ..self.noted.clone() })
                    .map_err(|source| Failed::DataDir { dir: dir.clone(), source })?;
                self.dirs.push((dir.clone(), place));
            }
        }
        Ok(())
    }

    /// Writes no more to a directory whose device has failed.
    pub(super) fn leave(&mut self, dir: &Path) {
        self.dirs.retain(|known| known.0 != dir);
    }

    /// The directory's name, for life.
    pub fn directory(&self) -> DirectoryId {
        self.noted.directory
    }

    /// The data that earlier runs may have lost since the last report to the controller.
    pub fn lost(&self) -> Loss {
        self.noted.past.as_ref().map_or(Loss::Nothing, |past| past.lost)
    }

    /// Whether the directory has been copied or moved, and the controller does not know yet.
    pub(crate) fn has_moved(&self) -> bool {
        self.noted.has_moved
    }

    /// Notes that the controller has taken this run's registration, and so knows what was lost.
    pub fn registered(&mut self, lock: &DataLock) -> io::Result<()> {
        self.noted.past.iter_mut().for_each(Incarnations::registered);
        self.noted.has_moved = false;
        self.write(lock)
    }

    /// Records that the run has ended cleanly: everything is synced.
    pub fn end(mut self, lock: &DataLock) -> io::Result<()> {
        self.noted.end = CLEAN.into();
        self.write(lock)
    }

    /// Records in `dir` that its device failed, if it can still be written.
    pub(super) fn fail(&self, dir: &Path) {
        if let Err(error) = write(dir, Noted { end: DEVICE_FAILED.into(), ..self.noted.clone() }) {
            tracing::error!(dir = %dir.display(), %error, "the failure could not be noted");
        }
    }

    /// One directory is enough: an earlier record of the same run only makes the next start more careful.
    fn write(&self, lock: &DataLock) -> io::Result<()> {
        let each = self.dirs.iter().map(|(dir, place)| {
            let _room = Reserve::open(lock, dir);
            write(dir, Noted { place: Some(*place), ..self.noted.clone() })
        });
        each.reduce(Result::or).unwrap_or(Ok(()))
    }
}

fn write(dir: &Path, noted: Noted) -> io::Result<()> {
    sealed::replace(dir, SESSION_FILE, |created| body(&Noted { created, ..noted }))
}

fn read(dir: &Path) -> Option<Noted> {
    parse(&fs::read(dir.join(SESSION_FILE)).ok()?).ok()
}

/// Whether the record in `dir` says that its device has failed.
pub(super) fn has_failed(dir: &Path) -> bool {
    read(dir).is_some_and(|noted| noted.end == DEVICE_FAILED)
}

/// When the record in `dir` was written, in nanoseconds since 1970; `None`: there is none.
pub(super) fn written_at(dir: &Path) -> Option<u128> {
    let modified = fs::metadata(dir.join(SESSION_FILE)).ok()?.modified().ok()?;
    let modified = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    Some(read(dir).and_then(|noted| noted.created).unwrap_or(modified))
}

/// Which start of the machine this is; empty if the system does not say.
fn boot_id() -> String {
    fs::read_to_string(BOOT_ID).map(|id| id.trim().to_string()).unwrap_or_default()
}

/// A digest of the machine and the directory's path, which differs for most snapshots of a whole volume. A container
/// has no machine id, and a new host name with each start.
fn place(dir: &Path) -> u32 {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default().trim().to_owned();
    let machine = read(MACHINE_ID);
    let host = if machine.is_empty() { String::new() } else { read(HOST_NAME) };
    let path = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    engine::crc::crc32c(format!("{machine} {host} {}", path.display()).as_bytes())
}

fn body(noted: &Noted) -> String {
    let Noted { directory, end, past, created, mounts, place, has_moved } = noted;
    let mut body = format!(
        "# This directory's name, and how the last run here ended.\n\
         directory.id={:032x}\nboot.id={end}\n",
        directory.0
    );
    if let Some(past) = past {
        let runs: Vec<_> = past.runs.iter().map(|run| format!("{:032x}", run.0)).collect();
        let lost = LOSSES.iter().find(|(_, loss)| *loss == past.lost).map_or("everything", |l| l.0);
        body += &format!("runs={}\nlost={lost}\n", runs.join(","));
    }
    if let Some(mounts) = mounts {
        body += &format!("mounts={mounts}\n");
    }
    if let Some(place) = place {
        body += &format!("place={place}\nmoved={has_moved}\n");
    }
    if let Some(created) = created {
        body += &format!("created={created}\n");
    }
    body
}

fn parse(bytes: &[u8]) -> Result<Noted, &'static str> {
    if bytes.len() > SESSION_BYTES_MAX {
        return Err("it is too long");
    }
    let body = sealed::body_of(bytes)?;
    let value = |key| sealed::value(body, key);
    let id = |text: &str| u128::from_str_radix(text, 16);
    let directory = value("directory.id").ok_or("it names no directory")?;
    let directory = DirectoryId(id(directory).map_err(|_| "invalid directory id")?);
    let end = value("boot.id").ok_or("it has no boot id")?.to_string();
    let past = match value("runs") {
        None => None,
        Some(runs) => {
            let runs = runs.split(',').filter(|run| !run.is_empty());
            let runs: Result<_, _> = runs.map(|run| id(run).map(Incarnation)).collect();
            let lost = LOSSES.iter().find(|(name, _)| value("lost") == Some(name));
            Some(Incarnations {
                runs: runs.map_err(|_| "invalid run id")?,
                lost: lost.ok_or("it does not say what was lost")?.1,
            })
        }
    };
    let created = value("created").map(str::parse).transpose();
    let created = created.map_err(|_| "invalid creation time")?;
    let mounts = value("mounts").map(str::parse).transpose().map_err(|_| "invalid mounts")?;
    let place = value("place").map(str::parse).transpose().map_err(|_| "invalid place")?;
    let has_moved = value("moved") == Some("true");
    Ok(Noted { directory, end, past, created, mounts, place, has_moved })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Begins a run in `dir`, with fresh ids.
    fn begin(dir: &Path) -> Result<Session, Failed> {
        thread_local!(static WORDS: Cell<u64> = const { Cell::new(0) });
        let lock = DataLock::take(dir).unwrap();
        Session::begin(&lock, dir, &[], false, || [1, WORDS.replace(WORDS.get() + 1)])
    }

    fn tell(session: &mut Session) {
        let lock = DataLock::take(&session.dirs[0].0).unwrap();
        session.registered(&lock).unwrap();
    }

    fn registered(dir: &Path) -> Session {
        let mut session = begin(dir).unwrap();
        tell(&mut session);
        session
    }

    fn end(session: Session) {
        let lock = DataLock::take(&session.dirs[0].0).unwrap();
        session.end(&lock).unwrap();
    }

    /// Simulates a reboot.
    fn reboot(mut session: Session) {
        session.noted.end = "another-start".into();
        write(&session.dirs[0].0, session.noted).unwrap();
    }

    #[test]
    fn a_kill_loses_nothing_a_start_of_the_machine_what_was_unsynced() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        let first = registered(dir);
        let killed = registered(dir);
        assert_eq!((killed.lost(), killed.directory()), (Loss::Nothing, first.directory()));
        assert_eq!((killed.previous.as_deref(), killed.succeeds), (Some(&[first.run][..]), true));
        reboot(killed);
        let mut cut = begin(dir).unwrap();
        assert_eq!((cut.lost(), cut.succeeds), (Loss::Unsynced, false));
        tell(&mut cut);
        reboot(begin(dir).unwrap());
        end(registered(dir));
        let clean = begin(dir).unwrap();
        assert_eq!((clean.lost(), clean.succeeds), (Loss::Nothing, true));
        clean.fail(dir);
        let refused = begin(dir).unwrap_err();
        assert!(refused.to_string().contains("session.properties"), "{refused}");
    }

    #[test]
    fn what_the_power_took_is_remembered_until_the_controller_knows() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        assert_eq!(begin(dir).unwrap().lost(), Loss::Everything);
        assert_eq!(begin(dir).unwrap().lost(), Loss::Everything, "killed before it registered");
        reboot(registered(dir));
        assert_eq!(begin(dir).unwrap().lost(), Loss::Unsynced);
        assert_eq!(begin(dir).unwrap().lost(), Loss::Unsynced, "killed before it registered");
        end(begin(dir).unwrap());
        assert_eq!(registered(dir).lost(), Loss::Nothing);
        assert_eq!(begin(dir).unwrap().lost(), Loss::Nothing);
    }

    #[test]
    fn a_copy_is_known_by_its_time() {
        let place = tempfile::tempdir().unwrap();
        let (dir, copy) = (place.path().join("one"), place.path().join("copy"));
        let run = registered(&dir).run;
        let file = dir.join(SESSION_FILE);
        fs::create_dir(&copy).unwrap();
        fs::copy(&file, copy.join(SESSION_FILE)).unwrap();
        if created(&file).is_none() {
            eprintln!("this file system does not say when a file was created");
            return;
        }
        let hot = begin(&copy).unwrap();
        assert_eq!((hot.previous.as_deref(), hot.succeeds), (Some(&[run.copied()][..]), false));
        // After a clean stop, a copy is as good as the original.
        end(registered(&dir));
        fs::copy(&file, copy.join(SESSION_FILE)).unwrap();
        let cold = begin(&copy).unwrap();
        assert_eq!((cold.previous.unwrap().len(), cold.succeeds), (1, true));
        assert_ne!(cold.run, run);
        // Also when it is copied back over the file, whose time of creation stays.
        let session = registered(&dir);
        let hot = fs::read(&file).unwrap();
        drop(session);
        registered(&dir);
        fs::write(&file, hot).unwrap();
        assert!(!begin(&dir).unwrap().succeeds);
    }

    #[test]
    fn a_move_is_remembered_until_the_controller_knows() {
        let root = tempfile::tempdir().unwrap();
        let (dir, moved) = (root.path().join("one"), root.path().join("other"));
        end(registered(&dir));
        assert!(!begin(&dir).unwrap().has_moved());
        fs::rename(&dir, &moved).unwrap();
        assert!(begin(&moved).unwrap().has_moved());
        assert!(begin(&moved).unwrap().has_moved(), "killed before it registered");
        end(registered(&moved));
        assert!(!begin(&moved).unwrap().has_moved());
    }

    #[test]
    fn what_an_older_release_wrote_is_read() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        let mut session = begin(dir).unwrap();
        (session.noted.past, session.noted.end) = (None, CLEAN.into());
        write(dir, session.noted.clone()).unwrap();
        let now = begin(dir).unwrap();
        assert_eq!((now.previous, now.noted.directory), (None, session.noted.directory));
        assert_eq!(now.noted.past.unwrap().lost, Loss::Nothing);
    }

    #[test]
    fn damage_is_seen() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        begin(dir).unwrap();
        let good = fs::read(dir.join(SESSION_FILE)).unwrap();
        for at in 0..good.len() - 1 {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(dir.join(SESSION_FILE), &bad).unwrap();
            let outcome = begin(dir);
            assert!(matches!(outcome, Err(Failed::IdentityDamaged { .. })), "bit at {at}");
        }
    }
}
