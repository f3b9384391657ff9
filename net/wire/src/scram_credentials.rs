//! DescribeUserScramCredentials (key 50) and AlterUserScramCredentials (51): KIP-554.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Lists credentials.
    pub struct DescribeUserScramCredentialsRequest<'a>:
        request 50 -> DescribeUserScramCredentialsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The users; none or empty for all.
        users: Option<Array<'a, UserName<'a>>>,
    }

    /// A user.
    pub struct UserName<'a> {
        /// Its name.
        name: &'a str,
    }

    /// The credentials, without their keys.
    pub struct DescribeUserScramCredentialsResponse<'a>:
        response 50, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By user.
        results: Array<'a, DescribedUser<'a>>,
    }

    /// The credentials of one user.
    pub struct DescribedUser<'a> {
        /// The user.
        user: &'a str,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By mechanism.
        credential_infos: Array<'a, Strength>,
    }

    /// The public facts of a credential.
    pub struct Strength {
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8,
        /// The rounds of PBKDF2.
        iterations: i32,
    }

    /// Changes credentials, at most one of each user.
    pub struct AlterUserScramCredentialsRequest<'a>:
        request 51 -> AlterUserScramCredentialsResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Credentials to delete.
        deletions: Array<'a, Deletion<'a>>,
        /// Credentials to set.
        upsertions: Array<'a, Upsertion<'a>>,
    }

    /// A credential to delete.
    pub struct Deletion<'a> {
        /// The user.
        name: &'a str,
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8,
    }

    /// A credential to set.
    pub struct Upsertion<'a> {
        /// The user.
        name: &'a str,
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8,
        /// The rounds of PBKDF2.
        iterations: i32,
        /// The salt.
        salt: &'a [u8],
        /// `SaltedPassword` of RFC 5802.
        salted_password: &'a [u8],
    }

    /// The results.
    pub struct AlterUserScramCredentialsResponse<'a>:
        response 51, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By user.
        results: Array<'a, AlteredUser<'a>>,
    }

    /// The result for one user.
    pub struct AlteredUser<'a> {
        /// The user.
        user: &'a str,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }
}
