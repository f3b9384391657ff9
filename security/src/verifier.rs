//! Has a peer's certificate checked against a trust store, by Java's rules.
//!
//! A certificate that is itself in the store needs no chain. Only authorities of the store can vouch for
//! others. rustls alone would let each certificate of the store do that, so a client whose own certificate
//! is there could sign one for a super user.
//!
//! rustls verifies a chain, and what it finds invalid stays refused. A chain that it does not support goes to [`libcrypto`]:
//! version 1, `CA:TRUE`, a host name only in the CN, and the errors of [`is_unsupported`].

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
use crate::tls_error::is_unsupported;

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
    pub(crate) fn new(all: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Trusted {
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
        let by_libcrypto = || {
            let store =
                self.of_libcrypto.get_or_init(|| libcrypto::Authorities::new(&self.signers));
            let store = store.as_ref().map_err(String::clone);
            let verified = store.and_then(|store| store.verify(der, chain, peer.purpose));
            verified.map_err(|why| refuse(own, &format!("is refused: {why}")))
        };
        let verified = if own.is_v1 || own.is_ca || peer.is_named_by_cn {
            by_libcrypto()
        } else {
            by_rustls().or_else(|error| match &error {
                _ if !is_unsupported(&error, || self.has_opaque_constraint(peer)) => Err(error),
                // Most such peers are strangers, and get the alert that says so.
                Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                    by_libcrypto().or(Err(error))
                }
                _ => by_libcrypto(),
            })
        };
        verified.map_err(|error| {
            let issuers = chain.iter().filter(|der| !self.all.contains(der)).flat_map(parse);
            let weak = [own.clone()].into_iter().chain(issuers).find(|it| it.relies_on_sha1);
            let why = "is signed with SHA-1, which is refused; have it signed with SHA-256";
            weak.map_or(error, |weak| refuse(&weak, why))
        })
    }

    /// Whether one of the peer's issuers has a name constraint that rustls cannot evaluate.
    fn has_opaque_constraint(&self, peer: &Presented<'_>) -> bool {
        let chain = Vec::from_iter(peer.chain.iter().flat_map(parse));
        let issuers = BTreeSet::from_iter(chain.iter().chain([&peer.own]).map(|it| &it.issuer));
        let mut all = self.signers.iter().flat_map(parse).chain(chain.iter().cloned());
        all.any(|it| it.has_opaque_constraint && issuers.contains(&it.subject))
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

fn check_host(peer: &Presented<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let name = host.to_str();
    if peer.own.is_v1 && !peer.is_named_by_cn {
        return Err(refuse(&peer.own, &format!("has no subjectAltName for {name}")));
    }
    match ParsedCertificate::try_from(peer.der) {
        Ok(parsed) if !peer.is_named_by_cn => verify_server_name(&parsed, host),
        Err(error) if !peer.is_named_by_cn && !is_unsupported(&error, || false) => Err(error),
        _ if libcrypto::names_host(peer.der, host).map_err(Error::General)? => Ok(()),
        _ => Err(refuse(&peer.own, &format!("does not name the host {name}"))),
    }
}

/// Whether a client that connects to `host` would take this certificate for that host's.
pub(crate) fn names_host(der: &CertificateDer<'_>, host: &str) -> bool {
    let (Ok(own), Ok(host)) = (parse(der), ServerName::try_from(host)) else { return false };
    let is_named_by_cn = matches!(host, ServerName::DnsName(_)) && !own.has_dns_name;
    let peer = Presented { own, der, chain: &[], purpose: Purpose::Server, is_named_by_cn };
    check_host(&peer, &host).is_ok()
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
        if self.checks_host {
            check_host(&peer, host)?;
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
    pub(crate) fn new(
        trusted: Trusted,
        provider: Arc<CryptoProvider>,
        is_required: bool,
    ) -> Clients {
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
