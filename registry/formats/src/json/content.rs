//! The rules for objects and arrays. They depend on the content model, which governs the properties or items that a
//! schema does not declare.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::keywords::{entries, items, pointer};
use super::node::{Node, Shape};
use super::rules::Check;

/// The content model for one undeclared property or item.
#[derive(Clone, Copy)]
enum Model<'a> {
    Open,
    Closed,
    /// The model is partially open: the value must match this schema.
    Partial(Node<'a>),
}

impl<'a> Model<'a> {
    /// The model that a keyword of `parent`, such as `additionalProperties`, gives with this value.
    fn of(parent: Node<'a>, value: &'a Value) -> Model<'a> {
        match value {
            Value::Bool(false) => Model::Closed,
            Value::Object(_) => Model::Partial(parent.child(value)),
            _ => Model::Open,
        }
    }

    fn or(self, other: Model<'a>) -> Model<'a> {
        if let Model::Open = self { other } else { self }
    }
}

/// The two kinds of members. The rules for them differ only in their names.
#[derive(Clone, Copy)]
enum Member {
    Property,
    Item,
}

impl Member {
    /// Its noun, and the keyword that closes its content model.
    fn words(self, schema: Node<'_>) -> (&'static str, &'static str) {
        match self {
            Member::Property => ("property", "additionalProperties"),
            Member::Item => ("item", Array::keywords(schema).1),
        }
    }
}

/// The item schemas of an array, in any draft's spelling.
struct Array<'a> {
    /// The schema of all items, if the array is no tuple.
    uniform: Option<Node<'a>>,
    tuple: &'a [Value],
    additional: Model<'a>,
    unevaluated: Model<'a>,
}

impl<'a> Array<'a> {
    /// The keywords for the items of a tuple, and for those behind them.
    fn keywords(node: Node<'_>) -> (&'static str, &'static str) {
        let has_prefix = node.is_modern && !node.value["items"].is_array();
        if has_prefix { ("prefixItems", "items") } else { ("items", "additionalItems") }
    }

    fn of(node: Node<'a>) -> Array<'a> {
        let (tuple, rest) = Array::keywords(node);
        let (tuple, all) = (items(&node.value[tuple]), &node.value["items"]);
        let is_uniform =
            tuple.is_empty() && (all.is_object() || (all.is_boolean() && !node.is_modern));
        let additional = if is_uniform { Model::Open } else { Model::of(node, &node.value[rest]) };
        let unevaluated = Model::of(node, node.modern("unevaluatedItems"));
        Array { uniform: is_uniform.then(|| node.child(all)), tuple, additional, unevaluated }
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    items(list).iter().filter_map(Value::as_str).collect()
}

impl<'a> Check<'_, 'a> {
    pub(super) fn objects(&mut self) {
        let (reader, writer) = (self.reader, self.writer);
        let (read, written) = self.values("properties");
        for (name, schema) in entries(written) {
            let (at, schema) = (pointer("properties", name), writer.child(schema));
            if let Some(counterpart) = read.get(name) {
                self.require(&at, reader.child(counterpart), schema);
            } else {
                let model = self.property_model(reader, name);
                self.removed(&at, Member::Property, schema, model);
            }
        }
        for (name, schema) in entries(read).filter(|it| written.get(it.0).is_none()) {
            let model = self.property_model(writer, name);
            self.added(&pointer("properties", name), Member::Property, reader.child(schema), model);
        }
        self.required();
        self.dependencies();
        let (read, written) = self.values("additionalProperties");
        self.models(
            "additionalProperties",
            "ADDITIONAL_PROPERTIES",
            Model::of(reader, read),
            Model::of(writer, written),
        );
        let [read, written] =
            [reader, writer].map(|it| Model::of(it, it.modern("unevaluatedProperties")));
        self.models("unevaluatedProperties", "UNEVALUATED_PROPERTIES", read, written);
        self.bounds(&[("maxProperties", "MAX_PROPERTIES"), ("minProperties", "MIN_PROPERTIES")]);
    }

    /// As in Confluent's registry, an object with `patternProperties` is never open, even to names that match none.
    fn property_model(&mut self, object: Node<'a>, name: &str) -> Model<'a> {
        let patterns = &object.value["patternProperties"];
        if let Some((_, schema)) = entries(patterns).find(|it| self.solver.matches(it.0, name)) {
            return Model::Partial(object.child(schema));
        }
        Model::of(object, &object.value["additionalProperties"])
            .or(Model::of(object, object.modern("unevaluatedProperties")))
            .or(if entries(patterns).next().is_some() { Model::Closed } else { Model::Open })
    }

    fn required(&mut self) {
        let (read, written) = self.values("properties");
        let (required, guaranteed) = self.values("required");
        let description = "the reader requires this property, which the writer may omit: \
                           make it optional, or give it a default";
        for &name in names(required).difference(&names(guaranteed)) {
            if read[name].get("default").is_some() {
                continue;
            }
            let is_added = read.get(name).is_some() && written.get(name).is_none();
            if is_added && !matches!(self.property_model(self.writer, name), Model::Open) {
                let kind = "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL";
                self.report(&pointer("properties", name), kind, description);
            } else {
                self.report(&pointer("required", name), "REQUIRED_ATTRIBUTE_ADDED", description);
            }
        }
    }

    fn dependencies(&mut self) {
        let [read, written] = [self.reader, self.writer].map(|node| {
            let keywords = [
                ("dependencies", &node.value["dependencies"]),
                ("dependentRequired", node.modern("dependentRequired")),
                ("dependentSchemas", node.modern("dependentSchemas")),
            ];
            let all = keywords.into_iter().flat_map(|(keyword, map)| {
                let fitting = entries(map)
                    .filter(move |it| it.1.is_array() || keyword != "dependentRequired");
                fitting.map(move |(name, value)| ((name, value.is_array()), (keyword, value)))
            });
            all.collect::<BTreeMap<_, _>>()
        });
        for (key @ (name, is_list), (keyword, value)) in read {
            let (at, old) = (pointer(keyword, name), written.get(&key).map(|it| it.1));
            let (needed, given) = (names(value), old.map(names).unwrap_or_default());
            let kind = match old {
                Some(old) if !is_list => {
                    self.require(&at, self.reader.child(value), self.writer.child(old));
                    continue;
                }
                None if !is_list => "DEPENDENCY_SCHEMA_ADDED",
                _ if needed.is_subset(&given) => continue,
                None => "DEPENDENCY_ARRAY_ADDED",
                Some(_) if needed.is_superset(&given) => "DEPENDENCY_ARRAY_EXTENDED",
                Some(_) => "DEPENDENCY_ARRAY_CHANGED",
            };
            self.report(
                &at,
                kind,
                "the reader demands more than the writer of an object that has this property",
            );
        }
    }

    pub(super) fn arrays(&mut self) {
        let (reader, writer) = (self.reader, self.writer);
        let (read, written) = (Array::of(reader), Array::of(writer));
        match (read.uniform, written.uniform) {
            (Some(read), Some(written)) => self.require("/items", read, written),
            (Some(_), None) => self.report(
                "/items",
                "SCHEMA_ADDED",
                "the reader has a schema for all items, but the writer has none",
            ),
            (None, _) => {}
        }
        let (tuple_keyword, rest_keyword) = Array::keywords(reader);
        for i in 0..read.tuple.len().max(written.tuple.len()) {
            let at = format!("/{tuple_keyword}/{i}");
            match (
                read.tuple.get(i).map(|it| reader.child(it)),
                written.tuple.get(i).map(|it| writer.child(it)),
            ) {
                (Some(new), Some(old)) => self.require(&at, new, old),
                (Some(new), None) => {
                    self.added(&at, Member::Item, new, written.additional.or(written.unevaluated))
                }
                (None, Some(old)) => {
                    self.removed(&at, Member::Item, old, read.additional.or(read.unevaluated))
                }
                (None, None) => {}
            }
        }
        self.models(rest_keyword, "ADDITIONAL_ITEMS", read.additional, written.additional);
        self.models("unevaluatedItems", "UNEVALUATED_ITEMS", read.unevaluated, written.unevaluated);
        self.bounds(&[("maxItems", "MAX_ITEMS"), ("minItems", "MIN_ITEMS")]);
        if !reader.modern("contains").is_null() {
            self.bounds(&[("maxContains", "MAX_CONTAINS"), ("minContains", "MIN_CONTAINS")]);
        }
        if reader.value["uniqueItems"] == true && writer.value["uniqueItems"] != true {
            self.tightened("uniqueItems", "UNIQUE_ITEMS", "ADDED");
        }
    }

    /// Checks a member that only the reader declares against the writer's content model.
    fn added(&mut self, at: &str, member: Member, schema: Node<'a>, model: Model<'a>) {
        let (noun, keyword) = member.words(self.writer);
        let stem = noun.to_uppercase();
        match model {
            Model::Open if schema.shape != Shape::Any => {
                let description = format!(
                    "the reader adds this {noun}, but the writer's content model is open, so its records may hold \
                     any value here: give the {noun} the schema {{}}, or set \"{keyword}\": false and register \
                     that version while the subject's compatibility is NONE; at a level that is not transitive, \
                     later versions can then add to it"
                );
                self.report(at, format!("{stem}_ADDED_TO_OPEN_CONTENT_MODEL"), description);
            }
            Model::Partial(rest) if !self.solver.reads(schema, rest) => {
                let description = format!(
                    "the reader adds this {noun}, but does not take all that the writer allows for an undeclared one"
                );
                self.report(
                    at,
                    format!("{stem}_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"),
                    description,
                );
                self.require(at, schema, rest);
            }
            _ => {}
        }
    }

    /// Checks a member that only the writer declares against the reader's content model.
    fn removed(&mut self, at: &str, member: Member, schema: Node<'a>, model: Model<'a>) {
        let noun = member.words(self.reader).0;
        let stem = noun.to_uppercase();
        match model {
            Model::Closed if schema.shape != Shape::Never => {
                let description = format!(
                    "the writer has this {noun}, but the reader lacks it and its content model is closed: \
                     keep it in the reader"
                );
                self.report(at, format!("{stem}_REMOVED_FROM_CLOSED_CONTENT_MODEL"), description);
            }
            Model::Partial(rest) if !self.solver.reads(rest, schema) => {
                let description = format!(
                    "the reader lacks this {noun}, and its schema for an undeclared one \
                     does not take the writer's values"
                );
                self.report(
                    at,
                    format!("{stem}_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"),
                    description,
                );
                self.require(at, rest, schema);
            }
            _ => {}
        }
    }

    /// Compares the content models that one keyword gives.
    fn models(&mut self, keyword: &str, stem: &str, read: Model<'a>, written: Model<'a>) {
        let at = format!("/{keyword}");
        let (change, verb) = match (read, written) {
            (Model::Open, _) | (_, Model::Closed) => return,
            (Model::Partial(read), Model::Partial(written)) => {
                return self.require(&at, read, written);
            }
            (Model::Closed, _) => ("REMOVED", "forbids"),
            (Model::Partial(_), Model::Open) => ("NARROWED", "restricts"),
        };
        self.report(
            &at,
            format!("{stem}_{change}"),
            format!("the reader {verb} undeclared members, which the writer allows"),
        );
    }
}
