//! Byte quotas among clients that try to get more than theirs, or to leave others none.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use wire::client_quotas::{AlterClientQuotasRequest, Alteration, EntityPart, QuotaOp};
use wire::message::Float;

use crate::broker::{Broker, Client, Connection};
use crate::costly::create;
use crate::long_batches::{base_of, produce};

/// All clients with the same id share 10 KB a second.
async fn limit_bytes(on: &Connection) {
    let entity = [EntityPart { entity_type: "client-id", entity_name: None }];
    let ops = [QuotaOp { key: "producer_byte_rate", value: Float(10_000.0), remove: false }];
    let entries = [Alteration { entity: (&entity).into(), ops: (&ops).into() }];
    let request = AlterClientQuotasRequest { entries: (&entries).into(), validate_only: false };
    on.call(&request, 1).await;
}

/// Writes a record of so many zeros, and returns how long that took.
async fn write(client: &Client, on: &Connection, bytes: usize) -> Duration {
    let (mut builder, value) = (BatchBuilder::new(1 << 20), vec![0; bytes]);
    let record = NewRecord { key: Some(b"k"), value: Some(&value), ..Default::default() };
    builder.push(&record).expect("it has room");
    let (frame, begun) = (produce(0, &builder.build().expect("a batch")), client.now());
    base_of(&on.exchange(&frame).await.expect("an answer"));
    client.now().since(begun)
}

#[test]
fn a_host_that_exceeds_a_shared_quota_delays_only_itself() {
    let broker = Broker::start(1, 2, &[]);
    let other = broker.other_host();
    broker.client(async |greedy| {
        let (on, modest) = (greedy.connect().await, other.connect().await);
        create(&on, 1, &[]).await;
        limit_bytes(&on).await;
        let begun = greedy.now();
        write(&greedy, &on, 900_000).await;
        for _ in 0..20 {
            assert_eq!(write(&other, &modest, 100).await.as_secs(), 0);
        }
        write(&greedy, &on, 100).await;
        assert_eq!(greedy.now().since(begun).as_secs(), 89);
    });
}
