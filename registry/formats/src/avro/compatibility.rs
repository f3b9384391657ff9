//! Whether a reader's schema resolves a writer's, by the rules of Java's `SchemaCompatibility`.
//!
//! The check has three stages, and none is recursive. It finds each pair of types that resolution may meet. It spreads
//! failures to the pairs that depend on them, so a cycle without a failure is compatible. Then it reports each failed
//! pair once, by the first path that leads to it.

use indexmap::{IndexMap, IndexSet};

use super::schema::{Field, Id, Kind, Schema, Type};
use crate::Incompatibility;

const REPORTED_MAX: usize = 100;
/// Two recursive schemas can have as many pairs as the product of their sizes.
const PAIRS_MAX: usize = 1_000_000;
/// Most symbols that one description names.
const SYMBOLS_MAX: usize = 10;

/// A rule that a pair of types breaks by itself.
struct Violation<'a> {
    kind: &'static str,
    field: Option<&'a str>,
    description: String,
}

/// The way from a pair to a pair within it.
#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    /// It adds this text to a path.
    Inner(&'static str),
}

/// A type of the reader that may have to read a type of the writer.
#[derive(Default)]
struct Pair<'a> {
    violations: Vec<Violation<'a>>,
    inner: Vec<(Step<'a>, usize)>,
    /// The inner pairs are branches of the reader's union, of which one is enough. Its violation holds only if all fail.
    is_choice: bool,
}

struct Graph<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// The ids of the reader's and the writer's type, in the order of `pairs`.
    ids: IndexSet<(Id, Id)>,
    pairs: Vec<Pair<'a>>,
}

pub(super) fn check(reader: &Schema, writer: &Schema) -> Result<Vec<Incompatibility>, String> {
    let ids = IndexSet::from([(reader.root, writer.root)]);
    let mut graph = Graph { reader, writer, ids, pairs: Vec::new() };
    while let Some(&(reader, writer)) = graph.ids.get_index(graph.pairs.len()) {
        let pair = graph.compare(reader, writer);
        graph.pairs.push(pair);
        if graph.ids.len() > PAIRS_MAX {
            return Err(format!(
                "the schemas have more than {PAIRS_MAX} pairs of types to compare"
            ));
        }
    }
    Ok(graph.report(graph.failed()))
}

impl<'a> Pair<'a> {
    fn violate(&mut self, kind: &'static str, field: Option<&'a str>, description: String) {
        if self.violations.len() < REPORTED_MAX {
            self.violations.push(Violation { kind, field, description });
        }
    }
}

impl<'a> Graph<'a> {
    fn link(&mut self, pair: &mut Pair<'a>, step: Step<'a>, reader: Id, writer: Id) {
        pair.inner.push((step, self.ids.insert_full((reader, writer)).0));
    }

    fn compare(&mut self, reader_id: Id, writer_id: Id) -> Pair<'a> {
        let (reader, writer) = (&self.reader[reader_id], &self.writer[writer_id]);
        let mut pair = Pair::default();
        if reader.keyword() == writer.keyword() && !names_match(reader, writer) {
            let (ours, theirs) = (describe(reader), writer.label());
            let text = format!("the reader's {ours} has no alias for the writer's name {theirs}");
            pair.violate("NAME_MISMATCH", None, text);
        }
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    self.link(&mut pair, Step::Inner(""), reader_id, *branch);
                }
            }
            (Kind::Union(branches), _) => {
                pair.is_choice = true;
                for branch in branches {
                    let candidate = &self.reader[*branch];
                    if is_promotable(candidate, writer) && names_match(candidate, writer) {
                        self.link(&mut pair, Step::Inner(""), *branch, writer_id);
                    }
                }
                let theirs = describe(writer);
                let text =
                    format!("no branch of the reader's union can read the writer's {theirs}");
                pair.violate("MISSING_UNION_BRANCH", None, text);
            }
            (Kind::Array(ours), Kind::Array(theirs)) => {
                self.link(&mut pair, Step::Inner("[]"), *ours, *theirs);
            }
            (Kind::Map(ours), Kind::Map(theirs)) => {
                self.link(&mut pair, Step::Inner("{}"), *ours, *theirs);
            }
            (Kind::Record { fields: ours, .. }, Kind::Record { fields: theirs, .. }) => {
                for (name, field) in ours {
                    self.compare_field(&mut pair, name, field, theirs);
                }
            }
            (Kind::Fixed(ours), Kind::Fixed(theirs)) if ours != theirs => {
                let text = format!("the reader's size is {ours}, and the writer's is {theirs}");
                pair.violate("FIXED_SIZE_MISMATCH", None, text);
            }
            (Kind::Enum { symbols: ours, default: None }, Kind::Enum { symbols: theirs, .. }) => {
                let missing = theirs.difference(ours).map(String::as_str);
                let mut missing: Vec<_> = missing.take(SYMBOLS_MAX + 1).collect();
                if let Some(last) = missing.get_mut(SYMBOLS_MAX) {
                    *last = "and more";
                }
                if !missing.is_empty() {
                    let list = missing.join(", ");
                    let text =
                        format!("the reader's enum has no default and lacks the writer's {list}");
                    pair.violate("MISSING_ENUM_SYMBOLS", None, text);
                }
            }
            _ if is_promotable(reader, writer) => {}
            _ => {
                let (ours, theirs) = (describe(reader), describe(writer));
                let text = format!("the reader's {ours} cannot read the writer's {theirs}");
                pair.violate("TYPE_MISMATCH", None, text);
            }
        }
        pair
    }

    fn compare_field(
        &mut self,
        pair: &mut Pair<'a>,
        name: &'a str,
        field: &Field,
        written: &IndexMap<String, Field>,
    ) {
        let aliases = field.aliases.iter().map(String::as_str).filter(|alias| *alias != name);
        let mut found =
            [name].into_iter().chain(aliases).filter_map(|it| written.get_key_value(it));
        match (found.next(), found.next()) {
            (Some((_, theirs)), None) => {
                self.link(pair, Step::Field(name), field.type_id, theirs.type_id);
            }
            // Java throws an exception here, so Confluent has no name for the rule.
            (Some((one, _)), Some((other, _))) => {
                let text =
                    format!("the reader's field matches both the writer's {one} and {other}");
                pair.violate("AMBIGUOUS_FIELD_ALIAS", Some(name), text);
            }
            (None, _) if field.default.is_none() => {
                let text = "the reader's field has no default, and the writer lacks it".into();
                pair.violate("READER_FIELD_MISSING_DEFAULT_VALUE", Some(name), text);
            }
            (None, _) => {}
        }
    }

    /// Whether each pair is incompatible.
    fn failed(&self) -> Vec<bool> {
        let mut outer = vec![Vec::new(); self.pairs.len()];
        // A pair fails once this many more of its inner pairs have failed.
        let mut margins = Vec::new();
        for (at, pair) in self.pairs.iter().enumerate() {
            pair.inner.iter().for_each(|(_, inner)| outer[*inner].push(at));
            let is_sound = pair.violations.is_empty();
            margins.push(if pair.is_choice { pair.inner.len() } else { is_sound.into() });
        }
        let mut worklist: Vec<_> = (0..margins.len()).filter(|at| margins[*at] == 0).collect();
        while let Some(failed) = worklist.pop() {
            for &at in &outer[failed] {
                if margins[at] == 1 {
                    worklist.push(at);
                }
                margins[at] = margins[at].saturating_sub(1);
            }
        }
        margins.into_iter().map(|margin| margin == 0).collect()
    }

    /// Java stops at a union. This goes on into a branch of the right name, where the field to correct is.
    fn report(&self, mut unreported: Vec<bool>) -> Vec<Incompatibility> {
        let mut found = Vec::new();
        let mut path = self.reader[self.reader.root].short_label().to_owned();
        let mut stack = vec![(path.len(), Step::Inner(""), 0)];
        while found.len() < REPORTED_MAX
            && let Some((length, step, at)) = stack.pop()
        {
            if !std::mem::take(&mut unreported[at]) {
                continue;
            }
            path.truncate(length);
            match step {
                Step::Field(name) => path.extend([".", name]),
                Step::Inner(text) => path.push_str(text),
            }
            let pair = &self.pairs[at];
            found.extend(pair.violations.iter().map(|it| Incompatibility {
                kind: it.kind.into(),
                path: it.field.map_or_else(|| path.clone(), |name| format!("{path}.{name}")),
                description: it.description.clone(),
            }));
            stack.extend(pair.inner.iter().rev().map(|(step, inner)| (path.len(), *step, *inner)));
        }
        found.truncate(REPORTED_MAX);
        found
    }
}

/// Whether the writer's kind of type is the reader's, or can be promoted to it.
fn is_promotable(reader: &Type, writer: &Type) -> bool {
    match (reader.keyword(), writer.keyword()) {
        ("long", "int") | ("float", "int" | "long") | ("double", "int" | "long" | "float") => true,
        ("string", "bytes") | ("bytes", "string") => true,
        (ours, theirs) => ours == theirs,
    }
}

/// A namespace counts only for an alias.
fn names_match(reader: &Type, writer: &Type) -> bool {
    match (&reader.name, &writer.name) {
        (Some(ours), Some(theirs)) => {
            ours.simple == theirs.simple || reader.aliases.contains(theirs)
        }
        _ => true,
    }
}

fn describe(this: &Type) -> String {
    match &this.name {
        Some(name) => format!("{} {name}", this.keyword()),
        None => this.keyword().into(),
    }
}
