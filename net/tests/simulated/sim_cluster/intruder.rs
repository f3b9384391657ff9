//! A client without ACLs. All through the faults it tries to write, read and delete on every listener
//! of every broker, and to read the metadata log of every controller. It logs in as itself, not at all,
//! or with a guessed password of the super user. As a user who may write, it forges the batches of other producers.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence};
use engine::env::sim::Node;
use engine::ids::{BrokerId, Offset, ProducerEpoch, ProducerId};
use engine::wait::Watch;
use net::cluster::controller_client::Controllers;
use wire::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use wire::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::{ErrorCode, Records, delete_records, describe_producers, fetch, produce};

use super::groups::between;
use super::identities::{INTRUDER, NODE, connector, log_in};
use super::line::{Client, Come, Line, Stop};
use super::machine::{CLIENT_PORT, CONTROL_PORT, Machine, PEER_PORT, Role};
use super::oracle::{Broken, Invariant};
use super::world::{SpawnClient, TOPICS, World};

/// Nodes that are configured to allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A broker runs without its authorizer after a restart.
    AllowsAfterRestart,
    /// Controllers run without an authorizer.
    ControllerAllows,
    /// Every writer may use every producer id, as in Kafka.
    AnyProducerId,
}

impl Mutant {
    pub fn apply(self, machine: &Machine, settings: &mut security::Settings) {
        match self {
            Mutant::AllowsAfterRestart => {
                settings.authorizer = machine.role != Role::Broker || machine.lives.get() <= 1
            }
            Mutant::ControllerAllows => settings.authorizer = machine.role != Role::Coordinator,
            Mutant::AnyProducerId => settings.producer_owners = false,
        }
    }
}

/// The intruder of a run.
pub struct Intruder {
    node: Node,
    /// Its requests that brokers have denied.
    pub denied: Rc<Cell<u64>>,
}

impl Intruder {
    pub fn new(node: Node) -> Intruder {
        Intruder { node, denied: Rc::default() }
    }

    /// Attacks each listener until `finish` is raised.
    pub fn begin(&self, world: &World, finish: &Watch) {
        let client = world.member_on(&self.node, 500, INTRUDER).client;
        for machine in &world.machines {
            let (serves, votes) = (machine.role.serves(), machine.role.votes());
            let ports = [(CLIENT_PORT, serves), (PEER_PORT, serves), (CONTROL_PORT, votes)];
            for (port, _) in ports.into_iter().filter(|(_, is_open)| *is_open) {
                let own = Client { broker: machine.address(port), ..client.clone() };
                let id = BrokerId(machine.id);
                client.env.spawn_client(attack(own, id, self.denied.clone(), finish.clone()));
            }
        }
    }
}

async fn attack(client: Client, node: BrokerId, denied: Rc<Cell<u64>>, finish: Watch) {
    while finish.value() == 0 {
        let tried = match client.broker.port() {
            CONTROL_PORT => attack_controller(&client, node).await,
            CLIENT_PORT if client.random.chance(1, 4) => forge(&client).await,
            _ => attack_broker(&client).await.map(|()| denied.set(denied.get() + 1)),
        };
        match tried {
            Ok(()) => client.sleep(between(&client, 100, 900)).await,
            // Soon again, to be among the first clients of a broker that restarts.
            Err(Stop::Gone(_)) => client.pause().await,
            Err(stop) => {
                client.ended(&stop);
                return;
            }
        }
    }
}

fn admitted(client: &Client, how: &str) -> Come {
    Err(Broken(Invariant::IntruderIsDenied, format!("{} {how}", client.broker)).into())
}

async fn attack_controller(client: &Client, node: BrokerId) -> Come {
    let login = if client.random.chance(3, 4) { connector(INTRUDER) } else { Default::default() };
    let voters = vec![(node, client.broker.to_string())];
    let controller = Controllers::new(&client.env, login, BrokerId(999), voters);
    match client
        .in_time(Duration::from_secs(1), controller.since(0, &mut None, Offset::ZERO))
        .await?
    {
        Ok(_) => admitted(client, "hands out the metadata log"),
        Err(_) => Ok(()),
    }
}

/// Any answer but the denial counts: NOT_LEADER_OR_FOLLOWER, too, lies behind the authorizer.
async fn attack_broker(client: &Client) -> Come {
    let (line, denial) = match client.random.below(8) {
        0 => (client.connect_anonymously().await?, ErrorCode::IllegalSaslState),
        1 => {
            let line = client.connect_anonymously().await?;
            if log_in(&line, NODE, "guessed").await? != ErrorCode::SaslAuthenticationFailed {
                return admitted(client, "takes a wrong password");
            }
            (line, ErrorCode::IllegalSaslState)
        }
        _ => (client.try_connect().await?, ErrorCode::TopicAuthorizationFailed),
    };
    let topic = TOPICS[client.random.below(2) as usize].name;
    let (api, error) = match client.random.below(4) {
        0 => ("Produce", write(&line, topic, BatchBuilder::new(1 << 10)).await?),
        1 => ("Fetch", read(&line, topic).await?),
        2 => ("DeleteRecords", delete_records(&line, topic).await?),
        _ => ("DeleteTopics", delete_topic(&line, topic).await?),
    };
    if error != Some(denial) {
        return admitted(client, &format!("answers {error:?} to {api} of {topic}"));
    }
    Ok(())
}

/// Takes the next sequence of each producer that a partition knows.
async fn forge(client: &Client) -> Come {
    let (line, name) =
        (Client { user: Some("forger"), ..client.clone() }.try_connect().await?, TOPICS[0].name);
    let topics = vec![describe_producers::RequestTopic { name, partition_indexes: vec![0].into() }];
    let answer = line.call(&DescribeProducersRequest { topics: topics.into() }, 0).await?;
    let response: DescribeProducersResponse<'_> = answer.read()?;
    let known = response.topics.first().and_then(|topic| topic.partitions.first());
    for one in known.iter().flat_map(|it| it.active_producers.iter()) {
        let (id, epoch) = (ProducerId(one.producer_id), ProducerEpoch(one.producer_epoch as i16));
        let next =
            Producer { id, epoch, base_sequence: Sequence::from_wire(one.last_sequence + 1) };
        let error = write(&line, name, BatchBuilder::new(1 << 10).producer(next)).await?;
        if error != Some(ErrorCode::ClusterAuthorizationFailed) {
            return admitted(client, &format!("answers {error:?} to a forged batch of {id}"));
        }
    }
    Ok(())
}

/// The record has no tag, so readers notice if it is written in spite of a denial.
async fn write(line: &Line, name: &str, mut builder: BatchBuilder) -> Come<Option<ErrorCode>> {
    builder.push(&NewRecord::default()).expect("it has room");
    let bytes = builder.build().expect("uncompressed");
    let partitions = [produce::RequestPartition { index: 0, records: Some(Records::Here(&bytes)) }];
    let topics =
        [produce::RequestTopic { name, partitions: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks: 1, topics: (&topics).into(), ..Default::default() };
    let answer = line.call(&request, 9).await?;
    let response: ProduceResponse<'_> = answer.read()?;
    Ok(response.topics.first().and_then(|t| t.partitions.first()).map(|p| p.error_code))
}

/// `None` if any records come.
async fn read(line: &Line, topic: &str) -> Come<Option<ErrorCode>> {
    let partitions =
        [fetch::RequestPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics =
        [fetch::RequestTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest { topics: (&topics).into(), ..Default::default() };
    let answer = line.call(&request, 12).await?;
    let response: FetchResponse<'_> = answer.read()?;
    let part = response.topics.first().and_then(|topic| topic.partitions.first());
    Ok(part.filter(|p| p.records.is_none_or(|r| r.bytes().is_empty())).map(|p| p.error_code))
}

async fn delete_records(line: &Line, name: &str) -> Come<Option<ErrorCode>> {
    let offset = delete_records::HIGH_WATERMARK;
    let partitions = [delete_records::RequestPartition { partition_index: 0, offset }];
    let topics = [delete_records::RequestTopic { name, partitions: (&partitions).into() }];
    let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 0 };
    let answer = line.call(&request, 2).await?;
    let response: DeleteRecordsResponse<'_> = answer.read()?;
    Ok(response.topics.first().and_then(|t| t.partitions.first()).map(|p| p.error_code))
}

async fn delete_topic(line: &Line, name: &str) -> Come<Option<ErrorCode>> {
    let request = DeleteTopicsRequest { topic_names: vec![name].into(), ..Default::default() };
    let answer = line.call(&request, 5).await?;
    let response: DeleteTopicsResponse<'_> = answer.read()?;
    Ok(response.topics.first().map(|topic| topic.error_code))
}
