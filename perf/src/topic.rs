//! Creates, finds and deletes topics on the measured broker, and reads their end offsets.
//!
//! These steps are often part of a measured time. So they run on the caller's connection, without the pauses and the
//! further requests of the admin client.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use client::{ClientError, admin};
use engine::ids::TopicId;
use wire::create_topics::{CreateTopicsRequest, RequestConfig};
use wire::delete_topics::DeleteTopicsRequest;
use wire::fetch::FetchRequest;
use wire::list_offsets::{LATEST, ListOffsetsRequest};
use wire::metadata::MetadataRequest;
use wire::{ErrorCode, Request, create_topics, delete_topics, list_offsets, metadata};

use crate::access;
use crate::connection::{Client, connect};
use crate::error::{PerfError, accepted};

pub mod owned;

/// How long a new topic may take until each partition has a leader.
const PATIENCE: Duration = Duration::from_secs(60);

/// A topic as its brokers report it.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id; zero where the broker does not know ids.
    pub id: TopicId,
    /// Address of each partition's leader, by partition. It is empty for a partition outside of a [part](Topic::part).
    pub leaders: Vec<String>,
}

/// One connection's share of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The leader of its partitions.
    pub leader: String,
    /// Its partitions.
    pub partitions: Vec<i32>,
}

impl Topic {
    /// Highest common version of a request that names topics: by id if they are known, else one
    /// that names them by name. `by_name_max` is the last version that does.
    pub fn version_of<'q, R: Request<'q>>(
        &self,
        client: &Client,
        by_name_max: i16,
    ) -> Result<i16, ClientError> {
        let max = if self.id == TopicId::ZERO { by_name_max } else { i16::MAX };
        client.versions().at_most::<R>(max)
    }

    /// The same without the other partitions, which other workers write.
    pub fn part(mut self, partitions: Range<usize>) -> Topic {
        let others = self.leaders.iter_mut().enumerate().filter(|(at, _)| !partitions.contains(at));
        others.for_each(|(_, leader)| leader.clear());
        self
    }

    /// The number of brokers that lead its partitions.
    pub fn leader_count(&self) -> usize {
        BTreeSet::from_iter(self.leaders.iter().filter(|it| !it.is_empty())).len()
    }

    /// Gives each of `connections` its partitions: each connection talks to one leader, leaders
    /// share the connections, and connections of a leader share its partitions.
    pub fn routes(&self, connections: usize) -> Vec<Route> {
        let mut by_leader: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for (partition, leader) in self.leaders.iter().enumerate().filter(|it| !it.1.is_empty()) {
            by_leader.entry(leader).or_default().push(partition as i32);
        }
        let leaders: Vec<_> = by_leader.into_iter().collect();
        let route = |i: usize| {
            let (leader, partitions) = &leaders[i % leaders.len()];
            let place = i / leaders.len();
            let mates = connections / leaders.len()
                + usize::from(i % leaders.len() < connections % leaders.len());
            let mut mine: Vec<i32> =
                partitions.iter().copied().skip(place).step_by(mates).collect();
            if mine.is_empty() {
                mine.push(partitions[place % partitions.len()]);
            }
            Route { leader: (*leader).to_owned(), partitions: mine }
        };
        (0..connections).map(route).collect()
    }
}

/// Finds a topic, or makes it with `partitions` partitions of the broker's default replication.
pub fn ensure(client: &mut Client, name: &str, partitions: i32) -> Result<Topic, PerfError> {
    if let Some(topic) = find(client, name)? {
        return Ok(topic);
    }
    create(client, name, partitions, &[])
}

/// The topic of `--topic`, which stays after the run. Without that flag it is `default`, which goes if this run makes it.
pub fn ensure_named(
    client: &mut Client,
    (name, default): (Option<&str>, &str),
    partitions: i32,
) -> Result<Topic, PerfError> {
    let topic = ensure(client, name.unwrap_or(default), partitions)?;
    name.inspect(|name| owned::release(name));
    Ok(topic)
}

/// Whether a broker answers fetches: a yardstick may not.
pub fn is_readable(client: &Client) -> bool {
    client.versions().highest::<FetchRequest<'_>>().is_ok()
}

/// Creates a topic, and waits until every partition has a leader that knows it: Kafka names leaders
/// before they have heard of it.
pub fn create(
    client: &mut Client,
    name: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) -> Result<Topic, PerfError> {
    create_with_replicas(client, name, (partitions, None), configs)
}

/// The same with so many replicas, or the broker's default.
pub fn create_with_replicas(
    client: &mut Client,
    name: &str,
    (partitions, replicas): (i32, Option<i16>),
    configs: &[(&str, &str)],
) -> Result<Topic, PerfError> {
    let can_create = client.versions().highest::<CreateTopicsRequest<'_>>().is_ok();
    if access::connector().is_some() && can_create {
        // On a running cluster, a topic that exists is another's.
        let addresses = brokers(client)?.into_values().collect();
        owned::create(name, addresses, || {
            request_creation(client, name, (partitions, replicas), configs)
        })?;
    } else if find(client, name)?.is_none() {
        // A yardstick that makes no topics has every topic.
        request_creation(client, name, (partitions, replicas), configs)?;
    }
    wait(client, name, partitions as usize)
}

/// The addresses of the cluster's brokers, by id.
pub fn brokers(client: &mut Client) -> Result<BTreeMap<i32, String>, PerfError> {
    let request = MetadataRequest { topics: Some(Vec::new().into()), ..Default::default() };
    let all = client.call(&request)?.brokers;
    Ok(all.iter().map(|it| (it.node_id, admin::address(&it.host, it.port))).collect())
}

/// Waits until each of its `partitions` has a leader that knows it.
pub fn wait(client: &mut Client, name: &str, partitions: usize) -> Result<Topic, PerfError> {
    let begun = Instant::now();
    loop {
        let why = match find(client, name)?.filter(|it| it.leaders.len() == partitions) {
            None => format!("{name} lacks {partitions} leaders after {PATIENCE:?}"),
            Some(topic) => match ends(&topic) {
                Ok(_) => return Ok(topic),
                // A leader that cannot be reached on a running cluster will not come soon.
                Err(error @ PerfError::Connection { .. }) if access::connector().is_some() => {
                    return Err(error);
                }
                Err(error) => format!("{name} is not usable after {PATIENCE:?}: {error}"),
            },
        };
        if begun.elapsed() > PATIENCE {
            return Err(PerfError::Broker(why));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn request_creation(
    client: &mut Client,
    name: &str,
    (num_partitions, replicas): (i32, Option<i16>),
    configs: &[(&str, &str)],
) -> Result<(), PerfError> {
    let config = |&(name, value)| RequestConfig { name, value: Some(value) };
    // Version 4 and later can use the broker's default; earlier ones need a number.
    let version = client.versions().highest::<CreateTopicsRequest<'_>>()?;
    let topic = create_topics::RequestTopic {
        name,
        num_partitions,
        replication_factor: replicas.unwrap_or(if version >= 4 { -1 } else { 1 }),
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    };
    let topics = vec![topic].into();
    let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let response = client.call(&request)?;
    for topic in &response.topics {
        let words = topic.error_message.filter(|it| !it.is_empty()).map(|it| format!(" ({it})"));
        accepted(format!("creating topic {name}{}", words.unwrap_or_default()), topic.error_code)?;
    }
    Ok(())
}

/// A topic, unless it does not exist. Partitions without a leader end its list.
pub fn find(client: &mut Client, name: &str) -> Result<Option<Topic>, PerfError> {
    let ask = metadata::RequestTopic { name: Some(name), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![ask].into()),
        allow_auto_topic_creation: false,
        ..Default::default()
    };
    let response = client.call(&request)?;
    let brokers: BTreeMap<i32, String> = response
        .brokers
        .iter()
        .map(|broker| (broker.node_id, admin::address(&broker.host, broker.port)))
        .collect();
    let Some(found) = response.topics.first() else { return Ok(None) };
    match found.error_code {
        ErrorCode::None => {}
        ErrorCode::UnknownTopicOrPartition | ErrorCode::LeaderNotAvailable => return Ok(None),
        error => return Err(PerfError::Refused { what: format!("topic {name}"), error }),
    }
    let leaders: BTreeMap<i32, String> = found
        .partitions
        .iter()
        .filter_map(|p| Some((p.partition_index, brokers.get(&p.leader_id)?.clone())))
        .collect();
    let in_order = leaders
        .into_iter()
        .enumerate()
        .map_while(|(i, (partition, leader))| (partition == i as i32).then_some(leader));
    Ok(Some(Topic { name: name.to_owned(), id: found.topic_id, leaders: in_order.collect() }))
}

/// Removes a topic, where the broker can.
pub fn delete(client: &mut Client, topic: &Topic) -> Result<(), PerfError> {
    request_deletion(client, &topic.name)?;
    owned::release(&topic.name);
    Ok(())
}

fn request_deletion(client: &mut Client, name: &str) -> Result<(), PerfError> {
    if client.versions().highest::<DeleteTopicsRequest<'_>>().is_err() {
        return Ok(());
    }
    let by_name = delete_topics::RequestTopic { name: Some(name), topic_id: TopicId::ZERO };
    let request = DeleteTopicsRequest {
        topics: vec![by_name].into(),
        topic_names: vec![name].into(),
        timeout_ms: 30_000,
    };
    let response = client.call(&request)?;
    for answer in
        response.topics.iter().filter(|it| it.error_code != ErrorCode::UnknownTopicOrPartition)
    {
        accepted(format!("deleting topic {name}"), answer.error_code)?;
    }
    Ok(())
}

/// One offset of each partition: `at` is a timestamp, or a special one of
/// [`wire::list_offsets`].
pub fn offsets(topic: &Topic, at: i64) -> Result<Vec<i64>, PerfError> {
    let mut offsets = vec![-1; topic.leaders.len()];
    for route in topic.routes(topic.leader_count()) {
        let mut client = connect(&route.leader)?;
        let ask = |&partition_index| list_offsets::RequestPartition {
            partition_index,
            timestamp: at,
            ..Default::default()
        };
        let partitions = route.partitions.iter().map(ask).collect();
        let asked = list_offsets::RequestTopic { name: &topic.name, partitions };
        let topics = vec![asked].into();
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let response = client.call(&request)?;
        for found in response.topics.iter().flat_map(|t| t.partitions.iter().collect::<Vec<_>>()) {
            let what = format!("offsets of {}-{}", topic.name, found.partition_index);
            accepted(what, found.error_code)?;
            let slot = offsets.get_mut(found.partition_index as usize);
            *slot.ok_or_else(|| PerfError::Wrong("an offset of no partition".into()))? =
                found.offset;
        }
    }
    Ok(offsets)
}

/// End of each partition.
pub fn ends(topic: &Topic) -> Result<Vec<i64>, PerfError> {
    offsets(topic, LATEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(leaders: &[&str]) -> Topic {
        let leaders = leaders.iter().map(|&leader| leader.to_owned()).collect();
        Topic { name: "t".into(), id: TopicId::ZERO, leaders }
    }

    fn routes(leaders: &[&str], connections: usize) -> Vec<(String, Vec<i32>)> {
        let routes = topic(leaders).routes(connections);
        routes.into_iter().map(|route| (route.leader, route.partitions)).collect()
    }

    #[test]
    fn connections_share_partitions_and_leaders() {
        let a = || "a".to_owned();
        let b = || "b".to_owned();
        assert_eq!(routes(&["a"; 5], 2), [(a(), vec![0, 2, 4]), (a(), vec![1, 3])]);
        assert_eq!(routes(&["a"; 2], 3), [(a(), vec![0]), (a(), vec![1]), (a(), vec![0])]);
        assert_eq!(
            routes(&["a", "b", "a", "b", "a"], 3),
            [(a(), vec![0, 4]), (b(), vec![1, 3]), (a(), vec![2])]
        );
    }

    #[test]
    fn a_part_has_routes_to_its_own_partitions_only() {
        let part = topic(&["a", "b", "c", "a", "b", "c"]).part(3..5);
        let routes = part.routes(part.leader_count());
        assert_eq!(Vec::from_iter(routes.into_iter().map(|it| it.partitions)), [[3], [4]]);
    }

    #[test]
    fn every_partition_has_a_connection_when_each_leader_has_one() {
        for leaders in [&["a", "a", "b", "c", "c", "c", "b"][..], &["a"; 11]] {
            for connections in 3..20 {
                let mut seen: Vec<i32> =
                    routes(leaders, connections).into_iter().flat_map(|(_, p)| p).collect();
                seen.sort_unstable();
                seen.dedup();
                assert_eq!(seen.len(), leaders.len(), "{leaders:?} over {connections}");
            }
        }
    }
}
