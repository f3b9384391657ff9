//! Bytes laid out by hand from Kafka's published schemas, read and written.

use super::*;

/// A key or value put together by hand: big-endian numbers and the bytes of string literals.
macro_rules! bytes {
    ($($part:expr),* $(,)?) => {{
        let mut all: Vec<u8> = Vec::new();
        $(all.extend_from_slice(&Part::bytes(&$part));)*
        all
    }};
}

trait Part {
    fn bytes(&self) -> Vec<u8>;
}

impl Part for &str {
    fn bytes(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }
}

macro_rules! number_parts {
    ($($kind:ty),*) => {
        $(impl Part for $kind {
            fn bytes(&self) -> Vec<u8> {
                self.to_be_bytes().to_vec()
            }
        })*
    };
}

number_parts!(u8, i8, i16, i32, i64);

fn key() -> Vec<u8> {
    bytes![0i16, 4i16, "copy"]
}

fn ongoing() -> Transaction {
    Transaction {
        state: State::Ongoing,
        partitions: BTreeMap::from([("in".into(), [0].into()), ("out".into(), [1, 7].into())]),
        started: Some(Timestamp(1_000)),
        ..Transaction::new(
            Producer { id: ProducerId(4_001), epoch: ProducerEpoch(3) },
            60_000,
            Timestamp(1_005),
        )
    }
}

fn record(transaction: &Transaction) -> Record {
    Record::Transaction("copy".into(), Some(Arc::new(transaction.clone())))
}

#[test]
fn a_transaction_is_written_and_read_as_kafka_does() {
    let v1 = bytes![
        1i16, 4_001i64, 3i16, 60_000i32, 1i8, // producer, timeout, Ongoing
        3u8, 3u8, "in", 2u8, 0i32, 0u8, // two topics; compact lengths are one more
        4u8, "out", 3u8, 1i32, 7i32, 0u8, 1_005i64, 1_000i64, 0u8,
    ];
    assert_eq!(record(&ongoing()).store(), (Some(key()), Some(v1.clone())));
    let v0 = bytes![
        0i16, 4_001i64, 3i16, 60_000i32, 1i8, 2i32, 2i16, "in", 1i32, 0i32, 3i16, "out", 2i32,
        1i32, 7i32, 1_005i64, 1_000i64,
    ];
    for bytes in [v1, v0] {
        assert_eq!(Record::load(Some(&key()), Some(&bytes)), Ok(record(&ongoing())));
        for cut in 0..bytes.len() {
            assert!(Record::load(Some(&key()), Some(&bytes[..cut])).is_err(), "cut at {cut}");
        }
    }
    assert_eq!(Record::Transaction("copy".into(), None).store(), (Some(key()), None));
}

#[test]
fn what_epochs_of_their_own_need_is_in_tagged_fields() {
    let decided = Transaction {
        state: State::PrepareCommit,
        previous_id: Some(ProducerId(5)),
        next_id: Some(ProducerId(6)),
        bumped: true,
        partitions: BTreeMap::new(),
        ..ongoing()
    };
    let head = bytes![1i16, 4_001i64, 3i16, 60_000i32, 2i8, 1u8, 1_005i64, 1_000i64];
    let fields = bytes![3u8, 0u8, 8u8, 5i64, 1u8, 8u8, 6i64, 2u8, 2u8, 2i16];
    let bytes = [head.clone(), fields].concat();
    assert_eq!(record(&decided).store().1, Some(bytes.clone()));
    assert_eq!(Record::load(Some(&key()), Some(&bytes)), Ok(record(&decided)));
    // -1 stands for no id; an unknown field is skipped.
    let none = bytes![4u8, 0u8, 8u8, -1i64, 1u8, 8u8, -1i64, 2u8, 2u8, 0i16, 9u8, 1u8, 0u8];
    let plain = Transaction { previous_id: None, next_id: None, bumped: false, ..decided };
    let loaded = Record::load(Some(&key()), Some(&[head, none].concat()));
    assert_eq!(loaded, Ok(record(&plain)));
}

#[test]
fn an_id_without_a_transaction_has_no_partitions_and_no_beginning() {
    let empty = Transaction::new(ongoing().producer, 60_000, Timestamp(1_005));
    let bytes = bytes![1i16, 4_001i64, 3i16, 60_000i32, 0i8, 0u8, 1_005i64, -1i64, 0u8];
    assert_eq!(record(&empty).store().1, Some(bytes.clone()));
    assert_eq!(Record::load(Some(&key()), Some(&bytes)), Ok(record(&empty)));
}

#[test]
fn what_cannot_be_is_refused_and_what_is_newer_is_passed_over() {
    assert_eq!(Record::load(Some(&[0, 9, 1]), None), Ok(Record::Unknown(9)));
    assert_eq!(Record::load(None, None), Err(RecordError::NoKey));
    let load = |value: Vec<u8>| Record::load(Some(&key()), Some(&value)).unwrap_err();
    assert_eq!(load(bytes![2i16]), RecordError::Bytes(primitives::RecordError::Version(2)));
    let with = |id: i64, epoch: i16, state: i8| {
        load(bytes![1i16, id, epoch, 1i32, state, 0u8, 1i64, -1i64, 0u8])
    };
    assert_eq!(with(-1, 0, 0), RecordError::Producer);
    assert_eq!(with(1, i16::MIN, 0), RecordError::Producer);
    assert_eq!(with(1, 0, 6), RecordError::State(6));
    assert_eq!(with(1, 0, -1), RecordError::State(-1));
    // No count is believed.
    let many = load(bytes![1i16, 1i64, 1i16, 1i32, 1i8, 0xffu8, 0xffu8, 0xffu8, 0x7fu8]);
    assert_eq!(many, RecordError::Bytes(primitives::RecordError::Short));
}
