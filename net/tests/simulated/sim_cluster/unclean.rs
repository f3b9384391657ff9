//! An unclean election among replicas that have stopped one after the other.

use std::time::Duration;

use coordinator::cluster::Partition;
use coordinator::image::Image;
use engine::batch::batches;
use engine::env::sim::{End, seeds};
use engine::ids::{BrokerId, PartitionIndex};
use replication::mutant::CutMutant;
use wire::ErrorCode;
use wire::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse, UNCLEAN};

use super::client::ClusterClient;
use super::keeper::batch;
use super::machine::Machine;
use super::scenarios::{is_up, world_from};
use super::world::{World, create_once};
use super::{Setup, routes};

const TOPIC: &str = "t";

fn partition(image: &Image) -> Option<&Partition> {
    image.topic(TOPIC)?.partition(PartitionIndex(0))
}

fn machine(world: &World, id: BrokerId) -> &Machine {
    world.machines.iter().find(|machine| machine.id == id.0).expect("it is one")
}

async fn write(client: &ClusterClient, numbers: std::ops::Range<i64>) {
    for number in numbers {
        let once = async || client.to_leader(TOPIC).await?.write(TOPIC, &batch(number, None)).await;
        client.insist(once).await.expect("it is acknowledged");
    }
}

/// The numbers of batches that [`batch`] has made.
fn numbers(bytes: &[u8]) -> Vec<i64> {
    let first = batches(&batch(0, None)).next().unwrap().unwrap().max_timestamp().0;
    batches(bytes).map_while(Result::ok).map(|it| it.max_timestamp().0 - first).collect()
}

/// Returns the records that the partition has afterwards, and those that its former leader keeps aside.
fn lose_leader(seed: u64, is_automatic: bool) -> (Vec<i64>, Vec<i64>) {
    let settings = &[("unclean.recovery.timeout.ms", "2000")];
    let world = world_from(seed * 100, Setup { settings, ..Setup::default() });
    world.begin();
    world.sim.run_until(async {
        let client = world.member(0, "operator");
        let unclean = ("unclean.leader.election.enable", is_automatic.to_string());
        let settings = [("min.insync.replicas", "1".to_owned()), unclean];
        world.until("three brokers", |image| (1..=3).all(|id| is_up(image, id))).await;
        client.insist(async || create_once(&client, TOPIC, 1, &settings).await).await.unwrap();
        world.in_sync().await.unwrap();
        let replicas = partition(&world.image()).unwrap().replicas.clone();
        let [leader, shorter, longer] = [0, 1, 2].map(|at| machine(&world, replicas[at]));
        for (first, stopped) in [(0, shorter), (3, longer), (6, leader)] {
            write(&client, first..first + 3).await;
            stopped.end(End::PowerCut);
            world.until("it is fenced", |image| !is_up(image, stopped.id)).await;
        }
        for returning in [shorter, longer] {
            world.begin_one(returning);
            world.until("it is back", |image| is_up(image, returning.id)).await;
        }
        if !is_automatic {
            let request = ElectLeadersRequest { election_type: UNCLEAN, ..Default::default() };
            let line = world.line_to(shorter.id).await;
            let elect = async || {
                let answer = line.call_within(Duration::from_secs(10), &request, 2).await?;
                let response: ElectLeadersResponse<'_> = answer.read()?;
                routes::check("ElectLeaders", response.error_code)?;
                let topic = response.replica_election_results.first().expect("it is offline");
                Ok(topic.partition_result.first().expect("it has one").error_code)
            };
            assert_eq!(client.insist(elect).await.unwrap(), ErrorCode::None);
        }
        world.until("a leader", |image| partition(image).unwrap().leader.is_some()).await;
        write(&client, 9..10).await;
        world.begin_one(leader);
        world.in_sync().await.unwrap();
        let read = async || client.to_leader(TOPIC).await?.read_all(TOPIC, 0).await;
        let served = numbers(&client.insist(read).await.unwrap().bytes);
        let disk = leader.node.disk();
        let kept = disk.files().into_iter().filter(|path| path.contains(".cut/"));
        (served, kept.flat_map(|path| numbers(&disk.bytes(path.as_ref()).unwrap())).collect())
    })
}

#[test]
fn the_longer_log_leads_and_the_former_leader_keeps_the_rest() {
    seeds::all(seeds::chosen(8), |seed| {
        assert_eq!(lose_leader(seed, seed % 2 == 1), (vec![0, 1, 2, 3, 4, 5, 9], vec![6, 7, 8]));
        Ok(())
    });
}

#[test]
fn mutants_are_caught() {
    seeds::catch(CutMutant::KeepsOnlyKnownCommits, |seed| match lose_leader(seed, false) {
        (_, kept) if kept == [6, 7, 8] => Ok(()),
        (_, kept) => Err(format!("LastCopyStays: only {kept:?} are kept")),
    });
}
