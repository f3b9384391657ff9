//! Gives rustls the ECDSA that ring lacks, from [`libcrypto`]: the curve P-521, and SHA-512 on any curve.

use std::ffi::CStr;
use std::sync::{Arc, LazyLock};

use der::asn1::{AnyRef, BitStringRef, UintRef};
use der::{Encode, Tag};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use crate::libcrypto::{self, PrivateKey};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    hash: &'static CStr,
}

const fn with_sha512(curve: AlgorithmIdentifier) -> Ecdsa {
    Ecdsa { curve, signature: ECDSA_SHA512, hash: c"SHA512" }
}

/// TLS 1.3 means the first by [`SCHEME`], and TLS 1.2 any.
static WITH_SHA512: [&dyn SignatureVerificationAlgorithm; 3] =
    [&with_sha512(ECDSA_P521), &with_sha512(ECDSA_P384), &with_sha512(ECDSA_P256)];
static P521_SHA256: Ecdsa = Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA256, hash: c"SHA256" };
static P521_SHA384: Ecdsa = Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA384, hash: c"SHA384" };

/// The algorithms of ring, followed by these, so that a peer chooses one of these only if it has to.
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange; aws-lc is slow to compile")]
    let of_ring = ring::default_provider().signature_verification_algorithms;
    let mut mapping = Vec::new();
    for (scheme, algorithms) in of_ring.mapping {
        let mut algorithms = algorithms.to_vec();
        match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => algorithms.push(&P521_SHA256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => algorithms.push(&P521_SHA384),
            _ => {}
        }
        mapping.push((*scheme, &*algorithms.leak()));
    }
    mapping.push((SCHEME, &WITH_SHA512));
    let all = [of_ring.all, &WITH_SHA512, &[&P521_SHA256, &P521_SHA384]].concat();
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        point: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let public_key = || {
            let point = BitStringRef::from_bytes(point)?.to_der()?;
            let fields = [AnyRef::new(Tag::Sequence, &self.curve)?.to_der()?, point].concat();
            AnyRef::new(Tag::Sequence, &fields)?.to_der()
        };
        let public_key = public_key().map_err(|_| InvalidSignature)?;
        match libcrypto::verify(&public_key, self.hash, message, signature) {
            Ok(true) => Ok(()),
            _ => Err(InvalidSignature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

/// Whether a token's ES512 signature is good (RFC 7518 §3.4): two numbers of 66 bytes.
pub(crate) fn verify_es512(point: &[u8], signed: &[u8], signature: &[u8]) -> bool {
    let ([r, s], []) = signature.as_chunks::<66>() else { return false };
    let encoded = || vec![UintRef::new(r)?, UintRef::new(s)?].to_der();
    encoded().is_ok_and(|der| WITH_SHA512[0].verify_signature(point, signed, &der).is_ok())
}

#[derive(Clone, Debug)]
struct Key(Arc<PrivateKey>);

/// The key, if it belongs to the certificate, whose curve is P-521.
pub(crate) fn signing_key(key: &[u8], certificate: &[u8]) -> Option<Arc<dyn SigningKey>> {
    Some(Arc::new(Key(PrivateKey::of_certificate(key, certificate)?.into())))
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.0.sign(c"SHA512", message).map_err(rustls::Error::General)
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
