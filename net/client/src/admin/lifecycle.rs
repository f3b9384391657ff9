//! Creates and deletes topics.

use wire::ErrorCode;
use wire::create_partitions::{self, CreatePartitionsRequest};
use wire::create_topics::{CreateTopicsRequest, RequestConfig, RequestTopic};
use wire::delete_topics::DeleteTopicsRequest;

use super::{Admin, OffsetSpec, Result, Topic, all, check};

/// A topic to create.
#[derive(Clone, Copy, Debug)]
pub struct NewTopic<'t> {
    /// Its name.
    pub name: &'t str,
    /// `None`: the brokers' `num.partitions`.
    pub partitions: Option<i32>,
    /// `None`: the brokers' `default.replication.factor`.
    pub replication_factor: Option<i16>,
    /// Its own settings, as names and values.
    pub configs: &'t [(String, String)],
}

impl Admin {
    /// Creates a topic. Its partitions may have no leaders yet.
    pub fn create_topic(&mut self, new: &NewTopic<'_>) -> Result<()> {
        self.send_create_topic(new, false)
    }

    /// Asks whether the cluster would create it.
    pub fn check_topic(&mut self, new: &NewTopic<'_>) -> Result<()> {
        self.send_create_topic(new, true)
    }

    fn send_create_topic(&mut self, new: &NewTopic<'_>, validate_only: bool) -> Result<()> {
        let name = new.name;
        if self.topic(name).is_ok() {
            return check(ErrorCode::TopicAlreadyExists, Some(&format!("topic {name} exists")));
        }
        let configs = new.configs.iter().map(|(name, it)| RequestConfig { name, value: Some(it) });
        let topic = RequestTopic {
            name,
            num_partitions: new.partitions.unwrap_or(-1),
            replication_factor: new.replication_factor.unwrap_or(-1),
            configs: configs.collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic].into(),
            timeout_ms: self.timeout_ms(),
            validate_only,
        };
        self.change(&request, ErrorCode::TopicAlreadyExists, |response| {
            response
                .topics
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
        })
    }

    /// Grows a topic to so many partitions. With `validate_only` it changes nothing.
    pub fn add_partitions(&mut self, name: &str, count: i32, validate_only: bool) -> Result<()> {
        let topics =
            vec![create_partitions::RequestTopic { name, count, assignments: None }].into();
        let request =
            CreatePartitionsRequest { topics, timeout_ms: self.timeout_ms(), validate_only };
        self.change(&request, ErrorCode::InvalidPartitions, |response| {
            response
                .topics
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
        })
    }

    /// Waits until a new topic has so many partitions, and their leaders serve.
    pub fn await_leaders(&mut self, name: &str, partitions: usize) -> Result<Topic> {
        self.retry(|admin| match admin.topic(name) {
            Ok(topic) if topic.partitions.len() >= partitions => {
                all(admin.offsets(&topic.ids(), OffsetSpec::Latest)?).map(|_| topic)
            }
            Err(error) if error.code() != Some(ErrorCode::UnknownTopicOrPartition) => Err(error),
            _ => Err(ErrorCode::LeaderNotAvailable.into()),
        })
    }

    /// Deletes a topic with all its records.
    pub fn delete_topic(&mut self, name: &str) -> Result<()> {
        let request = DeleteTopicsRequest {
            topic_names: vec![name].into(),
            timeout_ms: self.timeout_ms(),
            ..Default::default()
        };
        let deleted = self.change(&request, ErrorCode::UnknownTopicOrPartition, |response| {
            response
                .topics
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
        });
        deleted.map_err(|error| error.of(name))
    }
}
