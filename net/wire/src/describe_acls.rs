//! DescribeAcls (key 29): lists access control entries.
//!
//! Versions 1–3, flexible from 2 on. 3: resources may be users (KIP-373).

use std::borrow::Cow;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// Which entries to return: those that every filter fits. The numbers are those of Kafka's
    /// `ResourceType`, `PatternType`, `AclOperation` and `AclPermissionType`; 1 stands for any.
    pub struct DescribeAclsRequest<'a>:
        request 29 -> DescribeAclsResponse<'r>, versions 1..=3, flexible 2;
    {
        /// Type of the resources.
        resource_type_filter: i8,
        /// Their name; none for any.
        resource_name_filter: Option<&'a str>,
        /// How the entries name them.
        pattern_type_filter: i8 = 3,
        /// The principal; none for any.
        principal_filter: Option<&'a str>,
        /// The host; none for any.
        host_filter: Option<&'a str>,
        /// The operation.
        operation: i8,
        /// Allowed or denied.
        permission_type: i8,
    }

    /// The entries.
    pub struct DescribeAclsResponse<'a>: response 29, versions 1..=3, flexible 2;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By resource.
        resources: Array<'a, Resource<'a>>,
    }

    /// The entries of one resource.
    pub struct Resource<'a> {
        /// Its type.
        resource_type: i8,
        /// Its name.
        resource_name: Cow<'a, str>,
        /// How it is named.
        pattern_type: i8 = 3,
        /// The entries.
        acls: Array<'a, Acl<'a>>,
    }

    /// An entry.
    pub struct Acl<'a> {
        /// The principal.
        principal: Cow<'a, str>,
        /// The host.
        host: Cow<'a, str>,
        /// The operation.
        operation: i8,
        /// Allowed or denied.
        permission_type: i8,
    }
}
