//! Consumer groups of KIP-848. Members report their subscriptions in heartbeats, the broker assigns
//! the partitions, and each member moves from its current to its target assignment independently.
//!
//! ```text
//! heartbeat ─► member (what it wants) ─► group epoch ─► target assignment ─► member epoch
//!              record 5                  record 3       records 7, 6         record 8
//! ```
//!
//! Any change of the subscriptions or the subscribed topics begins a new *group epoch*. Each group
//! epoch gets a *target assignment*. A member reaches the target's epoch when it has revoked the
//! partitions outside its target. It receives its new partitions as soon as other members release
//! them (`reconcile`). A member that sends an old epoch is fenced.
//!
//! A [`ConsumerGroup`] is replicated state: only [`ConsumerGroup::apply`] changes it. Decisions are
//! functions of it ([`heartbeat`], [`classic`] for members of the old protocol, [`expiry`]), which
//! answer and append records; [`volatile::Volatile`] is what may be forgotten. They look at topics through
//! [`topics::Topics`], and are called by the machine of groups.
//!
//! Invariants, tried by `tests/simulated/groups.rs` on seeds, and by `mutant` on the code itself:
//! * **OneOwnerPerPartition**: no partition is in the hands of two members who do what they are
//!   told.
//! * **EpochsNeverRegress**: what a member is told of its epoch only grows while it is a member.
//! * **EveryoneIsServed**: once faults end, everybody has the target assignment, which is whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::ids::{PartitionIndex, TopicId};
use engine::time::Timestamp;

use super::assignor::Partitions;
use crate::cluster::map::SharedMap;

pub mod classic;
pub mod config;
pub mod convert;
pub mod describe;
pub mod embedded;
pub mod expiry;
mod fault;
pub mod heartbeat;
pub(crate) mod mutant;
pub mod names;
pub(crate) mod offsets;
pub mod patterns;
mod pending;
pub(crate) mod reconcile;
pub mod records;
mod subscription;
pub mod times;
pub mod topics;
pub(crate) mod volatile;

pub use config::ConsumerConfig;
pub use fault::Fault;
pub use mutant::Mutant;
pub use pending::{ConsumerContext, DEPARTURE_BYTES_MAX, Effects};
pub use records::Record;
pub use times::Times;
pub use volatile::Volatile;

use names::Names;
use patterns::Amount;
use records::{Assigned, Change, Current, GroupValue, MemberState, MemberValue, PatternValue};

/// Epoch with which a member joins.
pub const JOIN_EPOCH: i32 = 0;
/// Epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// Epoch with which a static member leaves temporarily. It keeps this epoch while it is away.
pub const AWAY_EPOCH: i32 = -2;

/// Each decision that changes a group works on a copy, and most change one of its members.
type GroupMap<K, V> = SharedMap<K, V, 32>;

/// The stored state of one group.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct ConsumerGroup {
    epoch: i32,
    topics_hash: i64,
    created: Option<Timestamp>,
    target_epoch: i32,
    members: GroupMap<Arc<str>, Arc<MemberValue>>,
    currents: GroupMap<Arc<str>, Arc<Current>>,
    targets: GroupMap<Arc<str>, Arc<Partitions>>,
    /// How many members bring each list of names. Follows from `members`.
    list_users: GroupMap<Names, usize>,
    /// How many partitions of each topic the targets have. Follows from `targets`.
    targeted: GroupMap<TopicId, usize>,
    patterns: BTreeMap<Arc<str>, Arc<PatternValue>>,
    /// How many members subscribe to each regular expression. Follows from `members`.
    pattern_users: BTreeMap<Arc<str>, usize>,
    /// By `group.instance.id`, which member it is. Follows from `members`.
    instances: GroupMap<Arc<str>, Arc<str>>,
    /// How many members own or are revoking each partition. Derived from `currents`. At most one,
    /// except during replay of a compacted log, which may lack the record that released a partition
    /// (KAFKA-19862).
    owners: BTreeMap<TopicId, Arc<BTreeMap<PartitionIndex, u32>>>,
}

/// The state of a group (KIP-848).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has no members.
    Empty,
    /// Its target assignment is not that of its epoch.
    Assigning,
    /// Some member has not reached its target.
    Reconciling,
    /// Every member has its target assignment.
    Stable,
}

impl State {
    /// Kafka's name of it.
    pub const fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Assigning => "Assigning",
            State::Reconciling => "Reconciling",
            State::Stable => "Stable",
        }
    }
}

impl ConsumerGroup {
    /// Applies one record of this group. The first record with a value creates the group, and the
    /// tombstone of [`Change::Group`] deletes it. The last record of each key wins, in any order
    /// that compaction leaves.
    pub fn apply(slot: &mut Option<ConsumerGroup>, change: &Change) {
        let is_tombstone = match change {
            Change::Group(None) => {
                *slot = None;
                return;
            }
            Change::PartitionMetadata(_) => return,
            Change::Group(Some(_)) => false,
            Change::Member(_, value) => value.is_none(),
            Change::TargetEpoch(value) => value.is_none(),
            Change::Target(_, value) => value.is_none(),
            Change::Current(_, value) => value.is_none(),
            Change::Pattern(_, value) => value.is_none(),
        };
        if slot.is_some() || !is_tombstone {
            slot.get_or_insert_default().change(change);
        }
    }

    fn change(&mut self, change: &Change) {
        match change {
            Change::Group(value) => {
                let value = value.as_ref().expect("tombstones are handled by the caller");
                self.epoch = value.epoch;
                self.topics_hash = value.topics_hash;
                self.created = value.created;
            }
            Change::PartitionMetadata(_) => {}
            Change::Member(id, value) => self.change_member(id, value.clone()),
            Change::TargetEpoch(epoch) => self.target_epoch = epoch.unwrap_or_default(),
            Change::Target(id, value) => self.change_target(id, value.clone()),
            Change::Current(id, value) => self.change_current(id, value.clone()),
            Change::Pattern(text, Some(value)) => {
                self.patterns.insert(text.clone(), value.clone());
            }
            Change::Pattern(text, None) => _ = self.patterns.remove(text),
        }
    }

    fn change_member(&mut self, id: &Arc<str>, mut value: Option<Arc<MemberValue>>) {
        // Equal lists are kept once, so that they are compared by their address from now on.
        if let Some(member) = &mut value {
            if let Some((like, _)) = self.list_users.entry(&member.topics) {
                Arc::make_mut(member).topics = like.clone();
            }
            count(&mut self.list_users, &member.topics, |users| users + 1);
        }
        if let Some(before) = self.members.get(id) {
            count(&mut self.list_users, &before.topics, |users| users - 1);
        }
        if let Some(text) = self.members.get(id).and_then(|member| member.pattern.clone())
            && let Some(count @ 2..) = self.pattern_users.remove(&text)
        {
            self.pattern_users.insert(text, count - 1);
        }
        if let Some(text) = value.as_ref().and_then(|member| member.pattern.clone()) {
            *self.pattern_users.entry(text).or_default() += 1;
        }
        let before = self.members.get(id).and_then(|member| member.instance.clone());
        if let Some(instance) = before
            && self.instances.get(&instance) == Some(id)
        {
            self.instances.remove(&instance);
        }
        if let Some(instance) = value.as_ref().and_then(|member| member.instance.clone()) {
            self.instances.insert(instance, id.clone());
        }
        replace(&mut self.members, id, value);
    }

    fn change_target(&mut self, id: &Arc<str>, value: Option<Arc<Partitions>>) {
        for (topic, all) in value.iter().flat_map(|it| it.iter()) {
            count(&mut self.targeted, topic, |count| count + all.len());
        }
        for (topic, all) in self.targets.get(id).into_iter().flat_map(|it| it.iter()) {
            count(&mut self.targeted, topic, |count| count - all.len());
        }
        replace(&mut self.targets, id, value);
    }

    fn change_current(&mut self, id: &Arc<str>, value: Option<Arc<Current>>) {
        if let Some(before) = self.currents.get(id).cloned() {
            self.count_owners(&before, |count| count.saturating_sub(1));
        }
        if let Some(now) = &value {
            self.count_owners(now, |count| count + 1);
        }
        replace(&mut self.currents, id, value);
    }

    fn count_owners(&mut self, current: &Current, change: impl Fn(u32) -> u32) {
        for (topic, partitions) in current.assigned.iter().chain(&current.revoking) {
            let counts = Arc::make_mut(self.owners.entry(*topic).or_default());
            for partition in partitions.keys() {
                match change(counts.get(partition).copied().unwrap_or_default()) {
                    0 => _ = counts.remove(partition),
                    count => _ = counts.insert(*partition, count),
                }
            }
            if counts.is_empty() {
                self.owners.remove(topic);
            }
        }
    }

    /// The group epoch: the version of its members and topics.
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// The epoch that the target assignment was made for.
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch
    }

    /// Its members, by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Arc<MemberValue>)> {
        let mut all = self.members.iter();
        (0..self.members.len()).map(move |_| all.next().expect("the map has counted them"))
    }

    /// A member's metadata and subscription.
    pub fn member(&self, id: &str) -> Option<&Arc<MemberValue>> {
        self.members.get(id)
    }

    /// The regular expressions that members use.
    pub fn patterns(&self) -> Amount {
        let names = self.patterns.values().map(|pattern| pattern.topics.len()).sum();
        Amount { patterns: self.patterns.len(), names }
    }

    /// The bytes of the names that they match.
    pub(in crate::group) fn matched_bytes(&self) -> usize {
        self.patterns.values().flat_map(|it| it.topics.iter()).map(String::len).sum()
    }

    /// The texts of these expressions.
    pub fn pattern_texts(&self) -> impl Iterator<Item = &str> {
        self.patterns.keys().map(|text| &**text)
    }

    /// The member that has this `group.instance.id`.
    pub fn static_member(&self, instance: &str) -> Option<&Arc<str>> {
        self.instances.get(instance)
    }

    /// A member's current assignment. A new member's is empty, in epoch 0.
    pub fn current(&self, id: &str) -> Arc<Current> {
        self.currents.get(id).cloned().unwrap_or_else(|| Arc::new(Current::new(JOIN_EPOCH)))
    }

    /// A member's target assignment.
    pub fn target(&self, id: &str) -> Arc<Partitions> {
        self.targets.get(id).cloned().unwrap_or_default()
    }

    /// The group's state.
    pub fn state(&self) -> State {
        let is_there = |id: &Arc<str>| {
            let current = self.current(id);
            current.state == MemberState::Stable && current.epoch == self.target_epoch
        };
        if self.members.is_empty() {
            State::Empty
        } else if self.epoch > self.target_epoch {
            State::Assigning
        } else if self.members.keys().all(is_there) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    /// All topics that members subscribe to.
    pub fn subscribed(&self) -> std::collections::BTreeSet<&str> {
        let matched = self.pattern_users.keys().filter_map(|text| self.patterns.get(text));
        let named = self.lists().flat_map(|list| list.iter().map(|name| &name[..]));
        named
            .chain(matched.flat_map(|pattern| pattern.topics.iter().map(|name| &name[..])))
            .collect()
    }

    /// The tombstones that delete the group, dependent records first.
    pub fn tombstones(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        changes.extend(self.currents.keys().map(|id| Change::Current(id.clone(), None)));
        changes.extend(self.targets.keys().map(|id| Change::Target(id.clone(), None)));
        changes.push(Change::TargetEpoch(None));
        changes.extend(self.members.keys().map(|id| Change::Member(id.clone(), None)));
        changes.extend(self.patterns.keys().map(|text| Change::Pattern(text.clone(), None)));
        changes.push(Change::Group(None));
        changes
    }

    /// Whether no member other than `member` owns or is revoking the partition.
    fn is_free_for(&self, member: &Current, topic: TopicId, partition: PartitionIndex) -> bool {
        let holds = |of: &Assigned| of.get(&topic).is_some_and(|all| all.contains_key(&partition));
        let mine = u32::from(holds(&member.assigned)) + u32::from(holds(&member.revoking));
        let all = self.owners.get(&topic).and_then(|counts| counts.get(&partition));
        all.is_none_or(|count| *count <= mine)
    }
}

impl Current {
    /// An empty assignment in this epoch.
    pub fn new(epoch: i32) -> Current {
        Current {
            epoch,
            previous_epoch: epoch,
            state: MemberState::Stable,
            assigned: Assigned::new(),
            revoking: Assigned::new(),
        }
    }

    /// The partitions that the member may use, without epochs.
    pub fn partitions(&self) -> Partitions {
        without_epochs(&self.assigned)
    }
}

fn without_epochs(assigned: &Assigned) -> Partitions {
    let plain = |(topic, all): (&TopicId, &BTreeMap<PartitionIndex, i32>)| {
        (*topic, all.keys().copied().collect())
    };
    assigned.iter().map(plain).collect()
}

/// Changes a count. The map has none of zero.
fn count<K: Ord + Clone>(map: &mut GroupMap<K, usize>, key: &K, change: impl Fn(usize) -> usize) {
    let count = change(map.get(key).copied().unwrap_or(0));
    replace(map, key, (count > 0).then_some(count));
}

fn replace<K: Ord + Clone, T: Clone>(map: &mut GroupMap<K, T>, key: &K, value: Option<T>) {
    match value {
        Some(value) => _ = map.insert(key.clone(), value),
        None => _ = map.remove(key),
    }
}

impl GroupValue {
    /// The record of `group` itself for its next epoch.
    fn next(group: &ConsumerGroup, topics_hash: i64, now: Timestamp) -> GroupValue {
        // One client can reach the last epoch within a day. Heartbeats are refused from then on.
        let epoch = group.epoch.saturating_add(1);
        GroupValue { epoch, topics_hash, created: group.created.or(Some(now)) }
    }
}

#[test]
fn the_counts_follow_the_members_and_their_targets() {
    use engine::env::sim::{Random, Stream};
    let (random, mut group) = (Random::new(1, Stream::Workload, 0), ConsumerGroup::default());
    let topic = |number| TopicId::random(number, 1);
    for _ in 0..2_000 {
        let (id, is_there) = (random.below(100).to_string().into(), random.below(3) > 0);
        let topics = (0..random.below(4)).map(|number| number.to_string()).collect();
        let member = Arc::new(MemberValue { topics, ..MemberValue::nothing() });
        let some =
            |number| (topic(number), (0..random.below(5) as i32).map(PartitionIndex).collect());
        let target = Arc::new((0..random.below(3)).map(some).collect());
        let (before, old) = (group.clone(), Vec::from_iter(group.members.keys().cloned()));
        group.change(&match random.below(2) {
            0 => Change::Member(id, is_there.then_some(member)),
            _ => Change::Target(id, is_there.then_some(target)),
        });
        assert!(before.members.keys().eq(&old), "a copy stays as it was");
        let (mut lists, mut targeted) = (BTreeMap::new(), BTreeMap::new());
        group.members.values().for_each(|it| *lists.entry(it.topics.clone()).or_default() += 1);
        for (topic, all) in group.targets.values().flat_map(|it| it.iter()) {
            all.iter().for_each(|_| *targeted.entry(*topic).or_default() += 1);
        }
        assert!(group.list_users.iter().eq(&lists) && group.targeted.iter().eq(&targeted));
    }
}
