//! Create-, Renew-, Expire- and DescribeDelegationToken (KIP-48, KIP-373).
//!
//! A token's password is an HMAC of its id under `delegation.token.secret.key`. Only brokers need that
//! key. The metadata holds a digest of the HMAC, and SCRAM credentials that are derived once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::access::{Hidden, Mechanism, Token};
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::controller::{AccessEdit, Edited, ITERATIONS_MIN};
use engine::log::BlockingQueue;
use security::zeroize::Zeroizing;
use security::{Principal, Secret, scram, token};
use wire::delegation_tokens::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, DescribedToken, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RenewDelegationTokenRequest, RenewDelegationTokenResponse,
    TokenPrincipal,
};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::access;
use super::context::RequestContext;
use super::credentials::{for_storage, hash_of};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The time in a response with an error.
const NO_TIME: i64 = -1;
/// Most bytes of renewers that go on to the controller, which has the exact limits.
const RENEWERS_BYTES_MAX: usize = 64 << 10;

/// A renewal needs no ACL and makes the controller scan all tokens, so a shard sends one at a time.
#[derive(Default)]
struct Renewals(engine::wait::Semaphore);

/// Answers CreateDelegationToken.
pub(crate) async fn create<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = CreateDelegationTokenRequest::decode(&mut body, context.version)?;
    let owner = match request.owner_principal_name {
        None | Some("") => context.principal.name.clone(),
        Some(name) => format!("{}:{name}", request.owner_principal_type.unwrap_or_default()),
    };
    let issued = issue(shard, context, &request, &owner).await;
    let (token, hmac) = issued.as_ref().ok().map(|(token, hmac)| (token, &hmac[..])).unzip();
    let (owner, requester) = (split(&owner), split(&context.principal.name));
    Ok(context.encode(&CreateDelegationTokenResponse {
        error_code: issued.as_ref().err().copied().unwrap_or_default(),
        principal_type: owner.principal_type,
        principal_name: owner.principal_name,
        token_requester_principal_type: requester.principal_type,
        token_requester_principal_name: requester.principal_name,
        issue_timestamp_ms: token.map_or(NO_TIME, |token| token.issued_ms),
        expiry_timestamp_ms: token.map_or(NO_TIME, |token| token.expires_ms),
        max_timestamp_ms: token.map_or(NO_TIME, |token| token.max_ms),
        token_id: token.map_or("", |token| &token.id),
        hmac: hmac.unwrap_or_default().into(),
        ..Default::default()
    }))
}

/// Makes and stores a token. Returns it with its HMAC.
async fn issue<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    request: &CreateDelegationTokenRequest<'_>,
    owner: &str,
) -> Result<(Arc<Token>, Zeroizing<Vec<u8>>), ErrorCode> {
    let secret = secret(context)?;
    if owner != context.principal.name {
        context.authorize(Operation::CreateTokens, Resource::User(owner))?;
    }
    if request.renewers.iter().chain([split(owner)]).any(|one| one.principal_type != "User") {
        return Err(ErrorCode::InvalidPrincipalType);
    }
    let bytes: usize = request.renewers.iter().map(|one| join(one).len()).sum();
    if bytes > RENEWERS_BYTES_MAX {
        return Err(ErrorCode::PolicyViolation);
    }
    let id = token::new_id();
    let hmac = Zeroizing::new(token::hmac(secret, &id));
    let password = Zeroizing::new(token::password(&hmac));
    let derive = move |mechanism| {
        let (hash, rounds) = (hash_of(mechanism), ITERATIONS_MIN.cast_unsigned());
        (mechanism, for_storage(&scram::Credential::of_password(hash, password.as_bytes(), rounds)))
    };
    let both = || [Mechanism::Sha256, Mechanism::Sha512].map(derive);
    // One job at a time, so that a flood of requests leaves threads for the disk.
    let credentials = shard.stores.shared(0).aside(shard.env(), BlockingQueue::Look, both).await;
    let (settings, now) = (context.policy.settings, shard.env().wall().0);
    let lifetime = at_most(request.max_lifetime_ms, settings.token_lifetime_max);
    let token = Arc::new(Token {
        id,
        owner: owner.to_owned(),
        requester: context.principal.name.clone(),
        renewers: request.renewers.iter().map(join).collect(),
        issued_ms: now,
        expires_ms: now.saturating_add(at_most(lifetime, settings.token_expiry)),
        max_ms: now.saturating_add(lifetime),
        digest: Hidden(token::digest(&hmac).into()),
        credentials: credentials.into(),
    });
    decide(shard, context, AccessEdit::CreateToken(token.clone())).await?;
    Ok((token, hmac))
}

/// Answers RenewDelegationToken.
pub(crate) async fn renew<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = RenewDelegationTokenRequest::decode(&mut body, context.version)?;
    let after_ms = at_most(request.renew_period_ms, context.policy.settings.token_expiry);
    let (error_code, expiry_timestamp_ms) =
        set_expiry(shard, context, request.hmac, after_ms).await;
    Ok(context.encode(&RenewDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        ..Default::default()
    }))
}

/// Answers ExpireDelegationToken.
pub(crate) async fn expire<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = ExpireDelegationTokenRequest::decode(&mut body, context.version)?;
    let (error_code, expiry_timestamp_ms) =
        set_expiry(shard, context, request.hmac, request.expiry_time_period_ms).await;
    Ok(context.encode(&ExpireDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        ..Default::default()
    }))
}

async fn set_expiry<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    hmac: &[u8],
    after_ms: i64,
) -> (ErrorCode, i64) {
    if let Err(code) = secret(context) {
        return (code, NO_TIME);
    }
    let (digest, by) = (Hidden(token::digest(hmac).into()), context.principal.name.clone());
    let _turn = shard.state::<Renewals>().0.take().await;
    match decide(shard, context, AccessEdit::ExpireToken { digest, by, after_ms }).await {
        Ok(edited) => (ErrorCode::None, edited.token.map_or(NO_TIME, |(_, expires_ms)| expires_ms)),
        Err(code) => (code, NO_TIME),
    }
}

/// Answers DescribeDelegationToken. As in Kafka, a client that may see a token gets its HMAC.
pub(crate) async fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeDelegationTokenRequest::decode(&mut body, context.version)?;
    let secret = match secret(context) {
        Ok(secret) => secret,
        Err(error_code) => {
            let response = DescribeDelegationTokenResponse { error_code, ..Default::default() };
            return Ok(context.encode(&response));
        }
    };
    let owners: Option<BTreeSet<_>> = request.owners.map(|all| all.iter().map(join).collect());
    let image = shard.image();
    let mut tokens = Vec::new();
    for (_, token) in image.cluster().access().tokens.iter() {
        shard.env().maybe_yield().await;
        let is_wanted =
            owners.as_ref().is_none_or(|owners| token.principals().any(|one| owners.contains(one)));
        let is_visible = token.principals().any(|one| one == context.principal.name)
            || context.may(Operation::Describe, Resource::DelegationToken(&token.id))
            || context.may(Operation::DescribeTokens, Resource::User(&token.owner));
        if is_wanted && is_visible {
            let (owner, requester) = (split(&token.owner), split(&token.requester));
            tokens.push(DescribedToken {
                principal_type: owner.principal_type,
                principal_name: owner.principal_name,
                token_requester_principal_type: requester.principal_type,
                token_requester_principal_name: requester.principal_name,
                issue_timestamp: token.issued_ms,
                expiry_timestamp: token.expires_ms,
                max_timestamp: token.max_ms,
                token_id: &token.id,
                hmac: token::hmac(secret, &token.id).into(),
                renewers: token.renewers.iter().map(|renewer| split(renewer)).collect(),
            });
        }
    }
    let tokens = tokens.into();
    Ok(context.encode(&DescribeDelegationTokenResponse { tokens, ..Default::default() }))
}

/// The key of all tokens, for a client that has proved its name by other means than a token.
fn secret(context: RequestContext<'_>) -> Result<&Secret, ErrorCode> {
    if context.principal.by_token || *context.principal == Principal::anonymous() {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    context.policy.settings.token_secret.as_ref().ok_or(ErrorCode::DelegationTokenAuthDisabled)
}

/// These responses have no error message, so the log gets those that need an operator.
async fn decide<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    edit: AccessEdit,
) -> Result<Edited, ErrorCode> {
    let mut results = access::alter(shard, context, Ok(()), [Ok(edit)].into_iter(), false).await;
    results.remove(0).map_err(|(code, message)| {
        if matches!(code, ErrorCode::UnsupportedVersion | ErrorCode::PolicyViolation) {
            tracing::warn!("{} was refused: {message}", context.api.name);
        }
        code
    })
}

/// The milliseconds that a client gets; it asks for the limit with 0 or less.
fn at_most(asked_ms: i64, limit: Duration) -> i64 {
    let limit = i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
    if asked_ms > 0 { asked_ms.min(limit) } else { limit }
}

fn split(principal: &str) -> TokenPrincipal<'_> {
    let (principal_type, principal_name) = principal.split_once(':').unwrap_or_default();
    TokenPrincipal { principal_type, principal_name }
}

fn join(principal: TokenPrincipal<'_>) -> String {
    format!("{}:{}", principal.principal_type, principal.principal_name)
}
