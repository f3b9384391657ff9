//! `ringbolt check`.

use super::{Exit, Outcome, output, settings};

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    subject: Subject,
}

#[derive(clap::Subcommand, Debug)]
enum Subject {
    /// Tell what is open to whom. The exit code is 1 if there is a danger.
    Security(settings::Flags),
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let Subject::Security(flags) = self.subject;
        let report = crate::check::security::run(&flags.of_any_node()?, crate::units::now() / 1000);
        output::say(report.text)?;
        if report.dangers > 0 { Err(Exit(1).into()) } else { Ok(()) }
    }
}
