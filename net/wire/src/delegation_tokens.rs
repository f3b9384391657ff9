//! Create-, Renew-, Expire- and DescribeDelegationToken (keys 38–41): KIP-48 and KIP-373.

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// An owner or a renewer.
    pub struct TokenPrincipal<'a> {
        /// Its type: `User`.
        principal_type: &'a str,
        /// Its name.
        principal_name: &'a str,
    }

    /// Creates a token.
    pub struct CreateDelegationTokenRequest<'a>:
        request 38 -> CreateDelegationTokenResponse<'r>, versions 1..=3, flexible 2;
    {
        /// The type of the owner.
        owner_principal_type: Option<&'a str> [3..],
        /// The name of the owner; none or empty for the client itself.
        owner_principal_name: Option<&'a str> [3..],
        /// Other principals that may renew it.
        renewers: Array<'a, TokenPrincipal<'a>>,
        /// Its longest life; 0 or less for the broker's limit.
        max_lifetime_ms: i64,
    }

    /// The new token.
    pub struct CreateDelegationTokenResponse<'a>:
        response 38, versions 1..=3, flexible 2;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// The type of the owner.
        principal_type: &'a str,
        /// The name of the owner.
        principal_name: &'a str,
        /// The type of the principal that created it.
        token_requester_principal_type: &'a str [3..],
        /// The name of that principal.
        token_requester_principal_name: &'a str [3..],
        /// The time of its creation.
        issue_timestamp_ms: i64,
        /// The time at which it expires.
        expiry_timestamp_ms: i64,
        /// No renewal goes beyond this time.
        max_timestamp_ms: i64,
        /// The user name of a login.
        token_id: &'a str,
        /// In base64, the password of a login.
        hmac: Cow<'a, [u8]>,
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
    }

    /// Renews a token.
    pub struct RenewDelegationTokenRequest<'a>:
        request 39 -> RenewDelegationTokenResponse, versions 1..=2, flexible 2;
    {
        /// The token's HMAC.
        hmac: &'a [u8],
        /// Its life from now on; 0 or less for the broker's limit.
        renew_period_ms: i64,
    }

    /// The result.
    pub struct RenewDelegationTokenResponse:
        response 39, versions 1..=2, flexible 2;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// The new expiry.
        expiry_timestamp_ms: i64,
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
    }

    /// Lets a token expire.
    pub struct ExpireDelegationTokenRequest<'a>:
        request 40 -> ExpireDelegationTokenResponse, versions 1..=2, flexible 2;
    {
        /// The token's HMAC.
        hmac: &'a [u8],
        /// Its life from now on; a negative number removes it.
        expiry_time_period_ms: i64,
    }

    /// The result.
    pub struct ExpireDelegationTokenResponse:
        response 40, versions 1..=2, flexible 2;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// The new expiry.
        expiry_timestamp_ms: i64,
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
    }

    /// Lists tokens.
    pub struct DescribeDelegationTokenRequest<'a>:
        request 41 -> DescribeDelegationTokenResponse<'r>, versions 1..=3, flexible 2;
    {
        /// Their owners, requesters or renewers; none for any.
        owners: Option<Array<'a, TokenPrincipal<'a>>>,
    }

    /// The tokens that the client may see.
    pub struct DescribeDelegationTokenResponse<'a>:
        response 41, versions 1..=3, flexible 2;
    {
        /// The error, if any.
        error_code: ErrorCode,
        /// The tokens.
        tokens: Array<'a, DescribedToken<'a>>,
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
    }

    /// A token.
    pub struct DescribedToken<'a> {
        /// The type of the owner.
        principal_type: &'a str,
        /// The name of the owner.
        principal_name: &'a str,
        /// The type of the principal that created it.
        token_requester_principal_type: &'a str [3..],
        /// The name of that principal.
        token_requester_principal_name: &'a str [3..],
        /// The time of its creation.
        issue_timestamp: i64,
        /// The time at which it expires.
        expiry_timestamp: i64,
        /// No renewal goes beyond this time.
        max_timestamp: i64,
        /// The user name of a login.
        token_id: &'a str,
        /// In base64, the password of a login.
        hmac: Cow<'a, [u8]>,
        /// Other principals that may renew it.
        renewers: Array<'a, TokenPrincipal<'a>>,
    }
}
