//! `ringbolt link status`.

use std::time::Duration;

use coordinator::cluster::links::MirrorState;
use serde_json::{Value, json};

use crate::admin::{Admin, LinkStatus, MirrorStatus};
use crate::cli::output::{or_dash, printable, progress, table};
use crate::cli::{Connection, Outcome};
use crate::units;

/// The width of a topic's bar, in characters.
const BAR: usize = 20;
/// The time between two looks of `--wait`.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub(super) struct Status {
    /// The link [default: a list of all]
    name: Option<String>,
    /// First wait until each topic has reached the end that the source has now; a failed or paused one gives exit code 1
    #[arg(long, requires = "name")]
    wait: bool,
}

impl Status {
    pub(super) fn run(self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let Some(name) = &self.name else {
            let all = admin.retry(Admin::links)?;
            return connection.show(&Vec::from_iter(all.iter().map(as_json)), list(&all));
        };
        let status = if self.wait { wait(admin, name)? } else { admin.link(name)? };
        connection.show(&as_json(&status), as_text(&status))?;
        match halted(&status).filter(|_| self.wait) {
            Some(mirror) => Err(format!("{} is {}", mirror.topic, mirror.state.word()).into()),
            None if self.wait && is_unlisted(&status) => Err(format!("{name} is paused").into()),
            None => Ok(()),
        }
    }
}

fn halted(status: &LinkStatus) -> Option<&MirrorStatus> {
    status.read_only().find(|it| !it.state.is_copying())
}

/// Whether it waits for an entry in the brokers' allowlists. It may have no mirror that says so.
fn is_unlisted(status: &LinkStatus) -> bool {
    status.is_paused() && !status.link.paused
}

fn wait(admin: &mut Admin, name: &str) -> Outcome<LinkStatus> {
    let (begun_ms, mut goals) = (units::now(), std::collections::BTreeMap::new());
    progress("Copying", |bar| {
        loop {
            let status = admin.link(name)?;
            let mut is_done = status.has_looked && status.problems.is_empty();
            for mirror in status.read_only() {
                is_done &= mirror.is_complete();
                for it in &mirror.partitions {
                    let key = (mirror.topic.clone(), it.partition);
                    if let Some(end) = it.source_end.filter(|_| it.heard_ms >= Some(begun_ms)) {
                        goals.entry(key.clone()).or_insert(end);
                    }
                    is_done &= goals.get(&key).is_some_and(|goal| it.end >= *goal);
                }
            }
            if is_done || halted(&status).is_some() || is_unlisted(&status) {
                return Ok(status);
            }
            let size = status.read_only().map(|it| it.size).fold(0, i64::saturating_add);
            if let Some(lag) = status.lag() {
                bar.set_length(size.unsigned_abs());
                bar.set_position(size.saturating_sub(lag).max(0).unsigned_abs());
            }
            let reason = status.read_only().find_map(|it| it.reason.as_ref());
            bar.set_message(printable(
                status.problems.first().or(reason).map_or("Copying", |it| it),
            ));
            std::thread::sleep(PAUSE);
        }
    })
}

fn as_json(status: &LinkStatus) -> Value {
    let mut value = json!(status);
    value["paused"] = json!(status.is_paused());
    value["lag"] = json!(status.lag());
    value
}

fn state(status: &LinkStatus) -> &'static str {
    match status {
        _ if status.is_paused() => "paused",
        _ if !status.problems.is_empty() => "failing",
        _ => "active",
    }
}

fn list(all: &[LinkStatus]) -> String {
    if all.is_empty() {
        return "There are no links. `ringbolt link create` makes one.".into();
    }
    let rows = all.iter().map(|it| {
        let failed = it.mirrors.iter().filter(|it| it.state == MirrorState::Failed).count();
        [
            it.name.clone(),
            it.link.bootstrap.clone(),
            state(it).into(),
            units::count(it.read_only().count()),
            units::count(failed),
            or_dash(it.lag().map(units::count)),
        ]
    });
    table(["LINK", "SOURCE", "STATE", ">MIRRORS", ">FAILED", ">LAG"], rows)
}

fn bar(mirror: &MirrorStatus) -> String {
    let Some(lag) = mirror.lag else { return "-".into() };
    let part = 1.0 - (lag as f64 / mirror.size.max(1) as f64).min(1.0);
    let filled = (part * BAR as f64) as usize;
    format!("{}{} {:>3}%", "█".repeat(filled), "░".repeat(BAR - filled), (part * 100.0) as u32)
}

fn as_text(status: &LinkStatus) -> String {
    let link = &status.link;
    let mut text = format!(
        "Link {} from {} (cluster {}): {}",
        status.name,
        link.bootstrap,
        link.source,
        state(status)
    );
    if link.throttle > 0 {
        text += &format!(", at most {}/s per broker", units::bytes(link.throttle.unsigned_abs()));
    }
    status.problems.iter().for_each(|problem| text += &format!("\n  {}", printable(problem)));
    let mirrors = status.mirrors.iter().map(|it| {
        let left = it.seconds_left.filter(|seconds| *seconds > 0);
        [
            it.topic.clone(),
            it.state.word().into(),
            bar(it),
            or_dash(it.lag.map(units::count)),
            or_dash(left.map(|seconds| units::duration(Duration::from_secs(seconds)))),
            it.reason.clone().unwrap_or_default(),
        ]
    });
    let blocked = status.blocked.iter().map(|(topic, why)| {
        [topic.clone(), "blocked".into(), "-".into(), "-".into(), "-".into(), why.clone()]
    });
    text += "\n\n";
    text += &match status.mirrors.len() + status.blocked.len() {
        0 if status.has_looked => {
            format!("No topic of the source matches `{}`.", printable(&link.topics))
        }
        0 => "The link has not looked at the source yet.".into(),
        _ => table(["TOPIC", "STATE", "COPIED", ">LAG", ">LEFT", "REASON"], mirrors.chain(blocked)),
    };
    if !status.copied_groups.is_empty() {
        let groups = status.copied_groups.iter();
        let rows = groups.map(|it| {
            [it.group.clone(), it.state.clone(), units::count(it.behind), it.reason.clone()]
        });
        text += &format!("\n\n{}", table(["GROUP", "STATE", ">BEHIND", "REASON"], rows));
    }
    text
}
