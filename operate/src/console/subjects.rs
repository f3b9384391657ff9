//! The subjects of the built-in schema registry and their versions, as far as the visitor may read them.

use client::admin::{Error, Result};
use maud::{Markup, html};
use serde_json::Value;
use wire::ErrorCode;

use super::view::{self, Page, count, link, note, table, tile};
use super::{Visit, runbook};
use crate::schemas::{Failure, Registry, Version, imported_subject, segment};

const VERSION_PATH: &str = "/schemas/version";

/// The built-in registry with the visitor's rights, if this broker runs it.
#[cfg(feature = "registry")]
pub(super) fn built_in(visit: &mut Visit<'_>) -> Result<Option<Registry>> {
    use std::collections::BTreeSet;

    use super::access::Identity;
    use crate::built_in::{Client, ask, topic_of};

    /// The rights of a client whose principal only the cluster knows: it reads the subjects of the topics that it sees.
    struct Visible(BTreeSet<String>);

    impl registry::Rights for Visible {
        fn check(&self, _: registry::Action, subject: Option<&str>) -> Result<(), String> {
            let is_visible = subject.is_some_and(|it| self.0.contains(topic_of(it)));
            is_visible
                .then_some(())
                .ok_or_else(|| "The console's client does not see its topic.".into())
        }
    }

    let Some(registry) = visit.console.registry.clone() else { return Ok(None) };
    let (node, peer) = (visit.console.node.clone(), visit.request.peer);
    if Identity::of(&node.config) == Identity::Configured {
        let visible = Visible(visit.admin.topics()?.into_iter().map(|it| it.name).collect());
        return Ok(Some(Registry::local(Box::new(move |path| ask(&registry, &visible, path)))));
    }
    let principal = security::Principal { name: visit.principal.clone(), by_token: false };
    Ok(Some(Registry::local(Box::new(move |path| {
        ask(&registry, &Client { node: &node, principal: principal.clone(), peer }, path)
    }))))
}

#[cfg(not(feature = "registry"))]
pub(super) fn built_in(_: &mut Visit<'_>) -> Result<Option<Registry>> {
    Ok(None)
}

fn error(failure: Failure) -> Error {
    match failure {
        Failure::Unknown(why) => Error::Refused(ErrorCode::ResourceNotFound, why),
        Failure::Invalid(why) => Error::Invalid(why),
        Failure::Denied(why) => Error::Refused(ErrorCode::TopicAuthorizationFailed, why),
        Failure::Unavailable(why) => Error::Unreached(why),
    }
}

fn off() -> Page {
    let advice = "`schema.registry.listener=HOST:PORT` switches it on.";
    let body = html! {
        .title { h1 { "Schemas" } }
        (note("idle", "This broker runs no schema registry.", runbook::with_code(advice)))
    };
    Page { title: "Schemas".into(), body }
}

fn level(registry: &mut Registry, segment: &str) -> String {
    let config: Value =
        registry.read(&format!("config/{segment}?defaultToGlobal=true")).unwrap_or_default();
    view::known(config["compatibilityLevel"].as_str().map(String::from))
}

pub(super) fn list(visit: &mut Visit<'_>) -> Result<Page> {
    let Some(mut registry) = built_in(visit)? else { return Ok(off()) };
    let (request, passes) = (visit.request, view::filter(visit.request));
    let mut names: Vec<String> = registry.read("subjects").map_err(error)?;
    let is_empty = names.is_empty();
    names.retain(|name| passes(name));
    let (shown, foot) = view::paged(request, &names);
    let mut row = |name: &str| {
        let segment = segment(name).ok()?;
        let latest = registry.latest(name).ok()?;
        Some(html! {
            td { (latest.stored.format().name()) }
            td.n { (latest.version) }
            td.n { (latest.id) }
            td.wide { (level(&mut registry, &segment)) }
        })
    };
    let rows = html! { @for name in shown { tr { td.wrap { (link(VERSION_PATH, name)) } (row(name).unwrap_or_default()) } } };
    let body = html! {
        (view::heading(request, "Schemas", Some("Subject")))
        @if is_empty {
            (note("idle", "There are no subjects.", runbook::with_code("A serializer or `ringbolt schema add` registers the first.")))
        } @else {
            section { (table(&["Subject", "Type", "Latest version.n", "Id.n", "Compatibility.wide"], rows)) (foot) }
        }
    };
    Ok(Page { title: "Schemas".into(), body })
}

pub(super) fn version(visit: &mut Visit<'_>) -> Result<Page> {
    /// Most versions that have a tab: those nearest to the one that is shown.
    const TABS_MAX: usize = 15;
    let Some(mut registry) = built_in(visit)? else { return Ok(off()) };
    let (request, name) = (visit.request, visit.request.field("name"));
    let segment = segment(name).map_err(error)?;
    let asked: Option<u32> = view::optional_number(request.field("version"), "a version")?;
    let at = asked.map_or("latest".into(), |it| it.to_string());
    let Version { version, id, stored } =
        registry.read(&format!("subjects/{segment}/versions/{at}")).map_err(error)?;
    // A visitor may read a version that one of their schemas imports, but not its subject.
    let mut versions: Vec<u32> =
        registry.read(&format!("subjects/{segment}/versions")).unwrap_or_default();
    let all = versions.len();
    versions.sort_by_key(|it| it.abs_diff(version));
    versions.truncate(TABS_MAX);
    versions.sort_unstable();
    let to = |name: &str, version: &dyn ToString| {
        view::url(VERSION_PATH, &[("name", name), ("version", &version.to_string())])
    };
    let references = stored.references.as_deref().unwrap_or_default();
    let imports: Markup = html! { @for it in references { tr {
        td.wrap { (it.name) }
        td.wrap { a href=(to(&imported_subject(name, &it.subject), &it.version)) { (it.subject) } }
        td.n { (it.version) }
    } } };
    let body = html! {
        (view::heading(request, name, None))
        nav { @for it in &versions { a href=(to(name, it)) aria-current=[(*it == version).then_some("page")] { "Version " (it) } } }
        dl.tiles {
            (tile("Type", "", stored.format().name()))
            (tile("Id", "", id))
            (tile("Versions", "", view::known((all > 0).then(|| count(all)))))
            (tile("Compatibility", "", level(&mut registry, &segment)))
        }
        @if !references.is_empty() { section { h2 { "Imports" } (table(&["Name", "Subject", "Version.n"], imports)) } }
        article { pre { (stored.readable()) } }
    };
    Ok(Page { title: name.into(), body })
}
