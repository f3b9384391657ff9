//! The fast paths of requests, on both runtimes: records leave from the page cache, a connection
//! moves to the shard of its partition, and no timer guards a read.

use std::time::Instant;

use super::hostile::{MIB, connect, fetch, fill};
use super::*;

const RUNTIMES: [&str; 2] = ["epoll", "uring"];

fn start(data: &Path, runtime: &str) -> Broker {
    Broker::start_with(
        data,
        &[
            ("RINGBOLT_SHARDS", "2"),
            ("RINGBOLT_SHARDS_PLACEMENT", "fixed"),
            ("RINGBOLT_IO_RUNTIME", runtime),
        ],
    )
}

/// The number behind `name` in a file of /proc, for each shard's thread.
fn of_shards(broker: &Broker, file: &str, name: &str) -> Vec<usize> {
    let number = |thread: std::io::Result<std::fs::DirEntry>| {
        let path = thread.ok()?.path();
        let read = |file| std::fs::read_to_string(path.join(file)).ok();
        read("comm").filter(|name| name.starts_with("shard-"))?;
        read(file)?.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
    };
    let threads = std::fs::read_dir(format!("/proc/{}/task", broker.child.id()));
    threads.expect("the process is ours").filter_map(number).collect()
}

/// The answer to a Fetch of everything, read late so that the socket fills.
fn slowly_fetched(broker: &Broker) -> Vec<u8> {
    let (mut stream, mut len) = (connect(broker), [0; 4]);
    stream.write_all(&fetch("t", 1)).expect("it reads");
    stream.read_exact(&mut len).expect("it answers");
    std::thread::sleep(Duration::from_millis(200));
    let mut answer = vec![0; u32::from_be_bytes(len) as usize];
    stream.read_exact(&mut answer).expect("all of it");
    answer
}

#[test]
fn records_from_the_page_cache_are_those_that_a_checked_read_gives() {
    for runtime in RUNTIMES {
        let data = tempfile::tempdir().expect("a directory");
        let mut broker = start(data.path(), runtime);
        fill(&mut broker.client(), "t", 12);
        produce(&mut broker.client(), "t", "commits the others", -1);
        produce(&mut broker.client(), "t", "is in the journal, and not yet in its segment", -1);
        let appended = slowly_fetched(&broker);
        broker.signal(Signal::SIGTERM);
        // A new process has checked nothing: its first answer is a copy.
        let broker = start(data.path(), runtime);
        let copied = slowly_fetched(&broker);
        assert_eq!(appended.len(), copied.len(), "{runtime}");
        assert!(copied.len() > 12 * MIB && appended == copied, "{runtime}");
    }
}

#[test]
fn a_connection_moves_to_the_shard_of_its_partition() {
    const REQUESTS: usize = 1_000;
    for runtime in RUNTIMES {
        let data = tempfile::tempdir().expect("a directory");
        let broker = start(data.path(), runtime);
        // They are dealt to one shard each.
        let mut clients = [broker.client(), broker.client()];
        create(&mut clients[0], "t");
        let sleeps = || of_shards(&broker, "status", "voluntary_ctxt_switches:");
        let before = sleeps();
        for n in 0..REQUESTS {
            assert_eq!(produce(&mut clients[n % 2], "t", "v", 1), n as i64);
        }
        // The helper threads of io_uring have the shards' names.
        if runtime == "epoll" {
            let woken = sleeps().iter().zip(before).map(|(after, before)| after - before).min();
            assert!(
                woken.expect("two shards") < REQUESTS / 4,
                "the other shard woke {woken:?} times"
            );
        }
    }
}

#[test]
fn a_connection_that_says_nothing_is_closed() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_CONNECTIONS_MAX_IDLE_MS", "1500")]);
    let begun = Instant::now();
    assert_eq!(connect(&broker).read(&mut [0]).expect("it is closed in time"), 0);
    assert!(begun.elapsed() >= Duration::from_millis(1_500));
}

#[test]
fn a_consumer_with_a_backlog_does_not_wait_for_its_minimum() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut client = broker.client();
    fill(&mut client, "t", 4);
    let bytes = MIB as i32;
    let partitions =
        vec![fetch::RequestPartition { partition_max_bytes: bytes, ..Default::default() }];
    let topic =
        fetch::RequestTopic { topic: "t", partitions: partitions.into(), ..Default::default() };
    let topics = vec![topic].into();
    let request = FetchRequest {
        max_wait_ms: 300_000,
        min_bytes: bytes,
        max_bytes: bytes,
        topics,
        ..Default::default()
    };
    client.call_in(&request, 11).expect("whole batches never fill the minimum, yet it answers");
}
