//! The work on the text of schemas. A parser may crash or never end, so the node does that work in another process.

use formats::Bundle;
use serde::{Deserialize, Serialize};

/// One piece of that work.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub enum Task {
    /// [`Bundle::print`].
    Print(Bundle),
    /// [`Bundle::incompatibilities`] of a reader and a writer.
    Compare(Bundle, Bundle),
    /// [`Bundle::serialized`].
    Serialize(Bundle),
}

impl Task {
    /// Does it in this process, and gives its result as JSON. An error says why a schema is invalid.
    pub fn run(&self) -> Result<String, String> {
        let json = match self {
            Task::Print(bundle) => serde_json::to_string(&bundle.print()?),
            Task::Compare(reader, writer) => {
                serde_json::to_string(&reader.incompatibilities(writer)?)
            }
            Task::Serialize(bundle) => serde_json::to_string(&bundle.serialized()?),
        };
        json.map_err(|error| error.to_string())
    }
}

/// The place where tasks run.
pub trait Parser: Send + Sync {
    /// The outcome of [`Task::run`]. The outer error is a fault of the node, and says nothing about the schema.
    fn run(&self, task: &Task) -> std::io::Result<Result<String, String>>;
}
