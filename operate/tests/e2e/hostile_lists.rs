//! Requests with long lists, and batches that each need their own file. A client's request must
//! cost no more than the bytes that it sends.

use std::io::Write;

use wire::alter_configs::{Change, ChangedEntry, IncrementalAlterConfigsRequest};
use wire::describe_transactions::DescribeTransactionsRequest;
use wire::encode_request;
use wire::list_transactions::ListTransactionsRequest;

use super::hostile::connect;
use super::*;

/// `resource_type` of a topic, and the operation that adds to a list.
const TOPIC: i8 = 2;
const APPEND: i8 = 2;

#[test]
fn long_lists_keep_nobody_waiting() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut good = broker.client();
    create(&mut good, "t");

    let items: Vec<String> = (0..8_600).map(|item| format!("{item:x}")).collect();
    let items = items.join(",");
    let config =
        ChangedEntry { name: "cleanup.policy", config_operation: APPEND, value: Some(&items) };
    let (configs, names) = ([config], (0..100).map(|at| format!("t{at}")).collect::<Vec<_>>());
    let resources = names.iter().map(|resource_name| Change {
        resource_type: TOPIC,
        resource_name,
        configs: (&configs).into(),
    });
    let request =
        IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only: false };
    let frame = encode_request(&request, 1, 1, Some("hostile")).into_bytes();
    let mut hostile = connect(&broker);
    hostile.write_all(&frame).expect("it reads");
    broker.assert_serves(&mut good, "t");

    let states = vec!["x"; 99_000];
    let request = ListTransactionsRequest { state_filters: states.into(), ..Default::default() };
    let mut client = broker.client();
    let refused = client.call_in(&request, 1);
    assert!(refused.is_err(), "so many filters");

    let request = DescribeTransactionsRequest { transactional_ids: vec!["id"; 60_000].into() };
    let mut client = broker.client();
    let response = client.call_in(&request, 0).expect("an answer");
    assert_eq!(response.transaction_states.len(), 1, "each is told once");
}

#[test]
fn a_segment_for_each_batch_is_no_descriptor_for_each() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let mut client = broker.client();
    create(&mut client, "t");
    let before = broker.descriptors();
    // Eight days apart: more than log.roll.hours.
    for at in 1..=400 {
        produce_at(&mut client, "t", Timestamp(at * 8 * 86_400_000));
    }
    broker.settles(before + 50);
}

#[test]
fn a_throttle_may_name_every_replica_of_a_large_topic() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    super::hostile_answers::create_with(&mut broker.client(), "t", 200);
    let all: Vec<_> = (0..600).map(|at| format!("{}:{}", at / 3, 1001 + at % 3)).collect();
    set(&mut broker.client(), (2, "t"), "leader.replication.throttled.replicas", &all.join(","));
}
