//! Decides on ACLs, SCRAM credentials, delegation tokens and client quotas. The checks and their
//! messages follow Kafka's `AclControlManager`, `ScramControlManager`,
//! `DelegationTokenControlManager` and `ClientQuotaControlManager`. The limits are ours.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{AccessEdit, Controller, Edited, Refusal, RefusalKind, features};
use crate::cluster::access::{Access, AccessChange, Credential, Hidden, Mechanism, Token};
use crate::cluster::acl::{Acl, CLUSTER_NAME, Filter, ResourceType};
use crate::cluster::features::ACCESS;
use crate::cluster::quota::{self, CONNECTION_RATE, Entity, Kind, Value};
use crate::cluster::{Cluster, Record};
use crate::machine::Observed;

pub(super) mod edit;
#[cfg(test)]
mod tests;

/// Most edits of one request, and most ACLs that it deletes (Kafka's `MAX_RECORDS_PER_USER_OP`).
const EDITS_MAX: usize = 10_000;
/// Longest principal, host, resource name, user or client id. With it, the records of any request
/// fit [`crate::limits::BATCH_BYTES_MAX`].
const NAME_BYTES_MAX: usize = 512;
/// Most ACLs of a cluster; also most SCRAM users, and most entities with quotas.
const ENTRIES_MAX: usize = 100_000;
/// Most bytes of the names in all ACLs, of all users, and of all entities. Each node holds several copies
/// of them while it writes a snapshot.
const ALL_NAMES_BYTES_MAX: [usize; 3] = [16 << 20, 4 << 20, 8 << 20];
/// Most ACLs that the filters of one request are compared with. Heartbeats wait meanwhile.
const COMPARISONS_MAX: usize = 20 * ENTRIES_MAX;
/// Longest salt. Kafka's tools send 26 bytes.
const SALT_BYTES_MAX: usize = 128;
/// Fewest rounds of PBKDF2 (RFC 7677).
pub const ITERATIONS_MIN: i32 = 4096;
/// Most rounds of PBKDF2 (KIP-554).
const ITERATIONS_MAX: i32 = 16_384;
/// Most delegation tokens of a cluster.
const TOKENS_MAX: usize = 10_000;
/// Most tokens of one owner. Every user may create tokens, and must leave room for the others.
const OWNER_TOKENS_MAX: usize = 1_000;
/// Most tokens of one requester, who may act for many owners (KIP-373).
const REQUESTER_TOKENS_MAX: usize = TOKENS_MAX / 2;
/// Most bytes of the names in one token.
const TOKEN_NAMES_BYTES_MAX: usize = 2 << 10;
/// Most renewers of a token.
const RENEWERS_MAX: usize = 16;

/// Checks that a cluster takes a request with so many edits. A broker checks it, too, because a
/// controller of an older release cannot read the request.
pub fn admit_access(cluster: &Cluster, edits: usize) -> Result<(), Refusal> {
    features::require_of(cluster, "ACLs, SCRAM credentials, delegation tokens and quotas", ACCESS)?;
    limit(edits, EDITS_MAX, "changes in one request")
}

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    edits: Vec<AccessEdit>,
    validate_only: bool,
    records: &mut Vec<Record>,
) -> Vec<Result<Edited, Refusal>> {
    if let Err(refusal) = admit_access(seen.replicated, edits.len()) {
        return vec![Err(refusal); edits.len()];
    }
    let access = seen.replicated.access().clone();
    let mut pending = Pending { seen, access, records: Vec::new(), compared: 0, deleted: 0 };
    let results = edits.into_iter().map(|edit| pending.edit(edit)).collect();
    if !validate_only {
        records.append(&mut pending.records);
    }
    results
}

/// Removes the tokens that have expired.
pub(super) fn sweep(seen: Observed<'_, Controller>, records: &mut Vec<Record>) {
    let tokens = seen.replicated.access().tokens.iter();
    let expired = tokens.filter(|(_, token)| token.expires_ms < seen.at.ages_by.0);
    let removals = expired.map(|(id, _)| AccessChange::TokenRemoved(id.to_string()));
    records.extend(removals.map(Record::AccessChanged));
}

fn limit(count: usize, max: usize, unit: &str) -> Result<(), Refusal> {
    require(count <= max, RefusalKind::LimitReached, format_args!("The limit is {max} {unit}."))
}

fn limit_names<'n>(names: impl IntoIterator<Item = &'n str>) -> Result<(), Refusal> {
    names.into_iter().try_for_each(|name| limit(name.len(), NAME_BYTES_MAX, "bytes in a name"))
}

fn require(holds: bool, why: RefusalKind, message: impl ToString) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::new(why, message.to_string())) }
}

fn valid(holds: bool, message: impl ToString) -> Result<(), Refusal> {
    require(holds, RefusalKind::RequestInvalid, message)
}

/// The changes of one request so far.
struct Pending<'a> {
    seen: Observed<'a, Controller>,
    /// The state after `records`.
    access: Access,
    records: Vec<Record>,
    compared: usize,
    deleted: usize,
}

impl Pending<'_> {
    fn write(&mut self, change: AccessChange) {
        self.access.apply(&change);
        self.records.push(Record::AccessChanged(change));
    }

    /// Writes a change that may bring new names.
    fn add(&mut self, change: AccessChange) -> Result<(), Refusal> {
        let [before, after] = self.access.name_bytes(&change);
        for kind in (0..after.len()).filter(|&kind| after[kind] > before[kind]) {
            limit(after[kind], ALL_NAMES_BYTES_MAX[kind], "bytes in all names of this kind")?;
        }
        self.write(change);
        Ok(())
    }

    fn edit(&mut self, edit: AccessEdit) -> Result<Edited, Refusal> {
        let mut edited = Edited::default();
        match edit {
            AccessEdit::CreateAcl(acl) => self.create_acl(acl)?,
            AccessEdit::DeleteAcls(filter) => edited.deleted = self.delete_acls(&filter)?,
            AccessEdit::Scram { user, mechanism, credential } => {
                self.scram(user, mechanism, credential)?
            }
            AccessEdit::CreateToken(token) => self.create_token(token)?,
            AccessEdit::ExpireToken { digest, by, after_ms } => {
                edited.token = Some(self.expire_token(&digest, &by, after_ms)?)
            }
            AccessEdit::Quotas { entity, values } => self.quotas(entity, values)?,
        }
        Ok(edited)
    }

    fn create_acl(&mut self, acl: Acl) -> Result<(), Refusal> {
        let Acl { principal, name, host, .. } = &acl;
        limit_names([principal, name, host].map(String::as_str))?;
        valid(
            acl.resource_type != ResourceType::Cluster || name == CLUSTER_NAME,
            format_args!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}"),
        )?;
        valid(!name.is_empty(), "Invalid empty resource name")?;
        valid(
            principal.contains(':'),
            format_args!(
                "Could not parse principal from `{principal}`: it has no type, as `User:`"
            ),
        )?;
        valid(!host.is_empty(), "Host pattern cannot be null or empty")?;
        valid(
            !host.contains('/') || acl.has_valid_host(),
            format_args!("Invalid CIDR notation '{host}'"),
        )?;
        if !self.access.acls.contains(&acl) {
            limit(self.access.acls.count() + 1, ENTRIES_MAX, "ACLs")?;
            self.add(AccessChange::AclCreated(acl))?;
        }
        Ok(())
    }

    /// As in Kafka, each filter also reports the rules that an earlier one of the request deleted.
    fn delete_acls(&mut self, filter: &Filter) -> Result<Vec<Acl>, Refusal> {
        let mut found = Vec::new();
        for acl in self.seen.replicated.acls().of(filter.principal.as_deref()) {
            self.compared += 1;
            limit(self.compared, COMPARISONS_MAX, "comparisons of ACLs; send fewer filters")?;
            found.extend(filter.matches(acl).then_some(acl));
        }
        valid(
            self.deleted + found.len() <= EDITS_MAX,
            format_args!("Cannot remove more than {EDITS_MAX} acls in a single delete operation."),
        )?;
        self.deleted += found.len();
        found.iter().for_each(|&acl| self.write(AccessChange::AclDeleted(acl.clone())));
        Ok(found.into_iter().cloned().collect())
    }

    fn scram(
        &mut self,
        name: String,
        mechanism: Mechanism,
        credential: Option<Credential>,
    ) -> Result<(), Refusal> {
        let acceptable =
            |holds, message| require(holds, RefusalKind::CredentialUnacceptable, message);
        acceptable(!name.is_empty(), "Username must not be empty")?;
        limit_names([&*name])?;
        let known = self.access.users.get(&*name);
        let mut credentials = known.map(|known| (**known).clone()).unwrap_or_default();
        if let Some(credential) = credential {
            acceptable(credential.iterations >= ITERATIONS_MIN, "Too few iterations")?;
            acceptable(credential.iterations <= ITERATIONS_MAX, "Too many iterations")?;
            limit(credential.salt.0.len(), SALT_BYTES_MAX, "bytes in a salt")?;
            limit(self.access.users.len() + usize::from(known.is_none()), ENTRIES_MAX, "users")?;
            credentials.insert(mechanism, credential);
        } else {
            let message = "Attempt to delete a user credential that does not exist";
            require(
                credentials.remove(&mechanism).is_some(),
                RefusalKind::UnknownCredential,
                message,
            )?;
        }
        self.add(AccessChange::User { name, credentials })
    }

    fn create_token(&mut self, token: Arc<Token>) -> Result<(), Refusal> {
        let tokens = &self.access.tokens;
        limit_names(token.principals())?;
        limit(token.renewers.len(), RENEWERS_MAX, "renewers")?;
        let bytes = token.principals().map(str::len).sum();
        limit(bytes, TOKEN_NAMES_BYTES_MAX, "bytes in the names of a delegation token")?;
        limit(tokens.len() + 1, TOKENS_MAX, "delegation tokens")?;
        let owned = tokens.iter().filter(|(_, other)| other.owner == token.owner).count();
        limit(owned + 1, OWNER_TOKENS_MAX, "delegation tokens of one owner")?;
        let asked = tokens.iter().filter(|(_, other)| other.requester == token.requester).count();
        limit(asked + 1, REQUESTER_TOKENS_MAX, "delegation tokens of one requester")?;
        self.write(AccessChange::Token(token));
        Ok(())
    }

    fn expire_token(
        &mut self,
        digest: &Hidden,
        by: &String,
        after_ms: i64,
    ) -> Result<(String, i64), Refusal> {
        let now = self.seen.at.wall.0;
        let found = self.access.tokens.iter().find(|(_, token)| token.digest == *digest);
        let (_, token) =
            found.ok_or_else(|| Refusal::new(RefusalKind::UnknownToken, "No such token."))?;
        let may = token.owner == *by || token.renewers.contains(by);
        require(
            may,
            RefusalKind::TokenOwnerMismatch,
            "Only its owner and its renewers may do that.",
        )?;
        let id = token.id.clone();
        if after_ms < 0 {
            self.write(AccessChange::TokenRemoved(id.clone()));
            return Ok((id, now));
        }
        require(token.expires_ms >= now, RefusalKind::TokenExpired, "The token has expired.")?;
        let expires_ms = token.max_ms.min(now.saturating_add(after_ms));
        self.write(AccessChange::Token(Arc::new(Token { expires_ms, ..Token::clone(token) })));
        Ok((id, expires_ms))
    }

    fn quotas(
        &mut self,
        mut entity: Entity,
        changes: Vec<(String, Option<Value>)>,
    ) -> Result<(), Refusal> {
        limit_names(entity.names().into_iter().flatten())?;
        let (parts, is_ip) = (entity.parts().count(), entity.ip.is_some());
        valid(parts > 0, "Invalid empty client quota entity")?;
        valid(!is_ip || parts == 1, "An IP entity should not be combined with User or ClientId")?;
        if let Some(ip) = entity.ip.as_deref().filter(|ip| *ip != quota::DEFAULT) {
            let address = quota::address(ip);
            valid(address.is_some(), format_args!("{ip} is not a valid IP address."))?;
            entity.ip = address;
        }
        let before = self.access.quotas.of(entity.names()).cloned().unwrap_or_default();
        let (mut values, mut keys) = (before.clone(), BTreeSet::new());
        for (key, value) in &changes {
            valid(keys.insert(key), format_args!("Duplicate quota key {key}"))?;
            match value {
                Some(value) => values.insert(key.clone(), check_quota(is_ip, key, value.0)?),
                None => values.remove(key),
            };
        }
        if values != before {
            let entities = self.access.quotas.len() + usize::from(before.is_empty());
            limit(entities, ENTRIES_MAX, "entities with quotas")?;
            self.add(AccessChange::Quotas { entity, values })?;
        }
        Ok(())
    }
}

fn check_quota(is_ip: bool, key: &str, value: f64) -> Result<Value, Refusal> {
    let is = |kinds: [Kind; 2]| !is_ip && kinds.map(Kind::key).contains(&key);
    let is_whole = is_ip && key == CONNECTION_RATE || is([Kind::Produce, Kind::Fetch]);
    let is_known = is_whole || is([Kind::RequestPercentage, Kind::ControllerMutations]);
    valid(is_known, format_args!("Invalid configuration key {key}"))?;
    valid(value > 0.0, format_args!("Quota {key} must be greater than 0"))?;
    let max = match (is_ip, is_whole) {
        (true, _) => f64::from(i32::MAX),
        (false, true) => i64::MAX as f64,
        (false, false) => f64::MAX,
    };
    valid(value <= max, format_args!("Proposed value for {key} is too large."))?;
    let fits = !is_whole || value >= 1.0 && value.fract() <= 1e-6;
    valid(fits, format_args!("{key} cannot be a fractional value."))?;
    Ok(Value(value))
}
