//! The requests that the transaction machine allows and refuses, case by case. Expectations are
//! Kafka's.

use coordinator::transaction::request::*;
use coordinator::transaction::state::State;
use coordinator::transaction::{TransactionConfig, partition_of};
use engine::ids::ProducerId;
use engine::time::Timestamp;

use crate::transactions::alone::{Alone, producer};

fn alone() -> Alone {
    Alone::new(TransactionConfig::default())
}

#[test]
fn a_client_of_version_2_has_an_epoch_for_each_transaction() {
    let mut t = alone();
    let first = t.init(None).unwrap();
    assert_eq!((first, t.state()), (producer(101, 0), "Empty"));
    assert_eq!(t.add(first, &[0, 1]), Ok(()));
    assert_eq!(t.add(first, &[1, 2]), Ok(()));
    let records = t.log.len();
    assert_eq!(t.add(first, &[0, 1, 2]), Ok(()));
    assert_eq!(t.log.len(), records, "nothing new, nothing written");
    let second = t.end(first, true, true).unwrap();
    assert_eq!((second, t.state()), (producer(101, 1), "PrepareCommit"));
    assert_eq!(t.end(first, true, true), Ok(second), "the client missed the reply");
    assert_eq!(t.end(first, false, true), Err(Fault::InvalidTxnState));
    assert_eq!(t.add(second, &[0]), Err(Fault::ConcurrentTransactions));
    assert_eq!(t.add(first, &[0]), Err(Fault::ProducerFenced));
    let markers = t.written();
    assert_eq!((markers.decision.producer, markers.commit, markers.bumped), (second, true, true));
    assert_eq!(markers.partitions, [("x".into(), vec![0, 1, 2])]);
    assert_eq!(t.state(), "CompleteCommit");
    assert_eq!(t.add(second, &[5]), Ok(()));
    // A delayed EndTxn of the transaction before does not touch this one.
    assert_eq!(t.end(first, true, true), Err(Fault::ProducerFenced));
    assert_eq!(t.end(second, false, true), Ok(producer(101, 2)));
    assert!(!t.written().commit);
    assert_eq!(t.state(), "CompleteAbort");
}

#[test]
fn an_older_client_keeps_its_epoch() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    assert_eq!(t.end(me, true, false), Err(Fault::InvalidTxnState), "there is no transaction");
    for commit in [true, false] {
        assert_eq!(t.add(me, &[0]), Ok(()));
        assert_eq!(t.end(me, commit, false), Ok(me));
        assert_eq!(t.end(me, commit, false), Ok(me), "the client missed the reply");
        assert_eq!(t.end(me, !commit, false), Err(Fault::InvalidTxnState));
        let markers = t.written();
        assert_eq!((markers.decision.producer, markers.bumped), (me, false));
        assert_eq!(t.end(me, commit, false), Ok(me));
        assert_eq!(t.end(me, !commit, false), Err(Fault::InvalidTxnState));
    }
}

#[test]
fn markers_that_are_reported_twice_do_not_complete_the_next_transaction() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    t.add(me, &[0]).unwrap();
    t.end(me, true, false).unwrap();
    // The wall clock stands still, and the producer is the same.
    let first = t.written();
    t.add(me, &[0]).unwrap();
    t.end(me, true, false).unwrap();
    t.ask(Request::MarkersWritten(first.decision));
    assert_eq!(t.state(), "PrepareCommit");
    t.written();
    assert_eq!(t.state(), "CompleteCommit");
}

#[test]
fn another_producer_aborts_and_fences() {
    for bumps in [false, true] {
        let mut t = alone();
        let old = t.init(None).unwrap();
        t.add(old, &[3]).unwrap();
        assert_eq!(t.init(None), Err(Fault::ConcurrentTransactions));
        assert_eq!(t.state(), "PrepareAbort");
        assert_eq!(t.init(None), Err(Fault::ConcurrentTransactions), "until it is complete");
        assert_eq!(t.written().decision.producer, producer(101, 1));
        assert_eq!(t.end(old, false, bumps), Err(Fault::ProducerFenced));
        assert_eq!(t.init(None), Ok(producer(101, 2)));
        assert_eq!(t.add(old, &[3]), Err(Fault::ProducerFenced));
        assert_eq!(t.end(old, true, bumps), Err(Fault::ProducerFenced));
        assert_eq!(t.init(Some(old)), Err(Fault::ProducerFenced));
    }
}

#[test]
fn a_fenced_producer_does_not_abort_the_one_that_fenced_it() {
    let mut t = alone();
    let old = t.init(None).unwrap();
    let new = t.init(None).unwrap();
    t.add(new, &[0]).unwrap();
    assert_eq!(t.init(Some(old)), Err(Fault::ProducerFenced));
    assert_eq!(t.state(), "Ongoing");
}

#[test]
fn a_producer_goes_on_after_an_error() {
    let mut t = alone();
    let first = t.init(None).unwrap();
    let second = t.init(Some(first)).unwrap();
    assert_eq!(second, producer(101, 1));
    assert_eq!(t.init(Some(first)), Ok(second), "the client missed the reply");
    assert_eq!(t.init(Some(second)), Ok(producer(101, 2)));
    assert_eq!(t.init(Some(first)), Err(Fault::ProducerFenced));
    assert_eq!(t.init(Some(producer(7, 0))), Err(Fault::ProducerFenced));
    // In the middle of a transaction: it is aborted, and the same client goes on.
    let third = producer(101, 2);
    t.add(third, &[0]).unwrap();
    assert_eq!(t.init(Some(third)), Err(Fault::ConcurrentTransactions));
    t.written();
    t.fail_over();
    assert_eq!(t.init(Some(third)), Ok(producer(101, 3)));
}

#[test]
fn an_id_that_used_up_its_epochs_gets_another_producer_id() {
    let mut t = alone();
    let mut me = t.init(None).unwrap();
    while me.epoch.0 < i16::MAX - 1 {
        me = t.init(None).unwrap();
    }
    t.log.drain(..t.log.len() - 1);
    // By InitProducerId.
    assert_eq!(t.init(Some(me)), Ok(producer(102, 0)));
    assert_eq!(t.init(Some(me)), Ok(producer(102, 0)), "the client missed the reply");
    t.log.truncate(1);
    t.fail_over();
    // By the end of a transaction.
    t.add(me, &[0]).unwrap();
    let next = t.end(me, true, true).unwrap();
    assert_eq!(next, producer(103, 0));
    assert_eq!(t.end(me, true, true), Ok(next), "the client missed the reply");
    assert_eq!(t.add(next, &[0]), Err(Fault::ConcurrentTransactions));
    assert_eq!(t.written().decision.producer, producer(101, i16::MAX));
    assert_eq!(t.end(me, true, true), Ok(next));
    assert_eq!(t.add(next, &[0]), Ok(()));
    t.log.truncate(1);
    t.fail_over();
    // By a timeout: the largest epoch is the coordinator's alone.
    t.add(me, &[0]).unwrap();
    t.pass_ms(60_000);
    assert_eq!(t.end(me, false, true), Err(Fault::ConcurrentTransactions));
    assert_eq!(t.written().decision.producer, producer(101, i16::MAX));
    assert_eq!(t.end(me, false, true), Ok(producer(104, 0)));
    assert_eq!(t.end(me, false, true), Ok(producer(104, 0)));
    assert_eq!(t.add(producer(104, 0), &[0]), Ok(()));
}

#[test]
fn nobody_can_take_the_epoch_that_is_the_coordinators_alone() {
    let mut t = alone();
    let mut me = t.init(None).unwrap();
    while me.epoch.0 < i16::MAX - 1 {
        me = t.init(None).unwrap();
    }
    t.add(me, &[0]).unwrap();
    assert_eq!(t.init(None), Err(Fault::ConcurrentTransactions));
    let fenced = t.written().decision.producer;
    assert_eq!(fenced, producer(101, i16::MAX));
    assert_eq!(t.add(fenced, &[0]), Err(Fault::ProducerFenced));
    assert_eq!(t.end(fenced, false, true), Err(Fault::ProducerFenced));
    assert_eq!(t.end(fenced, false, false), Err(Fault::ProducerFenced));
    assert_eq!(t.init(None).map(|next| next.epoch.0), Ok(0));
}

#[test]
fn a_transaction_ends_with_its_timeout_also_after_a_failover() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    t.add(me, &[0]).unwrap();
    t.pass_ms(40_000);
    t.add(me, &[1]).unwrap();
    t.fail_over();
    t.pass_ms(19_000);
    assert_eq!(t.state(), "Ongoing");
    t.pass_ms(1_500);
    assert_eq!(t.state(), "PrepareAbort");
    assert_eq!(t.end(me, true, true), Err(Fault::InvalidTxnState));
    t.fail_over();
    t.effects.truncate(1);
    t.written();
    // A client with an epoch for each transaction goes on.
    assert_eq!(t.end(me, false, true), Ok(producer(101, 1)));
    assert_eq!(t.add(producer(101, 1), &[0]), Ok(()));
    t.end(producer(101, 1), true, true).unwrap();
    t.written();
    t.pass_ms(120_000);
    assert_eq!(t.state(), "CompleteCommit", "the alarm was for the transaction, not for the id");
}

#[test]
fn who_takes_over_writes_the_markers_again() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    t.add(me, &[0, 1]).unwrap();
    t.end(me, true, true).unwrap();
    t.fail_over();
    assert_eq!(t.effects.len(), 2);
    assert_eq!(t.effects[0], t.effects[1], "the same decision");
    t.effects.truncate(1);
    t.written();
    t.fail_over();
    assert_eq!(t.effects, [], "all have it");
}

#[test]
fn a_transaction_in_which_nothing_was_sent_is_aborted_at_once() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    assert_eq!(t.end(me, true, true), Err(Fault::InvalidTxnState));
    let next = t.end(me, false, true).unwrap();
    assert_eq!((next, t.state()), (producer(101, 1), "CompleteAbort"));
    assert_eq!(t.end(me, false, true), Ok(next), "the client missed the reply");
    assert_eq!(t.effects, []);
}

#[test]
fn leaders_learn_whether_a_partition_takes_part() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    assert_eq!(t.verify(me, &[0]), Ok(vec![0]));
    t.add(me, &[0]).unwrap();
    assert_eq!(t.verify(me, &[0, 1]), Ok(vec![1]));
    assert_eq!(t.verify(producer(101, 1), &[0]), Err(Fault::ProducerFenced));
    assert_eq!(t.verify(producer(9, 0), &[0]), Err(Fault::InvalidProducerIdMapping));
    t.end(me, true, false).unwrap();
    assert_eq!(t.verify(me, &[0]), Err(Fault::ConcurrentTransactions));
    t.written();
    assert_eq!(t.verify(me, &[0]), Ok(vec![0]), "a batch that comes late begins nothing");
}

#[test]
fn what_makes_no_sense_is_refused() {
    let mut t = alone();
    let mut init = |id: &str, timeout_ms| {
        let (transactional_id, new_id) = (id.into(), Some(ProducerId(1)));
        let init = InitProducerId { transactional_id, timeout_ms, expected: None, new_id };
        match t.ask(Request::InitProducerId(init)) {
            Reply::InitProducerId(producer) => producer,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(init("", 1), Err(Fault::InvalidRequest));
    assert_eq!(init(&"t".repeat(32_768), 1), Err(Fault::InvalidRequest));
    for timeout in [i32::MIN, 0, 900_001] {
        assert_eq!(init("t", timeout), Err(Fault::InvalidTransactionTimeout));
    }
    assert!(init("u", 900_000).is_ok());
    assert!(init(&"t".repeat(32_767), 1).is_ok());
    assert_eq!(t.add(producer(1, 0), &[0]), Err(Fault::InvalidProducerIdMapping));
    assert_eq!(t.end(producer(1, 0), true, true), Err(Fault::InvalidProducerIdMapping));
    let described = t.ask(Request::Describe(vec!["t".into(), "".into()]));
    let faults = [("t", Fault::TransactionalIdNotFound), ("", Fault::InvalidRequest)];
    let faults = faults.map(|(id, fault)| (id.into(), Err(fault)));
    assert_eq!(described, Reply::Described(faults.into()));
}

#[test]
fn a_transaction_has_at_most_the_partitions_that_a_batch_holds() {
    let config = TransactionConfig { records_bytes_max: 600, ..TransactionConfig::default() };
    let mut t = Alone::new(config);
    let me = t.init(None).unwrap();
    // 192 bytes and the id, 8 and the name for the topic, 4 for each partition.
    let most: Vec<i32> = (0..100).collect();
    assert_eq!(t.add(me, &most), Err(Fault::TooLarge));
    assert_eq!(t.state(), "Empty");
    assert_eq!(t.add(me, &most[..99]), Ok(()));
    assert_eq!(t.add(me, &[99]), Err(Fault::TooLarge));
    assert_eq!(t.end(me, true, true), Ok(producer(101, 1)), "what is there can be ended");
}

#[test]
fn several_transactions_in_one_request_do_not_mix() {
    let mut t = alone();
    let me = t.init(None).unwrap();
    let add = |id: &str, partition| AddPartitions {
        transactional_id: id.into(),
        producer: me,
        partitions: vec![("x".into(), vec![partition])],
        verify_only: false,
        coordinator_epoch_min: 0,
    };
    let all = vec![add("t", 0), add("nobody", 0), add("t", 1)];
    let added = t.ask(Request::AddPartitions(all));
    let expected = [
        ("t".into(), Ok(vec![])),
        ("nobody".into(), Err(Fault::InvalidProducerIdMapping)),
        ("t".into(), Err(Fault::ConcurrentTransactions)),
    ];
    assert_eq!(added, Reply::PartitionsAdded(expected.into()));
    assert_eq!(t.verify(me, &[0, 1]), Ok(vec![1]));
}

#[test]
fn transactions_are_described_and_listed() {
    let mut t = alone();
    // Each change is a millisecond after the one before, but a start is what the clock says.
    let me = (0..2_000).map(|_| t.init(None).unwrap()).last().unwrap();
    t.pass_ms(500);
    t.add(me, &[2, 0]).unwrap();
    t.pass_ms(1_000);
    let described = Described {
        state: State::Ongoing,
        timeout_ms: 60_000,
        started: Some(Timestamp(1_000_500)),
        producer: me,
        partitions: vec![("x".into(), vec![0, 2])],
    };
    let reply = t.ask(Request::Describe(vec!["t".into()]));
    assert_eq!(reply, Reply::Described(vec![("t".into(), Ok(described))]));
    let mut count = |producers: &[i64], states: &[&str], longer_than_ms| {
        let list = List {
            producers: producers.iter().copied().map(ProducerId).collect(),
            states: states.iter().map(|name| name.to_string()).collect(),
            longer_than_ms,
        };
        match t.ask(Request::List(list)) {
            Reply::Listed(listed) => listed.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(count(&[], &[], -1), 1);
    assert_eq!((count(&[101], &[], -1), count(&[102], &[], -1)), (1, 0));
    assert_eq!((count(&[], &["Empty", "Ongoing"], -1), count(&[], &["Dead"], -1)), (1, 0));
    assert_eq!((count(&[], &[], 999), count(&[], &[], 1_000)), (1, 0));
    assert!(State::is_known("Dead") && !State::is_known("ongoing"));
}

#[test]
fn ids_expire_unless_their_transaction_is_open() {
    const DAY: u64 = 24 * 3_600_000;
    let config = TransactionConfig {
        timeout_max: std::time::Duration::from_secs(100 * 24 * 3600),
        ..TransactionConfig::default()
    };
    let mut t = Alone::new(config);
    let init = |n: i64, timeout_ms| {
        let (transactional_id, new_id) = (format!("id-{n:04}"), Some(ProducerId(n)));
        Request::InitProducerId(InitProducerId {
            transactional_id,
            timeout_ms,
            expected: None,
            new_id,
        })
    };
    for n in 0..2_500 {
        t.ask(init(n, i32::MAX));
    }
    let add = AddPartitions {
        transactional_id: "id-1200".into(),
        producer: producer(1_200, 0),
        partitions: vec![("x".into(), vec![0])],
        verify_only: false,
        coordinator_epoch_min: 0,
    };
    t.ask(Request::AddPartitions(vec![add]));
    t.pass_ms(6 * DAY);
    t.ask(init(1_300, 1));
    assert_eq!(t.replicated.len(), 2_500);
    t.pass_ms(DAY + 2 * 3_600_000);
    let left: Vec<&str> = t.replicated.keys().map(|id| &**id).collect();
    assert_eq!(left, ["id-1200", "id-1300"]);
    t.fail_over();
    assert_eq!(t.replicated.len(), 2);
}

#[test]
fn ids_are_where_kafka_puts_them() {
    assert_eq!(partition_of("my-group", 50), 12);
}
