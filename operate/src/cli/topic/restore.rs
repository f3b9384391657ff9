//! `ringbolt topic restore`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::admin;
use client::admin::{Admin, OffsetSpec, Restore, StoredTopic, TopicPartition};
use config::units::{bytes, plural, time};
use serde_json::json;
use tiering::keys::Keys;

use crate::cli::output::{Confirm, DRY_RUN, list, or_dash, printable, progress, table};
use crate::cli::{Connection, Exit, Outcome};

/// How long a broker may take to read the seals of one topic, and to copy its manifests.
const PATIENCE: Duration = Duration::from_secs(600);
const SAME_ID: &str = "The old cluster had the same cluster.id, so its objects lie among this cluster's. Never delete keys by hand: \
                       `ringbolt cluster clean-bucket` removes those that no topic needs.";

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("which").required(true))]
pub(super) struct Line {
    /// The topics
    #[arg(group = "which")]
    topics: Vec<String>,
    /// Restore each topic that the bucket has
    #[arg(long, group = "which")]
    all: bool,
    /// The id of the old cluster, if the bucket has topics of several
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    from: Option<String>,
    /// How many replicas [default: as before if there are enough brokers, and at least as many as a new topic gets]
    #[arg(short, long, alias = "replicas", value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Only commit the groups' saved offsets, to topics that are restored already
    #[arg(long)]
    groups_only: bool,
    /// Show what the bucket has, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// The topics to restore by name, and a sentence about each that cannot be.
type Choice = (BTreeMap<String, StoredTopic>, Vec<String>);

impl Line {
    pub(super) fn run(&self, connection: &Connection, admin: &Admin) -> Outcome {
        let admin = &mut Admin::short_lived(admin.target().clone(), PATIENCE);
        let (chosen, mut problems) =
            self.choose(progress("Listing the bucket", |_| self.listed(admin))?)?;
        let (mut values, mut texts) = (Vec::new(), Vec::new());
        let replaced = chosen.iter().filter(|(_, it)| it.is_ahead);
        let plan = replaced.map(|(name, stored)| self.replacement(admin, name, stored));
        let plan = progress("Comparing", |_| plan.collect::<admin::Result<Vec<_>>>())?.join("\n");
        if !plan.is_empty() {
            if !self.dry_run {
                self.confirm.ask(format!("{plan}\n\nReplace them by the bucket's?"))?;
            }
            texts.extend((self.dry_run || self.confirm.yes).then_some(plan));
        }
        progress("Restoring", |bar| {
            bar.set_length(chosen.len() as u64);
            for (name, stored) in &chosen {
                bar.set_message(format!("Restoring {name}"));
                match self.restore(admin, name, stored, &mut problems) {
                    Ok(done) => {
                        texts.push(self.describe(name, stored, &done));
                        values.push(
                            json!({ "name": name, "cluster": stored.cluster, "extent": done }),
                        );
                    }
                    Err(error) => problems.push(format!("{name} is not restored: {error}")),
                }
                bar.inc(1);
            }
        });
        let own_id = admin.cluster().map(|it| Keys::new("", &it.id).cluster().to_owned());
        let has_same_id = chosen
            .values()
            .any(|it| !it.is_ahead && own_id.as_ref().is_ok_and(|id| *id == it.cluster));
        texts.extend((has_same_id && !self.groups_only).then(|| SAME_ID.into()));
        texts.extend((!problems.is_empty()).then(|| problems.join("\n")));
        texts.extend(self.dry_run.then(|| DRY_RUN.into()));
        connection.show(&json!({ "topics": values, "problems": problems }), texts.join("\n\n"))?;
        if problems.is_empty() { Ok(()) } else { Err(Exit(1).into()) }
    }

    fn listed(&self, admin: &mut Admin) -> admin::Result<Vec<StoredTopic>> {
        if self.groups_only { admin.stored_topics() } else { admin.restorable_topics() }
    }

    /// A sentence about what it costs to replace a topic of which the bucket has newer records.
    fn replacement(
        &self,
        admin: &mut Admin,
        name: &str,
        stored: &StoredTopic,
    ) -> admin::Result<String> {
        let extent = admin.restore_topic(stored, self.replication_factor, true)?;
        let ids = admin.topic(name)?.ids();
        let shared =
            |at: usize| extent.partitions.get(at).and_then(|it| it.shared_end).unwrap_or(0);
        let ends = admin.all_offsets(&ids, OffsetSpec::Latest)?.into_values();
        let unuploaded: i64 = ends.enumerate().map(|(at, end)| (end - shared(at)).max(0)).sum();
        let newer: i64 =
            extent.partitions.iter().enumerate().map(|(at, it)| (it.end - shared(at)).max(0)).sum();
        let cost = match unuploaded {
            0 => "This cluster has no records of it that the bucket lacks.".into(),
            _ => format!(
                "They take the place of {} that this cluster has there. Any that were written after the backup was \
                 put back are lost.",
                plural(unuploaded, "record")
            ),
        };
        let newer = plural(newer, "record");
        Ok(format!(
            "This cluster has {name}, and the bucket has {newer} behind this cluster's last upload. {cost}"
        ))
    }

    fn choose(&self, mut stored: Vec<StoredTopic>) -> Result<Choice, String> {
        let clusters =
            |all: &[StoredTopic]| BTreeSet::from_iter(all.iter().map(|it| it.cluster.clone()));
        let known = clusters(&stored);
        if known.is_empty() {
            return Err("the bucket has no topic to restore\n  Compare rsm.config.key.prefix with the old cluster's.".into());
        }
        if let Some(from) = self.from.as_ref().filter(|from| !known.contains(*from)) {
            return Err(format!(
                "the bucket has no topic of the cluster {from}, only of {}",
                list(known)
            ));
        }
        stored.retain(|it| self.from.as_ref().is_none_or(|from| *from == it.cluster));
        let names = BTreeSet::from_iter(stored.iter().filter_map(|it| it.name.clone().ok()));
        let unreadable = stored.iter().filter_map(|it| it.name.as_ref().err());
        let unreadable =
            Vec::from_iter(unreadable.map(|why| format!("A topic cannot be restored: {why}")));
        if let Some(name) = self.topics.iter().find(|name| !names.contains(*name)) {
            let lines = [format!("the bucket has no topic {name}, only: {}", list(names))];
            return Err(Vec::from_iter(lines.into_iter().chain(unreadable)).join("\n  "));
        }
        stored
            .retain(|it| it.name.as_ref().is_ok_and(|name| self.all || self.topics.contains(name)));
        if clusters(&stored).len() > 1 {
            return Err(format!(
                "the bucket has such topics of several clusters: give --from with one of {}",
                list(clusters(&stored))
            ));
        }
        // Of two with one name, the older was deleted.
        stored.sort_by_key(|it| (it.is_ahead, it.sealed_ms));
        let by_name = stored.into_iter().filter_map(|it| Some((it.name.clone().ok()?, it)));
        Ok((by_name.collect(), if self.all { unreadable } else { Vec::new() }))
    }

    fn restore(
        &self,
        admin: &mut Admin,
        name: &str,
        stored: &StoredTopic,
        problems: &mut Vec<String>,
    ) -> admin::Result<Restore> {
        let mut done = admin.restore_topic(
            stored,
            self.replication_factor,
            self.dry_run || self.groups_only,
        )?;
        for (index, _) in done.partitions.iter().enumerate().filter(|(_, it)| !it.is_sealed) {
            problems.push(format!(
                "The bucket has nothing of {name}-{index}: that partition is empty."
            ));
        }
        if self.groups_only {
            lower_to_restored(admin, name, &mut done)?;
        }
        if self.dry_run {
            return Ok(done);
        }
        if !self.groups_only
            && let Err(error) = admin.await_leaders(name, done.partitions.len())
        {
            problems.push(format!("{name} is created, but does not serve yet: {error}"));
        }
        done.groups.retain(|group, offsets| {
            let offsets = Vec::from_iter(
                offsets.iter().map(|(at, offset)| (TopicPartition::new(name, *at), *offset)),
            );
            let failure = admin.commit(group, &offsets).err().map(|error| {
                let line = printable(&format!(
                    "The group {group} has not got its offsets of {name}: {error}"
                ));
                format!("{line}\n  Stop its members, and repeat this with --groups-only.")
            });
            failure.map(|it| problems.push(it)).is_none()
        });
        Ok(done)
    }

    fn describe(&self, name: &str, stored: &StoredTopic, done: &Restore) -> String {
        let groups = match done.saved_ms.filter(|_| !done.groups.is_empty()) {
            Some(at) => {
                format!("Offsets as of {}: {}.", time(at), printable(&list(done.groups.keys())))
            }
            None => "No group's offsets.".into(),
        };
        if self.groups_only {
            return format!("Topic {name}. {groups}");
        }
        let rows = done.partitions.iter().enumerate().map(|(index, it)| {
            [
                index.to_string(),
                it.start.to_string(),
                it.end.to_string(),
                bytes(it.bytes),
                or_dash(it.newest_ms.map(time)),
            ]
        });
        format!(
            "{} {name} of the cluster {}: {}, {}.\n{}\n{groups}",
            if self.dry_run { "The bucket has" } else { "Restored" },
            stored.cluster,
            plural(done.partitions.len(), "partition"),
            plural(done.replication_factor, "replica"),
            table([">PARTITION", ">START", ">END", ">SIZE", "NEWEST-RECORD"], rows),
        )
    }
}

/// The old cluster may have gone on since the restore. Behind that point the restored topic has other records.
fn lower_to_restored(admin: &mut Admin, name: &str, done: &mut Restore) -> admin::Result<()> {
    let ids = admin.topic(name)?.ids();
    let ends = admin.all_offsets(&ids, OffsetSpec::Latest)?;
    for offsets in done.groups.values_mut() {
        offsets.retain(|&index, offset| {
            let Some(&end) = ends.get(&TopicPartition::new(name, index)) else { return false };
            *offset =
                done.partitions[index as usize].shared_end.unwrap_or(end).min(end).min(*offset);
            true
        });
    }
    Ok(())
}
