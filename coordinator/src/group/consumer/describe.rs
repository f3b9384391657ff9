//! A group as ConsumerGroupDescribe shows it.

use std::collections::BTreeSet;

use super::records::MemberValue;
use super::{ConsumerConfig, ConsumerGroup};
use crate::group::assignor::Partitions;

/// A group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Its state, by Kafka's name.
    pub state: &'static str,
    /// Its epoch.
    pub epoch: i32,
    /// The epoch that the target assignment was made for.
    pub assignment_epoch: i32,
    /// The assignor in use.
    pub assignor: &'static str,
    /// Its members, by id.
    pub members: Vec<DescribedMember>,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub id: String,
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// The rack that it is in.
    pub rack: Option<String>,
    /// Its client id.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// Its epoch.
    pub epoch: i32,
    /// The topics that it is subscribed to, by name.
    pub topics: BTreeSet<String>,
    /// The same by a regular expression.
    pub pattern: Option<String>,
    /// It speaks the classic protocol.
    pub is_classic: bool,
    /// Its current assignment.
    pub assignment: Partitions,
    /// Its target assignment.
    pub target: Partitions,
}

/// About how many bytes a partition of an assignment takes.
const PARTITION_BYTES: usize = 24;
/// The same for a topic: two trees and two lists, and the name that the response adds to its id.
const TOPIC_BYTES: usize = 200 + crate::cluster::names::TOPIC_NAME_BYTES_MAX;
/// The same for a subscribed name, beyond its text.
const NAME_BYTES: usize = 64;

/// Most subscribed names in one description. Members share their lists, and a description repeats them.
pub const NAMES_MAX: usize = 250_000;
/// Most bytes of those names.
pub const NAMES_BYTES_MAX: usize = 16 << 20;
/// Most bytes of one description.
pub const BYTES_MAX: usize = 64 << 20;

impl DescribedMember {
    fn size(&self) -> usize {
        let assigned = |all: &Partitions| {
            all.values()
                .map(|partitions| TOPIC_BYTES + partitions.len() * PARTITION_BYTES)
                .sum::<usize>()
        };
        let others = [&self.instance, &self.rack, &self.pattern].into_iter().flatten();
        let texts = self.id.len() + self.client_id.len() + self.client_host.len();
        let texts = texts + others.map(String::len).sum::<usize>();
        let topics = self.topics.iter().map(|topic| topic.len() + NAME_BYTES).sum::<usize>();
        let partitions = assigned(&self.assignment) + assigned(&self.target);
        size_of::<DescribedMember>() + texts + topics + partitions
    }
}

impl Described {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        self.members.iter().map(DescribedMember::size).sum()
    }
}

impl ConsumerGroup {
    /// Describes the whole group. Members beyond [`NAMES_MAX`] or [`NAMES_BYTES_MAX`] are shown without
    /// their subscriptions. `None`: it takes more than [`BYTES_MAX`] even so.
    pub fn describe(&self, config: &ConsumerConfig) -> Option<Described> {
        let (mut names, mut names_bytes, mut room) = (0, 0, BYTES_MAX);
        let describe = |(id, value): (&std::sync::Arc<str>, &std::sync::Arc<MemberValue>)| {
            let current = self.current(id);
            names += value.topics.len();
            names_bytes += value.topics.bytes();
            let has_names = names <= NAMES_MAX && names_bytes <= NAMES_BYTES_MAX;
            let member = DescribedMember {
                id: id.to_string(),
                instance: value.instance.as_deref().map(String::from),
                rack: value.rack.clone(),
                client_id: value.client_id.clone(),
                client_host: value.client_host.clone(),
                epoch: current.epoch,
                topics: if has_names { (*value.topics).clone() } else { BTreeSet::new() },
                pattern: value.pattern.as_deref().map(String::from),
                is_classic: value.classic.is_some(),
                assignment: current.partitions(),
                target: (*self.target(id)).clone(),
            };
            room = room.checked_sub(member.size())?;
            Some(member)
        };
        Some(Described {
            state: self.state().name(),
            epoch: self.epoch,
            assignment_epoch: self.target_epoch,
            assignor: self.assignor(config).name(),
            members: self.members().map(describe).collect::<Option<_>>()?,
        })
    }
}
