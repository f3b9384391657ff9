//! The keys that sign requests: from the settings, or from a file that is renewed while the broker runs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rusty_s3::Credentials;
use security::Secret;

/// The file is read again when its keys are used after this time.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// An access key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessKeys {
    /// Its id.
    pub id: Secret,
    /// Its secret.
    pub secret: Secret,
    /// The token of a temporary one; empty otherwise.
    pub session_token: Secret,
}

/// A file with an access key.
#[derive(Clone, Debug)]
pub struct CredentialsFile {
    /// Its path.
    pub path: PathBuf,
    /// Reads it. The error must not quote it.
    pub read: fn(&Path) -> Result<AccessKeys, String>,
}

impl PartialEq for CredentialsFile {
    fn eq(&self, other: &CredentialsFile) -> bool {
        self.path == other.path
    }
}

impl Eq for CredentialsFile {}

/// The newest keys that could be read.
pub(super) struct Signer {
    file: Option<CredentialsFile>,
    newest: Mutex<Newest>,
}

struct Newest {
    credentials: Arc<Credentials>,
    read_at: Instant,
    /// Why the file was of no use then.
    failure: Option<String>,
}

impl Signer {
    pub(super) fn new(keys: &AccessKeys, file: Option<CredentialsFile>) -> Result<Signer, String> {
        let of_file = file.as_ref().map(|file| (file.read)(&file.path)).transpose()?;
        let credentials = credentials_of(of_file.as_ref().unwrap_or(keys));
        let newest = Newest { credentials, read_at: Instant::now(), failure: None };
        Ok(Signer { file, newest: Mutex::new(newest) })
    }

    /// The keys for a request, and why they are not those of the file, if they are not. The file may be half written.
    pub(super) fn credentials(&self) -> (Arc<Credentials>, Option<String>) {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = self.file.as_ref().filter(|_| newest.read_at.elapsed() >= FRESH_FOR) {
            let read = (file.read)(&file.path);
            newest.failure = read.map(|keys| newest.credentials = credentials_of(&keys)).err();
            newest.read_at = Instant::now();
        }
        (newest.credentials.clone(), newest.failure.clone())
    }
}

fn credentials_of(keys: &AccessKeys) -> Arc<Credentials> {
    let (id, secret) = (keys.id.expose_text(), keys.secret.expose_text());
    Arc::new(match keys.session_token.expose_text() {
        "" => Credentials::new(id, secret),
        token => Credentials::new_with_token(id, secret, token),
    })
}

#[test]
fn a_renewed_file_counts_and_a_broken_one_leaves_the_last_keys() {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    let read = |path: &Path| match std::fs::read_to_string(path).unwrap().as_str() {
        "" => Err("it is empty".to_owned()),
        text => Ok(AccessKeys { id: text.into(), secret: "s".into(), session_token: text.into() }),
    };
    let file = CredentialsFile { path: path.to_path_buf(), read };
    assert!(Signer::new(&AccessKeys::default(), Some(file.clone())).is_err());
    std::fs::write(&path, "first").unwrap();
    let signer = Signer::new(&AccessKeys::default(), Some(file)).unwrap();
    for (text, has_failed) in [("second", false), ("", true)] {
        std::fs::write(&path, text).unwrap();
        signer.newest.lock().unwrap().read_at -= FRESH_FOR;
        let (keys, failure) = signer.credentials();
        let expected = ("second", Some("second"), has_failed);
        assert_eq!((keys.key(), keys.token(), failure.is_some()), expected);
    }
}
