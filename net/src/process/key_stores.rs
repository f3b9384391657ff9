//! The copy of a broker's dynamic key stores and trust stores in each of its log directories.
//!
//! The metadata has those settings, but a broker may need its stores to reach the controllers. So the copy counts from
//! the start. The files that the configuration names may be gone by then.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use config::properties::escape;
use config::{BrokerConfig, properties};
use security::Settings;
use security::settings::Properties;

use crate::broker::shard::key_stores::allowed;
use crate::process::checks::newest;

const FILE: &str = "stores.properties";

/// Whether a node has run with dynamic settings for its stores.
pub fn has_dynamic_stores(config: &BrokerConfig) -> bool {
    config.log_dirs().iter().any(|dir| dir.join(FILE).metadata().is_ok_and(|it| it.len() > 0))
}

/// Replaces the copy in these directories.
pub(super) fn keep(dirs: &[PathBuf], stores: &Properties) {
    let write = |dir: &Path| -> io::Result<()> {
        // Only its owner may read such a file, which matters for the passwords.
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        for (key, text) in stores {
            writeln!(file, "{key}={}", escape(text.expose_text()))?;
        }
        file.as_file().sync_all()?;
        file.persist(dir.join(FILE))?;
        File::open(dir)?.sync_all()
    };
    for dir in dirs {
        if let Err(error) = write(dir) {
            tracing::warn!(dir = %dir.display(), %error,
                "the next start may begin with the previous key and trust stores");
        }
    }
}

/// The stores that were last in use, if there is a copy and the configuration still allows them.
pub(super) fn kept(dirs: &[PathBuf], security: &Settings) -> Option<Properties> {
    let text = fs::read_to_string(newest(dirs)?.join(FILE)).ok()?;
    let parsed = properties::parse(&text).map_err(|_| "it is damaged".to_owned());
    let dynamic =
        parsed.map(|all| BTreeMap::from_iter(all.into_iter().map(|it| (it.key, it.value))));
    let stores = dynamic.and_then(|dynamic| allowed(security, &dynamic));
    stores.inspect_err(|why| tracing::warn!("{FILE} is ignored: {why}")).ok()
}
