//! Tells which settings apply, which are ignored, and which must change before the node starts.

use std::collections::BTreeSet;

use config::{Problem, Review};

use super::{Finding, Level, Section};

/// Names are listed on lines of about so many characters.
const LINE_CHARS_MAX: usize = 90;

/// The findings about the given settings. There are none if nothing was given.
pub(crate) fn examine(review: &Review, problems: &[Problem]) -> Section {
    let applied = lines(&review.applied).map(|line| Finding::new("applies", Level::Ok, line));
    let ignored = lines(&review.ignored).map(|line| Finding::new("ignored", Level::Note, line));
    let warnings = review.warnings.iter().map(|it| Finding::new("differs", Level::Warning, it));
    let dangers =
        problems.iter().map(|it| Finding::new("must change", Level::Danger, it.to_string()));
    let findings = applied.chain(ignored).chain(warnings).chain(dangers).collect();
    Section { subject: "settings".into(), findings }
}

fn lines(names: &BTreeSet<String>) -> impl Iterator<Item = String> {
    let mut lines: Vec<String> = Vec::new();
    for name in names {
        match lines.last_mut().filter(|line| line.len() + name.len() < LINE_CHARS_MAX) {
            Some(line) => line.extend([", ", name]),
            None => lines.push(name.clone()),
        }
    }
    lines.into_iter()
}
