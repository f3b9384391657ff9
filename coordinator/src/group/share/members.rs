//! The members of a share group: heartbeats, sessions and assignments.
//!
//! Nothing is revoked: a member gets its part of the newest target with its next heartbeat. The target is volatile
//! state. A new coordinator computes it again from the stored assignments, which the assignor keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::ids::TopicId;
use engine::time::Instant;

use super::assignor::{self, Subscriber};
use super::records::{Change, Member};
use super::{Decision, Fault, ShareGroup, state};
use crate::cluster::names::TOPIC_NAME_BYTES_MAX;
use crate::group::assignor::Partitions;
use crate::group::consumer::times::Times;
use crate::group::consumer::topics::{Topics, View};
use crate::group::timers::Alarm;
use crate::group::{Groups, NAME_BYTES_MAX, Volatile};
use crate::machine::{Observed, Outcome};

/// The epoch with which a member joins.
pub const JOIN_EPOCH: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// Most topics that a member may name, as in a consumer group.
pub const TOPICS_MAX: usize = 10_000;
/// Shortest pause of a member that waits for the next target.
const PENDING_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A member joins, stays or leaves. `None` stands for no change.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// The id that the member has chosen.
    pub member: String,
    /// Its epoch, [`JOIN_EPOCH`] or [`LEAVE_EPOCH`].
    pub epoch: i32,
    /// Its rack.
    pub rack: Option<String>,
    /// Its subscription.
    pub topics: Option<BTreeSet<String>>,
    /// The client's id, from the request's header.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// The group's effective times.
    pub times: Times,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The member's epoch.
    pub epoch: i32,
    /// The time to its next heartbeat.
    pub interval: Duration,
    /// Its partitions, unless it is known to have them.
    pub assignment: Option<Partitions>,
}

/// A share group in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Its epoch.
    pub epoch: i32,
    /// The epoch of its target assignment.
    pub assignment_epoch: i32,
    /// Its members, with their ids.
    pub members: Vec<(String, Member)>,
}

/// The assignment that the members of a group get.
pub(in crate::group) struct Target {
    epoch: i32,
    computed_at: Instant,
    /// The subscribed topics that existed, and the [version](Topics::changed) in which that was last true.
    topics: BTreeMap<String, (TopicId, i32)>,
    topics_checked: i64,
    assignments: BTreeMap<Arc<str>, Partitions>,
}

/// The members of a group, with the change that is being decided.
type Members<'a> = BTreeMap<&'a Arc<str>, &'a Member>;

fn subscribed(members: &Members<'_>, view: &View) -> BTreeMap<String, (TopicId, i32)> {
    let names: BTreeSet<_> = members.values().flat_map(|member| &member.topics).collect();
    names.into_iter().filter_map(|name| Some((name.clone(), view.by_name(name)?))).collect()
}

impl Target {
    fn compute(
        previous: Option<&Target>,
        members: &Members<'_>,
        view: &View,
        epoch: i32,
        now: Instant,
    ) -> Target {
        let topics = subscribed(members, view);
        let subscribers = members.iter().map(|(id, member)| Subscriber {
            topics: &member.topics,
            current: previous.and_then(|it| it.assignments.get(*id)).unwrap_or(&member.assignment),
        });
        let assigned = assignor::assign(&subscribers.collect::<Vec<_>>(), &topics);
        let assignments = members.keys().map(|id| Arc::clone(id)).zip(assigned).collect();
        Target { epoch, computed_at: now, topics, topics_checked: view.changed(), assignments }
    }
}

fn check(beat: &Heartbeat) -> Result<(), Fault> {
    let topics = || beat.topics.iter().flatten();
    let mut names = [&beat.member, &beat.client_id].into_iter().chain(&beat.rack);
    let why = if beat.member.trim().is_empty() {
        "MemberId can't be empty."
    } else if beat.rack.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        "RackId can't be empty."
    } else if beat.epoch < LEAVE_EPOCH {
        "MemberEpoch is invalid."
    } else if beat.epoch == JOIN_EPOCH && topics().next().is_none() {
        "SubscribedTopicNames must be set in first request."
    } else if topics().count() > TOPICS_MAX {
        "A member subscribes to at most 10000 topics."
    } else if names.any(|name| name.len() > NAME_BYTES_MAX)
        || topics().any(|name| name.len() > TOPIC_NAME_BYTES_MAX)
    {
        "A name is too long."
    } else {
        return Ok(());
    };
    Err(Fault::InvalidRequest(why))
}

/// The stored member that sends a heartbeat; `None` for one that may join.
fn admit<'a>(decision: &Decision<'a>, beat: &Heartbeat) -> Result<Option<&'a Member>, Fault> {
    decision.check_name()?;
    check(beat)?;
    if beat.epoch == JOIN_EPOCH {
        let Some(group) = decision.group else { return Ok(None) };
        let known = group.members.get(&*beat.member);
        let is_full = group.members.len() >= decision.seen.config.share.members_max;
        return if known.is_none() && is_full {
            Err(Fault::GroupMaxSizeReached)
        } else {
            Ok(known)
        };
    }
    let member = decision.existing()?.members.get(&*beat.member).ok_or(Fault::UnknownMemberId)?;
    // The response that raised its epoch may have been lost.
    match [LEAVE_EPOCH, member.epoch, member.previous_epoch].contains(&beat.epoch) {
        true => Ok(Some(member)),
        false => Err(Fault::FencedMemberEpoch),
    }
}

pub(super) fn heartbeat(
    decision: &mut Decision<'_>,
    volatile: &mut Volatile,
    beat: Heartbeat,
) -> Result<HeartbeatReply, Fault> {
    let known = admit(decision, &beat)?;
    let id: Arc<str> = beat.member.into();
    if beat.epoch == LEAVE_EPOCH {
        remove(decision, volatile, &id);
        let assignment = None;
        return Ok(HeartbeatReply { epoch: LEAVE_EPOCH, interval: Duration::ZERO, assignment });
    }
    let is_full_request = beat.topics.is_some();
    let mut member = known.cloned().unwrap_or_default();
    (member.client_id, member.client_host) = (beat.client_id, beat.client_host);
    member.rack = beat.rack.or(member.rack);
    member.topics = beat.topics.unwrap_or(member.topics);

    let is_changed = known.is_none_or(|known| known.topics != member.topics);
    let epoch = retarget(decision, volatile, (&id, &member), is_changed, &beat.times);
    let (target, now) = (&volatile.share_targets[&decision.name], decision.seen.at.now);
    member.assignment = target.assignments.get(&id).cloned().unwrap_or_default();
    let mut interval = beat.times.heartbeat_interval;
    if target.epoch != epoch {
        // The target is older than the subscriptions. The member returns when the next one may be computed.
        let is_wanted =
            |topic| volatile.topics.name(topic).is_some_and(|it| member.topics.contains(it));
        member.assignment.retain(|topic, _| is_wanted(*topic));
        let left = beat.times.assignment_interval.saturating_sub(now.since(target.computed_at));
        interval = interval.min(left.max(PENDING_INTERVAL_MIN));
    }
    if member.epoch != target.epoch {
        (member.previous_epoch, member.epoch) = (member.epoch, target.epoch);
    }
    for topic in member.assignment.keys() {
        state::know_topic(decision, &volatile.topics, *topic);
    }
    let is_news = is_full_request
        || beat.epoch != member.epoch
        || known.is_none_or(|known| known.assignment != member.assignment);
    let assignment = is_news.then(|| member.assignment.clone());
    let reply = HeartbeatReply { epoch: member.epoch, interval, assignment };
    if known != Some(&member) {
        decision.record(Change::Member(id.clone(), Some(member)));
    }
    let (alarm, session_end) =
        (|id| Alarm::ShareSession(decision.name.clone(), id), now.after(beat.times.session));
    volatile.timers.set(alarm(id), session_end);
    if volatile.untimed.remove(&decision.name) {
        for id in decision.group.iter().flat_map(|group| group.members.keys()) {
            volatile.timers.hasten(alarm(id.clone()), session_end);
        }
    }
    Ok(reply)
}

/// Raises the group's epoch if a subscription or its topics have changed, and computes a target if one is due.
/// Returns that epoch.
fn retarget(
    decision: &mut Decision<'_>,
    volatile: &mut Volatile,
    sender: (&Arc<str>, &Member),
    mut is_changed: bool,
    times: &Times,
) -> i32 {
    let (group, view, now) = (decision.group, &volatile.topics, decision.seen.at.now);
    let members = || {
        let mut all: Members<'_> = group.iter().flat_map(|group| &group.members).collect();
        all.insert(sender.0, sender.1);
        all
    };
    let mut epoch = group.map_or(0, |group| group.epoch);
    if let Some(target) = volatile.share_targets.get_mut(&decision.name)
        && (target.epoch == epoch && target.topics_checked != view.changed())
    {
        is_changed |= target.topics != subscribed(&members(), view);
        target.topics_checked = view.changed();
    }
    if is_changed {
        epoch += 1;
        decision.record(Change::Epoch(Some(epoch)));
    }
    let target = volatile.share_targets.get(&decision.name);
    let is_due =
        |it: &Target| it.epoch != epoch && now.since(it.computed_at) >= times.assignment_interval;
    if target.is_none_or(is_due) {
        let target = Target::compute(target, &members(), view, epoch, now);
        volatile.share_targets.insert(decision.name.clone(), target);
    }
    epoch
}

/// Removes a member, if it is one. Its records return when its connections close or its locks expire.
fn remove(decision: &mut Decision<'_>, volatile: &mut Volatile, id: &Arc<str>) {
    let Some(group) = decision.group.filter(|group| group.members.contains_key(id)) else { return };
    decision.record(Change::Member(id.clone(), None));
    decision.record(Change::Epoch(Some(group.epoch + 1)));
    volatile.timers.unset(&Alarm::ShareSession(decision.name.clone(), id.clone()));
    if group.members.len() == 1 {
        volatile.share_targets.remove(&decision.name);
        volatile.untimed.remove(&decision.name);
    }
}

/// A member's session has expired.
pub(in crate::group) fn on_silence(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (group, member): (&str, &Arc<str>),
    out: &mut Outcome<Groups>,
) {
    tracing::info!(group, %member, "a member of a share group has timed out");
    remove(&mut Decision::new(seen, group, out), volatile, member);
}

/// Starts the sessions of the members that a new coordinator finds. Their groups' own timeouts are not known yet,
/// so each gets the longest, until a heartbeat of its group arrives.
pub(in crate::group) fn take_up(seen: Observed<'_, Groups>, volatile: &mut Volatile) {
    let until = seen.at.now.after(Duration::from_millis(seen.config.share.session_ms.max.into()));
    for (name, group) in &seen.replicated.shares {
        for id in group.members.keys() {
            volatile.timers.set(Alarm::ShareSession(name.clone(), id.clone()), until);
            volatile.untimed.insert(name.clone());
        }
    }
}

pub(super) fn describe(decision: &Decision<'_>, volatile: &Volatile) -> Result<Described, Fault> {
    let group @ ShareGroup { epoch, members, .. } = decision.existing()?;
    Ok(Described {
        state: group.state_name(),
        epoch: *epoch,
        assignment_epoch: volatile.share_targets.get(&decision.name).map_or(*epoch, |it| it.epoch),
        members: members.iter().map(|(id, member)| (id.to_string(), member.clone())).collect(),
    })
}
