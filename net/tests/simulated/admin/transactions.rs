//! Transactions as single requests: which are refused, with which errors, and what operators see.

use engine::ids::TopicId;
use wire::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
};
use wire::describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use wire::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use wire::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::*;

const MINUTE_MS: i32 = 60_000;

/// Takes over a transactional id: the producer, or why there is none.
async fn init(on: &Connection, id: &str, timeout_ms: i32) -> Result<(i64, i16), ErrorCode> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: timeout_ms,
        ..Default::default()
    };
    loop {
        let response: InitProducerIdResponse = on.call(&request, 4).await.read();
        match response.error_code {
            ErrorCode::None => return Ok((response.producer_id, response.producer_epoch)),
            // Its machine is loading, or the transaction before is being ended.
            error if error.is_retriable() => {}
            error => return Err(error),
        }
    }
}

/// Adds partitions of `t` as a client does that speaks `transaction.version` 1.
async fn add(on: &Connection, by: (i64, i16), partitions: &[i32]) -> Vec<ErrorCode> {
    add_of(on, by, "t", partitions).await
}

async fn add_of(on: &Connection, by: (i64, i16), name: &str, partitions: &[i32]) -> Vec<ErrorCode> {
    let topics =
        [AddPartitionsToTxnTopic { name, partitions: partitions.into(), ..Default::default() }];
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "id",
        v3_and_below_producer_id: by.0,
        v3_and_below_producer_epoch: by.1,
        v3_and_below_topics: (&topics).into(),
        ..Default::default()
    };
    let answer = on.call(&request, 3).await;
    let response: AddPartitionsToTxnResponse<'_> = answer.read();
    let topic = response.results_by_topic_v3_and_below.first().expect("one topic");
    topic.results_by_partition.iter().map(|one| one.partition_error_code).collect()
}

async fn end(on: &Connection, by: (i64, i16), committed: bool) -> ErrorCode {
    let request = EndTxnRequest {
        transactional_id: "id",
        producer_id: by.0,
        producer_epoch: by.1,
        committed,
    };
    on.call(&request, 3).await.read::<EndTxnResponse>().error_code
}

#[test]
fn only_the_last_producer_of_an_id_has_transactions() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 2, &[]).await;
        let request =
            FindCoordinatorRequest { key: "id", key_type: TRANSACTION, ..Default::default() };
        let answer = on.call(&request, 3).await;
        assert_eq!(answer.read::<FindCoordinatorResponse<'_>>().error_code, ErrorCode::None);

        assert_eq!(init(&on, "", MINUTE_MS).await, Err(ErrorCode::InvalidRequest));
        for timeout in [0, -1, i32::MAX] {
            let refused = init(&on, "id", timeout).await;
            assert_eq!(refused, Err(ErrorCode::InvalidTransactionTimeout), "{timeout}");
        }
        let old = init(&on, "id", MINUTE_MS).await.expect("a producer");
        assert_eq!(end(&on, old, true).await, ErrorCode::InvalidTxnState);
        let new = init(&on, "id", MINUTE_MS).await.expect("a producer");
        assert_eq!(new, (old.0, old.1 + 1));

        assert_eq!(add(&on, old, &[0]).await, [ErrorCode::ProducerFenced]);
        assert_eq!(end(&on, old, true).await, ErrorCode::ProducerFenced);
        let stranger = (old.0 + 1_000_000, 0);
        assert_eq!(add(&on, stranger, &[0]).await, [ErrorCode::InvalidProducerIdMapping]);
        // If one partition does not exist, none is added.
        let refused = [ErrorCode::OperationNotAttempted, ErrorCode::UnknownTopicOrPartition];
        assert_eq!(add(&on, new, &[0, 2]).await, refused);
        assert_eq!(end(&on, new, true).await, ErrorCode::InvalidTxnState);
        assert_eq!(add(&on, new, &[0, 1]).await, [ErrorCode::None; 2]);
        assert_eq!(end(&on, new, true).await, ErrorCode::None);
    });
}

#[test]
fn operators_are_told_of_transactions() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 2, &[]).await;
        let request =
            FindCoordinatorRequest { key: "id", key_type: TRANSACTION, ..Default::default() };
        let answer = on.call(&request, 3).await;
        assert_eq!(answer.read::<FindCoordinatorResponse<'_>>().error_code, ErrorCode::None);
        let producer = init(&on, "id", MINUTE_MS).await.expect("a producer");
        assert_eq!(add(&on, producer, &[1]).await, [ErrorCode::None]);

        let list = async |states: &[&str], pattern| {
            let request = ListTransactionsRequest {
                state_filters: states.into(),
                transactional_id_pattern: pattern,
                ..Default::default()
            };
            let answer = on.call(&request, 2).await;
            let response: ListTransactionsResponse<'_> = answer.read();
            let unknown = response.unknown_state_filters.len();
            (response.error_code, response.transaction_states.len(), unknown)
        };
        // One machine each for 50 partitions: some may still be loading.
        while list(&[], None).await.0 == ErrorCode::CoordinatorLoadInProgress {}
        assert_eq!(list(&[], None).await, (ErrorCode::None, 1, 0));
        assert_eq!(list(&["Ongoing"], Some("i.")).await, (ErrorCode::None, 1, 0));
        assert_eq!(list(&[], Some("i")).await, (ErrorCode::None, 0, 0));
        assert_eq!(list(&["Happy"], None).await, (ErrorCode::None, 0, 1));
        assert_eq!(list(&[], Some("(")).await.0, ErrorCode::InvalidRegularExpression);

        let ids = ["id", "nobody"];
        let request = DescribeTransactionsRequest { transactional_ids: (&ids).into() };
        let answer = on.call(&request, 0).await;
        let response: DescribeTransactionsResponse<'_> = answer.read();
        let told: Vec<_> = response.transaction_states.iter().collect();
        assert_eq!(told[0].transaction_state, "Ongoing");
        assert_eq!((told[0].producer_id, told[0].producer_epoch), producer);
        assert_eq!(told[0].transaction_timeout_ms, MINUTE_MS);
        assert_eq!(told[1].error_code, ErrorCode::TransactionalIdNotFound);
    });
}

#[test]
fn markers_for_what_is_not_there_are_refused() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 2, &[]).await;
        let partitions = [1, 2];
        let topics = ["t", "u"]
            .map(|name| WritableTxnMarkerTopic { name, partition_indexes: (&partitions).into() });
        let marker =
            WritableTxnMarker { producer_id: 5, topics: (&topics).into(), ..Default::default() };
        let markers = [marker];
        let answer = on.call(&WriteTxnMarkersRequest { markers: (&markers).into() }, 1).await;
        let response: WriteTxnMarkersResponse<'_> = answer.read();
        let told = response.markers.first().expect("one marker");
        let codes: Vec<Vec<_>> = told
            .topics
            .iter()
            .map(|topic| topic.partitions.iter().map(|one| one.error_code).collect())
            .collect();
        let unknown = ErrorCode::UnknownTopicOrPartition;
        // The partition has no open transaction of this producer, so no client may fence it there.
        let not_open = ErrorCode::InvalidProducerEpoch;
        assert_eq!(codes, [[not_open, unknown], [unknown, unknown]]);
        let (id, epoch) = (ProducerId(5), ProducerEpoch(0));
        let producer = Producer { id, epoch, base_sequence: Some(Sequence::ZERO) };
        assert_eq!(append(&on, "t", 1, &[1], Some(producer)).await, Ok(0));
    });
}

/// Creates topic `t`, and a producer with the transactional id `id`.
async fn begin(on: &Connection) -> (i64, i16) {
    create(on, "t", 1, &[]).await;
    let request = FindCoordinatorRequest { key: "id", key_type: TRANSACTION, ..Default::default() };
    on.call(&request, 3).await;
    init(on, "id", MINUTE_MS).await.expect("a producer")
}

/// Writes a first batch to partition 0, which its leader is to add to the transaction.
async fn write(on: &Connection, by: (i64, i16), name: &str) -> ErrorCode {
    let (id, epoch) = (ProducerId(by.0), ProducerEpoch(by.1));
    let producer = Producer { id, epoch, base_sequence: Some(Sequence::ZERO) };
    let mut builder = BatchBuilder::new(1_000).producer(producer).transactional();
    builder.push(&NewRecord::default()).unwrap();
    let batch = builder.build().unwrap();
    let partitions = [produce::RequestPartition { index: 0, records: Some(Records::Here(&batch)) }];
    let topics =
        [produce::RequestTopic { name, partitions: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest {
        transactional_id: Some("id"),
        acks: -1,
        timeout_ms: MINUTE_MS,
        topics: (&topics).into(),
    };
    let answer = on.call(&request, 12).await;
    let response: ProduceResponse<'_> = answer.read();
    response.topics.first().and_then(|topic| topic.partitions.first()).expect("one").error_code
}

#[test]
fn the_log_of_transactions_is_part_of_none() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        let (by, name) = (begin(&on).await, "__transaction_state");
        assert_eq!(add_of(&on, by, name, &[0]).await, [ErrorCode::UnknownTopicOrPartition]);
        assert_ne!(write(&on, by, name).await, ErrorCode::None);
        assert_eq!(end(&on, by, true).await, ErrorCode::InvalidTxnState, "none has begun");
    });
}

#[test]
fn an_operator_may_abort_a_transaction_but_not_commit_it() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        let by = begin(&on).await;
        assert_eq!(write(&on, by, "t").await, ErrorCode::None);
        for (commit, code) in
            [(true, ErrorCode::ClusterAuthorizationFailed), (false, ErrorCode::None)]
        {
            let topics = [WritableTxnMarkerTopic { name: "t", partition_indexes: (&[0]).into() }];
            let markers = [WritableTxnMarker {
                producer_id: by.0,
                producer_epoch: by.1,
                transaction_result: commit,
                topics: (&topics).into(),
                ..Default::default()
            }];
            let answer = on.call(&WriteTxnMarkersRequest { markers: (&markers).into() }, 1).await;
            let response: WriteTxnMarkersResponse<'_> = answer.read();
            let topic = response.markers.first().and_then(|told| told.topics.first()).expect("one");
            assert_eq!(topic.partitions.first().expect("one").error_code, code);
        }
    });
}

#[test]
fn a_coordinator_with_old_metadata_confirms_nothing() {
    on_brokers(&[], async |client| {
        let on = client.connect().await;
        create(&on, "t", 1, &[]).await;
        let request =
            FindCoordinatorRequest { key: "id", key_type: TRANSACTION, ..Default::default() };
        on.call(&request, 3).await;
        let by = init(&on, "id", MINUTE_MS).await.expect("a producer");
        assert_eq!(add(&on, by, &[0]).await, [ErrorCode::None]);
        let created_again = (TopicId::random(1, 2), 0, ErrorCode::OperationNotAttempted);
        let replaced = (TopicId::ZERO, 1, ErrorCode::NotCoordinator);
        for (topic_id, coordinator_epoch_min, expected) in
            [(TopicId::ZERO, 0, ErrorCode::None), created_again, replaced]
        {
            let topic = AddPartitionsToTxnTopic { name: "t", partitions: vec![0].into(), topic_id };
            let transaction = AddPartitionsToTxnTransaction {
                transactional_id: "id",
                producer_id: by.0,
                producer_epoch: by.1,
                verify_only: true,
                coordinator_epoch_min,
                topics: vec![topic].into(),
            };
            let transactions = vec![transaction].into();
            let request = AddPartitionsToTxnRequest { transactions, ..Default::default() };
            let answer = on.call(&request, 5).await;
            let response: AddPartitionsToTxnResponse<'_> = answer.read();
            let result = response.results_by_transaction.first().expect("one transaction");
            let topic = result.topic_results.first().expect("one topic");
            let partition = topic.results_by_partition.first().expect("one partition");
            assert_eq!(partition.partition_error_code, expected);
        }
    });
}

#[test]
fn a_full_disk_lets_an_open_transaction_end_and_no_other_begin() {
    let broker = Broker::start(1, 1, &[("transaction.state.log.num.partitions", "1")]);
    let by = broker.client(async |client| {
        let on = client.connect().await;
        let by = begin(&on).await;
        assert_eq!(write(&on, by, "t").await, ErrorCode::None);
        by
    });
    // The reserve is 32 parts, and coordinators leave 16. The room for checkpoints is more than one part.
    broker.add_ballast(12 << 20);
    broker.leave_free(15);
    let topics = [describe_producers::RequestTopic { name: "t", partition_indexes: (&[0]).into() }];
    broker.client(async |client| {
        let on = client.connect().await;
        assert_eq!(end(&on, by, false).await, ErrorCode::None);
        client.sleep(std::time::Duration::from_secs(1)).await;
        let answer = on.call(&DescribeProducersRequest { topics: (&topics).into() }, 0).await;
        let response: DescribeProducersResponse<'_> = answer.read();
        let partition = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
        let producer = partition.active_producers.first().expect("one");
        assert_eq!(producer.current_txn_start_offset, -1, "its marker is written");
        assert_eq!(add(&on, by, &[0]).await, [ErrorCode::ConcurrentTransactions]);
    });
}
