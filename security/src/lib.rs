//! # security: encryption and identities
//!
//! This crate turns Kafka's `ssl.*` and `sasl.*` settings into TLS sessions and SASL exchanges, and
//! those into a [`Principal`]. It knows neither Kafka's frames nor ACLs, and imports no crate of ours.
//!
//! ```text
//! properties ─parse─► Inbound  ─load─► Acceptor  ─► a TLS session, a sasl::Server
//!                     Outbound ─load─► Connector ─► a TLS session, a sasl::Client
//! ```
//! Files are read at the start and by the thread of [`Security::watch`]. Only a keytab and a client's token
//! are read for a login. Properties that arrive over the wire pass an [`allowlist::Allowlist`] first.
//! The cryptography is that of rustls and ring. Two libraries of the system are loaded on demand: OpenSSL's
//! for the certificates that rustls does not support, and MIT's for Kerberos.

#![deny(unreachable_pub)]

use std::fmt;

pub use {rustls, ureq, zeroize};

pub mod allowlist;
mod bearer;
mod certificate;
mod endpoints;
pub mod fuzz;
mod http;
pub mod inline;
mod jaas;
pub mod java_options;
mod java_regex;
mod jwks;
mod kerberos;
mod keystore;
mod libcrypto;
mod mapping;
mod oauth;
mod p521;
pub mod sasl;
pub mod scram;
pub mod settings;
pub mod stores;
mod system_library;
pub mod tls;
pub mod tls_error;
pub mod token;
mod verifier;

pub use endpoints::{Acceptor, Connector, Security, StepPermit};
pub use http::{client_agent, lasting_agent, transfer_agent};
pub use settings::Settings;

/// Kafka's `SecurityProtocol`. `as i16` is its code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// No encryption and no login.
    #[default]
    Plaintext,
    /// TLS. A client's certificate, if any, is its identity.
    Ssl,
    /// A login without encryption.
    SaslPlaintext,
    /// A login inside TLS.
    SaslSsl,
}

impl Protocol {
    /// Whether connections are encrypted.
    pub fn has_tls(self) -> bool {
        matches!(self, Protocol::Ssl | Protocol::SaslSsl)
    }

    /// Whether clients log in by SASL.
    pub fn has_sasl(self) -> bool {
        matches!(self, Protocol::SaslPlaintext | Protocol::SaslSsl)
    }

    /// Reads Kafka's name, in any case.
    pub fn parse(text: &str) -> Result<Protocol, String> {
        [Protocol::Plaintext, Protocol::Ssl, Protocol::SaslPlaintext, Protocol::SaslSsl]
            .into_iter()
            .find(|protocol| protocol.to_string().eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| format!("`{text}` is not PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"))
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"][*self as usize])
    }
}

/// The identity of a client: Kafka's `KafkaPrincipal`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Type and name, as in ACLs: `User:alice`.
    pub name: String,
    /// Whether a delegation token proved it (KIP-48).
    pub by_token: bool,
}

impl Principal {
    /// The principal of a client that has proved nothing.
    pub fn anonymous() -> Principal {
        Principal::of_user("ANONYMOUS")
    }

    /// The principal `User:` and `user`.
    pub fn of_user(user: &str) -> Principal {
        Principal { name: format!("User:{user}"), by_token: false }
    }

    /// The name without its type: `alice`.
    pub fn user(&self) -> &str {
        self.name.split_once(':').map_or(&self.name, |(_, user)| user)
    }
}

/// Text that is never printed, and whose memory is cleared when it is dropped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(zeroize::Zeroizing<String>);

impl Secret {
    /// The secret's bytes.
    pub fn expose(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The secret's text.
    pub fn expose_text(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text.into())
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Secret {
        text.to_owned().into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

fn random<const N: usize>() -> [u8; N] {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    random.expect("getrandom does not fail on Linux").expose()
}

/// The SHA-256 digest.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    std::array::from_fn(|at| digest.as_ref()[at])
}

#[cfg(test)]
mod tests;
