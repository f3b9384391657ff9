//! The settings of a broker or a topic, with their sources. Those that somebody has set come first.

use maud::html;

use super::Visit;
use super::view::{self, Page};
use crate::admin::{Resource, Result};

pub(super) fn of_broker(visit: &mut Visit<'_>) -> Result<Page> {
    page(visit, &Resource::Broker(view::number(visit.request.field("name"), "a broker's id")?))
}

pub(super) fn of_topic(visit: &mut Visit<'_>) -> Result<Page> {
    page(visit, &Resource::Topic(visit.request.field("name").into()))
}

fn page(visit: &mut Visit<'_>, resource: &Resource) -> Result<Page> {
    let mut all = visit.admin.configs(resource)?;
    let passes = view::filter(visit.request);
    all.retain(|it| passes(&it.name));
    all.sort_by_key(|it| (it.source == "default", it.source == "static"));
    let (rows, foot) = view::paged(visit.request, &all);
    let rows = html! {
        @for it in rows { tr {
            td.wrap.third { (it.name) }
            td.wrap { @if it.sensitive { span.dim { "secret" } } @else { code { (view::known(it.value.clone())) } } }
            td { @match it.source {
                "default" => span.dim { "default" },
                "static" => span.badge.idle title="From the node's file, environment or flags" { "static" },
                source => span.badge title="Set while the cluster runs" { (source) },
            } }
            td.wrap.wide.third { small { (it.documentation.as_deref().unwrap_or_default()) } }
        } }
    };
    let table = view::table(&["Setting", "Value", "Source", "Meaning.wide"], rows);
    Ok(view::tabbed(visit.request, Some("Setting"), html! { section { (table) (foot) } }))
}
