//! One broker with data becomes a cluster of three, keeping its cluster id, topics, groups and
//! offsets. Every file names three controllers, and the two empty nodes start first.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use client::Client;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use wire::ErrorCode;
use wire::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use wire::describe_quorum::{DescribeQuorumRequest, RequestPartition, RequestTopic};
use wire::find_coordinator::FindCoordinatorRequest;
use wire::metadata::{MetadataRequest, MetadataResponse};
use wire::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};

use super::{Broker, PATIENCE, create, fetch_all, produce};

const RECORDS: i64 = 50;
const GROUP: &str = "readers";
/// The group's committed offset.
const COMMITTED: i64 = 17;

/// A node of the cluster, and its files.
pub struct Node {
    pub id: i32,
    pub dir: PathBuf,
    client: SocketAddr,
    peers: SocketAddr,
    control: SocketAddr,
    child: Option<Child>,
}

/// The kernel may give the same free port twice before a node has bound it. These are below its range.
fn free_address() -> SocketAddr {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let first = 12_000 + (std::process::id() % 8) as u16 * 1_000;
    let mut ports = (0..1_000).map(|_| first + TAKEN.fetch_add(1, Ordering::Relaxed) % 1_000);
    let free = ports.find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
    free.expect("a port is free").local_addr().expect("it has an address")
}

impl Node {
    pub fn new(dir: &Path, id: i32) -> Node {
        let (client, peers, control) = (free_address(), free_address(), free_address());
        Node { id, dir: dir.join(id.to_string()), client, peers, control, child: None }
    }

    fn file(&self) -> PathBuf {
        self.dir.with_extension("properties")
    }

    /// A node that votes and serves.
    fn configure(&self, cluster: &str, voters: &[Node]) {
        self.configure_as("broker,controller", cluster, voters);
    }

    /// Writes its settings.
    pub fn configure_as(&self, roles: &str, cluster: &str, voters: &[Node]) {
        let voters: Vec<_> =
            voters.iter().map(|node| format!("{}@{}", node.id, node.control)).collect();
        let mut listeners = Vec::new();
        let mut settings = format!(
            "node.id={}\nprocess.roles={roles}\ncluster.id={cluster}\n\
             controller.quorum.voters={}\ncontroller.listener.names=CONTROLLER\nlog.dirs={}\n\
             shards=1\n",
            self.id,
            voters.join(","),
            self.dir.display(),
        );
        if roles.contains("broker") {
            listeners.push(format!("PLAINTEXT://{}", self.client));
            listeners.push(format!("REPLICATION://{}", self.peers));
            settings += "inter.broker.listener.name=REPLICATION\n";
        }
        if roles.contains("controller") {
            listeners.push(format!("CONTROLLER://{}", self.control));
        }
        settings += &format!("listeners={}\n", listeners.join(","));
        std::fs::write(self.file(), settings).expect("settings are written");
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt"));
        command.arg("--config").arg(self.file()).stdout(Stdio::null());
        command
    }

    pub fn start(&mut self) {
        let log = std::fs::File::create(self.dir.with_extension("log")).expect("a log");
        self.child = Some(self.command().stderr(log).spawn().expect("the binary starts"));
    }

    pub fn client(&self) -> Client {
        let begun = Instant::now();
        loop {
            match Client::connect(self.client, "e2e", PATIENCE) {
                Ok(client) => return client,
                Err(error) if begun.elapsed() > PATIENCE => {
                    panic!("node {}: {error}\n{}", self.id, self.log());
                }
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    /// Tells it to stop, and waits until it has.
    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("it runs");
        kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).expect("the process is there");
        assert!(child.wait().expect("it ends").success(), "node {}: {}", self.id, self.log());
    }

    /// The node's log output since its last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.with_extension("log")).unwrap_or_default()
    }

    /// Waits until the node exits by itself. Returns whether it exited cleanly.
    pub fn ends(&mut self) -> bool {
        let child = self.child.as_mut().expect("it runs");
        let ended = until("the process ends", || child.try_wait().expect("it is ours"));
        self.child = None;
        ended.success()
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

fn quorum(node: &Node, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt"));
    command.arg("quorum").args(words).arg("--config").arg(node.file());
    command.output().expect("the binary starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Asks until the answer is as it should be.
pub fn until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(begun.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub fn metadata<T>(client: &mut Client, look: impl FnOnce(&MetadataResponse<'_>) -> T) -> T {
    let all = MetadataRequest { topics: None, ..Default::default() };
    look(&client.call_in(&all, 12).expect("metadata"))
}

fn commit(client: &mut Client) {
    // The first such request creates the offsets topic.
    let find = FindCoordinatorRequest { key: GROUP, ..Default::default() };
    until("the group has a coordinator", || {
        let answer = client.call_in(&find, 3).expect("an answer");
        (answer.error_code == ErrorCode::None).then_some(())
    });
    let partitions =
        [OffsetCommitRequestPartition { committed_offset: COMMITTED, ..Default::default() }];
    let topics = [OffsetCommitRequestTopic {
        name: "kept",
        partitions: (&partitions).into(),
        ..Default::default()
    }];
    let request =
        OffsetCommitRequest { group_id: GROUP, topics: (&topics).into(), ..Default::default() };
    until("an offset is committed", || {
        let answer = client.call_in(&request, 7).expect("an answer");
        let topic = answer.topics.first()?;
        (topic.partitions.first()?.error_code == ErrorCode::None).then_some(())
    });
}

/// The group's committed offset, once its coordinator responds.
fn committed(client: &mut Client) -> Option<i64> {
    let topics = [OffsetFetchRequestTopic { name: "kept", partition_indexes: (&[0]).into() }];
    let request = OffsetFetchRequest {
        group_id: GROUP,
        topics: Some((&topics).into()),
        ..Default::default()
    };
    let answer = client.call_in(&request, 5).expect("an answer");
    let partition = answer.topics.first()?.partitions.first()?;
    let is_known = answer.error_code == ErrorCode::None && partition.error_code == ErrorCode::None;
    is_known.then_some(partition.committed_offset)
}

/// Reassigns every partition to nodes 1, 2 and 3.
fn replicate(client: &mut Client) {
    let all: Vec<(String, Vec<i32>)> = metadata(client, |metadata| {
        let topics = metadata.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| partition.partition_index);
            (topic.name.as_deref().expect("a name").to_owned(), partitions.collect())
        });
        topics.collect()
    });
    let nodes = [1, 2, 3];
    let partitions: Vec<Vec<ReassignablePartition<'_>>> = all
        .iter()
        .map(|(_, partitions)| {
            let moved = |&partition_index: &i32| ReassignablePartition {
                partition_index,
                replicas: Some((&nodes).into()),
            };
            partitions.iter().map(moved).collect()
        })
        .collect();
    let topics: Vec<ReassignableTopic<'_>> = all
        .iter()
        .zip(&partitions)
        .map(|((name, _), partitions)| ReassignableTopic {
            name,
            partitions: (&partitions[..]).into(),
        })
        .collect();
    let request =
        AlterPartitionReassignmentsRequest { topics: (&topics[..]).into(), ..Default::default() };
    let answer = client.call_in(&request, 0).expect("an answer");
    assert_eq!(answer.error_code, ErrorCode::None, "{:?}", answer.error_message);
}

fn is_replicated(client: &mut Client) -> bool {
    metadata(client, |metadata| {
        metadata
            .topics
            .iter()
            .all(|topic| topic.partitions.iter().all(|partition| partition.isr_nodes.len() == 3))
    })
}

#[test]
fn one_broker_grows_into_a_cluster() {
    let place = tempfile::tempdir().expect("a directory");
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(place.path(), id)).collect();

    let mut alone = Broker::start(&nodes[0].dir);
    let mut client = alone.client();
    create(&mut client, "kept");
    for at in 0..RECORDS {
        assert_eq!(produce(&mut client, "kept", &format!("record {at}"), -1), at);
    }
    commit(&mut client);
    let cluster = metadata(&mut client, |metadata| {
        metadata.cluster_id.as_deref().expect("it has a name").to_owned()
    });
    assert_eq!(alone.signal(Signal::SIGTERM), Some(0));

    nodes.iter().for_each(|node| node.configure(&cluster, &nodes));
    nodes[1].start();
    nodes[2].start();
    std::thread::sleep(Duration::from_secs(2));
    nodes[0].start();
    let mut client = nodes[0].client();
    assert_eq!(metadata(&mut client, |metadata| metadata.topics.len()), 2, "what it had is there");
    nodes[1].client();
    nodes[2].client();

    // The log says who votes, whatever the files name.
    let status = text(&quorum(&nodes[1], &["status"]).stdout);
    assert!(status.contains("node 1 leads") && !status.contains("voter"), "{status}");
    let newcomers = [nodes[1].control.to_string(), nodes[2].control.to_string()];
    let swallowed = quorum(&nodes[0], &["add", &nodes[0].control.to_string(), &newcomers[0]]);
    assert!(text(&swallowed.stderr).contains("a quorum of its own"), "{swallowed:?}");
    let added = quorum(&nodes[0], &["add", &newcomers[0], &newcomers[1]]);
    assert!(added.status.success(), "{added:?}");
    assert_eq!(text(&added.stdout).matches("voter").count(), 2, "{added:?}");

    until("three brokers", || {
        metadata(&mut client, |metadata| (metadata.brokers.len() == 3).then_some(()))
    });
    replicate(&mut client);
    until("three replicas of everything", || is_replicated(&mut client).then_some(()));
    drop(client);

    // The first one is not needed any more.
    nodes[0].kill();
    let mut client = nodes[1].client();
    let leader = until("another leads", || {
        metadata(&mut client, |metadata| {
            let is_kept = |name: Option<&str>| name == Some("kept");
            let kept = metadata.topics.iter().find(|topic| is_kept(topic.name.as_deref()))?;
            let leader = kept.partitions.first()?.leader_id;
            (leader > 1).then_some(leader)
        })
    });
    let mut client = nodes[leader as usize - 1].client();
    let found = fetch_all(&mut client, "kept");
    let count = engine::batch::batches(&found).filter(|batch| batch.is_ok()).count();
    assert_eq!(count as i64, RECORDS);
    let mut others = [nodes[1].client(), nodes[2].client()];
    let offset = until("the group has a coordinator", || others.iter_mut().find_map(committed));
    assert_eq!(offset, COMMITTED);
    create(&mut client, "later");

    // Two voters leave, one of them dead, and the rest goes on.
    nodes[0].start();
    nodes[0].client();
    let removed = quorum(&nodes[1], &["remove", "1", "3"]);
    assert!(removed.status.success(), "{removed:?}");
    assert_eq!(text(&removed.stdout).matches("voter").count(), 0, "{removed:?}");
    create(&mut client, "last");
}

#[test]
fn a_mistyped_cluster_is_corrected_by_another_start() {
    let place = tempfile::tempdir().expect("a directory");
    let mut nodes: Vec<Node> = (1..=2).map(|id| Node::new(place.path(), id)).collect();
    let first = &nodes[..1];
    nodes[0].configure("right", first);
    nodes[1].configure("wrong", first);
    nodes[0].start();
    nodes[0].client();
    let refused = nodes[1].command().output().expect("the binary starts");
    let why = text(&refused.stderr);
    assert!(!refused.status.success() && why.contains("got cluster ID wrong"), "{why}");
    nodes[1].configure("right", &nodes[..1]);
    nodes[1].start();
    nodes[1].client();
}

#[test]
fn a_node_that_waits_for_its_quorum_stops_on_sigterm() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [1, 2, 3].map(|id| Node::new(dir.path(), id));
    nodes[0].configure("waits", &nodes);
    nodes[0].start();
    until("it listens", || std::net::TcpStream::connect(nodes[0].control).ok());
    kill(Pid::from_raw(nodes[0].child.as_ref().expect("it runs").id() as i32), Signal::SIGTERM)
        .expect("it runs");
    assert!(nodes[0].ends());
}

#[test]
fn forwarded_requests_about_the_quorum_share_one_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [1, 2].map(|id| Node::new(dir.path(), id));
    nodes[0].configure_as("controller", "one-link", &nodes[..1]);
    nodes[1].configure_as("broker", "one-link", &nodes[..1]);
    nodes.iter_mut().for_each(Node::start);
    let mut client = nodes[1].client();
    let partitions = vec![RequestPartition { partition_index: 0 }].into();
    let topics = vec![RequestTopic { topic_name: "__cluster_metadata", partitions }].into();
    let request = DescribeQuorumRequest { topics };
    for _ in 0..300 {
        until("the leader's answer", || {
            let response = client.call(&request).unwrap();
            response.topics.first()?.partitions.first()?.error_code.is_none().then_some(())
        });
    }
    // Closed connections stay in this table for a minute.
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let count = sockets.matches(&format!(":{:04X} ", nodes[0].control.port())).count();
    assert!(count < 100, "{count}");
}
