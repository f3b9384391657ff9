//! The documents of a bundle, and the target of each `$ref`. A URI is only a name here: nothing is fetched.

use std::collections::{HashMap, HashSet};
use std::ptr;

use indexmap::IndexMap;
use jsonschema::{Draft, uri};
use serde_json::Value;

use super::keywords::{self, id_keyword, is_modern, subschemas};
use crate::Bundle;
use crate::ordered::Json;

/// The base URI of a schema without an `$id`.
pub(super) const DEFAULT_BASE: &str = "json-schema:///";

/// The schema of a bundle, whose name is empty, or one of its references.
pub(super) struct Document {
    name: String,
    pub(super) root: Value,
    pub(super) draft: Draft,
}

impl Document {
    /// The schema comes first. A reference without a known `$schema` has the draft of the schema.
    pub(super) fn parse_all(bundle: &Bundle) -> Result<Vec<Document>, String> {
        let mut documents = vec![Document::parse("", &bundle.text, Draft::Draft7)?];
        for (name, text) in &bundle.references {
            let parsed = Document::parse(name, text, documents[0].draft);
            documents.push(parsed.map_err(|error| format!("the reference {name}: {error}"))?);
        }
        Ok(documents)
    }

    fn parse(name: &str, text: &str, default: Draft) -> Result<Document, String> {
        let root = serde_json::to_value(Json::parse(text)?).map_err(|error| error.to_string())?;
        if !root.is_object() && !root.is_boolean() {
            return Err("a JSON Schema is an object or a boolean".into());
        }
        let dialect = root["$schema"].as_str().and_then(|it| it.split_once("://json-schema.org/"));
        let draft = match dialect.map(|it| it.1.trim_end_matches('#')) {
            Some("draft-04/schema" | "schema") => Draft::Draft4,
            Some("draft-06/schema") => Draft::Draft6,
            Some("draft-07/schema") => Draft::Draft7,
            Some("draft/2019-09/schema") => Draft::Draft201909,
            Some("draft/2020-12/schema") => Draft::Draft202012,
            _ => default,
        };
        Ok(Document { name: name.into(), root, draft })
    }
}

/// A subschema with the index of its document and its JSON pointer there.
#[derive(Clone)]
pub(super) struct Location<'a> {
    pub(super) document: usize,
    pub(super) pointer: String,
    pub(super) value: &'a Value,
}

impl<'a> Location<'a> {
    fn child(&self, pointer: &str, value: &'a Value) -> Location<'a> {
        Location { document: self.document, pointer: format!("{}{pointer}", self.pointer), value }
    }
}

/// The names by which a `$ref` can find a subschema.
#[derive(Default)]
struct Index<'a> {
    /// The documents and the subschemas with an `$id`, by their URIs, and the references by their plain names too.
    resources: HashMap<String, Location<'a>>,
    /// The base URI of each resource, by its document and pointer.
    bases: HashMap<(usize, String), String>,
    /// The anchors, by the address of their resource and their names.
    anchors: HashMap<(*const Value, &'a str), Location<'a>>,
}

impl<'a> Index<'a> {
    fn new(documents: &'a [Document]) -> Index<'a> {
        let mut index = Index::default();
        let root_id = documents[0].root[id_keyword(documents[0].draft)].as_str().unwrap_or("");
        let root_base = join(DEFAULT_BASE, split_fragment(root_id).0);
        let mut roots = Vec::new();
        for (number, Document { name, root, .. }) in documents.iter().enumerate() {
            let root = Location { document: number, pointer: String::new(), value: root };
            let name = split_fragment(name).0;
            let base = if number == 0 { DEFAULT_BASE.into() } else { join(&root_base, name) };
            index.resources.insert(name.trim_start_matches("./").into(), root.clone());
            index.resources.insert(base.clone(), root.clone());
            index.bases.insert((number, String::new()), base.clone());
            roots.push((root, base));
        }
        for (root, base) in roots {
            index.add(&root, root.value, &base, documents[root.document].draft);
        }
        index
    }

    /// Adds the `$id`s and anchors at and below `at`, which lies in `resource`.
    fn add(&mut self, at: &Location<'a>, resource: &'a Value, base: &str, draft: Draft) {
        let (id, anchor) = split_fragment(at.value[id_keyword(draft)].as_str().unwrap_or(""));
        let (mut resource, mut base) = (resource, base.to_owned());
        if !id.is_empty() {
            (resource, base) = (at.value, join(&base, id));
            self.resources.entry(base.clone()).or_insert_with(|| at.clone());
            self.bases.insert((at.document, at.pointer.clone()), base.clone());
        }
        let anchors =
            [Some(anchor), at.value["$anchor"].as_str(), at.value["$dynamicAnchor"].as_str()];
        for anchor in anchors.into_iter().flatten().filter(|it| !it.is_empty()) {
            self.anchors.insert((resource, anchor), at.clone());
        }
        for (pointer, value) in subschemas(at.value, draft) {
            self.add(&at.child(&pointer, value), resource, &base, draft);
        }
    }

    /// The resources around `from` are tried from the innermost outwards. The standard has only the innermost, but
    /// generators give `$id`s to subschemas and still point from the root of the document.
    fn resolve(
        &self,
        from: &Location<'a>,
        reference: &str,
        root: &'a Value,
    ) -> Option<Location<'a>> {
        let (name, fragment) = split_fragment(reference);
        let ends = from.pointer.match_indices('/').map(|it| it.0).chain([from.pointer.len()]);
        ends.rev().find_map(|end| {
            let pointer = from.pointer[..end].to_owned();
            let base = self.bases.get(&(from.document, pointer.clone()))?;
            let resource = if name.is_empty() {
                &Location { document: from.document, value: root.pointer(&pointer)?, pointer }
            } else {
                let by_name = || self.resources.get(name.trim_start_matches("./"));
                self.resources.get(&join(base, name)).or_else(by_name)?
            };
            [&percent_decode(fragment), fragment].into_iter().find_map(|fragment| {
                match resource.value.pointer(fragment) {
                    Some(value) => Some(resource.child(fragment, value)),
                    None => self.anchors.get(&(resource.value, fragment)).cloned(),
                }
            })
        })
    }
}

fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Resolves a relative URI. A name that is no URI stands for itself.
fn join(base: &str, name: &str) -> String {
    let joined = uri::from_str(base).and_then(|base| uri::resolve_against(&base.borrow(), name));
    joined.map_or_else(|_| name.into(), |it| it.as_str().into())
}

fn percent_decode(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = Vec::from(pieces.next().unwrap_or(""));
    for piece in pieces {
        match piece.get(..2).and_then(|it| u8::from_str_radix(it, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(piece.bytes().skip(2))),
            None => bytes.extend(format!("%{piece}").bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into()
}

/// How much of a schema must be valid.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Strictness {
    /// A new schema must have valid keywords, also in the definitions that it does not use.
    Strict,
    /// A stored schema needs only targets for the `$ref`s that it uses.
    Lenient,
}

/// The subschemas that a schema reaches, by their addresses.
pub(super) struct Graph<'a> {
    pub(super) documents: &'a [Document],
    pub(super) reached: IndexMap<*const Value, Location<'a>>,
    targets: HashMap<*const Value, Location<'a>>,
}

impl<'a> Graph<'a> {
    pub(super) fn new(documents: &'a [Document], strictness: Strictness) -> Result<Self, String> {
        let index = Index::new(documents);
        let mut graph = Graph { documents, reached: IndexMap::new(), targets: HashMap::new() };
        let mut pending =
            vec![Location { document: 0, pointer: String::new(), value: &documents[0].root }];
        while let Some(at) = pending.pop() {
            if graph.reached.insert(at.value, at.clone()).is_some() {
                continue;
            }
            let Document { root, draft, .. } = &documents[at.document];
            if strictness == Strictness::Strict {
                keywords::check(at.value, *draft).map_err(|error| graph.path(&at) + &error)?;
            }
            let checks_definitions = strictness == Strictness::Strict && at.document == 0;
            for (pointer, value) in subschemas(at.value, *draft).into_iter().rev() {
                let is_definition =
                    pointer.starts_with("/definitions/") || pointer.starts_with("/$defs/");
                if checks_definitions || !is_definition {
                    pending.push(at.child(&pointer, value));
                }
            }
            // A dynamic reference counts as a reference to its initial target.
            let keywords: &[&str] = if is_modern(*draft) {
                &["$ref", "$dynamicRef", "$recursiveRef"]
            } else {
                &["$ref"]
            };
            if let Some(reference) = keywords.iter().find_map(|it| at.value[it].as_str()) {
                let target = index.resolve(&at, reference, root).ok_or_else(|| {
                    let path = graph.path(&at);
                    format!("{path}: the $ref {reference:?} is neither in the schema nor among its references")
                })?;
                graph.targets.insert(at.value, target.clone());
                pending.push(target);
            }
        }
        graph.refuse_cycles()?;
        Ok(graph)
    }

    /// Refuses a chain of `$ref`s that has no end.
    fn refuse_cycles(&self) -> Result<(), String> {
        let mut finite = HashSet::new();
        for start in self.reached.values() {
            let (mut chain, mut at) = (HashSet::new(), start.value);
            while let Some(target) =
                self.target(at).filter(|_| !finite.contains(&ptr::from_ref(at)))
            {
                if !chain.insert(ptr::from_ref(at)) {
                    return Err(format!(
                        "{}: the $ref leads into a cycle of $refs",
                        self.path(start)
                    ));
                }
                at = target.value;
            }
            finite.extend(chain);
        }
        Ok(())
    }

    /// The target of the `$ref` in `schema`, if it has one.
    pub(super) fn target(&self, schema: &Value) -> Option<&Location<'a>> {
        self.targets.get(&ptr::from_ref(schema))
    }

    fn path(&self, at: &Location<'_>) -> String {
        format!("{}#{}", self.documents[at.document].name, at.pointer)
    }
}
