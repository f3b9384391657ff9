//! The steps of a run, and the checks of its invariants.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::links::{Mirror, MirrorState};
use coordinator::controller::{ElectionKind, LinkChange, Reassignment, Request, Transition};
use coordinator::group::GroupConfig;
use coordinator::group::request::Leaver;
use coordinator::link::{COPIER, Ends, GroupOffset, Promotion, Verdict, offset_to_copy};
use engine::Store;
use engine::batch::{BatchBuilder, batches, check_trusted};
use engine::config::LogConfig;
use engine::env::Env;
use engine::env::sim::{Random, SimEnv};
use engine::epochs::EpochEnd;
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use engine::log::{Limit, Log, Shared};
use engine::time::Timestamp;
use replication::config::ReplicationConfig;
use replication::fetcher::Delivery;
use replication::leader::LogMatch;
use replication::messages::{self, AnswerPart, ReplicaFetch};
use replication::mirror::{Ask, Failure, Fetched, Rules};
use replication::partition::{CopyError, Mirroring, Notices, Refused};
use replication::role::{Assignment, PartitionEpoch};
use replication::{Acks, Partition};

use super::cases::{alter, with_mirror};
use super::source::{PRODUCERS, Source, TOMBSTONE_MS, batch_of, producer, records, table_of};
use crate::controller::alone::Alone as Controller;
use crate::groups::alone::{Alone as Groups, consumer};
use crate::kit::{Draw, note};

/// The events of a run.
#[derive(Default)]
pub struct Outcome {
    pub is_promoted: bool,
    pub raises: u32,
    pub truncations: u32,
    pub gaps: u32,
    pub stale: u32,
    pub late_responses: u32,
}

enum Response {
    EpochEnd(Option<EpochEnd>),
    Start(Offset),
    OutOfRange,
    Records { start: Offset, end: Offset, bytes: Vec<u8>, asked_at: Timestamp },
}

/// A leader's connection to the source.
struct Fetcher {
    mirroring: Mirroring<SimEnv>,
    /// The [`Mirror::version`] in which it began.
    version: i32,
    source_epoch: Option<LeaderEpoch>,
    in_flight: Option<Response>,
}

struct Node {
    partition: Partition<SimEnv>,
    shared: Shared<SimEnv>,
    restarts: i64,
    /// The mirror in the metadata that this node has.
    known: Mirror,
    fetcher: Option<Fetcher>,
}

pub struct World {
    env: SimEnv,
    random: Random,
    is_compacted: bool,
    keeps_deleted: bool,
    source: Source,
    controller: Controller,
    nodes: Vec<Node>,
    /// The end of all records that were ever committed here.
    committed: Offset,
    groups: Groups,
    last_copied: Option<i64>,
    has_group_moved: bool,
    has_members: bool,
    /// The ids that local producers have used.
    producers: BTreeSet<i64>,
    outcome: Outcome,
}

fn broker(node: usize) -> BrokerId {
    BrokerId(node as i32 + 1)
}

async fn batches_in(partition: &Partition<SimEnv>) -> Vec<Vec<u8>> {
    let (log, mut all) = (partition.log(), Vec::new());
    let mut at = log.start();
    while at < log.end() {
        let limit = Limit { bytes_max: 1 << 20, bound: log.end(), at_least_one: true };
        let chunk = log.read(at, limit).await.unwrap();
        let read = chunk.slices.iter().flat_map(|slice| batches(slice));
        all.extend(read.map(|batch| batch.unwrap().bytes().to_vec()));
        at = chunk.next;
    }
    all
}

impl World {
    pub async fn new(env: SimEnv, random: Random) -> World {
        // The source may be a promoted mirror itself, or about to reach the next generation.
        let epoch = LeaderEpoch(random.pick(&[0, 0, 3, (1 << 24) - 2, (1 << 24) + 5]));
        let is_compacted = random.one_in(3);
        let mut world = World {
            keeps_deleted: random.one_in(5),
            is_compacted,
            source: Source::new(epoch),
            controller: with_mirror(),
            nodes: Vec::new(),
            committed: Offset::ZERO,
            groups: Groups::new(GroupConfig::default()),
            last_copied: None,
            has_group_moved: false,
            has_members: false,
            producers: BTreeSet::new(),
            outcome: Outcome::default(),
            env,
            random,
        };
        note(format!("source in epoch {epoch}, compacted: {is_compacted}"));
        world.alter(LinkChange::Synced(vec![("t".into(), world.env.wall().0)]));
        for node in 0..3 {
            let shared =
                Store::open(&world.env, format!("/{node}")).await.unwrap().shared().clone();
            let (partition, known) = (world.open(node, &shared).await, world.mirror());
            world.nodes.push(Node { partition, shared, restarts: 0, known, fetcher: None });
        }
        world
    }

    pub async fn run(mut self) -> Outcome {
        for _ in 0..self.random.below(15) {
            self.change_source();
        }
        for _ in 0..self.random.between(1, 3) {
            self.steps(60).await;
            if self.random.one_in(2) {
                self.settle().await;
            }
            self.repair();
        }
        self.outcome.is_promoted = self.random.one_in(2) && self.promote().await;
        if !self.outcome.is_promoted {
            self.steps(15).await;
            self.transit(Transition::new("t", MirrorState::FailedOver));
        }
        self.steps(50).await;
        self.settle().await;
        for node in &self.nodes {
            node.partition.close().await.unwrap();
        }
        self.outcome
    }

    fn id(&self) -> TopicPartition {
        let topic = self.controller.cluster.topic("t").unwrap().id;
        TopicPartition { topic, partition: PartitionIndex(0) }
    }

    fn mirror(&self) -> Mirror {
        Mirror::clone(self.controller.cluster.links().mirror(self.id().topic).unwrap())
    }

    fn leader(&self) -> &Partition<SimEnv> {
        &self.nodes[self.controller.partition("t", 0).leader.unwrap().0 as usize - 1].partition
    }

    fn alter(&mut self, change: LinkChange) {
        // A late report of a leader is refused for its topic.
        alter(&mut self.controller, change).unwrap();
    }

    fn transit(&mut self, transition: Transition) {
        note(format!("to {:?} {}", transition.to, transition.reason));
        self.alter(LinkChange::Move(vec![transition]));
    }

    async fn pause(&self, millis: u64) {
        self.env.sleep_until(self.env.now().after(Duration::from_millis(millis))).await;
    }

    async fn open(&self, node: usize, shared: &Shared<SimEnv>) -> Partition<SimEnv> {
        let config = LogConfig {
            compacts: self.is_compacted,
            delete_retention_ms: TOMBSTONE_MS,
            ..LogConfig::default()
        };
        let dir = format!("/{node}/t");
        let opened =
            Log::open(&self.env, Path::new(&dir), self.id(), Rc::new(config), shared).await;
        let config = ReplicationConfig::default();
        Partition::open(&self.env, opened.unwrap().0, broker(node), config, &Notices::default())
    }

    async fn steps(&mut self, most: u64) {
        for _ in 0..self.random.between(most / 3, most) {
            let node = self.random.index(3);
            match self.random.below(100) {
                0..22 => self.change_source(),
                22..47 => self.copy_anywhere().await,
                47..65 => self.replicate(node).await,
                65..77 => self.learn(node).await,
                77..80 => self.elect(node),
                80..82 => self.restart(node).await,
                82..89 => self.produce(node),
                89..93 => self.copy_offset(),
                93 => self.move_group(),
                94..96 if self.is_compacted => self.outwait_tombstones().await,
                _ => self.pause(self.random.below(20)).await,
            }
            self.check_step();
        }
    }

    fn change_source(&mut self) {
        let (source, random, now) = (&mut self.source, &self.random, self.env.wall());
        match (random.below(40), self.is_compacted) {
            (0..4, _) => source.elect(),
            (4..10, true) => source.compact(now),
            (4, false) => {
                source.truncate(random.index(4));
                note(format!("source truncated to {}", source.end));
                (0..random.below(5)).for_each(|_| source.write(random, true, now));
            }
            (5..8, false) => {
                source.trim(random);
                note(format!("source trimmed to {}", source.start));
            }
            (10..16, false) => _ = source.end_transaction(random, now),
            (_, is_compacted) => source.write(random, !is_compacted, now),
        }
    }

    async fn outwait_tombstones(&mut self) {
        note("tombstones expire".into());
        (0..self.random.below(5))
            .for_each(|_| self.source.write(&self.random, false, self.env.wall()));
        self.source.compact(self.env.wall());
        self.pause(TOMBSTONE_MS + 10).await;
        self.source.compact(self.env.wall());
    }

    /// A node gets the newest metadata.
    async fn learn(&mut self, node: usize) {
        let (known, mirror) = (self.controller.partition("t", 0), self.mirror());
        let assignment = Assignment {
            leader: known.leader,
            leader_epoch: known.leader_epoch,
            partition_epoch: PartitionEpoch(known.epoch.0),
            replicas: known.replicas.to_vec(),
            isr: known.isr.to_vec(),
        };
        let node = &mut self.nodes[node];
        let _ = node.partition.assign_as(assignment, !mirror.state.is_writable()).await;
        node.partition.on_electable(known.leader_epoch);
        node.known = mirror;
    }

    fn elect(&mut self, node: usize) {
        note(format!("elect {node}"));
        let replicas = Some((0..3).map(|next| broker((node + next) % 3)).collect());
        let partitions =
            vec![Reassignment { topic: "t".into(), partition: PartitionIndex(0), replicas }];
        self.controller.ask(Request::AlterReassignments { partitions, keep_factor: true });
        self.controller
            .ask(Request::ElectLeaders { kind: ElectionKind::Preferred, partitions: None });
    }

    /// The node reads its producers and epochs from its files again.
    async fn restart(&mut self, node: usize) {
        note(format!("restart {node}"));
        self.elect((node + 1) % 3);
        self.nodes[node].fetcher = None;
        self.nodes[node].partition.close().await.unwrap();
        self.nodes[node].partition = self.open(node, &self.nodes[node].shared).await;
        self.nodes[node].restarts += 1;
    }

    async fn replicate(&mut self, node: usize) {
        let Node { partition: follower, restarts, .. } = &self.nodes[node];
        let Some(news) = follower.follow_news() else { return };
        let (leader, part) = (&self.nodes[news.leader.0 as usize - 1].partition, news.standing);
        let (replica, from) = (broker(node), part.position.unwrap().offset);
        let fetch = ReplicaFetch { replica, broker_epoch: BrokerEpoch(*restarts), part };
        let outcome = match leader.on_replica_fetch(&fetch) {
            Err(fault) => messages::Outcome::Failed(fault),
            Ok(LogMatch::Diverging(end)) => {
                let is_committed =
                    end.end < self.committed.min(from) && from > leader.log().start();
                assert!(
                    !is_committed,
                    "LogMatching: {node} is to cut at {end:?}, below {}",
                    self.committed
                );
                messages::Outcome::Diverging(end)
            }
            Ok(LogMatch::Fits) => {
                let bytes_max = self.random.pick(&[1, 300, 1 << 20]);
                match leader.replica_read(replica, part.leader_epoch, from, bytes_max, true).await {
                    Err(fault) => messages::Outcome::Failed(fault),
                    Ok(chunk) => {
                        let bytes = Vec::from_iter(chunk.slices.iter().flat_map(|it| it.to_vec()));
                        messages::Outcome::Records((!bytes.is_empty()).then_some(bytes))
                    }
                }
            }
        };
        let head = leader.head();
        let answer = AnswerPart {
            id: part.id,
            high_watermark: head.high_watermark,
            log_start: head.log_start,
            cleaned: head.cleaned,
            is_uncompacted: head.is_uncompacted,
            aged: head.aged,
            outcome,
        };
        let _ = follower.accept(&Delivery { leader_epoch: part.leader_epoch, answer }).await;
    }

    async fn copy_anywhere(&mut self) {
        for node in 0..3 {
            self.copy(node).await;
        }
    }

    /// Sends the next question to the source, or takes the response.
    async fn copy(&mut self, node: usize) {
        let mut fetcher = self.nodes[node].fetcher.take();
        if let Some(it) = &mut fetcher
            && let Some(response) = it.in_flight.take()
        {
            self.take(node, it, response).await;
            self.nodes[node].fetcher = fetcher;
            return;
        }
        let Node { partition, known, .. } = &self.nodes[node];
        let begin = || {
            let (mirroring, version) = (partition.mirroring()?, known.version);
            Some(Fetcher { mirroring, version, source_epoch: None, in_flight: None })
        };
        let fetcher = fetcher.filter(|it| it.mirroring.is_current() && it.version == known.version);
        let Some(mut fetcher) = fetcher.or_else(begin).filter(|_| known.state.is_copying()) else {
            return;
        };
        let rules = Rules { keeps_deleted: self.keeps_deleted, accepts_gaps: known.accepts_gaps };
        fetcher.mirroring.configure(rules, Timestamp(known.synced_ms));
        if fetcher.source_epoch.replace(self.source.epoch()) != fetcher.source_epoch {
            fetcher.mirroring.on_leader(self.source.epoch());
        }
        if !fetcher.mirroring.is_busy() {
            fetcher.in_flight = self.ask_source(fetcher.mirroring.ask());
        }
        if self.random.one_in(4) {
            self.alter(LinkChange::Synced(vec![("t".into(), fetcher.mirroring.synced().0)]));
        }
        self.nodes[node].fetcher = Some(fetcher);
    }

    fn ask_source(&mut self, ask: Ask) -> Option<Response> {
        let (start, end, asked_at) = (self.source.start, self.source.end, self.env.wall());
        Some(match ask {
            Ask::Raise(epoch) => {
                self.outcome.raises += 1;
                self.alter(LinkChange::Raise(vec![(self.id(), epoch)]));
                return None;
            }
            Ask::EpochEnd(epoch) => Response::EpochEnd(self.source.end_of(epoch)),
            Ask::Start => Response::Start(start),
            Ask::Records(from) => match self.source.fetch(from, &self.random) {
                Some(bytes) => Response::Records { start, end, bytes, asked_at },
                None => Response::OutOfRange,
            },
        })
    }

    async fn take(&mut self, node: usize, fetcher: &Fetcher, response: Response) {
        let (mirroring, known) = (&fetcher.mirroring, self.nodes[node].known.clone());
        let (partition, log) = (mirroring.partition(), mirroring.partition().log());
        let (end_before, had_records) = (log.end(), self.committed > Offset::ZERO);
        let taken = match response {
            Response::EpochEnd(end) => mirroring.on_epoch_end(end),
            Response::Start(start) => mirroring.on_start(start),
            Response::OutOfRange => {
                mirroring.on_out_of_range();
                Ok(())
            }
            Response::Records { start, end, bytes, asked_at } => {
                let fetched = Fetched { start, end, bytes: &bytes, asked_at };
                match mirroring.on_records(&fetched, None).await {
                    Ok(_) => Ok(()),
                    Err(CopyError::Failed(failure)) => Err(failure),
                    Err(refused) => panic!("OneWriter: {refused}"),
                }
            }
        };
        if known.state.is_writable() {
            self.outcome.late_responses += 1;
            assert_eq!(log.end(), end_before, "OneWriter: a batch is copied after the promotion");
        } else if let Some(last) =
            log.with_epochs(|it| it.latest()).filter(|_| log.end() > end_before)
        {
            let own = partition.epoch();
            assert!(own.generation() > last.epoch.generation(), "EpochAbove: {own}, {last:?}");
        }
        let has_jumped = log.start() > end_before && had_records && !known.accepts_gaps;
        assert!(!has_jumped, "NoSilentFork: the log jumps from {end_before} to {}", log.start());
        if let Some(failure) = taken.err().filter(|_| !known.state.is_writable()) {
            self.on_failure(&failure, fetcher.version);
        }
    }

    fn on_failure(&mut self, failure: &Failure, version: i32) {
        let (count, has_cause) = match failure {
            Failure::Truncated(_) => (&mut self.outcome.truncations, self.source.was_truncated),
            Failure::Gap(from, _) => (&mut self.outcome.gaps, self.source.start > *from),
            Failure::Stale(_) => (&mut self.outcome.stale, self.is_compacted),
            Failure::OldFormat(..) | Failure::Malformed(..) => panic!("SameBytes: {failure}"),
        };
        *count += 1;
        assert!(has_cause, "SameBytes: the mirror fails without a cause: {failure}");
        let failed = Transition::new("t", MirrorState::Failed);
        self.transit(Transition { reason: failure.to_string(), version: Some(version), ..failed });
    }

    /// The operator resumes a failed mirror.
    fn repair(&mut self) {
        if self.mirror().state == MirrorState::Failed && !self.source.was_truncated {
            let resumed = Transition::new("t", MirrorState::Mirroring);
            self.transit(Transition { accepts_gaps: true, ..resumed });
        }
    }

    /// A new local producer has drawn an id that the source has given out, too.
    fn produce(&mut self, node: usize) {
        let Some(id) = (0..PRODUCERS).find(|id| !self.producers.contains(id)) else { return };
        let builder = BatchBuilder::new(1 << 10).producer(producer(id, 0));
        let bytes = records(builder, &self.random, self.env.wall());
        let Node { partition, known, .. } = &self.nodes[node];
        match partition.append(&check_trusted(&bytes).unwrap(), Acks::All) {
            Err(Refused::NotLeader) => {}
            Err(refused) => panic!("NoBorrowedProducer: {refused}"),
            Ok(ticket) => {
                assert!(known.state.is_writable(), "OneWriter: a mirror has taken a write");
                assert!(!ticket.appended.duplicate, "NoBorrowedProducer: {id}'s batch is lost");
                self.producers.insert(id);
            }
        }
    }

    fn copy_offset(&mut self) {
        let at = |offset| GroupOffset { offset, leader_epoch: -1, metadata: String::new() };
        let (source, local) = (at(self.source.end.to_wire()), self.groups.fetch("t", 0).map(at));
        let ours = self.leader().high_watermark().to_wire();
        let wanted = offset_to_copy(&source, local.as_ref(), self.last_copied, ours);
        let Some(GroupOffset { offset, .. }) = wanted else { return };
        let is_taken = self.groups.commit(COPIER, -1, offset).is_none();
        assert_eq!(is_taken, !self.has_members, "OffsetsNeverAhead: the group has members");
        if is_taken {
            assert!(offset <= ours, "OffsetsNeverAhead: {offset} is beyond {ours}");
            self.last_copied = Some(offset);
        }
    }

    /// A consumer joins here. It may leave again, and the coordinator may move.
    fn move_group(&mut self) {
        if std::mem::replace(&mut self.has_group_moved, true) {
            return self.groups.fail_over();
        }
        let (member, joining) = self.groups.enter(consumer());
        self.groups.pass_ms(4_000);
        self.groups.joined(joining).unwrap();
        self.groups.sync(&member, 1, &[]);
        assert_eq!(self.groups.commit(&member, 1, 0), None);
        self.has_members = !self.random.one_in(2);
        if !self.has_members {
            self.groups.leave(vec![Leaver { member, instance: None, reason: None }]);
        }
    }

    /// Returns whether the mirror was promoted. The source's producers may still run.
    async fn promote(&mut self) -> bool {
        self.transit(Transition::new("t", MirrorState::Promoting));
        let (mut promotion, version) = (Promotion::default(), self.mirror().version);
        let is_moving = self.random.one_in(4);
        for _ in 0..12 {
            if is_moving {
                self.source.write(&self.random, false, self.env.wall());
            }
            if self.random.one_in(2) {
                self.source.end_transaction(&self.random, self.env.wall());
            }
            if self.random.one_in(3) {
                self.round().await;
            } else {
                self.settle().await;
            }
            if self.mirror().state != MirrorState::Promoting {
                return false;
            }
            let (stable, source) = (self.source.stable().to_wire(), self.source.end.to_wire());
            let ends = Ends { stable, source, local: self.leader().high_watermark().to_wire() };
            match promotion.look(&[ends], self.env.now()) {
                Verdict::Wait(_) => self.pause(600).await,
                Verdict::Refuse(_) => break,
                Verdict::Ready => {
                    assert!(!is_moving, "OneWriter: promoted while the source takes writes");
                    assert_eq!(stable, source, "NothingHangs: promoted within a transaction");
                    self.check_copy(self.leader()).await;
                    let promoted = Transition::new("t", MirrorState::Promoted);
                    self.transit(Transition { version: Some(version), ..promoted });
                    return true;
                }
            }
        }
        self.transit(Transition::new("t", MirrorState::Mirroring));
        false
    }

    fn check_step(&mut self) {
        for Node { partition, .. } in &self.nodes {
            let (log, high_watermark) = (partition.log(), partition.high_watermark());
            assert!(log.start() <= self.source.start, "StartFollows: records are dropped early");
            if high_watermark > log.start() {
                self.committed = self.committed.max(high_watermark);
            }
        }
    }

    async fn round(&mut self) {
        for node in 0..3 {
            self.learn(node).await;
        }
        for node in [0, 1, 2, 0, 1, 2] {
            self.copy(node).await;
            self.replicate(node).await;
            self.check_step();
        }
        self.pause(20).await;
    }

    fn is_settled(&self) -> bool {
        let (log, state) = (self.leader().log(), self.mirror().state);
        let has_start = self.keeps_deleted || log.start() == self.source.start;
        let has_all = !state.is_copying() || has_start && log.end() == self.source.end;
        has_all
            && self.nodes.iter().all(|Node { partition, .. }| {
                let (its, committed) = (partition.log(), partition.high_watermark());
                (its.end(), committed) == (log.end(), log.end()) && its.start() >= log.start()
            })
    }

    /// Lets all messages arrive while the source stands still, and then checks each replica.
    async fn settle(&mut self) {
        let mut quiet_rounds = 0;
        for _ in 0..200 {
            self.round().await;
            quiet_rounds = if self.is_settled() { quiet_rounds + 1 } else { 0 };
            if quiet_rounds == 4 {
                break;
            }
        }
        let (state, leader) = (self.mirror().state, self.leader());
        for Node { partition, .. } in &self.nodes {
            if state.is_copying() {
                self.check_copy(partition).await;
                let (ours, theirs) = (partition.log().start(), self.source.start);
                assert!(self.keeps_deleted || ours == theirs, "StartFollows: {ours}, not {theirs}");
            } else if state.is_writable() {
                let (stable, end) = (partition.last_stable_offset(), partition.high_watermark());
                assert_eq!(stable, end, "NothingHangs: a transaction of the source stays open");
                let own = async |it| {
                    let mut all = batches_in(it).await;
                    all.retain(|bytes| !self.source.served.contains(bytes));
                    all
                };
                assert!(own(partition).await == own(leader).await, "LogMatching: replicas differ");
            }
        }
        assert_eq!(quiet_rounds, 4, "LogMatching: the replicas do not converge");
    }

    /// Compares a replica that has caught up with the source.
    async fn check_copy(&self, partition: &Partition<SimEnv>) {
        let (ours, theirs) = (batches_in(partition).await, &self.source.log);
        for bytes in &ours {
            let base = batch_of(bytes).base_offset();
            assert!(self.source.served.contains(bytes), "SameBytes: {base} was never served");
            let is_gone = self.is_compacted || batch_of(bytes).next_offset() <= self.source.start;
            assert!(is_gone || theirs.contains(bytes), "NoSilentFork: the source lacks {base}");
        }
        let bases = BTreeSet::from_iter(ours.iter().map(|bytes| batch_of(bytes).base_offset()));
        for base in theirs.iter().map(|bytes| batch_of(bytes).base_offset()) {
            assert!(bases.contains(&base), "SameBytes: the batch at {base} is missing");
        }
        if self.is_compacted && !self.mirror().accepts_gaps {
            assert!(table_of(&ours) == table_of(theirs), "NoStaleKeys: the newest values differ");
        }
    }
}
