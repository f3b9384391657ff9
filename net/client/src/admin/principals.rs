//! Lists the SCRAM users and the quotas.

use wire::client_quotas::DescribeClientQuotasRequest;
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
        let parts = self.entity.iter();
        let parts = parts
            .map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or(DEFAULT_ENTITY)));
        Vec::from_iter(parts).join(",")
    }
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
