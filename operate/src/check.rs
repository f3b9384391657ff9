//! `ringbolt check`: examines a machine and its settings without starting a node.
//!
//! [`Probes`] measures the real machine. [`examine`] reads all else through a [`Machine`], so that
//! tests can give it a tree of plain files.

use std::path::{Path, PathBuf};

use config::BrokerConfig;
use serde::Serialize;

pub(crate) mod bucket;
mod disks;
mod flush;
pub(crate) mod key_stores;
mod machine;
mod probes;
mod processors;
pub(crate) mod security;
pub(crate) mod settings;
mod start;
mod system;
#[cfg(test)]
mod tests;

pub(crate) use machine::Machine;
pub(crate) use probes::Probes;

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// Nothing needs a change.
    Ok,
    /// [`Finding::fix`] has changed it.
    Fixed,
    /// It is worth knowing, or the check cannot tell.
    Note,
    /// It costs speed or availability, or casts doubt on a drive.
    Warning,
    /// Acknowledged records can be lost, or the node cannot start.
    Danger,
}

/// The findings about the settings, a log directory, or the whole machine.
#[derive(Debug, Serialize)]
pub(crate) struct Section {
    /// The directory's path, `settings` or `machine`.
    pub subject: String,
    /// The findings, good ones included.
    pub findings: Vec<Finding>,
}

/// The result of one check.
#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    /// The name of the check.
    pub check: &'static str,
    /// How much it matters.
    pub level: Level,
    /// The facts and their consequence.
    pub text: String,
    /// The command for root, or the step, that mends it.
    pub remedy: Option<String>,
    /// The files of the kernel that [`Finding::fix`] writes, each with its new value.
    pub writes: Vec<(PathBuf, String)>,
}

impl Finding {
    fn new(check: &'static str, level: Level, text: impl Into<String>) -> Finding {
        Finding { check, level, text: text.into(), remedy: None, writes: Vec::new() }
    }

    /// Adds a remedy that is left to the operator.
    fn remedy(self, remedy: impl Into<String>) -> Finding {
        Finding { remedy: Some(remedy.into()), ..self }
    }

    /// Adds a remedy that is safe on a running machine.
    fn write(mut self, file: impl AsRef<Path>, value: &str) -> Finding {
        let command = format!("echo {value} > {}", file.as_ref().display());
        self.writes.push((file.as_ref().into(), value.into()));
        let earlier = self.remedy.take().map(|earlier| earlier + "\n");
        self.remedy(earlier.unwrap_or_default() + &command)
    }

    /// Makes the writes. If one fails, the level stays and the text gives the error.
    pub(crate) fn fix(&mut self, machine: &Machine) {
        let errors =
            self.writes.iter().filter_map(|(file, value)| machine.write(file, value).err());
        match errors.collect::<Vec<_>>().first() {
            Some(error) => self.text += &format!(" The fix failed: {error}."),
            None if self.writes.is_empty() => {}
            None => self.level = Level::Fixed,
        }
    }
}

/// Runs all checks and changes nothing. `is_installed`: the package's unit runs these settings.
pub(crate) fn examine(
    machine: &Machine,
    config: &BrokerConfig,
    probes: &Probes,
    is_installed: bool,
) -> Vec<Section> {
    let (mut sections, drives) = disks::examine(machine, &probes.dirs, is_installed);
    let mut findings = system::examine(machine, config, probes, is_installed);
    findings.extend(processors::examine(machine, probes.shards, &drives));
    findings.extend(start::examine(machine, config, probes));
    sections.push(Section { subject: "machine".into(), findings });
    sections
}
