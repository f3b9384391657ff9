//! A consumer with a fetch session: the partitions that a response names, their order, and the bytes that it reads.

use std::collections::BTreeMap;

use engine::env::sim::SimEnv;
use net::transport::link::Link;
use wire::fetch::ForgottenTopic;

use super::costs::{LEADER, commit, create};
use super::*;

struct Consumer {
    link: Link<SimEnv>,
    id: TopicPartition,
    session: (i32, i32),
    /// The offsets that the next request names.
    changed: BTreeMap<i32, i64>,
    forgotten: Vec<i32>,
    max_bytes: i32,
    bytes: u64,
}

impl Consumer {
    async fn new(world: &World, ids: &[TopicPartition], max_bytes: i32) -> Consumer {
        let changed = ids.iter().map(|id| (id.partition.0, 0)).collect();
        let link = world.connect(LEADER, CLIENTS).await;
        Consumer {
            link,
            id: ids[0],
            session: (0, 0),
            changed,
            forgotten: Vec::new(),
            max_bytes,
            bytes: 0,
        }
    }

    /// The partitions that the response names, each with the number of its batches.
    async fn fetch(&mut self) -> Vec<(i32, usize)> {
        let partition = |(partition, fetch_offset)| RequestPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let (topic_id, partitions) =
            (self.id.topic, std::mem::take(&mut self.changed).into_iter().map(partition).collect());
        let forgotten = ForgottenTopic {
            topic_id,
            partitions: std::mem::take(&mut self.forgotten).into(),
            ..Default::default()
        };
        let request = FetchRequest {
            max_bytes: self.max_bytes,
            session_id: self.session.0,
            session_epoch: self.session.1,
            topics: vec![RequestTopic { topic_id, partitions, ..Default::default() }].into(),
            forgotten_topics: vec![forgotten].into(),
            ..Default::default()
        };
        let answer = call(&mut self.link, &request, VERSION).await;
        let response: FetchResponse<'_> = answer.decode(VERSION).expect("an answer");
        assert_eq!(response.error_code, ErrorCode::None);
        self.session = (response.session_id, self.session.1 + 1);
        let mut named = Vec::new();
        for part in response.topics.iter().flat_map(|topic| Vec::from_iter(topic.partitions.iter()))
        {
            let (mut bytes, mut count) = (part.records.expect("never null").bytes(), 0);
            self.bytes += bytes.len() as u64;
            while let Ok(header) = engine::batch::Header::peek(bytes) {
                self.changed.insert(part.partition_index, header.next_offset().to_wire());
                (bytes, count) = (&bytes[header.size()..], count + 1);
            }
            named.push((part.partition_index, count));
        }
        named
    }
}

#[test]
fn a_response_names_the_changes_of_the_wanted_partitions_on_any_connection() {
    each_seed(6, |seed| {
        let world = World::with_shards(seed, [1 + seed as usize % 3, 1, 1], |_| ());
        world.sim.run_until(async {
            let ids = create(&world, 20, 1).await;
            let mut consumer = Consumer::new(&world, &ids, i32::MAX).await;
            assert_eq!(consumer.fetch().await.len(), 20);
            for at in 0..6 {
                match at % 3 {
                    0 => consumer.link = world.connect(LEADER, CLIENTS).await,
                    1 => world.sleep(6_000).await,
                    _ => {}
                }
                assert_eq!(consumer.fetch().await, []);
                commit(&world, ids[at as usize]).await;
                assert_eq!(consumer.fetch().await, [(at, 1)]);
                consumer.changed.clear();
                assert_eq!(consumer.fetch().await, [(at, 1)], "the client has not moved on");

                consumer.changed.clear();
                consumer.forgotten = vec![at, 19];
                commit(&world, ids[at as usize]).await;
                assert_eq!(consumer.fetch().await, [], "it is not wanted");
                consumer.changed = [(at, 1), (19, 0)].into();
                assert_eq!(
                    consumer.fetch().await,
                    [(at, 1), (19, 0)],
                    "both are new to the session"
                );
            }
        });
    });
}

#[test]
fn a_limit_of_one_batch_serves_the_partitions_in_turn_and_reads_little_more_than_it_sends() {
    each_seed(4, |seed| {
        let world = World::with_shards(seed, [4, 1, 1], |_| ());
        world.sim.run_until(async {
            let ids = create(&world, 8, 1).await;
            for &id in ids.iter().cycle().take(3 * ids.len()) {
                commit(&world, id).await;
            }
            let metrics = &world.options[0].metrics;
            let read =
                || metrics.stores(|it| &it.hit_bytes) + metrics.stores(|it| &it.missed_bytes);
            let (before, mut consumer) = (read(), Consumer::new(&world, &ids, 1_500).await);
            for turn in (0..8).cycle().take(24) {
                let mut named = consumer.fetch().await;
                named.retain(|(_, batches)| *batches > 0);
                assert_eq!(named, [(turn, 1)]);
            }
            assert!((consumer.bytes..consumer.bytes * 3 / 2).contains(&(read() - before)));
        });
    });
}
