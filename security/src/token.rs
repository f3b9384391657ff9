//! Delegation tokens (KIP-48). A token's id is its SCRAM user, and its HMAC is the password.

use base64::prelude::*;
use ring::hmac::{HMAC_SHA512, Key, sign};

use crate::Secret;

/// A random id in the form of Kafka's `Uuid`. It never begins with a dash, as a flag does.
pub fn new_id() -> String {
    let mut bytes: [u8; 16] = crate::random();
    bytes[0] &= 0x7f;
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// The token's HMAC-SHA-512 under `delegation.token.secret.key`.
pub fn hmac(secret: &Secret, id: &str) -> Vec<u8> {
    sign(&Key::new(HMAC_SHA512, secret.expose()), id.as_bytes()).as_ref().to_vec()
}

/// The SCRAM password of the token with this HMAC.
pub fn password(hmac: &[u8]) -> String {
    BASE64_STANDARD.encode(hmac)
}

/// A value that finds a token by its HMAC, and is safe to store.
pub fn digest(hmac: &[u8]) -> [u8; 32] {
    crate::sha256(hmac)
}
