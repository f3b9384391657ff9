//! The state that a file declares, or that a cluster has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use client::admin::acls::Rule;
use config::admin::SCHEMAS_TOPIC;
use security::scram::Hash;
use serde::Deserialize;

/// The parts of a file. One that a file leaves out is not managed by it.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Cluster,
    Topics,
    Users,
    Acls,
    Quotas,
}

/// Settings by name, with values as Kafka spells them.
pub(crate) type Settings = BTreeMap<String, String>;
/// The types and names of a quota's entity, sorted. No name is the default entity.
pub(crate) type Entity = Vec<(String, Option<String>)>;

/// Each section, unless it is left out.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    /// The dynamic settings of all brokers.
    pub cluster: Option<Settings>,
    pub topics: Option<BTreeMap<String, Topic>>,
    pub users: Option<BTreeMap<String, User>>,
    pub acls: Option<BTreeSet<Rule>>,
    pub quotas: Option<BTreeMap<Entity, BTreeMap<String, f64>>>,
}

/// A topic. A number that a file leaves out is the cluster's default at first, and is never changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topic {
    pub partitions: Option<i32>,
    /// The least and the most replicas of its partitions.
    pub replicas: Option<(i16, i16)>,
    pub config: Settings,
}

/// A user with a password (SCRAM).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    /// `None`: those that the user has, or both for a new one.
    pub mechanisms: Option<BTreeSet<Mechanism>>,
    pub password: Option<PasswordSource>,
}

/// The place of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PasswordSource {
    Variable(String),
    File(PathBuf),
}

/// A mechanism, with Kafka's number.
#[derive(
    clap::ValueEnum,
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Deserialize,
    serde::Serialize,
)]
pub(crate) enum Mechanism {
    #[value(name = "SCRAM-SHA-256")]
    #[serde(rename = "SCRAM-SHA-256")]
    Sha256 = 1,
    #[value(name = "SCRAM-SHA-512")]
    #[serde(rename = "SCRAM-SHA-512")]
    Sha512 = 2,
}

impl Mechanism {
    pub(crate) const ALL: [Mechanism; 2] = [Mechanism::Sha256, Mechanism::Sha512];

    pub(crate) fn hash(self) -> Hash {
        if self == Mechanism::Sha256 { Hash::Sha256 } else { Hash::Sha512 }
    }

    pub(crate) fn name(self) -> &'static str {
        client::admin::principals::mechanism(self as i8)
    }
}

impl State {
    /// The sections that it has.
    pub(crate) fn sections(&self) -> Vec<Section> {
        let all = [
            (Section::Cluster, self.cluster.is_some()),
            (Section::Topics, self.topics.is_some()),
            (Section::Users, self.users.is_some()),
            (Section::Acls, self.acls.is_some()),
            (Section::Quotas, self.quotas.is_some()),
        ];
        all.into_iter().filter(|it| it.1).map(|it| it.0).collect()
    }
}

/// Whether brokers or a schema registry keep their own state in a topic. No export has it, and nothing prunes it.
pub(crate) fn is_system_topic(name: &str) -> bool {
    name.starts_with("__") || name == SCHEMAS_TOPIC
}

/// The same for a setting that a move of replicas makes for its time, or that protects a bucket from a copy of its cluster.
pub(crate) fn is_system_setting(name: &str) -> bool {
    name.contains(".throttled.") || name == "remote.log.storage.read.only"
}
