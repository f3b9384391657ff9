//! tidy: the rules of the house that a compiler does not know, as a test. Which crate may import which, what
//! cores must not touch, where the runtime may be named, how long a file may be. The rules about
//! single files are in `tidy/rules.rs`; here are those about the whole. Each is first shown something
//! that breaks it, so that a rule that finds nothing is known to be looking.
//!
//! `cargo test -p net --test tidy -- --nocapture` prints the median length of each crate's files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/rules.rs"]
mod rules;
#[path = "tidy/source.rs"]
mod source;

use rules::RULES;
use source::Source;

/// The line of crates; each imports only what stands before it.
const LINE: [&str; 16] = [
    "engine",
    "replication",
    "wire",
    "coordinator",
    "security",
    "tiering",
    "history",
    "config",
    "client",
    "net",
    "formats",
    "registry",
    "records",
    "operate",
    "ringbolt",
    "perf",
];

/// The entries at the top of the repository, except dot-files.
const TOP: [&str; 17] = [
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "coordinator",
    "docs",
    "engine",
    "net",
    "operate",
    "perf",
    "registry",
    "replication",
    "ringbolt",
    "scripts",
    "security",
    "tiering",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a crate lies in the root").to_owned()
}

/// The entries of `.gitignore`, as a set of directory names at any depth.
fn ignored() -> BTreeSet<String> {
    let text = std::fs::read_to_string(root().join(".gitignore")).expect("there is one");
    let names = text.lines().filter_map(|line| line.trim_matches('/').rsplit('/').next());
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// All Rust files of the repository, by path.
fn sources() -> Vec<Source> {
    fn walk(dir: &Path, ignored: &BTreeSet<String>, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).expect("a directory of the repository") {
            let entry = entry.expect("an entry of it");
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if path.is_dir() {
                let is_foreign = ["target", "node_modules", "venv"].contains(&&*name);
                if !name.starts_with('.') && !ignored.contains(&name) && !is_foreign {
                    walk(&path, ignored, found);
                }
            } else if name.ends_with(".rs") {
                found.push(path);
            }
        }
    }
    let (root, mut found) = (root(), Vec::new());
    walk(&root, &ignored(), &mut found);
    found.sort();
    let each = found.into_iter().map(|path| {
        let text = std::fs::read_to_string(&path).expect("Rust is UTF-8");
        let path = path.strip_prefix(&root).expect("it is below the root");
        Source::new(&path.to_string_lossy(), &text)
    });
    each.collect()
}

/// The crate that a file belongs to: the folder above its `src`, or else the top one.
fn crate_of(path: &str) -> &str {
    let above = path.split_once("/src/").and_then(|(above, _)| above.rsplit('/').next());
    above.or(path.split('/').next()).unwrap_or_default()
}

#[test]
fn every_file_keeps_the_rules() {
    let sources = sources();
    assert!(sources.len() > 150, "only {} files were found", sources.len());
    let mut broken = String::new();
    for source in &sources {
        for rule in RULES {
            for line in rule.found_in(source) {
                broken += &format!("{}:{line}: {}\n", source.path, rule.name);
            }
        }
    }
    assert!(broken.is_empty(), "\n{broken}");
    for name in LINE {
        let of_crate = sources.iter().filter(|source| crate_of(&source.path) == name);
        let mut lengths: Vec<_> = of_crate.map(|source| source.text.lines().count()).collect();
        lengths.sort_unstable();
        let (count, total) = (lengths.len(), lengths.iter().sum::<usize>());
        let (median, longest) = (lengths[count / 2], lengths[count - 1]);
        println!(
            "{name:<12} {count:>3} files {total:>6} lines, median {median}, longest {longest}"
        );
    }
}

#[test]
fn every_rule_finds_what_breaks_it_and_nothing_else() {
    for rule in RULES {
        for (path, text) in rule.bad {
            let found = rule.found_in(&Source::new(path, text));
            assert!(!found.is_empty(), "{}: nothing found in {path}: {text}", rule.name);
        }
        for (path, text) in rule.good {
            let found = rule.found_in(&Source::new(path, text));
            assert!(found.is_empty(), "{}: lines {found:?} of {path}: {text}", rule.name);
        }
    }
    let length = RULES.iter().find(|rule| rule.name.contains("900")).expect("it is a rule");
    let of_lines = |count| Source::new("net/src/x.rs", &"x\n".repeat(count));
    assert!(length.found_in(&of_lines(900)).is_empty());
    assert_eq!(length.found_in(&of_lines(901)), [901]);
}

/// The violations in a dependency tree from `cargo tree --prefix depth`: imports to the right in
/// the line, and crates that are not in it.
fn wrong_imports(tree: &str) -> Vec<String> {
    let place = |name: &str| LINE.iter().position(|&of_line| of_line == name);
    let mut wrong = Vec::new();
    let mut importer = "";
    for line in tree.lines() {
        let (depth, package) = line.split_at(line.len().min(1));
        let name = package.split(' ').next().unwrap_or_default();
        let is_ours = package.contains(" (/");
        match (depth, place(name)) {
            ("0", Some(_)) => importer = name,
            ("0", None) if is_ours => wrong.push(format!("{name} is not in the line of crates")),
            ("1", Some(at)) if is_ours && place(importer).is_none_or(|of| at > of) => {
                wrong.push(format!("{importer} imports {name}"));
            }
            ("1", None) if is_ours => wrong.push(format!("{importer} imports {name}")),
            _ => {}
        }
    }
    wrong
}

#[test]
fn crates_import_only_to_their_left() {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let out = Command::new(cargo)
        .current_dir(root())
        .args(["tree", "--workspace", "--depth", "1", "--edges", "normal,build,dev"])
        .args(["--prefix", "depth", "--format", "{p}", "--no-dedupe", "--offline", "--locked"])
        .output()
        .expect("cargo is there");
    let (tree, why) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success(), "{why}");
    let crates: BTreeSet<_> = tree
        .lines()
        .filter_map(|line| line.strip_prefix('0')?.split(' ').next())
        .filter(|name| !name.is_empty())
        .collect();
    assert_eq!(crates, LINE.into_iter().collect(), "the crates of the workspace");
    assert_eq!(wrong_imports(&tree), Vec::<String>::new());

    // It sees a step to the right, and a foreign crate. A crate names itself to give its tests a feature.
    let bad = "0engine v0.0.0 (/r/engine)\n1net v0.0.0 (/r/net)\n1nix v0.31.0\n\n\
               0net v0.0.0 (/r/net)\n1engine v0.0.0 (/r/engine)\n1net v0.0.0 (/r/net)\n\
               1common v0.0.0 (/r/common)\n\n0common v0.0.0 (/r/common)\n";
    let expected =
        ["engine imports net", "net imports common", "common is not in the line of crates"];
    assert_eq!(wrong_imports(bad), expected);
}

#[test]
fn the_facade_builds_no_broker_unasked_and_a_release_no_simulator() {
    let tree = |arguments: &[&str]| {
        let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
        let out = Command::new(cargo)
            .current_dir(root())
            .args(["tree", "--edges", "normal,build", "--prefix", "none", "--format", "{p} [{f}]"])
            .args(["--offline", "--locked"])
            .args(arguments)
            .output()
            .expect("cargo is there");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        let tree = String::from_utf8_lossy(&out.stdout).into_owned();
        Vec::from_iter(tree.lines().filter(|line| line.contains(" (/")).map(str::to_owned))
    };
    let crates = |features: &str| {
        let lines = tree(&["--package", "ringbolt", "--features", features]);
        BTreeSet::from_iter(lines.iter().filter_map(|it| Some(it.split(' ').next()?.to_owned())))
    };
    assert_eq!(Vec::from_iter(crates("")), ["engine", "ringbolt"]);
    assert_eq!(Vec::from_iter(crates("wire")), ["engine", "ringbolt", "wire"]);
    assert!(!crates("admin").contains("net") && crates("broker").contains("net"));
    let release = tree(&["--package", "operate", "--package", "perf"]);
    assert_eq!(release.iter().find(|line| line.contains("sim]") || line.contains("sim,")), None);
}

/// Unexpected and missing entries at the top.
fn wrong_at_top<'n>(names: impl IntoIterator<Item = &'n str>) -> Vec<String> {
    let (ignored, expected) = (ignored(), BTreeSet::from(TOP));
    let names: BTreeSet<&str> = names
        .into_iter()
        .filter(|name| !name.starts_with('.') && !ignored.contains(*name))
        .collect();
    let stray = names.difference(&expected).map(|name| format!("{name} does not belong there"));
    let missing = expected.difference(&names).map(|name| format!("{name} is missing"));
    stray.chain(missing).collect()
}

#[test]
fn the_top_level_is_that_of_the_plan() {
    let entries = std::fs::read_dir(root()).expect("the root is there");
    let names: Vec<String> = entries
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(wrong_at_top(names.iter().map(String::as_str)), Vec::<String>::new());

    let bad = TOP.into_iter().filter(|&name| name != "LICENSE").chain(["attic", ".ci", "target"]);
    assert_eq!(wrong_at_top(bad), ["attic does not belong there", "LICENSE is missing"]);
}

/// The layers of `net::broker`; each uses only itself and those before it.
const BROKER_LAYERS: [&str; 12] = [
    "concurrency",
    "placement",
    "routes",
    "admission",
    "storage",
    "options",
    "context",
    "deadline",
    "peers",
    "partitions",
    "shard",
    "errors",
];

#[test]
fn the_files_of_the_broker_use_each_other_one_way() {
    let graph = imports::graph(&sources(), "net/src/");
    assert!(graph["broker::partitions::append"].contains("broker::context"), "uses are found");
    let mut cycles = imports::in_cycles(&graph);
    cycles.retain(|module| module.starts_with("broker"));
    assert!(cycles.is_empty(), "{cycles:?}");
    let layer = |module: &str| {
        let name = module.strip_prefix("broker::")?.split("::").next()?;
        let layer = BROKER_LAYERS.iter().position(|it| *it == name);
        Some(layer.unwrap_or_else(|| panic!("{name} needs its place among the layers")))
    };
    for (from, used) in &graph {
        let is_above = |to: &&String| layer(from).is_some_and(|own| layer(to) > Some(own));
        assert_eq!(used.iter().find(is_above), None, "{from} uses a later layer");
    }
}

/// The layers of the engine. Its other modules lie below all of them.
const ENGINE_LAYERS: [&str; 6] = ["segment", "compaction", "cache", "journal", "log", "store"];

/// The layers of the coordinator. Its other modules lie below all of them.
const COORDINATOR_LAYERS: [&str; 13] = [
    "cluster",
    "records",
    "image",
    "journal",
    "runtime",
    "quorum",
    "link",
    "group",
    "transaction",
    "config",
    "controller",
    "observer",
    "metadata",
];

#[test]
fn the_folders_of_the_engine_and_the_coordinator_use_each_other_one_way() {
    let sources = sources();
    let crates: [(&str, &[&str], [&str; 2]); 2] = [
        ("engine/src/", &ENGINE_LAYERS, ["log::journaled", "journal::client"]),
        ("coordinator/src/", &COORDINATOR_LAYERS, ["controller::topics", "cluster::names"]),
    ];
    for (src, layers, [user, used]) in crates {
        let graph = imports::graph(&sources, src);
        assert!(graph[user].contains(used), "uses are found");
        let layer =
            |module: &str| layers.iter().position(|it| module.split("::").next() == Some(it));
        for (from, used) in graph.iter().filter(|(from, _)| !from.ends_with("::tests")) {
            let above = used.iter().find(|to| layer(to) > layer(from));
            assert_eq!(above, None, "{src}: {from} uses a later layer");
        }
    }
}

#[test]
fn a_cycle_is_found_behind_re_exports() {
    let cycles = |low: &str| {
        let files = [
            ("lib", "mod a; mod b; pub use a::{high as short, low::{self, Low}};"),
            ("a", "pub mod high; pub mod low;"),
            ("a/high", "use crate::Low; pub struct High(Low); pub fn make() {}"),
            ("a/low", low),
            ("b", "pub use crate::short::High;"),
        ];
        let sources = files.map(|(name, text)| Source::new(&format!("src/{name}.rs"), text));
        imports::in_cycles(&imports::graph(&sources, "src/")).join(" ")
    };
    assert_eq!(cycles("use crate::b::High; pub struct Low(Box<High>);"), "a::high a::low");
    assert_eq!(cycles("fn f() { crate::short::make() }"), "a::high a::low");
    assert_eq!(cycles("use super::high::make; fn f() { make() }"), "a::high a::low");
    assert_eq!(cycles("pub use crate::b::High; pub struct Low; // [`crate::short`]"), "");
}
