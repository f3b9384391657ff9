//! The value that each keyword takes, and the subschemas in it. Unknown keywords are annotations, and take any value.

use jsonschema::{Draft, PatternOptions, PatternSyntax, Validator};
use serde_json::{Value, json};

pub(super) const TYPES: [&str; 7] =
    ["null", "boolean", "integer", "number", "string", "array", "object"];

/// The grammar of a keyword's value.
#[derive(Clone, Copy)]
enum Grammar {
    Schema,
    SchemaList,
    SchemaOrList,
    SchemaMap,
    Dependencies,
    NameLists,
    Names,
    Types,
    Array,
    Text,
    Boolean,
    Number,
    Positive,
    Count,
}

/// Whether this is draft 2019-09 or later, in which the keywords beside a `$ref` apply.
pub(super) fn is_modern(draft: Draft) -> bool {
    matches!(draft, Draft::Draft201909 | Draft::Draft202012)
}

pub(super) fn id_keyword(draft: Draft) -> &'static str {
    if draft == Draft::Draft4 { "id" } else { "$id" }
}

fn grammar(keyword: &str, draft: Draft) -> Option<Grammar> {
    Some(match keyword {
        "additionalProperties" | "additionalItems" | "propertyNames" | "contains" => {
            Grammar::Schema
        }
        "not" | "if" | "then" | "else" => Grammar::Schema,
        "allOf" | "anyOf" | "oneOf" => Grammar::SchemaList,
        "items" if draft == Draft::Draft202012 => Grammar::Schema,
        "items" => Grammar::SchemaOrList,
        "properties" | "patternProperties" | "definitions" | "$defs" => Grammar::SchemaMap,
        "dependencies" => Grammar::Dependencies,
        "required" => Grammar::Names,
        "type" => Grammar::Types,
        "enum" => Grammar::Array,
        "$schema" | "$ref" | "title" | "description" | "format" | "pattern" => Grammar::Text,
        "uniqueItems" => Grammar::Boolean,
        "exclusiveMinimum" | "exclusiveMaximum" if draft == Draft::Draft4 => Grammar::Boolean,
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => Grammar::Number,
        "multipleOf" => Grammar::Positive,
        "minLength" | "maxLength" | "minItems" | "maxItems" => Grammar::Count,
        "minProperties" | "maxProperties" => Grammar::Count,
        _ if keyword == id_keyword(draft) => Grammar::Text,
        _ if !is_modern(draft) => return None,
        "unevaluatedProperties" | "unevaluatedItems" => Grammar::Schema,
        "prefixItems" => Grammar::SchemaList,
        "dependentSchemas" => Grammar::SchemaMap,
        "dependentRequired" => Grammar::NameLists,
        "minContains" | "maxContains" => Grammar::Count,
        "$anchor" | "$dynamicAnchor" | "$dynamicRef" | "$recursiveRef" => Grammar::Text,
        _ => return None,
    })
}

impl Grammar {
    /// Whether `value` fits, and the words for a value that does. Subschemas are checked on their own.
    fn check(self, value: &Value) -> (bool, &'static str) {
        let is_names = |it: &Value| it.as_array().is_some_and(|it| it.iter().all(Value::is_string));
        let is_type = |it: &Value| it.as_str().is_some_and(|it| TYPES.contains(&it));
        match self {
            Grammar::Schema => (!value.is_array(), "a schema"),
            Grammar::SchemaOrList => (true, "a schema or an array"),
            Grammar::SchemaList | Grammar::Array => (value.is_array(), "an array"),
            Grammar::SchemaMap => (value.is_object(), "an object"),
            Grammar::Dependencies => (
                value.is_object() && entries(value).all(|it| !it.1.is_array() || is_names(it.1)),
                "an object of schemas or arrays of strings",
            ),
            Grammar::NameLists => (
                value.is_object() && entries(value).all(|it| is_names(it.1)),
                "an object of arrays of strings",
            ),
            Grammar::Names => (is_names(value), "an array of strings"),
            Grammar::Types => (
                is_type(value) || value.as_array().is_some_and(|it| it.iter().all(is_type)),
                "null, boolean, integer, number, string, array or object, as a string or an array of strings",
            ),
            Grammar::Text => (value.is_string(), "a string"),
            Grammar::Boolean => (value.is_boolean(), "true or false"),
            Grammar::Number => (value.is_number(), "a number"),
            Grammar::Positive => (value.as_f64().is_some_and(|it| it > 0.0), "a number above 0"),
            Grammar::Count => (
                value.as_f64().is_some_and(|it| it >= 0.0 && it.fract() == 0.0),
                "an integer of at least 0",
            ),
        }
    }
}

/// Checks the keywords of one schema. An error begins with the rest of the JSON pointer to the fault.
pub(super) fn check(schema: &Value, draft: Draft) -> Result<(), String> {
    if !schema.is_object() && !schema.is_boolean() {
        return Err(format!(
            ": expected a schema, which is an object or a boolean, but found {}",
            excerpt(schema)
        ));
    }
    for (keyword, value) in entries(schema) {
        if let Some((false, expected)) = grammar(keyword, draft).map(|it| it.check(value)) {
            return Err(format!("/{keyword}: expected {expected}, but found {}", excerpt(value)));
        }
    }
    let keys = entries(&schema["patternProperties"]).map(|it| ("patternProperties", it.0));
    for (keyword, pattern) in keys.chain(schema["pattern"].as_str().map(|it| ("pattern", it))) {
        if !is_balanced(pattern) && matcher(pattern).is_none() {
            return Err(format!(
                "/{keyword}: {} is no regular expression",
                excerpt(&pattern.into())
            ));
        }
    }
    Ok(())
}

/// The direct subschemas, each with its JSON pointer from `schema`.
pub(super) fn subschemas(schema: &Value, draft: Draft) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    for (keyword, value) in entries(schema) {
        match (grammar(keyword, draft), value) {
            (
                Some(Grammar::Schema | Grammar::SchemaList | Grammar::SchemaOrList),
                Value::Array(list),
            ) => {
                found
                    .extend(list.iter().enumerate().map(|(i, it)| (format!("/{keyword}/{i}"), it)));
            }
            (Some(Grammar::Schema | Grammar::SchemaOrList), _) => {
                found.push((format!("/{keyword}"), value))
            }
            (Some(Grammar::SchemaMap | Grammar::Dependencies), _) => {
                let schemas =
                    entries(value).filter(|it| keyword != "dependencies" || !it.1.is_array());
                found.extend(schemas.map(|(name, it)| (pointer(keyword, name), it)));
            }
            _ => {}
        }
    }
    found
}

/// The JSON pointer to the entry `name` of a keyword.
pub(super) fn pointer(keyword: &str, name: &str) -> String {
    format!("/{keyword}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// The entries of an object. Any other value has none.
pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// The items of an array. Any other value has none.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A value, cut to a length that suits a message.
pub(super) fn excerpt(value: &Value) -> String {
    let text = value.to_string();
    if text.len() <= 80 { text } else { format!("{}…", &text[..text.floor_char_boundary(80)]) }
}

/// The dialects of regular expressions, in the order in which they are tried. The engine's own is close to Java's.
pub(super) fn dialects() -> [PatternOptions<jsonschema::FancyRegex>; 2] {
    [PatternSyntax::Ecma262, PatternSyntax::Engine]
        .map(|it| PatternOptions::fancy_regex().syntax(it))
}

/// A validator for the strings that match `pattern`, if it compiles.
pub(super) fn matcher(pattern: &str) -> Option<Validator> {
    let schema = json!({ "pattern": pattern });
    dialects()
        .into_iter()
        .find_map(|it| jsonschema::options().with_pattern_options(it).build(&schema).ok())
}

/// Whether all groups and classes are closed. Java has syntax that no engine here compiles, so this must suffice.
fn is_balanced(pattern: &str) -> bool {
    let (mut groups, mut in_class) = (0, false);
    let mut rest = pattern.chars();
    while let Some(next) = rest.next() {
        match next {
            '\\' => match rest.next() {
                Some('Q') => rest = rest.as_str().split_once("\\E").map_or("", |it| it.1).chars(),
                Some(_) => {}
                None => return false,
            },
            '[' | ']' => in_class = next == '[',
            '(' if !in_class => groups += 1,
            ')' if !in_class && groups == 0 => return false,
            ')' if !in_class => groups -= 1,
            _ => {}
        }
    }
    groups == 0 && !in_class
}
