//! The live tail of a topic: its newest committed records since a cursor.
//!
//! The script polls with the cursor of the last page, so a tail holds no thread and no connection, and
//! ACLs are checked anew each time. A topic that outruns the page is sampled, and the page counts the gap.

use std::collections::BTreeMap;

use client::admin::{OffsetSpec, Result, Topic};

use maud::{Markup, html};

use super::view::{self, Page, input};
use super::{Visit, messages};

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let request = visit.request;
    let topic = visit.admin.topic(request.field("name"))?;
    let content = html! {
        form role="search" {
            (view::hidden(request, &["name"]))
            label { "Key is" input type="search" name="key" value=(request.field("key")); }
            (input(request, "Value contains", "value", ""))
            (input(request, "Partitions", "partition", "all, or 3, or 0-7"))
            (view::select(request, "Show as", "format", &messages::FORMATS))
            button.primary { "Follow" }
        }
        (newest(visit, &topic).unwrap_or_else(|error| html! { #failure { (view::failed("No tail:", &error)) } }))
    };
    Ok(view::tabbed(request, None, content))
}

fn newest(visit: &mut Visit<'_>, topic: &Topic) -> Result<Markup> {
    let (request, mut ids) = (visit.request, topic.ids());
    let (first, last, is_cut) =
        messages::chosen(request.field("partition").trim(), ids.len() as i32)?;
    ids.retain(|id| (first..=last).contains(&id.partition));
    // The offsets follow the id of the topic that they are of.
    let (id, offsets) =
        request.field("next").split_once(':').unwrap_or((&topic.id, request.field("next")));
    let mut cursor = messages::parse_cursor(offsets)?;
    let (is_first_page, is_new_topic) = (cursor.is_empty(), id != topic.id);
    if is_new_topic {
        cursor.clear();
    }
    let starts = visit.admin.offsets(&ids, OffsetSpec::Earliest)?;
    let ends = visit.admin.offsets(&ids, OffsetSpec::Stable)?;
    let undecided = messages::behind_transactions(visit, &ends);
    let mut unread = BTreeMap::new();
    let mut errors = Vec::new();
    for ((id, start), end) in starts.into_iter().zip(ends.into_values()) {
        match (start, end) {
            (Ok(start), Ok(end)) => {
                let seen = cursor.insert(id.partition, end).unwrap_or(start);
                unread.insert(id.partition, seen.max(start)..end);
            }
            (Err(error), _) | (_, Err(error)) => errors.push(error.of(id)),
        }
    }
    let mut failures = Vec::new();
    let (rows, _, unsearched) = messages::rows(visit, &mut unread, true, &mut failures);
    if rows.is_empty() && !failures.is_empty() {
        // Nothing was shown, so the next poll tries the same offsets again.
        cursor.extend(unread.iter().map(|(partition, range)| (*partition, range.start)));
        unread.clear();
    }
    errors.append(&mut failures);
    let skipped = unread.values().map(|range| range.end - range.start).fold(0, i64::saturating_add);
    let next = Vec::from_iter(cursor.iter().map(|(partition, end)| format!("{partition}_{end}")));
    Ok(html! {
        #live data-next=(view::url_with(request, "next", &format!("{}:{}", topic.id, next.join(" ")))) {
            @if is_cut { (view::note("idle", &format!("Partitions {first} to {last} only."), "Name another range to follow the others.")) }
            (messages::unreadable(&errors))
            (undecided)
            (unsearched)
        }
        section {
            (messages::legend())
            #tail {
                @for row in &rows { (row) }
                @if skipped > 0 && !is_first_page { .foot { (config::units::plural(skipped, "offset")) " skipped; Messages has them." } }
                @if is_new_topic { .foot { "The topic was created anew. The records below are of the deleted one." } }
            }
            .foot { "New records appear at the top." noscript { "Without JavaScript, reload the page." } }
        }
    })
}
