//! Members that speak the classic protocol in a consumer group, while the group migrates. Their
//! generation is their member epoch. Each JoinGroup is a heartbeat with their subscription and
//! owned partitions, and SyncGroup fetches their assignment. Kafka: `GroupMetadataManager`'s
//! `classicGroup…ToConsumerGroup`.

use std::sync::Arc;

use engine::ids::TopicId;

use super::convert::{by_id, by_name, common_protocols, version_of};
use super::embedded::{self, CONSUMER, Subscription};
use super::heartbeat::{find, replace};
use super::pending::{DEPARTURE_BYTES_MAX, PendingGroup};
use super::records::{ClassicMember, Current, MemberState, MemberValue};
use super::volatile::{Alarm, millis};
use super::{ConsumerContext, ConsumerGroup, Effects, Fault, Volatile};
use crate::group::GROUP_PROTOCOLS_MAX;
use crate::group::config::RECORDS_BYTES_MAX;

/// JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The member; empty if it has no id yet.
    pub member: String,
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// How long it may be silent, in milliseconds.
    pub session_ms: i32,
    /// How long it may take to rejoin, in milliseconds.
    pub rebalance_ms: i32,
    /// The protocol type.
    pub protocol_type: String,
    /// Its protocols, preferred first: name and subscription.
    pub protocols: Vec<(String, Arc<[u8]>)>,
    /// Whether a member without an id is given one first, and joins with the next request
    /// (JoinGroup from version 4 on).
    pub id_required: bool,
    /// Its client id.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
}

/// The JoinGroup response for a classic member, which is never the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// Its id.
    pub member: String,
    /// Its generation.
    pub generation: i32,
    /// The protocol that it is to speak.
    pub protocol: String,
}

/// How a classic member identifies itself in other requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Present {
    /// Its id.
    pub member: String,
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// Its generation.
    pub generation: i32,
}

/// JoinGroup of a member of the classic protocol to a consumer group.
pub fn join(
    name: &Arc<str>,
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    join: Join,
    out: &mut Effects,
) -> Result<Joined, Fault> {
    let first = join.protocols.first().ok_or(Fault::InconsistentGroupProtocol)?;
    if join.protocol_type != CONSUMER || !speaks_with_all(group, &join) {
        return Err(Fault::InconsistentGroupProtocol);
    }
    // The member's record holds all its metadata. Building the record first would cost a second.
    if join.protocols.iter().map(|(_, said)| said.len()).sum::<usize>() > RECORDS_BYTES_MAX {
        return Err(Fault::GroupTooLarge);
    }
    if embedded::subscription_entries(&first.1) > embedded::ENTRIES_MAX {
        return Err(Fault::TooManyTopics);
    }
    let said = Subscription::read(&first.1).map_err(|_| Fault::InconsistentGroupProtocol)?;
    let protocol = first.0.clone();
    let is_known = group.member(&join.member).is_some();
    let place = join.instance.as_deref().and_then(|instance| group.static_member(instance));
    if group.members().len() >= inputs.config.members_max && !is_known && place.is_none() {
        return Err(Fault::GroupMaxSizeReached);
    }
    let offered = |it: &MemberValue| it.classic.as_ref().map_or(0, |it| it.protocols.len());
    let known = group.member(place.map_or(&*join.member, |id| &**id));
    let more = join.protocols.len().saturating_sub(known.map_or(0, |it| offered(it)));
    if more > 0
        && group.members().map(|(_, it)| offered(it)).sum::<usize>() + more > GROUP_PROTOCOLS_MAX
    {
        return Err(Fault::GroupMaxSizeReached);
    }
    let id: Arc<str> = if join.member.is_empty() {
        let [high, low] = inputs.at.random;
        let prefix = join.instance.as_ref().unwrap_or(&join.client_id);
        let id = format!("{prefix}-{}", TopicId::random(high, low));
        if join.id_required && join.instance.is_none() {
            return Err(Fault::MemberIdRequired(id));
        }
        id.into()
    } else {
        if join.instance.is_some() {
            find(group, &join.member.as_str().into(), join.instance.as_deref())?;
        }
        // Kafka accepts the member again. But the member does not know that it was removed, and
        // would use partitions that others now own until it gets its assignment. Here it must start
        // over, as in a classic group. librdkafka keeps its old generation when it does.
        if !is_known && said.generation >= 0 && said.owned.values().any(|all| !all.is_empty()) {
            return Err(Fault::UnknownMemberId);
        }
        join.member.as_str().into()
    };

    let mut pending = PendingGroup::new(name, Some(group), inputs);
    let mut replaced_another_kind = false;
    if let Some(old) = place.filter(|old| **old != id) {
        let old = old.clone();
        replaced_another_kind = group.member(&old).is_some_and(|old| old.classic.is_none());
        replace(&mut pending, volatile, &old, &id);
    }
    let is_new = pending.group().member(&id).is_none();
    // Trust the partitions that the member reports, from any generation: no other member gets one
    // that it may still use.
    let owned = by_id(&said.owned, inputs.topics);
    let (session_ms, rebalance_ms) = (join.session_ms, join.rebalance_ms);
    let bump = pending.update_member(&id, member(join, said)) || is_new;
    pending.advance(volatile, bump);
    let Some(after) = pending.reconcile(volatile, &id, Some(&owned)) else {
        return Err(Fault::UnknownMemberId);
    };
    pending.check_size(volatile, None)?;
    if replaced_another_kind && pending.downgrade(volatile, out) {
        pending.finish(out);
        return Ok(Joined { member: id.to_string(), generation: after.epoch, protocol });
    }
    pending.finish(out);
    volatile.unset(&id, Alarm::Join);
    volatile.set(&id, Alarm::Sync, inputs.at.now.after(millis(rebalance_ms)));
    volatile.set(&id, Alarm::Session, inputs.at.now.after(millis(session_ms)));
    Ok(Joined { member: id.to_string(), generation: after.epoch, protocol })
}

/// Whether some protocol of the member's is spoken by all others of the classic protocol.
fn speaks_with_all(group: &ConsumerGroup, join: &Join) -> bool {
    let is_other = |id: &Arc<str>| {
        let instance = group.member(id).and_then(|member| member.instance.as_deref());
        **id != *join.member && (instance.is_none() || instance != join.instance.as_deref())
    };
    let others = group.members().filter(|(id, _)| is_other(id));
    let lists = others.filter_map(|(_, member)| Some(&member.classic.as_ref()?.protocols[..]));
    !common_protocols(lists.chain([&join.protocols[..]])).is_empty()
}

fn member(join: Join, said: Subscription) -> MemberValue {
    MemberValue {
        instance: join.instance.map(Arc::from),
        rack: said.rack,
        client_id: join.client_id,
        client_host: join.client_host,
        topics: said.topics.into_iter().collect(),
        pattern: None,
        rebalance_ms: join.rebalance_ms,
        assignor: None,
        classic: Some(ClassicMember { session_ms: join.session_ms, protocols: join.protocols }),
    }
}

/// A member of the classic protocol.
struct Found<'g> {
    id: Arc<str>,
    current: Arc<Current>,
    value: &'g MemberValue,
    classic: &'g ClassicMember,
}

fn find_classic<'g>(group: &'g ConsumerGroup, present: &Present) -> Result<Found<'g>, Fault> {
    let id: Arc<str> = present.member.as_str().into();
    let current = find(group, &id, present.instance.as_deref())?;
    let value = group.member(&id).ok_or(Fault::UnknownMemberId)?;
    let classic = value.classic.as_ref().ok_or(Fault::UnknownMemberId)?;
    if present.generation != current.epoch {
        return Err(Fault::IllegalGeneration);
    }
    Ok(Found { id, current, value, classic })
}

/// SyncGroup of a classic member: returns its new assignment in the embedded protocol. `protocol`
/// is the protocol that the member names, if any.
pub fn sync(
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    present: &Present,
    protocol: Option<&str>,
) -> Result<Vec<u8>, Fault> {
    let Found { id, current, value, classic } = find_classic(group, present)?;
    let spoken = classic.protocols.first().map(|(name, _)| name.as_str());
    if protocol.is_some() && protocol != spoken {
        return Err(Fault::InconsistentGroupProtocol);
    }
    // A member that is revoking partitions has already rejoined. Its next rebalance begins with a
    // heartbeat.
    if is_behind(group, volatile, inputs, &current)
        && current.state != MemberState::UnrevokedPartitions
    {
        rejoin(volatile, &id, value, inputs);
        return Err(Fault::RebalanceInProgress);
    }
    volatile.unset(&id, Alarm::Sync);
    volatile.watch(&id, value, &inputs.times, inputs.at.now);
    let partitions = by_name(&current.partitions(), inputs.topics);
    Ok(embedded::write_assignment(version_of(classic), &partitions))
}

/// Heartbeat of a classic member. Returns an error if the member must rejoin: the group has moved
/// on, the member must revoke partitions, or partitions that it waits for are free.
pub fn heartbeat(
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    present: &Present,
) -> Result<(), Fault> {
    let Found { id, current, value, .. } = find_classic(group, present)?;
    volatile.watch(&id, value, &inputs.times, inputs.at.now);
    let has_to = is_behind(group, volatile, inputs, &current)
        || match current.state {
            MemberState::UnrevokedPartitions => true,
            MemberState::UnreleasedPartitions => {
                let wants = |topic| group.wants(value, topic, inputs.topics);
                group.something_is_free(&id, &current, wants)
            }
            MemberState::Stable | MemberState::Unknown => false,
        };
    if !has_to {
        return Ok(());
    }
    rejoin(volatile, &id, value, inputs);
    Err(Fault::RebalanceInProgress)
}

/// Whether a JoinGroup would bring the member to a newer target. Kafka looks only at the present
/// target. A due one counts here, because the group may have no member whose heartbeat computes it.
fn is_behind(
    group: &ConsumerGroup,
    volatile: &Volatile,
    inputs: ConsumerContext<'_>,
    current: &Current,
) -> bool {
    let is_due = volatile.may_assign(&inputs.times, inputs.at.now);
    current.epoch < if is_due { group.epoch() } else { group.target_epoch() }
}

fn rejoin(
    volatile: &mut Volatile,
    id: &Arc<str>,
    value: &MemberValue,
    inputs: ConsumerContext<'_>,
) {
    volatile.set_once(id, Alarm::Join, inputs.at.now.after(millis(value.rebalance_ms)));
}

/// LeaveGroup from a consumer group, for members of either protocol: by id, or by
/// `group.instance.id` (as administrators do). Returns each member's result, in order.
pub fn leave(
    name: &Arc<str>,
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    leavers: &[(String, Option<String>)],
    out: &mut Effects,
) -> Vec<Result<(), Fault>> {
    let mut pending = PendingGroup::new(name, Some(group), inputs);
    let mut bytes = 0;
    let mut one = |(member, instance): &(String, Option<String>)| {
        let id = match instance.as_deref().filter(|_| member.is_empty()) {
            Some(instance) => {
                let id = pending.group().static_member(instance);
                id.ok_or(Fault::UnknownMemberId)?.clone()
            }
            None => {
                let id: Arc<str> = member.as_str().into();
                find(pending.group(), &id, instance.as_deref())?;
                id
            }
        };
        if bytes >= DEPARTURE_BYTES_MAX {
            return Err(Fault::GroupTooLarge);
        }
        bytes += pending.remove_member(&id, volatile);
        Ok(())
    };
    let results = leavers.iter().map(&mut one).collect();
    if bytes > 0 {
        pending.settle(volatile, out);
    }
    results
}

impl ConsumerGroup {
    /// Whether there is anything in the member's target that it `wants`, does not have and could have.
    fn something_is_free(
        &self,
        id: &str,
        current: &Current,
        wants: impl Fn(TopicId) -> bool,
    ) -> bool {
        let has = |topic: &TopicId, partition| {
            current.assigned.get(topic).is_some_and(|all| all.contains_key(partition))
        };
        self.target(id).iter().filter(|(topic, _)| wants(**topic)).any(|(topic, partitions)| {
            let mut missing = partitions.iter().filter(|partition| !has(topic, partition));
            missing.any(|partition| self.is_free_for(current, *topic, *partition))
        })
    }
}
