//! A topic's rates over the last hour, and the groups that read it.
//!
//! The sampler has the node's rights. So a rate is shown only beside a topic or an offset that the
//! cluster has just shown to the visitor.

use std::cmp::Reverse;

use client::admin::{GroupListing, Lag, Member, Result, Topic, only};
use config::units;

use maud::{Markup, html};

use super::view::{self, Page, count, known, link, table};
use super::{Visit, charts, groups};
use crate::lag::{self, Series};

/// Most groups that one page asks about. Kafka's protocol has no index from topics to groups.
const GROUPS_MAX: usize = 300;

/// A group that has offsets or assignments in the topic.
struct Consumer {
    group: GroupListing,
    /// The members that own one of its partitions.
    members: Option<usize>,
    lags: Vec<Lag>,
    has_uncommitted: bool,
}

/// Rates in hundredths, because a quiet topic has less than a record a second.
fn rates(visit: &Visit<'_>, series: Series<'_>) -> Vec<(i64, u64)> {
    let rates = lag::rates(&visit.console.node, series);
    rates.into_iter().map(|(at, rate)| (at, (rate * 100.0).round() as u64)).collect()
}

/// The charts of a topic's traffic.
pub(super) fn traffic(visit: &Visit<'_>, topic: &Topic) -> Markup {
    let bytes =
        [("Produced", Series::BytesIn(&topic.id)), ("Consumed", Series::BytesOut(&topic.id))];
    html! {
        .columns {
            section {
                h2 { "Records in" small { "all brokers" } }
                (charts::over_time(&rates(visit, Series::Records(&topic.id)), charts::count_rate))
            }
            @for (name, series) in bytes {
                section {
                    h2 { (name) small { "broker " (visit.console.node.config.node_id) } }
                    (charts::over_time(&rates(visit, series), charts::byte_rate))
                }
            }
        }
    }
}

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let topic = visit.admin.topic(visit.request.field("name"))?;
    let committed = |visit: &Visit<'_>, group: &str| {
        rates(visit, Series::Committed { group, topic: &topic.id })
    };
    let (mut listed, missing) = groups::listed(visit);
    let is_cut = listed.len() > GROUPS_MAX;
    listed.sort_by_cached_key(|it| (committed(visit, &it.name).is_empty(), it.state == "Empty"));
    listed.truncate(GROUPS_MAX);
    let (all, unknown) = consumers(visit, &topic.name, listed)?;
    let (rows, foot) = view::paged(visit.request, &all);
    let times = groups::lag_times(visit, &Vec::from_iter(rows.iter().map(|it| &it.lags[..])));
    let content = html! {
        #live {
            (traffic(visit, &topic))
            section {
                h2 { "Consumer groups" small { "in this topic" } }
                (table(&["Group", "State.wide", "Members.n", "Lag.n", "Lag time.n", "Records.n", "Over time.wide"], html! {
                    @for (Consumer { group, members, lags, has_uncommitted }, times) in rows.iter().zip(&times) { tr {
                        @let rates = if lags.is_empty() { Vec::new() } else { committed(visit, &group.name) };
                        td.wrap { (link("/groups/offsets", &group.name)) }
                        td.wide { span.badge.ok[group.state == "Stable"].idle[group.state == "Empty"] { (group.state) } }
                        td.n { (known(members.map(count))) }
                        td.n { (groups::total(lags, *has_uncommitted)) }
                        td.n { (groups::longest(times, *has_uncommitted)) }
                        td.n title="The growth of its committed offsets" { (known(rates.last().map(|it| charts::count_rate(it.1)))) }
                        td.wide.spark { (charts::spark(&rates)) }
                    } }
                }))
                (foot) (missing)
                @if unknown > 0 { .foot { "The offsets of " (units::plural(unknown, "group")) " cannot be read." } }
                @if is_cut { .foot { "Only the " (GROUPS_MAX) " most likely groups were asked. The filter finds others." } }
            }
        }
    };
    Ok(view::tabbed(visit.request, Some("Group"), content))
}

/// The topic's consumers among `groups`, by lag, and the number of groups whose offsets are unknown.
fn consumers(
    visit: &mut Visit<'_>,
    topic: &str,
    groups: Vec<GroupListing>,
) -> Result<(Vec<Consumer>, usize)> {
    let names = Vec::from_iter(groups.iter().map(|it| it.name.clone()));
    let mut lags = visit.admin.lags(&names)?;
    let unknown = lags.values().filter(|it| it.is_err()).count();
    let mut all = Vec::new();
    for group in groups {
        let mut lags = lags.remove(&group.name).and_then(Result::ok).unwrap_or_default();
        lags.retain(|it| it.id.topic == topic);
        // One at a time: members choose the size of their metadata.
        let described = match &*group.state {
            "Empty" => None,
            _ => only(visit.admin.describe_groups(std::slice::from_ref(&group.name))?).ok(),
        };
        let reads = |member: &&Member| member.assignment.iter().any(|id| id.topic == topic);
        let members = described.as_ref().map(|it| it.members.iter().filter(reads).count());
        let members = members.or((group.state == "Empty").then_some(0));
        let uncommitted = groups::uncommitted(visit, described.as_ref(), &lags);
        let has_uncommitted = members.is_none() || uncommitted.iter().any(|id| id.topic == topic);
        if !lags.is_empty() || members.is_some_and(|count| count > 0) {
            all.push(Consumer { group, members, lags, has_uncommitted });
        }
    }
    all.sort_by_cached_key(|it| {
        Reverse(it.lags.iter().filter_map(|it| it.lag).fold(0, i64::saturating_add))
    });
    Ok((all, unknown))
}
