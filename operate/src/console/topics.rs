//! Topics and their partitions. Those in trouble come first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use client::admin::{
    Each, OffsetSpec, Result, TierBytes, Topic, TopicPartition, health, health_with,
};
use config::units;
use coordinator::cluster::tiers::is_tiered;
use maud::html;

use super::view::{self, Page, count, known, link, table, tile};
use super::{Visit, charts, consumers, overview};

pub(super) fn list(visit: &mut Visit<'_>) -> Result<Page> {
    let (request, snapshot) = (visit.request, visit.admin.snapshot(None)?);
    let (sizes, found) = (snapshot.sizes(), health(&snapshot));
    let worst =
        BTreeMap::from_iter(found.iter().rev().filter_map(|it| Some((it.topic.as_ref()?, it))));
    let passes = view::filter(request);
    let all = snapshot.topics.iter().filter(|it| passes(&it.name));
    let mut all = Vec::from_iter(all.map(|it| (it, sizes.sum(&it.name), worst.get(&it.name))));
    match request.field("sort") {
        "size" => all.sort_by_key(|it| Reverse(it.1)),
        _ => all.sort_by_key(|it| (it.2.is_none(), it.2.map(|it| it.severity), it.0.internal)),
    }
    let largest = all.iter().filter_map(|it| it.1).max().unwrap_or(0);
    let (rows, foot) = view::paged(request, &all);
    let body = html! {
        (view::heading(request, "Topics", Some("Topic")))
        @if let done @ ("created" | "deleted") = request.field("done") { (view::note("ok", &format!("The topic is {done}."), "")) }
        #live { section {
            h2 {
                span {
                    (units::plural(all.len(), "topic"))
                    @if visit.console.may_write { a #create .button href="/topics/create" { "New topic" } }
                }
                (view::order(request, "name", "size"))
            }
            (table(&["Topic", "Partitions.n", "Replicas.n.wide", "Size of one copy", ".wide"], html! {
                @for (topic, size, finding) in rows { tr {
                    td.wrap {
                        (link("/topics/partitions", &topic.name))
                        @if topic.internal { " " span.badge.idle { "internal" } }
                        @if let Some(it) = finding { " " span.badge.(overview::tone(it)) title=(it.text) { (it.kind) } }
                    }
                    td.n { (count(topic.partitions.len())) }
                    td.n.wide { (replication(topic)) }
                    td { (charts::meter(size.unwrap_or(0), largest, "")) (known(size.map(units::bytes))) }
                    td.n.wide { a href=(view::url("/topics/messages", &[("name", &topic.name)])) { "Messages" } }
                } }
            }))
            (foot)
        } }
    };
    Ok(Page { title: "Topics".into(), body })
}

fn replication(topic: &Topic) -> usize {
    topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0)
}

pub(super) fn partitions(visit: &mut Visit<'_>) -> Result<Page> {
    let (request, name) = (visit.request, visit.request.field("name"));
    let snapshot = visit.admin.snapshot(Some(name))?;
    let healing = visit.admin.healing(&snapshot.cluster);
    let (sizes, mut found) = (snapshot.sizes(), health(&snapshot));
    let of_replicas = health_with(&snapshot, &healing).into_iter();
    found.extend(of_replicas.filter(|it| it.topic.is_some() && it.broker.is_some()));
    found.sort_by_key(|it| it.severity);
    let (topic, wanted) =
        (snapshot.topics.last().cloned().unwrap_or_default(), request.field("q").trim());
    let mut all = Vec::from_iter(topic.ids().into_iter().zip(&topic.partitions));
    all.retain(|it| it.0.partition.to_string().starts_with(wanted));
    match request.field("sort") {
        "size" => all.sort_by_cached_key(|it| Reverse(sizes.get(&it.0))),
        _ => all.sort_by_key(|(_, it)| (it.leader.is_some(), it.isr.len() >= it.replicas.len())),
    }
    let (rows, foot) = view::paged(request, &all);
    let led = Vec::from_iter(rows.iter().filter(|it| it.1.leader.is_some()).map(|it| it.0.clone()));
    let [starts, ends] = [OffsetSpec::Earliest, OffsetSpec::Latest]
        .map(|it| visit.admin.offsets(&led, it).unwrap_or_default());
    let offset = |of: &Each<TopicPartition, i64>, id| {
        known(of.get(id).and_then(|it| it.clone().ok()).map(count))
    };
    let largest = sizes.of_topic(name).map(|(bytes, _)| bytes).max();
    let is_tiered =
        visit.console.node.metrics.image().topic(name).is_some_and(|it| is_tiered(&it.overrides));
    let tiers = is_tiered.then_some(healing);
    let content = html! {
        #live {
            .notes { (overview::findings(&found)) }
            dl.tiles {
                (tile("Partitions", "", count(topic.partitions.len())))
                (tile("Replicas", "", replication(&topic)))
                (tile("One copy", "", known(sizes.sum(name).map(units::bytes))))
            }
            (overview::tiers(tiers.and_then(|all| TierBytes::sum(&all, Some(name)))))
            (consumers::traffic(visit, &topic))
            section {
                h2 { "Partitions" (view::order(request, "number", "size")) }
                (table(&["Partition", "Leader", "Replicas", "Start offset.n.wide", "End offset.n.wide", "Size"], html! {
                    @for (id, it) in rows { tr {
                        td { a href=(view::url("/topics/messages", &[("name", name), ("partition", &id.partition.to_string())])) { (id.partition) } }
                        td { @if let Some(leader) = it.leader { (leader) } @else { span.badge.bad { "none" } } }
                        td { @for replica in &it.replicas {
                            @if it.offline.contains(replica) { span.badge.bad { (replica) " offline" } }
                            @else if it.isr.contains(replica) { span.badge.idle title="in sync" { (replica) } }
                            @else { span.badge.warn { (replica) " behind" } }
                            " "
                        } }
                        td.n.wide { (offset(&starts, id)) }
                        td.n.wide { (offset(&ends, id)) }
                        @let size = sizes.get(id);
                        td { (charts::meter(size.unwrap_or(0), largest.unwrap_or(0), "wide")) (known(size.map(units::bytes))) }
                    } }
                }))
                (foot)
            }
        }
    };
    Ok(view::tabbed(request, Some("Partition"), content))
}
