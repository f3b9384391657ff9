//! The live state of a classic group. It is volatile state, except for the record that `Live::to_value`
//! writes when a generation has its assignments. The next coordinator loads the members of that
//! generation as stable, with fresh sessions.
//!
//! ```text
//!            first join                all joined, or time over            leader's sync
//!   Empty ──────────────► Preparing ─────────────────────────► Completing ─────────────► Stable
//!     ▲                     │   ▲                                  │                        │
//!     └──── nobody left ────┘   └── join, leave, silence, no sync ─┴────────────────────────┘
//! ```
//!
//! This follows Kafka 4's `ClassicGroup` and the classic half of `GroupMetadataManager`, case by
//! case. A group without live state is empty or does not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::mutants::is_active;
use engine::time::Timestamp;

use super::mutant::Mutant;
use super::records::{ClassicValue, MemberValue};
use super::request::{CommitOffsets, GroupFault, Protocol};
use context::ClassicContext;
use member::Member;
use members::Members;
use pending::PendingIds;
use subscription::Subscribed;

pub(crate) mod context;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod member;
pub(crate) mod members;
pub(crate) mod migrate;
pub mod pending;
pub(crate) mod rebalance;
pub mod subscription;
pub(crate) mod sync;

/// The protocol type of consumers.
pub const CONSUMER: &str = "consumer";

/// Where a group is between two generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No members.
    Empty,
    /// Members are joining the next generation.
    Preparing,
    /// The leader of the new generation is assigning.
    Completing,
    /// All is assigned.
    Stable,
}

impl Phase {
    /// Kafka's name of it.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Empty => "Empty",
            Phase::Preparing => "PreparingRebalance",
            Phase::Completing => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }
}

/// A group's live state.
pub struct Live {
    phase: Phase,
    /// When it entered the phase; `None` if that is not known.
    since: Option<Timestamp>,
    generation: i32,
    protocol_type: Option<String>,
    /// The generation's protocol.
    protocol: Option<String>,
    /// The member that assigns; there is one whenever there are members.
    leader: Option<Arc<str>>,
    members: Members,
    /// Static members by their instance: exactly the members with one.
    statics: BTreeMap<String, Arc<str>>,
    /// Ids that were given out and not used yet. None is a member's.
    pending: PendingIds,
    /// Members that have not asked for this generation's assignment yet.
    pending_sync: BTreeSet<Arc<str>>,
    /// The topics that the members consume in the current generation; `None`: unknown.
    subscribed: Option<Subscribed>,
    /// Set while a group that was empty waits for more members.
    first: Option<First>,
}

/// The wait of a group's first generation.
struct First {
    /// How long the present round is, in milliseconds.
    delay_ms: u64,
    /// How much longer it may be drawn out, in milliseconds.
    remaining_ms: u64,
    /// A member joined in this round, so another round follows.
    joined: bool,
}

impl Live {
    /// A new group.
    pub(super) fn new(since: Timestamp) -> Live {
        Live {
            phase: Phase::Empty,
            since: Some(since),
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: Members::default(),
            statics: BTreeMap::new(),
            pending: PendingIds::default(),
            pending_sync: BTreeSet::new(),
            subscribed: None,
            first: None,
        }
    }

    /// A group loaded from its record.
    pub(super) fn from_value(value: &ClassicValue) -> Live {
        let kind = (!value.protocol_type.is_empty()).then(|| value.protocol_type.clone());
        let mut live = Live {
            phase: if value.members.is_empty() { Phase::Empty } else { Phase::Stable },
            since: value.since,
            generation: value.generation,
            protocol_type: kind,
            protocol: value.protocol.clone(),
            leader: None,
            ..Live::new(Timestamp::NONE)
        };
        for member in &value.members {
            let id: Arc<str> = member.id.as_str().into();
            if let Some(instance) = &member.instance {
                live.statics.insert(instance.clone(), id.clone());
            }
            let protocol = value.protocol.clone().unwrap_or_default();
            live.members.insert(id, Member::from_value(member, protocol));
        }
        // Any member may lead, but a leader that is not a member would assign nothing.
        let named = value.leader.as_deref().and_then(|id| live.members.get_key_value(id));
        live.leader = named.or_else(|| live.members.first_key_value()).map(|(id, _)| id.clone());
        live.subscribed = live.subscriptions();
        live
    }

    /// The group's record.
    pub(super) fn to_value(&self) -> ClassicValue {
        let member = |(id, member): (&Arc<str>, &Member)| MemberValue {
            id: id.to_string(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_ms: member.rebalance_ms,
            session_ms: member.session_ms,
            subscription: member.metadata(self.protocol.as_deref()).into(),
            assignment: member.assignment.clone(),
        };
        ClassicValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.as_deref().map(String::from),
            since: self.since,
            members: self.members.iter().map(member).collect(),
        }
    }

    /// Its phase.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// When it entered its phase.
    pub(super) fn since(&self) -> Option<Timestamp> {
        self.since
    }

    /// The protocol type of its members.
    pub(super) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// The generation's protocol.
    pub(super) fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    /// Its members by id.
    pub(super) fn members(&self) -> &BTreeMap<Arc<str>, Member> {
        &self.members
    }

    /// The id of the member with this `group.instance.id`.
    pub(super) fn static_member(&self, instance: &str) -> Option<&Arc<str>> {
        self.statics.get(instance)
    }

    /// The bytes of all members' metadata.
    pub(super) fn members_bytes(&self) -> usize {
        self.members.bytes
    }

    /// How many protocols its members offer, each counted once for each member.
    pub(super) fn protocol_count(&self) -> usize {
        self.members.protocols
    }

    /// The number of ids that wait for their members, and the protocol type.
    pub(super) fn pending_and_type(&self) -> (usize, &str) {
        (self.pending.iter().size_hint().0, self.protocol_type.as_deref().unwrap_or_default())
    }

    /// Whether the group has no state beyond its record, so that its live state can be dropped.
    pub(super) fn is_over(&self) -> bool {
        self.phase == Phase::Empty && self.members.is_empty() && self.pending.is_empty()
    }

    fn enter(&mut self, phase: Phase, at: Timestamp) {
        (self.phase, self.since) = (phase, Some(at));
    }

    fn is_leader(&self, id: &str) -> bool {
        self.leader.as_deref() == Some(id)
    }

    /// How many members wait for the next generation.
    fn awaiting_join(&self) -> usize {
        self.members.values().filter(|member| member.join.is_some()).count()
    }

    fn all_have_joined(&self) -> bool {
        self.pending.is_empty() && self.members.values().all(|member| member.join.is_some())
    }

    /// The longest rebalance timeout among its members, in milliseconds.
    fn rebalance_ms(&self) -> u64 {
        let longest = self.members.values().map(|member| member.rebalance_ms).max();
        longest.map_or(0, |ms| ms.max(0).unsigned_abs().into())
    }

    /// Whether `id`, as `instance` if it says so, is a member.
    fn check_member(&self, id: &str, instance: Option<&str>) -> Result<(), GroupFault> {
        if let Some(instance) = instance {
            match self.statics.get(instance) {
                None => return Err(GroupFault::UnknownMemberId),
                Some(present) if **present != *id => return Err(GroupFault::FencedInstanceId),
                Some(_) => {}
            }
        }
        self.members.contains_key(id).then_some(()).ok_or(GroupFault::UnknownMemberId)
    }

    /// Whether a client that offers these protocols could be a member.
    fn supports(&self, kind: &str, protocols: &[Protocol]) -> bool {
        if self.phase == Phase::Empty {
            return !kind.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(kind)
            && protocols.iter().any(|protocol| self.members.all_can(&protocol.name))
    }

    /// The protocol of the next generation: among those that all members support, the one that most
    /// prefer. A tie goes to the first by name.
    fn elect_protocol(&self) -> Option<String> {
        let first = self.members.values().next()?;
        let mut common = first.can_do();
        common.retain(|name| self.members.all_can(name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut liked = member.protocols().iter().map(|protocol| protocol.name.as_str());
            *votes.entry(liked.find(|name| common.contains(name))?).or_default() += 1;
        }
        let most = *votes.values().max()?;
        let elected = votes.into_iter().find(|(_, count)| *count == most);
        elected.map(|(name, _)| name.to_string())
    }

    /// Adds a member.
    fn add(&mut self, id: Arc<str>, member: Member, kind: String) {
        if let Some(instance) = &member.instance {
            let before = self.statics.insert(instance.clone(), id.clone());
            assert!(
                before.is_none(),
                "an instance that is a member already is replaced, not added"
            );
        }
        if self.members.is_empty() {
            self.protocol_type = Some(kind);
        }
        self.leader.get_or_insert_with(|| id.clone());
        self.pending.remove(&id);
        self.members.insert(id, member);
    }

    /// Removes the member or pending member with this id.
    fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id);
        if let Some(instance) = member.as_ref().and_then(|member| member.instance.as_ref()) {
            self.statics.remove(instance);
        }
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending.remove(id);
        self.pending_sync.remove(id);
        member
    }

    /// Validates an offset commit, which also counts as a heartbeat. Kafka:
    /// `ClassicGroup.validateOffsetCommit`.
    pub(super) fn admit_commit(
        &mut self,
        context: &mut ClassicContext<'_>,
        request: &CommitOffsets,
    ) -> Result<(), GroupFault> {
        if self.phase == Phase::Empty && request.generation < 0 {
            return Ok(());
        }
        if request.names_no_member() {
            // Old producers do not say for which member they commit.
            let told = request.transactional.then_some(());
            return told.ok_or(GroupFault::UnknownMemberId);
        }
        self.check_member(&request.member, request.instance.as_deref())?;
        let blind = is_active(Mutant::StaleGenerationCommits);
        if request.generation != self.generation && !blind {
            return Err(GroupFault::IllegalGeneration);
        }
        match self.phase {
            // The member has joined this generation but has no assignment yet, so it cannot commit.
            Phase::Completing if !request.transactional => Err(GroupFault::RebalanceInProgress),
            _ => {
                self.renew(context, &request.member);
                Ok(())
            }
        }
    }

    /// Whether offsets may not be deleted at all. The broker knows the topics in use only for
    /// consumers.
    pub(super) fn refuses_delete(&self) -> bool {
        self.phase != Phase::Empty && self.protocol_type.as_deref() != Some(CONSUMER)
    }

    /// Whether its members consume `topic`; yes if that cannot be known of consumers.
    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => self.protocol_type.as_deref() == Some(CONSUMER),
        }
    }

    /// Whether its members' subscriptions are known, so that offsets of other topics may expire.
    pub(super) fn may_expire(&self) -> bool {
        self.phase == Phase::Stable
            && self.protocol_type.as_deref() == Some(CONSUMER)
            && self.subscribed.is_some()
    }
}
