//! A broker with two log directories: partitions are spread over them, and one can be away.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use client::Client;
use engine::time::Timestamp;
use nix::sys::signal::Signal;
use wire::ErrorCode;
use wire::alter_replica_log_dirs::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, RequestDir, RequestTopic,
};
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};

use super::{Broker, create, fetch_all, offer, produce, set};

/// By directory: its error code and its topics.
fn describe(client: &mut Client) -> BTreeMap<String, (ErrorCode, Vec<String>)> {
    let answer = client.call_in(&DescribeLogDirsRequest { topics: None }, 4).expect("an answer");
    let response: &DescribeLogDirsResponse<'_> = &answer;
    let each = response.results.iter().map(|dir| {
        let topics = dir.topics.iter().map(|topic| topic.name.to_string());
        let name = Path::new(&*dir.log_dir).file_name().expect("a name").to_string_lossy();
        (name.into_owned(), (dir.error_code, topics.collect()))
    });
    each.collect()
}

/// Asks for a partition to go to a directory.
fn send_to(client: &mut Client, path: &Path, name: &str) -> ErrorCode {
    let partitions = [0];
    let topics = [RequestTopic { name, partitions: (&partitions).into() }];
    let path = path.to_str().expect("its name is text");
    let dirs = [RequestDir { path, topics: (&topics).into() }];
    let request = AlterReplicaLogDirsRequest { dirs: (&dirs).into() };
    let answer = client.call(&request).expect("an answer");
    let response: &AlterReplicaLogDirsResponse<'_> = &answer;
    let topic = response.results.first().expect("one topic");
    topic.partitions.first().expect("one partition").error_code
}

#[test]
fn a_partition_goes_to_another_log_directory_while_it_is_written_to() {
    let place = tempfile::tempdir().expect("a directory");
    let dirs = ["first", "second"].map(|name| place.path().join(name));
    let both = format!("{},{}", dirs[0].display(), dirs[1].display());
    let mut broker = Broker::start(Path::new(&both));
    let mut client = broker.client();
    create(&mut client, "t");
    for n in 0..50 {
        assert_eq!(produce(&mut client, "t", &format!("before {n:03}."), -1), n);
    }
    let is_in = |client: &mut Client, at: usize| {
        let dir = dirs[at].file_name().expect("a name").to_str().expect("text");
        describe(client)[dir].1.contains(&"t".to_owned())
    };
    assert_eq!(send_to(&mut client, place.path(), "t"), ErrorCode::LogDirNotFound);
    assert_eq!(send_to(&mut client, &dirs[0], "none"), ErrorCode::UnknownTopicOrPartition);
    let mut written = 50;
    for round in 0..4 {
        let from = usize::from(is_in(&mut client, 1));
        let to = 1 - from;
        assert_eq!(send_to(&mut client, &dirs[to], "t"), ErrorCode::None);
        while is_in(&mut client, from) {
            // A record that is refused now is sent again: the leader begins a new leader epoch.
            let value = format!("during {written:03}.");
            match offer(&mut client, "t", (Timestamp(1), value.as_bytes()), -1) {
                Ok(offset) => {
                    assert_eq!(offset, written, "round {round}");
                    written += 1;
                }
                Err(error) => assert!(error.is_retriable(), "{error:?}"),
            }
        }
        assert!(is_in(&mut client, to));
        if round == 2 {
            broker.signal(Signal::SIGKILL);
            broker = Broker::start(Path::new(&both));
            client = broker.client();
            assert!(is_in(&mut client, to) && !is_in(&mut client, from));
        }
    }
    let all = fetch_all(&mut client, "t");
    for n in 0..written {
        let value = if n < 50 { format!("before {n:03}.") } else { format!("during {n:03}.") };
        assert!(all.windows(value.len()).any(|bytes| bytes == value.as_bytes()), "{value}");
    }
}

#[test]
fn a_log_directory_that_is_away_takes_only_its_partitions_along() {
    let place = tempfile::tempdir().expect("a directory");
    let (first, second) = (place.path().join("first"), place.path().join("second"));
    let both = format!("{},{}", first.display(), second.display());
    let start = || Broker::start(Path::new(&both));
    let names = ["a", "b", "c", "d"];

    let mut broker = start();
    let mut client = broker.client();
    for name in names {
        create(&mut client, name);
        assert_eq!(produce(&mut client, name, name, -1), 0);
    }
    let spread = describe(&mut client);
    assert_eq!(spread["first"].1.len() + spread["second"].1.len(), 4);
    assert_eq!(spread["second"].1.len(), 2, "{spread:?}");

    broker.signal(Signal::SIGKILL);
    let away = place.path().join("away");
    fs::rename(&second, &away).expect("it is moved");
    // As where nothing is mounted.
    fs::write(&second, "").expect("a file");
    let mut broker = start();
    let mut client = broker.client();
    let seen = describe(&mut client);
    assert_eq!(seen["first"], spread["first"]);
    assert_eq!(seen["second"], (ErrorCode::KafkaStorageError, Vec::new()));
    for name in &spread["first"].1 {
        assert_eq!(produce(&mut client, name, "more", -1), 1);
    }
    for name in &spread["second"].1 {
        let refused = offer(&mut client, name, (Timestamp(1), b"more"), -1);
        assert_eq!(refused, Err(ErrorCode::KafkaStorageError));
    }

    broker.signal(Signal::SIGTERM);
    fs::remove_file(&second).expect("it is there");
    fs::rename(&away, &second).expect("it is moved back");
    let broker = start();
    let mut client = broker.client();
    assert_eq!(describe(&mut client), spread);
    for name in names {
        let all = fetch_all(&mut client, name);
        assert!(all.windows(name.len()).any(|bytes| bytes == name.as_bytes()), "{name}");
    }
}

#[test]
fn the_first_log_directory_can_move_to_the_end_and_be_replaced() {
    let place = tempfile::tempdir().expect("a directory");
    let path = |name: &str| place.path().join(name).display().to_string();
    let start = |names: [&str; 2]| {
        let variables = [("RINGBOLT_METADATA_LOG_DIR", &*path("quorum"))];
        Broker::start_with(Path::new(&names.map(path).join(",")), &variables)
    };
    let mut broker = start(["first", "second"]);
    let client = &mut broker.client();
    for name in ["a", "b"] {
        create(client, name);
        assert_eq!(produce(client, name, "kept", -1), 0);
    }
    let spread = describe(client);
    broker.signal(Signal::SIGKILL);

    let mut broker = start(["second", "first"]);
    for name in ["a", "b"] {
        assert_eq!(produce(&mut broker.client(), name, "more", -1), 1);
    }
    assert_eq!(describe(&mut broker.client()), spread);
    broker.signal(Signal::SIGTERM);

    fs::remove_dir_all(path("first")).expect("it is there");
    let broker = start(["first", "second"]);
    let client = &mut broker.client();
    assert_eq!(produce(client, &spread["second"].1[0], "last", -1), 2);
    let refused = offer(client, &spread["first"].1[0], (Timestamp(1), b"last"), -1);
    assert_eq!(refused, Err(ErrorCode::KafkaStorageError), "it does not begin anew");
}

#[test]
fn no_other_user_can_read_records_or_metadata_whatever_the_umask() {
    use std::os::unix::fs::PermissionsExt;
    let place = tempfile::tempdir().expect("a directory");
    let data = place.path().join("data");
    let mut command = std::process::Command::new("sh");
    command.args(["-c", "umask 0; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_ringbolt")]);
    let mut broker = Broker::start_by(&mut command, &data);
    create(&mut broker.client(), "t");
    produce(&mut broker.client(), "t", "private", -1);
    broker.signal(Signal::SIGKILL);
    let (mut dirs, mut segments) = (vec![data.clone()], 0);
    while let Some(dir) = dirs.pop() {
        let mode = |path: &Path| path.metadata().expect("it is there").permissions().mode() & 0o777;
        assert_eq!(mode(&dir), 0o700, "{dir:?}");
        for path in fs::read_dir(&dir).expect("a directory").flatten().map(|it| it.path()) {
            if path.is_dir() {
                dirs.push(path);
            } else if dir != data {
                assert_eq!(mode(&path), 0o600, "{path:?}");
                segments += usize::from(path.extension().is_some_and(|it| it == "log"));
            }
        }
    }
    assert!(segments > 0);
}

#[test]
fn a_move_keeps_to_its_throttle() {
    const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
    let place = tempfile::tempdir().expect("a directory");
    let dirs = ["first", "second"].map(|name| place.path().join(name));
    let broker = Broker::start(Path::new(&format!("{},{}", dirs[0].display(), dirs[1].display())));
    let client = &mut broker.client();
    create(client, "t");
    produce(client, "t", &"x".repeat(100_000), -1);
    let has_left = |client: &mut Client| describe(client)["first"].1.is_empty();
    set(client, (4, "1"), RATE, "100");
    assert_eq!(send_to(client, &dirs[1], "t"), ErrorCode::None);
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert!(!has_left(client));
    set(client, (4, "1"), RATE, "1000000");
    super::grow::until("it has moved", || has_left(client).then_some(()));
}

#[test]
fn a_move_that_is_cancelled_too_late_loses_nothing_and_the_last_request_counts() {
    let place = tempfile::tempdir().expect("a directory");
    let names = ["first", "second"];
    let dirs = names.map(|name| place.path().join(name));
    let broker = Broker::start(Path::new(&format!("{},{}", dirs[0].display(), dirs[1].display())));
    let client = &mut broker.client();
    create(client, "t");
    produce(client, "t", "kept", -1);
    for round in 0..40 {
        // The pauses vary, so that some requests meet the last step of a move.
        for to in (round..round + 3 + round / 20).map(|it| it % 2).rev() {
            assert_eq!(send_to(client, &dirs[to], "t"), ErrorCode::None);
            std::thread::sleep(std::time::Duration::from_micros(round as u64 % 20 * 200));
        }
        let has_left = |client: &mut Client| describe(client)[names[1 - round % 2]].1.is_empty();
        super::grow::until("it has moved", || has_left(client).then_some(()));
        let taken = || offer(client, "t", (Timestamp(1), b"more"), -1).ok();
        assert!(super::grow::until("it is open", taken) > round as i64, "round {round}");
    }
}
