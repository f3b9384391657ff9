//! The public keys that sign tokens (RFC 7517, RFC 7518), from a file or over HTTP.
//!
//! A login never waits for them. A token of an unknown key fails, and brings the next fetch forward.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::prelude::*;
use httparse::Status::Complete;
use ring::signature::{self as schemes, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

use crate::endpoints::lock;
use crate::keystore::{FILE_BYTES_MAX, read_file};
use crate::oauth::OauthSettings;
use crate::sasl::quoted;
use crate::tls;

/// Longest time to connect, and longest time for the response.
const FETCH_TIME_MAX: Duration = Duration::from_secs(10);
/// Time from a fetch to an early one: after a failure, or for an unknown key.
pub const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Most keys that are tried on one token. Only a token without `kid` fits several.
pub const TRIED_KEYS_MAX: usize = 4;

pub struct KeySet {
    settings: OauthSettings,
    keys: Mutex<Arc<[Value]>>,
    /// The time of the last fetch, and whether it failed.
    last: Mutex<(Instant, bool)>,
    missed: AtomicBool,
}

impl KeySet {
    pub fn new(settings: &OauthSettings, keys: Arc<[Value]>) -> KeySet {
        let last = (Instant::now(), false).into();
        KeySet { settings: settings.clone(), keys: keys.into(), last, missed: false.into() }
    }

    pub fn load(settings: &OauthSettings) -> Result<KeySet, String> {
        Ok(KeySet::new(settings, fetch(settings)?))
    }

    /// Fetches the keys again if that is due. A good file is always due.
    pub fn refresh(&self, now: Instant) {
        let (at, has_failed) = *lock(&self.last);
        let is_due = now - at >= self.settings.refresh
            || now - at >= RETRY_AFTER && (has_failed || self.missed.load(Relaxed))
            || self.settings.url.starts_with("file:") && !has_failed;
        if is_due {
            self.missed.store(false, Relaxed);
            let fetched = fetch(&self.settings);
            *lock(&self.last) = (now, fetched.is_err());
            match fetched {
                Ok(keys) => *lock(&self.keys) = keys,
                Err(why) => tracing::warn!("the old keys stay in use: {why}"),
            }
        }
    }

    pub fn verify(
        &self,
        algorithm: &str,
        id: Option<&str>,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), String> {
        let keys = lock(&self.keys).clone();
        let fitting = keys.iter().filter(|key| {
            let allows = |field, value: &str| key.get(field).is_none_or(|it| it == value);
            id.is_none_or(|id| key["kid"] == id) && allows("use", "sig") && allows("alg", algorithm)
        });
        let tried = fitting.filter_map(|key| verify(key, algorithm, signed, signature));
        if tried.take(TRIED_KEYS_MAX).any(|is_good| is_good) {
            return Ok(());
        }
        self.missed.store(true, Relaxed);
        let (algorithm, id) = (quoted(algorithm), quoted(id.unwrap_or("")));
        Err(format!("no key of the JWKS has signed the token (alg {algorithm}, kid {id})"))
    }
}

/// Whether the signature is good. `None`: the key is not for this algorithm. No key is for `none` or `HS…`.
fn verify(key: &Value, algorithm: &str, signed: &[u8], signature: &[u8]) -> Option<bool> {
    let part =
        |name| BASE64_URL_SAFE_NO_PAD.decode(key.get(name)?.as_str()?.trim_end_matches('=')).ok();
    // Some providers write Java's sign byte.
    let number = |name| Some(part(name)?.into_iter().skip_while(|it| *it == 0).collect::<Vec<_>>());
    let rsa = |scheme| {
        let key = RsaPublicKeyComponents { n: number("n")?, e: number("e")? };
        Some(key.verify(scheme, signed, signature).is_ok())
    };
    let point = || Some([vec![4], part("x")?, part("y")?].concat());
    let curve = |scheme: &'static dyn schemes::VerificationAlgorithm, key: Vec<u8>| {
        Some(UnparsedPublicKey::new(scheme, key).verify(signed, signature).is_ok())
    };
    match (algorithm, key["kty"].as_str()?, key["crv"].as_str()) {
        ("RS256", "RSA", _) => rsa(&schemes::RSA_PKCS1_2048_8192_SHA256),
        ("RS384", "RSA", _) => rsa(&schemes::RSA_PKCS1_2048_8192_SHA384),
        ("RS512", "RSA", _) => rsa(&schemes::RSA_PKCS1_2048_8192_SHA512),
        ("PS256", "RSA", _) => rsa(&schemes::RSA_PSS_2048_8192_SHA256),
        ("PS384", "RSA", _) => rsa(&schemes::RSA_PSS_2048_8192_SHA384),
        ("PS512", "RSA", _) => rsa(&schemes::RSA_PSS_2048_8192_SHA512),
        ("ES256", "EC", Some("P-256")) => curve(&schemes::ECDSA_P256_SHA256_FIXED, point()?),
        ("ES384", "EC", Some("P-384")) => curve(&schemes::ECDSA_P384_SHA384_FIXED, point()?),
        ("EdDSA", "OKP", Some("Ed25519")) => curve(&schemes::ED25519, part("x")?),
        _ => None,
    }
}

/// The keys of a JWKS. An empty list is valid: it revokes all keys.
pub fn parse(json: &[u8]) -> Result<Arc<[Value]>, String> {
    let set: Value =
        serde_json::from_slice(json).map_err(|why| format!("it is not JSON: {why}"))?;
    Ok(set["keys"].as_array().ok_or("it has no list `keys`")?[..].into())
}

pub enum Address<'a> {
    File(&'a str),
    Http { has_tls: bool, authority: &'a str, host: &'a str, port: u16, path: &'a str },
}

impl Address<'_> {
    pub fn parse(url: &str) -> Result<Address<'_>, String> {
        const FORM: &str = "write file:PATH, https://HOST/PATH or http://HOST/PATH";
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(Address::File(path.strip_prefix("//").unwrap_or(path)));
        }
        let (scheme, rest) = url.split_once("://").ok_or(FORM)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_tls = scheme == "https";
        if !has_tls && scheme != "http"
            || authority.contains('@')
            || url.contains(char::is_whitespace)
        {
            return Err(FORM.into());
        }
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| FORM)?),
            None => (authority, if has_tls { 443 } else { 80 }),
        };
        Ok(Address::Http { has_tls, authority, host: host.trim_matches(['[', ']']), port, path })
    }
}

fn fetch(settings: &OauthSettings) -> Result<Arc<[Value]>, String> {
    let keys = match Address::parse(&settings.url)? {
        Address::File(path) => read_file(path.as_ref()).and_then(|json| parse(&json)),
        Address::Http { has_tls, authority, host, port, path } => {
            let config = has_tls.then(|| settings.tls.client()).transpose()?;
            let request = format!(
                "GET /{path} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: ringbolt\r\n\
                 Connection: close\r\n\r\n"
            );
            let response = Timed::connect(host, port).and_then(|socket| match config {
                None => exchange(socket, &request),
                Some(config) => {
                    let session = tls::connect(config.into(), host)?;
                    exchange(rustls::StreamOwned::new(session, socket), &request)
                }
            });
            response.map_err(|why| why.to_string()).and_then(|response| parse(&body(&response)?))
        }
    };
    keys.map_err(|why| format!("the JWKS {}: {why}", settings.url))
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    match stream.take(FILE_BYTES_MAX as u64).read_to_end(&mut response) {
        // Many servers close without TLS's notice. A response that was cut short is not JSON.
        Err(why) if why.kind() != io::ErrorKind::UnexpectedEof => Err(why),
        _ => Ok(response),
    }
}

/// The body of a whole HTTP response (RFC 9112 §6).
pub fn body(response: &[u8]) -> Result<Vec<u8>, String> {
    const MALFORMED: &str = "the response is not HTTP";
    let mut headers = [httparse::EMPTY_HEADER; 128];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(Complete(at)) = head.parse(response) else { return Err(MALFORMED.into()) };
    if head.code != Some(200) {
        return Err(format!("the response has status {}", head.code.unwrap_or(0)));
    }
    let (mut rest, mut body) = (&response[at..], Vec::new());
    if !head.headers.iter().any(|it| it.name.eq_ignore_ascii_case("transfer-encoding")) {
        return Ok(rest.into());
    }
    while let Ok(Complete((at, len @ 1..))) = httparse::parse_chunk_size(rest) {
        let (chunk, after) = rest[at..].split_at_checked(len as usize).ok_or(MALFORMED)?;
        body.extend(chunk);
        rest = after.strip_prefix(b"\r\n").ok_or(MALFORMED)?;
    }
    Ok(body)
}

/// A socket with one deadline for all reads.
struct Timed(TcpStream, Instant);

impl Timed {
    fn connect(host: &str, port: u16) -> io::Result<Timed> {
        let mut socket = Err(io::Error::other("the host has no address"));
        for address in (host, port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, FETCH_TIME_MAX));
        }
        Ok(Timed(socket?, Instant::now() + FETCH_TIME_MAX))
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.1.checked_duration_since(Instant::now()).ok_or(io::ErrorKind::TimedOut)?;
        self.0.set_read_timeout(Some(left))?;
        self.0.read(buffer).map_err(|why| match why.kind() {
            io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
            _ => why,
        })
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
