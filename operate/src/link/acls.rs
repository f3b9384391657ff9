//! Copies ACLs. One that the source loses is removed here if this thread has seen it there; all others stay.

use std::collections::BTreeSet;

use net::wire::alter_acls::{AclCreation, AclFilter, CreateAclsRequest, DeleteAclsRequest};

use super::Session;
use crate::admin::{Admin, Result, To, check};

/// The code that matches everything, in each field of a filter.
const ANY: i8 = 1;
/// Most ACLs of one request.
const ACLS_MAX: usize = 500;

/// An ACL in the codes of the wire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    resource_type: i8,
    name: String,
    pattern: i8,
    principal: String,
    host: String,
    operation: i8,
    permission: i8,
}

/// The source's ACLs at the last look.
pub(super) type Copied = BTreeSet<Rule>;

fn describe(admin: &mut Admin) -> Result<BTreeSet<Rule>> {
    let filter = AclFilter {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    admin.call(To::Any, &filter, |response| {
        check(response.error_code, response.error_message.as_deref())?;
        let mut rules = BTreeSet::new();
        for resource in &response.resources {
            rules.extend(resource.acls.iter().map(|it| Rule {
                resource_type: resource.resource_type,
                name: resource.resource_name.to_string(),
                pattern: resource.pattern_type,
                principal: it.principal.into(),
                host: it.host.into(),
                operation: it.operation,
                permission: it.permission_type,
            }));
        }
        Ok(rules)
    })
}

fn create(admin: &mut Admin, rules: &[&Rule]) -> Result<()> {
    let creations = rules.iter().map(|it| AclCreation {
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

fn delete(admin: &mut Admin, rules: &[&Rule]) -> Result<()> {
    let filters = rules.iter().map(|it| AclFilter {
        resource_type_filter: it.resource_type,
        resource_name_filter: Some(&it.name),
        pattern_type_filter: it.pattern,
        principal_filter: Some(&it.principal),
        host_filter: Some(&it.host),
        operation: it.operation,
        permission_type: it.permission,
    });
    admin.call(To::Any, &DeleteAclsRequest { filters: filters.collect() }, |response| {
        response
            .filter_results
            .iter()
            .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
    })
}

impl Session<'_> {
    pub(super) fn copy_acls(&mut self, copied: &mut Copied) -> Result<()> {
        let source = describe(&mut self.source).map_err(|error| error.of("the source"))?;
        let local = describe(&mut self.local)?;
        let revoked = Vec::from_iter(copied.difference(&source).filter(|it| local.contains(it)));
        revoked.chunks(ACLS_MAX).try_for_each(|some| delete(&mut self.local, some))?;
        *copied = source;
        let missing = Vec::from_iter(copied.difference(&local));
        // A rule that this cluster refuses does not keep the others out.
        let created = missing.chunks(ACLS_MAX).map(|some| create(&mut self.local, some));
        Vec::from_iter(created).into_iter().collect()
    }
}
