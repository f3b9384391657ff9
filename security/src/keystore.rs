//! Key stores and trust stores: PEM (RFC 7468, KIP-651), PKCS12 and JKS. The content tells the format,
//! because Java also reads PKCS12 where `ssl.keystore.type` says JKS.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::*;
use der::{Decode, Encode};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::spki::SubjectPublicKeyInfoRef;
use zeroize::Zeroizing;

use crate::certificate::Certificate;
use crate::{Secret, p521};

mod jks;
pub(crate) mod pbe;
mod pfx;

/// Longest key store, trust store, JAAS file or JWKS, in bytes.
pub(crate) const FILE_BYTES_MAX: usize = 4 << 20;

const WRONG_STORE_PASSWORD: &str = "the password is wrong, or the file is damaged";

/// Bytes that are cleared when they are dropped.
pub(crate) type Bytes = Zeroizing<Vec<u8>>;

pub(crate) fn read_file(path: &Path) -> Result<Bytes, String> {
    let read = std::fs::File::open(path).and_then(|file| {
        // A vector that grows leaves copies of the key behind.
        let len = (file.metadata()?.len() as usize).min(FILE_BYTES_MAX);
        let mut bytes = Bytes::new(Vec::with_capacity(len + 1));
        file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
    });
    Some(read.map_err(|why| why.to_string())?)
        .filter(|bytes| bytes.len() <= FILE_BYTES_MAX)
        .ok_or_else(|| format!("it is longer than {FILE_BYTES_MAX} bytes"))
}

fn damaged(why: der::Error) -> String {
    format!("it is damaged, or not in DER ({why})")
}

/// The content of a store.
#[derive(Default)]
pub(crate) struct Store {
    /// Each key, and whether it is encrypted.
    keys: Vec<(Bytes, bool)>,
    /// Each certificate, and whether it is an entry of its own rather than a link in a key's chain.
    certificates: Vec<(CertificateDer<'static>, bool)>,
}

impl Store {
    /// Reads a store. Without a password its integrity is not checked, as in Java.
    pub(crate) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
        const SEQUENCE: u8 = 0x30;
        let store = match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] => jks::read(bytes, password)?,
            [0xce, 0xce, 0xce, 0xce, ..] => {
                return Err("JCEKS is not supported; convert it: keytool -importkeystore \
                            -srckeystore OLD.jceks -destkeystore NEW.p12 -deststoretype PKCS12"
                    .into());
            }
            [SEQUENCE, ..] => pfx::read(bytes, password)?,
            _ => read_pem(&Zeroizing::new(String::from_utf8_lossy(bytes).into_owned()))?,
        };
        if store.certificates.is_empty() {
            return Err("it holds no certificate, in PEM, PKCS12 or JKS".into());
        }
        Ok(store)
    }

    /// A trust store with these certificates.
    pub(crate) fn of_trusted(certificates: Vec<CertificateDer<'static>>) -> Store {
        let certificates = certificates.into_iter().map(|der| (der, true)).collect();
        Store { keys: Vec::new(), certificates }
    }

    /// Its keys and certificates in their order, as PEM that [`Store::parse`] reads. An encrypted key stays so.
    pub(crate) fn to_pem(&self) -> Secret {
        let keys = self.keys.iter().map(|(der, is_encrypted)| {
            (if *is_encrypted { "ENCRYPTED PRIVATE KEY" } else { "PRIVATE KEY" }, &der[..])
        });
        let certificates = self.certificates.iter().map(|(der, _)| ("CERTIFICATE", &der[..]));
        let mut pem = Secret::default();
        for (label, der) in keys.chain(certificates) {
            pem.0.push_str(&format!("-----BEGIN {label}-----\n"));
            BASE64_STANDARD.encode_string(der, &mut pem.0);
            pem.0.push_str(&format!("\n-----END {label}-----\n"));
        }
        pem
    }

    /// The certificates to trust. As in Java, the chain of a key does not count.
    pub(crate) fn trusted(self) -> Vec<CertificateDer<'static>> {
        let all = self.certificates.into_iter();
        all.filter(|(_, is_entry)| *is_entry || self.keys.is_empty()).map(|(der, _)| der).collect()
    }

    /// The one key, with its certificate and that one's chain.
    pub(crate) fn identity(self, password: &str) -> Result<CertifiedKey, String> {
        let [(key, is_encrypted)] = &self.keys[..] else {
            return Err(format!("it holds {} private keys, and must hold one", self.keys.len()));
        };
        let key = if *is_encrypted {
            let opened = pbe::decrypt_key(key, password);
            &opened.map_err(|why| format!("the key (ssl.key.password): {why}"))?
        } else {
            key
        };
        let mut rest = Vec::new();
        for (der, _) in self.certificates {
            rest.push((Certificate::parse(&der)?, der));
        }
        let mut candidates = rest.iter().enumerate();
        let found = candidates.find_map(|(at, (it, der))| Some((at, signing_key(key, it, der)?)));
        let (at, key) = found.ok_or(
            "the key belongs to none of the certificates, or is not RSA of 2048 to 4096 bits, \
             Ed25519, P-256, P-384 or (with OpenSSL's libcrypto installed) P-521",
        )?;
        let (mut last, own) = rest.remove(at);
        let mut chain = vec![own];
        while last.issuer != last.subject
            && let Some(at) = rest.iter().position(|(next, _)| next.subject == last.issuer)
        {
            let (next, der) = rest.remove(at);
            chain.push(der);
            last = next;
        }
        Ok(CertifiedKey::new(chain, key))
    }
}

/// Lines do not matter: PEM inside a properties file has none.
fn read_pem(text: &str) -> Result<Store, String> {
    let mut store = Store::default();
    for section in text.split("-----BEGIN ").skip(1) {
        let parts = section.split_once("-----END ").and_then(|(it, _)| it.split_once("-----"));
        let (label, body) = parts.ok_or("a PEM section has no end")?;
        if body.contains("Proc-Type:") {
            return Err("the key is encrypted in OpenSSL's old way; convert it: \
                        openssl pkcs8 -topk8 -in OLD.pem -out NEW.pem"
                .into());
        }
        let mut body = Bytes::new(body.into());
        body.retain(|byte| !byte.is_ascii_whitespace());
        let der = BASE64_STANDARD.decode(&body).map_err(|_| "a PEM section is not base64")?;
        if label == "CERTIFICATE" {
            store.certificates.push((der.into(), true));
        } else if label.ends_with("PRIVATE KEY") {
            store.keys.push((der.into(), label.starts_with("ENCRYPTED")));
        }
    }
    Ok(store)
}

/// The key, if it belongs to the certificate.
fn signing_key(key: &[u8], certificate: &Certificate, der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    if certificate.is_p521 {
        return p521::signing_key(key, der);
    }
    let load = |key: &[u8]| {
        rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::try_from(key).ok()?).ok()
    };
    let key = load(key).or_else(|| load(&with_public_half(key, certificate)?))?;
    let belongs = *key.public_key()? == certificate.public_key[..];
    belongs.then_some(key)
}

/// Java writes a key on an elliptic curve without its public half, and ring demands that. This takes
/// it from the certificate, and returns an ECPrivateKey (RFC 5915). ring checks that the halves fit.
fn with_public_half(key: &[u8], certificate: &Certificate) -> Option<Bytes> {
    let private = pkcs8::PrivateKeyInfo::from_der(key).ok()?.private_key;
    let mut key = sec1::EcPrivateKey::from_der(private).ok()?;
    let public = SubjectPublicKeyInfoRef::from_der(&certificate.public_key).ok()?;
    key.public_key = public.subject_public_key.as_bytes();
    key.to_der().ok().map(Bytes::new)
}
