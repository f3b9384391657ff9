//! A consumer reads many partitions that have few records each, and none in the cache.

use engine::batch::{BatchBuilder, NewRecord};
use engine::env::sim::End;
use wire::ErrorCode;
use wire::fetch::{FetchRequest, FetchResponse, RequestPartition, RequestTopic};

use crate::broker::Broker;
use crate::costly::create_named;
use crate::shard_moves::{outcome, send};

const PARTITIONS: i32 = 120;

#[test]
fn they_are_read_in_one_round_however_much_the_client_allows_each() {
    let broker = Broker::start(1, 4, &[]);
    let mut builder = BatchBuilder::new(1 << 20);
    builder.push(&NewRecord { value: Some(b"v"), ..Default::default() }).expect("it has room");
    let batch = builder.build().expect("uncompressed");
    broker.client(async |client| {
        let on = client.connect().await;
        create_named(&on, "t", PARTITIONS, &[]).await;
        for index in 0..PARTITIONS as usize {
            send(&on, ("t", index), -1, None, &batch).await;
            assert_eq!(outcome(&on).await.0, ErrorCode::None);
        }
    });
    broker.restart(End::Kill);
    let metrics = broker.metrics.borrow().clone().expect("it has begun");
    broker.client(async |client| {
        let on = client.connect().await;
        client.sleep(std::time::Duration::from_secs(5)).await;
        let part = |partition| RequestPartition {
            partition,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let partitions = (0..PARTITIONS).map(part).collect();
        let topics = vec![RequestTopic { topic: "t", partitions, ..Default::default() }].into();
        let count = || [metrics.sum(|it| &it.partition_reads), metrics.sum(|it| &it.shard_calls)];
        let [reads, calls] = count();
        let answer =
            on.call(&FetchRequest { topics, max_bytes: 4 << 20, ..Default::default() }, 12).await;
        let response: FetchResponse<'_> = answer.read();
        let topic = response.topics.first().expect("one");
        let lens = topic.partitions.iter().map(|it| it.records.expect("records").bytes().len());
        assert_eq!(Vec::from_iter(lens), [batch.len(); PARTITIONS as usize]);
        let [reads, calls] = [count()[0] - reads, count()[1] - calls];
        assert_eq!(reads, 2 * PARTITIONS as u64, "each missed the cache");
        assert!(calls <= 12, "{calls} calls between four shards");
    });
}
