//! JSON Schema, from draft 4 to 2020-12.
//!
//! | module | holds |
//! |---|---|
//! | `keywords` | the value that each keyword takes, and the subschemas in it |
//! | `resolve` | the documents of a bundle, and the target of each `$ref` |
//! | `node` | a subschema as the rules of compatibility classify it |
//! | `rules`, `content` | the rules for one pair of subschemas; `content` has those for objects and arrays |
//! | `solver` | the verdict on all pairs, and the report |
//! | `encode` | the validation of records |

use crate::ordered::Json;
use crate::{Bundle, Incompatibility, Printed};

mod content;
mod encode;
mod keywords;
mod node;
mod resolve;
mod rules;
mod solver;
#[cfg(test)]
mod tests;

pub(crate) use encode::encoder;
use node::Node;
use resolve::{Document, Graph, Strictness};

/// The payload of JSON Schema is JSON already. It is not validated, so its `$ref`s are never followed.
pub(crate) fn decode(payload: &[u8]) -> Result<String, String> {
    let text = str::from_utf8(payload).map_err(|error| error.to_string())?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(|error| error.to_string())?;
    Ok(text.replace(['\n', '\r'], " "))
}

pub(crate) fn print(bundle: &Bundle) -> Result<Printed, String> {
    Graph::new(&Document::parse_all(bundle)?, Strictness::Strict)?;
    let mut json = Json::parse(&bundle.text)?;
    let canonical = json.to_string();
    json.sort_keys();
    Ok(Printed { canonical, normalized: json.to_string() })
}

pub(crate) fn incompatibilities(
    reader: &Bundle,
    writer: &Bundle,
) -> Result<Vec<Incompatibility>, String> {
    let (reader, writer) = (Document::parse_all(reader)?, Document::parse_all(writer)?);
    let reader = Graph::new(&reader, Strictness::Lenient)?;
    let writer = Graph::new(&writer, Strictness::Lenient)?;
    solver::incompatibilities(Node::root(&reader), Node::root(&writer))
}
