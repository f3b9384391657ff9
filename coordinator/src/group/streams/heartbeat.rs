//! The members of a streams group: they join, stay and leave by heartbeat, or time out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::mutants::is_active;

use super::assignor::{self, Candidate};
use super::config::Settings;
use super::reconcile::reconcile;
use super::records::{Change, Current, Epochs, Member};
use super::topology::{InternalTopic, Notice, Plan, Status, Topology};
use super::{
    Fault, Live, Mutant, NAME_BYTES_MAX, StreamsGroup, Target, Task, TaskOffsets, Tasks,
    by_subtopology, find, record,
};
use crate::group::consumer::topics::Topics;
use crate::group::consumer::{self, JOIN_EPOCH};
use crate::group::timers::Alarm;
use crate::group::{Group, Groups, Record, Volatile};
use crate::machine::{Observed, Outcome};

/// The epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member leaves, and keeps its tasks for the rest of its session.
pub const AWAY_EPOCH: i32 = -2;
/// The epoch of a member that no target has yet.
const FIRST_EPOCH: i32 = 1;
/// Shortest pause of a member that waits for the next target.
const PENDING_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Most bytes of a member's strings.
const MEMBER_BYTES_MAX: usize = 64 << 10;

/// A member joins, stays or leaves. `None` stands for no change.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The id that the member has chosen.
    pub member: String,
    /// Its epoch, [`JOIN_EPOCH`], [`LEAVE_EPOCH`] or [`AWAY_EPOCH`].
    pub epoch: i32,
    /// The version of the endpoints that it knows.
    pub endpoints_epoch: i32,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// How long it may take to revoke tasks, in milliseconds.
    pub rebalance_ms: Option<i32>,
    /// Its topology, when it joins.
    pub topology: Option<Arc<Topology>>,
    /// The tasks that it runs.
    pub owned: Option<Tasks>,
    /// Its process.
    pub process: Option<String>,
    /// The host and port where it answers interactive queries.
    pub endpoint: Option<(String, u16)>,
    /// Its `client.tag.*`.
    pub tags: Option<Vec<(String, String)>>,
    /// Its positions in changelogs.
    pub offsets: Option<TaskOffsets>,
    /// The ends of those changelogs.
    pub end_offsets: Option<TaskOffsets>,
    /// It asks all members to shut down.
    pub shuts_down: bool,
    /// The client's id, from the request's header.
    pub client_id: String,
    /// Where the client is.
    pub client_host: String,
    /// The group's effective settings.
    pub settings: Settings,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The member's epoch.
    pub epoch: i32,
    /// The time to its next heartbeat.
    pub interval: Duration,
    /// The conditions that it should know of.
    pub notices: Vec<Notice>,
    /// Its tasks, unless it is known to have them.
    pub tasks: Option<Tasks>,
    /// The version of the endpoints.
    pub endpoints_epoch: i32,
    /// The endpoints, unless it has that version.
    pub endpoints: Option<Vec<Endpoint>>,
    /// The internal topics that the caller should create, with the member's rights.
    pub missing: Vec<InternalTopic>,
}

/// A member that answers interactive queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Its host and port.
    pub address: (String, u16),
    /// The source partitions of its active tasks, by topic.
    pub active: Vec<(String, Vec<i32>)>,
    /// Those of its standby tasks.
    pub standby: Vec<(String, Vec<i32>)>,
}

impl Heartbeat {
    /// The member with the changes that this brings.
    pub(super) fn member_after(&self, known: Option<&Member>) -> Member {
        let known = known.cloned().unwrap_or_default();
        Member {
            instance: self.instance.clone().or(known.instance),
            rack: self.rack.clone().or(known.rack),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_ms: self.rebalance_ms.unwrap_or(known.rebalance_ms),
            topology_epoch: self.topology.as_ref().map_or(known.topology_epoch, |it| it.epoch),
            process: self.process.clone().unwrap_or(known.process),
            endpoint: self.endpoint.clone().or(known.endpoint.filter(|_| self.epoch != JOIN_EPOCH)),
            tags: self.tags.clone().unwrap_or(known.tags),
        }
    }

    fn check(&self, group: &str, records_bytes_max: usize) -> Result<(), Fault> {
        let joins = self.epoch == JOIN_EPOCH;
        let optional = || self.instance.iter().chain(&self.rack).map(String::as_str);
        let mut names =
            [group, &self.member].into_iter().chain(optional()).chain(self.process.as_deref());
        let why = if group.trim().is_empty() || self.member.trim().is_empty() {
            "GroupId and MemberId can't be empty."
        } else if optional().any(|name| name.trim().is_empty()) {
            "InstanceId and RackId can't be empty."
        } else if names.any(|name| name.len() > NAME_BYTES_MAX) {
            "The names in a streams group have at most 512 bytes."
        } else if self.member_after(None).bytes() > MEMBER_BYTES_MAX {
            "The client's id, endpoint and tags take at most 64 KiB."
        } else if self.epoch < AWAY_EPOCH {
            "MemberEpoch must be greater than or equal to -2."
        } else if self.epoch == AWAY_EPOCH && self.instance.is_none() {
            "InstanceId can't be null."
        } else if joins && self.rebalance_ms.is_none() {
            "RebalanceTimeoutMs must be provided in first request."
        } else if joins && self.owned != Some(Tasks::default()) {
            "The tasks must be empty when (re-)joining."
        } else if joins != self.topology.is_some() {
            "The topology must be provided when (re-)joining, and only then."
        } else if self.topology.as_ref().is_some_and(|it| it.bytes() / 3 > records_bytes_max / 2) {
            "The topology is too large for max.message.bytes of __consumer_offsets."
        } else {
            return self.topology.as_ref().map_or(Ok(()), |it| it.check());
        };
        Err(Fault::InvalidRequest(why.into()))
    }
}

/// A group with the changes that are being decided.
struct Decision<'a> {
    seen: Observed<'a, Groups>,
    name: Arc<str>,
    group: &'a StreamsGroup,
    /// The sender's id, and the id under which it is stored. They differ for a static member that returns.
    id: Arc<str>,
    stored_id: Option<&'a Arc<str>>,
    records: &'a mut Vec<Record>,
}

pub(super) fn decide(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &str,
    beat: Heartbeat,
    out: &mut Outcome<Groups>,
) -> Result<HeartbeatReply, Fault> {
    beat.check(name, seen.config.records_bytes_max)?;
    let (new, found) = (StreamsGroup::default(), find(seen.replicated, name));
    let name: Arc<str> = found.map_or_else(|| name.into(), |it| it.0.clone());
    let mut records = match found {
        Some(_) => Vec::new(),
        None => make_room(seen, volatile, &name, beat.epoch)?,
    };
    let group = found.map_or(&new, |it| it.1);
    let stored_id = identify(group, &beat, seen.config.streams.members_max)?;
    let topology = choose_topology(group, &beat)?;
    let id: Arc<str> = (*beat.member).into();
    let mut decision = Decision { seen, name, group, id, stored_id, records: &mut records };
    let reply = match beat.epoch {
        LEAVE_EPOCH | AWAY_EPOCH => decision.leave(volatile, &beat),
        _ => decision.stay(volatile, beat, &topology),
    };
    out.records.append(&mut records);
    Ok(reply)
}

/// The records that end an empty group of another type. Its offsets stay.
fn make_room(
    seen: Observed<'_, Groups>,
    volatile: &Volatile,
    name: &Arc<str>,
    epoch: i32,
) -> Result<Vec<Record>, Fault> {
    let found = seen.replicated.groups.get(name);
    let is_used = match found {
        Some(Group::Consumer(group)) => group.members().len() > 0,
        _ => volatile.live.contains_key(name) || seen.replicated.shares.contains_key(name),
    };
    // Members from before a downgrade time out first.
    if is_used || seen.replicated.streams.get(name).is_some_and(|it| !it.members.is_empty()) {
        return Err(Fault::OtherType);
    }
    if epoch != JOIN_EPOCH {
        return Err(Fault::GroupIdNotFound);
    }
    let gone = |change| Record::Consumer(consumer::Record { group: name.clone(), change });
    Ok(match found {
        Some(Group::Consumer(group)) => group.tombstones().into_iter().map(gone).collect(),
        Some(Group::Classic(Some(_))) => vec![Record::Classic(name.to_string(), None)],
        _ => Vec::new(),
    })
}

/// The id under which the sender is stored; `None` for a new member.
fn identify<'a>(
    group: &'a StreamsGroup,
    beat: &Heartbeat,
    members_max: usize,
) -> Result<Option<&'a Arc<str>>, Fault> {
    let own = group.current.get_key_value(&*beat.member);
    let is_holder = |it: &Member| it.instance == beat.instance;
    let is_as_stored =
        beat.instance.is_none() || group.members.get(&*beat.member).is_some_and(is_holder);
    let holder = (!is_as_stored).then(|| group.members.iter().find(|it| is_holder(it.1))).flatten();
    if beat.epoch == JOIN_EPOCH {
        let is_away = |id| group.current.get(id).is_some_and(|it: &Current| it.epoch == AWAY_EPOCH);
        return match (holder, own) {
            (Some((id, _)), None) if is_away(id) => Ok(Some(id)),
            (Some(_), _) => Err(Fault::UnreleasedInstanceId),
            (None, None) if group.members.len() >= members_max => Err(Fault::GroupMaxSizeReached),
            (None, own) => Ok(own.map(|it| it.0)),
        };
    }
    if holder.is_some() {
        return Err(Fault::FencedInstanceId);
    }
    let (id, current) = own.filter(|_| is_as_stored).ok_or(Fault::UnknownMemberId)?;
    // The response that raised its epoch may have been lost.
    let has_missed_one = beat.epoch == current.previous_epoch
        && current.epoch != AWAY_EPOCH
        && beat.owned.as_ref().is_some_and(|owned| {
            let is_kept =
                |task| current.active.contains_key(task) || current.standby.contains(task);
            owned.active.iter().all(|task| current.active.contains_key(task))
                && owned.standby.iter().all(is_kept)
        });
    match beat.epoch < 0 || beat.epoch == current.epoch || has_missed_one {
        true => Ok(Some(id)),
        false => Err(Fault::FencedMemberEpoch),
    }
}

/// The group's topology after this heartbeat. Only the first member may bring another.
fn choose_topology(group: &StreamsGroup, beat: &Heartbeat) -> Result<Arc<Topology>, Fault> {
    // A static member that is away runs nothing.
    let is_idle = || group.current.values().all(|it| it.epoch == AWAY_EPOCH);
    match &beat.topology {
        Some(brought) if *brought == group.topology => Ok(group.topology.clone()),
        Some(brought) if is_idle() => Ok(brought.clone()),
        Some(brought) if brought.epoch >= group.topology.epoch => Err(Fault::InvalidRequest(
            "Topology updates are not supported while the group has members. Stop them all first."
                .into(),
        )),
        _ => Ok(group.topology.clone()),
    }
}

impl Decision<'_> {
    fn record(&mut self, change: Change) {
        self.records.push(record(&self.name, change));
    }

    fn alarm(&self, member: &Arc<str>) -> Alarm {
        Alarm::StreamsMember(self.name.clone(), member.clone())
    }

    fn leave(&mut self, volatile: &mut Volatile, beat: &Heartbeat) -> HeartbeatReply {
        if beat.shuts_down {
            live_of(self.seen, volatile, &self.name).shutdown_by.get_or_insert(self.id.clone());
        }
        if beat.epoch == LEAVE_EPOCH {
            remove(volatile, (&self.name, self.group), &self.id, self.records);
        } else {
            let before = &self.group.current[&self.id];
            let (active, standby) = (before.active.clone(), before.standby.clone());
            let away = Current { epoch: AWAY_EPOCH, active, standby, ..Current::default() };
            self.record(Change::Current(self.id.clone(), Some(away)));
            volatile
                .timers
                .set(self.alarm(&self.id), self.seen.at.now.after(beat.settings.session));
        }
        HeartbeatReply { epoch: beat.epoch, ..HeartbeatReply::default() }
    }

    fn stay(
        &mut self,
        volatile: &mut Volatile,
        beat: Heartbeat,
        topology: &Arc<Topology>,
    ) -> HeartbeatReply {
        let (group, now, settings) = (self.group, self.seen.at.now, beat.settings);
        let session_end = now.after(settings.session);
        if volatile.untimed.remove(&self.name) && !is_active(Mutant::LongestSessionKept) {
            group.members.keys().for_each(|id| volatile.timers.hasten(self.alarm(id), session_end));
        }
        let known = self.stored_id.and_then(|id| group.members.get(id));
        let member = beat.member_after(known);
        let before = self.stored_id.map(|id| group.current[id].clone()).unwrap_or_default();
        let replaced = self.stored_id.filter(|id| **id != self.id);
        if let Some(old) = replaced {
            volatile.timers.unset(&self.alarm(old));
            self.record(Change::Current(old.clone(), None));
            self.record(Change::Member(old.clone(), None));
        }
        live_of(self.seen, volatile, &self.name);
        let live = volatile.streams.get_mut(&self.name).expect("it was just made");
        if group.members.is_empty() {
            live.delayed_until = now.after(settings.initial_delay);
        }
        if let Some(old) = replaced {
            live.reports.remove(old);
            if let Some(target) = &mut live.target {
                let tasks = target.tasks.remove(old);
                target.tasks.extend(tasks.map(|it| (self.id.clone(), it)));
            }
        }
        if !Arc::ptr_eq(topology, &group.topology) || group.epochs.group == 0 {
            (live.plan, live.wanted, live.target) = (None, None, None);
            self.record(Change::Topology(Some(topology.clone())));
        }
        let plan = live.plan_for(topology, &volatile.topics);
        let report = live.reports.entry(self.id.clone()).or_default();
        for (kept, brought) in
            [(&mut report.offsets, &beat.offsets), (&mut report.end_offsets, &beat.end_offsets)]
        {
            if let Some(brought) = brought {
                let share = |(task, offset): (&Task, &i64)| {
                    let (id, _) = topology.subtopologies.get_key_value(&task.subtopology)?;
                    Some((Task::new(id.clone(), task.partition), *offset))
                };
                *kept = brought.iter().filter_map(share).collect();
            }
        }
        if beat.shuts_down {
            live.shutdown_by.get_or_insert(self.id.clone());
        }

        let is_new = known.is_none_or(|it| {
            (&it.process, it.topology_epoch) != (&member.process, member.topology_epoch)
        });
        let epoch = self.raise_epoch(live, (topology, &plan), settings.standbys, is_new);
        let mut reply =
            HeartbeatReply { interval: settings.heartbeat_interval, ..HeartbeatReply::default() };
        let due = match &live.target {
            Some(target) if target.epoch == epoch => None,
            // No member may wait for its first tasks because it came before its topics.
            Some(target) if target.tasks.values().any(|it| !it.active.is_empty()) => {
                Some(target.computed_at.after(settings.assignment_interval))
            }
            _ => Some(live.delayed_until),
        };
        match due {
            Some(due) if now < due => {
                reply.notices.push((
                    Status::AssignmentDelayed,
                    "The next assignment is not due yet.".into(),
                ));
                reply.interval = reply.interval.min(due.since(now).max(PENDING_INTERVAL_MIN));
            }
            Some(_) => {
                live.target = Some(self.next_target(
                    live,
                    &member,
                    (topology, &plan),
                    settings.standbys,
                    epoch,
                ))
            }
            None => {}
        }

        let current = self.next_current(live, &beat, &member, &before);
        let report = live.reports.get_mut(&self.id).expect("it was just made");
        // Kafka's client gives up two intervals after it first hears of a missing source topic.
        let lacks_source = matches!(plan.obstacle, Some((Status::MissingSourceTopics, _)));
        report.lacks_source_since = lacks_source.then(|| report.lacks_source_since.unwrap_or(now));
        if let Some(since) = report.lacks_source_since {
            let grace = (settings.session / 3).saturating_sub(now.since(since));
            reply.interval = settings.heartbeat_interval.max(grace);
        }
        let timeout = Duration::from_millis(member.rebalance_ms.max(0) as u64);
        let is_same = (&current.revoking, &current.revoking_standby)
            == (&before.revoking, &before.revoking_standby);
        let revoke_by = report.revoke_by.filter(|_| is_same).unwrap_or(now.after(timeout));
        report.revoke_by = current.is_revoking().then_some(revoke_by);
        volatile.timers.set(
            self.alarm(&self.id),
            report.revoke_by.map_or(session_end, |it| it.min(session_end)),
        );

        let is_moved =
            !(current.active.keys().eq(before.active.keys()) && current.standby == before.standby);
        if known.and_then(|it| it.endpoint.as_ref()) != member.endpoint.as_ref()
            || is_moved && member.endpoint.is_some()
        {
            live.on_endpoints_changed();
        }
        reply.endpoints_epoch = live.endpoints_epoch;
        if beat.endpoints_epoch != live.endpoints_epoch || beat.epoch == JOIN_EPOCH {
            reply.endpoints = Some(self.endpoints((&member, &current), topology, &plan));
        }
        let is_unaware =
            beat.epoch != current.epoch || beat.owned.as_ref().is_some_and(|it| !current.has(it));
        (reply.epoch, reply.tasks) =
            (current.epoch, (is_moved || is_unaware).then(|| current.tasks()));
        if member.topology_epoch < topology.epoch {
            let why = format!(
                "The member's topology epoch {} is behind the group's, {}.",
                member.topology_epoch, topology.epoch
            );
            reply.notices.push((Status::StaleTopology, why));
        }
        reply.notices.extend(plan.obstacle.clone());
        reply.notices.extend(live.shutdown_by.as_ref().map(|id| {
            (
                Status::ShutdownApplication,
                format!("Member {id} has requested a shutdown of the entire application."),
            )
        }));
        reply.missing = plan.missing.clone();
        live.creation_error.take_if(|_| plan.missing.is_empty());
        if replaced.is_some() || known != Some(&member) {
            self.record(Change::Member(self.id.clone(), Some(member)));
        }
        if self.stored_id != Some(&self.id) || current != before {
            self.record(Change::Current(self.id.clone(), Some(current)));
        }
        reply
    }

    /// Raises the group's epoch if the target has to change. Returns that epoch.
    fn raise_epoch(
        &mut self,
        live: &mut Live,
        (topology, plan): (&Topology, &Arc<Plan>),
        standbys: usize,
        is_new: bool,
    ) -> i32 {
        let before = self.group.epochs;
        let validated_topology = if plan.obstacle.is_none() { topology.epoch } else { -1 };
        let is_same = |it: &(Arc<Plan>, usize)| {
            (Arc::ptr_eq(&it.0, plan) || it.0.tasks == plan.tasks) && it.1 == standbys
        };
        let is_same = live.wanted.as_ref().is_some_and(is_same)
            && validated_topology == before.validated_topology;
        live.wanted = Some((plan.clone(), standbys));
        if is_same && !is_new {
            return before.group;
        }
        let group = before.group.max(FIRST_EPOCH) + 1;
        self.record(Change::Epochs(Some(Epochs { group, validated_topology })));
        group
    }

    /// The other members.
    fn others(&self) -> impl Iterator<Item = (&Arc<str>, &Member, &Current)> {
        let others = self.group.members.iter().filter(|it| Some(it.0) != self.stored_id);
        others.filter_map(|(id, member)| Some((id, member, self.group.current.get(id)?)))
    }

    fn next_target(
        &self,
        live: &Live,
        sender: &Member,
        (topology, plan): (&Topology, &Plan),
        standbys: usize,
        epoch: i32,
    ) -> Target {
        let own = self.stored_id.map(|id| &self.group.current[id]);
        let members = self.others().map(|(id, member, current)| (id, member, Some(current)));
        let members = members
            .chain([(&self.id, sender, own)])
            .map(|(id, member, current)| (id, (member, current)));
        // A member with an older topology could not run the tasks.
        let (able, stale): (BTreeMap<_, _>, BTreeMap<_, _>) =
            members.partition(|it| it.1.0.topology_epoch >= topology.epoch);
        let candidates = able.iter().map(|(id, (member, current))| {
            let previous = live.target.as_ref().and_then(|it| it.tasks.get(*id).cloned());
            let previous = previous.or_else(|| Some(current.as_ref()?.tasks())).unwrap_or_default();
            let local = live.reports.get(*id).into_iter().flat_map(|it| it.offsets.keys());
            Candidate { local: local.collect(), ..Candidate::new(&member.process, previous) }
        });
        let assigned = assignor::assign(plan, standbys, &Vec::from_iter(candidates));
        let assigned = assigned.into_iter().chain(std::iter::repeat(Tasks::default()));
        let tasks =
            able.keys().chain(stale.keys()).map(|id| Arc::clone(id)).zip(assigned).collect();
        Target { epoch, computed_at: self.seen.at.now, tasks }
    }

    fn next_current(
        &self,
        live: &Live,
        beat: &Heartbeat,
        member: &Member,
        before: &Current,
    ) -> Current {
        let mut before = before.clone();
        if beat.epoch == JOIN_EPOCH {
            // It runs nothing, and its tasks may have to wait for the others of a new process.
            let is_same_process = self
                .stored_id
                .and_then(|id| self.group.members.get(id))
                .is_some_and(|it| it.process == member.process);
            let epoch = if before.epoch > 0 { before.epoch } else { FIRST_EPOCH };
            let (active, standby) =
                if is_same_process { (before.active, before.standby) } else { Default::default() };
            before = Current { epoch, active, standby, ..Current::default() };
        }
        let target = live.target.as_ref().and_then(|it| Some((it.epoch, it.tasks.get(&self.id)?)));
        let Some(target) = target else { return before };
        let others =
            self.others().map(|(_, other, current)| (current, other.process == member.process));
        reconcile(&before, beat.owned.as_ref(), target, others)
    }

    fn endpoints(
        &self,
        sender: (&Member, &Current),
        topology: &Topology,
        plan: &Plan,
    ) -> Vec<Endpoint> {
        let partitions = |tasks: Vec<(&str, Vec<i32>)>| {
            let mut all = Vec::new();
            for (id, numbers) in tasks {
                for topic in topology.subtopologies.get(id).into_iter().flat_map(|it| it.inputs()) {
                    let count = plan.partitions.get(topic).copied().unwrap_or(0);
                    let existing = numbers[..numbers.partition_point(|at| *at < count)].to_vec();
                    all.extend((!existing.is_empty()).then(|| (topic.clone(), existing)));
                }
            }
            all
        };
        let members = self.others().map(|(_, member, current)| (member, current)).chain([sender]);
        let each = members.filter_map(|(member, current)| {
            Some(Endpoint {
                address: member.endpoint.clone()?,
                active: partitions(by_subtopology(current.active.keys())),
                standby: partitions(by_subtopology(&current.standby)),
            })
        });
        each.collect()
    }
}

impl Live {
    fn plan_for(&mut self, topology: &Topology, topics: &dyn Topics) -> Arc<Plan> {
        self.plan.take_if(|it| it.0 != topics.changed());
        self.plan
            .get_or_insert_with(|| (topics.changed(), Arc::new(topology.plan(topics))))
            .1
            .clone()
    }

    fn on_endpoints_changed(&mut self) {
        self.endpoints_epoch = self.endpoints_epoch % i32::MAX + 1;
    }
}

fn live_of<'s>(
    seen: Observed<'_, Groups>,
    volatile: &'s mut Volatile,
    name: &Arc<str>,
) -> &'s mut Live {
    let endpoints_epoch = (seen.at.random[1] >> 34) as i32 + 1;
    volatile
        .streams
        .entry(name.clone())
        .or_insert_with(|| Live { endpoints_epoch, ..Live::default() })
}

/// Removes a member. Its tasks are released at once.
fn remove(
    volatile: &mut Volatile,
    (name, group): (&Arc<str>, &StreamsGroup),
    id: &Arc<str>,
    records: &mut Vec<Record>,
) {
    let epochs = Epochs { group: group.epochs.group + 1, ..group.epochs };
    let changes = [
        Change::Current(id.clone(), None),
        Change::Member(id.clone(), None),
        Change::Epochs(Some(epochs)),
    ];
    records.extend(changes.map(|change| record(name, change)));
    volatile.timers.unset(&Alarm::StreamsMember(name.clone(), id.clone()));
    if group.members.len() == 1 {
        volatile.streams.remove(name);
        volatile.untimed.remove(name);
    } else if let Some(live) = volatile.streams.get_mut(name) {
        live.reports.remove(id);
        live.target.iter_mut().for_each(|target| _ = target.tasks.remove(id));
        live.on_endpoints_changed();
    }
}

/// A member has been silent for its session, or has not revoked its tasks in time.
pub(in crate::group) fn on_timeout(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (name, member): (&Arc<str>, &Arc<str>),
    out: &mut Outcome<Groups>,
) {
    if let Some(group) =
        seen.replicated.streams.get(name).filter(|it| it.members.contains_key(member))
    {
        tracing::info!(group = %name, %member, "a member of a streams group has timed out");
        remove(volatile, (name, group), member, &mut out.records);
    }
}

/// Starts the sessions of the members that a new coordinator finds. Their groups' own timeouts are not known yet,
/// so each gets the longest, until a heartbeat of its group arrives.
pub(in crate::group) fn take_up(seen: Observed<'_, Groups>, volatile: &mut Volatile) {
    let config = &seen.config.streams;
    let until = seen.at.now.after(Duration::from_millis(config.session_ms.max.into()));
    for (name, group) in
        seen.replicated.streams.iter().filter(|_| !is_active(Mutant::SessionsNotTakenUp))
    {
        for id in group.members.keys() {
            volatile.timers.set(Alarm::StreamsMember(name.clone(), id.clone()), until);
            volatile.untimed.insert(name.clone());
        }
    }
}
