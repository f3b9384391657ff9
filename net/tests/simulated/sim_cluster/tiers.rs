//! Tiered storage in the simulated cluster: all topics of the clients are tiered, and keep next to nothing on disks.
//!
//! The bucket has faults beside those of the machines (`bucket.rs`). `stored.rs` checks its content, and `keeper.rs` the
//! answers. At the end come an outage, a crash before a seal, an unclean election, a restore and a deletion.
//! Faults that last, backups and clean-ups are in `outages.rs` and `backups.rs`.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::batch::batches;
use engine::env::sim::{End, Node, Random, Sim};
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use engine::wait::Watch;
use futures_lite::future;
use net::broker::options::Options;
use tiering::keys::Keys;
use tiering::remote::{Access, Remote};
use wire::delete_topics::DeleteTopicsRequest;
use wire::elect_leaders::ElectLeadersRequest;
use wire::restore::{RestoreTopicRequest, RestoreTopicResponse};
use wire::{ErrorCode, list_offsets};

use super::bucket::{LATE_MAX, SimBucket, State, Store};
use super::client::ClusterClient;
use super::copier::COPY;
use super::identities::NODE;
use super::keeper::{AGED, KEPT, RETAINED_BYTES, batch};
use super::line::Client;
use super::machine::{CLIENT_PORT, Machine, Numbers, Role};
use super::oracle::{Invariant, Kept, broken};
use super::routes::check;
use super::single::Limits;
use super::stored;
use super::world::{HEALTHY_MAX, SpawnClient, TOPICS, World};

/// It allows unclean elections.
const RISKY: &str = "risky";
const STREAM: u32 = 5_000;

/// Numbers that are the same for all brokers of a run.
#[derive(Clone, Copy, Debug)]
pub struct TierNumbers {
    interval_ms: u64,
    block: usize,
    object: usize,
    page_objects: usize,
}

impl TierNumbers {
    pub fn draw(random: &Random) -> TierNumbers {
        let block = random.between(150, 3_000) as usize;
        let (interval_ms, page_objects) = (random.between(150, 700), random.between(2, 8) as usize);
        TierNumbers {
            interval_ms,
            block,
            object: block * random.between(1, 4) as usize,
            page_objects,
        }
    }

    pub fn settings(&self) -> [(&'static str, String); 3] {
        [
            ("remote.log.storage.system.enable", "true".into()),
            ("rsm.config.storage.root", "/simulated".into()),
            ("remote.log.manager.task.interval.ms", self.interval_ms.to_string()),
        ]
    }

    /// The caches are so small that reads go to the bucket again and again.
    pub fn apply(&self, options: &mut Options, cluster: &str, bucket: SimBucket) {
        options.remote = Arc::new(Remote::new(Some(Arc::new(bucket)), Keys::new("", cluster)));
        options.remote.set_access(Access::Undecided);
        let sizes = &mut options.tier_sizes;
        (sizes.block, sizes.object, sizes.page_objects) =
            (self.block, self.object, self.page_objects);
        (sizes.uploads, sizes.blocks, sizes.manifests) = (3 * self.object, 6 * self.block, 4_000);
    }
}

/// The bucket of a run, and the machine of its clients.
pub struct Tiers {
    pub store: Rc<Store>,
    node: Node,
    pub random: Random,
    /// 1 while the keepers go on after the faults, and then 2.
    encore: Watch,
    keepers_done: Watch,
    /// The only node of the cluster that topics are restored into.
    pub heir: Machine,
    /// The brokers' task interval.
    pub interval: Duration,
    /// The topic that is deleted.
    dropped: Cell<Option<TopicId>>,
}

impl Tiers {
    pub fn new(sim: &Sim, numbers: TierNumbers) -> Tiers {
        let random = sim.workload(STREAM.into());
        let mut of_heir = Numbers::draw(&random, None);
        (of_heir.cluster, of_heir.single, of_heir.tiers) =
            ("heir", Some(Limits::draw(&random)), Some(numbers));
        Tiers {
            store: Store::new(sim, sim.workload(u64::from(STREAM) - 1)),
            node: sim.node(),
            random,
            encore: Watch::new(0),
            keepers_done: Watch::new(0),
            heir: Machine::new(sim.node(), 1, Role::Single, of_heir),
            interval: Duration::from_millis(numbers.interval_ms),
            dropped: Cell::new(None),
        }
    }

    /// The settings of a new topic.
    pub fn settings_of(&self, topic: &str) -> Vec<(&'static str, String)> {
        let mut all = vec![
            ("remote.storage.enable", "true".into()),
            ("retention.ms", "-1".into()),
            ("segment.ms", self.random.between(200, 1_500).to_string()),
        ];
        match topic {
            AGED => all.extend(
                [
                    ("retention.bytes", RETAINED_BYTES),
                    ("local.retention.bytes", RETAINED_BYTES / 2),
                ]
                .map(|(name, bytes)| (name, bytes.to_string())),
            ),
            KEPT => all.push(("local.retention.ms", "100".into())),
            RISKY => all.push(("unclean.leader.election.enable", "true".into())),
            _ if topic.starts_with("extra-") => all.clear(),
            _ => all.push((
                "local.retention.bytes",
                (1 + self.random.below(2) * self.random.below(3_000)).to_string(),
            )),
        }
        all
    }

    fn client(&self, world: &World, number: u32, name: &str) -> ClusterClient {
        world.member_on(&self.node, STREAM + number, &format!("{NODE}-{name}"))
    }

    /// Creates its own topics, and starts their clients.
    pub async fn begin(&self, world: &World, admin: &ClusterClient, calm: &Watch) -> Kept {
        for (number, topic) in (0..).zip([KEPT, AGED]) {
            world.create(admin, topic, 1).await?;
            let (member, done) = (self.client(world, number, topic), self.keepers_done.clone());
            let phases = [calm.clone(), self.encore.clone()];
            self.node.env().spawn_client(async move {
                let kept = if topic == KEPT {
                    member.keep(&phases).await
                } else {
                    member.age(&phases).await
                };
                kept.unwrap_or_else(|broken| member.client.oracle.report(broken));
                done.raise(done.value() + 1);
            });
        }
        world.create(admin, RISKY, 1).await
    }

    /// Changes the state of the bucket until it is dropped. Elections depose leaders that are in the middle of an upload.
    pub async fn inject_faults(&self, world: &World) {
        let member = self.client(world, 3, "elector");
        loop {
            let states = [
                State::Well,
                State::Well,
                State::Flaky(3),
                State::Flaky(10),
                State::Slow,
                State::Down,
                State::Denying,
                State::Forgetful,
                State::FailingSlowly(5),
                State::Failing(self.random.below(4) as usize),
            ];
            self.set(world, states[self.random.below(states.len() as u64) as usize]);
            world.sim.sleep(Duration::from_millis(self.random.between(100, 1_500))).await;
            elect_preferred(&member).await;
        }
    }

    pub fn set(&self, world: &World, state: State) {
        if self.store.state.replace(state) != state {
            world.event("bucket", format_args!("is {state:?}"));
        }
    }

    /// The check that follows deletions in the bucket.
    pub fn check(&self) -> Kept {
        self.store.check_deletions(self.dropped.get())
    }

    /// The last part of a run, when all is well and the other clients have ended.
    pub async fn finish(&self, world: &World) -> Kept {
        let member = self.client(world, 2, "auditor");
        let story = async {
            self.look_back(world, &member).await?;
            self.outage(world, &member).await?;
            match self.random.below(6) {
                0 => self.crash_before_seal(world, &member).await?,
                1 => self.elect_uncleanly(world, &member).await?,
                2 => self.hide_from_follower(world, &member).await?,
                3 => Box::pin(self.fail_one_kind(world, &member)).await?,
                4 => Box::pin(self.fail_slowly(world, &member)).await?,
                _ => {}
            }
            self.come_to_rest(world, &member).await?;
            self.restore(world, &member).await?;
            self.delete(world, &member).await?;
            world.in_sync().await
        };
        let late = async {
            // The clean-ups wait twice until a sign of life has expired.
            world.sim.sleep(4 * HEALTHY_MAX + self.interval * 122).await;
            broken(Invariant::EverythingIsAcknowledged, "the tiers do not come to an end")
        };
        future::or(Box::pin(story), late).await
    }

    /// All that the keepers wrote has left the disks by now. At times a broker is emptied first, and leads again.
    async fn look_back(&self, world: &World, member: &ClusterClient) -> Kept {
        let last = world.machines.last().expect("there are some");
        if last.role == Role::Broker && self.random.chance(1, 2) {
            world.event(&last.name(), format_args!("ended, its directory emptied"));
            last.end(End::PowerCut);
            last.empty();
            world.begin();
            world.in_sync().await?;
            elect_preferred(member).await;
        }
        self.set(world, State::Flaky(4));
        self.encore.raise(1);
        world.pause(1_000, 2_000).await;
        self.encore.raise(2);
        self.set(world, State::Well);
        world.all_done(&self.keepers_done, 2, "keepers").await
    }

    /// Without its bucket a partition goes on, and evicts nothing new.
    async fn outage(&self, world: &World, member: &ClusterClient) -> Kept {
        self.set(world, State::Down);
        let first = write(member, KEPT, 1).await?;
        for _ in 0..4 {
            world.pause(100, 400).await;
            write(member, KEPT, 1).await?;
        }
        let read = async || member.to_leader(KEPT).await?.read_all(KEPT, first).await;
        let late = async {
            world.sim.sleep(LATE_MAX * 3).await;
            broken(
                Invariant::SomewhereAlways,
                "new records are unreadable while the bucket is down",
            )
        };
        future::or(member.insist(read), late).await?;
        self.set(world, State::Well);
        Ok(())
    }

    /// A follower that has another bucket keeps the records that its leader has uploaded.
    async fn hide_from_follower(&self, world: &World, member: &ClusterClient) -> Kept {
        let id = first_of(world, KEPT);
        let leader = || world.image().partition(id.topic, id.partition).and_then(|it| it.leader);
        let (before, mut brokers) = (leader(), world.machines.iter().filter(|it| it.role.serves()));
        let follower = brokers.find(|it| before.is_some_and(|leader| leader.0 != it.id));
        let Some(follower) = follower else { return Ok(()) };
        self.set(world, State::Hidden(follower.id));
        let first = write(member, KEPT, 1).await?;
        for _ in 0..4 {
            world.pause(500, 1_000).await;
            write(member, KEPT, 1).await?;
        }
        world.pause(1_000, 1_500).await;
        let oldest = super::rot::stored(follower, id).iter().map(|it| it.offset as i64).min();
        self.set(world, State::Well);
        match oldest.is_some_and(|oldest| oldest > first) {
            true => broken(
                Invariant::LastCopyStays,
                format!("{} has evicted offset {first}", follower.name()),
            ),
            false => Ok(()),
        }
    }

    /// The partition is idle afterwards, so only its next leader can write the seal.
    async fn crash_before_seal(&self, world: &World, member: &ClusterClient) -> Kept {
        self.set(world, State::RefusingSeals);
        let last = write(member, KEPT, 1).await?;
        await_upload(world, KEPT, last + 1).await?;
        let (image, id) = (world.image(), first_of(world, KEPT));
        let leader = image.partition(id.topic, id.partition).and_then(|it| it.leader);
        let machine =
            world.machines.iter().find(|it| leader.is_some_and(|leader| leader.0 == it.id));
        machine.inspect(|it| it.end(End::Kill));
        self.set(world, State::Well);
        world.begin();
        world.in_sync().await
    }

    /// A replica that has missed uploaded records is the only one left, and loses none of them.
    async fn elect_uncleanly(&self, world: &World, member: &ClusterClient) -> Kept {
        let [first, second, stale] = &world.machines[world.machines.len() - 3..] else {
            unreachable!()
        };
        if stale.role != Role::Broker {
            return Ok(());
        }
        write(member, RISKY, self.random.below(3)).await?;
        stale.end(End::Kill);
        let end = write(member, RISKY, 5).await? + 1;
        await_upload(world, RISKY, end).await?;
        let read = async || member.to_leader(RISKY).await?.read_all(RISKY, 0).await;
        let before = member.insist(read).await?;
        world.event("world", format_args!("only {} is left", stale.name()));
        [first, second].iter().for_each(|it| it.end(End::Kill));
        world.begin_one(stale);
        let is_led = || {
            world
                .image()
                .topic(RISKY)
                .is_some_and(|it| it.partitions[0].leader.is_some_and(|id| id.0 == stale.id))
        };
        while !is_led() {
            world.pause(20, 50).await;
        }
        world.begin();
        write(member, RISKY, 2).await?;
        let after = member.insist(read).await?;
        if !after.bytes.starts_with(&before.bytes)
            || batches(&after.bytes).count() as i64 != after.stable
        {
            return broken(
                Invariant::NoGapNoOverlap,
                format!("{RISKY} has changed in an unclean election"),
            );
        }
        world.in_sync().await
    }

    /// Everything is uploaded, sealed, retained and swept in the end.
    async fn come_to_rest(&self, world: &World, member: &ClusterClient) -> Kept {
        for topic in [KEPT, AGED, TOPICS[0].name] {
            let end = async || {
                member.to_leader(topic).await?.offset_at(topic, list_offsets::LATEST).await
            };
            await_upload(world, topic, member.insist(end).await?).await?;
        }
        eventually(world, || {
            let image = world.image();
            let aged = image.cluster().tiers().get(first_of(world, AGED));
            if aged.is_some_and(|it| it.bytes - it.oldest.1 >= RETAINED_BYTES) {
                return broken(Invariant::CountedOnce, format!("{AGED} keeps too much: {aged:?}"));
            }
            self.store.check_at_rest(&image)
        })
        .await
    }

    /// A new cluster has the same batches and aborts, and goes on behind them.
    async fn restore(&self, world: &World, member: &ClusterClient) -> Kept {
        self.heir.begin(&world.net);
        let broker = self.heir.address(CLIENT_PORT);
        let client = Client { broker, user: None, ..member.client.clone() };
        let heir = ClusterClient::new(client, member.registry.clone(), Rc::default(), vec![broker]);
        for topic in [KEPT, AGED, COPY].into_iter().filter(|it| world.image().topic(it).is_some()) {
            let id = first_of(world, topic);
            let sealed = self.store.sealed(id).expect("it is at rest");
            let mut request = RestoreTopicRequest::default();
            (request.cluster, request.topic_id) = ("simulated".into(), id.topic);
            let restore = async || {
                let answer = heir.any().await?.call(&request, 0).await?;
                match answer.read::<RestoreTopicResponse<'_>>()?.error_code {
                    ErrorCode::TopicAlreadyExists => Ok(()),
                    error => check("RestoreTopic", error),
                }
            };
            heir.insist(restore).await?;
            let latest =
                async || heir.to_leader(topic).await?.offset_at(topic, list_offsets::LATEST).await;
            let (latest, end) = (heir.insist(latest).await?, sealed.frontier().to_wire());
            if latest < end {
                let how = format!("{topic} is said to end at {latest}, before {end}");
                return broken(Invariant::Restorable, how);
            }
            let mut both = Vec::new();
            for cluster in [member, &heir] {
                let read = async || {
                    cluster.to_leader(topic).await?.read_all(topic, sealed.start.to_wire()).await
                };
                both.push(cluster.insist(read).await?);
            }
            let [old, new] = &mut both[..] else { unreachable!() };
            // The copy may have grown since. A transaction that is open at the end gets a marker behind it.
            for it in [&mut *old, &mut *new] {
                let below =
                    batches(&it.bytes).flatten().filter(|it| it.next_offset().to_wire() <= end);
                it.bytes.truncate(below.map(|it| it.size()).sum());
                it.aborted.retain(|(first, _)| *first < end);
                it.stable = it.stable.min(end);
            }
            if old != new || write(&heir, topic, 1).await? < end {
                let how = format!(
                    "{topic}: {} bytes up to {} with {:?} for {} up to {end} with {:?}",
                    new.bytes.len(),
                    new.stable,
                    new.aborted,
                    old.bytes.len(),
                    old.aborted
                );
                return broken(Invariant::Restorable, how);
            }
        }
        // The new cluster's retention and sweeps take nothing from the old one.
        write(&heir, AGED, 40).await?;
        world.pause(1_000, 2_000).await;
        Box::pin(self.clean_beside_origin(world, &heir)).await?;
        if self.random.chance(1, 2) {
            Box::pin(self.put_backup_back(world, &heir)).await?;
        }
        // While it has this topic, the origin would keep the objects of its own.
        let topic_names = (&[AGED]).into();
        let request = DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() };
        heir.insist(async || heir.any().await?.call(&request, 5).await).await?;
        let claim = format!("/claim.{}.", first_of(world, AGED).topic);
        eventually(world, || {
            match self.store.objects.borrow().keys().find(|it| it.contains(&claim)) {
                Some(key) => broken(Invariant::DeletedStaysDeleted, format!("{key} is left")),
                None => Ok(()),
            }
        })
        .await?;
        self.heir.end(End::Kill);
        eventually(world, || self.store.check_at_rest(&world.image())).await
    }

    async fn delete(&self, world: &World, member: &ClusterClient) -> Kept {
        let topic = first_of(world, AGED).topic;
        self.dropped.set(Some(topic));
        while world.image().topic(AGED).is_some() {
            let request = DeleteTopicsRequest {
                topic_names: (&[AGED]).into(),
                timeout_ms: 1_000,
                ..Default::default()
            };
            member.insist(async || member.any().await?.call(&request, 5).await).await?;
            world.pause(50, 100).await;
        }
        eventually(world, || {
            match (self.store.any_of(topic), world.image().cluster().tiers().purges().count()) {
                (None, 0) => Ok(()),
                left => broken(
                    Invariant::DeletedStaysDeleted,
                    format!("a deleted topic leaves {left:?}"),
                ),
            }
        })
        .await
    }

    /// The bytes that the entries of all partitions cover.
    pub fn uploaded(world: &World) -> u64 {
        let image = world.image();
        stored::tiered(&image)
            .filter_map(|id| Some(image.cluster().tiers().get(id)?.bytes as u64))
            .sum()
    }
}

pub fn first_of(world: &World, topic: &str) -> TopicPartition {
    TopicPartition {
        topic: world.image().topic(topic).expect("it was created").id,
        partition: PartitionIndex(0),
    }
}

/// Writes so many records, and returns the offset of the last.
pub async fn write(member: &ClusterClient, topic: &str, count: u64) -> Kept<i64> {
    let mut last = -1;
    for _ in 0..count {
        last = member
            .insist(async || member.to_leader(topic).await?.write(topic, &batch(0, None)).await)
            .await?;
    }
    Ok(last)
}

pub async fn await_upload(world: &World, topic: &str, end: i64) -> Kept {
    eventually(world, || {
        let tier = world.image().cluster().tiers().get(first_of(world, topic)).cloned();
        match tier.as_ref().map_or(Offset::ZERO, |it| it.frontier()).to_wire() >= end {
            true => Ok(()),
            false => broken(
                Invariant::Restorable,
                format!("{topic} is not uploaded up to {end}: {tier:?}"),
            ),
        }
    })
    .await
}

/// Waits until a check holds.
pub async fn eventually(world: &World, check: impl Fn() -> Kept) -> Kept {
    let until = world.sim.now().after(HEALTHY_MAX / 2);
    while check().is_err() && world.sim.now() < until {
        world.sim.sleep(Duration::from_millis(100)).await;
    }
    check()
}

async fn elect_preferred(member: &ClusterClient) {
    let request =
        ElectLeadersRequest { topic_partitions: None, timeout_ms: 100, ..Default::default() };
    let elect = async { member.any().await?.call(&request, 2).await };
    _ = member.client.in_time(Duration::from_millis(200), elect).await;
}
