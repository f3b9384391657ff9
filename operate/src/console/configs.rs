//! The settings of a broker or a topic, with their sources. Those that somebody has set come first.
//! Those of a topic can be changed.

use client::admin::{Alter, Config, Error, Resource, Result};

use maud::{Markup, html};

use super::view::{self, Page};
use super::{NAME_BYTES_MAX, Visit, write};
use crate::cli::config;
use crate::http::Response;

pub(super) fn of_broker(visit: &mut Visit<'_>) -> Result<Page> {
    page(visit, &Resource::Broker(view::number(visit.request.field("name"), "a broker's id")?))
}

pub(super) fn of_topic(visit: &mut Visit<'_>) -> Result<Page> {
    page(visit, &Resource::Topic(visit.request.field("name").into()))
}

fn page(visit: &mut Visit<'_>, resource: &Resource) -> Result<Page> {
    let mut all = visit.admin.configs(resource)?;
    let is_editable = visit.console.may_write && matches!(resource, Resource::Topic(_));
    let form = html! { @if is_editable { (form(visit, &all)) } };
    let edit = |setting| {
        view::url("/topics/configs", &[("name", visit.request.field("name")), ("setting", setting)])
    };
    let passes = view::filter(visit.request);
    all.retain(|it| passes(&it.name));
    all.sort_by_key(|it| (it.source == "default", it.source == "static"));
    let (rows, foot) = view::paged(visit.request, &all);
    let rows = html! {
        @for it in rows { tr {
            td.wrap.third { @if is_editable && !it.read_only { a href=(edit(&it.name)) title="Change" { (it.name) } } @else { (it.name) } }
            td.wrap { @if it.sensitive { span.dim { "secret" } } @else { code { (view::known(it.value.as_ref().map(|value| config::explained(&it.name, value)))) } } }
            td { @match it.source {
                "default" => span.dim { "default" },
                "static" => span.badge.idle title="From the node's file, environment or flags" { "static" },
                source => span.badge title="Set while the cluster runs" { (source) },
            } }
            td.wrap.wide.third { small { (it.documentation.as_deref().unwrap_or_default()) } }
        } }
    };
    let table = view::table(&["Setting", "Value", "Source", "Meaning.wide"], rows);
    Ok(view::tabbed(visit.request, Some("Setting"), html! { (form) section { (table) (foot) } }))
}

/// Reads `NAME=VALUE`. Times and sizes may have units.
pub(super) fn setting(text: &str) -> Result<(String, String)> {
    if text.len() > NAME_BYTES_MAX {
        return Err(Error::Invalid(format!("a setting has at most {NAME_BYTES_MAX} bytes")));
    }
    let trimmed =
        text.split_once('=').map(|(name, value)| format!("{}={}", name.trim(), value.trim()));
    config::setting(trimmed.as_deref().unwrap_or(text)).map_err(|why| Error::Invalid(why).of(text))
}

/// The form for the setting that the visitor has chosen.
fn form(visit: &Visit<'_>, all: &[Config]) -> Markup {
    let request = visit.request;
    let name = request.field("setting");
    let chosen = all.iter().find(|it| it.name == name);
    let value = match visit.refusal {
        Some(_) => Some(request.field("value")),
        None => chosen.map(|it| it.value.as_deref().unwrap_or_default()),
    };
    html! {
        @if request.field("done") == "changed" { (view::note("ok", "The setting is changed.", "")) }
        @if let Some(value) = value {
            section { form.fields method="post" action="/topics/configs" {
                (view::hidden(request, &["name", "setting"]))
                p { b { (name) } " " span.dim { (chosen.and_then(|it| it.documentation.as_deref()).unwrap_or_default()) } }
                label { "Value; units such as 7d or 1GiB work" input name="value" value=(value) autofocus; }
                (view::select(request, "Use", "source", &[("", "this value"), ("default", "the brokers' default")]))
                (write::submit(visit, "Save", "ringbolt config set"))
            } }
        }
    }
}

pub(super) fn alter(visit: &mut Visit<'_>) -> Result<Response> {
    let [topic, name, value, source] =
        ["name", "setting", "value", "source"].map(|it| visit.request.field(it));
    let is_default = source == "default";
    let (_, value) = setting(&format!("{name}={}", if is_default { "" } else { value.trim() }))?;
    let value = (!is_default).then_some(value);
    let change = value.as_deref().map_or(Alter::Delete, Alter::Set);
    let (resource, changes) = (Resource::Topic(topic.into()), [(name, change)]);
    let losses = visit.admin.losses(&resource, &changes);
    let back = view::url("/topics/configs", &[("name", topic), ("setting", name)]);
    if let Some(question) = write::ask_about(visit, losses.as_deref().unwrap_or_default(), &back) {
        return Ok(question);
    }
    let outcome = losses.and_then(|_| visit.admin.alter_configs(&resource, &changes));
    let value = value.map_or("the default".into(), |it| format!("{it:?}"));
    write::audit(visit, "configuration of topic", &outcome, format_args!("{name:?} to {value}"));
    outcome.map(|()| write::see_other("/topics/configs", &[("name", topic), ("done", "changed")]))
}
