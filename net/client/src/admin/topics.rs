//! Topics, their partitions and their leaders.

use std::fmt;

use serde::Serialize;
use wire::ErrorCode;
use wire::metadata::{MetadataRequest, RequestTopic, ResponseTopic};

use super::{Admin, Broker, Cluster, Each, Result, To, check, only, target};

/// The name of a partition. It prints as `topic-0`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
}

impl TopicPartition {
    /// Names a partition.
    pub fn new(topic: &str, partition: i32) -> TopicPartition {
        TopicPartition { topic: topic.into(), partition }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// A topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id (KIP-516).
    pub id: String,
    /// Whether the brokers keep it for themselves.
    pub internal: bool,
    /// Its partitions, by index.
    pub partitions: Vec<Partition>,
}

/// The brokers of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Partition {
    /// Its index.
    pub partition: i32,
    /// Its leader; `None`: it is offline.
    pub leader: Option<i32>,
    /// All replicas. The first is the preferred leader.
    pub replicas: Vec<i32>,
    /// The replicas that are in sync.
    pub isr: Vec<i32>,
    /// The replicas whose broker or directory is down.
    pub offline: Vec<i32>,
}

impl Topic {
    /// The names of its partitions.
    pub fn ids(&self) -> Vec<TopicPartition> {
        self.partitions.iter().map(|it| TopicPartition::new(&self.name, it.partition)).collect()
    }

    #[doc(hidden)]
    pub fn read(topic: &ResponseTopic<'_>) -> (String, Result<Topic>) {
        let name = topic.name.as_deref().unwrap_or_default().to_owned();
        let mut partitions = Vec::from_iter(topic.partitions.iter().map(|it| Partition {
            partition: it.partition_index,
            leader: Some(it.leader_id).filter(|id| *id >= 0),
            replicas: it.replica_nodes.iter().collect(),
            isr: it.isr_nodes.iter().collect(),
            offline: it.offline_replicas.iter().collect(),
        }));
        partitions.sort_by_key(|it| it.partition);
        let (id, internal) = (topic.topic_id.to_string(), topic.is_internal);
        (
            name.clone(),
            check(topic.error_code, None).map(|()| Topic { name, id, internal, partitions }),
        )
    }
}

impl Admin {
    /// All topics that the principal may describe, by name, with the internal ones.
    pub fn topics(&mut self) -> Result<Vec<Topic>> {
        Ok(self.metadata(None)?.into_values().flatten().collect())
    }

    /// One topic. It is never created on the way.
    pub fn topic(&mut self, name: &str) -> Result<Topic> {
        self.retry(|admin| only(admin.metadata(Some(&[name]))?)).map_err(|error| error.of(name))
    }

    /// Asks for these topics, or all. Remembers the brokers, and the leaders of these topics alone.
    pub fn metadata(&mut self, names: Option<&[&str]>) -> Result<Each<String, Topic>> {
        let named = |&name| RequestTopic { name: Some(name), ..Default::default() };
        let topics = names.map(|names| names.iter().map(named).collect());
        let request =
            MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let topics: Each<String, Topic>;
        (self.known, topics) = self.call_once(To::Any, &request, |response| {
            let brokers = response.brokers.iter().map(|it| Broker {
                id: it.node_id,
                address: target::address(&it.host, it.port),
                rack: it.rack.map(String::from),
                fenced: false,
            });
            let cluster = Cluster {
                id: response.cluster_id.as_deref().unwrap_or_default().into(),
                controller: Some(response.controller_id).filter(|id| *id >= 0),
                brokers: brokers.collect(),
            };
            Ok((cluster, response.topics.iter().map(|topic| Topic::read(&topic)).collect()))
        })?;
        let leaders = |topic: &Topic| topic.partitions.iter().map(|it| it.leader).collect();
        let leaders = topics
            .iter()
            .map(|(name, it)| (name.clone(), it.as_ref().map(leaders).map_err(Clone::clone)));
        self.leaders = leaders.collect();
        Ok(topics)
    }

    pub(super) fn leaders_of(
        &mut self,
        ids: &[TopicPartition],
    ) -> Result<Each<TopicPartition, To>> {
        let topics = || ids.chunk_by(|a, b| a.topic == b.topic);
        let leaders = |admin: &Admin| {
            let mut all = Vec::with_capacity(ids.len());
            for of_topic in topics() {
                let known = admin.leaders.get(&of_topic[0].topic);
                all.extend(of_topic.iter().map(|id| Admin::leader(known, id)));
            }
            all
        };
        let mut known = leaders(self);
        if known.iter().any(Result::is_err) {
            self.metadata(Some(&Vec::from_iter(topics().map(|it| it[0].topic.as_str()))))?;
            known = leaders(self);
        }
        Ok(ids.iter().cloned().zip(known).collect())
    }

    /// The leader of a partition, among those that are `known` of its topic.
    fn leader(known: Option<&Result<Vec<Option<i32>>>>, id: &TopicPartition) -> Result<To> {
        let unknown = ErrorCode::UnknownTopicOrPartition;
        let leaders = known.ok_or(unknown)?.as_ref().map_err(Clone::clone)?;
        let leader = leaders.get(id.partition as usize).ok_or(unknown)?;
        Ok(To::Broker(leader.ok_or(ErrorCode::LeaderNotAvailable)?))
    }
}
