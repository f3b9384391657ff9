//! The verbs of `ringbolt cluster` that the controller decides: features, elections, and a broker's removal.

use std::hash::{BuildHasher as _, RandomState};

use net::wire::ErrorCode;
use net::wire::unregister_broker::UnregisterBrokerRequest;
use net::wire::update_features::{FeatureUpdate, UpdateFeaturesRequest};
use serde_json::json;

use super::output::{Confirm, DRY_RUN, progress, table};
use super::{Connection, Exit, Outcome, topic};
use crate::admin::{Admin, Election, Feature, To, Topic, all, check};
use crate::units::plural;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Show the level of each feature, and the levels that all running brokers support.
    Features,
    /// Finalize metadata.version, after every node runs the new release.
    Upgrade(Upgrade),
    /// Hand partitions back to their preferred leaders.
    Elect(Elect),
    /// Strike off a broker that is stopped for good.
    Unregister {
        /// Its node.id
        id: i32,
        /// Do so although partitions still name it as a replica
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Print a random cluster.id for a new cluster.
    NewId,
}

#[derive(clap::Args, Debug)]
pub(super) struct Upgrade {
    /// The feature
    #[arg(long, default_value = "metadata.version")]
    feature: String,
    /// Its new level [default: the highest that all brokers support]
    #[arg(long, value_name = "N")]
    level: Option<i16>,
    /// Ask the controller whether it would agree, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(clap::Args, Debug)]
pub(super) struct Elect {
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Only these partitions of --topic
    #[arg(short, long, value_name = "N", value_delimiter = ',', requires = "topic")]
    partition: Vec<i32>,
    /// Let replicas that are out of sync lead the offline partitions instead. This loses records
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Verb {
    pub(super) fn run(self, connection: &Connection) -> Outcome {
        let admin = &mut connection.admin()?;
        match self {
            Verb::Features => {
                let features = features(admin)?;
                let rows = features.iter().map(|it| {
                    [it.name.clone(), it.level.to_string(), format!("{} to {}", it.min, it.max)]
                });
                connection.show(&features, table(["FEATURE", ">LEVEL", "SUPPORTED"], rows))
            }
            Verb::Upgrade(upgrade) => upgrade.run(connection, admin),
            Verb::Elect(elect) => elect.run(connection, admin),
            Verb::Unregister { id, force, confirm } => {
                if admin.cluster()?.broker(id).is_some_and(|broker| !broker.fenced) {
                    return Err(format!("broker {id} is running: empty it (see `ringbolt cluster drain --help`), and stop it").into());
                }
                let partitions = admin.topics()?.into_iter().flat_map(|topic| topic.partitions);
                let held = partitions.filter(|it| it.replicas.contains(&id)).count();
                if held > 0 && !force {
                    return Err(format!("broker {id} still has {}: empty it (see `ringbolt cluster drain --help`), or use --force", plural(held, "replica")).into());
                }
                confirm.ask(format!("Unregister broker {id}?"))?;
                let request = UnregisterBrokerRequest { broker_id: id };
                progress("Unregistering", |_| {
                    admin.change(&request, ErrorCode::BrokerIdNotRegistered, |it| {
                        check(it.error_code, it.error_message.as_deref())
                    })
                })?;
                connection
                    .show(&json!({ "unregistered": id }), format!("Unregistered broker {id}."))
            }
            Verb::NewId => {
                let id = new_id();
                connection.show(&id, &id)
            }
        }
    }
}

/// A random UUID in Kafka's spelling.
pub(super) fn new_id() -> String {
    let random = RandomState::new();
    engine::ids::TopicId::random(random.hash_one(0), random.hash_one(1)).to_string()
}

/// The features, with the range that all running brokers share.
fn features(admin: &mut Admin) -> Outcome<Vec<Feature>> {
    let each = progress("Asking the brokers", |_| {
        admin.each_broker(|admin, id| admin.features(To::Broker(id)))
    })?;
    let each = all(each)?;
    let mut shared: Vec<Feature> = each.values().flatten().cloned().collect();
    shared.sort_by(|a, b| a.name.cmp(&b.name));
    shared.dedup_by(|a, b| a.name == b.name);
    for feature in &mut shared {
        for others in each.values() {
            let other = others.iter().find(|it| it.name == feature.name);
            let (level, min, max) = other.map_or((0, 0, 0), |it| (it.level, it.min, it.max));
            (feature.level, feature.min, feature.max) =
                (feature.level.max(level), feature.min.max(min), feature.max.min(max));
        }
    }
    Ok(shared)
}

impl Upgrade {
    fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let feature = self.feature.as_str();
        let found = features(admin)?.into_iter().find(|it| it.name == feature);
        let found = found
            .ok_or(format!("there is no feature {feature}: see `ringbolt cluster features`"))?;
        let (from, to) = (found.level, self.level.unwrap_or(found.max));
        let value = json!({ "feature": feature, "from": from, "to": to });
        if from == to {
            return connection.show(
                &value,
                format!(
                    "{feature} stays at {to}. The highest level that all brokers support is {}.",
                    found.max
                ),
            );
        }
        // Release f34460d reports success for streams.version, which it lacks.
        if found.max == 0 && to > 0 {
            return Err(format!("some brokers do not support {feature}: upgrade them first").into());
        }
        let mut update = |validate_only| {
            let feature_updates =
                vec![FeatureUpdate { feature, max_version_level: to, ..Default::default() }].into();
            let request = UpdateFeaturesRequest {
                timeout_ms: admin.timeout_ms(),
                feature_updates,
                validate_only,
            };
            progress("Asking the controller", |_| {
                admin.call(To::Controller, &request, |response| {
                    check(response.error_code, response.error_message.as_deref())?;
                    response
                        .results
                        .iter()
                        .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
                })
            })
        };
        if self.dry_run {
            update(true)?;
            return connection
                .show(&value, format!("{feature} can go from {from} to {to}. {DRY_RUN}"));
        }
        self.confirm.ask(format!("Raise {feature} from {from} to {to}? No node can go back to a release without that level."))?;
        update(false)?;
        connection.show(&value, format!("Raised {feature} from {from} to {to}."))
    }
}

impl Elect {
    fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let mut topics = match &self.topic {
            Some(name) => vec![topic::find(admin, name)?],
            None => admin.topics()?,
        };
        for topic in &mut topics {
            let named = topic::select(topic, &self.partition)?;
            topic.partitions.retain(|it| {
                let is_due = it.leader.is_none()
                    || !self.unclean && it.leader.as_ref() != it.replicas.first();
                is_due && named.binary_search_by_key(&it.partition, |id| id.partition).is_ok()
            });
        }
        let ids = Vec::from_iter(topics.iter().flat_map(Topic::ids));
        if ids.is_empty() {
            return connection.show(&ids, "No partition needs an election.");
        } else if self.unclean {
            self.confirm.ask(format!(
                "Let replicas that are out of sync lead {}? The records that they lack are lost.",
                plural(ids.len(), "partition")
            ))?;
        }
        let kind = if self.unclean { Election::Unclean } else { Election::Preferred };
        let each = progress("Electing", |_| admin.elect(kind, &ids))?;
        let values = each.iter().map(|(id, it)| json!({ "topic": id.topic, "partition": id.partition, "error": it.as_ref().err() }));
        let rows = each.iter().map(|(id, it)| {
            [id.to_string(), it.as_ref().err().map_or("elected".into(), ToString::to_string)]
        });
        connection.show(&Vec::from_iter(values), table(["PARTITION", "RESULT"], rows))?;
        if each.values().all(Result::is_ok) { Ok(()) } else { Err(Exit(1).into()) }
    }
}
