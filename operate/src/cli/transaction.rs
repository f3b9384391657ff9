//! `ringbolt transaction`: the open transactions, and their abort.

use client::admin::{Admin, ONGOING, OpenTransaction, Transaction, UNFINISHED, all};
use config::units::{count, time};
use serde_json::json;

use super::output::{Confirm, list, note, or_dash, printable, progress, table};
use super::{Connection, Exit, Outcome, topic};

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the unfinished transactions.
    #[command(alias = "ls")]
    List {
        /// Also list the transactional ids that have none
        #[arg(long)]
        all: bool,
        /// List those at which readers of this topic stop, also hanging ones
        #[arg(short, long, conflicts_with = "all")]
        topic: Option<String>,
    },
    /// Show a transactional id with its partitions.
    Describe {
        /// The transactional id
        id: String,
    },
    /// Abort a transaction, and fence its producer.
    #[command(after_help = "Examples:
  ringbolt transaction abort billing-1
  ringbolt transaction abort --topic orders --partition 3 --offset 1200")]
    Abort {
        /// The transactional id
        #[arg(required_unless_present = "topic", conflicts_with = "topic")]
        id: Option<String>,
        /// Abort a hanging transaction of this topic: one that no coordinator knows
        #[arg(short, long, requires_all = ["partition", "offset"], allow_hyphen_values = true)]
        topic: Option<String>,
        /// Its partition
        #[arg(short, long, value_name = "N", requires = "topic")]
        partition: Option<i32>,
        /// The offset at which it starts
        #[arg(short, long, requires = "topic")]
        offset: Option<i64>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (connection, admin) = (&self.connection, &mut self.connection.admin()?);
        match self.verb {
            Verb::List { topic: Some(name), .. } => list_open(connection, admin, &name),
            Verb::List { all, .. } => {
                list_all(connection, admin, if all { &[] } else { &UNFINISHED })
            }
            Verb::Describe { id } => {
                let it = admin.transaction(&id)?;
                let partitions = printable(&format!("Partitions: {}", list(&it.partitions)));
                connection.show(&it, format!("{}\n\n{partitions}", rows([&it])))
            }
            Verb::Abort { id: Some(id), confirm, .. } => abort(connection, admin, &id, confirm),
            Verb::Abort { topic, partition, offset, confirm, .. } => {
                let name = topic.unwrap_or_default();
                let mut found = open_in(admin, &name, partition.as_slice())?.into_iter();
                let (open, owner) = found.find(|it| Some(it.0.start) == offset).ok_or_else(|| {
                    format!("no open transaction starts there: see `ringbolt transaction list --topic {name}`")
                })?;
                if let Some(id) = owner.as_deref().map(printable) {
                    return Err(format!(
                        "it does not hang, but is the transaction of {id}: abort that by its id"
                    )
                    .into());
                }
                let brokers = Vec::from_iter(
                    admin.cluster()?.brokers.iter().filter(|it| !it.fenced).map(|it| it.id),
                );
                let doubt = match admin
                    .are_coordinated(&brokers, &[(open.id.clone(), open.producer_id)])[..]
                {
                    [Some(true)] => {
                        return Err("it does not hang: its coordinator knows it, under a transactional id that this user may not describe".into());
                    }
                    [Some(false)] => "",
                    _ => {
                        "Not all coordinators have confirmed that it hangs. If one still commits it, it is committed only in part.\n"
                    }
                };
                confirm.ask(format!(
                    "{doubt}Abort the transaction of producer {} in {}?",
                    open.producer_id, open.id
                ))?;
                admin.abort_hanging(&open)?;
                connection.show(&json!({ "aborted": open }), format!("Aborted it in {}.", open.id))
            }
        }
    }
}

fn rows<'t>(all: impl IntoIterator<Item = &'t Transaction>) -> String {
    let rows = all.into_iter().map(|it| {
        let (producer, partitions) =
            (format!("{}/{}", it.producer_id, it.producer_epoch), count(it.partitions.len()));
        [
            it.id.clone(),
            it.state.clone(),
            or_dash(it.began_ms.map(time)),
            partitions,
            producer,
            it.coordinator.to_string(),
        ]
    });
    table(["ID", "STATE", "BEGAN", ">PARTITIONS", "PRODUCER/EPOCH", ">COORDINATOR"], rows)
}

fn list_all(connection: &Connection, admin: &mut Admin, states: &[&str]) -> Outcome {
    let listed = progress("Asking for transactions", |_| admin.transactions(states))?;
    let mut found = Vec::from_iter(listed.values().flatten().flatten());
    found.sort_by_key(|it| &it.id);
    connection.show(&found, rows(found.iter().copied()))?;
    let mut outcome = Ok(());
    for (id, error) in listed.iter().filter_map(|(id, it)| Some((id, it.as_ref().err()?))) {
        note(format!("ringbolt: the transactions of broker {id} are missing: {error}"));
        outcome = Err(Exit(1).into());
    }
    outcome
}

/// The open transactions of some partitions (none: all), each with its transactional id. One without is hanging.
fn open_in(
    admin: &mut Admin,
    name: &str,
    partitions: &[i32],
) -> Outcome<Vec<(OpenTransaction, Option<String>)>> {
    let ids = topic::select(&topic::find(admin, name)?, partitions)?;
    let before = all(admin.open_transactions(&ids)?)?;
    let known = all(admin.transactions(&UNFINISHED)?)?;
    // A transaction that has ended meanwhile does not hang.
    let after = all(admin.open_transactions(&ids)?)?;
    let lasting = after
        .into_values()
        .flatten()
        .filter(|it| before[&it.id].iter().any(|old| old.start == it.start));
    let owner = |open: &OpenTransaction| {
        let is_it = |it: &&Transaction| {
            it.producer_id == open.producer_id && it.partitions.contains(&open.id)
        };
        known.values().flatten().find(is_it).map(|it| it.id.clone())
    };
    Ok(lasting.map(|open| (owner(&open), open)).map(|(owner, open)| (open, owner)).collect())
}

fn list_open(connection: &Connection, admin: &mut Admin, name: &str) -> Outcome {
    let found = progress("Asking for transactions", |_| open_in(admin, name, &[]))?;
    let values = Vec::from_iter(found.iter().map(|(open, id)| {
        let mut value = json!(open);
        value["id"] = json!(id);
        value
    }));
    let rows = found.into_iter().map(|(it, id)| {
        let (producer, id) = (
            format!("{}/{}", it.producer_id, it.producer_epoch),
            id.unwrap_or_else(|| "(hanging, or not yours to see)".into()),
        );
        [it.id.partition.to_string(), it.start.to_string(), time(it.written_ms), producer, id]
    });
    connection
        .show(&values, table([">PARTITION", ">OFFSET", "LAST-WRITE", "PRODUCER/EPOCH", "ID"], rows))
}

fn abort(connection: &Connection, admin: &mut Admin, id: &str, confirm: Confirm) -> Outcome {
    let (open, id) = (admin.transaction(id)?, printable(id));
    if open.state != ONGOING {
        return Err(format!("{id} has no transaction to abort: its state is {}", open.state).into());
    }
    let plan = confirm.ask_below(rows([&open]), "Abort it, and fence its producer?")?;
    progress("Aborting", |_| admin.fence_producer(&open))?;
    let text =
        format!("{plan}Fenced the producer of {id}. What it had not committed by then is aborted.");
    connection.show(&json!({ "fenced": open }), text)
}
