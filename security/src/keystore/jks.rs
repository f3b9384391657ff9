//! Java's own store format, JKS. Numbers are big-endian.
//!
//! ```text
//! magic:4 version:4 count:4 entry… SHA-1(password, "Mighty Aphrodite", all bytes before)
//! entry        kind:4 alias date:8, then a certificate, or length:4 key count:4 certificate…
//! certificate  type (from version 2) length:4 DER
//! ```
//! The crate `jks` cannot open a trust store without its password, and allocates whatever a length claims.

use ring::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use rustls::pki_types::CertificateDer;

use super::{Bytes, Store, WRONG_STORE_PASSWORD};

const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;

pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    let mut reader = Reader(bytes);
    let store = reader.store().ok_or("the JKS is damaged")?;
    let content = &bytes[..bytes.len() - reader.0.len()];
    let digest = reader.take(SHA1_OUTPUT_LEN).ok_or("the JKS is cut short")?;
    if password.is_some_and(|it| sha1(it, &[b"Mighty Aphrodite", content]).as_ref() != digest) {
        return Err(WRONG_STORE_PASSWORD.into());
    }
    Ok(store)
}

/// Opens a key: a salt, the key XOR a chain of digests, and a digest of the key.
pub(super) fn unprotect(sealed: &[u8], password: &str) -> Option<Bytes> {
    let (salt, rest) = sealed.split_at_checked(SHA1_OUTPUT_LEN)?;
    let (encrypted, digest) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;
    let mut key = Bytes::new(encrypted.to_vec());
    let mut mask = sha1(password, &[salt]);
    for block in key.chunks_mut(SHA1_OUTPUT_LEN) {
        block.iter_mut().zip(mask.as_ref()).for_each(|(byte, mask)| *byte ^= mask);
        mask = sha1(password, &[mask.as_ref()]);
    }
    (sha1(password, &[&key]).as_ref() == digest).then_some(key)
}

/// The digest of a password in UTF-16, followed by `parts`.
fn sha1(password: &str, parts: &[&[u8]]) -> Digest {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    password.encode_utf16().for_each(|unit| context.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}

/// The bytes that are still to be read.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn store(&mut self) -> Option<Store> {
        let _magic = self.number()?;
        let version = self.number().filter(|version| (1..=2).contains(version))?;
        let mut store = Store::default();
        let mut trusted = Vec::new();
        for _ in 0..self.number()? {
            let kind = self.number()?;
            let _alias = self.text()?;
            let _date = self.take(8)?;
            match kind {
                KEY_ENTRY => {
                    store.keys.push((self.blob()?.to_vec().into(), true));
                    for at in 0..self.number()? {
                        store.certificates.push((self.certificate(version)?, at == 0));
                    }
                }
                TRUSTED_ENTRY => trusted.push((self.certificate(version)?, true)),
                _ => return None,
            }
        }
        // A key's own chain comes first: an older certificate of the same key may be among the others.
        store.certificates.append(&mut trusted);
        Some(store)
    }

    fn certificate(&mut self, version: u32) -> Option<CertificateDer<'static>> {
        if version == 2 {
            self.text()?;
        }
        Some(self.blob()?.to_vec().into())
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn number(&mut self) -> Option<u32> {
        Some(u32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let len = u16::from_be_bytes(self.take(2)?.try_into().ok()?);
        self.take(len.into())
    }

    fn blob(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.take(len as usize)
    }
}
