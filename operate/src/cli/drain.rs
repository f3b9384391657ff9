//! `ringbolt cluster drain`: prepares a broker for maintenance or for its removal.

use std::time::{Duration, Instant};

use client::admin::Admin;
use config::units;
use serde_json::json;

use super::balance::{Pace, as_json, as_text, tell};
use super::{Connection, Outcome, output};
use crate::balance::drain::{self, Blocker};
use crate::balance::layout::Layout;
use crate::balance::orders::Orders;
use crate::balance::plan::Plan;
use crate::balance::{BalanceError, execute, throttle};

/// Blockers that are listed for people.
const BLOCKERS_SHOWN: usize = 5;

#[derive(clap::Args, Debug)]
pub(super) struct Drain {
    /// The broker's node.id
    id: i32,
    /// Also move all its replicas away, to remove it for good; it may be down
    #[arg(long)]
    replicas: bool,
    /// End the drain: wait until the broker is in sync, and restore the replica orders and the leaders
    #[arg(long, conflicts_with = "replicas")]
    undo: bool,
    /// How long to wait for replicas and voters that are behind, before it fails
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = units::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    pace: Pace,
}

impl Drain {
    pub(super) fn run(self, connection: &Connection) -> Outcome {
        let (admin, id) = (&mut connection.admin()?, self.id);
        let layout = self.pace.layout(admin)?;
        let is_up = layout.brokers.contains_key(&id);
        if admin.cluster()?.broker(id).is_none() && layout.share(id).replicas == 0 {
            return Err(format!(
                "there is no broker {id}; {} are up",
                output::list(layout.brokers.keys())
            )
            .into());
        } else if self.undo {
            // The orders stay until an undo is complete. Without them, it may have been interrupted.
            if is_up
                && layout.is_open(id)
                && Orders::can_keep(admin, id)?
                && Orders::load(admin, id)?.is_none()
            {
                let text = format!("Broker {id} is not drained, so nothing was changed.");
                return connection.show(&as_json(&Plan::new(layout)), text);
            }
            return self.undo(connection, admin);
        } else if !is_up && !self.replicas {
            return Err(format!(
                "broker {id} is down; --replicas copies its partitions to the others"
            )
            .into());
        }
        let was_drained = !layout.is_open(id);
        let plan = drain::plan(layout, id, self.replicas);
        tell(connection, as_text(&plan))?;
        let blockers = if self.pace.dry_run {
            drain::blockers(admin, &plan.after, id, self.replicas)?
        } else {
            if self.replicas {
                self.pace.confirm.ask(format!("Move all replicas off broker {id}?"))?;
            }
            if is_up {
                self.keep_orders(admin, &plan.before, was_drained);
                drain::mark(admin, id, true)?;
            }
            self.wait_for(admin, |admin, layout| self.advance(admin, layout))?
        };
        let mut value = as_json(&plan);
        value["blockers"] = json!(Vec::from_iter(blockers.iter().map(|it| &it.why)));
        let is = if self.pace.dry_run { "would be" } else { "is" };
        let next = match self.replicas {
            true => format!(
                "Strike it off with `ringbolt cluster unregister {id}` once it has stopped."
            ),
            false => format!("Afterwards, run `ringbolt cluster drain {id} --undo`."),
        };
        if blockers.is_empty() {
            return connection.show(&value, format!("Broker {id} {is} safe to stop. {next}"));
        }
        connection.show(&value, format!("Broker {id} is still needed:{}", listed(&blockers)))?;
        Err(format!(
            "broker {id} {is} drained, but NOT safe to stop; run this again, or with --undo"
        )
        .into())
    }

    /// Saves the replica orders for `--undo`. A drain works without them.
    fn keep_orders(&self, admin: &mut Admin, layout: &Layout, was_drained: bool) {
        let id = self.id;
        if self.replicas {
            // A broker that cannot keep any may refuse the name.
            _ = Orders::forget(admin, id);
        } else if !was_drained {
            let saved = match Orders::can_keep(admin, id) {
                Ok(false) => Err("it is Kafka, or older than 0.3".to_owned()),
                _ => Orders::save(admin, layout, id).map_err(|error| error.to_string()),
            };
            if let Err(why) = saved {
                _ = Orders::forget(admin, id);
                output::note(format!(
                    "Broker {id} cannot keep the replica orders, so --undo will choose new ones ({why})."
                ));
            }
        }
    }

    /// Makes the moves that are possible, and returns the blockers that remain.
    fn advance(&self, admin: &mut Admin, mut layout: Layout) -> Outcome<Vec<Blocker>> {
        loop {
            let plan = drain::plan(layout, self.id, self.replicas);
            if plan.moves().is_empty() {
                throttle::restore(admin, &plan.before)?;
                return Ok(drain::blockers(admin, &plan.before, self.id, self.replicas)?);
            }
            match self.pace.execute(admin, &plan, false) {
                Ok(()) | Err(BalanceError::Changed(_)) => layout = self.pace.layout(admin)?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Repeats `look` until nothing blocks, waiting is of no use, or `--wait` has passed.
    fn wait_for(
        &self,
        admin: &mut Admin,
        look: impl Fn(&mut Admin, Layout) -> Outcome<Vec<Blocker>>,
    ) -> Outcome<Vec<Blocker>> {
        let (mut since, mut told) = (None, String::new());
        loop {
            let layout = self.pace.layout(admin)?;
            let blockers = look(admin, layout)?;
            let since = *since.get_or_insert_with(Instant::now);
            if blockers.first().is_none_or(|it| it.is_lasting) || since.elapsed() >= self.wait {
                return Ok(blockers);
            } else if told != listed(&blockers) {
                told = listed(&blockers);
                output::note(format!("Waiting, because{told}"));
            }
            execute::pause(since);
        }
    }

    fn undo(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let id = self.id;
        let orders;
        if self.pace.dry_run {
            // The broker may still be down.
            orders = Orders::load(admin, id).unwrap_or_default();
        } else {
            let blockers = self.wait_for(admin, |_, layout| Ok(drain::arrears(&layout, id)))?;
            if !blockers.is_empty() {
                return Err(
                    format!("broker {id} stays drained, because{}", listed(&blockers)).into()
                );
            }
            orders = Orders::load(admin, id)?;
            // A controller before 0.3 changes no setting of a broker that has a long one.
            drain::mark(admin, id, false).or_else(|error| {
                Orders::forget(admin, id)
                    .and_then(|()| drain::mark(admin, id, false))
                    .map_err(|_| error)
            })?;
            // Kafka responds before the broker has applied the setting.
            let marked = Blocker { why: "the mark is still there".into(), is_lasting: false };
            self.wait_for(admin, |_, now| {
                Ok(Vec::from_iter((!now.is_open(id)).then(|| marked.clone())))
            })?;
        }
        let plan = match &orders {
            Some(orders) => orders.plan_undo(self.pace.layout(admin)?, id),
            None => drain::plan_undo(self.pace.layout(admin)?, id),
        };
        connection.show(&as_json(&plan), as_text(&plan))?;
        if self.pace.dry_run {
            return Ok(());
        }
        self.pace.execute(admin, &plan, false)?;
        if orders.is_some() {
            Orders::forget(admin, id)?;
            let text = format!(
                "Broker {id} is in use, and its partitions have their former replica orders."
            );
            return tell(connection, text);
        }
        tell(
            connection,
            format!(
                "Broker {id} is in use. It gets a share of the leaders, not the previous ones. \
                 `ringbolt cluster balance` also evens out sizes and load."
            ),
        )
    }
}

fn listed(blockers: &[Blocker]) -> String {
    let shown = blockers.iter().take(BLOCKERS_SHOWN).map(|it| format!("\n  {}", it.why));
    let more = blockers.len().saturating_sub(BLOCKERS_SHOWN);
    shown.chain((more > 0).then(|| format!("\n  and {more} more"))).collect()
}
