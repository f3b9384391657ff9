//! Plans a change of the voters. The plan holds only the steps that the membership still lacks, so
//! the same request continues a change that was cut short.
//!
//! ```text
//! remove replaced directories ─► add learners ─► they catch up ─► joint consensus ─► new voters
//! ```

use std::collections::{BTreeMap, BTreeSet};

use engine::ids::BrokerId;

use super::types::{Membership, Voter};
use super::{ProposeError, Refusal, wrong_number};

/// Why the members were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another leads, or the quorum has ended here.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// An unsuitable number of voters.
    #[error("{count} voters: {why}")]
    Voters {
        /// How many there would be.
        count: usize,
        /// Why that number is unsuitable.
        why: &'static str,
    },
    /// Its id votes with another directory, or is named twice.
    #[error("node {0} is a voter already")]
    Member(BrokerId),
    /// It is no voter.
    #[error("node {0} is not a voter")]
    NotMember(BrokerId),
    /// The node's directory must be given: a voter is its id and its directory.
    #[error("the directory of node {0} is not known")]
    NoDirectory(BrokerId),
    /// Not every voter has been heard of since the quorum began.
    #[error("voter {0} has not been heard of yet")]
    NotIntroduced(BrokerId),
    /// A new voter does not listen to this quorum.
    #[error("node {0} cannot be added: {1}")]
    Unwilling(BrokerId, Refusal),
    /// A new voter does not catch up; it was taken out again.
    #[error("node {0} did not catch up in time")]
    Slow(BrokerId),
    /// Another change is under way, or a node that the change needs does not respond.
    #[error("not now: {0}")]
    Busy(String),
}

/// The remaining steps of a change.
pub(super) struct Plan {
    /// The voters while the learners catch up. A membership has one directory for each id, so a
    /// voter leaves before its replacement can learn.
    pub interim_voters: BTreeSet<BrokerId>,
    /// Learners of an earlier change that are removed, or replaced.
    pub stale_learners: BTreeSet<BrokerId>,
    /// The nodes that have yet to get their vote.
    pub learners: BTreeMap<BrokerId, Voter>,
    /// The voters at the end.
    pub voters: BTreeSet<BrokerId>,
}

impl Plan {
    pub(super) fn new(
        membership: &Membership,
        add: &[(BrokerId, Voter)],
        remove: &[BrokerId],
    ) -> Result<Plan, ChangeError> {
        if let Some((id, _)) = membership.nodes().find(|(_, node)| node.directory.is_none()) {
            return Err(ChangeError::NotIntroduced(*id));
        }
        let present = membership.get_joint_config().last().cloned().unwrap_or_default();
        let mut voters = present.clone();
        voters.retain(|id| !remove.contains(id));
        let mut learners = BTreeMap::new();
        for (id, new) in add {
            if new.directory.is_none() {
                return Err(ChangeError::NoDirectory(*id));
            }
            let is_taken = !voters.insert(*id);
            let directory = membership.get_node(id).and_then(|member| member.directory);
            if present.contains(id) && directory == new.directory {
                continue;
            }
            if is_taken {
                return Err(ChangeError::Member(*id));
            }
            learners.insert(*id, new.clone());
        }
        let is_repeated = !add.is_empty() && learners.is_empty();
        let is_unknown = |id: &&BrokerId| membership.get_node(id).is_none() && !voters.contains(id);
        if !is_repeated && let Some(id) = remove.iter().find(is_unknown) {
            return Err(ChangeError::NotMember(*id));
        }
        // A failed replacement leaves an even number, and its learner can still be removed.
        if voters != present
            && let Some(why) = wrong_number(voters.len())
        {
            return Err(ChangeError::Voters { count: voters.len(), why });
        }
        let is_stale = |id: &BrokerId| match learners.get(id) {
            Some(new) => membership.get_node(id) != Some(new),
            None => remove.contains(id),
        };
        let stale_learners = membership.non_write_voter_ids().filter(is_stale).collect();
        let interim_voters = present.into_iter().filter(|id| !learners.contains_key(id)).collect();
        Ok(Plan { interim_voters, stale_learners, learners, voters })
    }
}
