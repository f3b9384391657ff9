//! The page of `ringbolt top`: the busiest clients and partitions, and the slowest requests.

use std::time::Duration;

use client::admin::{Result, SLOWEST_KEPT};
use config::units::duration;
use maud::{Markup, html};

use super::Visit;
use super::view::{self, Page};
use crate::top::{
    CLIENT_HEADS, PARTITION_HEADS, REQUEST_HEADS, client_row, omissions, partition_row, request_row,
};

/// The rows of each table.
const ROWS: usize = 10;

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let busiest = visit.admin.busiest(ROWS)?;
    let slowest = (!busiest.clients_hidden).then(|| visit.admin.slowest(ROWS, SLOWEST_KEPT));
    let slowest = slowest.transpose()?;
    let mut omitted = omissions(&busiest);
    omitted.extend(slowest.iter().flat_map(omissions));
    omitted.sort();
    omitted.dedup();
    let span = format!("last {}", duration(Duration::from_millis(busiest.figures.span_ms)));
    let clients = busiest.figures.clients.iter().map(|it| (client_row(it), None));
    let partitions =
        busiest.figures.partitions.iter().map(|it| (partition_row(it), Some(&it.id.topic)));
    let body = html! {
        (view::heading(visit.request, "Top", None))
        #live {
            @for text in &omitted { (view::note("warn", "Incomplete:", text)) }
            @if let Some(slowest) = &slowest {
                @let requests = slowest.figures.requests.iter();
                @let requests = requests.map(|it| (request_row(it), it.partition.as_ref().map(|id| &id.topic)));
                @let kept = format!("of 1 ms or more in the last {}", duration(SLOWEST_KEPT));
                (section("Busiest clients", &span, CLIENT_HEADS, clients.collect()))
                (section("Slowest requests", &kept, REQUEST_HEADS, requests.collect()))
            }
            (section("Busiest partitions", &format!("{span}, in the topics that you may describe"), PARTITION_HEADS, partitions.collect()))
        }
    };
    Ok(Page { title: "Top".into(), body })
}

/// Each row comes with the topic to which its partition links.
fn section<const N: usize>(
    title: &str,
    span: &str,
    heads: [&str; N],
    rows: Vec<([String; N], Option<&String>)>,
) -> Markup {
    let columns =
        heads.map(|it| it.strip_prefix('>').map_or(it.into(), |name| format!("{name}.n")));
    let cells = html! {
        @for (cells, topic) in &rows {
            tr { @for (head, cell) in heads.iter().zip(cells) {
                td.n[head.starts_with('>')].wrap[["Client", "User", "Spent on"].contains(head)] {
                    @match topic.filter(|_| *head == "Partition") {
                        Some(topic) => a href=(view::url("/topics/partitions", &[("name", topic)])) { (cell) },
                        None => (cell),
                    }
                }
            } }
        }
    };
    html! {
        section {
            h2 { (title) small { (span) } }
            (view::table(&columns.each_ref().map(String::as_str), cells))
            @if rows.is_empty() { .foot { "There are none." } }
        }
    }
}
