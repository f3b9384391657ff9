//! The system's OpenSSL (1.1.1 or newer), for the certificates that Java accepts and rustls does not. It
//! is loaded when the first of them appears. It verifies and signs; the TLS session stays with rustls.

#![allow(unsafe_code, reason = "it calls a C library")]

use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_ulong, c_void};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;

use rustls::pki_types::{CertificateDer, IpAddr, ServerName};

use crate::system_library::functions;

type Pointer = *mut c_void;
type Parse = unsafe extern "C" fn(*mut Pointer, *mut *const u8, c_long) -> Pointer;
type Free = unsafe extern "C" fn(Pointer);

const OPENSSL_INIT_NO_ATEXIT: u64 = 0x8_0000;
const X509_V_FLAG_PARTIAL_CHAIN: c_ulong = 0x8_0000;
/// 112 bits of security, as ring demands: no SHA-1, and no RSA below 2048 bits.
const AUTH_LEVEL: c_int = 2;

functions! {
    struct Functions {
        fn OPENSSL_init_crypto(u64, *const c_void) -> c_int;
        fn OPENSSL_sk_new_null() -> Pointer;
        fn OPENSSL_sk_push(Pointer, Pointer) -> c_int;
        fn OPENSSL_sk_free(Pointer);
        fn ERR_clear_error();
        fn d2i_X509(*mut Pointer, *mut *const u8, c_long) -> Pointer;
        fn d2i_PUBKEY(*mut Pointer, *mut *const u8, c_long) -> Pointer;
        fn d2i_AutoPrivateKey(*mut Pointer, *mut *const u8, c_long) -> Pointer;
        fn X509_free(Pointer);
        fn X509_check_host(Pointer, *const u8, usize, c_uint, *mut *mut c_char) -> c_int;
        fn X509_check_ip(Pointer, *const u8, usize, c_uint) -> c_int;
        fn X509_check_private_key(Pointer, Pointer) -> c_int;
        fn X509_STORE_new() -> Pointer;
        fn X509_STORE_add_cert(Pointer, Pointer) -> c_int;
        fn X509_STORE_free(Pointer);
        fn X509_STORE_CTX_new() -> Pointer;
        fn X509_STORE_CTX_init(Pointer, Pointer, Pointer, Pointer) -> c_int;
        fn X509_STORE_CTX_set_purpose(Pointer, c_int) -> c_int;
        fn X509_STORE_CTX_get0_param(Pointer) -> Pointer;
        fn X509_STORE_CTX_get_error(Pointer) -> c_int;
        fn X509_STORE_CTX_free(Pointer);
        fn X509_VERIFY_PARAM_set_flags(Pointer, c_ulong) -> c_int;
        fn X509_VERIFY_PARAM_set_auth_level(Pointer, c_int);
        fn X509_verify_cert(Pointer) -> c_int;
        fn X509_verify_cert_error_string(c_long) -> *const c_char;
        fn EVP_PKEY_free(Pointer);
        fn EVP_get_digestbyname(*const c_char) -> *const c_void;
        fn EVP_MD_CTX_new() -> Pointer;
        fn EVP_MD_CTX_free(Pointer);
        fn EVP_DigestSignInit(Pointer, *mut Pointer, *const c_void, Pointer, Pointer) -> c_int;
        fn EVP_DigestSign(Pointer, *mut u8, *mut usize, *const u8, usize) -> c_int;
        fn EVP_DigestVerifyInit(Pointer, *mut Pointer, *const c_void, Pointer, Pointer) -> c_int;
        fn EVP_DigestVerify(Pointer, *const u8, usize, *const u8, usize) -> c_int;
    }
}

fn library() -> Result<&'static Functions, String> {
    static LIBRARY: LazyLock<Result<Functions, String>> = LazyLock::new(|| {
        let loaded = Functions::load(&["libcrypto.so.3", "libcrypto.so.4", "libcrypto.so.1.1"]);
        let library = loaded.map_err(|why| {
            let why = format!(
                "certificates that rustls does not support need OpenSSL, but {why}; \
                 install libssl3 or openssl-libs"
            );
            tracing::warn!("{why}");
            why
        })?;
        // Other threads may still use the library while the process exits.
        // SAFETY: the settings may be null.
        unsafe { (library.OPENSSL_init_crypto)(OPENSSL_INIT_NO_ATEXIT, null()) };
        Ok(library)
    });
    let library = LIBRARY.as_ref().map_err(String::clone)?;
    // Errors of earlier calls on this thread would influence OpenSSL's decoders.
    // SAFETY: it has no arguments.
    unsafe { (library.ERR_clear_error)() };
    Ok(library)
}

/// An object of OpenSSL, and its destructor.
#[derive(Debug)]
struct Owned(Pointer, Free);

// SAFETY: only keys and stores are shared. They do not change after their construction, and OpenSSL
// locks their caches itself.
unsafe impl Send for Owned {}
// SAFETY: as above.
unsafe impl Sync for Owned {}

impl Owned {
    fn new(create: unsafe extern "C" fn() -> Pointer, free: Free) -> Result<Owned, String> {
        // SAFETY: it has no arguments.
        let pointer = unsafe { create() };
        if pointer.is_null() {
            Err("OpenSSL has no memory".into())
        } else {
            Ok(Owned(pointer, free))
        }
    }

    fn parse(der: &[u8], parse: Parse, free: Free) -> Result<Owned, String> {
        // SAFETY: it reads at most so many bytes, and keeps no pointer to them.
        let pointer = unsafe { parse(null_mut(), &mut der.as_ptr(), der.len() as c_long) };
        match pointer.is_null() {
            true => Err("OpenSSL cannot read a certificate or key".into()),
            false => Ok(Owned(pointer, free)),
        }
    }

    fn certificate(library: &Functions, der: &[u8]) -> Result<Owned, String> {
        Owned::parse(der, library.d2i_X509, library.X509_free)
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        // SAFETY: each constructor pairs an object with the destructor of its type.
        unsafe { (self.1)(self.0) }
    }
}

/// The side of a connection that a certificate is for. The values are OpenSSL's `X509_PURPOSE_SSL_*`.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Client = 1,
    Server = 2,
}

/// Trusted authorities. The system's own are not among them.
#[derive(Debug)]
pub(crate) struct Authorities(Owned);

impl Authorities {
    pub(crate) fn new(certificates: &[CertificateDer<'_>]) -> Result<Authorities, String> {
        let library = library()?;
        let store = Owned::new(library.X509_STORE_new, library.X509_STORE_free)?;
        for certificate in certificates.iter().flat_map(|der| Owned::certificate(library, der)) {
            // SAFETY: both are live, and the store takes a reference of its own.
            unsafe { (library.X509_STORE_add_cert)(store.0, certificate.0) };
        }
        Ok(Authorities(store))
    }

    /// Checks that `own` is valid now, and that an authority vouches for it, perhaps through `chain`.
    pub(crate) fn verify(
        &self,
        own: &[u8],
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
    ) -> Result<(), String> {
        let library = library()?;
        let own = Owned::certificate(library, own)?;
        let chain = chain.iter().map(|der| Owned::certificate(library, der));
        let chain = chain.collect::<Result<Vec<_>, _>>()?;
        let stack = Owned::new(library.OPENSSL_sk_new_null, library.OPENSSL_sk_free)?;
        let context = Owned::new(library.X509_STORE_CTX_new, library.X509_STORE_CTX_free)?;
        // SAFETY: the context borrows the stack, and that the certificates; they are dropped in this
        // order. The parameters belong to the context, and the error's text is static.
        unsafe {
            let is_ready = chain.iter().all(|it| (library.OPENSSL_sk_push)(stack.0, it.0) > 0)
                && (library.X509_STORE_CTX_init)(context.0, self.0.0, own.0, stack.0) == 1
                && (library.X509_STORE_CTX_set_purpose)(context.0, purpose as c_int) == 1;
            if !is_ready {
                return Err("OpenSSL cannot begin the verification".into());
            }
            let parameters = (library.X509_STORE_CTX_get0_param)(context.0);
            // As in Java, a trusted authority need not be a root.
            (library.X509_VERIFY_PARAM_set_flags)(parameters, X509_V_FLAG_PARTIAL_CHAIN);
            (library.X509_VERIFY_PARAM_set_auth_level)(parameters, AUTH_LEVEL);
            if (library.X509_verify_cert)(context.0) == 1 {
                return Ok(());
            }
            let code = (library.X509_STORE_CTX_get_error)(context.0);
            let text = CStr::from_ptr((library.X509_verify_cert_error_string)(code.into()));
            Err(text.to_string_lossy().into_owned())
        }
    }
}

/// Whether a certificate names the host in its subjectAltName. Without a DNS name there, its CN counts as one.
pub(crate) fn names_host(certificate: &[u8], host: &ServerName<'_>) -> Result<bool, String> {
    let library = library()?;
    let certificate = Owned::certificate(library, certificate)?;
    // SAFETY: the address has this length.
    let has_ip =
        |ip: &[u8]| unsafe { (library.X509_check_ip)(certificate.0, ip.as_ptr(), ip.len(), 0) };
    let found = match host {
        ServerName::IpAddress(IpAddr::V4(ip)) => has_ip(ip.as_ref()),
        ServerName::IpAddress(IpAddr::V6(ip)) => has_ip(ip.as_ref()),
        ServerName::DnsName(name) => {
            let name = name.as_ref();
            // SAFETY: the name has this length. It is never empty, so OpenSSL looks for no terminator.
            unsafe {
                (library.X509_check_host)(certificate.0, name.as_ptr(), name.len(), 0, null_mut())
            }
        }
        _ => 0,
    };
    Ok(found == 1)
}

/// Whether a signature is good. `public_key` is a SubjectPublicKeyInfo; `hash` is a name like `SHA512`.
pub(crate) fn verify(
    public_key: &[u8],
    hash: &CStr,
    message: &[u8],
    signature: &[u8],
) -> Result<bool, String> {
    let library = library()?;
    let key = Owned::parse(public_key, library.d2i_PUBKEY, library.EVP_PKEY_free)?;
    let context = Owned::new(library.EVP_MD_CTX_new, library.EVP_MD_CTX_free)?;
    // SAFETY: the key outlives the context, and each pointer comes with its length.
    Ok(unsafe {
        let hash = (library.EVP_get_digestbyname)(hash.as_ptr());
        !hash.is_null()
            && (library.EVP_DigestVerifyInit)(context.0, null_mut(), hash, null_mut(), key.0) == 1
            && (library.EVP_DigestVerify)(
                context.0,
                signature.as_ptr(),
                signature.len(),
                message.as_ptr(),
                message.len(),
            ) == 1
    })
}

/// A private key.
#[derive(Debug)]
pub(crate) struct PrivateKey(Owned);

impl PrivateKey {
    /// Reads a key in PKCS8 or in its algorithm's own form, if it belongs to the certificate.
    pub(crate) fn of_certificate(key: &[u8], certificate: &[u8]) -> Option<PrivateKey> {
        let library = library().ok()?;
        let certificate = Owned::certificate(library, certificate).ok()?;
        let key = Owned::parse(key, library.d2i_AutoPrivateKey, library.EVP_PKEY_free).ok()?;
        // SAFETY: both are live.
        let belongs = unsafe { (library.X509_check_private_key)(certificate.0, key.0) == 1 };
        belongs.then_some(PrivateKey(key))
    }

    pub(crate) fn sign(&self, hash: &CStr, message: &[u8]) -> Result<Vec<u8>, String> {
        let library = library()?;
        let context = Owned::new(library.EVP_MD_CTX_new, library.EVP_MD_CTX_free)?;
        let mut len = 0;
        // SAFETY: the key outlives the context. Without a buffer, OpenSSL reports the longest signature;
        // it then gets a buffer of that length.
        unsafe {
            let hash = (library.EVP_get_digestbyname)(hash.as_ptr());
            let sign = |into, len: &mut usize| {
                (library.EVP_DigestSign)(context.0, into, len, message.as_ptr(), message.len()) == 1
            };
            if !hash.is_null()
                && (library.EVP_DigestSignInit)(context.0, null_mut(), hash, null_mut(), self.0.0)
                    == 1
                && sign(null_mut(), &mut len)
            {
                let mut signature = vec![0; len];
                if sign(signature.as_mut_ptr(), &mut len) {
                    signature.truncate(len);
                    return Ok(signature);
                }
            }
        }
        Err("OpenSSL cannot sign with the key".into())
    }
}
