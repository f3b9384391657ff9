//! The reports of bad objects as text, so that a broker can keep them over a restart.
//!
//! A line has the cause, the kind of need with its partition and offset, the object's name and the message, between tabs.

use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use super::Archive;
use crate::bucket::{Cause, Fault};
use crate::remote::Need;

fn encode(name: &str, fault: &Fault, need: Need) -> String {
    let (kind, id, offset) = match need {
        Need::Version(id, version) => ("version", id, version),
        Need::Below(id, end) => ("below", id, end),
    };
    let (cause, message) = (fault.cause.name(), fault.message.replace('\n', " "));
    format!("{cause}\t{kind}\t{}\t{}\t{offset}\t{name}\t{message}\n", id.topic, id.partition)
}

fn decode(line: &str) -> Option<(&str, Fault, Need)> {
    let fields = Vec::from_iter(line.splitn(7, '\t'));
    let [cause, kind, topic, partition, offset, name, message] = fields[..] else { return None };
    let causes = [Cause::Missing, Cause::Damaged, Cause::Archived];
    let cause = causes.into_iter().find(|it| it.name() == cause)?;
    let partition = PartitionIndex(partition.parse().ok()?);
    let id = TopicPartition { topic: TopicId::parse(topic)?, partition };
    let offset = Offset::from_wire(offset.parse().ok()?)?;
    let need = match kind {
        "version" => Need::Version(id, offset),
        "below" => Need::Below(id, offset),
        _ => return None,
    };
    Some((name, Fault::new(cause, message), need))
}

impl Archive {
    /// The bad objects that all shards have reported, and that are still needed.
    pub fn bad_objects(&self) -> String {
        self.forget_needless();
        self.remote
            .bad_objects()
            .iter()
            .map(|(name, (fault, need))| encode(name, fault, *need))
            .collect()
    }

    /// Reports the [`Archive::bad_objects`] of an earlier run again. Each ends as it would have in that run.
    pub fn restore_bad_objects(&self, text: &str) {
        for (name, fault, need) in text.lines().filter_map(decode) {
            self.report_bad_object(name, &fault, need);
        }
    }
}
