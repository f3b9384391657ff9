//! `ringbolt quota`: the limits of users, client ids and addresses (KIP-546).

use std::collections::BTreeMap;

use client::admin::principals::{self, DEFAULT_ENTITY};
use serde_json::json;

use super::output::{list, progress, table};
use super::{Connection, Outcome, config};

#[derive(clap::Args, Debug)]
#[command(after_help = "Each broker applies a quota by itself. Rates are per second.

Examples:
  ringbolt quota set --user alice producer_byte_rate=10MB
  ringbolt quota set --client-id '*' consumer_byte_rate=50MiB")]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List all quotas.
    #[command(alias = "ls")]
    List,
    /// Set quotas.
    Set {
        /// producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate;
        /// for --ip, connection_creation_rate
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = quota)]
        quotas: Vec<(String, f64)>,
        #[command(flatten)]
        entity: Entity,
    },
    /// Remove quotas.
    #[command(alias = "delete")]
    Unset {
        /// The quotas
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        entity: Entity,
    },
}

#[derive(clap::Args, Debug)]
#[group(required = true, multiple = true)]
struct Entity {
    /// A user, or * for each one without a quota of its own
    #[arg(long)]
    user: Option<String>,
    /// A client.id, or *
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// An IP address, or *
    #[arg(long, conflicts_with_all = ["user", "client_id"])]
    ip: Option<String>,
}

fn quota(text: &str) -> Result<(String, f64), String> {
    let (name, value) = config::setting(text)?;
    let number = value.parse().ok().filter(|it: &f64| it.is_finite() && *it > 0.0);
    Ok((name, number.ok_or(format!("`{value}` is not a number above 0"))?))
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (done, entity, changes): (_, _, BTreeMap<_, _>) = match self.verb {
            Verb::List => return list_all(&self.connection),
            Verb::Set { quotas, entity } => {
                ("Set", entity, quotas.into_iter().map(|(name, it)| (name, Some(it))).collect())
            }
            Verb::Unset { names, entity } => {
                ("Unset", entity, names.into_iter().map(|name| (name, None)).collect())
            }
        };
        let parts = [("user", &entity.user), ("client-id", &entity.client_id), ("ip", &entity.ip)];
        let entity = Vec::from_iter(parts.into_iter().filter_map(|(kind, name)| {
            Some((kind.to_owned(), Some(name.clone()?).filter(|it| it != DEFAULT_ENTITY)))
        }));
        let labels = entity.chunks(1).map(principals::entity_label);
        let text = format!("{done} {} for {}.", list(changes.keys()), list(labels));
        let admin = &mut self.connection.admin()?;
        progress("Changing quotas", |_| principals::alter_quotas(admin, &entity, &changes, false))?;
        self.connection.show(&changes, text)
    }
}

fn list_all(connection: &Connection) -> Outcome {
    let all = principals::quotas(&mut connection.admin()?)?;
    let values = all.iter().map(|it| {
        json!({ "entity": BTreeMap::from_iter(it.entity.clone()), "name": it.name, "value": it.value })
    });
    let rows = all.iter().map(|it| {
        [it.label(), it.name.clone(), config::explained(&it.name, &it.value.to_string())]
    });
    connection.show(&Vec::from_iter(values), table(["ENTITY", "QUOTA", "VALUE"], rows))
}
