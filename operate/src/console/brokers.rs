//! Brokers, their log directories and replicas, and the controller quorum.

use std::cmp::Reverse;

use client::admin::{
    Each, Error, Healing, LogDir, Result, Snapshot, USED_PERCENT_MAX, health_with,
};
use config::units;

use maud::{Markup, html};

use super::view::{self, Page, count, known, link, table};
use super::{Visit, charts, overview};

pub(super) fn list(visit: &mut Visit<'_>) -> Result<Page> {
    let snapshot = visit.admin.snapshot(None)?;
    let healing = visit.admin.healing(&snapshot.cluster);
    let mut found = health_with(&snapshot, &healing);
    found.retain(|it| it.topic.is_none() || it.broker.is_some());
    let dirs =
        snapshot.dirs.iter().flat_map(|(id, dirs)| dirs.iter().flatten().map(|dir| (*id, dir)));
    let is_lost = found.iter().any(|it| it.kind == "no-controller");
    let body = html! {
        h1 { "Brokers" }
        #live {
            .notes { (overview::findings(&found)) }
            section { (summary(&snapshot)) }
            (shards(&healing))
            (directories(dirs))
            (disk_writes(&healing))
            @if let Some(quorum) = &snapshot.quorum {
                @let leader = quorum.leader.filter(|_| !is_lost);
                section {
                    h2 { "Controller quorum" small { "active: " (leader.map_or("none".into(), |id| id.to_string())) " · epoch " (count(quorum.epoch)) } }
                    (table(&["Controller", "Role", "Records behind.n", "Silent for.n"], html! {
                        @for voter in &quorum.voters { tr {
                            td { (voter.id) }
                            td { @if leader == Some(voter.id) { span.badge.ok { "active" } } @else { "voter" } }
                            td.n { (known(voter.lag.map(count))) }
                            td.n { (known(voter.silent_ms.map(|ms| count(ms) + " ms"))) }
                        } }
                    }))
                    @if quorum.voters.iter().all(|it| it.lag.is_none()) {
                        .foot { span { code { "ringbolt quorum status" } " asks the controllers themselves." } }
                    }
                }
            }
        }
    };
    Ok(Page { title: "Brokers".into(), body })
}

/// One broker's replicas, the largest first: they are the answer to a full disk.
pub(super) fn replicas(visit: &mut Visit<'_>) -> Result<Page> {
    let request = visit.request;
    let id: i32 = view::number(request.field("name"), "a broker's id")?;
    let dirs = visit.admin.log_dirs(None)?.remove(&id);
    let dirs =
        dirs.ok_or_else(|| Error::Unreached(format!("broker {id} is down or does not exist")))??;
    let all = dirs.iter().flat_map(|dir| dir.replicas.iter().map(move |it| (dir, it)));
    let passes = view::filter(request);
    let mut all =
        Vec::from_iter(all.filter(|(dir, it)| passes(&format!("{} {}", it.id, dir.path))));
    all.sort_by_key(|it| Reverse(it.1.bytes));
    let (rows, foot) = view::paged(request, &all);
    let content = html! {
        #live {
            (directories(dirs.iter().map(|dir| (id, dir))))
            section {
                h2 { "Replicas" small { "the largest first" } }
                (table(&["Topic", "Partition.n", "Directory.wide", "Size"], html! {
                    @for (dir, it) in rows { tr {
                        td.wrap { (link("/topics/partitions", &it.id.topic)) @if it.future { " " span.badge { "moving here" } } }
                        td.n { (it.id.partition) }
                        td.wide.dim { (dir.path) }
                        td { (charts::meter(it.bytes, all[0].1.bytes, "")) (units::bytes(it.bytes)) }
                    } }
                }))
                (foot)
            }
        }
    };
    Ok(view::tabbed(request, Some("Topic or directory"), content))
}

/// A row for each broker.
pub(super) fn summary(snapshot: &Snapshot) -> Markup {
    let partitions = || snapshot.topics.iter().flat_map(|topic| &topic.partitions);
    table(
        &["Broker", "State", "Address.wide", "Leads.n", "Fullest disk"],
        html! {
            @for it in &snapshot.cluster.brokers { tr {
                @let dirs = snapshot.dirs.get(&it.id);
                td { a href={ "/brokers/replicas?name=" (it.id) } { "Broker " (it.id) } }
                td { @match dirs {
                    None => span.badge.bad { "down" },
                    Some(Err(Error::Unreached(_))) => span.badge.bad { "no answer" },
                    _ => {
                        @if snapshot.is_drained(it.id) { span.badge.idle { "drained" } }
                        @else { span.badge.ok { "up" } }
                    },
                } }
                td.wide.dim { (it.address) @if let Some(rack) = &it.rack { " · " (rack) } }
                td.n {
                    (count(partitions().filter(|one| one.leader == Some(it.id)).count()))
                    span.dim { " of " (count(partitions().filter(|one| one.replicas.contains(&it.id)).count())) }
                }
                @let worst = dirs.into_iter().flatten().flatten().max_by_key(|it| (it.offline, it.is_full(), it.used_percent()));
                td { @if let Some(dir) = worst { (fullness(dir)) } @else { "–" } }
            } }
        },
    )
}

/// A row for each broker that tells of its shards.
fn shards(all: &Each<i32, Healing>) -> Markup {
    let told = all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?)));
    let told = Vec::from_iter(told.filter_map(|(id, it)| Some((id, it, it.active_shards?))));
    let rows = html! {
        @for (id, it, active) in &told { tr {
            td { (id) }
            td.n { (active) span.dim { " of " (it.shards) } }
            td.wrap {
                @if it.shard_loads.is_empty() { span.dim { "fixed placement" } }
                @for (shard, percent) in it.shard_loads.iter().enumerate() {
                    span.load { span.dim { (shard) " " } (charts::meter(*percent, 100, if *percent >= 90 { "warn" } else { "" })) (percent) "%" } " "
                }
            }
            td.n { (count(it.shard_moves)) }
        } }
    };
    let columns = ["Broker", "Active.n", "Load of each", "Moves.n"];
    html! { @if !told.is_empty() { section { h2 { "Shards" } (table(&columns, rows)) } } }
}

/// A row for each log directory whose broker tells of its writes.
fn disk_writes(all: &Each<i32, Healing>) -> Markup {
    let told = all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?)));
    let dirs = told.flat_map(|(id, it)| it.dirs.iter().map(move |dir| (id, dir)));
    let dirs = Vec::from_iter(dirs.filter_map(|(id, dir)| Some((id, dir, dir.busy_percent?))));
    let rows = html! {
        @for (id, dir, busy) in &dirs { tr {
            @let per_byte = (dir.appended_rate > 0).then(|| dir.written_rate as f64 / dir.appended_rate as f64);
            td { (id) }
            td.wrap { (dir.path) }
            td { (charts::meter(*busy, 100, "")) (busy) "%" }
            td.n.wide { (units::bytes(dir.appended_rate)) "/s" }
            td.n { (units::bytes(dir.written_rate)) "/s" }
            td.n { (known(per_byte.map(|it| format!("{it:.2}")))) }
        } }
    };
    let columns =
        ["Broker", "Directory", "Busy", "Appended.n.wide", "Written.n", "Written per byte.n"];
    html! {
        @if !dirs.is_empty() { section { h2 { "Disk writes" small { "last 10 s" } } (table(&columns, rows)) } }
    }
}

fn fullness(dir: &LogDir) -> Markup {
    let used = dir.used_percent();
    let tone = if used > Some(USED_PERCENT_MAX) { "warn" } else { "" };
    html! {
        @if dir.offline { span.badge.bad { "failed" } }
        @else if dir.is_full() { (charts::meter(1, 1, "bad")) span.badge.bad { "full" } }
        @else { (charts::meter(used.unwrap_or(0), 100, tone)) (known(used.map(|it| format!("{it}%")))) }
    }
}

fn directories<'d>(dirs: impl Iterator<Item = (i32, &'d LogDir)>) -> Markup {
    let columns =
        ["Broker", "Directory", "Volume", "Free.n", "Stored here.n.wide", "Replicas.n.wide"];
    let rows = html! {
        @for (id, dir) in dirs { tr {
            td { (id) }
            td.wrap {
                a href=(view::url("/brokers/replicas", &[("name", &id.to_string()), ("q", &dir.path)])) { (dir.path) }
                @if dir.cordoned { " " span.badge.idle { "cordoned" } }
            }
            td { (fullness(dir)) }
            td.n { (known(dir.usable_bytes.map(units::bytes))) }
            td.n.wide { (units::bytes(dir.bytes())) }
            td.n.wide { (count(dir.replicas.len())) }
        } }
    };
    html! { section { h2 { "Log directories" } (table(&columns, rows)) } }
}
