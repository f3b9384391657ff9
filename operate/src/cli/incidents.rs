//! `ringbolt help incidents [NAME]`: the runbook. `scripts/operate/incidents` plays each section.

use std::ffi::OsString;

use clap::builder::PossibleValuesParser;

use super::{Outcome, output};

const TEXT: &str = include_str!("../../../docs/runbook.md");

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    /// One incident; without it, all
    #[arg(value_parser = PossibleValuesParser::new(sections().map(|section| section.0)))]
    name: Option<String>,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let section = sections().find(|section| Some(section.0) == self.name.as_deref());
        let all = TEXT.trim_start_matches("# Runbook");
        output::say(section.map_or(all, |section| section.1).trim())
    }
}

/// The name and the text of each incident.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    TEXT.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'))
}

/// The process's arguments, with `incidents` in the place of `help incidents`.
pub(super) fn arguments() -> Vec<OsString> {
    let mut words = Vec::from_iter(std::env::args_os());
    if words.get(1..3).is_some_and(|words| words == ["help", "incidents"]) {
        words.remove(1);
    }
    words
}
