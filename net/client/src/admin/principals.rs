//! Lists the SCRAM users and the quotas, and changes quotas.

use std::collections::BTreeMap;

use wire::client_quotas::{
    AlterClientQuotasRequest, Alteration, DescribeClientQuotasRequest, EntityPart, QuotaOp,
};
use wire::message::Float;
use wire::scram_credentials::DescribeUserScramCredentialsRequest;

use super::{Admin, Result, To, check};

/// The name that stands for Kafka's default entity.
pub const DEFAULT_ENTITY: &str = "*";

/// One stored password.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credential {
    /// Its user.
    pub user: String,
    /// Kafka's number of the mechanism.
    pub code: i8,
    /// The name of that mechanism.
    pub mechanism: &'static str,
    /// How often the password was hashed.
    pub iterations: i32,
}

/// One limit of one entity.
#[derive(Debug)]
pub struct Quota {
    /// The type and the name of each part; no name: the default.
    pub entity: Vec<(String, Option<String>)>,
    /// The name of the limit, such as `producer_byte_rate`.
    pub name: String,
    /// Its value.
    pub value: f64,
}

impl Quota {
    /// The entity, as in `user=billing,client-id=*`.
    pub fn label(&self) -> String {
        entity_label(&self.entity)
    }
}

/// The [label](Quota::label) of any entity.
pub fn entity_label(entity: &[(String, Option<String>)]) -> String {
    let part = |(kind, name): &(String, Option<String>)| {
        format!("{kind}={}", name.as_deref().unwrap_or(DEFAULT_ENTITY))
    };
    Vec::from_iter(entity.iter().map(part)).join(",")
}

/// Sets limits of an entity, and removes those without a value. With `validate_only` it changes nothing.
pub fn alter_quotas(
    admin: &mut Admin,
    entity: &[(String, Option<String>)],
    limits: &BTreeMap<String, Option<f64>>,
    validate_only: bool,
) -> Result<()> {
    let parts = entity
        .iter()
        .map(|(entity_type, name)| EntityPart { entity_type, entity_name: name.as_deref() });
    let ops = limits.iter().map(|(key, value)| QuotaOp {
        key,
        value: Float(value.unwrap_or(0.0)),
        remove: value.is_none(),
    });
    let entries = vec![Alteration { entity: parts.collect(), ops: ops.collect() }].into();
    admin.call(To::Any, &AlterClientQuotasRequest { entries, validate_only }, |response| {
        response.entries.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
    })
}

/// The name of a SCRAM mechanism.
pub fn mechanism(code: i8) -> &'static str {
    match code {
        1 => "SCRAM-SHA-256",
        2 => "SCRAM-SHA-512",
        _ => "unknown",
    }
}

/// All credentials, by user.
pub fn credentials(admin: &mut Admin) -> Result<Vec<Credential>> {
    admin.call(To::Any, &DescribeUserScramCredentialsRequest { users: None }, |response| {
        check(response.error_code, response.error_message.as_deref())?;
        let mut all = Vec::new();
        for one in &response.results {
            all.extend(one.credential_infos.iter().map(|it| Credential {
                user: one.user.into(),
                code: it.mechanism,
                mechanism: mechanism(it.mechanism),
                iterations: it.iterations,
            }));
        }
        all.sort();
        Ok(all)
    })
}

/// All quotas, by entity.
pub fn quotas(admin: &mut Admin) -> Result<Vec<Quota>> {
    admin.call(To::Any, &DescribeClientQuotasRequest::default(), |response| {
        check(response.error_code, response.error_message.as_deref())?;
        let mut all = Vec::new();
        for entry in response.entries.iter().flatten() {
            let parts = entry
                .entity
                .iter()
                .map(|it| (it.entity_type.into(), it.entity_name.map(String::from)));
            let entity = Vec::from_iter(parts);
            all.extend(entry.values.iter().map(|it| Quota {
                entity: entity.clone(),
                name: it.key.into(),
                value: it.value.0,
            }));
        }
        all.sort_by_cached_key(|it| (it.label(), it.name.clone()));
        Ok(all)
    })
}
