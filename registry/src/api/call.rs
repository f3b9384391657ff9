//! One request: its parameters, its client's rights, and its way to the state and the parser.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, hash_map};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Instant;

use formats::Bundle;
use serde::de::DeserializeOwned;

use super::error::{DENIED, INVALID_SUBJECT, INVALID_VERSION, Result, UNAVAILABLE};
use super::{Action, Error, REQUEST_TIME_MAX, Registry, Request, Rights};
use crate::parser::Task;
use crate::record::Kind;
use crate::schema::{Number, Reference, Schema, VersionKey};
use crate::state::{Entry, State};
use crate::subject::{DEFAULT_CONTEXT, GLOBAL_CONTEXT, Subject};

/// Longest name of a subject, in bytes. The longest topic with the name of a record fits.
const SUBJECT_BYTES_MAX: usize = 1_024;
/// Most references of a schema, direct or not, and most bytes of all their texts.
const REFERENCES_MAX: usize = 1_000;
const BUNDLE_BYTES_MAX: usize = 8 << 20;
/// The parameters that ask for something that this registry does not do.
const UNSUPPORTED: [&str; 5] = ["findTags", "referenceFormat", "ruleType", "aliases", "recursive"];

/// The number that stands for the latest version.
pub(super) const LATEST: Number = -1;

pub(super) struct Call<'c> {
    registry: &'c Registry,
    request: &'c Request<'c>,
    rights: &'c dyn Rights,
    /// The context that the path names.
    pub context: String,
    parameters: Vec<(String, String)>,
    pub deadline: Instant,
    /// The results of its tasks, by their hashes. A handler that runs again does not parse again.
    parsed: RefCell<HashMap<u64, std::result::Result<String, String>>>,
}

impl<'c> Call<'c> {
    pub(super) fn new(
        registry: &'c Registry,
        request: &'c Request<'c>,
        rights: &'c dyn Rights,
        context: Option<&str>,
    ) -> Result<Call<'c>> {
        let context = format!(".{}", context.unwrap_or_default().trim_start_matches(['.', ':']));
        let context = context.trim_end_matches(':').to_owned();
        let parameters = form_urlencoded::parse(request.query.as_bytes()).into_owned().collect();
        let (deadline, parsed) = (Instant::now() + REQUEST_TIME_MAX, RefCell::default());
        let call = Call { registry, request, rights, context, parameters, deadline, parsed };
        let is_asked = |name: &&&str| {
            call.parameter(name).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
        };
        match UNSUPPORTED.iter().find(is_asked) {
            Some(name) => Err(Error::unsupported(format!("the parameter {name}"))),
            None => Ok(call),
        }
    }

    /// The values of a parameter that are not empty.
    pub(super) fn parameters(&self, name: &str) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter(move |it| it.0 == name && !it.1.is_empty()).map(|it| &*it.1)
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters(name).next()
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.parameter(name).is_some_and(|it| it.eq_ignore_ascii_case("true"))
    }

    /// The part of a list that `offset` and `limit` ask for.
    pub(super) fn page<T>(&self, all: impl IntoIterator<Item = T>) -> Result<Vec<T>> {
        let number = |name| {
            let parsed = self.parameter(name).map(str::parse::<i64>).transpose();
            parsed.map_err(|_| Error::new(400, format!("The parameter {name} is no number.")))
        };
        let offset = number("offset")?.unwrap_or(0).max(0) as usize;
        let limit = number("limit")?.filter(|it| *it > 0).map_or(usize::MAX, |it| it as usize);
        Ok(all.into_iter().skip(offset).take(limit).collect())
    }

    /// Its body. Serde's message names a field that is missing or of the wrong type.
    pub(super) fn body<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(self.request.body).map_err(|error| {
            let code = if error.is_data() || self.request.body.is_empty() { 422 } else { 400 };
            Error::new(code, format!("The request's body is invalid: {error}."))
        })
    }

    /// Looks at the state. It may have moved on at the next look.
    pub(super) fn state<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.registry.store.replayed().state)
    }

    /// A subject or a whole context, for its settings.
    pub(super) fn scope(&self, text: &str) -> Result<Subject> {
        let scope = Subject::within(&self.context, text);
        let context_char = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let why = match scope.name() {
            _ if scope.as_str().len() > SUBJECT_BYTES_MAX => "it is longer than 1,024 bytes",
            _ if !scope.context().chars().all(context_char) => {
                "a context has only letters, digits, dots, hyphens and underscores"
            }
            name if name.contains(char::is_control) => "it has a control character",
            name if !name.is_empty() && scope.context() == GLOBAL_CONTEXT => {
                "the global context has only settings"
            }
            "__GLOBAL" | "__EMPTY" => "that name is reserved",
            _ => return Ok(scope),
        };
        Err(Error::new(INVALID_SUBJECT, format!("The subject {text:.100?} is invalid: {why}.")))
    }

    /// The subject that a path means. It follows an alias.
    pub(super) fn subject(&self, text: &str) -> Result<Subject> {
        let subject = Subject::within(&self.context, text);
        let alias = |state: &State| {
            let alias = state.own_settings(Kind::Config, &subject)?.get("alias")?.as_str()?;
            (!alias.is_empty()).then(|| Subject::within(subject.context(), alias))
        };
        match self.state(alias).unwrap_or(subject) {
            subject if subject.name().is_empty() => {
                Err(Error::new(INVALID_SUBJECT, format!("'{subject}' names no subject.")))
            }
            subject => Ok(subject),
        }
    }

    /// The subject of a path, if the client has the right to an action on it.
    pub(super) fn subject_for(&self, action: Action, text: &str) -> Result<Subject> {
        let subject = self.subject(text)?;
        self.authorize(action, &subject).map(|()| subject)
    }

    pub(super) fn authorize(&self, action: Action, scope: &Subject) -> Result<()> {
        let checked = self.rights.check(action, Some(scope.name()).filter(|it| !it.is_empty()));
        checked.map_err(|why| Error::new(DENIED, why))
    }

    pub(super) fn may_read(&self, entry: &Entry) -> bool {
        self.authorize(Action::Read, &entry.version.key.subject).is_ok()
    }

    /// Checks the right to read one version. A client that may read a schema may read all that it imports.
    pub(super) fn authorize_version(&self, key: &VersionKey) -> Result<()> {
        let Err(denied) = self.authorize(Action::Read, &key.subject) else { return Ok(()) };
        self.state(|state| {
            let (mut open, mut seen) = (vec![key], BTreeSet::new());
            while let Some(key) = open.pop() {
                for importer in state.importers(key).filter(|it| seen.insert(&it.version.key)) {
                    if self.may_read(importer) {
                        return Ok(());
                    }
                    open.push(&importer.version.key);
                }
            }
            Err(denied)
        })
    }

    /// The versions of a subject, the oldest first. Those that are deleted softly count only `with_deleted`.
    pub(super) fn versions(&self, subject: &Subject, with_deleted: bool) -> Vec<Arc<Entry>> {
        let counts = |it: &&Arc<Entry>| with_deleted || !it.version.deleted;
        self.state(|state| state.versions_of(subject).filter(counts).cloned().collect())
    }

    /// One version, whose number may be [`LATEST`].
    pub(super) fn version(&self, key: &VersionKey, with_deleted: bool) -> Result<Arc<Entry>> {
        let counts = |it: &&Arc<Entry>| with_deleted || !it.version.deleted;
        self.state(|state| {
            let latest = state.versions_of(&key.subject).rfind(counts);
            let latest = latest.ok_or_else(|| Error::no_subject(&key.subject))?;
            let found = if key.version == LATEST { Some(latest) } else { state.version(key) };
            found.filter(counts).cloned().ok_or_else(|| Error::no_version(key))
        })
    }

    /// A schema of a subject with the texts of all that it imports.
    pub(super) fn bundle(&self, subject: &Subject, schema: &Schema) -> Result<Bundle> {
        let (format, text) = (schema.schema_type, schema.text.clone());
        let mut bundle = Bundle { format, text, references: Vec::new() };
        let imports = |importer: &Subject, all: &[Reference]| {
            Vec::from_iter(all.iter().rev().map(|it| (it.name.clone(), it.target(importer), None)))
        };
        // A reference stays on the stack, with its text, until its own are in the bundle.
        let mut stack = imports(subject, &schema.references);
        let (mut seen, mut bytes) = (BTreeSet::new(), bundle.text.len());
        while let Some((name, key, text)) = stack.pop() {
            if let Some(text) = text {
                bundle.references.push((name, text));
            } else if seen.insert(name.clone()) {
                let found = self.version(&key, true).map_err(|it| no_reference(&name, &it))?;
                let found = &found.version.schema;
                bytes += found.text.len();
                if found.schema_type != format {
                    let (own, other) = (format.name(), found.schema_type.name());
                    return Err(Error::invalid_schema(format!(
                        "it is {own}, but {name} is {other}"
                    )));
                } else if seen.len() > REFERENCES_MAX || bytes > BUNDLE_BYTES_MAX {
                    let why = "it imports more than 1,000 schemas, or more than 8 MiB";
                    return Err(Error::invalid_schema(why));
                }
                let own = imports(&key.subject, &found.references);
                stack.push((name, key, Some(found.text.clone())));
                stack.extend(own);
            }
        }
        Ok(bundle)
    }

    /// Has the parser do a task.
    pub(super) fn parse<T: DeserializeOwned>(&self, task: &Task) -> Result<T> {
        let mut parsed = self.parsed.borrow_mut();
        let hash = parsed.hasher().hash_one(task);
        let failed = |why: &dyn std::fmt::Display| {
            Error::new(UNAVAILABLE, format!("The schema could not be parsed now: {why}."))
        };
        let outcome = match parsed.entry(hash) {
            hash_map::Entry::Occupied(known) => known.into_mut(),
            _ if Instant::now() > self.deadline => {
                return Err(failed(&"the time for the request is over"));
            }
            hash_map::Entry::Vacant(new) => {
                new.insert(self.registry.parser.run(task).map_err(|it| failed(&it))?)
            }
        };
        let json = outcome.as_ref().map_err(Error::invalid_schema)?;
        serde_json::from_str(json).map_err(|error| Error::new(500, error))
    }

    /// Whether the client has named no context in the path.
    pub(super) fn is_in_default_context(&self) -> bool {
        self.context == DEFAULT_CONTEXT
    }
}

pub(super) fn no_reference(name: &str, error: &Error) -> Error {
    Error::invalid_schema(format!("its reference {name} leads nowhere: {}", error.message))
}

/// The number of a version in a path.
pub(super) fn version_number(text: &str) -> Result<Number> {
    match text.trim().parse() {
        _ if text.eq_ignore_ascii_case("latest") => Ok(LATEST),
        Ok(number @ (LATEST | 1..)) => Ok(number),
        _ => {
            let why =
                format!("'{text}' is no version. Use a number from 1 to 2^31-1, or \"latest\".");
            Err(Error::new(INVALID_VERSION, why))
        }
    }
}
