//! `ringbolt link promote`, `failover` and `delete`: the ways in which a mirror becomes writable, and a link ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin;
use client::admin::{Admin, FAILED, LinkStatus, MirrorStatus, STRANDED, StrandedGroup};
use config::units;
use config::units::plural;
use coordinator::cluster::links::{Link, MirrorState, Note};
use coordinator::controller::Transition;
use coordinator::link::QUIET;
use serde_json::{Value, json};

use crate::cli::output::{Confirm, DRY_RUN, list, or_dash, printable, progress, table};
use crate::cli::{Connection, Outcome};

/// The time between two looks at a promotion.
const PAUSE: Duration = Duration::from_millis(50);
/// How long it may take until each broker has heard of a change.
const SPREAD_MAX: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
#[command(about = None, long_about = None)]
struct Choice {
    /// The link
    name: String,
    /// This topic (may be repeated)
    #[arg(short, long, required_unless_present = "all", conflicts_with = "all")]
    topic: Vec<String>,
    /// All mirrors of the link
    #[arg(long)]
    all: bool,
    /// Say what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Choice {
    fn of<'s>(&self, status: &'s LinkStatus) -> Outcome<Vec<&'s MirrorStatus>> {
        if self.all {
            return Ok(status.read_only().collect());
        }
        let find = |topic: &String| {
            status
                .mirror(topic)
                .ok_or_else(|| format!("{topic} is no mirror of the link {}", self.name).into())
        };
        self.topic.iter().map(find).collect()
    }
}

#[derive(clap::Args, Debug)]
pub(super) struct Promote {
    #[command(flatten)]
    choice: Choice,
    /// How long to wait for the last records and for open transactions; then the topics go on mirroring
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = units::parse_duration)]
    wait: Duration,
    /// Promote although a group still reads at the source or is not copied, or --all leaves topics behind
    #[arg(long)]
    force: bool,
}

/// A topic, whether its promotion succeeds, and a remark.
type Row = (String, bool, String);

impl Promote {
    pub(super) fn run(self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let (name, is_dry) = (&self.choice.name, self.choice.dry_run);
        let status = admin.link_now(name)?;
        let mut chosen = self.choice.of(&status)?;
        let left_behind = if self.choice.all { status.left_behind() } else { BTreeMap::new() };
        chosen.retain(|it| !left_behind.contains_key(&it.topic));
        let mut rows = if is_dry {
            // Leaders hear of the source at least twice a second.
            std::thread::sleep(QUIET);
            let later = admin.link_now(name)?;
            let obstacles = if self.force { BTreeMap::new() } else { obstacles(admin, &later)? };
            Vec::from_iter(chosen.iter().map(|it| {
                forecast(it, later.mirror(&it.topic).unwrap_or(it), obstacles.get(&it.topic))
            }))
        } else if !left_behind.is_empty() && !self.force {
            let why = "other topics would stay behind; --force goes on without those";
            Vec::from_iter(chosen.iter().map(|it| (it.topic.clone(), false, why.into())))
        } else {
            let topics = plural(chosen.len(), "topic");
            self.choice.confirm.ask(format!(
                "Have the producers stopped? Promoting {topics} cannot be undone. Go on?"
            ))?;
            self.promote(admin, &chosen)?
        };
        let excused = if self.force { left_behind.len() } else { 0 };
        rows.extend(left_behind.into_iter().map(|(topic, why)| (topic, false, why)));
        let (yes, no) = if is_dry { ("ready", "not ready") } else { ("promoted", "not promoted") };
        let cells = rows.iter().map(|(topic, is_done, why)| {
            [topic.clone(), if *is_done { yes } else { no }.into(), why.clone()]
        });
        let mut text = table(["TOPIC", "RESULT", "REASON"], cells);
        if is_dry {
            text += &format!("\n\n{DRY_RUN}");
        }
        let topics = rows
            .iter()
            .map(|(topic, is_done, why)| json!({ "topic": topic, "ok": is_done, "reason": why }));
        connection.show(
            &json!({ "link": name, "dry_run": is_dry, "topics": Vec::from_iter(topics) }),
            text,
        )?;
        match rows.iter().filter(|(_, is_done, _)| !is_done).count() - excused {
            0 => match status.unchecked().filter(|_| self.choice.all && !self.force) {
                Some(why) => Err(format!("the source may have more topics: {why}").into()),
                None => Ok(()),
            },
            left => Err(format!("{} {no}", plural(left, "topic")).into()),
        }
    }

    fn promote(&self, admin: &mut Admin, chosen: &[&MirrorStatus]) -> Outcome<Vec<Row>> {
        let name = &self.choice.name;
        let open = chosen.iter().filter(|it| !it.state.is_writable());
        let reason = if self.force { Note::Forced.to_string() } else { String::new() };
        let begin = |it: &&MirrorStatus| Transition {
            reason: reason.clone(),
            ..Transition::new(&it.topic, MirrorState::Promoting)
        };
        let begun = admin.move_mirrors(name, &Vec::from_iter(open.map(begin)))?;
        let refusal = |topic: &str| begun.get(topic).and_then(|it| it.as_ref().err());
        let (since, mut gave_up) = (Instant::now(), false);
        let status = progress("Promoting", |bar| -> Outcome<LinkStatus> {
            loop {
                let status = admin.link(name)?;
                let pending =
                    chosen.iter().filter(|it| refusal(&it.topic).is_none()).filter_map(|before| {
                        let now = status.mirror(&before.topic)?;
                        // The first copy may have ended meanwhile, which takes version 1.
                        let is_stale = now.version <= before.version.max(1)
                            && [before.state, now.state] == [MirrorState::Mirroring; 2];
                        (now.state == MirrorState::Promoting || is_stale).then_some(now)
                    });
                let pending = Vec::from_iter(pending);
                let Some(first) =
                    pending.first().filter(|_| since.elapsed() < self.wait + SPREAD_MAX)
                else {
                    return Ok(status);
                };
                let why = |it: &MirrorStatus| {
                    status.problems.first().or(it.reason.as_ref()).cloned().unwrap_or_default()
                };
                bar.set_message(printable(&format!("{}: {}", first.topic, why(first))));
                if since.elapsed() >= self.wait && !std::mem::replace(&mut gave_up, true) {
                    let back = pending.iter().map(|it| Transition {
                        reason: format!(
                            "not promoted within {}: {}",
                            units::duration(self.wait),
                            why(it)
                        ),
                        version: Some(it.version),
                        ..Transition::new(&it.topic, MirrorState::Mirroring)
                    });
                    admin.move_mirrors(name, &Vec::from_iter(back))?;
                }
                std::thread::sleep(PAUSE);
            }
        })?;
        let row = |before: &&MirrorStatus| {
            let now = status.mirror(&before.topic);
            let why =
                refusal(&before.topic).map(ToString::to_string).or_else(|| now?.reason.clone());
            let why = why.unwrap_or_default();
            let why = why.strip_prefix("not promoted: ").unwrap_or(&why);
            (before.topic.clone(), now.is_some_and(|it| it.state.is_writable()), why.into())
        };
        let rows = Vec::from_iter(chosen.iter().map(row));
        wait_until_writable(admin, name, rows.iter().filter(|it| it.1).map(|it| &*it.0))?;
        Ok(rows)
    }
}

/// For each topic whose promotion would strand a group, a sentence about one such group.
fn obstacles(admin: &mut Admin, status: &LinkStatus) -> Outcome<BTreeMap<String, String>> {
    let active = status.copied_groups.iter().filter(|it| it.state == "active");
    let active = Vec::from_iter(active.map(|it| it.group.clone()));
    let mut obstacles = BTreeMap::new();
    for (group, copied) in admin.group_offsets(&active, false, |_| true)? {
        let topics = match copied {
            Ok(offsets) => Vec::from_iter(offsets.into_keys().map(|id| id.topic)),
            Err(_) => status.read_only().map(|it| it.topic.clone()).collect(),
        };
        let why = format!("the group {group} still reads it at the source");
        obstacles.extend(topics.into_iter().map(|topic| (topic, why.clone())));
    }
    for StrandedGroup { group, topics } in &status.stranded_groups {
        obstacles.extend(topics.iter().map(|topic| (topic.clone(), StrandedGroup::refusal(group))));
    }
    Ok(obstacles)
}

/// The outcome that a promotion would have, from two looks at the mirror. An `obstacle` is about a group.
fn forecast(before: &MirrorStatus, now: &MirrorStatus, obstacle: Option<&String>) -> Row {
    let ends = |it: &MirrorStatus| Vec::from_iter(it.partitions.iter().map(|it| it.source_end));
    let is_stuck = now.lag.is_none() || now.partitions.iter().any(|it| it.problem.is_some());
    let (is_ready, why) = if now.state.is_writable() {
        (true, "it is promoted already".into())
    } else if !now.state.is_copying() {
        (false, format!("it is {}", now.state.word()))
    } else if is_stuck {
        (false, now.reason.clone().unwrap_or_else(|| "the source has not answered yet".into()))
    } else if before.lag.is_some() && ends(before) != ends(now) {
        (false, "the source still takes writes: stop its producers first".into())
    } else if let Some(why) = obstacle {
        (false, why.clone())
    } else if now.lag > Some(0) {
        (true, format!("it would wait for {}", plural(now.lag.unwrap_or(0), "offset")))
    } else if now.open_transactions() > 0 {
        (true, format!("it would wait for {}", plural(now.open_transactions(), "open transaction")))
    } else {
        (true, String::new())
    };
    (now.topic.clone(), is_ready, why)
}

/// Waits until no broker still refuses these topics' producers: that refusal is final for them.
fn wait_until_writable<'t>(
    admin: &mut Admin,
    link: &str,
    topics: impl Iterator<Item = &'t str> + Clone,
) -> Outcome {
    let since = Instant::now();
    while since.elapsed() < SPREAD_MAX {
        let status = admin.link(link)?;
        if topics.clone().filter_map(|topic| status.mirror(topic)).all(|it| it.is_agreed) {
            break;
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

#[derive(clap::Args, Debug)]
pub(super) struct Delete {
    /// The link
    name: String,
    /// Delete it although records or groups stay behind at the source; mirrors that cannot copy are failed over
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Delete {
    pub(super) fn run(self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let Delete { name, force, confirm } = self;
        let status = admin.link_now(&name)?;
        let left_behind = status.left_behind();
        // Otherwise the controller refuses, and says why.
        let is_deletable = status.read_only().all(|it| left_behind.contains_key(&it.topic));
        if let Some((topic, why)) = left_behind.first_key_value().filter(|_| is_deletable && !force)
        {
            let count = plural(left_behind.len(), "topic");
            return Err(format!(
                "{count} would stay behind ({topic}: {why}); `ringbolt link status {name}` lists them, and \
                 --force deletes the link anyway"
            )
            .into());
        }
        let unchecked = status.unchecked();
        let mut groups = status.groups();
        groups.retain(|it| match &*it.state {
            STRANDED | "active" | "behind" => true,
            state => state == FAILED && unchecked.is_none(),
        });
        if let Some(first) = groups.first().filter(|_| is_deletable && !force) {
            return Err(format!(
                "{} would stay behind ({}: {}); `ringbolt link status {name}` lists them, `ringbolt group reset` gives \
                 a group offsets here, and --force deletes the link anyway",
                plural(groups.len(), "group"),
                printable(&first.group),
                first.reason
            )
            .into());
        }
        let halted = status.read_only().filter(|_| is_deletable);
        let halted =
            Vec::from_iter(halted.map(|it| Transition::new(&it.topic, MirrorState::FailedOver)));
        confirm.ask(match halted.len() {
            0 => format!("Delete the link {name}?"),
            count => format!("Fail over {}, and delete the link {name}?", plural(count, "mirror")),
        })?;
        admin::all(admin.move_mirrors(&name, &halted)?)?;
        admin.delete_link(&name)?;
        let mut text = format!("The link {name} is deleted. Its topics stay.");
        if let Some(why) = unchecked {
            text += &format!(
                "\nThe source was not checked for later records or for groups: {}",
                printable(why)
            );
        }
        connection.show(&json!({ "link": name, "unchecked": unchecked }), text)
    }
}

#[derive(clap::Args, Debug)]
pub(super) struct Failover {
    #[command(flatten)]
    choice: Choice,
}

/// When the mirror's leaders have last heard of the source, at the earliest.
fn heard_ms(mirror: &MirrorStatus) -> Option<i64> {
    mirror.lag.and(mirror.partitions.iter().filter_map(|it| it.heard_ms).min())
}

fn loss(mirror: &MirrorStatus) -> String {
    match mirror.lag.zip(heard_ms(mirror)) {
        Some((lag, at_ms)) => {
            format!(
                "it lacked {} at {}, and lacks all later ones",
                plural(lag, "offset"),
                units::time(at_ms)
            )
        }
        None => "it is unknown how much it lacks".into(),
    }
}

fn loss_as_json(mirror: &&MirrorStatus) -> Value {
    json!({
        "topic": mirror.topic,
        "missing": mirror.lag,
        "heard_ms": heard_ms(mirror),
        "open_transactions": mirror.open_transactions(),
        "partitions": mirror.partitions,
    })
}

impl Failover {
    pub(super) fn run(self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let Choice { name, all, dry_run, confirm, .. } = &self.choice;
        let status = admin.link(name)?;
        let mut chosen = self.choice.of(&status)?;
        chosen.retain(|it| !it.state.is_writable());
        let rows = chosen.iter().map(|it| {
            let missing = it.lag.map_or("unknown".into(), units::count);
            [
                it.topic.clone(),
                missing,
                or_dash(heard_ms(it).map(units::time)),
                units::count(it.open_transactions()),
            ]
        });
        let mut plan = format!(
            "{}\n\nAlso missing is all that the source took after it was last heard. Open transactions are aborted, and one \
             that spans partitions may be committed in only some of them. Groups go on at their last copied offsets.",
            table(["TOPIC", ">MISSING OFFSETS", "SOURCE LAST HEARD", ">OPEN TRANSACTIONS"], rows)
        );
        let mut stranded = status.stranded_groups.clone();
        stranded.retain(|it| chosen.iter().any(|mirror| it.topics.contains(&mirror.topic)));
        let uncopied = if status.link.groups.is_empty() {
            Some("any group".into())
        } else {
            (!stranded.is_empty()).then(|| printable(&list(stranded.iter().map(|it| &it.group))))
        };
        if let Some(groups) = uncopied {
            plan += &format!(
                "\n\nThe link has not copied the offsets of {groups}. A group without offsets skips its unread records \
                 by default, so run `ringbolt group reset` before its consumers start."
            );
        }
        let topics = Vec::from_iter(chosen.iter().map(loss_as_json));
        let value = json!({ "link": name, "dry_run": dry_run, "topics": topics, "stranded_groups": stranded });
        if *dry_run {
            return connection.show(&value, format!("{plan}\n\n{DRY_RUN}"));
        }
        let count = plural(chosen.len(), "topic");
        let plan =
            confirm.ask_below(plan, format!("Open {count} for writing? This cannot be undone."))?;
        if *all {
            // A source that comes back must not bring topics, or take ACLs away.
            admin.update_link(name, &Link { paused: true, ..status.link.clone() })?;
        }
        let transition = |it: &&MirrorStatus| Transition {
            reason: loss(it),
            ..Transition::new(&it.topic, MirrorState::FailedOver)
        };
        admin::all(admin.move_mirrors(name, &Vec::from_iter(chosen.iter().map(transition)))?)?;
        wait_until_writable(admin, name, chosen.iter().map(|it| &*it.topic))?;
        connection.show(
            &value,
            format!("{plan}Opened {count} for writing. Keep producers away from the source."),
        )
    }
}
