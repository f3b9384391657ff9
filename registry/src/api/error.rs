//! The refusals of the API. Clients branch on their codes, which are Confluent's.

use std::fmt::Display;

use crate::schema::VersionKey;
use crate::subject::Subject;

pub(super) const SUBJECT_NOT_FOUND: u32 = 40401;
pub(super) const VERSION_NOT_FOUND: u32 = 40402;
pub(super) const SCHEMA_NOT_FOUND: u32 = 40403;
pub(super) const SUBJECT_SOFT_DELETED: u32 = 40404;
pub(super) const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
pub(super) const VERSION_SOFT_DELETED: u32 = 40406;
pub(super) const VERSION_NOT_SOFT_DELETED: u32 = 40407;
pub(super) const NO_OWN_CONFIG: u32 = 40408;
pub(super) const NO_OWN_MODE: u32 = 40409;
pub(super) const DENIED: u32 = 40301;
pub(super) const INCOMPATIBLE: u32 = 409;
pub(super) const INVALID_SCHEMA: u32 = 42201;
pub(super) const INVALID_VERSION: u32 = 42202;
pub(super) const INVALID_LEVEL: u32 = 42203;
pub(super) const INVALID_MODE: u32 = 42204;
pub(super) const NOT_PERMITTED: u32 = 42205;
pub(super) const REFERENCED: u32 = 42206;
pub(super) const INVALID_SUBJECT: u32 = 42208;
pub(super) const UNAVAILABLE: u32 = 50301;

/// Longest message, in characters. One may quote a client's text.
const MESSAGE_CHARS_MAX: usize = 16_000;

/// A refusal. It serializes as the body of its response.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Error {
    /// A status of HTTP, which may have two more digits.
    pub error_code: u32,
    /// Its reason.
    pub message: String,
}

pub(super) type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// A refusal with this code.
    pub fn new(error_code: u32, message: impl Display) -> Error {
        Error { error_code, message: message.to_string().chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    /// The status of its response.
    pub fn status(&self) -> u16 {
        (if self.error_code < 1_000 { self.error_code } else { self.error_code / 100 }) as u16
    }

    pub(super) fn no_subject(subject: &Subject) -> Error {
        Error::new(SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }

    pub(super) fn no_version(VersionKey { subject, version }: &VersionKey) -> Error {
        Error::new(
            VERSION_NOT_FOUND,
            format!("Version {version} not found in subject '{subject}'."),
        )
    }

    pub(super) fn invalid_schema(why: impl Display) -> Error {
        Error::new(INVALID_SCHEMA, format!("Invalid schema: {why}"))
    }

    pub(super) fn unsupported(feature: impl Display) -> Error {
        Error::new(422, format!("This registry does not support {feature}."))
    }

    pub(super) fn unavailable(why: impl Display) -> Error {
        Error::new(UNAVAILABLE, format!("The registry cannot use its topic _schemas now: {why}."))
    }
}
