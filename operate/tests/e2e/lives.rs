//! Brokers of a cluster that end and return, also with a copy of their directory.

use std::fs;
use std::path::Path;

use client::Client;
use wire::create_topics::{CreateTopicsRequest, RequestConfig, RequestTopic};
use wire::delete_records::DeleteRecordsRequest;
use wire::{ErrorCode, delete_records};

use super::grow::{Node, metadata, until};
use super::{fetch_all, produce};

/// One controller and three brokers, all running.
struct Cluster {
    coordinator: Vec<Node>,
    brokers: Vec<Node>,
}

impl Cluster {
    fn start(place: &Path) -> Cluster {
        let mut coordinator = vec![Node::new(place, 101)];
        coordinator[0].configure_as("controller", "lives", &coordinator);
        coordinator[0].start();
        let mut brokers: Vec<Node> = (1..=3).map(|id| Node::new(place, id)).collect();
        for broker in &mut brokers {
            broker.configure_as("broker", "lives", &coordinator);
            broker.start();
        }
        let cluster = Cluster { coordinator, brokers };
        let mut client = cluster.brokers[0].client();
        until("three brokers", || {
            metadata(&mut client, |metadata| (metadata.brokers.len() == 3).then_some(()))
        });
        create(&mut client);
        cluster
    }

    /// The leader of the topic, once so many replicas are in sync.
    fn leader(&self, client: &mut Client, in_sync: usize) -> Client {
        let leader = until("the replicas are in sync", || {
            metadata(client, |metadata| {
                let partition = metadata.topics.first()?.partitions.first()?;
                let is_whole = partition.isr_nodes.len() == in_sync && partition.leader_id > 0;
                is_whole.then_some(partition.leader_id)
            })
        });
        self.brokers[leader as usize - 1].client()
    }
}

/// Creates the topic "kept": three replicas, two of which have to have a record.
fn create(client: &mut Client) {
    let configs = [RequestConfig { name: "min.insync.replicas", value: Some("2") }];
    let topics = [RequestTopic {
        name: "kept",
        num_partitions: 1,
        replication_factor: 3,
        configs: (&configs).into(),
        ..Default::default()
    }];
    let request =
        CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 30_000, ..Default::default() };
    let answer = client.call_in(&request, 7).expect("an answer");
    let created = answer.topics.first().expect("one topic").error_code;
    assert_eq!(created, ErrorCode::None);
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let (from, to) = entry.map(|one| (one.path(), to.join(one.file_name()))).expect("an entry");
        match from.is_dir() {
            true => copy(&from, &to),
            false => drop(fs::copy(&from, &to).expect("copied")),
        }
    }
}

#[test]
fn a_backup_that_is_put_back_takes_nothing_from_the_others() {
    let place = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(place.path());
    let mut client = cluster.brokers[0].client();
    let mut leader = cluster.leader(&mut client, 3);
    (0..10).for_each(|at| assert_eq!(produce(&mut leader, "kept", "early", -1), at));

    let backup = place.path().join("backup");
    cluster.brokers[1].stop();
    copy(&cluster.brokers[1].dir, &backup);
    cluster.brokers[1].start();
    let mut leader = cluster.leader(&mut client, 3);
    (10..30).for_each(|at| assert_eq!(produce(&mut leader, "kept", "late", -1), at));
    drop((leader, client));

    // The second is the last to stop, and so the first to be believed.
    for at in [0, 2, 1] {
        cluster.brokers[at].stop();
    }
    fs::remove_dir_all(&cluster.brokers[1].dir).expect("removed");
    copy(&backup, &cluster.brokers[1].dir);
    cluster.brokers[1].start();
    let mut client = cluster.brokers[1].client();
    cluster.brokers[0].start();
    cluster.brokers[2].start();
    let mut leader = cluster.leader(&mut client, 3);
    let found = fetch_all(&mut leader, "kept");
    let count = engine::batch::batches(&found).filter(|batch| batch.is_ok()).count();
    assert_eq!(count, 30);
    assert!(cluster.coordinator[0].log().contains("older copy"));
}

#[test]
fn a_copy_beside_the_original_is_refused() {
    let place = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(place.path());
    let mut client = cluster.brokers[0].client();
    let mut leader = cluster.leader(&mut client, 3);
    produce(&mut leader, "kept", "one", -1);
    let original = &cluster.brokers[2];
    if fs::metadata(&original.dir).and_then(|dir| dir.created()).is_err() {
        eprintln!("this file system does not say when a file was created");
        return;
    }
    let elsewhere = place.path().join("elsewhere");
    fs::create_dir(&elsewhere).expect("a directory");
    let mut second = Node::new(&elsewhere, 3);
    copy(&original.dir, &second.dir);
    second.configure_as("broker", "lives", &cluster.coordinator);
    second.start();
    assert!(!second.ends());
    assert!(second.log().contains("is a copy of its own"), "{}", second.log());
    assert!(!original.log().contains("taken the place"), "{}", original.log());
    let mut leader = cluster.leader(&mut client, 3);
    assert_eq!(produce(&mut leader, "kept", "two", -1), 1);
}

/// Deletes the records below `offset`, and returns the start of the log.
fn delete_before(leader: &mut Client, offset: i64) -> Option<i64> {
    let partitions = [delete_records::RequestPartition { partition_index: 0, offset }];
    let topics = [delete_records::RequestTopic { name: "kept", partitions: (&partitions).into() }];
    let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 30_000 };
    let answer = leader.call_in(&request, 2).expect("an answer");
    let partition = answer.topics.first()?.partitions.first()?;
    partition.error_code.is_none().then_some(partition.low_watermark)
}

#[test]
fn deleted_records_stay_away_when_their_leader_ends() {
    let place = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(place.path());
    let mut leader = cluster.leader(&mut cluster.brokers[0].client(), 3);
    (0..10).for_each(|at| assert_eq!(produce(&mut leader, "kept", "secret", -1), at));
    let id = metadata(&mut leader, |it| Some(it.topics.first()?.partitions.first()?.leader_id));
    let at = id.expect("it leads") as usize - 1;
    assert_eq!(delete_before(&mut leader, 7), Some(7));
    cluster.brokers[at].stop();
    let mut leader = cluster.leader(&mut cluster.brokers[(at + 1) % 3].client(), 2);
    assert_eq!(until("the new leader serves", || delete_before(&mut leader, 0)), 7);
}
