//! Faults that the cluster cannot heal. For as long as one of them harms a client, `ringbolt cluster status --check` must
//! fail, also after restarts. The status is that of the command, from the answers of the simulated brokers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::admin::{
    Cluster, Each, Error, Finding, Healing, LogDir, Quorum, Snapshot, Topic, fails_check,
    health_with,
};
use engine::env::Env;
use engine::env::sim::{End, seeds};
use engine::ids::{PartitionIndex, TopicPartition};
use engine::store::StoreMutant;
use net::env::sim::Barrier;
use wire::describe_cluster::DescribeClusterRequest;
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use wire::describe_quorum::{DescribeQuorumRequest, RequestPartition, RequestTopic};
use wire::health::DescribeHealthRequest;
use wire::metadata::{MetadataRequest, MetadataResponse};

use crate::sim_cluster::client::ClusterClient;
use crate::sim_cluster::consumer::read_whole;
use crate::sim_cluster::identities::NODE;
use crate::sim_cluster::line::{Client, Come, Stop};
use crate::sim_cluster::machine::{CLIENT_PORT, Machine, Role};
use crate::sim_cluster::oracle::{Invariant, Kept, Place, broken};
use crate::sim_cluster::producer::Producing;
use crate::sim_cluster::rot::stored;
use crate::sim_cluster::world::{TOPICS, World, create_once, run};
use crate::sim_cluster::{Setup, Story, run_seeds};

/// The numbers and the random streams of the client that is harmed, and of the one that asks for the status.
const PROBE: u32 = 6_200;
const OBSERVER: u32 = 6_201;
const PLACE: Place = Place { topic: 1, partition: 0 };
/// A client is harmed if so many attempts in a row fail.
const ATTEMPTS: u32 = 3;
/// The longest wait for one answer about the status.
const PATIENCE: Duration = Duration::from_secs(2);

/// The request that a fault makes fail.
#[derive(Clone, Copy, Debug)]
enum Need {
    Write,
    Read,
    CreateTopic,
}

fn with_story(story: Story) -> Setup {
    // Neither retention nor a missing index makes a broker read old batches by itself.
    let settings = &[
        ("log.dir.stall.timeout.ms", "600"),
        ("log.retention.ms", "-1"),
        ("log.index.interval.bytes", "256"),
    ];
    Setup { story: Some(story), settings, ..Setup::default() }
}

#[test]
fn the_status_fails_while_a_client_is_harmed() {
    static HARMS: AtomicU64 = AtomicU64::new(0);
    let setup = with_story(|world| {
        Box::pin(async {
            let was_harmed = world.meet_lasting_harm().await?;
            HARMS.fetch_add(was_harmed.into(), Ordering::Relaxed);
            Ok(())
        })
    });
    let runs = run_seeds(setup, 10, &[11]).len() as u64;
    let harms = HARMS.load(Ordering::Relaxed);
    println!("{harms} faults harmed a client on {runs} seeds");
    assert!(!seeds::are_default() || 2 * harms > runs, "too few faults harm a client");
}

#[test]
fn mutants_are_caught() {
    let setup = with_story(|world| Box::pin(async { world.meet_lasting_harm().await.map(drop) }));
    let run = |seed| run(seed, setup);
    let how = seeds::catch(StoreMutant::DamageNotMarked, run);
    assert!(how.starts_with("StatusIsTrue"), "{how}");
}

impl World {
    /// Returns whether the fault has harmed a client.
    async fn meet_lasting_harm(&self) -> Kept<bool> {
        let member = self.member_on(&self.sim.node(), PROBE, "plain-probe");
        let probe = &mut Producing::new(member, PROBE);
        let observer = &self.member_on(&self.sim.node(), OBSERVER, &format!("{NODE}-status"));
        self.writes_resume(probe).await?;
        self.passes_soon(observer).await?;
        let of_role = |is: fn(Role) -> bool| self.machines.iter().filter(move |it| is(it.role));
        let need = match self.random.below(6) {
            0 => {
                self.event("world", format_args!("the disks of all brokers stall"));
                of_role(Role::serves).for_each(|it| it.node.disk().set_hang(true));
                Need::Write
            }
            1 => {
                self.event("world", format_args!("the disks of all controllers stall"));
                of_role(Role::votes).for_each(|it| it.node.disk().set_hang(true));
                Need::CreateTopic
            }
            2 => {
                self.event("world", format_args!("the disks of all brokers are full"));
                for disk in of_role(Role::serves).map(|it| it.node.disk()) {
                    disk.set_capacity(Some(disk.used() + 8_192));
                }
                Need::Write
            }
            3 => {
                let barrier = [Barrier::Firewall, Barrier::Proxy][self.random.below(2) as usize];
                of_role(Role::serves).skip(1).for_each(|it| self.surround(it, barrier));
                Need::Write
            }
            _ => return self.rot_all_replicas(probe, observer).await,
        };
        // Until then timeouts have not told the fault from a delay.
        let numbers = &self.machines[0].numbers;
        self.sim.sleep(2 * numbers.session.max(numbers.lag_max) + Duration::from_secs(6)).await;
        let was_harmed = self.status_is_true(probe, observer, need).await?;
        self.heal();
        self.passes_soon(observer).await.map(|()| was_harmed)
    }

    /// No replica has an intact copy of the first batch. The brokers restart before the status is asked.
    async fn rot_all_replicas(
        &self,
        probe: &mut Producing,
        observer: &ClusterClient,
    ) -> Kept<bool> {
        let topic = self.image().topic(TOPICS[PLACE.topic].name).expect("it was created").id;
        let id = TopicPartition { topic, partition: PartitionIndex(PLACE.partition) };
        let flip_all = || {
            for machine in self.machines.iter().filter(|it| it.role.serves()) {
                let first = stored(machine, id).into_iter().next().expect("the probe has written");
                assert!(machine.node.disk().rot(&first.path, 8 * first.bytes.end - 1));
            }
        };
        // A clean stop brings the batch to its segment.
        self.reboot_brokers().await?;
        self.event("world", format_args!("the first batch of {id} rots on all replicas"));
        flip_all();
        self.reboot_brokers().await?;
        // A read finds it.
        self.is_harmed(probe, Need::Read).await?;
        // All at once: a broker that still knew would show it to the others by asking them for a copy.
        self.event("world", format_args!("the power goes for all brokers"));
        self.machines.iter().filter(|it| it.role.serves()).for_each(|it| it.end(End::PowerCut));
        self.begin();
        self.in_sync().await?;
        let was_harmed = self.status_is_true(probe, observer, Need::Read).await?;
        flip_all();
        self.passes_soon(observer).await.map(|()| was_harmed)
    }

    async fn reboot_brokers(&self) -> Kept {
        for machine in self.machines.iter().filter(|it| it.role.serves()) {
            machine.stop_and_stay_down();
            while !machine.has_ended() {
                self.pause(20, 20).await;
            }
            // The page cache would still have the right bytes.
            machine.end(End::PowerCut);
            self.begin_one(machine);
            self.in_sync().await?;
        }
        Ok(())
    }

    /// The status is asked first: the client's attempts must not be what reveals the fault. Returns whether it is harmed.
    async fn status_is_true(
        &self,
        probe: &mut Producing,
        observer: &ClusterClient,
        need: Need,
    ) -> Kept<bool> {
        let passes = self.status(observer).await?.is_some_and(|found| !fails_check(&found));
        let is_harmed = self.is_harmed(probe, need).await?;
        self.event("status", format_args!("passes: {passes}; {need:?} is harmed: {is_harmed}"));
        match passes && is_harmed {
            true => broken(Invariant::StatusIsTrue, format!("it passes, and {need:?} fails")),
            false => Ok(is_harmed),
        }
    }

    /// A status that always failed would never be wrong.
    async fn passes_soon(&self, observer: &ClusterClient) -> Kept {
        let until = self.sim.now().after(crate::sim_cluster::world::HEALTHY_MAX);
        loop {
            match self.status(observer).await? {
                Some(found) if !fails_check(&found) => return Ok(()),
                found if self.sim.now() > until => {
                    return broken(
                        Invariant::StatusIsTrue,
                        format!("it fails without a fault: {found:?}"),
                    );
                }
                _ => self.pause(300, 300).await,
            }
        }
    }

    async fn is_harmed(&self, probe: &mut Producing, need: Need) -> Kept<bool> {
        for attempt in 0..ATTEMPTS {
            probe.member.lose_all();
            let tried = async {
                probe.member.refresh().await?;
                match need {
                    Need::Write => {
                        let leader = probe.member.leader(PLACE).map_or(-1, |it| it.1);
                        probe.once_at(leader, PLACE, -1).await
                    }
                    Need::Read => {
                        let reader =
                            self.member_on(&self.sim.node(), OBSERVER + 1 + attempt, "reader");
                        reader.refresh().await?;
                        read_whole(&reader, PLACE).await.map(drop)
                    }
                    Need::CreateTopic => {
                        let admin =
                            self.member_on(&self.sim.node(), OBSERVER + 1 + attempt, "admin");
                        create_once(&admin, &format!("extra-harmed-{attempt}"), 1, &[])
                            .await
                            .map(drop)
                    }
                }
            };
            match tried.await {
                Ok(()) => return Ok(false),
                Err(Stop::Broken(how)) => return Err(how),
                Err(Stop::Gone(_)) => self.pause(50, 50).await,
            }
        }
        Ok(true)
    }

    /// The findings as any one broker leads to them; `None` if the command would fail.
    async fn status(&self, observer: &ClusterClient) -> Kept<Option<Vec<Finding>>> {
        match self.gather(observer).await {
            Ok(found) => Ok(Some(found)),
            Err(Stop::Gone(_)) => Ok(None),
            Err(Stop::Broken(how)) => Err(how),
        }
    }

    async fn gather(&self, observer: &ClusterClient) -> Come<Vec<Finding>> {
        let line = observer.any().await?;
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        let brokers = Cluster::read_brokers(&line.call(&request, 2).await?.read()?);
        let request = MetadataRequest { topics: None, ..Default::default() };
        let answer = line.call(&request, 12).await?;
        let response: MetadataResponse<'_> = answer.read()?;
        let topics = response.topics.iter().filter_map(|it| Topic::read(&it).1.ok()).collect();
        let (mut dirs, mut healing) = (Each::new(), Each::new());
        for broker in brokers.iter().filter(|it| !it.fenced) {
            let machine = self.machines.iter().find(|it| it.id == broker.id).expect("it is ours");
            let asks_controllers = healing.values().all(Result::is_err);
            let (its_dirs, its_healing) = match examine(observer, machine, asks_controllers).await {
                Ok(told) => told,
                Err(Stop::Gone(why)) => {
                    (Err(Error::Unreached(why.clone())), Err(Error::Unreached(why)))
                }
                Err(stop) => return Err(stop),
            };
            dirs.insert(broker.id, its_dirs);
            healing.insert(broker.id, its_healing);
        }
        let partitions = [RequestPartition { partition_index: 0 }];
        let asked =
            [RequestTopic { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
        let request = DescribeQuorumRequest { topics: (&asked).into() };
        let quorum = Quorum::read(&line.call_within(2 * PATIENCE, &request, 2).await?.read()?).ok();
        let cluster = Cluster { brokers, ..Cluster::default() };
        let redundancy = [("controller.quorum.voters".to_owned(), 3)].into();
        let snapshot =
            Snapshot { cluster, quorum, topics, dirs, redundancy, ..Snapshot::default() };
        Ok(health_with(&snapshot, &healing))
    }
}

async fn examine(
    observer: &ClusterClient,
    machine: &Machine,
    asks_controllers: bool,
) -> Come<(Result<Vec<LogDir>, Error>, Result<Healing, Error>)> {
    let client = Client { broker: machine.address(CLIENT_PORT), ..observer.client.clone() };
    let line = client.try_connect().await?;
    let answer = line.call_within(PATIENCE, &DescribeLogDirsRequest { topics: None }, 4).await?;
    let response: DescribeLogDirsResponse<'_> = answer.read()?;
    let dirs = response.results.iter().map(LogDir::read).collect();
    let mut request = DescribeHealthRequest::default();
    (request.asks_controllers, request.examines) = (asks_controllers, true);
    let answer = line.call_within(PATIENCE, &request, 0).await?;
    Ok((Ok(dirs), Healing::read(&answer.read()?, client.env.own_wall().0)))
}
