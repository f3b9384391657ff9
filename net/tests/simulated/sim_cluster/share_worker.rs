//! Members of share groups that work as the manual's worker does: they fetch a few records, and accept them with a request
//! of their own. Two do so amid the faults. At the end, one of a new group checks that its partitions take turns.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use engine::env::Env;
use engine::env::sim::Node;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use wire::alter_configs::{
    Change, ChangedEntry, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, SET,
};
use wire::describe_configs::RESOURCE_GROUP;
use wire::share_fetch::{
    AcknowledgementBatch, RECORD_LIMIT, RequestPartition, RequestTopic, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use wire::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use wire::{Array, ErrorCode};

use super::client::ClusterClient;
use super::consumer::list;
use super::identities::NODE;
use super::line::{Come, gone};
use super::oracle::{Broken, Invariant, Kept, Place, broken};
use super::routes::check;
use super::world::{HEALTHY_MAX, SpawnClient, TOPICS, World, places};

const AMID_FAULTS: &str = "queue";
const AFTERWARDS: &str = "backlog";
const STREAM: u32 = 5_000;
const ACCEPT: i8 = 1;
const HEARTBEAT: Duration = Duration::from_millis(500);

/// The deliveries of one group.
#[derive(Default)]
struct Deliveries {
    received: BTreeSet<(Place, i64)>,
    /// The records whose acceptance was confirmed: by which broker, and when.
    accepted: BTreeMap<(Place, i64), (i32, Instant)>,
}

pub struct Shares {
    node: Node,
    deliveries: Rc<RefCell<Deliveries>>,
}

struct Worker {
    member: ClusterClient,
    group: &'static str,
    epoch: i32,
    next_beat: Instant,
    assigned: BTreeSet<Place>,
    /// By broker: the next epoch of the session, and its partitions.
    sessions: BTreeMap<i32, (i32, Vec<Place>)>,
    deliveries: Rc<RefCell<Deliveries>>,
}

impl Shares {
    pub fn new(node: Node) -> Shares {
        Shares { node, deliveries: Rc::default() }
    }

    /// How many records were accepted amid the faults.
    pub fn accepted(&self) -> u64 {
        self.deliveries.borrow().accepted.len() as u64
    }

    fn worker(&self, world: &World, number: u32, group: &'static str) -> Worker {
        Worker {
            member: world.member_on(
                &self.node,
                STREAM + number,
                &format!("{NODE}-{group}-{number}"),
            ),
            group,
            epoch: 0,
            next_beat: Instant::ZERO,
            assigned: BTreeSet::new(),
            sessions: BTreeMap::new(),
            deliveries: if group == AMID_FAULTS { self.deliveries.clone() } else { Rc::default() },
        }
    }

    pub async fn begin(&self, world: &World, finish: &Watch) -> Kept {
        for (number, group) in [(0, AMID_FAULTS), (1, AFTERWARDS)] {
            let admin = self.worker(world, number, group).member;
            admin.insist(async || begin_at_start(&admin, group).await).await?;
        }
        // The other brokers learn of it a moment after the acknowledgement.
        world.sim.sleep(Duration::from_millis(500)).await;
        for number in 2..4 {
            let (worker, finish) = (self.worker(world, number, AMID_FAULTS), finish.clone());
            self.node.env().spawn_client(worker.run(finish));
        }
        Ok(())
    }

    /// Waits until every record was delivered, and then has the new group read the backlog.
    pub async fn settle(&self, world: &World) -> Kept {
        let (mut worker, mut ends) = (self.worker(world, 4, AFTERWARDS), BTreeMap::new());
        for place in places() {
            let end = async || {
                worker.member.lose_all();
                worker.member.refresh().await?;
                list(&worker.member, place).await
            };
            ends.insert(place, worker.member.insist(end).await?);
        }
        let missing = || {
            let mut all = ends.iter().flat_map(|(place, end)| (0..*end).map(|at| (*place, at)));
            all.find(|record| !self.deliveries.borrow().received.contains(record))
        };
        let settled = async {
            while missing().is_some() {
                world.sim.sleep(Duration::from_millis(100)).await;
            }
            // A partition whose records are being downloaded lets the others go first.
            while !world.has_tiers()
                && let Err(stop) = worker.check_turns(&ends).await
            {
                worker.forget_sessions();
                if !worker.member.again(&stop).await {
                    break;
                }
            }
            world.oracle.verdict()
        };
        let late = async {
            world.sim.sleep(HEALTHY_MAX).await;
            broken(Invariant::GroupsSettle, format!("share groups lack {:?}", missing()))
        };
        future::or(settled, late).await
    }
}

async fn begin_at_start(admin: &ClusterClient, resource_name: &str) -> Come {
    let (name, value) = ("share.auto.offset.reset", Some("earliest"));
    let configs = [ChangedEntry { name, config_operation: SET, value }];
    let resources =
        [Change { resource_type: RESOURCE_GROUP, resource_name, configs: (&configs).into() }];
    let message =
        IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    let answer = admin.any().await?.call(&message, 1).await?;
    let response: IncrementalAlterConfigsResponse<'_> = answer.read()?;
    check(name, response.responses.first().expect("it was asked").error_code)
}

impl Worker {
    async fn run(mut self, finish: Watch) {
        let client = self.member.client.clone();
        while finish.value() == 0 {
            let turn = async {
                self.beat().await?;
                let mut count = 0;
                for (broker, places) in self.by_leader()? {
                    count +=
                        self.work(broker, &places, client.random.between(1, 8) as i32).await?.len();
                }
                Ok(count)
            };
            match turn.await {
                Ok(0) => client.sleep(Duration::from_millis(100)).await,
                Ok(_) => {}
                Err(stop) => {
                    self.forget_sessions();
                    if !self.member.again(&stop).await {
                        return;
                    }
                }
            }
        }
    }

    /// Takes one record at a time from each broker. No partition with a backlog may wait for more than a round.
    async fn check_turns(&mut self, ends: &BTreeMap<Place, i64>) -> Come {
        self.beat().await?;
        if self.assigned.len() < ends.len() {
            return gone("it lacks partitions");
        }
        for (broker, places) in self.by_leader()? {
            // The leader loads the partitions' states meanwhile.
            self.work(broker, &places, 1).await?;
            self.member.client.sleep(Duration::from_millis(300)).await;
            let mut waits = BTreeMap::from_iter(places.iter().map(|place| (*place, 0)));
            for _ in 0..3 * places.len() {
                let served = self.work(broker, &places, 1).await?;
                let received = &self.deliveries.borrow().received;
                for (place, wait) in &mut waits {
                    let is_drained =
                        ends[place] == 0 || received.contains(&(*place, ends[place] - 1));
                    *wait =
                        if is_drained || served.contains(place) { 0 } else { *wait + served.len() };
                    if *wait > places.len() {
                        let how = format!("{place:?} has waited for {wait} records of {places:?}");
                        return Err(Broken(Invariant::PartitionsTakeTurns, how).into());
                    }
                }
            }
        }
        Ok(())
    }

    fn forget_sessions(&mut self) {
        self.member.lose_all();
        self.sessions.clear();
    }

    async fn beat(&mut self) -> Come {
        let now = self.member.client.env.now();
        if now < self.next_beat {
            return Ok(());
        }
        self.member.refresh().await?;
        let topics = TOPICS.map(|topic| topic.name);
        let message = ShareGroupHeartbeatRequest {
            group_id: self.group,
            member_id: &self.member.client.name,
            // After a lost response it joins again, and gets its whole assignment.
            member_epoch: std::mem::take(&mut self.epoch),
            subscribed_topic_names: Some((&topics).into()),
            ..Default::default()
        };
        let answer = self.member.to_coordinator(self.group).await?.call(&message, 1).await?;
        let response: ShareGroupHeartbeatResponse<'_> = answer.read()?;
        match response.error_code {
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => {
                return gone("it is fenced");
            }
            error => check("a heartbeat", error)?,
        }
        if let Some(assignment) = response.assignment {
            self.assigned.clear();
            for it in assignment.topic_partitions.iter() {
                let Some(topic) = self.member.topic(it.topic_id) else {
                    return gone("an unknown topic");
                };
                self.assigned
                    .extend(it.partitions.iter().map(|partition| Place { topic, partition }));
            }
        }
        (self.epoch, self.next_beat) = (response.member_epoch, now.after(HEARTBEAT));
        Ok(())
    }

    fn by_leader(&self) -> Come<BTreeMap<i32, Vec<Place>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for &place in &self.assigned {
            let Some((_, leader)) = self.member.leader(place) else { return gone("no leader") };
            all.entry(leader).or_default().push(place);
        }
        Ok(all)
    }

    /// Names the partitions, each with a range that it accepts.
    fn topics(
        &self,
        all: impl Iterator<Item = (Place, Option<(i64, i64)>)>,
    ) -> Array<'static, RequestTopic<'static>> {
        let each = all.map(|(place, range)| {
            let batches =
                range.into_iter().map(|(first_offset, last_offset)| AcknowledgementBatch {
                    first_offset,
                    last_offset,
                    acknowledge_types: vec![ACCEPT].into(),
                });
            let partition = RequestPartition {
                partition_index: place.partition,
                acknowledgement_batches: batches.collect(),
            };
            let topic_id = self.member.topic_id(place.topic).expect("it was assigned");
            RequestTopic { topic_id, partitions: vec![partition].into() }
        });
        each.collect()
    }

    fn next_epoch(&mut self, broker: i32, places: &[Place]) -> i32 {
        let session = self.sessions.entry(broker).or_default();
        if session.1 != places {
            *session = (0, places.into());
        }
        session.0 += 1;
        session.0 - 1
    }

    /// Fetches from one broker, and accepts. Returns the partition of each record.
    async fn work(&mut self, broker: i32, places: &[Place], max_records: i32) -> Come<Vec<Place>> {
        let (line, client) = (self.member.line(broker).await?, self.member.client.clone());
        let (group_id, member_id) = (Some(self.group), Some(&*client.name));
        let message = ShareFetchRequest {
            group_id,
            member_id,
            share_session_epoch: self.next_epoch(broker, places),
            max_records,
            share_acquire_mode: RECORD_LIMIT,
            topics: self.topics(places.iter().map(|place| (*place, None))),
            ..Default::default()
        };
        let asked_at = client.env.now();
        let answer = line.call(&message, 2).await?;
        let response: ShareFetchResponse<'_> = answer.read()?;
        check("ShareFetch", response.error_code)?;
        let (mut ranges, mut failure) = (Vec::new(), Ok(()));
        for topic in response.responses.iter() {
            for part in topic.partitions.iter() {
                let topic = self.member.topic(topic.topic_id).expect("it was asked for");
                let place = Place { topic, partition: part.partition_index };
                failure = failure.and(check("a shared partition", part.error_code));
                let acquired = part.acquired_records.iter();
                ranges.extend(acquired.map(|it| (place, it.first_offset, it.last_offset)));
            }
        }
        let records = ranges
            .iter()
            .flat_map(|&(place, first, last)| (first..=last).map(move |at| (place, at)));
        let records = Vec::from_iter(records);
        for record in &records {
            let mut deliveries = self.deliveries.borrow_mut();
            // A deposed leader may not know of its successor's confirmations.
            if deliveries
                .accepted
                .get(record)
                .is_some_and(|(by, at)| *by == broker && *at < asked_at)
            {
                return Err(Broken(Invariant::AcceptedStaysAccepted, format!("{record:?}")).into());
            }
            deliveries.received.insert(*record);
        }
        if !ranges.is_empty() {
            let message = ShareAcknowledgeRequest {
                group_id,
                member_id,
                share_session_epoch: self.next_epoch(broker, places),
                topics: self.topics(
                    ranges.iter().map(|&(place, first, last)| (place, Some((first, last)))),
                ),
                ..Default::default()
            };
            let answer = line.call(&message, 2).await?;
            let response: ShareAcknowledgeResponse<'_> = answer.read()?;
            check("ShareAcknowledge", response.error_code)?;
            for topic in response.responses.iter() {
                for part in topic.partitions.iter() {
                    match part.error_code {
                        ErrorCode::InvalidRecordState => return gone("its lock has expired"),
                        error => check("an acknowledgement", error)?,
                    }
                }
            }
            let confirmed = records.iter().map(|record| (*record, (broker, client.env.now())));
            self.deliveries.borrow_mut().accepted.extend(confirmed);
        }
        failure.map(|()| records.into_iter().map(|(place, _)| place).collect())
    }
}
