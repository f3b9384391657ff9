//! Entry points for the fuzzers in `net/fuzz`; a test runs them on seeded mutations. Each takes any
//! bytes, returns whether they were accepted, and panics only if it has found a bug.

use std::sync::Arc;

use crate::certificate::Certificate;
use crate::jaas::{self, Entry};
use crate::jwks::{self, KeySet};
use crate::keystore::Store;
use crate::oauth::{OauthSettings, Validator};
use crate::sasl::{Credentials, Mechanism, Method, Server, Step};
use crate::scram::{Credential, Hash, Realm};
use crate::settings::{Properties, Scope};

pub(crate) const JWT: &str = include_str!("../fixtures/alice.jwt");
pub(crate) const JWKS: &str = include_str!("../fixtures/jwks.json");

/// The user of RFC 7677 §3, whose password is `pencil`, and a token with the same name and password.
pub(crate) struct Rfc;

impl Credentials for Rfc {
    fn user(&self, name: &str, hash: Hash) -> Option<Credential> {
        const SALT: [u8; 16] = 0x5b6d_9968_9d12_358e_eca0_4b14_1236_fa81_u128.to_be_bytes();
        static SALTED: std::sync::LazyLock<Vec<u8>> =
            std::sync::LazyLock::new(|| Hash::Sha256.salted(b"pencil", &SALT, 4096).to_vec());
        (name == "user").then(|| Credential::of_salted(hash, &SALTED, &SALT, 4096))
    }

    fn token(&self, id: &str, hash: Hash) -> Option<(Credential, String, i64)> {
        Some((self.user(id, hash)?, "User:owner".into(), 1000))
    }
}

/// The client's two messages in RFC 7677 §3.
pub(crate) const SCRAM: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO\n\
    c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

fn logs_in(method: Method, tokens: &[u8]) -> bool {
    let mut server = Server::new(method);
    let mut tokens = tokens.split(|byte| *byte == b'\n');
    tokens.any(|token| matches!(server.step(token, &Rfc, 0), Ok(Step::Done { .. })))
}

/// Tokens of PLAIN, one in each line; or a `sasl.jaas.config`; or a JAAS file; or a regular expression of Java.
pub fn sasl(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let is_in = logs_in(Method::plain(&[("user".into(), "pencil".into())].into()), bytes);
    assert!(!is_in || text.split('\n').next().is_some_and(|it| it.ends_with("\0user\0pencil")));
    crate::java_regex::translate(&text);
    is_in || jaas::parse(&text).is_ok() || jaas::parse_file(&text).is_ok_and(|it| !it.is_empty())
}

/// The two messages of a SCRAM client, one in each line.
pub fn scram(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let (first, last) = text.split_once('\n').unwrap_or((&text, ""));
    let realm = Arc::new(Realm::new(Hash::Sha256, &Properties::new(), true));
    let challenged = realm.challenge(first, &Rfc, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
    let is_in = challenged.and_then(|(_, server)| server.verify(last, &Rfc, 0)).is_ok();
    assert_eq!(is_in, text == SCRAM);
    is_in
}

/// Messages of OAUTHBEARER, one in each line; or claims; or a JWKS.
pub fn jwt(bytes: &[u8]) -> bool {
    let all = [("jwks.endpoint.url", "file:"), ("allow.unverified.issuer", "true")];
    let all = all.map(|(name, text)| (format!("sasl.oauthbearer.{name}"), text.into())).into();
    let scope = Scope::of(&all, None);
    let settings = Entry::find(&scope, Mechanism::OauthBearer)
        .and_then(|jaas| OauthSettings::parse(&scope, &jaas))
        .expect("good settings");
    let logs_in_with = |jwks: &[u8], tokens: &[u8]| {
        let keys = KeySet::new(&settings, jwks::parse(jwks).unwrap_or_default());
        logs_in(Method::Oauth(Validator { settings: settings.clone(), keys }.into()), tokens)
    };
    let is_in = logs_in_with(JWKS.as_bytes(), bytes);
    assert!(!is_in || String::from_utf8_lossy(bytes).contains(JWT));
    let good = bearer(JWT);
    is_in
        || serde_json::from_slice(bytes).is_ok_and(|claims| settings.check(&claims, 0).is_ok())
        || logs_in_with(bytes, good.as_bytes())
}

pub(crate) fn bearer(jwt: &str) -> String {
    format!("n,,\x01auth=Bearer {jwt}\x01\x01")
}

/// A key store with the password `secret`; or a certificate.
pub fn keystore(bytes: &[u8]) -> bool {
    let opens = |store, key| Store::parse(bytes, store).and_then(|it| it.identity(key)).is_ok();
    // Without its password, a changed store gets past the check of its integrity.
    opens(Some("secret"), "secret")
        || opens(None, "other-secret")
        || Certificate::parse(bytes).is_ok()
}
