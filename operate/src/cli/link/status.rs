//! `ringbolt link status`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin::{Admin, LinkStatus, MirrorStatus};
use config::units;
use coordinator::cluster::links::MirrorState;
use serde_json::{Value, json};

use crate::cli::output::{or_dash, printable, progress, table};
use crate::cli::{Connection, Outcome};

/// The width of a topic's bar, in characters.
const BAR: usize = 20;
/// The time between two looks of `--wait`.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub(super) struct Status {
    /// The link [default: a list of all]
    name: Option<String>,
    /// First wait until each topic has reached the end that the source has now; one that stays behind gives exit code 1
    #[arg(long, requires = "name")]
    wait: bool,
    /// Wait for the other topics if some are blocked, failed or paused, and succeed without those
    #[arg(long, requires = "wait")]
    force: bool,
    /// End the wait with exit code 1 when nothing has been copied for so long
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = units::parse_duration)]
    stall_timeout: Duration,
}

impl Status {
    pub(super) fn run(self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let Some(name) = &self.name else {
            let all = admin.links_now("")?;
            return connection.show(&Vec::from_iter(all.iter().map(as_json)), list(&all));
        };
        let (status, failure) = match self.wait {
            true => self.wait(admin, name)?,
            false => (admin.link_now(name)?, None),
        };
        connection.show(&as_json(&status), as_text(&status))?;
        failure.map_or(Ok(()), |why| Err(why.into()))
    }

    /// Returns the last status, and the reason if the link has not caught up.
    fn wait(&self, admin: &mut Admin, name: &str) -> Outcome<(LinkStatus, Option<String>)> {
        let mut goals = Goals { begun_ms: units::now(), ends: BTreeMap::new() };
        let (mut copied, mut copied_at) = (0, Instant::now());
        progress("Copying", |bar| {
            // Only a new look can end the wait: the source may have got topics since the last one.
            let mut is_final = true;
            loop {
                let status = if is_final { admin.link_now(name)? } else { admin.link(name)? };
                let is_done = goals.are_reached(&status);
                let ends = status.read_only().flat_map(|it| &it.partitions).map(|it| it.end);
                let ends = ends.fold(0, i64::saturating_add);
                if ends > copied {
                    (copied, copied_at) = (ends, Instant::now());
                }
                let reason = status.read_only().find_map(|it| it.reason.as_ref());
                let reason = status.problems.first().or(reason).map_or("Copying", |it| it);
                let failure = self.failure(&status, is_done).or_else(|| {
                    let waited = units::duration(self.stall_timeout);
                    (!is_done && copied_at.elapsed() >= self.stall_timeout)
                        .then(|| format!("nothing was copied for {waited}: {reason}"))
                });
                let ends_now = is_done || failure.is_some();
                if std::mem::replace(&mut is_final, ends_now) && ends_now {
                    return Ok((status, failure));
                }
                let size = status.read_only().map(|it| it.size).fold(0, i64::saturating_add);
                if let Some(lag) = status.lag() {
                    bar.set_length(size.unsigned_abs());
                    bar.set_position(size.saturating_sub(lag).max(0).unsigned_abs());
                }
                bar.set_message(printable(reason));
                if !is_final {
                    std::thread::sleep(PAUSE);
                }
            }
        })
    }

    /// Why the wait fails now. Blocked topics let the others finish first.
    fn failure(&self, status: &LinkStatus, is_done: bool) -> Option<String> {
        let halted = status.read_only().find(|it| !it.state.is_copying());
        match (halted.filter(|_| !self.force), status.blocked.first_key_value()) {
            (Some(mirror), _) => Some(format!("{} is {}", mirror.topic, mirror.state.word())),
            _ if status.is_paused() => Some(format!("{} is paused", status.name)),
            (_, Some((topic, why))) if is_done && !self.force => Some(format!("{topic}: {why}")),
            _ => None,
        }
    }
}

/// The ends that the source had when a wait began.
struct Goals {
    begun_ms: i64,
    ends: BTreeMap<(String, i32), i64>,
}

impl Goals {
    /// Whether all mirrors that can copy have reached theirs.
    fn are_reached(&mut self, status: &LinkStatus) -> bool {
        let mut are_reached = status.has_looked && status.problems.is_empty();
        let left_behind = status.left_behind();
        for mirror in status.read_only().filter(|it| !left_behind.contains_key(&it.topic)) {
            are_reached &= mirror.is_complete();
            for it in &mirror.partitions {
                let key = (mirror.topic.clone(), it.partition);
                if let Some(end) = it.source_end.filter(|_| it.heard_ms >= Some(self.begun_ms)) {
                    self.ends.entry(key.clone()).or_insert(end);
                }
                are_reached &= self.ends.get(&key).is_some_and(|goal| it.end >= *goal);
            }
        }
        are_reached
    }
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
            units::count(it.blocked.len()),
            or_dash(it.lag().map(units::count)),
        ]
    });
    table(["LINK", "SOURCE", "STATE", ">MIRRORS", ">FAILED", ">BLOCKED", ">LAG"], rows)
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
    let blocked = status.blocked.iter().filter(|(topic, _)| status.mirror(topic).is_none());
    let blocked = blocked.map(|(topic, why)| {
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
    let groups = status.groups();
    if !groups.is_empty() {
        let rows = groups.iter().map(|it| {
            let behind = or_dash(it.known_behind().map(units::count));
            [it.group.clone(), it.state.clone(), behind, it.reason.clone()]
        });
        text += &format!("\n\n{}", table(["GROUP", "STATE", ">BEHIND", "REASON"], rows));
    }
    text
}
