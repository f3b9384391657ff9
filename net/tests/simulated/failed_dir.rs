//! A standalone broker loses one of two log directories.

use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord};
use engine::env::sim::{Fault, OpKind};
use wire::ErrorCode;
use wire::metadata::{MetadataRequest, MetadataResponse};

use crate::broker::Broker;
use crate::costly::create_named;
use crate::shard_moves::{outcome, send};

#[test]
fn its_partitions_there_have_no_leader() {
    let broker = Broker::start(1, 2, &[("log.dirs", "/data,/other")]);
    broker.client(async |client| {
        let on = client.connect().await;
        create_named(&on, "t", 4, &[]).await;
        client.sleep(Duration::from_secs(1)).await;
        for kind in [OpKind::Write, OpKind::Sync] {
            broker.fail_disk(Fault::eio(kind).under("/other"));
        }
        let mut builder = BatchBuilder::new(1 << 20);
        builder.push(&NewRecord::default()).expect("it has room");
        let (batch, mut are_served) = (builder.build().expect("uncompressed"), Vec::new());
        for index in 0..4 {
            send(&on, ("t", index), -1, None, &batch).await;
            are_served.push(outcome(&on).await.0 == ErrorCode::None);
        }
        assert!(are_served.contains(&true) && are_served.contains(&false), "{are_served:?}");
        client.sleep(Duration::from_secs(1)).await;
        let answer = on.call(&MetadataRequest { topics: None, ..Default::default() }, 12).await;
        let response: MetadataResponse<'_> = answer.read();
        let partitions = response.topics.first().expect("there is one").partitions;
        assert_eq!(Vec::from_iter(partitions.iter().map(|it| it.leader_id >= 0)), are_served);
    });
}
