//! S3's protocol. `rusty-s3` signs URLs and parses listings, and ureq sends them. Neither looks for credentials.

use std::io::Read;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use security::Secret;
use security::ureq::http::Response;
use security::ureq::{self, Agent, Body};

use super::credentials::{AccessKeys, CredentialsFile, Signer};
use super::{Answer, Blocking, Cause, Fault, Operation, listing, refusal};

/// How long a signature holds. It covers clocks that differ by as much as S3 allows.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);
/// Most bytes of an object that is read whole, or of a listing.
const WHOLE_BYTES_MAX: u64 = 512 << 20;
const ERROR_BYTES_MAX: u64 = 16 << 10;
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const KMS_KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// A server, a bucket there, and the keys to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Settings {
    /// `http://HOST[:PORT]` or `https://HOST[:PORT]`.
    pub endpoint: String,
    /// The bucket's name.
    pub bucket: String,
    /// The region that requests are signed for.
    pub region: String,
    /// Whether the bucket's name goes into the path, and not before the host's.
    pub is_path_style: bool,
    /// The id of the access key.
    pub key_id: Secret,
    /// Its secret.
    pub secret: Secret,
    /// A file with the authorities to trust in place of the system's.
    pub trust_store: Option<String>,
    /// The longest time in which a request makes no progress.
    pub timeout: Duration,
    /// The token of a temporary key; empty otherwise.
    pub session_token: Secret,
    /// It stands in for the key above.
    pub credentials_file: Option<CredentialsFile>,
    /// The encryption that the server is asked for, such as `AES256`; empty: none.
    pub encryption: String,
    /// The key for `aws:kms`; empty: the server's default.
    pub kms_key_id: String,
}

impl S3Settings {
    /// Why the endpoint and the name make no address, if they do not.
    pub fn check(&self) -> Result<(), String> {
        self.address().map(drop)
    }

    fn address(&self) -> Result<rusty_s3::Bucket, String> {
        const FORM: &str =
            "write https://HOST[:PORT] or http://HOST[:PORT], without a user or a query";
        let endpoint = self.endpoint.parse().ok().filter(|_| !self.endpoint.contains(['@', '?']));
        let style = if self.is_path_style { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let bucket = rusty_s3::Bucket::new(
            endpoint.ok_or(FORM)?,
            style,
            self.bucket.clone(),
            self.region.clone(),
        );
        bucket.map_err(|error| match self.is_path_style {
            true => format!("{error}; {FORM}"),
            false => format!("{error}; {FORM}, and for an IP address enable path style access"),
        })
    }
}

pub(super) struct S3 {
    bucket: rusty_s3::Bucket,
    signer: Signer,
    agent: Agent,
    /// The headers that ask for encryption.
    encryption: Vec<(&'static str, String)>,
    /// The server has said of the last object that it is encrypted.
    has_encrypted: AtomicBool,
}

impl std::fmt::Debug for S3 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the bucket {}", self.bucket.name())
    }
}

impl Blocking for S3 {
    fn run(&self, operation: Operation) -> Result<Answer, Fault> {
        let (keys, failure) = self.signer.credentials();
        let answer = match operation {
            Operation::Put(key, bytes) => self.put(&keys, &key, &bytes).map(|()| Answer::default()),
            Operation::Get(key, range) => self.get(&keys, &key, range),
            Operation::List(prefix, after) => self.list(&keys, &prefix, &after),
            Operation::Delete(key) => self.delete(&keys, &key).map(|()| Answer::default()),
        };
        answer.map_err(|fault| match failure {
            Some(why) if fault.cause == Cause::Denied => {
                Fault::new(fault.cause, format!("{fault}, and no newer keys can be read: {why}"))
            }
            _ => fault,
        })
    }
}

impl S3 {
    pub(super) fn new(settings: &S3Settings) -> Result<S3, String> {
        let bucket = settings.address()?;
        let host = bucket.base_url().host_str().unwrap_or_default();
        let agent =
            security::transfer_agent(host, settings.trust_store.as_deref(), settings.timeout)?;
        let keys = AccessKeys {
            id: settings.key_id.clone(),
            secret: settings.secret.clone(),
            session_token: settings.session_token.clone(),
        };
        let signer = Signer::new(&keys, settings.credentials_file.clone())?;
        let headers = [(ENCRYPTION, &settings.encryption), (KMS_KEY_ID, &settings.kms_key_id)];
        let asked = headers.into_iter().filter(|(_, value)| !value.is_empty());
        let encryption = asked.map(|(name, value)| (name, value.clone())).collect();
        Ok(S3 { bucket, signer, agent, encryption, has_encrypted: AtomicBool::new(false) })
    }

    fn put(&self, keys: &Credentials, key: &str, bytes: &[u8]) -> Result<(), Fault> {
        // A server may ignore the headers. It shows that with an object which has no records.
        if !self.encryption.is_empty() && !self.has_encrypted.load(Ordering::Relaxed) {
            let trial = format!("{key}-trial");
            let tried = self.send(keys, &trial, b"trial");
            _ = self.delete(keys, &trial);
            tried?;
        }
        self.send(keys, key, bytes)
    }

    fn send(&self, keys: &Credentials, key: &str, bytes: &[u8]) -> Result<(), Fault> {
        // The signature does not cover the body.
        let digest = ("content-md5", BASE64_STANDARD.encode(Md5::digest(bytes)));
        let headers = || self.encryption.iter().chain([&digest]);
        let mut put = self.bucket.put_object(Some(keys), key);
        headers().for_each(|(name, value)| put.headers_mut().insert(*name, value));
        let request = self.agent.put(put.sign(SIGNED_FOR).as_str());
        let response =
            headers().fold(request, |it, (name, value)| it.header(*name, value)).send(bytes);
        let applied = response.as_ref().ok().and_then(|it| it.headers().get(ENCRYPTION)).cloned();
        body(response, key, ERROR_BYTES_MAX)?;
        let Some((_, asked)) = self.encryption.first() else { return Ok(()) };
        let has_encrypted = applied.is_some_and(|applied| applied == **asked);
        self.has_encrypted.store(has_encrypted, Ordering::Relaxed);
        let why = || format!("the server does not confirm the encryption {asked}");
        if has_encrypted { Ok(()) } else { Err(Fault::new(Cause::Refused, why())) }
    }

    fn get(
        &self,
        keys: &Credentials,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<Answer, Fault> {
        let mut request =
            self.agent.get(self.bucket.get_object(Some(keys), key).sign(SIGNED_FOR).as_str());
        if let Some(Range { start, end }) = range {
            request = request.header("range", format!("bytes={start}-{}", end - 1));
        }
        let bytes =
            body(request.call(), key, range.map_or(WHOLE_BYTES_MAX, |it| it.end - it.start))?;
        Ok(Answer { bytes, ..Answer::default() })
    }

    fn list(&self, keys: &Credentials, prefix: &str, after: &str) -> Result<Answer, Fault> {
        let mut list = self.bucket.list_objects_v2(Some(keys));
        list.with_prefix(prefix);
        if !after.is_empty() {
            list.with_start_after(after);
        }
        loop {
            let response = self.agent.get(list.sign(SIGNED_FOR).as_str()).call();
            let text = body(response, prefix, WHOLE_BYTES_MAX)?;
            match listing::parse(&String::from_utf8_lossy(&text), after)? {
                // A bucket with versions may have a page of nothing but deleted keys.
                (keys, Some(token)) if keys.is_empty() => list.with_continuation_token(token),
                (keys, token) => {
                    return Ok(Answer { keys, has_more: token.is_some(), ..Answer::default() });
                }
            }
        }
    }

    fn delete(&self, keys: &Credentials, key: &str) -> Result<(), Fault> {
        let url = self.bucket.delete_object(Some(keys), key).sign(SIGNED_FOR);
        match body(self.agent.delete(url.as_str()).call(), key, ERROR_BYTES_MAX) {
            Err(fault) if fault.cause != Cause::Missing => Err(fault),
            _ => Ok(()),
        }
    }
}

/// Up to `bytes_max` of a successful response.
fn body(
    response: Result<Response<Body>, ureq::Error>,
    key: &str,
    bytes_max: u64,
) -> Result<Vec<u8>, Fault> {
    let unreachable =
        |why: String| Fault::new(Cause::Unreachable, format!("the server does not answer: {why}"));
    let response = response.map_err(|error| match error {
        ureq::Error::BadUri(_) | ureq::Error::RequireHttpsOnly(_) => {
            unreachable("its address is invalid".into())
        }
        ureq::Error::Timeout(_) => unreachable("the request has timed out".into()),
        error => unreachable(error.to_string()),
    })?;
    let (skew, status, body) = (skew(&response), response.status(), response.into_body());
    let bytes_max = if status.is_success() { bytes_max } else { ERROR_BYTES_MAX };
    let mut bytes = Vec::with_capacity(body.content_length().unwrap_or(0).min(bytes_max) as usize);
    // One more, so that the end is seen and the connection is kept.
    let read = body.into_reader().take(bytes_max + 1).read_to_end(&mut bytes);
    match status.is_success() {
        true => read.map(|_| bytes).map_err(|error| unreachable(error.to_string())),
        false => Err(refusal::fault(status.as_u16(), &String::from_utf8_lossy(&bytes), key, skew)),
    }
}

/// The distance between the server's clock and this machine's.
fn skew(response: &Response<Body>) -> Option<Duration> {
    let date = httpdate::parse_http_date(response.headers().get("date")?.to_str().ok()?).ok()?;
    Some(SystemTime::now().duration_since(date).unwrap_or_else(|ahead| ahead.duration()))
}
