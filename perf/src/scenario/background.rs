//! Work that three brokers do in the background, on a topic of its own: a rebuild, a compaction, or uploads.

use std::fs;
use std::path::Path;

use client::admin::{Alter, Resource, all};
use engine::batch::{BatchBuilder, NewRecord};
use wire::list_offsets::LATEST_TIERED;

use super::Name;
use crate::cluster::nodes::{BROKERS, Nodes};
use crate::cluster::view;
use crate::error::{PerfError, named};
use crate::produce::write_in_turn;
use crate::template::{now, random_bytes};
use crate::topic::{self, Topic};

const TOPIC: &str = "background";
/// The topic has about so many bytes, in segments of a 16th.
const BYTES: usize = 512 << 20;
/// Each batch has these keys, with values of 1,000 bytes.
const KEYS: u16 = 250;

/// The brokers' settings for this work. Uploads go to the directory `bucket`.
pub fn settings(name: Name, bucket: &Path) -> Vec<String> {
    match name {
        Name::Compaction => vec!["log.cleaner.backoff.ms=100".into()],
        Name::Uploads => vec![
            "remote.log.storage.system.enable=true".into(),
            "remote.log.manager.task.interval.ms=100".into(),
            "remote.log.upload.interval.ms=100".into(),
            format!("rsm.config.storage.root={}", bucket.display()),
        ],
        _ => Vec::new(),
    }
}

/// Fills the topic. The first broker leads it.
pub fn prepare(nodes: &Nodes) -> Result<Topic, PerfError> {
    let topic = view::create(nodes, TOPIC, &[BROKERS.to_vec()])?;
    set(nodes, "segment.bytes", &(BYTES / 16).to_string())?;
    let (mut builder, mut value, mut state) = (BatchBuilder::new(u32::MAX), [0; 1_000], 1);
    for key in (0..KEYS).map(u16::to_be_bytes) {
        random_bytes(&mut value, &mut state);
        let record =
            NewRecord { timestamp: now(), key: Some(&key), value: Some(&value), headers: &[] };
        builder.push(&record).expect("far below 2 GiB");
    }
    let batch = builder.build().expect("nothing is compressed");
    write_in_turn(&topic, &batch, BYTES / batch.len())?;
    Ok(topic)
}

fn set(nodes: &Nodes, name: &str, value: &str) -> Result<(), PerfError> {
    let topic = Resource::Topic(TOPIC.into());
    Ok(nodes.admin(BROKERS[0]).alter_configs(&topic, &[(name, Alter::Set(value))])?)
}

/// The last broker loses the topic's files, and copies them again.
pub fn rebuild(nodes: &mut Nodes, topic: &Topic) -> Result<(), PerfError> {
    nodes.stop(BROKERS[2])?;
    let dir = nodes.log_dir(BROKERS[2]).join(topic.id.to_string());
    fs::remove_dir_all(&dir).map_err(named("removing", &dir))?;
    nodes.revive(BROKERS[2])?;
    view::until_in_sync(nodes, topic, BROKERS[2])
}

/// All brokers compact the topic.
pub fn compact(nodes: &Nodes) -> Result<(), PerfError> {
    set(nodes, "cleanup.policy", "compact")?;
    let mut admin = nodes.admin(BROKERS[0]);
    view::until("the compaction", || {
        let dirs = all(admin.log_dirs(None)?)?.into_values().flatten();
        let replicas = dirs.flat_map(|dir| dir.replicas).filter(|it| it.id.topic == TOPIC);
        let compacted = replicas.filter(|it| it.bytes < (BYTES / 8) as u64).count();
        Ok((compacted == BROKERS.len()).then_some(()))
    })
}

/// The leader uploads the topic.
pub fn upload(nodes: &Nodes, topic: &Topic) -> Result<(), PerfError> {
    let last = topic::ends(topic)?[0] - 1;
    set(nodes, "remote.storage.enable", "true")?;
    view::until("the uploads", || {
        Ok((topic::offsets(topic, LATEST_TIERED)?[0] >= last).then_some(()))
    })
}
