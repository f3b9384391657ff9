//! The copy of a topic that [`super::copier`] makes, as readers of committed data see it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use engine::env::sim::Node;
use engine::wait::Watch;
use wire::fetch::{FetchRequest, FetchResponse, RequestPartition, RequestTopic};
use wire::metadata::{MetadataRequest, MetadataResponse};
use wire::{ErrorCode, metadata};

use super::client::ClusterClient;
use super::consumer::read_whole;
use super::copier::{COPY, copy};
use super::line::{Client, Come, gone};
use super::oracle::{Invariant, Kept, Place, Tag, broken};
use super::world::{HEALTHY_MAX, SpawnClient, TOPICS, World};

/// The copies of a run.
pub struct Copies {
    nodes: Vec<Node>,
    /// Records that were copied and read.
    pub copied: Cell<u64>,
}

/// One partition as a reader of committed data has seen it.
#[derive(Default)]
struct Seen {
    next: u64,
    tags: Vec<Tag>,
    /// The last stable offset and the high watermark.
    stable: u64,
    watermark: u64,
}

impl Copies {
    pub fn new(node: impl Fn() -> Node) -> Copies {
        let nodes = (0..TOPICS[0].partitions + 1).map(|_| node()).collect();
        Copies { nodes, copied: Cell::new(0) }
    }

    /// Lets the copiers begin.
    pub fn begin(&self, world: &World, finish: &Watch) {
        for partition in 0..TOPICS[0].partitions {
            let name = format!("copier-{partition}");
            let member = world.member_on(&self.nodes[partition as usize], 300 + partition, &name);
            let env = member.client.env.clone();
            env.spawn_client(copy(member, partition as i32, finish.clone()));
        }
    }

    /// Waits until everything is copied, and compares.
    pub async fn settle(&self, world: &World) -> Kept {
        let node = self.nodes.last().expect("one is nobody's");
        for partition in 0..TOPICS[0].partitions as i32 {
            let member = world.member_on(node, 400 + partition as u32, "auditor");
            let mut seen = Seen::default();
            let mut until = world.sim.now().after(HEALTHY_MAX);
            loop {
                world.oracle.verdict()?;
                let before = seen.tags.len();
                let place = Place { topic: 0, partition };
                let compared = async {
                    member.refresh().await?;
                    let source = read_whole(&member, place).await?.records;
                    read_committed(&member, partition, &mut seen).await?;
                    Ok(source)
                };
                let left = match compared.await {
                    Ok(source) => {
                        if !source.starts_with(&seen.tags) {
                            let at = seen.tags.iter().zip(&source).take_while(|(a, b)| a == b);
                            let how = format!(
                                "{} records of {place:?} were copied, of {}, and differ from {} on",
                                seen.tags.len(),
                                source.len(),
                                at.count(),
                            );
                            return broken(Invariant::ExactlyOnceCopy, how);
                        }
                        if seen.tags.len() == source.len() && seen.stable == seen.watermark {
                            self.copied.set(self.copied.get() + source.len() as u64);
                            break;
                        }
                        let (copied, all) = (seen.tags.len(), source.len());
                        let (stable, watermark) = (seen.stable, seen.watermark);
                        format!("{copied} of {all} copied, stable up to {stable} of {watermark}")
                    }
                    Err(stop) => {
                        member.lose_all();
                        if !member.again(&stop).await {
                            return world.oracle.verdict();
                        }
                        "it cannot be read".to_owned()
                    }
                };
                // With the smallest blocks a Fetch gets one record from the bucket. The copy only has to go on growing.
                if world.tiers.is_some() && seen.tags.len() > before {
                    until = until.max(world.sim.now().after(std::time::Duration::from_secs(5)));
                }
                if world.sim.now() > until {
                    let how = format!("partition {partition} of the copy: {left}");
                    return broken(Invariant::NoHangingTransaction, how);
                }
                member.client.sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

/// Reads on, as a consumer with `isolation.level=read_committed` does.
async fn read_committed(member: &ClusterClient, partition: i32, seen: &mut Seen) -> Come {
    let line = member.any().await?;
    let topics = [metadata::RequestTopic { name: Some(COPY), ..Default::default() }];
    let message = MetadataRequest { topics: Some((&topics).into()), ..Default::default() };
    let answer = line.call(&message, 12).await?;
    let response: MetadataResponse<'_> = answer.read()?;
    let topic = response.topics.first();
    let found = topic
        .and_then(|topic| topic.partitions.iter().find(|part| part.partition_index == partition));
    let leader = found.map_or(-1, |part| part.leader_id);
    let broker = response.brokers.iter().find(|broker| broker.node_id == leader);
    let Some(broker) = broker else { return gone("the copy has no leader") };
    let Ok(ip) = broker.host.parse() else { return gone("no address") };
    let broker = SocketAddr::new(ip, broker.port as u16);
    let line = Client { broker, ..member.client.clone() }.try_connect().await?;
    loop {
        let partitions = [RequestPartition {
            partition,
            fetch_offset: seen.next as i64,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }];
        let topics =
            [RequestTopic { topic: COPY, partitions: (&partitions).into(), ..Default::default() }];
        let message =
            FetchRequest { isolation_level: 1, topics: (&topics).into(), ..Default::default() };
        let answer = line.call(&message, 12).await?;
        let response: FetchResponse<'_> = answer.read()?;
        let part = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(part) = part else { return gone("nothing was answered") };
        if part.outcome() != ErrorCode::None {
            return gone(format!("the copy: {}", part.outcome()));
        }
        (seen.stable, seen.watermark) =
            (part.last_stable_offset as u64, part.high_watermark as u64);
        let mut begins: Vec<(i64, i64)> = part
            .aborted_transactions
            .iter()
            .flat_map(|all| {
                all.iter().map(|one| (one.first_offset, one.producer_id)).collect::<Vec<_>>()
            })
            .collect();
        begins.sort_unstable();
        let mut begins = begins.into_iter().peekable();
        let mut aborted = BTreeSet::new();
        let before = seen.next;
        for batch in engine::batch::batches(part.records.map_or(&[][..], |records| records.bytes()))
        {
            let batch = batch.expect("checked when it was appended");
            let (base, next) = (batch.base_offset().value(), batch.next_offset().value());
            while let Some((_, id)) = begins.next_if(|(first, _)| *first <= base as i64) {
                aborted.insert(id);
            }
            let producer = batch.producer().map(|producer| producer.id.0);
            if batch.attributes().is_control() {
                // Whatever it ended is over.
                producer.map(|id| aborted.remove(&id));
            } else if !producer.is_some_and(|id| aborted.contains(&id)) {
                let mut scratch = Vec::new();
                let records = batch.records(&mut scratch, 1 << 20).expect("checked before");
                for (offset, record) in (base..).zip(records) {
                    let record = record.expect("checked when it was appended");
                    if offset >= seen.next {
                        let tag = record.value.and_then(Tag::read);
                        seen.tags.push(tag.expect("copied from the test's own"));
                    }
                }
            }
            seen.next = next;
        }
        if seen.next == before {
            return Ok(());
        }
    }
}
