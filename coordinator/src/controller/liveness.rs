//! Broker liveness: sessions, fencing, controlled shutdown and timed events. Kafka's
//! `BrokerHeartbeatManager` and the timers of its `QuorumController`.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::{BrokerEpoch, BrokerId, Offset};
use engine::mutants::is_active;
use engine::time::{Instant, Timestamp};

use super::change::{Candidates, Election, Target};
use super::changes::Changes;
use super::clocks::{Reading, agreed};
use super::placement::Position;
use super::report::{DirState, Report};
use super::reports::Reports;
use super::sweeps::{Cursor, Sweeps, Task};
use super::{
    BrokerHeartbeatReply, Controller, HealingMutant, Heartbeat, Mutant, Refusal, access, brokers,
};
use crate::cluster::{Broker, BrokerChange, Cluster, Incarnation, Partition, Record};
use crate::config::Config;
use crate::machine::Observed;

/// How long a broker that has left still counts in the vote on the time. A remaining broker may be
/// the one whose clock is wrong.
const AWAY_MAX: Duration = Duration::from_secs(60);
/// How often expired delegation tokens are removed. A login checks the expiry itself.
const TOKEN_SWEEP: Duration = Duration::from_secs(600);

/// The time of the last contact with each broker. A newly active controller starts with none, and
/// waits a whole session before it fences a broker.
#[derive(Debug, Default)]
pub struct Volatile {
    /// Whether this controller has looked at its brokers yet.
    begun: bool,
    /// When this controller began, or a broker left after that.
    left: Option<Instant>,
    sessions: BTreeMap<BrokerId, Session>,
    /// When the first session ends if nothing more is heard.
    next_end: Option<Instant>,
    next_rebalance: Option<Instant>,
    next_token_sweep: Option<Instant>,
    /// Runs of brokers that found their id taken, and since when.
    rivals: BTreeMap<BrokerId, (Incarnation, Instant)>,
    pub(super) reports: Reports,
    /// Brokers whose process has ended, and that are yet to be fenced.
    dead: BTreeMap<BrokerId, BrokerEpoch>,
    pub(super) sweeps: Sweeps,
    /// Where the next new topic begins.
    pub(super) position: Position,
}

#[derive(Clone, Copy, Debug)]
struct Session {
    epoch: BrokerEpoch,
    heard: Instant,
    /// When it last sent a heartbeat to this controller.
    beat: Option<Instant>,
    clock: Option<Reading>,
    /// It has applied every metadata record below this offset.
    reached: Offset,
}

impl Volatile {
    /// On the controller's first turn, gives a fresh session to every broker that seems alive.
    pub(super) fn begin(&mut self, seen: Observed<'_, Controller>) {
        if std::mem::replace(&mut self.begun, true) {
            return;
        }
        self.left = Some(seen.at.now);
        if !is_active(Mutant::SessionsNotRenewed) {
            for broker in seen.replicated.brokers().filter(|broker| !broker.fenced) {
                self.heard(seen, broker.id, broker.epoch, None, None);
            }
        }
        self.position = Position::new(seen.replicated, seen.at.random[0]);
        // The last controller may have ended between two steps.
        let is_large = seen.replicated.partition_count() > seen.config.elections_max;
        self.sweeps.resume_later(Task::Welcome(None), is_large.then(Cursor::default));
        self.plan_rebalance(seen);
        if !seen.replicated.access().tokens.is_empty() {
            self.plan_token_sweep(seen);
        }
    }

    /// Schedules the removal of expired tokens. It repeats as long as there are tokens.
    pub(super) fn plan_token_sweep(&mut self, seen: Observed<'_, Controller>) {
        self.next_token_sweep.get_or_insert(seen.at.now.after(TOKEN_SWEEP));
    }

    /// Schedules a leader rebalance: after a change, some partition may not have its preferred
    /// leader. An idle cluster sets no timer.
    pub(super) fn plan_rebalance(&mut self, seen: Observed<'_, Controller>) {
        if self.next_rebalance.is_none() {
            self.next_rebalance =
                seen.config.leader_rebalance.map(|every| seen.at.now.after(every));
        }
    }

    /// The next deadline. There is none before the first request: until a broker makes contact, no
    /// broker could take over from another.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let at_once = (!self.dead.is_empty() || self.sweeps.has(|_| true)).then_some(Instant::ZERO);
        [at_once, self.next_end, self.next_rebalance, self.next_token_sweep]
            .into_iter()
            .flatten()
            .min()
    }

    /// Takes a broker's report. The decision on its heartbeat acts on it.
    pub fn on_report(&mut self, report: Report) {
        self.reports.insert(report);
    }

    /// The process of a broker's session has ended, so that session does not have to time out.
    pub fn on_death(&mut self, broker: BrokerId, epoch: BrokerEpoch) {
        self.dead.insert(broker, epoch);
    }

    /// Notes contact with a broker in this session, with its metadata offset and clock if known.
    pub(super) fn heard(
        &mut self,
        seen: Observed<'_, Controller>,
        broker: BrokerId,
        epoch: BrokerEpoch,
        reached: Option<Offset>,
        clock: Option<Timestamp>,
    ) {
        let known = self.sessions.get(&broker).filter(|known| known.epoch == epoch);
        let heard = seen.at.now;
        let beat = reached.map(|_| heard).or(known.and_then(|known| known.beat));
        let clock = clock.map(|wall| Reading { at: heard, wall });
        let clock = clock.or(known.and_then(|known| known.clock));
        let reached = reached.or(known.map(|known| known.reached)).unwrap_or(Offset::ZERO);
        self.sessions.insert(broker, Session { epoch, heard, beat, clock, reached });
        self.plan(seen.config);
    }

    /// A broker begins a new session, so a rival for its id starts over.
    pub(super) fn begun(&mut self, broker: BrokerId) {
        self.rivals.remove(&broker);
    }

    /// A broker's session is over.
    pub(super) fn ended(&mut self, seen: Observed<'_, Controller>, broker: BrokerId) {
        self.sessions.remove(&broker);
        self.reports.remove(broker);
        self.left = Some(seen.at.now);
        self.plan(seen.config);
    }

    /// Whether the broker's present session is not over.
    pub(super) fn has_session(&self, seen: Observed<'_, Controller>, broker: &Broker) -> bool {
        self.sessions.get(&broker.id).is_some_and(|session| {
            session.epoch == broker.epoch
                && seen
                    .config
                    .session_timeout
                    .is_none_or(|timeout| seen.at.now.since(session.heard) < timeout)
        })
    }

    /// Whether the broker has sent this controller a heartbeat in its present session.
    pub(super) fn has_heartbeat(&self, broker: &Broker) -> bool {
        self.sessions
            .get(&broker.id)
            .is_some_and(|it| it.epoch == broker.epoch && it.beat.is_some())
    }

    /// Another run of a broker finds its id taken. Returns whether the id's owner is still alive:
    /// it has sent heartbeats for a whole session since. Until then the owner may have just
    /// stopped.
    pub(super) fn rivals(
        &mut self,
        seen: Observed<'_, Controller>,
        broker: BrokerId,
        run: Incarnation,
    ) -> bool {
        let now = seen.at.now;
        let rival = self.rivals.entry(broker).or_insert((run, now));
        if rival.0 != run {
            *rival = (run, now);
        }
        let since = rival.1;
        let beat = self.sessions.get(&broker).and_then(|session| session.beat);
        let long = seen.config.session_timeout.unwrap_or_default();
        beat.is_some_and(|beat| beat.since(since) > long)
    }

    /// The time on which most clocks agree, once all brokers that are active have been heard of.
    pub(super) fn clock(&self, seen: Observed<'_, Controller>) -> Option<Timestamp> {
        let active = seen.replicated.brokers().filter(|broker| broker.is_active());
        let beats = |broker: &BrokerId| self.sessions.get(broker).is_some_and(|s| s.beat.is_some());
        if !active.map(|broker| broker.id).all(|broker| beats(&broker)) {
            return None;
        }
        let clocks = self.sessions.values().filter_map(|session| session.clock);
        let own = seen.config.own_clock.then_some(seen.at.wall);
        let clocks = clocks.map(|clock| clock.now(seen.at.now)).chain(own);
        let is_recent = self.left.is_some_and(|left| seen.at.now.since(left) < AWAY_MAX);
        let registered = seen.replicated.brokers().count() + usize::from(own.is_some());
        match engine::mutants::active() {
            Some(Mutant::FurthestClockCounts) => clocks.max(),
            _ => agreed(clocks.collect(), if is_recent { registered } else { 0 }),
        }
    }

    fn plan(&mut self, config: &Config) {
        let first = self.sessions.values().map(|session| session.heard).min();
        self.next_end = first.zip(config.session_timeout).map(|(heard, after)| heard.after(after));
    }

    /// The lowest metadata offset among the active brokers.
    fn lowest_reached(&self, cluster: &Cluster) -> Option<Offset> {
        let reached = |broker: &BrokerId| self.sessions.get(broker).map(|session| session.reached);
        let active = cluster.brokers().filter(|broker| broker.is_active());
        active.map(|broker| reached(&broker.id).unwrap_or(Offset::ZERO)).min()
    }
}

pub(super) fn heartbeat(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    heartbeat: Heartbeat,
    records: &mut Vec<Record>,
) -> Result<BrokerHeartbeatReply, Refusal> {
    let Heartbeat { broker: id, epoch, reached, want_shutdown, clock } = heartbeat;
    let broker = brokers::in_session(seen.replicated, id, epoch)?;
    volatile.heard(seen, id, epoch, Some(reached), clock);
    let clock = volatile.clock(seen);
    let go = BrokerHeartbeatReply { fenced: true, stopping: false, should_shut_down: true, clock };
    if broker.fenced {
        if want_shutdown {
            return Ok(go);
        }
        let applied = reached > broker.registered || is_active(Mutant::UnfencedEarly);
        let applied = applied && !volatile.sweeps.has(|task| task.replaces(id));
        if applied {
            unfence(seen, volatile, broker, records);
        }
        return Ok(BrokerHeartbeatReply {
            fenced: !applied,
            stopping: false,
            should_shut_down: false,
            clock,
        });
    }
    if !want_shutdown && broker.stopping.is_none() {
        volatile.reports.decide(seen, &mut volatile.sweeps, id, records);
        if volatile.reports.take_recovery() && seen.config.leader_rebalance.is_some() {
            volatile.next_rebalance = Some(seen.at.now);
        }
        return Ok(BrokerHeartbeatReply {
            fenced: false,
            stopping: false,
            should_shut_down: false,
            clock,
        });
    }
    let ready = match broker.stopping {
        None => !stop(seen, volatile, &Cursor::default(), broker, records),
        Some(_) if volatile.sweeps.has(|task| task.removes(id)) => false,
        // All other brokers know the new leaders.
        Some(since) => volatile.lowest_reached(seen.replicated).is_none_or(|lowest| lowest > since),
    };
    if ready && fence(seen, volatile, &Cursor::default(), broker, records) {
        return Ok(go);
    }
    Ok(BrokerHeartbeatReply { fenced: false, stopping: true, should_shut_down: false, clock })
}

/// Moves leaderships away from a stopping broker. Returns whether there were any, or may be in a later step; if not, no
/// record is written.
pub(super) fn stop(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    from: &Cursor,
    broker: &Broker,
    records: &mut Vec<Record>,
) -> bool {
    let mut changes = Changes::new(seen);
    let rest = changes.leave(from, broker.id, true);
    let moved = changes.iter().any(|(id, after)| {
        let before =
            seen.replicated.topic_by_id(id.topic).and_then(|topic| topic.partition(id.partition));
        before.is_some_and(|before| before.leader == Some(broker.id))
            && after.leader != Some(broker.id)
    });
    let is_finished = volatile.sweeps.resume_later(Task::Stop(broker.id), rest);
    let waits = moved || !is_finished || broker.stopping.is_some();
    if waits {
        changes.record(records);
        // Each step renews the offset that the other brokers must reach.
        records.push(changed(broker, BrokerChange::Stopping));
    }
    waits
}

/// Takes one step towards fencing a broker, and returns whether it was the last.
pub(super) fn fence(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    from: &Cursor,
    broker: &Broker,
    records: &mut Vec<Record>,
) -> bool {
    volatile.sweeps.cancel(|task| task.removes(broker.id));
    let mut changes = Changes::new(seen);
    let rest = changes.leave(from, broker.id, false);
    changes.record(records);
    let is_finished = volatile.sweeps.resume_later(Task::Fence(broker.id), rest);
    match is_finished {
        true => records.push(changed(broker, BrokerChange::Fenced)),
        false => exclude(broker, records),
    }
    is_finished
}

/// Keeps a broker from joining an ISR and from being elected, until the last step of a sweep.
pub(super) fn exclude(broker: &Broker, records: &mut Vec<Record>) {
    if broker.is_active() && !is_active(HealingMutant::LeavingBrokerRejoins) {
        records.push(changed(broker, BrokerChange::Stopping));
    }
}

fn unfence(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    broker: &Broker,
    records: &mut Vec<Record>,
) {
    records.push(changed(broker, BrokerChange::Unfenced));
    let mut changes = Changes::new(seen);
    let rest = changes.welcome(&Cursor::default(), Some(broker.id), true);
    changes.record(records);
    volatile.sweeps.resume_later(Task::Welcome(Some(broker.id)), rest);
}

fn changed(broker: &Broker, change: BrokerChange) -> Record {
    Record::BrokerChanged { broker: broker.id, epoch: broker.epoch, change }
}

/// Handles timed events. Ends sessions, one at a time so that each fencing sees the previous one,
/// removes expired tokens, and elects preferred leaders. Returns whether one of these was due.
pub(super) fn expire(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    records: &mut Vec<Record>,
) -> bool {
    volatile.begin(seen);
    let now = seen.at.now;
    if let Some((id, epoch)) = volatile.dead.pop_first() {
        // Each closed connection brings a notice, also while the steps are being taken.
        let has_begun = volatile.sweeps.has(|task| matches!(task, Task::Fence(one) if *one == id));
        let broker = seen.replicated.broker(id).filter(|it| it.epoch == epoch && !it.fenced);
        if let Some(broker) = broker.filter(|_| !has_begun) {
            tracing::info!(broker = %id, %epoch, "fencing a broker whose process has ended");
            volatile.ended(seen, id);
            fence(seen, volatile, &Cursor::default(), broker, records);
        }
        return true;
    }
    if let (Some(timeout), Some(end)) = (seen.config.session_timeout, volatile.next_end)
        && now >= end
    {
        end_session(seen, volatile, timeout, now.since(end), records);
        return true;
    }
    let mut was_due = false;
    if volatile.next_token_sweep.take_if(|due| now >= *due).is_some()
        && !seen.replicated.access().tokens.is_empty()
    {
        access::sweep(seen, records);
        volatile.plan_token_sweep(seen);
        was_due = true;
    }
    if volatile.next_rebalance.take_if(|due| now >= *due).is_some() {
        volatile.sweeps.cancel(|task| matches!(task, Task::Rebalance));
        rebalance(seen, volatile, &Cursor::default(), records);
        was_due = true;
    }
    was_due
}

/// Ends the session that expired first. `late`: how overdue this check is.
fn end_session(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    timeout: Duration,
    late: Duration,
    records: &mut Vec<Record>,
) {
    if late > timeout / 2 {
        // This controller itself was paused. The brokers' heartbeats may still be queued.
        volatile.sessions.values_mut().for_each(|session| session.heard = seen.at.now);
        volatile.plan(seen.config);
        return;
    }
    let first = volatile.sessions.iter().min_by_key(|(_, session)| session.heard);
    let Some((&id, &Session { epoch, .. })) = first else { return };
    volatile.ended(seen, id);
    let broker =
        seen.replicated.broker(id).filter(|broker| broker.epoch == epoch && !broker.fenced);
    if let Some(broker) = broker {
        tracing::info!(broker = %id, %epoch, "fencing a broker that was silent for too long");
        fence(seen, volatile, &Cursor::default(), broker, records);
    }
}

/// Takes one step of electing the preferred leaders whose directories are healthy.
pub(super) fn rebalance(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    from: &Cursor,
    records: &mut Vec<Record>,
) {
    let mut changes = Changes::new(seen);
    let concerns = |it: &Partition| it.leader.is_some() && !it.has_preferred_leader();
    let rest =
        changes.sweep(from, &Candidates::of(seen.replicated), concerns, |_, id, before, _| {
            let is_healthy = |one: &BrokerId| {
                volatile.reports.state_of(seen.replicated, *one, id) == DirState::Healthy
            };
            let target = || Target::of(before, Election::Preferred);
            before.replicas.first().is_some_and(is_healthy).then(target)
        });
    changes.record(records);
    volatile.sweeps.resume_later(Task::Rebalance, rest);
}
