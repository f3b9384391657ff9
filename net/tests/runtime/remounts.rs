//! A log directory whose file system is mounted again while the machine stays up.

use std::path::{Path, PathBuf};
use std::process::Command;

use coordinator::controller::Loss;
use net::process::checks::{DataLock, Session};

/// One run of a broker. Returns the loss that it reports.
fn run(dir: &Path, more_dirs: &[PathBuf], stops_cleanly: bool) -> Loss {
    let lock = DataLock::take(dir).unwrap();
    let mut session = Session::begin(&lock, dir, more_dirs, false, || [1, 2]).unwrap();
    let lost = session.lost();
    session.registered(&lock).unwrap();
    if stops_cleanly {
        session.end(&lock).unwrap();
    }
    lost
}

#[test]
fn another_file_system_counts_as_a_power_cut_unless_the_stop_was_clean() {
    let place = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir_in("/dev/shm").unwrap();
    let more = [place.path().join("more")];
    run(place.path(), &more, false);
    assert_eq!(run(place.path(), &more, false), Loss::Nothing);
    std::os::unix::fs::symlink(elsewhere.path(), &more[0]).unwrap();
    assert_eq!(run(place.path(), &more, true), Loss::Unsynced);
    std::fs::remove_file(&more[0]).unwrap();
    assert_eq!(run(place.path(), &more, false), Loss::Nothing);
}

#[test]
#[ignore = "needs root and a loop device"]
fn so_does_the_same_file_system_on_the_same_device() {
    let place = tempfile::tempdir().unwrap();
    let sh = |script: &str| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(place.path()).status();
        assert!(status.unwrap().success(), "{script}");
    };
    sh("mkdir data; mkfs.ext4 -q image 32M; losetup -f --show image >loop; mount $(cat loop) data");
    let data = place.path().join("data");
    run(&data, &[], false);
    let killed = run(&data, &[], false);
    sh("umount data; mount $(cat loop) data");
    let remounted = run(&data, &[], false);
    sh("umount data; losetup -d $(cat loop)");
    assert_eq!([killed, remounted], [Loss::Nothing, Loss::Unsynced]);
}
