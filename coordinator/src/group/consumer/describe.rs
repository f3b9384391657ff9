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

/// About how many bytes a topic or a partition of an assignment takes, at least.
const ENTRY_BYTES: usize = 24;

/// Most subscribed names in one description. Members share their lists, and a description repeats them.
pub const NAMES_MAX: usize = 250_000;

impl Described {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let assigned = |all: &Partitions| {
            all.values().map(|partitions| (partitions.len() + 1) * ENTRY_BYTES).sum::<usize>()
        };
        let member = |one: &DescribedMember| {
            let others = [&one.instance, &one.rack, &one.pattern].into_iter().flatten();
            let texts = one.id.len() + one.client_id.len() + one.client_host.len();
            let texts = texts + others.map(String::len).sum::<usize>();
            let topics = one.topics.iter().map(|topic| topic.len() + ENTRY_BYTES).sum::<usize>();
            let partitions = assigned(&one.assignment) + assigned(&one.target);
            size_of::<DescribedMember>() + texts + topics + partitions
        };
        self.members.iter().map(member).sum()
    }
}

impl ConsumerGroup {
    /// Describes the whole group. Members beyond [`NAMES_MAX`] are shown without their subscriptions.
    pub fn describe(&self, config: &ConsumerConfig) -> Described {
        let mut names = 0;
        let describe = |(id, value): (&std::rc::Rc<str>, &std::rc::Rc<MemberValue>)| {
            let current = self.current(id);
            names += value.topics.len();
            DescribedMember {
                id: id.to_string(),
                instance: value.instance.as_deref().map(String::from),
                rack: value.rack.clone(),
                client_id: value.client_id.clone(),
                client_host: value.client_host.clone(),
                epoch: current.epoch,
                topics: if names <= NAMES_MAX { (*value.topics).clone() } else { BTreeSet::new() },
                pattern: value.pattern.as_deref().map(String::from),
                is_classic: value.classic.is_some(),
                assignment: current.partitions(),
                target: (*self.target(id)).clone(),
            }
        };
        Described {
            state: self.state().name(),
            epoch: self.epoch,
            assignment_epoch: self.target_epoch,
            assignor: self.assignor(config).name(),
            members: self.members().map(describe).collect(),
        }
    }
}
