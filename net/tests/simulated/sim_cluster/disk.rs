//! Reads a replica's disk with the engine alone, without a broker.

use std::path::Path;
use std::rc::Rc;

use coordinator::cluster::Topic;
use engine::ids::{Offset, PartitionIndex, TopicPartition};
use engine::log::{Limit, Log, Shared};
use net::broker::log_dirs::partition_dir;
use net::config::topic::effective;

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
    let shared = Shared::new(options.bounds);
    let wrong = |error: String| format!("{}-{index} on {}: {error}", topic.name, machine.name());
    let opened = Log::open(&env, &dir, id, config, &shared).await;
    let (log, _) = opened.map_err(|error| wrong(error.to_string()))?;
    let (mut bytes, mut at) = (Vec::new(), log.start());
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: Offset::MAX, at_least_one: true };
        let chunk = log.read(at, limit).await.map_err(|error| wrong(error.to_string()))?;
        chunk.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        at = chunk.next;
    }
    Ok(bytes)
}
