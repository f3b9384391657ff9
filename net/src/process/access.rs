//! The cluster's users and ACLs, for the services beside the shards that have clients of their own.

use std::net::SocketAddr;

use coordinator::cluster::acl::{Operation, Resource};
use security::Principal;
use security::sasl::{Failure, Server, Step};

use super::Node;
use crate::api::authorizer::decide;
use crate::api::credentials::Stored;

impl Node {
    /// Gives a client's token to its SASL exchange, which finds the users in this node's metadata.
    pub fn authenticate(
        &self,
        server: &mut Server,
        token: &[u8],
        now_ms: i64,
    ) -> Result<Step, Failure> {
        server.step(token, &Stored(&|| self.metrics.image(), &self.config.security), now_ms)
    }

    /// Whether a client may do the operation. An error names the rule that denies it.
    pub fn authorize(
        &self,
        client: (&Principal, SocketAddr),
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), String> {
        match decide(&self.config.security, &self.metrics.image(), client, operation, resource) {
            (true, _) => Ok(()),
            (false, rule) => Err(rule.to_string()),
        }
    }
}
