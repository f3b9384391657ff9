//! Routes a request, and commits what its handler has decided.
//!
//! A handler only reads the state. It returns the body of its response, and the changes that must be committed first.
//! After a conflict it runs again.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::json;

use crate::parser::Parser;
use crate::record::{Change, Kind, RawRecord};
use crate::store::{AppendError, Log, Store};
use call::Call;
pub use candidate::SCHEMA_BYTES_MAX;
pub use error::Error;
use error::{NOT_PERMITTED, Result};

mod call;
mod candidate;
mod compatibility;
mod delete;
mod error;
mod read;
mod register;
mod settings;

/// The time for a request. It outlasts the election of a new leader, and clients wait for 30 s and more.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// After this time without the leader, a schema that the node knows is answered from memory.
const STALE_AFTER: Duration = Duration::from_millis(500);
/// The pause after an append whose outcome is unknown.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A request of HTTP.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'r> {
    /// Its method.
    pub method: &'r str,
    /// Its path, as it was sent.
    pub path: &'r str,
    /// Its query, without the question mark.
    pub query: &'r str,
    /// Its body.
    pub body: &'r [u8],
}

/// The answer to a request that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// JSON, or the bare text of a schema.
    pub body: String,
    /// Whether the request has changed the registry.
    pub is_change: bool,
}

/// The things that need a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads schemas and settings, or tests compatibility.
    Read,
    /// Adds a version.
    Register,
    /// Deletes versions.
    Delete,
    /// Changes the compatibility level or the mode.
    Configure,
}

/// The rights of one client.
pub trait Rights {
    /// Checks an action on the subject of this name, without its context; `None`: on a whole context. An error says
    /// which right is missing.
    fn check(&self, action: Action, subject: Option<&str>) -> std::result::Result<(), String>;
}

/// The registry of one node.
pub struct Registry {
    store: Arc<Store>,
    parser: Box<dyn Parser>,
    /// New versions and settings are refused when the state takes more memory.
    bytes_max: usize,
    /// The writes of one node take turns, since only one at each offset can succeed.
    writer: Mutex<()>,
}

/// The decision of a handler.
struct Outcome {
    body: String,
    changes: Vec<Change>,
    needs: Freshness,
}

/// How new the state must be for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    /// It holds in any state, as the schema of an id does.
    Any,
    /// It names a schema that was found. An old state serves while the leader cannot be asked.
    Best,
    /// It needs all that was acknowledged before the request.
    Newest,
}

impl Outcome {
    fn of(body: impl Serialize) -> Result<Outcome> {
        Outcome::after(Vec::new(), body)
    }

    fn after(changes: Vec<Change>, body: impl Serialize) -> Result<Outcome> {
        let body = serde_json::to_string(&body).map_err(|error| Error::new(500, error))?;
        Ok(Outcome { body, changes, needs: Freshness::Newest })
    }

    fn found(body: impl Serialize) -> Result<Outcome> {
        Ok(Outcome { needs: Freshness::Best, ..Outcome::of(body)? })
    }
}

impl Registry {
    /// Starts the thread that reads the log. The state may take `bytes_max` of memory.
    pub fn start(log: Box<dyn Log>, parser: Box<dyn Parser>, bytes_max: usize) -> io::Result<Self> {
        Ok(Registry { store: Store::start(log)?, parser, bytes_max, writer: Mutex::new(()) })
    }

    /// Answers one request. It blocks while it waits for the log or the parser.
    pub fn answer(&self, request: &Request<'_>, rights: &dyn Rights) -> Result<Response> {
        let decoded = request.path.split('/').filter(|it| !it.is_empty());
        let decoded = decoded.map(|it| percent_decode_str(it).decode_utf8());
        let decoded = decoded.collect::<std::result::Result<Vec<_>, _>>();
        let decoded = decoded.map_err(|_| Error::new(400, "The path is not UTF-8."))?;
        let segments = Vec::from_iter(decoded.iter().map(|it| &**it));
        let (context, path) = match &segments[..] {
            ["contexts", context, path @ ..] if !path.is_empty() => (Some(*context), path),
            path => (None, path),
        };
        let call = Call::new(self, request, rights, context)?;
        call.scope("")?;
        let decide = || route(&call, request.method, path);
        let read = |outcome: Outcome| Response { body: outcome.body, is_change: false };
        if let ["schemas", "ids" | "guids", _] = path
            && let Ok(outcome @ Outcome { needs: Freshness::Any, .. }) = decide()
        {
            return Ok(read(outcome));
        }
        if self.store.is_failing() || self.store.catch_up(Instant::now() + STALE_AFTER).is_err() {
            if let Some(outcome) = decide().ok().filter(|it| it.needs != Freshness::Newest) {
                return Ok(read(outcome));
            }
            self.store.catch_up(call.deadline).map_err(Error::unavailable)?;
        }
        match decide()? {
            outcome if outcome.changes.is_empty() => Ok(read(outcome)),
            _ => self.commit(&decide, call.deadline),
        }
    }

    fn commit(&self, decide: &dyn Fn() -> Result<Outcome>, deadline: Instant) -> Result<Response> {
        let _turn = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        // The reason why the outcome of an attempt is unknown.
        let mut doubt = None;
        while Instant::now() < deadline {
            // If the state moves on while the handler runs, the log has left this offset, and the append fails.
            let offset = self.store.replayed().next;
            let Outcome { body, changes, .. } = decide()?;
            if changes.is_empty() {
                return Ok(Response { body, is_change: false });
            }
            let records = self.records(&changes)?;
            let appended = self.store.log.append(offset, &records);
            match &appended {
                Err(AppendError::Refused(why)) => return Err(Error::new(NOT_PERMITTED, why)),
                Err(AppendError::Unknown(why)) => {
                    doubt = Some(format!("{why}; the change may still take effect"));
                    std::thread::sleep(RETRY_AFTER);
                }
                Ok(()) | Err(AppendError::Conflict) => {}
            }
            let caught_up = self.store.catch_up(deadline);
            // An attempt whose outcome was unknown may be the one that has won.
            let has_won = || caught_up.is_ok() && self.has_at(offset, &records);
            if appended.is_ok() || doubt.is_some() && has_won() {
                return Ok(Response { body, is_change: true });
            }
        }
        Err(Error::unavailable(doubt.as_deref().unwrap_or("other writes keep it busy")))
    }

    fn has_at(&self, offset: i64, records: &[RawRecord]) -> bool {
        let is_first = |it: &(i64, RawRecord)| it.0 == offset && it.1 == records[0];
        self.store.replayed().next > offset
            && self.store.log.read(offset).is_ok_and(|it| it.records.first().is_some_and(is_first))
    }

    fn records(&self, changes: &[Change]) -> Result<Vec<RawRecord>> {
        let state = &self.store.replayed().state;
        let grows = |change: &Change| match change {
            Change::Version(version) => !version.deleted,
            Change::Settings(kind, scope, _) => state.own_settings(*kind, scope).is_none(),
            _ => false,
        };
        if state.bytes() >= self.bytes_max && changes.iter().any(grows) {
            let why = format!(
                "The registry is full: its schemas take {} MiB, a sixteenth of memory.bytes. Raise that \
                 setting, or delete subjects permanently.",
                self.bytes_max >> 20
            );
            return Err(Error::new(NOT_PERMITTED, why));
        }
        Ok(changes.iter().flat_map(|change| state.records(change)).collect())
    }
}

fn route(call: &Call<'_>, method: &str, path: &[&str]) -> Result<Outcome> {
    let kind = if path.first() == Some(&"mode") { Kind::Mode } else { Kind::Config };
    match (if method == "HEAD" { "GET" } else { method }, path) {
        ("GET" | "POST", []) => Outcome::found(json!({})),
        ("GET", ["contexts"]) => read::contexts(call),
        ("GET", ["schemas"]) => read::schemas(call),
        ("GET", ["schemas", "types"]) => Outcome::found(["JSON", "PROTOBUF", "AVRO"]),
        ("GET", ["schemas", "guids", guid]) => read::by_guid(call, guid),
        ("GET", ["schemas", "ids", id]) => read::by_id(call, id),
        ("GET", ["schemas", "ids", id, "schema"]) => read::text_by_id(call, id),
        ("GET", ["schemas", "ids", id, "subjects"]) => read::subjects_of_id(call, id),
        ("GET", ["schemas", "ids", id, "versions"]) => read::versions_of_id(call, id),
        ("GET", ["subjects"]) => read::subjects(call),
        ("POST", ["subjects", subject]) => register::look_up(call, subject),
        ("DELETE", ["subjects", subject]) => delete::subject(call, subject),
        ("GET", ["subjects", subject, "metadata"]) => read::by_metadata(call, subject),
        ("GET", ["subjects", subject, "versions"]) => read::versions(call, subject),
        ("POST", ["subjects", subject, "versions"]) => register::register(call, subject),
        ("GET", ["subjects", subject, "versions", at]) => read::version(call, subject, at),
        ("DELETE", ["subjects", subject, "versions", at]) => delete::version(call, subject, at),
        ("GET", ["subjects", subject, "versions", at, "schema"]) => read::text(call, subject, at),
        ("GET", ["subjects", subject, "versions", at, "referencedby"]) => {
            read::importers(call, subject, at)
        }
        ("POST", ["compatibility", "subjects", subject, "versions", at @ ..]) if at.len() < 2 => {
            compatibility::test(call, subject, at.first().copied())
        }
        (method, ["config" | "mode", scope @ ..]) if scope.len() < 2 => {
            let scope = call.scope(scope.first().unwrap_or(&""))?;
            match method {
                "GET" => settings::show(call, kind, &scope),
                "PUT" => settings::change(call, kind, &scope),
                "DELETE" => settings::delete(call, kind, &scope),
                _ => Err(Error::new(405, "Use GET, PUT or DELETE.")),
            }
        }
        (method, _) if !["GET", "POST", "PUT", "DELETE"].contains(&method) => {
            Err(Error::new(405, format!("This registry does not support the method {method}.")))
        }
        // Serializers ask for associations by default, and go on without them only after a 404.
        _ => {
            let why = format!("This registry does not support {method} /{}.", path.join("/"));
            Err(Error::new(404, why))
        }
    }
}
