//! Links to other clusters: the state and the lag of their topics and groups.

use std::time::Duration;

use client::admin::{LinkStatus, MirrorStatus, Result};
use config::units;
use coordinator::cluster::links::MirrorState;
use maud::{Markup, html};

use super::view::{self, Page, count, known, link, note, table, tile};
use super::{Visit, charts, runbook};
use crate::cli::output::brief;
use crate::http::Request;

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let (request, links) = (visit.request, visit.admin.links()?);
    let body = html! {
        (view::heading(request, "Links", Some("Topic or group")))
        #live {
            @if links.is_empty() {
                (note("idle", "There are no links.", runbook::with_code(
                    "`ringbolt link create` mirrors the topics of another cluster, with their offsets.",
                )))
            }
            @for status in &links { (one(request, status)) }
        }
    };
    Ok(Page { title: "Links".into(), body })
}

fn time_left(seconds: Option<u64>) -> String {
    known(seconds.filter(|it| *it > 0).map(|it| units::duration(Duration::from_secs(it))))
}

fn one(request: &Request, status: &LinkStatus) -> Markup {
    let passes = view::filter(request);
    let mut mirrors = Vec::from_iter(status.mirrors.iter().filter(|it| passes(&it.topic)));
    mirrors.sort_by_key(|it| (it.state != MirrorState::Failed, std::cmp::Reverse(it.lag)));
    let groups = Vec::from_iter(status.groups().into_iter().filter(|it| passes(&it.group)));
    let ((mirrors, foot), (groups, groups_foot)) =
        (view::paged(request, &mirrors), view::paged(request, &groups));
    let failed = status.mirrors.iter().filter(|it| it.state == MirrorState::Failed).count();
    let blocked = status.blocked.iter().filter(|(topic, _)| passes(topic));
    html! {
        section {
            h2 { (status.name) small { "from " (brief(&status.link.bootstrap)) } }
            @if status.is_paused() { (note("idle", "Paused.", "Nothing is copied.")) }
            @for problem in &status.problems { (note("bad", "The link has trouble:", problem)) }
            @for (topic, why) in blocked.take(10) {
                @let what = if status.mirror(topic).is_some() { "stays behind" } else { "is blocked" };
                (note("warn", &format!("{topic} {what}:"), why))
            }
        }
        dl.tiles {
            (tile("Lag", "", known(status.lag().map(count))))
            (tile("Time left", "", time_left(status.read_only().filter_map(|it| it.seconds_left).max())))
            (tile("Mirrors", "", count(status.read_only().count())))
            (tile("Failed", if failed > 0 { "bad" } else { "" }, count(failed)))
            (tile("Promoted", "", count(status.mirrors.len() - status.read_only().count())))
        }
        section {
            (table(&["Topic", "State", "Copied", "Lag.n", "Left.n.wide", "Reason.wide"], html! {
                @for it in mirrors { (row(it)) }
            }))
            (foot)
        }
        @if !groups.is_empty() {
            section {
                (table(&["Group", "State", "Behind.n", "Reason.wide"], html! {
                    @for it in groups { tr {
                        td.wrap { (link("/groups/offsets", &it.group)) }
                        td { (it.state) }
                        td.n { (known(it.known_behind().map(count))) }
                        td.wide.wrap.dim { (it.reason) }
                    } }
                }))
                (groups_foot)
                p.dim { (runbook::with_code("As of the link's last look. Before you move a group, ask `ringbolt link status`.")) }
            }
        }
    }
}

fn row(mirror: &MirrorStatus) -> Markup {
    let size = mirror.size.max(1).unsigned_abs();
    let copied = mirror.lag.map(|lag| size.saturating_sub(lag.unsigned_abs()));
    html! { tr {
        td.wrap { (link("/topics/partitions", &mirror.topic)) }
        td { (mirror.state.word()) }
        td { @if let Some(copied) = copied {
            (charts::meter(copied, size, "")) ((u128::from(copied) * 100 / u128::from(size))) "%"
        } @else { "–" } }
        td.n { (known(mirror.lag.map(count))) }
        td.n.wide { (time_left(mirror.seconds_left)) }
        td.wide.wrap.dim { (mirror.reason.as_deref().unwrap_or_default()) }
    } }
}
