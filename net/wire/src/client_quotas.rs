//! DescribeClientQuotas (key 48) and AlterClientQuotas (49): KIP-546.

use std::borrow::Cow;

use super::message::{Float, message};
use super::{Array, ErrorCode};

/// A component that matches one name.
pub const MATCH_EXACT: i8 = 0;
/// A component that matches the default entity.
pub const MATCH_DEFAULT: i8 = 1;
/// A component that matches every entity of its type.
pub const MATCH_ANY: i8 = 2;

message! {
    /// Lists quotas.
    pub struct DescribeClientQuotasRequest<'a>:
        request 48 -> DescribeClientQuotasResponse<'r>, versions 0..=1, flexible 1;
    {
        /// An entity must fit all of them.
        components: Array<'a, Component<'a>>,
        /// Whether an entity must have no other parts.
        strict: bool,
    }

    /// A filter for one part of an entity.
    pub struct Component<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str,
        /// One of the `MATCH_` constants.
        match_type: i8,
        /// The name, for [`MATCH_EXACT`].
        name: Option<&'a str>,
    }

    /// The quotas.
    pub struct DescribeClientQuotasResponse<'a>:
        response 48, versions 0..=1, flexible 1;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// By entity; none after an error.
        entries: Option<Array<'a, DescribedEntity<'a>>>,
    }

    /// The quotas of one entity.
    pub struct DescribedEntity<'a> {
        /// The entity.
        entity: Array<'a, EntityPart<'a>>,
        /// Its quotas.
        values: Array<'a, QuotaValue<'a>>,
    }

    /// One part of an entity.
    pub struct EntityPart<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str,
        /// The name; none for the default.
        entity_name: Option<&'a str>,
    }

    /// One quota.
    pub struct QuotaValue<'a> {
        /// Its name.
        key: &'a str,
        /// Its limit.
        value: Float,
    }

    /// Changes quotas.
    pub struct AlterClientQuotasRequest<'a>:
        request 49 -> AlterClientQuotasResponse<'r>, versions 0..=1, flexible 1;
    {
        /// By entity.
        entries: Array<'a, Alteration<'a>>,
        /// Whether to check the changes without making them.
        validate_only: bool,
    }

    /// The changes of one entity.
    pub struct Alteration<'a> {
        /// The entity.
        entity: Array<'a, EntityPart<'a>>,
        /// The changes.
        ops: Array<'a, QuotaOp<'a>>,
    }

    /// The change of one quota.
    pub struct QuotaOp<'a> {
        /// Its name.
        key: &'a str,
        /// Its new limit.
        value: Float,
        /// Whether to remove it instead.
        remove: bool,
    }

    /// The results.
    pub struct AlterClientQuotasResponse<'a>:
        response 49, versions 0..=1, flexible 1;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// By entity.
        entries: Array<'a, AlteredEntity<'a>>,
    }

    /// The result for one entity.
    pub struct AlteredEntity<'a> {
        /// The error, if any.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// The entity.
        entity: Array<'a, EntityPart<'a>>,
    }
}
