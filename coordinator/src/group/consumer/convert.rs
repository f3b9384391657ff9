//! Live migration (KIP-848). A classic group becomes a consumer group when the first member of the
//! consumer protocol joins. It becomes a classic group again when the last such member leaves. No
//! member loses its partitions in the conversion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::{PartitionIndex, TopicId};
use engine::mutants::is_active;

use super::embedded::{self, Named, Subscription};
use super::records::{Change, ClassicMember, Current, GroupValue, MemberValue, RECORD_OVERHEAD};
use super::topics::Topics;
use super::{ConsumerContext, ConsumerGroup, DEPARTURE_BYTES_MAX, Mutant, Record};
use crate::group::assignor::Partitions;
use crate::group::config::RECORDS_BYTES_MAX;

/// A classic group of consumers, as a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicGroup {
    /// Its generation.
    pub generation: i32,
    /// The protocol (an assignor's name) that its members agreed on, if they did yet.
    pub protocol: Option<String>,
    /// The member that assigns; of a group that was a consumer group until now, the one that will.
    pub leader: Option<String>,
    /// Its members, by id.
    pub members: Vec<ClassicConsumer>,
}

/// A member of a [`ClassicGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicConsumer {
    /// Its id.
    pub id: String,
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// Its client id.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// How long it may be silent, in milliseconds.
    pub session_ms: i32,
    /// How long it may take to rejoin, in milliseconds.
    pub rebalance_ms: i32,
    /// Its protocols, preferred first: name and subscription.
    pub protocols: Vec<(String, Arc<[u8]>)>,
    /// Its assignment from the leader; empty if it has none.
    pub assignment: Arc<[u8]>,
}

impl ClassicConsumer {
    /// Its metadata in the group's protocol, or else in its first.
    fn subscription(&self, protocol: Option<&str>) -> &[u8] {
        let chosen = self.protocols.iter().find(|(name, _)| Some(&**name) == protocol);
        chosen.or(self.protocols.first()).map_or(&[], |(_, said)| said)
    }

    /// About how many bytes it takes in its group's record, whichever protocol is chosen.
    pub(super) fn bytes(&self) -> usize {
        let names =
            [&self.id, &self.client_id, &self.client_host].into_iter().chain(&self.instance);
        let said = self.protocols.iter().map(|(_, said)| said.len()).max().unwrap_or(0);
        names.map(String::len).sum::<usize>() + said + self.assignment.len()
    }
}

/// Why a classic group cannot become a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// The migration policy forbids it.
    #[error("groups do not change to the consumer protocol here")]
    NotWanted,
    /// It would have more members than it may.
    #[error("the group is too large")]
    TooLarge,
    /// A member's subscription or assignment cannot be read.
    #[error("the subscription or assignment of member {member} cannot be read: {error}")]
    Unreadable {
        /// The member.
        member: String,
        /// Why.
        error: crate::primitives::RecordError,
    },
    /// The members would lose their assignments' user data. Kafka Streams shuts down without it.
    #[error("its members have an assignor of their own, with user data")]
    UserData,
    /// Two members were given one partition, which only an assignor of their own can have done.
    #[error("two members have {topic}/{partition}")]
    Shared {
        /// The topic.
        topic: String,
        /// The partition.
        partition: PartitionIndex,
    },
}

/// Converts a classic group (with members, all of protocol type `consumer`) into a consumer group
/// and its records. The classic group's tombstone goes before those records. Members that wait for
/// a response get `REBALANCE_IN_PROGRESS` and must rejoin.
///
/// A member owns its assignment plus the partitions that it reported when it joined. Cooperative
/// members keep using their old partitions until they receive their assignment, also when one
/// rebalance interrupts another. Kafka counts only the assignment and gives the rest to other
/// members.
pub fn upgrade(
    name: &Arc<str>,
    classic: &ClassicGroup,
    inputs: &ConsumerContext<'_>,
) -> Result<(ConsumerGroup, Vec<Record>), UpgradeError> {
    if !inputs.config.migration.may_upgrade() {
        return Err(UpgradeError::NotWanted);
    }
    // The new group's records hold all this metadata, the assigned partitions, and three keys for each member.
    // Building them first would cost seconds.
    let metadata =
        classic.members.iter().flat_map(|member| &member.protocols).map(|(_, bytes)| bytes.len());
    let keys = classic.members.iter().map(|it| 3 * (name.len() + it.id.len() + RECORD_OVERHEAD));
    let assigned = classic.members.iter().map(|it| it.assignment.len());
    let entries = classic.members.iter().map(|it| {
        embedded::subscription_entries(it.subscription(classic.protocol.as_deref()))
            + embedded::assignment_entries(&it.assignment)
    });
    if classic.members.len() > inputs.config.members_max
        || metadata.chain(keys).chain(assigned).sum::<usize>() > RECORDS_BYTES_MAX
        || entries.sum::<usize>() > embedded::ENTRIES_MAX
    {
        return Err(UpgradeError::TooLarge);
    }
    // A generation wraps around, and an epoch must not.
    let epoch = if classic.generation < 0 { i32::MAX } else { classic.generation };
    let (mut members, mut targets, mut currents) = (Vec::new(), Vec::new(), Vec::new());
    let mut people = Vec::new();
    for person in &classic.members {
        people.push((person, read_person(person, classic.protocol.as_deref())?));
    }
    let owned = owners(&people)?;
    for ((person, Read { value, .. }), owned) in people.into_iter().zip(owned) {
        let id: Arc<str> = person.id.as_str().into();
        let mut owned = by_id(&owned, inputs.topics);
        if is_active(Mutant::UpgradeForgetsOwners) {
            owned.clear();
        }
        let with_epochs = |(topic, all): (&TopicId, &BTreeSet<PartitionIndex>)| {
            (*topic, all.iter().map(|partition| (*partition, epoch)).collect())
        };
        let assigned = owned.iter().map(with_epochs).collect();
        let current = Current { assigned, ..Current::new(epoch) };
        members.push(Change::Member(id.clone(), Some(Arc::new(value))));
        targets.push(Change::Target(id.clone(), Some(Arc::new(owned))));
        currents.push(Change::Current(id, Some(Arc::new(current))));
    }

    let mut slot = Some(ConsumerGroup::default());
    let mut records = Vec::new();
    let mut put = |slot: &mut Option<ConsumerGroup>, change: Change| {
        ConsumerGroup::apply(slot, &change);
        records.push(Record { group: name.clone(), change });
    };
    members.into_iter().for_each(|change| put(&mut slot, change));
    // Mark the topics as unknown, so that the next member begins a new epoch, even a static member
    // that only takes its own place. The leader's assignment may omit partitions that a member had
    // to revoke first.
    let value = GroupValue { epoch, topics_hash: 0, created: Some(inputs.at.wall) };
    put(&mut slot, Change::Group(Some(value)));
    targets.into_iter().for_each(|change| put(&mut slot, change));
    put(&mut slot, Change::TargetEpoch(Some(epoch)));
    currents.into_iter().for_each(|change| put(&mut slot, change));
    Ok((slot.expect("it is there"), records))
}

/// A member's metadata, its assignment, and the partitions that it reports, with their generation.
struct Read {
    value: MemberValue,
    given: Named,
    says: (i32, Named),
}

/// The partitions that each member owns, in order. An assigned partition belongs only to its
/// assignee. If several members report the same partition, the newest generation wins.
fn owners(people: &[(&ClassicConsumer, Read)]) -> Result<Vec<Named>, UpgradeError> {
    let mut taken = BTreeSet::new();
    for (topic, partitions) in people.iter().flat_map(|(_, read)| &read.given) {
        for partition in partitions {
            if !taken.insert((topic.as_str(), *partition)) {
                let (topic, partition) = (topic.clone(), *partition);
                return Err(UpgradeError::Shared { topic, partition });
            }
        }
    }
    let mut owned: Vec<Named> = people.iter().map(|(_, read)| read.given.clone()).collect();
    let mut newest_first: Vec<usize> = (0..people.len()).collect();
    newest_first.sort_by_key(|at| std::cmp::Reverse(people[*at].1.says.0));
    for at in newest_first {
        for (topic, partitions) in &people[at].1.says.1 {
            let mine = partitions.iter().filter(|partition| taken.insert((topic, **partition)));
            owned[at].entry(topic.clone()).or_default().extend(mine);
        }
    }
    Ok(owned)
}

fn read_person(person: &ClassicConsumer, protocol: Option<&str>) -> Result<Read, UpgradeError> {
    let unreadable = |error| UpgradeError::Unreadable { member: person.id.clone(), error };
    let said = Subscription::read(person.subscription(protocol)).map_err(unreadable)?;
    let given = embedded::read_assignment(&person.assignment).map_err(unreadable)?;
    if embedded::has_user_data(&person.assignment) {
        return Err(UpgradeError::UserData);
    }
    let says = (said.generation, said.owned);
    let value = MemberValue {
        instance: person.instance.as_deref().map(Arc::from),
        rack: said.rack,
        client_id: person.client_id.clone(),
        client_host: person.client_host.clone(),
        topics: said.topics.into_iter().collect(),
        pattern: None,
        rebalance_ms: person.rebalance_ms,
        assignor: None,
        classic: Some(ClassicMember {
            session_ms: person.session_ms,
            protocols: person.protocols.clone(),
        }),
    };
    Ok(Read { value, given, says })
}

/// Partitions of topics by identity; topics that do not exist are left out.
pub(super) fn by_id(named: &Named, topics: &dyn Topics) -> Partitions {
    let mut all = Partitions::new();
    for (name, partitions) in named {
        if let Some((id, _)) = topics.by_name(name)
            && !partitions.is_empty()
        {
            all.entry(id).or_default().extend(partitions);
        }
    }
    all
}

/// Partitions of topics by name; topics that do not exist are left out.
pub(super) fn by_name(partitions: &Partitions, topics: &dyn Topics) -> Named {
    let name = |(topic, all): (&TopicId, &BTreeSet<PartitionIndex>)| {
        Some((topics.name(*topic)?.to_owned(), all.iter().copied().collect()))
    };
    partitions.iter().filter_map(name).collect()
}

/// Converts a consumer group with only classic members into a classic group. `None` if it has other
/// members or none, or if the migration policy forbids it.
pub(super) fn downgrade(
    group: &ConsumerGroup,
    inputs: &ConsumerContext<'_>,
) -> Option<ClassicGroup> {
    let is_allowed = inputs.config.migration.may_downgrade()
        && (1..=inputs.config.classic_members_max).contains(&group.members().len());
    // Each departure asks again. So a group that is too large must cost nothing here.
    let longest = |it: &ClassicMember| it.protocols.iter().map(|(_, said)| said.len()).max();
    let bytes = |(id, it): (&Arc<str>, &Arc<MemberValue>)| {
        let names = id.len() + it.client_id.len() + it.instance.as_deref().map_or(0, str::len);
        Some(names + longest(it.classic.as_ref()?)?)
    };
    let said: Option<usize> = group.members().map(bytes).sum();
    if !is_allowed || said? > DEPARTURE_BYTES_MAX {
        return None;
    }
    let mut members = Vec::new();
    for (id, value) in group.members() {
        let classic = value.classic.as_ref()?;
        let owned = by_name(&group.current(id).partitions(), inputs.topics);
        members.push(ClassicConsumer {
            id: id.to_string(),
            instance: value.instance.as_deref().map(str::to_owned),
            client_id: value.client_id.clone(),
            client_host: value.client_host.clone(),
            session_ms: classic.session_ms,
            rebalance_ms: value.rebalance_ms,
            protocols: classic.protocols.clone(),
            assignment: embedded::write_assignment(version_of(classic), &owned).into(),
        });
    }
    let protocol = choose(&members)?;
    Some(ClassicGroup {
        generation: group.epoch(),
        protocol: Some(protocol),
        leader: members.first().map(|member| member.id.clone()),
        members,
    })
}

/// The version of the embedded protocol that a member speaks.
pub(super) fn version_of(classic: &ClassicMember) -> i16 {
    classic.protocols.first().map_or(0, |(_, said)| embedded::version(said))
}

/// The names that are in each of these lists of protocols. Every list is looked through once.
pub(super) fn common_protocols<'p>(
    lists: impl Iterator<Item = &'p [(String, Arc<[u8]>)]>,
) -> BTreeSet<&'p str> {
    let sets = lists.map(|list| list.iter().map(|(name, _)| name.as_str()).collect());
    sets.reduce(|common: BTreeSet<_>, next| &common & &next).unwrap_or_default()
}

/// The protocol that all members can speak and most prefer; the first by name of several.
fn choose(members: &[ClassicConsumer]) -> Option<String> {
    let common = common_protocols(members.iter().map(|member| &member.protocols[..]));
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        let mut names = member.protocols.iter().map(|(name, _)| name.as_str());
        *votes.entry(names.find(|name| common.contains(name))?).or_default() += 1;
    }
    let best = votes.into_iter().rev().max_by_key(|(_, votes)| *votes);
    best.map(|(name, _)| name.to_owned())
}
