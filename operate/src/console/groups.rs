//! Groups of all types: their lag now and over time, their offsets and their members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::admin::{Backlog, LagEffort, LagTime, LongestLag, UnknownLag};
use client::admin::{
    Group, GroupListing, Lag, OffsetSpec, Result, SHARE, STREAMS, TopicPartition, only,
};
use config::units;

use maud::{Markup, html};

use super::view::{self, Page, count, known, link, note, table, tile};
use super::{Visit, charts};
use crate::cli::output::brief;
use crate::lag;

/// The groups on the overview.
const SUMMARY_ROWS: usize = 5;
/// The effort for the lag in time on a page of many groups. Such pages stay open, and refresh themselves.
const LIST_EFFORT: LagEffort =
    LagEffort { time_max: Duration::from_millis(500), reads_bucket: false };
/// The effort on the page of one group.
const GROUP_EFFORT: LagEffort = LagEffort { time_max: Duration::from_secs(2), reads_bucket: true };

/// The groups that pass the filter, by their last sampled lag, and a line on those that are missing.
pub(super) fn listed(visit: &mut Visit<'_>) -> (Vec<GroupListing>, Markup) {
    let each = visit.admin.list_groups();
    let errors = each
        .iter()
        .flat_map(|it| it.values())
        .filter_map(|it| it.as_ref().err())
        .chain(each.as_ref().err());
    let missing =
        html! { @for error in errors.take(1) { .foot { "Groups may be missing: " (error) "." } } };
    let all = each.unwrap_or_default().into_values().flatten().flatten();
    let passes = view::filter(visit.request);
    let mut all = Vec::from_iter(all.filter(|it| passes(&it.name)));
    all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    all.sort_by_cached_key(|it| Reverse(history(visit, &it.name).last().map(|it| it.1)));
    (all, missing)
}

fn history(visit: &Visit<'_>, group: &str) -> Vec<(i64, u64)> {
    lag::history(&visit.console.node, group).iter().map(|it| (it.at_ms, it.lag)).collect()
}

/// The partitions in which the group has no offset: those that a member holds, and those with records in its topics.
pub(super) fn uncommitted(
    visit: &mut Visit<'_>,
    group: Option<&Group>,
    lags: &[Lag],
) -> BTreeSet<TopicPartition> {
    let committed = BTreeSet::from_iter(lags.iter().map(|it| &it.id));
    let mut others = of_topics(visit, committed.iter().copied());
    others.retain(|id| !committed.contains(id));
    let others = visit.admin.unless_empty(others);
    let assigned = group.iter().flat_map(|it| &it.members).flat_map(|it| &it.assignment);
    assigned.filter(|id| !committed.contains(id)).cloned().chain(others).collect()
}

/// All partitions of the topics of these partitions. A visitor who sees an offset in a topic may describe it.
pub(super) fn of_topics<'i>(
    visit: &Visit<'_>,
    ids: impl Iterator<Item = &'i TopicPartition>,
) -> Vec<TopicPartition> {
    let image = visit.console.node.metrics.image();
    let count = |name: &str| image.topic(name).map_or(0, |it| it.partitions.len() as i32);
    let topics = BTreeSet::from_iter(ids.map(|id| id.topic.as_str())).into_iter();
    topics
        .flat_map(|name| (0..count(name)).map(move |index| TopicPartition::new(name, index)))
        .collect()
}

/// The sum is only a lower bound while a partition has no leader, or is [`uncommitted`].
pub(super) fn total(lags: &[Lag], has_uncommitted: bool) -> String {
    let sum = known(lags.iter().filter_map(|it| it.lag).reduce(i64::saturating_add).map(count));
    let is_partial = has_uncommitted || lags.iter().any(|it| it.lag.is_none());
    if is_partial && sum != "–" { format!("≥ {sum}") } else { sum }
}

/// The lag in time of each partition of several groups, read with the visitor's rights.
pub(super) fn lag_times(visit: &mut Visit<'_>, groups: &[&[Lag]]) -> Vec<Vec<LagTime>> {
    let backlogs = Vec::from_iter(groups.iter().copied().flatten().map(Backlog::from));
    let mut times = visit.admin.lag_times(&backlogs, LIST_EFFORT).into_iter();
    groups.iter().map(|lags| times.by_ref().take(lags.len()).collect()).collect()
}

/// The longest of these lags. It is a lower bound like [`total`], and its tooltip then says why.
pub(super) fn longest(times: &[LagTime], has_uncommitted: bool) -> Markup {
    let uncommitted = has_uncommitted.then_some(Err(UnknownLag::NoCommit));
    let all = || times.iter().chain(&uncommitted);
    let why = all().find_map(|it| it.as_ref().err()).map(|why| format!("Unknown: {why}"));
    html! { span title=[why] { (known(LongestLag::from_iter(all()).text("≥"))) } }
}

fn rows(visit: &mut Visit<'_>, groups: &[GroupListing]) -> Markup {
    let names = Vec::from_iter(groups.iter().map(|it| it.name.clone()));
    let lags = visit.admin.lags(&names).unwrap_or_default();
    let mut has_uncommitted = |listed: &GroupListing, lags: &[Lag]| {
        let has_members = listed.state != "Empty" && !lags.is_empty();
        // One at a time: members choose the size of their metadata.
        let names = std::slice::from_ref(&listed.name);
        let group = has_members.then(|| visit.admin.describe_groups(names).and_then(only).ok());
        // A group that cannot be described may have some.
        matches!(group, Some(None))
            || !uncommitted(visit, group.flatten().as_ref(), lags).is_empty()
    };
    // The sampler has the node's rights, so its history needs the visitor's right to the offsets.
    let rows = Vec::from_iter(groups.iter().map(|it| {
        let lags = lags.get(&it.name).and_then(|it| it.as_deref().ok()).unwrap_or_default();
        (it, lags, has_uncommitted(it, lags))
    }));
    let times = lag_times(visit, &Vec::from_iter(rows.iter().map(|(_, lags, _)| *lags)));
    table(
        &["Group", "State", "Lag.n", "Lag time.n", "Over time.wide"],
        html! {
            @for ((it, lags, has_uncommitted), times) in rows.into_iter().zip(times) { tr {
                td.wrap { (link("/groups/offsets", &it.name)) }
                td { span.badge.ok[it.state == "Stable"].idle[it.state == "Empty"] { (it.state) } }
                td.n { (total(lags, has_uncommitted)) }
                td.n { (longest(&times, has_uncommitted)) }
                td.wide.spark { @if !lags.is_empty() { (charts::spark(&history(visit, &it.name))) } }
            } }
        },
    )
}

/// The few groups with most lag.
pub(super) fn summary(visit: &mut Visit<'_>) -> Markup {
    let (mut all, missing) = listed(visit);
    all.truncate(SUMMARY_ROWS);
    html! { (rows(visit, &all)) (view::paged(visit.request, &all).1) (missing) }
}

pub(super) fn list(visit: &mut Visit<'_>) -> Result<Page> {
    let (all, missing) = listed(visit);
    let (shown, foot) = view::paged(visit.request, &all);
    let body = html! {
        (view::heading(visit.request, "Groups", Some("Group")))
        #live { section { (rows(visit, shown)) (foot) (missing) } }
    };
    Ok(Page { title: "Groups".into(), body })
}

pub(super) fn offsets(visit: &mut Visit<'_>) -> Result<Page> {
    let (request, name) = (visit.request, visit.request.field("name"));
    let (group, lags) = (visit.admin.group(name)?, only(visit.admin.lags(&[name.into()])?)?);
    let owners = BTreeMap::from_iter(
        group.members.iter().flat_map(|it| it.assignment.iter().map(move |id| (id, it))),
    );
    let passes = view::filter(request);
    let uncommitted = uncommitted(visit, Some(&group), &lags);
    let committed = lags.iter().map(|it| (&it.id, Some(it)));
    let all = committed.chain(uncommitted.iter().map(|id| (id, None)));
    let mut all = Vec::from_iter(all.filter(|(id, _)| passes(&id.to_string())));
    match request.field("sort") {
        "lag" => all.sort_by_key(|(_, it)| Reverse(it.and_then(|it| it.lag))),
        _ => all.sort_by_key(|(id, it)| (it.is_none_or(|it| it.lag.is_some()), *id)),
    }
    let mut points = history(visit, name);
    let now = lags.iter().try_fold(0u64, |sum, it| sum.checked_add_signed(it.lag?));
    points.extend(now.map(|lag| (units::now(), lag)));
    let most = lags.iter().filter_map(|it| it.lag).max().unwrap_or(0);
    let (rows, foot) = view::paged(request, &all);
    let unknown = Vec::from_iter(rows.iter().filter(|it| it.1.is_none()).map(|it| it.0.clone()));
    let ends = visit.admin.offsets(&unknown, OffsetSpec::Latest).unwrap_or_default();
    let times =
        visit.admin.lag_times(&Vec::from_iter(lags.iter().map(Backlog::from)), GROUP_EFFORT);
    let time_of = BTreeMap::from_iter(lags.iter().map(|it| &it.id).zip(times.chunks(1)));
    let is_share = group.protocol == SHARE;
    let not_ready = match group.protocol == STREAMS {
        true => visit.admin.not_ready_reason(name)?,
        false => None,
    };
    let in_flight =
        lags.iter().filter_map(|it| it.window.as_ref()?.in_flight).reduce(i64::saturating_add);
    let blocked =
        lags.iter().filter_map(|it| Some((&it.id, it.window.as_ref()?.blocked_by.as_ref()?)));
    let heading: &[_] = match is_share {
        true => &[
            "Partition",
            "Start.n",
            "End.n.wide",
            "Lag",
            "Lag time.n",
            "In flight.n",
            "Redelivered.n.wide",
        ],
        false => &["Partition", "Committed.n", "End.n.wide", "Lag", "Lag time.n", "Member.wide"],
    };
    let content = html! {
        @if request.field("reset") == "done" { (note("ok", "The offsets are reset.", "The consumers can start again.")) }
        #live {
            @if let Some(why) = &not_ready { (note("warn", "The group is not ready.", why)) }
            @for (id, record) in blocked.take(SUMMARY_ROWS) {
                (note("bad", &format!("Offset {} holds {id} back:", record.offset), format!("{}.", record.state)))
            }
            dl.tiles {
                (tile("Lag", "", total(&lags, !uncommitted.is_empty())))
                (tile("Lag time", "", longest(&times, !uncommitted.is_empty())))
                (tile("State", "", &group.state))
                (tile("Members", "", count(group.members.len())))
                @if is_share { (tile("In flight", "", known(in_flight.map(count)))) }
                (tile("Partitions", "", count(lags.len() + uncommitted.len())))
                (tile("Protocol", "", &group.protocol))
                (tile("Coordinator", "", format!("broker {}", group.coordinator)))
            }
            @if !lags.is_empty() {
                section { h2 { "Lag over time" small { "records" } } (charts::over_time(&points, count)) }
            }
            section {
                h2 { (if is_share { "Windows" } else { "Committed offsets" }) (view::order(request, "name", "lag")) }
                (table(heading, html! {
                    @for (id, it) in rows { tr {
                        @let (committed, lag) = (it.map(|it| it.committed), it.and_then(|it| it.lag));
                        @let end = it.map_or_else(|| ends.get(id)?.as_ref().ok().copied(), |it| it.end);
                        @if let Some(at) = committed {
                            @let (partition, at) = (id.partition.to_string(), at.to_string());
                            @let next = [("name", &*id.topic), ("partition", &partition), ("from", "offset"), ("at", &at)];
                            td.wrap { a href=(view::url("/topics/messages", &next)) title="The records that the group reads next" { (id) } }
                        } @else {
                            td.wrap title="The group has no offset in it yet" { (id) }
                        }
                        td.n { (known(committed.map(count))) }
                        td.n.wide { (known(end.map(count))) }
                        td { (charts::meter(lag.unwrap_or(0) as u64, most as u64, "")) (known(lag.map(count))) }
                        td.n { (longest(time_of.get(id).copied().unwrap_or_default(), it.is_none())) }
                        @if is_share {
                            @let window = it.and_then(|it| it.window.as_ref());
                            td.n { (known(window.and_then(|it| it.in_flight).map(count))) }
                            td.n.wide { (known(window.and_then(|it| it.redelivered).map(count))) }
                        } @else {
                            td.wide.wrap.dim { (known(owners.get(id).map(|it| format!("{} at {}", brief(&it.client_id), it.host)))) }
                        }
                    } }
                }))
                (foot)
            }
        }
    };
    Ok(view::tabbed(request, Some("Topic or partition"), content))
}

pub(super) fn members(visit: &mut Visit<'_>) -> Result<Page> {
    let Group { name, protocol, members: mut all, .. } =
        visit.admin.group(visit.request.field("name"))?;
    let tasks = if protocol == STREAMS { visit.admin.tasks(&name)? } else { Vec::new() };
    let tasks = BTreeMap::from_iter(tasks.iter().map(|it| (&it.member, it)));
    let heading: &[_] = match protocol == STREAMS {
        true => {
            &["Client", "Host", "Active tasks", "Standby tasks", "Instance.wide", "Member id.wide"]
        }
        false => &["Client", "Host", "Partitions.n", "Instance.wide", "Member id.wide"],
    };
    let passes = view::filter(visit.request);
    all.retain(|it| passes(&format!("{} {}", it.client_id, it.host)));
    let (rows, foot) = view::paged(visit.request, &all);
    let table = table(
        heading,
        html! {
            @for it in rows { tr {
                td.wrap { (brief(&it.client_id)) }
                td { (it.host) }
                @if protocol == STREAMS {
                    @for role in tasks.get(&it.id).map_or([&[][..]; 2], |it| [&it.active[..], &it.standby[..]]) {
                        td.wrap { (brief(&role.join(", "))) }
                    }
                } @else {
                    td.n { (count(it.assignment.len())) }
                }
                td.wide.wrap { (known(it.instance_id.as_deref().map(brief))) }
                td.wide.wrap.dim { (brief(&it.id)) }
            } }
        },
    );
    Ok(view::tabbed(
        visit.request,
        Some("Client or host"),
        html! { #live { section { (table) (foot) } } },
    ))
}
