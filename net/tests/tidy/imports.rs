//! Which files of a crate use which, with each name followed through its re-exports to the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::Source;

/// A path such as `broker::shard`, in segments.
type Path = Vec<String>;
/// For each module, those whose items it names.
pub type Graph = BTreeMap<String, BTreeSet<String>>;

/// The product code of one file.
#[derive(Default)]
struct Module {
    /// The names that its `use` declarations bind.
    aliases: BTreeMap<String, Path>,
    /// The paths in the rest of its code. A re-export alone is no use.
    paths: BTreeSet<Path>,
}

fn is_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

impl Module {
    fn parse(source: &Source) -> Module {
        let words: Vec<&str> = source.words().into_iter().map(|(_, word)| word).collect();
        let tests = ["#", "[", "cfg", "(", "test", ")", "]", "mod", "tests", "{"];
        let end = words.windows(tests.len()).position(|it| it == tests).unwrap_or(words.len());
        let (mut module, mut rest, mut before) = (Module::default(), &words[..end], "");
        while let [word, after @ ..] = rest {
            rest = match (*word, after) {
                ("use", [next, ..]) if *next != "<" => module.parse_use(Path::new(), after),
                ("mod", [_, after @ ..]) => after,
                (word, _) if is_name(word) && before != "." => module.parse_path(rest),
                _ => after,
            };
            before = word;
        }
        module
    }

    /// Takes one path, and returns the words behind it.
    fn parse_path<'w>(&mut self, words: &'w [&'w str]) -> &'w [&'w str] {
        let (mut path, mut rest) = (vec![words[0].to_owned()], &words[1..]);
        while let [":", ":", name, after @ ..] = rest
            && is_name(name)
        {
            path.push((*name).to_owned());
            rest = after;
        }
        // A lone word in lower case may be a variable with the name of a module.
        if path.len() > 1 || path[0].starts_with(char::is_uppercase) || rest.first() == Some(&"(") {
            self.paths.insert(path);
        }
        rest
    }

    /// Takes one tree of a `use` below `path`, and returns the words behind it.
    fn parse_use<'w>(&mut self, mut path: Path, mut words: &'w [&'w str]) -> &'w [&'w str] {
        loop {
            match words {
                ["{", inner @ ..] => {
                    words = inner;
                    while words[0] != "}" {
                        words = self.parse_use(path.clone(), words);
                        words = words.strip_prefix(&[","]).unwrap_or(words);
                    }
                    return &words[1..];
                }
                ["*", rest @ ..] => {
                    self.paths.insert(path);
                    return rest;
                }
                [name, ":", ":", rest @ ..] => {
                    path.push((*name).to_owned());
                    words = rest;
                }
                [name, rest @ ..] => {
                    path.extend((*name != "self").then(|| (*name).to_owned()));
                    let (alias, rest) = match rest {
                        ["as", alias, rest @ ..] => ((*alias).to_owned(), rest),
                        _ => (path[path.len() - 1].clone(), rest),
                    };
                    self.aliases.insert(alias, path);
                    return rest;
                }
                [] => return words,
            }
        }
    }
}

/// The module that defines what `path` names in the module `from`. `None`: it is of another crate.
fn resolve(all: &BTreeMap<Path, Module>, from: &Path, path: &[String]) -> Option<Path> {
    let mut at = from.clone();
    for (index, segment) in path.iter().enumerate() {
        let child = [&at[..], std::slice::from_ref(segment)].concat();
        match &**segment {
            "crate" => at.clear(),
            "super" => _ = at.pop(),
            "self" => {}
            _ if all.contains_key(&child) => at = child,
            _ => match all.get(&at)?.aliases.get(segment) {
                Some(target) if target[0] == *segment => return None,
                Some(target) => return resolve(all, &at, &[target, &path[index + 1..]].concat()),
                None => return (index > 0 || path.len() == 1).then_some(at),
            },
        }
    }
    Some(at)
}

/// The graph of the modules whose files lie below `src`.
pub fn graph(sources: &[Source], src: &str) -> Graph {
    let module = |source: &Source| {
        let path = source.path.strip_prefix(src)?.strip_suffix(".rs")?;
        let path = path.split('/').filter(|it| *it != "lib").map(str::to_owned);
        Some((path.collect(), Module::parse(source)))
    };
    let all: BTreeMap<Path, Module> = sources.iter().filter_map(module).collect();
    let uses = |(from, module): (&Path, &Module)| {
        let used = module.paths.iter().filter_map(|path| resolve(&all, from, path));
        (from.join("::"), used.filter(|to| to != from).map(|to| to.join("::")).collect())
    };
    all.iter().map(uses).collect()
}

/// The modules that use themselves through others.
pub fn in_cycles(graph: &Graph) -> Vec<&str> {
    let returns = |start: &&String| {
        let (mut seen, mut next) = (BTreeSet::new(), Vec::from_iter(&graph[*start]));
        while let Some(module) = next.pop() {
            if seen.insert(module) {
                next.extend(graph.get(module).into_iter().flatten());
            }
        }
        seen.contains(start)
    };
    graph.keys().filter(returns).map(String::as_str).collect()
}
