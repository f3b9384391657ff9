//! A subschema as the rules of compatibility classify it.
//!
//! The rules compare only schemas of one shape. A schema with keywords of several shapes, such as `type` and `enum`, is
//! an `allOf` of one part for each shape, and a list of types is an `anyOf`.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::ptr;

use serde_json::Value;

use super::keywords::{TYPES, entries, is_modern, items};
use super::resolve::{Document, Graph, Location};

/// The type that a keyword constrains, which it implies if `type` does not name it.
fn implied_type(keyword: &str, is_modern: bool) -> Option<&'static str> {
    Some(match keyword {
        "items" | "additionalItems" | "contains" => "array",
        "minItems" | "maxItems" | "uniqueItems" => "array",
        "properties" | "additionalProperties" | "patternProperties" | "propertyNames" => "object",
        "required" | "dependencies" | "minProperties" | "maxProperties" => "object",
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => "number",
        "minLength" | "maxLength" | "pattern" => "string",
        "prefixItems" | "unevaluatedItems" if is_modern => "array",
        "dependentRequired" | "dependentSchemas" | "unevaluatedProperties" if is_modern => "object",
        _ => return None,
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Shape {
    Any,
    Never,
    Type(&'static str),
    Enum,
    Const,
    Not,
    Conditional,
    /// The schemas of `allOf`, `anyOf` or `oneOf`.
    Combined(&'static str),
    /// The implicit `anyOf` of a list of types.
    TypeList,
    /// The implicit `allOf` of keywords with several shapes.
    Parts,
}

/// The keywords of one shape in a subschema. Two nodes are equal if they are the same keywords in memory.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    graph: &'a Graph<'a>,
    pub(super) value: &'a Value,
    pub(super) shape: Shape,
    /// Whether its document has draft 2019-09 or later.
    pub(super) is_modern: bool,
}

impl PartialEq for Node<'_> {
    fn eq(&self, other: &Self) -> bool {
        ptr::eq(self.value, other.value) && self.shape == other.shape
    }
}

impl Eq for Node<'_> {}

impl Hash for Node<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (ptr::from_ref(self.value), self.shape).hash(state);
    }
}

impl<'a> Node<'a> {
    pub(super) fn root(graph: &'a Graph<'a>) -> Node<'a> {
        let Document { root, draft, .. } = &graph.documents[0];
        Node { graph, value: root, shape: Shape::Any, is_modern: is_modern(*draft) }.child(root)
    }

    /// The node of a subschema. A schema that is only a `$ref` stands for its target.
    pub(super) fn child(self, value: &'a Value) -> Node<'a> {
        let mut node = Node { value, ..self };
        loop {
            let shapes = node.shapes();
            node.shape = match (self.graph.target(node.value), &shapes[..]) {
                (Some(target), _) if shapes.is_empty() || !node.is_modern => {
                    node = node.at(target);
                    continue;
                }
                (None, []) if *node.value == false => Shape::Never,
                (None, []) => Shape::Any,
                (None, [shape]) => *shape,
                _ => Shape::Parts,
            };
            return node;
        }
    }

    /// Moves to the target of a `$ref`, which may be in a document of another draft.
    fn at(self, target: &Location<'a>) -> Node<'a> {
        let is_modern = is_modern(self.graph.documents[target.document].draft);
        Node { value: target.value, is_modern, ..self }
    }

    /// The value of a keyword that exists since draft 2019-09. It is null if it is absent or the draft is older.
    pub(super) fn modern(self, keyword: &str) -> &'a Value {
        if self.is_modern { &self.value[keyword] } else { &Value::Null }
    }

    fn types(self) -> impl Iterator<Item = &'static str> {
        let named = &self.value["type"];
        let names = [named].into_iter().chain(items(named));
        names.filter_map(|name| TYPES.into_iter().find(|it| name == it))
    }

    fn shapes(self) -> Vec<Shape> {
        let has = |keyword: &&str| self.value.get(keyword).is_some();
        let mut shapes: Vec<_> = match self.value["type"] {
            Value::Array(_) => vec![Shape::TypeList],
            _ => self.types().map(Shape::Type).collect(),
        };
        for implied in entries(self.value).filter_map(|it| implied_type(it.0, self.is_modern)) {
            let is_named =
                self.types().any(|it| it == implied || (it, implied) == ("integer", "number"));
            if !is_named && !shapes.contains(&Shape::Type(implied)) {
                shapes.push(Shape::Type(implied));
            }
        }
        let others = [("enum", Shape::Enum), ("const", Shape::Const), ("not", Shape::Not)];
        shapes.extend(others.into_iter().filter(|it| has(&it.0)).map(|it| it.1));
        shapes.extend(["allOf", "anyOf", "oneOf"].into_iter().filter(has).map(Shape::Combined));
        if ["if", "then", "else"].iter().any(has) {
            shapes.push(Shape::Conditional);
        }
        shapes
    }

    /// The keyword and the distinct branches, if this combines schemas.
    pub(super) fn combination(self) -> Option<Combination<'a>> {
        let part = |shape| (String::new(), Node { shape, ..self });
        let (keyword, branches) = match self.shape {
            Shape::Combined(keyword) => {
                let mut seen = HashSet::new();
                let distinct =
                    items(&self.value[keyword]).iter().enumerate().filter(|it| seen.insert(it.1));
                (
                    keyword,
                    distinct.map(|(i, it)| (format!("/{keyword}/{i}"), self.child(it))).collect(),
                )
            }
            Shape::TypeList => ("anyOf", self.types().map(Shape::Type).map(part).collect()),
            Shape::Parts => {
                let target = self
                    .graph
                    .target(self.value)
                    .map(|it| (String::new(), self.at(it).child(it.value)));
                ("allOf", self.shapes().into_iter().map(part).chain(target).collect())
            }
            _ => return None,
        };
        Some(Combination { keyword, branches })
    }

    /// Its shape, for a message.
    pub(super) fn describe(self) -> String {
        match self.shape {
            Shape::Any => "any value".into(),
            Shape::Never => "no value".into(),
            Shape::Type(name) => format!("type {name}"),
            Shape::Enum => "an enum".into(),
            Shape::Const => "a const".into(),
            Shape::Not => "a negation".into(),
            Shape::Conditional => "a condition".into(),
            Shape::Combined(keyword) => {
                format!("the {keyword} of {} schemas", items(&self.value[keyword]).len())
            }
            Shape::TypeList => format!("type {}", self.types().collect::<Vec<_>>().join(" or ")),
            Shape::Parts => {
                let mut parts: Vec<_> = self
                    .shapes()
                    .into_iter()
                    .map(|shape| Node { shape, ..self }.describe())
                    .collect();
                parts.extend(self.graph.target(self.value).map(|_| "a $ref".into()));
                parts.join(" with ")
            }
        }
    }
}

/// An explicit or implicit `allOf`, `anyOf` or `oneOf`.
pub(super) struct Combination<'a> {
    pub(super) keyword: &'static str,
    /// Each branch has its JSON pointer from the combination, which is empty if the combination is implicit.
    pub(super) branches: Vec<(String, Node<'a>)>,
}
