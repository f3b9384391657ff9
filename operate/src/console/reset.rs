//! The reset of a group's offsets (KIP-122). The confirmation commits exactly the previewed offsets.

use client::admin::{Error, OffsetSpec, Reset, ResetTo, Result, TopicPartition, only};
use config::units;

use maud::{Markup, html};

use super::view::{self, Page, count, known, note, number};
use super::{Visit, groups, write};
use crate::http::Response;

/// Stands for the offset of a partition in which the group has none.
const NO_OFFSET: i64 = -1;

/// The partitions that the audit line names, besides the number of all.
const AUDITED_PARTITIONS: usize = 32;

const AIMS: [(&str, &str); 5] = [
    ("earliest", "the earliest offset"),
    ("latest", "the latest offset"),
    ("time", "a time"),
    ("offset", "an offset"),
    ("shift", "a shift by records"),
];

pub(super) fn preview(visit: &mut Visit<'_>) -> Result<Page> {
    let (request, name) = (visit.request, visit.request.field("name"));
    let members = visit.admin.group(name)?.members.len();
    let ids = Vec::from_iter(only(visit.admin.committed(&[name.into()])?)?.into_keys());
    let mut topics = vec![("", "all of the group")];
    topics.extend(ids.iter().map(|id| (&*id.topic, &*id.topic)));
    topics.dedup();
    let content = html! {
        @if members > 0 {
            (note("warn", &format!("The group has {}.", units::plural(members, "member")), "Stop its consumers before you reset it."))
        }
        @if !visit.console.may_write {
            (note("idle", "This console only previews.", html! { "Use " code { "ringbolt group reset" } ", or set " code { "admin.console=write" } "." }))
        }
        form {
            (view::hidden(request, &["name"]))
            (view::select(request, "Topic", "topic", &topics))
            label { "Partition" input name="partition" value=(request.field("partition")) placeholder="all"; }
            (view::select(request, "Reset to", "to", &AIMS))
            label { "Time (UTC), offset or shift" input name="at" value=(request.field("at")) placeholder="2h ago, 2026-12-25 08:30, 1200, -10"; }
            button #preview { "Preview" }
        }
        @if !request.field("to").is_empty() {
            @let may_confirm = members == 0 && visit.console.may_write;
            @match plan(visit, ids.clone()) {
                Ok(plan) => (planned(visit, &plan, may_confirm)),
                Err(error) => (view::failed("No preview:", &error)),
            }
        }
    };
    Ok(view::tabbed(request, None, content))
}

fn plan(visit: &mut Visit<'_>, mut ids: Vec<TopicPartition>) -> Result<Vec<Reset>> {
    let [topic, partition, to, at] =
        ["topic", "partition", "to", "at"].map(|it| visit.request.field(it).trim());
    let to = match to {
        "earliest" if at.is_empty() => ResetTo::Earliest,
        "latest" if at.is_empty() => ResetTo::Latest,
        "time" => ResetTo::Time(units::parse_time(at, units::now()).map_err(Error::Invalid)?),
        "offset" => ResetTo::Offset(number(&at.replace(',', ""), "the offset")?),
        "shift" => ResetTo::Shift(number(at, "the shift")?),
        _ => {
            return Err(Error::Invalid(format!(
                "choose whether \"{at}\" is a time, an offset or a shift, or clear it"
            )));
        }
    };
    // A shift needs an offset to start from.
    if !matches!(to, ResetTo::Shift(_)) {
        ids = groups::of_topics(visit, ids.iter());
    }
    ids.retain(|id| {
        ["", &id.topic].contains(&topic) && ["", &id.partition.to_string()].contains(&partition)
    });
    if ids.is_empty() {
        return Err(Error::Invalid("the group has no offset in such a partition".into()));
    }
    visit.admin.plan_reset(visit.request.field("name"), Some(&ids), to)
}

fn planned(visit: &mut Visit<'_>, plan: &[Reset], may_confirm: bool) -> Markup {
    let ids = Vec::from_iter(plan.iter().map(|it| it.id.clone()));
    let starts = visit.admin.offsets(&ids, OffsetSpec::Earliest).unwrap_or_default();
    // Offsets outside the log have no records to skip or to repeat.
    let change = |it: &Reset| {
        let start =
            starts.get(&it.id).and_then(|start| start.as_ref().ok()).map_or(0, |start| *start);
        it.from.map_or(0, |from| it.to.saturating_sub(from.max(start).min(it.end)))
    };
    let new = Vec::from_iter(plan.iter().filter(|it| it.from.is_none()));
    let new_records = new.iter().map(|it| it.end - it.to).fold(0, i64::saturating_add);
    let sum = |sign: i64| {
        plan.iter().map(|it| change(it).saturating_mul(sign).max(0)).fold(0, i64::saturating_add)
    };
    let (rows, foot) = view::paged(visit.request, plan);
    html! {
        section {
            h2 { "Preview" small { "nothing has changed yet" } }
            form.title method="post" action="/groups/reset" {
                p { "The group would read " b { (units::plural(sum(-1), "record")) } " again, and skip " b { (count(sum(1))) } "."
                    @if !new.is_empty() { " It has no offset yet in " (units::plural(new.len(), "partition")) ", and would read " b { (units::plural(new_records, "record")) } " there." }
                }
                @if may_confirm {
                    (view::hidden(visit.request, &["name"]))
                    @for topic in plan.chunk_by(|a, b| a.id.topic == b.id.topic) {
                        input type="hidden" name="offsets" value={ (topic[0].id.topic) @for it in topic { " " (it.id.partition) "_" (it.to) "_" (it.from.unwrap_or(NO_OFFSET)) } };
                    }
                    button #confirm .primary { "Reset " (units::plural(plan.len(), "partition")) }
                }
            }
            (view::table(&["Partition", "Now.n", "After.n", "Change.n", "Lag after.n.wide"], html! {
                @for it in rows { tr {
                    td.wrap { (it.id) }
                    td.n { (known(it.from.map(count))) }
                    td.n { b { (count(it.to)) } }
                    td.n { @if change(it) > 0 { "+" } (units::count(change(it))) }
                    td.n.wide { (count(it.end - it.to)) }
                } }
            }))
            (foot)
        }
    }
}

/// Each field `offsets` is a topic and then words `PARTITION_TO_FROM`. Nothing is reset unless each offset still is `FROM`.
pub(super) fn confirm(visit: &mut Visit<'_>) -> Result<Response> {
    let (request, name, mut offsets) = (visit.request, visit.request.field("name"), Vec::new());
    let committed = only(visit.admin.committed(&[name.into()])?)?;
    let before = |id: &TopicPartition| committed.get(id).copied().unwrap_or(NO_OFFSET);
    let stale = || {
        Error::Invalid("nothing was reset, because the offsets have moved since the preview; preview the reset again".into())
    };
    for (_, field) in request.fields().iter().filter(|it| it.0 == "offsets") {
        let (topic, words) = field.split_once(' ').ok_or_else(stale)?;
        let read = |word: &str| {
            let (partition, offsets) = word.split_once('_')?;
            let (offset, from) = offsets.split_once('_')?;
            let (id, offset) =
                (TopicPartition::new(topic, partition.parse().ok()?), offset.parse::<i64>().ok()?);
            (offset >= 0 && from.parse() == Ok(before(&id))).then_some((id, offset))
        };
        offsets.extend(words.split(' ').map(read).collect::<Option<Vec<_>>>().ok_or_else(stale)?);
    }
    offsets.first().ok_or_else(stale)?;
    let outcome = visit.admin.commit(name, &offsets);
    // A failure is logged, too: a commit can succeed for some topics only.
    let moves = offsets
        .iter()
        .take(AUDITED_PARTITIONS)
        .map(|(id, to)| format!("{id} {}->{to}", before(id)));
    let partitions = units::plural(offsets.len(), "partition");
    let details = format!("{partitions} ({})", Vec::from_iter(moves).join(", "));
    write::audit(visit, "reset of group", &outcome, details);
    let next = view::url("/groups/offsets", &[("name", name), ("reset", "done")]);
    outcome.map(|()| Response::text(303, "The offsets are reset.").with("Location", &next))
}
