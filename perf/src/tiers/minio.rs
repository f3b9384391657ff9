//! A MinIO server on loopback, and plain requests to it.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use security::ureq::{self, Agent};

use crate::broker::{DataDir, free_ports};
use crate::cluster::view;
use crate::error::{PerfError, named, system};
use crate::process::Process;

const KEYS: (&str, &str) = ("perf", "perf-secret");
const PATIENCE: Duration = Duration::from_secs(60);

/// The server. It is killed when this is dropped.
pub struct Minio {
    _process: Process,
    endpoint: String,
    bucket: Bucket,
    credentials: Credentials,
    agent: Agent,
    data: DataDir,
}

impl Minio {
    /// Starts it, and creates a bucket.
    pub fn start(binary: &Path, parent: Option<&Path>) -> Result<Minio, PerfError> {
        let (data, address) = (DataDir::new(parent)?, format!("127.0.0.1:{}", free_ports(1)?[0]));
        let objects = data.path().join("objects");
        fs::create_dir(&objects).map_err(named("creating", &objects))?;
        let agent =
            security::lasting_agent("127.0.0.1", None, PATIENCE).map_err(PerfError::Usage)?;
        let mut command = Command::new(binary);
        command.arg("server").arg(&objects).args(["--address", &address]);
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", data.path());
        command.envs([("MINIO_ROOT_USER", KEYS.0), ("MINIO_ROOT_PASSWORD", KEYS.1)]);
        command.envs(
            ["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")),
        );
        let process =
            Process::start("MinIO (see --minio)", command, &data.path().join("minio.log"))?;
        let endpoint = format!("http://{address}");
        let url = endpoint.parse().expect("it is a URL");
        let bucket = Bucket::new(url, UrlStyle::Path, "perf", "us-east-1").expect("it has a host");
        let minio = Minio {
            _process: process,
            endpoint,
            bucket,
            credentials: Credentials::new(KEYS.0, KEYS.1),
            agent,
            data,
        };
        let url = minio.bucket.create_bucket(&minio.credentials).sign(PATIENCE);
        view::until("MinIO", || Ok(succeeded(minio.agent.put(url.as_str()).send_empty()).ok()))?;
        Ok(minio)
    }

    /// Where its data is.
    pub fn path(&self) -> &Path {
        self.data.path()
    }

    /// Its host and port.
    pub fn address(&self) -> &str {
        self.endpoint.trim_start_matches("http://")
    }

    /// The settings of a broker that uses it.
    pub fn settings(&self) -> Vec<String> {
        let all = [
            ("s3.endpoint.url", &*self.endpoint),
            ("s3.bucket.name", self.bucket.name()),
            ("s3.path.style.access.enabled", "true"),
            ("aws.access.key.id", KEYS.0),
            ("aws.secret.access.key", KEYS.1),
        ];
        all.map(|(name, value)| format!("rsm.config.storage.{name}={value}")).into()
    }

    /// A PUT without a checksum.
    pub fn put(&self, key: &str, bytes: &[u8]) -> Result<(), PerfError> {
        let url = self.bucket.put_object(Some(&self.credentials), key).sign(PATIENCE);
        succeeded(self.agent.put(url.as_str()).send(bytes)).map(drop)
    }

    /// A GET of a whole object, which replaces `bytes`.
    pub fn get(&self, key: &str, bytes: &mut Vec<u8>) -> Result<usize, PerfError> {
        let url = self.bucket.get_object(Some(&self.credentials), key).sign(PATIENCE);
        bytes.clear();
        succeeded(self.agent.get(url.as_str()).call())?
            .into_reader()
            .read_to_end(bytes)
            .map_err(system("reading from MinIO"))
    }

    /// A DELETE.
    pub fn delete(&self, key: &str) -> Result<(), PerfError> {
        let url = self.bucket.delete_object(Some(&self.credentials), key).sign(PATIENCE);
        succeeded(self.agent.delete(url.as_str()).call()).map(drop)
    }
}

fn succeeded(
    response: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
) -> Result<ureq::Body, PerfError> {
    let why = match response {
        Ok(response) if response.status().is_success() => return Ok(response.into_body()),
        Ok(response) => response.status().to_string(),
        Err(error) => error.to_string(),
    };
    Err(system("asking MinIO")(io::Error::other(why)))
}
