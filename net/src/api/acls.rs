//! DescribeAcls, CreateAcls and DeleteAcls (KIP-140, Kafka's `AclApis`).

use std::collections::BTreeMap;

use coordinator::cluster::Cluster;
use coordinator::cluster::acl::{Acl, Filter, Operation, PatternType, Permission, ResourceType};
use coordinator::controller::AccessEdit;
use wire::alter_acls::{
    AclCreation, AclCreationResult, AclFilter, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsRequest, DeleteAclsResponse, FilterResult, MatchingAcl,
};
use wire::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use wire::{DecodeError, Encoded, ErrorCode, Reader, describe_acls};

use super::access::{self, Encoder, Refused, error_of, invalid};
use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// In a filter, the code that matches every value.
const ANY: i8 = 1;
/// In a filter, the pattern type that selects the rules that cover a name.
const MATCH: i8 = 2;

/// Answers DescribeAcls.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeAclsRequest::decode(&mut body, context.version)?;
    let filter = allowed(context, Operation::Describe).and_then(|()| filter(&request));
    let is_refused = filter.is_err();
    let entries = |cluster: &Cluster| if is_refused { 0 } else { cluster.acls().count() };
    Ok(access::list(shard, context, entries, |cluster, to| listed(cluster, filter, to)).await)
}

fn listed(cluster: &Cluster, filter: Result<Filter, Refused>, to: Encoder) -> Encoded {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for acl in filter.iter().flat_map(|filter| cluster.acls().matching(filter)) {
        let resource = (acl.resource_type, &acl.name, acl.pattern);
        found.entry(resource).or_default().push(describe_acls::Acl {
            principal: acl.principal.as_str().into(),
            host: acl.host.as_str().into(),
            operation: acl.operation as i8,
            permission_type: acl.permission as i8,
        });
    }
    let each = found.into_iter().map(|((kind, name, pattern), acls)| describe_acls::Resource {
        resource_type: kind as i8,
        resource_name: name.into(),
        pattern_type: pattern as i8,
        acls: acls.into(),
    });
    let (error_code, error_message) = error_of(&filter);
    to.encode(&DescribeAclsResponse {
        error_code,
        error_message,
        resources: each.collect(),
        ..Default::default()
    })
}

/// Answers CreateAcls.
pub(crate) async fn create<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = CreateAclsRequest::decode(&mut body, context.version)?;
    let allowed = allowed(context, Operation::Alter);
    let edits = request.creations.iter().map(|one| acl(&one).map(AccessEdit::CreateAcl));
    let results = access::alter(shard, context, allowed, edits, false).await;
    let each = results.iter().map(error_of);
    let each =
        each.map(|(error_code, error_message)| AclCreationResult { error_code, error_message });
    Ok(context.encode(&CreateAclsResponse { results: each.collect(), ..Default::default() }))
}

/// Answers DeleteAcls.
pub(crate) async fn delete<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DeleteAclsRequest::decode(&mut body, context.version)?;
    let allowed = allowed(context, Operation::Alter);
    let edits = request.filters.iter().map(|one| filter(&one).map(AccessEdit::DeleteAcls));
    let results = access::alter(shard, context, allowed, edits, false).await;
    let each = results.iter().map(|result| {
        let deleted = result.iter().flat_map(|edited| &edited.deleted).map(|acl| MatchingAcl {
            resource_type: acl.resource_type as i8,
            resource_name: &acl.name,
            pattern_type: acl.pattern as i8,
            principal: &acl.principal,
            host: &acl.host,
            operation: acl.operation as i8,
            permission_type: acl.permission as i8,
            ..Default::default()
        });
        let (error_code, error_message) = error_of(result);
        FilterResult { error_code, error_message, matching_acls: deleted.collect() }
    });
    Ok(context.encode(&DeleteAclsResponse { filter_results: each.collect(), ..Default::default() }))
}

fn allowed(context: RequestContext<'_>, operation: Operation) -> Result<(), Refused> {
    if !context.has_authorizer() {
        return Err((ErrorCode::SecurityDisabled, "No Authorizer is configured.".into()));
    }
    access::on_cluster(context, operation)
}

fn known<T>(field: &str, code: i8, of_code: fn(i8) -> Option<T>) -> Result<T, Refused> {
    of_code(code).ok_or_else(|| invalid(format!("Invalid {field} {code}")))
}

fn or_any<T>(field: &str, code: i8, of_code: fn(i8) -> Option<T>) -> Result<Option<T>, Refused> {
    (code != ANY).then(|| known(field, code, of_code)).transpose()
}

fn acl(given: &AclCreation<'_>) -> Result<Acl, Refused> {
    Ok(Acl {
        principal: given.principal.to_owned(),
        resource_type: known("resourceType", given.resource_type, ResourceType::of_code)?,
        name: given.resource_name.to_owned(),
        pattern: known("patternType", given.resource_pattern_type, PatternType::of_code)?,
        host: given.host.to_owned(),
        operation: known("operation", given.operation, Operation::of_code)?,
        permission: known("permissionType", given.permission_type, Permission::of_code)?,
    })
}

fn filter(given: &AclFilter<'_>) -> Result<Filter, Refused> {
    let covering = given.pattern_type_filter == MATCH;
    let pattern = if covering { ANY } else { given.pattern_type_filter };
    Ok(Filter {
        principal: given.principal_filter.map(str::to_owned),
        resource_type: or_any("resourceType", given.resource_type_filter, ResourceType::of_code)?,
        name: given.resource_name_filter.map(str::to_owned),
        covering,
        pattern: or_any("patternType", pattern, PatternType::of_code)?,
        host: given.host_filter.map(str::to_owned),
        operation: or_any("operation", given.operation, Operation::of_code)?,
        permission: or_any("permissionType", given.permission_type, Permission::of_code)?,
    })
}
