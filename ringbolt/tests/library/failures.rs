//! Each failure names its file and its cause, and loses nothing more.

use std::fs;
use std::io::Write;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use ringbolt::{Engine, ErrorKind, Options, Record, Settings};
use tempfile::TempDir;

use crate::{all, open, reopen, segments, texts, until};

#[test]
fn a_second_engine_is_refused_and_the_first_goes_on() {
    let (_engine, log, dir) = open();
    let error = Engine::open(&dir).wait().unwrap_err();
    let expected =
        format!("{}: process {} has this directory open", dir.path().display(), std::process::id());
    assert_eq!((error.kind(), error.to_string()), (ErrorKind::Locked, expected));
    assert_eq!(std::io::Error::from(error).kind(), std::io::ErrorKind::ResourceBusy);
    log.append(Record::new("x")).wait().unwrap();
}

#[test]
fn bad_input_is_refused_and_foreign_files_stay() {
    let (engine, log, dir) = open();
    fs::create_dir(dir.path().join("photos")).unwrap();
    for path in ["photos/cat.png", "notes.txt"] {
        fs::write(dir.path().join(path), "mine").unwrap();
    }
    for name in
        ["", "journal", "a/b", "..", ".lock", "a\0", "a\n", &"x".repeat(256), "photos", "notes.txt"]
    {
        assert_eq!(engine.log(name).wait().unwrap_err().kind(), ErrorKind::Invalid, "{name}");
        assert_eq!(
            engine.delete_log(name).wait().unwrap_err().kind(),
            ErrorKind::Invalid,
            "{name}"
        );
    }
    assert!(
        dir.path().join("photos/cat.png").exists() && engine.log_names().wait().unwrap() == ["t"]
    );
    engine.log(&"é".repeat(127)).wait().unwrap().append(Record::new("x")).wait().unwrap();
    let refused = [
        Record::new(vec![0; 128 << 20]),
        Record::new("").timestamp(UNIX_EPOCH - Duration::from_secs(1)),
    ];
    for record in refused {
        let error = log.append_all([Record::new("x"), record]).wait().unwrap_err();
        assert_eq!((error.kind(), error.path()), (ErrorKind::Invalid, &*dir.path().join("t")));
    }
    assert_eq!(log.restart_at(u64::MAX).wait().unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(log.offsets().wait().unwrap(), 0..0);
    let usual = Options::default();
    for options in [
        Options { shards: 0, ..usual },
        Options { cache_bytes: 1, ..usual },
        Options { open_files: Some(9), ..usual },
        Options { busy_poll: std::time::Duration::MAX, ..usual },
    ] {
        assert_eq!(
            Engine::open_with(dir.path().join("new"), options).wait().unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
    fs::write(dir.path().join("photos/meta.properties"), "").unwrap();
    assert!(
        Engine::open(dir.path().join("photos")).wait().unwrap_err().to_string().contains("broker")
    );
    assert_eq!(
        Engine::open(dir.path().join("notes.txt")).wait().unwrap_err().kind(),
        ErrorKind::Io
    );
}

#[test]
fn a_flipped_bit_hides_only_its_append() {
    let (engine, log, dir) = open();
    for value in ["first", "second", "third"] {
        log.append(Record::new(value)).wait().unwrap();
    }
    engine.close().wait().unwrap();
    let segment = segments(&dir.path().join("t")).remove(0);
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(6).position(|it| it == b"second").unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let (_engine, log) = reopen(&engine, &dir);
    let [Ok(first), Err(error)] = &Vec::from_iter(log.scan(0).blocking())[..] else {
        panic!("no damage")
    };
    assert_eq!(
        (first.value(), error.kind(), error.path()),
        (&b"first"[..], ErrorKind::Damaged, &*segment)
    );
    log.append(Record::new("fourth")).wait().unwrap();
    assert_eq!(texts(&log.read(2, 9).wait().unwrap()), ["third", "fourth"]);
}

#[test]
fn a_log_with_a_missing_segment_or_changed_settings_opens_once_they_are_put_back() {
    let (engine, log, dir) = open();
    log.configure(Settings { retention_bytes: Some(8 << 20), ..Settings::default() })
        .wait()
        .unwrap();
    for _ in 0..3 {
        log.append(Record::new(vec![b'x'; 900_000])).wait().unwrap();
    }
    engine.close().wait().unwrap();
    let (engine, log_dir) = (|| Engine::open(&dir).wait().unwrap(), dir.path().join("t"));
    let aside = dir.path().join("aside");
    for segment in segments(&log_dir) {
        fs::rename(&segment, &aside).unwrap();
        let error = engine().log("t").wait().unwrap_err();
        assert_eq!((error.kind(), error.path()), (ErrorKind::Damaged, &*log_dir), "{error}");
        fs::rename(&aside, &segment).unwrap();
    }
    let path = log_dir.join("log.settings");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("8388608", "1")).unwrap();
    let engine = engine();
    let error = engine.log("t").wait().unwrap_err();
    assert_eq!((error.kind(), error.path()), (ErrorKind::Damaged, &*path));
    fs::remove_file(path).unwrap();
    assert_eq!(all(&engine.log("t").wait().unwrap()).len(), 3);
}

/// Runs a test of this file again in a process of its own, with a small file system in `VOLUME`. Returns that directory there.
fn on_small_volume(test: &str) -> Option<std::path::PathBuf> {
    if let Some(volume) = std::env::var_os("VOLUME") {
        return Some(volume.into());
    }
    let volume = tempfile::tempdir().unwrap();
    let script = r#"mount -t tmpfs -o size=64m none "$VOLUME" && exec "$0" --ignored --exact "$1""#;
    let mut again = Command::new("unshare");
    again
        .args(["--map-root-user", "--mount", "sh", "-c", script])
        .arg(std::env::current_exe().unwrap());
    let output =
        again.arg(format!("failures::{test}")).env("VOLUME", volume.path()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    None
}

#[test]
#[ignore = "needs the right to mount"]
fn full_disk_refuses_appends_until_records_are_deleted() {
    let Some(dir) = on_small_volume("full_disk_refuses_appends_until_records_are_deleted") else {
        return;
    };
    let engine = Engine::open(&dir).wait().unwrap();
    let log = engine.log("t").wait().unwrap();
    let append = |log: &ringbolt::Log| log.append_all([[7; 25_000]; 2].map(Record::new)).wait();
    let error = std::iter::repeat_with(|| append(&log)).find_map(Result::err).unwrap();
    assert_eq!((error.kind(), error.path()), (ErrorKind::Full, &*dir.join("t")));
    let end = log.offsets().wait().unwrap().end;
    assert!(end > 1_000 && all(&log).len() as u64 == end, "{end}");
    log.truncate(end - 1).wait().unwrap();
    engine.close().wait().unwrap();
    let log = Engine::open(&dir).wait().unwrap().log("t").wait().unwrap();
    assert_eq!(all(&log).len() as u64, end - 1);
    log.delete_before(end - 1).wait().unwrap();
    until("room", || append(&log).is_ok());
}

#[test]
#[ignore = "needs the right to mount"]
fn full_disk_of_another_program_blocks_no_call_and_loses_no_synced_record() {
    let Some(dir) =
        on_small_volume("full_disk_of_another_program_blocks_no_call_and_loses_no_synced_record")
    else {
        return;
    };
    let engine = Engine::open(dir.join("data")).wait().unwrap();
    let log = engine.log("t").wait().unwrap();
    for _ in 0..10 {
        log.append(Record::new([7; 5_000])).wait().unwrap();
    }
    let mut filler = fs::File::create(dir.join("filler")).unwrap();
    while filler.write_all(&[1; 1 << 20]).is_ok() {}
    let error = log.append(Record::new(vec![8; 1 << 20])).wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Full | ErrorKind::Unconfirmed), "{error}");
    let error = engine.close().wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Full | ErrorKind::Unconfirmed), "{error}");
    filler.set_len(0).unwrap();
    let records = all(&Engine::open(dir.join("data")).wait().unwrap().log("t").wait().unwrap());
    assert!(records.len() >= 10 && records[..10].iter().all(|it| it.value() == [7; 5_000]));
}

#[test]
#[ignore = "needs the right to mount"]
fn full_disk_has_room_again_when_a_part_of_a_log_goes() {
    let Some(dir) = on_small_volume("full_disk_has_room_again_when_a_part_of_a_log_goes") else {
        return;
    };
    let engine = Engine::open(&dir).wait().unwrap();
    let log = engine.log("t").wait().unwrap();
    let append = |key: u8| log.append(Record::new(vec![7; 100_000]).key([key % 150])).wait();
    let fill = || {
        assert_eq!(
            (0..=149).cycle().find_map(|key| append(key).err()).unwrap().kind(),
            ErrorKind::Full
        )
    };
    fill();
    log.delete_before(log.offsets().wait().unwrap().end - 1).wait().unwrap();
    until("room after a deletion", || append(0).is_ok());
    fill();
    log.configure(Settings { compact: true, ..Settings::default() }).wait().unwrap();
    until("room after a compaction", || all(&log).len() < 200 && append(0).is_ok());
}

#[test]
fn a_users_files_among_the_journals_stay_and_a_log_may_have_the_name_of_a_brokers_file() {
    let (engine, _log, dir) = open();
    let files = ["diary.txt", "2024.txt", "empty", "0.synced.old"]
        .map(|it| dir.path().join("journal").join(it));
    files.iter().for_each(|path| fs::write(path, "").unwrap());
    engine.log("meta.properties").wait().unwrap();
    let (engine, _log) = reopen(&engine, &dir);
    assert_eq!(engine.log_names().wait().unwrap(), ["meta.properties", "t"]);
    assert!(files.iter().all(|path| path.exists()));
}

/// A directory as a crash has left it: its log has "old" in its segment, and three times "new" in the journal alone.
fn crashed() -> TempDir {
    let (engine, log, dir) = open();
    log.append(Record::new("old")).wait().unwrap();
    engine.close().wait().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let copy = |name| {
        let status =
            Command::new("cp").arg("-r").arg(dir.path().join(name)).arg(crashed.path()).status();
        assert!(status.unwrap().success());
    };
    copy("t");
    let (_engine, log) = reopen(&engine, &dir);
    for _ in 0..3 {
        log.append(Record::new("new")).wait().unwrap();
    }
    copy("journal");
    copy(".running");
    crashed
}

#[test]
fn the_journal_keeps_its_records_while_their_segment_is_missing() {
    let dir = crashed();
    let (segment, aside) = (segments(&dir.path().join("t")).remove(0), dir.path().join("aside"));
    fs::rename(&segment, &aside).unwrap();
    for _ in 0..2 {
        let error = Engine::open(&dir).wait().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Damaged);
        assert!(
            error.to_string().contains(&format!("{} is missing", segment.display())),
            "{error}"
        );
    }
    fs::rename(&aside, &segment).unwrap();
    let log = Engine::open(&dir).wait().unwrap().log("t").wait().unwrap();
    assert_eq!(texts(&all(&log)), ["old", "new", "new", "new"]);
}

#[test]
fn a_missing_journal_is_refused_until_it_is_put_back_or_its_loss_is_accepted() {
    for gone in [&["journal"][..], &["journal/0"], &["journal/0.synced.1", "journal/0.synced.2"]] {
        let dir = crashed();
        let paths = gone.iter().map(|name| dir.path().join(name)).filter(|it| it.exists());
        let moves = Vec::from_iter(
            paths.enumerate().map(|(at, path)| (path, dir.path().join(format!(".aside{at}")))),
        );
        moves.iter().for_each(|(path, aside)| fs::rename(path, aside).unwrap());
        for _ in 0..2 {
            let error = Engine::open(&dir).wait().unwrap_err();
            assert_eq!(
                (error.kind(), error.path()),
                (ErrorKind::Damaged, &*dir.path().join("journal"))
            );
        }
        moves.iter().for_each(|(path, aside)| fs::rename(aside, path).unwrap());
        let log = Engine::open(&dir).wait().unwrap().log("t").wait().unwrap();
        assert_eq!(texts(&all(&log)), ["old", "new", "new", "new"]);
        drop(log);
        fs::remove_dir_all(dir.path().join("journal")).unwrap();
        Engine::open(&dir).wait().expect("a closed directory needs no journal");
    }
    let dir = crashed();
    fs::remove_dir_all(dir.path().join("journal")).unwrap();
    fs::remove_file(dir.path().join(".running")).unwrap();
    assert_eq!(texts(&all(&Engine::open(&dir).wait().unwrap().log("t").wait().unwrap())), ["old"]);
}

#[test]
fn an_opening_waits_for_the_end_of_a_cancelled_one() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..10 {
        drop(futures_lite::future::block_on(futures_lite::future::poll_once(Engine::open(&dir))));
        Engine::open(&dir).wait().unwrap().close().wait().unwrap();
    }
}

#[test]
fn a_damaged_journal_is_refused_until_its_loss_is_accepted() {
    let dir = crashed();
    let parts = fs::read_dir(dir.path().join("journal")).unwrap().map(|it| it.unwrap().path());
    let has_record = |bytes: &[u8]| bytes.windows(3).take(4_096).position(|it| it == b"new");
    for part in parts {
        let mut bytes = fs::read(&part).unwrap();
        has_record(&bytes).inspect(|at| bytes[*at] ^= 1);
        fs::write(&part, bytes).unwrap();
    }
    for _ in 0..2 {
        let error = Engine::open(&dir).wait().unwrap_err();
        assert_eq!(
            (error.kind(), error.path()),
            (ErrorKind::Damaged, &*dir.path().join("journal"))
        );
    }
    fs::remove_file(dir.path().join("journal/0.lost")).unwrap();
    let engine = Engine::open(&dir).wait().unwrap();
    assert_eq!(engine.log("t").wait().unwrap_err().kind(), ErrorKind::Damaged, "it has a gap");
    engine.log("other").wait().unwrap().append(Record::new("x")).wait().unwrap();
}
