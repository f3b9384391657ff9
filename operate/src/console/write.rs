//! The parts that all changes through the console share: the button, the audit line, the redirect.
//!
//! A change is a POST to the path of its form. The cluster checks the visitor's ACLs.

use std::fmt::Display;

use maud::{Markup, html};
use net::api::authorizer::AUDIT_CONSOLE;

use super::{Visit, view};
use crate::admin::{Error, Result};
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
