//! S3's protocol. `rusty-s3` signs URLs and parses listings, and ureq sends them. Neither looks for credentials.

use std::io::Read;
use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};
use security::Secret;
use security::ureq::http::Response;
use security::ureq::{self, Agent, Body};

use super::{Answer, Blocking, Cause, Fault, Operation};

/// How long a signature holds. It covers clocks that differ by as much as S3 allows.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);
/// Most bytes of an object that is read whole, or of a listing.
const WHOLE_BYTES_MAX: u64 = 512 << 20;
const ERROR_BYTES_MAX: u64 = 16 << 10;

/// A server, a bucket there, and the keys to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
    /// The longest time for one request.
    pub timeout: Duration,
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
    credentials: Credentials,
    agent: Agent,
}

impl std::fmt::Debug for S3 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the bucket {}", self.bucket.name())
    }
}

impl Blocking for S3 {
    fn run(&self, operation: Operation) -> Result<Answer, Fault> {
        let (bucket, credentials) = (&self.bucket, Some(&self.credentials));
        match operation {
            Operation::Put(key, bytes) => {
                // The signature does not cover the body.
                let digest = BASE64_STANDARD.encode(Md5::digest(&*bytes));
                let mut put = bucket.put_object(credentials, &key);
                put.headers_mut().insert("content-md5", &digest);
                let request =
                    self.agent.put(put.sign(SIGNED_FOR).as_str()).header("content-md5", &digest);
                body(request.send(&*bytes), &key, ERROR_BYTES_MAX).map(|_| Answer::default())
            }
            Operation::Get(key, range) => {
                let mut request =
                    self.agent.get(bucket.get_object(credentials, &key).sign(SIGNED_FOR).as_str());
                if let Some(Range { start, end }) = range {
                    request = request.header("range", format!("bytes={start}-{}", end - 1));
                }
                let bytes = body(
                    request.call(),
                    &key,
                    range.map_or(WHOLE_BYTES_MAX, |it| it.end - it.start),
                )?;
                Ok(Answer { bytes, ..Answer::default() })
            }
            Operation::List(prefix, after) => self.list(&prefix, &after),
            Operation::Delete(key) => {
                let url = bucket.delete_object(credentials, &key).sign(SIGNED_FOR);
                match body(self.agent.delete(url.as_str()).call(), &key, ERROR_BYTES_MAX) {
                    Err(fault) if fault.cause != Cause::Missing => Err(fault),
                    _ => Ok(Answer::default()),
                }
            }
        }
    }
}

impl S3 {
    pub fn new(settings: &S3Settings) -> Result<S3, String> {
        let bucket = settings.address()?;
        let host = bucket.base_url().host_str().unwrap_or_default();
        let agent =
            security::lasting_agent(host, settings.trust_store.as_deref(), settings.timeout)?;
        let credentials =
            Credentials::new(settings.key_id.expose_text(), settings.secret.expose_text());
        Ok(S3 { bucket, credentials, agent })
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Answer, Fault> {
        let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
        list.with_prefix(prefix);
        if !after.is_empty() {
            list.with_start_after(after);
        }
        loop {
            let text = body(
                self.agent.get(list.sign(SIGNED_FOR).as_str()).call(),
                prefix,
                WHOLE_BYTES_MAX,
            )?;
            let listing = ListObjectsV2::parse_response(&String::from_utf8_lossy(&text));
            let listing = listing
                .map_err(|_| Fault::new(Cause::Refused, "the response is no listing of S3"))?;
            match listing.next_continuation_token {
                // A bucket with versions may have a page of nothing but deleted keys.
                Some(token) if listing.contents.is_empty() => list.with_continuation_token(token),
                token => {
                    let keys = listing.contents.into_iter().map(|it| it.key).collect();
                    return Ok(Answer { keys, has_more: token.is_some(), ..Answer::default() });
                }
            }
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
    let (status, body) = (response.status(), response.into_body());
    let bytes_max = if status.is_success() { bytes_max } else { ERROR_BYTES_MAX };
    let mut bytes = Vec::with_capacity(body.content_length().unwrap_or(0).min(bytes_max) as usize);
    // One more, so that the end is seen and the connection is kept.
    let read = body.into_reader().take(bytes_max + 1).read_to_end(&mut bytes);
    match status.is_success() {
        true => read.map(|_| bytes).map_err(|error| unreachable(error.to_string())),
        false => Err(refusal(status.as_u16(), &String::from_utf8_lossy(&bytes), key)),
    }
}

/// Only the code of an error is shown. Its other parts may have the key's id and the signature.
fn refusal(status: u16, text: &str, key: &str) -> Fault {
    let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
    let code = String::from_iter(code.chars().take_while(char::is_ascii_alphanumeric).take(64));
    let (cause, meaning) = match (status, &*code) {
        (_, "NoSuchBucket") => (Cause::NoBucket, "the bucket does not exist".into()),
        (404, "NoSuchKey") => (Cause::Missing, format!("the object {key} does not exist")),
        (416, _) => (Cause::Damaged, format!("the object {key} is too short")),
        (_, "RequestTimeTooSkewed") => {
            (Cause::Denied, "this machine's clock differs from the server's".into())
        }
        (_, "InvalidAccessKeyId") => {
            (Cause::Denied, "the server does not know the access key".into())
        }
        (_, "SignatureDoesNotMatch") => (Cause::Denied, "the secret key is wrong".into()),
        (401 | 403, _) => (Cause::Denied, "the keys lack a permission".into()),
        (429, _) | (503, "SlowDown" | "SlowDownRead" | "SlowDownWrite" | "TooManyRequests") => {
            (Cause::Throttled, "the server asks for fewer requests".into())
        }
        (500.., _) => (Cause::Unreachable, "the server fails".into()),
        (300..=399, _) | (_, "AuthorizationQueryParametersError") => {
            (Cause::Refused, "the bucket has another region or endpoint".into())
        }
        _ => (Cause::Refused, String::from("the server refuses")),
    };
    Fault::new(cause, format!("{meaning} ({})", format!("{status} {code}").trim_end()))
}

#[test]
fn a_refusal_shows_its_code_alone() {
    let text =
        "<Error><Code>SignatureDoesNotMatch</Code><AWSAccessKeyId>AKIA</AWSAccessKeyId></Error>";
    let expected = Fault::new(Cause::Denied, "the secret key is wrong (403 SignatureDoesNotMatch)");
    assert_eq!(refusal(403, text, "k"), expected);
    let causes = [(503, "<Code>SlowDown<"), (503, ""), (404, "<html>"), (404, "<Code>NoSuchKey<")];
    let causes = causes.map(|(status, text)| refusal(status, text, "k").cause);
    assert_eq!(causes, [Cause::Throttled, Cause::Unreachable, Cause::Refused, Cause::Missing]);
}
