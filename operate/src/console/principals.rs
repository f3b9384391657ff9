//! The ACLs, the SCRAM users and the quotas, as far as the visitor may see them. The command line changes them.

use client::admin::{Result, acls, principals};
use maud::{Markup, html};
use wire::ErrorCode;

use super::view::{self, Page, note};
use super::{Visit, runbook};
use crate::cli::config::explained;
use crate::cli::output::brief;
use crate::http::Request;

const TABS: [(&str, &str); 3] =
    [("ACLs", "/access"), ("Users", "/access/users"), ("Quotas", "/access/quotas")];

pub(super) fn acls(visit: &mut Visit<'_>) -> Result<Page> {
    let content = match acls::describe(&mut visit.admin, &[acls::ALL]) {
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => note(
            "warn",
            "This broker has no authorizer.",
            runbook::with_code(
                "Every client may do everything. `authorizer.class.name` switches ACLs on.",
            ),
        ),
        rules => rows(
            visit.request,
            ["Principal", "Permission", "Operation", "Resource", "Name", "Pattern", "Host"],
            rules?.iter().map(acls::Rule::words).collect(),
            "`ringbolt acl` changes these rules. The principals in `super.users` need none.",
        ),
    };
    Ok(page(visit.request, content))
}

pub(super) fn users(visit: &mut Visit<'_>) -> Result<Page> {
    let all = principals::credentials(&mut visit.admin)?.into_iter();
    let all = all.map(|it| [it.user, it.mechanism.into(), view::count(it.iterations)]);
    let help = "`ringbolt user` changes these users. Those with a certificate, a token, a ticket or an entry in \
                `sasl.jaas.config` are not stored here.";
    let content = rows(visit.request, ["User", "Mechanism", "Iterations"], all.collect(), help);
    Ok(page(visit.request, content))
}

pub(super) fn quotas(visit: &mut Visit<'_>) -> Result<Page> {
    let all = principals::quotas(&mut visit.admin)?.into_iter();
    let all =
        all.map(|it| [it.label(), it.name.clone(), explained(&it.name, &it.value.to_string())]);
    let help = "`ringbolt quota` changes these quotas. Each broker applies them by itself, and rates are per second.";
    let content = rows(visit.request, ["Entity", "Quota", "Value"], all.collect(), help);
    Ok(page(visit.request, content))
}

/// One page of the rows that pass the filter.
fn rows<const N: usize>(
    request: &Request,
    heads: [&str; N],
    mut all: Vec<[String; N]>,
    help: &str,
) -> Markup {
    let passes = view::filter(request);
    all.retain(|row| passes(&row.join(" ")));
    let (shown, foot) = view::paged(request, &all);
    html! {
        section {
            (view::table(&heads, html! { @for row in shown { tr { @for cell in row { td.wrap { (brief(cell)) } } } } }))
            (foot)
        }
        p.dim { (runbook::with_code(help)) }
    }
}

fn page(request: &Request, content: Markup) -> Page {
    let title = TABS.iter().find(|tab| tab.1 == request.path).map_or("Access", |tab| tab.0);
    let body = html! {
        (view::heading(request, "Access", Some("Any text")))
        nav { @for (name, path) in TABS { a href=(path) aria-current=[(path == request.path).then_some("page")] { (name) } } }
        #live { (content) }
    };
    Page { title: title.into(), body }
}
