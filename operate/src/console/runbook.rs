//! The text of `ringbolt help incidents` as a page, with an anchor for each incident.

use maud::{Markup, html};

use super::view::{Page, capital};

const TEXT: &str = include_str!("../../../docs/runbook.md");

/// The page. It needs no cluster.
pub(super) fn page() -> Page {
    let lines: Vec<_> = TEXT.lines().filter(|line| !line.starts_with("# ")).collect();
    let kind = |line: &str| (line.starts_with("    "), line.starts_with("## "), line.is_empty());
    let body = html! {
        h1 { "Runbook" }
        nav {
            @for name in lines.iter().filter_map(|line| line.strip_prefix("## ")) {
                a href={ "#" (name) } { (title(name)) }
            }
        }
        article {
            @for block in lines.chunk_by(|a, b| kind(a) == kind(b) && !b.starts_with("- ")) {
                @if let Some(name) = block[0].strip_prefix("## ") {
                    h2 id=(name) { (title(name)) }
                } @else if block[0].starts_with("    ") {
                    pre { @for line in block { (line[4..]) "\n" } }
                } @else if !block[0].is_empty() {
                    p { (with_code(&block.join(" "))) }
                }
            }
        }
    };
    Page { title: "Runbook".into(), body }
}

/// `disk-full` becomes `Disk full`.
pub(super) fn title(name: &str) -> String {
    capital(&name.replace('-', " "))
}

/// Sets the text between backticks as code.
pub(super) fn with_code(text: &str) -> Markup {
    html! { @for (at, part) in text.split('`').enumerate() { @if at % 2 == 1 { code { (part) } } @else { (part) } } }
}
