//! A client for the REST API of Confluent's Schema Registry, which Karapace and others serve too. It only reads.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::admin::read_settings;
use config::admin::registry_urls;
use config::properties;
use security::ureq::Agent;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::SchemaId;

/// The time for one request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The pauses before a request is repeated that all servers have put off.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_millis(600), Duration::from_millis(1_800)];
/// Most bytes of one schema with all its references, and most references.
pub(super) const BUNDLE_BYTES_MAX: usize = 16 << 20;
const REFERENCES_MAX: usize = 1_000;

/// The way to a registry.
pub(crate) struct Registry {
    /// Each of its addresses. The one that has answered last is first.
    servers: Vec<(String, Agent)>,
    authorization: Option<String>,
    /// No request begins after this.
    pub deadline: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Format {
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Avro => "Avro",
            Format::Protobuf => "Protobuf",
            Format::Json => "JSON Schema",
        }
    }
}

/// A schema with all that it refers to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Bundle {
    pub format: Format,
    pub text: String,
    /// The name and the text of each reference, behind those that it needs itself.
    pub references: Vec<(String, String)>,
}

impl Bundle {
    pub(super) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|it| it.0.len() + it.1.len()).sum::<usize>()
    }
}

/// Why there is no bundle.
pub(super) enum Lookup {
    /// The registry does not have the schema.
    Unknown,
    /// It has one that cannot be used.
    Invalid(String),
    /// It has not answered, or has refused.
    Failed(String),
}

#[derive(Deserialize)]
struct Stored {
    #[serde(rename = "schemaType")]
    format: Option<Format>,
    schema: String,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Version {
    subject: String,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i64,
}

impl Registry {
    /// The registry at `urls`, or else the one that the client properties in `file` name. Those may also have a login
    /// and a trust store, under the names of Confluent's clients.
    pub(crate) fn new(urls: Option<&str>, file: Option<&Path>) -> Result<Registry, String> {
        if !cfg!(feature = "schemas") {
            return Err(
                "this build cannot decode records: it lacks the cargo feature `schemas`".into()
            );
        }
        let settings = file.map(read).transpose()?.unwrap_or_default();
        let get = |name: &str| {
            let value = settings.get(&format!("schema.registry.{name}")).or(settings.get(name));
            value.map(|it| it.trim()).filter(|it| !it.is_empty())
        };
        // Without the prefix, these are the brokers'.
        let own = |name: &str| settings.get(&format!("schema.registry.{name}")).map(|it| it.trim());
        let urls =
            urls.or(own("url")).ok_or("no schema registry is named: set schema.registry.url")?;
        let trust_store = own("ssl.truststore.location").or(own("ssl.ca.location"));
        let mut servers = Vec::new();
        for uri in registry_urls(urls)? {
            let host = uri.host().unwrap_or_default();
            let agent = security::lasting_agent(host, trust_store, REQUEST_TIME_MAX)?;
            servers.push((uri.to_string().trim_end_matches('/').to_owned(), agent));
        }
        let basic =
            get("basic.auth.user.info").map(|it| format!("Basic {}", BASE64_STANDARD.encode(it)));
        let bearer = get("bearer.auth.token").map(|it| format!("Bearer {it}"));
        Ok(Registry { servers, authorization: basic.or(bearer), deadline: None })
    }

    /// The schema of an id in the records of a `subject`. That chooses the context, which has ids of its own.
    pub(super) fn bundle(&mut self, id: SchemaId, subject: &str) -> Result<Bundle, Lookup> {
        let Stored { format, schema: text, references } = match id {
            SchemaId::Number(_) => self.get_of_subject(&format!("schemas/ids/{id}"), subject)?,
            SchemaId::Guid(_) => self.get(&format!("schemas/guids/{id}"))?,
        };
        let format = format.unwrap_or_default();
        // JSON is read without its schema.
        if let Format::Json = format {
            return Ok(Bundle { format, text: String::new(), references: Vec::new() });
        }
        let mut bundle = Bundle { format, text, references: Vec::new() };
        // Depth first: a reference stays on the stack, with its text, until its own are in the bundle.
        let mut stack = Vec::from_iter(references.into_iter().flatten().rev().map(|it| (it, None)));
        let (mut seen, mut bytes) = (Vec::new(), bundle.text.len());
        while let Some((reference, text)) = stack.pop() {
            if let Some(text) = text {
                bundle.references.push((reference.name, text));
            } else if !seen.contains(&reference.name) {
                seen.push(reference.name.clone());
                let stored = self.referred(&reference)?;
                bytes += stored.schema.len();
                if seen.len() > REFERENCES_MAX || bytes > BUNDLE_BYTES_MAX {
                    return Err(Lookup::Invalid("its references are too many or too long".into()));
                }
                stack.push((reference, Some(stored.schema)));
                stack.extend(stored.references.into_iter().flatten().rev().map(|it| (it, None)));
            }
        }
        Ok(bundle)
    }

    /// The subjects that have an id, without their contexts.
    pub(super) fn subjects(&mut self, id: SchemaId, subject: &str) -> Result<Vec<String>, Lookup> {
        let versions: Vec<Version> =
            self.get_of_subject(&format!("schemas/ids/{id}/versions"), subject)?;
        Ok(versions
            .iter()
            .filter_map(|it| Some(it.subject.rsplit(':').next()?.to_owned()))
            .collect())
    }

    /// Serializers may name their subjects otherwise, and then some registries find nothing under this one.
    fn get_of_subject<T: DeserializeOwned>(
        &mut self,
        path: &str,
        subject: &str,
    ) -> Result<T, Lookup> {
        let subject = String::from_iter(form_urlencoded::byte_serialize(subject.as_bytes()));
        match self.get(&format!("{path}?subject={subject}")) {
            Err(Lookup::Unknown) => self.get(path),
            found => found,
        }
    }

    fn referred(
        &mut self,
        Reference { subject, version, .. }: &Reference,
    ) -> Result<Stored, Lookup> {
        let missing = || {
            Lookup::Invalid(format!(
                "the registry lacks version {version} of {subject}, to which it refers"
            ))
        };
        // A server would read these as steps within the path.
        if matches!(&**subject, "" | "." | "..") {
            return Err(missing());
        }
        let segment = String::from_iter(form_urlencoded::byte_serialize(subject.as_bytes()))
            .replace('+', "%20");
        let version = if *version < 0 { "latest".into() } else { version.to_string() };
        // Old records still need a version that was deleted softly.
        match self.get(&format!("subjects/{segment}/versions/{version}?deleted=true")) {
            Err(Lookup::Unknown) => Err(missing()),
            found => found,
        }
    }

    fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Lookup> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let mut is_put_off = false;
            let found = self.ask_each(path, &mut is_put_off);
            let is_in_time =
                |pause: &Duration| self.deadline.is_none_or(|at| Instant::now() + *pause < at);
            match pauses.next().filter(is_in_time) {
                Some(pause) if is_put_off && matches!(found, Err(Lookup::Failed(_))) => {
                    std::thread::sleep(pause)
                }
                _ => return found,
            }
        }
    }

    /// Asks the servers until one answers. Sets `is_put_off` if one has a status that may pass.
    fn ask_each<T: DeserializeOwned>(
        &mut self,
        path: &str,
        is_put_off: &mut bool,
    ) -> Result<T, Lookup> {
        let mut failure = String::new();
        for _ in 0..self.servers.len() {
            if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(Lookup::Failed("the time for this page's lookups is over".into()));
            }
            let (url, agent) = &self.servers[0];
            let mut request = agent.get(format!("{url}/{path}"));
            if let Some(authorization) = &self.authorization {
                request = request.header("Authorization", authorization);
            }
            let response = request.call().and_then(|mut response| {
                let body = response
                    .body_mut()
                    .with_config()
                    .limit(BUNDLE_BYTES_MAX as u64)
                    .read_to_vec()?;
                Ok((response.status().as_u16(), body))
            });
            failure = match response {
                Ok((200, body)) => {
                    let unreadable = |error| {
                        Lookup::Invalid(format!("the registry's response is no schema: {error}"))
                    };
                    return serde_json::from_slice(&body).map_err(unreadable);
                }
                Ok((404, body)) if lacks_schema(&body) => return Err(Lookup::Unknown),
                Ok((404, _)) => {
                    format!("{url} answers with status 404, but not as a registry does")
                }
                Ok((status @ (401 | 403), _)) => {
                    format!("{url} answers with status {status}: check basic.auth.user.info")
                }
                Ok((status, _)) => {
                    *is_put_off |= matches!(status, 408 | 429 | 500 | 502..=504);
                    format!("{url} answers with status {status}")
                }
                Err(error) => format!("{url}: {error}"),
            };
            self.servers.rotate_left(1);
        }
        Err(Lookup::Failed(failure))
    }
}

/// Whether the body of a 404 has one of the registry's codes for a missing subject, version or schema. A proxy's or a
/// wrong path's has none.
fn lacks_schema(body: &[u8]) -> bool {
    let body = serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default();
    body["error_code"].as_u64().is_some_and(|code| code / 100 == 404)
}

fn read(path: &Path) -> Result<BTreeMap<String, String>, String> {
    let wrong = |why: String| format!("{}: {why}", path.display());
    let text = read_settings(path).map_err(|error| wrong(error.to_string()))?;
    let entries =
        properties::parse(&text).map_err(|it| wrong(format!("line {}: {}", it.line, it.reason)))?;
    Ok(entries.into_iter().map(|it| (it.key, it.value)).collect())
}
