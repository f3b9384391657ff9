//! The model of a schema: a graph of types, in which all uses of a name share one node.

use std::collections::HashMap;
use std::fmt;
use std::ops::Index;

use indexmap::{IndexMap, IndexSet};

use crate::ordered::Json;

pub(super) const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The index of a type in its schema.
pub(super) type Id = usize;

/// A schema with its references.
#[derive(Default)]
pub(super) struct Schema {
    pub(super) types: Vec<Type>,
    pub(super) names: HashMap<Name, Id>,
    /// The outermost type of each reference.
    pub(super) references: Vec<Id>,
    /// The types with a lower id come from the references.
    pub(super) first_own: Id,
    pub(super) root: Id,
}

#[derive(Default)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// Only a record, an enum and a fixed have a name, a doc and aliases.
    pub(super) name: Option<Name>,
    pub(super) doc: Option<String>,
    pub(super) aliases: IndexSet<Name>,
    /// The attributes that Avro does not reserve, among them `logicalType`.
    pub(super) properties: IndexMap<String, Json>,
}

#[derive(Default)]
pub(super) enum Kind {
    /// A named type whose definition the parser has not finished. A parsed schema has none.
    #[default]
    Pending,
    Primitive(&'static str),
    Array(Id),
    Map(Id),
    Union(Vec<Id>),
    Record {
        fields: IndexMap<String, Field>,
        is_error: bool,
    },
    Enum {
        symbols: IndexSet<String>,
        default: Option<String>,
    },
    Fixed(usize),
}

pub(super) struct Field {
    pub(super) type_id: Id,
    pub(super) doc: Option<String>,
    pub(super) default: Option<Json>,
    /// The sort order, unless it is `ascending`.
    pub(super) order: Option<String>,
    pub(super) aliases: IndexSet<String>,
    pub(super) properties: IndexMap<String, Json>,
}

/// A full name, which it displays as. The null namespace is empty.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Name {
    pub(super) namespace: String,
    pub(super) simple: String,
}

impl Name {
    /// A name with a dot has its own namespace, and any other is in the `enclosing` one.
    pub(super) fn new(text: &str, enclosing: &str) -> Name {
        let (namespace, simple) = text.rsplit_once('.').unwrap_or((enclosing, text));
        Name { namespace: namespace.into(), simple: simple.into() }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.namespace.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}", self.namespace, self.simple)
    }
}

impl Index<Id> for Schema {
    type Output = Type;

    fn index(&self, id: Id) -> &Type {
        &self.types[id]
    }
}

impl Type {
    /// Its attribute `type`, with `record` for an error, too.
    pub(super) fn keyword(&self) -> &'static str {
        match self.kind {
            Kind::Pending => "type",
            Kind::Primitive(keyword) => keyword,
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record { .. } => "record",
            Kind::Enum { .. } => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    /// The full name, or else the keyword. It tells the branches of a union apart.
    pub(super) fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.keyword().into(), Name::to_string)
    }

    /// The start of a path to a field, if this is the outermost type.
    pub(super) fn short_label(&self) -> &str {
        self.name.as_ref().map_or(self.keyword(), |name| &name.simple)
    }

    /// Its logical type. As the specification demands, one that is unknown or does not fit is ignored.
    pub(super) fn logical_type(&self) -> Option<&str> {
        let name = self.properties.get("logicalType")?.as_str()?;
        let fits = match (name.strip_prefix("local-"), name, &self.kind) {
            (Some(base), ..) | (None, base, _) if base.starts_with("timestamp-") => {
                matches!(base, "timestamp-millis" | "timestamp-micros" | "timestamp-nanos")
                    && self.keyword() == "long"
            }
            (_, "decimal", Kind::Primitive("bytes") | Kind::Fixed(_)) => self.decimal().is_some(),
            (_, "big-decimal", Kind::Primitive("bytes"))
            | (_, "uuid", Kind::Primitive("string" | "bytes") | Kind::Fixed(16))
            | (_, "date" | "time-millis", Kind::Primitive("int"))
            | (_, "time-micros", Kind::Primitive("long"))
            | (_, "duration", Kind::Fixed(12)) => true,
            _ => false,
        };
        fits.then_some(name)
    }

    /// The precision and the scale, if they are valid for a decimal.
    pub(super) fn decimal(&self) -> Option<(u32, u32)> {
        let precision = self.properties.get("precision")?.literal()?;
        let scale = self.properties.get("scale").map_or(Some(0), Json::literal)?;
        (precision > 0 && scale <= precision).then_some((precision, scale))
    }
}
