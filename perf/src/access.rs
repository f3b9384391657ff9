//! The way into a running cluster: its addresses, and the TLS and login of `--command-config`.
//!
//! A run measures either running clusters or brokers of its own, so one connector serves the whole process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use client::admin::Target;
use config::properties;
use nix::sys::memfd::{MFdFlags, memfd_create};
use security::{Connector, java_options};
use serde::{Deserialize, Serialize};

use crate::error::{PerfError, named, system};

/// The variable that stands for `--command-config`, as in the `ringbolt` command.
const VARIABLE: &str = "RINGBOLT_COMMAND_CONFIG";
/// The properties whose files travel to the workers.
const STORES: [&str; 2] = ["ssl.keystore.location", "ssl.truststore.location"];

static INSTALLED: OnceLock<Installed> = OnceLock::new();

struct Installed {
    connector: Arc<Connector>,
    trust_store: Option<String>,
    /// The stores in memory.
    _files: Vec<File>,
}

/// A Kafka client's properties. It has secrets, and so no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Access {
    properties: BTreeMap<String, String>,
    /// The contents of the [`STORES`], by property, once they are packed.
    stores: BTreeMap<String, Vec<u8>>,
}

impl Access {
    /// Reads the file of the flag or else of the variable, and has all further connections use it.
    pub fn open(flag: Option<&Path>) -> Result<Access, PerfError> {
        let variable = std::env::var_os(VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from);
        let Some(path) = flag.or(variable.as_deref()) else {
            return Access::default().install().map(|()| Access::default());
        };
        let wrong = |why: String| PerfError::Usage(format!("{}: {why}", path.display()));
        let text = properties::read(path).map_err(named("reading", path))?;
        let entries = properties::parse(&text);
        let entries = entries.map_err(|it| wrong(format!("line {}: {}", it.line, it.reason)))?;
        let mut properties = BTreeMap::from_iter(entries.into_iter().map(|it| (it.key, it.value)));
        let options = java_options::of_process().into_iter();
        properties.extend(options.map(|(key, value)| (key, value.expose_text().to_owned())));
        let access = Access { properties, stores: BTreeMap::new() };
        access.install().map_err(|error| wrong(error.to_string()))?;
        Ok(access)
    }

    /// Its `bootstrap.servers`.
    pub fn bootstrap(&self) -> Result<String, PerfError> {
        let why = "--command-config has no bootstrap.servers: name the cluster with --bootstrap";
        self.properties.get("bootstrap.servers").cloned().ok_or(PerfError::Usage(why.into()))
    }

    /// The same with the contents of its key store and its trust store, for another machine.
    pub fn packed(&self) -> Result<Access, PerfError> {
        let mut packed = self.clone();
        let has_tls = !matches!(connector().map(|it| it.tls("localhost")), None | Some(Ok(None)));
        for key in STORES.into_iter().filter(|_| has_tls) {
            if let Some(path) = self.properties.get(key).filter(|it| !it.is_empty()) {
                let bytes = fs::read(path).map_err(named("reading", path.as_ref()))?;
                packed.stores.insert(key.to_owned(), bytes);
            }
        }
        Ok(packed)
    }

    /// Has all further connections of this process use it. Packed stores stay in memory.
    pub fn install(&self) -> Result<(), PerfError> {
        let (mut properties, mut files) = (self.properties.clone(), Vec::new());
        for (key, bytes) in &self.stores {
            let file = memfd_create("store", MFdFlags::MFD_CLOEXEC).map(File::from);
            let mut file = file.map_err(|errno| system("keeping a store")(errno.into()))?;
            file.write_all(bytes).map_err(system("keeping a store"))?;
            properties.insert(key.clone(), format!("/proc/self/fd/{}", file.as_raw_fd()));
            files.push(file);
        }
        let connector = Connector::of_client(&properties).map_err(PerfError::Usage)?.into();
        let trust_store = properties.remove("ssl.truststore.location");
        INSTALLED.get_or_init(|| Installed { connector, trust_store, _files: files });
        Ok(())
    }
}

/// The connector, if this process measures running clusters.
pub fn connector() -> Option<&'static Connector> {
    INSTALLED.get().map(|it| &*it.connector)
}

/// The file of the authorities that it trusts, unless they are the system's.
pub fn trust_store() -> Option<&'static str> {
    INSTALLED.get()?.trust_store.as_deref()
}

/// The way to the brokers of `HOST:PORT,…`, with the connector of this process.
pub fn target(list: &str) -> Target {
    let connector = INSTALLED.get().map(|it| it.connector.clone()).unwrap_or_default();
    Target { connector, ..Target::plain(list) }
}

#[test]
fn addresses_are_read_as_clients_write_them() {
    assert_eq!(target("a, SSL://b:1,[::1],").bootstrap, ["a:9092", "b:1", "[::1]:9092"]);
    assert_eq!(["::1", "a"].map(|host| client::admin::address(host, 2)), ["[::1]:2", "a:2"]);
}
