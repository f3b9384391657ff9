//! The metadata about clients: ACLs, SCRAM credentials, delegation tokens and quotas.
//!
//! It holds no password and no HMAC of a token. The keys that it holds never appear in `Debug`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::acl::{Acl, Acls, coded};
use super::map::SharedMap;
use super::quota::{Entity, Quotas, Values};

coded! {
    /// A SCRAM mechanism (KIP-554).
    Mechanism { Sha256 = 1, Sha512 = 2, }
}

/// Bytes that were derived from a secret. `Debug` hides them.
#[derive(Clone, PartialEq, Eq)]
pub struct Hidden(pub Vec<u8>);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The values with which a server checks a SCRAM login (RFC 5802, section 3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// The salt.
    pub salt: Hidden,
    /// `StoredKey`.
    pub stored_key: Hidden,
    /// `ServerKey`.
    pub server_key: Hidden,
    /// The rounds of PBKDF2.
    pub iterations: i32,
}

/// The credentials of one user or token.
pub type Credentials = BTreeMap<Mechanism, Credential>;

/// A delegation token (KIP-48). Principals are `User:name`; times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// Its id, which is the user name of a login.
    pub id: String,
    /// The principal that a login acts as.
    pub owner: String,
    /// The principal that created it (KIP-373).
    pub requester: String,
    /// Other principals that may renew or expire it.
    pub renewers: Vec<String>,
    /// The time of its creation.
    pub issued_ms: i64,
    /// Its last valid moment, unless it is renewed.
    pub expires_ms: i64,
    /// No renewal goes beyond this time.
    pub max_ms: i64,
    /// A digest of its HMAC, by which a renewal finds it.
    pub digest: Hidden,
    /// Credentials for the password that its HMAC gives.
    pub credentials: Credentials,
}

impl Token {
    /// Its owner, its requester and its renewers.
    pub fn principals(&self) -> impl Iterator<Item = &str> {
        [&self.owner, &self.requester].into_iter().chain(&self.renewers).map(String::as_str)
    }
}

/// One change of an [`Access`]. Each one is valid in every state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    /// A rule exists.
    AclCreated(Acl),
    /// A rule no longer exists.
    AclDeleted(Acl),
    /// A user has these credentials and no others.
    User {
        /// The user.
        name: String,
        /// Empty: the user is removed.
        credentials: Credentials,
    },
    /// A token was created, or its expiry changed.
    Token(Arc<Token>),
    /// The token with this id no longer exists.
    TokenRemoved(String),
    /// An entity has these quotas and no others.
    Quotas {
        /// The entity.
        entity: Entity,
        /// Empty: the entity is removed.
        values: Values,
    },
}

/// All of it. Copies share what did not change.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The rules.
    pub acls: Acls,
    /// SCRAM credentials, by user name.
    pub users: SharedMap<Arc<str>, Arc<Credentials>>,
    /// Delegation tokens, by id. An expired one stays until the controller removes it.
    pub tokens: SharedMap<Arc<str>, Arc<Token>>,
    /// The quotas.
    pub quotas: Quotas,
    /// The bytes of the names in `acls`, `users` and `quotas`.
    name_bytes: [usize; 3],
}

impl Access {
    /// The bytes of the names in its rules, users and quotas, before and after a change.
    pub(crate) fn name_bytes(&self, change: &AccessChange) -> [[usize; 3]; 2] {
        let of_acl = |it: &Acl| it.principal.len() + it.name.len() + it.host.len();
        let (kind, bytes, was_there, is_there) = match change {
            AccessChange::AclCreated(acl) => (0, of_acl(acl), self.acls.contains(acl), true),
            AccessChange::AclDeleted(acl) => (0, of_acl(acl), self.acls.contains(acl), false),
            AccessChange::User { name, credentials } => {
                (1, name.len(), self.users.contains(name.as_str()), !credentials.is_empty())
            }
            AccessChange::Quotas { entity, values } => {
                let bytes = entity.names().into_iter().flatten().map(str::len).sum();
                (2, bytes, self.quotas.of(entity.names()).is_some(), !values.is_empty())
            }
            AccessChange::Token(_) | AccessChange::TokenRemoved(_) => return [self.name_bytes; 2],
        };
        let mut after = self.name_bytes;
        after[kind] = after[kind] + bytes * usize::from(is_there) - bytes * usize::from(was_there);
        [self.name_bytes, after]
    }

    pub(crate) fn apply(&mut self, change: &AccessChange) {
        [_, self.name_bytes] = self.name_bytes(change);
        match change {
            AccessChange::AclCreated(acl) => self.acls.insert(acl),
            AccessChange::AclDeleted(acl) => self.acls.remove(acl),
            AccessChange::User { name, credentials } if credentials.is_empty() => {
                self.users.remove(name.as_str());
            }
            AccessChange::User { name, credentials } => {
                self.users.insert(name.as_str().into(), Arc::new(credentials.clone()));
            }
            AccessChange::Token(token) => {
                self.tokens.insert(token.id.as_str().into(), token.clone());
            }
            AccessChange::TokenRemoved(id) => drop(self.tokens.remove(id.as_str())),
            AccessChange::Quotas { entity, values } => self.quotas.set(entity, values),
        }
    }

    /// The changes that build it from nothing.
    pub(crate) fn changes(&self) -> impl Iterator<Item = AccessChange> {
        let acls = self.acls.of(None).cloned().map(AccessChange::AclCreated);
        let users = self.users.iter().map(|(name, credentials)| AccessChange::User {
            name: name.to_string(),
            credentials: Credentials::clone(credentials),
        });
        let tokens = self.tokens.iter().map(|(_, token)| AccessChange::Token(token.clone()));
        let quotas = self.quotas.iter().map(|(entity, values)| AccessChange::Quotas {
            entity: entity.clone(),
            values: values.clone(),
        });
        acls.chain(users).chain(tokens).chain(quotas)
    }
}
