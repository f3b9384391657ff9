//! `ringbolt link check`: reads a source as a link would, and says what would not move.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use ::config::units::plural;
use client::admin::{Admin, Config, Error, OffsetSpec, Resource, Result, To, Topic, check};
use coordinator::cluster::links::Link;
use engine::batch::MAGIC;
use engine::config::{self, EngineLimits, LogOverrides};
use security::allowlist::{self, Allowlist};
use serde::Serialize;
use serde_json::json;
use wire::Records;
use wire::fetch::{FetchRequest, RequestPartition, RequestTopic};
use wire::scram_credentials::DescribeUserScramCredentialsRequest;

use crate::cli::output::{list, progress, table};
use crate::cli::{Connection, Outcome};
use crate::link::topics;

/// Position of a batch's format.
const MAGIC_AT: usize = 16;

#[derive(clap::Args, Debug)]
pub(super) struct Check {
    /// A Kafka client's properties for the source
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The topics to mirror: a regular expression for whole names
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    topics: String,
    /// Topics to leave out
    #[arg(long, value_name = "REGEX", default_value = "", hide_default_value = true)]
    exclude_topics: String,
}

#[derive(Serialize)]
struct Finding {
    /// Whether records would not be copied.
    blocks: bool,
    subject: String,
    text: String,
}

fn finding(blocks: bool, subject: &str, text: impl ToString) -> Finding {
    Finding { blocks, subject: subject.into(), text: text.to_string() }
}

impl Check {
    pub(super) fn run(self, connection: &Connection, local: &mut Admin) -> Outcome {
        let mut link =
            Link { topics: self.topics, excluded_topics: self.exclude_topics, ..super::blank() };
        let source = &mut super::connect(&self.from, &mut link, connection)?;
        let mut found = source.topics()?;
        found.retain(topics::filter(&link)?);
        let mut defaults = BTreeMap::new();
        let mut findings = progress("Reading the source", |bar| {
            bar.set_length(found.len() as u64);
            let each =
                bar.wrap_iter(found.iter()).map(|topic| of_topic(source, topic, &mut defaults));
            Vec::from_iter(each.flatten())
        });
        let brokers = local.cluster()?.controller;
        let own =
            brokers.and_then(|id| local.configs(&Resource::Broker(id)).ok()).unwrap_or_default();
        findings.extend(of_target(local, &link, &found, &own)?);
        findings.extend(of_defaults(&defaults, &own));
        findings.extend(topics::warning_without_ids(&found).map(|it| finding(false, "source", it)));
        findings.extend(of_allowlists(local, &link)?);
        findings.extend(of_cluster(source));
        findings.sort_by_key(|it| !it.blocks);
        let partitions: usize = found.iter().map(|it| it.partitions.len()).sum();
        let rows = findings.iter().map(|it| {
            [if it.blocks { "blocks" } else { "note" }.into(), it.subject.clone(), it.text.clone()]
        });
        let text = format!(
            "The cluster {} has {} with {} to mirror.\n\n{}",
            link.source,
            plural(found.len(), "topic"),
            plural(partitions, "partition"),
            table(["KIND", "SUBJECT", "FINDING"], rows)
        );
        let value = json!({ "source_cluster": link.source, "topics": found.len(), "partitions": partitions, "findings": findings });
        connection.show(&value, text)?;
        match findings.iter().filter(|it| it.blocks).count() {
            0 => Ok(()),
            count => {
                Err(format!("{} would keep records from being copied", plural(count, "finding"))
                    .into())
            }
        }
    }
}

/// Adds to `defaults` those of the source that the topic has, and that its mirror does not take.
fn of_topic(
    source: &mut Admin,
    topic: &Topic,
    defaults: &mut BTreeMap<String, String>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    match source.configs(&Resource::Topic(topic.name.clone())) {
        Err(error) => findings.push(finding(true, &topic.name, format!("its settings: {error}"))),
        Ok(configs) => {
            let local =
                configs.iter().filter(|it| it.source == "topic" && topics::is_local(&it.name));
            let (taken, mut left) = topics::settings(&configs);
            let usual =
                configs.iter().filter(|it| it.source != "topic" && !taken.contains_key(&it.name));
            defaults.extend(usual.filter_map(|it| Some((it.name.clone(), it.value.clone()?))));
            left.extend(local.map(|it| (it.name.clone(), it.value.clone().unwrap_or_default())));
            if !left.is_empty() {
                let left = list(left.iter().map(|(name, value)| format!("{name}={value}")));
                findings.push(finding(
                    false,
                    &topic.name,
                    format!("these settings are not copied: {left}"),
                ));
            }
        }
    }
    findings.extend(
        read_first_batches(source, topic).err().map(|error| finding(true, &topic.name, error)),
    );
    findings
}

/// Old formats come first in a log.
fn read_first_batches(source: &mut Admin, topic: &Topic) -> Result<()> {
    let starts = source.all_offsets(&topic.ids(), OffsetSpec::Earliest)?;
    for (known, (id, start)) in topic.partitions.iter().zip(starts) {
        let leader = known.leader.ok_or_else(|| Error::Invalid(format!("{id} has no leader")))?;
        let partition = RequestPartition {
            partition: id.partition,
            fetch_offset: start,
            partition_max_bytes: 1,
            ..Default::default()
        };
        let topics = vec![RequestTopic {
            topic: &id.topic,
            partitions: vec![partition].into(),
            ..Default::default()
        }];
        let request = FetchRequest { max_bytes: 1, topics: topics.into(), ..Default::default() };
        source.call(To::Broker(leader), &request, |response| {
            check(response.error_code, None)?;
            let Some(part) = response.topics.first().and_then(|it| it.partitions.first()) else { return Ok(()) };
            check(part.error_code, None).map_err(|error| error.of("reading it"))?;
            match part.records {
                Some(Records::Here(bytes)) if bytes.get(MAGIC_AT).is_some_and(|it| *it < MAGIC) => Err(Error::Invalid(format!(
                    "partition {} begins with records of before Kafka 0.11: delete them, or let them expire",
                    id.partition
                ))),
                _ => Ok(()),
            }
        })?;
    }
    Ok(())
}

/// The source's defaults that would change a topic under the settings of a broker here.
fn of_defaults(defaults: &BTreeMap<String, String>, own: &[Config]) -> Option<Finding> {
    let own = own.iter().filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?)));
    let own = LogOverrides::from_broker(own).unwrap_or_default();
    let effective = |topic: &LogOverrides| config::effective(topic, &own, &EngineLimits::default());
    let differs = |(name, value): &(&String, &String)| {
        let mut topic = LogOverrides::default();
        config::parse(name, value).into_iter().for_each(|change| topic.apply(change));
        effective(&topic) != effective(&LogOverrides::default())
    };
    let different = Vec::from_iter(
        defaults.iter().filter(differs).map(|(name, value)| format!("{name}={value}")),
    );
    (!different.is_empty()).then(|| {
        let text =
            format!("mirrors get this cluster's defaults in place of these: {}", list(different));
        finding(false, "defaults", text)
    })
}

fn of_target(
    local: &mut Admin,
    link: &Link,
    found: &[Topic],
    own: &[Config],
) -> Outcome<Vec<Finding>> {
    let links = local.retry(Admin::links)?;
    let mirrored =
        links.iter().filter(|it| it.link.source == link.source).flat_map(|it| &it.mirrors);
    let mut taken = BTreeSet::from_iter(local.topics()?.into_iter().map(|it| it.name));
    mirrored.for_each(|mirror| _ = taken.remove(&mirror.topic));
    let clashes = found.iter().filter(|it| taken.contains(&it.name));
    let mut findings = Vec::from_iter(
        clashes.map(|it| finding(true, &it.name, "a topic of this name exists here")),
    );
    let widest =
        found.iter().flat_map(|it| &it.partitions).map(|it| it.replicas.len()).max().unwrap_or(0);
    let default = own.iter().find(|it| it.name == "default.replication.factor");
    let default = default.and_then(|it| it.value.as_ref()?.parse().ok());
    if let Some(default) = default.filter(|default: &usize| *default < widest) {
        let text = format!(
            "the source has up to {widest}, and mirrors get {default} without --replication-factor"
        );
        findings.push(finding(false, "replicas", text));
    }
    Ok(findings)
}

/// The entries that the brokers here lack for the link. Without the right to read their settings, that is a note.
fn of_allowlists(local: &mut Admin, link: &Link) -> Outcome<Vec<Finding>> {
    let check = |allowlist| net::mirror::check_allowed(&link.client.0, &allowlist);
    if check(Allowlist::default()).is_ok() {
        return Ok(Vec::new());
    }
    let mut findings = Vec::new();
    for id in local.cluster()?.brokers.iter().map(|it| it.id) {
        let configs = local.configs(&Resource::Broker(id)).unwrap_or_default();
        let find = |name: &str| configs.iter().find(|it| it.name == name);
        if let Err(unlisted) = check(Allowlist::of_settings(|name| find(name)?.value.as_deref())) {
            let is_known = find(allowlist::FILES).is_some();
            findings.push(finding(is_known, &format!("broker {id}"), unlisted));
        }
    }
    Ok(findings)
}

fn of_cluster(source: &mut Admin) -> Vec<Finding> {
    let mut findings = Vec::new();
    let request = DescribeUserScramCredentialsRequest::default();
    let users = source.call_once(To::Any, &request, |response| {
        check(response.error_code, None)?;
        Ok(Vec::from_iter(response.results.iter().map(|it| it.user.to_string())))
    });
    match users {
        Ok(users) if users.is_empty() => {}
        Ok(users) => findings.push(finding(
            false,
            "logins",
            format!("no API gives out passwords, so create these users anew: {}", list(users)),
        )),
        Err(error) => findings.push(finding(
            false,
            "logins",
            format!("they are not copied, and cannot be listed: {error}"),
        )),
    }
    let groups = source.list_groups().unwrap_or_default().into_values().flatten().flatten();
    let shared = groups.filter(|it| it.protocol == "share");
    findings.extend(
        shared.map(|it| finding(false, &it.name, "the state of a share group is not copied")),
    );
    findings.push(finding(
        false,
        "cluster",
        "quotas, delegation tokens, and the settings of brokers and groups are not copied",
    ));
    findings
}
