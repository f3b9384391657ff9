//! JoinGroup. Kafka: `GroupMetadataManager.classicGroupJoinToClassicGroup` and what it calls.

use std::sync::Arc;

use engine::mutants::is_active;

use super::context::ClassicContext;
use super::member::{Member, session};
use super::{Live, Phase};
use crate::group::config::{MEMBERS_MAX, NEW_MEMBER_JOIN};
use crate::group::mutant::Mutant;
use crate::group::records::{ClassicValue, MemberValue};
use crate::group::request::{Generation, GroupFault, Join, JoinedMember};
use crate::machine::Token;

impl Live {
    /// Decides a join. The names and the session timeout are already validated.
    pub(in crate::group) fn join(
        &mut self,
        context: &mut ClassicContext<'_>,
        from: Token,
        join: Join,
    ) {
        let unknown = join.member.is_empty();
        if !self.has_room(context, &join.member) {
            if let Some(mut turned_away) = self.remove(&join.member) {
                context.end_session(&join.member);
                // Refuse the member's earlier, waiting request as well as this one.
                let full = GroupFault::GroupMaxSizeReached;
                context.answer_join(&mut turned_away, "", Err(full));
                context.refuse_sync(&mut turned_away, full);
            }
            return context.joined(from, "", Err(GroupFault::GroupMaxSizeReached));
        }
        if !self.supports(&join.protocol_type, &join.protocols) {
            let why = GroupFault::InconsistentGroupProtocol;
            return context.joined(from, &join.member, Err(why));
        }
        match (unknown, &join.instance) {
            (true, Some(instance)) => match self.statics.get(instance).cloned() {
                Some(old) => self.replace_static(context, from, join, old),
                None => self.add_new(context, from, member_id(instance, context.at.random), join),
            },
            (true, None) => self.join_new(context, from, join),
            (false, None) if self.pending.contains(join.member.as_str()) => {
                let id = join.member.as_str().into();
                self.add_new(context, from, id, join);
            }
            (false, _) => self.rejoin(context, from, join),
        }
    }

    /// Whether the group has room for this member. While members join the next generation, the
    /// first to arrive get in. After that, existing members do.
    fn has_room(&self, context: &ClassicContext<'_>, id: &str) -> bool {
        let max = context.config.members_max.min(MEMBERS_MAX);
        let member = self.members.get(id);
        match self.phase {
            Phase::Empty => true,
            _ if self.members.len() < max => true,
            // Absent static members stay, so waiting ones alone would not bound the group.
            _ if member.is_none() && self.members.len() >= MEMBERS_MAX => false,
            Phase::Preparing => {
                member.is_some_and(|member| member.join.is_some()) || self.awaiting_join() < max
            }
            Phase::Completing | Phase::Stable => member.is_some(),
        }
    }

    /// Handles a join without a member id.
    fn join_new(&mut self, context: &mut ClassicContext<'_>, from: Token, join: Join) {
        let id = member_id(&join.client_id, context.at.random);
        if !join.takes_member_id {
            return self.add_new(context, from, id, join);
        }
        tracing::debug!(group = %context.group, member = %id, "asked to join again with its id");
        if !is_active(Mutant::PendingForever) {
            context.session(&id, session(join.session_ms));
        }
        if let Some(oldest) = self.pending.insert(id.clone()) {
            context.end_session(&oldest);
        }
        context.joined(from, &id, Err(GroupFault::MemberIdRequired));
    }

    /// Takes a new member in, and lets it wait for the next generation.
    fn add_new(&mut self, context: &mut ClassicContext<'_>, from: Token, id: Arc<str>, join: Join) {
        if let Some(first) = &mut self.first {
            first.joined = true;
        }
        if let Some(instance) = &join.instance {
            remember_exchange(context, instance, &id);
        }
        let (kind, reason) = (join.protocol_type.clone(), join.reason.clone());
        self.add(id.clone(), Member::new(join, from), kind);
        context.session(&id, NEW_MEMBER_JOIN);
        let reason = reason.unwrap_or_default();
        self.prepare_or_complete(context, &format!("{id} joins: {reason}"));
    }

    /// A static member is back without its id. It gets a new one, and the old id is fenced.
    fn replace_static(
        &mut self,
        context: &mut ClassicContext<'_>,
        from: Token,
        join: Join,
        old: Arc<str>,
    ) {
        let instance = join.instance.clone().expect("it is static");
        let id = member_id(&instance, context.at.random);
        let led = self.leader.clone();
        let mut member = self.members.remove(&old).expect("it is a member");
        context.answer_join(&mut member, &old, Err(GroupFault::FencedInstanceId));
        context.refuse_sync(&mut member, GroupFault::FencedInstanceId);
        context.end_session(&old);
        let may_skip = join.may_skip_assignment;
        let reason = join.reason.clone().unwrap_or_default();
        // It needs no heartbeats while it waits, like every member that has been in a generation.
        member.is_new = false;
        self.members.insert(id.clone(), member);
        self.members.renew(&id, join, from);
        context.session(&id, self.members[&id].session());
        self.statics.insert(instance.clone(), id.clone());
        if self.pending_sync.remove(&old) {
            self.pending_sync.insert(id.clone());
        }
        if self.is_leader(&old) {
            self.leader = Some(id.clone());
        }
        tracing::info!(group = %context.group, member = %id, %old, %reason, "static member is back");
        match self.phase {
            // A group that has outgrown one batch rebalances, and its SyncGroup reports the error.
            Phase::Stable
                if self.elect_protocol() == self.protocol
                    && self.bytes() <= context.config.records_bytes_max =>
            {
                if !is_active(Mutant::StaticChangeForgotten) {
                    context.remember(self.to_value());
                }
                let leads = self.is_leader(&id);
                let mut generation = self.generation(may_skip.then_some(&*id));
                generation.skip_assignment = may_skip && leads;
                if !may_skip {
                    // A client that cannot skip the assignment must not lead.
                    generation.leader = led.as_deref().unwrap_or_default().into();
                }
                let member = self.members.member_mut(&id).expect("it is a member");
                context.answer_join(member, &id, Ok(generation));
            }
            // The leader may be assigning to the old id right now.
            Phase::Stable | Phase::Completing => {
                remember_exchange(context, &instance, &id);
                self.prepare(context, &format!("static member {id} is back"));
            }
            Phase::Empty => {
                unreachable!("a static member is a member, and an empty group has none")
            }
            Phase::Preparing => {
                remember_exchange(context, &instance, &id);
                self.complete_if_all_joined(context);
            }
        }
    }

    /// Handles a join with a member id.
    fn rejoin(&mut self, context: &mut ClassicContext<'_>, from: Token, join: Join) {
        let id: Arc<str> = join.member.as_str().into();
        if let Err(why) = self.check_member(&id, join.instance.as_deref()) {
            return context.joined(from, &id, Err(why));
        }
        let leads = self.is_leader(&id);
        let same = self.members[&id].protocols() == join.protocols;
        match self.phase {
            Phase::Empty => unreachable!("an empty group has no members"),
            // The member may have missed this generation's response, or its metadata is unchanged.
            Phase::Completing if same => {
                let generation = self.generation(Some(&id));
                context.joined(from, &id, Ok(generation));
            }
            Phase::Stable if same && !leads => {
                let generation = self.generation(None);
                context.joined(from, &id, Ok(generation));
            }
            // The member's metadata changed, or it is the leader and has a reason to reassign.
            Phase::Completing | Phase::Stable | Phase::Preparing => {
                let reason = join.reason.clone().unwrap_or_default();
                let member = self.members.member_mut(&id).expect("it is a member");
                context.answer_join(member, &id, Err(GroupFault::RebalanceInProgress));
                self.members.renew(&id, join, from);
                self.prepare_or_complete(context, &format!("{id} rejoins: {reason}"));
            }
        }
    }

    /// The generation as `to` learns of it; with all members if it leads.
    pub(super) fn generation(&self, to: Option<&str>) -> Generation {
        let member = |(id, member): (&Arc<str>, &Member)| JoinedMember {
            id: id.to_string(),
            instance: member.instance.clone(),
            metadata: member.metadata(self.protocol.as_deref()).to_vec(),
        };
        let all = to.is_some_and(|id| self.is_leader(id));
        let members = all.then(|| self.members.iter().map(member).collect());
        Generation {
            id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.as_deref().unwrap_or_default().into(),
            skip_assignment: false,
            members: members.unwrap_or_default(),
        }
    }
}

/// Records the new id of a static member of the last assigned generation. Kafka does so only in a
/// stable group. A coordinator that takes over during a rebalance then knows only the old id, and
/// fences a member that did nothing wrong.
fn remember_exchange(context: &mut ClassicContext<'_>, instance: &str, new: &str) {
    let Some(written) = context.written.clone() else { return };
    let same = |member: &MemberValue| member.instance.as_deref() == Some(instance);
    let Some(old) = written.members.iter().find(|member| same(member)) else { return };
    let mut value = ClassicValue::clone(&written);
    for id in value.members.iter_mut().map(|member| &mut member.id).chain(&mut value.leader) {
        if *id == old.id {
            *id = new.into();
        }
    }
    context.remember(value);
}

/// Most bytes of a client's name that go into its member id.
const NAME_IN_ID_BYTES_MAX: usize = 249;

/// A member id in Kafka's form: the client's name and a random UUID.
fn member_id(name: &str, [high, low]: [u64; 2]) -> Arc<str> {
    let name = &name[..name.floor_char_boundary(NAME_IN_ID_BYTES_MAX)];
    let (a, b, c) = (high >> 32, (high >> 16) & 0xffff, high & 0x0fff);
    let (d, e) = ((low >> 48) & 0x3fff | 0x8000, low & 0xffff_ffff_ffff);
    format!("{name}-{a:08x}-{b:04x}-4{c:03x}-{d:04x}-{e:012x}").into()
}
