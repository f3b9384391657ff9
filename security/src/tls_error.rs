//! The errors of rustls: which ones only say that it lacks a feature, and their wording for people.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The error of rustls's path validation that it has no variant for.
fn inner(error: &CertificateError) -> Option<&webpki::Error> {
    match error {
        CertificateError::Other(other) => other.0.downcast_ref(),
        _ => None,
    }
}

/// Whether rustls could not evaluate a chain, rather than found it invalid.
///
/// It compares names byte by byte, so it may not know an issuer that is trusted. It takes each name constraint
/// that it cannot evaluate for violated.
pub(crate) fn is_unsupported(error: &Error, has_opaque_constraint: impl FnOnce() -> bool) -> bool {
    use webpki::Error::{
        MaximumPathDepthExceeded, NameConstraintViolation, UnsupportedCertVersion,
        UnsupportedCriticalExtension, UnsupportedNameType,
    };
    let Error::InvalidCertificate(error) = error else { return false };
    match (error, inner(error)) {
        (_, Some(NameConstraintViolation)) => has_opaque_constraint(),
        (_, Some(other)) => matches!(
            other,
            UnsupportedCriticalExtension
                | UnsupportedCertVersion
                | UnsupportedNameType
                | MaximumPathDepthExceeded
        ),
        (_, None) => matches!(
            error,
            CertificateError::UnknownIssuer
                | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        ),
    }
}

/// `PathLenConstraintViolated(…)` becomes `path len constraint violated`, and `UnknownCA` becomes `unknown ca`.
fn in_words(variant: &dyn std::fmt::Debug) -> String {
    let (mut words, mut is_in_word) = (String::new(), false);
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_uppercase() && is_in_word {
            words.push(' ');
        }
        is_in_word = letter.is_lowercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

fn of_certificate(error: &CertificateError) -> String {
    let why = match (error, inner(error)) {
        (CertificateError::UnknownIssuer, _) => "no authority of the trust store vouches for it",
        (CertificateError::BadSignature, _) => "a signature is wrong, or its key is too short",
        (CertificateError::BadEncoding, _) => "it is damaged, or not in DER",
        (_, Some(webpki::Error::NameConstraintViolation)) => {
            "its issuer's name constraints exclude it"
        }
        (_, Some(webpki::Error::EndEntityUsedAsCa)) => "its issuer is no authority",
        (_, Some(other)) => &in_words(other),
        (
            CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. }
            | CertificateError::NotValidForNameContext { .. }
            | CertificateError::InvalidPurposeContext { .. },
            _,
        ) => &error.to_string(),
        (other, None) => &in_words(other),
    };
    format!("the peer's certificate is refused: {why}")
}

/// The text of an error for logs and users.
pub fn describe(error: &Error) -> String {
    match error {
        // The reasons of our verifiers, which rustls would call unexpected.
        Error::General(why) => why.clone(),
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the peer does not trust the authority of our certificate".into()
        }
        Error::AlertReceived(alert) => format!("the peer sent the alert \"{}\"", in_words(alert)),
        other => other.to_string(),
    }
}

/// Gives an error of a blocking TLS session that text.
pub fn described(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => io::Error::new(error.kind(), describe(inner)),
        None => error,
    }
}

#[test]
fn no_text_is_debug_output() {
    let other = |error: webpki::Error| {
        let error = rustls::OtherError(std::sync::Arc::new(error));
        describe(&CertificateError::Other(error).into())
    };
    let refused = "the peer's certificate is refused:";
    assert_eq!(
        other(webpki::Error::PathLenConstraintViolated),
        format!("{refused} path len constraint violated")
    );
    assert_eq!(describe(&CertificateError::Revoked.into()), format!("{refused} revoked"));
    let alert = io::Error::other(Error::AlertReceived(AlertDescription::CertificateExpired));
    assert_eq!(described(alert).to_string(), "the peer sent the alert \"certificate expired\"");
}
