//! Keeps the list of APIs in `net/API.md` equal to the table in the code. `UPDATE=1` rewrites it.

use std::fmt::Write;
use std::path::Path;

use net::wire::apis::APIS;

/// Begins the table.
const HEAD: &str = "| key | API | versions | |\n|--:|---|---|---|\n";

fn table() -> String {
    let mut table = String::from(HEAD);
    for api in APIS {
        let (min, max) = (api.advertised_min, api.version_max);
        let versions = if min == max { min.to_string() } else { format!("{min}–{max}") };
        writeln!(table, "| {} | {} | {versions} | {} |", api.key, api.name, api.about)
            .expect("a string takes it");
    }
    table
}

#[test]
fn the_list_has_the_apis_that_are_served() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("API.md");
    let page = std::fs::read_to_string(&path).expect("there is a page");
    let at = page.find(HEAD).expect("the page has a table");
    let (text, found) = page.split_at(at);
    let table = table();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, format!("{text}{table}")).expect("the page can be written");
    } else {
        assert_eq!(found, table, "run `UPDATE=1 cargo test -p net --test wire api_list`");
    }
}
