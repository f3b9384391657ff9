//! The parts of [`crate::controller::Request::AlterAccess`] and of its reply.

use std::fmt;
use std::sync::Arc;

use crate::cluster::access::{Credential, Hidden, Mechanism, Token};
use crate::cluster::acl::{Acl, Filter};
use crate::cluster::quota::{Entity, Value};

/// A requested change. `Display` describes it for the audit trail, without secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessEdit {
    /// Create a rule, unless it exists (KIP-140).
    CreateAcl(Acl),
    /// Delete the rules that a filter selects (KIP-140).
    DeleteAcls(Filter),
    /// Set or delete a SCRAM credential (KIP-554).
    Scram {
        /// The user.
        user: String,
        /// The mechanism.
        mechanism: Mechanism,
        /// `None` deletes it.
        credential: Option<Credential>,
    },
    /// Store a token that a broker made (KIP-48).
    CreateToken(Arc<Token>),
    /// Renew a token or shorten its life (KIP-48).
    ExpireToken {
        /// See [`Token::digest`].
        digest: Hidden,
        /// The principal that asks.
        by: String,
        /// Milliseconds from now. A negative number removes the token.
        after_ms: i64,
    },
    /// Change quotas of an entity, all or none (KIP-546).
    Quotas {
        /// The entity.
        entity: Entity,
        /// The new limits by key; `None` removes one.
        values: Vec<(String, Option<Value>)>,
    },
}

/// The result of an [`AccessEdit`] that succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edited {
    /// The rules that `DeleteAcls` found.
    pub deleted: Vec<Acl>,
    /// The id and the new expiry of the token that `ExpireToken` found.
    pub token: Option<(String, i64)>,
}

impl fmt::Display for AccessEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AccessEdit::CreateAcl(acl) => write!(f, "create {acl}"),
            AccessEdit::DeleteAcls(filter) => write!(f, "delete ACLs by {filter:?}"),
            AccessEdit::Scram { user, mechanism, credential } => {
                let verb = if credential.is_some() { "set" } else { "delete" };
                write!(f, "{verb} the SCRAM {mechanism:?} credential of {user:?}")
            }
            AccessEdit::CreateToken(token) => {
                let Token { id, owner, renewers, .. } = &**token;
                write!(f, "create token {id} for {owner:?} with renewers {renewers:?}")
            }
            AccessEdit::ExpireToken { after_ms: ..0, .. } => write!(f, "remove a token"),
            AccessEdit::ExpireToken { after_ms, .. } => {
                write!(f, "let a token expire in {after_ms} ms")
            }
            AccessEdit::Quotas { entity, values } => {
                write!(f, "change the quotas of {entity}:")?;
                values.iter().try_for_each(|(key, value)| match value {
                    Some(value) => write!(f, " {key}={:?}", value.0),
                    None => write!(f, " no {key}"),
                })
            }
        }
    }
}
