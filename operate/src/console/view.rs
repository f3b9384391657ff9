//! The frame of every page, and the parts that pages share. maud escapes all text.

use client::admin::{Error, Result};

use maud::{DOCTYPE, Markup, html};

use crate::cli::output::brief;
use crate::http::Request;

/// Most rows of a table on one page.
const ROWS_MAX: usize = 100;

/// Name, path, and the key that follows `g`.
const SECTIONS: [(&str, &str, char); 9] = [
    ("Overview", "/", 'o'),
    ("Brokers", "/brokers", 'b'),
    ("Topics", "/topics", 't'),
    ("Groups", "/groups", 'g'),
    ("Schemas", "/schemas", 's'),
    ("Top", "/top", 'p'),
    ("Links", "/links", 'l'),
    ("Access", "/access", 'a'),
    ("Runbook", "/runbook", 'r'),
];

const KEYS: [(&str, &str); 7] = [
    ("/", "Filter or search"),
    ("j k", "Next row, previous row"),
    ("Enter", "Open the row"),
    ("[ ]", "Previous page, next page"),
    ("p", "Pause or resume the refresh"),
    ("d", "Dark or light"),
    ("?", "This help"),
];

/// A page without its frame.
pub(super) struct Page {
    /// The name of the browser's tab.
    pub title: String,
    /// The content. The script refreshes its element `#live`.
    pub body: Markup,
}

/// The whole document at `path`. `who` names the node and the visitor.
pub(super) fn frame(path: &str, who: &str, page: &Page) -> Markup {
    let asset = |name| format!("/assets/{name}");
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (page.title) " · Ringbolt" }
                link rel="icon" href=(asset("icon.svg"));
                link rel="stylesheet" href=(asset("console.css"));
                script src=(asset("console.js")) {}
                @if path == "/" { noscript { meta http-equiv="refresh" content="10"; } }
            }
            body {
                header {
                    a.brand href="/" { img src=(asset("icon.svg")) alt="" width="18" height="18"; "Ringbolt" }
                    nav {
                        @for (name, to, key) in SECTIONS {
                            @let is_here = path.split('/').nth(1) == to.get(1..);
                            a href=(to) data-key=(key) aria-current=[is_here.then_some("page")] { (name) }
                        }
                    }
                    small.who { (who) }
                    button #pause hidden title="Pause or resume the refresh" { "Live" }
                    button #theme hidden { "Theme" }
                    button #help hidden aria-label="Keys" { "?" }
                }
                main { p #stale .note.bad role="alert" hidden {} (page.body) }
                dialog aria-label="Keys" {
                    h2 { "Keys" }
                    dl {
                        @for (name, _, key) in SECTIONS { dt { kbd { "g" } " " kbd { (key) } } dd { (name) } }
                        @for (keys, effect) in KEYS {
                            dt { @for key in keys.split(' ') { kbd { (key) } " " } }
                            dd { (effect) }
                        }
                    }
                    form method="dialog" { button { "Close" } }
                }
            }
        }
    }
}

/// A link. Names go into the query, because a group may be called `..`.
pub(super) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    format!(
        "{path}?{}",
        form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
    )
}

/// Longest address of a link, in bytes. A request's head has at most twice as many.
const LINK_BYTES_MAX: usize = 8 << 10;

/// A link that shows the beginning of a name, and leads to its page at `path`. Clients choose names of up to 32 KB.
pub(super) fn link(path: &str, name: &str) -> Markup {
    let to = Some(url(path, &[("name", name)])).filter(|it| it.len() <= LINK_BYTES_MAX);
    html! { a href=[to] { (brief(name)) } }
}

/// The requested address, on its first page, with one field changed.
pub(super) fn url_with(request: &Request, name: &str, value: &str) -> String {
    let kept = request.fields().iter().filter(|it| it.0 != name && it.0 != "page");
    let fields: Vec<_> = kept.map(|it| (&*it.0, &*it.1)).chain([(name, value)]).collect();
    url(&request.path, &fields)
}

/// Carries these fields of the request through a form.
pub(super) fn hidden(request: &Request, names: &[&str]) -> Markup {
    let given = names.iter().filter(|name| !request.field(name).is_empty());
    html! { @for name in given { input type="hidden" name=(name) value=(request.field(name)); } }
}

/// A heading, with a box for the field `q` if there is a `hint` for it.
pub(super) fn heading(request: &Request, title: &str, hint: Option<&str>) -> Markup {
    html! {
        .title {
            h1 { (title) }
            @if let Some(hint) = hint {
                form role="search" {
                    (hidden(request, &["name", "sort"]))
                    input type="search" name="q" value=(request.field("q")) placeholder=(hint) aria-label=(hint);
                    button { "Filter" }
                }
            }
        }
    }
}

/// The filter of [`heading`]: whether a text passes it.
pub(super) fn filter(request: &Request) -> impl Fn(&str) -> bool + use<> {
    let wanted = request.field("q").trim().to_lowercase();
    move |text| text.to_lowercase().contains(&wanted)
}

/// The rows of the requested page, and the line below their table.
pub(super) fn paged<'r, T>(request: &Request, rows: &'r [T]) -> (&'r [T], Markup) {
    let last = rows.len().div_ceil(ROWS_MAX).max(1);
    let page = request.field("page").parse().unwrap_or(1).clamp(1, last);
    let (from, to) = ((page - 1) * ROWS_MAX, rows.len().min(page * ROWS_MAX));
    let turn = |page: usize| url_with(request, "page", &page.to_string());
    let foot = html! {
        @if rows.is_empty() {
            .foot { @if request.field("q").is_empty() { "There are none." } @else { "Nothing passes the filter." } }
        } @else if last > 1 {
            .foot {
                span { (count(from + 1)) "–" (count(to)) " of " (count(rows.len())) }
                @if page > 1 { a rel="prev" href=(turn(page - 1)) { "Previous" } }
                @if page < last { a rel="next" href=(turn(page + 1)) { "Next" } }
            }
        }
    };
    (&rows[from..to], foot)
}

/// A choice for the field `name` among values with their texts.
pub(super) fn select(
    request: &Request,
    label: &str,
    name: &str,
    choices: &[(&str, &str)],
) -> Markup {
    html! {
        label { (label) select name=(name) {
            @for (value, text) in choices {
                option value=(value) selected[request.field(name) == *value] { (text) }
            }
        } }
    }
}

/// A text box for the field `name`.
pub(super) fn input(request: &Request, label: &str, name: &str, hint: &str) -> Markup {
    html! { label { (label) input name=(name) value=(request.field(name)) placeholder=(hint); } }
}

/// The same for several lines.
pub(super) fn textarea(request: &Request, label: &str, name: &str, hint: &str) -> Markup {
    // HTML drops a line break that directly follows the tag.
    html! { label { (label) textarea name=(name) rows="4" placeholder=(hint) spellcheck="false" { "\n" (request.field(name)) } } }
}

/// One figure in a row of `.tiles`.
pub(super) fn tile(name: &str, tone: &str, value: impl maud::Render) -> Markup {
    html! { div class=(tone) { dt { (name) } dd { (value) } } }
}

/// A message in the colour of `tone`: ok, warn, bad or idle.
pub(super) fn note(tone: &str, lead: &str, text: impl maud::Render) -> Markup {
    html! { .note.(tone) { span { b { (lead) } " " (text) } } }
}

/// An error within a page.
pub(super) fn failed(lead: &str, error: &Error) -> Markup {
    note("bad", lead, super::runbook::with_code(&format!("{error}.")))
}

/// A number with separators; a dash if it is negative.
pub(super) fn count(number: impl TryInto<u64>) -> String {
    known(number.try_into().ok().map(config::units::count))
}

/// The text, or a dash for an unknown value.
pub(super) fn known(text: Option<String>) -> String {
    text.unwrap_or_else(|| "–".into())
}

/// The text with its first letter in upper case.
pub(super) fn capital(text: &str) -> String {
    let (first, rest) = text.split_at_checked(1).unwrap_or(("", text));
    first.to_uppercase() + rest
}

/// One of the pages about the broker, topic or group in the field `name`, with tabs to the others.
pub(super) fn tabbed(request: &Request, hint: Option<&str>, content: Markup) -> Page {
    let (name, section) =
        (request.field("name"), request.path.split('/').nth(1).unwrap_or_default());
    let (title, tabs) = match section {
        "brokers" => (format!("Broker {name}"), &["replicas", "configs"][..]),
        "topics" => (
            name.into(),
            &["partitions", "messages", "tail", "consumers", "produce", "configs", "delete"][..],
        ),
        _ => (name.into(), &["offsets", "members", "reset"][..]),
    };
    let body = html! {
        (heading(request, &title, hint))
        nav {
            @for tab in tabs {
                @let path = format!("/{section}/{tab}");
                a href=(url(&path, &[("name", name)])) aria-current=[(path == request.path).then_some("page")] { (capital(tab)) }
            }
        }
        (content)
    };
    Page { title, body }
}

/// A table. A column's name may end in `.n` (numbers) and in `.wide` (left out on a phone).
pub(super) fn table(columns: &[&str], rows: Markup) -> Markup {
    let columns = columns.iter().map(|it| it.split_once('.').unwrap_or((it, "")));
    html! {
        .scroll { table {
            thead { tr { @for (name, class) in columns { th class=(class.replace('.', " ")) { (name) } } } }
            tbody { (rows) }
        } }
    }
}

/// A number in a field of the request. The error names it as `what`.
pub(super) fn number<T: std::str::FromStr>(text: &str, what: &str) -> Result<T> {
    text.trim()
        .parse()
        .map_err(|_| Error::Invalid(format!("{what} must be a whole number, not \"{text}\"")))
}

/// Like [`number`], for a field that may be left empty.
pub(super) fn optional_number<T: std::str::FromStr>(text: &str, what: &str) -> Result<Option<T>> {
    (!text.trim().is_empty()).then(|| number(text, what)).transpose()
}

/// A link that switches between two orders of a table.
pub(super) fn order(request: &Request, usual: &str, other: &str) -> Markup {
    let other = if request.field("sort") == other { usual } else { other };
    html! { small { a href=(url_with(request, "sort", other)) { "Sort by " (other) } } }
}

#[test]
fn a_long_name_makes_no_long_link() {
    let of = |len| link("/", &"n".repeat(len)).into_string();
    assert!(of(LINK_BYTES_MAX - 7).contains("href"));
    assert!(of(LINK_BYTES_MAX - 6).len() < 400);
}
