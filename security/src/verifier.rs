//! Has a peer's certificate checked against a trust store, by Java's rules.
//!
//! A certificate that is itself in the store needs no chain. Only authorities of the store can vouch for
//! others. rustls alone would let each certificate of the store do that, so a client whose own certificate
//! is there could sign one for a super user.
//!
//! One library verifies each chain. That is rustls, except for three kinds of certificate that it refuses
//! on principle, which go to [`libcrypto`]: version 1, `CA:TRUE`, and a host name only in the CN.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::certificate::Certificate;
use crate::libcrypto::{self, Purpose};
use crate::sasl::quoted;

/// Most certificates that a peer may send behind its own, as in Java (`jdk.tls.maxCertificateChainLength`).
const CHAIN_MAX: usize = 9;
/// The same if some of them have the same subject. The search for a path tries these in every order:
/// four took up to 70 ms, eight 3 s.
const AMBIGUOUS_CHAIN_MAX: usize = 4;

/// Refuses a chain in which the search for a path could take long.
fn check_length(chain: &[CertificateDer<'_>]) -> Result<(), Error> {
    let subjects = chain.iter().filter_map(|der| Some(Certificate::parse(der).ok()?.subject));
    if chain.len() <= AMBIGUOUS_CHAIN_MAX
        || (chain.len() <= CHAIN_MAX && BTreeSet::from_iter(subjects).len() == chain.len())
    {
        return Ok(());
    }
    Err(Error::General(format!(
        "the chain has {} issuers; at most {CHAIN_MAX} are allowed, or {AMBIGUOUS_CHAIN_MAX} if subjects repeat",
        chain.len()
    )))
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(|_| CertificateError::BadEncoding.into())
}

fn refuse(certificate: &Certificate, why: &str) -> Error {
    Error::General(format!("the certificate {} {why}", quoted(&certificate.subject)))
}

/// The certificates that a peer has sent.
struct Presented<'a> {
    own: Certificate,
    der: &'a CertificateDer<'a>,
    chain: &'a [CertificateDer<'a>],
    purpose: Purpose,
    /// Whether its CN has to name the host. Only OpenSSL applies an issuer's name constraints to that.
    is_named_by_cn: bool,
}

/// The content of a trust store.
#[derive(Debug)]
pub(crate) struct Trusted {
    all: Vec<CertificateDer<'static>>,
    signers: Vec<CertificateDer<'static>>,
    /// The signers, for rustls.
    authorities: RootCertStore,
    /// The signers, for OpenSSL.
    of_libcrypto: OnceLock<Result<libcrypto::Authorities, String>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trusted {
    pub fn new(all: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Trusted {
        let mut signers = all.clone();
        signers.retain(|der| Certificate::parse(der).is_ok_and(|it| it.is_authority));
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(signers.clone());
        let algorithms = provider.signature_verification_algorithms;
        Trusted { all, signers, authorities, of_libcrypto: OnceLock::new(), algorithms }
    }

    fn verify(
        &self,
        peer: &Presented<'_>,
        now: UnixTime,
        by_rustls: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Presented { own, der, chain, .. } = peer;
        if self.all.contains(der) && own.is_valid_at(now.as_secs() as i64) {
            return Ok(());
        }
        check_length(chain)?;
        let verified = if own.is_v1 || own.is_ca || peer.is_named_by_cn {
            let store =
                self.of_libcrypto.get_or_init(|| libcrypto::Authorities::new(&self.signers));
            let store = store.as_ref().map_err(String::clone);
            let verified = store.and_then(|store| store.verify(der, chain, peer.purpose));
            verified.map_err(|why| refuse(own, &format!("is refused: {why}")))
        } else {
            by_rustls()
        };
        verified.map_err(|error| {
            let issuers = chain.iter().filter(|der| !self.all.contains(der)).flat_map(parse);
            let weak = [own.clone()].into_iter().chain(issuers).find(|it| it.relies_on_sha1);
            let why = "is signed with SHA-1, which is refused; have it signed with SHA-256";
            weak.map_or(error, |weak| refuse(&weak, why))
        })
    }

    /// `crypto::verify_tls12_signature` for a bare key; rustls has that only for TLS 1.3.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        key: &SubjectPublicKeyInfoDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = webpki::RawPublicKeyEntity::try_from(key);
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        let of_scheme = self.algorithms.mapping.iter().filter(|it| it.0 == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|it| it.1);
        match algorithms.any(|it| key.verify_signature(*it, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

/// The methods that both kinds of verifier have: the peer must prove that it has its certificate's key.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = parse(certificate)?.public_key.into();
            self.trusted.verify_tls12_signature(message, &key, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = parse(certificate)?.public_key.into();
            let algorithms = &self.trusted.algorithms;
            crypto::verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trusted.algorithms.supported_schemes()
        }
    };
}

/// A client's check of servers.
#[derive(Debug)]
pub(crate) struct Servers {
    pub trusted: Trusted,
    /// Whether the certificate must name the host that was called.
    pub checks_host: bool,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let own = parse(der)?;
        // As in Java, a CN never stands for an IP address.
        let is_dns = matches!(host, ServerName::DnsName(_));
        let is_named_by_cn = self.checks_host && is_dns && !own.has_dns_name;
        let peer = Presented { own, der, chain, purpose: Purpose::Server, is_named_by_cn };
        self.trusted.verify(&peer, now, || {
            let Trusted { authorities, algorithms, .. } = &self.trusted;
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                authorities,
                chain,
                now,
                algorithms.all,
            )
        })?;
        let name = host.to_str();
        if is_named_by_cn {
            if !libcrypto::names_host(der, &name).map_err(Error::General)? {
                return Err(refuse(&peer.own, &format!("does not name the host {name}")));
            }
        } else if self.checks_host && peer.own.is_v1 {
            return Err(refuse(&peer.own, &format!("has no subjectAltName for {name}")));
        } else if self.checks_host {
            verify_server_name(&ParsedCertificate::try_from(der)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}

/// A listener's check of clients.
#[derive(Debug)]
pub(crate) struct Clients {
    trusted: Trusted,
    /// `None` if the store has no authority.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    /// Java's clients choose their certificate by these names.
    subjects: Vec<DistinguishedName>,
    is_required: bool,
}

impl Clients {
    pub fn new(trusted: Trusted, provider: Arc<CryptoProvider>, is_required: bool) -> Clients {
        let authorities = trusted.authorities.clone().into();
        let chains =
            WebPkiClientVerifier::builder_with_provider(authorities, provider).build().ok();
        let mut all = RootCertStore::empty();
        all.add_parsable_certificates(trusted.all.clone());
        Clients { trusted, chains, subjects: all.subjects(), is_required }
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let own = parse(der)?;
        let peer = Presented { own, der, chain, purpose: Purpose::Client, is_named_by_cn: false };
        self.trusted.verify(&peer, now, || {
            let chains = self.chains.as_ref().ok_or(CertificateError::UnknownIssuer)?;
            chains.verify_client_cert(der, chain, now).map(drop)
        })?;
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}
