//! `ringbolt topic`: creates, grows, trims, restores and deletes topics.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use ::config::units;
use ::config::units::{count, plural};
use client::admin;
use client::admin::{Admin, NewTopic, OffsetSpec, Topic, TopicPartition, all};
use serde_json::json;
use wire::ErrorCode;

use super::output::{Confirm, DRY_RUN, list, note, progress, table};
use super::{Connection, Outcome, config};
use crate::declared::{model, observe, plan};

mod alter;
mod restore;
mod show;

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the topics with their sizes and problems.
    #[command(alias = "ls")]
    List {
        /// Also list the brokers' own topics
        #[arg(long)]
        internal: bool,
    },
    /// Show a topic's partitions and settings, and where it hurts.
    Describe {
        /// The topic
        topic: String,
    },
    /// Create a topic, and wait until its partitions have leaders.
    Create {
        /// The topic
        topic: String,
        /// How many partitions [default: the brokers' num.partitions]
        #[arg(short, long, value_name = "N")]
        partitions: Option<i32>,
        #[command(flatten)]
        layout: Layout,
        /// Succeed if the topic exists, and leave it as it is; a warning names each difference
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Add partitions, or change the replication factor. For settings, see `ringbolt config set --topic`.
    Alter(alter::Alter),
    /// Delete the oldest records of a topic.
    Trim(Trim),
    /// Create tiered topics from the bucket, with their settings and the saved offsets of their groups.
    Restore(restore::Line),
    /// Delete topics with all their records.
    Delete {
        /// The topics
        #[arg(required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct Layout {
    /// How many replicas [default: default.replication.factor, or one for each broker up to 3]
    #[arg(short, long, alias = "replicas", value_name = "N")]
    replication_factor: Option<i16>,
    /// A setting of the topic, such as retention.ms=7d or cleanup.policy=compact
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = config::setting)]
    config: Vec<(String, String)>,
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("to").required(true))]
struct Trim {
    /// The topic
    topic: String,
    /// Trim these partitions only
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<i32>,
    /// Delete the records below this offset
    #[arg(long, group = "to", value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Delete the records before a time: 2026-12-25T08:30 (UTC unless it has a zone), or "2h ago"
    #[arg(long, group = "to", value_name = "TIME", allow_hyphen_values = true, value_parser = time)]
    to_datetime: Option<i64>,
    /// Delete all records
    #[arg(long, group = "to")]
    to_latest: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (connection, admin) = (&self.connection, &mut self.connection.admin()?);
        match self.verb {
            Verb::List { internal } => show::all(connection, admin, internal),
            Verb::Describe { topic } => show::one(connection, admin, &topic),
            Verb::Create { topic, partitions, layout, if_not_exists, confirm } => {
                // No record is at stake yet, so a script is only told.
                let confirm = Confirm { yes: confirm.yes || !std::io::stdin().is_terminal() };
                let losses = admin::losses_of_new_topic(&topic, &layout.config);
                let plan = confirm.ask_about(&losses, "Create the topic anyway?")?;
                let done = match progress("Creating", |_| layout.create(admin, &topic, partitions))
                {
                    Err(error)
                        if if_not_exists && error.code() == Some(ErrorCode::TopicAlreadyExists) =>
                    {
                        layout.tell_differences(admin, &topic, partitions);
                        "Kept"
                    }
                    created => created.map(|()| "Created")?,
                };
                let topic = settled(admin, &topic, 1)?;
                connection.show(&topic, format!("{plan}{done} topic {}.", show::outline(&topic)))
            }
            Verb::Alter(alter) => alter.run(connection, admin),
            Verb::Trim(trim) => trim.run(connection, admin),
            Verb::Restore(line) => line.run(connection, admin),
            Verb::Delete { topics, confirm } => {
                topics.iter().try_for_each(|name| find(admin, name).map(drop))?;
                confirm.ask(format!("Delete {} with all records?", list(&topics)))?;
                progress("Deleting", |_| {
                    topics.iter().try_for_each(|name| admin.delete_topic(name))
                })?;
                connection
                    .show(&json!({ "deleted": topics }), format!("Deleted {}.", list(&topics)))
            }
        }
    }
}

impl Layout {
    /// Warns where a topic that exists is not as it was asked for.
    fn tell_differences(&self, admin: &mut Admin, name: &str, partitions: Option<i32>) {
        let replicas = self.replication_factor.map(|it| (it, it));
        let wanted =
            model::Topic { partitions, replicas, config: self.config.iter().cloned().collect() };
        match observe::topics(admin, Some(&[name])).map(|mut all| all.remove(name)) {
            Ok(found) => {
                let mut found = found.unwrap_or_default();
                found.config.retain(|name, _| wanted.config.contains_key(name));
                for step in plan::of_topic(name, &wanted, &found) {
                    note(format!(
                        "Warning: {name} exists, and did not get this change: {}.",
                        step.words().3
                    ));
                }
            }
            Err(error) => note(format!("Warning: {name} exists, and was not compared: {error}")),
        }
    }

    pub(super) fn create(
        &self,
        admin: &mut Admin,
        name: &str,
        partitions: Option<i32>,
    ) -> admin::Result<()> {
        admin.create_topic(&NewTopic {
            name,
            partitions,
            replication_factor: self.replication_factor,
            configs: &self.config,
        })
    }
}

/// Waits until a new topic has so many partitions, and their leaders serve.
pub(super) fn settled(admin: &mut Admin, name: &str, partitions: usize) -> admin::Result<Topic> {
    progress("Waiting for leaders", |_| admin.await_leaders(name, partitions))
        .map_err(|it| it.of("the change is made, but cannot be seen"))
}

impl Trim {
    fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let ids = select(&find(admin, &self.topic)?, &self.partition)?;
        let mut offsets = |spec| progress("Asking for offsets", |_| admin.all_offsets(&ids, spec));
        let starts = offsets(OffsetSpec::Earliest)?;
        let ends = offsets(self.to_datetime.map_or(OffsetSpec::Latest, OffsetSpec::Time))?;
        let (mut below, mut rows, mut plan, mut total) =
            (BTreeMap::new(), Vec::new(), Vec::new(), 0);
        for ((id, from), end) in starts.into_iter().zip(ends.into_values()) {
            let to = self.to_offset.unwrap_or(end).max(from);
            if to > end {
                return Err(format!(
                    "{id} ends at offset {end}: choose partitions with -p, or use --to-latest"
                )
                .into());
            }
            total += to - from;
            rows.push([
                id.partition.to_string(),
                from.to_string(),
                to.to_string(),
                count(to - from),
            ]);
            plan.push(
                json!({ "topic": id.topic, "partition": id.partition, "from": from, "to": to }),
            );
            below.extend((to > from).then_some((id, to)));
        }
        let table = table([">PARTITION", ">START", ">NEW-START", ">DELETED"], rows);
        if self.dry_run {
            return connection.show(&plan, format!("{table}\n\n{DRY_RUN}"));
        }
        let records = format!("{} of {}", plural(total, "record"), self.topic);
        let table = self.confirm.ask_below(table, format!("Delete {records}, read or not?"))?;
        progress("Trimming", |_| admin.retry(|admin| all(admin.delete_records(&below)?)))?;
        let space = "A segment's space returns when all its records are deleted";
        let is_all = self.to_offset.is_none() && self.to_datetime.is_none();
        let rest = if is_all { "; if some were not in sync yet, trim again" } else { "" };
        connection.show(&plan, format!("{table}Deleted {records}. {space}{rest}."))
    }
}

/// The topic, or an error that names a similar one.
pub(super) fn find(admin: &mut Admin, name: &str) -> Outcome<Topic> {
    match progress("Asking for the topic", |_| admin.topic(name)) {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            let names = admin
                .topics()?
                .into_iter()
                .map(|it| (strsim::osa_distance(name, &it.name), it.name));
            let near = names.min().filter(|it| (1..=2).contains(&it.0));
            let near = near.map(|it| format!("Did you mean {}? ", it.1)).unwrap_or_default();
            Err(format!("there is no topic {name}\n  {near}See `ringbolt topic list`, or run `ringbolt topic create {name}`.").into())
        }
        found => Ok(found?),
    }
}

/// These partitions of a topic, or all if none is named.
pub(super) fn select(topic: &Topic, partitions: &[i32]) -> Outcome<Vec<TopicPartition>> {
    let last = topic.partitions.len() as i32 - 1;
    if let Some(wrong) = partitions.iter().find(|it| !(0..=last).contains(*it)) {
        return Err(format!("{} has no partition {wrong}, only 0 to {last}", topic.name).into());
    }
    Ok(topic
        .ids()
        .into_iter()
        .filter(|id| partitions.is_empty() || partitions.contains(&id.partition))
        .collect())
}

/// Reads the value of a flag as a time.
pub(super) fn time(text: &str) -> Result<i64, String> {
    units::parse_time(text, units::now())
}
