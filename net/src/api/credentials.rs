//! SCRAM credentials in the metadata: the logins that use them, and the requests that show and change
//! them (KIP-554).

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::cluster::Cluster;
use coordinator::cluster::access::{Credential, Credentials, Hidden, Mechanism};
use coordinator::cluster::acl::Operation;
use coordinator::controller::AccessEdit;
use coordinator::image::Image;
use security::{sasl, scram};
use wire::scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlteredUser,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, DescribedUser,
    Strength,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::access::{self, Encoder, Refused, error_of};
use super::context::RequestContext;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The users and delegation tokens of an image, for logins.
///
/// A token is valid only under the `delegation.token.secret.key` that issued it, as in Kafka.
pub(crate) struct Stored<'i>(pub &'i dyn Fn() -> Arc<Image>, pub &'i security::Settings);

impl sasl::Credentials for Stored<'_> {
    fn user(&self, name: &str, hash: scram::Hash) -> Option<scram::Credential> {
        for_login(self.0().cluster().access().users.get(name)?, hash)
    }

    fn token(&self, id: &str, hash: scram::Hash) -> Option<(scram::Credential, String, i64)> {
        let hmac = security::zeroize::Zeroizing::new(security::token::hmac(
            self.1.token_secret.as_ref()?,
            id,
        ));
        let image = self.0();
        let token = image
            .cluster()
            .access()
            .tokens
            .get(id)
            .filter(|token| token.digest.0 == security::token::digest(&hmac))?;
        Some((for_login(&token.credentials, hash)?, token.owner.clone(), token.expires_ms))
    }
}

fn for_login(credentials: &Credentials, hash: scram::Hash) -> Option<scram::Credential> {
    let stored = credentials.get(match hash {
        scram::Hash::Sha256 => &Mechanism::Sha256,
        scram::Hash::Sha512 => &Mechanism::Sha512,
    })?;
    Some(scram::Credential {
        salt: stored.salt.0.clone(),
        stored_key: stored.stored_key.0.clone(),
        server_key: stored.server_key.0.clone(),
        iterations: stored.iterations.cast_unsigned(),
    })
}

pub(super) fn hash_of(mechanism: Mechanism) -> scram::Hash {
    match mechanism {
        Mechanism::Sha256 => scram::Hash::Sha256,
        Mechanism::Sha512 => scram::Hash::Sha512,
    }
}

pub(super) fn for_storage(credential: &scram::Credential) -> Credential {
    Credential {
        salt: Hidden(credential.salt.clone()),
        stored_key: Hidden(credential.stored_key.clone()),
        server_key: Hidden(credential.server_key.clone()),
        iterations: credential.iterations.cast_signed(),
    }
}

/// The value of each name; `None` for a name that appears more than once.
fn unique<'n, T>(all: impl Iterator<Item = (&'n str, T)>) -> BTreeMap<&'n str, Option<T>> {
    let mut by_name = BTreeMap::new();
    for (name, value) in all {
        by_name.entry(name).and_modify(|first| *first = None).or_insert(Some(value));
    }
    by_name
}

/// Answers DescribeUserScramCredentials (Kafka's `ScramImage.describe`).
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeUserScramCredentialsRequest::decode(&mut body, context.version)?;
    let allowed = access::on_cluster(context, Operation::Describe);
    let names = Vec::from_iter(request.users.iter().flatten().map(|user| user.name));
    if !names.is_empty() || allowed.is_err() {
        return Ok(listed(shard.image().cluster(), &names, allowed, Encoder::of(context)));
    }
    let build = |cluster: &Cluster, to| listed(cluster, &[], allowed, to);
    Ok(access::list(shard, context, |cluster| cluster.access().users.len(), build).await)
}

/// Without `names`, lists all users.
fn listed(cluster: &Cluster, names: &[&str], allowed: Result<(), Refused>, to: Encoder) -> Encoded {
    let (error_code, error_message) = error_of(&allowed);
    let users = &cluster.access().users;
    let mut found = unique(names.iter().map(|&name| (name, users.get(name))));
    if found.is_empty() && allowed.is_ok() {
        found = users.iter().map(|(name, own)| (&**name, Some(Some(own)))).collect();
    }
    let each = found.into_iter().map(|(user, found)| {
        let (error_code, message) = match (&allowed, found) {
            (Err((code, message)), _) => (*code, &**message),
            (_, None) => (ErrorCode::DuplicateResource, "The request names this user twice"),
            (_, Some(None)) => (
                ErrorCode::ResourceNotFound,
                "Attempt to describe a user credential that does not exist",
            ),
            (_, Some(Some(own))) => {
                let each = own.iter().map(|(mechanism, credential)| Strength {
                    mechanism: *mechanism as i8,
                    iterations: credential.iterations,
                });
                return DescribedUser {
                    user,
                    credential_infos: each.collect(),
                    ..Default::default()
                };
            }
        };
        DescribedUser {
            user: if allowed.is_ok() { user } else { "" },
            error_code,
            error_message: Some(message.into()),
            ..Default::default()
        }
    });
    to.encode(&DescribeUserScramCredentialsResponse {
        error_code,
        error_message,
        results: each.collect(),
        ..Default::default()
    })
}

/// Answers AlterUserScramCredentials. The salted password does not leave this broker.
pub(crate) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterUserScramCredentialsRequest::decode(&mut body, context.version)?;
    let allowed = access::on_cluster(context, Operation::Alter);
    let deletions = request.deletions.iter().map(|one| (one.name, (one.mechanism, None)));
    let upsertions = request.upsertions.iter().map(|one| (one.name, (one.mechanism, Some(one))));
    let wanted = unique(deletions.chain(upsertions));
    let edits = wanted.iter().map(|(user, change)| {
        let twice = "A user credential cannot be altered twice in the same request";
        let (code, new) = change.as_ref().ok_or((ErrorCode::DuplicateResource, twice.into()))?;
        let unknown = (ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism".into());
        let mechanism = Mechanism::of_code(*code).ok_or(unknown)?;
        let credential = new.as_ref().map(|new| {
            let (hash, rounds) = (hash_of(mechanism), new.iterations.cast_unsigned());
            for_storage(&scram::Credential::of_salted(hash, new.salted_password, new.salt, rounds))
        });
        Ok(AccessEdit::Scram { user: (*user).to_owned(), mechanism, credential })
    });
    let results = access::alter(shard, context, allowed, edits, false).await;
    let each = wanted.keys().zip(&results).map(|(user, result)| {
        let (error_code, error_message) = error_of(result);
        AlteredUser { user, error_code, error_message }
    });
    let results = each.collect();
    Ok(context.encode(&AlterUserScramCredentialsResponse { results, ..Default::default() }))
}
