//! The invariants of a group. A broken one panics with its name.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::group::Group;
use coordinator::group::consumer::records::Change;
use coordinator::group::consumer::topics::Topics;
use coordinator::group::consumer::{ConsumerGroup, State};
use coordinator::group::records::Record;
use coordinator::group::request::*;

use super::client::{Client, Mode, Partition, flatten, read_assignment};
use super::topics::Table;
use super::world::{Members, RETENTION_MS};

/// How often each kind of event occurred.
pub type Counts = BTreeMap<&'static str, u64>;

#[derive(Default)]
pub struct Checker {
    pub counts: Counts,
    /// The newest acknowledged offset of each partition.
    acknowledged: BTreeMap<i32, i64>,
    /// The owner of each partition in each generation.
    owners: BTreeMap<(i32, Partition), String>,
    /// The newest generation with an assignment.
    generation: i32,
    /// When the leader last confirmed a member of that generation.
    confirmed: Option<u64>,
}

impl Checker {
    pub fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// The leader appends a record. Offsets may expire only after a retention without members.
    pub fn on_record(&mut self, now: u64, record: &Record) {
        match record {
            Record::Offset(key, None) => {
                let unused = self.confirmed.is_some_and(|at| now - at >= RETENTION_MS);
                assert!(unused, "CommittedOffsetsNeverRegress: {key:?} expires while in use");
                self.acknowledged.remove(&key.partition);
                self.count("expiries");
            }
            // The next group of this name starts at generation 0.
            Record::Classic(_, None) => (self.generation, self.owners) = Default::default(),
            Record::Consumer(record) => match &record.change {
                Change::Current(_, Some(now)) if !now.revoking.is_empty() => {
                    self.count("revocations")
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// CommittedOffsetsNeverRegress.
    pub fn check_offsets(&mut self, leads: bool, request: &Request, reply: &Reply) {
        match (request, reply) {
            (Request::CommitOffsets(commit), Reply::OffsetsCommitted(Ok(outcomes))) => {
                self.count("commits");
                let asked = commit.topics.iter().flat_map(|(_, all)| all);
                for (one, (partition, fault)) in asked.zip(outcomes.iter().flat_map(|t| &t.1)) {
                    assert_eq!(one.partition, *partition);
                    if fault.is_none() {
                        self.check_offset("acknowledged", one.partition, one.offset);
                        self.acknowledged.insert(one.partition, one.offset);
                    }
                }
            }
            // A zombie may serve old offsets.
            (_, Reply::Offsets(all)) if leads => {
                self.count("fetches");
                for one in all.iter().flat_map(|one| &one.topics).flatten().flat_map(|t| &t.1) {
                    let offset = one.committed.as_ref().map_or(-1, |committed| committed.offset);
                    self.check_offset("fetched", one.partition, offset);
                }
            }
            _ => {}
        }
    }

    fn check_offset(&self, how: &str, partition: i32, offset: i64) {
        let before = self.acknowledged.get(&partition).copied().unwrap_or(-1);
        assert!(
            offset >= before,
            "CommittedOffsetsNeverRegress: {offset} of {partition} {how} after {before}"
        );
    }

    /// OneOwnerPerGeneration and GenerationNeverRegresses, for a group that stays classic.
    pub fn check_generations(&mut self, now: u64, leads: bool, request: &Request, reply: &Reply) {
        match (request, reply) {
            (Request::Sync(sync), Reply::Synced(Ok(synced))) => {
                self.count("assignments");
                let member = sync.instance.as_ref().unwrap_or(&sync.member);
                let (generation, newest) = (sync.generation, self.generation);
                for partition in read_assignment(&synced.assignment) {
                    let key = (generation, partition);
                    let owner = self.owners.entry(key).or_insert_with(|| member.clone());
                    assert!(owner == member, "OneOwnerPerGeneration: {key:?}: {owner}, {member}");
                }
                if leads {
                    assert!(
                        generation >= newest,
                        "GenerationNeverRegresses: {generation} after {newest}"
                    );
                    self.confirmed = Some(now);
                }
                self.generation = newest.max(generation);
            }
            (Request::Heartbeat(beat), Reply::Heartbeat(Ok(())))
                if leads && beat.generation == self.generation =>
            {
                self.confirmed = Some(now);
            }
            (_, Reply::Joined(Joined { generation: Ok(joined), .. })) if joined.skip_assignment => {
                self.count("kept");
            }
            _ => {}
        }
    }
}

/// OneOwnerPerPartition: of the clients that use a partition, at most one `counts`.
pub fn one_owner(clients: &[Client], counts: impl Fn(&Client, Partition) -> bool) {
    let alive = || clients.iter().filter(|client| client.alive);
    for (at, a) in alive().enumerate() {
        for b in alive().take(at) {
            for &shared in a.owned.intersection(&b.owned) {
                let both = counts(a, shared) && counts(b, shared);
                assert!(!both, "OneOwnerPerPartition: {shared:?} is used by\n{a:?} and\n{b:?}");
            }
        }
    }
}

/// Whether the group would accept the client's commit for a partition. A static member that
/// [was absent](Client::was_absent) does not count: the classic protocol cannot tell.
pub fn may_commit(group: Group<'_>, client: &Client, (topic, index): Partition) -> bool {
    let (id, epoch) = (&client.id, client.epoch);
    match group {
        Group::Classic(value) => value.is_some_and(|value| {
            let is_member = value.members.iter().any(|member| member.id == *id);
            value.generation == epoch && is_member && !client.was_absent
        }),
        Group::Consumer(group) => {
            group.check_commit(id, epoch, false).is_ok()
                && group.may_commit(id, epoch, [(Some(topic), index)]).is_ok()
        }
    }
}

/// EveryoneIsServed, once the faults have ended.
pub fn everyone_is_served(
    members: Members,
    group: Option<Group<'_>>,
    clients: &[Client],
    topics: &Table,
) {
    let alive: Vec<&Client> = clients.iter().filter(|client| client.alive).collect();
    let check = |holds: bool, how: &str| assert!(holds, "EveryoneIsServed: {how}\n{alive:?}");
    check(alive.iter().all(|client| client.mode == Mode::Stable), "a member is not stable");
    let mut owned: Vec<Partition> = alive.iter().flat_map(|client| client.owned.clone()).collect();
    owned.sort_unstable();
    let names = topics.names().filter(|name| alive.iter().any(|client| client.wants(name)));
    let all_of = |name| flatten(&topics.of(name, 0..topics.by_name(name).unwrap().1));
    let wanted: BTreeSet<Partition> = names.flat_map(all_of).collect();
    check(owned.iter().eq(&wanted), "the owned partitions are not the subscribed ones");
    match (group, alive.iter().any(|client| client.is_new)) {
        (Some(Group::Classic(_)), false) => {
            check(alive.iter().all(|client| client.epoch == alive[0].epoch), "generations differ");
        }
        (Some(Group::Consumer(group)), true) => {
            check(members == Members::Mixed || is_reconciled(group, &alive), "not reconciled");
        }
        _ => check(false, "the group's type does not match its members"),
    }
}

fn is_reconciled(group: &ConsumerGroup, alive: &[&Client]) -> bool {
    let at_target = |client: &&Client| {
        group.member(&client.id).is_some()
            && client.epoch == group.epoch()
            && client.owned == flatten(&group.target(&client.id))
    };
    group.state() == State::Stable
        && group.members().len() == alive.len()
        && alive.iter().all(at_target)
}
