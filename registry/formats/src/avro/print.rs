//! Prints a schema as Java's `Schema.toString` does, which is the text that Confluent's registry stores.

use std::collections::HashSet;

use indexmap::IndexMap;
use serde_json::value::RawValue;

use super::schema::{Field, Id, Kind, Name, PRIMITIVES, Schema};
use crate::ordered::{DEPTH_MAX, Json};

type Object = IndexMap<String, Json>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Style {
    Canonical,
    /// Properties and aliases are sorted, as by Confluent's `normalize`.
    Normalized,
    /// Normalized, without docs and aliases, and with inner named types by their names only.
    Identity,
    /// For the decoder's library: all names are full, and an error is a record.
    Portable,
}

struct Printer<'a> {
    schema: &'a Schema,
    style: Style,
    /// The named types that need no definition, since the text or a reference has one.
    known: HashSet<Id>,
    depth: usize,
}

/// As in Java, only the outermost type of a reference stays a name. A type within it is defined again.
pub(super) fn text(schema: &Schema, style: Style) -> Result<String, String> {
    let known = schema.references.iter().copied().collect();
    let text = Printer { schema, style, known, depth: 0 }.any_type(schema.root, "")?.to_string();
    // Definitions move to their first use, so the text may be nested deeper than its source.
    Json::parse(&text)?;
    Ok(with_upper_case_escapes(&text))
}

/// The same schema and references in the portable style, with each name defined once in all their texts.
pub(super) fn portable(schema: &Schema) -> Result<Vec<String>, String> {
    let mut printer = Printer { schema, style: Style::Portable, known: HashSet::new(), depth: 0 };
    let outermost = schema.references.iter().chain([&schema.root]);
    outermost.map(|id| Ok(printer.any_type(*id, "")?.to_string())).collect()
}

/// Whether two definitions of a name are equal by Java's `Schema.equals`.
pub(super) fn are_equal(schema: &Schema, one: Id, other: Id) -> Result<bool, String> {
    let mut printer = Printer { schema, style: Style::Identity, known: HashSet::new(), depth: 0 };
    Ok(printer.definition(one, "")?.to_string() == printer.definition(other, "")?.to_string())
}

impl Printer<'_> {
    fn sorts(&self) -> bool {
        matches!(self.style, Style::Normalized | Style::Identity)
    }

    fn any_type(&mut self, id: Id, namespace: &str) -> Result<Json, String> {
        if let Some(name) = &self.schema[id].name
            && (self.style == Style::Identity || !self.known.insert(id))
        {
            if self.style == Style::Portable {
                return Ok(portable_name(name));
            }
            let namesake = self.schema.names.get(&Name::new(&name.simple, namespace));
            let is_shadowed = self.style == Style::Identity
                || namesake
                    .is_some_and(|it| *it < self.schema.first_own || self.known.contains(it));
            return Ok(Json::String(relative(name, namespace, is_shadowed)));
        }
        if self.depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        self.depth += 1;
        let json = self.definition(id, namespace);
        self.depth -= 1;
        json
    }

    fn definition(&mut self, id: Id, enclosing: &str) -> Result<Json, String> {
        let this = &self.schema[id];
        let namespace = this.name.as_ref().map_or(enclosing, |name| &name.namespace);
        let mut object = self.head(id, enclosing);
        match &this.kind {
            Kind::Primitive(keyword) if this.properties.is_empty() => return Ok(string(keyword)),
            Kind::Primitive(_) | Kind::Pending => {}
            Kind::Union(branches) => {
                let branches = branches.iter().map(|it| self.any_type(*it, namespace));
                return branches.collect::<Result<_, _>>().map(Json::Array);
            }
            Kind::Array(items) => put(&mut object, "items", self.any_type(*items, namespace)?),
            Kind::Map(values) => put(&mut object, "values", self.any_type(*values, namespace)?),
            Kind::Fixed(size) => put(&mut object, "size", number(size.to_string())),
            Kind::Enum { symbols, default } => {
                put(&mut object, "symbols", Json::Array(symbols.iter().map(string).collect()));
                put(&mut object, "default", default.as_ref().map(string));
            }
            Kind::Record { fields, .. } => {
                let mut printed = Vec::new();
                for (name, field) in fields {
                    let field_type = self.any_type(field.type_id, namespace)?;
                    printed.push(self.field(name, field, field_type));
                }
                put(&mut object, "fields", Json::Array(printed));
            }
        }
        let leading: &[&str] = match (this.logical_type(), this.decimal()) {
            (Some("decimal"), Some((_, 0))) => &["logicalType", "precision"],
            (Some("decimal"), _) => &["logicalType", "precision", "scale"],
            (Some(_), _) => &["logicalType"],
            (None, _) => &[],
        };
        object.extend(self.properties(&this.properties, leading));
        let aliases = this.aliases.iter().map(|it| (it.to_string(), relative(it, namespace, true)));
        put(&mut object, "aliases", self.aliases(aliases.collect()));
        Ok(Json::Object(object))
    }

    /// The attributes that stand before the content of a type.
    fn head(&self, id: Id, enclosing: &str) -> Object {
        let this = &self.schema[id];
        let is_error = matches!(this.kind, Kind::Record { is_error: true, .. })
            && matches!(self.style, Style::Canonical | Style::Normalized);
        let mut object = Object::new();
        put(&mut object, "type", string(if is_error { "error" } else { this.keyword() }));
        match &this.name {
            Some(name) if self.style == Style::Portable => {
                put(&mut object, "name", portable_name(name));
            }
            Some(name) => {
                put(&mut object, "name", string(&name.simple));
                let namespace = Some(&name.namespace).filter(|it| *it != enclosing);
                put(&mut object, "namespace", namespace.map(string));
            }
            None => {}
        }
        let doc = this.doc.as_ref().filter(|doc| !(self.sorts() && doc.is_empty()));
        put(&mut object, "doc", doc.filter(|_| self.style != Style::Identity).map(string));
        object
    }

    fn field(&self, name: &str, field: &Field, field_type: Json) -> Json {
        let mut object = Object::new();
        put(&mut object, "name", string(name));
        put(&mut object, "type", field_type);
        let doc = field.doc.as_ref().filter(|_| self.style != Style::Identity);
        put(&mut object, "doc", doc.map(string));
        put(
            &mut object,
            "default",
            field.default.clone().map(|it| self.default(it, field.type_id)),
        );
        put(&mut object, "order", field.order.as_ref().map(string));
        let aliases = field.aliases.iter().map(|alias| (alias.clone(), alias.clone()));
        put(&mut object, "aliases", self.aliases(aliases.collect()));
        object.extend(self.properties(&field.properties, &[]));
        Json::Object(object)
    }

    /// Normalization sorts a default's keys, and writes `1.0` for the `1` of a floating-point field.
    fn default(&self, mut value: Json, type_id: Id) -> Json {
        if !self.sorts() {
            return value;
        }
        value.sort_keys();
        let first = match &self.schema[type_id].kind {
            Kind::Union(branches) => branches.first().copied().unwrap_or(type_id),
            _ => type_id,
        };
        match (self.schema[first].keyword(), value.literal::<i32>()) {
            ("float" | "double", Some(whole)) => java_double(whole.into()),
            _ => value,
        }
    }

    fn properties(&self, properties: &Object, leading: &[&str]) -> Object {
        let mut properties = properties.clone();
        if self.sorts() {
            let rank = |key: &str| leading.iter().position(|it| *it == key).unwrap_or(usize::MAX);
            properties.sort_by(|one, _, other, _| (rank(one), one).cmp(&(rank(other), other)));
            properties.values_mut().for_each(Json::sort_keys);
        }
        properties
    }

    /// Each alias comes as its full name, by which it is sorted, and its text.
    fn aliases(&self, mut aliases: Vec<(String, String)>) -> Option<Json> {
        if aliases.is_empty() || self.style == Style::Identity {
            return None;
        }
        if self.sorts() {
            aliases.sort();
        }
        Some(Json::Array(aliases.into_iter().map(|it| Json::String(it.1)).collect()))
    }
}

/// A name as it is written within `namespace`. If a name of the null namespace would be read as one of `namespace`,
/// it `is_shadowed` and gets a leading dot. Java writes none, and so changes the meaning.
fn relative(name: &Name, namespace: &str, is_shadowed: bool) -> String {
    let is_keyword = PRIMITIVES.contains(&&*name.simple)
        || matches!(&*name.simple, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if name.namespace == namespace && !is_keyword {
        name.simple.clone()
    } else if name.namespace.is_empty() && !namespace.is_empty() && is_shadowed {
        format!(".{name}")
    } else {
        name.to_string()
    }
}

/// The decoder's library cannot refer to the null namespace from another, so that one gets a name.
fn portable_name(name: &Name) -> Json {
    string(if name.namespace.is_empty() { format!("(null).{name}") } else { name.to_string() })
}

fn put(object: &mut Object, key: &str, value: impl Into<Option<Json>>) {
    if let Some(value) = value.into() {
        object.insert(key.into(), value);
    }
}

fn string(text: impl AsRef<str>) -> Json {
    Json::String(text.as_ref().into())
}

fn number(text: String) -> Json {
    Json::Literal(RawValue::from_string(text).expect("a finite number is JSON"))
}

/// Java keeps a number with a fraction or an exponent as a double, so `1.50` comes back as `1.5`.
pub(super) fn with_java_numbers(json: &Json) -> Json {
    match json {
        Json::Object(entries) => Json::Object(
            entries.iter().map(|(key, value)| (key.clone(), with_java_numbers(value))).collect(),
        ),
        Json::Array(items) => Json::Array(items.iter().map(with_java_numbers).collect()),
        Json::Literal(raw) if raw.get() == "-0" => number("0".into()),
        Json::Literal(raw) if raw.get().contains(['.', 'e', 'E']) => {
            json.literal().map_or_else(|| json.clone(), java_double)
        }
        _ => json.clone(),
    }
}

/// A number as Java's `Double.toString` writes it.
pub(super) fn java_double(value: f64) -> Json {
    if !value.is_finite() {
        return string(value.to_string().replace("inf", "Infinity"));
    }
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return number(format!("{value:?}"));
    }
    let shortest = format!("{value:E}");
    number(if shortest.contains('.') { shortest } else { format!("{value:.1E}") })
}

/// Java writes a control character as `\u001B`, and serde as `\u001b`.
fn with_upper_case_escapes(text: &str) -> String {
    let upper = |part: &str| {
        let mut part = part.to_owned();
        let escapes: Vec<_> = part.match_indices(r"\u").map(|(at, _)| at).collect();
        escapes.into_iter().for_each(|at| part[at + 2..at + 6].make_ascii_uppercase());
        part
    };
    text.split(r"\\").map(upper).collect::<Vec<_>>().join(r"\\")
}
