//! The parts that all changes through the console share: the button, the audit line, the redirect.
//!
//! A change is a POST to the path of its form. The cluster checks the visitor's ACLs.

use std::fmt::Display;

use client::admin::{Error, Loss, Result};
use maud::{Markup, html};
use net::api::authorizer::AUDIT_CONSOLE;

use super::Visit;
use super::view::{self, Page};
use crate::cli::output::{brief, printable};
use crate::http::Response;

/// The end of a form: why its last submission failed, and its button. A console that only reads
/// names the `command` instead.
pub(super) fn submit(visit: &Visit<'_>, label: &str, command: &str) -> Markup {
    html! {
        @if let Some(error) = &visit.refusal {
            // Without a clear refusal, the change may have taken effect.
            @let is_unknown = error.is_retriable() || matches!(error, Error::NoBroker(_));
            div #refusal role="alert" { (view::failed(if is_unknown { "Not confirmed:" } else { "Refused:" }, error)) }
        }
        @if visit.console.may_write {
            div { button #send .primary { (label) } }
        } @else {
            div { (view::note("idle", "This console only reads.", html! { "Use " code { (command) } ", or set " code { "admin.console=write" } "." })) }
        }
    }
}

/// The field by which a visitor accepts the losses of a change.
const ACCEPTED: &str = "losses";

/// The page that asks before a change deletes records; `None` if it deletes none, or the visitor has agreed. The page
/// posts the same fields again, and its other link leads `back`.
pub(super) fn ask_about(visit: &Visit<'_>, losses: &[Loss], back: &str) -> Option<Response> {
    let request = visit.request;
    if losses.is_empty() || request.field(ACCEPTED) == "accepted" {
        return None;
    }
    let title = "This deletes records";
    let fields = Vec::from_iter(request.fields().iter().map(|(name, _)| &**name));
    let body = html! {
        (view::heading(request, title, None))
        section { form.fields.bad method="post" action=(request.path) {
            div.notes role="alert" { @for loss in losses { (view::note("bad", &format!("{}:", loss.subject), &loss.effect)) } }
            p { "Nothing has changed yet. Deleted records do not come back." }
            (view::hidden(request, &fields))
            div {
                button #send .primary name=(ACCEPTED) value="accepted" { "Go on anyway" }
                " " a href=(back) { "Cancel" }
            }
        } }
    };
    let page = Page { title: title.into(), body };
    Some(visit.console.show(request, 409, Some(&visit.principal), &page))
}

/// Logs a change to the topic or group in the field `name`, whether it succeeded or not.
pub(super) fn audit<T>(
    visit: &Visit<'_>,
    action: &str,
    outcome: &Result<T>,
    details: impl Display,
) {
    let outcome = match outcome {
        Ok(_) => "done".into(),
        Err(error) => format!("failed, {}", printable(&brief(&error.to_string()))),
    };
    tracing::info!(
        target: AUDIT_CONSOLE,
        "{} from {} on the console, {action} {:?}, {outcome}: {details}",
        visit.principal,
        visit.request.peer,
        brief(visit.request.field("name")),
    );
}

/// Sends the browser on after a change, so that a reload does not repeat it.
pub(super) fn see_other(path: &str, fields: &[(&str, &str)]) -> Response {
    Response::text(303, "Done.").with("Location", &view::url(path, fields))
}
