//! `ringbolt cluster scrub`: starts the brokers' scrubbers, and follows them.

use std::thread;
use std::time::{Duration, Instant};

use client::admin::{Admin, Cluster, DirProgress, Each, Error, Healing};
use config::units;
use config::units::{bytes, count, plural};
use indicatif::ProgressBar;
use serde_json::json;
use wire::ErrorCode;

use super::output::{self, list, table};
use super::{Connection, Outcome};

/// The pause between two looks at the brokers.
const PAUSE: Duration = Duration::from_millis(250);
/// How long it waits for repairs after the last directory has been read.
const REPAIR_WAIT: Duration = Duration::from_secs(15);
/// Damaged replicas that are listed for people.
const DAMAGED_SHOWN: usize = 20;

#[derive(clap::Args, Debug)]
pub(super) struct Scrub {
    /// Only these brokers [default: all]
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    broker: Vec<i32>,
    /// Start the scrub, and do not wait for its end
    #[arg(long)]
    no_wait: bool,
    /// Start nothing: show the scrubs that run, and the last results
    #[arg(long, conflicts_with = "no_wait")]
    status: bool,
}

type Brokers = Each<i32, Healing>;

impl Scrub {
    pub(super) fn run(self, connection: &Connection) -> Outcome {
        let admin = &mut connection.admin()?;
        let mut cluster = admin.cluster()?;
        if let Some(id) = self.broker.iter().find(|id| cluster.broker(**id).is_none()) {
            let known = list(cluster.brokers.iter().map(|it| it.id));
            return Err(format!("there is no broker {id}; the cluster has {known}").into());
        }
        cluster.brokers.retain(|it| self.broker.is_empty() || self.broker.contains(&it.id));
        let before = look(admin, &cluster);
        if !self.status {
            for (&id, _) in before.iter().filter(|(_, told)| told.is_ok()) {
                admin.start_scrub(id).map_err(|error| error.of(format!("broker {id}")))?;
            }
        }
        let waits = !self.status && !self.no_wait;
        let now = match waits {
            true => output::progress("Scrubbing; an interrupt does not stop the brokers", |bar| {
                follow(admin, &cluster, &before, bar)
            }),
            false => look(admin, &cluster),
        };
        let value = now.iter().map(|(id, told)| match told {
            Ok(it) => json!({
                "id": id, "dirs": it.dirs, "damaged": it.damaged, "repairs": it.repairs,
                "repair_bytes": it.repair_bytes, "offline": it.offline, "failed_dirs": it.failed_dirs,
            }),
            Err(error) => json!({ "id": id, "error": error }),
        });
        connection.show(&json!({ "brokers": Vec::from_iter(value) }), as_text(&now))?;
        let is_left_out = |(id, told): &(&i32, &Result<Healing, Error>)| match told {
            Ok(told) => {
                let is_read =
                    |dir: &DirProgress| has_ended(&before, **id, dir) && dir.scrub_skipped == 0;
                waits
                    && (!told.dirs.iter().all(is_read) || told.offline > 0 || told.failed_dirs > 0)
            }
            Err(_) => true,
        };
        let left_out = Vec::from_iter(now.iter().filter(is_left_out).map(|(id, _)| id));
        let damaged: usize = now.values().flatten().map(|it| it.damaged.len()).sum();
        if damaged > 0 {
            let damaged = plural(damaged, "replica");
            Err(format!("not repaired: {damaged}; see `ringbolt help incidents damaged-data`")
                .into())
        } else if !left_out.is_empty() {
            Err(format!("not all data of these brokers is checked: {}", list(left_out)).into())
        } else {
            Ok(())
        }
    }
}

/// Asks all brokers of `cluster`. One that is fenced gets an error.
fn look(admin: &mut Admin, cluster: &Cluster) -> Brokers {
    let mut all = admin.healing(cluster);
    for told in all.values_mut() {
        if told.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::UnsupportedVersion)) {
            *told = Err(Error::Invalid("it is an older release, or not Ringbolt".into()));
        }
    }
    for broker in &cluster.brokers {
        all.entry(broker.id).or_insert_with(|| Err(Error::Unreached("it is down".into())));
    }
    all
}

/// Whether a scrub of this directory has ended since `before`.
fn has_ended(before: &Brokers, id: i32, dir: &DirProgress) -> bool {
    let Some(Ok(before)) = before.get(&id) else { return false };
    before.dirs.iter().any(|it| it.path == dir.path && it.scrubbed_at_ms != dir.scrubbed_at_ms)
}

/// Waits for all directories that can be read, and then for the repairs.
fn follow(admin: &mut Admin, cluster: &Cluster, before: &Brokers, bar: &ProgressBar) -> Brokers {
    let mut busy_at = Instant::now();
    loop {
        thread::sleep(PAUSE);
        let now = look(admin, cluster);
        let (mut left, mut is_busy) = (0, false);
        for (&id, told) in now.iter().filter(|(id, _)| before[id].is_ok()) {
            let dirs = told.iter().flat_map(|it| &it.dirs);
            let due = dirs.filter(|dir| !has_ended(before, id, dir) && !dir.is_stalled());
            for dir in due {
                // The broker was restarted before it had begun. A refusal shows at the next look.
                is_busy |= dir.is_scrubbing || admin.start_scrub(id).is_ok();
                left += dir.scrub_total_bytes.saturating_sub(dir.scrub_bytes);
            }
        }
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
        let is_damaged = now.values().flatten().any(|it| !it.damaged.is_empty());
        if is_busy {
            busy_at = Instant::now();
        } else if !is_damaged || busy_at.elapsed() > REPAIR_WAIT {
            return now;
        }
    }
}

fn as_text(brokers: &Brokers) -> String {
    let (mut rows, mut lines, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
    for (id, told) in brokers {
        let told = match told {
            Ok(told) => told,
            Err(error) => {
                lines.push(format!("Broker {id} is left out: {error}."));
                continue;
            }
        };
        for dir in &told.dirs {
            let scrub = match dir.is_scrubbing {
                _ if dir.is_stalled() => "the disk is stalled".into(),
                true if dir.scrub_total_bytes == 0 => "begins".into(),
                true => format!("{} of {}", bytes(dir.scrub_bytes), bytes(dir.scrub_total_bytes)),
                false => "idle".into(),
            };
            let ended = dir.scrubbed_at_ms.map_or("never".into(), units::time);
            rows.push([id.to_string(), dir.path.clone(), scrub, ended, count(dir.scrub_findings)]);
        }
        let skipped = told.dirs.iter().map(|dir| dir.scrub_skipped).sum();
        for (count, what) in [
            (told.failed_dirs, "failed disk"),
            (told.offline, "offline replica"),
            (skipped, "unreadable segment"),
        ] {
            lines.extend((count > 0).then(|| {
                format!("Broker {id} has {}, which a scrub leaves out.", plural(count, what))
            }));
        }
        if told.repairs > 0 {
            let (repairs, copied) = (plural(told.repairs, "repair"), bytes(told.repair_bytes));
            lines.push(format!(
                "Broker {id} has made {repairs} since its start, and copied {copied}."
            ));
        }
        damaged.extend(
            told.damaged.iter().map(|it| format!("Broker {id}: {} is damaged: {}.", it.id, it.why)),
        );
    }
    let more = damaged.len().saturating_sub(DAMAGED_SHOWN);
    lines.extend(damaged.into_iter().take(DAMAGED_SHOWN));
    lines.extend((more > 0).then(|| format!("… and {more} more; --format json lists them.")));
    let table = table([">BROKER", "DIRECTORY", "SCRUB", "LAST-ENDED", ">DAMAGE-FOUND"], rows);
    format!("{table}\n\n{}", lines.join("\n")).trim_end().into()
}
