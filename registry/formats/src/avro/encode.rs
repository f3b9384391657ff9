//! Turns plain JSON, as the decoder prints it, into Avro's binary form.

use std::collections::HashMap;
use std::ptr;

use indexmap::IndexMap;

use super::scalar::{self, Fit, Notation, put_bytes, put_long};
use super::schema::{Field, Id, Kind, Schema};
use crate::ordered::{DEPTH_MAX, Json};

/// Most values that defaults may add to a record. Defaults within defaults can multiply.
const DEFAULTS_MAX: usize = 1 << 22;
/// Most characters of a string or a number that an error repeats.
const SHOWN_MAX: usize = 40;

#[derive(Clone)]
struct Error {
    /// The steps to the value, from the innermost.
    path: Vec<String>,
    message: String,
}

impl Error {
    fn new(message: impl Into<String>) -> Error {
        Error { path: Vec::new(), message: message.into() }
    }

    fn expected(wanted: &str, found: &Json) -> Error {
        let found = match found {
            Json::Object(_) => "an object".into(),
            Json::Array(_) => "an array".into(),
            _ => match found.to_string() {
                text if text.chars().count() <= SHOWN_MAX => text,
                text => text.chars().take(SHOWN_MAX).chain(['…']).collect(),
            },
        };
        Error::new(format!("expected {wanted}, found {found}"))
    }

    fn within(mut self, step: String) -> Error {
        self.path.push(step);
        self
    }
}

/// The index of a union's branch, and the value for it.
type Choice<'a> = Result<(usize, &'a Json), Error>;

struct Writer<'a> {
    schema: &'a Schema,
    out: Vec<u8>,
    notation: Notation,
    depth: usize,
    defaults: usize,
    /// The branch for each union and value. Without it, trials within trials would take exponential time.
    choices: HashMap<(Id, *const Json), Choice<'a>>,
}

pub(super) fn encode(schema: &Schema, text: &str) -> Result<Vec<u8>, String> {
    let value = Json::parse(text)?;
    let mut writer = Writer {
        schema,
        out: Vec::new(),
        notation: Notation::Plain,
        depth: 0,
        defaults: 0,
        choices: HashMap::new(),
    };
    let root = &schema[schema.root];
    if let Err(Error { path, message }) = writer.put(schema.root, &value) {
        let path: String = path.into_iter().rev().collect();
        return Err(format!("{}{path}: {message}", root.short_label()));
    }
    // The serializers leave the length out if the whole schema is `bytes`.
    if root.keyword() == "bytes" {
        let length = writer.out.iter().take_while(|byte| **byte >= 0x80).count() + 1;
        writer.out.drain(..length);
    }
    Ok(writer.out)
}

impl<'a> Writer<'a> {
    fn put(&mut self, id: Id, value: &'a Json) -> Result<Fit, Error> {
        if self.depth >= DEPTH_MAX {
            return Err(Error::new(format!("it is nested deeper than {DEPTH_MAX}")));
        }
        if self.notation == Notation::Default {
            self.defaults += 1;
            if self.defaults > DEFAULTS_MAX {
                return Err(Error::new(format!("defaults add more than {DEFAULTS_MAX} values")));
            }
        }
        self.depth += 1;
        let this = &self.schema[id];
        let fit = match (&this.kind, value) {
            (Kind::Union(branches), _) => self.union(id, branches, value),
            (Kind::Record { fields, .. }, Json::Object(entries)) => self.record(fields, entries),
            (Kind::Array(id), Json::Array(items)) => {
                self.block(*id, items.iter().map(|item| (None, item)))
            }
            (Kind::Map(id), Json::Object(entries)) => {
                self.block(*id, entries.iter().map(|(key, value)| (Some(key), value)))
            }
            (Kind::Record { .. } | Kind::Map(_), _) => Err(Error::expected("an object", value)),
            (Kind::Array(_), _) => Err(Error::expected("an array", value)),
            _ => scalar::put(&mut self.out, this, value, self.notation)
                .map_err(|wanted| Error::expected(&wanted, value)),
        };
        self.depth -= 1;
        fit
    }

    /// The items of an array, or the entries of a map with their keys.
    fn block(
        &mut self,
        id: Id,
        items: impl ExactSizeIterator<Item = (Option<&'a String>, &'a Json)>,
    ) -> Result<Fit, Error> {
        let mut fit = Fit::Exact;
        if items.len() > 0 {
            put_long(&mut self.out, items.len() as i64);
        }
        for (at, (key, item)) in items.enumerate() {
            if let Some(key) = key {
                put_bytes(&mut self.out, key.as_bytes());
            }
            let step = || key.map_or_else(|| format!("[{at}]"), |key| format!("[{key:?}]"));
            fit = fit.max(self.put(id, item).map_err(|error| error.within(step()))?);
        }
        put_long(&mut self.out, 0);
        Ok(fit)
    }

    fn record(
        &mut self,
        fields: &'a IndexMap<String, Field>,
        entries: &'a IndexMap<String, Json>,
    ) -> Result<Fit, Error> {
        if self.notation == Notation::Plain
            && let Some(name) = entries.keys().find(|name| !fields.contains_key(*name))
        {
            return Err(Error::new(format!("the record has no field `{name}`")));
        }
        let mut fit = Fit::Exact;
        for (name, field) in fields {
            let written = match (entries.get(name), &field.default) {
                (Some(value), _) => self.put(field.type_id, value),
                (None, Some(default)) => self.default(field.type_id, default),
                (None, None) => Err(Error::new("the field is missing, and has no default")),
            };
            fit = fit.max(written.map_err(|error| error.within(format!(".{name}")))?);
        }
        Ok(fit)
    }

    fn default(&mut self, id: Id, default: &'a Json) -> Result<Fit, Error> {
        if self.notation == Notation::Default {
            return self.put(id, default);
        }
        self.notation = Notation::Default;
        let written = self.put(id, default);
        self.notation = Notation::Plain;
        written.map(|_| Fit::Converted).map_err(|error| {
            Error::new(format!("the field is missing, and its default is wrong: {}", error.message))
        })
    }

    fn union(&mut self, id: Id, branches: &[Id], value: &'a Json) -> Result<Fit, Error> {
        let key = (id, ptr::from_ref(value));
        let choice =
            self.choices.get(&key).cloned().unwrap_or_else(|| self.choose(branches, value));
        if matches!(value, Json::Object(_) | Json::Array(_)) {
            self.choices.insert(key, choice.clone());
        }
        let (at, inner) = choice?;
        put_long(&mut self.out, at as i64);
        let fit = self.put(branches[at], inner)?;
        Ok(if ptr::eq(inner, value) { fit } else { Fit::Converted })
    }

    /// The first branch that fits exactly, or else the first that fits, or else the one that `{"branch": value}` names.
    /// Two records or enums that fit equally well mean different things, so the value must then name its branch.
    fn choose(&mut self, branches: &[Id], value: &'a Json) -> Choice<'a> {
        let schema = self.schema;
        let mut order: Vec<_> = (0..branches.len()).collect();
        if self.notation == Notation::Plain {
            // Many a word is valid Base64, so a string or an enum comes first.
            order.sort_by_key(|at| matches!(schema[branches[*at]].keyword(), "bytes" | "fixed"));
        }
        let (mut fits, mut errors) = (Vec::new(), Vec::new());
        for at in order {
            match self.trial(branches[at], value) {
                Ok(fit) => fits.push((fit, at)),
                Err(_) if schema[branches[at]].keyword() == "null" => {}
                Err(error) => errors.push(error),
            }
        }
        let best = fits.iter().map(|it| it.0).min();
        let best = Vec::from_iter(fits.iter().filter(|it| Some(it.0) == best).map(|it| it.1));
        let is_named =
            |at: &&usize| matches!(schema[branches[**at]].keyword(), "record" | "map" | "enum");
        let rivals = Vec::from_iter(best.iter().filter(is_named));
        if let Some(at) =
            best.first().filter(|_| rivals.len() < 2 || self.notation != Notation::Plain)
        {
            return Ok((*at, value));
        }
        let labels: Vec<_> = branches.iter().map(|id| schema[*id].label()).collect();
        if let Json::Object(entries) = value
            && let (1, Some((label, inner))) = (entries.len(), entries.first())
            && let Some(at) = labels.iter().position(|it| it == label)
        {
            return self.trial(branches[at], inner).map(|_| (at, inner));
        }
        if let [one, other, ..] = rivals[..] {
            let (one, other) = (&labels[*one], &labels[*other]);
            return Err(Error::new(format!(
                "it fits both {one} and {other}; write {{\"{one}\": …}} to choose"
            )));
        }
        // The branch that went deepest into the value is most likely the intended one.
        let is_only = errors.len() == 1;
        let deepest = errors.into_iter().rev().max_by_key(|error| error.path.len());
        Err(deepest.filter(|error| is_only || !error.path.is_empty()).unwrap_or_else(|| {
            Error::expected(&format!("a value of the union [{}]", labels.join(", ")), value)
        }))
    }

    fn trial(&mut self, id: Id, value: &'a Json) -> Result<Fit, Error> {
        let start = self.out.len();
        let fit = self.put(id, value);
        self.out.truncate(start);
        fit
    }
}
