//! Starts of nodes on directories that are reordered, lost, replaced, copied and failed.

use std::cell::Cell;
use std::os::unix::fs::PermissionsExt;

use config::{Inputs, resolve};
use coordinator::controller::Loss;
use engine::ids::BrokerId;
use tempfile::TempDir;

use super::*;
use crate::process::checks::sealed;

const ALONE: &str = "";
const BROKER: &str = "process.roles=broker\ncluster.id=c\ncontroller.quorum.voters=9@h:9\n";
const VOTER: &str = "cluster.id=c\ncontroller.quorum.voters=1@h:9,2@i:9,3@j:9\n\
                     listeners=PLAINTEXT://h:1,C://h:9\ncontroller.listener.names=C\n";

/// A machine with a node's settings. Its directories have names of one word.
struct Machine {
    root: TempDir,
    settings: String,
}

/// The findings of a start.
#[derive(Debug, PartialEq)]
struct Seen {
    lacks: bool,
    offline: Vec<usize>,
    is_old: bool,
}

const WHOLE: Seen = Seen { lacks: false, offline: Vec::new(), is_old: false };

fn seen(dirs: &Directories) -> Seen {
    let all = dirs.for_shards();
    let offline = (0..all.all.len()).filter(|at| all.all[*at].has_failed()).collect();
    Seen { lacks: all.lacks, offline, is_old: dirs.list.is_old() }
}

impl Machine {
    fn new(settings: &str) -> Machine {
        let root = tempfile::tempdir().unwrap();
        let settings = settings.replace('~', &root.path().display().to_string());
        Machine { root, settings }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// A start that ends before its registration.
    fn begin(&self, names: &str) -> Result<Directories, Failed> {
        thread_local!(static WORDS: Cell<u64> = const { Cell::new(0) });
        let paths = Vec::from_iter(names.split(' ').map(|it| self.path(it).display().to_string()));
        let text = format!("{}\nlog.dirs={}", self.settings, paths.join(","));
        let inputs = Inputs { file: Some(("f".into(), text)), ..Inputs::default() };
        let config = resolve(inputs).unwrap().config;
        let dirs = Directories::open(&config, || [7, WORDS.replace(WORDS.get() + 1)])?;
        dirs.metadata_home.iter().for_each(|it| fs::create_dir_all(directory(it)).unwrap());
        Ok(dirs)
    }

    /// A start that gets ready, with its findings.
    fn start(&self, names: &str) -> (Directories, Seen) {
        let mut dirs = self.begin(names).unwrap();
        let seen = seen(&dirs);
        dirs.registered().unwrap();
        dirs.ready().unwrap();
        (dirs, seen)
    }

    /// A run that is killed.
    fn run(&self, names: &str) -> Seen {
        self.start(names).1
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    fn replace_disk(&self, name: &str) {
        fs::remove_dir_all(self.path(name)).unwrap();
        fs::create_dir(self.path(name)).unwrap();
    }

    fn add_topic(&self, name: &str) -> PathBuf {
        let dir = self.path(name).join(TopicId::random(1, 2).to_string());
        fs::create_dir(&dir).unwrap();
        dir
    }

    /// Leaves the directories as 0.3.0 does: the list and the session in the first, and a note in the other.
    fn downgrade(&self, first: &str, other: &str) {
        const LIST: &str = "log-dirs.properties";
        let list = fs::read_to_string(self.path(first).join(LIST)).unwrap();
        let lines = list.lines().filter(|line| line.starts_with("dir="));
        let body = String::from_iter(lines.map(|line| format!("{line}\n")));
        sealed::replace(&self.path(first), LIST, |_| body).unwrap();
        for (dir, file) in
            [(first, "log-dir.properties"), (other, LIST), (other, "session.properties")]
        {
            fs::remove_file(self.path(dir).join(file)).unwrap();
        }
    }
}

#[test]
fn one_directory_keeps_no_list_until_a_second_one_comes() {
    let machine = Machine::new(ALONE);
    assert_eq!(machine.run("a"), WHOLE);
    assert!(!machine.path("a/log-dirs.properties").exists());
    let (dirs, seen) = machine.start("new a");
    assert_eq!((seen, dirs.for_shards().metadata_at), (WHOLE, Some(1)));
}

#[test]
fn the_order_of_the_directories_changes_nothing() {
    for settings in [ALONE, BROKER, VOTER] {
        let machine = Machine::new(settings);
        let facts = |dirs: &Directories| {
            (dirs.identity.clone(), dirs.session.directory(), dirs.metadata_home.clone())
        };
        let (first, _) = machine.start("a b c");
        let (expected, mut last) = (facts(&first), first.session.run);
        drop(first);
        for names in ["c a b", "b c a", "a b c"] {
            let mut dirs = machine.begin(names).unwrap();
            assert_eq!((facts(&dirs), seen(&dirs)), (expected.clone(), WHOLE), "{names}");
            let session = &dirs.session;
            assert_eq!((session.lost(), session.has_moved()), (Loss::Nothing, false));
            assert_eq!(session.previous, Some(vec![last]));
            last = session.run;
            dirs.registered().unwrap();
        }
    }
}

#[test]
fn any_disk_can_be_replaced_and_its_partitions_are_missed() {
    for settings in [BROKER, VOTER, "metadata.log.dir=~/m"] {
        for lost in ["a", "b"] {
            let machine = Machine::new(settings);
            let (before, _) = machine.start("a b");
            let expected = (before.identity.clone(), before.session.directory());
            before.end(true).unwrap();
            machine.replace_disk(lost);
            for _ in 0..2 {
                let (dirs, seen) = machine.start("a b");
                assert_eq!(seen, Seen { lacks: true, ..WHOLE }, "{lost} of {settings}");
                assert_eq!((dirs.identity.clone(), dirs.session.directory()), expected);
            }
        }
    }
}

#[test]
fn metadata_that_outlives_all_log_directories_expects_its_partitions() {
    let machine = Machine::new("metadata.log.dir=~/m");
    let identity = machine.start("a").0.identity;
    machine.replace_disk("a");
    let (dirs, seen) = machine.start("a");
    assert_eq!((dirs.identity, seen), (identity, Seen { lacks: true, ..WHOLE }));
}

#[test]
fn the_only_voter_begins_no_new_cluster_beside_its_old_data() {
    let machine = Machine::new(ALONE);
    machine.run("a b");
    machine.rename("a", "away");
    for names in ["a b", "a b", "b", "b a"] {
        assert!(matches!(machine.begin(names), Err(Failed::MetadataAway { .. })), "{names}");
    }
    assert_eq!(machine.run("b away"), WHOLE);
    machine.add_topic("b");
    fs::remove_dir(machine.path("away/metadata")).unwrap();
    let Err(Failed::PartitionsWithoutMetadata { empty, .. }) = machine.begin("b away") else {
        panic!("it has begun anew")
    };
    fs::create_dir(empty).unwrap();
    assert_eq!(machine.start("away b").0.metadata_home, Some(machine.path("b")));
}

#[test]
fn one_of_several_voters_gives_its_metadata_up_only_with_a_replaced_disk() {
    let machine = Machine::new(VOTER);
    machine.run("a b");
    assert!(matches!(machine.begin("b"), Err(Failed::MetadataAway { .. })));
    machine.rename("a", "old");
    fs::write(machine.path("a"), "no directory").unwrap();
    assert!(matches!(machine.begin("a b"), Err(Failed::MetadataAway { .. })));
    fs::remove_file(machine.path("a")).unwrap();
    machine.run("a b");
    let (dirs, _) = machine.start("old a b");
    assert_eq!(dirs.metadata_home, Some(machine.path("a")), "the newer metadata counts");
}

#[test]
fn a_mount_point_without_its_disk_is_offline() {
    let machine = Machine::new(BROKER);
    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    std::os::unix::fs::symlink(disk.path(), machine.path("a")).unwrap();
    machine.run("a b");
    machine.rename("a", "unmounted");
    let device = |path: &Path| std::os::unix::fs::MetadataExt::dev(&path.metadata().unwrap());
    // Where temporary files have a device of their own, the empty directory counts as a new disk.
    let is_on_root = device(machine.root.path()) == device(Path::new("/"));
    let offline = Vec::from_iter(is_on_root.then_some(0));
    assert_eq!(machine.run("a b"), Seen { lacks: true, offline, ..WHOLE });
}

#[test]
fn the_directories_of_an_older_release_are_taken_in_any_order_and_without_the_first() {
    let older = |settings| {
        let machine = Machine::new(settings);
        let identity = machine.start("a b").0.identity;
        machine.downgrade("a", "b");
        (machine, identity)
    };
    let (machine, identity) = older(ALONE);
    let (dirs, seen) = machine.start("b a");
    assert_eq!(
        (dirs.identity, dirs.metadata_home, seen),
        (identity, Some(machine.path("a")), WHOLE)
    );

    let (machine, _) = older(ALONE);
    machine.replace_disk("a");
    assert!(matches!(machine.begin("a b"), Err(Failed::MetadataAway { .. })));

    let (machine, identity) = older("metadata.log.dir=~/m");
    machine.replace_disk("a");
    let (dirs, seen) = machine.start("a b");
    assert_eq!((dirs.identity, seen), (identity, Seen { lacks: true, is_old: true, ..WHOLE }));
}

#[test]
fn a_missing_directory_is_remembered_until_it_is_back() {
    let machine = Machine::new(BROKER);
    assert_eq!([machine.run("a b c"), machine.run("a b c")], [WHOLE, WHOLE]);
    machine.rename("a", "away");
    // An empty directory in its place is another one.
    for _ in 0..2 {
        assert_eq!(machine.run("a b c"), Seen { lacks: true, ..WHOLE });
    }
    machine.rename("a", "other");
    machine.rename("away", "a");
    assert_eq!(machine.run("a b c other"), WHOLE);
    let (dirs, seen) = machine.start("b c");
    assert!(seen.lacks, "they are not named any more");
    dirs.end(true).unwrap();
    assert_eq!(machine.run("a b c"), Seen { is_old: true, ..WHOLE });
}

#[test]
fn one_that_returns_is_not_trusted_while_its_successor_may_be_away() {
    let is_old = |starts: &[&str]| {
        let machine = Machine::new(BROKER);
        machine.run("a b c");
        starts.iter().any(|names| machine.run(names).is_old)
    };
    assert!(is_old(&["a c", "a b"]) && is_old(&["a c", "a", "a b c"]));
    assert!(!is_old(&["a c", "a b c"]) && !is_old(&["a", "a b", "a b c"]));
    assert!(is_old(&["a", "b", "a b"]), "each has run without the other");
}

#[test]
fn an_older_copy_of_any_directory_is_found_out() {
    for name in ["a", "b"] {
        let machine = Machine::new(BROKER);
        machine.run("a b");
        fs::create_dir(machine.path("copy")).unwrap();
        for file in fs::read_dir(machine.path(name)).unwrap().flatten() {
            fs::copy(file.path(), machine.path("copy").join(file.file_name())).unwrap();
        }
        assert_eq!(machine.run("a b"), WHOLE);
        machine.rename(name, "away");
        machine.rename("copy", name);
        assert_eq!(machine.begin("a b").unwrap().session.previous, Some(Vec::new()));
        assert!(machine.run("a b").is_old);
        assert!(!machine.run("a b").is_old, "the controller was told");
    }
}

#[test]
fn one_that_failed_is_left_out_until_it_is_replaced() {
    for (at, name) in ["a", "b"].into_iter().enumerate() {
        let machine = Machine::new(BROKER);
        machine.start("a b").0.fail(at);
        for _ in 0..2 {
            assert_eq!(machine.run("a b"), Seen { lacks: true, offline: vec![at], ..WHOLE });
        }
        machine.start("a b").0.end(true).unwrap();
        assert_eq!(machine.run("a b"), Seen { offline: vec![at], ..WHOLE });
        machine.replace_disk(name);
        assert!(
            machine.begin("a b").unwrap().for_shards().all[at].returns,
            "rebuilt copies go first"
        );
        assert_eq!(machine.run("a b"), WHOLE);
    }
}

#[test]
fn a_failure_that_ends_the_node_stops_the_next_start() {
    for (settings, names) in [(ALONE, "a"), (ALONE, "a b"), (VOTER, "a b"), (BROKER, "a b")] {
        let machine = Machine::new(settings);
        let (mut dirs, _) = machine.start(names);
        dirs.fail_node(&dirs.for_shards());
        drop(dirs);
        let error = machine.begin(names).err().expect("it is refused");
        assert!(
            matches!(error, Failed::DeviceFailed { .. } | Failed::MetadataAway { .. }),
            "{error}"
        );
    }
}

#[test]
fn an_unusable_directory_is_left_out_and_another_nodes_ends_the_start() {
    let machine = Machine::new(ALONE);
    fs::write(machine.path("file"), "").unwrap();
    let refused = machine.begin("a file");
    assert!(matches!(refused, Err(Failed::DataDir { .. })), "it may have the node's data");
    let cluster = machine.start("a").0.identity.cluster;
    assert_eq!(machine.run("file a"), Seen { offline: vec![0], ..WHOLE });
    let lock = DataLock::take(&machine.path("c")).unwrap();
    check_identity(&lock, &machine.path("c"), None, BrokerId(2), || cluster).unwrap();
    assert!(matches!(machine.begin("a c"), Err(Failed::DataLocked { .. })));
    drop(lock);
    assert!(matches!(machine.begin("new a c"), Err(Failed::OtherNode { .. })));
    assert!(!machine.path("new/meta.properties").exists());
}

#[test]
fn records_and_metadata_that_all_users_can_read_are_closed_at_the_start() {
    let machine = Machine::new("metadata.log.dir=~/m");
    machine.run("a b");
    let [journal, foreign] = ["a/journal", "a/notes"].map(|name| machine.path(name));
    let dirs = [machine.add_topic("b"), journal, machine.path("m/metadata"), foreign];
    for dir in &dirs {
        fs::create_dir_all(dir).unwrap();
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    }
    machine.run("a b");
    let modes = dirs.map(|dir| dir.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o700, 0o755]);
}
