//! A link's client properties. They arrive over the wire, so a node uses them only through its [`Allowlist`].

use std::collections::BTreeMap;

use config::properties;
use security::Connector;
use security::allowlist::{Allowlist, Unlisted};

fn parse(client: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = std::str::from_utf8(client).map_err(|_| "the properties are not UTF-8")?;
    let entries =
        properties::parse(text).map_err(|it| format!("line {}: {}", it.line, it.reason))?;
    Ok(entries.into_iter().map(|it| (it.key, it.value)).collect())
}

/// The TLS settings and the login in the caller's own properties. It reads any file that they name, so a node
/// calls [`allowed_connector`].
pub fn connector(client: &[u8]) -> Result<Connector, String> {
    Connector::of_client(&parse(client)?)
}

/// The TLS settings and the login in a link's properties, if they use only what is listed.
pub fn allowed_connector(client: &[u8], allowlist: &Allowlist) -> Result<Connector, String> {
    allowlist.connector(&parse(client)?)
}

/// The entries that a link's properties lack. See [`Allowlist::check`].
pub fn check_allowed(client: &[u8], allowlist: &Allowlist) -> Result<(), Unlisted> {
    parse(client).map_or(Ok(()), |properties| allowlist.check(&properties))
}
