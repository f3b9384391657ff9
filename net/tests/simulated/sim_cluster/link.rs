//! A link from a second cluster into the one that has the faults, and a group that moves back and forth between them.
//!
//! The brokers copy the records. Two clients do the work of the link's thread with its real decisions: one on a timer,
//! which stalls at times, and one whenever the group asks for its state.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coordinator::cluster::links::MirrorState;
use coordinator::link::groups::{GroupState, Side, Tracker};
use coordinator::link::{COPIER, GroupOffset};
use engine::batch::{BatchBuilder, NewRecord, batches};
use engine::env::Env;
use engine::env::sim::{Node, Random};
use engine::wait::Watch;
use futures_lite::future;
use wire::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use wire::links::{AlterLinkRequest, AlterLinkResponse};
use wire::{
    ErrorCode, Records, create_topics, fetch, links, list_offsets, offset_commit, offset_fetch,
    produce,
};

use super::client::ClusterClient;
use super::groups::between;
use super::identities::NODE;
use super::line::{Client, Come, Line, gone};
use super::machine::{CLIENT_PORT, Machine, Numbers, Role};
use super::oracle::{Invariant, Kept, broken};
use super::routes::check;
use super::single::Limits;
use super::world::{HEALTHY_MAX, SpawnClient, TOPICS, World};

const SOURCE: &str = "source";
const GROUP: &str = "nomad";
/// Each has one partition.
const MIRRORS: [&str; 2] = ["far", "further"];
const STREAM: u32 = 4_000;

/// By topic.
type Offsets = BTreeMap<&'static str, GroupOffset>;

/// The source, and the machine of all clients.
pub struct Link {
    source: Machine,
    node: Node,
    /// How often the group has moved here.
    pub moves: Watch,
    is_done: Watch,
}

/// A client of both clusters.
struct Both {
    there: ClusterClient,
    here: ClusterClient,
}

impl Link {
    pub fn new(node: impl Fn() -> Node, random: &Random) -> Link {
        let mut numbers = Numbers::draw(random, None);
        numbers.cluster = SOURCE;
        numbers.single = Some(Limits::draw(random));
        numbers.settings = &[("offsets.topic.num.partitions", "1")];
        let source = Machine::new(node(), 1, Role::Single, numbers);
        Link { source, node: node(), moves: Watch::new(0), is_done: Watch::new(0) }
    }

    fn client(&self, world: &World, number: u32, name: &str) -> Both {
        let here = world.member_on(&self.node, STREAM + number, &format!("{NODE}-{name}"));
        let broker = self.source.address(CLIENT_PORT);
        let client = Client { broker, user: None, ..here.client.clone() };
        let there = ClusterClient::new(client, here.registry.clone(), Rc::default(), vec![broker]);
        Both { there, here }
    }

    /// Makes the link, and starts its clients.
    pub async fn begin(&self, world: &World, calm: &Watch) -> Kept {
        self.source.begin(&world.net);
        let nomad = self.client(world, 0, GROUP);
        let bootstrap = self.source.address(CLIENT_PORT).to_string();
        nomad.here.insist(async || nomad.create(&bootstrap).await).await?;
        let (calm, moves, is_done) = (calm.clone(), self.moves.clone(), self.is_done.clone());
        self.node.env().spawn_client(async move {
            match nomad.wander(&calm, &moves).await {
                Ok(()) => is_done.raise(1),
                Err(broken) => nomad.here.client.oracle.report(broken),
            }
        });
        let (timer, is_done) = (self.client(world, 1, "link"), self.is_done.clone());
        self.node.env().spawn_client(async move {
            let (client, mut tracker) = (&timer.here.client, Tracker::default());
            while is_done.value() == 0 {
                let stall = between(client, 0, if client.random.chance(1, 3) { 1_500 } else { 1 });
                if let Err(stop) = timer.look(&mut tracker, stall).await {
                    client.ended(&stop);
                }
                client.sleep(between(client, 100, 400)).await;
            }
        });
        Ok(())
    }

    /// Waits until the group has moved once more, and the mirrors have the source's bytes.
    pub async fn settle(&self, world: &World) -> Kept {
        let both = self.client(world, 2, "auditor");
        let settled = async {
            _ = self.is_done.reach(1).await;
            for topic in MIRRORS {
                let there = both.there.insist(async || read(&both.there, topic).await).await?;
                let is_equal = async || {
                    both.transit(topic, MirrorState::Mirroring).await?;
                    let here = read(&both.here, topic).await?;
                    if there.starts_with(&here) && here != there {
                        gone("it lags")
                    } else {
                        Ok(here)
                    }
                };
                if both.here.insist(is_equal).await? != there {
                    return broken(Invariant::MirrorEqualsSource, topic);
                }
            }
            Ok(())
        };
        let late = async {
            world.sim.sleep(HEALTHY_MAX).await;
            match self.is_done.value() {
                0 => broken(Invariant::GroupsSettle, format!("{GROUP} is not synced")),
                _ => broken(Invariant::MirrorEqualsSource, "a mirror does not catch up"),
            }
        };
        future::or(settled, late).await
    }
}

impl Both {
    async fn alter(&self, request: AlterLinkRequest<'_>) -> Come {
        let request = AlterLinkRequest { name: SOURCE, timeout_ms: 1_000, ..request };
        // An earlier attempt may have done it. The callers look at the outcome.
        self.here.any().await?.call(&request, 0).await?.read::<AlterLinkResponse<'_>>().map(drop)
    }

    async fn create(&self, bootstrap: &str) -> Come {
        let topics = MIRRORS.map(|name| create_topics::RequestTopic {
            name,
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        });
        let message =
            create_topics::CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
        self.there.any().await?.call(&message, 7).await?;
        let settings = links::Settings {
            source: SOURCE.into(),
            bootstrap: bootstrap.into(),
            sync_ms: 1_000,
            replication_factor: 3,
            ..Default::default()
        };
        self.alter(AlterLinkRequest { action: links::CREATE, settings, ..Default::default() })
            .await?;
        let topics =
            MIRRORS.map(|name| links::SourceTopic { name, partitions: 1, ..Default::default() });
        let (action, topics) = (links::MIRROR, (&topics).into());
        self.alter(AlterLinkRequest { action, topics, ..Default::default() }).await?;
        let image = self.here.registry.image();
        if MIRRORS.iter().all(|it| image.topic(it).is_some()) {
            Ok(())
        } else {
            gone("no mirrors yet")
        }
    }

    async fn transit(&self, topic: &str, to: MirrorState) -> Come {
        let transitions = [links::Transition { topic, state: to as i8, ..Default::default() }];
        let (action, transitions) = (links::MOVE, (&transitions).into());
        self.alter(AlterLinkRequest { action, transitions, ..Default::default() }).await
    }

    fn is_copying(&self, topic: &str) -> bool {
        let image = self.here.registry.image();
        let mirror = image.topic(topic).and_then(|it| image.cluster().links().mirror(it.id));
        mirror.is_some_and(|it| it.state.is_copying())
    }

    /// One round of the link's thread, which stalls for so long before it commits.
    async fn look(&self, tracker: &mut Tracker<&'static str>, stall: Duration) -> Come<GroupState> {
        let source = Side::new(offsets(&self.there.to_coordinator(GROUP).await?).await?, false);
        let line = self.here.to_coordinator(GROUP).await?;
        let mut local = Side::new(offsets(&line).await?, false);
        let mut ends = BTreeMap::new();
        for topic in MIRRORS.into_iter().filter(|it| self.is_copying(it)) {
            ends.insert(topic, end(&self.here, topic).await?);
        }
        for (generation, copies) in tracker.copies(&source, &local, |it| ends.get(it).copied()) {
            self.here.client.sleep(stall).await;
            match commit(&line, COPIER, generation, &copies).await? {
                ErrorCode::NonEmptyGroup => local.has_members = true,
                error => check("a copy", error)?,
            }
            local.offsets = offsets(&line).await?;
        }
        let obstacle =
            |topic: &&str| (!ends.contains_key(topic)).then(|| "it is paused".to_owned());
        let compared = tracker.compare(&source, &local, obstacle, self.here.client.env.now());
        self.here.client.event(format_args!("{compared:?}"));
        Ok(compared.state)
    }

    /// The group's life. It ends with a move that has begun after the last fault.
    async fn wander(&self, calm: &Watch, moves: &Watch) -> Kept {
        let (client, mut positions) = (&self.here.client, Offsets::new());
        loop {
            let is_last = calm.value() > 0;
            if client.random.chance(1, 3) {
                let topic = MIRRORS[client.random.below(2) as usize];
                self.here.insist(async || self.transit(topic, MirrorState::Paused).await).await?;
            }
            for topic in MIRRORS {
                self.there.insist(async || write(&self.there, topic).await).await?;
            }
            self.consume(&self.there, &mut positions).await?;
            client.sleep(between(client, 0, 400)).await;
            self.here.insist(async || self.await_synced().await).await?;
            self.expect(&positions, Invariant::SyncedIsTrue).await?;
            moves.raise(moves.value() + 1);
            if client.random.chance(1, 2) {
                for epoch in [0, -1] {
                    self.here.insist(async || self.heartbeat(epoch).await).await?;
                }
            }
            self.consume(&self.here, &mut positions).await?;
            client.sleep(between(client, 0, 1_500)).await;
            self.expect(&positions, Invariant::CopiesNeverRewind).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Asks for the group's state as its operator would, who resumes the mirrors if it is behind.
    async fn await_synced(&self) -> Come {
        if self.look(&mut Tracker::default(), Duration::ZERO).await? == GroupState::Synced {
            return Ok(());
        }
        for topic in MIRRORS.into_iter().filter(|it| !self.is_copying(it)) {
            self.transit(topic, MirrorState::Mirroring).await?;
        }
        self.here.client.sleep(Duration::from_millis(100)).await;
        gone("it is not synced")
    }

    /// Advances in each topic, and commits that in one cluster.
    async fn consume(&self, cluster: &ClusterClient, positions: &mut Offsets) -> Kept {
        for topic in MIRRORS {
            let end = cluster.insist(async || end(cluster, topic).await).await?;
            let at = &mut positions.entry(topic).or_default().offset;
            *at += cluster.client.random.below((end - *at).max(0) as u64 + 1) as i64;
        }
        let commit = async || commit_own(&cluster.to_coordinator(GROUP).await?, positions).await;
        cluster.insist(commit).await
    }

    /// Checks the offsets that a consumer would get here.
    async fn expect(&self, positions: &Offsets, invariant: Invariant) -> Kept {
        let fetch = async || {
            let line = self.here.to_coordinator(GROUP).await?;
            // A deposed coordinator still answers with old offsets, but takes no commit.
            commit_own(&line, &[(TOPICS[0].name, GroupOffset::default())].into()).await?;
            offsets(&line).await
        };
        match self.here.insist(fetch).await? {
            found if found == *positions => Ok(()),
            found => broken(invariant, format!("{GROUP} is at {positions:?}, and gets {found:?}")),
        }
    }

    /// Joins or leaves the group here.
    async fn heartbeat(&self, member_epoch: i32) -> Come {
        let message = ConsumerGroupHeartbeatRequest {
            group_id: GROUP,
            member_id: "visitor",
            member_epoch,
            rebalance_timeout_ms: 1_000,
            subscribed_topic_names: Some((&MIRRORS).into()),
            topic_partitions: Some(Vec::new().into()),
            ..Default::default()
        };
        let answer = self.here.to_coordinator(GROUP).await?.call(&message, 1).await?;
        match answer.read::<ConsumerGroupHeartbeatResponse<'_>>()?.error_code {
            ErrorCode::UnknownMemberId if member_epoch < 0 => Ok(()),
            error => check("a heartbeat", error),
        }
    }
}

async fn offsets(coordinator: &Line) -> Come<Offsets> {
    let message =
        offset_fetch::OffsetFetchRequest { group_id: GROUP, topics: None, ..Default::default() };
    let answer = coordinator.call(&message, 7).await?;
    let response: offset_fetch::OffsetFetchResponse<'_> = answer.read()?;
    check("OffsetFetch", response.error_code)?;
    let each = response.topics.iter().filter_map(|topic| {
        let name = MIRRORS.into_iter().find(|it| *it == topic.name)?;
        let offset = topic.partitions.first()?.committed_offset;
        Some((name, GroupOffset { offset, ..GroupOffset::default() }))
    });
    Ok(each.collect())
}

/// Returns the first error.
async fn commit(line: &Line, member_id: &str, generation: i32, all: &Offsets) -> Come<ErrorCode> {
    let topics = all.iter().map(|(name, it)| {
        let partition = offset_commit::OffsetCommitRequestPartition {
            committed_offset: it.offset,
            ..Default::default()
        };
        let partitions = vec![partition].into();
        offset_commit::OffsetCommitRequestTopic { name, partitions, ..Default::default() }
    });
    let message = offset_commit::OffsetCommitRequest {
        group_id: GROUP,
        generation_id_or_member_epoch: generation,
        member_id,
        topics: topics.collect(),
        ..Default::default()
    };
    let answer = line.call(&message, 9).await?;
    let response: offset_commit::OffsetCommitResponse<'_> = answer.read()?;
    let mut errors =
        response.topics.iter().filter_map(|it| Some(it.partitions.first()?.error_code));
    Ok(errors.find(|it| !it.is_none()).unwrap_or_default())
}

/// Commits as a consumer without membership.
async fn commit_own(line: &Line, all: &Offsets) -> Come {
    match commit(line, "", -1, all).await? {
        ErrorCode::UnknownMemberId => gone("a late heartbeat has left a member"),
        error => check("a commit", error),
    }
}

async fn end(cluster: &ClusterClient, name: &str) -> Come<i64> {
    let partitions = [list_offsets::RequestPartition { timestamp: -1, ..Default::default() }];
    let topics = [list_offsets::RequestTopic { name, partitions: (&partitions).into() }];
    let topics = (&topics).into();
    let message = list_offsets::ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let answer = cluster.to_leader(name).await?.call(&message, 7).await?;
    let response: list_offsets::ListOffsetsResponse<'_> = answer.read()?;
    let part = response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
    check("ListOffsets", part.error_code).map(|()| part.offset)
}

async fn write(cluster: &ClusterClient, name: &str) -> Come {
    let (random, mut builder) = (&cluster.client.random, BatchBuilder::new(1 << 20));
    for _ in 0..random.between(1, 9) {
        let value = random.next().to_be_bytes();
        let timestamp = cluster.client.env.wall();
        let record = NewRecord { timestamp, value: Some(&value), ..NewRecord::default() };
        builder.push(&record).expect("it has room");
    }
    let bytes = builder.build().expect("uncompressed");
    let partitions = [produce::RequestPartition { index: 0, records: Some(Records::Here(&bytes)) }];
    let topics =
        [produce::RequestTopic { name, partitions: (&partitions).into(), ..Default::default() }];
    let topics = (&topics).into();
    let message =
        produce::ProduceRequest { acks: -1, timeout_ms: 1_000, topics, ..Default::default() };
    let answer = cluster.to_leader(name).await?.call(&message, 9).await?;
    let response: produce::ProduceResponse<'_> = answer.read()?;
    let part = response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
    check("Produce", part.error_code)
}

/// All bytes that the leader serves.
async fn read(cluster: &ClusterClient, topic: &str) -> Come<Vec<u8>> {
    let (line, mut all) = (cluster.to_leader(topic).await?, Vec::new());
    loop {
        let next =
            batches(&all).last().map(|it| it.expect("they are whole").next_offset().to_wire());
        let partitions = [fetch::RequestPartition {
            fetch_offset: next.unwrap_or(0),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }];
        let topics =
            [fetch::RequestTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
        let message = fetch::FetchRequest { topics: (&topics).into(), ..Default::default() };
        let answer = line.call(&message, 12).await?;
        let response: fetch::FetchResponse<'_> = answer.read()?;
        let part =
            response.topics.first().and_then(|it| it.partitions.first()).expect("it was asked");
        check("Fetch", part.outcome())?;
        if next.unwrap_or(0) >= part.high_watermark {
            return Ok(all);
        }
        all.extend_from_slice(part.records.map_or(&[][..], |it| it.bytes()));
    }
}
