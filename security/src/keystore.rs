//! Key stores and trust stores: PEM (RFC 7468, KIP-651) and PKCS12 (RFC 7292). The content tells the
//! format, because Java also reads PKCS12 where `ssl.keystore.type` says JKS.

use std::io::Read;
use std::path::Path;

use base64::prelude::*;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::certificate::Certificate;
use crate::der::{Der, EXPLICIT_0, IMPLICIT_0, OCTETS, SEQUENCE, SET};
use crate::pbe::{self, Bytes};

/// Longest key store, trust store or JWKS, in bytes.
pub const FILE_BYTES_MAX: usize = 4 << 20;

pub fn read_file(path: &Path) -> Result<Bytes, String> {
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

/// The content of a store.
#[derive(Default)]
pub struct Store {
    /// Each key, and whether it is encrypted.
    keys: Vec<(Bytes, bool)>,
    /// Each certificate, and whether it is an entry of its own rather than a link in a key's chain.
    certificates: Vec<(CertificateDer<'static>, bool)>,
}

impl Store {
    /// Reads a store. Without a password its integrity is not checked, as in Java.
    pub fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
        let mut store = Store::default();
        match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
                return Err("JKS is not supported; convert it: keytool -importkeystore \
                            -srckeystore OLD.jks -destkeystore NEW.p12 -deststoretype PKCS12"
                    .into());
            }
            [SEQUENCE, ..] => store.read_pkcs12(Der(bytes), password)?,
            _ => store.read_pem(&String::from_utf8_lossy(bytes))?,
        }
        if store.certificates.is_empty() {
            return Err("it holds no certificate, in PEM or PKCS12".into());
        }
        Ok(store)
    }

    /// Lines do not matter: PEM inside a properties file has none.
    fn read_pem(&mut self, text: &str) -> Result<(), String> {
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
                self.certificates.push((der.into(), true));
            } else if label.ends_with("PRIVATE KEY") {
                self.keys.push((der.into(), label.starts_with("ENCRYPTED")));
            }
        }
        Ok(())
    }

    fn read_pkcs12(&mut self, mut file: Der<'_>, password: Option<&str>) -> Result<(), String> {
        let mut pfx = file.take(SEQUENCE)?;
        pfx.number().map_err(|_| "it is neither PEM nor PKCS12")?;
        let mut safes = typed(&mut pfx.take(SEQUENCE)?)?.1.take(OCTETS)?;
        if let (Ok(mac), Some(password)) = (pfx.take(SEQUENCE), password) {
            pbe::verify(mac, safes.0, password)?;
        }
        for mut safe in safes.take(SEQUENCE)?.all(SEQUENCE)? {
            let (kind, mut content) = typed(&mut safe)?;
            if kind == "1.2.840.113549.1.7.1" {
                self.read_bags(content.take(OCTETS)?)?;
                continue;
            }
            let mut encrypted = content.take(SEQUENCE)?;
            encrypted.number()?;
            let mut encrypted = encrypted.take(SEQUENCE)?;
            encrypted.oid()?;
            let (algorithm, sealed) = (encrypted.take(SEQUENCE)?, encrypted.take(IMPLICIT_0)?);
            self.read_bags(Der(&pbe::decrypt(algorithm, sealed.0, password.unwrap_or(""))?))?;
        }
        Ok(())
    }

    fn read_bags(&mut self, mut bags: Der<'_>) -> Result<(), String> {
        // The id of a certificate's key, and Java's mark of trust.
        const OF_ENTRIES: [&str; 2] = ["1.2.840.113549.1.9.21", "2.16.840.1.113894.746875.1.1"];
        for mut bag in bags.take(SEQUENCE)?.all(SEQUENCE)? {
            let (kind, mut value) = typed(&mut bag)?;
            match kind.strip_prefix("1.2.840.113549.1.12.10.1.") {
                Some(kind @ ("1" | "2")) => self.keys.push((value.0.to_vec().into(), kind == "2")),
                Some("3") => {
                    let der = typed(&mut value.take(SEQUENCE)?)?.1.take(OCTETS)?;
                    let attributes = bag.take(SET).unwrap_or(Der(&[])).all(SEQUENCE)?;
                    let mut oids = attributes.into_iter().flat_map(|mut one| one.oid());
                    let is_entry = oids.any(|oid| OF_ENTRIES.contains(&&*oid));
                    self.certificates.push((der.0.to_vec().into(), is_entry));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The certificates to trust. As in Java, the chain of a key does not count.
    pub fn trusted(self) -> Vec<CertificateDer<'static>> {
        let all = self.certificates.into_iter();
        all.filter(|(_, is_entry)| *is_entry || self.keys.is_empty()).map(|(der, _)| der).collect()
    }

    /// The one key, with its certificate and that one's chain.
    pub fn identity(self, password: &str) -> Result<CertifiedKey, String> {
        let [(key, is_encrypted)] = &self.keys[..] else {
            return Err(format!("it holds {} private keys, and must hold one", self.keys.len()));
        };
        let key = if *is_encrypted {
            let mut key = Der(key).take(SEQUENCE)?;
            let opened = pbe::decrypt(key.take(SEQUENCE)?, key.take(OCTETS)?.0, password);
            &opened.map_err(|why| format!("the key (ssl.key.password): {why}"))?
        } else {
            key
        };
        let mut rest = Vec::new();
        for (der, _) in self.certificates {
            rest.push((Certificate::parse(&der)?, der));
        }
        let found = rest.iter().enumerate().find_map(|(at, (_, der))| Some((at, pair(key, der)?)));
        let Some((at, mut identity)) = found else {
            return Err(match rest.iter().any(|(certificate, _)| certificate.is_v1) {
                true => {
                    "X.509 version 1 is not supported; issue the certificate with a subjectAltName"
                }
                false => {
                    "the key belongs to none of the certificates, or is not RSA of 2048 to 4096 \
                          bits, P-256, P-384 or Ed25519"
                }
            }
            .into());
        };
        let mut last = rest.remove(at).0;
        while last.issuer != last.subject
            && let Some(at) = rest.iter().position(|(next, _)| next.subject == last.issuer)
        {
            let (next, der) = rest.remove(at);
            identity.cert.push(der);
            last = next;
        }
        Ok(identity)
    }
}

/// An object identifier, and the value whose type it tells.
fn typed<'a>(der: &mut Der<'a>) -> Result<(String, Der<'a>), &'static str> {
    Ok((der.oid()?, der.take(EXPLICIT_0)?))
}

/// A key with a certificate, if they belong together.
fn pair(key: &[u8], certificate: &CertificateDer<'static>) -> Option<CertifiedKey> {
    let load = |key: &[u8]| {
        rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::try_from(key).ok()?).ok()
    };
    let key = load(key).or_else(|| load(&with_public_half(key, certificate).ok()?))?;
    Some(CertifiedKey::new(vec![certificate.clone()], key)).filter(|it| it.keys_match().is_ok())
}

/// Java writes a key on an elliptic curve without its public half, and ring demands that. This takes
/// it from the certificate, and returns an ECPrivateKey (RFC 5915). ring checks that the halves fit.
fn with_public_half(pkcs8: &[u8], certificate: &[u8]) -> Result<Bytes, &'static str> {
    let mut key = Der(pkcs8).take(SEQUENCE)?;
    key.number()?;
    key.take(SEQUENCE)?;
    let private = key.take(OCTETS)?.take(SEQUENCE)?.0;
    let mut fields = Der(certificate).take(SEQUENCE)?.take(SEQUENCE)?;
    // Version, serial number, algorithm, issuer, validity, subject.
    (0..6).try_for_each(|_| fields.any().map(drop))?;
    let mut public = fields.take(SEQUENCE)?;
    public.take(SEQUENCE)?;
    let len = u8::try_from(private.len() + 2 + public.0.len()).map_err(|_| "it is on no curve")?;
    let head: &[u8] = if len < 0x80 { &[SEQUENCE, len] } else { &[SEQUENCE, 0x81, len] };
    Ok([head, private, &[EXPLICIT_0 + 1, public.0.len() as u8], public.0].concat().into())
}
