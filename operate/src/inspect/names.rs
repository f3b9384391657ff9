//! The names of topics, from the copy of the cluster's metadata that a controller stores.
//!
//! A topic id never gets another name. So every readable file counts, in any order, committed or not.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use coordinator::cluster::Record;
use coordinator::quorum::offline;
use coordinator::records::snapshot;
use engine::ids::TopicId;

use super::{entries, file_name};

/// The topics that the metadata in `log_dir` names. A broker that is no controller stores none.
pub(crate) fn stored(log_dir: &Path) -> BTreeMap<TopicId, String> {
    let dir = coordinator::metadata::directory(log_dir);
    let mut topics = Vec::new();
    for path in entries(&dir).unwrap_or_default() {
        if file_name(&path).starts_with("snapshot.")
            && let Ok(bytes) = fs::read(&path)
            && let Some(body) = offline::snapshot_body(&bytes)
            && let Ok((cluster, _)) = snapshot::decode(&body)
        {
            topics.extend(cluster.topics().cloned());
        }
    }
    for path in entries(&dir.join("log")).unwrap_or_default() {
        let first = file_name(&path).strip_suffix(".entries").and_then(|it| it.parse().ok());
        let (Some(first), Ok(bytes)) = (first, fs::read(&path)) else { continue };
        for record in offline::segment_records(&bytes, first) {
            if let Ok(Record::TopicCreated(topic)) = Record::decode(&record) {
                topics.push(topic);
            }
        }
    }
    topics.iter().map(|topic| (topic.id, topic.name.to_string())).collect()
}
