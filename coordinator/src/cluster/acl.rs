//! Access control lists (KIP-11, KIP-290): the rules, filters over them, and their vocabulary.

use std::fmt;

mod index;
#[cfg(test)]
mod tests;

pub use index::{Acls, Decision};

/// The name of the cluster as a resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// As a literal name, every resource of a type. As a host, every address.
pub const WILDCARD: &str = "*";
/// The principal that stands for all principals.
pub const EVERY_USER: &str = "User:*";

/// Declares enums whose discriminants are Kafka's codes.
macro_rules! coded {
    ($($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $(#[doc = concat!("Kafka's code ", $code, ".")] $variant = $code,)*
        }

        impl $name {
            /// The value with Kafka's `code`. `as i8` is the way back.
            pub fn of_code(code: i8) -> Option<$name> {
                match code {
                    $($code => Some($name::$variant),)*
                    _ => None,
                }
            }
        }
    )*};
}
pub(super) use coded;

coded! {
    /// An operation on a resource (Kafka's `AclOperation`).
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8,
        ClusterAction = 9, DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12,
        CreateTokens = 13, DescribeTokens = 14, TwoPhaseCommit = 15,
    }
    /// The type of a [`Resource`].
    ResourceType {
        Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7,
    }
    /// Whether a rule names a resource in full or by a prefix (KIP-290).
    PatternType { Literal = 3, Prefixed = 4, }
    /// The effect of a rule (Kafka's `AclPermissionType`).
    Permission { Deny = 2, Allow = 3, }
}

/// The object of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Resource<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// A group.
    Group(&'a str),
    /// The cluster.
    Cluster,
    /// A transactional id.
    TransactionalId(&'a str),
    /// A delegation token, by id (KIP-48).
    DelegationToken(&'a str),
    /// The owner of delegation tokens, as `User:name` (KIP-373).
    User(&'a str),
}

impl<'a> Resource<'a> {
    /// The operations that `authorized_operations` reports for it (KIP-430).
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Resource::Topic(_) => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Resource::Group(_) => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Resource::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Resource::TransactionalId(_) => &[Write, Describe, TwoPhaseCommit],
            Resource::DelegationToken(_) => &[Describe],
            Resource::User(_) => &[CreateTokens, DescribeTokens],
        }
    }

    fn type_and_name(self) -> (ResourceType, &'a str) {
        match self {
            Resource::Topic(name) => (ResourceType::Topic, name),
            Resource::Group(name) => (ResourceType::Group, name),
            Resource::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
            Resource::TransactionalId(name) => (ResourceType::TransactionalId, name),
            Resource::DelegationToken(name) => (ResourceType::DelegationToken, name),
            Resource::User(name) => (ResourceType::User, name),
        }
    }
}

/// One rule (Kafka's `AclBinding`). Rules are ordered by principal first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// `User:name`, or [`EVERY_USER`].
    pub principal: String,
    /// The type of the resources.
    pub resource_type: ResourceType,
    /// Their name, a prefix of it, or [`WILDCARD`].
    pub name: String,
    /// The meaning of `name`.
    pub pattern: PatternType,
    /// The client's address, a network in CIDR notation, or [`WILDCARD`]. Other text matches no client.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// The effect.
    pub permission: Permission,
}

impl Acl {
    /// Whether its pattern includes the resource with this name.
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Whether it decides on `asked`. A grant implies the right to describe; a denial implies nothing.
    fn concerns(&self, asked: Operation) -> bool {
        use Operation::*;
        let implies = matches!(
            (self.operation, asked),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        self.operation == asked
            || self.operation == All
            || implies && self.permission == Permission::Allow
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { principal, resource_type, name, pattern, host, operation, permission } = self;
        write!(f, "ACL {permission:?} {operation:?} for {principal:?} from {host:?} ")?;
        write!(f, "on {pattern:?} {resource_type:?} {name:?}")
    }
}

/// Selects rules (Kafka's `AclBindingFilter`). `None` matches any value of a field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// See [`Acl::principal`].
    pub principal: Option<String>,
    /// See [`Acl::resource_type`].
    pub resource_type: Option<ResourceType>,
    /// See [`Acl::name`].
    pub name: Option<String>,
    /// Whether `name` selects all rules that cover it (Kafka's pattern type `MATCH`).
    pub covering: bool,
    /// See [`Acl::pattern`].
    pub pattern: Option<PatternType>,
    /// See [`Acl::host`].
    pub host: Option<String>,
    /// See [`Acl::operation`].
    pub operation: Option<Operation>,
    /// See [`Acl::permission`].
    pub permission: Option<Permission>,
}

impl Filter {
    /// Whether it selects the rule.
    pub fn matches(&self, acl: &Acl) -> bool {
        fn is<T: PartialEq>(wanted: &Option<T>, value: &T) -> bool {
            wanted.as_ref().is_none_or(|wanted| wanted == value)
        }
        is(&self.resource_type, &acl.resource_type)
            && is(&self.pattern, &acl.pattern)
            && is(&self.operation, &acl.operation)
            && is(&self.permission, &acl.permission)
            && is(&self.principal, &acl.principal)
            && is(&self.host, &acl.host)
            && match &self.name {
                Some(name) if self.covering => acl.covers(name),
                name => is(name, &acl.name),
            }
    }
}
