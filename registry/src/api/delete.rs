//! Deletes versions. A soft deletion hides them, and records can still be read. Only a permanent one frees them.

use std::sync::Arc;

use super::call::{Call, LATEST, version_number};
use super::error::{REFERENCED, Result, SUBJECT_NOT_SOFT_DELETED, SUBJECT_SOFT_DELETED};
use super::error::{VERSION_NOT_SOFT_DELETED, VERSION_SOFT_DELETED};
use super::{Action, Error, Outcome, settings};
use crate::record::{Change, Key, Kind, Version};
use crate::schema::VersionKey;
use crate::state::Entry;
use crate::subject::Subject;

pub(super) fn subject(call: &Call<'_>, subject: &str) -> Result<Outcome> {
    let subject = call.subject_for(Action::Delete, subject)?;
    let (is_permanent, all) = (call.flag("permanent"), call.versions(&subject, true));
    let last = all.last().ok_or_else(|| Error::no_subject(&subject))?.version.key.clone();
    let alive = Vec::from_iter(all.iter().filter(|it| !it.version.deleted).cloned());
    settings::ensure_writable(call, &subject)?;
    if is_permanent && !alive.is_empty() {
        let why =
            format!("Subject '{subject}' was not deleted first before being permanently deleted.");
        return Err(Error::new(SUBJECT_NOT_SOFT_DELETED, why));
    } else if !is_permanent && alive.is_empty() {
        let why = format!(
            "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently."
        );
        return Err(Error::new(SUBJECT_SOFT_DELETED, why));
    }
    let doomed = if is_permanent { all } else { alive };
    ensure_unreferenced(call, &doomed, is_permanent)?;
    let mut changes = match is_permanent {
        true => tombstones(call, &subject, &doomed),
        false => vec![Change::DeleteSubject(last)],
    };
    for kind in [Kind::Config, Kind::Mode] {
        if is_permanent && call.state(|state| state.own_settings(kind, &subject).is_some()) {
            changes.push(Change::Tombstone(Key::Settings(kind, subject.clone())));
        }
    }
    Outcome::after(changes, Vec::from_iter(doomed.iter().map(|it| it.version.key.version)))
}

pub(super) fn version(call: &Call<'_>, subject: &str, at: &str) -> Result<Outcome> {
    let subject = call.subject_for(Action::Delete, subject)?;
    let key = VersionKey { subject: subject.clone(), version: version_number(at)? };
    let is_permanent = call.flag("permanent");
    let entry = call.version(&key, is_permanent || key.version != LATEST)?;
    let number = entry.version.key.version;
    settings::ensure_writable(call, &subject)?;
    let name = format!("Subject '{subject}' Version {number}");
    if is_permanent && !entry.version.deleted {
        let why = format!("{name} was not deleted first before being permanently deleted.");
        return Err(Error::new(VERSION_NOT_SOFT_DELETED, why));
    } else if !is_permanent && entry.version.deleted {
        let why = format!("{name} was soft deleted. Set permanent=true to delete permanently.");
        return Err(Error::new(VERSION_SOFT_DELETED, why));
    }
    let doomed = std::slice::from_ref(&entry);
    ensure_unreferenced(call, doomed, is_permanent)?;
    let changes = match is_permanent {
        true => tombstones(call, &subject, doomed),
        false => vec![Change::Version(Version { deleted: true, ..entry.version.clone() })],
    };
    Outcome::after(changes, number)
}

/// Compaction will erase these versions, so the highest id gets a record of its own.
fn tombstones(call: &Call<'_>, subject: &Subject, doomed: &[Arc<Entry>]) -> Vec<Change> {
    let highest = call.state(|state| state.highest_id(subject.context()));
    let each = doomed.iter().map(|it| Change::Tombstone(Key::Version(it.version.key.clone())));
    each.chain([Change::HighestId(subject.context().to_owned(), highest)]).collect()
}

/// A softly deleted importer still needs its references, so it stands in the way of a permanent deletion.
fn ensure_unreferenced(call: &Call<'_>, doomed: &[Arc<Entry>], is_permanent: bool) -> Result<()> {
    call.state(|state| {
        for key in doomed.iter().map(|it| &it.version.key) {
            let mut importers = state.importers(key).map(|it| &it.version);
            let is_left = |it: &&Version| {
                (is_permanent || !it.deleted)
                    && doomed.binary_search_by(|own| own.version.key.cmp(&it.key)).is_err()
            };
            if let Some(importer) = importers.find(is_left) {
                let why = format!(
                    "One or more references exist to version {} of '{}', such as from schema {}.",
                    key.version, key.subject, importer.id
                );
                return Err(Error::new(REFERENCED, why));
            }
        }
        Ok(())
    })
}
