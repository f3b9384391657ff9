//! The public keys that sign tokens (RFC 7517, RFC 7518), from a file or over HTTP.
//!
//! A login never waits for them. A token of an unknown key fails, and brings the next fetch forward.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::prelude::*;
use ring::signature::{self as schemes, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

use crate::endpoints::lock;
use crate::oauth::OauthSettings;
use crate::p521;
use crate::sasl::quoted;

/// Time from a fetch to an early one: after a failure, or for an unknown key.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Most keys that are tried on one token. Only a token without `kid` fits several.
pub(crate) const TRIED_KEYS_MAX: usize = 4;

pub(crate) struct KeySet {
    settings: OauthSettings,
    keys: Mutex<Arc<[Value]>>,
    /// The time of the last fetch, and whether it failed.
    last: Mutex<(Instant, bool)>,
    missed: AtomicBool,
}

impl KeySet {
    pub(crate) fn new(settings: &OauthSettings, keys: Arc<[Value]>) -> KeySet {
        let last = (Instant::now(), false).into();
        KeySet { settings: settings.clone(), keys: keys.into(), last, missed: false.into() }
    }

    pub(crate) fn load(settings: &OauthSettings) -> Result<KeySet, String> {
        Ok(KeySet::new(settings, fetch(settings)?))
    }

    /// Fetches the keys again if that is due. A good file is always due.
    pub(crate) fn refresh(&self, now: Instant) {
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

    pub(crate) fn verify(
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
        ("ES512", "EC", Some("P-521")) => Some(p521::verify_es512(&point()?, signed, signature)),
        ("EdDSA", "OKP", Some("Ed25519")) => curve(&schemes::ED25519, part("x")?),
        _ => None,
    }
}

/// The keys of a JWKS. An empty list is valid: it revokes all keys.
pub(crate) fn parse(json: &[u8]) -> Result<Arc<[Value]>, String> {
    let set: Value =
        serde_json::from_slice(json).map_err(|why| format!("it is not JSON: {why}"))?;
    Ok(set["keys"].as_array().ok_or("it has no list `keys`")?[..].into())
}

fn fetch(settings: &OauthSettings) -> Result<Arc<[Value]>, String> {
    let keys = settings.endpoint.get().and_then(|json| parse(&json));
    keys.map_err(|why| format!("the JWKS {}: {why}", settings.url))
}
