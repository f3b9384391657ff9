//! A self-signed certificate for the loopback address, which brokers serve and clients trust.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{PerfError, system};

/// It protects a key that lives for one run.
const PASSWORD: &str = "ringbolt";

/// A PKCS12 file.
#[derive(Clone, Debug)]
pub struct KeyStore(PathBuf);

impl KeyStore {
    /// Makes one in `dir` with Java's `keytool`.
    pub fn create(dir: &Path) -> Result<KeyStore, PerfError> {
        let path = dir.join("keys.p12");
        let mut keytool = Command::new("keytool");
        keytool.args([
            "-genkeypair",
            "-keyalg",
            "EC",
            "-dname",
            "CN=perf",
            "-ext",
            "san=ip:127.0.0.1",
        ]);
        keytool.args(["-storepass", PASSWORD, "-keystore"]).arg(&path);
        let made = keytool.output().map_err(system("running keytool"))?;
        if !made.status.success() {
            let said = String::from_utf8_lossy(&made.stdout);
            return Err(PerfError::Broker(format!("keytool makes no key: {}", said.trim())));
        }
        Ok(KeyStore(path))
    }

    /// The addition to a node's `listeners`, and the further lines of its settings. Both are empty without a store.
    pub fn settings(store: Option<&KeyStore>, port: u16) -> (String, String) {
        let lines = |it: &KeyStore| it.properties("keystore").map(|line| line + "\n").concat();
        store.map(|it| (format!(",SSL://127.0.0.1:{port}"), lines(it))).unwrap_or_default()
    }

    /// The properties that name it as `keystore` or `truststore`.
    pub fn properties(&self, role: &str) -> [String; 3] {
        [
            format!("ssl.{role}.location={}", self.0.display()),
            format!("ssl.{role}.password={PASSWORD}"),
            format!("ssl.{role}.type=PKCS12"),
        ]
    }
}
