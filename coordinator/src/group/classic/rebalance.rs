//! Rebalances from one generation to the next, and their timeouts.

use std::sync::Arc;
use std::time::Duration;

use engine::mutants::is_active;

use super::context::ClassicContext;
use super::{First, Live, Phase};
use crate::group::mutant::Mutant;
use crate::group::request::GroupFault;
use crate::group::timers::Alarm;

/// Shortest second round of waiting for members to rejoin.
const ROUND_MIN: Duration = Duration::from_secs(1);

impl Live {
    /// Resumes a group loaded from the log: its members' sessions begin now. If the record names no
    /// leader (`is_led`), no member has assigned: the group was a consumer group and may not have
    /// rebalanced yet. Kafka leaves such a group as it is, so the partitions of departed members
    /// stay unassigned.
    pub(in crate::group) fn take_up(&mut self, context: &mut ClassicContext<'_>, is_led: bool) {
        if is_active(Mutant::SessionsNotTakenUp) {
            return;
        }
        for (id, member) in self.members.iter() {
            context.session(id, member.session());
        }
        if self.members.len() > context.config.members_max {
            self.prepare(context, "more members than the limit now allows");
        } else if !is_led {
            self.prepare(context, "no leader has assigned yet");
        }
    }

    /// A sign of life: the session begins anew.
    pub(super) fn renew(&mut self, context: &mut ClassicContext<'_>, id: &str) {
        if let Some((id, member)) = self.members.get_key_value(id) {
            context.session(id, member.session());
        }
    }

    /// Starts a rebalance after a change, unless one is in progress.
    pub(super) fn prepare_or_complete(&mut self, context: &mut ClassicContext<'_>, reason: &str) {
        match self.phase {
            Phase::Preparing => self.complete_if_all_joined(context),
            Phase::Empty | Phase::Completing | Phase::Stable => self.prepare(context, reason),
        }
    }

    /// Starts a rebalance.
    pub(super) fn prepare(&mut self, context: &mut ClassicContext<'_>, reason: &str) {
        if self.phase == Phase::Completing {
            self.void_assignments(context, GroupFault::RebalanceInProgress);
        }
        self.end_sync(context);
        let (group, generation) = (&context.group, self.generation);
        tracing::info!(%group, generation, from = self.phase.name(), reason, "rebalance");
        let first = self.phase == Phase::Empty;
        self.enter(Phase::Preparing, context.at.wall);
        if first {
            let delay = context.config.initial_rebalance_delay;
            let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
            let remaining_ms = self.rebalance_ms().saturating_sub(delay_ms);
            self.first = Some(First { delay_ms, remaining_ms, joined: false });
            context.set(Alarm::Join(context.group.clone()), delay);
        } else if self.all_have_joined() {
            self.complete(context);
        } else {
            self.await_joins(context);
        }
    }

    fn await_joins(&mut self, context: &mut ClassicContext<'_>) {
        context.set(Alarm::Join(context.group.clone()), Duration::from_millis(self.rebalance_ms()));
    }

    /// Starts another round after the timeout. This must terminate even if members set a rebalance
    /// timeout of zero.
    fn await_more_joins(&mut self, context: &mut ClassicContext<'_>) {
        let lasts = Duration::from_millis(self.rebalance_ms()).max(ROUND_MIN);
        context.set(Alarm::Join(context.group.clone()), lasts);
    }

    /// Begins the next generation if all members have joined. The first generation waits out its
    /// delay.
    pub(super) fn complete_if_all_joined(&mut self, context: &mut ClassicContext<'_>) {
        if self.phase != Phase::Preparing {
            return;
        }
        if self.first.is_none() && self.all_have_joined() {
            self.complete(context);
        } else if context.timers.at(&Alarm::Join(context.group.clone())).is_none() {
            // The absent members have had a whole round. Another could outlast a new member's wait.
            context.set(Alarm::Join(context.group.clone()), ROUND_MIN);
        }
    }

    /// The time to join is over.
    pub(in crate::group) fn on_join_alarm(&mut self, context: &mut ClassicContext<'_>) {
        if self.phase != Phase::Preparing {
            return;
        }
        if is_active(Mutant::PendingForever) && !self.pending.is_empty() {
            return self.await_more_joins(context);
        }
        match &mut self.first {
            Some(First { delay_ms, remaining_ms, joined }) if *joined && *remaining_ms > 0 => {
                // More members came: others may be on their way.
                let most = context.config.initial_rebalance_delay.as_millis();
                let next = u64::try_from(most).unwrap_or(u64::MAX).min(*remaining_ms);
                *remaining_ms = remaining_ms.saturating_sub(*delay_ms);
                (*delay_ms, *joined) = (next, false);
                context.set(Alarm::Join(context.group.clone()), Duration::from_millis(next));
            }
            _ => self.complete(context),
        }
    }

    /// Begins the next generation with the members that have joined.
    pub(super) fn complete(&mut self, context: &mut ClassicContext<'_>) {
        context.timers.unset(&Alarm::Join(context.group.clone()));
        // A static member may be away for as long as its session; the others are gone.
        let absent = |live: &Live| -> Vec<Arc<str>> {
            let all = live.members.iter();
            let absent = all.filter(|(_, m)| m.join.is_none() && m.instance.is_none());
            absent.map(|(id, _)| id.clone()).collect()
        };
        for id in absent(self) {
            tracing::info!(group = %context.group, member = %id, "did not rejoin");
            self.remove(&id);
            context.end_session(&id);
        }
        if !self.members.is_empty() && !self.lead_is_present() {
            // Only static members, all away: their sessions decide, or a join begins another round. Kafka
            // begins one at once, so each abandoned group would wake the coordinator every second.
            return tracing::warn!(group = %context.group, "no member rejoined");
        }
        self.first = None;
        self.pending_sync.clear();
        if !is_active(Mutant::GenerationReused) {
            // Kafka's numbers wrap as Java's do, after two thousand million rebalances.
            self.generation = self.generation.wrapping_add(1);
        }
        self.protocol = self.elect_protocol();
        self.subscribed = self.subscriptions();
        if self.members.is_empty() {
            self.enter(Phase::Empty, context.at.wall);
            tracing::info!(group = %context.group, generation = self.generation, "empty");
            context.remember(self.to_value());
        } else {
            self.enter(Phase::Completing, context.at.wall);
            self.tell_generation(context);
        }
    }

    /// Whether a leader has joined. A member that has joined replaces an absent leader.
    fn lead_is_present(&mut self) -> bool {
        let present = |id: &Arc<str>| self.members.get(id).is_some_and(|m| m.join.is_some());
        if self.leader.as_ref().is_some_and(present) {
            return true;
        }
        let other = self.members.iter().find(|(_, member)| member.join.is_some());
        match other.map(|(id, _)| id.clone()) {
            Some(id) => {
                self.leader = Some(id);
                true
            }
            None => false,
        }
    }

    fn tell_generation(&mut self, context: &mut ClassicContext<'_>) {
        let (group, generation, members) = (&context.group, self.generation, self.members.len());
        tracing::info!(%group, generation, members, "new generation");
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let generation = self.generation(Some(&id));
            let member = self.members.member_mut(&id).expect("its id was just there");
            context.answer_join(member, &id, Ok(generation));
            member.is_new = false;
            context.session(&id, member.session());
            self.pending_sync.insert(id);
        }
        if !is_active(Mutant::SyncWaitsForever) {
            let lasts = Duration::from_millis(self.rebalance_ms());
            context.set(Alarm::Sync(context.group.clone()), lasts);
        }
    }

    /// Clears all assignments and returns `why` to the members that wait for one.
    pub(super) fn void_assignments(&mut self, context: &mut ClassicContext<'_>, why: GroupFault) {
        for (id, member) in self.members.iter_mut() {
            member.assignment = Arc::default();
            if member.sync.is_some() {
                context.refuse_sync(member, why);
                context.session(id, member.session());
            }
        }
    }

    fn end_sync(&mut self, context: &mut ClassicContext<'_>) {
        self.pending_sync.clear();
        context.timers.unset(&Alarm::Sync(context.group.clone()));
    }

    /// The time to sync is over: removes the members that did not ask for their assignment.
    pub(in crate::group) fn on_sync_alarm(&mut self, context: &mut ClassicContext<'_>) {
        let waits = matches!(self.phase, Phase::Completing | Phase::Stable);
        if !waits || self.pending_sync.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.pending_sync) {
            tracing::info!(group = %context.group, member = %id, "never asked for its assignment");
            self.remove(&id);
            context.end_session(&id);
        }
        self.prepare(context, "members never asked for their assignment");
    }

    /// A session is over.
    pub(in crate::group) fn on_session_alarm(
        &mut self,
        context: &mut ClassicContext<'_>,
        id: &str,
    ) {
        if self.pending.contains(id) {
            tracing::info!(group = %context.group, member = id, "never joined");
            self.remove(id);
            return self.complete_if_all_joined(context);
        }
        // A member that waits for a response needs no heartbeats. Its session restarts with the
        // response.
        if self.members.get(id).is_none_or(|member| member.is_excused()) {
            return;
        }
        tracing::info!(group = %context.group, member = id, "was silent for its session");
        self.take_out(context, id);
        self.after_departures(context, "a member was silent");
    }

    /// Removes a member. If it is waiting to join, the response makes it rejoin as a new member.
    pub(super) fn take_out(&mut self, context: &mut ClassicContext<'_>, id: &str) {
        context.end_session(id);
        if let Some(mut member) = self.remove(id) {
            context.answer_join(&mut member, "", Err(GroupFault::UnknownMemberId));
            context.refuse_sync(&mut member, GroupFault::UnknownMemberId);
        }
    }

    /// Continues without the removed members.
    pub(super) fn after_departures(&mut self, context: &mut ClassicContext<'_>, reason: &str) {
        match self.phase {
            Phase::Completing | Phase::Stable => self.prepare(context, reason),
            Phase::Preparing => self.complete_if_all_joined(context),
            Phase::Empty => {}
        }
    }
}
