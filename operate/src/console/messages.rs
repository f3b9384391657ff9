//! A topic's committed records: the newest, or from an offset or a time on, by key and by value.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use client::admin::{Each, Error, FetchOptions, OffsetSpec, Record, Result, TopicPartition, only};
use config::units;

use maud::{Markup, html};

use super::needle::Needle;
use super::search::{self, Hit, RECORDS_MAX};
use super::view::{self, Page, count, number};
use super::{Visit, payload};
use crate::schemas::{ClientSettings, Decoder, Decoding, Registry, Undecoded};

/// Most partitions in one search. The link to the next page holds an offset for each.
const PARTITIONS_MAX: i32 = 256;
/// After this time a search shows its hits so far, and a link to go on.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// After this time a page decodes no more records.
const DECODING_TIME: Duration = Duration::from_secs(8);
/// Most headers of one record on the page.
const HEADERS_MAX: usize = 32;

pub(super) const FORMATS: [(&str, &str); 3] =
    [("", "JSON, or what fits"), ("text", "text"), ("hex", "hex")];

pub(super) fn page(visit: &mut Visit<'_>) -> Result<Page> {
    let request = visit.request;
    let ids = visit.admin.topic(request.field("name"))?.ids();
    let starts = [
        ("", "the newest, or the value beside"),
        ("newest", "the newest, back"),
        ("oldest", "the oldest"),
        ("offset", "an offset"),
        ("time", "a time"),
    ];
    let content = html! {
        form role="search" {
            (view::hidden(request, &["name"]))
            label { "Key is" input type="search" name="key" value=(request.field("key")); }
            label { "Value contains" input name="value" value=(request.field("value")); }
            label { "Partitions" input name="partition" value=(request.field("partition")) placeholder="all, or 3, or 0-7"; }
            (view::select(request, "Start at", "from", &starts))
            label { "Offset or time (UTC)" input name="at" value=(request.field("at")) placeholder="1200, 2h ago, 2026-12-25 08:30"; }
            (view::select(request, "Show as", "format", &FORMATS))
            button.primary { "Search" }
        }
        (found(visit, ids).unwrap_or_else(|error| view::failed("No search:", &error)))
    };
    Ok(view::tabbed(request, None, content))
}

/// The first and the last partition to search, and whether more were asked for.
pub(super) fn chosen(text: &str, count: i32) -> Result<(i32, i32, bool)> {
    let (first, last) = match text.split_once('-').unwrap_or((text, text)) {
        ("" | "all", "" | "all") => (0, count - 1),
        (first, last) => {
            (number(first, "a partition")?, number::<i32>(last, "a partition")?.min(count - 1))
        }
    };
    if first > last {
        return Err(Error::Invalid(format!("the topic has the partitions 0 to {}", count - 1)));
    }
    Ok((first, last.min(first + PARTITIONS_MAX - 1), last - first >= PARTITIONS_MAX))
}

fn found(visit: &mut Visit<'_>, mut ids: Vec<TopicPartition>) -> Result<Markup> {
    let request = visit.request;
    let [partitions, from, at, next] =
        ["partition", "from", "at", "next"].map(|it| request.field(it).trim());
    let (first, last, is_cut) = chosen(partitions, ids.len() as i32)?;
    let resumed = parse_cursor(next)?;
    ids.retain(|id| {
        (first..=last).contains(&id.partition)
            && (next.is_empty() || resumed.contains_key(&id.partition))
    });
    let is_at_unused = ["newest", "oldest"].contains(&from) && !at.is_empty();
    let backwards = from == "newest" || from.is_empty() && at.is_empty();
    let (spec, lowest) = if backwards || from == "oldest" || !next.is_empty() {
        (OffsetSpec::Earliest, 0)
    } else {
        start_at(from, at)?
    };
    let (mut left, mut errors) = (BTreeMap::new(), Vec::new());
    let ends = visit.admin.offsets(&ids, OffsetSpec::Stable)?;
    let undecided = behind_transactions(visit, &ends);
    let is_beyond = ends.values().all(|end| end.as_ref().is_ok_and(|end| *end < lowest));
    let starts = visit.admin.offsets(&ids, spec)?;
    for ((id, start), end) in starts.into_iter().zip(ends.into_values()) {
        match (start, end, resumed.get(&id.partition)) {
            (Ok(start), Ok(end), Some(at)) if backwards => {
                _ = left.insert(id.partition, start..end.min(*at))
            }
            (Ok(start), Ok(end), at) => {
                _ = left.insert(id.partition, start.max(*at.unwrap_or(&lowest))..end)
            }
            (Err(error), ..) | (_, Err(error), _) => errors.push(error.of(id)),
        }
    }
    let (rows, is_late, unsearched) = rows(visit, &mut left, backwards, &mut errors);
    let next = left
        .iter()
        .map(|(at, range)| format!("{at}_{}", if backwards { range.end } else { range.start }));
    let next = view::url_with(request, "next", &Vec::from_iter(next).join(" "));
    let unread = left.values().fold(0i64, |sum, range| sum.saturating_add(range.end - range.start));
    Ok(html! {
        @if is_cut { (view::note("idle", &format!("Partitions {first} to {last} only."), "Name another range to search the others.")) }
        (unreadable(&errors))
        (undecided)
        (unsearched)
        @if is_at_unused { (view::note("idle", &format!("The search starts at the {from}."), "It does not use the offset or time.")) }
        @if is_beyond && lowest > 0 { (view::note("idle", &format!("No partition reaches offset {}.", count(lowest)), "")) }
        @if is_late { (view::note("idle", "The search is not finished.", html! { a href=(next) { "Search on" } })) }
        section {
            (legend())
            @for row in &rows { (row) }
            .foot {
                span { (units::plural(rows.len(), "committed record")) " · " (units::plural(unread, "offset")) " left" }
                @if unread > 0 { a rel="next" href=(next) { @if backwards { "Older" } @else { "Newer" } } }
            }
        }
    })
}

/// Where a search starts for the value `at` of the kind `from`: the place in each log, and the lowest offset. If the
/// visitor has not named the kind, a number is an offset unless it can be a time in milliseconds.
fn start_at(from: &str, at: &str) -> Result<(OffsetSpec, i64)> {
    let offset = number::<i64>(&at.replace(',', ""), "the offset");
    let time = units::parse_time(at, units::now()).map_err(Error::Invalid);
    match (from, offset, time) {
        ("offset", offset, _) => Ok((OffsetSpec::Earliest, offset?)),
        ("", Ok(offset), Err(_)) => Ok((OffsetSpec::Earliest, offset)),
        (_, _, time) => Ok((OffsetSpec::Time(time?), 0)),
    }
}

/// A note on the offsets that lie behind these last `stable` ones, if there are any.
pub(super) fn behind_transactions(
    visit: &mut Visit<'_>,
    stable: &Each<TopicPartition, i64>,
) -> Markup {
    let ids = Vec::from_iter(stable.keys().cloned());
    let ends = visit.admin.offsets(&ids, OffsetSpec::Latest).unwrap_or_default();
    // Records may have come between the two lookups, so the last stable offsets are taken once more.
    let has_more = Vec::from_iter(ids.into_iter().filter(
        |id| matches!((ends.get(id), &stable[id]), (Some(Ok(end)), Ok(stable)) if end > stable),
    ));
    let stable = visit.admin.offsets(&has_more, OffsetSpec::Stable).unwrap_or_default();
    let behind = stable
        .iter()
        .filter_map(|(id, stable)| Some(ends[id].as_ref().ok()? - stable.as_ref().ok()?));
    let behind = behind.filter(|count| *count > 0).fold(0, i64::saturating_add);
    let text = html! { "They lie behind an open transaction. " code { "ringbolt transaction list" } " names it." };
    html! { @if behind > 0 { (view::note("warn", &format!("{} cannot be searched yet.", units::plural(behind, "offset")), text)) } }
}

/// Reads words of the form `PARTITION_OFFSET`.
pub(super) fn parse_cursor(text: &str) -> Result<BTreeMap<i32, i64>> {
    let words = text.split_whitespace().map(|it| it.split_once('_').unwrap_or_default());
    words.map(|it| Ok((number(it.0, "a partition")?, number(it.1, "an offset")?))).collect()
}

pub(super) fn legend() -> Markup {
    html! { .legend.dim { @for name in ["Partition", "Offset", "Time (UTC)", "Key", "Value"] { span { (name) } } } }
}

pub(super) fn unreadable(errors: &[Error]) -> Markup {
    html! { @if let Some(error) = errors.first() { (view::failed(&format!("{} cannot be read:", units::plural(errors.len(), "partition")), error)) } }
}

/// One page of the records in `left` that pass the request's filters; whether the time ran out; and a note on the
/// records whose JSON could not be searched.
pub(super) fn rows(
    visit: &mut Visit<'_>,
    left: &mut BTreeMap<i32, Range<i64>>,
    backwards: bool,
    errors: &mut Vec<Error>,
) -> (Vec<Markup>, bool, Markup) {
    let name = visit.request.field("name");
    let (mut deadline, mut is_late, mut unsearched) = (None, false, Unsearched::default());
    let mut decoder = decoder(visit).unwrap_or_else(|why| {
        errors.push(Error::Invalid(format!("the schema registry: {why}")));
        None
    });
    let rows = search::page(left, backwards, |partition, window| {
        let id = TopicPartition::new(name, partition);
        let hits = read((visit, &mut decoder, &mut unsearched), &id, window, backwards, deadline);
        // The first window has no deadline, so every page gets ahead.
        deadline.get_or_insert(Instant::now() + SEARCH_TIME);
        is_late |= matches!(hits, Ok(None));
        hits.map_err(|error| errors.push(error.of(id))).ok().flatten()
    });
    (rows, is_late, unsearched.note())
}

/// The records that a search has passed over, because they could not be decoded.
#[derive(Default)]
struct Unsearched {
    count: usize,
    first: Option<Undecoded>,
}

impl Unsearched {
    /// The JSON of a key or a value, if it has any.
    fn json(&mut self, decoding: Decoding, is_key: bool) -> Option<String> {
        match decoding? {
            Ok(decoded) => return Some(decoded.json),
            Err(why) if is_key && why.is_plain_key() => {}
            Err(why) => {
                self.count += 1;
                self.first.get_or_insert(why);
            }
        }
        None
    }

    fn note(&self) -> Markup {
        let lead =
            format!("{} could not be decoded for the search:", units::plural(self.count, "record"));
        html! { @if let Some(why) = &self.first { (view::note("warn", &lead, format!("{why}."))) } }
    }
}

/// The decoder of one page, if the node has a registry and the visitor wants no raw format.
fn decoder(visit: &mut Visit<'_>) -> std::result::Result<Option<Decoder>, String> {
    let config::admin::RegistryConfig { url, client: file, .. } =
        &visit.console.node.config.registry;
    let registry = if !visit.request.field("format").is_empty() {
        None
    } else if url.is_some() || file.is_some() {
        Some(Registry::new(url.as_deref(), &ClientSettings::read(file.as_deref())?)?)
    } else {
        super::subjects::built_in(visit).map_err(|error| error.to_string())?
    };
    let Some(mut registry) = registry else { return Ok(None) };
    registry.deadline = Some(Instant::now() + DECODING_TIME);
    Ok(Some(Decoder::new(registry, visit.console.decoders.clone())))
}

/// The hits in a window, as [`search::page`] wants them; `None`: the time is over.
fn read(
    (visit, decoder, unsearched): (&mut Visit<'_>, &mut Option<Decoder>, &mut Unsearched),
    id: &TopicPartition,
    mut window: Range<i64>,
    backwards: bool,
    deadline: Option<Instant>,
) -> Result<Option<Vec<Hit<Markup>>>> {
    let [key, value, format] = ["key", "value", "format"].map(|it| visit.request.field(it));
    let (key, value, mut hits) = (Needle::new(key), Needle::new(value), Vec::new());
    while !window.is_empty() && (backwards || hits.len() <= RECORDS_MAX) {
        if deadline.is_some_and(|deadline| Instant::now() > deadline) {
            return Ok(None);
        }
        let options = FetchOptions {
            records_max: (window.end - window.start) as usize,
            ..FetchOptions::default()
        };
        let mut fetched = only(visit.admin.fetch(&[(id.clone(), window.start)].into(), options)?)?;
        if fetched.next <= window.start {
            // Either a quota holds the records back, or compaction has left none.
            return Ok((fetched.end != i64::MAX).then_some(hits));
        }
        fetched.records.retain(|it| {
            it.offset < window.end
                && (key.is_empty()
                    || it.key.as_ref().is_some_and(|it| key.is(it, format))
                    || decoder
                        .as_mut()
                        .and_then(|by| unsearched.json(by.key(&id.topic, it), true))
                        .is_some_and(|it| key.is(it.as_bytes(), format)))
                && (value.is_empty()
                    || it.value.as_ref().is_some_and(|it| value.is_in(it, format))
                    || decoder
                        .as_mut()
                        .and_then(|by| unsearched.json(by.value(&id.topic, it), false))
                        .is_some_and(|it| value.is_in(it.as_bytes(), format)))
        });
        let hit = |it: &Record| {
            let decoded = decoder
                .as_mut()
                .map(|by| [by.key(&id.topic, it), by.value(&id.topic, it)])
                .unwrap_or_default();
            Hit { offset: it.offset, timestamp: it.timestamp, shown: row(id, it, decoded, format) }
        };
        match backwards {
            true => {
                drop(hits.splice(..0, fetched.records.iter().rev().take(RECORDS_MAX + 1).map(hit)))
            }
            false => hits.extend(fetched.records.iter().take(RECORDS_MAX + 1).map(hit)),
        }
        hits.truncate(RECORDS_MAX + 1);
        window.start = fetched.next;
    }
    Ok(Some(hits))
}

fn row(id: &TopicPartition, record: &Record, decoded: [Decoding; 2], wanted: &str) -> Markup {
    let line = |bytes: Option<&[u8]>| {
        html! {
            @if let Some(bytes) = bytes { code { (payload::line(bytes, wanted)) } } @else { code.dim { i { "null" } } }
        }
    };
    let fields = [("Key", &record.key, &decoded[0]), ("Value", &record.value, &decoded[1])];
    let fields = fields.map(|(name, stored, decoding)| {
        let json = decoding.iter().flatten().next().map(|it| it.json.as_bytes());
        (name, stored, decoding, json.or(stored.as_deref()))
    });
    html! {
        details {
            summary {
                span { (id.partition) }
                span { (count(record.offset)) }
                span.dim { (units::time(record.timestamp).replace(['T', 'Z'], " ")) }
                @for (.., shown) in fields { (line(shown)) }
            }
            dl {
                @for (name, stored, decoding, shown) in fields {
                    @if let Some((stored, bytes)) = stored.as_ref().zip(shown) {
                        @let format = payload::format(bytes, wanted);
                        dt {
                            (name) " · "
                            @if let Some(Ok(it)) = decoding { (it.format) ", schema " (it.id) } @else { (format) }
                            " · " (units::bytes(stored.len() as u64))
                            @if let Some(Err(why)) = decoding { " · not decoded: " (why) }
                            @if bytes.len() > payload::SHOWN_BYTES_MAX { " · cut short; " code { "ringbolt consume" } " shows all" }
                        }
                        dd { pre.(format) { (payload::whole(bytes, format)) } }
                    }
                }
                dt { (units::plural(record.headers.len(), "header")) }
                @for (name, value) in record.headers.iter().take(HEADERS_MAX) {
                    dd { code { (payload::line(name.as_bytes(), "text")) ": " } (line(value.as_deref())) }
                }
                @if record.headers.len() > HEADERS_MAX { dd { "…" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_headers_are_bounded() {
        assert_eq!(chosen("", PARTITIONS_MAX), Ok((0, PARTITIONS_MAX - 1, false)));
        assert_eq!(chosen("1-2147483647", 9999), Ok((1, PARTITIONS_MAX, true)));
        assert!(["6", "-1", "3-2", "x", "0--1"].iter().all(|it| chosen(it, 6).is_err()));
        let record = Record { headers: vec![("<h>".into(), None); 1000], ..Record::default() };
        assert_eq!(
            row(&TopicPartition::default(), &record, [None, None], "")
                .0
                .matches("&lt;h&gt;")
                .count(),
            HEADERS_MAX
        );
    }
}
