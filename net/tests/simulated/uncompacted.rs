//! No client fills a disk through the logs of coordinators.

use std::time::Duration;

use engine::env::sim::End;
use net::wire::ErrorCode;
use net::wire::delete_groups::DeleteGroupsRequest;
use net::wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use net::wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse,
};

use crate::broker::{Broker, Client, Connection};
use crate::consumer_groups::{beat, joining, living, sync};
use crate::late::log_in;
use crate::owners::{Writer, shared};
use crate::sim_cluster::identities::INTRUDER;

const SECOND: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;

fn with_free(bytes: u64) -> Broker {
    let broker = shared(&[
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ]);
    broker.leave_bytes(bytes);
    // A running broker looks at the free space only now and then.
    broker.restart(End::Kill);
    broker.client(async |client| client.sleep(SECOND).await);
    broker
}

/// The name of a group whose records take 32 KB each.
fn long(number: usize) -> String {
    format!("{number:32000}")
}

/// Whether the commit is stored. Otherwise its error is one that clients retry.
pub async fn commit(on: &Connection, group_id: &str) -> bool {
    let partitions = vec![Default::default()].into();
    let topics =
        vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }].into();
    let answer = on.call(&OffsetCommitRequest { group_id, topics, ..Default::default() }, 8).await;
    let response: OffsetCommitResponse<'_> = answer.read();
    let code =
        response.topics.first().and_then(|it| it.partitions.first()).expect("one").error_code;
    assert!(matches!(code, ErrorCode::None | ErrorCode::CoordinatorLoadInProgress), "{code:?}");
    code.is_none()
}

/// Commits to one group so many times, with pauses. Returns how many commits were stored.
async fn repeat(client: &Client, user: &str, count: usize, pause: Duration) -> usize {
    let (on, mut stored) = (log_in(client, user).await, 0);
    for _ in 0..count {
        stored += usize::from(commit(&on, &long(0)).await);
        client.sleep(pause).await;
    }
    stored
}

/// Aborts an open transaction.
async fn abort(on: &Connection, id: &str) {
    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: 1,
        ..Default::default()
    };
    let answer: InitProducerIdResponse = on.call(&request, 4).await.read();
    assert_eq!(answer.error_code, ErrorCode::ConcurrentTransactions);
}

#[test]
fn a_client_gets_a_sixteenth_behind_its_own_open_transaction() {
    with_free(32 * MIB).client(async |client| {
        let writer = Writer::init(&client, INTRUDER, Some("a")).await;
        assert_eq!(writer.commit_offset("g").await, ErrorCode::None);
        let on = log_in(&client, INTRUDER).await;
        let epoch = beat(&on, joining("a", &["t"])).await.epoch;
        let stored = repeat(&client, INTRUDER, 100, SECOND / 5).await;
        assert!((55..68).contains(&stored), "{stored}");
        assert_eq!(repeat(&client, "sure", 100, SECOND / 5).await, 100, "it is not this one's");
        assert_eq!(
            sync(&on, "b", 1).await,
            Err(ErrorCode::RebalanceInProgress),
            "Java retries this code"
        );
        // The client keeps its members, and can abort its transaction.
        assert_eq!(beat(&on, living("a", epoch)).await.code, ErrorCode::None);
        abort(&on, "a").await;
        client.sleep(60 * SECOND).await;
        assert_eq!(repeat(&client, INTRUDER, 9, SECOND).await, 9);
    });
}

async fn patient(client: &Client, id: &'static str) -> Writer {
    Writer::with_timeout(client, INTRUDER, Some(id), 900_000).await
}

#[test]
fn long_transactions_stop_no_other_client_s_commits() {
    let broker = with_free(32 * MIB);
    let open = async |client: Client, id| {
        assert_eq!(patient(&client, id).await.commit_offset("g").await, ErrorCode::None);
    };
    broker.client(async |client| open(client, "loaded").await);
    broker.restart(End::Kill);
    for id in ["a", "b", "c", "d", "e", "f"] {
        broker.client(async |client| {
            client.sleep(SECOND).await;
            assert_eq!(repeat(&client, "sure", 200, SECOND).await, 200, "before {id}");
            open(client, id).await;
        });
    }
}

#[test]
fn a_transaction_is_aborted_only_for_old_offsets_and_a_filling_disk() {
    with_free(32 * MIB).client(async |client| {
        let (old, late) = (patient(&client, "old").await, patient(&client, "late").await);
        assert_eq!(late.write(0).await, Ok(0));
        assert_eq!(old.commit_offset("g").await, ErrorCode::None);
        repeat(&client, "sure", 55, 5 * SECOND).await;
        assert_eq!(old.commit_offset("g").await, ErrorCode::None, "below a 16th");
        assert_eq!(late.commit_offset("g").await, ErrorCode::None);
        repeat(&client, "sure", 110, SECOND / 2).await;
        assert_eq!(old.commit_offset("g").await, ErrorCode::InvalidProducerEpoch);
        assert_eq!(late.commit_offset("g").await, ErrorCode::None, "its offsets are 55 s old");
        client.sleep(20 * SECOND).await;
        assert_eq!(late.commit_offset("g").await, ErrorCode::InvalidProducerEpoch);
    });
}

#[test]
fn transactions_that_end_one_by_one_lock_nobody_else_out() {
    with_free(32 * MIB).client(async |client| {
        for number in 0..100 {
            let writer = Writer::init(&client, INTRUDER, Some(number.to_string().leak())).await;
            assert_eq!(writer.commit_offset("g").await, ErrorCode::None);
        }
        let on = log_in(&client, INTRUDER).await;
        for number in 0..100 {
            assert_eq!(repeat(&client, "sure", 1, SECOND / 4).await, 1, "commit {number}");
            abort(&on, &number.to_string()).await;
        }
    });
}

#[test]
fn a_transaction_from_before_a_restart_lets_nobody_fill_the_disk() {
    let broker = with_free(32 * MIB);
    broker.client(async |client| {
        let writer = Writer::init(&client, INTRUDER, Some("a")).await;
        assert_eq!(writer.commit_offset("g").await, ErrorCode::None);
    });
    broker.restart(End::Kill);
    broker.client(async |client| {
        client.sleep(SECOND).await;
        let stored = repeat(&client, INTRUDER, 700, SECOND / 16).await;
        assert!((380..450).contains(&stored), "{stored}");
        assert_eq!(repeat(&client, "sure", 1, 120 * SECOND).await, 1);
        assert_eq!(repeat(&client, INTRUDER, 9, SECOND).await, 9);
    });
}

#[test]
fn new_offsets_in_a_transaction_pay_for_their_tombstones() {
    with_free(32 * MIB).client(async |client| {
        let on = log_in(&client, INTRUDER).await;
        let is_stored = async |group: usize| {
            let writer = Writer::init(&client, INTRUDER, Some("a")).await;
            let is_stored = writer.commit_offset(&long(group)).await.is_none();
            abort(&on, "a").await;
            client.sleep(3 * SECOND).await;
            is_stored
        };
        assert!(commit(&on, &long(0)).await);
        let mut stored = 0;
        for group in 1..=80 {
            stored += usize::from(is_stored(group).await);
            assert!(is_stored(0).await, "only new state waits");
        }
        assert!((50..70).contains(&stored), "{stored}");
    });
}

#[test]
fn tombstones_count_until_they_may_go() {
    with_free(32 * MIB).client(async |client| {
        let (on, mut count) = (log_in(&client, INTRUDER).await, 0);
        assert!(commit(&on, "old").await);
        while count < 40 && commit(&on, &long(count)).await {
            on.call(&DeleteGroupsRequest { groups_names: vec![&*long(count)].into() }, 2).await;
            client.sleep(10 * SECOND).await;
            count += 1;
        }
        assert!((10..40).contains(&count), "{count}");
        assert!(commit(&on, "old").await, "only new state waits");
        assert_eq!(repeat(&client, "sure", 1, 1_300 * SECOND).await, 1);
        assert!(commit(&log_in(&client, INTRUDER).await, "new").await);
    });
}

#[test]
fn a_disk_that_is_smaller_than_a_segment_takes_commits_for_ever() {
    let broker = with_free(32 * MIB);
    let before = broker.used_bytes();
    assert_eq!(broker.client(async |client| repeat(&client, "sure", 1_200, SECOND).await), 1_200);
    assert!(broker.used_bytes() < before + 4 * MIB);
}
