//! `ringbolt log`: lists, verifies and dumps the files of a stopped broker, or of the library's engine. It only reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::PathBuf;

use config::units;
use config::units::plural;
use engine::ids::TopicId;
use serde_json::{Value, json};

use super::output::{note, or_dash, progress, table};
use super::{Connection, Exit, Outcome};
use crate::inspect::directory::{self, Replica, Shutdown};
use crate::inspect::names;
use crate::inspect::scan::{Bounds, Event, Finding, Kind, scan};

mod dump;

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show which directory holds which partition, with sizes.
    #[command(alias = "ls")]
    List(Selection),
    /// Check every batch, and name the offsets that are damaged or missing. Damage gives exit code 1.
    Verify(Selection),
    /// Print batches and their records, also behind damage. Damage gives exit code 1.
    Dump(dump::Dump),
}

#[derive(clap::Args, Debug)]
struct Selection {
    /// One broker's log.dirs, an engine's directory, directories of topics or partitions, or segment files
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Only this topic, by name or id, or this log of an engine
    #[arg(short, long, allow_hyphen_values = true)]
    topic: Option<String>,
    /// Only these partitions
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<i32>,
}

/// The selected replicas.
struct Logs {
    replicas: Vec<Replica>,
    names: BTreeMap<TopicId, String>,
    shutdown: Shutdown,
    /// All of them belong to the library's engine.
    is_of_engine: bool,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let connection = &self.connection;
        match self.verb {
            Verb::List(selection) => selection.find(connection)?.list(connection),
            Verb::Verify(selection) => selection.find(connection)?.verify(connection),
            Verb::Dump(dump) => dump.run(connection),
        }
    }
}

impl Selection {
    fn find(&self, connection: &Connection) -> Outcome<Logs> {
        let mut replicas = Vec::new();
        let mut log_dirs = BTreeSet::new();
        for path in &self.paths {
            let path = path.canonicalize().map_err(|why| format!("{}: {why}", path.display()))?;
            log_dirs.extend(directory::log_dir_of(&path).map(PathBuf::from));
            replicas.extend(directory::replicas(&path)?);
        }
        let shutdown = log_dirs.iter().map(|dir| Shutdown::of(dir)).max();
        let mut logs = Logs {
            replicas: Vec::new(),
            names: log_dirs.iter().flat_map(|dir| names::stored(dir)).collect(),
            shutdown: shutdown.unwrap_or(Shutdown::Unknown),
            is_of_engine: !log_dirs.is_empty()
                && log_dirs.iter().all(|dir| directory::is_of_engine(dir)),
        };
        if replicas.iter().any(|it| it.topic_id.is_some() && logs.topic(it).is_none()) {
            logs.ask_for_names(connection);
        }
        if let Some(topic) = &self.topic {
            let id = TopicId::parse(topic);
            replicas
                .retain(|it| logs.topic(it) == Some(topic) || id.is_some() && it.topic_id == id);
        }
        if !self.partition.is_empty() {
            replicas.retain(|it| it.partition.is_some_and(|index| self.partition.contains(&index)));
        }
        if replicas.is_empty() && (self.topic.is_some() || !self.partition.is_empty()) {
            return Err("no such topic or partition is stored here; see `ringbolt log list`".into());
        }
        let order = |it: &Replica| (logs.topic(it).cloned(), it.topic_id, it.partition);
        replicas.sort_by_cached_key(order);
        caveat(logs.shutdown, logs.is_of_engine).into_iter().for_each(note);
        Ok(Logs { replicas, ..logs })
    }
}

fn caveat(shutdown: Shutdown, is_of_engine: bool) -> Option<&'static str> {
    Some(match shutdown {
        Shutdown::Clean => return None,
        Shutdown::Running if is_of_engine => {
            "A program has this directory open: files change while they are read, and the newest records may be \
             only in its journal. Stop it for a reliable result."
        }
        Shutdown::Unclean if is_of_engine => {
            "The engine was not closed. A log may lack its newest records, which only the journal has. \
             That is no damage: the next opening restores them."
        }
        Shutdown::Running => {
            "The broker is running: files change while they are read, and the newest batches may be \
             only in its journals. Stop it for a reliable result."
        }
        Shutdown::Unclean => {
            "The broker did not shut down cleanly. A segment may lack a tail that only its shard's \
             journal has. That is no damage: the next start replays the journal."
        }
        Shutdown::Unknown => {
            "A segment may lack a tail that only a journal has, unless the broker shut down cleanly. \
             Also name its other log.dirs, which record that."
        }
    })
}

impl Logs {
    fn ask_for_names(&mut self, connection: &Connection) {
        if !connection.names_cluster() {
            return note(
                "Only the log directory with a controller's metadata stores the names of topics. Name that \
                 directory too, or a running broker with -b HOST:PORT.",
            );
        }
        match connection.admin().and_then(|mut admin| Ok(admin.topics()?)) {
            Ok(topics) => {
                let named =
                    topics.into_iter().filter_map(|it| Some((TopicId::parse(&it.id)?, it.name)));
                self.names.extend(named);
            }
            Err(error) => note(format!("The names of some topics are unknown: {error}")),
        }
    }

    fn topic<'a>(&'a self, replica: &'a Replica) -> Option<&'a String> {
        replica.name.as_ref().or_else(|| self.names.get(&replica.topic_id?))
    }

    /// `topic-0`, a log's name, or the directory.
    fn label(&self, replica: &Replica) -> String {
        match self.topic(replica).zip(replica.partition) {
            Some((topic, partition)) => format!("{topic}-{partition}"),
            None => replica.name.clone().unwrap_or_else(|| replica.dir.display().to_string()),
        }
    }

    fn as_json(&self, replica: &Replica) -> Value {
        json!({
            "topic": self.topic(replica),
            "topic_id": replica.topic_id.map(|id| id.to_string()),
            "partition": replica.partition,
            "directory": replica.dir.display().to_string(),
            "in_use": replica.is_in_use(),
            "segments": replica.segments.len(),
            "bytes": replica.bytes,
        })
    }

    fn bytes(&self) -> u64 {
        self.replicas.iter().map(|it| it.bytes).sum()
    }

    fn total(&self) -> String {
        let noun = if self.is_of_engine { "log" } else { "replica" };
        format!("{}, {}", plural(self.replicas.len(), noun), units::bytes(self.bytes()))
    }

    fn list(&self, connection: &Connection) -> Outcome {
        let mut rows = Vec::new();
        let mut values = Vec::new();
        for replica in &self.replicas {
            let bounds = Bounds::of(replica);
            let start = bounds.start.or(replica.segments.first().map(|it| it.base));
            let missing = if replica.dir.exists() { "" } else { " (missing)" };
            rows.push([
                or_dash(self.topic(replica)),
                or_dash(replica.partition),
                or_dash(start),
                or_dash(bounds.end),
                units::count(replica.segments.len()),
                units::bytes(replica.bytes),
                format!("{}{missing}", replica.dir.display()),
            ]);
            let mut value = self.as_json(replica);
            value["start_offset"] = json!(start);
            value["checkpoint_offset"] = json!(bounds.end);
            values.push(value);
        }
        let heads =
            ["TOPIC", ">PARTITION", ">START", ">CHECKPOINT", ">SEGMENTS", ">SIZE", "DIRECTORY"];
        let text = format!("{}\n\n{}.", table(heads, rows), self.total());
        connection.show(&json!({"shutdown": self.shutdown, "replicas": values}), text)
    }

    fn verify(mut self, connection: &Connection) -> Outcome {
        // A copy that the broker has set aside counts only where it is asked for alone.
        if self.replicas.len() > 1 {
            for unused in self.replicas.extract_if(.., |it| !it.is_in_use()) {
                note(format!("{} is not in use, and is skipped.", unused.dir.display()));
            }
        }
        let mut lines = Vec::new();
        let mut values = Vec::new();
        let mut damaged = 0;
        progress("Verifying", |bar| {
            bar.set_length(self.bytes());
            for replica in &self.replicas {
                let mut findings = Vec::new();
                let mut records = 0;
                _ = scan(replica, self.shutdown, 0, &mut |event| {
                    match event {
                        Event::Batch { batch, .. } => {
                            records += u64::from(batch.record_count());
                            bar.inc(batch.size() as u64);
                        }
                        Event::Finding(finding) => findings.push(finding),
                    }
                    ControlFlow::Continue(())
                });
                damaged += usize::from(findings.iter().any(|it| it.kind == Kind::Damage));
                let label = self.label(replica);
                lines.extend(findings.iter().map(|it| format!("{label}: {}", describe(it))));
                let mut value = self.as_json(replica);
                value["records"] = json!(records);
                value["findings"] = json!(findings);
                values.push(value);
            }
        });
        let verdict = match damaged {
            0 if lines.is_empty() => "no damage.".into(),
            0 if self.is_of_engine => {
                "no damage so far. Open the engine and its logs, close it, and verify again.".into()
            }
            0 => "no damage so far. Start the broker, stop it cleanly, and verify again.".into(),
            _ if self.is_of_engine => format!("{damaged} damaged."),
            _ => format!("{damaged} damaged. See `ringbolt help incidents`."),
        };
        lines.push(format!("Verified {}: {verdict}", self.total()));
        let value = json!({"shutdown": self.shutdown, "damaged": damaged, "replicas": values});
        connection.show(&value, lines.join("\n"))?;
        if damaged == 0 { Ok(()) } else { Err(Exit(1).into()) }
    }
}

fn describe(finding: &Finding) -> String {
    let Finding { path, from_offset, text, .. } = finding;
    let offsets = match finding.to_offset {
        Some(to) => format!("offsets {from_offset} to {}", to - 1),
        None => format!("offsets from {from_offset} on"),
    };
    let verdict = match finding.kind {
        Kind::Damage => "are damaged or lost",
        Kind::Incomplete => "may be only in the journal",
    };
    let byte = finding.position.map(|at| format!(", byte {at}")).unwrap_or_default();
    format!("{offsets} {verdict}\n  {path}{byte}: {text}")
}
