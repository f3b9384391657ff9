//! Reads a replica's disk with the engine alone, without a broker.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use config::topic::effective;
use coordinator::cluster::Topic;
use engine::Store;
use engine::batch::Header;
use engine::ids::{Offset, PartitionIndex, TopicPartition};
use engine::log::{Limit, Log};
use net::broker::storage::log_dirs::partition_dir;

use super::machine::Machine;

/// All batches of a partition.
pub async fn read(
    machine: &Machine,
    topic: &Topic,
    index: PartitionIndex,
) -> Result<Vec<u8>, String> {
    let options = machine.options();
    let env = machine.node.env();
    let id = TopicPartition { topic: topic.id, partition: index };
    let dir = partition_dir(Path::new(&machine.data()), id);
    let config = Rc::new(effective(topic, &options.log, &options.limits));
    let wrong = |error: String| format!("{}-{index} on {}: {error}", topic.name, machine.name());
    let store =
        Store::open(&env, machine.data()).await.map_err(|error| wrong(error.to_string()))?;
    let opened = Log::open(&env, &dir, id, config, store.shared()).await;
    let (log, _) = opened.map_err(|error| wrong(error.to_string()))?;
    let (mut bytes, mut at) = (Vec::new(), log.start());
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: Offset::MAX, at_least_one: true };
        let chunk = log.read(at, limit).await.map_err(|error| wrong(error.to_string()))?;
        chunk.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        at = chunk.next;
    }
    store.close().await.map_err(|error| wrong(error.to_string()))?;
    Ok(bytes)
}

fn headers(mut log: &[u8]) -> impl Iterator<Item = &Header> {
    std::iter::from_fn(move || {
        let header = Header::peek(log).ok()?;
        log = log.get(header.size()..)?;
        Some(header)
    })
}

/// Whether a log lacks records below its end. Replicas compact on their own, so their bytes differ then.
pub fn is_compacted(log: &[u8]) -> bool {
    let records: u64 = headers(log).map(|header| header.record_count() as u64).sum();
    headers(log).last().is_some_and(|last| records < last.next_offset().value())
}

/// The first batch that both logs have, and that ends elsewhere or is of another leader. Compaction changes neither.
pub fn first_divergence(one: &[u8], other: &[u8]) -> Option<Offset> {
    let identity = |it: &Header| (it.base_offset(), (it.next_offset(), it.leader_epoch()));
    let known = BTreeMap::from_iter(headers(one).map(identity));
    let differs = |(base, own): &(Offset, _)| known.get(base).is_some_and(|theirs| theirs != own);
    headers(other).map(identity).find(differs).map(|(base, _)| base)
}

/// Cuts off the batches that only one of two replicas has evicted.
pub fn trim_to_common_start(one: &mut Vec<u8>, other: &mut Vec<u8>) {
    let start = |log: &[u8]| headers(log).next().map_or(Offset::MAX, Header::base_offset);
    let start = start(one).max(start(other));
    for log in [one, other] {
        let below: usize =
            headers(log).take_while(|it| it.base_offset() < start).map(Header::size).sum();
        log.drain(..below);
    }
}
