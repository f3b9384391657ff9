//! Looks schemas up through the REST API of Confluent's Schema Registry, which Ringbolt, Karapace and others serve too.

use formats::{Bundle, Format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::SchemaId;
use super::connection::{Failure, RESPONSE_BYTES_MAX, Registry, segment};
use crate::console::payload;

/// Most bytes of one schema with all its references, and most references.
pub(super) const BUNDLE_BYTES_MAX: usize = RESPONSE_BYTES_MAX;
const REFERENCES_MAX: usize = 1_000;

/// A schema as a registry gives it.
#[derive(Deserialize)]
pub(crate) struct Stored {
    #[serde(rename = "schemaType")]
    format: Option<Format>,
    pub schema: String,
    pub references: Option<Vec<Reference>>,
}

/// A version of a subject.
#[derive(Deserialize)]
pub(crate) struct Version {
    pub version: u32,
    pub id: u32,
    #[serde(flatten)]
    pub stored: Stored,
}

/// A version that a schema imports.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reference {
    pub name: String,
    pub subject: String,
    pub version: i64,
}

impl Stored {
    pub(crate) fn format(&self) -> Format {
        self.format.unwrap_or_default()
    }

    /// Its text for people. A registry stores JSON in one line.
    pub(crate) fn readable(&self) -> String {
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&self.schema).is_ok();
        match self.format() {
            Format::Avro | Format::Json if is_json => payload::indented(&self.schema),
            _ => self.schema.clone(),
        }
    }
}

/// The subject that a reference of `importer` names. It lies in the importer's context, unless it names another.
pub(crate) fn imported_subject(importer: &str, subject: &str) -> String {
    let context = importer.strip_prefix(":.").and_then(|it| it.split_once(':'));
    match context {
        Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
        _ => subject.to_owned(),
    }
}

impl Registry {
    /// The schema of an id in the records of a `subject`. That chooses the context, which has ids of its own.
    pub(super) fn bundle(&mut self, id: SchemaId, subject: &str) -> Result<Bundle, Failure> {
        /// The answer names the subject in which the id was found, if that lies in a context.
        #[derive(Deserialize)]
        struct Found {
            subject: Option<String>,
            #[serde(flatten)]
            stored: Stored,
        }
        let Found { subject, stored } = match id {
            SchemaId::Number(_) => self.read_of_subject(&format!("schemas/ids/{id}"), subject)?,
            SchemaId::Guid(_) => self.read(&format!("schemas/guids/{id}"))?,
        };
        self.with_references(&subject.unwrap_or_default(), stored)
    }

    /// The latest version of a subject.
    pub(crate) fn latest(&mut self, subject: &str) -> Result<Version, Failure> {
        self.read(&format!("subjects/{}/versions/latest", segment(subject)?))
    }

    /// Fetches all that a schema of this subject imports.
    pub(crate) fn with_references(
        &mut self,
        subject: &str,
        stored: Stored,
    ) -> Result<Bundle, Failure> {
        let imports = |importer: &str, references: Option<Vec<Reference>>| {
            let each = references.into_iter().flatten().rev();
            Vec::from_iter(each.map(|it| {
                (Reference { subject: imported_subject(importer, &it.subject), ..it }, None)
            }))
        };
        let mut bundle =
            Bundle { format: stored.format(), text: stored.schema, references: Vec::new() };
        // A reference stays on the stack, with its text, until its own are in the bundle.
        let mut stack = imports(subject, stored.references);
        let (mut seen, mut bytes) = (Vec::new(), bundle.text.len());
        while let Some((reference, text)) = stack.pop() {
            if let Some(text) = text {
                bundle.references.push((reference.name, text));
            } else if !seen.contains(&reference.name) {
                seen.push(reference.name.clone());
                let stored = self.referred(&reference)?;
                bytes += stored.schema.len();
                if seen.len() > REFERENCES_MAX || bytes > BUNDLE_BYTES_MAX {
                    return Err(Failure::Invalid("its references are too many or too long".into()));
                }
                let own = imports(&reference.subject, stored.references);
                stack.push((reference, Some(stored.schema)));
                stack.extend(own);
            }
        }
        Ok(bundle)
    }

    /// The subjects that have an id, without their contexts.
    pub(super) fn subjects(&mut self, id: SchemaId, subject: &str) -> Result<Vec<String>, Failure> {
        #[derive(Deserialize)]
        struct Use {
            subject: String,
        }
        let uses: Vec<Use> =
            self.read_of_subject(&format!("schemas/ids/{id}/versions"), subject)?;
        Ok(uses.iter().filter_map(|it| Some(it.subject.rsplit(':').next()?.to_owned())).collect())
    }

    /// Serializers may name their subjects otherwise, and then some registries find nothing under this one.
    fn read_of_subject<T: DeserializeOwned>(
        &mut self,
        path: &str,
        subject: &str,
    ) -> Result<T, Failure> {
        match self.read(&format!("{path}?subject={}", segment(subject)?)) {
            Err(Failure::Unknown(_)) => self.read(path),
            found => found,
        }
    }

    fn referred(
        &mut self,
        Reference { subject, version, .. }: &Reference,
    ) -> Result<Stored, Failure> {
        let at = if *version < 0 { "latest".into() } else { version.to_string() };
        // Old records still need a version that was deleted softly.
        match segment(subject)
            .and_then(|it| self.read(&format!("subjects/{it}/versions/{at}?deleted=true")))
        {
            Err(Failure::Unknown(_)) => Err(Failure::Invalid(format!(
                "the registry lacks version {version} of {subject}, to which it refers"
            ))),
            found => found,
        }
    }
}
