//! The schema registry's appends to `_schemas`, which name their offset.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Stamp, stamp};
use engine::env::sim::End;
use engine::ids::{LeaderEpoch, Offset};
use wire::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use wire::produce::{
    ACKS_ALL_AT_OFFSET, ProduceRequest, ProduceResponse, RequestPartition, RequestTopic,
};
use wire::{ErrorCode, Records};

use crate::broker::{Broker, Connection};
use crate::costly::create_named;

async fn append(on: &Connection, name: &str, acks: i16, at: i32) -> Result<i64, ErrorCode> {
    let mut builder = BatchBuilder::new(1 << 10);
    builder.push(&NewRecord::default()).expect("it has room");
    let mut bytes = builder.build().expect("uncompressed");
    stamp(&mut bytes, Stamp { base_offset: Offset::new(0), leader_epoch: LeaderEpoch(at) });
    let partitions =
        vec![RequestPartition { index: 0, records: Some(Records::Here(&bytes)) }].into();
    let topics = vec![RequestTopic { name, partitions, ..Default::default() }].into();
    let request = ProduceRequest { transactional_id: None, acks, timeout_ms: 5_000, topics };
    let answer = on.call(&request, 12).await;
    let response: ProduceResponse<'_> = answer.read();
    let one = response.topics.first().and_then(|it| it.partitions.first()).expect("one");
    one.error_code.is_none().then_some(one.base_offset).ok_or(one.error_code)
}

fn with_topics(settings: &[(&'static str, &str)]) -> Broker {
    let broker = Broker::start(1, 2, settings);
    broker.client(async |client| {
        let on = client.connect().await;
        create_named(&on, "_schemas", 1, &[]).await;
        create_named(&on, "t", 1, &[]).await;
        client.sleep(Duration::from_secs(1)).await;
    });
    broker
}

#[test]
fn only_one_append_wins_each_offset() {
    let broker = with_topics(&[]);
    for end in [0, 1] {
        broker.client(async |client| {
            let (one, other) = (client.connect().await, client.connect().await);
            let at = async |on, offset| append(on, "_schemas", ACKS_ALL_AT_OFFSET, offset).await;
            assert_eq!(at(&one, end + 1).await, Err(ErrorCode::OffsetOutOfRange));
            let both = futures_lite::future::zip(at(&one, end), at(&other, end)).await;
            let mut both = [both.0, both.1];
            both.sort_by_key(Result::is_err);
            assert_eq!(both, [Ok(end.into()), Err(ErrorCode::OffsetOutOfRange)]);
        });
        broker.restart(End::Kill);
    }
}

#[test]
fn a_broker_with_a_registry_keeps_others_from_its_topic() {
    for listener in ["", "127.0.0.1:8081"] {
        with_topics(&[("schema.registry.listener", listener)]).client(async |client| {
            let (on, is_on) = (client.connect().await, !listener.is_empty());
            let elsewhere = append(&on, "t", ACKS_ALL_AT_OFFSET, 0).await;
            assert_eq!(elsewhere, Err(ErrorCode::InvalidRequiredAcks));
            let plain = append(&on, "_schemas", -1, -1).await;
            assert_eq!(plain, if is_on { Err(ErrorCode::InvalidTopic) } else { Ok(0) });
            let topic_names = vec!["_schemas"].into();
            let request =
                DeleteTopicsRequest { topic_names, timeout_ms: 5_000, ..Default::default() };
            let answer = on.call(&request, 5).await;
            let response: DeleteTopicsResponse<'_> = answer.read();
            let code = response.topics.first().expect("one").error_code;
            assert_eq!(code, if is_on { ErrorCode::PolicyViolation } else { ErrorCode::None });
        });
    }
}
