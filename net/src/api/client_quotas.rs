//! DescribeClientQuotas and AlterClientQuotas (KIP-546). [`super::quotas`] enforces the quotas.

use std::collections::BTreeSet;

use coordinator::cluster::Cluster;
use coordinator::cluster::acl::Operation;
use coordinator::cluster::quota::{self, ENTITY_TYPES, Entity, Value};
use coordinator::controller::AccessEdit;
use wire::client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, Alteration, AlteredEntity, Component,
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribedEntity, EntityPart,
    MATCH_ANY, MATCH_DEFAULT, MATCH_EXACT, QuotaValue,
};
use wire::message::Float;
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::access::{self, Encoder, Refused, error_of, invalid};
use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// Answers DescribeClientQuotas (Kafka's `ClientQuotasImage.describe`).
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeClientQuotasRequest::decode(&mut body, context.version)?;
    let wanted =
        access::on_cluster(context, Operation::DescribeConfigs).and_then(|()| components(&request));
    let Ok(wanted) = &wanted else {
        let (error_code, error_message) = error_of(&wanted);
        let refused = DescribeClientQuotasResponse {
            error_code,
            error_message,
            entries: None,
            ..Default::default()
        };
        return Ok(context.encode(&refused));
    };
    let owned = |one: &Component<'_>| {
        let address = one.name.filter(|_| one.entity_type == "ip").and_then(quota::address);
        let name = address.as_deref().or(one.name).map(str::to_owned);
        (one.entity_type.to_owned(), (one.match_type != MATCH_ANY).then_some(name))
    };
    let (wanted, is_strict) = (Vec::from_iter(wanted.iter().map(owned)), request.strict);
    let build = move |cluster: &Cluster, to| listed(cluster, &wanted, is_strict, to);
    Ok(access::list(shard, context, |cluster| cluster.quotas().len(), build).await)
}

/// An entity type, and the name that it must have, if any. The default has the name `None`.
type Wanted = (String, Option<Option<String>>);

fn listed(cluster: &Cluster, wanted: &[Wanted], is_strict: bool, to: Encoder) -> Encoded {
    let fits = |one: &Wanted, (kind, name): (&str, Option<&str>)| {
        kind == one.0 && one.1.as_ref().is_none_or(|wanted| name == wanted.as_deref())
    };
    let found = cluster.quotas().iter().filter(|(entity, _)| {
        wanted.iter().all(|one| entity.parts().any(|part| fits(one, part)))
            && (!is_strict || entity.parts().count() == wanted.len())
    });
    let each = found.map(|(entity, values)| {
        let part = |(entity_type, entity_name)| EntityPart { entity_type, entity_name };
        let values = values.iter().map(|(key, value)| QuotaValue { key, value: Float(value.0) });
        DescribedEntity { entity: entity.parts().map(part).collect(), values: values.collect() }
    });
    to.encode(&DescribeClientQuotasResponse {
        error_message: None,
        entries: Some(each.collect()),
        ..Default::default()
    })
}

fn components<'a>(
    request: &DescribeClientQuotasRequest<'a>,
) -> Result<Vec<Component<'a>>, Refused> {
    let mut all: Vec<Component<'a>> = Vec::new();
    for one in &request.components {
        let kind = one.entity_type;
        if kind.is_empty() || all.iter().any(|other| other.entity_type == kind) {
            return Err(invalid(format!("Entity type `{kind}` is empty or appears twice.")));
        }
        if !ENTITY_TYPES.contains(&kind) {
            let message = format!("Unsupported entity type {kind}");
            return Err((ErrorCode::UnsupportedVersion, message.into()));
        }
        match (one.match_type, one.name) {
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None) => all.push(one),
            (kind, name) => return Err(invalid(format!("Invalid match type {kind} for {name:?}"))),
        }
    }
    if all.len() > 1 && all.iter().any(|one| one.entity_type == "ip") {
        return Err(invalid("An IP filter should not be combined with user or clientId filters."));
    }
    Ok(all)
}

/// Answers AlterClientQuotas.
pub(crate) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterClientQuotasRequest::decode(&mut body, context.version)?;
    let allowed = access::on_cluster(context, Operation::AlterConfigs);
    let mut named = BTreeSet::new();
    let edits = request.entries.iter().map(|entry| {
        let entity = entity(&entry)?;
        if !named.insert(entity.clone()) {
            return Err(invalid("Ignoring duplicate entity"));
        }
        let ops = entry.ops.iter();
        let values = ops.map(|op| (op.key.to_owned(), (!op.remove).then_some(Value(op.value.0))));
        Ok(AccessEdit::Quotas { entity, values: values.collect() })
    });
    let results = access::alter(shard, context, allowed, edits, request.validate_only).await;
    let each = request.entries.iter().zip(&results).map(|(entry, result)| {
        let (error_code, error_message) = error_of(result);
        AlteredEntity { error_code, error_message, entity: entry.entity }
    });
    Ok(context.encode(&AlterClientQuotasResponse { entries: each.collect(), ..Default::default() }))
}

fn entity(entry: &Alteration<'_>) -> Result<Entity, Refused> {
    let mut names = [None; 3];
    for EntityPart { entity_type: kind, entity_name: name } in &entry.entity {
        let Some(at) = ENTITY_TYPES.iter().position(|known| *known == kind) else {
            return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
        };
        if name == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
        if names[at].replace(name.unwrap_or(quota::DEFAULT)).is_some() {
            return Err(invalid(format!("Invalid client quota entity, duplicate entry {kind}")));
        }
    }
    let [user, client_id, ip] = names.map(|name| name.map(str::to_owned));
    Ok(Entity { user, client_id, ip })
}
