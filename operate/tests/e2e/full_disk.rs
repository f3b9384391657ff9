//! A full disk: a broker starts on it, keeps its groups working, and frees it when it is told to.

use wire::delete_records;
use wire::delete_records::DeleteRecordsRequest;

use super::grow::until;
use super::hostile_answers::{commit, find_groups};
use super::*;

/// A broker on a file system of 96 MiB, in a mount namespace of its own, after `script` has run there. `$4`
/// is the data directory.
fn on_small_disk(place: &Path, script: &str) -> Broker {
    let mount = format!("mount -t tmpfs -o size=96m none '{}' || exit", place.display());
    let script = format!("{mount}\n{script}\nexec \"$0\" \"$@\"");
    let mut command = Command::new("unshare");
    command
        .args(["-rm", "sh", "-c", &script, env!("CARGO_BIN_EXE_ringbolt")])
        .env("RINGBOLT_SHARDS", "1");
    Broker::start_by(&mut command, &place.join("data"))
}

#[test]
#[ignore = "needs the right to mount; `scripts/test rust/full-disk` runs it"]
fn a_broker_starts_on_a_full_disk() {
    let script = r#"
        "$0" "$@" >"$4.out" &
        until grep -q ' on ' "$4.out"; do sleep 0.1; done
        kill -9 $!; wait $!
        cat /dev/zero >"$4.filler""#;
    let place = tempfile::tempdir().expect("a directory");
    let broker = on_small_disk(place.path(), script);
    let client = &mut broker.client();
    let data = format!("/proc/{}/root{}/data", broker.child.id(), place.path().display());
    std::fs::remove_file(format!("{data}.filler")).expect("it is there");
    until("a journal", || std::fs::metadata(format!("{data}/journal/0")).ok());
    create(client, "t");
    until("a record", || offer(client, "t", (Timestamp(1), b"fits"), -1).ok());
}

#[test]
#[ignore = "needs the right to mount; `scripts/test rust/full-disk` runs it"]
fn a_disk_that_topics_have_filled_can_be_repaired() {
    let place = tempfile::tempdir().expect("a directory");
    let broker = on_small_disk(place.path(), "");
    let client = &mut broker.client();
    let write = |client: &mut Client, len| offer(client, "t", (Timestamp(1), &vec![0; len]), -1);
    let fits = |client: &mut Client, len| {
        write(client, len).map_err(|error| assert_eq!(error, ErrorCode::KafkaStorageError)).is_ok()
    };
    // One refusal is not final: a write in flight counts as both reserved and used.
    let fill = |client: &mut Client| {
        while [900_000, 30_000, 1_000].into_iter().any(|len| fits(client, len)) {}
    };
    create(client, "t");
    set(client, (2, "t"), "retention.ms", "-1");
    fill(client);
    find_groups(client);
    commit(client, "g", "t", 1, "in the reserve");

    let partitions =
        vec![delete_records::RequestPartition { partition_index: 0, offset: -1 }].into();
    let topics = vec![delete_records::RequestTopic { name: "t", partitions }].into();
    client.call(&DeleteRecordsRequest { topics, timeout_ms: 30_000 }).expect("an answer");
    until("DeleteRecords makes room", || write(client, 900_000).ok());

    fill(client);
    set(client, (2, "t"), "retention.ms", "1000");
    until("retention makes room", || write(client, 900_000).ok());
}

#[test]
#[ignore = "needs the right to mount; `scripts/test rust/full-disk` runs it"]
fn topics_leave_the_last_inodes_to_groups() {
    let place = tempfile::tempdir().expect("a directory");
    // Groups may use 100 inodes of this reserve, and each of their partitions takes two.
    let few = "export RINGBOLT_OFFSETS_TOPIC_NUM_PARTITIONS=10";
    let script = format!("{few}; mount -o remount,nr_inodes=6400 '{}'", place.path().display());
    let broker = on_small_disk(place.path(), &script);
    let client = &mut broker.client();
    create(client, "t");
    produce(client, "t", "fits", -1);
    let inside = format!("/proc/{}/root{}", broker.child.id(), place.path().display());
    let filler = |n: usize| format!("{inside}/{n}");
    let count = (0..10_000).take_while(|n| std::fs::File::create(filler(*n)).is_ok()).count();
    assert!((6_000..6_400).contains(&count), "{count}");
    (0..190).for_each(|n| std::fs::remove_file(filler(n)).expect("it is there"));
    // A new segment makes the broker look at the volume.
    until("a refusal", || offer(client, "t", (Timestamp(10 * 86_400_000), &[0; 1_000]), -1).err());
    find_groups(client);
    commit(client, "g", "t", 1, "in the reserve");
}
