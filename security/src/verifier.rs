//! Checks a peer's certificate against a trust store, as Java does.
//!
//! A certificate that is itself in the store needs no chain. Only authorities of the store can vouch for
//! others. rustls alone would let each certificate of the store do that, so a client whose own certificate
//! is there could sign one for a super user.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::certificate::Certificate;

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

/// The content of a trust store.
#[derive(Debug)]
pub(crate) struct Trusted {
    all: Vec<CertificateDer<'static>>,
    authorities: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trusted {
    pub fn new(all: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Trusted {
        let mut authorities = RootCertStore::empty();
        let signers =
            all.iter().filter(|der| Certificate::parse(der).is_ok_and(|it| it.is_authority));
        authorities.add_parsable_certificates(signers.cloned());
        Trusted { all, authorities, algorithms: provider.signature_verification_algorithms }
    }

    fn holds(&self, own: &CertificateDer<'_>, now: UnixTime) -> bool {
        self.all.contains(own)
            && Certificate::parse(own).is_ok_and(|own| own.is_valid_at(now.as_secs() as i64))
    }
}

/// The methods that both kinds of verifier have: the peer must prove that it has its certificate's key.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            crypto::verify_tls12_signature(
                message,
                certificate,
                signature,
                &self.trusted.algorithms,
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            crypto::verify_tls13_signature(
                message,
                certificate,
                signature,
                &self.trusted.algorithms,
            )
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
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        if !self.trusted.holds(own, now) {
            check_length(chain)?;
            let Trusted { authorities, algorithms, .. } = &self.trusted;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                authorities,
                chain,
                now,
                algorithms.all,
            )?;
        }
        if self.checks_host {
            verify_server_name(&parsed, host)?;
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
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match &self.chains {
            _ if self.trusted.holds(own, now) => Ok(ClientCertVerified::assertion()),
            Some(chains) => {
                check_length(chain)?;
                chains.verify_client_cert(own, chain, now)
            }
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    check_signatures!();
}
