//! Checks a peer's certificate against a trust store, as Java does.
//!
//! A certificate that is itself in the store needs no chain. Only authorities of the store can vouch for
//! others. rustls alone would let each certificate of the store do that, so a client whose own certificate
//! is there could sign one for a super user.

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
            Some(chains) => chains.verify_client_cert(own, chain, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    check_signatures!();
}
