//! `ringbolt check`: prints the findings about a node's settings and machine, or about a node's security.

use std::fmt::Write as _;
use std::io::IsTerminal;
use std::path::Path;

use config::ConfigError;

use super::output::{self, Format};
use super::settings::{Flags, INSTALLED};
use super::{Exit, Outcome};
use crate::check::{
    Finding, Level, Machine, Probes, Section, bucket, examine, key_stores, security, settings,
};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Line {
    #[command(subcommand)]
    subject: Option<Subject>,
    /// Change the kernel's settings where that is safe; it needs root, and lasts until a reboot
    #[arg(long)]
    fix: bool,
    /// A table for people, or JSON for scripts
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    flags: Flags,
}

#[derive(clap::Subcommand, Debug)]
enum Subject {
    /// Tell what is open to whom. The exit code is 1 if there is a danger.
    Security(Flags),
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (text, dangers) = match &self.subject {
            None => machine(&self)?,
            Some(Subject::Security(flags)) => {
                let report = security::run(&flags.of_any_node()?, config::units::now() / 1000);
                (report.text, report.dangers)
            }
        };
        output::say(text)?;
        if dangers > 0 { Err(Exit(1).into()) } else { Ok(()) }
    }
}

/// The report about the settings and this machine, and the number of dangers that remain.
fn machine(line: &Line) -> Outcome<(String, usize)> {
    let (file, resolved) = (line.flags.file_to_examine(), line.flags.of_any_node());
    let is_installed = file.as_deref() == Some(Path::new(INSTALLED));
    let machine = Machine("/".into());
    let (review, problems, mut sections) = match resolved {
        Ok(resolved) => {
            // The checks then see the processors that the broker would.
            net::process::shards::confine(&resolved.config)?;
            let probes = output::progress("Timing flushes", |_| Probes::take(&resolved.config));
            let mut sections = examine(&machine, &resolved.config, &probes, is_installed);
            sections.extend(key_stores::examine(&resolved.config));
            let tried = |config| output::progress("Trying the bucket", |_| bucket::examine(config));
            sections.extend(resolved.bucket().map(tried));
            (resolved.review, Vec::new(), sections)
        }
        // Without valid settings it is unknown which drives and addresses to examine.
        Err(error) => {
            let ConfigError { problems, review } = *error.downcast::<ConfigError>()?;
            (review, problems, Vec::new())
        }
    };
    let of_settings = settings::examine(&review, &problems);
    if line.fix {
        sections.iter_mut().flat_map(|it| &mut it.findings).for_each(|it| it.fix(&machine));
    }
    let all = || sections.iter().chain([&of_settings]).flat_map(|section| &section.findings);
    let count = |level| all().filter(|finding| finding.level == level).count();
    let (dangers, warnings) = (count(Level::Danger), count(Level::Warning));
    let text = if line.format == Format::Json {
        let report = serde_json::json!({
            "keys": {
                "applied": review.applied, "ignored": review.ignored, "warnings": review.warnings,
                "must_change": Vec::from_iter(problems.iter().map(ToString::to_string)),
            },
            "settings": file, "sections": sections, "dangers": dangers, "warnings": warnings,
        });
        format!("{report:#}")
    } else {
        let fixable = all().filter(|finding| !finding.writes.is_empty()).count();
        let next = match (line.fix, count(Level::Fixed)) {
            (false, _) if fixable > 0 => format!(" As root, --fix mends {fixable} of them."),
            (_, 0) => String::new(),
            _ if is_installed => {
                " To repeat the fixes at each boot: systemctl enable ringbolt-tune".into()
            }
            _ => " The fixes last until the next boot.".into(),
        };
        let file = file.map_or("no file (see --config)".into(), |it| it.display().to_string());
        format!(
            "Settings: {file}\n{}\nDangers: {dangers}. Warnings: {warnings}.{next}",
            table([&of_settings].into_iter().filter(|it| !it.findings.is_empty()).chain(&sections))
        )
    };
    Ok((text, dangers))
}

fn table<'s>(sections: impl Iterator<Item = &'s Section>) -> String {
    let has_colour = std::io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let mut out = String::new();
    for Section { subject, findings } in sections {
        _ = writeln!(out, "\n{subject}");
        for Finding { check, level, text, remedy, .. } in findings {
            let (word, colour) = match level {
                Level::Ok => ("ok", 32),
                Level::Fixed => ("fixed", 32),
                Level::Note => ("note", 36),
                Level::Warning => ("WARNING", 33),
                Level::Danger => ("DANGER", 31),
            };
            let word =
                if has_colour { format!("\x1b[{colour}m{word:7}\x1b[0m") } else { word.into() };
            _ = writeln!(out, "  {word:7}  {check:12}  {text}");
            for line in remedy.iter().flat_map(|remedy| remedy.lines()) {
                _ = writeln!(
                    out,
                    "{:>23}  {line}",
                    if *level == Level::Fixed { "done:" } else { "do:" }
                );
            }
        }
    }
    out
}
