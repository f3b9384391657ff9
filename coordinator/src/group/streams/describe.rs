//! The state and the description of a streams group.

use std::sync::Arc;

use super::records::Member;
use super::topology::{Plan, Status, Topology};
use super::{Fault, Live, StreamsGroup, TaskOffsets, Tasks, find};
use crate::group::{Replicated, Volatile};

/// A streams group in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Its epoch.
    pub epoch: i32,
    /// The epoch of its target assignment.
    pub assignment_epoch: i32,
    /// Its topology.
    pub topology: Arc<Topology>,
    /// That topology's plan for the present topics.
    pub plan: Plan,
    /// Its members.
    pub members: Vec<DescribedMember>,
    /// About how many bytes all this takes.
    pub bytes: usize,
}

/// A member in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub id: String,
    /// Its epoch.
    pub epoch: i32,
    /// Its client.
    pub member: Member,
    /// Its tasks.
    pub tasks: Tasks,
    /// The tasks that it is to have.
    pub target: Tasks,
    /// The positions in changelogs that it has last reported.
    pub offsets: TaskOffsets,
    /// The ends of those changelogs.
    pub end_offsets: TaskOffsets,
}

impl StreamsGroup {
    fn assignment_epoch(&self, live: Option<&Live>) -> i32 {
        match live {
            Some(live) => live.target.as_ref().map_or(0, |it| it.epoch),
            None => self.epochs.group,
        }
    }

    /// Kafka's name of its state.
    pub(in crate::group) fn state_name(&self, live: Option<&Live>) -> &'static str {
        let epoch = self.assignment_epoch(live);
        if self.members.is_empty() {
            "Empty"
        } else if self.epochs.validated_topology != self.topology.epoch {
            "NotReady"
        } else if epoch < self.epochs.group {
            "Assigning"
        } else if self
            .current
            .values()
            .any(|it| it.epoch != epoch || it.is_revoking() || it.is_waiting)
        {
            "Reconciling"
        } else {
            "Stable"
        }
    }
}

pub(super) fn describe(
    replicated: &Replicated,
    volatile: &Volatile,
    name: &str,
) -> Result<Described, Fault> {
    let is_other = replicated.groups.contains(name) || replicated.shares.contains_key(name);
    let (_, group) = find(replicated, name).ok_or(if is_other {
        Fault::OtherType
    } else {
        Fault::GroupIdNotFound
    })?;
    let live = volatile.streams.get(name);
    let members = group.members.iter().filter_map(|(id, member)| {
        let (current, report) = (group.current.get(id)?, live.and_then(|it| it.reports.get(id)));
        let target = match live.and_then(|it| it.target.as_ref()) {
            Some(target) => target.tasks.get(id).cloned().unwrap_or_default(),
            None => current.tasks(),
        };
        Some(DescribedMember {
            id: id.to_string(),
            epoch: current.epoch,
            member: member.clone(),
            tasks: current.tasks(),
            target,
            offsets: report.map(|it| it.offsets.clone()).unwrap_or_default(),
            end_offsets: report.map(|it| it.end_offsets.clone()).unwrap_or_default(),
        })
    });
    let mut plan = group.topology.plan(&volatile.topics);
    if let Some((Status::MissingInternalTopics, text)) = &mut plan.obstacle {
        text.extend(live.and_then(|it| it.creation_error.as_ref()).map(|why| format!("; {why}")));
    }
    Ok(Described {
        state: group.state_name(live),
        epoch: group.epochs.group,
        assignment_epoch: group.assignment_epoch(live),
        topology: group.topology.clone(),
        plan,
        members: members.collect(),
        bytes: group.bytes(live),
    })
}
