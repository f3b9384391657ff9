//! SCRAM (RFC 5802, RFC 7677) as Kafka speaks it (KIP-84): without SASLprep and channel binding, and
//! with the extension `tokenauth` (KIP-48).
//!
//! An unknown user gets a challenge like any other, and fails where a wrong password would.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};

use base64::prelude::*;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::sasl::{Credentials, Failure, Mechanism, Step, quoted};
use crate::settings::{Login, Properties};
use crate::{Principal, random};

/// Fewest iterations of a credential, and Kafka's default.
pub const ITERATIONS_MIN: u32 = 4096;
/// Most iterations of a credential, as in Kafka.
pub const ITERATIONS_MAX: u32 = 16_384;
/// Longest first message of a client, in bytes. The server holds it until the proof comes.
pub const FIRST_BYTES_MAX: usize = 4096;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl Hash {
    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Hash::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Hash::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    fn hmac(self, key: &[u8], text: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), text.as_bytes()).as_ref().into()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), bytes).as_ref().into()
    }

    /// SaltedPassword of RFC 5802 §3, as AlterUserScramCredentials carries it. It is slow.
    pub fn salted(self, password: &[u8], salt: &[u8], iterations: u32) -> Zeroizing<Vec<u8>> {
        let (hmac, derivation) = self.algorithms();
        let mut salted = Zeroizing::new(vec![0; hmac.digest_algorithm().output_len()]);
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(derivation, iterations, salt, password, &mut salted);
        salted
    }

    fn failure(self, why: &str) -> Failure {
        let name = Mechanism::Scram(self).name();
        let for_client = format!(
            "Authentication failed during authentication due to invalid credentials with SASL \
             mechanism {name}"
        );
        Failure { for_client, for_log: format!("{name}: {why}") }
    }
}

/// The values that a server keeps instead of a password (RFC 5802 §3).
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The salt.
    pub salt: Vec<u8>,
    /// Checks the client's proof.
    pub stored_key: Vec<u8>,
    /// Makes the server's proof.
    pub server_key: Vec<u8>,
    /// The iterations of the key derivation.
    pub iterations: u32,
}

impl Credential {
    /// The credential of a password that the client has already salted (KIP-554).
    pub fn of_salted(hash: Hash, salted_password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let stored_key = hash.digest(&Zeroizing::new(hash.hmac(salted_password, "Client Key")));
        let server_key = hash.hmac(salted_password, "Server Key");
        Credential { salt: salt.into(), stored_key, server_key, iterations }
    }

    /// The credential of a password, with a random salt. It takes milliseconds.
    pub fn of_password(hash: Hash, password: &[u8], iterations: u32) -> Self {
        let salt = nonce().into_bytes();
        Credential::of_salted(hash, &hash.salted(password, &salt, iterations), &salt, iterations)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// A random text that nobody can guess.
pub fn nonce() -> String {
    base36(&random::<17>())
}

/// 130 bits in base 36, which is how the salts of Kafka's tools look.
fn base36(bytes: &[u8]) -> String {
    let mut number: [u8; 17] = std::array::from_fn(|at| bytes[at]);
    number[0] &= 3;
    let mut digits = Vec::new();
    while number != [0; 17] {
        let rest = number.iter_mut().fold(0, |rest, byte| {
            let part = rest << 8 | u32::from(*byte);
            *byte = (part / 36) as u8;
            part % 36
        });
        digits.extend(char::from_digit(rest, 36));
    }
    digits.iter().rev().collect()
}

/// The salt of a name that has none in the metadata. It stays the same while the process lives.
fn salt_of(hash: Hash, name: &str, by_token: bool) -> Vec<u8> {
    static KEYS: LazyLock<[[u8; 32]; 2]> = LazyLock::new(|| [random(), random()]);
    base36(&hash.hmac(&KEYS[usize::from(by_token)], name)).into()
}

/// One SCRAM mechanism of a listener.
pub(crate) struct Realm {
    hash: Hash,
    /// The users of the settings. They go before the metadata, so no request can lock the nodes out.
    users: BTreeMap<String, Credential>,
    /// The node's own login. It counts until the metadata has a user of its name, who may then change the password.
    own: Option<(String, Credential)>,
    has_tokens: bool,
}

fn credential_of(hash: Hash, name: &str, password: &[u8]) -> Credential {
    let salt = salt_of(hash, name, false);
    let salted = hash.salted(password, &salt, ITERATIONS_MIN);
    Credential::of_salted(hash, &salted, &salt, ITERATIONS_MIN)
}

impl Realm {
    pub(crate) fn new(hash: Hash, passwords: &Properties, has_tokens: bool) -> Realm {
        let users = passwords
            .iter()
            .map(|(name, password)| (name.clone(), credential_of(hash, name, password.expose())));
        Realm { hash, users: users.collect(), own: None, has_tokens }
    }

    /// Also lets in the login with which this node reaches other nodes, if that is for this mechanism.
    pub(crate) fn admitting(self, login: Option<&Login>) -> Realm {
        let login = login.filter(|it| it.mechanism == Mechanism::Scram(self.hash) && !it.by_token);
        let own = login
            .map(|it| (it.user.clone(), credential_of(self.hash, &it.user, it.password.expose())));
        Realm { own, ..self }
    }

    /// The credential with its principal and expiry, or a made-up credential without them.
    fn find(
        &self,
        name: &str,
        by_token: bool,
        stored: &dyn Credentials,
    ) -> (Credential, Option<(Principal, Option<i64>)>) {
        // This is computed for known names, too, so that both take the same time.
        let salt = salt_of(self.hash, name, by_token);
        let made_up = Credential::of_salted(self.hash, &[], &salt, ITERATIONS_MIN);
        let found = if by_token {
            let token = stored.token(name, self.hash).filter(|_| self.has_tokens);
            token.map(|(it, name, expiry)| (it, Some((Principal { name, by_token }, Some(expiry)))))
        } else {
            let own = self.own.as_ref().filter(|(own, _)| own == name).map(|(_, it)| it.clone());
            let user = self.users.get(name).cloned().or(stored.user(name, self.hash)).or(own);
            user.map(|it| (it, Some((Principal::of_user(name), None))))
        };
        found.unwrap_or((made_up, None))
    }

    /// Answers client-first-message.
    pub(crate) fn challenge(
        self: Arc<Self>,
        first: &str,
        stored: &dyn Credentials,
        own_nonce: &str,
    ) -> Result<(String, Challenged), Failure> {
        let parse = || {
            let (act_as, bare) = gs2(first).filter(|_| first.len() <= FIRST_BYTES_MAX)?;
            let mut parts = bare.split(',');
            let name = unescape(parts.next()?.strip_prefix("n=")?)?;
            let nonce = parts.next()?.strip_prefix("r=").filter(|nonce| !nonce.is_empty())?;
            let by_token = parts.any(|part| part.eq_ignore_ascii_case("tokenauth=true"));
            (act_as.is_empty() || act_as == name).then_some((bare, name, nonce, by_token))
        };
        let Some((bare, name, client_nonce, by_token)) = parse() else {
            return Err(self.hash.failure("the first message is malformed, or names two users"));
        };
        let Credential { salt, iterations, .. } = self.find(&name, by_token, stored).0;
        let nonce = format!("{client_nonce}{own_nonce}");
        let challenge = format!("r={nonce},s={},i={iterations}", BASE64_STANDARD.encode(salt));
        let challenged = Challenged {
            realm: self,
            name,
            by_token,
            binding: BASE64_STANDARD.encode(&first[..first.len() - bare.len()]),
            client_nonce: client_nonce.into(),
            nonce,
            transcript: format!("{bare},{challenge}"),
        };
        Ok((challenge, challenged))
    }
}

/// A server that waits for the client's proof.
pub(crate) struct Challenged {
    realm: Arc<Realm>,
    name: String,
    by_token: bool,
    binding: String,
    client_nonce: String,
    nonce: String,
    transcript: String,
}

impl Challenged {
    /// Answers client-final-message. The credential is looked up anew, as it may have been deleted.
    pub(crate) fn verify(
        self,
        last: &str,
        stored: &dyn Credentials,
        now_ms: i64,
    ) -> Result<Step, Failure> {
        let (hash, kind) = (self.realm.hash, if self.by_token { "token" } else { "user" });
        let refuse = |why: &str| Err(hash.failure(&format!("{kind} {} {why}", quoted(&self.name))));
        let parse = || {
            let (head, proof) = last.rsplit_once(",p=")?;
            let mut parts = head.split(',');
            let binding = parts.next()?.strip_prefix("c=")?;
            let before = parts.next()?.strip_prefix("r=")?.strip_suffix(&self.nonce)?;
            // librdkafka before 2.6.1 puts its own nonce in front once more.
            let fits =
                binding == self.binding && (before.is_empty() || before == self.client_nonce);
            fits.then_some((head, BASE64_STANDARD.decode(proof).ok()?))
        };
        let Some((head, proof)) = parse() else {
            return refuse("sent a malformed proof, or one of another exchange");
        };
        let (credential, identity) = self.realm.find(&self.name, self.by_token, stored);
        let transcript = format!("{},{head}", self.transcript);
        let signature = hash.hmac(&credential.stored_key, &transcript);
        let is_right = hash.digest(&xor(&proof, &signature)).ct_eq(&credential.stored_key);
        let is_right = bool::from(is_right) && proof.len() == signature.len();
        match identity {
            None => refuse("is unknown"),
            Some(_) if !is_right => refuse("gave a wrong password"),
            Some((_, Some(expiry))) if expiry <= now_ms => refuse("has expired"),
            Some((principal, expires_ms)) => {
                let token = server_final(hash, &credential, &transcript).into();
                Ok(Step::Done { token, principal, expires_ms })
            }
        }
    }
}

fn server_final(hash: Hash, credential: &Credential, transcript: &str) -> String {
    format!("v={}", BASE64_STANDARD.encode(hash.hmac(&credential.server_key, transcript)))
}

fn xor(left: &[u8], right: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(left.iter().zip(right).map(|(left, right)| left ^ right).collect())
}

/// Splits off a GS2 header (RFC 5801 §4), and returns its authorization id, which may be empty.
pub(crate) fn gs2(message: &str) -> Option<(String, &str)> {
    let (id, rest) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
    Some((unescape(if id.is_empty() { id } else { id.strip_prefix("a=")? })?, rest))
}

fn unescape(name: &str) -> Option<String> {
    let is_legal = name.split('=').skip(1).all(|it| it.starts_with("2C") || it.starts_with("3D"));
    is_legal.then(|| name.replace("=2C", ",").replace("=3D", "="))
}

/// client-first-message-bare.
pub(crate) fn first(login: &Login, nonce: &str) -> String {
    let name = login.user.replace('=', "=3D").replace(',', "=2C");
    format!("n={name},r={nonce}{}", if login.by_token { ",tokenauth=true" } else { "" })
}

/// client-final-message, and the answer that a true server gives to it.
pub(crate) fn prove(
    hash: Hash,
    login: &Login,
    own_nonce: &str,
    challenge: &str,
) -> Result<(String, String), String> {
    let parse = || {
        let mut parts = challenge.split(',');
        let nonce = parts.next()?.strip_prefix("r=").filter(|it| it.starts_with(own_nonce))?;
        let salt = BASE64_STANDARD.decode(parts.next()?.strip_prefix("s=")?).ok()?;
        Some((nonce, salt, parts.next()?.strip_prefix("i=")?.parse().ok()?))
    };
    let (nonce, salt, iterations) = parse().ok_or("the SCRAM challenge is malformed")?;
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        return Err(format!(
            "{iterations} iterations are not {ITERATIONS_MIN} to {ITERATIONS_MAX}"
        ));
    }
    let salted = hash.salted(login.password.expose(), &salt, iterations);
    let credential = Credential::of_salted(hash, &salted, &salt, iterations);
    let head = format!("c=biws,r={nonce}");
    let transcript = format!("{},{challenge},{head}", first(login, own_nonce));
    let key = Zeroizing::new(hash.hmac(&salted, "Client Key"));
    let proof = BASE64_STANDARD.encode(xor(&key, &hash.hmac(&credential.stored_key, &transcript)));
    Ok((format!("{head},p={proof}"), server_final(hash, &credential, &transcript)))
}
