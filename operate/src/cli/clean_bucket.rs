//! `ringbolt cluster clean-bucket`.

use std::collections::BTreeSet;
use std::time::Duration;

use client::admin::{Admin, Leftover};
use config::units::{count, plural, time};
use serde_json::json;

use super::output::{Confirm, DRY_RUN, list, or_dash, printable, progress, table};
use super::{Connection, Outcome};

/// How long a broker may take. A clean-up that was cut short goes on when it is repeated.
const PATIENCE: Duration = Duration::from_secs(3_600);

#[derive(clap::Args, Debug)]
pub(super) struct CleanBucket {
    /// Stored topics by name or id, also those that were never restored [default: those that are restored here]
    topics: Vec<String>,
    /// The id of the old cluster, if the bucket has topics of several
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    from: Option<String>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl CleanBucket {
    pub(super) fn run(&self, connection: &Connection) -> Outcome {
        let admin = &mut Admin::short_lived(connection.admin()?.target().clone(), PATIENCE);
        let from = self.from.as_deref();
        let mut all =
            progress("Listing the bucket", |_| admin.clean_bucket(from, &self.topics, &[]))?;
        all.sort_by(|a, b| (&a.cluster, &a.name).cmp(&(&b.cluster, &b.name)));
        self.check_names(&all)?;
        let chosen = Vec::from_iter(all.iter().filter(|it| it.needless_objects > 0).cloned());
        let clusters =
            BTreeSet::from_iter(chosen.iter().filter(|it| it.name.is_some()).map(|it| &it.cluster));
        let objects = |all: &[Leftover]| all.iter().map(|it| it.needless_objects).sum::<u64>();
        if chosen.is_empty() || self.dry_run {
            let end = if chosen.is_empty() { "There is nothing to delete." } else { DRY_RUN };
            let text = if all.is_empty() { end.into() } else { format!("{}\n\n{end}", plan(&all)) };
            return connection.show(&json!({ "topics": all, "deleted_objects": 0 }), text);
        }
        if clusters.len() > 1 {
            let clusters = list(clusters);
            return Err(format!(
                "the bucket has such topics of several clusters: give --from with one of {clusters}"
            )
            .into());
        }
        let question = format!("Delete {} for good?", plural(objects(&chosen), "object"));
        let plan = self.confirm.ask_below(plan(&all), question)?;
        let done = progress("Deleting", |_| admin.clean_bucket(from, &self.topics, &chosen))
            .map_err(|error| error.of("the clean-up is not complete, and can be repeated"))?;
        let text = format!("{plan}Deleted {}.", plural(objects(&done), "object"));
        connection.show(&json!({ "topics": done, "deleted_objects": objects(&done) }), text)
    }

    /// Fails for a name that leads to nothing that may be cleaned.
    fn check_names(&self, all: &[Leftover]) -> Result<(), String> {
        for name in &self.topics {
            let named = Vec::from_iter(
                all.iter().filter(|it| it.name.as_ref() == Some(name) || it.id == *name),
            );
            match named.first() {
                _ if named.iter().any(|it| it.is_chosen) => {}
                Some(it) => {
                    return Err(format!(
                        "{name} is in use: the cluster {} runs, or ran a short while ago\n  \
                         Its topics can be cleaned 60 task intervals after its end, by default 30 minutes.",
                        it.cluster
                    ));
                }
                None => {
                    return Err(format!(
                        "the bucket has nothing of {name} that this cluster does not use\n  \
                         `ringbolt cluster clean-bucket --dry-run` shows what it has."
                    ));
                }
            }
        }
        Ok(())
    }
}

fn plan(all: &[Leftover]) -> String {
    let rows = all.iter().map(|it| {
        let counted = |objects| or_dash(it.is_chosen.then(|| count(objects)));
        [
            it.cluster.clone(),
            it.name.clone().unwrap_or_else(|| it.id.clone()),
            or_dash(it.sealed_ms.map(time)),
            it.state.clone(),
            counted(it.needless_objects),
            counted(it.needed_objects),
        ]
    });
    let mut text =
        table(["CLUSTER", "TOPIC", "LAST-CHANGE", "STATE", ">TO-DELETE", ">STILL-READ"], rows);
    let notes = BTreeSet::from_iter(all.iter().filter_map(note));
    text.extend((!notes.is_empty()).then_some("\n"));
    text.extend(notes.iter().map(|note| format!("\n{}", printable(note))));
    text
}

fn note(it: &Leftover) -> Option<String> {
    let name = it.name.as_ref().unwrap_or(&it.id);
    Some(match (&*it.state, it.is_chosen) {
        ("in-use", _) => format!("The cluster {} runs, or ran a short while ago, so its topics stay.", it.cluster),
        ("unrestored", false) => "A topic that is not restored and sealed here goes only if you name it.".into(),
        ("unrestored", true) => format!("{name} is not restored and sealed here. These may be the only copy of its records."),
        ("restored", true) => "A cleaned topic cannot be restored again. Records that only the old cluster got after the restore are lost.".into(),
        ("ahead", _) => format!("{name} goes on from this cluster's records. The bucket's newer ones are lost."),
        _ => return None,
    })
}
