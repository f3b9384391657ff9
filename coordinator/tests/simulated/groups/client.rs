//! A member that behaves like Kafka's consumers. It uses the classic protocol (eager or
//! cooperative) or the consumer protocol, and may switch on a restart. One request at a time.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::group::assignor::Partitions;
use coordinator::group::consumer::embedded::{self, Named, Subscription};
use coordinator::group::consumer::heartbeat::{Heartbeat as Beat, HeartbeatReply};
use coordinator::group::consumer::{AWAY_EPOCH, Fault, JOIN_EPOCH, LEAVE_EPOCH};
use coordinator::group::request::*;
use engine::env::sim::Random;
use engine::ids::{PartitionIndex, TopicId};

use super::world::{Answer, Members, PARTITIONS, TOPIC, World};
use crate::kit::{self, Draw};

const SESSION_MS: i32 = 6_000;
const REBALANCE_MS: i32 = 9_000;
/// Longest pause between two signs of life, unless something goes wrong.
const BEAT_MS: u64 = 1_500;
/// With classic members the partitions end here, so that offsets grow old while they are in use.
const RECORDS: i64 = 25;
/// The regular expressions that members subscribe to.
pub const PATTERNS: [&str; 3] = ["topic-[01]", ".*", "topic-3|other"];

pub type Partition = (TopicId, PartitionIndex);

pub fn flatten(partitions: &Partitions) -> BTreeSet<Partition> {
    partitions.iter().flat_map(|(topic, all)| all.iter().map(|index| (*topic, *index))).collect()
}

/// The partitions in a SyncGroup response.
pub fn read_assignment(bytes: &[u8]) -> BTreeSet<Partition> {
    let all = embedded::read_assignment(bytes).expect("ours");
    all.into_values().flatten().map(|index| (TOPIC, index)).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Mode {
    #[default]
    Joining,
    Syncing,
    Stable,
}

#[derive(Debug, Default)]
pub struct Client {
    pub alive: bool,
    /// It speaks the consumer protocol.
    pub is_new: bool,
    /// Classic protocol only: the member revokes everything before it joins.
    eager: bool,
    /// Changes after each timeout. Nothing from older connections arrives any more.
    pub connection: u64,
    /// The presumed coordinator. It never moves back to an earlier node.
    coordinator: usize,
    pub instance: Option<String>,
    pub id: String,
    /// Its generation, or its member epoch.
    pub epoch: i32,
    pub mode: Mode,
    /// The assignments that the member hands out as leader.
    gives: Vec<(String, Vec<u8>)>,
    /// The partitions that it uses.
    pub owned: BTreeSet<Partition>,
    /// Consumer protocol only: the partitions assigned to the member.
    target: BTreeSet<Partition>,
    positions: BTreeMap<i32, i64>,
    /// The partitions last reported as owned, since the last full heartbeat.
    told: Option<BTreeSet<Partition>>,
    wakes: u64,
    /// Time of the last heartbeat. In a consumer group a commit does not count as one.
    replied: u64,
    /// A request is on its way.
    asking: bool,
    number: usize,
    starts: u32,
    topics: Vec<String>,
    pattern: &'static str,
    /// When the revocation that is under way ends.
    revoked_at: Option<u64>,
    /// It sends heartbeats instead of SyncGroup.
    pub skips_sync: bool,
    /// A classic group began a generation without this static member, and it has not synced since. The
    /// leader went by its older metadata, as in Kafka, and may have given its partitions away.
    pub was_absent: bool,
    /// A commit of an earlier generation that another thread has not sent yet.
    late: Option<CommitOffsets>,
    /// The request in flight is that commit.
    sent_late: bool,
}

impl Client {
    pub fn new(number: usize, instance: Option<String>, eager: bool) -> Client {
        Client { number, instance, eager, topics: vec!["t".into()], ..Client::default() }
    }

    /// Chooses other topics.
    pub fn subscribe(&mut self, random: &Random) {
        let names = (0..4).map(|number| format!("topic-{number}"));
        self.topics = names.filter(|_| random.percent(50)).collect();
        self.pattern = if random.percent(40) { random.pick(&PATTERNS) } else { "" };
        if self.pattern.is_empty() && (self.topics.is_empty() || random.percent(70)) {
            self.topics.push("t".into());
        }
        self.told = None;
    }

    pub fn wants(&self, topic: &str) -> bool {
        let matches = match self.pattern {
            "topic-[01]" => ["topic-0", "topic-1"].contains(&topic),
            "topic-3|other" => topic == "topic-3",
            other => other == ".*",
        };
        matches || self.topics.iter().any(|name| name == topic)
    }

    /// Restarts the client as a new process.
    pub fn start(&mut self, is_new: bool) {
        self.alive = true;
        self.is_new = is_new;
        self.connection += 1;
        self.starts += 1;
        (self.asking, self.skips_sync, self.late) = (false, false, None);
        self.id = if is_new { format!("new-{}-{}", self.number, self.starts) } else { "".into() };
        self.abandon();
    }

    pub fn crash(&mut self) {
        self.alive = false;
        self.connection += 1;
    }

    /// Lets go of everything, and joins again.
    fn abandon(&mut self) {
        self.epoch = if self.is_new { JOIN_EPOCH } else { -1 };
        self.mode = Mode::Joining;
        self.use_only(BTreeSet::new());
        self.target.clear();
        (self.told, self.was_absent) = (None, false);
    }

    fn use_only(&mut self, owned: BTreeSet<Partition>) {
        self.owned = owned;
        self.revoked_at = None;
        self.positions
            .retain(|partition, _| self.owned.contains(&(TOPIC, PartitionIndex(*partition))));
    }

    pub fn next_wake(&mut self) -> u64 {
        self.wakes += 1;
        self.wakes
    }

    pub fn is_wake(&self, serial: u64) -> bool {
        self.wakes == serial
    }

    pub fn coordinator(&self) -> usize {
        self.coordinator
    }

    /// It leaves in good order, and is gone. Static members of the classic protocol say nothing.
    pub fn leave(world: &mut World, at: usize) {
        let away = world.random.percent(50);
        let client = &mut world.clients[at];
        if !client.alive || client.id.is_empty() || (client.is_new && client.mode == Mode::Joining)
        {
            return;
        }
        client.use_only(BTreeSet::new());
        // Not a crash: what is on the wire arrives.
        client.alive = false;
        if client.is_new {
            let epoch = match client.instance {
                Some(_) if away => AWAY_EPOCH,
                _ => LEAVE_EPOCH,
            };
            let beat = Beat { epoch, owned: None, ..client.beat() };
            world.checker.count(if epoch == AWAY_EPOCH { "away" } else { "left" });
            world.send(at, world.heartbeat(beat));
        } else if client.instance.is_none() {
            let leaver = Leaver { member: client.id.clone(), ..Leaver::default() };
            let (group, topics) = ("g".into(), world.view());
            world.send(at, Request::Leave(Leave { group, members: vec![leaver], topics }));
        }
    }

    fn look_for_coordinator(world: &mut World, at: usize) {
        // The next coordinator may have missed its last heartbeat, and does not wait for its SyncGroup.
        let client = &mut world.clients[at];
        (client.told, client.skips_sync) = (None, false);
        if !world.faults || world.random.percent(80) {
            world.clients[at].coordinator = world.leader();
        }
    }

    /// Sends the next request, or gives up on a response.
    pub fn on_wake(world: &mut World, at: usize) {
        let client = &mut world.clients[at];
        if std::mem::take(&mut client.asking) {
            client.connection += 1;
            Client::look_for_coordinator(world, at);
        }
        let end = if world.members == Members::Classic { RECORDS } else { i64::MAX };
        let limit = if world.random.percent(40) { end } else { 0 };
        let (view, now) = (world.view(), world.now);
        let client = &mut world.clients[at];
        client.asking = true;
        let late = client
            .late
            .take_if(|late| client.mode == Mode::Stable && late.generation < client.epoch);
        client.sent_late = late.is_some();
        if let Some(late) = late {
            world.send(at, Request::CommitOffsets(late));
            return world.wake(at, 2_000);
        }
        let patience = match client.mode {
            Mode::Syncing if client.skips_sync => 2_000,
            Mode::Joining | Mode::Syncing if !client.is_new => REBALANCE_MS as u64 + 3_000,
            _ => 2_000,
        };
        let request = match (client.mode, client.is_new) {
            (Mode::Joining, false) => Request::Join(Join { topics: view, ..client.join() }),
            (Mode::Syncing, false) if client.skips_sync => Request::Heartbeat(client.heartbeat()),
            (Mode::Syncing, false) => Request::Sync(Sync { topics: view, ..client.sync() }),
            (Mode::Stable, false) => match client.work(limit) {
                Some(request) if now < client.replied + BEAT_MS => request,
                _ => {
                    client.replied = now;
                    Request::Heartbeat(Heartbeat { topics: view, ..client.heartbeat() })
                }
            },
            (_, true) => {
                let revoked_at = match world.random.below(100) {
                    0..4 if world.faults && world.members == Members::Consumer => u64::MAX,
                    0..50 if world.faults => now + world.random.below(4_000),
                    _ => now,
                };
                let news = client.reconcile(now, revoked_at);
                match client.work(limit) {
                    Some(request)
                        if !news && client.epoch > 0 && now < client.replied + BEAT_MS =>
                    {
                        request
                    }
                    _ => {
                        client.replied = now;
                        let mut beat = client.beat();
                        let told = client.told.replace(client.owned.clone());
                        if world.members == Members::Consumer && told == client.told {
                            beat.owned = None;
                        }
                        world.heartbeat(beat)
                    }
                }
            }
        };
        world.send(at, request);
        world.wake(at, patience);
    }

    /// Takes one step towards the assignment. Returns whether there is a change to report.
    /// A revocation that begins now ends at `revoked_at`.
    fn reconcile(&mut self, now: u64, revoked_at: u64) -> bool {
        if !self.owned.is_subset(&self.target) {
            if now < *self.revoked_at.get_or_insert(revoked_at) {
                return false;
            }
            self.use_only(&self.owned & &self.target);
            return true;
        }
        self.use_only(self.target.clone());
        self.told.as_ref() != Some(&self.owned)
    }

    fn partitions(&self) -> Partitions {
        let mut all = Partitions::new();
        self.owned
            .iter()
            .for_each(|(topic, index)| _ = all.entry(*topic).or_default().insert(*index));
        all
    }

    /// Its partitions of the shared topic, the only one for which it commits offsets.
    fn shared(&self) -> BTreeSet<i32> {
        self.owned.iter().filter(|(topic, _)| *topic == TOPIC).map(|(_, index)| index.0).collect()
    }

    fn beat(&self) -> Beat {
        let all = self.told.is_none() || self.epoch == JOIN_EPOCH;
        Beat {
            member: self.id.clone(),
            epoch: self.epoch,
            instance: self.instance.clone(),
            rack: None,
            rebalance_ms: all.then_some(REBALANCE_MS),
            topics: all.then(|| self.topics.clone()),
            pattern: all.then(|| self.pattern.into()),
            assignor: None,
            owned: Some(self.partitions()),
            client_id: "n".into(),
            client_host: "/h".into(),
        }
    }

    fn named(partitions: &BTreeSet<i32>) -> Named {
        Named::from([("t".into(), partitions.iter().copied().map(PartitionIndex).collect())])
    }

    fn join(&mut self) -> Join {
        if self.eager {
            self.use_only(BTreeSet::new());
        }
        // A subscription of version 2: topic "t", what it has, and since when.
        let mut metadata = vec![0, 2, 0, 0, 0, 1, 0, 1, b't', 0xff, 0xff, 0xff, 0xff];
        let owned = embedded::write_assignment(2, &Client::named(&self.shared()));
        metadata.extend(&owned[2..owned.len() - 4]);
        metadata.extend(self.epoch.to_be_bytes());
        let name = if self.eager { "range" } else { "cooperative-sticky" };
        Join {
            group: "g".into(),
            member: self.id.clone(),
            instance: self.instance.clone(),
            client_id: "c".into(),
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol { name: name.into(), metadata }],
            takes_member_id: true,
            may_skip_assignment: true,
            ..Join::default()
        }
    }

    fn sync(&self) -> Sync {
        Sync {
            group: "g".into(),
            member: self.id.clone(),
            instance: self.instance.clone(),
            generation: self.epoch,
            assignments: self.gives.clone(),
            ..Sync::default()
        }
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            group: "g".into(),
            member: self.id.clone(),
            instance: self.instance.clone(),
            generation: self.epoch,
            ..Heartbeat::default()
        }
    }

    /// Looks where to begin, or consumes a little and commits that.
    /// It consumes only below the offset `limit`.
    fn work(&mut self, limit: i64) -> Option<Request> {
        let has = |at: &&i32| !self.positions.contains_key(at);
        let missing: Vec<i32> = self.shared().iter().filter(has).copied().collect();
        if !missing.is_empty() {
            let fetch = FetchOffsets {
                group: "g".into(),
                member: self.is_new.then(|| (self.id.clone(), self.epoch)),
                topics: Some(vec![("t".into(), missing)]),
                ..FetchOffsets::default()
            };
            return Some(Request::FetchOffsets(vec![fetch]));
        }
        self.positions.values().find(|position| **position < limit)?;
        self.positions.values_mut().for_each(|position| *position = limit.min(*position + 1));
        Some(Request::CommitOffsets(self.commit()))
    }

    fn commit(&self) -> CommitOffsets {
        let of = |(&partition, &offset)| OffsetOf { partition, offset, ..OffsetOf::default() };
        let offsets = self.positions.iter().map(of).collect();
        CommitOffsets {
            group: "g".into(),
            member: self.id.clone(),
            instance: self.instance.clone(),
            generation: self.epoch,
            topics: vec![("t".into(), offsets)],
            ..CommitOffsets::default()
        }
    }

    pub fn on_answer(world: &mut World, at: usize, answer: Answer) {
        world.clients[at].asking = false;
        let fault = match answer {
            Err(_) => {
                Client::look_for_coordinator(world, at);
                let pause = 50 + world.random.below(300);
                return world.wake(at, pause);
            }
            Ok(Reply::Joined(joined)) => return Client::on_joined(world, at, joined),
            Ok(Reply::Synced(Ok(synced))) => return Client::on_synced(world, at, &synced),
            Ok(Reply::ConsumerHeartbeat(beat)) => return Client::on_replied(world, at, beat),
            Ok(Reply::Offsets(mut all)) => match all.remove(0).topics {
                Ok(topics) => {
                    let client = &mut world.clients[at];
                    for one in topics.iter().flat_map(|(_, all)| all) {
                        let position = one.committed.as_ref().map_or(0, |one| one.offset);
                        client.positions.insert(one.partition, position);
                    }
                    None
                }
                Err(why) => Some(why),
            },
            Ok(Reply::Heartbeat(beat)) => beat.err(),
            Ok(Reply::Synced(Err(why))) => Some(why),
            Ok(Reply::OffsetsCommitted(_)) if world.clients[at].sent_late => None,
            Ok(Reply::OffsetsCommitted(outcome)) => outcome.err(),
            Ok(other) => panic!("{other:?}"),
        };
        if let Some(why) = fault {
            return Client::on_fault(world, at, why);
        }
        let pause = 300 + world.random.below(1_000);
        world.wake(at, pause);
    }

    fn on_replied(world: &mut World, at: usize, beat: Result<HeartbeatReply, Fault>) {
        let client = &mut world.clients[at];
        let mut pause = 20 + world.random.below(800);
        match beat {
            Ok(replied) if replied.epoch < client.epoch => {
                panic!("EpochsNeverRegress: {client:?} is told {replied:?}");
            }
            Ok(replied) => {
                client.epoch = replied.epoch;
                client.mode = Mode::Stable;
                if let Some(all) = replied.assignment {
                    client.target = flatten(&all);
                }
            }
            Err(Fault::UnreleasedInstanceId) => (pause, client.told) = (500, None),
            Err(Fault::GroupIdNotFound) if client.epoch == JOIN_EPOCH => {
                panic!("EveryoneIsServed: turned away: {client:?}");
            }
            Err(Fault::FencedMemberEpoch { .. } | Fault::UnknownMemberId)
            | Err(Fault::GroupIdNotFound | Fault::FencedInstanceId) => {
                client.abandon();
                world.checker.count("fenced");
            }
            Err(other) => panic!("{other:?}"),
        }
        world.wake(at, pause);
    }

    fn on_joined(world: &mut World, at: usize, joined: Joined) {
        let client = &mut world.clients[at];
        match joined.generation {
            Ok(generation) => {
                let has_missed = !generation.leader.is_empty() && generation.id > client.epoch + 1;
                client.was_absent |= client.instance.is_some() && has_missed;
                client.id = joined.member;
                client.epoch = generation.id;
                client.mode = Mode::Syncing;
                client.gives.clear();
                if generation.leader == client.id && !generation.skip_assignment {
                    Client::assign(world, at, &generation.members);
                }
            }
            Err(GroupFault::MemberIdRequired) if world.faults && world.random.percent(5) => {
                kit::note(format!("{} ms: Crash({at}) while pending", world.now));
                return client.crash();
            }
            Err(GroupFault::MemberIdRequired) => client.id = joined.member,
            Err(why) => return Client::on_fault(world, at, why),
        }
        world.wake(at, 5);
    }

    fn on_synced(world: &mut World, at: usize, synced: &Synced) {
        let client = &mut world.clients[at];
        let has = read_assignment(&synced.assignment);
        let gave_up = !client.owned.is_subset(&has);
        client.use_only(has);
        client.was_absent = false;
        // A member that gave something up joins again at once.
        client.mode = if gave_up { Mode::Joining } else { Mode::Stable };
        world.wake(at, 5);
    }

    /// Assigns partitions randomly and evenly. Owned partitions stay with their owner, and those
    /// that must be revoked stay unassigned for now.
    fn assign(world: &mut World, at: usize, members: &[JoinedMember]) {
        let mut owners: BTreeMap<i32, (i32, &str)> = BTreeMap::new();
        for member in members {
            let said = Subscription::read(&member.metadata).expect("ours");
            for partition in said.owned.values().flatten() {
                let claim = (said.generation, member.id.as_str());
                let before = owners.entry(partition.0).or_insert(claim);
                *before = claim.max(*before);
            }
        }
        let turn = world.random.below(members.len() as u64) as usize;
        let most = (PARTITIONS as usize).div_ceil(members.len());
        let mut deal: BTreeMap<&str, BTreeSet<i32>> =
            members.iter().map(|member| (member.id.as_str(), BTreeSet::new())).collect();
        for partition in 0..PARTITIONS {
            if let Some((_, owner)) = owners.get(&partition)
                && deal[owner].len() < most
            {
                deal.get_mut(owner).expect("a member").insert(partition);
            }
        }
        for partition in 0..PARTITIONS {
            if owners.contains_key(&partition) {
                continue;
            }
            let ranked =
                (0..members.len()).map(|i| members[(i + turn) % members.len()].id.as_str());
            let least = ranked.min_by_key(|id| deal[id].len()).expect("there is one");
            deal.get_mut(least).expect("a member").insert(partition);
        }
        world.clients[at].gives = deal
            .into_iter()
            .map(|(id, all)| (id.into(), embedded::write_assignment(2, &Client::named(&all))))
            .collect();
    }

    fn on_fault(world: &mut World, at: usize, why: GroupFault) {
        let client = &mut world.clients[at];
        let classic = world.members == Members::Classic;
        let rejoins =
            matches!(why, GroupFault::RebalanceInProgress | GroupFault::IllegalGeneration);
        if classic && rejoins && client.mode == Mode::Stable {
            client.late = Some(client.commit());
        }
        match why {
            GroupFault::RebalanceInProgress
                if client.skips_sync && client.mode == Mode::Syncing => {}
            GroupFault::FencedInstanceId if classic => {
                panic!("EveryoneIsServed: fenced without a successor: {client:?}")
            }
            GroupFault::RebalanceInProgress if !client.is_new => client.mode = Mode::Joining,
            GroupFault::IllegalGeneration if !client.is_new => client.abandon(),
            // It hears of its epoch with its next heartbeat.
            GroupFault::StaleMemberEpoch if client.is_new => client.told = None,
            GroupFault::UnknownMemberId
            | GroupFault::GroupIdNotFound
            | GroupFault::FencedInstanceId => {
                if !client.is_new {
                    client.id.clear();
                    client.skips_sync = false;
                }
                client.abandon();
                world.checker.count("fenced");
            }
            // The group became a classic one and no longer knows this member.
            GroupFault::IllegalGeneration => client.abandon(),
            other => panic!("{other:?}: {client:?}"),
        }
        let pause = 20 + world.random.below(200);
        world.wake(at, pause);
    }
}
