//! ConsumerGroupHeartbeat: how a member joins, lives, and leaves. Kafka:
//! `GroupMetadataManager.consumerGroupHeartbeat`.

use std::sync::Arc;
use std::time::Duration;

use engine::ids::TopicId;
use engine::mutants::is_active;

use super::pending::PendingGroup;
use super::records::{Change, Current, MemberState, MemberValue};
use super::topics::Postponed;
use super::{
    AWAY_EPOCH, ConsumerContext, ConsumerGroup, Effects, Fault, JOIN_EPOCH, LEAVE_EPOCH, Mutant,
    Volatile,
};
use crate::group::assignor::{Assignor, Partitions};
use crate::primitives::STRING_BYTES_MAX;

/// A member's request. A field is `None` if it is unchanged since the last heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Its id; empty if it wants to be given one, as in version 0 of the API.
    pub member: String,
    /// Its epoch; or [`JOIN_EPOCH`], [`LEAVE_EPOCH`], [`AWAY_EPOCH`].
    pub epoch: i32,
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// The rack that it is in.
    pub rack: Option<String>,
    /// How long it may take to give up partitions, in milliseconds.
    pub rebalance_ms: Option<i32>,
    /// The topics that it is subscribed to, by name.
    pub topics: Option<Vec<String>>,
    /// The same by a regular expression; empty: by none.
    pub pattern: Option<String>,
    /// The assignor that it prefers; empty: none.
    pub assignor: Option<String>,
    /// Its owned partitions.
    pub owned: Option<Partitions>,
    /// Its client id.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
}

impl Heartbeat {
    /// How much growth it can do without. A target that members wait for is never postponed:
    /// they would have neither partitions nor an error.
    pub(in crate::group) fn postponable(&self, group: &ConsumerGroup) -> Postponed {
        let is_new = |text: &str| !text.is_empty() && !group.patterns.contains_key(text);
        let repeats = |known: &MemberValue| {
            let MemberValue { topics, pattern, assignor, .. } = merge(Some(known), self);
            topics == known.topics && pattern == known.pattern && assignor == known.assignor
        };
        match group.member(&self.member) {
            _ if self.pattern.as_deref().is_some_and(is_new) => Postponed::Nothing,
            Some(known) if group.epoch == group.target_epoch && repeats(known) => Postponed::Target,
            _ => Postponed::Matches,
        }
    }
}

/// The heartbeat response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// Its id.
    pub member: String,
    /// Its epoch from now on.
    pub epoch: i32,
    /// When the next heartbeat is due.
    pub interval: Duration,
    /// Its complete assignment; `None`: unchanged.
    pub assignment: Option<Partitions>,
}

/// Decides one heartbeat for the group `name`, which is `group` (`None`: there is no such group).
/// `volatile` is the group's volatile state. For a missing group it is new, and the caller keeps it only if
/// there are records.
pub fn heartbeat(
    name: &Arc<str>,
    group: Option<&ConsumerGroup>,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    mut beat: Heartbeat,
    out: &mut Effects,
) -> Result<HeartbeatReply, Fault> {
    check(name, &beat, inputs)?;
    match (group, beat.epoch) {
        (None, JOIN_EPOCH) => {}
        (None, _) => return Err(Fault::GroupIdNotFound),
        (Some(group), LEAVE_EPOCH | AWAY_EPOCH) => {
            return leave(name, group, volatile, inputs, &beat, out);
        }
        (Some(group), _) if group.epoch == i32::MAX => {
            return Err(Fault::InvalidRequest("the group has used up its epochs; delete it"));
        }
        (Some(_), _) => {}
    }
    if beat.member.is_empty() {
        let [high, low] = inputs.at.random;
        beat.member = TopicId::random(high, low).to_string();
    }
    join_or_stay(name, group, volatile, inputs, &beat, out)
}

fn check(name: &str, beat: &Heartbeat, inputs: ConsumerContext<'_>) -> Result<(), Fault> {
    let invalid = |why| Err(Fault::InvalidRequest(why));
    let is_empty = |text: &Option<String>| text.as_ref().is_some_and(String::is_empty);
    let keys = [Some(name), Some(&beat.member), beat.instance.as_deref()];
    if name.is_empty() {
        return invalid("the group has no name");
    }
    if keys.into_iter().flatten().any(|key| key.len() > STRING_BYTES_MAX - 64) {
        return invalid("a name is too long");
    }
    if is_empty(&beat.instance) || is_empty(&beat.rack) {
        return invalid("an instance id or rack is empty");
    }
    if beat.member.is_empty() && beat.epoch != JOIN_EPOCH {
        return invalid("the member has no id");
    }
    match beat.epoch {
        JOIN_EPOCH => {
            if beat.rebalance_ms.is_none() {
                return invalid("a joining member must set its rebalance timeout");
            }
            if beat.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
                return invalid("a joining member must report an empty list of partitions");
            }
            if beat.topics.is_none() && beat.pattern.is_none() {
                return invalid("a joining member must send its subscription");
            }
        }
        AWAY_EPOCH if beat.instance.is_none() => {
            return invalid("only a static member leaves to come back");
        }
        ..AWAY_EPOCH => return invalid("there is no such epoch"),
        _ => {}
    }
    let assignors = &inputs.config.assignors;
    let is_known = |text: &String| {
        text.is_empty() || Assignor::by_name(text).is_some_and(|a| assignors.contains(&a))
    };
    if !beat.assignor.as_ref().is_none_or(is_known) {
        let names: Vec<&str> = assignors.iter().map(|assignor| assignor.name()).collect();
        return Err(Fault::UnsupportedAssignor(names.join(", ")));
    }
    Ok(())
}

fn join_or_stay(
    name: &Arc<str>,
    group: Option<&ConsumerGroup>,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    beat: &Heartbeat,
    out: &mut Effects,
) -> Result<HeartbeatReply, Fault> {
    let mut pending = PendingGroup::new(name, group, inputs);
    let is_full = pending.group().members().len() >= inputs.config.members_max;
    let place = beat.instance.as_deref().and_then(|it| pending.group().static_member(it));
    if is_full && place.is_none() && pending.group().member(&beat.member).is_none() {
        return Err(Fault::GroupMaxSizeReached);
    }
    let id: Arc<str> = match group.and_then(|group| group.members.entry(&*beat.member)) {
        Some((id, _)) => id.clone(),
        None => beat.member.as_str().into(),
    };
    if beat.epoch != JOIN_EPOCH {
        let current = find(pending.group(), &id, beat.instance.as_deref())?;
        check_epoch(&current, beat.epoch, beat.owned.as_ref())?;
    }
    let is_new = pending.group().member(&id).is_none();
    let predecessor = match (&beat.instance, beat.epoch) {
        (Some(instance), JOIN_EPOCH) => predecessor(pending.group(), &id, instance)?,
        _ => None,
    };
    let known = pending.group().member(predecessor.as_ref().unwrap_or(&id)).cloned();
    let member = merge(known.as_deref(), beat);
    let brought = member.pattern.clone().filter(|_| beat.pattern.is_some());
    if let Some(text) = &brought {
        check_pattern(pending.group(), inputs, text)?;
    }

    if let Some(old) = &predecessor {
        replace(&mut pending, volatile, old, &id);
    }
    let before = pending.group().current(&id);
    let bump = pending.update_member(&id, member) || (is_new && predecessor.is_none());
    pending.advance(volatile, bump);
    let Some(after) = pending.reconcile(volatile, &id, beat.owned.as_ref()) else {
        // The change is discarded, so the topics must be checked again.
        volatile.look_again(group);
        return Err(Fault::FencedMemberEpoch { epoch: before.epoch, received: beat.epoch });
    };
    pending.check_size(volatile, brought.as_deref())?;
    let member = pending.group().member(&id).cloned().expect("it was just put there");
    volatile.watch(&id, &member, &inputs.times, inputs.at.now);

    let subscribes = beat.topics.is_some() || beat.pattern.is_some();
    let says_all = beat.rebalance_ms.is_some() && subscribes && beat.owned.is_some();
    let is_told = says_all || PendingGroup::assignment_changed(&before, &after);
    pending.finish(out);
    Ok(HeartbeatReply {
        member: id.to_string(),
        epoch: after.epoch,
        interval: inputs.times.heartbeat_interval,
        assignment: is_told.then(|| after.partitions()),
    })
}

/// Refuses a bad expression before any other decision, so that a member with a good one never gets
/// the error for another member's.
fn check_pattern(
    group: &ConsumerGroup,
    inputs: ConsumerContext<'_>,
    text: &str,
) -> Result<(), Fault> {
    if group.patterns.contains_key(text) {
        return Ok(());
    }
    match inputs.topics.matching(text) {
        Some(found) if found.version >= inputs.topics.changed() || inputs.topics.takes_stale() => {
            found.topics.map(|_| ()).map_err(Fault::InvalidRegularExpression)
        }
        _ => Err(Fault::PatternUnknown),
    }
}

/// The current state of the member that a request names.
pub(super) fn find(
    group: &ConsumerGroup,
    id: &Arc<str>,
    instance: Option<&str>,
) -> Result<Arc<Current>, Fault> {
    if let Some(instance) = instance {
        match group.static_member(instance) {
            None => return Err(Fault::UnknownMemberId),
            Some(other) if other != id => return Err(Fault::FencedInstanceId),
            Some(_) => {}
        }
    }
    group.member(id).map(|_| group.current(id)).ok_or(Fault::UnknownMemberId)
}

/// A member may send the last epoch that it was given. If it missed that response it may send the
/// previous one, provided that it owns no partition outside its assignment.
fn check_epoch(current: &Current, received: i32, owned: Option<&Partitions>) -> Result<(), Fault> {
    if is_active(Mutant::FencingForgotten) || received == current.epoch {
        return Ok(());
    }
    let is_subset = owned.is_some_and(|owned| {
        owned.iter().all(|(topic, partitions)| {
            let assigned = current.assigned.get(topic);
            partitions.iter().all(|p| assigned.is_some_and(|all| all.contains_key(p)))
        })
    });
    if received < current.epoch && received == current.previous_epoch && is_subset {
        return Ok(());
    }
    Err(Fault::FencedMemberEpoch { epoch: current.epoch, received })
}

/// The member that a joining static member replaces. None if the instance is new or belongs to the
/// same member. Otherwise the old member must have left temporarily, or speak the classic protocol,
/// which cannot signal that. Fails while another member holds the instance.
fn predecessor(
    group: &ConsumerGroup,
    id: &Arc<str>,
    instance: &str,
) -> Result<Option<Arc<str>>, Fault> {
    match group.static_member(instance) {
        None => Ok(None),
        Some(old) if group.current(old).epoch == AWAY_EPOCH => Ok(Some(old.clone())),
        Some(old) if old == id => Ok(None),
        Some(old) if group.member(old).is_some_and(|old| old.classic.is_some()) => {
            Ok(Some(old.clone()))
        }
        Some(_) => Err(Fault::UnreleasedInstanceId),
    }
}

/// Gives the place of `old`, and all that it had, to `new`, which begins in epoch 0.
pub(super) fn replace(
    pending: &mut PendingGroup<'_>,
    volatile: &mut Volatile,
    old: &Arc<str>,
    new: &Arc<str>,
) {
    let member = pending.group().member(old).cloned().expect("it is a member");
    let target = pending.group().target(old);
    let current = pending.group().current(old);
    let current = Current {
        epoch: JOIN_EPOCH,
        previous_epoch: JOIN_EPOCH,
        state: MemberState::Stable,
        assigned: current.assigned.clone(),
        revoking: Default::default(),
    };
    volatile.forget(old);
    if old != new && !is_active(Mutant::StaticChangeForgotten) {
        pending.put(Change::Current(old.clone(), None));
        pending.put(Change::Target(old.clone(), None));
        pending.put(Change::Member(old.clone(), None));
    }
    pending.put_member(new, Some(member));
    pending.put(Change::Target(new.clone(), Some(target)));
    pending.put(Change::Current(new.clone(), Some(Arc::new(current))));
}

/// Merges a member's known metadata with this heartbeat.
fn merge(known: Option<&MemberValue>, beat: &Heartbeat) -> MemberValue {
    let mut member = known.cloned().unwrap_or_else(MemberValue::nothing);
    member.classic = None;
    // `clone_from` would keep the memory of a longer string, and only lengths are counted.
    (member.client_id, member.client_host) = (beat.client_id.clone(), beat.client_host.clone());
    if let Some(instance) = &beat.instance {
        member.instance = Some(instance.as_str().into());
    }
    if let Some(rack) = &beat.rack {
        member.rack = Some(rack.clone());
    }
    if let Some(rebalance_ms) = beat.rebalance_ms {
        member.rebalance_ms = rebalance_ms;
    }
    if let Some(topics) = &beat.topics {
        member.topics = topics.iter().cloned().collect();
    }
    if let Some(pattern) = &beat.pattern {
        member.pattern = Some(pattern.as_str().into()).filter(|text: &Arc<str>| !text.is_empty());
    }
    if let Some(assignor) = &beat.assignor {
        member.assignor = Some(assignor.clone()).filter(|text| !text.is_empty());
    }
    member
}

fn leave(
    name: &Arc<str>,
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    beat: &Heartbeat,
    out: &mut Effects,
) -> Result<HeartbeatReply, Fault> {
    let id: Arc<str> = beat.member.as_str().into();
    let current = find(group, &id, beat.instance.as_deref())?;
    let mut pending = PendingGroup::new(name, Some(group), inputs);
    if beat.epoch == AWAY_EPOCH {
        // The member releases the partitions that it was revoking, and keeps the rest until its
        // session ends.
        let away = Current {
            epoch: AWAY_EPOCH,
            state: MemberState::Stable,
            revoking: Default::default(),
            ..(*current).clone()
        };
        volatile.unset(&id, super::volatile::Alarm::Rebalance);
        pending.put(Change::Current(id.clone(), Some(Arc::new(away))));
        pending.finish(out);
    } else {
        pending.remove_member(&id, volatile);
        pending.settle(volatile, out);
    }
    Ok(HeartbeatReply {
        member: beat.member.clone(),
        epoch: beat.epoch,
        interval: inputs.times.heartbeat_interval,
        assignment: None,
    })
}
