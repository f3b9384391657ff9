//! CreateAcls (key 30) and DeleteAcls (31): KIP-140. See [`super::describe_acls`] for the numbers.

use std::borrow::Cow;

use super::describe_acls::DescribeAclsRequest;
use super::message::message;
use super::{Array, ErrorCode};

/// A filter has the fields of a DescribeAcls request.
pub type AclFilter<'a> = DescribeAclsRequest<'a>;

message! {
    /// Creates entries.
    pub struct CreateAclsRequest<'a>:
        request 30 -> CreateAclsResponse<'r>, versions 1..=3, flexible 2;
    {
        /// The entries.
        creations: Array<'a, AclCreation<'a>>,
    }

    /// A new entry.
    pub struct AclCreation<'a> {
        /// The type of the resources.
        resource_type: i8,
        /// Their name or prefix.
        resource_name: &'a str,
        /// Literal or prefixed.
        resource_pattern_type: i8 = 3,
        /// The principal.
        principal: &'a str,
        /// The host.
        host: &'a str,
        /// The operation.
        operation: i8,
        /// Allowed or denied.
        permission_type: i8,
    }

    /// The results.
    pub struct CreateAclsResponse<'a>:
        response 30, versions 1..=3, flexible 2;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// One for each creation, in order.
        results: Array<'a, AclCreationResult<'a>>,
    }

    /// The result of one creation.
    pub struct AclCreationResult<'a> {
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }

    /// Deletes entries.
    pub struct DeleteAclsRequest<'a>:
        request 31 -> DeleteAclsResponse<'r>, versions 1..=3, flexible 2;
    {
        /// An entry is deleted if any filter fits it.
        filters: Array<'a, AclFilter<'a>>,
    }

    /// The results.
    pub struct DeleteAclsResponse<'a>:
        response 31, versions 1..=3, flexible 2;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// One for each filter, in order.
        filter_results: Array<'a, FilterResult<'a>>,
    }

    /// The result of one filter.
    pub struct FilterResult<'a> {
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The entries that it fits.
        matching_acls: Array<'a, MatchingAcl<'a>>,
    }

    /// A deleted entry.
    pub struct MatchingAcl<'a> {
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The type of the resources.
        resource_type: i8,
        /// Their name or prefix.
        resource_name: &'a str,
        /// Literal or prefixed.
        pattern_type: i8 = 3,
        /// The principal.
        principal: &'a str,
        /// The host.
        host: &'a str,
        /// The operation.
        operation: i8,
        /// Allowed or denied.
        permission_type: i8,
    }
}
