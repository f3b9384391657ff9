//! Key stores and trust stores that clients set while a node runs (KIP-226).
//!
//! A store lends its identity, or decides who is let in. So a client may name only the listener's own files, and those
//! that the node's configuration lists. The check compares texts and precedes all IO.

use std::collections::BTreeMap;
use std::path::Path;

use crate::settings::{Properties, Scope, Settings, items};
use crate::tls::TlsSettings;

/// The setting that lists those files.
pub const ALLOWED_FILES: &str = "ssl.dynamic.allowed.files";

/// The settings that may change, each behind `listener.name.LISTENER.`.
pub const NAMES: [&str; 7] = [
    "ssl.key.password",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// The listener and the one of [`NAMES`] that a key consists of.
pub fn split(key: &str) -> Option<(&str, &'static str)> {
    let rest = key.strip_prefix("listener.name.")?;
    NAMES.into_iter().find_map(|name| Some((rest.strip_suffix(name)?.strip_suffix('.')?, name)))
}

/// The settings of stores among a node's dynamic ones.
pub fn among(dynamic: &BTreeMap<String, String>) -> Properties {
    let stores = dynamic.iter().filter(|(key, _)| split(key).is_some());
    stores.map(|(key, text)| (key.clone(), text.as_str().into())).collect()
}

/// Checks that each setting is of a listener with TLS, and names no file beyond the list `allowed`.
pub fn check(settings: &Settings, allowed: &str, stores: &Properties) -> Result<(), String> {
    for (key, text) in stores {
        let (listener, name) =
            split(key).ok_or_else(|| format!("{key} is no setting of a store"))?;
        let found = settings.listeners.iter().find(|it| it.0.to_ascii_lowercase() == listener);
        let tls = found.and_then(|it| it.1.tls.as_ref());
        let tls = tls.ok_or_else(|| {
            format!(
                "{key}: this broker has no listener with TLS whose name is {listener} in lower case"
            )
        })?;
        let path = text.expose_text().trim();
        if name.ends_with(".location")
            && !items(allowed).any(|it| it == path)
            && !tls.files().any(|it| it == Path::new(path))
        {
            return Err(format!(
                "{key}: the file is not in {ALLOWED_FILES} of this broker's configuration"
            ));
        }
    }
    Ok(())
}

/// The TLS settings of `listener`, or of connections to it, with the `stores` in place of their own.
pub(crate) fn applied(
    tls: &TlsSettings,
    listener: Option<&str>,
    stores: &Properties,
) -> Result<TlsSettings, String> {
    tls.with_stores(&Scope::of(stores, listener))
        .map_err(|wrong| format!("{}: {}", wrong.key, wrong.why))
}
