//! A client keeps the broker from freeing its disk.

use wire::delete_records::{DeleteRecordsRequest, RequestPartition, RequestTopic};
use wire::encode_request;

use super::grow::until;
use super::hostile::{connect, fill};
use super::*;

/// A broker whose topic `t` has four segments of 4 MiB.
fn with_segments(data: &Path) -> (Broker, Client) {
    let variables = [
        ("RINGBOLT_LOG_SEGMENT_BYTES", "4300000"),
        ("RINGBOLT_LOG_CLEANER_BACKOFF_MS", "50"),
        ("RINGBOLT_CONNECTIONS_MAX_STALL_MS", "3000"),
    ];
    let broker = Broker::start_with(data, &variables);
    let mut client = broker.client();
    create(&mut client, "t");
    set(&mut client, (2, "t"), "retention.ms", "-1");
    fill(&mut client, "t", 16);
    (broker, client)
}

/// Brings the first segment of each log below `dir` into the page cache.
fn load_logs(dir: &std::path::Path) {
    for path in std::fs::read_dir(dir).expect("a directory").flatten().map(|it| it.path()) {
        if path.is_dir() {
            load_logs(&path);
        } else if path.ends_with(format!("{:020}.log", 0)) {
            std::fs::read(path).expect("a segment");
        }
    }
}

#[test]
fn an_unread_response_keeps_no_deleted_segment() {
    let data = tempfile::tempdir().expect("a directory");
    let (broker, mut client) = with_segments(data.path());
    let mut hostile = connect(&broker);
    // From the middle of a segment: the first read loads its index, which `sendfile` needs.
    let partition = fetch::RequestPartition {
        fetch_offset: 1,
        partition_max_bytes: i32::MAX,
        ..Default::default()
    };
    let partitions = vec![partition].into();
    let topics = vec![fetch::RequestTopic { topic: "t", partitions, ..Default::default() }].into();
    let fetch = FetchRequest { topics, ..Default::default() };
    // Beside recent syncs a cold read may bypass the page cache, from which `sendfile` takes its bytes.
    load_logs(data.path());
    // That read is sent from memory and keeps no file, so it must not be the unread one.
    client.call_in(&fetch, 11).expect("an answer");
    hostile
        .write_all(&encode_request(&fetch, 11, 1, None).into_bytes().repeat(40))
        .expect("it reads");
    hostile.peek(&mut [0]).expect("a response begins");
    std::thread::sleep(Duration::from_secs(1));
    let partitions = vec![RequestPartition { offset: -1, ..Default::default() }].into();
    let topics = vec![RequestTopic { name: "t", partitions }].into();
    client.call(&DeleteRecordsRequest { topics, timeout_ms: 30_000 }).expect("an answer");
    let is_kept = || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", broker.child.id())).unwrap();
        let mut paths = open.filter_map(|it| std::fs::read_link(it.ok()?.path()).ok());
        paths.any(|it| it.to_string_lossy().ends_with("00000.log (deleted)"))
    };
    until("the response keeps the first segment", || is_kept().then_some(()));
    until("the segment is freed", || (!is_kept()).then_some(()));
}

#[test]
fn compaction_goes_on_when_a_long_backoff_is_taken_back() {
    let data = tempfile::tempdir().expect("a directory");
    let (_broker, mut client) = with_segments(data.path());
    set(&mut client, (4, ""), "log.cleaner.backoff.ms", "86400000");
    std::thread::sleep(Duration::from_millis(500));
    // Compaction removes records without a key.
    set(&mut client, (2, "t"), "cleanup.policy", "compact");
    let is_compacted = |client: &mut Client| {
        let records = fetch_all(client, "t");
        let first = engine::batch::Batch::first(&records).expect("a batch");
        first.record_count() == 0 || first.base_offset().value() > 0
    };
    assert!(!is_compacted(&mut client));
    set(&mut client, (4, ""), "log.cleaner.backoff.ms", "50");
    until("the first record is gone", || is_compacted(&mut client).then_some(()));
}
