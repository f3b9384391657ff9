//! Keeps the manual's pages of settings, limits, metrics and APIs equal to the tables in the code. With
//! `UPDATE=1` it rewrites each page from its marker on.

use std::path::Path;

use config::settings::{SETTINGS, Setting};
use config::{dynamic, names, security_settings};
use net::limits::table::LIMITS;
use operate::markdown::{code, code_list, table};
use wire::apis::APIS;

const COMMAND: &str = "UPDATE=1 cargo test --workspace --test docs";

#[test]
fn generated_pages_are_current() {
    let marker = format!("<!-- The rest is generated: {COMMAND} -->\n");
    let pages = [
        ("apis.md", apis()),
        ("metrics.md", operate::metrics::generate::markdown()),
        ("settings.md", settings()),
    ];
    for (name, wanted) in pages {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
        let page = std::fs::read_to_string(&path).expect("there is a page");
        let (introduction, found) = page.split_once(&marker).expect("the page has the marker");
        if found == wanted {
            continue;
        }
        assert!(std::env::var_os("UPDATE").is_some(), "docs/{name} is stale: run `{COMMAND}`");
        std::fs::write(&path, format!("{introduction}{marker}{wanted}")).expect("it is writable");
    }
}

/// Its table stands before the written sections, so it has a marker at each end.
#[test]
fn the_table_of_limits_is_current() {
    let (begin, end) =
        (format!("<!-- Generated: {COMMAND} -->\n"), "<!-- End of the generated part -->");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/limits.md");
    let page = std::fs::read_to_string(&path).expect("there is a page");
    let (before, rest) = page.split_once(&begin).expect("the page has the first marker");
    let (found, after) = rest.split_once(end).expect("the page has the second marker");
    let wanted = limits() + "\n";
    if found != wanted {
        assert!(std::env::var_os("UPDATE").is_some(), "docs/limits.md is stale: run `{COMMAND}`");
        std::fs::write(&path, format!("{before}{begin}{wanted}{end}{after}"))
            .expect("it is writable");
    }
}

fn limits() -> String {
    let rows = LIMITS.iter().map(|row| {
        let setting = match row.setting.map(|it| it.split_once(" of ").ok_or(it)) {
            Some(Ok((name, topic))) => format!("{} of {}", code(name), code(topic)),
            Some(Err(name)) => code(name),
            None => String::new(),
        };
        [
            code(row.name),
            row.subject.to_owned(),
            setting,
            row.default.to_owned(),
            row.effect.to_owned(),
        ]
    });
    table(
        "Limits that report themselves",
        ["limit", "bounds", "setting", "default", "beyond it"],
        rows,
    )
}

fn apis() -> String {
    let rows = APIS.iter().map(|api| {
        let versions = if api.version_min == api.version_max {
            api.version_min.to_string()
        } else {
            format!("{}–{}", api.version_min, api.version_max)
        };
        [api.key.to_string(), api.name.to_owned(), versions, api.about.to_owned()]
    });
    table("Supported APIs", ["key", "API", "versions", "description"], rows)
}

fn settings() -> String {
    let (of_listener, of_node): (Vec<_>, Vec<_>) =
        security_settings::rows().partition(|row| security_settings::is_per_listener(row.name));
    [
        node_settings("Broker and controller", SETTINGS),
        topic_settings(),
        node_settings("Security", of_node),
        node_settings("Security per listener", of_listener),
        node_settings("Dynamic only", names::all_ignored().filter_map(dynamic::row)),
        ignored_settings(),
    ]
    .concat()
}

fn node_settings(title: &str, rows: impl IntoIterator<Item = &'static Setting>) -> String {
    let rows = rows.into_iter().map(|row| {
        let names = code_list([row.name].into_iter().chain(row.alias));
        let mark = if dynamic::row(row.name).is_some() { " (dynamic)" } else { "" };
        let values = match row.unit {
            "" => row.values.describe(),
            unit => format!("{} ({unit})", row.values.describe()),
        };
        [names + mark, code(row.default), values, row.sentence.to_owned()]
    });
    table(title, ["setting", "default", "values", "description"], rows)
}

fn topic_settings() -> String {
    let rows = engine::config::SETTINGS.iter().map(|row| {
        [
            code(row.name),
            code(row.default),
            row.valid.to_string(),
            row.documentation().to_owned(),
            code_list(row.synonyms.iter().map(|synonym| synonym.name)),
        ]
    });
    table("Topic", ["setting", "default", "values", "description", "broker-wide default"], rows)
}

fn ignored_settings() -> String {
    let mut all = Vec::from_iter(names::all_ignored());
    all.sort_unstable();
    let families = all.chunk_by(|a, b| a.split('.').next() == b.split('.').next());
    let rows = families.map(|family| [code_list(family.iter().copied())]);
    table("Ignored", ["Kafka settings that a file may hold, without effect"], rows)
}
