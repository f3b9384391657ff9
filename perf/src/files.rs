//! Writes the files of a run. An error names the file.

use std::fs;
use std::path::Path;

use serde::Serialize;

use crate::error::{PerfError, named};

/// Creates or replaces a file.
pub fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), PerfError> {
    fs::write(path, content).map_err(named("writing", path))
}

/// Writes results as indented JSON. The keys of their maps must be strings.
pub fn write_json(path: &Path, results: &impl Serialize) -> Result<(), PerfError> {
    write(path, serde_json::to_vec_pretty(results).expect("its keys are strings"))
}
