//! Chooses the key derivation and the cipher that an encrypted key or store names: PBES2 (RFC 8018), or
//! an older scheme of PKCS12 (RFC 7292), which Java 8 and OpenSSL 1 write.
//!
//! The crate `pkcs5` would do PBES2 alone, but refuses salts above 32 bytes.

use std::num::NonZeroU32;

use cbc::cipher::{
    BlockCipherDecrypt, BlockModeDecrypt, InnerIvInit, KeyInit, block_padding::Pkcs7,
};
use der::asn1::{AnyRef, OctetString};
use der::{Decode, DecodeOwned, Encode, Sequence};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use pkcs12::mac_data::MacData;
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pbes2Params, Pkcs12PbeParams};
use ring::{hmac, pbkdf2};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};
use x509_cert::spki::AlgorithmIdentifierOwned as Algorithm;

use super::{Bytes, WRONG_STORE_PASSWORD, damaged, jks};

/// Most iterations of a key derivation, so that a damaged file does not hold up the start.
pub(crate) const DERIVATION_ITERATIONS_MAX: u32 = 5_000_000;

const WRONG_PASSWORD: &str = "the password is wrong or missing";

/// Unlike `pkcs12::pbe_params::Pbkdf2Params`, it allows the default hash.
#[derive(Sequence)]
struct Pbkdf2 {
    salt: OctetString,
    iterations: u32,
    key_len: Option<u32>,
    hash: Option<Algorithm>,
}

type Open = fn(&[u8], &[u8], &[u8]) -> Option<Bytes>;
type Derive = fn(&[u8], &[u8], Pkcs12KeyType, i32, usize) -> Vec<u8>;

/// Decrypts an EncryptedPrivateKeyInfo (RFC 5958).
pub(crate) fn decrypt_key(key: &[u8], password: &str) -> Result<Bytes, String> {
    let key = EncryptedPrivateKeyInfo::from_der(key).map_err(damaged)?;
    decrypt(&key.encryption_algorithm, key.encrypted_data.as_bytes(), password)
}

/// Decrypts one element of DER.
pub(crate) fn decrypt(
    algorithm: &Algorithm,
    sealed: &[u8],
    password: &str,
) -> Result<Bytes, String> {
    let (open, key_len): (Open, _) = match algorithm.oid.to_string().as_str() {
        "1.2.840.113549.1.5.13" => return pbes2(&parameters(algorithm)?, sealed, password),
        "1.3.6.1.4.1.42.2.17.1.1" => {
            return Ok(jks::unprotect(sealed, password).ok_or(WRONG_PASSWORD)?);
        }
        "1.2.840.113549.1.12.1.3" => (open::<des::TdesEde3>, 24),
        "1.2.840.113549.1.12.1.5" => (open::<rc2::Rc2>, 16),
        "1.2.840.113549.1.12.1.6" => (open::<rc2::Rc2>, 5),
        _ => return Err(unknown(algorithm.oid)),
    };
    let Pkcs12PbeParams { salt, iterations } = parameters(algorithm)?;
    let derive = |kind, len| derive(derive_key::<Sha1>, password, &salt, iterations, kind, len);
    let key = derive(Pkcs12KeyType::EncryptionKey, key_len)?;
    Ok(open(&key, &derive(Pkcs12KeyType::Iv, 8)?, sealed).ok_or(WRONG_PASSWORD)?)
}

fn pbes2(scheme: &Pbes2Params, sealed: &[u8], password: &str) -> Result<Bytes, String> {
    if scheme.kdf.oid.to_string() != "1.2.840.113549.1.5.12" {
        return Err(unknown(scheme.kdf.oid));
    }
    let kdf: Pbkdf2 = parameters(&scheme.kdf)?;
    let hash = match kdf.hash.map(|hash| hash.oid.to_string()).as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(unknown(other)),
    };
    let (open, key_len): (Open, _) = match scheme.encryption.oid.to_string().as_str() {
        "2.16.840.1.101.3.4.1.2" => (open::<aes::Aes128>, 16),
        "2.16.840.1.101.3.4.1.22" => (open::<aes::Aes192>, 24),
        "2.16.840.1.101.3.4.1.42" => (open::<aes::Aes256>, 32),
        "1.2.840.113549.3.7" => (open::<des::TdesEde3>, 24),
        other => return Err(unknown(other)),
    };
    let iv: OctetString = parameters(&scheme.encryption)?;
    let mut key = Bytes::new(vec![0; key_len]);
    let count = iterations(kdf.iterations)?;
    pbkdf2::derive(hash, count, kdf.salt.as_bytes(), password.as_bytes(), &mut key);
    Ok(open(&key, iv.as_bytes(), sealed).ok_or(WRONG_PASSWORD)?)
}

/// Checks the integrity of a PKCS12 store.
pub(crate) fn verify(mac: &MacData, content: &[u8], password: &str) -> Result<(), String> {
    let (algorithm, kdf): (_, Derive) = match mac.mac.algorithm.oid.to_string().as_str() {
        "1.3.14.3.2.26" => (hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, derive_key::<Sha1>),
        "2.16.840.1.101.3.4.2.1" => (hmac::HMAC_SHA256, derive_key::<Sha256>),
        "2.16.840.1.101.3.4.2.2" => (hmac::HMAC_SHA384, derive_key::<Sha384>),
        "2.16.840.1.101.3.4.2.3" => (hmac::HMAC_SHA512, derive_key::<Sha512>),
        _ => return Err(unknown(mac.mac.algorithm.oid)),
    };
    let len = algorithm.digest_algorithm().output_len();
    let key = derive(kdf, password, &mac.mac_salt, mac.iterations, Pkcs12KeyType::Mac, len)?;
    hmac::verify(&hmac::Key::new(algorithm, &key), content, mac.mac.digest.as_bytes())
        .map_err(|_| WRONG_STORE_PASSWORD.into())
}

fn parameters<T: DecodeOwned>(algorithm: &Algorithm) -> Result<T, String> {
    algorithm.parameters.to_der().and_then(|der| T::from_der(&der)).map_err(damaged)
}

fn unknown(oid: impl std::fmt::Display) -> String {
    format!("its algorithm {oid} is not supported; write it anew with AES-256-CBC and SHA-256")
}

pub(crate) fn iterations(count: u32) -> Result<NonZeroU32, String> {
    let legal = NonZeroU32::new(count).filter(|_| count <= DERIVATION_ITERATIONS_MAX);
    legal.ok_or_else(|| format!("{count} iterations are not 1 to {DERIVATION_ITERATIONS_MAX}"))
}

fn derive(
    kdf: Derive,
    password: &str,
    salt: &OctetString,
    count: i32,
    kind: Pkcs12KeyType,
    len: usize,
) -> Result<Bytes, String> {
    iterations(count.try_into().unwrap_or(0))?;
    let wide = Bytes::new(password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect());
    Ok(kdf(&wide, salt.as_bytes(), kind, count, len).into())
}

fn open<C>(key: &[u8], iv: &[u8], sealed: &[u8]) -> Option<Bytes>
where
    C: BlockCipherDecrypt + KeyInit,
{
    let cipher = cbc::Decryptor::inner_iv_slice_init(C::new_from_slice(key).ok()?, iv).ok()?;
    let mut bytes = Bytes::new(sealed.to_vec());
    let len = cipher.decrypt_padded::<Pkcs7>(&mut bytes).ok()?.len();
    bytes.truncate(len);
    // One wrong password in 256 gives a valid padding.
    AnyRef::from_der(&bytes).is_ok().then_some(bytes)
}
