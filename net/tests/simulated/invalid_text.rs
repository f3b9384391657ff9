//! Strings that are not UTF-8 are read as Kafka reads them.

use std::time::Duration;

use wire::find_coordinator::FindCoordinatorRequest;
use wire::metadata::MetadataRequest;
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use wire::produce::ProduceRequest;
use wire::{FRAME_LEN_BYTES, Request, apis, encode_request, lossy, metadata};

use crate::broker::Broker;
use crate::entries::REQUESTS;
use crate::frames::{self, seeded};

/// The request's frame, in which each `~` has become a Latin-1 `ü`.
fn latin1<'a>(request: &impl Request<'a>, version: i16, client_id: &str) -> Vec<u8> {
    let frame = encode_request(request, version, 7, Some(client_id)).into_bytes();
    frame.into_iter().map(|byte| if byte == b'~' { 0xfc } else { byte }).collect()
}

#[test]
fn latin1_names_and_binary_metadata_are_served() {
    for (commit_version, client_id) in [(2, "b~ro"), (8, "plain")] {
        Broker::start(1, 2, &[]).client(async |client| {
            let on = client.connect().await;
            let topics = [metadata::RequestTopic { name: Some("t"), ..Default::default() }];
            let (topics, allow_auto_topic_creation) = (Some((&topics).into()), true);
            let create =
                MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() };
            on.exchange(&latin1(&create, 9, client_id)).await.expect("Metadata");
            let find = FindCoordinatorRequest { key: "gr~n", ..Default::default() };
            on.exchange(&latin1(&find, 2, client_id)).await.expect("FindCoordinator");
            let produce =
                ProduceRequest { transactional_id: Some("~"), acks: 1, ..Default::default() };
            on.exchange(&latin1(&produce, 9, client_id)).await.expect("Produce");
            client.sleep(Duration::from_secs(1)).await;

            let partitions = vec![OffsetCommitRequestPartition {
                committed_offset: 5,
                committed_metadata: Some("\0~é"),
                ..Default::default()
            }];
            let (name, partitions) = ("t", partitions.into());
            let topics = vec![OffsetCommitRequestTopic { name, partitions, ..Default::default() }];
            let commit = OffsetCommitRequest {
                group_id: "gr~n",
                topics: topics.into(),
                ..Default::default()
            };
            on.exchange(&latin1(&commit, commit_version, client_id)).await.expect("OffsetCommit");

            let group_id = "gr\u{fffd}n";
            let fetch = OffsetFetchRequest { group_id, topics: None, ..Default::default() };
            let answer = on.call(&fetch, 7).await;
            let topic = answer.read::<OffsetFetchResponse<'_>>().topics.first().expect("a commit");
            let found = topic.partitions.first().expect("a commit");
            assert_eq!(
                (found.committed_offset, found.metadata.as_deref()),
                (5, Some("\0\u{fffd}é"))
            );
        });
    }
}

#[test]
fn rewriting_keeps_the_meaning_of_each_request_in_each_version() {
    let random = seeded(1);
    let of_clients = |key| apis::lookup(key).or(apis::lookup_extension(key)).is_some();
    for entry in REQUESTS.iter().filter(|entry| of_clients(entry.key)) {
        for number in (entry.min..=entry.max).flat_map(|number| [number; 5]) {
            let version = entry.version(number);
            let mut frame = [entry.key.to_be_bytes(), number.to_be_bytes()].concat();
            frame.extend([0; FRAME_LEN_BYTES + 2]);
            frame.extend(version.flexible.then_some(0));
            let at = frame.len();
            frames::body(&entry.shape, version, &random, &mut frame);
            let rewritten = lossy::with_valid_body(&frame).expect(entry.name);
            let read = |frame: &[u8]| (entry.check)(&frame[at..], number).expect(entry.name);
            assert_eq!(read(&rewritten), read(&frame), "{} {number}", entry.name);
        }
    }
}
