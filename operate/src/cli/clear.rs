//! `ringbolt cluster accept-loss` and `clean-copies`, which end the findings about lost records and unused copies.

use std::collections::BTreeMap;
use std::time::Duration;

use client::admin::{Admin, Error, Examination, LostRecords, UnusedCopy};
use config::units::{bytes, count, plural};
use serde::Serialize;
use serde_json::{Value, json};
use wire::health::FINDINGS_MAX;

use super::output::{Confirm, DRY_RUN, note, progress, table};
use super::{Connection, Exit, Outcome};

/// How long a broker may take to delete its copies.
const PATIENCE: Duration = Duration::from_secs(600);

#[derive(clap::Args, Debug)]
pub(super) struct Clear {
    /// Only on this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Only of this topic; one that the cluster lacks goes by its id
    #[arg(short, long, allow_hyphen_values = true)]
    topic: Option<String>,
    /// Only of these partitions
    #[arg(short, long, value_name = "N", value_delimiter = ',', requires = "topic")]
    partition: Vec<i32>,
    /// Show the list, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// The selected losses or copies.
struct Chosen<T> {
    by_broker: BTreeMap<i32, Vec<T>>,
    /// Whether each broker has told all that it has.
    is_complete: bool,
}

impl<T: Serialize> Chosen<T> {
    fn iter(&self) -> impl Iterator<Item = (i32, &T)> {
        self.by_broker.iter().flat_map(|(id, all)| all.iter().map(|it| (*id, it)))
    }

    fn to_json(&self) -> Vec<Value> {
        let each = self.iter().map(|(broker, it)| {
            let mut value = json!(it);
            value["broker"] = json!(broker);
            value
        });
        each.collect()
    }

    /// The result of a command that has changed nothing.
    fn unchanged(&self, plan: &str, things: &str) -> String {
        match (self.by_broker.is_empty(), self.is_complete) {
            (false, _) => format!("{plan}\n\n{DRY_RUN}"),
            (true, true) => format!("There are no such {things}."),
            (true, false) => format!("No such {things} were found, but some may be missing."),
        }
    }

    fn outcome(&self) -> Outcome {
        if self.is_complete { Ok(()) } else { Err(Exit(1).into()) }
    }
}

impl Clear {
    pub(super) fn accept_loss(&self, connection: &Connection) -> Outcome {
        let admin = &mut connection.admin()?;
        let is_wanted = |it: &LostRecords| self.selects(&[&it.id.topic], it.id.partition);
        let chosen = self.choose(admin, |it| it.losses, is_wanted)?;
        let rows =
            chosen.iter().map(|(id, it)| [id.to_string(), it.id.to_string(), it.why.clone()]);
        let (plan, mut accepted) = (table([">BROKER", "PARTITION", "LOSS"], rows), 0);
        let text = if chosen.by_broker.is_empty() || self.dry_run {
            chosen.unchanged(&plan, "losses")
        } else {
            let question = "Accept these losses? The status will no longer tell of them.";
            let plan = self.confirm.ask_below(plan, question)?;
            for (&id, losses) in &chosen.by_broker {
                admin.accept_losses(id, losses).map_err(|it| it.of(format!("broker {id}")))?;
                accepted += losses.len();
            }
            format!(
                "{plan}Accepted {} {}.",
                count(accepted),
                if accepted == 1 { "loss" } else { "losses" }
            )
        };
        connection.show(&json!({ "losses": chosen.to_json(), "accepted": accepted }), text)?;
        chosen.outcome()
    }

    pub(super) fn clean_copies(&self, connection: &Connection) -> Outcome {
        let admin = &mut Admin::short_lived(connection.admin()?.target().clone(), PATIENCE);
        let is_wanted =
            |it: &UnusedCopy| self.selects(&[it.topic_or_id(), &it.topic_id], it.partition);
        let mut chosen = self.choose(admin, |it| it.copies, is_wanted)?;
        let rows = chosen.iter().map(|(id, it)| {
            let partition = format!("{}-{}", it.topic_or_id(), it.partition);
            [id.to_string(), partition, bytes(it.bytes), it.path.clone(), it.content()]
        });
        let plan = table([">BROKER", "PARTITION", ">SIZE", "DIRECTORY", "HOLDS"], rows);
        let mut deleted = 0;
        let text = if chosen.by_broker.is_empty() || self.dry_run {
            chosen.unchanged(&plan, "copies")
        } else {
            let question = "Each may be the only copy of some records; `ringbolt log dump --records DIRECTORY` on its \
                            broker shows them.\nDelete these directories for good?";
            let plan = self.confirm.ask_below(plan, question)?;
            let mut freed = 0;
            for (&id, copies) in &chosen.by_broker {
                let paths = progress("Deleting", |_| admin.discard_copies(id, copies));
                let paths = paths.map_err(|it| it.of(format!("broker {id}")))?;
                for copy in copies {
                    if paths.contains(&copy.path) {
                        (deleted, freed) = (deleted + 1, freed + copy.bytes);
                    } else {
                        note(format!(
                            "ringbolt: broker {id} has left {} alone: it is in use by now, or gone",
                            copy.path
                        ));
                        chosen.is_complete = false;
                    }
                }
            }
            format!(
                "{plan}Deleted {} {} with {}.",
                count(deleted),
                if deleted == 1 { "copy" } else { "copies" },
                bytes(freed)
            )
        };
        connection.show(&json!({ "copies": chosen.to_json(), "deleted": deleted }), text)?;
        chosen.outcome()
    }

    fn selects(&self, names: &[&str], partition: i32) -> bool {
        self.topic.as_deref().is_none_or(|topic| names.contains(&topic))
            && (self.partition.is_empty() || self.partition.contains(&partition))
    }

    /// Asks the selected brokers, and says which of them have not told everything.
    fn choose<T>(
        &self,
        admin: &mut Admin,
        list: fn(Examination) -> Vec<T>,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Outcome<Chosen<T>> {
        let mut brokers = admin.cluster()?.brokers;
        brokers.retain(|it| self.broker.is_none_or(|id| id == it.id));
        if let Some(id) = self.broker.filter(|_| brokers.is_empty()) {
            return Err(format!("there is no broker {id}: see `ringbolt cluster status`").into());
        }
        let mut chosen = Chosen { by_broker: BTreeMap::new(), is_complete: true };
        for broker in brokers {
            let told = match broker.fenced {
                true => Err(Error::Unreached("it is down".into())),
                false => progress("Asking the brokers", |_| admin.examine(broker.id)),
            };
            let (mut all, mut gap) = match told {
                Ok(mut told) => {
                    let gap = told.unchecked.take();
                    (list(told), gap)
                }
                Err(error) => (Vec::new(), Some(error.to_string())),
            };
            if all.len() >= FINDINGS_MAX {
                gap = Some(format!(
                    "it tells of {} at a time, so repeat the command",
                    plural(all.len(), "finding")
                ));
            }
            if let Some(why) = gap {
                note(format!("ringbolt: the list of broker {} is not complete: {why}", broker.id));
                chosen.is_complete = false;
            }
            all.retain(&is_wanted);
            if !all.is_empty() {
                chosen.by_broker.insert(broker.id, all);
            }
        }
        Ok(chosen)
    }
}
