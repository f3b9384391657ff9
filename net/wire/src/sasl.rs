//! SaslHandshake (17) and SaslAuthenticate (36): KIP-43, KIP-152 and KIP-368.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Chooses a mechanism. After version 0 the tokens follow as bare frames.
    pub struct SaslHandshakeRequest<'a>:
        request 17 -> SaslHandshakeResponse<'r>, versions 0..=1, flexible 32_767;
    {
        /// The mechanism's name, for example `SCRAM-SHA-512`.
        mechanism: &'a str,
    }

    /// Accepts or refuses the mechanism.
    pub struct SaslHandshakeResponse<'a>: response 17, versions 0..=1, flexible 32_767;
    {
        /// The reason for a refusal.
        error_code: ErrorCode,
        /// The mechanisms that the listener offers.
        mechanisms: Array<'a, Cow<'a, str>>,
    }

    /// Carries one token of the client.
    pub struct SaslAuthenticateRequest<'a>:
        request 36 -> SaslAuthenticateResponse<'r>, versions 0..=2, flexible 2;
    {
        /// The token, as the mechanism defines it.
        auth_bytes: &'a [u8],
    }

    /// Carries one token of the server.
    pub struct SaslAuthenticateResponse<'a>: response 36, versions 0..=2, flexible 2;
    {
        /// The reason for a refusal.
        error_code: ErrorCode,
        /// The same in words.
        error_message: Option<Cow<'a, str>>,
        /// The token, as the mechanism defines it.
        auth_bytes: Cow<'a, [u8]>,
        /// Milliseconds within which the client has to authenticate again; 0 means never.
        session_lifetime_ms: i64 [1..],
    }
}
