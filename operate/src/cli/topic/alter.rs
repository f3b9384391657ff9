//! `ringbolt topic alter`: more partitions, or another replication factor.

use ::config::units::plural;
use client::admin::{Admin, Resource};

use super::{find, settled, show};
use crate::balance::plan::Plan;
use crate::cli::balance::Pace;
use crate::cli::output::{note, progress};
use crate::cli::{Connection, Outcome, config};

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true))]
pub(super) struct Alter {
    /// The topic
    topic: String,
    /// How many partitions it shall have in all
    #[arg(short, long, group = "change", value_name = "N")]
    #[arg(conflicts_with_all = ["dry_run", "throttle", "moves_max", "fill_max"])]
    partitions: Option<i32>,
    /// How many replicas each partition shall have. Repeat the command to resume it
    #[arg(short, long, alias = "replicas", group = "change", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    #[command(flatten)]
    pace: Pace,
}

impl Alter {
    pub(super) fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        match (self.partitions, self.replication_factor) {
            (Some(partitions), _) => self.add_partitions(connection, admin, partitions),
            (_, Some(factor)) => self.replicate(connection, admin, factor.into()),
            (None, None) => unreachable!("clap requires one of the group"),
        }
    }

    fn replicate(&self, connection: &Connection, admin: &mut Admin, factor: usize) -> Outcome {
        let topic = find(admin, &self.topic)?.name;
        let mut plan = Plan::new(self.pace.resume(admin)?);
        plan.set_replication_factor(&topic, factor)
            .map_err(|why| format!("{topic} cannot have {}: {why}", plural(factor, "replica")))?;
        let configs = admin.configs(&Resource::Topic(topic))?;
        // The default follows the replication factor.
        let is_set =
            configs.iter().any(|it| it.name == "min.insync.replicas" && it.source != "default");
        let min_isr = config::value(&configs, "min.insync.replicas").filter(|_| is_set);
        let min_isr: usize = min_isr.and_then(|it| it.parse().ok()).unwrap_or(1);
        if factor < min_isr {
            note(format!(
                "Warning: min.insync.replicas is {min_isr}, but no record will have that many copies."
            ));
        } else if factor == min_isr {
            note(format!(
                "Warning: min.insync.replicas is {min_isr}, so acks=all fails while one replica is down."
            ));
        }
        self.pace.offer(connection, admin, &plan, false)
    }

    fn add_partitions(
        &self,
        connection: &Connection,
        admin: &mut Admin,
        partitions: i32,
    ) -> Outcome {
        let topic = &self.topic;
        let has = find(admin, topic)?.partitions.len();
        if partitions <= has as i32 {
            return Err(format!(
                "{topic} has {}, and that number can only grow",
                plural(has, "partition")
            )
            .into());
        }
        self.pace.confirm.ask(format!("Grow {topic} from {has} to {partitions} partitions for good? Most keys will go to another partition."))?;
        progress("Adding partitions", |_| admin.add_partitions(topic, partitions, false))?;
        let topic = settled(admin, topic, partitions as usize)?;
        connection.show(&topic, format!("Grew topic {}.", show::outline(&topic)))
    }
}
