//! Password-based encryption of keys and key stores: PBES2 (RFC 8018), and the older schemes of PKCS12
//! (RFC 7292), which Java 8 and OpenSSL 1 write. It sees only the operator's own files.

use std::num::NonZeroU32;

use cbc::cipher::{BlockCipher, BlockDecryptMut, InnerIvInit, KeyInit, block_padding::Pkcs7};
use ring::{digest, hmac, pbkdf2};
use zeroize::Zeroizing;

use crate::der::{Der, INTEGER, OCTETS, SEQUENCE};

/// Most iterations of a key derivation, so that a damaged file does not hold up the start.
pub const DERIVATION_ITERATIONS_MAX: u32 = 5_000_000;

const WRONG_PASSWORD: &str = "the password is wrong or missing";

pub type Bytes = Zeroizing<Vec<u8>>;

/// Decrypts a SEQUENCE. `algorithm` is the content of an AlgorithmIdentifier.
pub fn decrypt(mut algorithm: Der<'_>, sealed: &[u8], password: &str) -> Result<Bytes, String> {
    let (oid, mut parameters) = (algorithm.oid()?, algorithm.take(SEQUENCE)?);
    let (open, key_len): (Open, _) = match oid.as_str() {
        "1.2.840.113549.1.5.13" => return pbes2(parameters, sealed, password),
        "1.2.840.113549.1.12.1.3" => (open::<des::TdesEde3>, 24),
        "1.2.840.113549.1.12.1.6" => (open::<rc2::Rc2>, 5),
        other => return Err(unknown(other)),
    };
    let (salt, count) = (parameters.take(OCTETS)?.0, iterations(parameters.number()?)?);
    let sha1 = &digest::SHA1_FOR_LEGACY_USE_ONLY;
    let derive = |purpose, len| derive(sha1, password, salt, count, purpose, len);
    Ok(open(&derive(1, key_len), &derive(2, 8), sealed).ok_or(WRONG_PASSWORD)?)
}

fn pbes2(mut parameters: Der<'_>, sealed: &[u8], password: &str) -> Result<Bytes, String> {
    let (mut derivation, mut cipher) = (parameters.take(SEQUENCE)?, parameters.take(SEQUENCE)?);
    let mut derivation = match derivation.oid()?.as_str() {
        "1.2.840.113549.1.5.12" => derivation.take(SEQUENCE)?,
        other => return Err(unknown(other)),
    };
    let (salt, count) = (derivation.take(OCTETS)?.0, iterations(derivation.number()?)?);
    let _key_len = derivation.take(INTEGER);
    let hash = match derivation.take(SEQUENCE).and_then(|mut hash| hash.oid()).as_deref() {
        Err(_) | Ok("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Ok("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Ok("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Ok("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Ok(other) => return Err(unknown(other)),
    };
    let (open, key_len): (Open, _) = match cipher.oid()?.as_str() {
        "2.16.840.1.101.3.4.1.2" => (open::<aes::Aes128>, 16),
        "2.16.840.1.101.3.4.1.42" => (open::<aes::Aes256>, 32),
        "1.2.840.113549.3.7" => (open::<des::TdesEde3>, 24),
        other => return Err(unknown(other)),
    };
    let mut key = Bytes::new(vec![0; key_len]);
    pbkdf2::derive(hash, count, salt, password.as_bytes(), &mut key);
    Ok(open(&key, cipher.take(OCTETS)?.0, sealed).ok_or(WRONG_PASSWORD)?)
}

/// Checks the MacData of a key store (RFC 7292 §4).
pub fn verify(mut mac: Der<'_>, content: &[u8], password: &str) -> Result<(), String> {
    let mut expected = mac.take(SEQUENCE)?;
    let algorithm = match expected.take(SEQUENCE)?.oid()?.as_str() {
        "1.3.14.3.2.26" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "2.16.840.1.101.3.4.2.1" => hmac::HMAC_SHA256,
        "2.16.840.1.101.3.4.2.2" => hmac::HMAC_SHA384,
        "2.16.840.1.101.3.4.2.3" => hmac::HMAC_SHA512,
        other => return Err(unknown(other)),
    };
    let (salt, count) = (mac.take(OCTETS)?.0, iterations(mac.number().unwrap_or(1))?);
    let hash = algorithm.digest_algorithm();
    let key = hmac::Key::new(algorithm, &derive(hash, password, salt, count, 3, hash.output_len()));
    hmac::verify(&key, content, expected.take(OCTETS)?.0)
        .map_err(|_| "the password is wrong, or the file is damaged".into())
}

fn unknown(oid: &str) -> String {
    format!("its algorithm {oid} is not supported; write it anew with AES-256-CBC and SHA-256")
}

pub fn iterations(count: u32) -> Result<NonZeroU32, String> {
    let legal = NonZeroU32::new(count).filter(|_| count <= DERIVATION_ITERATIONS_MAX);
    legal.ok_or_else(|| format!("{count} iterations are not 1 to {DERIVATION_ITERATIONS_MAX}"))
}

type Open = fn(&[u8], &[u8], &[u8]) -> Option<Bytes>;

fn open<C>(key: &[u8], iv: &[u8], sealed: &[u8]) -> Option<Bytes>
where
    C: BlockCipher + BlockDecryptMut + KeyInit,
{
    let cipher = cbc::Decryptor::inner_iv_slice_init(C::new_from_slice(key).ok()?, iv).ok()?;
    let mut bytes = Bytes::new(sealed.to_vec());
    let len = cipher.decrypt_padded_mut::<Pkcs7>(&mut bytes).ok()?.len();
    bytes.truncate(len);
    // One wrong password in 256 gives a valid padding.
    Der(&bytes).take(SEQUENCE).is_ok().then_some(bytes)
}

/// The key derivation of RFC 7292 appendix B.2. `purpose` is 1 for a key, 2 for an IV, 3 for a MAC.
fn derive(
    hash: &'static digest::Algorithm,
    password: &str,
    salt: &[u8],
    count: NonZeroU32,
    purpose: u8,
    len: usize,
) -> Bytes {
    let block = hash.block_len();
    let wide = Bytes::new(password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect());
    let mut input = Bytes::new(vec![purpose; block]);
    for part in [salt, &wide] {
        input.extend(part.iter().cycle().take(part.len().next_multiple_of(block)));
    }
    let mut output = Bytes::new(Vec::with_capacity(len + block));
    while output.len() < len {
        let again = |last: digest::Digest, _| digest::digest(hash, last.as_ref());
        let hashed = (1..count.get()).fold(digest::digest(hash, &input), again);
        let hashed = hashed.as_ref();
        output.extend(hashed);
        for number in input.chunks_mut(block).skip(1) {
            let mut carry = 1;
            for (at, byte) in number.iter_mut().enumerate().rev() {
                carry += u16::from(*byte) + u16::from(hashed[at % hashed.len()]);
                (*byte, carry) = (carry as u8, carry >> 8);
            }
        }
    }
    output.truncate(len);
    output
}
