//! `ringbolt link`: mirrors the topics of another cluster with their offsets, and takes them over.

use std::path::{Path, PathBuf};
use std::time::Duration;

use client::admin;
use client::admin::{
    Admin, Broker, LinkStatus, Loss, OffsetSpec, Target, TopicPartition, read_settings,
};
use config::{properties, units};
use coordinator::cluster::access::Hidden;
use coordinator::cluster::links::{Link, MirrorState};
use coordinator::controller::Transition;
use serde_json::json;

use super::output::{Confirm, note, progress};
use super::{Connection, Outcome};
use crate::link;

mod check;
mod status;
mod switch;

/// The default of `--sync-interval`, in ms.
const SYNC_MS: i32 = 5_000;

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  ringbolt link check --from old.properties
  ringbolt link create old --from old.properties --topics '.*'
  ringbolt link status old --wait
  ringbolt link promote old --topic orders
  ringbolt link failover old --all")]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Say what would not move from a source. A topic that cannot gives exit code 1.
    Check(check::Check),
    /// Make a link, and begin to copy.
    #[command(mut_arg("from", |it| it.required(true)), mut_arg("topics", |it| it.required(true)))]
    Create {
        /// A name for the link
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a link's settings, or its login.
    Alter {
        /// The link
        name: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Show the state and the lag of each topic and group.
    Status(status::Status),
    /// Stop copying for now.
    Pause {
        /// The link
        name: String,
        /// Only this topic (may be repeated)
        #[arg(short, long)]
        topic: Vec<String>,
    },
    /// Go on after a pause or a failure.
    Resume {
        /// The link
        name: String,
        /// Only this topic (may be repeated)
        #[arg(short, long)]
        topic: Vec<String>,
        /// Go on although records or tombstones were missed; a mirror drops its records before a gap
        #[arg(long, requires = "topic")]
        accept_gaps: bool,
    },
    /// Drain mirrors whose producers have stopped, and open them for writing.
    Promote(switch::Promote),
    /// Open mirrors for writing at once, because the source is gone.
    Failover(switch::Failover),
    /// Remove a link whose topics are all promoted. They stay. Records or groups that are only at the source give exit code 1.
    Delete(switch::Delete),
}

#[derive(clap::Args, Debug)]
#[command(about = None, long_about = None)]
struct Settings {
    /// A Kafka client's properties for the source: bootstrap.servers, security.protocol, ssl.*, sasl.*
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// The topics to mirror, also future ones: a regular expression for whole names
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Topics to leave out
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// The groups whose offsets are copied; '' for none [default: all]
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Copy the ACLs
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    acls: Option<bool>,
    /// Keep the records that the source deletes, until their retention here ends
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    keep_deleted: Option<bool>,
    /// Let every mirror go on after it has missed records or tombstones
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    accept_gaps: Option<bool>,
    /// Most bytes per second that each broker copies; 0 for no limit
    #[arg(long, value_name = "BYTES", value_parser = units::parse_bytes)]
    throttle: Option<u64>,
    /// How often new topics, settings, offsets and ACLs are copied [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration)]
    sync_interval: Option<Duration>,
    /// The replicas of new mirrors [default: default.replication.factor]
    #[arg(long, value_name = "N")]
    replication_factor: Option<i16>,
}

impl Settings {
    fn apply(self, link: &mut Link, connection: &Connection) -> Outcome {
        if let Some(path) = &self.from {
            let topics = connect(path, link, connection)?.topics()?;
            if let Some(warning) = link::topics::warning_without_ids(&topics) {
                note(format_args!("Mind the source: {warning}."));
            }
        }
        fn set<T>(field: &mut T, value: Option<T>) {
            value.into_iter().for_each(|value| *field = value);
        }
        set(&mut link.topics, self.topics);
        set(&mut link.excluded_topics, self.exclude_topics);
        set(&mut link.groups, self.groups);
        set(&mut link.acls, self.acls);
        set(&mut link.keeps_deleted, self.keep_deleted);
        set(&mut link.accepts_gaps, self.accept_gaps);
        set(&mut link.throttle, self.throttle.map(|it| it.try_into().unwrap_or(i64::MAX)));
        set(
            &mut link.sync_ms,
            self.sync_interval.map(|it| it.as_millis().try_into().unwrap_or(i32::MAX)),
        );
        set(&mut link.replication_factor, self.replication_factor);
        for pattern in [&link.topics, &link.excluded_topics, &link.groups] {
            coordinator::link::Pattern::new(pattern)?;
        }
        Ok(())
    }
}

/// A link with the default settings, and without a source or topics.
fn blank() -> Link {
    Link {
        source: String::new(),
        bootstrap: String::new(),
        client: Hidden(Vec::new()),
        topics: String::new(),
        excluded_topics: String::new(),
        groups: ".*".into(),
        acls: false,
        keeps_deleted: false,
        accepts_gaps: false,
        throttle: 0,
        sync_ms: SYNC_MS,
        replication_factor: -1,
        paused: false,
    }
}

/// Gives a link the source that a properties file names, and returns a client that has reached it.
fn connect(path: &Path, link: &mut Link, connection: &Connection) -> Outcome<Admin> {
    link.bootstrap = Target::of_file(path)?.bootstrap.join(",");
    if link.bootstrap.is_empty() {
        return Err(format!("{} lacks bootstrap.servers", path.display()).into());
    }
    link.client = Hidden(portable(&read_settings(path)?)?.into_bytes());
    let mut local = connection.admin()?;
    let mut source =
        Admin::new(Target { timeout: local.target().timeout, ..link::source_of(link)? });
    let cluster = progress("Connecting to the source", |_| source.cluster());
    let there = cluster.map_err(|error| format!("the source in {}: {error}", path.display()))?;
    // A backup that runs elsewhere has this cluster's id, but none of its live brokers.
    let here = local.cluster()?;
    let is_here =
        |it: &Broker| here.brokers.iter().any(|own| !own.fenced && own.address == it.address);
    if there.id == here.id && there.brokers.iter().any(|it| !it.fenced && is_here(it)) {
        return Err(format!("the source in {} is this cluster itself", path.display()).into());
    }
    link.source = there.id;
    Ok(source)
}

/// The same properties for another machine: the contents of their key and trust stores become part of them.
fn portable(text: &str) -> Outcome<String> {
    let entries =
        properties::parse(text).map_err(|it| format!("line {}: {}", it.line, it.reason))?;
    let travels = |key: &str| {
        ["bootstrap.", "security.", "ssl.", "sasl."].iter().any(|it| key.starts_with(it))
    };
    let entries = entries.into_iter().filter(|it| travels(&it.key)).map(|it| (it.key, it.value));
    let mut portable = String::new();
    for (key, value) in security::inline::stores(&entries.collect())? {
        portable += &format!("{key}={}\n", properties::escape(value.expose_text()));
    }
    Ok(portable)
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (connection, admin) = (&self.connection, &mut self.connection.admin()?);
        let done = |name: &str, text: String| connection.show(&json!({ "link": name }), text);
        match self.verb {
            Verb::Check(check) => check.run(connection, admin),
            Verb::Status(status) => status.run(connection, admin),
            Verb::Promote(promote) => promote.run(connection, admin),
            Verb::Failover(failover) => failover.run(connection, admin),
            Verb::Create { name, settings } => {
                let mut link = blank();
                settings.apply(&mut link, connection)?;
                admin.create_link(&name, &link)?;
                let source = &link.source;
                done(
                    &name,
                    format!(
                        "The link {name} copies from the cluster {source}. `ringbolt link status {name}` shows how far it is."
                    ),
                )
            }
            Verb::Alter { name, settings, confirm } => {
                let status = admin.link(&name)?;
                let mut link = status.link.clone();
                settings.apply(&mut link, connection)?;
                let losses = if status.link.keeps_deleted && !link.keeps_deleted {
                    kept_records(admin, &status)?
                } else {
                    Vec::new()
                };
                let plan = confirm.ask_about(
                    &losses,
                    "Deleted records do not come back. Change the link anyway?",
                )?;
                admin.update_link(&name, &link)?;
                done(&name, format!("{plan}The link {name} is changed."))
            }
            Verb::Pause { name, topic } => {
                let status = admin.link(&name)?;
                if topic.is_empty() {
                    admin.update_link(&name, &Link { paused: true, ..status.link })?;
                }
                let transitions = topic.iter().map(|it| Transition::new(it, MirrorState::Paused));
                admin::all(admin.move_mirrors(&name, &Vec::from_iter(transitions))?)?;
                done(&name, format!("Paused. `ringbolt link resume {name}` goes on."))
            }
            Verb::Resume { name, topic, accept_gaps } => {
                let status = admin.link(&name)?;
                resume(admin, status, topic, accept_gaps)?;
                done(
                    &name,
                    format!("Resumed. `ringbolt link status {name}` shows whether it copies."),
                )
            }
            Verb::Delete(delete) => delete.run(connection, admin),
        }
    }
}

/// The records that mirrors have kept although the source has deleted them.
fn kept_records(admin: &mut Admin, status: &LinkStatus) -> Outcome<Vec<Loss>> {
    let mut losses = Vec::new();
    for mirror in status.read_only() {
        let effect = if mirror.lag.is_some() {
            let id = |partition| TopicPartition::new(&mirror.topic, partition);
            let ids = Vec::from_iter(mirror.partitions.iter().map(|it| id(it.partition)));
            let starts = admin.all_offsets(&ids, OffsetSpec::Earliest)?;
            let kept = mirror
                .partitions
                .iter()
                .map(|it| it.source_start.min(it.end) - starts[&id(it.partition)]);
            match kept.map(|count| count.max(0)).sum::<i64>() {
                0 => continue,
                count => format!(
                    "Without --keep-deleted it loses {} that the source has deleted.",
                    units::plural(count, "record")
                ),
            }
        } else {
            "Without --keep-deleted it loses all that the source has deleted. The source has not told what that is.".into()
        };
        losses.push(Loss { subject: mirror.topic.clone(), effect });
    }
    Ok(losses)
}

fn resume(
    admin: &mut Admin,
    status: LinkStatus,
    mut topics: Vec<String>,
    accepts_gaps: bool,
) -> Outcome {
    let name = &status.name;
    if topics.is_empty() {
        let halted = status.read_only().filter(|it| !it.state.is_copying());
        topics.extend(halted.map(|it| it.topic.clone()));
        admin.update_link(name, &Link { paused: false, ..status.link.clone() })?;
    } else if status.link.paused {
        return Err(
            format!("the whole link is paused: run `ringbolt link resume {name}` first").into()
        );
    }
    let transition = |topic: &String| Transition {
        accepts_gaps,
        ..Transition::new(topic, MirrorState::Mirroring)
    };
    admin::all(admin.move_mirrors(name, &Vec::from_iter(topics.iter().map(transition)))?)?;
    Ok(())
}

#[test]
fn certificates_travel_with_the_properties() {
    let ca = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/fixtures/ca.pem");
    let text = format!("security.protocol=SSL\nssl.truststore.location={ca}\nacks=all\n");
    let portable = portable(&text).unwrap();
    assert!(!portable.contains("location") && !portable.contains("acks"), "{portable}");
    assert!(
        net::mirror::connector(portable.as_bytes()).unwrap().tls("localhost").unwrap().is_some()
    );
}
