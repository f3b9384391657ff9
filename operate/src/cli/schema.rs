//! `ringbolt schema`: the subjects of any schema registry with Confluent's REST API.

use std::path::PathBuf;

use client::admin::read_settings;
use config::units::plural;
use formats::Format;
use serde::Deserialize;
use serde_json::{Value, json};

use super::output::{self, Confirm, list, printable, table};
use super::{Connection, Exit, Outcome, registry};
use crate::schemas::{Failure, Reference, Registry, Stored, Version, segment};

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  ringbolt schema add orders-value order.avsc
  ringbolt schema check orders-value order-new.avsc
  ringbolt schema show orders-value --version 1")]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
    /// The registry [default: schema.registry.url of --command-config, else the cluster's own]
    #[arg(long, global = true, value_name = "URL")]
    schema_registry: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the subjects with their latest versions.
    #[command(alias = "ls")]
    List {
        /// Only those that begin like this
        prefix: Option<String>,
        /// Also those that are deleted softly
        #[arg(long)]
        deleted: bool,
    },
    /// Print a schema. Its version, id and level go to standard error.
    #[command(alias = "describe")]
    Show {
        /// The subject, such as orders-value
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// This version [default: the latest]
        #[arg(long, value_name = "N", conflicts_with = "id")]
        version: Option<u32>,
        /// The schema with this id, as a record names it
        #[arg(long, value_name = "N")]
        id: Option<u32>,
    },
    /// Add a schema as the next version of a subject, unless the subject has it.
    #[command(alias = "create")]
    Add(Source),
    /// Test whether a schema could be added. If not, name each field that breaks compatibility, and exit with 1.
    Check(Source),
    /// Delete a subject or one version softly: it is hidden, and its records can still be read.
    Delete {
        /// The subject
        subject: String,
        /// Only this version
        #[arg(long, value_name = "N")]
        version: Option<u32>,
        /// Delete it for good. Its records can no longer be decoded.
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// A schema in a file, for a subject.
#[derive(clap::Args, Debug)]
#[command(about = None, long_about = None)]
struct Source {
    /// The subject, such as orders-value
    subject: String,
    /// The file with the schema
    file: PathBuf,
    /// Its language [default: by the ending .avsc or .proto, else that of the subject]
    #[arg(long = "type", value_enum, ignore_case = true, value_name = "TYPE")]
    language: Option<Language>,
    /// A schema that it imports under NAME [default version: the latest]
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = super::config::pair)]
    reference: Vec<(String, String)>,
    /// Sort all that has no meaning by its order
    #[arg(long)]
    normalize: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Language {
    Avro,
    Protobuf,
    Json,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let connection = &self.connection;
        let registry = &mut registry::open(self.schema_registry.as_deref(), connection)?;
        match self.verb {
            Verb::List { prefix, deleted } => {
                subjects(connection, registry, &prefix.unwrap_or_default(), deleted)
            }
            Verb::Show { subject, id: Some(id), .. } => {
                let subject = subject.as_deref().map(segment).transpose()?;
                let query = subject.map(|it| format!("?subject={it}")).unwrap_or_default();
                let stored: Stored = registry.read(&format!("schemas/ids/{id}{query}"))?;
                let head = format!("Schema {id} is {}.", stored.format().name());
                show(connection, json!({ "id": id }), &head, &stored)
            }
            Verb::Show { subject, version, .. } => {
                show_version(connection, registry, &subject.unwrap_or_default(), version)
            }
            Verb::Add(source) => add(connection, registry, &source),
            Verb::Check(source) => check(connection, registry, &source),
            Verb::Delete { subject, version, permanent, confirm } => {
                delete(connection, registry, (&subject, version), permanent, confirm)
            }
        }
    }
}

/// The result of a request about something that may be absent.
fn optional<T>(outcome: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match outcome {
        Err(Failure::Unknown(_)) => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn subjects(
    connection: &Connection,
    registry: &mut Registry,
    prefix: &str,
    deleted: bool,
) -> Outcome {
    let mut names: Vec<String> = registry.read(&format!("subjects?deleted={deleted}"))?;
    names.retain(|name| name.starts_with(prefix));
    names.sort();
    let (mut values, mut rows) = (Vec::new(), Vec::new());
    for name in names {
        // A subject without a latest version is deleted.
        let found = optional(registry.latest(&name))?;
        let (version, id) = (found.as_ref().map(|it| it.version), found.as_ref().map(|it| it.id));
        let format = found.map(|it| it.stored.format());
        values.push(json!({ "subject": name, "type": format, "version": version, "id": id, "deleted": id.is_none() }));
        let format = format.map_or("deleted", Format::name).into();
        rows.push([name, format, output::or_dash(version), output::or_dash(id)]);
    }
    connection.show(&values, table(["SUBJECT", "TYPE", ">VERSION", ">ID"], rows))
}

fn show_version(
    connection: &Connection,
    registry: &mut Registry,
    subject: &str,
    version: Option<u32>,
) -> Outcome {
    let name = segment(subject)?;
    let Version { version, id, stored } = match version {
        Some(version) => registry.read(&format!("subjects/{name}/versions/{version}"))?,
        None => registry.latest(subject)?,
    };
    let versions: Vec<u32> = registry.read(&format!("subjects/{name}/versions"))?;
    let config: Value =
        registry.read(&format!("config/{name}?defaultToGlobal=true")).unwrap_or_default();
    let level = config["compatibilityLevel"].as_str();
    let head = format!(
        "Version {version} of {subject} is {} with the id {id}. Versions: {}. Compatibility: {}.",
        stored.format().name(),
        list(&versions),
        level.unwrap_or("unknown")
    );
    let fields = json!({ "subject": subject, "version": version, "id": id, "versions": versions, "compatibility": level });
    show(connection, fields, &head, &stored)
}

/// Standard output gets only the schema, so that it can be saved and added again.
fn show(connection: &Connection, mut fields: Value, head: &str, stored: &Stored) -> Outcome {
    let references = stored.references.as_deref().unwrap_or_default();
    fields["type"] = json!(stored.format());
    fields["references"] = json!(references);
    fields["schema"] = json!(stored.schema);
    if connection.format == output::Format::Table {
        output::note(printable(head));
        for Reference { name, subject, version } in references {
            output::note(printable(&format!("It imports {name}={subject}:{version}.")));
        }
    }
    connection.show(&fields, stored.readable().trim_end())
}

impl Source {
    /// The body of a request with this schema.
    fn body(&self, registry: &mut Registry) -> Outcome<Value> {
        let path = self.file.display();
        let text = read_settings(&self.file).map_err(|error| match error.kind() {
            std::io::ErrorKind::FileTooLarge => format!("{path}: a schema has at most 1 MiB"),
            _ => format!("{path}: {error}"),
        })?;
        let ending = self.file.extension().map(|it| it.to_ascii_lowercase());
        let format = match (self.language, ending.as_ref().and_then(|it| it.to_str())) {
            (Some(Language::Avro), _) | (None, Some("avsc")) => Format::Avro,
            (Some(Language::Protobuf), _) | (None, Some("proto")) => Format::Protobuf,
            (Some(Language::Json), _) => Format::Json,
            // A file of JSON may be Avro or JSON Schema, and `{"type":"string"}` is both.
            (None, _) => match optional(registry.latest(&self.subject))? {
                Some(latest) => latest.stored.format(),
                None => {
                    return Err(format!("say what {path} is: --type avro, protobuf or json").into());
                }
            },
        };
        let mut references = Vec::new();
        for (name, target) in &self.reference {
            let numbered = target.rsplit_once(':').and_then(|it| Some((it.0, it.1.parse().ok()?)));
            let (subject, version) = match numbered {
                Some(numbered) => numbered,
                None => (&**target, registry.latest(target)?.version.into()),
            };
            references.push(Reference { name: name.clone(), subject: subject.into(), version });
        }
        Ok(
            json!({ "schemaType": format, "schema": text.trim_start_matches('\u{feff}'), "references": references }),
        )
    }

    /// Posts the schema to a path in which `{}` stands for the subject.
    fn post<T: serde::de::DeserializeOwned>(
        &self,
        registry: &mut Registry,
        path: &str,
        body: &Value,
    ) -> Result<T, Failure> {
        let path = path.replace("{}", &segment(&self.subject)?);
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}normalize={}", self.normalize);
        registry.call("POST", &path, Some(body)).map_err(|failure| match failure {
            Failure::Invalid(why) => Failure::Invalid(format!("{}: {why}", self.file.display())),
            other => other,
        })
    }

    /// The reasons why the registry would refuse the schema; `None`: it would take it.
    fn objections(&self, registry: &mut Registry, body: &Value) -> Outcome<Option<Vec<String>>> {
        #[derive(Deserialize)]
        struct Verdict {
            is_compatible: bool,
            messages: Option<Vec<String>>,
        }
        let path = "compatibility/subjects/{}/versions?verbose=true";
        let verdict: Option<Verdict> = optional(self.post(registry, path, body))?;
        Ok(verdict.filter(|it| !it.is_compatible).map(|it| it.messages.unwrap_or_default()))
    }

    fn refusal(&self, objections: &[String]) -> String {
        let lines = String::from_iter(objections.iter().map(|it| format!("\n  {}", printable(it))));
        format!("{} cannot be added to {}:{lines}", self.file.display(), self.subject)
    }
}

fn add(connection: &Connection, registry: &mut Registry, source: &Source) -> Outcome {
    let (body, subject) = (source.body(registry)?, &source.subject);
    let before: Option<Version> = optional(source.post(registry, "subjects/{}", &body))?;
    let is_new = before.is_none();
    let Version { version, id, .. } = match before {
        Some(version) => version,
        None => match source.post::<Value>(registry, "subjects/{}/versions", &body) {
            Ok(_) => source.post(registry, "subjects/{}", &body)?,
            Err(failure @ Failure::Invalid(_)) => match source.objections(registry, &body) {
                Ok(Some(objections)) => return Err(source.refusal(&objections).into()),
                _ => return Err(failure.into()),
            },
            Err(failure) => return Err(failure.into()),
        },
    };
    let text = match is_new {
        true => format!("Added version {version} to {subject}, with the id {id}."),
        false => {
            format!("{subject} has this schema already, as version {version} with the id {id}.")
        }
    };
    connection
        .show(&json!({ "subject": subject, "version": version, "id": id, "added": is_new }), text)
}

fn check(connection: &Connection, registry: &mut Registry, source: &Source) -> Outcome {
    let (body, subject, path) = (source.body(registry)?, &source.subject, source.file.display());
    let before: Option<Version> = optional(source.post(registry, "subjects/{}", &body))?;
    let objections = if before.is_some() { None } else { source.objections(registry, &body)? };
    let text = match (&objections, before) {
        (Some(objections), _) => source.refusal(objections),
        (None, Some(Version { version, .. })) => {
            format!("{path} is version {version} of {subject}.")
        }
        (None, None) if optional(registry.latest(subject))?.is_none() => {
            format!("{subject} has no version, so {path} was compared with nothing.")
        }
        (None, None) => format!("{path} is compatible with {subject}."),
    };
    let messages = objections.as_deref().unwrap_or_default();
    connection.show(
        &json!({ "subject": subject, "compatible": objections.is_none(), "messages": messages }),
        text,
    )?;
    if objections.is_some() { Err(Exit(1).into()) } else { Ok(()) }
}

fn delete(
    connection: &Connection,
    registry: &mut Registry,
    (subject, version): (&str, Option<u32>),
    is_permanent: bool,
    confirm: Confirm,
) -> Outcome {
    let mut path = format!("subjects/{}", segment(subject)?);
    let mut versions: Vec<u32> =
        registry.read(&format!("{path}/versions?deleted={is_permanent}"))?;
    if let Some(version) = version {
        if !versions.contains(&version) {
            return Err(
                format!("{subject} has no version {version}, only {}", list(&versions)).into()
            );
        }
        (path, versions) = (format!("{path}/versions/{version}"), vec![version]);
    }
    let doomed = match version {
        Some(version) => format!("version {version} of {subject}"),
        None => format!("{subject} with {}", plural(versions.len(), "version")),
    };
    confirm.ask(printable(&match is_permanent {
        true => format!("Delete {doomed} for good? Its records can then no longer be decoded."),
        false => format!("Delete {doomed}? Its records can still be decoded."),
    }))?;
    // A permanent deletion needs a soft one first, which may have been made.
    match registry.call::<Value>("DELETE", &path, None) {
        Err(Failure::Unknown(_)) if is_permanent => {}
        outcome => drop(outcome?),
    }
    if is_permanent {
        registry.call::<Value>("DELETE", &format!("{path}?permanent=true"), None)?;
    }
    let text = format!("Deleted {doomed}{}.", if is_permanent { " for good" } else { " softly" });
    connection
        .show(&json!({ "subject": subject, "versions": versions, "permanent": is_permanent }), text)
}
