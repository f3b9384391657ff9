//! `ringbolt export`: prints a cluster's topics, ACLs, quotas, users and settings as a file for `ringbolt apply`.

use clap::ValueEnum as _;

use super::output::{self, Format, progress};
use super::{Connection, Outcome};
use crate::declared::model::{Section, is_system_setting, is_system_topic};
use crate::declared::{file, observe};

#[derive(clap::Args, Debug)]
#[command(after_help = "It has no secrets, and only the topics that its user may describe.

Example:
  ringbolt export > cluster.yaml")]
pub(super) struct Line {
    /// Only these sections [default: all]
    #[arg(value_enum)]
    sections: Vec<Section>,
    #[command(flatten)]
    connection: Connection,
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let sections =
            if self.sections.is_empty() { Section::value_variants() } else { &self.sections };
        let admin = &mut self.connection.admin()?;
        let mut state = progress("Asking the cluster", |_| observe::state(admin, sections))?;
        state.topics.iter_mut().for_each(|all| all.retain(|name, _| !is_system_topic(name)));
        let of_topics = state.topics.iter_mut().flatten().map(|(_, topic)| &mut topic.config);
        for settings in of_topics.chain(&mut state.cluster) {
            settings.retain(|name, _| !is_system_setting(name));
        }
        let text = file::print(&state)?;
        match self.connection.format {
            Format::Table => output::say(text.trim_end()),
            Format::Json => {
                self.connection.show(&yaml_serde::from_str::<yaml_serde::Value>(&text)?, "")
            }
        }
    }
}
