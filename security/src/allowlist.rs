//! The guard for client properties that arrive over the wire, as those of a link do.
//!
//! Their sender also chooses the server, which receives the tokens and sees the identities that they name. So they
//! may use no file, address or credential of the node unless its own configuration lists it. The check compares
//! texts and precedes all IO: a refusal tells nothing about the file system.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use crate::java_options::JAAS_FILE;
use crate::settings::{ExternalLogin, Outbound, Properties, Scope, Wrong, items};
use crate::{Connector, jaas};

/// The setting that lists key stores, trust stores, keytabs, ticket caches and JAAS files.
pub const FILES: &str = "link.allowed.files";
/// The setting that lists token endpoints. A file among them is sent as it is, so [`FILES`] does not count for it.
pub const URLS: &str = "link.allowed.urls";
/// The setting that lists the credentials which the node has from its environment.
pub const CREDENTIALS: &str = "link.allowed.credentials";
/// The entry of [`CREDENTIALS`] for the default ticket cache and client keytab of the node's process.
pub const KERBEROS: &str = "kerberos";

/// The beginning of the text of every [`Unlisted`].
const UNLISTED: &str = "the link needs a permission";

/// Something of the node that a client's settings use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource<'a> {
    File(&'a Path),
    Url(&'a str),
    DefaultKerberos,
}

impl Resource<'_> {
    /// The setting and the entry that allow it.
    fn entry(self) -> (&'static str, String) {
        match self {
            Resource::File(path) => (FILES, path.display().to_string()),
            Resource::Url(url) => (URLS, url.into()),
            Resource::DefaultKerberos => (CREDENTIALS, KERBEROS.into()),
        }
    }
}

/// All that a connector with these settings opens or uses, except the system's authorities.
///
/// Here and in each `resources` that this calls, the pattern names every field. So a new one does not compile
/// until it is accounted for.
fn resources(outbound: &Outbound) -> Vec<Resource<'_>> {
    let Outbound { tls, login: _, external } = outbound;
    let mut all = Vec::from_iter(tls.iter().flat_map(|tls| tls.resources()));
    match external {
        Some(ExternalLogin::Bearer(bearer)) => all.extend(bearer.resources()),
        Some(ExternalLogin::Kerberos(kerberos)) => all.extend(kerberos.resources()),
        None => {}
    }
    all
}

/// The files, addresses and credentials that a node's operator has opened to links. By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowlist {
    /// Each entry with its setting.
    entries: BTreeSet<(&'static str, String)>,
}

impl Allowlist {
    /// Reads [`FILES`], [`URLS`] and [`CREDENTIALS`] from `value_of`.
    pub fn of_settings<'v>(value_of: impl Fn(&str) -> Option<&'v str>) -> Allowlist {
        let mut allowlist = Allowlist::default();
        for setting in [FILES, URLS, CREDENTIALS] {
            allowlist.allow(setting, value_of(setting).unwrap_or(""));
        }
        allowlist
    }

    /// Adds the entries in the value of one of those settings.
    pub fn allow(&mut self, setting: &'static str, value: &str) {
        self.entries.extend(items(value).map(|entry| (setting, entry.to_owned())));
    }

    /// As [`Connector::of_client`], if the properties use only what is listed.
    pub fn connector(&self, properties: &BTreeMap<String, String>) -> Result<Connector, String> {
        let outbound = self.parse(properties).map_err(|unlisted| unlisted.to_string())?;
        Connector::load(&outbound.map_err(|Wrong { key, why }| format!("{key}: {why}"))?)
    }

    /// The entries that the properties lack. Invalid properties lack none: they yield no connector.
    pub fn check(&self, properties: &BTreeMap<String, String>) -> Result<(), Unlisted> {
        self.parse(properties).map(drop)
    }

    fn parse(
        &self,
        properties: &BTreeMap<String, String>,
    ) -> Result<Result<Outbound, Wrong>, Unlisted> {
        // This leaves out Java's options, such as a proxy: only a process's own environment sets those.
        let counts = |key: &str| {
            key == JAAS_FILE || ["security.", "ssl.", "sasl."].iter().any(|it| key.starts_with(it))
        };
        let all = properties.iter().filter(|(key, _)| counts(key));
        let all: Properties = all.map(|(key, text)| (key.clone(), text.as_str().into())).collect();
        // Parsing reads this file, and no other.
        self.permit(jaas::file(&Scope::of(&all, None)).map(|it| Resource::File(it.as_ref())))?;
        let outbound = Outbound::of_client(&all);
        self.permit(outbound.iter().flat_map(resources))?;
        Ok(outbound)
    }

    fn permit<'r>(&self, used: impl IntoIterator<Item = Resource<'r>>) -> Result<(), Unlisted> {
        let mut missing = BTreeMap::<_, BTreeSet<_>>::new();
        for needed in used.into_iter().map(Resource::entry) {
            if !self.entries.contains(&needed) {
                missing.entry(needed.0).or_default().insert(needed.1);
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(Unlisted { missing }) }
    }
}

/// The entries that an [`Allowlist`] lacks. Its text names the lines to add.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unlisted {
    /// The entries by their setting.
    missing: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Unlisted {
    /// Whether a problem in a link's status is the text of one.
    pub fn is_text(problem: &str) -> bool {
        problem.starts_with(UNLISTED)
    }
}

/// Whether an entry means itself in a file of settings. An operator pastes the line, and the link's author must not
/// get a second entry, a second line or a placeholder into it.
fn is_literal(entry: &str) -> bool {
    let is_special = |c: char| c.is_control() || [',', '\\', '`'].contains(&c);
    !entry.is_empty()
        && entry == entry.trim()
        && !entry.contains(is_special)
        && !entry.contains("${")
}

impl fmt::Display for Unlisted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for (setting, entries) in &self.missing {
            let entries = Vec::from_iter(entries.iter().map(String::as_str));
            if !entries.iter().all(|entry| is_literal(entry)) {
                return write!(
                    f,
                    "{UNLISTED} in {setting}, for a name that is empty or has a comma or another \
                     special character: choose a plain name"
                );
            }
            lines.push(format!("`{setting}={}`", entries.join(",")));
        }
        let lines = lines.join(" and ");
        write!(f, "{UNLISTED}: add {lines} to each broker's configuration, and restart it")
    }
}

impl std::error::Error for Unlisted {}
