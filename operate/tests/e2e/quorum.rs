//! An operator grows a quorum, replaces its nodes, and adds a broker with Kafka 4's settings.

use std::fs;
use std::process::{Command, Output};

use nix::sys::signal::Signal;
use wire::describe_quorum::{DescribeQuorumRequest, RequestPartition, RequestTopic};
use wire::find_coordinator::FindCoordinatorRequest;

use super::Broker;
use super::grow::{Node, metadata, until};

pub fn ringbolt(words: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ringbolt")).args(words).output().expect("the binary starts")
}

fn file(node: &Node) -> String {
    node.dir.with_extension("properties").display().to_string()
}

/// The address of one of a node's listeners.
fn address(node: &Node, listener: &str) -> String {
    let settings = fs::read_to_string(file(node)).expect("it is configured");
    let (_, rest) = settings.split_once(&format!("{listener}://")).expect("it has that listener");
    rest.split([',', '\n']).next().expect("an address").to_owned()
}

/// The kinds of the findings about voters and replicas, and whether `--check` passes.
fn status(node: &Node) -> (Vec<String>, bool) {
    let broker = address(node, "PLAINTEXT");
    let output = ringbolt(&["cluster", "status", "--check", "--format", "json", "-b", &broker]);
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let findings = status["findings"].as_array().into_iter().flatten();
    let kinds = findings.filter_map(|it| it["kind"].as_str()).filter(|it| *it != "dir-nearly-full");
    (kinds.map(str::to_owned).collect(), output.status.success())
}

#[test]
fn every_controller_is_replaced_under_a_broker_with_one_bootstrap_server() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [1, 2, 3].map(|id| Node::new(dir.path(), id));
    nodes.iter().for_each(|node| node.configure_as("controller", "c", &nodes));
    let mut broker = Node::new(dir.path(), 4);
    broker.configure_as("broker", "c", &nodes[2..]);
    let settings =
        fs::read_to_string(file(&broker)).unwrap().replace("voters=3@", "bootstrap.servers=");
    let more = "broker.heartbeat.interval.ms=2000\ndefault.replication.factor=1\n";
    fs::write(file(&broker), settings + more).unwrap();
    nodes.iter_mut().for_each(Node::start);
    broker.start();
    let mut client = broker.client();
    assert!(metadata(&mut client, |it| it.cluster_id.as_deref() == Some("c")));
    assert!(broker.log().contains("broker.heartbeat.interval.ms is lowered to 500"));

    for at in [1, 0, 2, 1] {
        until("a healthy cluster", || status(&broker).1.then_some(()));
        let node = &mut nodes[at];
        node.stop();
        fs::remove_dir_all(&node.dir).unwrap();
        node.start();
        let (endpoint, id, file) = (address(node, "CONTROLLER"), node.id.to_string(), file(node));
        // The second time, the change is already made.
        for _ in 0..2 {
            until("the node votes", || {
                let added =
                    ringbolt(&["quorum", "add", &endpoint, "--remove", &id, "--config", &file]);
                println!("{added:?}");
                added.status.success().then_some(())
            });
        }
    }
    let partitions = vec![RequestPartition { partition_index: 0 }].into();
    let topics = vec![RequestTopic { topic_name: "__cluster_metadata", partitions }].into();
    let request = DescribeQuorumRequest { topics };
    for version in 0..=2 {
        until("the leader's account of three voters", || {
            let response = client.call_in(&request, version).unwrap();
            let voters = response.topics.first()?.partitions.first()?.current_voters;
            (voters.iter().filter(|it| it.log_end_offset > 0).count() == 3).then_some(())
        });
    }
    nodes[2].stop();
    super::create(&mut client, "after");
}

#[test]
fn the_status_of_a_grown_cluster_names_what_depends_on_the_first_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [1, 2, 3].map(|id| Node::new(dir.path(), id));
    let mut alone = Broker::start(&nodes[0].dir);
    let mut client = alone.client();
    let find = FindCoordinatorRequest { key: "g", ..Default::default() };
    until("a coordinator", || client.call_in(&find, 3).unwrap().error_code.is_none().then_some(()));
    let checked = ringbolt(&["cluster", "status", "--check", "-b", &alone.address.to_string()]);
    assert!(checked.status.success(), "{checked:?}");
    let cluster = metadata(&mut client, |it| it.cluster_id.as_deref().unwrap().to_owned());
    assert_eq!(alone.signal(Signal::SIGTERM), Some(0));

    nodes.iter().for_each(|node| node.configure_as("broker,controller", &cluster, &nodes));
    nodes.iter_mut().for_each(Node::start);
    nodes.iter().for_each(|node| drop(node.client()));
    let fails_with = |expected: &[&str]| {
        let passes = until("the findings", || {
            let (kinds, passes) = status(&nodes[0]);
            (kinds == expected).then_some(passes)
        });
        assert!(!passes, "{expected:?}");
    };
    fails_with(&["voters-missing", "too-few-replicas"]);
    let [two, three] = [1, 2].map(|at| address(&nodes[at], "CONTROLLER"));
    let added = ringbolt(&["quorum", "add", &two, &three, "--config", &file(&nodes[0])]);
    assert!(added.status.success(), "{added:?}");
    fails_with(&["too-few-replicas"]);
}
