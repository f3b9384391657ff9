//! The registry's log: the first partition of `_schemas`, through Kafka's protocol and with the node's identity.
//!
//! The topic is created at the first write. Until then a link can bring one from another cluster.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::admin::{Admin, Alter, Error, FetchOptions, NewTopic, OffsetSpec, Resource, Result};
use client::admin::{Target, TopicPartition, only};
use config::admin::SCHEMAS_TOPIC;
use coordinator::image::Image;
use engine::batch::NewRecord;
use engine::time::Timestamp;
use net::process::Node;
use registry::{AppendError, Chunk, Log, RawRecord, Tail};
use wire::ErrorCode;

use super::identity;

/// The time for one broker to respond. The registry tries again until a request's own time is over.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for the commit of another node's write.
const WINNER_WAIT_MAX: Duration = Duration::from_millis(200);
const POLICY: (&str, &str) = ("cleanup.policy", "compact");
/// The settings of a new topic. No default of the brokers may cost it a record. JSON may double the longest schema.
const CONFIGS: [(&str, &str); 4] = [
    POLICY,
    ("flush.messages", "1"),
    ("max.message.bytes", "4194304"),
    ("unclean.leader.election.enable", "false"),
];

pub(super) struct TopicLog {
    node: Arc<Node>,
    id: TopicPartition,
    /// A write that waits for its commit does not hold up reads.
    reader: Mutex<Admin>,
    writer: Mutex<Admin>,
}

impl TopicLog {
    pub(super) fn new(node: &Arc<Node>) -> Result<TopicLog> {
        let target = Target {
            client_id: "ringbolt-registry".into(),
            timeout: TIMEOUT,
            ..identity::target(node)?
        };
        let [reader, writer] = [target.clone(), target].map(|it| Mutex::new(Admin::new(it)));
        Ok(TopicLog {
            node: node.clone(),
            id: TopicPartition::new(SCHEMAS_TOPIC, 0),
            reader,
            writer,
        })
    }

    fn fetch(&self, admin: &mut Admin, from: i64, wait: Duration) -> Result<Chunk> {
        let options = FetchOptions { wait, ..FetchOptions::default() };
        let fetched = only(admin.fetch(&BTreeMap::from([(self.id.clone(), from)]), options)?)?;
        let records = fetched.records.into_iter();
        let records = records
            .map(|it| (it.offset, RawRecord { key: it.key.unwrap_or_default(), value: it.value }));
        Ok(Chunk { records: records.collect(), next: fetched.next })
    }

    fn offset(&self, admin: &mut Admin, spec: OffsetSpec) -> Result<i64> {
        only(admin.offsets(std::slice::from_ref(&self.id), spec)?)
    }

    /// Makes the topic keep its records. One that a client or a link has created may have the default policy, which deletes
    /// them. A mirror follows its source until it is promoted.
    fn protect(&self, admin: &mut Admin, image: &Image) -> Result<()> {
        let Some(topic) = image.topic(SCHEMAS_TOPIC) else { return Ok(()) };
        let is_mirror = image.cluster().links().read_only(topic.id).is_some();
        if is_mirror || topic.overrides.get(POLICY.0).is_some_and(|it| it == POLICY.1) {
            return Ok(());
        }
        admin.alter_configs(
            &Resource::Topic(SCHEMAS_TOPIC.into()),
            &[(POLICY.0, Alter::Set(POLICY.1))],
        )?;
        tracing::warn!("the schema registry has set cleanup.policy=compact on {SCHEMAS_TOPIC}");
        Ok(())
    }

    /// Creates the topic, unless it exists.
    fn prepare(&self, admin: &mut Admin) -> Result<()> {
        let image = self.node.metrics.image();
        match image.topic(SCHEMAS_TOPIC) {
            Some(_) => self.protect(admin, &image),
            None => {
                let new = NewTopic {
                    name: SCHEMAS_TOPIC,
                    partitions: Some(1),
                    replication_factor: (image.brokers().count() >= 3).then_some(3),
                    configs: &CONFIGS.map(|(name, value)| (name.into(), value.into())),
                };
                match admin.create_topic(&new) {
                    Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error),
                    _ => admin.await_leaders(SCHEMAS_TOPIC, 1).map(drop),
                }
            }
        }
    }
}

fn with<T>(admin: &Mutex<Admin>, work: impl FnOnce(&mut Admin) -> Result<T>) -> Result<T> {
    work(&mut admin.lock().unwrap_or_else(PoisonError::into_inner))
}

fn explained(error: &Error) -> String {
    match error.code() {
        Some(ErrorCode::TopicAuthorizationFailed) => {
            format!("{error}; each broker's own principal belongs in super.users")
        }
        Some(ErrorCode::InvalidRequiredAcks) => {
            format!(
                "the leader of {SCHEMAS_TOPIC} has a release without the registry; upgrade all brokers"
            )
        }
        _ => error.to_string(),
    }
}

impl Log for TopicLog {
    fn tail(&self) -> std::result::Result<Tail, String> {
        let image = self.node.metrics.image();
        if image.broker(self.node.config.node_id).is_none_or(|it| it.fenced) {
            return Err("this broker does not serve".into());
        }
        let Some(topic) = image.topic(SCHEMAS_TOPIC) else { return Ok(Tail::default()) };
        let leader_epoch = topic.partitions().next().map(|it| it.1.leader_epoch.0);
        let epoch = BuildHasherDefault::<DefaultHasher>::new().hash_one((topic.id, leader_epoch));
        let end = with(&self.reader, |admin| {
            // Reads go on without a controller, and the next round tries again.
            _ = self.protect(admin, &image);
            self.offset(admin, OffsetSpec::Stable)
        });
        end.map(|end| Tail { end, epoch }).map_err(|error| explained(&error))
    }

    fn read(&self, from: i64) -> std::result::Result<Chunk, String> {
        let read = with(&self.reader, |admin| match self.fetch(admin, from, Duration::ZERO) {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                let next = self.offset(admin, OffsetSpec::Earliest)?;
                if next > from { Ok(Chunk { records: Vec::new(), next }) } else { Err(error) }
            }
            fetched => fetched,
        });
        read.map_err(|error| explained(&error))
    }

    fn append(&self, offset: i64, records: &[RawRecord]) -> std::result::Result<(), AppendError> {
        let timestamp = Timestamp(config::units::now());
        let records = Vec::from_iter(records.iter().map(|it| NewRecord {
            timestamp,
            key: Some(&it.key),
            value: it.value.as_deref(),
            headers: &[],
        }));
        let is_conflict = |error: &Error| error.code() == Some(ErrorCode::OffsetOutOfRange);
        let appended = with(&self.writer, |admin| {
            self.prepare(admin)?;
            let appended = admin.append_at(&self.id, offset, &records);
            if appended.as_ref().is_err_and(is_conflict) {
                _ = self.fetch(admin, offset, WINNER_WAIT_MAX);
            }
            appended
        });
        appended.map_err(|error| match error {
            _ if is_conflict(&error) => AppendError::Conflict,
            Error::NoBroker(_) | Error::Refused(ErrorCode::UnknownTopicOrPartition, _) => {
                AppendError::Unknown(error.to_string())
            }
            _ if error.is_retriable() => AppendError::Unknown(error.to_string()),
            _ => AppendError::Refused(format!(
                "{SCHEMAS_TOPIC} takes no writes: {}.",
                explained(&error)
            )),
        })
    }
}
