//! The users of a cluster whose listeners all speak SASL_PLAINTEXT with PLAIN, and their ACLs. Each
//! client has only the ACLs that it needs, and takes any denial for a broken promise.

use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::acl::Operation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, Read, Write,
};
use coordinator::cluster::names::OFFSETS_TOPIC;
use security::Connector;
use wire::ErrorCode;
use wire::alter_acls::{AclCreation, CreateAclsRequest, CreateAclsResponse};
use wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use super::client::ClusterClient;
use super::copier::{COPY, GROUP_ID};
use super::line::{Come, Line, gone};
use super::operator;
use super::oracle::{Invariant, Kept, broken};
use super::world::{CONSUMERS, HEALTHY_MAX, PRODUCERS, TOPICS, World};

/// The user of brokers and controllers, and the only super user.
pub const NODE: &str = "node";
/// The user without ACLs.
pub const INTRUDER: &str = "intruder";
const LOGIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// Kafka's codes of a resource type and a pattern type, and a name.
type Pattern = (i8, i8, &'static str);

const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
const CLUSTER: Pattern = (4, LITERAL, "kafka-cluster");
const TRANSACTIONAL_IDS: Pattern = (5, PREFIXED, "copier-");
const SAFE: Pattern = topic(TOPICS[0].name);
const PLAIN: Pattern = topic(TOPICS[1].name);

const fn topic(name: &'static str) -> Pattern {
    (2, LITERAL, name)
}

const fn group(name: &'static str) -> Pattern {
    (3, LITERAL, name)
}

const ACLS: &[(&str, Operation, &[Pattern])] = &[
    ("admin", Create, &[CLUSTER]),
    ("sure", Write, &[SAFE]),
    ("plain", Write, &[PLAIN]),
    ("forger", Read, &[SAFE]),
    ("forger", Write, &[SAFE]),
    ("reader", Read, &[SAFE, PLAIN]),
    ("old", Read, &[SAFE, PLAIN, group("old")]),
    ("new", Read, &[SAFE, PLAIN, group("new")]),
    // For the checker, members look up the leader epoch of their coordinator.
    ("old", Describe, &[topic(OFFSETS_TOPIC)]),
    ("new", Describe, &[topic(OFFSETS_TOPIC)]),
    ("copier", Read, &[SAFE, group(GROUP_ID)]),
    ("copier", Write, &[topic(COPY), TRANSACTIONAL_IDS]),
    ("auditor", Read, &[SAFE, topic(COPY)]),
    ("operator", AlterConfigs, &[CLUSTER, SAFE, PLAIN, topic(operator::TOPIC)]),
    ("operator", Alter, &[CLUSTER]),
    ("operator", Delete, &[topic(operator::TOPIC)]),
    ("operator", Write, &[topic(operator::TOPIC)]),
];

fn users() -> std::collections::BTreeSet<&'static str> {
    ACLS.iter().map(|acl| acl.0).chain([NODE, INTRUDER]).collect()
}

/// A client's name begins with its user's.
pub fn user_of(client: &str) -> &'static str {
    users().into_iter().find(|user| client.starts_with(user)).expect("every client has a user")
}

pub fn password(user: &str) -> String {
    format!("{user}-secret")
}

fn jaas(user: &str, more: &str) -> String {
    format!("{LOGIN_MODULE} username=\"{user}\" password=\"{}\"{more};", password(user))
}

/// The security settings of every node.
pub fn settings() -> [(&'static str, String); 8] {
    let known = users().into_iter().map(|user| format!(" user_{user}=\"{}\"", password(user)));
    let protocols = ["SASL_PLAINTEXT", "REPLICATION", "CONTROLLER"]
        .map(|name| format!("{name}:SASL_PLAINTEXT"));
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    [
        ("listener.security.protocol.map", protocols.join(",")),
        ("sasl.enabled.mechanisms", "PLAIN".to_owned()),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN".to_owned()),
        ("sasl.mechanism.controller.protocol", "PLAIN".to_owned()),
        ("sasl.jaas.config", jaas(NODE, &known.collect::<String>())),
        ("authorizer.class.name", authorizer.to_owned()),
        ("producer.id.ownership.enable", "true".to_owned()),
        ("super.users", format!("User:{NODE}")),
    ]
}

/// The login of `user` on a link to a controller.
pub fn connector(user: &str) -> Arc<Connector> {
    let jaas = jaas(user, "");
    let properties = [
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", &jaas),
    ];
    let properties = properties.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Arc::new(Connector::of_client(&properties.into()).expect("good properties"))
}

/// Logs in with PLAIN (RFC 4616), and returns the broker's answer.
pub async fn log_in(line: &Line, user: &str, password: &str) -> Come<ErrorCode> {
    let answer = line.call(&SaslHandshakeRequest { mechanism: "PLAIN" }, 1).await?;
    let error = answer.read::<SaslHandshakeResponse<'_>>()?.error_code;
    if !error.is_none() {
        return Ok(error);
    }
    let token = format!("\0{user}\0{password}");
    let answer = line.call(&SaslAuthenticateRequest { auth_bytes: token.as_bytes() }, 2).await?;
    Ok(answer.read::<SaslAuthenticateResponse<'_>>()?.error_code)
}

impl World {
    /// Creates the ACLs, before the first fault.
    pub async fn create_acls(&self) -> Kept {
        if self.intruder.is_none() {
            return Ok(());
        }
        let root = self.member(PRODUCERS + CONSUMERS, NODE);
        let until = self.sim.now().after(HEALTHY_MAX);
        while let Err(stop) = create_once(&root).await {
            if !root.client.ended(&stop) || self.sim.now() > until {
                return broken(Invariant::EverythingIsAcknowledged, "the ACLs are not created");
            }
            root.client.pause().await;
        }
        // As in Kafka, the other brokers learn of ACLs a moment after the acknowledgement.
        self.sim.sleep(Duration::from_millis(500)).await;
        Ok(())
    }
}

async fn create_once(root: &ClusterClient) -> Come {
    let line = root.any().await?;
    for &(user, operation, patterns) in ACLS {
        let principal = format!("User:{user}");
        let creation =
            |&(resource_type, resource_pattern_type, resource_name): &Pattern| AclCreation {
                resource_type,
                resource_name,
                resource_pattern_type,
                principal: &principal,
                host: "*",
                operation: operation as i8,
                permission_type: ALLOW,
            };
        let creations = patterns.iter().map(creation).collect::<Vec<_>>().into();
        let answer = line.call(&CreateAclsRequest { creations }, 3).await?;
        let response: CreateAclsResponse<'_> = answer.read()?;
        if let Some(refused) = response.results.iter().find(|one| !one.error_code.is_none()) {
            return gone(format!("{refused:?}"));
        }
    }
    Ok(())
}
