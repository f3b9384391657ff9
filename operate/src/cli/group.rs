//! `ringbolt group`: groups of all types, their lag, and resets.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::{Admin, Backlog, Error, Group, OffsetSpec, ResetTo, SHARE, STREAMS, only};
use client::admin::{LagEffort, LagTime, LongestLag, TopicPartition, UnknownLag};
use config::units;
use config::units::{count, plural};
use serde_json::{Value, json};
use wire::ErrorCode;

use super::output::{Confirm, DRY_RUN, brief, list, note, or_dash, printable, progress, table};
use super::{Connection, Exit, Outcome, share_group, topic};

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the groups with their lag.
    #[command(alias = "ls")]
    List,
    /// Show a group's members, and its lag in each partition, in records and in time.
    Describe {
        /// The group
        group: String,
    },
    /// Move the committed offsets of a group whose consumers are stopped.
    #[command(after_help = "Examples:
  ringbolt group reset billing --to-datetime '2h ago' --dry-run
  ringbolt group reset billing --topic hits:3 --shift-by 1")]
    Reset(Reset),
    /// Delete groups without members, and their offsets.
    Delete {
        /// The groups
        #[arg(required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("to").required(true))]
struct Reset {
    /// The group
    group: String,
    /// A topic, or some of its partitions as in hits:0,3 [default: all that have an offset]
    #[arg(short, long)]
    topic: Vec<String>,
    /// Only these partitions of --topic
    #[arg(short, long, value_name = "N", value_delimiter = ',', requires = "topic")]
    partition: Vec<i32>,
    /// To the first record since a time: 2026-12-25T08:30 (UTC unless it has a zone), or "2h ago"
    #[arg(long, group = "to", value_name = "TIME", allow_hyphen_values = true, value_parser = topic::time)]
    to_datetime: Option<i64>,
    /// To the oldest record
    #[arg(long, group = "to")]
    to_earliest: bool,
    /// Past the newest record
    #[arg(long, group = "to")]
    to_latest: bool,
    /// To this offset, or the nearest one that the log has
    #[arg(long, group = "to", value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Forward by N, or back by -N
    #[arg(long, group = "to", value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// If there is no such group, create a share group instead of a consumer group
    #[arg(long)]
    share: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (connection, admin) = (&self.connection, &mut self.connection.admin()?);
        match self.verb {
            Verb::List => list_all(connection, admin),
            Verb::Describe { group } => describe(connection, admin, &group),
            Verb::Reset(reset) => reset.run(connection, admin),
            Verb::Delete { groups, confirm } => {
                confirm.ask(format!("Delete {} with all committed offsets?", list(&groups)))?;
                progress("Deleting", |_| {
                    groups.iter().try_for_each(|name| admin.delete_group(name))
                })?;
                connection
                    .show(&json!({ "deleted": groups }), format!("Deleted {}.", list(&groups)))
            }
        }
    }
}

fn list_all(connection: &Connection, admin: &mut Admin) -> Outcome {
    let listed = progress("Asking for groups", |_| admin.list_groups())?;
    let groups =
        BTreeMap::from_iter(listed.values().flatten().flatten().map(|it| (it.name.clone(), it)));
    let names = Vec::from_iter(groups.keys().cloned());
    let described = progress("Asking for members", |_| admin.describe_groups(&names))?;
    let lags = progress("Asking for offsets", |_| admin.lags(&names))?;
    let (mut values, mut rows) = (Vec::new(), Vec::new());
    for (name, group) in groups {
        let members = described[&name].as_ref().ok().map(|it| it.members.len());
        let lags = lags[&name].as_deref().unwrap_or_default();
        let topics = BTreeSet::from_iter(lags.iter().map(|it| &it.id.topic));
        let lag = total(lags.iter().map(|it| it.lag));
        values.push(json!({
            "name": name, "state": group.state, "protocol": group.protocol, "members": members,
            "coordinator": group.coordinator, "lag": lag, "topics": topics,
        }));
        rows.push([
            name,
            group.state.clone(),
            group.protocol.clone(),
            or_dash(members),
            or_dash(lag.map(count)),
            list(topics),
        ]);
    }
    connection
        .show(&values, table(["GROUP", "STATE", "PROTOCOL", ">MEMBERS", ">LAG", "TOPICS"], rows))?;
    let mut outcome = Ok(());
    for (id, error) in listed.iter().filter_map(|(id, it)| Some((id, it.as_ref().err()?))) {
        note(format!("ringbolt: the groups of broker {id} are missing: {error}"));
        outcome = Err(Exit(1).into());
    }
    outcome
}

/// The sum is unknown if a part of it is.
pub(super) fn total(lags: impl IntoIterator<Item = Option<i64>>) -> Option<i64> {
    lags.into_iter().reduce(|sum, lag| Some(sum?.saturating_add(lag?)))?
}

/// As in `kafka-consumer-groups`.
const LAG_MEANS: &str =
    "LAG is END − COMMITTED. It includes deleted records, and no partition without a commit.";

const LAG_TIME_MEANS: &str =
    "LAG-TIME is the age of the oldest record that waits, by its timestamp.";

/// The lag in time of a group's partitions, as `group describe` shows it.
pub(super) struct LagTimes(BTreeMap<TopicPartition, LagTime>);

impl LagTimes {
    /// Reads for at most half of the request timeout.
    pub(super) fn read(admin: &mut Admin, backlogs: &[Backlog]) -> LagTimes {
        let effort = LagEffort { time_max: admin.target().timeout / 2, reads_bucket: true };
        let times = progress("Reading the oldest records", |_| admin.lag_times(backlogs, effort));
        LagTimes(backlogs.iter().map(|it| it.id.clone()).zip(times).collect())
    }

    /// Adds the other partitions of the same topics, if they have records. Those may wait, too.
    fn add_uncommitted(&mut self, admin: &mut Admin) {
        let names = BTreeSet::from_iter(self.0.keys().map(|id| &id.topic));
        let all = names.into_iter().filter_map(|name| admin.topic(name).ok());
        let others = all.flat_map(|it| it.ids()).filter(|id| !self.0.contains_key(id)).collect();
        self.0.extend(
            admin.unless_empty(others).into_iter().map(|id| (id, Err(UnknownLag::NoCommit))),
        );
    }

    /// Adds a partition's lag to its JSON, and returns its cell of the table.
    pub(super) fn of_partition(&self, id: &TopicPartition, value: &mut Value) -> String {
        let time = &self.0[id];
        value["lag_seconds_unknown"] = json!(time.as_ref().err().map(ToString::to_string));
        or_dash(Self::put([time].into_iter().collect(), value))
    }

    /// Adds the group's lag to its JSON, and returns it as a sentence.
    pub(super) fn of_group(&self, value: &mut Value) -> String {
        let text = Self::put(self.0.values().collect(), value);
        format!("Its lag in time is {}.", text.as_deref().unwrap_or("unknown"))
    }

    fn put(longest: LongestLag, value: &mut Value) -> Option<String> {
        value["lag_seconds"] = json!(longest.exact().map(|it| it.as_millis() as f64 / 1e3));
        longest.text("at least")
    }

    /// The meaning of the column, and a line for each reason why it is empty somewhere.
    pub(super) fn notes(&self) -> String {
        let mut reasons = BTreeMap::new();
        for (id, why) in self.0.iter().filter_map(|(id, it)| Some((id, it.as_ref().err()?))) {
            reasons.entry(why.to_string()).or_insert((id, 0)).1 += 1;
        }
        let mut text = String::from(LAG_TIME_MEANS);
        for (why, (first, partitions)) in reasons {
            let place = match partitions {
                1 => first.to_string(),
                _ => format!("{first} and {}", plural(partitions - 1, "other partition")),
            };
            text += "\n";
            text += &printable(&format!("It is unknown in {place}: {why}."));
        }
        text
    }
}

fn describe(connection: &Connection, admin: &mut Admin, name: &str) -> Outcome {
    let group = progress("Asking for members", |_| admin.group(name))?;
    if group.protocol == SHARE {
        return share_group::describe(connection, admin, &group);
    }
    let committed = admin.retry(|admin| only(admin.committed(&[name.into()])?))?;
    let owners = BTreeMap::from_iter(
        group.members.iter().flat_map(|it| it.assignment.iter().map(move |id| (id, it))),
    );
    let ids = Vec::from_iter(committed.keys().chain(owners.keys().copied()).cloned());
    let (mut offsets, mut rows, mut lags) = (Vec::new(), Vec::new(), Vec::new());
    let ends = progress("Asking for offsets", |_| admin.offsets(&ids, OffsetSpec::Latest))?;
    let backlogs = Vec::from_iter(ends.into_iter().map(|(id, end)| Backlog {
        from: committed.get(&id).copied(),
        end: end.ok(),
        id,
    }));
    let mut times = LagTimes::read(admin, &backlogs);
    times.add_uncommitted(admin);
    for Backlog { id, from: committed, end } in backlogs {
        let owner = owners.get(&id);
        let lag = end.zip(committed).map(|(end, committed)| end.max(committed) - committed);
        lags.extend(committed.and(Some(lag)));
        let mut value = json!({
            "topic": id.topic, "partition": id.partition, "committed": committed, "end": end,
            "lag": lag, "member": owner.map(|it| brief(&it.id)),
        });
        let time = times.of_partition(&id, &mut value);
        offsets.push(value);
        let owner = owner.map(|it| format!("{}@{}", brief(&it.client_id), it.host));
        rows.push([
            id.topic,
            id.partition.to_string(),
            or_dash(committed),
            or_dash(end),
            or_dash(lag.map(count)),
            time,
            or_dash(owner),
        ]);
    }
    let (lag, mut value) = (total(lags), json!(group));
    let mut text = vec![
        printable(&format!(
            "Group {name}: {}, {}, lag {}. {} It uses the {} protocol; broker {} coordinates it.",
            group.state,
            plural(group.members.len(), "member"),
            lag.map_or("unknown".into(), count),
            times.of_group(&mut value),
            group.protocol,
            group.coordinator
        )),
        table(["TOPIC", ">PARTITION", ">COMMITTED", ">END", ">LAG", ">LAG-TIME", "CONSUMER"], rows),
    ];
    text.push(format!("{LAG_MEANS}\n{}", times.notes()));
    text.extend(members_table(&group));
    (value["lag"], value["offsets"]) = (json!(lag), json!(offsets));
    if group.protocol == STREAMS {
        let reason = admin.not_ready_reason(name)?;
        text[0].extend(reason.as_ref().map(|why| format!("\nIt is not ready. {}", printable(why))));
        value["not_ready_reason"] = json!(reason);
        let tasks = admin.tasks(name)?;
        value["tasks"] = json!(tasks);
        let has_any = !tasks.is_empty();
        let rows = tasks
            .into_iter()
            .map(|it| [it.client_id, it.process, list(it.active), list(it.standby)]);
        text.extend(
            has_any.then(|| table(["CLIENT", "PROCESS", "ACTIVE-TASKS", "STANDBY-TASKS"], rows)),
        );
    }
    connection.show(&value, text.join("\n\n"))
}

/// The members of a group, if it has any.
pub(super) fn members_table(group: &Group) -> Option<String> {
    let rows = group.members.iter().cloned().map(|it| {
        [it.client_id, it.host, count(it.assignment.len()), or_dash(it.instance_id), it.id]
    });
    let heading = ["CLIENT", "HOST", ">PARTITIONS", "INSTANCE", "MEMBER"];
    (!group.members.is_empty()).then(|| table(heading, rows))
}

impl Reset {
    fn run(&self, connection: &Connection, admin: &mut Admin) -> Outcome {
        let (group, mut ids) = (&self.group, Vec::new());
        for text in &self.topic {
            let (name, partitions) = match text.split_once(':') {
                Some((name, some)) => (name, some.split(',').map(str::parse).collect()),
                None => (text.as_str(), Ok(self.partition.clone())),
            };
            let partitions = partitions.map_err(|_| {
                format!("`{text}` is not a topic with partitions, such as hits:0,3")
            })?;
            ids.extend(topic::select(&topic::find(admin, name)?, &partitions)?);
        }
        match progress("Asking for members", |_| admin.group(group)) {
            Ok(found) if found.members.is_empty() => {}
            Ok(_) if self.dry_run => {
                note(format!("{group} has members. Stop them before the real reset."))
            }
            Ok(_) => return Err(Error::from(ErrorCode::NonEmptyGroup).of(group).into()),
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) && !ids.is_empty() => {
                note(format!("There is no group {group}. The reset creates it."))
            }
            Err(error) => return Err(error.into()),
        }
        let to = self
            .to_datetime
            .map(ResetTo::Time)
            .or(self.to_offset.map(ResetTo::Offset))
            .or(self.shift_by.map(ResetTo::Shift));
        let to = to.unwrap_or(if self.to_earliest { ResetTo::Earliest } else { ResetTo::Latest });
        let of = Some(&ids[..]).filter(|ids| !ids.is_empty());
        let plan = progress("Asking for offsets", |_| admin.plan_reset(group, of, to))?;
        if plan.is_empty() {
            return Err(
                format!("{group} has no committed offsets: name a topic with --topic").into()
            );
        }
        let rows = plan.iter().map(|it| {
            let effect = it.from.filter(|from| *from != it.to).map(|from| {
                format!(
                    "{} {}",
                    if from < it.to { "skips" } else { "repeats" },
                    count(from.abs_diff(it.to))
                )
            });
            [
                it.id.topic.clone(),
                it.id.partition.to_string(),
                or_dash(it.from),
                it.to.to_string(),
                count(it.end - it.to),
                or_dash(effect),
            ]
        });
        let since =
            self.to_datetime.map(|it| format!("The first records since {}:\n\n", units::time(it)));
        let table = since.unwrap_or_default()
            + &table(["TOPIC", ">PARTITION", ">FROM", ">TO", ">NEW-LAG", "EFFECT"], rows);
        if self.dry_run {
            return connection.show(&plan, format!("{table}\n\n{DRY_RUN}"));
        }
        let deed = format!("Reset {group} in {}", plural(plan.len(), "partition"));
        let table = self.confirm.ask_below(table, format!("{deed}?"))?;
        let starts = Vec::from_iter(plan.iter().map(|it| (it.id.clone(), it.to)));
        progress("Committing", |_| match self.share {
            true => admin.start_share_group_at(group, &starts),
            false => admin.reset(group, &plan),
        })?;
        connection.show(&plan, format!("{table}{deed}."))
    }
}
