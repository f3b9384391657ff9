//! Reads and validates a schema. It accepts all that either Java's Avro 1.11 or 1.12 does, and checks neither
//! namespaces nor the defaults of fields, as Confluent's registry 8.1 does not.

use std::collections::HashSet;

use indexmap::{IndexMap, IndexSet};

use super::print;
use super::schema::{Field, Id, Kind, Name, PRIMITIVES, Schema, Type};
use crate::Bundle;
use crate::ordered::Json;

/// The attributes that are no properties. Java drops those that have no meaning for a type.
const TYPE_RESERVED: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_RESERVED: [&str; 6] = ["type", "name", "doc", "aliases", "default", "order"];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Strictness {
    /// A schema that is to be registered.
    New,
    /// A schema that some registry has stored. Only one that cannot be understood is refused.
    Stored,
}

struct Parser {
    schema: Schema,
    strictness: Strictness,
    /// The names that were used before their definition, each with the path of its first use.
    undefined: IndexMap<Name, (Id, String)>,
    /// The outermost name, and the fields from there to the type that is being read.
    path: Vec<String>,
}

pub(super) fn parse(bundle: &Bundle, strictness: Strictness) -> Result<Schema, String> {
    let mut parser = Parser {
        schema: Schema::default(),
        strictness: Strictness::Stored,
        undefined: IndexMap::new(),
        path: Vec::new(),
    };
    // Two paths may lead to two versions of one reference. As in Confluent's registry, the first holds.
    let mut seen = HashSet::new();
    for (name, text) in bundle.references.iter().filter(|it| seen.insert(&it.0)) {
        let id = parser.document(text).map_err(|error| format!("the reference {name}: {error}"))?;
        parser.schema.references.push(id);
    }
    parser.strictness = strictness;
    parser.schema.first_own = parser.schema.types.len();
    parser.schema.root = parser.document(&bundle.text)?;
    Ok(parser.schema)
}

fn at(path: &str, error: String) -> String {
    if path.is_empty() { error } else { format!("{path}: {error}") }
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<Id, String> {
        let json = Json::parse(&without_comments(text))?;
        let id = self.any_type(&json, "").map_err(|error| at(&self.path.join("."), error))?;
        match self.undefined.first() {
            Some((name, (_, path))) => Err(at(path, format!("the type `{name}` is not defined"))),
            None => Ok(id),
        }
    }

    /// Applies a rule that is not needed to understand a schema.
    fn require(&self, holds: bool, error: impl FnOnce() -> String) -> Result<(), String> {
        if holds || self.strictness == Strictness::Stored { Ok(()) } else { Err(error()) }
    }

    fn check_name(&self, name: &str) -> Result<(), String> {
        let is_legal = name.starts_with(|it: char| it.is_alphabetic() || it == '_')
            && name.chars().all(|it| it.is_alphanumeric() || it == '_');
        self.require(is_legal, || {
            format!("the name `{name}` must be letters, digits and `_`, and not begin with a digit")
        })
    }

    fn add(&mut self, new: Type) -> Id {
        self.schema.types.push(new);
        self.schema.types.len() - 1
    }

    fn any_type(&mut self, json: &Json, namespace: &str) -> Result<Id, String> {
        let keyword = match (json, json.entry("type")) {
            (Json::Array(branches), _) => return self.union(branches, namespace),
            (Json::String(keyword), _) => return Ok(self.by_name(keyword, json, namespace)),
            (Json::Literal(_), _) => return Err(format!("{json} without quotes is no type")),
            (_, Some(Json::String(keyword))) => keyword.as_str(),
            (_, Some(inner)) if self.strictness == Strictness::Stored => {
                return self.any_type(inner, namespace);
            }
            _ => return Err("a type needs a string as its `type`".into()),
        };
        let kind = match keyword {
            "array" => Kind::Array(self.any_type(required(json, "items")?, namespace)?),
            "map" => Kind::Map(self.any_type(required(json, "values")?, namespace)?),
            "record" | "error" | "enum" | "fixed" => return self.define(keyword, json, namespace),
            _ => return Ok(self.by_name(keyword, json, namespace)),
        };
        Ok(self.add(Type { kind, properties: properties(json, &TYPE_RESERVED), ..Type::default() }))
    }

    /// A primitive, or the use of a name. A name that its namespace lacks may be in the null namespace.
    fn by_name(&mut self, text: &str, json: &Json, namespace: &str) -> Id {
        if let Some(keyword) = PRIMITIVES.into_iter().find(|it| *it == text) {
            let properties = properties(json, &TYPE_RESERVED);
            return self.add(Type {
                kind: Kind::Primitive(keyword),
                properties,
                ..Type::default()
            });
        }
        let name = Name::new(text, namespace);
        let defined = [&name, &Name::new(text, "")].map(|it| self.schema.names.get(it).copied());
        if let Some(id) = defined[0].or(defined[1]).or(self.undefined.get(&name).map(|it| it.0)) {
            return id;
        }
        let id = self.add(Type { name: Some(name.clone()), ..Type::default() });
        self.undefined.insert(name, (id, self.path.join(".")));
        id
    }

    fn union(&mut self, branches: &[Json], namespace: &str) -> Result<Id, String> {
        let mut labels = HashSet::new();
        let mut ids = Vec::new();
        for branch in branches {
            let id = self.any_type(branch, namespace)?;
            if matches!(self.schema[id].kind, Kind::Union(_)) {
                return Err("a union has a union as a branch".into());
            }
            let label = self.schema[id].label();
            self.require(labels.insert(label.clone()), || format!("a union has `{label}` twice"))?;
            ids.push(id);
        }
        Ok(self.add(Type { kind: Kind::Union(ids), ..Type::default() }))
    }

    /// A name may be defined again if nothing differs but docs and aliases.
    fn define(&mut self, keyword: &str, json: &Json, enclosing: &str) -> Result<Id, String> {
        let text = string(json, "name").ok_or_else(|| format!("the {keyword} has no `name`"))?;
        let name = Name::new(text, string(json, "namespace").unwrap_or(enclosing));
        self.check_name(&name.simple)?;
        if name.namespace.is_empty() && PRIMITIVES.contains(&&*name.simple) {
            return Err(format!("the {keyword} `{name}` has the name of a primitive type"));
        }
        let id = match self.undefined.swap_remove(&name) {
            Some((id, _)) => id,
            None => self.add(Type { name: Some(name.clone()), ..Type::default() }),
        };
        let first = *self.schema.names.entry(name.clone()).or_insert(id);
        let depth = self.path.len();
        if depth == 0 {
            self.path.push(name.simple.clone());
        }
        let mut properties = properties(json, &TYPE_RESERVED);
        let kind = match keyword {
            "enum" => {
                properties.shift_remove("default");
                self.enumeration(json)?
            }
            "fixed" => {
                let size = required(json, "size")?;
                let valid = size.literal::<i32>().and_then(|it| it.try_into().ok());
                Kind::Fixed(valid.ok_or_else(|| format!("the size {size} is no count of bytes"))?)
            }
            _ => Kind::Record {
                fields: self.fields(json, &name.namespace)?,
                is_error: keyword == "error",
            },
        };
        let aliases = self.aliases(json)?;
        let aliases: IndexSet<_> =
            aliases.iter().map(|it| Name::new(it, &name.namespace)).collect();
        aliases.iter().try_for_each(|alias| self.check_name(&alias.simple))?;
        let doc = string(json, "doc").map(String::from);
        self.schema.types[id] = Type { kind, name: Some(name.clone()), doc, aliases, properties };
        if first != id && !print::are_equal(&self.schema, first, id)? {
            return Err(format!("the type `{name}` has two different definitions"));
        }
        // The first definition holds, except that the schema's text repeats an inner type of a reference in its own
        // words. Otherwise a normalized text would change when it is printed again.
        if first < self.schema.first_own && !self.schema.references.contains(&first) {
            self.schema.types.swap(first, id);
        }
        self.path.truncate(depth);
        Ok(first)
    }

    fn enumeration(&self, json: &Json) -> Result<Kind, String> {
        let mut symbols = IndexSet::new();
        for symbol in required(json, "symbols")?.as_array().ok_or("`symbols` is no array")? {
            let text =
                symbol.as_str().ok_or_else(|| format!("the symbol {symbol} is no string"))?;
            self.check_name(text)?;
            if !symbols.insert(text.to_owned()) {
                return Err(format!("the enum has the symbol `{text}` twice"));
            }
        }
        let default = string(json, "default");
        if let Some(text) = default {
            self.require(symbols.contains(text), || format!("the default `{text}` is no symbol"))?;
        }
        let default = default.filter(|it| symbols.contains(*it)).map(String::from);
        Ok(Kind::Enum { symbols, default })
    }

    fn fields(&mut self, json: &Json, namespace: &str) -> Result<IndexMap<String, Field>, String> {
        let mut fields = IndexMap::new();
        for json in required(json, "fields")?.as_array().ok_or("`fields` is no array")? {
            let name = string(json, "name").ok_or("a field has no `name`")?;
            self.check_name(name)?;
            self.path.push(name.into());
            let type_id = self.any_type(required(json, "type")?, namespace)?;
            if fields.insert(name.into(), self.field(json, type_id)?).is_some() {
                return Err("the record has this field twice".into());
            }
            self.path.pop();
        }
        Ok(fields)
    }

    fn field(&self, json: &Json, type_id: Id) -> Result<Field, String> {
        let order = json.entry("order").map(|it| it.as_str().unwrap_or("").to_lowercase());
        let is_known =
            matches!(order.as_deref(), None | Some("ascending" | "descending" | "ignore"));
        self.require(is_known, || "`order` must be ascending, descending or ignore".into())?;
        let mut default = json.entry("default").map(print::with_java_numbers);
        // This is the one default that Java always reads, so its clients could not parse a wrong one.
        if let (Some(text), "float" | "double") =
            (string(json, "default"), self.schema[type_id].keyword())
        {
            let is_number = text.contains(|it: char| it.is_ascii_digit())
                || matches!(text.trim_start_matches(['+', '-']), "NaN" | "Infinity");
            match text.trim().trim_end_matches(['f', 'F', 'd', 'D']).parse() {
                Ok(number) if is_number => default = Some(print::java_double(number)),
                _ => self.require(false, || format!("the default `{text}` is no number"))?,
            }
        }
        Ok(Field {
            type_id,
            doc: string(json, "doc").map(String::from),
            default,
            order: order.filter(|it| it != "ascending"),
            aliases: self.aliases(json)?,
            properties: properties(json, &FIELD_RESERVED),
        })
    }

    fn aliases(&self, json: &Json) -> Result<IndexSet<String>, String> {
        let strings = |list: &Json| {
            list.as_array()?.iter().map(|alias| alias.as_str().map(String::from)).collect()
        };
        let aliases = json.entry("aliases").map_or(Some(IndexSet::new()), strings);
        self.require(aliases.is_some(), || "`aliases` is no array of strings".into())?;
        Ok(aliases.unwrap_or_default())
    }
}

fn string<'a>(json: &'a Json, key: &str) -> Option<&'a str> {
    json.entry(key)?.as_str()
}

fn required<'a>(json: &'a Json, key: &str) -> Result<&'a Json, String> {
    json.entry(key).ok_or_else(|| format!("`{key}` is missing"))
}

fn properties(json: &Json, reserved: &[&str]) -> IndexMap<String, Json> {
    let Json::Object(entries) = json else { return IndexMap::new() };
    let custom = entries.iter().filter(|(key, _)| !reserved.contains(&key.as_str()));
    custom.map(|(key, value)| (key.clone(), print::with_java_numbers(value))).collect()
}

/// Java allows `//` and `/* */` in a schema. They become spaces, so that errors keep their lines and columns.
fn without_comments(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let (mut at, mut in_string) = (0, false);
    while at < bytes.len() {
        match (in_string, &bytes[at..]) {
            (true, [b'\\', ..]) => at += 1,
            (_, [b'"', ..]) => in_string = !in_string,
            (false, [b'/', second @ (b'/' | b'*'), ..]) => {
                let rest = &text[at + 2..];
                let length = match second {
                    b'/' => Some(rest.find(['\n', '\r']).unwrap_or(rest.len())),
                    _ => rest.find("*/").map(|end| end + 2),
                };
                let Some(length) = length else { break };
                let comment = bytes[at..at + 2 + length].iter_mut();
                comment.filter(|it| **it != b'\n').for_each(|it| *it = b' ');
            }
            _ => {}
        }
        at += 1;
    }
    String::from_utf8(bytes).expect("only whole characters were replaced")
}
