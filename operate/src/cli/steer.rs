//! The verbs of `ringbolt cluster` that the controller decides: features, elections, and a broker's removal.

use std::hash::{BuildHasher as _, RandomState};

use client::admin::{Admin, Election, Feature, To, Topic, all, check};
use config::units::plural;
use coordinator::cluster::features::{DEFAULTS_VERSION, METADATA_VERSION};
use serde_json::json;
use wire::ErrorCode;
use wire::unregister_broker::UnregisterBrokerRequest;
use wire::update_features::{FeatureUpdate, UpdateFeaturesRequest};

use super::output::{Confirm, DRY_RUN, progress, table};
use super::{Connection, Exit, Outcome, topic};

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Show the level of each feature, and the levels that all running brokers support.
    Features,
    /// Finalize metadata.version and defaults.version, after every node runs the new release.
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
    /// The feature [default: metadata.version, and without --level also defaults.version]
    #[arg(long)]
    feature: Option<String>,
    /// Its new level [default: the highest that all brokers support]
    #[arg(long, value_name = "N")]
    level: Option<i16>,
    /// Ask the controller whether it would agree, say what would change, and change nothing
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

/// The behaviour that changes once `defaults.version` is finalized.
const NEW_DEFAULTS: [&str; 4] = [
    "Unless default.replication.factor is set, a new topic has one replica for each broker, up to three. \
     Existing topics keep their replicas.",
    "Unless min.insync.replicas is set, acks=all needs two replicas in sync in each new or existing topic \
     with three or more replicas. Reads and acks=1 still need one.",
    "The brokers' default.replication.factor, num.partitions and min.insync.replicas count where the \
     controller has none.",
    "Several nodes with fewer than three brokers expect more of them for a topic with the default \
     replicas, unless default.replication.factor or offsets.topic.replication.factor is below 3.",
];

/// The change of one feature's level.
#[derive(serde::Serialize)]
struct Step {
    feature: String,
    from: i16,
    to: i16,
}

impl Step {
    /// Lets the controller carry it out, or only check it.
    fn request(&self, admin: &mut Admin, validate_only: bool) -> Outcome {
        let (feature, max_version_level) = (self.feature.as_str(), self.to);
        let feature_updates =
            vec![FeatureUpdate { feature, max_version_level, ..Default::default() }].into();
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
        })?;
        Ok(())
    }
}

impl Upgrade {
    fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let feature = self.feature.as_deref().unwrap_or(METADATA_VERSION);
        let all = features(admin)?;
        let found = all.iter().find(|it| it.name == feature);
        let found = found
            .ok_or(format!("there is no feature {feature}: see `ringbolt cluster features`"))?;
        let (from, to) = (found.level, self.level.unwrap_or(found.max));
        let mut steps = Vec::new();
        if from != to {
            // Release f34460d reports success for streams.version, which it lacks.
            if found.max == 0 && to > 0 {
                return Err(
                    format!("some brokers do not support {feature}: upgrade them first").into()
                );
            }
            steps.push(Step { feature: feature.into(), from, to });
        }
        let is_plain = self.feature.is_none() && self.level.is_none();
        if is_plain && let Some(defaults) = all.iter().find(|it| it.name == DEFAULTS_VERSION) {
            if defaults.max == 0 {
                return Err(format!(
                    "some brokers do not support {DEFAULTS_VERSION}: upgrade them first"
                )
                .into());
            }
            if defaults.level < defaults.max {
                steps.push(Step {
                    feature: DEFAULTS_VERSION.into(),
                    from: defaults.level,
                    to: defaults.max,
                });
            }
        }
        let has_new_defaults =
            steps.iter().any(|it| it.feature == DEFAULTS_VERSION && it.from == 0);
        let changes: &[&str] = if has_new_defaults { &NEW_DEFAULTS } else { &[] };
        let value = json!({ "feature": feature, "from": from, "to": to, "steps": steps, "changes": changes });
        if steps.is_empty() {
            return connection.show(
                &value,
                format!(
                    "{feature} stays at {to}. The highest level that all brokers support is {}.",
                    found.max
                ),
            );
        }
        let mut effects = String::from_iter(changes.iter().map(|it| format!("- {it}\n")));
        if has_new_defaults {
            effects.insert_str(0, &format!("With {DEFAULTS_VERSION} 1:\n"));
        }
        let list = |verb: &str| {
            let each = steps
                .iter()
                .map(|it| format!("{}{verb} from {} to {}", it.feature, it.from, it.to));
            Vec::from_iter(each).join(", and ")
        };
        if self.dry_run {
            steps.iter().try_for_each(|it| it.request(admin, true))?;
            return connection.show(&value, format!("{effects}{}. {DRY_RUN}", list(" can go")));
        }
        self.confirm.ask(format!(
            "{effects}Raise {}? No node can go back to a release without that level.",
            list("")
        ))?;
        steps.iter().try_for_each(|it| it.request(admin, false))?;
        connection.show(&value, format!("Raised {}.", list("")))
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
