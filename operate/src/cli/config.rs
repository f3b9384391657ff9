//! `ringbolt config`: the settings that a node would start with, and those of a running cluster.

use super::{Outcome, output, settings};

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    /// Explain every setting instead.
    #[arg(long)]
    docs: bool,
    #[command(flatten)]
    flags: settings::Flags,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        output::say(if self.docs {
            settings::docs()
        } else {
            settings::effective(&self.flags.of_any_node()?)
        })
    }
}
