//! A group's volatile state: the last contact with each member, and the deadlines. A machine that takes
//! over rebuilds it ([`Volatile::take_up`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::mutants::is_active;
use engine::time::Instant;

use super::patterns::{Amount, Compared, Seen};
use super::records::{Current, MemberState, MemberValue};
use super::{ConsumerGroup, Mutant, Times};

/// The kinds of deadline that a member can miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alarm {
    /// It was silent for its session.
    Session,
    /// It was to give up partitions, and has not.
    Rebalance,
    /// A member of the classic protocol was to join again, and has not.
    Join,
    /// A member of the classic protocol was to ask for its assignment, and has not.
    Sync,
}

/// The volatile state of one group.
#[derive(Clone, Default, Debug)]
pub struct Volatile {
    by_time: BTreeSet<(Instant, Alarm, Arc<str>)>,
    by_alarm: BTreeMap<(Arc<str>, Alarm), Instant>,
    /// The state that the group's epoch reflects: when topics last changed, and how many times
    /// patterns were resolved.
    pub(super) topics_seen: Option<Seen>,
    pub(super) compared: Compared,
    /// When the target was last made.
    pub(super) assigned_at: Option<Instant>,
    /// The last epoch whose target was reported as too large.
    pub(super) outgrown_in: Option<i32>,
    /// The expressions that members use.
    pub(super) patterns: Amount,
}

impl Volatile {
    /// Whether the last target has stood for the group's assignment interval.
    pub(super) fn may_assign(&self, times: &Times, now: Instant) -> bool {
        self.assigned_at.is_none_or(|at| now.since(at) >= times.assignment_interval)
    }

    /// Starts watching the members loaded from the log. Each gets a full session, and the full time
    /// for any revocation.
    pub fn take_up(&mut self, group: &ConsumerGroup, times: &Times, now: Instant) {
        if is_active(Mutant::SessionsNotTakenUp) {
            return;
        }
        self.patterns = group.patterns();
        for (id, member) in group.members() {
            self.watch(id, member, times, now);
            self.watch_revocation(id, member, &group.current(id), now);
        }
    }

    /// Applies the group's own times, which were unknown when it was loaded. No member may be
    /// silent for longer than they allow.
    pub fn take_up_times(&mut self, group: &ConsumerGroup, times: &Times, now: Instant) {
        for (id, member) in group.members() {
            let known = self.by_alarm.get(&(id.clone(), Alarm::Session));
            if known.is_some_and(|at| *at > now.after(session(member, times))) {
                self.watch(id, member, times, now);
            }
        }
    }

    /// Forces a new check of the group's topics, after a decision that checked them is discarded.
    pub(super) fn look_again(&mut self, group: Option<&ConsumerGroup>) {
        (self.topics_seen, self.compared, self.assigned_at) = Default::default();
        self.patterns = group.map(ConsumerGroup::patterns).unwrap_or_default();
    }

    /// Watches members again, after a decision that stopped watching them is discarded.
    pub(super) fn watch_again(&mut self, group: &ConsumerGroup, times: &Times, now: Instant) {
        for (id, member) in group.members() {
            if !self.by_alarm.contains_key(&(id.clone(), Alarm::Session)) {
                self.watch(id, member, times, now);
            }
        }
    }

    /// The regular expressions that members use.
    pub fn patterns(&self) -> Amount {
        self.patterns
    }

    /// When [`super::expiry::expire`] wants to be called next.
    pub fn deadline(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, ..)| *at)
    }

    pub(super) fn set(&mut self, id: &Arc<str>, alarm: Alarm, at: Instant) {
        self.unset(id, alarm);
        self.by_alarm.insert((id.clone(), alarm), at);
        self.by_time.insert((at, alarm, id.clone()));
    }

    pub(super) fn set_once(&mut self, id: &Arc<str>, alarm: Alarm, at: Instant) {
        if !self.by_alarm.contains_key(&(id.clone(), alarm)) {
            self.set(id, alarm, at);
        }
    }

    pub(super) fn unset(&mut self, id: &Arc<str>, alarm: Alarm) {
        if let Some(at) = self.by_alarm.remove(&(id.clone(), alarm)) {
            self.by_time.remove(&(at, alarm, id.clone()));
        }
    }

    /// A member whose deadline has passed.
    pub(super) fn due(&mut self, now: Instant) -> Option<Arc<str>> {
        if self.by_time.first()?.0 > now {
            return None;
        }
        let (_, alarm, id) = self.by_time.pop_first().expect("there is a first");
        self.by_alarm.remove(&(id.clone(), alarm));
        Some(id)
    }

    /// Forgets a member.
    pub(super) fn forget(&mut self, id: &Arc<str>) {
        for alarm in [Alarm::Session, Alarm::Rebalance, Alarm::Join, Alarm::Sync] {
            self.unset(id, alarm);
        }
    }

    /// Restarts a member's session.
    pub(super) fn watch(
        &mut self,
        id: &Arc<str>,
        member: &MemberValue,
        times: &Times,
        now: Instant,
    ) {
        self.set(id, Alarm::Session, now.after(session(member, times)));
    }

    /// Sets or clears a member's deadline to revoke partitions. A running deadline does not
    /// restart.
    pub(super) fn watch_revocation(
        &mut self,
        id: &Arc<str>,
        member: &MemberValue,
        current: &Current,
        now: Instant,
    ) {
        let is_revoking = current.state == MemberState::UnrevokedPartitions;
        if is_revoking && !is_active(Mutant::RevokesForever) {
            self.set_once(id, Alarm::Rebalance, now.after(millis(member.rebalance_ms)));
        } else {
            self.unset(id, Alarm::Rebalance);
        }
    }
}

/// A member's session timeout. A classic member sets its own.
fn session(member: &MemberValue, times: &Times) -> Duration {
    match &member.classic {
        Some(classic) => millis(classic.session_ms),
        None => times.session,
    }
}

/// Converts a member's time in milliseconds; zero if it is negative.
pub(super) fn millis(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
