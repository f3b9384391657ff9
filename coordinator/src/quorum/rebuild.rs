//! Turns the directory of one stopped controller into a new quorum, of which it is the only voter.
//!
//! Its log may lack entries that the lost majority had committed. So nothing of the old quorum may mix with the new one:
//! - The new quorum has another number, and takes no vote and no entry of the old one.
//! - Its log goes on at the next multiple of [`OFFSET_LEAP`], so no offset stands for two different entries.
//! - The directories of the other controllers count as old copies. One that returns ends at its first greeting.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use engine::env::Env;
use engine::ids::{BrokerId, Offset};
use engine::mutants::is_active;
use engine::time::Timestamp;

use super::facts::PeerV2;
use super::runtime::World;
use super::since::{MetadataFetch, MetadataUpdate};
use super::snapshots::end_of;
use super::types::{
    FOUNDER, LogId, Membership, Payload, SnapshotMeta, StoredMembership, Vote, Voter, count_of,
    first_term, log_id, number_above, number_of, term_of,
};
use super::{Found, Mutant, OpenError, Options};

/// No log grows by so many entries: at 1,000 a second that takes 30 years.
pub const OFFSET_LEAP: u64 = 1_000_000_000_000;

/// How often a quorum had been rebuilt when its log reached `offset`.
pub fn rebuilds_at(offset: Offset) -> u64 {
    offset.value() / OFFSET_LEAP
}

/// The files of a stopped controller.
pub(crate) struct StoredLog<E: Env> {
    env: E,
    me: BrokerId,
    endpoint: String,
    found: Found<E>,
    members: Membership,
    last: Option<LogId>,
    /// The snapshot and all entries behind it. Any of those may have been committed.
    pub contents: Vec<MetadataFetch>,
    /// The time of the newest entry that has records.
    pub changed_at: Option<Timestamp>,
}

impl<E: Env> StoredLog<E> {
    /// Reads the directory, and writes no more than a start would.
    pub(crate) async fn open(
        env: &E,
        dir: &Path,
        options: &Options,
    ) -> Result<StoredLog<E>, OpenError> {
        let found = Found::look(env, dir, options, &World::new(env)).await?;
        let (mut contents, mut members) = (Vec::new(), Membership::default());
        let (mut last, mut changed_at, mut entries) = (None, None, Vec::new());
        if let Some(snapshot) = found.state.found.take() {
            let end = Offset::new(end_of(&snapshot.meta));
            contents.push(MetadataFetch {
                leader: None,
                end,
                news: MetadataUpdate::Snapshot(snapshot.body),
            });
            members = snapshot.meta.last_membership.membership().clone();
            last = snapshot.meta.last_log_id;
        }
        for entry in found.log.read(found.opened.snapshot.value()..u64::MAX) {
            // A crash can leave entries of an older term behind a snapshot that has replaced them.
            if Some(entry.log_id) <= last {
                break;
            }
            last = Some(entry.log_id);
            let mut records = Vec::new();
            match entry.payload {
                Payload::Normal(decided) => {
                    (changed_at, records) = (Some(decided.wall), decided.records.to_vec());
                }
                Payload::Membership(membership) => members = membership,
                Payload::Blank => {}
            }
            entries.push(records);
        }
        let end = found.opened.snapshot.plus(entries.len() as u64);
        contents.push(MetadataFetch { leader: None, end, news: MetadataUpdate::Entries(entries) });
        let named = options.voters.iter().find(|it| it.0 == options.me).map(|it| it.1.clone());
        let logged = || Some(members.get_node(&options.me)?.endpoint.clone());
        let (env, me, endpoint) = (env.clone(), options.me, named.or_else(logged));
        let endpoint = endpoint.unwrap_or_default();
        Ok(StoredLog { env, me, endpoint, found, members, last, contents, changed_at })
    }

    pub(crate) fn voters(&self) -> Vec<BrokerId> {
        self.members.voter_ids().collect()
    }

    /// The term of its last entry, as operators see it.
    pub(crate) fn term(&self) -> u64 {
        self.last.map_or(0, |last| count_of(term_of(&last)))
    }

    /// The offset at which the new quorum's log begins.
    pub(crate) fn next_start(&self) -> Offset {
        let end = Offset::new(self.last.map_or(0, |last| last.index + 1));
        Offset::new((rebuilds_at(end) + 1) * OFFSET_LEAP)
    }

    /// Replaces the log by `snapshot`, the state as of [`StoredLog::next_start`]. Before that is
    /// durable, a crash leaves the old log whole, and this can be repeated.
    pub(crate) async fn rebuild(self, snapshot: &[u8]) -> io::Result<()> {
        let Found { facts, snapshots, log, .. } = &self.found;
        let logged = self.members.nodes().filter_map(|(id, it)| Some((id.0, it.directory?.0)));
        let (logged, own) = (Vec::from_iter(logged), facts.directory());
        let is_lost = |it: &(i32, [u8; 16])| it.1 != own.0 && !is_active(Mutant::ForgetLostVoters);
        // Another directory of a member has replaced a lost disk, and is empty.
        let is_new = |it: &(i32, [u8; 16])| logged.iter().any(|member| member.0 == it.0);
        let met = facts.peers().into_iter().filter(|it| !is_new(it));
        for (id, directory) in logged.iter().copied().chain(met).filter(is_lost) {
            let ended = PeerV2 { id, directory, run: u64::MAX, word: 0 };
            facts.save_peer(ended, usize::MAX, |_| true).await?;
        }
        let voted = facts.vote().map_or(0, |vote| vote.leader_id.term);
        let before = number_of(self.last.map_or(0, |last| term_of(&last)).max(voted));
        let term = first_term(number_above(before, self.env.random()));
        let last = log_id(term, self.next_start().value() - 1);
        let me = Voter { directory: Some(own), endpoint: self.endpoint.clone() };
        let members = Membership::new(vec![[self.me].into()], BTreeMap::from([(self.me, me)]));
        let last_membership = StoredMembership::new(Some(last), members.map_err(io::Error::other)?);
        facts.save_vote(&Vote::new_committed(term, FOUNDER)).await?;
        snapshots
            .save(&SnapshotMeta { last_log_id: Some(last), last_membership }, snapshot)
            .await?;
        facts.note_committed(Some(last));
        log.purge(last).await
    }
}

impl<E: Env> Drop for StoredLog<E> {
    fn drop(&mut self) {
        self.found.log.close();
    }
}
