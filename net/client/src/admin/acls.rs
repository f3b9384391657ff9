//! Describes, creates and deletes access rules.

use std::collections::BTreeSet;

use coordinator::cluster::acl::{Operation, PatternType, Permission, ResourceType};
use wire::alter_acls::{AclCreation, AclFilter, CreateAclsRequest, DeleteAclsRequest};

use super::{Admin, Result, To, check};

/// The code that matches everything, in each field of a filter.
pub const ANY: i8 = 1;

/// The filter that matches all rules.
pub const ALL: AclFilter<'static> = AclFilter {
    resource_type_filter: ANY,
    resource_name_filter: None,
    pattern_type_filter: ANY,
    principal_filter: None,
    host_filter: None,
    operation: ANY,
    permission_type: ANY,
};

/// A rule, in Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// Whom it is about, as in `User:alice`.
    pub principal: String,
    /// The type of its resource.
    pub resource_type: i8,
    /// The name of its resource, or a prefix.
    pub name: String,
    /// How that name is matched.
    pub pattern: i8,
    /// The address of the client, or `*`.
    pub host: String,
    /// The operation that it is about.
    pub operation: i8,
    /// Whether it allows or denies that.
    pub permission: i8,
}

impl Rule {
    /// Its principal, permission, operation, type of resource, name, pattern and host.
    pub fn words(&self) -> [String; 7] {
        [
            self.principal.clone(),
            name(Permission::of_code(self.permission)),
            name(Operation::of_code(self.operation)),
            name(ResourceType::of_code(self.resource_type)),
            self.name.clone(),
            name(PatternType::of_code(self.pattern)),
            self.host.clone(),
        ]
    }
}

/// The word for an operation, a permission or a type.
pub fn name(known: Option<impl std::fmt::Debug>) -> String {
    known.map_or("Unknown".into(), |it| format!("{it:?}"))
}

/// The rules that match any of the filters.
pub fn describe(admin: &mut Admin, filters: &[AclFilter<'_>]) -> Result<BTreeSet<Rule>> {
    let mut found = BTreeSet::new();
    for filter in filters {
        admin.call(To::Any, filter, |response| {
            for resource in &response.resources {
                found.extend(resource.acls.iter().map(|it| Rule {
                    principal: it.principal.into(),
                    resource_type: resource.resource_type,
                    name: resource.resource_name.to_string(),
                    pattern: resource.pattern_type,
                    host: it.host.into(),
                    operation: it.operation,
                    permission: it.permission_type,
                }));
            }
            check(response.error_code, response.error_message.as_deref())
        })?;
    }
    Ok(found)
}

/// Adds these rules.
pub fn create<'r>(admin: &mut Admin, rules: impl Iterator<Item = &'r Rule>) -> Result<()> {
    let creations = rules.map(|it| AclCreation {
        resource_type: it.resource_type,
        resource_name: &it.name,
        resource_pattern_type: it.pattern,
        principal: &it.principal,
        host: &it.host,
        operation: it.operation,
        permission_type: it.permission,
    });
    admin.call(To::Any, &CreateAclsRequest { creations: creations.collect() }, |response| {
        response.results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
    })
}

/// Deletes exactly these rules.
pub fn delete<'r>(admin: &mut Admin, rules: impl Iterator<Item = &'r Rule>) -> Result<()> {
    let filters = rules.map(|it| AclFilter {
        resource_type_filter: it.resource_type,
        resource_name_filter: Some(&it.name),
        pattern_type_filter: it.pattern,
        principal_filter: Some(&it.principal),
        host_filter: Some(&it.host),
        operation: it.operation,
        permission_type: it.permission,
    });
    admin.call(To::Any, &DeleteAclsRequest { filters: filters.collect() }, |response| {
        response.filter_results.iter().try_for_each(|result| {
            check(result.error_code, result.error_message.as_deref())?;
            result
                .matching_acls
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
        })
    })
}
