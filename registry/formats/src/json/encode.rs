//! The validation of records against a schema.

use std::error::Error;

use jsonschema::{Registry, Retrieve, Uri, Validator, uri};
use serde_json::{Value, json};

use super::keywords::{dialects, id_keyword, is_modern};
use super::resolve::{DEFAULT_BASE, Document, Graph, Strictness};
use crate::{Bundle, Encoder};

/// Most errors in the message about one record.
const ERRORS_MAX: usize = 5;

pub(crate) fn encoder(bundle: &Bundle) -> Result<Encoder, String> {
    let validator = validator(&Graph::new(&Document::parse_all(bundle)?, Strictness::Lenient)?)?;
    Ok(Box::new(move |text| {
        let record = serde_json::from_str::<Value>(text)
            .map_err(|error| format!("it is no JSON: {error}"))?;
        if validator.is_valid(&record) {
            return Ok(text.into());
        }
        let errors = validator.iter_errors(&record).take(ERRORS_MAX);
        let errors =
            errors.map(|it| format!("#{}: {}", it.instance_path(), it.masked_with("the value")));
        Err(errors.collect::<Vec<_>>().join("; "))
    }))
}

/// The library asks also for the documents that only unused definitions name. Each gets the schema `false`.
struct Unused;

impl Retrieve for Unused {
    fn retrieve(&self, _: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        Ok(false.into())
    }
}

/// The library gets each `$ref` as the URI of a document and a pointer, so it finds the targets that `print` has found.
fn validator(graph: &Graph<'_>) -> Result<Validator, String> {
    let address = |document: usize| format!("{DEFAULT_BASE}{document}/");
    let mut roots: Vec<_> = graph.documents.iter().map(|it| it.root.clone()).collect();
    for at in graph.reached.values() {
        let Some(Value::Object(schema)) = roots[at.document].pointer_mut(&at.pointer) else {
            continue;
        };
        if let Some(reference) = schema.get_mut("$ref")
            && let Some(target) = graph.target(at.value)
        {
            *reference =
                (address(target.document) + &uri::pointer_reference(&target.pointer)).into();
        }
        // Only dynamic references still need the `$id`s, which in older drafts are often no valid URIs.
        let draft = graph.documents[at.document].draft;
        if !is_modern(draft) {
            schema.remove(id_keyword(draft));
        }
    }
    let resources =
        roots.into_iter().zip(graph.documents).enumerate().map(|(i, (mut root, document))| {
            if let Value::Object(schema) = &mut root {
                schema.remove("$schema");
            }
            (address(i), document.draft.create_resource(root))
        });
    let registry = Registry::new().retriever(Unused).extend(resources).and_then(|it| it.prepare());
    let registry = registry.map_err(|error| error.to_string())?;
    let entry = json!({ "$ref": address(0) });
    let build = |dialect| {
        let options = jsonschema::options().offline().with_draft(graph.documents[0].draft);
        options.with_registry(&registry).with_pattern_options(dialect).build(&entry)
    };
    let [standard, fallback] = dialects();
    build(standard)
        .or_else(|_| build(fallback))
        .map_err(|error| format!("no record can be validated against it: {error}"))
}
