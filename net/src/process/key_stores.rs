//! The copy of a broker's dynamic key stores and trust stores in its first log directory.
//!
//! The metadata has those settings, but a broker may need its stores to reach the controllers. So the copy counts from
//! the start. The files that the configuration names may be gone by then.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use security::Settings;
use security::settings::Properties;

use crate::broker::key_stores::allowed;
use crate::config::Shown;
use crate::config::properties::{self, escape};

const FILE: &str = "stores.properties";

/// Replaces the copy.
pub(super) fn keep(dir: &Path, stores: &Properties) {
    let write = || -> io::Result<()> {
        // Only its owner may read such a file, which matters for the passwords.
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        for (key, text) in stores {
            writeln!(file, "{key}={}", escape(text.expose_text()))?;
        }
        file.as_file().sync_all()?;
        file.persist(dir.join(FILE))?;
        File::open(dir)?.sync_all()
    };
    if let Err(error) = write() {
        tracing::warn!(%error, "the next start will begin with the previous key and trust stores");
    }
}

/// The stores that were last in use, if the configuration still allows them.
pub(super) fn kept(dir: &Path, security: &Settings, settings: &[Shown]) -> Properties {
    let Ok(text) = fs::read_to_string(dir.join(FILE)) else { return Properties::new() };
    let parsed = properties::parse(&text).map_err(|_| "it is damaged".to_owned());
    let dynamic =
        parsed.map(|all| BTreeMap::from_iter(all.into_iter().map(|it| (it.key, it.value))));
    dynamic.and_then(|dynamic| allowed(security, settings, &dynamic)).unwrap_or_else(|why| {
        tracing::warn!("{FILE} is ignored: {why}");
        Properties::new()
    })
}
