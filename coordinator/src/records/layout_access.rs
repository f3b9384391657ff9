//! The layout of ACLs, credentials, tokens and quotas, in records, snapshots and requests.

use std::sync::Arc;

use crate::cluster::Record;
use crate::cluster::access::{AccessChange, Credential, Hidden, Mechanism, Token};
use crate::cluster::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::cluster::quota::{Entity, Value};
use crate::records::plain::{Plain, layout, wraps};

wraps! {
    Operation = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such operation")?;
    ResourceType = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such resource type")?;
    PatternType = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such pattern type")?;
    Permission = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such permission")?;
    Mechanism = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such mechanism")?;
    Hidden = Vec<u8>: |bytes| bytes.0.clone(), |bytes| Hidden(bytes);
    Value = f64: |value| value.0, |value| Value(value);
    Arc<Token> = Box<TokenV1>:
        |token| Box::new(Token::plain(token)), |token| Arc::new(Token::of(*token)?);
}

layout! {
    enum AccessChangeV1 of AccessChange {
        AclCreated(acl: AclV1),
        AclDeleted(acl: AclV1),
        User { name: String, credentials: Vec<(i8, CredentialV1)>, },
        Token(token: Box<TokenV1>),
        TokenRemoved(id: String),
        Quotas { entity: EntityV1, values: Vec<(String, f64)>, },
    }

    struct AclV1 of Acl {
        principal: String,
        name: String,
        host: String,
        resource_type: i8,
        pattern: i8,
        operation: i8,
        permission: i8,
    }

    struct CredentialV1 of Credential {
        salt: Vec<u8>,
        stored_key: Vec<u8>,
        server_key: Vec<u8>,
        iterations: i32,
    }

    struct TokenV1 of Token {
        id: String,
        owner: String,
        requester: String,
        renewers: Vec<String>,
        issued_ms: i64,
        expires_ms: i64,
        max_ms: i64,
        digest: Vec<u8>,
        credentials: Vec<(i8, CredentialV1)>,
    }

    struct EntityV1 of Entity {
        user: Option<String>,
        client_id: Option<String>,
        ip: Option<String>,
    }
}

impl TryFrom<AccessChangeV1> for Record {
    type Error = String;

    fn try_from(layout: AccessChangeV1) -> Result<Record, String> {
        Plain::of(layout).map(Record::AccessChanged)
    }
}
