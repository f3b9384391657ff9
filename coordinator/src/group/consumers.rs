//! Consumer groups in the machine: routes requests, applies their effects, and converts between the
//! two protocols. A consumer group's own decisions are in [`super::consumer`].

use std::sync::Arc;
use std::time::Duration;

use engine::mutants::{active, is_active};

use super::classic::{CONSUMER, Live, Phase};
use super::consumer::heartbeat::{Heartbeat, HeartbeatReply, heartbeat};
use super::consumer::patterns::{Amount, GROUP_MAX, MACHINE_MAX};
use super::consumer::topics::{Topics, UNKNOWN, View};
use super::consumer::{
    self, ConsumerContext, ConsumerGroup, Effects, Fault, JOIN_EPOCH, Mutant, convert, expiry,
};
use super::records::{ClassicValue, Record};
use super::request::{
    self, ConsumerHeartbeat, Generation, GroupFault, Join, Joined, Leave, Left, Reply, Sync, Synced,
};
use super::timers::Alarm;
use super::{Group, Groups, Replicated, Volatile, check_name, context};
use crate::machine::{Observed, Outcome, Token};

/// How long the expiry of silent members is postponed when it needs topics that are not known yet.
const TOPICS_PAUSE: Duration = Duration::from_secs(1);

/// The consumer group of this name.
pub(super) fn find<'a>(
    replicated: &'a Replicated,
    name: &str,
) -> Option<(&'a Arc<str>, &'a ConsumerGroup)> {
    match replicated.groups.find(name)? {
        (name, Group::Consumer(group)) => Some((name, group)),
        (_, Group::Classic(_)) => None,
    }
}

/// The outside state that a group reads.
struct Sight {
    topics: View,
    patterns_max: Amount,
}

fn inputs<'a>(seen: Observed<'a, Groups>, sight: &'a Sight, group: &str) -> ConsumerContext<'a> {
    let (config, Sight { topics, patterns_max }) = (&seen.config.consumer, sight);
    let times = topics.own(group).within(&config.times);
    ConsumerContext { config, times, topics, patterns_max: *patterns_max, at: seen.at }
}

/// The regular expressions of each group that uses some.
pub(super) fn patterns(
    seen: Observed<'_, Groups>,
    volatile: &Volatile,
) -> Vec<(String, Vec<Arc<str>>)> {
    let groups = volatile.patterns.keys().filter_map(|name| find(seen.replicated, name));
    groups
        .map(|(name, it)| (name.to_string(), it.pattern_texts().map(Arc::from).collect()))
        .collect()
}

impl Volatile {
    /// The outside state for the group with this name.
    fn sight(&self, group: &str) -> Sight {
        let own = self.patterns.get(group).copied().unwrap_or_default();
        let left = |most: usize, all: usize, own: usize| most.saturating_sub(all - own);
        let all = self.patterns_of_all;
        let patterns_max = Amount {
            patterns: left(MACHINE_MAX.patterns, all.patterns, own.patterns)
                .min(GROUP_MAX.patterns),
            names: left(MACHINE_MAX.names, all.names, own.names).min(GROUP_MAX.names),
        };
        Sight { topics: self.topics.clone(), patterns_max }
    }

    /// Counts the regular expressions of a group.
    fn count_patterns(&mut self, group: &Arc<str>, now: Amount) {
        let before = match now == Amount::default() {
            true => self.patterns.remove(group),
            false => self.patterns.insert(group.clone(), now),
        };
        let (all, before) = (&mut self.patterns_of_all, before.unwrap_or_default());
        all.patterns = all.patterns - before.patterns + now.patterns;
        all.names = all.names - before.names + now.names;
    }

    /// Switches to the topics of `view`, unless newer ones are known.
    pub(super) fn see(&mut self, seen: Observed<'_, Groups>, mut view: View) {
        self.topics.take_brought(&mut view);
        if view.version() <= self.topics.version() {
            return;
        }
        let is_first = self.topics.version() == UNKNOWN;
        self.topics.see(view);
        if is_first {
            self.take_up_times(seen);
        }
    }

    /// Lets go of older topics. Otherwise each idle machine keeps another version of all metadata.
    /// The first view has to come with a request, because it sets timers.
    pub fn on_topics(&mut self, view: &View) {
        if (UNKNOWN + 1..view.version()).contains(&self.topics.version()) {
            self.topics.see(view.clone());
        }
    }

    /// Applies their own settings to groups that were loaded before those settings were known.
    fn take_up_times(&mut self, seen: Observed<'_, Groups>) {
        for (name, mut life) in std::mem::take(&mut self.consumers) {
            if let Some((_, group)) = find(seen.replicated, &name) {
                let times = inputs(seen, &self.sight(&name), &name).times;
                life.take_up_times(group, &times, seen.at.now);
            }
            self.watch(name, life);
        }
    }

    /// Goes on watching the members of a consumer group; forgets it if there are none.
    fn watch(&mut self, name: Arc<str>, life: consumer::Volatile) {
        let alarm = Alarm::Consumer(name.clone());
        let patterns = life.deadline().map(|_| life.patterns());
        self.count_patterns(&name, patterns.unwrap_or_default());
        match life.deadline() {
            Some(at) => {
                self.timers.set(alarm, at);
                self.consumers.insert(name, life);
            }
            None => {
                self.timers.unset(&alarm);
                self.consumers.remove(&name);
            }
        }
    }

    /// Carries out a decision. `life` becomes the group's volatile state.
    fn keep(
        &mut self,
        seen: Observed<'_, Groups>,
        name: Arc<str>,
        life: consumer::Volatile,
        effects: Effects,
        out: &mut Outcome<Groups>,
    ) {
        out.records.extend(effects.records.into_iter().map(Record::Consumer));
        self.watch(name.clone(), life);
        let Some(classic) = effects.downgraded else { return };
        tracing::info!(group = %name, members = classic.members.len(), "is a classic group now");
        let mut live = Live::from_consumers(classic, seen.at.wall);
        let mut context = context(seen, name.clone(), &mut self.timers, out);
        // A coordinator that takes over before the members reassign must know that they have not.
        let mut value = ClassicValue { leader: None, ..live.to_value() };
        if is_active(Mutant::DowngradeTakenForAssigned) {
            value = live.to_value();
        }
        context.remember(value);
        live.come_from_consumers(&mut context);
        self.live.insert(name, live);
    }
}

/// Begins to watch the members of a group that a machine found in its log.
pub(super) fn take_up(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &Arc<str>,
    group: &ConsumerGroup,
) {
    let mut life = consumer::Volatile::default();
    // The group's own times are unknown until a request brings them.
    let times = match active() {
        Some(Mutant::OwnTimesForgotten) => seen.config.consumer.times.usual,
        _ => seen.config.consumer.times.unknown(),
    };
    life.take_up(group, &times, seen.at.now);
    volatile.watch(name.clone(), life);
}

/// Something is due for a member of the group.
pub(super) fn on_alarm(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &Arc<str>,
    out: &mut Outcome<Groups>,
) {
    let Some((name, group)) = find(seen.replicated, name) else { return };
    let Some(mut life) = volatile.consumers.remove(name) else { return };
    let (sight, mut effects) = (volatile.sight(name), Effects::default());
    let before = (sight.topics.version() == UNKNOWN).then(|| life.clone());
    expiry::expire(name, group, &mut life, inputs(seen, &sight, name), &mut effects);
    if let Some(before) = before.filter(|_| effects.downgraded.is_some()) {
        // The names of its members' topics are unknown. Either a heartbeat soon brings the topics,
        // or those members are gone too.
        volatile.consumers.insert(name.clone(), before);
        let again = seen.at.now.after(TOPICS_PAUSE);
        return volatile.timers.set(Alarm::Consumer(name.clone()), again);
    }
    volatile.keep(seen, name.clone(), life, effects, out);
}

/// ConsumerGroupHeartbeat.
pub(super) fn decide_heartbeat(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    from: Token,
    asked: ConsumerHeartbeat,
    out: &mut Outcome<Groups>,
) {
    let ConsumerHeartbeat { group: name, beat, topics } = asked;
    volatile.see(seen, topics);
    let (epoch, records) = (beat.epoch, out.records.len());
    let answer = match seen.replicated.groups.find(&name) {
        Some((name, Group::Consumer(group))) => stay(seen, volatile, name, group, beat, out),
        Some((name, Group::Classic(value))) => match volatile.live.get(name) {
            Some(live) if live.phase() != Phase::Empty => upgrade(seen, volatile, name, beat, out),
            _ => begin(seen, volatile, name.clone(), value, beat, out),
        },
        None => begin(seen, volatile, name.as_str().into(), None, beat, out),
    };
    volatile.topics.forget_brought();
    if let Some((name, _)) =
        super::streams::find(seen.replicated, &name).filter(|_| out.records.len() > records)
    {
        out.records.splice(records..records, super::streams::StreamsGroup::tombstones(name));
    }
    // A response without changes reveals nothing new, so it need not wait. The member must not be
    // declared dead because nothing becomes durable for a while.
    let is_quiet = out.records.len() == records
        && answer.as_ref().is_ok_and(|told| told.epoch == epoch && told.assignment.is_none());
    let reply = Reply::ConsumerHeartbeat(answer);
    match is_quiet {
        true => out.reply_now(from, reply),
        false => out.reply(from, reply),
    }
}

/// A heartbeat to a group that is there.
fn stay(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &Arc<str>,
    group: &ConsumerGroup,
    beat: Heartbeat,
    out: &mut Outcome<Groups>,
) -> Result<HeartbeatReply, Fault> {
    let mut life = volatile.consumers.remove(name).unwrap_or_default();
    let (sight, mut effects) = (volatile.sight(name), Effects::default());
    let inputs = inputs(seen, &sight, name);
    let answer = heartbeat(name, Some(group), &mut life, inputs, beat, &mut effects);
    volatile.keep(seen, name.clone(), life, effects, out);
    answer
}

/// A heartbeat to a missing group or an empty classic one. The classic group is replaced; its name
/// and offsets stay.
fn begin(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: Arc<str>,
    classic: Option<&Arc<ClassicValue>>,
    beat: Heartbeat,
    out: &mut Outcome<Groups>,
) -> Result<HeartbeatReply, Fault> {
    let (mut life, mut effects) = (consumer::Volatile::default(), Effects::default());
    let sight = volatile.sight(&name);
    let inputs = inputs(seen, &sight, &name);
    let replied = heartbeat(&name, None, &mut life, inputs, beat, &mut effects)?;
    volatile.dissolve(seen, &name, out);
    if classic.is_some() {
        out.record(Record::Classic(name.to_string(), None));
    }
    volatile.keep(seen, name, life, effects, out);
    Ok(replied)
}

/// A heartbeat to a classic group with members. If the member is joining, the group becomes a
/// consumer group. If it cannot, Kafka reports that there is no such group.
fn upgrade(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    name: &Arc<str>,
    beat: Heartbeat,
    out: &mut Outcome<Groups>,
) -> Result<HeartbeatReply, Fault> {
    let live = volatile.live.get(name).expect("the caller found it");
    if beat.epoch != JOIN_EPOCH || live.protocol_type() != Some(CONSUMER) {
        return Err(Fault::GroupIdNotFound);
    }
    let sight = volatile.sight(name);
    let inputs = inputs(seen, &sight, name);
    let (group, records) =
        live.to_consumers().and_then(|it| convert::upgrade(name, &it, &inputs)).map_err(|why| {
            tracing::info!(group = %name, %why, "cannot become a consumer group");
            Fault::GroupIdNotFound
        })?;
    let (mut life, mut effects) = (consumer::Volatile::default(), Effects::default());
    let careful = !is_active(Mutant::WaitersForgotten);
    if careful {
        life.take_up(&group, &inputs.times, seen.at.now);
    }
    let replied = heartbeat(name, Some(&group), &mut life, inputs, beat, &mut effects)?;
    let bytes: usize = records.iter().chain(&effects.records).map(consumer::Record::bytes).sum();
    if bytes > seen.config.records_bytes_max {
        return Err(Fault::GroupTooLarge);
    }
    tracing::info!(group = %name, members = group.members().len(), "is a consumer group now");
    let mut live = volatile.live.remove(name).expect("it was just there");
    if careful {
        live.dissolve(&mut context(seen, name.clone(), &mut volatile.timers, out));
    }
    out.record(Record::Classic(name.to_string(), None));
    out.records.extend(records.into_iter().map(Record::Consumer));
    volatile.keep(seen, name.clone(), life, effects, out);
    Ok(replied)
}

/// JoinGroup of a member of the classic protocol to a consumer group with members.
pub(super) fn decide_join(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (name, group): (&Arc<str>, &ConsumerGroup),
    join: Join,
    out: &mut Outcome<Groups>,
) -> Joined {
    let mut life = volatile.consumers.remove(name).unwrap_or_default();
    let (sight, mut effects) = (volatile.sight(name), Effects::default());
    let member = join.member.clone();
    let asked = consumer::classic::Join {
        member: join.member,
        instance: join.instance,
        session_ms: join.session_ms,
        rebalance_ms: join.rebalance_ms,
        protocol_type: join.protocol_type,
        protocols: join.protocols.into_iter().map(|one| (one.name, one.metadata.into())).collect(),
        id_required: join.takes_member_id,
        client_id: join.client_id,
        client_host: join.client_host,
    };
    let inputs = inputs(seen, &sight, name);
    let answer = consumer::classic::join(name, group, &mut life, inputs, asked, &mut effects);
    volatile.keep(seen, name.clone(), life, effects, out);
    match answer {
        Ok(joined) => {
            // No member leads, because the broker assigns. The named leader must not be this
            // member.
            let generation = Generation {
                id: joined.generation,
                protocol_type: Some(CONSUMER.into()),
                protocol: Some(joined.protocol),
                leader: String::new(),
                skip_assignment: false,
                members: Vec::new(),
            };
            Joined { member: joined.member, generation: Ok(generation) }
        }
        Err(Fault::MemberIdRequired(member)) => {
            Joined { member, generation: Err(GroupFault::MemberIdRequired) }
        }
        Err(fault) => Joined { member, generation: Err(fault.into()) },
    }
}

/// SyncGroup of a member of the classic protocol.
pub(super) fn decide_sync(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (name, group): (&Arc<str>, &ConsumerGroup),
    sync: Sync,
) -> Result<Synced, GroupFault> {
    if sync.protocol_type.as_deref().is_some_and(|kind| kind != CONSUMER) {
        return Err(GroupFault::InconsistentGroupProtocol);
    }
    let present = consumer::classic::Present {
        member: sync.member,
        instance: sync.instance,
        generation: sync.generation,
    };
    let mut life = volatile.consumers.remove(name).unwrap_or_default();
    let sight = volatile.sight(name);
    let (inputs, protocol) = (inputs(seen, &sight, name), sync.protocol.as_deref());
    let answer = consumer::classic::sync(group, &mut life, inputs, &present, protocol);
    volatile.watch(name.clone(), life);
    let assignment = answer?;
    Ok(Synced { protocol_type: Some(CONSUMER.into()), protocol: sync.protocol, assignment })
}

/// Heartbeat of a member of the classic protocol.
pub(super) fn decide_classic_heartbeat(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (name, group): (&Arc<str>, &ConsumerGroup),
    beat: request::Heartbeat,
) -> Result<(), GroupFault> {
    let present = consumer::classic::Present {
        member: beat.member,
        instance: beat.instance,
        generation: beat.generation,
    };
    let mut life = volatile.consumers.remove(name).unwrap_or_default();
    let sight = volatile.sight(name);
    let inputs = inputs(seen, &sight, name);
    let answer = consumer::classic::heartbeat(group, &mut life, inputs, &present);
    volatile.watch(name.clone(), life);
    Ok(answer?)
}

/// LeaveGroup from a consumer group.
pub(super) fn decide_leave(
    seen: Observed<'_, Groups>,
    volatile: &mut Volatile,
    (name, group): (&Arc<str>, &ConsumerGroup),
    leave: Leave,
    out: &mut Outcome<Groups>,
) -> Vec<Left> {
    let leavers: Vec<_> =
        leave.members.into_iter().map(|leaver| (leaver.member, leaver.instance)).collect();
    let mut life = volatile.consumers.remove(name).unwrap_or_default();
    let (sight, mut effects) = (volatile.sight(name), Effects::default());
    let inputs = inputs(seen, &sight, name);
    let left = consumer::classic::leave(name, group, &mut life, inputs, &leavers, &mut effects);
    volatile.keep(seen, name.clone(), life, effects, out);
    let told = |((member, instance), left): ((String, Option<String>), Result<(), Fault>)| Left {
        member,
        instance,
        fault: left.err().map(GroupFault::from),
    };
    leavers.into_iter().zip(left).map(told).collect()
}

/// ConsumerGroupDescribe.
pub(super) fn describe(
    seen: Observed<'_, Groups>,
    name: String,
) -> (String, Result<consumer::describe::Described, GroupFault>) {
    let described = check_name(&name).and_then(|()| match seen.replicated.groups.get(&name) {
        Some(Group::Consumer(group)) => {
            group.describe(&seen.config.consumer).ok_or(GroupFault::AnswerFull)
        }
        Some(Group::Classic(_)) => Err(GroupFault::OtherType),
        None => Err(GroupFault::GroupIdNotFound),
    });
    (name, described)
}
